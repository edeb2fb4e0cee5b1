//! Questions that every node answers for itself, and the directory's events.
use std::collections::BTreeMap;
use std::time::Duration;

use tokio::task::JoinSet;

use super::{Cluster, NODE_LIMIT, unexpected, why};
use crate::environment::Environment;
use crate::error::CtlError;
use isx_client::Client;
use isx_protocol::ask;
use isx_protocol::events::{ClusterEvent, EventFilter};
use isx_protocol::id::NodeId;
use isx_protocol::inspection::{Inspected, Topic};
use isx_protocol::request::{Request, Response};

/// What each node has answered, or why it has not.
pub(crate) type Answers<T> = BTreeMap<NodeId, Result<T, String>>;

/// Asks all these nodes at once.
pub(crate) async fn each(
    client: &Client,
    nodes: impl IntoIterator<Item = NodeId>,
    request: &Request,
) -> Answers<Response> {
    let mut asked = JoinSet::new();
    for node in nodes {
        let (client, request) = (client.clone(), request.clone());
        asked.spawn(async move { (node, client.ask(node, request).await.map_err(why)) });
    }
    asked.join_all().await.into_iter().collect()
}

impl Cluster {
    /// Asks the nodes that answered before. Those that do not now count as silent from here on.
    pub(crate) async fn inspect(&mut self, client: &Client, topic: Topic) -> BTreeMap<NodeId, Inspected> {
        let mut found = BTreeMap::new();
        for (node, answer) in each(client, self.reached_directly(), &Request::Inspect(topic)).await {
            match answer {
                Ok(Response::Inspected(inspected)) => _ = found.insert(node, *inspected),
                other => {
                    self.answered.remove(&node);
                    self.silent
                        .insert(node, other.err().unwrap_or_else(|| unexpected().message));
                }
            }
        }
        found
    }

    /// No peer relays an inspection.
    pub(super) fn reached_directly(&self) -> Vec<NodeId> {
        let nodes = self.answered.keys().copied();
        nodes.filter(|node| !self.relayed.contains_key(node)).collect()
    }

    /// How long a question that only adds to the picture may take.
    pub(crate) fn patience(&self, env: &Environment) -> Duration {
        let usual = if self.silent.is_empty() {
            5 * NODE_LIMIT
        } else {
            NODE_LIMIT
        };
        usual.max(Duration::from_millis(self.took_ms)).min(env.global.timeout)
    }
}

/// The latest events that pass a filter, oldest first.
pub(crate) async fn events(client: &Client, filter: EventFilter) -> Result<Vec<ClusterEvent>, CtlError> {
    Ok(client.request(ask::events(filter)).await?)
}
