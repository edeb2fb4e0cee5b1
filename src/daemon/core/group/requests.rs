//! Routes a request, and proposes it if this node leads its shard.

use super::trying::{may_lead, try_shard};
use super::{ShardGroup, backup_batches};
use crate::effect::Effects;
use crate::group::integrity::quarantine;
use crate::group::request::route::{Route, Router};
use crate::group::request::{Asked, admit, intake};
use crate::group::shards::{closing, freeze, membership, merge, seal};
use crate::replica::Replica;
use crate::replica::budget::{self, Caller, Cost};
use crate::replica::{Read, not_leader};
use crate::shares::Held;
use crate::turn::turn;
use crate::waiting::Waiting;
use isx_protocol::activity::ActivityAction;
use isx_protocol::backup::NodeStep;
use isx_protocol::calls::Kind;
use isx_protocol::error::{Code, WireError};
use isx_protocol::id::DIRECTORY_SHARD;
use isx_protocol::id::{NodeId, ShardId};
use isx_protocol::inbox::{self, InboxResponse, InboxWrite};
use isx_protocol::job::Edit;
use isx_protocol::job::{Batch, JobRequest, Work};
use isx_protocol::key::Position;
use isx_protocol::message::{Principal, Role};
use isx_protocol::request::{Change, Request, Response, Write};
use isx_protocol::trace::TraceParent;
use isx_state::command::{Command, WriteCommand};
use isx_state::directory::DirectoryCommand;
use isx_state::marks::{Mark, reached};
use isx_state::rows::State;
use isx_state::shape::{split, unseal};

impl ShardGroup {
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
        if let Request::Write { write, .. } = &mut request
            && hops == 0
            && principal.role >= Role::Writer
        {
            admit::standardize_schedules(&mut write.change);
        }
        if let Request::Write {
            write, dry_run: false, ..
        } = &mut request
            && hops == 0
        {
            self.prepare_write(write, &principal);
        }
        if let Request::Job(job) = &mut request
            && hops == 0
        {
            prepare_job(job, &principal);
        }
        self.requests
            .asked(waiting.waiter, &principal, &request, &mut turn!(self, effects));
        if let Err(error) = self.authorize(&principal, &request) {
            let turn = &mut turn!(self, effects);
            self.requests
                .refused(waiting.waiter, &principal, &request, error.code, turn);
            return self.reply(waiting, Response::Error(error), None, None, effects);
        }
        // A peer that hands a request on has checked it already.
        if hops == 0
            && let Err(error) = admit::check(&mut request, &self.cluster.map, &self.config)
                .and_then(|()| admit::check_schedules(&request, self.clock.wall_ms))
        {
            self.counters.add("refused", 1);
            let error = match error.code {
                Code::NoService if !self.knows_services() => self.too_early("which services exist"),
                _ => error,
            };
            return self.reply(waiting, Response::Error(error), None, None, effects);
        }
        if hops == 0
            && principal.role != Role::Node
            && request.is_traffic()
            && let Err(error) = self.cluster.quotas.admit(&principal.name, self.clock.now)
        {
            self.counters.add("refused_over_rate", 1);
            return self.reply(waiting, Response::Error(error), None, None, effects);
        }
        let own = match &request {
            Request::Map => Response::Map(self.first_part()),
            Request::MapFrom { from } if let Some(part) = self.part_from(from) => Response::Map(part),
            Request::Routes(positions) => {
                // The client asks because its requests are slow, and it will ask again.
                positions.iter().for_each(|position| self.look_up(position));
                Response::Routes(Box::new(self.router().routes(positions)))
            }
            Request::Status => Response::Status(Box::new(self.status())),
            Request::Trust(_) => Response::Error(WireError::new(Code::BadRequest, "this node has no certificates")),
            // The driver keeps the views, and has answered the steps about them.
            Request::BackupNode { cut, step } => {
                self.end_holds((*step == NodeStep::Release).then_some(*cut));
                Response::Asked
            }
            Request::Salvage(step) if step.node == self.config.node => {
                self.salvage(step, state, effects).unwrap_or_else(Response::Error)
            }
            Request::StatusOf(node) if *node == self.config.node => Response::Status(Box::new(self.status())),
            Request::HandlerStats(node) if *node == self.config.node => {
                InboxResponse::Stats(self.handler_stats()).into()
            }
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

    /// Names the operator in a write, and turns a worker's invalid result into a failed attempt.
    fn prepare_write(&mut self, write: &mut Write, principal: &Principal) {
        let change = match &mut write.change {
            Change::Activity { by, .. } => return principal.name.clone_into(by),
            Change::Inbox(change) => &mut **change,
            _ => return,
        };
        match change {
            InboxWrite::Skip { by, .. } | InboxWrite::Clear { by } => principal.name.clone_into(by),
            InboxWrite::Results { results, .. } | InboxWrite::EarlyResults { results, .. } => {
                inbox::screen(results, &mut |commit| {
                    self.check_result(principal, &write.service, commit)
                })
            }
            InboxWrite::Turn(turn) | InboxWrite::ReportingTurn(turn, _) => {
                turn.screen(&mut |commit| self.check_result(principal, &write.service, commit))
            }
            InboxWrite::Call { .. }
            | InboxWrite::CallWithDeadline { .. }
            | InboxWrite::Cancel { .. }
            | InboxWrite::ToRun { .. }
            | InboxWrite::Retry(_) => {}
        }
    }

    /// Checks what a worker's commit needs of the cluster.
    fn check_result(
        &mut self,
        principal: &Principal,
        service: &str,
        commit: &isx_protocol::commit::Commit,
    ) -> Result<(), WireError> {
        // Otherwise an unknown receiver is no fault of the handler, and the whole request is refused.
        if self.knows_services() {
            admit::check_receivers(commit, &self.cluster.map, &self.config)?;
        }
        admit::check_timers(commit, self.clock.wall_ms)?;
        self.cluster
            .access
            .check_result(principal, service, commit, &self.cluster.map)
    }

    /// Checks the caller's role and the access list.
    pub(crate) fn authorize(&mut self, principal: &Principal, request: &Request) -> Result<(), WireError> {
        admit::allowed(principal, request)?;
        self.backups.admit(principal.role, request, self.clock.now)?;
        self.cluster.access.check(principal, request, &self.cluster.map)
    }

    /// A request that was found fit to be asked; perhaps it has waited since.
    fn asked_again(&mut self, asked: Asked, state: &mut dyn State, effects: &mut Effects) {
        let waiting = asked.waiting;
        let route = match asked.request {
            Request::Pull { .. } => return self.pulled(asked, state, effects),
            _ if let Some(node) = asked.request.addressee() => {
                match self.cluster.peers.is_reachable(node, &self.cluster.map) {
                    true => Route::There(node),
                    false => Route::Nowhere(WireError::new(Code::NotServing, format!("{node} is not connected"))),
                }
            }
            Request::MapFrom { .. } => self.route_to_directory_node(),
            _ => self.route(&asked.request, asked.hops),
        };
        let taken = match route {
            Route::Here(_) if backup_batches::is_batch(&asked.request) => {
                self.begin_backup_batch(asked, state, effects)
            }
            Route::Here(_) if asked.request.call().kind == Kind::Operator => self.confirm_directory(asked),
            Route::Here(shard) => match self.must_wait(shard, &asked.request) {
                Some(why) => self.requests.postpone(asked, why, &mut turn!(self, effects)),
                None => match self.requests.hold_here(&asked) {
                    Ok(()) => {
                        let is_traffic = asked.principal.role != Role::Node && asked.request.is_traffic();
                        if let Some(replica) = self.shards.replicas.get_mut(&shard).filter(|_| is_traffic) {
                            replica.count_traffic();
                        }
                        return self.asked_here(shard, waiting, (asked.request, asked.principal), state, effects);
                    }
                    Err(error) => Err(error),
                },
            },
            Route::There(node) => {
                let router = self.cluster.map.policy.router;
                let hop = self.router().next_hop(&asked.request, asked.hops, node);
                self.requests.hand_on(hop, asked, router, &mut turn!(self, effects))
            }
            Route::Nowhere(error) => {
                self.rouse_for(&asked.request);
                let election = self.router().awaited_election(&asked.request);
                match election.or_else(|| self.awaited_lookup(&asked.request)) {
                    Some(why) => self.requests.postpone(asked, why, &mut turn!(self, effects)),
                    None => Err(error),
                }
            }
        };
        if let Err(error) = taken {
            self.reply(waiting, Response::Error(error), None, None, effects);
        }
    }

    /// Has a majority confirm that this node leads the directory: see [`crate::group::request::confirmed`].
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
        replica.read(self.clock.now, false, read);
        self.touch(DIRECTORY_SHARD);
        Ok(())
    }

    /// Asks again what waited, if anything has changed since. Returns whether there was any.
    pub(crate) fn ask_waiting(&mut self, state: &mut dyn State, effects: &mut Effects) -> bool {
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
            let is_merge = why.is_some();
            let why = why.or_else(|| self.router().awaited_election(request));
            match why.or_else(|| self.awaited_lookup(request)) {
                None => {
                    self.requests.let_go(postponed.asked.waiting.waiter);
                    let before = effects.len();
                    self.asked_again(postponed.asked, state, effects);
                    self.requests.answered.count(&effects[before..]);
                }
                Some(why) if postponed.is_late(self.clock.now) => {
                    if is_merge {
                        reached(Mark::MergeOutlastsWait);
                    }
                    self.reply(postponed.asked.waiting, Response::Error(why), None, None, effects);
                }
                Some(_) => self.requests.wait_on(postponed),
            }
        }
        is_any
    }

    /// What this node looks at to find a shard and its leader.
    pub(super) fn router(&self) -> Router<'_> {
        Router {
            me: self.config.node,
            map: &self.cluster.map,
            shards: &self.shards,
            peers: &self.cluster.peers,
        }
    }

    /// Why a request to a shard that this node leads has to wait a moment.
    fn must_wait(&self, shard: ShardId, request: &Request) -> Option<WireError> {
        let replica = self.shards.replicas.get(&shard)?;
        match request {
            Request::MergeShards { left_epoch, right, .. } => {
                let (shards, peers, config) = (&self.shards, &self.cluster.peers, &self.config);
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
        (request, principal): (Request, Principal),
        state: &mut dyn State,
        effects: &mut Effects,
    ) {
        if let Some(replica) = self.shards.replicas.get_mut(&shard) {
            // The conductor lists a standby's keys to find where to split.
            let finds_split =
                principal.role == Role::Node && replica.is_standby() && matches!(request, Request::List { .. });
            let mut restoring = freeze::closed(&replica.shard).filter(|_| {
                request.call().kind != Kind::Shard && !finds_split || matches!(request, Request::JobBatch(_))
            });
            if let Some(error) = restoring.as_mut().filter(|_| replica.is_standby()) {
                error.text = "this cluster is a standby, and serves nothing until it is promoted".to_owned();
            }
            let refusal = restoring.or_else(|| intake::has_too_many(replica, &self.config, &self.cluster.map));
            if let Some(error) = refusal.or_else(|| quarantine::refusal(replica)) {
                return self.reply(waiting, Response::Error(error), None, None, effects);
            }
            intake::note_sample(replica, &request);
        }
        // A watch of an idle shard must not keep heartbeats going.
        let reads_journal = matches!(&request, Request::BackupShard { step, .. } if step.journal_read().is_some());
        if !request.is_watch() && !reads_journal {
            self.shards.note_request(shard, &mut turn!(self, effects));
        }
        let is_relinking = |replica: &Replica| replica.extension.is_relinking;
        if let Request::Write {
            write, dry_run: false, ..
        } = &request
            && (matches!(write.change, Change::Inbox(_)) || self.shards.replicas.get(&shard).is_some_and(is_relinking))
        {
            // What has just arrived must precede the write: the schema of a call's handler, or the end of a rebuild.
            self.schemas.tend(
                &self.cluster.map,
                self.config.conducts,
                &mut self.shards,
                self.clock.now,
            );
        }
        if self.query_inbox(shard, waiting, &request, state, effects) {
            return;
        }
        match request {
            Request::Write {
                write,
                trace,
                has_chosen_id,
                dry_run: false,
            } => self.write_here(shard, waiting, (write, trace, principal), has_chosen_id, state, effects),
            Request::EraseHistory {
                service,
                key,
                resume,
                id,
            } => match self.erasure_step(shard, (Position::new(&service, &key), &resume), (id, principal.name)) {
                Ok(command) => self.shards.propose(shard, Command::History(command), waiting),
                Err(error) => self.reply(waiting, Response::Error(error), None, None, effects),
            },
            Request::JobBatch(batch) if !batch.is_dry_run => self.batch_here(shard, waiting, batch, effects),
            request if request.call().kind == Kind::Read => self.read_here(shard, waiting, request, state, effects),
            Request::BackupShard { .. } => {
                if let Some(result) = self.backup_step(shard, waiting, request, effects).transpose() {
                    self.reply(waiting, result.unwrap_or_else(Response::Error), None, None, effects);
                }
            }
            Request::VerifyShard { .. } => self.integrity.verify(shard, waiting, &self.shards, self.clock.now),
            Request::TransferLeader { to, dry_run, .. } => self.transfer_here(shard, (to, dry_run), waiting, effects),
            Request::TryClose { .. } | Request::HoldShard { dry_run: true, .. } => {
                if let Some(response) = try_shard(self, shard, request, state) {
                    self.reply(waiting, response, None, None, effects);
                }
            }
            Request::ChangeReplicas { epoch, changes, id, .. } => {
                let seen = membership::Seen {
                    map: &self.cluster.map,
                    peers: &self.cluster.peers,
                    disks: &self.cluster.disks,
                    is_sound: &|shard| self.integrity.is_sound(shard),
                    voters_agree: &|shard| self.integrity.voters_agree(shard),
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
                let prepare = |command| {
                    closing::prepare(replica, command, self.is_drained(shard), state).map_err(Response::Error)
                };
                match self.command_for(replica, request).and_then(prepare) {
                    Ok(command) => self.shards.propose(shard, command, waiting),
                    Err(response) => self.reply(waiting, response, None, None, effects),
                }
            }
        }
    }

    /// Whether the shard has no outgoing session, timer or inbox. `None` until its leader has read them all.
    pub(super) fn is_drained(&self, shard: ShardId) -> Option<bool> {
        Some(self.messages.is_drained(shard)? & self.handlers.index.is_empty(shard)?)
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
                if let Some(done) = split::done(shard, &at, child, &self.cluster.map) {
                    return Err(done);
                }
                let checked = split::check_state(replica, epoch, &at, child)
                    .and_then(|_| split::check_id(shard, child, &self.cluster.map));
                (checked, Command::Split { epoch, at, child, id })
            }
            Request::HoldShard { for_ms, id, .. } => (
                freeze::check_proposal(shard, for_ms, &self.cluster.map),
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
                let (map, me) = (&self.cluster.map, self.config.node);
                let checked = seal::check_proposal(shard, epoch, into, left_epoch, map, me);
                (checked, command)
            }
            Request::MergeShards { right, .. } if merge::is_merged(shard, &right) => return Err(is_done()),
            Request::MergeShards {
                left_epoch, right, id, ..
            } => {
                let (shards, peers, config) = (&self.shards, &self.cluster.peers, &self.config);
                let checked = merge::check_proposal(shard, left_epoch, &right, shards, peers, config);
                (checked, Command::Merge { left_epoch, right, id })
            }
            Request::ThawShard { proof, id, .. } => (unseal::check(shard, &proof), Command::Unseal { proof, id }),
            Request::BumpEpoch { epoch, .. } if shard.epoch > epoch => return Err(is_done()),
            Request::BumpEpoch { epoch, id, .. } => (seal::check_ahead(shard, epoch), Command::BumpEpoch { epoch, id }),
            Request::AllocateIds { count, .. } => (Ok(()), Command::Directory(DirectoryCommand::AllocateIds { count })),
            Request::NoteAudit { entries, .. } => (Ok(()), Command::Directory(DirectoryCommand::Audit(entries))),
            Request::RegisterNode { node, token, .. } => {
                let directory = self.cluster.directory.as_ref();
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

    fn transfer_here(
        &mut self,
        shard: ShardId,
        (to, dry_run): (NodeId, bool),
        waiting: Waiting,
        effects: &mut Effects,
    ) {
        let Some(replica) = self.shards.replicas.get_mut(&shard) else {
            return;
        };
        let response = match may_lead(&replica.shard, to) {
            Ok(_) if dry_run => Response::Asked,
            Ok(target) => {
                if target != replica.id {
                    replica.transfer(target, self.clock.now);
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
        (write, trace, principal): (Write, Option<TraceParent>, Principal),
        has_chosen_id: bool,
        state: &mut dyn State,
        effects: &mut Effects,
    ) {
        let replica = self.shards.replicas.get(&shard);
        if replica.is_some_and(|replica| self.takes_no(&write, replica).is_some()) {
            // It may be the repeat of a write that was done: as a read it finds out.
            return self.read_here(shard, waiting, Request::write(write, None), state, effects);
        }
        let names_user = self.propose_history_setting(shard);
        let Some(replica) = self.shards.replicas.get(&shard) else {
            return;
        };
        let (caller, head_bytes) = (
            Caller::named(&principal.name),
            intake::head_bytes(&write, replica.order(), state),
        );
        let command = Command::Write(WriteCommand {
            write,
            trace,
            has_chosen_id,
            user: names_user.then_some(principal.name),
        });
        let work = command.work() + 2 * head_bytes + budget::sending(command.size());
        self.propose_if_admitted(shard, Cost { caller, work }, command, waiting, effects);
    }

    /// Refuses a command for which the leader has no memory or no time at the moment.
    pub(super) fn admit(&self, replica: &Replica, cost: Cost) -> Result<(), WireError> {
        if self.checkpoint.is_full(self.config.memory) {
            let text = format!(
                "{} has as much to write as it may keep in memory; nothing was done",
                replica.shard.id
            );
            return Err(WireError {
                retry_after_ms: 100,
                ..WireError::new(Code::Busy, text)
            });
        }
        replica.admit(cost, self.shards.behind.saturating_sub(1))
    }

    fn propose_if_admitted(
        &mut self,
        shard: ShardId,
        cost: Cost,
        command: Command,
        waiting: Waiting,
        effects: &mut Effects,
    ) {
        if let Some(Err(error)) = self
            .shards
            .replicas
            .get(&shard)
            .map(|replica| self.admit(replica, cost))
        {
            return self.reply(waiting, Response::Error(error), None, None, effects);
        }
        if let Some(replica) = self.shards.replicas.get_mut(&shard) {
            replica.propose_costing(cost, command, waiting);
            self.touch(shard);
        }
    }

    /// Proposes a job's batch, unless the leader would refuse such writes from a client.
    fn batch_here(&mut self, shard: ShardId, waiting: Waiting, batch: Box<Batch>, effects: &mut Effects) {
        let refusal = self
            .shards
            .replicas
            .get(&shard)
            .and_then(|replica| self.takes_no(&batch.sample(), replica));
        if let Some(error) = refusal {
            return self.reply(waiting, Response::Error(error), None, None, effects);
        }
        self.propose_history_setting(shard);
        let (caller, command) = (Caller::named(&batch.user), Command::Job(batch));
        let work = command.work();
        self.propose_if_admitted(shard, Cost { caller, work }, command, waiting, effects);
    }

    /// Why this leader takes no such write at the moment, whatever the entity says.
    pub(super) fn takes_no(&self, write: &Write, replica: &Replica) -> Option<WireError> {
        let (messages, disks, peers) = (&self.messages, &self.cluster.disks, &self.cluster.peers);
        // A node of the previous release could not decode it.
        let is_new = matches!(
            write.change,
            Change::Reinstate(_)
                | Change::Activity {
                    action: ActivityAction::SkipApplied { .. },
                    ..
                }
        ) || matches!(&write.change, Change::Inbox(write) if write.needs_level_4());
        if is_new && !replica.apply_level().runs_jobs() {
            return Some(isx_protocol::level::not_finalized("this write"));
        }
        intake::takes_no(write, replica, messages, disks, peers, self.clock.now).or_else(|| self.quota_refusal(write))
    }
}

fn prepare_job(request: &mut JobRequest, principal: &Principal) {
    match request {
        JobRequest::Control { is_admin, .. } => *is_admin = principal.role == Role::Admin,
        JobRequest::Plan(Work::Change(_, Edit::Commit(commit)))
        | JobRequest::Start {
            work: Work::Change(_, Edit::Commit(commit)),
            ..
        } if principal.role >= Role::Writer => admit::standardize_timers(commit),
        _ => {}
    }
}
