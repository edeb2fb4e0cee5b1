//! Tells a broken link from a node that is down: a link is broken if this node gets no answer from a peer that another node does reach.
//!
//! Both ends of such a link give their leaderships to nodes that reach everyone. So every replica, sender and worker can again reach each
//! leader, and nothing has to be relayed.
use std::collections::BTreeSet;

use crate::small_map::SmallMap;
use isx_protocol::id::NodeId;
use isx_protocol::message::Reach;
use isx_state::time::{Span, Time};

/// A link counts as broken after so long. Nodes notice the same death or return at different moments.
const BROKEN_AFTER: Span = Span::secs(2);

#[derive(Debug, Default)]
pub(crate) struct Reaches {
    own: Reach,
    /// The peers that only others reach, and since when.
    suspected: SmallMap<NodeId, Time>,
    /// Nodes of the previous release report nothing.
    reported: SmallMap<NodeId, Option<Reach>>,
}

impl Reaches {
    pub(crate) fn own(&self) -> &Reach {
        &self.own
    }

    /// Returns whether the peer's broken links have changed.
    pub(super) fn reported(&mut self, from: NodeId, reach: Option<&Reach>) -> bool {
        let before = self.reported.insert(from, reach.cloned()).flatten();
        before.unwrap_or_default().broken != self.broken_at(from)
    }

    /// The peers to which a peer's link is broken, as it has last said.
    pub(crate) fn broken_at(&self, peer: NodeId) -> &[NodeId] {
        self.reported
            .get(&peer)
            .and_then(Option::as_ref)
            .map_or(&[], |reach| &reach.broken)
    }

    /// Takes the peers that do not answer. `witnesses` answer, and watch every member. Returns whether the broken links have changed.
    pub(super) fn renew(
        &mut self,
        unreached: Vec<NodeId>,
        is_silent: impl Fn(NodeId) -> bool,
        witnesses: &BTreeSet<NodeId>,
        now: Time,
    ) -> bool {
        let is_reached = |peer: &&NodeId| {
            let mut reports = witnesses
                .iter()
                .filter_map(|witness| self.reported.get(witness)?.as_ref());
            reports.any(|reach| !reach.unreached.contains(peer))
        };
        let since = |&peer: &NodeId| (peer, self.suspected.get(&peer).copied().unwrap_or(now));
        self.suspected = unreached
            .iter()
            .filter(|&&peer| is_silent(peer))
            .filter(is_reached)
            .map(since)
            .collect();
        let lasting = self
            .suspected
            .iter()
            .filter(|(_, since)| now.since(**since) >= BROKEN_AFTER);
        let broken = Vec::from_iter(lasting.map(|(&peer, _)| peer));
        let is_news = broken != self.own.broken;
        self.own = Reach { unreached, broken };
        is_news
    }
}
