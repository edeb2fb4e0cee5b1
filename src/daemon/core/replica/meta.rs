//! What a checkpoint keeps of a replica.
use super::Replica;
use isx_state::stored::{ReplicaMeta, ShardWrite, empty_meta};

impl Replica {
    /// The next checkpoint has to have this copy's meta: it has changed.
    pub fn mark_changed(&mut self) {
        self.dirty = true;
    }

    /// What a checkpoint that begins now has of this copy: its meta, if that has changed since the last one, and entries to be
    /// written to the log again. Those that don't get committed would hold back its trimming for ever.
    pub fn checkpoint(&mut self) -> (Option<ReplicaMeta>, Option<ShardWrite>) {
        let meta = std::mem::take(&mut self.dirty).then(|| self.meta());
        let applied = self.applied();
        let before = std::mem::replace(&mut self.applied_at_checkpoint, applied);
        // The log no longer has what is between the two.
        assert!(
            applied >= before,
            "{}: a checkpoint at {applied} comes after one at {before}",
            self.shard.id
        );
        let stands = before == applied;
        (meta, stands.then(|| self.unapplied()).flatten())
    }

    /// What a checkpoint keeps of this replica.
    pub fn meta(&self) -> ReplicaMeta {
        let log = self.log();
        let mut hard_state = log.hard_state.clone();
        // The state file may be synced before the log: it must not call committed what the log may still replace. After
        // a crash an older entry could lie at that index.
        let persisted = self.raft.raft.raft_log.persisted;
        hard_state.commit = hard_state.commit.min(persisted).max(log.applied.0);
        self.state.to_meta(ReplicaMeta {
            replica: self.id,
            conf_state: log.conf_state.clone(),
            hard_state,
            applied: log.applied.0,
            applied_term: log.applied.1,
            log_from: self.log_from,
            written_off: self.written_off,
            shaped: self.shaped,
            ..empty_meta(self.shard.id)
        })
    }
}
