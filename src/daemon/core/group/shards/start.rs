//! What a start finds in the store, and how a replica begins here.
use std::collections::BTreeMap;

use raft::eraftpb::{Entry, HardState};

use super::{Orphan, Shards};
use crate::config::NodeConfig;
use crate::event::Event;
use crate::replica::Replica;
use crate::replica::log_view::LogView;
use crate::turn::Turn;
use isx_protocol::id::{Epoch, ReplicaId, ShardId};
use isx_state::marks::{Mark, reached};
use isx_state::rows::StateError;
use isx_state::stored::{LogSeq, Recovered, ReplicaMeta, ShardWrite};

impl Shards {
    /// This node's copies of the first shards of a new cluster.
    pub(crate) fn found(&mut self, config: &NodeConfig) {
        for meta in config.first_metas() {
            if let Some(me) = meta.shard.replica_on(config.node).copied() {
                self.add_replica(meta, me.id, Orphan::default(), config);
            }
        }
    }

    /// The replicas of an earlier life of this node.
    pub(crate) fn recover(&mut self, mut recovered: Recovered, turn: &mut Turn) -> Result<(), StateError> {
        // It may have gone down before its first checkpoint: the log goes on from the first shards, which are not in it.
        // (A shard that was removed from this node has left a meta.)
        for meta in turn.config.first_metas() {
            if recovered.replicas.iter().all(|known| known.shard.id != meta.shard.id) {
                recovered.replicas.push(meta);
            }
        }
        let mut logs = self.begin_logs(recovered.replicas);
        for (seq, batch) in recovered.log {
            for write in batch.shards {
                match logs.get_mut(&write.shard) {
                    Some((meta, _)) if seq <= meta.log_from => {}
                    Some((_, log)) => go_on(log, write, seq)?,
                    None => self.keep_orphan(write),
                }
            }
        }
        for (meta, mut log) in logs.into_values() {
            check_terms(meta.shard.id, &mut log)?;
            self.revive(&meta, log, turn);
        }
        Ok(())
    }

    /// The logs of replicas that a checkpoint has, as of then.
    fn begin_logs(&mut self, metas: Vec<ReplicaMeta>) -> BTreeMap<ShardId, (ReplicaMeta, LogView)> {
        let mut logs = BTreeMap::new();
        for meta in metas {
            if meta.destroyed {
                self.floors.insert(meta.shard.id, meta.replica);
                continue;
            }
            if meta.shard.epoch == Epoch(0) {
                if meta.replica > ReplicaId(0) {
                    self.floors.insert(meta.shard.id, ReplicaId(meta.replica.0 - 1));
                }
                reached(Mark::EmptyReplicaAtStart);
                // A replica that was made by a peer's message and never filled: it holds a vote, and its log begins
                // where a split or a snapshot makes it again.
                let orphan = self.orphans.entry(meta.shard.id).or_default();
                orphan.hard_state = Some(meta.hard_state);
                continue;
            }
            let base = (meta.applied, meta.applied_term);
            let log = LogView::new(base, meta.hard_state.clone(), meta.conf_state.clone());
            logs.insert(meta.shard.id, (meta, log));
        }
        logs
    }

    /// A log write for a shard that has no meta yet.
    fn keep_orphan(&mut self, write: ShardWrite) {
        // The store filters what is left of a destroyed replica. A later one has entries only after a snapshot, and then it has a meta.
        // Until then it can have a term and a vote, and has committed nothing.
        let is_of_empty = write.entries.is_empty() && write.hard_state.as_ref().is_some_and(|state| state.commit == 0);
        if self.floors.contains_key(&write.shard) && !self.orphans.contains_key(&write.shard) && !is_of_empty {
            return;
        }
        reached(Mark::OrphanLog);
        let orphan = self.orphans.entry(write.shard).or_default();
        orphan.hard_state = write.hard_state.or(orphan.hard_state.take());
        if let Some(front) = write.entries.first() {
            let from = if write.complete { 0 } else { front.index };
            orphan.entries.retain(|entry| entry.index < from);
            orphan.entries.extend(write.entries);
        }
    }

    /// A replica goes on where its log ends.
    fn revive(&mut self, meta: &ReplicaMeta, mut log: LogView, turn: &mut Turn) {
        let reached = meta.applied.max(meta.shaped).min(log.last());
        log.hard_state.commit = log.hard_state.commit.clamp(reached, log.last());
        log.hard_state.term = log.hard_state.term.max(meta.applied_term);
        let mine = meta.shard.replica_on(turn.config.node).map(|replica| replica.id);
        let id = match (meta.replica, mine) {
            (ReplicaId(0), Some(id)) => id,
            (ReplicaId(0), None) => {
                let (from, why) = (turn.config.node, "a meta without this node");
                return turn.tell(Event::Dropped { from, why });
            }
            (id, _) => id,
        };
        self.place(meta, log, id, turn.config);
    }

    /// A replica begins, with what the log has of it already.
    pub(crate) fn add_replica(&mut self, meta: ReplicaMeta, id: ReplicaId, orphan: Orphan, config: &NodeConfig) {
        let base = (meta.applied, meta.applied_term);
        let mut hard_state = orphan.hard_state.unwrap_or_else(|| meta.hard_state.clone());
        let mut log = LogView::new(base, HardState::default(), meta.conf_state.clone());
        let behind: Vec<Entry> = orphan
            .entries
            .into_iter()
            .filter(|entry| entry.index > base.0)
            .collect();
        let is_whole = log.append(&behind);
        // What the copy has acknowledged would be forgotten.
        assert!(
            is_whole,
            "the log of {} goes on at {:?} behind entry {}",
            meta.shard.id,
            behind.first().map(|entry| entry.index),
            base.0
        );
        hard_state.term = hard_state.term.max(meta.hard_state.term);
        hard_state.commit = hard_state.commit.clamp(base.0, log.last());
        log.hard_state = hard_state;
        self.watch.forget(meta.shard.id);
        self.births.begun(meta.shard.id);
        self.place(&meta, log, id, config);
    }

    fn place(&mut self, meta: &ReplicaMeta, log: LogView, id: ReplicaId, config: &NodeConfig) {
        let shard = meta.shard.id;
        let seed = config.seed ^ config.node.0.wrapping_mul(0x9e37_79b9_7f4a_7c15);
        // It would vote and acknowledge against the word of a copy that was destroyed.
        let floor = self.floors.get(&shard);
        assert!(
            floor.is_none_or(|&floor| id > floor),
            "{id} of {shard} begins, and copies up to {floor:?} were destroyed here"
        );
        let mut replica = Box::new(Replica::new(meta, log, id, config.node, seed));
        replica.set_tail(config.log_tail_entries);
        if self.lacks_leases {
            replica.disable_leases();
        }
        replica.begin_replay();
        self.replays.all += usize::from(replica.is_replaying());
        if replica.is_initialized() {
            self.by_start.insert(replica.shard.range.start.clone(), shard);
        }
        let before = self.replicas.insert(shard, replica);
        // What that one has promised would be forgotten with it.
        assert!(before.is_none(), "{id} of {shard} begins in the place of another copy");
        self.touch(shard);
    }
}

/// Refuses a log whose terms decrease: the replica would vote as if it lacked entries that it has.
fn check_terms(shard: ShardId, log: &mut LogView) -> Result<(), StateError> {
    // A tail that is entirely older than the applied entry was replaced by it. Stores of release bbddf4b can hold one after a crash.
    if (log.first()..=log.last()).all(|index| log.term_at(index) < Some(log.applied.1)) {
        log.truncate_from(log.first());
    }
    match (log.first()..=log.last()).find(|&index| log.term_at(index) < log.term_at(index - 1)) {
        Some(index) => Err(StateError::Malformed(format!(
            "{shard}: the log's term decreases at entry {index}"
        ))),
        None => Ok(()),
    }
}

/// A replica's log goes on with what was written after the checkpoint.
fn go_on(log: &mut LogView, write: ShardWrite, seq: LogSeq) -> Result<(), StateError> {
    if let Some(hard_state) = write.hard_state {
        log.hard_state = hard_state;
    }
    if write.complete {
        log.truncate_from(log.first());
    }
    let behind: Vec<Entry> = write
        .entries
        .into_iter()
        .filter(|entry| entry.index >= log.first())
        .collect();
    if !log.append(&behind) {
        let gap = format!("{}: log write {seq} begins behind the log's end", write.shard);
        return Err(StateError::Malformed(gap));
    }
    Ok(())
}
