//! Reads the services, the rules and the router's settings from the directory's leader.
//!
//! Every node's map has them, but a node may lack the latest change. A command that merges its arguments into such values would undo it.
use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::time::timeout;

use crate::environment::Environment;
use crate::error::CtlError;
use isx_client::Client;
use isx_health::Survey;
use isx_protocol::ask;
use isx_protocol::id::{DIRECTORY_SHARD, NodeId};
use isx_protocol::shard_map::MapView;

/// Enough for a new connection to a distant node.
const ANSWER_WITHIN: Duration = Duration::from_secs(3);
pub(super) const WARNING: &str =
    "warning: the directory's leader did not answer, so the settings that were read may be out of date";

/// The map with the leader's settings. Warns if the leader does not answer, and then has the newest settings that any voter has.
pub(crate) async fn current_map(env: &Environment, client: &Client) -> Result<MapView, CtlError> {
    let mut map = client.map().await?;
    let limit = ANSWER_WITHIN.min(env.global.timeout);
    if !poll_voters(&mut map, async |node| map_of(client, node, limit).await).await {
        env.warn(WARNING);
    }
    Ok(map)
}

/// Takes the settings from the leader that a survey found, and returns whether that worked. Otherwise takes the newest of the other voters.
pub(super) async fn update(client: &Client, map: &mut MapView, survey: &Survey, limit: Duration) -> bool {
    let ask = async |node: NodeId| {
        let is_reachable = survey.answered.contains_key(&node) && !survey.relayed.contains_key(&node.host());
        is_reachable.then(|| map_of(client, node, limit))?.await
    };
    if let Some(leader) = survey.leads_directory()
        && let Some(other) = ask(leader).await
    {
        keep_newer(map, other);
        return true;
    }
    poll_voters(map, ask).await
}

/// Returns whether a majority has answered, including the latest leader that any answer names. One node is not enough to find the
/// leader, because it may be cut off.
async fn poll_voters(map: &mut MapView, ask: impl AsyncFn(NodeId) -> Option<MapView>) -> bool {
    let directory = map.shards.iter().filter(|shard| shard.id == DIRECTORY_SHARD);
    let voters = directory
        .flat_map(|shard| &shard.replicas)
        .filter(|replica| replica.role.votes());
    let voters = BTreeSet::from_iter(voters.map(|replica| replica.node));
    let ask = async |node| Some((node, ask(node).await?));
    let mut answers = FuturesUnordered::from_iter(voters.iter().map(|&node| ask(node)));
    let (mut asked, mut answered, mut leader) = (voters.clone(), BTreeSet::new(), leader_in(map));
    while let Some(answer) = answers.next().await {
        let Some((node, other)) = answer else { continue };
        answered.insert(node);
        leader = leader.max(leader_in(&other));
        keep_newer(map, other);
        let Some((_, leader)) = leader else { continue };
        if answered.contains(&leader) && 2 * answered.len() > voters.len() {
            return true;
        }
        // The directory may have moved.
        if asked.insert(leader) {
            answers.push(ask(leader));
        }
    }
    false
}

/// The directory's term and leader.
fn leader_in(map: &MapView) -> Option<(u64, NodeId)> {
    let found = map.leaders.iter().find(|(shard, ..)| *shard == DIRECTORY_SHARD);
    found.map(|&(_, term, node)| (term, node))
}

async fn map_of(client: &Client, node: NodeId, limit: Duration) -> Option<MapView> {
    timeout(limit, client.ask(node.host(), ask::map())).await.ok()?.ok()
}

fn keep_newer(map: &mut MapView, other: MapView) {
    if other.version >= map.version {
        (map.version, map.policy, map.services, map.dropped) =
            (other.version, other.policy, other.services, other.dropped);
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;
    use crate::link::sample;

    /// The map of a node that knows this version, term and leader. The voters are the nodes 1 to 3.
    fn map(version: u64, term: u64, leader: u64) -> MapView {
        let mut map = MapView {
            version,
            shards: vec![sample::cluster().shards[&DIRECTORY_SHARD].clone()],
            leaders: vec![(DIRECTORY_SHARD, term, NodeId(leader))],
            ..MapView::default()
        };
        map.policy.router.retry_ms = version as _;
        map
    }

    /// Starts from the map of node 1. Returns the result, unless the poll waits for a node without a map, and the version of the settings.
    fn poll(maps: &[(u64, Option<MapView>)]) -> (Option<bool>, u64) {
        let mut map = maps[0].1.clone().unwrap();
        let ask = async |node: NodeId| match maps.iter().find(|(id, _)| *id == node.0) {
            Some((_, map)) => map.clone(),
            None => std::future::pending().await,
        };
        let is_current = tokio::task::unconstrained(poll_voters(&mut map, ask)).now_or_never();
        (is_current, map.policy.router.retry_ms as _)
    }

    #[test]
    fn a_deposed_leader_does_not_decide() {
        let (old, follower) = ((1, Some(map(5, 1, 1))), (2, Some(map(6, 2, 3))));
        assert_eq!(poll(std::slice::from_ref(&old)), (None, 5));
        assert_eq!(poll(&[old.clone(), follower.clone()]), (None, 6));
        assert_eq!(poll(&[old, follower, (3, Some(map(7, 2, 3)))]), (Some(true), 7));
    }

    #[test]
    fn a_silent_follower_causes_no_wait() {
        assert_eq!(
            poll(&[(1, Some(map(5, 1, 2))), (2, Some(map(6, 1, 2)))]),
            (Some(true), 6)
        );
    }

    #[test]
    fn a_failed_leader_leaves_the_newest_settings_unconfirmed() {
        let maps = [(1, Some(map(5, 1, 3))), (2, Some(map(6, 1, 3))), (3, None)];
        assert_eq!(poll(&maps), (Some(false), 6));
    }

    #[test]
    fn a_leader_outside_the_known_voters_is_asked() {
        let maps = [
            (1, Some(map(5, 1, 1))),
            (2, Some(map(6, 2, 4))),
            (4, Some(map(7, 2, 4))),
        ];
        assert_eq!(poll(&maps), (Some(true), 7));
    }
}
