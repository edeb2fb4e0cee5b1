//! Handles replicas that are damaged, differ from their peers or cannot apply an entry.
use std::collections::BTreeMap;

use super::ShardGroup;
use crate::effect::{Effect, Effects};
use crate::group::integrity::blocked;
use crate::replica::changes::Changes;
use crate::replica::{self, Committed, Replica};
use crate::turn::turn;
use crate::waiting::Waiting;
use isx_protocol::error::WireError;
use isx_protocol::id::{DIRECTORY_SHARD, NodeId, ReplicaId, ShardId};
use isx_protocol::message::{Message, SliceSum};
use isx_protocol::request::Response;
use isx_state::apply::outcome_unknown;
use isx_state::directory::Directory;
use isx_state::rows::{State, StateError};

impl ShardGroup {
    // --- damage, and entries that can't be applied -------------------------------------------------------------

    /// A row of a shard's copy on this node fails its checksum; nothing was read from it or done to it.
    pub(crate) fn row_damaged(&mut self, shard: ShardId, row: &str, effects: &mut Effects) {
        let alive = self.cluster.peers.alive(self.clock.now);
        let (map, shards) = (&self.cluster.map, &mut self.shards);
        self.integrity
            .row_damaged(shard, row, &alive, map, shards, &mut turn!(self, effects));
    }

    /// Hands over what damaged copies lead, and has them replaced.
    pub(super) fn tend_ailing(&mut self, effects: &mut Effects) {
        let alive = self.cluster.peers.alive(self.clock.now);
        self.integrity
            .tend_ailing(&alive, &self.cluster.map, &mut self.shards, &mut turn!(self, effects));
    }

    /// An entry can't be applied because a row that it needs is damaged: the rows stay as they are, and count no more. What the
    /// log says of the shard's shape is applied all the same.
    pub(super) fn write_off(&mut self, replica: &mut Replica, why: String, effects: &mut Effects) {
        self.integrity.damaged(replica, why, &mut turn!(self, effects));
        self.counters.add("damaged_rows", 1);
        self.rows_in_doubt(replica, effects);
    }

    /// Nothing is applied to the rows any more; waiting callers are notified.
    pub(super) fn rows_in_doubt(&mut self, replica: &mut Replica, effects: &mut Effects) {
        if self.integrity.write_off(replica) {
            self.checkpoint.hurry();
            self.send_away(replica, Vec::new(), &replica::not_leader(), effects);
        }
    }

    /// No caller that waits at this copy gets what was asked for. `taken`: those of an entry that was being applied.
    fn send_away(&mut self, replica: &mut Replica, taken: Vec<Waiting>, refusal: &WireError, effects: &mut Effects) {
        let (harmless, unknown) = replica.take_waiting();
        for waiting in harmless {
            self.reply(waiting, Response::Error(refusal.clone()), None, None, effects);
        }
        for waiting in taken.into_iter().chain(unknown) {
            self.reply(waiting, outcome_unknown(waiting.id), None, None, effects);
        }
    }

    /// `Input::Hashed`.
    pub(crate) fn hashed(&mut self, shard: ShardId, index: u64, sum: SliceSum, effects: &mut Effects) {
        let Some((replica, by)) = self.integrity.take_summing(shard, index) else {
            return;
        };
        let here = self.shards.replicas.get(&shard);
        if let SliceSum::Damaged { row } = &sum
            && here.is_some_and(|here| here.id == replica)
        {
            self.row_damaged(shard, row, effects);
        }
        if by == self.config.node {
            return self.summed(by, shard, replica, index, sum, effects);
        }
        let message = Message::Summed {
            shard,
            replica,
            index,
            sum,
        };
        effects.push(Effect::Send { to: by, message });
    }

    /// `Message::Summed`.
    pub(crate) fn summed(
        &mut self,
        from: NodeId,
        shard: ShardId,
        replica: ReplicaId,
        index: u64,
        sum: SliceSum,
        effects: &mut Effects,
    ) {
        let here = self.shards.replicas.get(&shard);
        if let Some(leader) = here.filter(|here| here.is_leader())
            && self.integrity.summed(leader, (from, replica), index, sum)
        {
            let (shards, requests) = (&mut self.shards, &mut self.requests);
            self.integrity
                .compare(shard, shards, requests, &mut turn!(self, effects));
        }
    }

    /// An entry can't be applied, and all that it did was taken back: the copy stops there.
    pub(super) fn block(
        &mut self,
        replica: &mut Replica,
        entry: &Committed,
        why: String,
        waiters: Vec<Waiting>,
        state: &dyn State,
        effects: &mut Effects,
    ) -> Result<(), StateError> {
        // These have been told of what was taken back. The replica that leads when the shard resumes reads the rows anew.
        replica.changes = Changes::behind(replica.history);
        self.messages.forget(replica.shard.id);
        self.handlers.outcomes.clear();
        self.review_inboxes(replica, true, effects);
        if replica.shard.id == DIRECTORY_SHARD {
            self.cluster.directory = Some(Directory::load(state)?);
        }
        blocked::stop(replica, entry, why, &mut turn!(self, effects));
        let refusal = blocked::refusal(replica).unwrap_or_else(replica::not_leader);
        self.send_away(replica, waiters, &refusal, effects);
        self.watchers.dismiss(
            replica,
            &self.cluster.map,
            &mut self.requests,
            &mut turn!(self, effects),
        );
        self.cluster.clockwork.report_at_once();
        Ok(())
    }

    /// An operator had this entry skipped: it takes no effect, on any copy.
    pub(super) fn skip_entry(
        &mut self,
        replica: &mut Replica,
        entry: &Committed,
        waiters: Vec<Waiting>,
        state: &mut dyn State,
        effects: &mut Effects,
    ) {
        for waiting in waiters {
            // The request may be in another entry, too.
            self.reply(waiting, outcome_unknown(waiting.id), None, None, effects);
        }
        blocked::skip(replica, entry, state, &mut turn!(self, effects));
        self.checkpoint.hurry();
    }

    /// Copies that stand at an entry which is to be skipped go on; a copy that has applied it is written off. Called when the map
    /// has news, and when there are copies of which that is not known.
    pub(crate) fn heed_skips(&mut self, state: &dyn State, effects: &mut Effects) -> Result<(), StateError> {
        let mut overtaken = BTreeMap::new();
        let (map, config, shards) = (&self.cluster.map, &self.config, &mut self.shards);
        let heeded = self.integrity.heed_skips(map, config, shards, state, &mut overtaken);
        for (shard, why) in overtaken {
            if let Some(mut replica) = self.shards.replicas.remove(&shard) {
                self.write_off(&mut replica, why, effects);
                self.put_back(replica);
            }
        }
        heeded
    }
}
