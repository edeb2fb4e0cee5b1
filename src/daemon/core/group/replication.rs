//! Checks incoming Raft messages and snapshots, and passes them to their replica.

use super::ShardGroup;
use crate::effect::{Effect, Effects};
use crate::event::Event;
use crate::group::recovery::Probe;
use crate::group::shards::Orphan;
use crate::group::shards::inbound::{Missing, asks_for_vote};
use crate::group::shards::snapshots::manifest_of;
use crate::replica::{self, Incoming, Replica};
use crate::turn::turn;
use isx_protocol::id::{NodeId, ShardId};
use isx_protocol::message::RaftMessage;
use isx_protocol::shard_map::{ReplicaDescriptor, ReplicaRole};
use isx_state::marks::{Mark, reached};
use isx_state::rows::State;
use isx_state::stored::StagedCopy;

impl ShardGroup {
    // --- Raft's messages ---------------------------------------------------------------------------------------

    pub(crate) fn raft_received(&mut self, from: NodeId, raft: RaftMessage, effects: &mut Effects) {
        let shard = raft.shard;
        // An answer promises nothing. Without it, peers that are not registered yet could never elect the directory's leader.
        let is_safe = |probe: &Probe| matches!(probe, Probe::Question { .. }) || !self.is_unproven(from);
        if let Some(probe) = Probe::decode(&raft).filter(is_safe) {
            let turn = &mut turn!(self, effects);
            return self.recovery.probed(from, shard, probe, &self.shards, turn);
        }
        if let Some(why) = self
            .turns_down(from, &raft)
            .or_else(|| {
                self.awaits_refusal(shard)
                    .then_some("the voters that were given up are not refused yet")
            })
            .or_else(|| self.screen(from, &raft, effects).err())
        {
            return self.drop_message(from, why, effects);
        }
        if self.shards.replicas.contains_key(&shard) {
            let may_send = self.shards.may_send_snapshots();
            let heard = self
                .shards
                .raft_received(from, raft, self.cluster.peers.silent(), may_send, self.clock.now);
            if let Err(why) = heard {
                self.drop_message(from, why, effects);
            }
            return;
        }
        if self.shards.floors.get(&shard).is_some_and(|&floor| raft.to <= floor) {
            reached(Mark::MessageForRemoved);
            return self.drop_message(from, "for a replica that was removed", effects);
        }
        if self.shards.is_to_be_born(shard) {
            reached(Mark::MessageBeforeBirth);
            return self.drop_message(from, "for a copy that is about to begin", effects);
        }
        let now = self.clock.now;
        let missing = self.shards.missing(now, &raft);
        if missing == Missing::MayCome {
            return self.shards.keep_for_later(now, from, raft);
        }
        if self.shards.has_promised(shard, raft.to) {
            if missing == Missing::Overdue {
                self.shards.unknown_since.remove(&shard);
                self.shards
                    .birth_is_overdue(shard, raft.to, from, &mut turn!(self, effects));
            }
            return self.drop_message(
                from,
                "for a copy that another shard's log has yet to make again",
                effects,
            );
        }
        self.make_for_snapshot(&raft, effects);
        self.raft_received(from, raft, effects);
    }

    /// Guards a Raft message or snapshot against lost writes on either side. The error says why it is dropped.
    fn screen(&mut self, from: NodeId, raft: &RaftMessage, effects: &mut Effects) -> Result<(), &'static str> {
        if self.cluster.peers.standings.is_unsaved(from) {
            return Err("from a node whose restart is not on disk here yet");
        }
        match self.shards.replicas.get(&raft.shard) {
            Some(replica) => self.recovery.screen(replica, raft, &mut turn!(self, effects)),
            None => Ok(()),
        }
    }

    /// Why a Raft message is not listened to, whichever replica it is for.
    fn turns_down(&self, from: NodeId, raft: &RaftMessage) -> Option<&'static str> {
        if self.is_unproven(from) {
            Some("from a node whose store is not known here yet")
        } else if asks_for_vote(raft) && !self.cluster.life.may_vote(self.clock.now) {
            Some("a vote was asked for just after the start")
        } else if raft.message.from != raft.from.0 || raft.message.to != raft.to.0 {
            Some("names inside and outside differ")
        } else if self.shards.condemned.contains_key(&raft.shard) || self.shards.burying.contains(&raft.shard) {
            Some("for a replica that is being destroyed")
        } else if self.is_stopped(raft.shard) {
            Some("for a replica that a recovery has stopped")
        } else {
            None
        }
    }

    /// Whether a peer could be one whose disk was wiped without this node being able to tell: this node has promised things
    /// in an earlier life, and has not heard yet which store the peer has. Nothing that counts is taken from it until the
    /// directory has said. Where a copy of the directory is, it has said all there is.
    pub(crate) fn is_unproven(&self, peer: NodeId) -> bool {
        let is_known = self.cluster.map.nodes.get(&peer).is_some_and(|info| info.store_id != 0);
        !self.cluster.life.is_first() && !is_known && self.cluster.directory.is_none()
    }

    /// No split makes the replica that this message is for: it begins empty here, and gets the shard by snapshot.
    fn make_for_snapshot(&mut self, raft: &RaftMessage, effects: &mut Effects) {
        let shard = raft.shard;
        self.shards.unknown_since.remove(&shard);
        let mut meta = replica::empty_meta(shard);
        // What the log has of an earlier copy does not count for this one.
        meta.log_from = self.checkpoint.last_write();
        meta.shard.replicas = vec![ReplicaDescriptor {
            node: self.config.node,
            id: raft.to,
            role: ReplicaRole::Learner,
        }];
        let orphan = self.shards.orphans.remove(&shard).unwrap_or_default();
        let hard_state = orphan.hard_state;
        let entries = Vec::new();
        self.add_replica(meta, raft.to, Orphan { hard_state, entries });
        if let Some(replica) = self.shards.replicas.get_mut(&shard) {
            replica.set_made_at(raft.epoch);
        }
        turn!(self, effects).tell(Event::ReplicaCreated {
            shard,
            replica: raft.to,
        });
    }

    // --- snapshots ---------------------------------------------------------------------------------------------

    /// A snapshot lies whole on the disk: it is installed, or let go.
    pub(crate) fn snapshot_received(
        &mut self,
        from: NodeId,
        raft: RaftMessage,
        copy: StagedCopy,
        state: &mut dyn State,
        effects: &mut Effects,
    ) {
        let shard = raft.shard;
        if let Err(why) = self.offer_snapshot(from, raft, copy.clone(), state, effects) {
            self.drop_message(from, why, effects);
        }
        let is_wanted =
            |effect: &Effect| matches!(effect, Effect::Install(install) if install.rows.as_ref() == Some(&copy));
        assert!(
            self.shards
                .replicas
                .get(&shard)
                .is_none_or(|replica| !replica.has_offer())
        );
        if !effects.iter().any(is_wanted) {
            effects.push(Effect::Unstage(copy));
        }
    }

    /// A turn that begins with this shard, so that its bound can't leave the shard out.
    fn settle_first(&mut self, shard: ShardId, state: &mut dyn State, effects: &mut Effects) {
        (self.shards.spent, self.shards.left_at) = (0, shard);
        self.settle_replicas(state, effects);
    }

    /// Asks Raft about a snapshot: see [`crate::group::shards::snapshots`]. The error says why it is dropped.
    fn offer_snapshot(
        &mut self,
        from: NodeId,
        raft: RaftMessage,
        rows: StagedCopy,
        state: &mut dyn State,
        effects: &mut Effects,
    ) -> Result<(), &'static str> {
        let manifest = manifest_of(&raft, self.config.node)?;
        self.screen(from, &raft, effects)?;
        let start = self.shards.expect_snapshot(&raft)?;
        // What is ready is taken first: Raft must have nothing else in hand when it takes a snapshot.
        let shard = raft.shard;
        self.settle_first(shard, state, effects);
        if self.shards.replicas.get(&shard).is_some_and(Replica::has_work) {
            return Err("a snapshot while the log is still being applied");
        }
        if !self.shards.unsaved_births.is_empty() {
            reached(Mark::SnapshotBeforeBirthIsSaved);
            // This may be their parent: its snapshot takes the place of the log entries that make them. Or one of them: its
            // rows would be on disk before the parent has let go of them, and what the parent's log says of the time before
            // the split would be written over them at the next start.
            self.checkpoint.hurry();
            return Err("a snapshot before a split is checkpointed");
        }
        let taken_over = match self.shards.has_log_of(&raft)? {
            true => Vec::new(),
            false => self.shards.taken_over_by(&manifest.shard)?,
        };
        if taken_over.iter().any(|&shard| self.recovery.is_diverged(shard)) {
            return Err("a snapshot that would replace a diverged replica");
        }
        if self.shards.has_seal_already(&manifest.shard) {
            return Err("a snapshot of a freeze that the log has");
        }
        let taken = taken_over.iter().filter_map(|id| self.shards.replicas.get(id));
        let end = raft.message.get_snapshot().get_metadata();
        let incoming = Incoming {
            snapshot: (end.index, end.term),
            manifest,
            rows,
            log_from: self.checkpoint.last_write(),
            also: taken.map(|replica| self.destroyed_meta(replica)).collect(),
            clear: Vec::new(),
        };
        let offer = self.shards.offer_snapshot(from, raft, incoming, &taken_over, start);
        let Some(offer) = offer else { return Ok(()) };
        self.settle_first(shard, state, effects);
        if let Some((shard, dead)) = self.shards.end_offer(offer) {
            for dead in dead {
                reached(Mark::SnapshotOverMerge);
                self.forget(dead, "a snapshot of the shard that took over its keys", effects);
            }
            self.cluster.map.learn_shard(&shard);
        }
        Ok(())
    }
}
