//! Finds an HTTP gateway of the cluster, without a quorum.
use std::time::Duration;

use tokio::task::JoinSet;

use isx_client::{Client, ClientError};
use isx_protocol::ask;
use isx_protocol::shard_map::NodeInfo;

/// Each node is asked so much later than the one before. So the same node is found each time, and a dead one costs little.
const HEAD_START: Duration = Duration::from_millis(250);

/// What a node has said of its gateway.
pub(crate) struct Gateway {
    pub(crate) node: String,
    /// At least one.
    pub(crate) urls: Vec<String>,
    pub(crate) login: String,
    pub(crate) login_ends_ms: u64,
}

/// The HTTPS gateways of all members. If one does not answer within `limit`, the `known` addresses stay at the end of the list.
pub(crate) async fn list(client: &Client, mut known: Vec<String>, limit: Duration) -> Vec<String> {
    let members = client
        .cached_map()
        .nodes
        .into_iter()
        .filter(|node| node.membership.is_member());
    let ask = |node: NodeInfo| {
        let client = client.clone();
        tokio::spawn(async move { tokio::time::timeout(limit, client.ask(node.id, ask::gateway())).await })
    };
    let asked: Vec<_> = members.map(ask).collect();
    let (mut found, mut is_complete) = (Vec::new(), !asked.is_empty());
    for answer in asked {
        match answer.await {
            Ok(Ok(Ok((urls, ..)))) => found.extend(urls.into_iter().find(|url| url.starts_with("https:"))),
            _ => is_complete = false,
        }
    }
    known.retain(|url| !is_complete && !found.contains(url));
    [found, known].concat()
}

/// The gateway of the first of these nodes that has one. It fails only if no node answers.
pub(crate) async fn find(client: &Client, nodes: Vec<NodeInfo>) -> Result<Option<Gateway>, ClientError> {
    let mut asked = JoinSet::new();
    for (node, place) in nodes
        .into_iter()
        .filter(|node| node.membership.is_member())
        .zip(0_u32..)
    {
        let client = client.clone();
        asked.spawn(async move {
            tokio::time::sleep(HEAD_START * place.min(2)).await;
            (client.ask(node.id, ask::gateway()).await, node.name)
        });
    }
    let (mut has_answer, mut failure) = (false, None);
    while let Some(Ok((answer, node))) = asked.join_next().await {
        match answer {
            Ok((urls, login, login_ends_ms)) if !urls.is_empty() => {
                return Ok(Some(Gateway {
                    node,
                    urls,
                    login,
                    login_ends_ms,
                }));
            }
            Ok(_) => has_answer = true,
            Err(error) => failure = Some(error),
        }
    }
    failure.filter(|_| !has_answer).map_or(Ok(None), Err)
}
