//! Reads the state from which an upgrade derives its progress.
use std::collections::BTreeMap;

use super::baseline::Baseline;
use crate::environment::Environment;
use crate::error::CtlError;
use crate::exit;
use crate::link::{Cluster, ask, unexpected};
use crate::operation::watch::ops;
use isx_client::Client;
use isx_protocol::ask;
use isx_protocol::id::{NodeId, RequestId, ShardId};
use isx_protocol::op::{Goal, Intent, NodeChange, Op};
use isx_protocol::request::Request;

pub(super) struct Survey {
    pub(super) cluster: Cluster,
    /// Running and finished operations.
    pub(super) ops: Vec<Op>,
}

/// Who has drained a node. Nodes restart in this order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum DrainedBy {
    Upgrade,
    Operator,
    None,
}

impl Survey {
    /// Fails while the directory has no leader.
    pub(super) async fn take(env: &Environment, client: &Client) -> Result<Self, CtlError> {
        let ops = ops(client, true).await?.into_iter().map(|view| view.op).collect();
        let mut cluster = Cluster::poll(env, client).await?;
        let Some(leader) = cluster.leads_directory() else {
            return Err(CtlError::new(exit::UNREACHABLE, "the directory has no leader").next("isxctl status"));
        };
        // The map of another node may lack the latest drain.
        let map = client.ask(leader, ask::map()).await?;
        for latest in map.nodes {
            if let Some(node) = cluster.nodes.iter_mut().find(|node| node.id == latest.id) {
                *node = latest;
            }
        }
        Ok(Self { cluster, ops })
    }

    /// The latest operation that drained this node.
    pub(super) fn drain(&self, id: NodeId) -> Option<&Op> {
        let drains = |op: &&Op| matches!(op.goal, Goal::Drain { node, .. } if node == id);
        self.ops.iter().filter(drains).max_by_key(|op| op.id)
    }

    pub(super) fn baseline(&self, id: NodeId) -> Option<Baseline> {
        Baseline::from_reason(&self.drain(id)?.because)
    }

    /// A drain whose operation the directory has discarded counts as an operator's.
    pub(super) fn drained_by(&self, id: NodeId) -> DrainedBy {
        let node = self.cluster.nodes.iter().find(|node| node.id == id);
        match node.map_or(Intent::Stay, |node| node.overlay.intent) {
            Intent::Stay => DrainedBy::None,
            Intent::DrainLeaders if self.baseline(id).is_some() => DrainedBy::Upgrade,
            _ => DrainedBy::Operator,
        }
    }
}

/// Checks the caller's role and the directory's quorum with an empty change, which every release can decode.
pub(super) async fn check_access(client: &Client, cluster: &Cluster) -> Result<(), CtlError> {
    let request = Request::ChangeNode {
        node: cluster.member_nodes().next().ok_or_else(unexpected)?.id,
        change: NodeChange::Label(BTreeMap::new()),
        id: RequestId::random(),
        dry_run: false,
    };
    ask(client, request).await.map(drop)
}

/// The index that each shard had committed when it was first seen. Under load, a follower may never reach the latest one.
#[derive(Default)]
pub(super) struct CatchUp(BTreeMap<ShardId, u64>);

impl CatchUp {
    /// Names a node that is down, or a voter that has not applied that index.
    pub(super) fn obstacle(&mut self, cluster: &Cluster) -> Option<String> {
        if let Some(&node) = cluster.silent.keys().next() {
            return Some(format!("{} does not answer", cluster.node_name(node)));
        }
        for health in cluster.in_order() {
            // "unknown" means that a status had no room for the shard. The directory's own check covers it.
            if !matches!(health.state(), "ok" | "closing" | "unknown") {
                return Some(format!("the state of {} is {}", health.shard.id, health.state()));
            }
            if let Some((_, leader)) = health.leader {
                self.0.entry(health.shard.id).or_insert(leader.committed);
            }
        }
        for (&node, status) in &cluster.answered {
            for replica in &status.replicas {
                let shard = replica.shard.id;
                let member = cluster.shards.get(&shard).and_then(|shard| shard.replica_on(node));
                if member.is_some_and(|member| member.role.votes()) && Some(&replica.applied) < self.0.get(&shard) {
                    return Some(format!("{} is behind in {shard}", cluster.node_name(node)));
                }
            }
        }
        None
    }
}
