//! The spread in words: what each node leads and holds, whether that is even, and why not.
//!
//! No note contains "; ", which separates them in an operation's result.
use std::collections::{BTreeMap, BTreeSet};

use super::draft::{Draft, Hindrance, Metric, NONE};
use super::load::{LoadLimit, hot_shards};
use super::steps::{Goals, Note, Range};
use super::view::{Health, Intent, NodeView};
use super::words::plural;
use isx_protocol::shard_map::Membership;

/// A larger cluster is described by its least and greatest figure. Unit: nodes.
const NODES_LISTED: usize = 12;
/// Further reasons are only counted.
const REASONS_LISTED: usize = 6;

impl Draft<'_> {
    /// Describes the draft, as far as the goals concern it.
    pub fn report(&mut self, goals: &Goals) -> Vec<Note> {
        let mut notes = Vec::new();
        self.waive_cooldown(true);
        if goals.leaders {
            let count = |at: u32| self.node[at as usize].leaders;
            let leaderless = self.lead.iter().filter(|&&lead| lead == NONE).count() as u64;
            let mut reasons = self.reasons(count, NodeView::may_lead, || self.leader_reasons());
            if leaderless > 0 {
                reasons.push(format!(
                    "no leader is known for {leaderless} {}",
                    plural(leaderless, "shard")
                ));
            }
            notes.extend([verdict("leaders", reasons), self.per_node("leaders", count)]);
        }
        if goals.replicas {
            let count = |at: u32| self.node[at as usize].replicas;
            let reasons = self.reasons(count, NodeView::is_target, || self.replica_reasons());
            notes.extend([verdict("replicas", reasons), self.per_node("replicas", count)]);
        }
        self.waive_cooldown(false);
        if goals.bytes && !self.is_within_band(Metric::Bytes) {
            notes.push(verdict("bytes", Vec::from_iter(self.unmoved(Metric::Bytes))));
            notes.push(self.per_node("MiB", |at| self.node[at as usize].bytes >> 20));
        }
        let load = |at: u32| self.node[at as usize].load;
        let limit = LoadLimit::for_moves(self);
        if goals.load && self.electable().any(|at| limit.is_exceeded_by(load(at))) {
            notes.push(self.per_node("requests/s", load));
        }
        notes
    }

    fn members(&self) -> impl Iterator<Item = (u32, &NodeView)> {
        (0..)
            .zip(&self.view.nodes)
            .filter(|(_, node)| node.membership.is_member())
    }

    fn per_node(&self, what: &str, count: impl Fn(u32) -> u64) -> Note {
        let figures = if self.members().count() <= NODES_LISTED {
            let each = self.members().map(|(at, node)| format!("{} {}", node.id, count(at)));
            each.collect::<Vec<_>>().join(", ")
        } else {
            let range = Range::of(self.members().map(|(at, _)| count(at)));
            format!("{} to {}", range.min, range.max)
        };
        Note {
            code: "SPREAD".to_owned(),
            text: format!("{what} per node: {figures}"),
        }
    }

    /// Why the members' counts are uneven: the nodes that take no part, and what `among` finds for the others.
    fn reasons(
        &self,
        count: impl Fn(u32) -> u64,
        takes_part: fn(&NodeView) -> bool,
        among: impl Fn() -> Vec<String>,
    ) -> Vec<String> {
        if is_even(self.members().map(|(at, _)| count(at))) {
            return Vec::new();
        }
        let (inside, outside): (Vec<_>, Vec<_>) = self.members().partition(|(_, node)| takes_part(node));
        let mut reasons: Vec<String> = outside
            .iter()
            .map(|(_, node)| format!("{} {}", node.id, state(node)))
            .collect();
        if !is_even(inside.iter().map(|&(at, _)| count(at))) {
            reasons.extend(among());
        }
        reasons
    }

    fn leader_reasons(&self) -> Vec<String> {
        let count = |at: u32| self.node[at as usize].leaders;
        let hot = hot_shards(self, LoadLimit::for_transfers(self));
        let describe = |(&at, &shard): (&u32, &usize)| {
            let (node, shard) = (self.node[at as usize].id, &self.view.shards[shard]);
            format!("{node} leads the hot shard {} ({} requests/s)", shard.id, shard.load)
        };
        let mut reasons: Vec<String> = hot.iter().map(describe).collect();
        let most = self.electable().max_by_key(|&at| count(at));
        let least = self
            .electable()
            .filter(|at| !hot.contains_key(at))
            .min_by_key(|&at| count(at));
        let Some((from, to)) = most.zip(least) else {
            return reasons;
        };
        let slack = self.leader_slack(self.electable().map(count).sum(), self.electable().count());
        if count(from) - count(to) > slack {
            let led = (0..self.lead.len()).filter(|&shard| self.lead[shard] == from);
            // A pin or a rule also rules out a route through a third node, so it comes first.
            let hindrances = led.map(|shard| self.lead_hindrance(shard, to).or(self.transfer_hindrance(shard, to)));
            reasons.push(self.tally("leads", from, to, hindrances));
        } else if reasons.is_empty() {
            reasons.push(WITHIN_HYSTERESIS.to_owned());
        }
        reasons
    }

    fn replica_reasons(&self) -> Vec<String> {
        let mut reasons = Vec::new();
        if !is_even(self.targets().map(|at| self.node[at as usize].weight)) {
            reasons.push("larger disks hold more".to_owned());
        }
        if !self.is_within_band(Metric::Replicas) {
            reasons.extend(self.unmoved(Metric::Replicas));
        } else if reasons.is_empty() {
            reasons.push(WITHIN_HYSTERESIS.to_owned());
        }
        reasons
    }

    /// Why the fullest node's replicas do not move to the emptiest.
    fn unmoved(&self, metric: Metric) -> Option<String> {
        let from = self.targets().max_by_key(|&at| self.score(metric, at))?;
        let to = self.targets().min_by_key(|&at| self.score(metric, at))?;
        let held: BTreeSet<usize> = self.held[from as usize].iter().map(|&shard| shard as usize).collect();
        let held = held.into_iter().filter(|&shard| self.copies[shard].has(from));
        Some(self.tally(
            "holds",
            from,
            to,
            held.map(|shard| self.move_hindrance(shard, from, to)),
        ))
    }

    fn tally(&self, verb: &str, from: u32, to: u32, hindrances: impl Iterator<Item = Option<Hindrance>>) -> String {
        let (from, to) = (self.node[from as usize].id, self.node[to as usize].id);
        let mut counts: BTreeMap<Option<Hindrance>, u64> = BTreeMap::new();
        for hindrance in hindrances {
            *counts.entry(hindrance).or_default() += 1;
        }
        let describe = |(hindrance, count): (Option<Hindrance>, u64)| match hindrance {
            None => format!("{count} free to move"),
            Some(Hindrance::Pinned) => format!("{count} pinned"),
            Some(Hindrance::LeaderZone) => format!("{count} kept by a rule's leader zone"),
            Some(Hindrance::Zones) => format!("{count} needed in the zone of {from}"),
            Some(Hindrance::DiskLimit) => format!("{count} beyond the disk limit of {to}"),
            Some(Hindrance::Cooldown) => format!("{count} in cooldown after a move"),
            Some(Hindrance::Changing) => format!("{count} being changed"),
            Some(Hindrance::Degraded) => format!("{count} with a lagging, missing or extra replica"),
            Some(Hindrance::NoReplica) => format!("{count} without a replica on {to}"),
            Some(Hindrance::HasReplica) => format!("{count} also on {to}"),
            Some(Hindrance::Directory) => "the directory".to_owned(),
        };
        let parts: Vec<String> = counts.into_iter().map(describe).collect();
        format!("{from} {verb} more than {to} (its shards: {})", parts.join(", "))
    }
}

const WITHIN_HYSTERESIS: &str = "the difference is within the hysteresis";

/// Whether figures differ by at most one, or by a tenth of the least. No setting widens this.
fn is_even(figures: impl Iterator<Item = u64>) -> bool {
    let range = Range::of(figures);
    range.max - range.min <= (range.min / 10).max(1)
}

fn verdict(what: &str, mut reasons: Vec<String>) -> Note {
    if reasons.len() > REASONS_LISTED {
        let more = reasons.split_off(REASONS_LISTED).len();
        reasons.push(format!("and {more} more"));
    }
    let (code, text) = match reasons.is_empty() {
        true => ("EVEN", format!("{what} are even")),
        false => ("UNEVEN", format!("{what} are uneven: {}", reasons.join(", "))),
    };
    Note {
        code: code.to_owned(),
        text,
    }
}

/// Why a node receives no leaderships or no replicas.
fn state(node: &NodeView) -> &'static str {
    match (node.membership, node.health) {
        (Membership::Joining, _) => "is still joining",
        (Membership::Leaving, _) => "is leaving",
        (_, Health::Down) => "is down",
        (_, Health::Suspect) => "does not answer",
        _ if node.intent != Intent::Stay => "is drained",
        _ if node.disk.is_short => "has a nearly full disk",
        _ if node.disk.is_slow && node.maintenance => "is in maintenance with a slow disk",
        _ if node.disk.is_slow => "has a slow disk",
        _ if !node.broken_links.is_empty() => "has a broken link",
        _ => "is in maintenance",
    }
}
