//! The last that each node has said, and when. A silent node keeps its old figures.
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};

use super::health;
use crate::http::call::name_of;
use crate::metrics::timeline::Merged;
use isx_health::findings::Finding;
use isx_protocol::activity::ActivityItem;
use isx_protocol::id::{DIRECTORY_SHARD, NodeId, ShardId};
use isx_protocol::inbox::{HandlerStats, InboxResponse};
use isx_protocol::key::KeyRange;
use isx_protocol::op::OpView;
use isx_protocol::request::{NodeStatus, ReplicaStatus, Request, Response};
use isx_protocol::schema::bundle::SchemaText;
use isx_protocol::shard_map::{MapView, Membership, NodeInfo, ShardDescriptor};

/// Beyond so many, only the shards in trouble and the busiest are shown.
const SHARDS_MAX: usize = 1_000;

const ENDED_OPS_MAX: usize = 5;

/// Answers, each with the time of its round. Unit: ms since 1970.
#[derive(Clone, Default)]
pub(super) struct Known {
    pub(super) asked_ms: u64,
    /// How long the latest round took.
    pub(super) took_ms: u64,
    statuses: BTreeMap<NodeId, (u64, Arc<NodeStatus>)>,
    ops: Option<(u64, Vec<OpView>)>,
    /// Of the latest round only, because another node may since have taken over a silent node's shards.
    pub(super) handlers: BTreeMap<NodeId, Vec<HandlerStats>>,
    pub(super) schemas: Vec<SchemaText>,
}

fn handler(stats: &HandlerStats) -> Value {
    let error = stats.last_error.as_ref();
    json!({
        "service": stats.name.service, "handler": stats.name.handler, "hasWorker": stats.has_worker,
        "waiting": stats.waiting, "running": stats.running, "parked": stats.parked, "oldestAt": stats.oldest_ms,
        "lastError": error.map(|(key, error)| json!({"key": key, "at": error.wall_ms, "text": error.text})),
    })
}

impl Known {
    /// Takes in the answers of one round of questions.
    pub(super) fn learn<'a>(
        &mut self,
        map: &MapView,
        answers: impl Iterator<Item = (&'a Request, Response)>,
        now_ms: u64,
        took: Duration,
    ) {
        (self.asked_ms, self.took_ms) = (now_ms, took.as_millis() as u64);
        self.statuses.retain(|id, _| {
            map.nodes
                .iter()
                .any(|node| node.id == *id && node.membership.is_member())
        });
        self.handlers.clear();
        for (question, answer) in answers {
            match answer {
                Response::Status(status) => drop(self.statuses.insert(status.node, (now_ms, status.into()))),
                Response::Ops(mut ops) => {
                    ops.sort_by_key(|view| (view.op.state.is_over(), Reverse(view.op.ended_ms)));
                    ops.truncate(ops.partition_point(|view| !view.op.state.is_over()) + ENDED_OPS_MAX);
                    self.ops = Some((now_ms, ops));
                }
                Response::Schemas(records) => self.schemas = records.into_iter().map(|record| record.schema).collect(),
                Response::Inbox(answer) => {
                    if let (Some(node), InboxResponse::Stats(stats)) = (question.addressee(), *answer) {
                        self.handlers.insert(node, stats);
                    }
                }
                _ => {}
            }
        }
    }

    /// The ranges of shards whose leaders count parked pairs.
    pub(super) fn may_have_parked(&self) -> Vec<KeyRange> {
        let statuses = self.statuses.values().map(|(_, status)| status);
        let replicas = statuses
            .filter(|status| self.answers(status.node) && status.counter("messages_parked_pairs") > 0)
            .flat_map(|status| &status.replicas);
        replicas
            .filter(|replica| replica.state == "leader" && replica.shard.id != DIRECTORY_SHARD)
            .map(|replica| replica.shard.range.clone())
            .collect()
    }

    fn answers(&self, node: NodeId) -> bool {
        self.current_status(node).is_some()
    }

    /// `None` if the node did not answer in the latest round.
    pub(super) fn current_status(&self, node: NodeId) -> Option<&NodeStatus> {
        let (at_ms, status) = self.statuses.get(&node)?;
        (*at_ms == self.asked_ms).then_some(status)
    }

    /// `None` if the directory did not answer in the latest round.
    pub(super) fn current_ops(&self) -> Option<&[OpView]> {
        let (at_ms, ops) = self.ops.as_ref()?;
        (*at_ms == self.asked_ms).then_some(ops)
    }

    /// What the page reads: `Overview` in `page/types.d.ts`.
    pub(super) fn json(&self, map: &MapView, parked: &[ActivityItem], found: &[Finding]) -> Value {
        let nodes = map.nodes.iter().filter(|node| node.membership != Membership::Gone);
        let mut timeline = Merged::new(self.asked_ms);
        let mut charted = 0;
        for (at_ms, status) in self.statuses.values() {
            if let Some(added) = &status.timeline {
                timeline.add(added, *at_ms);
                charted += usize::from(self.answers(status.node));
            }
        }
        let handlers = HandlerStats::merge(self.handlers.values().flatten().cloned());
        let members = map.nodes.iter().filter(|node| node.membership.is_member());
        let is_complete = self.handlers.len() == members.count() && !handlers.iter().any(|stats| stats.is_partial);
        json!({
            "at": self.asked_ms,
            "health": health::json(found),
            "handlers": handlers.iter().map(handler).collect::<Value>(),
            "handlersComplete": is_complete,
            "services": map.services.iter().map(|service| &*service.name).collect::<Value>(),
            "nodes": nodes.map(|node| self.node(node)).collect::<Value>(),
            "timeline": timeline.points(),
            "timelineNodes": charted,
            "shardCount": map.shards.len(),
            "shards": self.shards(map),
            "opsAt": self.ops.as_ref().map(|(at_ms, _)| at_ms),
            "ops": self.ops.iter().flat_map(|(_, ops)| ops).map(op).collect::<Value>(),
            "parked": parked.iter().map(pair).collect::<Value>(),
        })
    }

    fn node(&self, node: &NodeInfo) -> Value {
        let status = self.statuses.get(&node.id).map(|(at_ms, status)| {
            json!({
                "at": at_ms, "version": status.version, "uptimeMs": status.uptime_ms, "findings": status.findings,
                "replicas": status.replicas.len(),
                "leads": status.replicas.iter().filter(|replica| replica.state == "leader").count(),
                "storeBytes": status.store_bytes, "freeBytes": status.disk_free_bytes, "syncUs": status.log_sync_us,
                "pending": status.counter("messages_outstanding"), "oldestMs": status.counter("messages_oldest_ms"),
                "parked": status.counter("messages_parked_pairs"), "tentative": status.counter("messages_tentative"),
            })
        });
        json!({
            "id": node.id.0, "name": node.name, "zone": node.zone, "membership": node.membership,
            "intent": node.overlay.intent, "answers": self.answers(node.id), "status": status,
        })
    }

    fn shards(&self, map: &MapView) -> Value {
        // Each shard as the replica sees it that answered last, in the latest term, the leader before others.
        let mut best: BTreeMap<ShardId, ((u64, u64, bool), &ReplicaStatus)> = BTreeMap::new();
        for (at_ms, status) in self.statuses.values() {
            for replica in &status.replicas {
                let rank = (*at_ms, replica.term, replica.state == "leader");
                if best.get(&replica.shard.id).is_none_or(|(known, _)| rank > *known) {
                    best.insert(replica.shard.id, (rank, replica));
                }
            }
        }
        let shown = map.shards.iter().map(|shard| {
            let seen = best.get(&shard.id).map(|&(_, replica)| replica);
            let leader = seen.filter(|seen| seen.state == "leader").map(|seen| seen.replica.node);
            (shard, seen, leader.filter(|&node| self.answers(node)))
        });
        let mut shown: Vec<_> = shown.collect();
        shown.sort_by_key(|(_, seen, leader)| {
            (
                leader.is_some(),
                Reverse(seen.map(|seen| (seen.requests_per_s, seen.bytes))),
            )
        });
        shown.truncate(SHARDS_MAX);
        shown.sort_by(|one, other| one.0.range.cmp(&other.0.range));
        shown
            .into_iter()
            .map(|row| shard(row, row.1.is_some_and(|seen| seen.is_estimate)))
            .collect()
    }
}

fn shard(
    (shard, seen, leader): (&ShardDescriptor, Option<&ReplicaStatus>, Option<NodeId>),
    is_estimate: bool,
) -> Value {
    let voters = shard.replicas.iter().filter(|replica| replica.role.votes());
    json!({
        "id": shard.id.to_string(),
        "service": if shard.id == DIRECTORY_SHARD { "directory" } else { shard.range.service() },
        "from": shard.range.start.parts().1,
        "voters": voters.map(|replica| replica.node.0).collect::<Value>(),
        "leader": leader.map(|node| node.0),
        "frozen": shard.frozen.is_some() || shard.sealed.is_some(),
        "reported": seen.is_some(),
        "bytes": seen.map_or(0, |seen| seen.bytes),
        "entities": seen.map_or(0, |seen| seen.entities),
        "estimated": is_estimate,
        "rate": leader.and(seen).map_or(0, |seen| seen.requests_per_s),
    })
}

fn op(view: &OpView) -> Value {
    let blocked = view
        .blocked
        .iter()
        .take(3)
        .map(|blocker| json!({"why": blocker.text, "next": blocker.next}));
    json!({
        "id": view.op.id.to_string(), "goal": view.op.goal.to_string(), "state": view.op.state.to_string(), "by": view.op.by,
        "endedAt": view.op.state.is_over().then_some(view.op.ended_ms), "result": view.op.result,
        "done": view.done, "total": view.total, "limitedBy": view.limited_by, "blocked": blocked.collect::<Value>(),
    })
}

fn pair(item: &ActivityItem) -> Value {
    let cause = item.sends.held.as_ref().or(item.sends.refused.as_ref());
    json!({
        "from": name_of(&item.from), "to": name_of(&item.to),
        "cause": cause.map(|(why, _)| why), "since": cause.map(|(_, since_ms)| since_ms),
    })
}
