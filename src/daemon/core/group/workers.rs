//! Leases entities to workers, and answers the callers that wait for them.
use isx_protocol::error::{Code, WireError};
use isx_protocol::id::{RequestId, ShardId};
use isx_protocol::inbox::{
    CallState, Front, HandlerName, HandlerResult, HandlerStats, InboxQuery, InboxResponse, InboxWrite, Outcome, Pull,
    Task,
};
use isx_protocol::key::Position;
use isx_protocol::message::Message;
use isx_protocol::request::{Condition, Request, Response, Write};
use isx_protocol::{codec, level};

use super::ShardGroup;
use crate::effect::Effects;
use crate::group::handlers::callers::Caller;
use crate::group::handlers::workers::Puller;
use crate::group::request::Asked;
use crate::group::shards::freeze;
use crate::replica::Replica;
use crate::shares::Held;
use crate::turn::turn;
use crate::waiting::{Waiter, Waiting};
use isx_state::command::Command;
use isx_state::entity::handlers::{Inbox, News, view};
use isx_state::limits::HANDLER_STATS_BYTES_MAX;
use isx_state::marks::{Mark, reached};
use isx_state::rows::{State, StateError};
use isx_state::time::{Span, Time};

/// An answer to a pull ends after this much. Unit: bytes.
const TASKS_BYTES: usize = 1 << 20;
/// A pull waits at least this long, so that the peers can make their offers.
const PULL_WAIT_MIN_MS: u32 = 100;
/// A held request is answered this long before its deadline.
const ANSWER_MARGIN: Span = Span::millis(50);
/// The leader looks at an inbox again after this, if its own write for it was lost or its shard took no writes.
const LOOK_AGAIN_AFTER: Span = Span::secs(1);
/// Expired holds and declarative fronts that one step deals with.
const STEP_MAX: usize = 1_000;

fn wait_until(waiting: &Waiting, wait_ms: u32, now: Time) -> Time {
    (now + Span::millis(wait_ms.into())).min(waiting.deadline - ANSWER_MARGIN)
}

impl ShardGroup {
    /// The figures of the handlers, for the shards that this node leads.
    pub(crate) fn handler_stats(&self) -> Vec<HandlerStats> {
        let mut all = self.handlers.index.stats(self.handlers.workers.pulled());
        all.retain(|stats| self.cluster.map.services.contains_key(&stats.name.service));
        let mut bytes = 0;
        all.retain(|stats| {
            bytes += codec::length(stats);
            bytes <= HANDLER_STATS_BYTES_MAX
        });
        all
    }

    /// A worker's pull waits here. One that a peer has forwarded gets what is ready now.
    pub(super) fn pulled(&mut self, asked: Asked, state: &dyn State, effects: &mut Effects) {
        let (
            Asked {
                waiting,
                principal,
                request: Request::Pull(pull),
                ..
            },
            now,
        ) = (asked, self.clock.now)
        else {
            return;
        };
        self.handlers.has_changed = true;
        if let Waiter::Peer { node, .. } = waiting.waiter {
            self.handlers.workers.wanted(node, &pull.handlers, now);
            return self.answer_pull(waiting, &pull, state, effects);
        }
        let admitted = self.require_cluster_level("a worker", level::HANDLERS).and_then(|()| {
            if !self.handlers.workers.has_space_for(&pull) {
                return Err(WireError::new(
                    Code::Busy,
                    "workers pull for too many different handlers at this node",
                ));
            }
            self.requests.hold(waiting.waiter, &principal, Held::Watches)
        });
        if let Err(error) = admitted {
            return self.reply(waiting, Response::Error(error), None, None, effects);
        }
        let until = wait_until(&waiting, pull.wait_ms.max(PULL_WAIT_MIN_MS), now);
        self.handlers.workers.add(
            Puller {
                waiting,
                principal,
                pull,
                until,
            },
            now,
        );
    }

    fn answer_pull(&mut self, waiting: Waiting, pull: &Pull, state: &dyn State, effects: &mut Effects) {
        let (mut tasks, mut bytes, before) = (Vec::new(), 0, effects.len());
        for _ in 0..pull.max_tasks.min(STEP_MAX as u32) {
            let Some((entity, shard)) = self.handlers.index.pop(&pull.handlers) else {
                break;
            };
            match self.lease(entity, shard, Some(pull), state) {
                Ok(task) => {
                    bytes += codec::length(&task);
                    tasks.extend(task);
                }
                Err(error) => self.inbox_unreadable(shard, &error, effects),
            }
            if bytes >= TASKS_BYTES {
                break;
            }
        }
        self.reply(waiting, InboxResponse::Tasks(tasks).into(), None, None, effects);
        self.requests.answered.count(&effects[before..]);
    }

    /// Leases an inbox that was ready. If its front needs no worker, the leader advances it.
    fn lease(
        &mut self,
        entity: Position,
        shard: ShardId,
        pull: Option<&Pull>,
        state: &dyn State,
    ) -> Result<Option<Task>, StateError> {
        let now = self.clock.now;
        let Some(replica) = self
            .shards
            .replicas
            .get_mut(&shard)
            .filter(|replica| replica.is_leader())
        else {
            return Ok(None);
        };
        let Some(front) = Inbox::load(&entity, state)?
            .header
            .front
            .filter(|front| !front.is_parked)
        else {
            return Ok(None);
        };
        if !takes_results(replica, now) {
            self.handlers
                .index
                .hold(entity, shard, front, now + Span(LOOK_AGAIN_AFTER.0 / 4), None);
            return Ok(None);
        }
        let rules = self.schemas.rules.judge(replica, self.config.tells_messages)?;
        let Some(task) = pull
            .map(|pull| view::task(&entity, pull, &rules, state))
            .transpose()?
            .flatten()
        else {
            self.propose_results(entity, shard, front, None);
            return Ok(None);
        };
        self.handlers.index.hold(
            entity,
            shard,
            front,
            now + Span::millis(task.lease_ms.into()),
            Some(task.timeout_ms),
        );
        Ok(Some(task))
    }

    /// Proposes the leader's own write to an inbox, and holds the inbox until that is applied.
    fn propose_results(&mut self, entity: Position, shard: ShardId, front: Front, failure: Option<&str>) {
        let result = |why: &str| HandlerResult {
            id: front.id,
            failures: front.failures,
            outcome: Outcome::Failed(why.to_owned()),
        };
        let change = InboxWrite::Results {
            version: 0,
            results: Vec::from_iter(failure.map(result)),
        }
        .into();
        let (service, key) = entity.parts();
        let write = Write {
            service: service.to_owned(),
            key: key.unwrap_or_default().to_owned(),
            id: RequestId(0),
            condition: Condition::Always,
            change,
        };
        let until = self.clock.now + LOOK_AGAIN_AFTER;
        self.shards.propose(
            shard,
            Command::Write(write),
            Waiting {
                waiter: Waiter::Own,
                deadline: until,
                id: RequestId(0),
            },
        );
        self.handlers.index.hold(entity, shard, front, until, None);
    }

    fn inbox_unreadable(&mut self, shard: ShardId, error: &StateError, effects: &mut Effects) {
        match error {
            StateError::Checksum { key } => self.row_damaged(shard, key, effects),
            // A request for that inbox reports it.
            StateError::Malformed(_) => self.counters.add("inboxes_unreadable", 1),
            StateError::Io(_) => self.halt(format!("reading an inbox of {shard}: {error}"), effects),
        }
    }

    fn scan_inboxes(&mut self, may_refill: bool, state: &dyn State, effects: &mut Effects) {
        let Some(shard) = self.handlers.index.next_to_scan(may_refill) else {
            return;
        };
        self.handlers.has_changed = true;
        if let Err(error) = self.handlers.index.scan(shard, self.clock, state) {
            self.handlers.index.close(shard, None);
            self.inbox_unreadable(shard, &error, effects);
        }
    }

    /// Matches waiting workers with work, at the end of a turn.
    pub(crate) fn serve_workers(&mut self, state: &dyn State, effects: &mut Effects) {
        for shard in self.messages.take_shards_with_inboxes() {
            if let Some(replica) = self.shards.replicas.get(&shard).filter(|replica| replica.is_leader()) {
                self.handlers.index.open(replica);
            }
        }
        if self.handlers.index.is_counting() {
            self.scan_inboxes(false, state, effects);
        }
        if !std::mem::take(&mut self.handlers.has_changed) {
            return;
        }
        while let Some((puller, peer)) = self.handlers.workers.next_match(&self.handlers.index, self.clock.now) {
            let Puller {
                waiting,
                principal,
                pull,
                ..
            } = puller;
            if let Some(peer) = peer {
                reached(Mark::PullForwarded);
                self.requests.let_go(waiting.waiter);
                // A peer that stalls must not hold the worker for the whole wait.
                let waiting = Waiting {
                    deadline: waiting.deadline.min(self.clock.now + Span::secs(2)),
                    ..waiting
                };
                let asked = Asked {
                    waiting,
                    principal,
                    request: Request::Pull(pull),
                    hops: 0,
                };
                if let Err(error) = self.requests.hand_on(
                    (peer, None),
                    asked,
                    self.cluster.map.policy.router,
                    &mut turn!(self, effects),
                ) {
                    self.reply(waiting, Response::Error(error), None, None, effects);
                }
            } else {
                self.answer_pull(waiting, &pull, state, effects);
            }
            if self.requests.answered.is_full() {
                self.handlers.has_changed = true;
                break;
            }
        }
        for (peer, offers) in self.handlers.workers.take_offers(&self.handlers.index) {
            turn!(self, effects).send(peer, Message::WorkOffered(offers));
        }
        if self.handlers.workers.has_news {
            self.announce_workers(effects);
        }
    }

    pub(crate) fn announce_workers(&mut self, effects: &mut Effects) {
        let names = self.handlers.workers.announce(self.clock.now);
        if !names.is_empty() {
            for peer in self.cluster.peers.audience(self.config.node, &self.cluster.map) {
                turn!(self, effects).send(peer, Message::WorkWanted(names.clone()));
            }
        }
    }

    /// Ends waits and holds that have expired, advances inboxes that need no worker, and refills the lists.
    pub(crate) fn tend_handlers(&mut self, state: &dyn State, effects: &mut Effects) {
        let now = self.clock.now;
        while let Some(puller) = self.handlers.workers.next_expired(now) {
            self.reply(
                puller.waiting,
                InboxResponse::Tasks(Vec::new()).into(),
                None,
                None,
                effects,
            );
        }
        while let Some(caller) = self.handlers.callers.next_expired(now) {
            self.answer_callers(vec![caller], &CallState::Queued, effects);
        }
        for _ in 0..STEP_MAX {
            let Some((entity, hold)) = self.handlers.index.next_expired(now) else {
                break;
            };
            self.handlers.has_changed = true;
            // A worker cannot commit to a shard that takes no writes, so that is no attempt.
            if hold.leased.is_some()
                && self
                    .shards
                    .replicas
                    .get(&hold.shard)
                    .is_some_and(|replica| takes_results(replica, now))
            {
                reached(Mark::LeaseExpires);
                let why = "the lease expired: the worker stopped, or took longer than the handler's timeout";
                self.propose_results(entity, hold.shard, hold.front, Some(why));
            } else {
                self.handlers.index.make_ready(hold.shard, entity, &hold.front);
            }
        }
        let declarative = self.handlers.index.declarative();
        for _ in 0..STEP_MAX {
            let Some((entity, shard)) = self.handlers.index.pop(&declarative) else {
                break;
            };
            if let Err(error) = self.lease(entity, shard, None, state) {
                self.inbox_unreadable(shard, &error, effects);
            }
        }
        self.scan_inboxes(true, state, effects);
    }

    /// Takes in what an entry has done to inboxes.
    pub(super) fn learn_inboxes(&mut self, replica: &Replica, news: News) {
        if news.headers.is_empty() || !replica.is_leader() {
            return;
        }
        let (handlers, shard) = (&mut self.handlers, replica.shard.id);
        handlers.has_changed = true;
        handlers.index.review(replica);
        handlers.index.open(replica);
        for (entity, before, after) in &news.headers {
            handlers
                .index
                .learn(shard, entity, (before.as_ref(), after.as_ref()), self.clock);
        }
        for (handler, run) in news.runs {
            handlers.index.count_run(
                HandlerName {
                    service: replica.shard.range.service().to_owned(),
                    handler,
                },
                run,
            );
        }
        handlers.outcomes.extend(news.replies);
    }

    /// The caller that waits for the outcome of this command, if the command has queued its call.
    pub(super) fn caller_of(
        &self,
        replica: &Replica,
        command: &Command,
        waiting: Waiting,
        response: &Response,
    ) -> Option<Caller> {
        let (Command::Write(write) | Command::TracedWrite(write, _) | Command::ChosenIdWrite(write, _)) = command
        else {
            return None;
        };
        let wait_ms = write.change.wait_ms();
        let is_queued =
            matches!(response, Response::Inbox(answer) if **answer == InboxResponse::Call(CallState::Queued));
        (wait_ms > 0 && is_queued && replica.is_leader()).then(|| Caller {
            waiting,
            shard: replica.shard.id,
            entity: replica.order().position(&write.service, &write.key),
            request: write.id,
            until: wait_until(&waiting, wait_ms, self.clock.now),
            hint: self.hint_back(replica, waiting.waiter, None),
        })
    }

    /// An entry is applied: its callers begin to wait, and those whose outcomes it has are answered.
    pub(super) fn settle_callers(&mut self, new: Vec<Caller>, effects: &mut Effects) {
        new.into_iter().for_each(|caller| self.handlers.callers.add(caller));
        for (entity, request, outcome) in std::mem::take(&mut self.handlers.outcomes) {
            let callers = self.handlers.callers.take_for(&entity, request);
            self.answer_callers(callers, &outcome, effects);
        }
    }

    fn answer_callers(&mut self, callers: Vec<Caller>, outcome: &CallState, effects: &mut Effects) {
        for caller in callers {
            self.reply(
                caller.waiting,
                InboxResponse::Call(outcome.clone()).into(),
                caller.hint,
                None,
                effects,
            );
        }
    }

    /// Follows a change of a replica's role or range. `is_gone`: the node no longer has it.
    pub(super) fn review_inboxes(&mut self, replica: &Replica, is_gone: bool, effects: &mut Effects) {
        let (shard, range) = (replica.shard.id, &replica.shard.range);
        match is_gone {
            true => self.handlers.index.close(shard, None),
            false => self.handlers.index.review(replica),
        }
        let leads = !is_gone && replica.is_leader();
        let left = self
            .handlers
            .callers
            .take_if(|caller| caller.shard == shard && !(leads && range.contains(&caller.entity)));
        self.answer_callers(left, &CallState::Queued, effects);
    }

    /// Serves the queries that need the leader's memory. Returns false for a plain read.
    pub(super) fn query_inbox(
        &mut self,
        shard: ShardId,
        waiting: Waiting,
        request: &Request,
        state: &dyn State,
        effects: &mut Effects,
    ) -> bool {
        let (Request::Inbox { service, key, query }, Some(replica)) = (request, self.shards.replicas.get(&shard))
        else {
            return false;
        };
        let (entity, now) = (replica.order().position(service, key), self.clock.now);
        match *query {
            InboxQuery::Extend { id, lease_ms } => {
                let is_held = self.handlers.index.extend(&entity, id, lease_ms, now);
                self.handlers.has_changed = true;
                self.reply(waiting, InboxResponse::Flag(is_held).into(), None, None, effects);
            }
            InboxQuery::Reply {
                request,
                wait_ms: wait_ms @ 1..,
            } if view::call(&entity, request, replica.clock.at(&entity), state) == Ok(CallState::Queued) => {
                let (until, hint) = (
                    wait_until(&waiting, wait_ms, now),
                    self.hint_back(replica, waiting.waiter, None),
                );
                self.handlers.callers.add(Caller {
                    waiting,
                    shard,
                    entity,
                    request,
                    until,
                    hint,
                });
            }
            _ => return false,
        }
        true
    }
}

/// Whether a leader's rows are current, and a worker's results could be committed now.
fn takes_results(replica: &Replica, now: Time) -> bool {
    replica.is_readable()
        && crate::group::request::serve::refusal(replica).is_none()
        && freeze::refusal_now(replica, now).is_none()
}
