//! Exchanges usage and quotas with peers. The directory's leader adds up the sizes of the shards, and tells every node.
use std::collections::BTreeMap;

use super::Control;
use crate::effect::Effects;
use crate::group::ShardGroup;
use crate::group::quotas::owner;
use crate::turn::turn;
use isx_protocol::id::{DIRECTORY_SHARD, NodeId, ShardId};
use isx_protocol::key::Position;
use isx_protocol::message::Message;
use isx_protocol::quota::{HistorySample, HistoryUsage, QuotaStatus, Usage};
use isx_protocol::shard_map::{ShardDescriptor, ShardMap};

/// The last size and history that each shard's leader has reported to this node, while it leads the directory.
#[derive(Debug, Default)]
pub(crate) struct ShardSizes(
    BTreeMap<ShardId, u64>,
    BTreeMap<ShardId, HistoryUsage>,
    BTreeMap<ShardId, HistorySample>,
);

impl Control {
    /// Accompanies each report. It sends nothing until a quota is set.
    pub(super) fn report_usage(&mut self, group: &mut ShardGroup, directory: Option<NodeId>, effects: &mut Effects) {
        let (shards, demand) = (group.quota_usage(), group.cluster.quotas.demand(group.clock.now));
        let (history, samples) = (group.history_usage(), group.history_samples());
        let mut status = self.add_up(group, &shards);
        self.shard_sizes.2.extend(samples.iter().cloned());
        self.add_up_history(group, &history, status.as_mut());
        if status.is_none() && shards.is_empty() && history.is_empty() && demand.is_empty() {
            return;
        }
        // In a large cluster the directory's leader adds up the demand, and tells each node that of all others.
        let (has_relays, leads) = (group.has_relays(), group.shards.lead_directory());
        let total = (has_relays && leads).then(|| group.cluster.quotas.total_demand());
        for node in group.audience() {
            let demand = match &total {
                Some(total) => group.cluster.quotas.demand_without(total, node),
                None if has_relays && directory != Some(node) => Vec::new(),
                None => demand.clone(),
            };
            let (shards, history, history_samples) = if directory == Some(node) {
                (shards.clone(), history.clone(), samples.clone())
            } else {
                Default::default()
            };
            let mut turn = turn!(group, effects);
            if !shards.is_empty() || !history.is_empty() || !demand.is_empty() {
                turn.send(
                    node,
                    Message::Usage(Box::new(Usage {
                        shards,
                        demand,
                        history,
                        history_samples,
                    })),
                );
            }
            if let Some(status) = &status {
                turn.send(node, Message::Quotas(Box::new(status.clone())));
            }
        }
        if let Some(status) = status {
            group.cluster.quotas.learn(status, group.clock.now);
        }
    }

    /// `None` unless this node leads the directory, and a quota was ever set.
    fn add_up(&mut self, group: &ShardGroup, own: &[(ShardId, u64)]) -> Option<QuotaStatus> {
        let mut reported = std::mem::take(&mut self.shard_sizes.0);
        let directory = group.cluster.directory.as_ref();
        let directory = directory.filter(|directory| directory.quotas.version > 0 && group.shards.lead_directory())?;
        reported.extend(own.iter().copied());
        let mut status = QuotaStatus::default();
        status.quotas = directory.quotas.clone();
        let mut incomplete = Vec::new();
        for shard in directory
            .quotas
            .bytes
            .keys()
            .flat_map(|name| owned_by(&group.cluster.map, name))
        {
            let service = owner(shard);
            match reported.get(&shard.id) {
                None => incomplete.push(service),
                Some(&bytes) => {
                    self.shard_sizes.0.insert(shard.id, bytes);
                    let used = status.used.entry(service.to_owned()).or_default();
                    *used = used.saturating_add(bytes);
                }
            }
        }
        // After a change of this leader or a split, a full service must stay full until all its shards have reported.
        for service in incomplete {
            if let Some(&earlier) = group.cluster.quotas.status().used.get(service) {
                let used = status.used.entry(service.to_owned()).or_default();
                *used = earlier.max(*used);
            }
        }
        Some(status)
    }

    /// `status` is `None` unless this node leads the directory. A service has no usage until all its shards have reported.
    fn add_up_history(
        &mut self,
        group: &ShardGroup,
        own: &[(ShardId, HistoryUsage)],
        status: Option<&mut QuotaStatus>,
    ) {
        let mut reported = std::mem::take(&mut self.shard_sizes.1);
        let mut samples = std::mem::take(&mut self.shard_sizes.2);
        let Some(status) = status else { return };
        reported.extend(own.iter().copied());
        for service in status.quotas.history.keys() {
            let shards = owned_by(&group.cluster.map, service).filter(|shard| shard.range.service() == service);
            let parts = Vec::from_iter(shards.map(|shard| Some((shard.id, *reported.get(&shard.id)?))));
            self.shard_sizes.1.extend(parts.iter().flatten().copied());
            let total = parts
                .iter()
                .flatten()
                .map(|&(_, usage)| usage)
                .reduce(HistoryUsage::plus);
            if let Some(total) = total.filter(|_| parts.iter().all(Option::is_some)) {
                status.history.insert(service.clone(), total);
            }
            if let Some(excess) = status.history_excess(service) {
                // A shard without a sample covers nothing, so no history goes before all have one.
                let occupied = parts.iter().flatten().filter(|(_, usage)| usage.bytes > 0);
                let own =
                    Vec::from_iter(occupied.map(|(shard, _)| (*shard, samples.remove(shard).unwrap_or_default())));
                let cut_ms = HistorySample::cut(own.iter().map(|(_, sample)| sample), excess);
                status.history_cuts.insert(service.clone(), cut_ms);
                self.shard_sizes.2.extend(own);
            }
        }
    }

    pub(crate) fn usage_reported(&mut self, group: &mut ShardGroup, from: NodeId, usage: &Usage) {
        group.cluster.quotas.learn_demand(from, &usage.demand, group.clock.now);
        if group.shards.lead_directory() {
            self.shard_sizes.0.extend(usage.shards.iter().copied());
            self.shard_sizes.1.extend(usage.history.iter().copied());
            self.shard_sizes.2.extend(usage.history_samples.iter().cloned());
        }
    }
}

/// The shards of a service and of its indexes, whose names begin with the service's.
fn owned_by<'m>(map: &'m ShardMap, service: &'m str) -> impl Iterator<Item = &'m ShardDescriptor> {
    map.shards_from(&Position::new(service, ""))
        .take_while(move |shard| shard.range.service().starts_with(service))
        .filter(move |shard| owner(shard) == service)
}

/// Only a node with a replica of the directory speaks for it.
pub(crate) fn quotas_heard(group: &mut ShardGroup, from: NodeId, status: QuotaStatus) {
    let directory = group.cluster.map.shard(DIRECTORY_SHARD);
    if directory.is_some_and(|directory| directory.replica_on(from).is_some()) {
        group.cluster.quotas.learn(status, group.clock.now);
    }
}
