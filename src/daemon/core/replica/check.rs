//! Invariants between the fields of a replica.
use super::{Held, Replica};
use isx_protocol::id::ReplicaId;
use isx_protocol::shard_map::{ReplicaDescriptor, ReplicaRole, ShardDescriptor};
use isx_state::broken;
use isx_state::directory::FIRST_ALLOCATED_ID;
use isx_state::time::Time;

impl Replica {
    /// Checks that the replica's fields agree. Debug builds call it whenever the replica was worked on, release builds now and then.
    ///
    /// # Errors
    /// The invariant that does not hold, with the numbers.
    pub fn check(&self) -> Result<(), String> {
        self.check_fields()
            .map_err(|wrong| format!("{} {}: {wrong}", self.shard.id, self.id))
    }

    fn check_fields(&self) -> Result<(), String> {
        if !self.is_initialized() {
            broken!(self.is_leader(), "it does not know its range, and leads");
            return Ok(());
        }
        check_shape(&self.shard)?;
        self.check_log()?;
        self.check_disk()?;
        self.check_waiting()?;
        self.check_reads()
    }

    fn check_log(&self) -> Result<(), String> {
        let log = self.log();
        let (first, applied, committed, last) = (log.first(), self.applied(), self.committed(), self.last_index());
        if self.installing.is_none() {
            broken!(applied > committed, "{applied} is applied, {committed} committed");
            broken!(committed > last, "{committed} is committed, and the log ends at {last}");
            broken!(
                first > applied + 1,
                "the log begins at {first}, and {applied} is applied"
            );
            self.check_config()?;
        }
        let saved = self.applied_at_checkpoint;
        broken!(saved > applied, "{saved} is in a checkpoint, and {applied} applied");
        let blocked = self.blocked.as_ref().map(|blocked| blocked.at.index);
        let stands = |index| index == self.reached() + 1;
        broken!(
            !blocked.is_none_or(stands),
            "{blocked:?} blocks a copy that is at {applied}"
        );
        broken!(
            self.shaped > 0 && !self.written_off,
            "its shape is at {}, and its rows are good at {applied}",
            self.shaped
        );
        Ok(())
    }

    /// What leaves when, and what is kept for whom.
    fn check_disk(&self) -> Result<(), String> {
        let (synced, hold, collected) = (self.synced, self.hold, self.last_collected);
        broken!(
            synced > collected || hold > collected,
            "{synced} is synced and {hold} held back, of {collected} readies"
        );
        let in_order = |pair: (&Held, &Held)| pair.0.seq <= pair.1.seq && pair.0.number < pair.1.number;
        let mut held = self.held.iter().zip(self.held.iter().skip(1));
        broken!(!held.all(in_order), "what waits for the disk leaves in another order");
        let next = self.held.front().map(|held| held.number);
        broken!(
            next.is_some_and(|number| self.overtaken < number && number <= synced),
            "{next:?} waits for the disk, and {synced} is synced"
        );
        let mut sending = self.sending.keys();
        let unkept = sending.find(|&to| !self.following.contains_key(to));
        broken!(
            unkept.is_some(),
            "the log behind the snapshot for {unkept:?} is not kept"
        );
        Ok(())
    }

    fn check_waiting(&self) -> Result<(), String> {
        let (applied, term) = (self.applied(), self.term());
        let first = self.proposed.keys().next();
        broken!(
            first.is_some_and(|&index| index <= applied),
            "somebody waits for {first:?}, and {applied} is applied"
        );
        let latest = self.proposed.values().map(|(term, _, _)| *term).max();
        broken!(
            latest > Some(term),
            "it has proposed in term {latest:?}, and is in {term}"
        );
        let queued = self.queue.iter().chain(self.deferred()).map(|queued| queued.cost.work);
        broken!(
            !self.budget.adds_up(queued.sum()),
            "the work ahead does not add up: {:?}",
            self.budget
        );
        Ok(())
    }

    /// Only a leader answers reads, and no request waits at a sleeping replica. A change of role counts once it has been told.
    fn check_reads(&self) -> Result<(), String> {
        let (reads, has_round) = (self.reads.len() + self.confirmed.len(), self.round.is_some());
        let has_lease = self.lease_until > Time(0);
        broken!(
            self.is_told() && !self.is_leader() && (has_lease || has_round || reads > 0),
            "it does not lead, and has a lease until {:?}, {reads} reads, a round: {has_round}",
            self.lease_until
        );
        broken!(
            self.is_asleep() && (has_lease && !self.uses_pledges() || has_round || self.waiting() > 0),
            "it sleeps, and has a lease until {:?}, {} who wait, a round: {has_round}",
            self.lease_until,
            self.waiting()
        );
        let leader = self.raft.raft.leader_id;
        broken!(
            self.is_leader() && leader != self.id.0,
            "it leads, and follows {leader}"
        );
        Ok(())
    }

    /// Raft's configuration is the descriptor's, role by role.
    fn check_config(&self) -> Result<(), String> {
        let raft = &self.log().conf_state;
        let members = &self.shard.replicas;
        let is_same = |raft: &[u64], roles: [ReplicaRole; 2]| {
            let described = members.iter().filter(|member| roles.contains(&member.role));
            described.clone().count() == raft.len() && described.into_iter().all(|member| raft.contains(&member.id.0))
        };
        let is_joint = !raft.voters_outgoing.is_empty();
        let is_as_described = is_same(&raft.voters, [ReplicaRole::Voter, ReplicaRole::Incoming])
            && (!is_joint || is_same(&raft.voters_outgoing, [ReplicaRole::Voter, ReplicaRole::Outgoing]));
        broken!(
            !is_as_described,
            "Raft's voters are not the descriptor's: {raft:?}, {members:?}"
        );
        Ok(())
    }
}

/// A descriptor that no log can have made.
fn check_shape(shard: &ShardDescriptor) -> Result<(), String> {
    let members = &shard.replicas;
    let is_twice = |at: usize| {
        let (member, others) = (&members[at], &members[..at]);
        let is_same = |other: &ReplicaDescriptor| other.id == member.id || other.node == member.node;
        others.iter().any(is_same)
    };
    let id = shard.id;
    broken!(shard.range.start >= shard.range.end, "its range is empty: {shard:?}");
    broken!(
        (0..members.len()).any(is_twice),
        "a node or a copy is in it twice: {shard:?}"
    );
    let mut quarantined = shard.quarantined.iter();
    let stranger = quarantined.find(|&&id| shard.replica(id).is_none());
    broken!(
        stranger.is_some(),
        "{stranger:?} is set aside, and is none of its copies: {shard:?}"
    );
    broken!(
        !members.iter().any(|member| member.role.votes()),
        "nobody votes: {shard:?}"
    );
    broken!(shard.absorbed.contains(&id), "{id} has absorbed itself: {shard:?}");
    // Founders have ids of their own, below all that are given out.
    let newest = shard.newest_replica.max(ReplicaId(FIRST_ALLOCATED_ID - 1));
    let newer = members.iter().find(|member| member.id > newest);
    broken!(
        newer.is_some(),
        "{newer:?} is newer than the newest copy: its id may be given again: {shard:?}"
    );
    Ok(())
}
