//! Callers that wait at a leader for the outcome of a queued call. A wait that ends early is answered with "queued".
use std::collections::{BTreeMap, BTreeSet};

use isx_protocol::id::{RequestId, ShardId};
use isx_protocol::key::Position;
use isx_protocol::request::RouteHint;

use crate::waiting::Waiting;
use isx_state::time::Time;

#[derive(Debug)]
pub(crate) struct Caller {
    pub(crate) waiting: Waiting,
    pub(crate) shard: ShardId,
    pub(crate) entity: Position,
    pub(crate) request: RequestId,
    pub(crate) until: Time,
    pub(crate) hint: Option<Box<RouteHint>>,
}

/// A call's request id, and a number that tells its waiting attempts apart.
type Key = (RequestId, u64);

#[derive(Debug, Default)]
pub(crate) struct Callers {
    by_request: BTreeMap<Key, Caller>,
    deadlines: BTreeSet<(Time, Key)>,
    next: u64,
}

impl Callers {
    pub(crate) fn add(&mut self, caller: Caller) {
        self.next += 1;
        let key = (caller.request, self.next);
        self.deadlines.insert((caller.until, key));
        self.by_request.insert(key, caller);
    }

    fn take(&mut self, keys: impl std::ops::RangeBounds<Key>, is_it: impl Fn(&Caller) -> bool) -> Vec<Caller> {
        let found = self.by_request.extract_if(keys, |_, caller| is_it(caller));
        let unlist = |(key, caller): (Key, Caller)| {
            self.deadlines.remove(&(caller.until, key));
            caller
        };
        found.map(unlist).collect()
    }

    pub(crate) fn take_for(&mut self, entity: &Position, request: RequestId) -> Vec<Caller> {
        self.take((request, 0)..=(request, u64::MAX), |caller| caller.entity == *entity)
    }

    pub(crate) fn take_if(&mut self, is_it: impl Fn(&Caller) -> bool) -> Vec<Caller> {
        self.take(.., is_it)
    }

    pub(crate) fn next_expired(&mut self, now: Time) -> Option<Caller> {
        let &(_, key) = self.deadlines.first().filter(|(until, _)| *until <= now)?;
        self.take(key..=key, |_| true).pop()
    }

    pub(crate) fn waiting(&self) -> impl Iterator<Item = &Waiting> {
        self.by_request.values().map(|caller| &caller.waiting)
    }
}
