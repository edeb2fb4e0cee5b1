//! Matches workers with inboxes, and answers the callers that wait for them.
use isx_protocol::codec;
use isx_protocol::error::{Code, WireError};
use isx_protocol::id::{NodeId, ShardId};
use isx_protocol::inbox::{Assignment, CallState, HandlerName, HandlerStats, InboxQuery, InboxResponse};
use isx_protocol::message::Message;
use isx_protocol::request::{Request, Response};

use super::ShardGroup;
use crate::effect::Effects;
use crate::group::handlers::callers::Caller;
use crate::group::handlers::index::Cause;
use crate::group::handlers::workers::Puller;
use crate::group::request::Asked;
use crate::replica::Replica;
use crate::shares::Held;
use crate::turn::turn;
use crate::waiting::{Waiter, Waiting};
use isx_state::command::Command;
use isx_state::entity::handlers::{News, view};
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
        let (waiting, now) = (asked.waiting, self.clock.now);
        let Request::Pull { pull, isolates } = asked.request else {
            return;
        };
        let puller = Puller {
            waiting,
            principal: asked.principal,
            until: wait_until(&waiting, pull.wait_ms.max(PULL_WAIT_MIN_MS), now),
            pull,
            isolates,
        };
        self.handlers.has_changed = true;
        if let Waiter::Peer { node, .. } = waiting.waiter {
            self.handlers.workers.wanted(node, &puller.pull.handlers, now);
            return self.answer_pull(&puller, state, effects);
        }
        let admitted = match self.handlers.workers.has_space_for(&puller.pull) {
            true => self.requests.hold(waiting.waiter, &puller.principal, Held::Watches),
            false => Err(WireError::new(
                Code::Busy,
                "workers pull for too many different handlers at this node",
            )),
        };
        if let Err(error) = admitted {
            return self.reply(waiting, Response::Error(error), None, None, effects);
        }
        self.handlers.workers.add(puller, now);
    }

    fn answer_pull(&mut self, puller: &Puller, state: &dyn State, effects: &mut Effects) {
        let (mut assignments, mut bytes, before) = (Vec::<Assignment>::new(), 0, effects.len());
        for _ in 0..puller.pull.max_tasks.min(STEP_MAX as u32) {
            let Some((entity, shard)) = self.handlers.index.pop(&puller.pull.handlers) else {
                break;
            };
            let runs_alone = match self.lease(entity, shard, Some(puller), state) {
                Ok(None) => false,
                Ok(Some(assignment)) => {
                    bytes += codec::length(&assignment);
                    assignments.push(assignment);
                    assignments.last().is_some_and(|last| last.runs_alone)
                }
                Err(error) => {
                    self.inbox_unreadable(shard, &error, effects);
                    false
                }
            };
            // The worker could not start a second task that has to run alone.
            if runs_alone || bytes >= TASKS_BYTES {
                break;
            }
        }
        self.reply(
            puller.waiting,
            InboxResponse::Assignments(assignments).into(),
            None,
            None,
            effects,
        );
        self.requests.answered.count(&effects[before..]);
    }

    pub(super) fn inbox_unreadable(&mut self, shard: ShardId, error: &StateError, effects: &mut Effects) {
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
            self.handlers.index.close(shard);
            self.inbox_unreadable(shard, &error, effects);
        }
    }

    /// Matches waiting workers with work, at the end of a turn.
    pub(crate) fn serve_workers(&mut self, state: &dyn State, effects: &mut Effects) {
        for shard in self.messages.take_shards_with_inboxes() {
            if let Some(replica) = self.shards.replicas.get(&shard).filter(|replica| replica.is_leader()) {
                self.handlers.index.open(replica, self.clock.now);
            }
        }
        self.send_handovers(effects);
        if self.handlers.index.is_counting() {
            self.scan_inboxes(false, state, effects);
        }
        if !std::mem::take(&mut self.handlers.has_changed) {
            return;
        }
        while let Some((puller, peer)) = self.handlers.workers.next_match(&self.handlers.index, self.clock.now) {
            match peer {
                Some(peer) => self.forward_pull(puller, peer, effects),
                None => self.answer_pull(&puller, state, effects),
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

    fn forward_pull(&mut self, puller: Puller, peer: NodeId, effects: &mut Effects) {
        reached(Mark::PullForwarded);
        self.requests.let_go(puller.waiting.waiter);
        // A peer that stalls must not hold the worker for the whole wait.
        let waiting = Waiting {
            deadline: puller.waiting.deadline.min(self.clock.now + Span::secs(2)),
            ..puller.waiting
        };
        let asked = Asked {
            waiting,
            principal: puller.principal,
            request: Request::Pull {
                pull: puller.pull,
                isolates: puller.isolates,
            },
            hops: 0,
        };
        let router = self.cluster.map.policy.router;
        if let Err(error) = self
            .requests
            .hand_on((peer, None), asked, router, &mut turn!(self, effects))
        {
            self.reply(waiting, Response::Error(error), None, None, effects);
        }
    }

    pub(crate) fn announce_workers(&mut self, effects: &mut Effects) {
        let names = self.handlers.workers.announce(self.clock.now);
        if !names.is_empty() {
            for peer in self.audience() {
                turn!(self, effects).send(peer, Message::WorkWanted(names.clone()));
            }
        }
    }

    /// On a node of a large cluster's directory: tells each node of a few that have workers. Each of the directory's nodes chooses
    /// others, and the choice moves on, so that all workers get work.
    pub(crate) fn relay_workers(&mut self, effects: &mut Effects) {
        let is_relay = self.has_relays() && self.shards.own_directory().is_some();
        if !is_relay || self.handlers.workers.pulled().next().is_none() {
            return;
        }
        let (known, turn) = (
            self.handlers.workers.peers_by_handler(),
            self.clock.now.0 / RELAYED_FOR.0,
        );
        for peer in self.audience() {
            let mut chance =
                fastrand::Rng::with_seed(peer.0 ^ self.config.node.0.rotate_left(20) ^ turn.rotate_left(40));
            let choose = |(name, nodes): &(HandlerName, Vec<NodeId>)| {
                let chosen = nodes
                    .iter()
                    .cycle()
                    .skip(chance.usize(..nodes.len()))
                    .take(RELAYED_NODES.min(nodes.len()));
                (name.clone(), chosen.copied().collect())
            };
            let chosen = Vec::from_iter(known.iter().map(choose));
            if !chosen.is_empty() {
                turn!(self, effects).send(peer, Message::WorkersAt(chosen));
            }
        }
    }

    pub(crate) fn workers_relayed(&mut self, workers: &[(HandlerName, Vec<NodeId>)]) {
        // The directory's nodes hear every announcement, and would keep each other's old ones alive.
        if self.shards.own_directory().is_some() {
            return;
        }
        for (name, nodes) in workers {
            for &node in nodes
                .iter()
                .take(RELAYED_NODES)
                .filter(|&&node| node != self.config.node)
            {
                self.handlers
                    .workers
                    .wanted(node, std::slice::from_ref(name), self.clock.now);
            }
        }
        self.handlers.has_changed = true;
    }

    /// Ends waits and holds that have expired, advances inboxes that need no worker, and refills the lists.
    pub(crate) fn tend_handlers(&mut self, state: &dyn State, effects: &mut Effects) {
        let now = self.clock.now;
        while let Some(puller) = self.handlers.workers.next_expired(now) {
            self.reply(
                puller.waiting,
                InboxResponse::Assignments(Vec::new()).into(),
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
            self.end_hold(entity, hold);
        }
        self.handlers.index.forget_old_handovers(now);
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
        if !replica.is_leader() {
            return;
        }
        self.handlers.outcomes.extend(news.replies);
        if news.headers.is_empty() {
            return;
        }
        let (handlers, shard) = (&mut self.handlers, replica.shard.id);
        handlers.has_changed = true;
        handlers.index.review(replica, self.clock.now);
        handlers.index.open(replica, self.clock.now);
        let cause = match news.keeps_lease {
            true => Cause::EarlyResults,
            false if replica.is_readable() => Cause::Entry,
            false => Cause::Inherited,
        };
        for (entity, before, after) in &news.headers {
            let (before, after) = (before.as_ref(), after.as_ref());
            handlers.index.learn(shard, entity, (before, after), cause, self.clock);
            handlers.suspects.learn(entity, before, after);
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
    }

    /// The caller that waits for the outcome of this command, if the command has queued its call.
    pub(super) fn caller_of(
        &self,
        replica: &Replica,
        command: &Command,
        waiting: Waiting,
        response: &Response,
    ) -> Option<Caller> {
        let write = command.as_write()?;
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
            true => self.handlers.index.hand_over(replica, self.clock.now),
            false => self.handlers.index.review(replica, self.clock.now),
        }
        self.send_handovers(effects);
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
                let response = self.renew(shard, &entity, (id, lease_ms), state);
                self.answer_query(shard, waiting, response, effects);
            }
            InboxQuery::Progress { request } => {
                let response = self.progress(shard, &entity, request, state);
                self.answer_query(shard, waiting, response, effects);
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

    fn answer_query(
        &mut self,
        shard: ShardId,
        waiting: Waiting,
        response: Result<Response, StateError>,
        effects: &mut Effects,
    ) {
        match response {
            Ok(response) => self.reply(waiting, response, None, None, effects),
            Err(error) => self.unreadable(shard, waiting, &error, effects),
        }
    }
}

/// The nodes with workers that one relay names for one handler, and how long it keeps to them.
const RELAYED_NODES: usize = 2;
const RELAYED_FOR: Span = Span::secs(10);
