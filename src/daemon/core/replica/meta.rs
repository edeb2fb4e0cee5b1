//! What a checkpoint keeps of a replica, and what a new one begins with.
use raft::eraftpb::{ConfState, HardState};

use super::{LOG_BASE, Replica};
use crate::state::{LogSeq, ReplicaMeta, ShardWrite};
use isx_protocol::client_record::ClientRecords;
use isx_protocol::id::{Epoch, ReplicaId, ShardId};
use isx_protocol::key::{KeyRange, Position};
use isx_protocol::schema::bundle::Bundle;
use isx_protocol::shard_clock::ShardClock;
use isx_protocol::shard_map::{ReplicaRole, ShardDescriptor};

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
        ReplicaMeta {
            replica: self.id,
            shard: self.shard.clone(),
            conf_state: log.conf_state.clone(),
            hard_state,
            applied: log.applied.0,
            applied_term: log.applied.1,
            log_from: self.log_from,
            clock: self.clock.clone(),
            clients: self.clients.clone(),
            entities: self.entities,
            bytes: self.bytes,
            written_off: self.written_off,
            shaped: self.shaped,
            schema: self.schema.clone(),
            history: self.history,
            destroyed: false,
        }
    }
}

/// The range of a replica that does not know its range yet.
pub fn no_range() -> KeyRange {
    KeyRange {
        start: Position::default(),
        end: Position::default(),
    }
}

/// Meta of a replica that begins with nothing but its name: a follower to be filled by a snapshot.
pub fn empty_meta(id: ShardId) -> ReplicaMeta {
    ReplicaMeta {
        replica: ReplicaId(0),
        shard: ShardDescriptor {
            id,
            range: no_range(),
            epoch: Epoch(0),
            replicas: Vec::new(),
            sealed: None,
            frozen: None,
            newest_replica: Default::default(),
            absorbed: Vec::new(),
            quarantined: Vec::new(),
        },
        conf_state: ConfState::default(),
        hard_state: HardState::default(),
        applied: 0,
        applied_term: 0,
        log_from: LogSeq(0),
        clock: ShardClock::default(),
        clients: ClientRecords::default(),
        entities: 0,
        bytes: 0,
        written_off: false,
        shaped: 0,
        schema: Bundle::default(),
        history: 0,
        destroyed: false,
    }
}

/// Meta of a shard's first copies.
pub fn first_meta(shard: ShardDescriptor, clock: ShardClock) -> ReplicaMeta {
    let voters = shard
        .replicas
        .iter()
        .filter(|r| r.role.votes())
        .map(|r| r.id.0)
        .collect();
    let learners = shard
        .replicas
        .iter()
        .filter(|r| r.role == ReplicaRole::Learner)
        .map(|r| r.id.0)
        .collect();
    ReplicaMeta {
        conf_state: ConfState {
            voters,
            learners,
            ..ConfState::default()
        },
        hard_state: HardState {
            term: LOG_BASE.1,
            vote: 0,
            commit: LOG_BASE.0,
            ..Default::default()
        },
        applied: LOG_BASE.0,
        applied_term: LOG_BASE.1,
        clock,
        ..empty_meta(shard.id)
    }
    .with_shard(shard)
}

impl ReplicaMeta {
    fn with_shard(mut self, shard: ShardDescriptor) -> Self {
        self.shard = shard;
        self
    }
}
