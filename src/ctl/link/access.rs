//! Reads the access list, and waits until the nodes enforce a change of it.
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{sleep, timeout};

use crate::environment::Environment;
use crate::error::CtlError;
use isx_client::Client;
use isx_protocol::access_list::AccessList;
use isx_protocol::ask;
use isx_protocol::shard_map::MapView;

/// Nodes without a replica of the directory request news twice a second.
const SPREADS_WITHIN: Duration = Duration::from_secs(3);
const POLL_EVERY: Duration = Duration::from_millis(50);

pub(crate) async fn list(client: &Client) -> Result<AccessList, CtlError> {
    Ok(client.request(ask::access()).await?)
}

/// The names of the members whose maps do not get a change in time.
pub(crate) async fn nodes_behind(client: &Client, has_change: impl Fn(&MapView) -> bool) -> Vec<String> {
    let mut members = client.cached_map().nodes;
    members.retain(|node| node.membership.is_member());
    let waits = members.iter().map(|node| async {
        let confirmed = async {
            while !client.ask(node.id, ask::map()).await.is_ok_and(|map| has_change(&map)) {
                sleep(POLL_EVERY).await;
            }
        };
        timeout(SPREADS_WITHIN, confirmed)
            .await
            .is_err()
            .then(|| node.name.clone())
    });
    join_all(waits).await.into_iter().flatten().collect()
}

/// Waits until every node has this list, and returns the names of those that do not.
pub(crate) async fn wait_for(env: &Environment, client: &Client, list: &AccessList) -> Vec<String> {
    if env.only_tries() {
        return Vec::new();
    }
    let behind = nodes_behind(client, |map| map.version >= list.version).await;
    for name in &behind {
        env.say_even_if_quiet(&format!(
            "warning: {name} has not confirmed this, and enforces it only once it reaches the directory"
        ));
    }
    behind
}
