//! Gets each node's status: directly, or through a peer if this machine cannot reach the node.
use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::{join_all, select_ok};
use tokio::time::timeout;

use super::handlers::has_code;
use crate::environment::Environment;
use crate::screen::waiting;
use isx_client::{Client, ClientError};
use isx_health::Relay;
use isx_protocol::ask;
use isx_protocol::error::Code;
use isx_protocol::id::NodeId;
use isx_protocol::request::NodeStatus;
use isx_protocol::shard_map::NodeInfo;

/// A peer that has not heard a node for longer is not asked. Unit: ms.
const HEARD_WITHIN_MS: u64 = 1_500;
/// Peers that are asked at once.
const RELAYS: usize = 2;

pub(crate) type Statuses = Vec<(NodeInfo, Result<NodeStatus, ClientError>)>;

/// Shows which nodes have not answered yet.
pub(super) async fn direct(env: &Environment, client: &Client, limit: Duration) -> Statuses {
    let told = |silent: &[NodeInfo]| {
        let names: Vec<&str> = silent.iter().map(|node| node.name.as_str()).collect();
        if env.global.watch.is_none() && !names.is_empty() {
            waiting::wait_for(format!("waiting for {}", names.join(", ")));
        }
    };
    client.statuses_telling(limit, told).await
}

/// Replaces each refusal with the part of the status that a user with a scope may see. Returns whether there was one.
pub(super) async fn within_scope(client: &Client, statuses: &mut Statuses, limit: Duration) -> bool {
    let is_refused = |status: &Result<_, _>| status.as_ref().is_err_and(|error| has_code(error, Code::Forbidden));
    let refused = statuses.iter_mut().filter(|(_, status)| is_refused(status));
    let asked = refused.map(async |(node, status)| {
        if let Some(found) = status_of(client, node.id, node.id, limit).await {
            *status = Ok(found);
        }
    });
    !join_all(asked).await.is_empty()
}

/// Moves the silent nodes that answer through a peer to `answered`.
pub(super) async fn relay(
    client: &Client,
    answered: &mut BTreeMap<NodeId, NodeStatus>,
    silent: &mut BTreeMap<NodeId, String>,
    limit: Duration,
) -> BTreeMap<NodeId, Relay> {
    let ask = async |&node: &NodeId| {
        let hears = |status: &&NodeStatus| {
            let mut peers = status.peers.iter().filter(|peer| peer.node == node && peer.connected);
            peers.any(|peer| peer.heard_ms_ago.is_some_and(|ms| ms < HEARD_WITHIN_MS))
        };
        let through = async |via| Ok::<_, ()>((via, status_of(client, via, node, limit).await.ok_or(())?));
        let peers = answered.values().filter(hears).take(RELAYS);
        let attempts = Vec::from_iter(peers.map(|peer| Box::pin(through(peer.node))));
        match attempts.is_empty() {
            true => None,
            false => Some((node, select_ok(attempts).await.ok()?.0)),
        }
    };
    let found = join_all(silent.keys().map(ask)).await;
    let mut relayed = BTreeMap::new();
    for (node, (via, status)) in found.into_iter().flatten() {
        answered.insert(node, status);
        let why = silent.remove(&node).unwrap_or_default();
        relayed.insert(node, Relay { via, why });
    }
    relayed
}

async fn status_of(client: &Client, via: NodeId, node: NodeId, limit: Duration) -> Option<NodeStatus> {
    timeout(limit, client.ask(via, ask::status_of(node))).await.ok()?.ok()
}
