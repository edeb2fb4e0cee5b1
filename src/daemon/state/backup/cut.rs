//! Takes a cut: one view of each shard, such that the cause of every applied message and acknowledgement is in it too.
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use isx_protocol::backup::{
    BATCH_SHARDS_MAX, BackupResponse, HOLD_MS_MAX, HoldToken, RestorePhase, ShardState, ShardStep,
};
use isx_protocol::error::{Code, WireError};
use isx_protocol::id::Epoch;
use isx_protocol::key::{KeyRange, Position};
use isx_protocol::level::FULL_BACKUP_FORMAT;
use isx_protocol::request::Request;

use super::manifest::{Catalog, Manifest, Shard};
use super::{Cluster, Survey, answer, in_rounds, interrupted, shard_step, survey, unexpected};

/// Returns a manifest without id, cluster and chunks, and the nodes that keep the views. The caller must release the cut, also after
/// an error. Each further `attempt` allows the holds more time.
pub async fn take(cluster: &impl Cluster, cut: u64, attempt: u32) -> Result<(Manifest, Vec<ShardState>), WireError> {
    take_around(cluster, (cut, attempt), &[], false).await
}

/// The same without the `lost` ranges, which are in key order. With a barrier, the views have every message that arrived before the cut.
pub(super) async fn take_around(
    cluster: &impl Cluster,
    (cut, attempt): (u64, u32),
    lost: &[KeyRange],
    has_barrier: bool,
) -> Result<(Manifest, Vec<ShardState>), WireError> {
    let before = survey(cluster).await?;
    if before
        .restore
        .as_ref()
        .is_some_and(|restore| restore.phase != RestorePhase::Done)
    {
        return Err(WireError::new(
            Code::OpConflict,
            "the cluster has an unfinished restore, or is a standby",
        ));
    }
    let shards = find_shards_around(cluster, &before, lost).await?;
    if let Some(closed) = shards.iter().find(|shard| shard.loaded.is_some()) {
        return Err(interrupted(format!("{} is still being recovered", closed.id)));
    }
    let for_ms = ((2_000 + 2 * shards.len() as u64) * u64::from(attempt.max(1))).min(HOLD_MS_MAX);
    let limit = Duration::from_millis(for_ms / 2);
    let batches = batches(&shards);

    let tokens = hold(cluster, &shards, &batches, (cut, for_ms), limit).await?;
    if has_barrier {
        let barriers = shards.iter().map(|shard| step_of(shard, ShardStep::Barrier));
        for result in cluster.ask_all(barriers.collect(), Some(limit)).await {
            answer(result)?;
        }
    }
    let shards = cut_held(cluster, &shards, &batches, (cut, &tokens), limit).await?;

    let (catalog, after) = (before.catalog, survey(cluster).await?.catalog);
    check_coverage(&catalog, shards.iter(), lost)?;
    if (&catalog.services, &catalog.dropped, &catalog.schemas) != (&after.services, &after.dropped, &after.schemas) {
        return Err(interrupted("services or schemas changed during the cut"));
    }
    let manifest = Manifest {
        format: FULL_BACKUP_FORMAT,
        cut_ms: before.wall_ms,
        paused_ms: shards.iter().map(|shard| shard.paused_ms).max().unwrap_or(0),
        catalog,
        shards: shards.iter().map(Shard::from).collect(),
        ..Manifest::default()
    };
    Ok((manifest, shards))
}

/// The numbers of the shards that share a request. A node that leads only one shard gets no batch.
fn batches(shards: &[ShardState]) -> Vec<Vec<usize>> {
    let mut by_node = BTreeMap::<_, Vec<_>>::new();
    for (at, shard) in shards.iter().enumerate() {
        by_node.entry(shard.node).or_default().push(at);
    }
    let chunks = by_node.values().flat_map(|led| led.chunks(BATCH_SHARDS_MAX));
    chunks.filter(|chunk| chunk.len() > 1).map(<[_]>::to_vec).collect()
}

fn step_of(shard: &ShardState, step: ShardStep) -> Request {
    shard_step(&shard.range.start, shard.epoch, step)
}

async fn hold(
    cluster: &impl Cluster,
    shards: &[ShardState],
    batches: &[Vec<usize>],
    (cut, for_ms): (u64, u64),
    limit: Duration,
) -> Result<Vec<HoldToken>, WireError> {
    let batch = |batch: &[usize]| {
        let named = batch
            .iter()
            .map(|&at| (shards[at].range.start.clone(), shards[at].epoch));
        let shards = named.collect();
        ShardStep::HoldAll { cut, for_ms, shards }
    };
    let read = |response| match response {
        BackupResponse::Held(token) => vec![Some(token)],
        BackupResponse::AllHeld(tokens) => tokens,
        _ => Vec::new(),
    };
    let single = |_| ShardStep::Hold { cut, for_ms };
    ask_each(cluster, shards, batches, (batch, single), read, limit).await
}

async fn cut_held(
    cluster: &impl Cluster,
    shards: &[ShardState],
    batches: &[Vec<usize>],
    (cut, tokens): (u64, &[HoldToken]),
    limit: Duration,
) -> Result<Vec<ShardState>, WireError> {
    let batch = |batch: &[usize]| {
        let named = batch
            .iter()
            .map(|&at| (shards[at].range.start.clone(), shards[at].epoch, tokens[at]));
        let shards = named.collect();
        ShardStep::CutAll { cut, shards }
    };
    let read = |response| match response {
        BackupResponse::Shard(state) => vec![Some(state)],
        BackupResponse::AllCut(states) => states,
        _ => Vec::new(),
    };
    let single = |at: usize| ShardStep::Cut { cut, token: tokens[at] };
    ask_each(cluster, shards, batches, (batch, single), read, limit).await
}

/// Takes one step at every shard: in batches first, and then singly for the shards that are left. That gives a shard that fails
/// its own error.
async fn ask_each<T>(
    cluster: &impl Cluster,
    shards: &[ShardState],
    batches: &[Vec<usize>],
    (batch_step, single_step): (impl Fn(&[usize]) -> ShardStep, impl Fn(usize) -> ShardStep),
    read: impl Fn(BackupResponse) -> Vec<Option<T>>,
    limit: Duration,
) -> Result<Vec<T>, WireError> {
    let mut results = Vec::from_iter(shards.iter().map(|_| None));
    if !batches.is_empty() {
        let requests = batches
            .iter()
            .map(|batch| step_of(&shards[batch[0]], batch_step(batch)));
        for (batch, response) in batches
            .iter()
            .zip(cluster.ask_all(requests.collect(), Some(limit)).await)
        {
            for (&at, result) in batch.iter().zip(answer(response).map_or(Vec::new(), &read)) {
                results[at] = result;
            }
        }
    }
    let left = Vec::from_iter((0..shards.len()).filter(|&at| results[at].is_none()));
    if !left.is_empty() {
        let requests = left.iter().map(|&at| step_of(&shards[at], single_step(at)));
        for (&at, response) in left.iter().zip(cluster.ask_all(requests.collect(), Some(limit)).await) {
            results[at] = read(answer(response)?).pop().flatten();
        }
    }
    results.into_iter().collect::<Option<_>>().ok_or_else(unexpected)
}

/// Asks the shards for their ranges, because the directory's map lags. Afterwards each is awake and has a leader.
pub(super) async fn find_shards(cluster: &impl Cluster, survey: &Survey) -> Result<Vec<ShardState>, WireError> {
    find_shards_around(cluster, survey, &[]).await
}

async fn find_shards_around(
    cluster: &impl Cluster,
    survey: &Survey,
    lost: &[KeyRange],
) -> Result<Vec<ShardState>, WireError> {
    let is_live = |at: &Position| at.parts().1.is_some() && range_at(lost, at).is_none();
    let starts = survey.all_starts().chain(lost.iter().map(|range| range.end.clone()));
    let mut wanted = BTreeSet::from_iter(starts.filter(is_live));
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
            if is_live(&end) && !asked.contains(&end) {
                wanted.insert(end);
            }
            found.insert(start, shard);
        }
    }
    check_coverage(&survey.catalog, found.values(), lost)?;
    Ok(found.into_values().collect())
}

fn check_coverage<'a>(
    catalog: &Catalog,
    shards: impl Iterator<Item = &'a ShardState>,
    lost: &'a [KeyRange],
) -> Result<(), WireError> {
    let mut ranges = Vec::from_iter(shards.map(|shard| &shard.range).chain(lost));
    ranges.sort_by_key(|range| &range.start);
    catalog.check_coverage(ranges.into_iter()).map_err(interrupted)
}

/// The one of these ranges, which are in key order, that has the place.
pub(super) fn range_at<'a>(ranges: &'a [KeyRange], place: &Position) -> Option<&'a KeyRange> {
    let next = ranges.get(ranges.partition_point(|range| range.end <= *place));
    next.filter(|range| range.start <= *place)
}
