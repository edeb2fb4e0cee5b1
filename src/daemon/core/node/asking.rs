//! A request's way through the node, whether a caller, the conductor or an operator asks: what joins the parts that it passes. The
//! parts are in `request/` and `conductor/`.
//!
//! Long: the way of each kind of request is read here from top to bottom.
use super::trying::{may_lead, try_shard};
use super::{Node, PlantedBug};
use crate::budget::Budgeted;
use crate::command::Command;
use crate::conductor::{ASK_TIMEOUT, Ask, Asks, Conductor, Seen, Verdict};
use crate::directory::{Directory, DirectoryCommand, NOT_FOUNDED};
use crate::effect::{Answer, Effect, Effects};
use crate::integrity::{blocked, quarantine};
use crate::marks::{Mark, reached};
use crate::replica::{Read, Replica, Waiter, Waiting, not_leader};
use crate::request::confirmed::{CONFIRMED_PER_TURN, Next};
use crate::request::route::{Route, Router};
use crate::request::{Asked, admit, intake, serve, status};
use crate::shards::{freeze, membership, merge, seal, split, unseal};
use crate::shares::Held;
use crate::slips::{Slip, slips};
use crate::state::{State, StateError};
use crate::time::Time;
use crate::turn::turn;
use crate::waits::Reasons;
use isx_protocol::calls::Kind;
use isx_protocol::error::{Code, WireError};
use isx_protocol::id::{DIRECTORY_SHARD, NodeId, RequestId, ShardId};
use isx_protocol::message::{Principal, Role};
use isx_protocol::operator::Order;
use isx_protocol::request::{Change, NodeStatus, Request, Response, Write};
use isx_protocol::target::Target;
use isx_protocol::trace::TraceParent;
use isx_protocol::trial::Trial;
use isx_protocol::waits::WaitCode;

impl Node {
    // --- the way in --------------------------------------------------------------------------------------------

    /// A request from a caller (`hops` 0) or handed on by a peer.
    pub(crate) fn asked(
        &mut self,
        mut waiting: Waiting,
        principal: Principal,
        mut request: Request,
        hops: u8,
        state: &mut dyn State,
        effects: &mut Effects,
    ) {
        // What the cluster asks of itself is no caller's request.
        if principal.role != Role::Node {
            self.counters.add(request.counter(), 1);
        }
        if let Some(id) = request.id() {
            waiting.id = id;
        }
        if let Request::Write(write) | Request::TracedWrite(write, _) = &mut request
            && let Change::Activity { by, .. } = &mut write.change
            && hops == 0
        {
            principal.name.clone_into(by);
        }
        self.requests
            .asked(waiting.waiter, &principal, &request, &mut turn!(self, effects));
        if let Err(error) = admit::allowed(&principal, &request)
            && !(hops > 1 && slips(Slip::TrustsLaterHops))
        {
            let turn = &mut turn!(self, effects);
            self.requests
                .refused(waiting.waiter, &principal, &request, error.code, turn);
            return self.reply(waiting, Response::Error(error), None, None, effects);
        }
        // A peer that hands a request on has checked it already.
        if hops == 0
            && let Err(error) = admit::check(&mut request, &self.map, &self.config)
        {
            self.counters.add("refused", 1);
            return self.reply(waiting, Response::Error(error), None, None, effects);
        }
        let own = match &request {
            Request::Map => Response::Map(self.map.part(None)),
            Request::MapFrom { from } => Response::Map(self.map.part(Some(from))),
            Request::Status => Response::Status(Box::new(self.status())),
            Request::StatusOf(node) if *node == self.config.node => Response::Status(Box::new(self.status())),
            _ => {
                let asked = Asked {
                    waiting,
                    principal,
                    request,
                    hops,
                };
                return self.asked_again(asked, state, effects);
            }
        };
        self.reply(waiting, own, None, None, effects);
    }

    /// A request that was found fit to be asked; perhaps it has waited since.
    fn asked_again(&mut self, asked: Asked, state: &mut dyn State, effects: &mut Effects) {
        let waiting = asked.waiting;
        let route = match asked.request {
            Request::StatusOf(node) if self.peers.is_connected(node) => Route::There(node),
            Request::StatusOf(node) => {
                Route::Nowhere(WireError::new(Code::NotServing, format!("{node} is not connected")))
            }
            _ => self.router().route(&asked.request),
        };
        let taken = match route {
            Route::Here(_) if asked.request.call().kind == Kind::Operator => self.confirm_directory(asked),
            Route::Here(shard) => match self.must_wait(shard, &asked.request) {
                Some(why) => self.requests.postpone(asked, why, &mut turn!(self, effects)),
                None => match self.requests.hold_here(&asked) {
                    Ok(()) => {
                        let is_traffic = asked.principal.role != Role::Node && asked.request.is_traffic();
                        if let Some(replica) = self.shards.replicas.get_mut(&shard).filter(|_| is_traffic) {
                            replica.count_traffic();
                        }
                        return self.asked_here(shard, waiting, asked.request, state, effects);
                    }
                    Err(error) => Err(error),
                },
            },
            Route::There(node) => {
                let router = self.map.policy.router;
                self.requests.hand_on(node, asked, router, &mut turn!(self, effects))
            }
            Route::Nowhere(error) => {
                self.rouse_for(&asked.request);
                Err(error)
            }
        };
        if let Err(error) = taken {
            self.reply(waiting, Response::Error(error), None, None, effects);
        }
    }

    /// Asks again what waited, if anything has changed since. Returns whether there was any.
    pub(super) fn ask_waiting(&mut self, state: &mut dyn State, effects: &mut Effects) -> bool {
        let waiting = self.requests.take_waiting();
        let is_any = !waiting.is_empty();
        for postponed in waiting {
            if self.requests.answered.is_full() {
                self.requests.wait_for_next_turn(postponed);
                continue;
            }
            let request = &postponed.asked.request;
            let shard = self.router().led_here(request);
            let why = shard.and_then(|shard| self.must_wait(shard, request));
            match why {
                None => {
                    self.requests.let_go(postponed.asked.waiting.waiter);
                    let before = effects.len();
                    self.asked_again(postponed.asked, state, effects);
                    self.requests.answered.count(&effects[before..]);
                }
                Some(why) if postponed.is_late(self.clock.now) => {
                    reached(Mark::MergeOutlastsWait);
                    self.reply(postponed.asked.waiting, Response::Error(why), None, None, effects);
                }
                Some(_) => self.requests.wait_on(postponed),
            }
        }
        is_any
    }

    /// What this node looks at to find a shard and its leader.
    pub(crate) fn router(&self) -> Router<'_> {
        Router {
            me: self.config.node,
            now: self.clock.now,
            map: &self.map,
            shards: &self.shards,
            peers: &self.peers,
        }
    }

    /// Why a request to a shard that this node leads has to wait a moment.
    fn must_wait(&self, shard: ShardId, request: &Request) -> Option<WireError> {
        let replica = self.shards.replicas.get(&shard)?;
        match request {
            Request::MergeShards { left_epoch, right, .. } => {
                let (shards, peers, config) = (&self.shards, &self.peers, &self.config);
                let checked = merge::check_proposal(&replica.shard, *left_epoch, right, shards, peers, config);
                checked.err().filter(|error| error.code == Code::NotFrozenYet)
            }
            // A watch has nothing to wait for while nothing is written.
            Request::Changes { .. } => None,
            _ => match request.call().kind {
                Kind::Read | Kind::Write => replica.shard.sealed.is_some().then(|| seal::refusal(&replica.shard)),
                Kind::Shard | Kind::Operator | Kind::Local => None,
            },
        }
    }

    // --- at the shard's leader ---------------------------------------------------------------------------------

    fn asked_here(
        &mut self,
        shard: ShardId,
        waiting: Waiting,
        request: Request,
        state: &mut dyn State,
        effects: &mut Effects,
    ) {
        if let Some(replica) = self.shards.replicas.get_mut(&shard) {
            let refusal = intake::has_too_many(replica, &self.config, &self.map);
            if let Some(error) = refusal.or_else(|| quarantine::refusal(replica)) {
                return self.reply(waiting, Response::Error(error), None, None, effects);
            }
            intake::note_sample(replica, &request);
        }
        match request {
            Request::Write(write) => self.write_here(shard, waiting, write, None, state, effects),
            Request::TracedWrite(write, parent) => self.write_here(shard, waiting, write, Some(parent), state, effects),
            request if request.call().kind == Kind::Read => self.read_here(shard, waiting, request, state, effects),
            Request::VerifyShard { .. } => self.integrity.verify(shard, waiting, &self.shards, self.clock.now),
            Request::TransferLeader { to, .. } => self.transfer_here(shard, to, waiting, effects),
            Request::TryShard { trial, .. } => {
                if let Some(response) = try_shard(self, shard, trial) {
                    self.reply(waiting, response, None, None, effects);
                }
            }
            Request::ChangeReplicas { epoch, changes, id, .. } => {
                let seen = membership::Seen {
                    map: &self.map,
                    peers: &self.peers,
                    disks: &self.disks,
                    integrity: &self.integrity,
                    config: &self.config,
                    now: self.clock.now,
                };
                match self.shards.may_change(shard, epoch, &changes, &seen) {
                    Ok(()) => self
                        .shards
                        .propose(shard, Command::ChangeReplicas { epoch, changes, id }, waiting),
                    Err(response) => self.reply(waiting, response, None, None, effects),
                }
            }
            Request::HoldShard { for_ms: 0, .. } if self.shards.is_sealed(shard) => {
                if let Err(refusal) = self.shards.thaw_asked(shard, waiting, self.clock.now) {
                    self.reply(waiting, Response::Error(refusal), None, None, effects);
                }
            }
            request => {
                let Some(replica) = self.shards.replicas.get(&shard) else {
                    return;
                };
                match self.command_for(replica, request) {
                    Ok(command) => self.shards.propose(shard, command, waiting),
                    Err(response) => self.reply(waiting, response, None, None, effects),
                }
            }
        }
    }

    /// What the shard's log has to say for a request. `Err` is the answer where nothing is to be proposed.
    pub(super) fn command_for(&self, replica: &Replica, request: Request) -> Result<Command, Response> {
        let shard = &replica.shard;
        let is_done = || Response::Shard(Box::new(shard.clone()));
        let (checked, command) = match request {
            Request::Samples { .. } => return Err(Response::Samples(replica.sampled_keys())),
            Request::SplitShard {
                epoch, at, child, id, ..
            } => {
                if let Some(done) = split::done(shard, &at, child, &self.map) {
                    return Err(done);
                }
                let checked = split::check(shard, epoch, &at, child).map(drop);
                (checked, Command::Split { epoch, at, child, id })
            }
            Request::HoldShard { for_ms, id, .. } => (
                freeze::check_proposal(shard, for_ms, &self.map),
                Command::Freeze { for_ms, id },
            ),
            Request::FreezeShard { into, left_epoch, .. } if seal::is_sealed_for(shard, into, left_epoch) => {
                return Err(is_done());
            }
            Request::FreezeShard {
                epoch,
                into,
                left_epoch,
                id,
                ..
            } => {
                let command = Command::Seal {
                    epoch,
                    into,
                    left_epoch,
                    id,
                };
                let (map, me) = (&self.map, self.config.node);
                let checked = seal::check_proposal(shard, epoch, into, left_epoch, map, me);
                (checked, command)
            }
            Request::MergeShards { right, .. } if merge::is_merged(shard, &right) => return Err(is_done()),
            Request::MergeShards {
                left_epoch, right, id, ..
            } => {
                let (shards, peers, config) = (&self.shards, &self.peers, &self.config);
                let checked = merge::check_proposal(shard, left_epoch, &right, shards, peers, config);
                (checked, Command::Merge { left_epoch, right, id })
            }
            Request::ThawShard { proof, id, .. } => (unseal::check(shard, &proof), Command::Unseal { proof, id }),
            Request::BumpEpoch { epoch, .. } if shard.epoch > epoch => return Err(is_done()),
            Request::BumpEpoch { epoch, id, .. } => (seal::check_ahead(shard, epoch), Command::BumpEpoch { epoch, id }),
            Request::AllocateIds { count, .. } => (Ok(()), Command::Directory(DirectoryCommand::AllocateIds { count })),
            Request::NoteAudit { entries, .. } => (Ok(()), Command::Directory(DirectoryCommand::Audit(entries))),
            Request::RegisterNode { node, token, .. } => {
                let directory = self.directory.as_ref();
                let refusal = directory.and_then(|known| known.refuses_join(&node, token, self.clock.wall_ms));
                let command = Command::Directory(DirectoryCommand::Join { node, token });
                (refusal.map_or(Ok(()), Err), command)
            }
            _ => {
                let error = WireError::new(Code::BadRequest, "not a request to a shard");
                return Err(Response::Error(error));
            }
        };
        checked.map(|()| command).map_err(Response::Error)
    }

    fn transfer_here(&mut self, shard: ShardId, to: NodeId, waiting: Waiting, effects: &mut Effects) {
        let Some(replica) = self.shards.replicas.get_mut(&shard) else {
            return;
        };
        let response = match may_lead(&replica.shard, to) {
            Ok(target) => {
                if to != self.config.node {
                    replica.transfer_asked(target, self.clock.now, self.config.planted.bug());
                }
                self.touch(shard);
                Response::Asked
            }
            Err(error) => Response::Error(error),
        };
        self.reply(waiting, response, None, None, effects);
    }

    // --- writes ------------------------------------------------------------------------------------------------

    fn write_here(
        &mut self,
        shard: ShardId,
        waiting: Waiting,
        write: Write,
        trace: Option<TraceParent>,
        state: &mut dyn State,
        effects: &mut Effects,
    ) {
        let replica = self.shards.replicas.get(&shard);
        if replica.is_some_and(|replica| self.takes_no(&write, replica).is_some()) {
            // It may be the repeat of a write that was done: as a read it finds out.
            return self.read_here(shard, waiting, Request::Write(write), state, effects);
        }
        let Some(replica) = self.shards.replicas.get_mut(&shard) else {
            return;
        };
        let made = intake::made_by(&write, replica.order(), state);
        if self.checkpoint.is_full(self.config.memory) || !replica.may_make(made) {
            reached(Mark::LeaderIsBusy);
            let text = format!("{shard} has as much to write as it may keep in memory; nothing was done");
            let mut error = WireError::new(Code::Busy, text);
            error.retry_after_ms = 100;
            return self.reply(waiting, Response::Error(error), None, None, effects);
        }
        let command = match trace {
            Some(parent) => Command::TracedWrite(write, parent),
            None => Command::Write(write),
        };
        replica.propose_making(made, command, waiting);
        self.touch(shard);
    }

    /// Why this leader takes no such write at the moment, whatever the entity says.
    fn takes_no(&self, write: &Write, replica: &Replica) -> Option<WireError> {
        let (messages, disks, peers) = (&self.messages, &self.disks, &self.peers);
        intake::takes_no(write, replica, messages, disks, peers, self.clock.now)
    }

    // --- reads -------------------------------------------------------------------------------------------------

    fn read_here(
        &mut self,
        shard: ShardId,
        waiting: Waiting,
        request: Request,
        state: &mut dyn State,
        effects: &mut Effects,
    ) {
        let now = self.clock.now;
        // An answer that goes through another node can't be taken back when it leaves late: those reads ask a majority.
        let lease_allowed = matches!(waiting.waiter, Waiter::Client { .. });
        let Some(replica) = self.shards.replicas.get_mut(&shard) else {
            return;
        };
        let unchecked = match self.config.planted.bug() {
            PlantedBug::ReadsWithoutQuorum => true,
            PlantedBug::ReadsAsleep => replica.is_asleep() && replica.is_leader(),
            _ => false,
        };
        let read = Read {
            waiting,
            request,
            by: String::new(),
        };
        let immediate = if unchecked {
            Some((read, Time(u64::MAX)))
        } else {
            replica.read(now, lease_allowed, read)
        };
        let Some((read, valid_until)) = immediate else {
            return self.touch(shard);
        };
        if matches!(read.request, Request::Changes { .. }) {
            let Some(replica) = self.shards.replicas.remove(&shard) else {
                return;
            };
            let (map, requests) = (&self.map, &mut self.requests);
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
            && let Some(strange) = self
                .router()
                .strange(replica, &position, matches!(request, Request::Get { .. }))
        {
            return Ok(strange);
        }
        let rows = &Budgeted::new(state);
        let response = match request {
            // One that this leader does not take, asked as a read: what is remembered of it comes first.
            Request::Write(write) => {
                let refusal = self.takes_no(write, replica).unwrap_or_else(|| {
                    let mut error = WireError::new(Code::Busy, "the leader has just begun to take writes again");
                    error.retry_after_ms = 1;
                    error
                });
                serve::known_or(refusal, write, replica, self.clock, self.config.planted.bug(), rows)?
            }
            Request::TryWrite(write) if let Some(refusal) = self.takes_no(write, replica) => {
                serve::known_or(refusal, write, replica, self.clock, self.config.planted.bug(), rows)?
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
        let all = self.config.planted == PlantedBug::ReadsWaitForDisk;
        for read in replica.take_reads(all) {
            if let Waiter::Dispatch { shard, term } = read.waiting.waiter {
                self.messages.leadership_confirmed(shard, term, true, self.clock.now);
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
        if read.request.call().kind == Kind::Operator {
            self.requests.confirm(read);
            return Ok(());
        }
        if matches!(read.request, Request::Changes { .. }) {
            let (map, requests) = (&self.map, &mut self.requests);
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
    pub(super) fn unreadable(&mut self, shard: ShardId, waiting: Waiting, error: &StateError, effects: &mut Effects) {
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
                let wire = quarantine::unreadable(shard, here, &self.peers.alive(self.clock.now), error);
                self.reply(waiting, Response::Error(wire), None, None, effects);
                self.row_damaged(shard, key, effects);
            }
        }
    }

    // --- how the node is ---------------------------------------------------------------------------------------

    /// Everything that waits on this node, with its reason. It looks at each replica once.
    pub fn reasons(&self) -> Reasons {
        let now = self.clock.now;
        let mut reasons = Reasons::new(now, self.config.node, self.peers.alive(now));
        self.peers
            .list_waits(&self.map, &self.config, self.life.started(), &mut reasons);
        self.disks.list_waits(&mut reasons);
        if self.checkpoint.is_full(self.config.memory) {
            reasons.add_own(WaitCode::Checkpoint);
        }
        for replica in self.shards.replicas.values() {
            replica.list_waits(self.clock.wall_ms, &mut reasons);
        }
        self.shards.list_seals(&mut reasons);
        self.requests.list_waits(&self.router(), &mut reasons);
        self.watchers.list_waits(&mut reasons);
        self.integrity.list_waits(&mut reasons);
        self.messages.list_waits(&self.map, &mut reasons);
        if let Some(directory) = &self.directory {
            // Also for the moment between the loss of the lead and the next round.
            self.conductor.list_waits(directory, &mut reasons);
        }
        reasons
    }

    fn status(&self) -> NodeStatus {
        let mut ailments = blocked::findings(&self.shards);
        ailments.extend(quarantine::findings(&self.shards));
        ailments.extend(self.shards.overdue_births());
        ailments.extend(self.integrity.differences());
        ailments.extend(self.shards.seal_findings(self.clock.now));
        ailments.extend(self.integrity.incomplete_finding());
        ailments.extend(self.recovery_findings());
        let overview = status::Overview {
            clock: self.clock,
            started: self.life.started(),
            config: &self.config,
            map: &self.map,
            shards: &self.shards,
            peers: &self.peers,
            disks: &self.disks,
            messages: &self.messages,
            counters: &self.counters,
        };
        let mut status = overview.status(ailments);
        for replica in &mut status.replicas {
            if let Some(state) = self.recovery.state_of(replica.shard.id) {
                state.clone_into(&mut replica.state);
            }
        }
        status
    }

    // --- the conductor and operators ---------------------------------------------------------------------------

    /// Operations that are not over, and what shards are going through for them, with what is in the way. Empty where this
    /// node does not lead the directory.
    pub fn undertakings(&self) -> Vec<String> {
        let directory = self.directory.as_ref().filter(|_| self.shards.lead_directory());
        directory.map_or_else(Vec::new, |directory| self.conductor.undertakings(directory))
    }

    /// Now and then, where this node leads the directory: a round of the conductor.
    pub(super) fn conduct(&mut self, state: &mut dyn State, effects: &mut Effects) {
        let now = self.clock.now;
        if !self.config.conducts || !self.shards.lead_directory() {
            for waiting in self.conductor.resign() {
                self.reply(waiting, Response::Error(not_leader()), None, None, effects);
            }
            return;
        }
        // An earlier leader may have cancelled what the ledger here still shows.
        let is_behind = self
            .shards
            .replicas
            .get(&DIRECTORY_SHARD)
            .is_some_and(Replica::is_behind_its_term);
        if is_behind || !self.conductor.begins_round(now) {
            return;
        }
        let Some(directory) = self.directory.as_ref().filter(|known| !known.map.nodes.is_empty()) else {
            return;
        };
        if let Some(is_whole) = self.conductor.wants_own_load(now) {
            let me = self.config.node;
            let own = self.shards.own_load(is_whole, &self.peers, &self.disks, now);
            let mut up = self.peers.alive(now);
            up.insert(me);
            self.conductor.load_reported(me, own);
            self.conductor.smooth_loads(&up);
        }
        self.conductor.take_answers(now, &mut self.map, directory);
        self.let_conduct(Conductor::round, state, effects);
    }

    /// Goes on with merges that stand still, without waiting for the next round. Says whether anything was done.
    pub(super) fn hurry_merges(&mut self, state: &mut dyn State, effects: &mut Effects) -> bool {
        if !self.conductor.heard_of_standstill() || !self.config.conducts || !self.shards.lead_directory() {
            return false;
        }
        let Some(directory) = &self.directory else { return false };
        self.conductor.take_answers(self.clock.now, &mut self.map, directory);
        self.let_conduct(Conductor::hurry_merges, state, effects)
    }

    /// Does what the conductor wants, having seen how it is. Says whether that was anything.
    fn let_conduct(
        &mut self,
        work: fn(&mut Conductor, &Seen<'_>, &mut Asks),
        state: &mut dyn State,
        effects: &mut Effects,
    ) -> bool {
        let mut asks = Asks::default();
        if let Some(directory) = &self.directory {
            let (map, shards) = (&self.map, &self.shards);
            let see = Seen::new(
                self.clock,
                &self.config,
                map,
                directory,
                shards,
                &self.peers,
                &self.disks,
            );
            work(&mut self.conductor, &see, &mut asks);
        }
        let has_asked = !asks.0.is_empty();
        for ask in asks.0 {
            self.do_for_conductor(ask, state, effects);
        }
        has_asked
    }

    fn do_for_conductor(&mut self, ask: Ask, state: &mut dyn State, effects: &mut Effects) {
        let own = |waiter| Waiting {
            waiter,
            deadline: self.clock.now + ASK_TIMEOUT,
            id: RequestId(0),
        };
        match ask {
            Ask::Request { waiter, request } => {
                self.asked(own(waiter), Principal::isx(), request, 0, state, effects);
            }
            Ask::Propose(command) => {
                self.shards
                    .propose(DIRECTORY_SHARD, Command::Directory(command), own(Waiter::Own))
            }
            Ask::ProposeOnce { topic, command } => {
                let (shards, now) = (&mut self.shards, self.clock.now);
                self.registry.propose(topic, command, shards, now);
            }
            Ask::ProposeFor { waiting, command } => {
                self.shards
                    .propose(DIRECTORY_SHARD, Command::Directory(command), waiting)
            }
            Ask::Answer { waiting, response } => self.reply(waiting, response, None, None, effects),
            Ask::Tell(event) => effects.push(Effect::Event(event)),
        }
    }

    /// Has a majority confirm that this node leads the directory: see [`crate::request::confirmed`].
    fn confirm_directory(&mut self, asked: Asked) -> Result<(), WireError> {
        let replica = self.shards.replicas.get_mut(&DIRECTORY_SHARD).ok_or_else(not_leader)?;
        quarantine::refusal(replica).map_or(Ok(()), Err)?;
        self.requests
            .hold(asked.waiting.waiter, &asked.principal, Held::Waits)?;
        let read = Read {
            waiting: asked.waiting,
            request: asked.request,
            by: asked.principal.name,
        };
        if slips(Slip::OperatorsAskUnconfirmed) {
            self.requests.confirm(read);
            return Ok(());
        }
        replica.read(self.clock.now, false, read);
        self.touch(DIRECTORY_SHARD);
        Ok(())
    }

    /// Judges a few confirmed requests of operators.
    pub(super) fn ask_confirmed(&mut self, state: &mut dyn State, effects: &mut Effects) {
        for _ in 0..CONFIRMED_PER_TURN {
            match self
                .requests
                .next_confirmed(self.shards.replicas.get(&DIRECTORY_SHARD), self.clock.now)
            {
                None => return,
                Some(Next::Dismiss(waiting)) => {
                    reached(Mark::OperatorDismissed);
                    let error = WireError::new(
                        Code::Busy,
                        "the directory's leader did not get to the request; nothing was done",
                    );
                    self.reply(waiting, Response::Error(error), None, None, effects);
                }
                Some(Next::Judge(read)) => {
                    self.operator_asked(read.waiting, &read.by, read.request, state, effects);
                    self.settle_replicas(state, effects);
                }
            }
        }
        self.requests.answered.leave_waiting();
    }

    /// A request about operations, nodes or settings, at the directory's leader.
    fn operator_asked(
        &mut self,
        waiting: Waiting,
        by: &str,
        request: Request,
        state: &dyn State,
        effects: &mut Effects,
    ) {
        match self.judge_operator(waiting, by, request) {
            Ok(None) => {}
            Ok(Some(Verdict::Try(command))) => match Directory::try_out(&command, self.clock.wall_ms, state) {
                Ok(response) => self.reply(waiting, response, None, None, effects),
                Err(error) => self.unreadable(DIRECTORY_SHARD, waiting, &error, effects),
            },
            Ok(Some(Verdict::Propose(command))) => {
                if let Some(directory) = self.shards.replicas.get(&DIRECTORY_SHARD) {
                    self.requests.ordered(directory);
                }
                self.shards
                    .propose(DIRECTORY_SHARD, Command::Directory(command), waiting);
            }
            Ok(Some(Verdict::Answer(response))) => self.reply(waiting, response, None, None, effects),
            Err(error) => self.reply(waiting, Response::Error(error), None, None, effects),
        }
    }

    /// Returns the outcome, or nothing if it depends on the answer to another request.
    fn judge_operator(&mut self, waiting: Waiting, by: &str, request: Request) -> Result<Option<Verdict>, WireError> {
        let (map, shards, peers) = (&self.map, &self.shards, &self.peers);
        // What is planned before the founders and first shards are written down is outdated a moment later.
        let Some(directory) = self.directory.as_ref().filter(|known| !known.map.nodes.is_empty()) else {
            let mut error = WireError::new(Code::NotServing, NOT_FOUNDED);
            error.retry_after_ms = map.policy.router.retry_ms as u32;
            return Err(error);
        };
        if let Request::Order { order, .. } | Request::TryChange(Trial::Order(order)) = &request
            && let Order::SkipEntry(entry) = order
            && !map.policy.skips.contains(entry)
        {
            blocked::check_skip(*entry, map, shards, peers, self.config.node, self.clock.now)?;
        }
        let see = Seen::new(self.clock, &self.config, map, directory, shards, peers, &self.disks);
        self.conductor.operator_asked(&see, waiting, by, request)
    }
}
