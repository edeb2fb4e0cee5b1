//! What is on disk of the log, and of the rows that its entries made.
//!
//! Rows are changed in memory first. A checkpoint writes them out together with the metas of the replicas that changed; log
//! writes from before it are then of no use to them.
use std::collections::BTreeSet;

use crate::cluster::disk::Disks;
use crate::effect::Effect;
use crate::group::shards::Shards;
use crate::turn::Turn;
use isx_protocol::id::ShardId;
use isx_state::broken;
use isx_state::knobs;
use isx_state::limits::CHECKPOINT_STAGGER;
use isx_state::memory::Memory;
use isx_state::stored::{LogBatch, LogSeq, ReplicaMeta, ShardWrite};
use isx_state::time::{Span, Time};

/// The numbers of log writes, and when the next checkpoint is due.
#[derive(Debug)]
pub(crate) struct Checkpoint {
    /// The last log write that is synced.
    persisted: LogSeq,
    next_seq: LogSeq,
    /// What was written to the log since the last checkpoint began. Unit: bytes.
    log_bytes: usize,
    /// What entries have written since then. Unit: bytes.
    made_bytes: u64,
    last: Time,
    is_running: bool,
    is_due: bool,
    /// Shards whose metas are in the running checkpoint.
    shards: Vec<ShardId>,
}

impl Checkpoint {
    /// After a start: the store's log ends with the write `last`.
    pub(crate) fn new(last: LogSeq, now: Time) -> Self {
        Self {
            persisted: last,
            next_seq: LogSeq(last.0 + 1),
            log_bytes: 0,
            made_bytes: 0,
            last: now,
            is_running: false,
            is_due: false,
            shards: Vec::new(),
        }
    }

    // --- the log -----------------------------------------------------------------------------------------------

    /// The last log write that is synced.
    pub(crate) fn persisted(&self) -> LogSeq {
        self.persisted
    }

    /// The last log write given out.
    pub(crate) fn last_write(&self) -> LogSeq {
        LogSeq(self.next_seq.0 - 1)
    }

    /// The number of the next log write.
    pub(crate) fn next_write(&self) -> LogSeq {
        self.next_seq
    }

    /// Gives the driver a log write.
    pub(crate) fn write(&mut self, batch: LogBatch, disks: &mut Disks, turn: &mut Turn) {
        let seq = self.next_seq;
        self.next_seq = LogSeq(seq.0 + 1);
        disks.given(turn.now(), seq);
        turn.effects.push(Effect::Persist { seq, batch });
    }

    /// The same for new entries: they bring the next checkpoint nearer.
    pub(crate) fn write_entries(&mut self, batch: LogBatch, disks: &mut Disks, turn: &mut Turn) {
        let entries = batch.shards.iter().flat_map(|write| &write.entries);
        self.log_bytes += entries.map(|entry| entry.data.len() + 32).sum::<usize>();
        self.write(batch, disks, turn);
    }

    /// Log writes up to this one are synced.
    pub(crate) fn synced(&mut self, seq: LogSeq) {
        // What waits for later writes would be told as if it were on disk.
        assert!(
            seq < self.next_seq,
            "log write {seq} is synced, and {} is the next to be given out",
            self.next_seq
        );
        self.persisted = self.persisted.max(seq);
    }

    // --- rows --------------------------------------------------------------------------------------------------

    /// An entry has written rows. Unit: bytes.
    pub(crate) fn made(&mut self, bytes: u64) {
        self.made_bytes += bytes;
    }

    /// Whether memory has no room for more rows before the next checkpoint.
    pub(crate) fn is_full(&self, memory: Memory) -> bool {
        self.made_bytes >= memory.memtable_max()
    }

    /// Checks that the numbers agree.
    ///
    /// # Errors
    /// The invariant that does not hold.
    pub(crate) fn check(&self) -> Result<(), String> {
        let (persisted, next) = (self.persisted, self.next_seq);
        broken!(
            persisted >= next,
            "log write {persisted} is synced, and {next} is not given out yet"
        );
        let shards = &self.shards;
        broken!(
            !self.is_running && !shards.is_empty(),
            "no checkpoint runs, and {shards:?} are in it"
        );
        Ok(())
    }

    /// Something waits for the next checkpoint: it begins as soon as none is running.
    pub(crate) fn hurry(&mut self) {
        self.is_due = true;
    }

    /// A checkpoint under way has this shard as it was before: its end says nothing about the shard.
    pub(crate) fn leave_out(&mut self, shard: ShardId) {
        self.shards.retain(|&saved| saved != shard);
    }

    /// Whether a checkpoint is due. The caller then carries it out with [`Checkpoint::run`].
    pub(crate) fn begins(&mut self, turn: &Turn) -> bool {
        let (now, config) = (turn.now(), turn.config);
        // Nodes that take in the same writes would all checkpoint in the same moment, and no majority would be quick then.
        let eighths = 8 + config.node.0 % CHECKPOINT_STAGGER;
        let every = Span(config.checkpoint_every.0 * eighths / 8);
        let is_due = self.is_due
            || now.since(self.last) >= every
            || self.log_bytes >= knobs::checkpoint_bytes() * eighths as usize / 8
            || self.made_bytes >= config.memory.memtable() * eighths / 8;
        if !is_due || self.is_running {
            return false;
        }
        self.last = now;
        self.is_due = false;
        true
    }

    /// Writes out what replicas have applied; `has_kept`: rows of this node's own are new.
    pub(crate) fn run(&mut self, has_kept: bool, shards: &mut Shards, disks: &mut Disks, turn: &mut Turn) {
        // Its end would be taken for that of the new one, whose shards are not on disk yet.
        assert!(!self.is_running, "a checkpoint of {:?} is still running", self.shards);
        (self.log_bytes, self.made_bytes) = (0, 0);
        let (replicas, again) = shards.take_changed();
        if !again.is_empty() {
            self.write(LogBatch { shards: again }, disks, turn);
        }
        if !replicas.is_empty() || has_kept {
            self.is_running = true;
            self.shards = replicas.iter().map(|meta| meta.shard.id).collect();
            turn.effects.push(Effect::Checkpoint { replicas });
        }
    }

    /// The running checkpoint is on disk. Returns the shards that it has as they are.
    pub(crate) fn ended(&mut self) -> Vec<ShardId> {
        assert!(
            self.is_running,
            "the driver has ended a checkpoint, and was not given one"
        );
        self.is_running = false;
        std::mem::take(&mut self.shards)
    }
}

impl Shards {
    /// What a checkpoint that begins now has of the replicas: metas of those that have changed, and log entries to be written
    /// again.
    fn take_changed(&mut self) -> (Vec<ReplicaMeta>, Vec<ShardWrite>) {
        for (absorber, _) in &self.absorbed_metas {
            if let Some(replica) = self.replicas.get_mut(absorber) {
                replica.mark_changed();
            }
        }
        let (mut metas, mut again) = (Vec::new(), Vec::new());
        let replicas = self.replicas.values_mut();
        for replica in replicas.filter(|replica| !replica.is_installing()) {
            let (meta, held_back) = replica.checkpoint();
            metas.extend(meta);
            again.extend(held_back);
        }
        // An absorbed copy's end is one transaction with its absorber's beginning.
        let saved: BTreeSet<ShardId> = metas.iter().map(|meta| meta.shard.id).collect();
        for (absorber, meta) in std::mem::take(&mut self.absorbed_metas) {
            if saved.contains(&absorber) {
                metas.push(meta);
            } else {
                self.absorbed_metas.push((absorber, meta));
            }
        }
        (metas, again)
    }
}
