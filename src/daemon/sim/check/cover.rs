//! S5 COVER: at every epoch the shards partition the key space. It breaks if two replicas apply a split, a merge or a drop differently,
//! or if one of these leaves a gap (mutant `MergesEarly`).
use std::collections::{BTreeMap, BTreeSet};

use super::{Property, Replica, Violation};
use isx_protocol::id::{DIRECTORY_SHARD, Epoch, NodeId, ShardId};
use isx_protocol::key::KeyRange;
use isx_protocol::shard_map::ShardDescriptor;

/// All shards, as the newest replica of each has them.
#[derive(Debug, Default)]
pub struct Cover {
    /// The newest descriptor of each shard that any replica ever applied.
    newest: BTreeMap<ShardId, ShardDescriptor>,
    /// Shards that were absorbed. Copies may linger, and serve nothing.
    gone: BTreeSet<ShardId>,
    /// Services that were dropped: shards with lower ids went with them.
    ended: BTreeMap<String, u64>,
    /// How often a service was dropped.
    pub dropped: u64,
    /// A restore drops shards that it has frozen instead of closed.
    pub drops_frozen: bool,
    /// What a recovery replaces: the shards that start in one of these ranges, below its epoch.
    replaced: Vec<(KeyRange, Epoch)>,
    changed: bool,
}

fn is_replaced(ranges: &[(KeyRange, Epoch)], shard: &ShardDescriptor) -> bool {
    let replaces = |(range, epoch): &(KeyRange, Epoch)| range.contains(&shard.range.start) && shard.epoch < *epoch;
    shard.id != DIRECTORY_SHARD && ranges.iter().any(replaces)
}

impl Cover {
    /// Takes in a replica's descriptor. All replicas of a node go in before `judge`: a split changes two at once.
    pub fn see(&mut self, node: NodeId, replica: &Replica<'_>) -> Result<(), Violation> {
        if replica.applied == 0 {
            // Made because a peer spoke to it: it holds nothing yet.
            return Ok(());
        }
        self.learn(node, replica.shard)
    }

    /// Takes in what a replica has applied.
    pub fn learn(&mut self, node: NodeId, shard: &ShardDescriptor) -> Result<(), Violation> {
        let has_ended = |below: &u64| shard.id.0 < *below;
        if is_replaced(&self.replaced, shard) {
            return Ok(());
        }
        if self.gone.contains(&shard.id) || self.ended.get(shard.range.service()).is_some_and(has_ended) {
            return Ok(());
        }
        match self.newest.get(&shard.id) {
            Some(known) if known.epoch > shard.epoch => Ok(()),
            Some(known) if known.epoch == shard.epoch => {
                if known == shard {
                    return Ok(());
                }
                let text = format!(
                    "{} on {node} at {}: {shard:?}, elsewhere {known:?}",
                    shard.id, shard.epoch
                );
                Err(Violation::new(Property::Cover, text))
            }
            _ => {
                for &id in &shard.absorbed {
                    self.newest.remove(&id);
                    self.gone.insert(id);
                }
                self.newest.insert(shard.id, shard.clone());
                self.changed = true;
                Ok(())
            }
        }
    }

    /// A recovery replaces the shards that start in these ranges, below their epochs.
    pub fn replace(&mut self, ranges: impl Iterator<Item = (KeyRange, Epoch)>) {
        self.replaced.extend(ranges);
        self.newest.retain(|_, shard| !is_replaced(&self.replaced, shard));
        self.changed = true;
    }

    /// A node says that a service was dropped, and with it its shards with ids below this one: all of them stand still for that.
    pub fn let_go(&mut self, node: NodeId, service: &str, below: u64) -> Result<(), Violation> {
        let known = self.ended.get(service).copied().unwrap_or(0);
        if known >= below {
            return Ok(());
        }
        self.ended.insert(service.to_owned(), below);
        self.dropped += 1;
        let is_of = |shard: &&ShardDescriptor| shard.range.service() == service && shard.id.0 < below;
        let ended: Vec<ShardDescriptor> = self.newest.values().filter(is_of).cloned().collect();
        for shard in ended {
            let is_frozen = self.drops_frozen && shard.frozen.is_some();
            if !is_frozen && shard.sealed.is_none_or(|sealed| sealed.into != DIRECTORY_SHARD) {
                let text = format!(
                    "{node} says that {service} was dropped, and {} is not closed: {shard:?}",
                    shard.id
                );
                return Err(Violation::new(Property::Cover, text));
            }
            self.newest.remove(&shard.id);
            self.gone.insert(shard.id);
        }
        self.changed = true;
        Ok(())
    }

    /// Judges the whole key space of `services`.
    pub fn judge(&mut self, services: &[String]) -> Result<(), Violation> {
        if !std::mem::take(&mut self.changed) {
            return Ok(());
        }
        for service in services {
            let mut shards: Vec<&ShardDescriptor> =
                self.newest.values().filter(|s| s.range.service() == service).collect();
            // A service has no shards before its creation is applied, or after its drop.
            if shards.is_empty() {
                continue;
            }
            shards.sort_by(|a, b| a.range.start.cmp(&b.range.start));
            let all = KeyRange::all_of(service);
            let mut at = &all.start;
            for shard in &shards {
                if shard.range.start != *at {
                    let what = if shard.range.start > *at {
                        "no shard holds"
                    } else {
                        "two shards hold"
                    };
                    let (from, to) = (at.min(&shard.range.start), at.max(&shard.range.start));
                    let text = format!(
                        "{what} {from} .. {to} (at {} {} {})",
                        shard.id, shard.epoch, shard.range
                    );
                    return Err(Violation::new(Property::Cover, text));
                }
                at = &shard.range.end;
            }
            if *at != all.end {
                let text = format!("no shard holds {at} .. {}", all.end);
                return Err(Violation::new(Property::Cover, text));
            }
        }
        Ok(())
    }

    /// The newest descriptor of a shard that is not gone.
    pub fn shard(&self, id: ShardId) -> Option<&ShardDescriptor> {
        self.newest.get(&id)
    }

    /// The newest descriptors.
    pub fn shards(&self) -> impl Iterator<Item = &ShardDescriptor> {
        self.newest.values()
    }
}
