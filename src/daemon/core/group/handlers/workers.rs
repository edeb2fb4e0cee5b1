//! Workers that wait at this node, and what nodes tell each other about workers and work.
//!
//! A node announces the handlers that its workers pull for. A peer with work for one of them makes an offer, and the node forwards a
//! waiting pull to it. So a worker holds one request at one node, and no shard takes part while there is no work.
use std::collections::{BTreeMap, BTreeSet};

use crate::small_map::SmallMap;
use isx_protocol::id::NodeId;
use isx_protocol::inbox::{HandlerName, Pull};
use isx_protocol::message::Principal;

use super::index::Index;
use crate::waiting::Waiting;
use isx_state::time::{Span, Time};

/// A handler has a worker for this long after its last pull.
const WORKER_SEEN_FOR: Span = Span::secs(5);
/// An announcement or an offer counts for this long. Each report repeats them.
const HEARD_FOR: Span = Span::millis(1_500);
/// Handlers that one node tracks workers for.
const NAMES_MAX: usize = 4_096;

#[derive(Debug)]
pub(crate) struct Puller {
    pub(crate) waiting: Waiting,
    pub(crate) principal: Principal,
    pub(crate) pull: Box<Pull>,
    /// Whether the worker can run a task alone.
    pub(crate) isolates: bool,
    pub(crate) until: Time,
}

#[derive(Debug, Default)]
pub(crate) struct Workers {
    /// In the order of their arrival.
    pullers: BTreeMap<u64, Puller>,
    deadlines: BTreeSet<(Time, u64)>,
    next: u64,
    demand: BTreeMap<HandlerName, Demand>,
    /// A worker pulls for a handler that the peers have not heard of.
    pub(crate) has_news: bool,
}

#[derive(Debug, Default)]
struct Demand {
    pullers: BTreeSet<u64>,
    last_pull: Option<Time>,
    /// Peers with workers: when they last announced it, and whether they have had an offer since.
    peers: SmallMap<NodeId, (Time, bool)>,
    /// Peers with work: when they offered it, and when its oldest message was queued.
    offers: SmallMap<NodeId, (Time, u64)>,
}

impl Workers {
    pub(crate) fn has_space_for(&self, pull: &Pull) -> bool {
        self.demand.len() < NAMES_MAX || pull.handlers.iter().all(|name| self.demand.contains_key(name))
    }

    pub(crate) fn add(&mut self, puller: Puller, now: Time) {
        self.next += 1;
        for name in &puller.pull.handlers {
            let demand = self.demand.entry(name.clone()).or_default();
            demand.pullers.insert(self.next);
            self.has_news |= demand.last_pull.replace(now).is_none();
        }
        self.deadlines.insert((puller.until, self.next));
        self.pullers.insert(self.next, puller);
    }

    fn remove(&mut self, number: u64, now: Time) -> Option<Puller> {
        let puller = self.pullers.remove(&number)?;
        self.deadlines.remove(&(puller.until, number));
        for name in &puller.pull.handlers {
            if let Some(demand) = self.demand.get_mut(name) {
                demand.pullers.remove(&number);
                demand.last_pull = Some(now);
            }
        }
        Some(puller)
    }

    pub(crate) fn next_expired(&mut self, now: Time) -> Option<Puller> {
        let &(_, number) = self.deadlines.first().filter(|(until, _)| *until <= now)?;
        self.remove(number, now)
    }

    /// The next puller that has work, and the peer that offers it if that is older than this node's. The latest puller comes first,
    /// because a worker that has exited leaves its pull behind.
    pub(crate) fn next_match(&mut self, index: &Index, now: Time) -> Option<(Puller, Option<NodeId>)> {
        let work = self.demand.iter().filter_map(|(name, demand)| {
            let number = *demand.pullers.last()?;
            let offers = demand
                .offers
                .iter()
                .map(|(&peer, &(_, queued_ms))| (queued_ms, Some(peer)));
            let (queued_ms, peer) = offers
                .chain(index.oldest(name).map(|queued_ms| (queued_ms, None)))
                .min()?;
            Some((queued_ms, peer, number))
        });
        let (_, peer, number) = work.min()?;
        let puller = self.remove(number, now)?;
        for name in puller.pull.handlers.iter().filter(|_| peer.is_some()) {
            if let Some(demand) = self.demand.get_mut(name) {
                demand.offers.retain(|node, _| Some(*node) != peer);
            }
        }
        Some((puller, peer))
    }

    /// A peer has workers for these handlers, and has used up its offers for them.
    pub(crate) fn wanted(&mut self, peer: NodeId, names: &[HandlerName], now: Time) {
        for name in names.iter().filter(|name| !name.handler.is_empty()) {
            if self.demand.len() < NAMES_MAX || self.demand.contains_key(name) {
                self.demand
                    .entry(name.clone())
                    .or_default()
                    .peers
                    .insert(peer, (now, false));
            }
        }
    }

    pub(crate) fn offered(&mut self, peer: NodeId, work: &[(HandlerName, u64)], now: Time) {
        for (name, queued_ms) in work {
            if let Some(demand) = self.demand.get_mut(name) {
                demand.offers.insert(peer, (now, *queued_ms));
            }
        }
    }

    /// The offers to make, by peer.
    pub(crate) fn take_offers(&mut self, index: &Index) -> SmallMap<NodeId, Vec<(HandlerName, u64)>> {
        let mut offers: SmallMap<NodeId, Vec<_>> = SmallMap::default();
        for (name, demand) in &mut self.demand {
            let Some(queued_ms) = index.oldest(name) else { continue };
            for (&peer, (_, has_offer)) in demand.peers.iter_mut() {
                if !std::mem::replace(has_offer, true) {
                    offers.entry(peer).or_default().push((name.clone(), queued_ms));
                }
            }
        }
        offers
    }

    /// Drops what is out of date, and returns the handlers to announce.
    pub(crate) fn announce(&mut self, now: Time) -> Vec<HandlerName> {
        self.has_news = false;
        self.demand.retain(|_, demand| {
            demand
                .last_pull
                .take_if(|at| demand.pullers.is_empty() && now.since(*at) > WORKER_SEEN_FOR);
            demand.peers.retain(|_, (at, _)| now.since(*at) <= HEARD_FOR);
            demand.offers.retain(|_, (at, _)| now.since(*at) <= HEARD_FOR);
            demand.last_pull.is_some() || !demand.peers.is_empty()
        });
        let own = self.demand.iter().filter(|(_, demand)| demand.last_pull.is_some());
        own.map(|(name, _)| name.clone()).collect()
    }

    /// The peers that have workers, for each handler that has any.
    pub(crate) fn peers_by_handler(&self) -> Vec<(HandlerName, Vec<NodeId>)> {
        let pulled = self.demand.iter().filter(|(_, demand)| !demand.peers.is_empty());
        pulled
            .map(|(name, demand)| (name.clone(), demand.peers.keys().copied().collect()))
            .collect()
    }

    pub(crate) fn has_worker(&self, name: &HandlerName) -> bool {
        self.demand.contains_key(name)
    }

    /// The handlers that have a worker at any node.
    pub(crate) fn pulled(&self) -> impl Iterator<Item = &HandlerName> {
        self.demand.keys()
    }

    pub(crate) fn waiting(&self) -> impl Iterator<Item = &Waiting> {
        self.pullers.values().map(|puller| &puller.waiting)
    }
}
