//! Continuous backup: collects the shards' journals in rounds, and replays rounds over a full backup.
//!
//! docs/internals/continuous-backup.md has the design and the argument.
pub mod collector;
pub mod overlay;
mod pass;
#[cfg(test)]
mod recovery_tests;
pub mod replay;
pub mod round;
pub mod standby;
#[cfg(test)]
mod tests;

use isx_protocol::backup::{BackupResponse, DirectoryStep, RestorePhase, ShardStep};
use isx_protocol::error::{Code, WireError};
use isx_protocol::journal::{FollowStep, Follower, JournalStep};

use super::cut::find_shards;
use super::{Cluster, SHARDS_PER_ROUND, Survey, answer, directory_step, interrupted, shard_step, survey, unexpected};

/// Returns the directory's record after the step, and the version of its catalog.
pub async fn ask_directory(cluster: &impl Cluster, step: FollowStep) -> Result<(Follower, u64), WireError> {
    match answer(cluster.ask(directory_step(DirectoryStep::Follow(step))).await)? {
        BackupResponse::Follower { follower, version } => Ok((follower, version)),
        _ => Err(unexpected()),
    }
}

async fn survey_unless_restoring(cluster: &impl Cluster) -> Result<Survey, WireError> {
    let survey = survey(cluster).await?;
    match &survey.restore {
        Some(restore) if restore.phase != RestorePhase::Done => Err(WireError::new(
            Code::NotServing,
            "the cluster has an unfinished restore",
        )),
        _ => Ok(survey),
    }
}

/// Takes a step at every shard. Returns the highest number of journal rows that one of them still has.
pub async fn at_every_shard(cluster: &impl Cluster, step: JournalStep) -> Result<u64, WireError> {
    let survey = survey_unless_restoring(cluster).await?;
    let (mut ranges, mut most_rows) = (Vec::new(), 0);
    for shards in find_shards(cluster, &survey).await?.chunks(SHARDS_PER_ROUND) {
        let step = || ShardStep::Journal(Box::new(step.clone()));
        let requests = shards
            .iter()
            .map(|shard| shard_step(&shard.range.start, shard.epoch, step()));
        for result in cluster.ask_all(requests.collect(), None).await {
            let BackupResponse::Journaled { range, rows } = answer(result)? else {
                return Err(unexpected());
            };
            ranges.push(range);
            most_rows = most_rows.max(rows);
        }
    }
    survey.catalog.check_coverage(ranges.iter()).map_err(interrupted)?;
    Ok(most_rows)
}
