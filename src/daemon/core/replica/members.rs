//! Who belongs to the shard, and how far each of them is.
use raft::StateRole;
use raft::eraftpb::{ConfChangeV2, ConfState};

use super::{Committed, Replica};
use crate::waiting::Waiting;
use isx_protocol::id::{Epoch, NodeId, ReplicaId};
use isx_protocol::shard_map::ReplicaDescriptor;
use isx_state::limits::PEER_SILENT_AFTER;
use isx_state::marks::{Mark, reached};
use isx_state::time::Time;

impl Replica {
    /// The descriptor names other members, or other roles.
    pub(crate) fn members_changed(&mut self) {
        self.mark_changed();
        self.voters_probed = None;
        let shard = &self.state.shard;
        self.sending.retain(|&id, _| shard.replica(id).is_some());
        self.draw_election_timeout();
    }

    /// Applies a change of who votes. The error is the same on every replica.
    pub fn apply_conf_change(&mut self, entry: &Committed, change: &ConfChangeV2) -> Result<ConfState, String> {
        // Raft may ask for a snapshot on the way, which must not be older than what is applied.
        self.set_applied(entry.index, entry.term);
        let state = self.raft.apply_conf_change(change).map_err(|error| error.to_string())?;
        self.raft.mut_store().conf_state = state.clone();
        if self.raft.raft.state != StateRole::Follower && !self.raft.raft.promotable() {
            reached(Mark::LeaderLosesVote);
            // The crate would go on leading, or be elected, and panic.
            let term = self.term();
            self.raft.raft.become_follower(term, raft::INVALID_ID);
        }
        self.draw_election_timeout();
        Ok(state)
    }

    /// Gives Raft the change of members that an entry has made.
    pub(crate) fn follow_members(&mut self, entry: &Committed, members: &ConfState) {
        let change = entry.config.as_ref().expect("only such an entry changes members");
        let of_raft = self.apply_conf_change(entry, change);
        assert!(
            of_raft
                .as_ref()
                .is_ok_and(|of_raft| raft_proto::conf_state_eq(of_raft, members)),
            "{}: entry {} gives the members {members:?}, but Raft has {of_raft:?}",
            self.shard.id,
            entry.index
        );
        self.members_changed();
    }

    /// The shard's epoch as its leader knew it when it first spoke to this copy; 0 for a copy that a log or a snapshot made.
    pub fn made_at(&self) -> Epoch {
        self.made_at
    }

    /// See [`Replica::made_at`].
    pub fn set_made_at(&mut self, epoch: Epoch) {
        self.made_at = epoch;
    }

    /// Answered when the joint configuration has ended that this change began.
    pub fn wait_for_change(&mut self, waiting: Option<Waiting>) {
        self.change_waiters.extend(waiting);
    }

    /// Those whose change of the replicas is complete.
    pub fn take_change_waiters(&mut self) -> Vec<Waiting> {
        std::mem::take(&mut self.change_waiters)
    }

    /// Sends the other replicas a heartbeat. Returns the time of the first recent probe, whichever change of voters caused it.
    pub(crate) fn probe_voters(&mut self, now: Time) -> Time {
        self.stir();
        self.raft.ping();
        self.voters_probed
            .take_if(|&mut since| now.since(since) > PEER_SILENT_AFTER);
        *self.voters_probed.get_or_insert(now)
    }

    /// Whether a change of its replicas is unfinished, or may have been confirmed.
    pub fn is_changing_members(&self) -> bool {
        self.shard.is_joint() || self.has_pending_change() || self.voters_probed.is_some()
    }

    /// Whether this leader has to end a joint configuration.
    pub fn should_leave_joint(&self) -> bool {
        self.is_leader() && self.shard.is_joint() && !self.has_pending_change()
    }

    /// Followers and how far their logs match; only a leader knows.
    pub fn matched(&self) -> Vec<(NodeId, u64)> {
        if !self.is_leader() {
            return Vec::new();
        }
        let progress = self.raft.raft.prs();
        let of = |replica: &ReplicaDescriptor| Some((replica.node, progress.get(replica.id.0)?.matched));
        self.shard.replicas.iter().filter_map(of).collect()
    }

    /// How far a replica is behind the commit, as the leader knows; `None` for one that does not follow: nothing was heard
    /// of it in this term, or it needs or is getting a snapshot. (In a young shard that is not far behind.)
    pub fn lag(&self, id: ReplicaId) -> Option<u64> {
        if id == self.id {
            return Some(0);
        }
        let progress = self.raft.raft.prs().get(id.0)?;
        // Probing counts: in an idle shard a follower whose connection was lost for a moment is probed until the next write.
        let follows = progress.matched > 0 && progress.state != raft::ProgressState::Snapshot;
        follows.then(|| self.committed().saturating_sub(progress.matched))
    }
}
