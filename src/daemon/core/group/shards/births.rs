//! Shards of new services: where their copies go, and how a copy begins here.
use std::collections::BTreeMap;

use super::Shards;
use crate::config::NodeConfig;
use crate::effect::Effect;
use crate::event::Event;
use crate::replica::{self, Replica};
use crate::turn::Turn;
use isx_protocol::generation;
use isx_protocol::id::{NodeId, ReplicaId, ShardId};
use isx_protocol::message::Message;
use isx_protocol::shard_map::{ShardDescriptor, ShardMap};
use isx_state::directory::FIRST_ALLOCATED_ID;
use isx_state::stored::{Install, ReplicaMeta};

/// Shards that this node has a part in and has not begun with.
#[derive(Debug, Default)]
pub(crate) struct Births {
    /// Heard of.
    wanted: Vec<ShardDescriptor>,
    /// On their way to disk: a copy takes part in nothing before a restart would find it.
    under_way: BTreeMap<ShardId, ReplicaMeta>,
    /// Whose log is here, and nothing has made them again since the start: see `has_promised`.
    overdue: BTreeMap<ShardId, ReplicaId>,
}

impl Births {
    /// A copy of the shard is here.
    pub(super) fn begun(&mut self, shard: ShardId) {
        self.overdue.remove(&shard);
    }
}

impl Shards {
    /// Looks for shards at their first epoch that name this node. At a later one the shard has lived without this copy, and
    /// its leader sends a snapshot.
    pub(crate) fn note_births(&mut self, shards: &[ShardDescriptor], map: &ShardMap, me: NodeId) {
        let begins = |shard: &&ShardDescriptor| {
            let is_first =
                shard.epoch == map.first_epoch(shard.range.service()) || generation::is_recovery_epoch(shard.epoch);
            is_first && shard.id.0 >= FIRST_ALLOCATED_ID && shard.replica_on(me).is_some()
        };
        self.births.wanted.extend(shards.iter().filter(begins).cloned());
    }

    /// Begins copies of the shards that were noted.
    pub(crate) fn tend_births(&mut self, map: &ShardMap, turn: &mut Turn) {
        for shard in std::mem::take(&mut self.births.wanted) {
            let Some(id) = shard.replica_on(turn.config.node).map(|replica| replica.id) else {
                continue;
            };
            let is_news = map.shard(shard.id).is_some_and(|known| known.epoch == shard.epoch);
            let was_here = self.floors.get(&shard.id).is_some_and(|&floor| floor >= id)
                || self.burying.contains(&shard.id)
                || self.condemned.contains_key(&shard.id)
                // Also one that was made by its leader's message: it gets a snapshot.
                || self.replicas.contains_key(&shard.id)
                || self.births.under_way.contains_key(&shard.id);
            if !is_news || was_here {
                continue;
            }
            if self.has_dead_rows(&shard, map) {
                self.births.wanted.push(shard);
                continue;
            }
            let mut meta = replica::first_meta(shard, Default::default());
            meta.replica = id;
            meta.history = generation::first_place(meta.shard.epoch);
            // Before a restart a leader's message may have made this replica, and it may have voted. The meta takes the place of that log.
            if let Some(promised) = self
                .orphans
                .get(&meta.shard.id)
                .and_then(|orphan| orphan.hard_state.as_ref())
                && promised.term > meta.hard_state.term
            {
                (meta.hard_state.term, meta.hard_state.vote) = (promised.term, promised.vote);
            }
            turn.effects.push(Effect::Install(Box::new(Install {
                meta: meta.clone(),
                also: Vec::new(),
                clear: Vec::new(),
                rows: None,
            })));
            self.births.under_way.insert(meta.shard.id, meta);
        }
    }

    /// Whether replicas of an earlier service of this name, or those that a recovery replaces, are still to be removed here.
    fn has_dead_rows(&self, shard: &ShardDescriptor, map: &ShardMap) -> bool {
        let is_dead = |other: &Replica| other.is_initialized() && other.shard.range.overlaps(&shard.range);
        (map.dropped.contains_key(shard.range.service()) || generation::is_recovery_epoch(shard.epoch))
            && (!self.burying.is_empty() || self.replicas.values().any(is_dead))
    }

    /// Whether what was installed is the beginning of a copy, which takes part from now on.
    pub(super) fn born(&mut self, shard: ShardId, config: &NodeConfig) -> bool {
        let Some(meta) = self.births.under_way.remove(&shard) else {
            return false;
        };
        let id = meta.replica;
        let is_over = self.floors.get(&shard).is_some_and(|&floor| floor >= id);
        if !is_over && !self.replicas.contains_key(&shard) {
            let orphan = self.orphans.remove(&shard).unwrap_or_default();
            self.add_replica(meta, id, orphan, config);
        }
        self.unknown_since.remove(&shard);
        true
    }

    /// Whether a copy of the shard is about to begin here.
    pub(crate) fn is_to_be_born(&self, shard: ShardId) -> bool {
        self.births.under_way.contains_key(&shard)
    }

    /// Whether the log speaks for this copy, which is not here: it has acknowledged entries and is born of another shard's
    /// log, which is not applied up to there yet. To begin it anew, with nothing, would be to forget what it has promised.
    pub(crate) fn has_promised(&self, shard: ShardId, id: ReplicaId) -> bool {
        let has_log = self.orphans.get(&shard).is_some_and(|log| !log.entries.is_empty());
        // One that is made in its place has a higher id.
        has_log && self.births.overdue.get(&shard).is_none_or(|&overdue| id <= overdue)
    }

    /// Nothing here makes the copy again, although its log is here: a fault of ours, or its parent's copy was removed. Its
    /// leader is asked for another one in its place, which has promised nothing.
    pub(crate) fn birth_is_overdue(&mut self, shard: ShardId, id: ReplicaId, leader: NodeId, turn: &mut Turn) {
        self.births.overdue.entry(shard).or_insert(id);
        let (replica, why) = (id, OVERDUE.to_owned());
        turn.tell(Event::Damage {
            shard,
            replica,
            why: why.clone(),
        });
        turn.send(leader, Message::Damaged { shard, replica, why });
    }

    /// The same, for people.
    pub(crate) fn overdue_births(&self) -> impl Iterator<Item = String> {
        let overdue = self.births.overdue.iter();
        overdue.map(|(shard, id)| format!("REPLICA_DAMAGED {id} of {shard}: {OVERDUE}"))
    }
}

const OVERDUE: &str = "its log is here, and nothing that makes it again after a restart; it is to be replaced";
