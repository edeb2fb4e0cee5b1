//! What can't be done: counted while the plan is made, put into words at its end.
use std::collections::BTreeSet;

use super::copies::COPIES_MAX;
use super::nodes::NodeDraft;
use super::{Draft, NONE, permille};
use crate::quorum::majority;
use crate::steps::{BlockCode, Blocker};
use crate::view::{Health, Intent, NodeView};
use crate::words::{list, plural};
use isx_protocol::id::{NodeId, ShardId};
use isx_protocol::shard_map::Membership;

/// Why there is no node for a copy.
pub(crate) enum NoTarget {
    /// None that is not a member already.
    Node,
    /// None in a zone that the rule needs.
    Zone,
    /// The best one has no room.
    Disk(u32),
}

#[derive(Default)]
pub(super) struct Refused {
    shards: BTreeSet<ShardId>,
    count: u64,
    bytes: u64,
    /// About the first shard.
    have: u32,
    want: u32,
    rule: u16,
}

/// What stands in the way, before it is put into words.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Obstacle {
    Nothing,
    Node(u32),
    Zone(u32),
    Shard(u32),
}

impl Draft<'_> {
    pub(super) fn refuse(&mut self, code: BlockCode, obstacle: Obstacle, shard: usize) -> &mut Refused {
        let seen = &self.view.shards[shard];
        let (id, rule) = (seen.id, seen.rule);
        let refused = self.refused.entry((code, obstacle)).or_default();
        refused.count += 1;
        if refused.shards.is_empty() {
            refused.rule = rule;
        }
        if refused.shards.len() < 3 {
            refused.shards.insert(id);
        }
        refused
    }

    pub fn refuse_target(&mut self, shard: usize, leaving: u32, why: &NoTarget) {
        let bytes = self.bytes_of(shard);
        let (have, want) = (self.copies[shard].len() as u32, self.wanted(shard) as u32);
        let zone = self.node.get(leaving as usize).map_or(NONE, |node| node.zone);
        let (code, obstacle) = match why {
            NoTarget::Node if leaving == NONE => (BlockCode::NoTargetNode, Obstacle::Nothing),
            NoTarget::Node => (BlockCode::NoTargetNode, Obstacle::Node(leaving)),
            NoTarget::Zone => (BlockCode::NoTargetZone, Obstacle::Zone(zone)),
            NoTarget::Disk(node) => (BlockCode::DiskProjected, Obstacle::Node(*node)),
        };
        let refused = self.refuse(code, obstacle, shard);
        refused.bytes += bytes;
        (refused.have, refused.want) = (have, want);
    }

    pub fn refuse_quorum(&mut self, shard: usize) {
        let (good, voters) = (self.copies[shard].good(), self.copies[shard].voters());
        let refused = self.refuse(BlockCode::Quorum, Obstacle::Nothing, shard);
        if refused.count == 1 {
            (refused.have, refused.want) = (good, voters);
        }
    }

    pub fn refuse_follower(&mut self, shard: usize, node: u32) {
        self.refuse(BlockCode::NoFollower, Obstacle::Node(node), shard);
    }

    pub fn refuse_hot(&mut self, shard: usize) {
        self.refuse(BlockCode::HotEntity, Obstacle::Shard(shard as u32), shard);
    }

    /// What was refused, in words.
    pub(super) fn words(&self) -> Vec<Blocker> {
        let mut blockers = Vec::new();
        let mut lacks_target = false;
        for ((code, obstacle), refused) in &self.refused {
            lacks_target |= matches!(code, BlockCode::NoTargetNode | BlockCode::NoTargetZone);
            blockers.push(self.blocker(*code, *obstacle, refused));
            if matches!(code, BlockCode::Quorum | BlockCode::NoFollower) && self.has_broken_links {
                let first = self.view.shards.iter().find(|shard| refused.shards.contains(&shard.id));
                let link = first.and_then(|shard| self.view.broken_link_of(shard));
                let link = link.map(|(one, other)| Blocker::broken_link(one, other));
                blockers.extend(link.filter(|link| !blockers.contains(link)));
            }
        }
        if lacks_target {
            // What else could have taken it, and why it may not: without a target this is what one asks next.
            for (at, member) in self.view.nodes.iter().enumerate() {
                blockers.extend(self.unusable(&self.node[at], member));
            }
        }
        blockers
    }

    /// A member that can't take copies for a reason that passes.
    fn unusable(&self, node: &NodeDraft, member: &NodeView) -> Option<Blocker> {
        let id = node.id;
        // What the operator asks about right now is not news to them.
        let (code, text, next) = if node.is_lost || member.membership != Membership::Active {
            return None;
        } else if member.intent != Intent::Stay {
            let text = format!("{id} is drained and accepts no replicas");
            (BlockCode::Draining, text, format!("isxctl node undrain {id}"))
        } else if member.disk.is_short {
            let text = format!("the disk of {id} is nearly full and accepts no replicas");
            (BlockCode::DiskProjected, text, format!("isxctl node show {id}"))
        } else if node.intent != Intent::Stay {
            return None;
        } else if member.maintenance {
            let text = format!("{id} is in maintenance and accepts no replicas");
            (
                BlockCode::Maintenance,
                text,
                format!("isxctl node maintenance off {id}"),
            )
        } else if member.health != Health::Up {
            let text = format!(
                "{id} has been unreachable for {} s and accepts no replicas",
                member.down_ms / 1000
            );
            (BlockCode::Silent, text, format!("isxctl node show {id}"))
        } else {
            return None;
        };
        Some(Blocker {
            code,
            object: id.to_string(),
            shards: 0,
            text,
            next: vec![next],
        })
    }

    fn blocker(&self, code: BlockCode, obstacle: Obstacle, refused: &Refused) -> Blocker {
        let count = refused.count;
        let shards = plural(count, "shard");
        let first = refused.shards.first().copied().unwrap_or_default();
        let node_id = |at: u32| self.node[at as usize].id;
        let object = match obstacle {
            Obstacle::Nothing => "cluster".to_owned(),
            Obstacle::Node(at) => node_id(at).to_string(),
            Obstacle::Zone(at) => self.zones.get(at as usize).cloned().unwrap_or_default(),
            Obstacle::Shard(at) => self.view.shards[at as usize].id.to_string(),
        };
        let rule = &self.rules[usize::from(refused.rule).min(self.rules.len() - 1)];
        let scope = rule.service.as_deref().unwrap_or(&rule.name);
        let targets = self.node.iter().filter(|node| node.is_target).count() as u64;
        let (text, next) = match code {
            BlockCode::Quorum => {
                let dead: Vec<NodeId> = self.node.iter().filter(|n| !n.is_there).map(|n| n.id).collect();
                (
                    format!(
                        "{count} {shards} without a majority of caught-up voters can't be changed; first {first}: {} of \
                         {} up, {} needed",
                        refused.have,
                        refused.want,
                        majority(refused.want)
                    ),
                    if dead.is_empty() {
                        vec![format!("isxctl shard show {first}")]
                    } else {
                        vec![
                            format!("isxctl node show {}          bring it back if you can", dead[0]),
                            "isxctl shard list --problem          lists the unavailable shards".to_owned(),
                        ]
                    },
                )
            }
            BlockCode::NoTargetZone => {
                let leaving = self.node.iter().filter(|node| {
                    self.zones[node.zone as usize] == object && node.intent == Intent::DrainAll && node.replicas > 0
                });
                let leaving: Vec<NodeId> = leaving.map(|node| node.id).collect();
                let verb = if leaving.len() == 1 {
                    "is the last node"
                } else {
                    "are the last nodes"
                };
                (
                    format!(
                        "{count} {shards} must keep a replica in zone {object}; {} {verb} there",
                        list(&leaving)
                    ),
                    vec![
                        format!("isxctl token create          for a host in zone {object}, then run this again"),
                        format!(
                            "the rule `{scope}` with {} zones          reduces fault tolerance",
                            rule.zones.saturating_sub(1).max(1)
                        ),
                    ],
                )
            }
            BlockCode::NoTargetNode => (
                format!(
                    "{count} {shards} {} {} {}, but only {targets} {} eligible",
                    if count == 1 { "needs" } else { "need" },
                    refused.want,
                    plural(refused.want.into(), "replica"),
                    if targets == 1 { "node is" } else { "nodes are" }
                ),
                {
                    let more = "isxctl token create          for one more host, then run this again".to_owned();
                    let count = targets.saturating_sub(1) / 2 * 2 + 1;
                    // The rules of the services come first. Any other is an operator's, or that of single shards.
                    let is_own = usize::from(refused.rule) < self.view.services.len().max(1);
                    let is_named = self.view.services.iter().all(|service| service.name != rule.name);
                    let fewer = match (is_own, is_named) {
                        (true, _) => format!("isxctl service set {scope} --replicas {count}"),
                        (false, true) => format!("isxctl rule set {} --replicas {count}", rule.name),
                        (false, false) => format!("isxctl shard set-replicas {first} {count}"),
                    } + "          reduces fault tolerance";
                    // The directory's number of replicas can't be set: it follows from the nodes that stay.
                    let is_set = scope != "directory";
                    [more].into_iter().chain(is_set.then_some(fewer)).collect()
                },
            ),
            BlockCode::DiskProjected => {
                let (used, total, limit) = match obstacle {
                    Obstacle::Node(at) => {
                        let node = &self.node[at as usize];
                        (node.used.saturating_add(refused.bytes), node.total, node.limit)
                    }
                    _ => (0, 0, 0),
                };
                (
                    format!(
                        "{object} would reach {} % (limit {} %), and no other node has space for {count} {shards}",
                        permille(used, total).div_ceil(10),
                        permille(limit, total).div_ceil(10)
                    ),
                    vec!["isxctl token create          for one more host, then run this again".to_owned()],
                )
            }
            BlockCode::NoFollower => (
                format!("{count} {shards} led by {object} have no other caught-up voter that may lead; first {first}"),
                vec![format!("isxctl shard show {first}")],
            ),
            BlockCode::HotEntity => {
                let load = match obstacle {
                    Obstacle::Shard(at) => self.view.shards[at as usize].load,
                    _ => 0,
                };
                (
                    format!("{object} takes {load} requests/s and holds one entity: it can't be split"),
                    vec!["isxctl shard list --sort -REQ/S".to_owned()],
                )
            }
            BlockCode::TooManyCopies => (
                format!("{object} has more than {COPIES_MAX} replicas, so the planner skips it"),
                vec![format!("isxctl shard show {object}")],
            ),
            // Said where they are found.
            BlockCode::Draining
            | BlockCode::Maintenance
            | BlockCode::Silent
            | BlockCode::NoSuchNode
            | BlockCode::LinkDown => (String::new(), Vec::new()),
        };
        Blocker {
            code,
            object,
            shards: count,
            text,
            next,
        }
    }
}
