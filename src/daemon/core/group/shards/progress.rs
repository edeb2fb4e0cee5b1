//! What the driver has done for replicas: log writes, checkpoints, installs, snapshots to other nodes.
use super::Shards;
use crate::turn::Turn;
use isx_protocol::id::{NodeId, ReplicaId, ShardId};
use isx_state::stored::LogSeq;
use isx_state::time::Time;

impl Shards {
    /// Log writes up to this one are synced.
    pub(crate) fn synced(&mut self, seq: LogSeq, turn: &mut Turn) {
        let waiting: Vec<ShardId> = self.watch.unsynced.iter().copied().collect();
        for shard in waiting {
            if let Some(replica) = self.replicas.get_mut(&shard) {
                replica.persisted(seq, turn.effects);
                self.touch(shard);
            }
        }
    }

    /// A checkpoint that has these shards is on disk.
    pub(crate) fn checkpointed(&mut self, shards: Vec<ShardId>) {
        for shard in shards {
            self.unsaved_births.remove(&shard);
            self.burying.remove(&shard);
        }
    }

    /// The driver is given an install for this shard, with which these copies end.
    pub(super) fn install_begins(&mut self, shard: ShardId, dead: Vec<ShardId>) {
        let before = self.installs.insert(shard, dead);
        // The end of the first would be taken for that of the second, and the copy speak for rows that are not on disk.
        assert!(
            before.is_none(),
            "{shard} is installed while an install of it is under way"
        );
    }

    /// A replica is on disk as it was to be installed, and those that it takes the place of are gone.
    pub(crate) fn installed(&mut self, shard: ShardId, turn: &mut Turn) {
        if self.born(shard, turn.config) {
            return;
        }
        self.unsaved_births.remove(&shard);
        let dead = self.installs.remove(&shard);
        assert!(dead.is_some(), "the driver has installed {shard}, and was not asked to");
        for dead in dead.into_iter().flatten() {
            self.burying.remove(&dead);
        }
        if let Some(replica) = self.replicas.get_mut(&shard) {
            replica.installed(turn.effects);
            self.touch(shard);
        }
    }

    /// So much of a snapshot has gone out. Unit: bytes.
    pub(crate) fn snapshot_progress(&mut self, shard: ShardId, to: NodeId, attempt: u64, bytes: u64, now: Time) {
        let receiver = self.replica_on(shard, to);
        if let (Some(replica), Some(id)) = (self.replicas.get_mut(&shard), receiver) {
            replica.snapshot_progress(id, attempt, now, bytes);
        }
    }

    /// A snapshot has been delivered, or will not be.
    pub(crate) fn snapshot_sent(&mut self, shard: ShardId, to: NodeId, attempt: u64, delivered: bool, now: Time) {
        let receiver = self.replica_on(shard, to);
        if let (Some(replica), Some(id)) = (self.replicas.get_mut(&shard), receiver)
            && let Some(sending) = replica.sending().get(&id)
            && sending.attempt == attempt
        {
            replica.snapshot_sent(id, delivered, now);
            self.touch(shard);
        }
    }

    /// The shard's replica on another node, as the one here knows it.
    fn replica_on(&self, shard: ShardId, node: NodeId) -> Option<ReplicaId> {
        let replica = self.replicas.get(&shard)?;
        replica.shard.replica_on(node).map(|other| other.id)
    }
}
