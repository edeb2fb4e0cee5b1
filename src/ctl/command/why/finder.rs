//! The causes of nodes, shards and operations, from what was asked once. Each object is explained the first time that it comes up.
use std::collections::{BTreeMap, BTreeSet};

use super::chain::{Cause, Chain};
use crate::command::health::findings::{CLOCKS_APART_MS, Finding};
use crate::command::health::{hosts, nodes, rules};
use crate::command::shard::view::{bounds, service_of};
use crate::link::traffic::{Heat, Load, per_second};
use crate::link::{Cluster, ShardHealth, find_node, membership};
use crate::operation::view::in_short;
use crate::render::advice::OF_RECOVERY;
use crate::render::advice::wait_of;
use crate::render::shell::command;
use crate::render::text::{counted, named, span, timestamp};
use isx_protocol::events::{ClusterEvent, EventKind};
use isx_protocol::id::{DIRECTORY_SHARD, NodeId, OpId, ShardId};
use isx_protocol::lanes::LaneState;
use isx_protocol::op::{Intent, OpState, OpView};
use isx_protocol::quota::QuotaStatus;
use isx_protocol::schema::rebuild::Derived;
use isx_protocol::shard_map::Membership;
use isx_protocol::shard_map::ShardDescriptor;
use isx_protocol::waits::{Object, Wait, WaitCode, some_of};

/// Every request causes these for a moment. They are a reason from this age on. Unit: ms.
const NOTICED_FROM_MS: u64 = 500;
const LACKS_LEADER: [WaitCode; 3] = [WaitCode::NoQuorum, WaitCode::LeaderSilent, WaitCode::Election];
/// Shards or nodes that are followed where many have the same trouble.
const FOLLOWED_MAX: usize = 4;
const LANE_LOST: &str = "LANE_LOST";

pub(super) struct Finder<'a> {
    pub(super) cluster: &'a Cluster,
    ops: &'a [OpView],
    pub(super) load: &'a Load,
    /// `None` if the directory was not asked, or did not answer.
    pub(super) quotas: Option<&'a QuotaStatus>,
    events: &'a [ClusterEvent],
    depth: u8,
    /// By what waits. Of those that several nodes report, the oldest.
    waits: BTreeMap<&'a Object, Vec<(NodeId, &'a Wait)>>,
    /// What was explained, as it is repeated: without its own causes. Empty while it is being explained, which ends circles.
    explained: BTreeMap<String, Vec<Cause>>,
}

fn is_worth_telling(wait: &Wait) -> bool {
    use WaitCode::{Apply, Commit, FollowerBehind, Forward, Messages, Order, Outcome, Watch};
    match wait.code {
        Watch => false,
        Apply | Commit | FollowerBehind | Forward | Messages | Order | Outcome => wait.for_ms >= NOTICED_FROM_MS,
        _ => true,
    }
}

impl<'a> Finder<'a> {
    pub(super) fn new(
        cluster: &'a Cluster,
        ops: &'a [OpView],
        load: &'a Load,
        events: &'a [ClusterEvent],
        depth: u8,
    ) -> Self {
        let mut all: Vec<(NodeId, &Wait)> = cluster.waits().filter(|(_, wait)| is_worth_telling(wait)).collect();
        all.sort_by_key(|(_, wait)| (wait.code, &wait.of, &wait.on, std::cmp::Reverse(wait.for_ms)));
        all.dedup_by_key(|(_, wait)| (wait.code, wait.of.clone(), wait.on.clone()));
        let mut waits: BTreeMap<&Object, Vec<_>> = BTreeMap::new();
        for (node, wait) in all {
            waits.entry(&wait.of).or_default().push((node, wait));
        }
        Self {
            cluster,
            ops,
            load,
            quotas: None,
            events,
            depth,
            waits,
            explained: BTreeMap::new(),
        }
    }

    pub(super) fn chain(&self, object: impl ToString, summary: String, causes: Vec<Cause>) -> Chain {
        Chain {
            object: object.to_string(),
            summary,
            causes,
            depth: self.depth,
            is_whole: self.cluster.silent.is_empty(),
        }
    }

    fn once(&mut self, name: String, explain: impl FnOnce(&mut Self) -> Vec<Cause>) -> Vec<Cause> {
        if let Some(known) = self.explained.get(&name) {
            return known.clone();
        }
        self.explained.insert(name.clone(), Vec::new());
        let causes = explain(self);
        let again = |cause: &Cause| Cause {
            until: None,
            by: None,
            causes: Vec::new(),
            ..cause.clone()
        };
        self.explained.insert(name, causes.iter().map(again).collect());
        causes
    }

    fn waits_of(&self, object: &Object) -> Vec<(NodeId, &'a Wait)> {
        self.waits.get(object).cloned().unwrap_or_default()
    }

    /// Who gave the latest order that names an object and has this part.
    fn ordered(&self, object: impl ToString, part: &str) -> Option<String> {
        let name = object.to_string();
        let mut orders = self.events.iter().rev().filter(|event| event.kind == EventKind::Order);
        let order = orders.find(|event| event.names(&name) && event.what.contains(part))?;
        Some(format!("{} at {}", order.who, timestamp(order.wall_ms)))
    }

    fn object(&mut self, object: &Object) -> Vec<Cause> {
        match object {
            Object::Node(node) => self.node(*node),
            Object::Shard(shard) => self.shard(*shard),
            Object::Caller(_) => self
                .waits_of(object)
                .into_iter()
                .map(|(node, wait)| self.wait(node, wait))
                .collect(),
        }
    }

    fn wait(&mut self, reporter: NodeId, wait: &Wait) -> Cause {
        let (cluster, mut rest) = (self.cluster, wait.code.what().to_owned());
        let name = cluster.name_of(&wait.of);
        // A node that is cut off misses a leader that the others have.
        if LACKS_LEADER.contains(&wait.code) {
            rest += &format!(", as {} sees it", cluster.node_name(reporter));
        }
        if !wait.on.is_empty() {
            rest += &format!(
                "; it waits for {}",
                some_of(wait.on.iter().map(|object| cluster.name_of(object)))
            );
        }
        if !wait.detail.is_empty() {
            rest += &format!(": {}", wait.detail);
        }
        if wait.requests > 0 {
            rest += &format!(
                "; {} holds {}",
                cluster.node_name(reporter),
                counted(wait.requests as usize, "request")
            );
        }
        let next = match wait.code {
            WaitCode::DiskSlow => Some(format!("relieve or replace the disk of {name}")),
            WaitCode::DiskShort | WaitCode::DiskFull => Some(format!("free space on the disk of {name}")),
            WaitCode::NodeRefused => Some(hosts::replacement(cluster, &name)),
            WaitCode::NoQuorum => Some(hosts::restore_quorum(cluster)),
            WaitCode::Frozen if matches!(wait.of, Object::Shard(id) if cluster.shards.get(&id).is_some_and(|shard| shard.is_restoring())) => {
                Some("isxctl health RESTORE_UNFINISHED".to_owned())
            }
            WaitCode::Frozen | WaitCode::Sealed => Some(command!("isxctl shard thaw {}", name)),
            WaitCode::Parked => Some("isxctl activity list --state parked".to_owned()),
            WaitCode::EntryBlocked => Some("isxctl health ENTRY_BLOCKED".to_owned()),
            WaitCode::Cooldown => Some("isxctl config explain cooldown".to_owned()),
            WaitCode::Throttled if wait.detail.contains("quota") => Some("isxctl quota list".to_owned()),
            WaitCode::Throttled => Some("isxctl config explain network.caller_rate".to_owned()),
            _ => None,
        };
        let by = self.ordered(&wait.of, "Hold").filter(|_| wait.code == WaitCode::Frozen);
        let causes = wait.on.iter().flat_map(|object| self.object(object)).collect();
        let cause = Cause::new(wait.code.word(), name, rest).lasting(wait.for_ms);
        cause.until(wait.code.until()).by(by).next(next).because(causes)
    }

    /// What is wrong with a node itself.
    fn node(&mut self, id: NodeId) -> Vec<Cause> {
        self.once(id.to_string(), |this| {
            let (cluster, name) = (this.cluster, this.cluster.node_name(id));
            let mut causes = Vec::new();
            let waits = this.waits_of(&Object::Node(id));
            let is_refused = waits.iter().any(|(_, wait)| wait.code == WaitCode::NodeRefused);
            let reported = hosts::reported(cluster, id);
            let is_newcomer = cluster.down().all(|(down, _)| down != id);
            if let Some((code, diagnosis)) = &reported {
                causes.push(Cause::new(code, &name, &diagnosis.what).next(diagnosis.remedy.clone()));
            } else if let Some(why) = cluster.silent.get(&id).filter(|_| !is_refused && !is_newcomer) {
                causes.push(silent(cluster, id, why).lasting(cluster.silent_for_ms(id)));
            }
            for (reporter, wait) in waits {
                match wait.code {
                    WaitCode::NodeSilent if !cluster.answered.contains_key(&id) || reported.is_some() => {}
                    WaitCode::NodeSilent => causes.push(this.unheard(id).lasting(wait.for_ms)),
                    _ => causes.push(this.wait(reporter, wait)),
                }
            }
            causes.extend(this.lost_lanes(id));
            let findings = cluster
                .answered
                .get(&id)
                .into_iter()
                .flat_map(|status| &status.findings);
            for (code, text) in findings.filter_map(|text| text.split_once(' ')) {
                if code.starts_with("CERTIFICATE_") && !text.starts_with("client ") {
                    causes.push(Cause::new(code, &name, format!("says: {text}")).next("isxctl cert status".to_owned()));
                } else if OF_RECOVERY.contains(&code) {
                    causes.push(
                        Cause::new(code, &name, format!("says: {text}")).next(command!("isxctl health {}", code)),
                    );
                }
            }
            causes
        })
    }

    fn lost_lanes(&self, id: NodeId) -> impl Iterator<Item = Cause> {
        let lanes = self
            .cluster
            .answered
            .get(&id)
            .into_iter()
            .flat_map(|status| status.lanes.clone());
        lanes.filter(|lane| lane.state == LaneState::Lost).map(move |lane| {
            Cause::new(
                LANE_LOST,
                self.cluster.node_name(id),
                format!("has lost the files of lane {}", lane.lane),
            )
            .until("the lane's replicas are rebuilt, or its files are back")
        })
    }

    /// These make nothing wait, so only the node itself has them as causes.
    fn notes(&self, id: NodeId) -> Vec<Cause> {
        let node = self.cluster.nodes.iter().find(|node| node.id == id);
        let notes = node.into_iter().flat_map(|node| nodes::of_node(self.cluster, node));
        let name = self.cluster.node_name(id);
        notes
            .map(|(code, _, diagnosis)| Cause::new(code, &name, diagnosis.what).next(diagnosis.remedy))
            .collect()
    }

    /// No wait follows from a wrong wall clock, so only the node itself has this cause.
    fn clock(&self, id: NodeId) -> Option<Cause> {
        let cluster = self.cluster;
        let mut clocks: Vec<u64> = cluster.answered.values().map(|status| status.wall_ms).collect();
        clocks.sort_unstable();
        let (own, median) = (cluster.answered.get(&id)?.wall_ms, clocks[clocks.len() / 2]);
        let (name, side) = (cluster.node_name(id), if own > median { "ahead of" } else { "behind" });
        let cause = Cause::new(
            "CLOCKS_DIFFER",
            &name,
            format!("has a clock that is {} {side} the others", span(own.abs_diff(median))),
        );
        (own.abs_diff(median) > CLOCKS_APART_MS + cluster.took_ms)
            .then(|| cause.next(format!("synchronize the clock of {name} (NTP)")))
    }

    /// Names the node with the most broken links, among this one and those that it has lost.
    fn unheard(&self, id: NodeId) -> Cause {
        let links = self.cluster.silent_links();
        let lost = |node: NodeId| links.get(&node).into_iter().flatten().copied();
        let id = lost(id)
            .chain([id])
            .max_by_key(|&node| lost(node).count())
            .unwrap_or(id);
        let deaf = some_of(lost(id).map(|node| self.cluster.node_name(node)));
        let cause = Cause::new(
            "LINK_DOWN",
            self.cluster.node_name(id),
            format!("responds to isxctl but is unreachable from {deaf}"),
        );
        cause
            .until("the network between them carries packets again")
            .next(format!(
                "allow UDP between {} and {deaf}, or check their logs for a refused certificate",
                self.cluster.node_name(id)
            ))
    }

    /// What keeps a shard from serving, or from being as it should be.
    pub(super) fn shard(&mut self, id: ShardId) -> Vec<Cause> {
        let cluster = self.cluster;
        let Some(health) = cluster.shards.get(&id).map(|shard| cluster.health_of(shard)) else {
            return Vec::new();
        };
        self.once(id.to_string(), |this| {
            let mut waits = this.waits_of(&Object::Shard(id));
            waits.retain(|(_, wait)| wait.code != WaitCode::Cooldown);
            // Each copy reports the lack of a leader in its own words, and one that sleeps has not noticed it.
            let lack = this.lack_of_leader(&health);
            waits.retain(|(_, wait)| lack.is_none() || !LACKS_LEADER.contains(&wait.code));
            let mut causes = Vec::from_iter(lack);
            causes.extend(
                waits
                    .into_iter()
                    .map(|(node, wait)| this.wait(node, wait))
                    .collect::<Vec<_>>(),
            );
            for replica in &health.shard.replicas {
                let name = cluster.node_name(replica.node);
                let is_told = causes
                    .iter()
                    .any(|cause| cause.causes.iter().any(|below| below.object == name));
                if health.shard.is_quarantined(replica.id)
                    && !causes.iter().any(|cause| cause.code == WaitCode::Damaged.word())
                {
                    let cause = Cause::new(
                        WaitCode::Damaged.word(),
                        id,
                        format!("has a quarantined replica on {name}"),
                    );
                    causes.push(cause.until(WaitCode::Damaged.until()));
                }
                let mut of_node = if is_told { Vec::new() } else { this.node(replica.node) };
                of_node.retain(|cause| cause.code != WaitCode::Forward.word());
                of_node.retain(|cause| cause.code != LANE_LOST || cluster.is_in_lost_lane(replica.node, id));
                if !of_node.is_empty() {
                    let role = if health.leader.is_some_and(|(node, _)| node == replica.node) {
                        "its leader"
                    } else {
                        "a replica"
                    };
                    causes.push(Cause::new("ON_NODE", id, format!("has {role} on {name}")).because(of_node));
                }
            }
            causes.extend(this.heat(id));
            causes
        })
    }

    /// A cool-down delays no request or message, so only the shard itself and its service have this cause.
    fn cooldown(&mut self, id: ShardId) -> Option<Cause> {
        let mut waits = self.waits_of(&Object::Shard(id)).into_iter();
        let (node, wait) = waits.find(|(_, wait)| wait.code == WaitCode::Cooldown)?;
        Some(self.wait(node, wait))
    }

    fn lack_of_leader(&mut self, health: &ShardHealth<'_>) -> Option<Cause> {
        let (cluster, id) = (self.cluster, health.shard.id);
        let voters = health.shard.replicas.iter().filter(|replica| replica.role.votes());
        let dead: Vec<NodeId> = voters
            .map(|voter| voter.node)
            .filter(|&node| !cluster.answered.contains_key(&node) || cluster.is_in_lost_lane(node, id))
            .collect();
        let copies = cluster.answered.values().flat_map(|status| &status.replicas);
        let mut followed = copies.filter(|copy| copy.shard.id == id).filter_map(|copy| copy.leader);
        let (code, on) = match followed.find(|leader| dead.contains(leader)) {
            _ if health.leader.is_some() || dead.is_empty() => return None,
            _ if health.tolerance() < 0 => (WaitCode::NoQuorum, dead),
            Some(leader) => (WaitCode::LeaderSilent, vec![leader]),
            None => (WaitCode::Election, dead),
        };
        let rest = format!(
            "{}; it waits for {}",
            code.what(),
            some_of(on.iter().map(|&node| cluster.node_name(node)))
        );
        let for_ms = cluster
            .quorum_lost_ms(health)
            .or(health.leaderless_ms)
            .or_else(|| on.iter().filter_map(|&node| cluster.silent_for_ms(node)).min());
        let causes = on.into_iter().flat_map(|node| self.node(node)).collect();
        Some(
            Cause::new(code.word(), id, rest)
                .lasting(for_ms)
                .until(code.until())
                .next((code == WaitCode::NoQuorum).then(|| hosts::restore_quorum(cluster)))
                .because(causes),
        )
    }

    fn unmet_rules(&self, is_wanted: impl Fn(&&ShardDescriptor) -> bool) -> Vec<Cause> {
        let unmet = rules::unmet(self.cluster, self.cluster.shards.values().filter(is_wanted)).into_iter();
        let cause = |unmet: rules::Unmet<'_>| {
            Cause::new("RULE_UNMET", format!("rule {}", unmet.rule.name), unmet.what)
                .until("nodes are added, or the rule is changed")
                .next(unmet.remedy)
        };
        unmet.map(cause).collect()
    }

    fn heat(&self, id: ShardId) -> Option<Cause> {
        let (heat, (rate, _)) = (
            self.load.heat(self.cluster, id),
            per_second(self.load.of_shard(id).requests),
        );
        let cause = match heat {
            Heat::Even => return None,
            Heat::Key(key) => Cause::new(
                "HOT_KEY",
                id,
                format!("has {rate} requests per second, most of them for {}", named(key)),
            ),
            Heat::Shard => Cause::new(
                "HOT_SHARD",
                id,
                format!("has {rate} requests per second, far more than its share"),
            ),
        };
        Some(cause.next(heat.next(id)))
    }

    /// A shard's causes, where it is what was asked about: with the operations that change it, and its sleep.
    pub(super) fn shard_in_full(&mut self, id: ShardId) -> Vec<Cause> {
        let mut causes = self.unmet_rules(|shard| shard.id == id);
        causes.extend(self.shard(id));
        let name = id.to_string();
        let is_about = |shown: &&OpView| {
            let mut texts = shown
                .steps
                .iter()
                .chain(shown.blocked.iter().map(|blocker| &blocker.object));
            shown.op.goal.shards().contains(&id) || texts.any(|text| words(text).any(|word| word == name))
        };
        for shown in self.ops.iter().filter(is_about) {
            causes.push(self.under_way(shown));
        }
        let (leaders, now) = (self.cluster.leaders(), self.cluster.as_of_ms);
        if let Some(pin) = self.cluster.policy.marks.get(&id).and_then(|marks| marks.at(now).pin) {
            let rest = format!(
                "is pinned to {} until {}",
                self.cluster.node_name(pin.node),
                timestamp(pin.until_ms)
            );
            let cause = Cause::new("PINNED", id, rest).by(self.ordered(id, "led by"));
            causes.push(cause.next(command!("isxctl shard lead {} --unpin", id)));
        }
        if leaders.get(&id).is_some_and(|(_, leader)| leader.is_asleep) && self.heat(id).is_none() {
            let cause = Cause::new(
                "ASLEEP",
                id,
                "hibernates, as it is idle: the next request takes one round trip more to wake it",
            );
            causes.push(cause.until("a request arrives"));
        }
        causes
    }

    fn under_way(&mut self, shown: &OpView) -> Cause {
        let op = &shown.op;
        let cause = Cause::new("OPERATION", op.id, format!("is {}: {}", op.state, op.goal)).by(Some(starter(shown)));
        cause.next(command!("isxctl op show {}", op.id)).because(self.op(shown))
    }

    fn op(&mut self, shown: &OpView) -> Vec<Cause> {
        let id = shown.op.id;
        self.once(id.to_string(), |this| {
            if shown.op.state == OpState::Paused {
                let cause = Cause::new("OPERATION_PAUSED", id, "is paused").by(this.ordered(id, "pause"));
                return vec![
                    cause
                        .until("an operator resumes it")
                        .next(command!("isxctl op resume {}", id)),
                ];
            }
            let mut causes = Vec::new();
            for blocker in shown.blocked.iter().take(2 * FOLLOWED_MAX) {
                let cause = Cause::new(
                    &blocker.code,
                    id,
                    format!("is blocked at {}: {}", blocker.object, blocker.text),
                );
                let for_ms = blocker
                    .since_ms
                    .map(|since| this.cluster.as_of_ms.saturating_sub(since));
                let next = Some(blocker.next.clone()).filter(|next| !next.is_empty());
                let below = this.named_in(&format!("{} {}", blocker.object, blocker.text));
                causes.push(cause.lasting(for_ms).next(next).because(below));
            }
            if causes.is_empty() {
                causes = this.named_in(&format!("{} {}", shown.op.goal.object(), shown.steps.join(" ")));
            }
            if !shown.limited_by.is_empty() && shown.blocked.is_empty() {
                causes.push(Cause::new("LIMITED", id, format!("is limited by {}", shown.limited_by)));
            }
            causes
        })
    }

    /// The causes of the first nodes, shards and operations that a text names.
    fn named_in(&mut self, text: &str) -> Vec<Cause> {
        let (mut causes, mut seen, mut followed) = (Vec::new(), BTreeSet::new(), 0);
        for word in words(text).filter(|word| seen.insert(*word)) {
            let mut ops = self.ops.iter();
            let found = match (
                find_node(self.cluster, word),
                word.parse(),
                ops.find(|shown| shown.op.id.to_string() == word),
            ) {
                (.., Some(shown)) => self.op(shown),
                (_, Ok(shard), _) if word.starts_with("s-") => self.shard(shard),
                (Ok(node), ..) if word.starts_with(char::is_alphabetic) => self.node(node.id),
                _ if word.starts_with("caller/") => self.object(&Object::Caller(word["caller/".len()..].to_owned())),
                _ => continue,
            };
            followed += usize::from(!found.is_empty());
            causes.extend(found);
            if followed == FOLLOWED_MAX {
                break;
            }
        }
        causes
    }

    pub(super) fn of_node(&mut self, id: NodeId) -> Chain {
        let (cluster, name) = (self.cluster, self.cluster.node_name(id));
        let info = cluster
            .nodes
            .iter()
            .find(|node| node.id == id)
            .expect("it was found among them");
        let mut causes = self.node(id);
        causes.extend(self.clock(id));
        let notes = self.notes(id).into_iter().filter(|note| note.code != "NODE_PENDING");
        let notes = Vec::from_iter(notes.filter(|note| causes.iter().all(|cause| cause.code != note.code)));
        causes.extend(notes);
        if info.membership == Membership::Pending {
            causes.push(
                Cause::new("PENDING", &name, "waits for approval").next(command!("isxctl node approve {}", name)),
            );
        }
        for shown in self.ops.iter().filter(|shown| shown.op.goal.node() == Some(id)) {
            causes.push(self.under_way(shown));
        }
        if info.overlay.intent != Intent::Stay && !causes.iter().any(|cause| cause.code == "OPERATION") {
            let cause =
                Cause::new("DRAINED", &name, "is drained and excluded from placement").by(self.ordered(id, "drain"));
            causes.push(cause.next(command!("isxctl node undrain {}", name)));
        }
        if info.overlay.maintenance_until_ms > cluster.as_of_ms {
            let rest = format!(
                "is in maintenance until {}: its replicas are not healed",
                timestamp(info.overlay.maintenance_until_ms)
            );
            causes.push(Cause::new("MAINTENANCE", &name, rest).by(self.ordered(id, "Maintenance")));
        }
        let own = cluster
            .waits()
            .filter(|(node, wait)| *node == id && matches!(wait.of, Object::Shard(_)) && wait.is_overdue());
        for (node, wait) in own.take(FOLLOWED_MAX) {
            causes.push(self.wait(node, wait));
        }
        let summary = format!(
            "{name} is {}, at {} in zone {}",
            membership(cluster, info),
            info.address,
            info.zone
        );
        self.chain(name, summary, causes)
    }

    /// `s-2, which n1 leads`.
    pub(super) fn place(&self, id: ShardId) -> String {
        match self.cluster.leaders().get(&id) {
            Some((node, _)) => format!("{id}, led by {}", self.cluster.node_name(*node)),
            None => format!("{id}, which has no leader"),
        }
    }

    pub(super) fn of_shard(&mut self, id: ShardId) -> Chain {
        let shard = &self.cluster.shards[&id];
        let (start, end) = bounds(&shard.range);
        let summary = format!("{} [{start} .. {end}) is {}", service_of(shard), self.place(id));
        let mut causes = self.shard_in_full(id);
        causes.extend(self.cooldown(id));
        self.chain(id, summary, causes)
    }

    pub(super) fn of_op(&mut self, shown: &OpView) -> Chain {
        let (op, by) = (&shown.op, starter(shown));
        if op.state.is_over() {
            return self.chain(
                op.id,
                format!("{} {} is {}: {}; by {by}", op.id, op.goal, op.state, op.result),
                Vec::new(),
            );
        }
        let causes = self.op(shown);
        self.chain(op.id, format!("{}; by {by}", in_short(shown)), causes)
    }

    pub(super) fn of_unknown_op(&mut self, id: OpId) -> Chain {
        let causes = self.shard(DIRECTORY_SHARD);
        self.chain(
            id,
            format!("{id} is kept by the directory, {}", self.place(DIRECTORY_SHARD)),
            causes,
        )
    }

    /// The cause of look-ups by an index that miss entities.
    fn unbuilt(&self, derived: &Derived) -> Cause {
        if let Derived::Links { parent, child } = derived {
            let cause = Cause::new(
                "INDEX_UNBUILT",
                parent,
                "may have incomplete aggregates and lists of children",
            );
            return cause
                .until("the cluster has rebuilt them")
                .next(command!("isxctl why {}", child));
        }
        if let Derived::Timers(service) = derived {
            let cause = Cause::new(
                "INDEX_UNBUILT",
                service,
                "has entities that may lack the timers of its schema",
            );
            return cause.until("the cluster has set them");
        }
        let index = derived.target();
        let cause = Cause::new("INDEX_UNBUILT", index, "lacks the entities that are older than it");
        let mut applied = self
            .events
            .iter()
            .rev()
            .filter(|event| event.what.starts_with("SetSchemas"));
        let by = applied.next().map(|event| {
            format!(
                "a schema; the latest was applied by {} at {}",
                event.who,
                timestamp(event.wall_ms)
            )
        });
        cause
            .by(by)
            .until("it is built")
            .next(command!("isxctl index rebuild {}", index))
    }

    pub(super) fn of_service(&mut self, name: &str) -> Chain {
        let cluster = self.cluster;
        let is_own = |derived: &&Derived| derived.target() == name || derived.owner() == name;
        let mut causes: Vec<Cause> = cluster
            .policy
            .unbuilt
            .iter()
            .filter(is_own)
            .map(|index| self.unbuilt(index))
            .collect();
        let shards = cluster.shards.values().filter(|shard| shard.range.service() == name);
        let cooling = shards.clone().filter_map(|shard| self.cooldown(shard.id));
        let cooling = Vec::from_iter(cooling.take(FOLLOWED_MAX));
        let shards: Vec<String> = shards.map(|shard| shard.id.to_string()).collect();
        causes.extend(self.unmet_rules(|shard| shard.range.service() == name));
        causes.extend(self.named_in(&shards.join(" ")));
        causes.extend(cooling);
        self.chain(name, format!("{name} has {}", counted(shards.len(), "shard")), causes)
    }

    pub(super) fn of_caller(&mut self, name: &str) -> Chain {
        let object = Object::Caller(name.to_owned());
        let causes = self.object(&object);
        self.chain(
            &object,
            format!("{object} is every client with this name in its certificate or token"),
            causes,
        )
    }

    pub(super) fn of_findings<'f>(&mut self, object: &str, findings: impl Iterator<Item = &'f Finding>) -> Chain {
        let mut causes = Vec::new();
        for finding in findings {
            let mut below = self.named_in(&finding.what);
            if below.is_empty() {
                below = self.with_code(wait_of(finding.code));
            }
            below.retain(|cause| !hosts::CODES.contains(&finding.code) || cause.code != finding.code);
            let (code, what) = (finding.code.to_owned(), finding.what.clone());
            let cause = Cause {
                code,
                object: object.to_owned(),
                what,
                ..Cause::default()
            };
            let next = Some(finding.next.clone()).filter(|next| !next.contains(" why "));
            causes.push(cause.lasting(finding.since_ms).next(next).because(below));
        }
        self.chain(
            object,
            format!("{object} has {}", counted(causes.len(), "finding")),
            causes,
        )
    }

    fn with_code(&mut self, code: Option<WaitCode>) -> Vec<Cause> {
        let waits = self
            .waits
            .values()
            .flatten()
            .filter(|(_, wait)| Some(wait.code) == code);
        let waits: Vec<(NodeId, &Wait)> = waits.take(FOLLOWED_MAX).copied().collect();
        waits.into_iter().map(|(node, wait)| self.wait(node, wait)).collect()
    }

    pub(super) fn of_code(&mut self, code: &str, findings: &[Finding]) -> Chain {
        let mut chain = self.of_findings(code, findings.iter().filter(|finding| finding.code == code));
        if chain.causes.is_empty() {
            chain.causes = self.with_code(wait_of(code));
        }
        chain.summary = match chain.causes.is_empty() {
            true if !chain.is_whole => format!("{code} is not known: not all nodes answered"),
            true => format!("{code} is not found now"),
            false => format!("{code} is found"),
        };
        chain
    }
}

fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split(|c: char| c.is_whitespace() || ",:;()".contains(c))
}

fn starter(shown: &OpView) -> String {
    let op = &shown.op;
    let because = if op.because.is_empty() {
        String::new()
    } else {
        format!(": {}", op.because)
    };
    format!("{} at {}{because}", op.by, timestamp(op.created_ms))
}

/// A node that did not answer this program, by what the attempt to connect said.
fn silent(cluster: &Cluster, node: NodeId, why: &str) -> Cause {
    let (name, diagnosis) = (&cluster.node_name(node), hosts::silence(cluster, node, why));
    if why.contains("certificate") && why.contains("expired") && !hosts::has_wrong_clock(why) {
        let cause = Cause::new(
            "CERTIFICATE_EXPIRED",
            name,
            format!("has an expired certificate: {why}"),
        );
        return cause.until("it has a new one").next(diagnosis.remedy);
    }
    let cause = Cause::new(WaitCode::NodeSilent.word(), name, diagnosis.what);
    cause.until(WaitCode::NodeSilent.until()).next(diagnosis.remedy)
}
