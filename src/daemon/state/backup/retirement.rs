//! Retires a cluster for the one standby that is promoted in its place, or ends that. Both can be repeated.
//!
//! The directory chooses the successor, and creates no shard from then on. Each shard then records in its own log that it is closed, so
//! no restart, partition or clock opens it again.
use isx_protocol::backup::{DirectoryStep, ShardStep};
use isx_protocol::error::{Code, WireError};
use isx_protocol::request::Response;

use super::cut::find_shards;
use super::{Cluster, directory_step, interrupted, shard_step, survey};

/// Fails if a cluster is retired for another successor.
pub fn check_successor(recorded: Option<&String>, successor: &str) -> Result<(), WireError> {
    recorded.filter(|other| *other != successor).map_or(Ok(()), |other| {
        let text = format!("the source has another successor, cluster {other}; nothing was changed");
        Err(WireError::new(Code::OpConflict, text))
    })
}

/// Returns once no shard takes a write.
pub async fn retire(cluster: &impl Cluster, successor: &str) -> Result<(), WireError> {
    let successor = successor.to_owned();
    cluster.ask(directory_step(DirectoryStep::Retire { successor })).await?;
    set_shards(cluster, true).await
}

/// Lets the cluster serve again. The directory comes last, so that no other promotion can begin meanwhile.
pub async fn reinstate(cluster: &impl Cluster, successor: &str) -> Result<(), WireError> {
    check_successor(survey(cluster).await?.catalog.successor.as_ref(), successor)?;
    set_shards(cluster, false).await?;
    let successor = successor.to_owned();
    cluster
        .ask(directory_step(DirectoryStep::Reinstate { successor }))
        .await
        .map(drop)
}

async fn set_shards(cluster: &impl Cluster, is_retired: bool) -> Result<(), WireError> {
    let shards = find_shards(cluster, &survey(cluster).await?).await?;
    let requests = shards
        .iter()
        .map(|shard| shard_step(&shard.range.start, shard.epoch, ShardStep::SetRetired(is_retired)));
    for (shard, result) in shards.iter().zip(cluster.ask_all(requests.collect(), None).await) {
        if !matches!(result?, Response::Shard(now) if now.range == shard.range) {
            return Err(interrupted(format!("{} was split or merged", shard.id)));
        }
    }
    Ok(())
}
