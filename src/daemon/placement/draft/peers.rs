//! Keeps the shards of a large cluster on few sets of nodes, so that a node's Raft peers do not grow with the cluster.
//!
//! The sets are not stored. Among nodes that are about equally full, a replica goes to one that already shares shards with the
//! replicas that stay. A set so takes shards until its nodes are fuller than the hysteresis allows, and only then another one begins.
use super::{COPIES_MAX, Draft};
use isx_protocol::partial_map::SETLESS_NODES_MAX;

/// Bounds the work for one step where the shards lie at random.
const PEERS_TRIED_MAX: usize = 64;

/// A node with more peers than this begins a new set only if all others are much fuller.
const PEERS_PLENTY: usize = 24;

/// Staying within this many peers is worth additional moves. It gives way only where a repair or the balance needs more.
const PEERS_LIMIT: usize = 56;

/// For each node, the nodes that share a shard with it, in order. Empty in a small cluster.
#[derive(Debug, Default)]
pub(crate) struct Peers(Vec<Vec<u32>>);

impl Peers {
    pub(super) fn new(nodes: usize) -> Self {
        Self(vec![Vec::new(); if nodes > SETLESS_NODES_MAX { nodes } else { 0 }])
    }

    pub(super) fn connect(&mut self, nodes: &[u32]) {
        for &node in nodes {
            let Some(peers) = self.0.get_mut(node as usize) else {
                continue;
            };
            for &other in nodes.iter().filter(|&&other| other != node) {
                if let Err(at) = peers.binary_search(&other) {
                    peers.insert(at, other);
                }
            }
        }
    }

    fn count(&self, node: u32) -> usize {
        self.0.get(node as usize).map_or(0, Vec::len)
    }

    fn has_plenty(&self, node: u32) -> bool {
        self.count(node) > PEERS_PLENTY
    }

    /// False where no node can reach the limit, and where most are beyond it because the shards lie at random.
    pub(super) fn is_limit_useful(&self) -> bool {
        let beyond = self.0.iter().filter(|peers| peers.len() > PEERS_LIMIT).count();
        let in_use = self.0.iter().filter(|peers| !peers.is_empty()).count();
        self.0.len() > PEERS_LIMIT && beyond * 2 < in_use
    }

    fn of(&self, node: u32) -> &[u32] {
        self.0
            .get(node as usize)
            .map_or(&[], |peers| &peers[..peers.len().min(PEERS_TRIED_MAX)])
    }
}

impl Draft<'_> {
    /// How many nodes would become peers of `to` if it took a replica of the shard in place of `from`.
    pub fn new_peers(&self, shard: usize, from: u32, to: u32) -> usize {
        let staying = self.copies[shard].nodes().iter().filter(|&&node| node != from);
        let known = self.peers.0.get(to as usize);
        known.map_or(0, |known| staying.filter(|node| !known.contains(node)).count())
    }

    /// Whether that move would give `to`, or a node that stays, a peer beyond the limit.
    pub fn exceeds_peer_limit(&self, shard: usize, from: u32, to: u32) -> bool {
        let staying = self.copies[shard].nodes().iter().filter(|&&node| node != from);
        let new = staying.filter(|node| self.limits_peers && !self.peers.0[to as usize].contains(node));
        new.zip(self.peers.count(to)..)
            .any(|(&node, count)| self.peers.count(node).max(count) >= PEERS_LIMIT)
    }

    /// Whether the limit may keep the node from joining a further set.
    pub fn is_at_peer_limit(&self, node: u32) -> bool {
        self.limits_peers && self.peers.count(node) + COPIES_MAX > PEERS_LIMIT
    }

    /// A node that is as good for the zones as `emptiest`, is not much fuller or is below its share, and makes fewer new peers. Otherwise `emptiest`.
    /// To keep the limit of peers, a node of any fill will do.
    pub(super) fn prefer_peer(&self, shard: usize, leaving: u32, emptiest: u32) -> u32 {
        let crowd = |node: u32| self.in_zone(shard, self.node[node as usize].zone, leaving);
        let least = self.score(self.metric, emptiest);
        let fullest = self.score_with_margin(emptiest, least);
        let copies = &self.copies[shard];
        let is_allowed = |&node: &u32| {
            self.node[node as usize].is_target
                && !copies.has(node)
                && crowd(node) == crowd(emptiest)
                && !self.is_cut_from(shard, leaving, node)
                && self.fits(node, self.bytes_of(shard))
        };
        let is_fit =
            |&node: &u32| is_allowed(&node) && (self.score(self.metric, node) <= fullest || self.is_below_share(node));
        let staying = copies.nodes().iter().filter(|&&node| node != leaving);
        let peers = staying.flat_map(|&node| self.peers.of(node)).copied();
        // A node that is far emptier than all others would otherwise join every set that has lost a node.
        let zone = &self.ladder[self.node[emptiest as usize].zone as usize];
        let tried = if self.peers.has_plenty(emptiest) {
            PEERS_TRIED_MAX
        } else {
            0
        };
        let mut strangers = zone.iter().take(tried).map(|&(_, node)| node);
        let stranger = strangers.find(|node| !self.peers.has_plenty(*node) && is_fit(node));
        let rank = |&node: &u32| {
            let new_peers = self.new_peers(shard, leaving, node);
            let is_crowded = new_peers > 0 && self.peers.has_plenty(node);
            (is_crowded, new_peers, self.score(self.metric, node), node)
        };
        let fit = peers.clone().filter(is_fit).chain(stranger).chain([emptiest]);
        let best = fit.min_by_key(rank).unwrap_or(emptiest);
        if !self.exceeds_peer_limit(shard, leaving, best) {
            return best;
        }
        peers
            .chain(zone.iter().take(PEERS_TRIED_MAX).map(|&(_, node)| node))
            .filter(|&node| is_allowed(&node) && !self.exceeds_peer_limit(shard, leaving, node))
            .min_by_key(rank)
            .unwrap_or(best)
    }

    /// The shares include the replicas of lost nodes. So a node takes all that it will end with from few sets, however empty others are.
    fn is_below_share(&self, node: u32) -> bool {
        let node = &self.node[node as usize];
        let share = |mean: u64| (u128::from(mean) * u128::from(node.weight) / 1000) as u64;
        node.replicas < share(self.mean.0) && node.bytes <= share(self.mean.1)
    }

    /// A node's `score` with most of the hysteresis on top, and at least with one more replica.
    fn score_with_margin(&self, node: u32, score: u64) -> u64 {
        let replicas = self.node[node as usize].replicas.max(1);
        score + (score * u64::from(self.view.settings.hysteresis_percent) / 125).max(score / replicas)
    }

    /// Whether the cluster is large enough for sets.
    pub fn has_sets(&self) -> bool {
        !self.peers.0.is_empty()
    }

    /// The nodes that have a peer in common with this one. Only between those can a replica move without making new peers.
    pub fn near(&self, node: u32) -> impl Iterator<Item = u32> {
        let mut is_near = vec![false; self.node.len()];
        for &peer in self.peers.of(node) {
            for &other in self.peers.of(peer) {
                is_near[other as usize] = true;
            }
        }
        (0..is_near.len() as u32)
            .filter(move |&other| is_near[other as usize] && other != node && self.node[other as usize].is_target)
    }
}
