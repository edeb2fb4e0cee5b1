//! Stores the commit index of replicas that have no further log write to carry it.
//!
//! After a crash, only a stored commit index lets a replica notice that a new leader lacks acknowledged entries.
use std::collections::BTreeSet;

use super::ShardGroup;
use crate::effect::Effects;
use crate::turn::turn;
use isx_protocol::id::ShardId;
use isx_state::stored::{LogBatch, LogSeq};

#[derive(Debug, Default)]
pub(crate) struct CommitIndexes {
    pub(super) unsaved: BTreeSet<ShardId>,
    /// The last log write of commit indexes, and its shards.
    written: (LogSeq, Vec<ShardId>),
}

impl ShardGroup {
    /// Makes one log write for all replicas, once the last such write is synced.
    pub(super) fn save_commit_indexes(&mut self, effects: &mut Effects) {
        let (seq, written) = &mut self.commit_indexes.written;
        if self.checkpoint.persisted() < *seq {
            return;
        }
        // The log keeps a write until a checkpoint that began after its sync has the shard's meta.
        for shard in written.drain(..) {
            if let Some(replica) = self.shards.replicas.get_mut(&shard) {
                replica.mark_changed();
            }
        }
        let mut batch = LogBatch::default();
        for shard in std::mem::take(&mut self.commit_indexes.unsaved) {
            let replica = self.shards.replicas.get_mut(&shard);
            let replica = replica.filter(|_| !self.shards.condemned.contains_key(&shard));
            batch.shards.extend(replica.and_then(|replica| replica.save_commit()));
        }
        if !batch.shards.is_empty() {
            *seq = self.checkpoint.next_write();
            written.extend(batch.shards.iter().map(|write| write.shard));
            self.checkpoint
                .write(batch, &mut self.cluster.disks, &mut turn!(self, effects));
        }
    }
}
