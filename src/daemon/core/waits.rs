//! The registry of everything that waits on a node.
//!
//! Each part that holds a request or can stand still lists its reasons here when it is asked. Nothing is written down when a wait begins,
//! so no reason outlives its cause, and requests pay nothing. The simulation checks that no request is held without one (L8 WHY).
use std::collections::{BTreeMap, BTreeSet};

use crate::waiting::{Waiter, Waiting};
use isx_protocol::id::NodeId;
use isx_protocol::waits::{Object, WAIT_DETAIL_BYTES_MAX, WAIT_ON_MAX, WAITS_TOLD_MAX, Wait, WaitCode};
use isx_state::time::{Span, Time};

/// One reason, as a part of the node lists it.
#[derive(Debug)]
pub struct Reason {
    /// Which.
    pub code: WaitCode,
    /// What waits.
    pub of: Object,
    /// The requests that are held for it.
    pub waiters: Vec<Waiter>,
    on: Vec<Object>,
    detail: String,
    /// Where the part knows when it began.
    since: Option<Time>,
    /// Changes with each progress: a busy shard always waits for a majority, and is not stuck.
    progress: u64,
}

impl Reason {
    /// What it waits for.
    pub(crate) fn on(&mut self, objects: impl IntoIterator<Item = Object>) -> &mut Self {
        self.on.extend(objects.into_iter().take(WAIT_ON_MAX - self.on.len()));
        self
    }

    /// The nodes that it waits for.
    pub(crate) fn on_nodes(&mut self, nodes: impl IntoIterator<Item = NodeId>) -> &mut Self {
        self.on(nodes.into_iter().map(Object::Node))
    }

    /// Figures and names, for people.
    pub fn detail(&mut self, mut detail: String) -> &mut Self {
        detail.truncate(detail.floor_char_boundary(WAIT_DETAIL_BYTES_MAX));
        self.detail = detail;
        self
    }

    pub(crate) fn since(&mut self, since: impl Into<Option<Time>>) -> &mut Self {
        self.since = since.into();
        self
    }

    pub(crate) fn progress(&mut self, mark: u64) -> &mut Self {
        self.progress = mark;
        self
    }

    pub(crate) fn holding<'a>(&mut self, held: impl IntoIterator<Item = &'a Waiting>) -> &mut Self {
        self.waiters.extend(held.into_iter().map(|waiting| waiting.waiter));
        self
    }
}

/// All reasons of a node at one moment.
#[derive(Debug)]
pub struct Reasons {
    pub(crate) now: Time,
    pub(crate) node: NodeId,
    /// This node, and the peers that it has heard from lately.
    pub(crate) alive: BTreeSet<NodeId>,
    all: Vec<Reason>,
}

impl Reasons {
    pub(crate) fn new(now: Time, node: NodeId, mut alive: BTreeSet<NodeId>) -> Self {
        alive.insert(node);
        let all = Vec::new();
        Self { now, node, alive, all }
    }

    /// Adds one.
    pub fn add(&mut self, code: WaitCode, of: Object) -> &mut Reason {
        self.all.push_mut(Reason {
            code,
            of,
            waiters: Vec::new(),
            on: Vec::new(),
            detail: String::new(),
            since: None,
            progress: 0,
        })
    }

    /// Adds one about this node itself.
    pub(crate) fn add_own(&mut self, code: WaitCode) -> &mut Reason {
        self.add(code, Object::Node(self.node))
    }

    /// All of them.
    pub fn all(&self) -> &[Reason] {
        &self.all
    }

    /// Whether this node has the lowest id of those that it hears. It records what all of them see.
    pub fn is_first(&self) -> bool {
        self.alive.first() == Some(&self.node)
    }
}

/// Remembers when each reason was first seen. The driver shows it the node's reasons every few seconds.
#[derive(Debug, Default)]
pub struct Ages(BTreeMap<(WaitCode, Object, Option<Object>), (u64, Time)>);

impl Ages {
    /// The reasons with their ages, by code and the oldest first.
    pub fn of(&mut self, reasons: Reasons) -> Vec<Wait> {
        let (now, before) = (reasons.now, std::mem::take(&mut self.0));
        let aged = reasons.all.into_iter().map(|reason| {
            let key = (reason.code, reason.of.clone(), reason.on.first().cloned());
            let known = before.get(&key).filter(|(progress, _)| *progress == reason.progress);
            let seen = known.map_or(now, |(_, seen)| *seen);
            self.0.insert(key, (reason.progress, seen));
            let age: Span = now.since(reason.since.unwrap_or(seen));
            Wait {
                code: reason.code,
                of: reason.of,
                on: reason.on,
                for_ms: age.as_millis(),
                requests: reason.waiters.iter().filter(|waiter| **waiter != Waiter::Own).count() as u32,
                detail: reason.detail,
            }
        });
        let mut waits: Vec<Wait> = aged.collect();
        waits.sort_by_key(|wait| (wait.code, std::cmp::Reverse(wait.for_ms)));
        waits
    }
}

/// What fits a status, of waits in the order of [`Ages::of`].
pub fn told(waits: &[Wait]) -> Vec<Wait> {
    debug_assert!(waits.is_sorted_by_key(|wait| wait.code));
    let by_code = waits.chunk_by(|a, b| a.code == b.code);
    by_code
        .flat_map(|same| same.iter().take(WAITS_TOLD_MAX))
        .cloned()
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use isx_protocol::id::ShardId;

    #[test]
    fn an_age_begins_anew_with_each_progress_and_each_pause() {
        let mut ages = Ages::default();
        let mut look = |s: u64, progress: Option<u64>| {
            let mut reasons = Reasons::new(Time(0) + Span::secs(s), NodeId(1), BTreeSet::new());
            if let Some(mark) = progress {
                reasons.add(WaitCode::Commit, Object::Shard(ShardId(1))).progress(mark);
            }
            ages.of(reasons).first().map(|wait| (wait.for_ms, wait.is_overdue()))
        };
        assert_eq!(
            [look(1, Some(7)), look(5, Some(7))],
            [Some((0, false)), Some((4_000, true))]
        );
        assert_eq!(look(6, Some(8)), Some((0, false)));
        assert_eq!([look(7, None), look(20, Some(8))], [None, Some((0, false))]);
    }
}
