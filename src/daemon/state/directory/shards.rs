//! Shards in the directory: what their leaders report of them.
use super::past::{News, planned};
use super::rows::{put, remove};
use super::{Directory, FIRST_ALLOCATED_ID};
use crate::limits::FOUNDING_SHARDS_MAX;
use crate::released::directory::describe_change;
use crate::rows::State;
use isx_protocol::generation::is_recovery_epoch;
use isx_protocol::id::Epoch;
use isx_protocol::operator::ShardMarks;
use isx_protocol::shard_map::ShardDescriptor;

impl Directory {
    /// Whether the directory has heard of this shard at this epoch or a later one.
    pub fn knows(&self, shard: &ShardDescriptor) -> bool {
        self.map.absorber(shard.id).is_some()
            || self.map.is_dropped(shard)
            || self.map.shard(shard.id).map_or(Epoch(0), |known| known.epoch) >= shard.epoch
    }

    /// How many ids to allocate so that no later one is the id of a founding shard.
    ///
    /// Founding shards are numbered from 1, and can reach past the first allocated id. Merges and drops hide how many there were,
    /// so this uses all evidence. `founded` is their number according to this node's configuration.
    pub fn ids_to_skip(&self, founded: u64) -> u32 {
        let next_id = self.next_id.max(FIRST_ALLOCATED_ID);
        if next_id > FOUNDING_SHARDS_MAX as u64 {
            return 0;
        }
        let founding = self.map.services.values().filter(|service| service.number == 0);
        let presplit = founding.map(|service| u64::from(service.presplit)).sum();
        let known = self
            .map
            .shards()
            .flat_map(|shard| shard.absorbed.iter().chain([&shard.id]));
        let highest = known.map(|id| id.0).fold(founded.max(presplit), u64::max);
        (highest.min(FOUNDING_SHARDS_MAX as u64) + 1).saturating_sub(next_id) as u32
    }

    pub(super) fn learn_shards(&mut self, shards: &[ShardDescriptor], state: &mut dyn State) -> bool {
        let mut sorted: Vec<&ShardDescriptor> = shards.iter().collect();
        // What was split before what came of it: a part that comes first pushes the whole out of the map.
        sorted.sort_by_key(|shard| {
            (
                shard.epoch,
                self.map.shard(shard.id).is_none() && self.entry_level.tracks_parents(),
            )
        });
        let mut news = false;
        for shard in sorted {
            let mut others = self.map.overlapping(shard);
            others.extend(&shard.absorbed);
            let before = self.map.shard(shard.id).cloned();
            let replaced = others.iter().chain([&shard.id]).filter_map(|&id| self.map.shard(id));
            let replaced = Vec::from_iter(replaced.cloned());
            let parent = before.is_none().then(|| self.parent_of(shard)).flatten();
            let absorbed = shard.absorbed.iter().copied();
            let taken = absorbed.filter(|&id| self.map.shard(id).is_some());
            let heard = News {
                before: before.as_ref(),
                parent: parent.as_ref().map(|parent| parent.id),
                taken: taken.collect(),
                now: shard,
            };
            // Remembered even where it overlaps with an older view of a neighbour: that view is out of date and its
            // leader will report.
            if self.map.learn_shard(shard) {
                let change = match self.entry_level.records_events() {
                    true => planned(&heard, self.wall_ms),
                    false => describe_change(heard.before, shard),
                };
                if let Some(told) = change {
                    self.history.add(told, self.wall_ms, state);
                }
                if self.entry_level.records_events() {
                    self.past.learn_shard(&heard, &self.ledger, self.wall_ms, state);
                }
                self.inherit_marks(parent.as_ref(), shard, state);
                put(state, b's', &shard.id.0.to_be_bytes(), shard);
                self.changes.learn(self.map.version + 1, shard, &replaced);
                news = true;
                others.retain(|&id| self.map.absorber(id).is_some());
                for id in others {
                    remove(state, b's', &id.0.to_be_bytes());
                    self.put_marks(id, ShardMarks::default(), state);
                }
            }
        }
        news
    }

    /// The shard that a new one is a part of: the one that still has its keys, or, where that one's news came first, its
    /// left neighbour of the same epoch, which a split gives to both. What a service began with is no part.
    fn parent_of(&self, part: &ShardDescriptor) -> Option<ShardDescriptor> {
        let is_first = part.epoch <= self.map.first_epoch(part.range.service()) || is_recovery_epoch(part.epoch);
        if is_first && self.entry_level.tracks_parents() {
            return None;
        }
        let is_left = |left: &&ShardDescriptor| left.range.end == part.range.start && left.epoch == part.epoch;
        let holder = self.map.find(&part.range.start);
        holder
            .or_else(|| self.map.shard_before(&part.range.start).filter(is_left))
            .cloned()
    }
}
