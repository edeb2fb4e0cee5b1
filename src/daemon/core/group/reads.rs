//! Serves reads from the replicas that this node leads.
use super::ShardGroup;
use crate::effect::{Answer, Effects};
use crate::group::integrity::quarantine;
use crate::group::request::serve;
use crate::replica::{Read, Replica};
use crate::turn::turn;
use crate::waiting::{Waiter, Waiting};
use isx_protocol::calls::Kind;
use isx_protocol::error::{Code, WireError};
use isx_protocol::id::ShardId;
use isx_protocol::request::{Request, Response};
use isx_protocol::target::Target;
use isx_state::apply::known_or;
use isx_state::budget::Budgeted;
use isx_state::marks::{Mark, reached};
use isx_state::rows::{State, StateError};
use isx_state::time::Time;

impl ShardGroup {
    // --- reads -------------------------------------------------------------------------------------------------

    pub(super) fn read_here(
        &mut self,
        shard: ShardId,
        waiting: Waiting,
        request: Request,
        state: &mut dyn State,
        effects: &mut Effects,
    ) {
        let now = self.clock.now;
        // A forwarded answer cannot be withdrawn, and need not be: the driver read `now` after the request had arrived.
        let is_forwarded = matches!(waiting.waiter, Waiter::Peer { .. });
        // One input can bring many forwarded reads. Those beyond the turn's budget wait for a majority.
        let lease_allowed =
            matches!(waiting.waiter, Waiter::Client { .. }) || is_forwarded && !self.requests.answered.is_full();
        let Some(replica) = self.shards.replicas.get_mut(&shard) else {
            return;
        };
        let read = Read {
            waiting,
            request,
            by: String::new(),
        };
        replica.renew_lease(&self.shards.liveness, now);
        let Some((read, valid_until)) = replica.read(now, lease_allowed, read) else {
            return self.touch(shard);
        };
        self.shards
            .watch
            .busy
            .extend(replica.has_first_request().then_some(shard));
        let before = effects.len();
        self.answer_under_lease(shard, read, valid_until, state, effects);
        if is_forwarded {
            self.requests.answered.count(&effects[before..]);
        }
    }

    fn answer_under_lease(
        &mut self,
        shard: ShardId,
        read: Read,
        valid_until: Time,
        state: &dyn State,
        effects: &mut Effects,
    ) {
        let waiting = read.waiting;
        if read.request.is_watch() {
            let Some(replica) = self.shards.replicas.remove(&shard) else {
                return;
            };
            let (map, requests) = (&self.cluster.map, &mut self.requests);
            let result = self
                .watchers
                .watch(&replica, read, map, state, requests, &mut turn!(self, effects));
            self.shards.replicas.insert(shard, replica);
            if let Err(error) = result {
                self.unreadable(shard, waiting, &error, effects);
            }
            return;
        }
        let Some(replica) = self.shards.replicas.get(&shard) else {
            return;
        };
        match self.answer_to(replica, &read, state) {
            Ok((response, hint)) => {
                // What became of a write stays true, and a refusal speaks of nothing but its own attempt.
                let valid_until = (!read.request.is_remembered()).then_some(valid_until);
                self.reply(waiting, response, hint, valid_until, effects);
            }
            Err(error) => self.unreadable(shard, waiting, &error, effects),
        }
    }

    /// Reads rows of a shard that this node is sure to lead.
    pub(crate) fn serve_read(
        &self,
        replica: &Replica,
        request: &Request,
        state: &dyn State,
    ) -> Result<Answer, StateError> {
        if let Some(refusal) = serve::refusal(replica) {
            return Ok((Response::Error(refusal), None));
        }
        // For all of them, and before anything is said: the shard may have been split since the request was let in.
        if let Target::Position(position) = request.target()
            && let Some(strange) = self.router().strange(replica, &position)
        {
            return Ok(strange);
        }
        let rows = &Budgeted::new(state);
        let response = match request {
            // One that this leader does not take, asked as a read: what is remembered of it comes first.
            Request::Write {
                write, dry_run: false, ..
            } => {
                let refusal = self.takes_no(write, replica).unwrap_or_else(|| {
                    let mut error = WireError::new(Code::Busy, "the leader has just begun to take writes again");
                    error.retry_after_ms = 1;
                    error
                });
                known_or(refusal, write, replica, self.clock.wall_ms, rows)?
            }
            Request::Write {
                write, dry_run: true, ..
            } if let Some(refusal) = self.takes_no(write, replica) => {
                known_or(refusal, write, replica, self.clock.wall_ms, rows)?
            }
            request => {
                let reader = serve::Reader {
                    replica,
                    rows,
                    clock: self.clock,
                    config: &self.config,
                    messages: &self.messages,
                };
                reader.answer(request)?
            }
        };
        Ok((response, None))
    }

    /// Answers reads of a replica that a majority has confirmed, as many as there is time for.
    pub(super) fn answer_reads(
        &mut self,
        replica: &mut Replica,
        state: &dyn State,
        effects: &mut Effects,
    ) -> Result<(), StateError> {
        for read in replica.finish_round() {
            if let Waiter::Dispatch { shard, term } = read.waiting.waiter {
                self.messages
                    .leadership_confirmed(shard, term, replica.may_confirm_tickets(), self.clock.now);
            } else {
                replica.put_confirmed(read);
            }
        }
        // Those that are left see later rows in a later turn, which is as good: they are asked until they are answered. A copy
        // that does not lead any more sends them away.
        while replica.is_leader()
            && !self.requests.answered.is_full()
            && let Some(read) = replica.next_confirmed()
        {
            let before = effects.len();
            self.answer_read(replica, read, state, effects)?;
            self.requests.answered.count(&effects[before..]);
        }
        if replica.is_leader() && replica.has_confirmed() {
            reached(Mark::AnswersAreCut);
            self.requests.answered.leave(replica.shard.id);
        }
        Ok(())
    }

    fn answer_read(
        &mut self,
        replica: &Replica,
        read: Read,
        state: &dyn State,
        effects: &mut Effects,
    ) -> Result<(), StateError> {
        if matches!(read.request, Request::BackupShard { .. }) {
            self.backups.confirmed.push((replica.shard.id, read));
            return Ok(());
        }
        if read.request.call().kind == Kind::Operator {
            self.requests.confirm(read);
            return Ok(());
        }
        if read.request.is_watch() {
            let (map, requests) = (&self.cluster.map, &mut self.requests);
            return self
                .watchers
                .watch(replica, read, map, state, requests, &mut turn!(self, effects));
        }
        match self.answer_to(replica, &read, state) {
            Ok((response, hint)) => self.reply(read.waiting, response, hint, None, effects),
            Err(error @ (StateError::Checksum { .. } | StateError::Malformed(_))) => {
                // `unreadable` looks for the copy in its place.
                self.requests.unread.push((replica.shard.id, read.waiting, error));
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// A read met something that it can't read. The caller is sent to another copy, where there is one.
    pub(crate) fn unreadable(&mut self, shard: ShardId, waiting: Waiting, error: &StateError, effects: &mut Effects) {
        match error {
            StateError::Malformed(_) => {
                let wire = WireError::new(Code::Corrupt, format!("{error}; nothing was returned"));
                self.reply(waiting, Response::Error(wire), None, None, effects);
            }
            StateError::Io(_) => {
                let wire = WireError::new(Code::Corrupt, error.to_string());
                self.reply(waiting, Response::Error(wire), None, None, effects);
                self.halt(error.to_string(), effects);
            }
            StateError::Checksum { key } => {
                let here = self.shards.replicas.get(&shard);
                let wire = quarantine::unreadable(shard, here, &self.cluster.peers.alive(self.clock.now), error);
                self.reply(waiting, Response::Error(wire), None, None, effects);
                self.row_damaged(shard, key, effects);
            }
        }
    }
}
