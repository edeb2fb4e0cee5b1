//! Grants, renews and ends the leases of workers. docs/internals/handlers.md has the rules.
use isx_protocol::error::{Code, WireError};
use isx_protocol::id::{RequestId, ShardId};
use isx_protocol::inbox::{
    Assignment, CallProgress, CallState, Front, HandlerName, HandlerResult, InboxResponse, InboxWrite, Outcome, Pull,
};
use isx_protocol::key::Position;
use isx_protocol::message::Message;
use isx_protocol::request::{Condition, Response, Write};

use super::ShardGroup;
use crate::effect::Effects;
use crate::group::handlers::handover::RECLAIM_FOR;
use crate::group::handlers::index::{Hold, Holder, Lease};
use crate::group::handlers::suspects::{LEASE_EXPIRED, Suspect};
use crate::group::handlers::workers::Puller;
use crate::group::shards::freeze;
use crate::replica::Replica;
use crate::turn::turn;
use crate::waiting::{Waiter, Waiting};
use isx_state::command::Command;
use isx_state::entity::handlers::results::settings;
use isx_state::entity::handlers::{Inbox, view, workflow};
use isx_state::entity::write::effects::Rules;
use isx_state::marks::{Mark, reached};
use isx_state::rows::{State, StateError};
use isx_state::rules::judge_to_read;
use isx_state::time::{Span, Time};

/// The leader looks at an inbox again after this, if its own write for it was lost or its shard took no writes.
const LOOK_AGAIN_AFTER: Span = Span::secs(1);

impl ShardGroup {
    /// Leases an inbox that was ready. If its front needs no worker, the leader advances it.
    pub(super) fn lease(
        &mut self,
        entity: Position,
        shard: ShardId,
        puller: Option<&Puller>,
        state: &dyn State,
    ) -> Result<Option<Assignment>, StateError> {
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
            let until = now + Span(LOOK_AGAIN_AFTER.0 / 4);
            self.handlers.index.hold(entity, shard, front, until, Holder::Leader);
            return Ok(None);
        }
        let rules = self.schemas.rules.judge(replica, self.config.tells_messages)?;
        let read = |puller: &Puller| match self.handlers.suspects.contains(&entity) {
            true => {
                let single = Pull {
                    max_messages: 1,
                    ..(*puller.pull).clone()
                };
                view::task(&entity, &single, &rules, state)
            }
            false => view::task(&entity, &puller.pull, &rules, state),
        };
        let Some(mut task) = puller.map(read).transpose()?.flatten() else {
            self.propose_results(entity, shard, front, None);
            return Ok(None);
        };
        if workflow::is_workflow(&rules)
            && let Some(page) = workflow::read(&entity, None, self.clock.wall_ms, state)?
        {
            task.messages[0].data = page.to_task_json(rules.level().number()).into();
        }
        let (handler, isolates) = (
            settings(&rules, &front.handler),
            puller.is_some_and(|puller| puller.isolates),
        );
        let mut assignment = Assignment::from(task);
        let task = &assignment.task;
        let needs_defaults = task.document.is_none() && !handler.is_stateless;
        assignment.defaults = rules
            .schema()
            .filter(|_| needs_defaults)
            .and_then(|schema| schema.with_defaults(b"{}"));
        assignment.runs_alone = isolates && self.handlers.suspects.needs_isolation(&entity, &task.messages[0]);
        assignment.takes_early_results = true;
        let lease = Lease {
            timeout_ms: task.timeout_ms,
            messages: task.messages.len() as u64,
            deserves_isolation: isolates && !assignment.runs_alone && is_last_attempt(&front, handler.attempts),
        };
        let until = now + Span::millis(task.lease_ms.into());
        self.handlers
            .index
            .hold(entity, shard, front, until, Holder::Worker(lease));
        Ok(Some(assignment))
    }

    /// Renews a lease, or adopts one that a former leader has granted.
    pub(super) fn renew(
        &mut self,
        shard: ShardId,
        entity: &Position,
        (id, lease_ms): (RequestId, u32),
        state: &dyn State,
    ) -> Result<Response, StateError> {
        let (index, now) = (&mut self.handlers.index, self.clock.now);
        self.handlers.has_changed = true;
        if index.extend(entity, id, lease_ms, now) {
            return Ok(InboxResponse::Flag(true).into());
        }
        let Some(replica) = self.shards.replicas.get(&shard).filter(|replica| replica.is_readable()) else {
            return Ok(not_current(shard));
        };
        let front = Inbox::load(entity, state)?.header.front;
        if let Some(front) = front.filter(|front| front.id == id && index.may_reclaim(shard, entity, front)) {
            reached(Mark::LeaseReclaimed);
            let rules = judge_to_read(replica, self.config.tells_messages)?;
            let handler = settings(&rules, &front.handler);
            // How the task was handed out is not known here.
            let lease = Lease {
                timeout_ms: handler.timeout_ms as u32,
                messages: 1,
                deserves_isolation: is_last_attempt(&front, handler.attempts),
            };
            index.open(replica, now);
            index.hold(entity.clone(), shard, front, now, Holder::Worker(lease));
        }
        Ok(InboxResponse::Flag(index.extend(entity, id, lease_ms, now)).into())
    }

    /// Deals with a hold whose time is over.
    pub(super) fn end_hold(
        &mut self,
        entity: Position,
        Hold {
            shard, front, holder, ..
        }: Hold,
    ) {
        let now = self.clock.now;
        let replica = self.shards.replicas.get(&shard);
        if holder != Holder::Leader && !replica.is_some_and(|replica| takes_results(replica, now)) {
            // A worker cannot commit to this shard, so it may still be trying.
            let until = now + RECLAIM_FOR;
            return self.handlers.index.hold(entity, shard, front, until, Holder::Unknown);
        }
        let Holder::Worker(lease) = holder else {
            return self.handlers.index.make_ready(shard, entity, &front);
        };
        reached(Mark::LeaseExpires);
        let suspect = match lease.messages {
            2.. => Some(Suspect::Batch(lease.messages)),
            _ => lease.deserves_isolation.then_some(Suspect::LastAttempt),
        };
        match suspect.is_some_and(|suspect| self.handlers.suspects.add(&entity, suspect)) {
            true => self.handlers.index.make_ready(shard, entity, &front),
            false => self.propose_results(entity, shard, front, Some(LEASE_EXPIRED)),
        }
    }

    /// Sends the leases of the ranges that this node has stopped leading.
    pub(super) fn send_handovers(&mut self, effects: &mut Effects) {
        for (nodes, handover) in self.handlers.index.take_handovers() {
            self.handlers.suspects.forget(|entity| handover.range.contains(entity));
            for node in nodes.into_iter().filter(|&node| node != self.config.node) {
                turn!(self, effects).send(node, Message::Leases(Box::new(handover.clone())));
            }
        }
    }

    /// Says why a call or the first message is still queued.
    pub(super) fn progress(
        &self,
        shard: ShardId,
        entity: &Position,
        request: RequestId,
        state: &dyn State,
    ) -> Result<Response, StateError> {
        let Some(replica) = self.shards.replicas.get(&shard).filter(|replica| replica.is_readable()) else {
            return Ok(not_current(shard));
        };
        let is_queued_call = view::call(entity, request, replica.clock.at(entity), state)? == CallState::Queued;
        let blocker = view::blocker(&Inbox::load(entity, state)?, request, state)?;
        let blocker = blocker.filter(|(message, _)| is_queued_call || message.id == request);
        let progress = blocker.map(|(message, is_the_call)| {
            let name = HandlerName::new(entity.parts().0, &message.handler);
            let subject = match is_the_call {
                true => "the call".to_owned(),
                false if message.id == request => "the message".to_owned(),
                false => format!("an earlier message for {name}"),
            };
            let mut cause = match self.handlers.index.holder(entity) {
                _ if message.is_parked => format!("{subject} is parked"),
                Some(Holder::Worker(_)) => format!("{subject} is running"),
                _ if !self.handlers.workers.has_worker(&name) => format!("{subject} waits, and {name} has no worker"),
                _ => format!("{subject} waits for its next attempt"),
            };
            if let (Some(error), failures @ 1..) = (&message.error, message.failures) {
                cause += &format!("; attempt {failures} failed: {error}");
            }
            CallProgress::new(cause, message.is_parked)
        });
        Ok(InboxResponse::Progress(progress).into())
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
            Command::Write(write.into()),
            Waiting {
                waiter: Waiter::Own,
                deadline: until,
                id: RequestId(0),
            },
        );
        self.handlers.index.hold(entity, shard, front, until, Holder::Leader);
    }
}

fn is_last_attempt(front: &Front, attempts: u32) -> bool {
    front.failures.saturating_add(1) >= attempts
}

fn not_current(shard: ShardId) -> Response {
    let mut error = WireError::new(
        Code::NotServing,
        format!("the new leader of {shard} is still applying its log"),
    );
    error.retry_after_ms = 20;
    Response::Error(error)
}

/// Whether a leader's rows are current, and a worker's results could be committed now.
fn takes_results(replica: &Replica, now: Time) -> bool {
    replica.is_readable()
        && crate::group::request::serve::refusal(replica).is_none()
        && freeze::refusal_now(replica, now).is_none()
}
