//! How a shard is, from what the nodes that answered say of their copies.
use std::collections::BTreeMap;

use super::Survey;
use super::amount::Part;
use isx_protocol::id::{NodeId, ShardId};
use isx_protocol::inspection::DATA_DELETED;
use isx_protocol::request::{NodeStatus, ReplicaStatus};
use isx_protocol::shard_map::{ReplicaDescriptor, ShardDescriptor};
use isx_protocol::waits::{Object, Wait, WaitCode};

/// How one shard is.
pub struct ShardHealth<'a> {
    pub shard: &'a ShardDescriptor,
    /// The status of the copy that leads, as it sees itself. `None` also where a copy says that it leads and no majority answers: it
    /// may only remember.
    pub leader: Option<(NodeId, &'a ReplicaStatus)>,
    /// Voters.
    pub voters: usize,
    /// Voters that answered and are sound.
    pub up: usize,
    /// Quarantined voters that answered. They still vote and store entries.
    quarantined: usize,
    /// Voters whose files were deleted. They serve until their node stops.
    without_files: usize,
    /// Sound voters with a stalled disk, and those that must be left out so that the others all reach each other.
    cut_off: usize,
    /// The nodes of sound voters that have no link to the leader.
    pub unreachable: Vec<NodeId>,
    /// Voters on nodes that answered and have no such copy: it is being made or taken away.
    absent: usize,
    /// Voters on nodes whose answer had no room for all of their copies.
    untold: usize,
    /// The copy with the most entries applied, of those that answered.
    furthest: Option<&'a ReplicaStatus>,
    /// Its size and entity count are estimates, because it has not been recounted since a split.
    pub is_estimate: bool,
    /// The deleted entities that it keeps and their bytes, if its leader counts them.
    pub deleted: Option<(u64, u64)>,
    /// It speaks for the shard also without a majority.
    takes_stale: bool,
    /// Its service is being dropped.
    is_closing: bool,
    /// Entries that the slowest copy is behind its leader; `None` where no replica leads.
    pub lag: Option<u64>,
    /// For how long no copy that answered has known a leader; `None` while one does. Unit: ms.
    pub leaderless_ms: Option<u64>,
    /// The copy that says so is as old as that: what was before, it does not know.
    pub is_leaderless_longer: bool,
}

impl ShardHealth<'_> {
    fn majority(&self) -> usize {
        self.voters / 2 + 1
    }

    /// Voters that may still go before the shard refuses writes; negative: it does already.
    pub fn tolerance(&self) -> i64 {
        let spare = (self.up + self.absent + self.untold) as i64 - (self.majority() + self.cut_off) as i64;
        // A leader needs no links between its followers.
        let followers = if self.leader.is_some() { self.cut_off } else { 0 };
        let serves = self.needs_quarantined() || spare + (self.without_files + followers) as i64 >= 0;
        if serves { spare.max(0) } else { spare }
    }

    /// Whether the shard has a sound voter, but a majority only with quarantined ones.
    pub fn needs_quarantined(&self) -> bool {
        let sound = self.up + self.untold;
        (1..self.majority()).contains(&sound) && sound + self.quarantined >= self.majority()
    }

    pub fn state(&self) -> &'static str {
        if self.is_closing {
            "closing"
        } else if self.tolerance() < 0 {
            "no quorum"
        } else if self.leader.is_none() && self.untold > 0 {
            "unknown"
        } else if self.up + self.untold + self.without_files < self.majority() && !self.needs_quarantined() {
            "starting"
        } else if self.leader.is_none() {
            "electing"
        } else if self.up + self.untold < self.voters || !self.unreachable.is_empty() {
            "under-replicated"
        } else if self.lag.is_some_and(|lag| lag > BEHIND_ENTRIES) {
            "catching up"
        } else {
            "ok"
        }
    }

    /// What the shard holds: as its leader says, or a copy while there is none. Without a majority it is unknown.
    pub fn held(&self, of: fn(&ReplicaStatus) -> u64) -> Part {
        match (self.leader, self.furthest) {
            (Some((_, status)), _) => Part::Told(of(status)),
            (None, Some(copy)) if self.tolerance() >= 0 || self.takes_stale => Part::Copied(of(copy)),
            _ => Part::Missing,
        }
    }

    /// The copy whose sizes a list shows.
    pub fn speaker(&self) -> Option<&ReplicaStatus> {
        let leader = self.leader.map(|(_, status)| status);
        leader.or(self.furthest.filter(|_| self.takes_stale))
    }

    /// What only a leader can count.
    pub fn led(&self, of: fn(&ReplicaStatus) -> u64) -> Part {
        self.leader.map_or(Part::Missing, |(_, status)| Part::Told(of(status)))
    }
}

const BEHIND_ENTRIES: u64 = 2_000;

/// A node's copies are there so long after its process began, at the latest. Unit: ms.
const STARTS_WITHIN_MS: u64 = 2_000;

/// What a node says of its copy.
enum Said<'a> {
    Copy(&'a ReplicaStatus),
    Absent,
    Untold,
    Nothing,
}

fn said(status: Option<&NodeStatus>, shard: ShardId) -> Said<'_> {
    let Some(status) = status else {
        return Said::Nothing;
    };
    let is_cut = || {
        status
            .findings
            .iter()
            .any(|text| text.starts_with("this status has no room"))
    };
    // Every release lists its replicas by id.
    match status.replicas.binary_search_by_key(&shard, |replica| replica.shard.id) {
        Ok(index) => Said::Copy(&status.replicas[index]),
        Err(_) if is_cut() => Said::Untold,
        Err(_) => Said::Absent,
    }
}

/// Entries that the slowest copy is behind. What copies say that do not answer is what the leader knows of them.
fn lag(all: &[(&ReplicaDescriptor, Said<'_>)], leader: &ReplicaStatus) -> u64 {
    let has = |(replica, said): &(&ReplicaDescriptor, Said<'_>)| match said {
        Said::Copy(status) => Some(status.applied),
        _ => {
            let known = leader.matched.iter().find(|(node, _)| *node == replica.node);
            known.map(|(_, matched)| *matched)
        }
    };
    let slowest = all.iter().filter_map(has).min();
    slowest.map_or(0, |applied| leader.committed.saturating_sub(applied))
}

impl Survey {
    /// Whether a majority of a shard's voters is on nodes that answered. Without it a copy that says that it leads may only remember.
    fn can_be_led(&self, shard: &ShardDescriptor) -> bool {
        let voters = || shard.replicas.iter().filter(|replica| replica.role.votes());
        let is_there = |replica: &&ReplicaDescriptor| self.answered.contains_key(&replica.node);
        voters().filter(is_there).count() > voters().count() / 2
    }

    /// Whether a node has answered that its data files were deleted or moved.
    pub fn has_lost_files(&self, node: NodeId) -> bool {
        let mut findings = self.answered.get(&node).into_iter().flat_map(|status| &status.findings);
        findings.any(|text| text.starts_with(DATA_DELETED))
    }

    /// The copy that leads each shard that has a leader, with its node.
    pub fn leaders(&self) -> BTreeMap<ShardId, (NodeId, &ReplicaStatus)> {
        let copies = self.answered.iter().flat_map(|(&node, status)| {
            let leading = status.replicas.iter().filter(|copy| copy.state == "leader");
            leading.map(move |copy| (node, copy))
        });
        let mut leaders: BTreeMap<ShardId, (NodeId, &ReplicaStatus)> = BTreeMap::new();
        for (node, copy) in copies {
            let id = copy.shard.id;
            // Two may think so for a moment; the higher term is right.
            let is_latest = leaders.get(&id).is_none_or(|(_, known)| known.term < copy.term);
            if is_latest && self.can_be_led(self.shards.get(&id).unwrap_or(&copy.shard)) {
                leaders.insert(id, (node, copy));
            }
        }
        leaders
    }

    /// The map names no lanes, so this is any replica that a node with a lost lane lacks.
    pub fn is_in_lost_lane(&self, node: NodeId, shard: ShardId) -> bool {
        matches!(said(self.answered.get(&node), shard), Said::Absent) && self.answered[&node].has_lost_lane()
    }

    pub fn health_of<'a>(&'a self, shard: &'a ShardDescriptor) -> ShardHealth<'a> {
        let of = |replica: &'a ReplicaDescriptor| (replica, said(self.answered.get(&replica.node), shard.id));
        let all = Vec::from_iter(shard.replicas.iter().map(of));
        let (mut quarantined, mut absent, mut untold, mut voters) = (0, 0, 0, 0);
        let (mut without_files, mut sound) = (0, Vec::new());
        for (replica, said) in all.iter().filter(|(replica, _)| replica.role.votes()) {
            voters += 1;
            match said {
                Said::Copy(copy) if matches!(copy.state.as_str(), "recovering" | "diverged") => {}
                Said::Copy(_) if shard.is_quarantined(replica.id) => quarantined += 1,
                Said::Copy(_) if self.has_lost_files(replica.node) => without_files += 1,
                Said::Copy(_) => sound.push(replica.node),
                Said::Absent if self.is_in_lost_lane(replica.node, shard.id) => {}
                Said::Absent => absent += 1,
                Said::Untold => untold += 1,
                Said::Nothing => {}
            }
        }
        let copies = || {
            all.iter().filter_map(|(replica, said)| match said {
                Said::Copy(status) => Some((replica.node, *status)),
                _ => None,
            })
        };
        // Two may think so for a moment; the higher term is right.
        let leader = copies()
            .filter(|(_, status)| status.state == "leader")
            .max_by_key(|(_, status)| status.term);
        let leader = leader.filter(|_| self.can_be_led(shard));
        let leaderless = copies().map(|(node, status)| (status.leaderless_ms, node));
        let latest = leaderless.min_by_key(|(ms, _)| ms.unwrap_or(0));
        let leaderless_ms = latest.and_then(|(ms, _)| ms);
        let has_just_started = latest.is_some_and(|(ms, node)| {
            let uptime_ms = self.answered.get(&node).map_or(0, |status| status.uptime_ms);
            ms.is_some_and(|ms| ms + STARTS_WITHIN_MS >= uptime_ms)
        });
        let services = &self.services;
        let is_closing = |name: &str| services.iter().any(|info| info.name == name && info.dropping.is_some());
        let furthest = copies().max_by_key(|(_, status)| status.applied);
        let is_unreachable = |&node: &NodeId| leader.is_some_and(|(leader, _)| self.is_link_down(leader, node));
        let (stalled, responsive): (Vec<_>, _) = sound.iter().partition(|&&node| self.has_stalled_disk(node));
        ShardHealth {
            shard,
            leader,
            voters,
            up: sound.len(),
            quarantined,
            without_files,
            unreachable: sound.iter().copied().filter(is_unreachable).collect(),
            cut_off: stalled.len() + self.cut_off(responsive).len(),
            absent,
            untold,
            furthest: furthest.map(|(_, status)| status),
            is_estimate: leader.or(furthest).is_some_and(|(_, status)| status.is_estimate),
            takes_stale: self.takes_stale,
            deleted: leader.map(|(_, status)| status.deleted),
            is_closing: is_closing(shard.range.service()),
            lag: leader.map(|(_, leader)| lag(&all, leader)),
            leaderless_ms: leaderless_ms.filter(|_| leader.is_none()),
            is_leaderless_longer: has_just_started,
        }
    }

    /// Whether two nodes answer, and either does not hear the other. A node that has just started may not have connected yet.
    pub fn is_link_down(&self, one: NodeId, other: NodeId) -> bool {
        let running = |node| {
            self.answered
                .get(&node)
                .filter(|status| status.uptime_ms >= STARTS_WITHIN_MS)
        };
        let lacks = |status: &NodeStatus, node| {
            let is_silent =
                |wait: &Wait| wait.code == WaitCode::NodeSilent && wait.of == Object::Node(node) && wait.is_overdue();
            status.peers.iter().any(|peer| peer.node == node && !peer.connected) || status.waits.iter().any(is_silent)
        };
        running(one)
            .zip(running(other))
            .is_some_and(|(first, second)| lacks(first, other) || lacks(second, one))
    }

    /// Whether a node's syncs take longer than a write waits, so that no majority can rely on it.
    pub fn has_stalled_disk(&self, node: NodeId) -> bool {
        const STALLED_US: u64 = 3_000_000;
        self.answered
            .get(&node)
            .is_some_and(|status| status.log_sync_us >= STALLED_US)
    }

    /// Leaves out the node with the most broken links until none is left, and returns those nodes.
    pub fn cut_off(&self, nodes: Vec<NodeId>) -> Vec<NodeId> {
        isx_protocol::links::cut_off(nodes, |one, other| self.is_link_down(one, other))
    }

    /// Nodes that answered, and have more broken links than working ones. The remaining nodes are not blamed for those links.
    pub fn isolated(&self) -> Vec<NodeId> {
        let is_isolated = |node: &NodeId| {
            let peers = self.answered[node].peers.iter().map(|peer| peer.node);
            let peers = Vec::from_iter(peers.filter(|peer| self.answered.contains_key(peer)));
            2 * peers.iter().filter(|&&peer| self.is_link_down(*node, peer)).count() > peers.len()
        };
        let mut nodes = self.cut_off(self.answered.keys().copied().collect());
        nodes.retain(is_isolated);
        nodes
    }

    /// Since `node` last heard from `peer`. Unit: ms.
    pub fn unheard_ms(&self, node: NodeId, peer: NodeId) -> Option<u64> {
        let mut peers = self.answered.get(&node)?.peers.iter();
        peers.find(|known| known.node == peer)?.heard_ms_ago
    }

    /// Since the failure that left a shard without a majority. `None` unless silent nodes and broken links explain that. Unit: ms.
    pub fn quorum_lost_ms(&self, health: &ShardHealth<'_>) -> Option<u64> {
        let voters = health.shard.replicas.iter().filter(|replica| replica.role.votes());
        let (mut answering, silent): (Vec<NodeId>, Vec<NodeId>) = voters
            .map(|voter| voter.node)
            .partition(|node| self.answered.contains_key(node));
        let cut_off = self.cut_off(answering.clone());
        answering.retain(|node| !cut_off.contains(node));
        let cut_for_ms = |&node: &NodeId| {
            let others = answering.iter().filter(|&&other| self.is_link_down(node, other));
            others.filter_map(|&other| self.unheard_ms(other, node)).max()
        };
        let silences = silent.iter().map(|&node| self.silent_for_ms(node));
        let mut ages = Vec::from_iter(silences.chain(cut_off.iter().map(cut_for_ms)));
        // A node that was never heard has failed before the others.
        ages.sort_by_key(|age| std::cmp::Reverse(age.unwrap_or(u64::MAX)));
        *ages.get(health.voters.checked_sub(health.majority())?)?
    }

    /// Zones that may still go, whichever they are, before a shard refuses writes.
    pub fn zone_tolerance(&self, health: &ShardHealth<'_>) -> usize {
        let mut by_zone: BTreeMap<&str, i64> = BTreeMap::new();
        let voters = health.shard.replicas.iter().filter(|replica| replica.role.votes());
        for voter in voters.filter(|voter| self.answered.contains_key(&voter.node)) {
            let found = self.nodes.binary_search_by_key(&voter.node, |node| node.id);
            *by_zone.entry(found.map_or("", |at| &self.nodes[at].zone)).or_default() += 1;
        }
        let mut sizes: Vec<i64> = by_zone.into_values().collect();
        sizes.sort_unstable();
        let mut spare = health.tolerance();
        let can_go = |size: &&i64| {
            spare -= **size;
            spare >= 0
        };
        sizes.iter().rev().take_while(can_go).count()
    }

    /// Shards in key order, the directory first.
    pub fn in_order(&self) -> Vec<ShardHealth<'_>> {
        let mut shards: Vec<&ShardDescriptor> = self.shards.values().collect();
        shards.sort_by(|a, b| a.range.start.cmp(&b.range.start));
        shards.into_iter().map(|shard| self.health_of(shard)).collect()
    }
}
