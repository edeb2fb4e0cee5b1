//! Takes a cut: one view of each shard, such that the cause of every applied message and acknowledgement is in it too.
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use isx_protocol::backup::{BackupResponse, HOLD_MS_MAX, RestorePhase, ShardState, ShardStep};
use isx_protocol::error::{Code, WireError};
use isx_protocol::id::Epoch;
use isx_protocol::key::Position;
use isx_protocol::level::BACKUP_FORMAT;

use super::manifest::{Manifest, Shard};
use super::{Cluster, Survey, answer, in_rounds, interrupted, shard_state, shard_step, survey, unexpected};

/// Returns a manifest without id, cluster and chunks, and the nodes that keep the views. The caller must release the cut, also after
/// an error. Each further `attempt` allows the holds more time.
pub async fn take(cluster: &impl Cluster, cut: u64, attempt: u32) -> Result<(Manifest, Vec<ShardState>), WireError> {
    let before = survey(cluster).await?;
    if before
        .restore
        .as_ref()
        .is_some_and(|restore| restore.phase != RestorePhase::Done)
    {
        return Err(WireError::new(
            Code::OpConflict,
            "the cluster has an unfinished restore",
        ));
    }
    let shards = find_shards(cluster, &before).await?;
    let for_ms = ((2_000 + 2 * shards.len() as u64) * u64::from(attempt.max(1))).min(HOLD_MS_MAX);
    let limit = Some(Duration::from_millis(for_ms / 2));
    let step = |shard: &ShardState, step| shard_step(&shard.range.start, shard.epoch, step);

    let holds = shards.iter().map(|shard| step(shard, ShardStep::Hold { cut, for_ms }));
    let mut cuts = Vec::new();
    for (shard, held) in shards.iter().zip(cluster.ask_all(holds.collect(), limit).await) {
        let BackupResponse::Held(token) = answer(held)? else {
            return Err(unexpected());
        };
        cuts.push(step(shard, ShardStep::Cut { cut, token }));
    }
    let shards = cluster
        .ask_all(cuts, limit)
        .await
        .into_iter()
        .map(shard_state)
        .collect::<Result<Vec<_>, _>>()?;

    let (catalog, after) = (before.catalog, survey(cluster).await?.catalog);
    catalog
        .check_coverage(shards.iter().map(|shard| &shard.range))
        .map_err(interrupted)?;
    if (&catalog.services, &catalog.dropped, &catalog.schemas) != (&after.services, &after.dropped, &after.schemas) {
        return Err(interrupted("services or schemas changed during the cut"));
    }
    let manifest = Manifest {
        format: BACKUP_FORMAT,
        cut_ms: before.wall_ms,
        paused_ms: shards.iter().map(|shard| shard.paused_ms).max().unwrap_or(0),
        catalog,
        shards: shards.iter().map(Shard::from).collect(),
        ..Manifest::default()
    };
    Ok((manifest, shards))
}

/// Asks the shards for their ranges, because the directory's map lags. Afterwards each is awake and has a leader.
pub(super) async fn find_shards(cluster: &impl Cluster, survey: &Survey) -> Result<Vec<ShardState>, WireError> {
    let firsts = survey
        .catalog
        .services
        .iter()
        .map(|service| Position::new(&service.name, ""));
    let mut wanted: BTreeSet<Position> = firsts.chain(survey.starts.iter().cloned()).collect();
    let (mut asked, mut found) = (BTreeSet::new(), BTreeMap::new());
    while !wanted.is_empty() {
        let probes = wanted
            .iter()
            .map(|at| shard_step(at, Epoch(0), ShardStep::Probe))
            .collect();
        asked.append(&mut wanted);
        for shard in in_rounds(cluster, probes).await? {
            let (start, end) = (shard.range.start.clone(), shard.range.end.clone());
            if survey
                .catalog
                .dropped
                .get(shard.range.service())
                .is_some_and(|&below| shard.id.0 < below)
            {
                return Err(interrupted(format!("{} belongs to a dropped service", shard.id)));
            }
            if end.parts().1.is_some() && !asked.contains(&end) {
                wanted.insert(end);
            }
            found.insert(start, shard);
        }
    }
    survey
        .catalog
        .check_coverage(found.values().map(|shard| &shard.range))
        .map_err(interrupted)?;
    Ok(found.into_values().collect())
}
