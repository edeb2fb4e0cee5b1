//! What this node has heard of the other nodes: which it reaches, how far away they are, whether they still have what they
//! acknowledged, and what they report of their replicas.
//!
//! * [`standing`]: peers that have lost acknowledged writes are refused.
//! * [`distance`]: round trips, and what they mean for elections and for silence.
//! * [`liveness`]: heartbeats between nodes, which renew the leases of sleeping shards.
//! * [`links`]: which peers a node of a large cluster keeps connections to.
//! * [`reach`]: which links between running nodes are broken.
//! * [`copies`]: how fast snapshots leave this node.
mod copies;
mod distance;
mod links;
pub(crate) mod liveness;
mod reach;
mod standing;

use std::collections::BTreeSet;

use self::copies::Copies;
use self::distance::Distances;
use self::links::Links;
use self::standing::Standings;
use crate::effect::Effects;
use crate::event::Event;
use crate::small_map::SmallMap;
use crate::turn::Turn;
use crate::waits::Reasons;
use isx_protocol::id::{DIRECTORY_SHARD, Epoch, NodeId, ShardId};
use isx_protocol::message::{BlockedEntry, Report};
use isx_protocol::shard_map::{Membership, ShardMap};
use isx_protocol::waits::{Object, WaitCode};
use isx_state::time::{Span, Time};

/// The other nodes, as this one hears of them.
#[derive(Debug)]
pub(crate) struct Peers {
    /// When each was last heard from.
    heard: SmallMap<NodeId, Time>,
    connected: BTreeSet<NodeId>,
    /// Not heard from for so long that others should lead in their place.
    silent: BTreeSet<NodeId>,
    /// The seals that their replicas have applied.
    sealed: SmallMap<NodeId, Vec<(ShardId, Epoch)>>,
    /// The entries that their replicas can't apply.
    blocked: SmallMap<NodeId, Vec<BlockedEntry>>,
    /// The directory's leader that loads were last told to, and how often.
    load_told: (Option<NodeId>, u32),
    pub(crate) links: Links,
    pub(crate) distances: Distances,
    pub(crate) standings: Standings,
    pub(crate) copies: Copies,
    pub(crate) reaches: reach::Reaches,
}

impl Peers {
    pub(crate) fn new(now: Time) -> Self {
        Self {
            heard: SmallMap::default(),
            connected: BTreeSet::new(),
            silent: BTreeSet::new(),
            sealed: SmallMap::default(),
            blocked: SmallMap::default(),
            load_told: (None, 0),
            links: Links::default(),
            distances: Distances::default(),
            standings: Standings::default(),
            copies: Copies::new(now),
            reaches: Default::default(),
        }
    }

    /// A message came from a peer. True where it had been silent.
    pub(crate) fn heard_from(&mut self, from: NodeId, turn: &mut Turn) -> bool {
        self.heard.insert(from, turn.now());
        let was_silent = self.silent.remove(&from);
        if was_silent {
            turn.tell(Event::Peer {
                node: from,
                alive: true,
            });
        }
        was_silent
    }

    /// A connection to a peer came up or went down.
    pub(crate) fn connection(&mut self, peer: NodeId, up: bool, effects: &mut Effects) {
        self.links.connection(peer, up, effects);
        match up {
            true => self.connected.insert(peer),
            false => self.connected.remove(&peer),
        };
    }

    /// See [`Links::renew`].
    pub(crate) fn renew_links(&mut self, neighbours: Option<BTreeSet<NodeId>>, in_use: &BTreeSet<NodeId>, now: Time) {
        self.links.renew(neighbours, in_use, now);
        self.silent.retain(|&peer| self.links.watched_since(peer).is_some());
    }

    /// See [`Links::hold_unconnected`].
    pub(crate) fn hold_unconnected(&mut self, now: Time, effects: &mut Effects) {
        self.links.hold_unconnected(&self.connected, now, effects);
    }

    /// On each tick: returns the peers that have just become silent.
    pub(crate) fn tend(&mut self, started: Time, map: &ShardMap, turn: &mut Turn) -> Vec<NodeId> {
        let now = turn.now();
        let mut lost = Vec::new();
        for (&peer, &heard) in &self.heard {
            let quiet = self.links.watched_since(peer).map(|since| now.since(heard.max(since)));
            if quiet > Some(self.distances.silent_after(peer)) && self.silent.insert(peer) {
                turn.tell(Event::Peer {
                    node: peer,
                    alive: false,
                });
                lost.push(peer);
            }
        }
        // Who was not heard since the start is as good as silent: shards need not stay awake for it.
        if let Some(watched) = self.links.watched() {
            let is_overdue = |peer| {
                self.links
                    .watched_since(peer)
                    .is_some_and(|since| now.since(since) > UNHEARD_AFTER)
            };
            self.silent
                .extend(watched.filter(|&peer| !self.heard.contains_key(&peer) && is_overdue(peer)));
        } else if turn.config.hibernation.after_ticks.is_some() && now.since(started) > UNHEARD_AFTER {
            let members = map.nodes.keys().filter(|&&node| node != turn.config.node);
            let unheard = members.filter(|node| !self.heard.contains_key(node));
            self.silent.extend(unheard);
        }
        lost
    }

    /// Notes which members have left a ping unanswered. Returns whether the broken links have changed.
    pub(crate) fn renew_reach(&mut self, own: NodeId, map: &ShardMap, now: Time) -> bool {
        let members = || {
            map.nodes
                .values()
                .filter(|info| info.id != own && info.membership.is_member())
        };
        let unanswered = |peer: NodeId| {
            let since = self.links.watched_since(peer);
            since.map_or(Span(0), |since| now.since(since.max(self.distances.answered(peer))))
        };
        // Nodes disagree on how far a peer is. So a witness doubts a peer early, and a suspicion takes the distance into account.
        let is_unreached = |&peer: &NodeId| unanswered(peer) > isx_state::limits::PEER_SILENT_AFTER;
        let (unreached, mut witnesses): (Vec<_>, Vec<_>) = members().map(|info| info.id).partition(is_unreached);
        let is_silent = |peer| unanswered(peer) > self.distances.silent_after(peer);
        // In a large cluster, only the directory's nodes watch every member.
        let is_directory = |peer| {
            map.shard(DIRECTORY_SHARD)
                .is_some_and(|shard| shard.replica_on(peer).is_some())
        };
        witnesses
            .retain(|&peer| peer.host() != own.host() && (self.links.neighbours().is_none() || is_directory(peer)));
        self.reaches
            .renew(unreached, is_silent, &BTreeSet::from_iter(witnesses), now)
    }

    /// Takes what a peer reports of its links. Returns whether its broken ones have changed.
    pub(crate) fn reach_reported(&mut self, from: NodeId, report: &Report) -> bool {
        self.reaches.reported(from, report.reach.as_ref())
    }

    /// When a peer was last heard from.
    pub(crate) fn heard_at(&self, peer: NodeId) -> Option<Time> {
        self.heard.get(&peer).copied()
    }

    /// All that were ever heard from.
    pub(crate) fn all_heard(&self) -> impl Iterator<Item = &NodeId> {
        self.heard.keys()
    }

    /// Whether a peer was heard from lately.
    pub(crate) fn is_alive(&self, peer: NodeId, now: Time) -> bool {
        let heard = self.heard_at(peer);
        heard.is_some_and(|heard| now.since(heard) <= self.distances.silent_after(peer))
    }

    /// Peers that were heard from lately.
    pub(crate) fn alive(&self, now: Time) -> BTreeSet<NodeId> {
        let heard = self.heard.keys().copied();
        heard.filter(|&peer| self.is_alive(peer, now)).collect()
    }

    /// Peers that others should lead in place of, as of the last tick.
    pub(crate) fn silent(&self) -> &BTreeSet<NodeId> {
        &self.silent
    }

    pub(crate) fn connected(&self) -> impl Iterator<Item = NodeId> {
        self.connected.iter().copied()
    }

    /// Whether there is a connection to a peer.
    pub(crate) fn is_connected(&self, peer: NodeId) -> bool {
        self.connected.contains(&peer)
    }

    /// Whether a request can be sent to a peer: over a connection, or over one that is made for it.
    pub(crate) fn is_reachable(&self, peer: NodeId, map: &ShardMap) -> bool {
        let is_member = || map.nodes.get(&peer).is_some_and(|info| info.membership.is_member());
        let is_linked = self.is_connected(peer) || self.links.dials_on_demand(peer) && is_member();
        is_linked && !self.reaches.own().broken.contains(&peer)
    }

    /// Whether a peer is missed. A node of a large cluster misses only the peers that it has watched for some time.
    pub(crate) fn is_missed(&self, peer: NodeId, now: Time) -> bool {
        match self.links.neighbours() {
            None => !self.is_alive(peer, now),
            Some(_) => self.silent.contains(&peer),
        }
    }

    /// What a peer reports of its replicas and writes. True where its replicas have applied other seals than before.
    pub(crate) fn reported(&mut self, from: NodeId, report: &Report, now: Time) -> bool {
        self.blocked.insert(from, report.blocked.clone());
        self.copies.reported(from, report, now);
        let known = self.sealed.entry(from).or_default();
        let is_news = *known != report.sealed;
        if is_news {
            known.clone_from(&report.sealed);
        }
        is_news
    }

    /// Whether a peer's replica of a shard has applied the seal that began this epoch.
    pub(crate) fn has_sealed(&self, peer: NodeId, shard: ShardId, epoch: Epoch) -> bool {
        let sealed = self.sealed.get(&peer);
        sealed.is_some_and(|sealed| sealed.contains(&(shard, epoch)))
    }

    /// Whether a peer's replica can't apply this entry.
    pub(crate) fn is_blocked_at(&self, peer: NodeId, entry: &BlockedEntry) -> bool {
        let blocked = self.blocked.get(&peer);
        blocked.is_some_and(|blocked| blocked.contains(entry))
    }

    /// Lists the members that are refused or silent.
    pub(crate) fn list_waits(&self, map: &ShardMap, started: Time, reasons: &mut Reasons) {
        let is_expected = |membership| matches!(membership, Membership::Active | Membership::Leaving);
        for info in map.nodes.values().filter(|info| is_expected(info.membership)) {
            let (of, since) = (Object::Node(info.id), self.heard_at(info.id).unwrap_or(started));
            if self.standings.is_refused(info.id, map) {
                reasons.add(WaitCode::NodeRefused, of);
            } else if !reasons.alive.contains(&info.id) && self.is_missed(info.id, reasons.now) {
                let watched = self.links.neighbours().and(self.links.watched_since(info.id));
                reasons
                    .add(WaitCode::NodeSilent, of)
                    .since(watched.map_or(since, |watched| watched.max(since)));
            }
        }
    }

    /// All other members.
    pub(crate) fn audience(&self, own: NodeId, map: &ShardMap) -> Vec<NodeId> {
        let members = map.nodes.values().filter(|info| info.membership != Membership::Pending);
        // Who is connected and not known joined while this node was away, and may be the only one that knows the others.
        let all = members.map(|info| info.id).chain(self.unknown(map));
        all.filter(|&node| node != own).collect()
    }

    /// Connected peers that the map lacks.
    pub(crate) fn unknown(&self, map: &ShardMap) -> impl Iterator<Item = NodeId> {
        self.connected
            .iter()
            .copied()
            .filter(|node| !map.nodes.contains_key(node))
    }

    /// Whether the next report to the directory's leader tells the loads of all shards that are led here: a new leader has none, and
    /// a report can be lost.
    pub(crate) fn tells_all_loads(&mut self, directory: Option<NodeId>) -> bool {
        if self.load_told.0 != directory {
            self.load_told = (directory, 0);
        }
        self.load_told.1 = self.load_told.1.saturating_add(1);
        self.load_told.1 <= FULL_LOADS
    }
}

/// A member that was not heard by then, after the start, is silent.
const UNHEARD_AFTER: Span = Span::secs(3);
const _: () = assert!(UNHEARD_AFTER.0 >= isx_state::limits::PEER_SILENT_AFTER.0);
/// Reports with all loads to a new leader of the directory.
const FULL_LOADS: u32 = 3;
