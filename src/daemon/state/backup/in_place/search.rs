//! Finds the key ranges that cannot serve without the lost nodes.
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use isx_protocol::backup::ShardStep;
use isx_protocol::error::{Code, WireError};
use isx_protocol::id::Epoch;
use isx_protocol::key::{KeyRange, Position};
use isx_protocol::recovery::Survivor;

use super::{Loss, Visit};
use crate::backup::cut::range_at;
use crate::backup::manifest::Catalog;
use crate::backup::{Cluster, Survey, shard_state, shard_step};
use crate::directory::given_up::has_majority;

/// How long a shard has for answering a probe.
const PROBE: Duration = Duration::from_secs(2);
const PROBES_AT_ONCE: usize = 1_024;

/// The parts of the services that no range covers. `served` has the end of each range by its start.
fn uncovered(catalog: &Catalog, served: &BTreeMap<Position, Position>) -> Vec<KeyRange> {
    let mut gaps = Vec::new();
    for service in &catalog.services {
        let all = KeyRange::all_of(&service.name);
        let mut next = &all.start;
        for (start, end) in served.range(&all.start..&all.end).chain([(&all.end, &all.end)]) {
            if start > next {
                let (start, end) = (next.clone(), start.clone());
                gaps.push(KeyRange { start, end });
            }
            next = next.max(end);
        }
    }
    gaps
}

/// Probes these positions and the neighbours of the shards that answer, and adds those shards to `served`.
async fn probe(
    cluster: &impl Cluster,
    catalog: &Catalog,
    (mut wanted, asked): (BTreeSet<Position>, &mut BTreeSet<Position>),
    served: &mut BTreeMap<Position, Position>,
) {
    loop {
        let silent = uncovered(catalog, served);
        wanted.extend(silent.iter().map(|range| range.start.clone()));
        wanted.retain(|at| range_at(&silent, at).is_some() && !asked.contains(at));
        let next = Vec::from_iter(wanted.iter().take(PROBES_AT_ONCE).cloned());
        if next.is_empty() {
            return;
        }
        let probes = next.iter().map(|at| shard_step(at, Epoch(0), ShardStep::Probe));
        let answers = cluster.ask_all(probes.collect(), Some(PROBE)).await;
        asked.extend(next);
        for shard in answers.into_iter().flat_map(shard_state) {
            let below = catalog.dropped.get(shard.range.service());
            // A shard that an earlier recovery has not opened is replaced too.
            if shard.loaded.is_none() && below.is_none_or(|&below| shard.id.0 >= below) {
                served.insert(shard.range.start, shard.range.end);
            }
        }
    }
}

impl Loss {
    /// Sets the ranges and the survivors. A shard with a majority of its voters is included only if it stays silent for the time of
    /// `patience`, and waits for a lost node or for a merge.
    pub(super) async fn search(
        &mut self,
        cluster: &impl Cluster,
        survey: &Survey,
        patience: Duration,
    ) -> Result<(), WireError> {
        let (mut starts, mut served) = (BTreeSet::from_iter(survey.all_starts()), BTreeMap::new());
        let (mut asked, mut waited) = (BTreeSet::new(), Duration::ZERO);
        loop {
            probe(cluster, &survey.catalog, (starts.clone(), &mut asked), &mut served).await;
            self.ranges = uncovered(&survey.catalog, &served);
            self.found = self.visit(cluster, Visit::List).await?.0;
            // The directory may not have heard of a shard that serves a part of these ranges.
            let known = starts.len();
            let shards = self.replicas().map(|survivor| &survivor.shard.range);
            starts.extend(shards.flat_map(|range| [range.start.clone(), range.end.clone()]));
            if starts.len() > known {
                continue;
            }
            let waiting = self.with_majority(&starts);
            if waiting.is_empty() {
                return Ok(());
            }
            waited += PROBE;
            if waited >= patience {
                return self.check_stuck(&waiting);
            }
            asked.clear();
        }
    }

    fn replicas(&self) -> impl Iterator<Item = &Survivor> {
        self.found.iter().flat_map(|(_, replicas)| replicas)
    }

    /// The newest replica of each silent shard that could still answer.
    fn with_majority(&self, starts: &BTreeSet<Position>) -> Vec<&Survivor> {
        let silent = starts.iter().filter(|at| range_at(&self.ranges, at).is_some());
        let silent = silent.chain(self.ranges.iter().map(|range| &range.start));
        let newest = silent.filter_map(|at| {
            let covering = self.replicas().filter(|survivor| survivor.shard.range.contains(at));
            covering.max_by_key(|survivor| (survivor.shard.epoch, survivor.is_stopped))
        });
        let may_answer = |survivor: &&Survivor| {
            let has_majority = has_majority(&survivor.shard, |node| self.live.contains(&node));
            has_majority && !survivor.is_stopped && !survivor.shard.is_restoring()
        };
        newest.filter(may_answer).collect()
    }

    fn check_stuck(&self, silent: &[&Survivor]) -> Result<(), WireError> {
        let is_unaffected = |survivor: &&&Survivor| {
            let mut nodes = survivor.shard.replicas.iter().map(|replica| replica.node);
            survivor.shard.sealed.is_none() && nodes.all(|node| self.live.contains(&node))
        };
        silent.iter().find(is_unaffected).map_or(Ok(()), |survivor| {
            let shard = survivor.shard.id;
            let text = format!("{shard} does not answer, although it has no replica on a lost node");
            Err(WireError::new(Code::NoLeader, text))
        })
    }
}
