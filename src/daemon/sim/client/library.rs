//! Clients whose routing, retries and hedging are those of the client library. Its verdicts go into their records, so S1 LIN, S2 NOFAIL and
//! S3 ONCE judge the library together with the nodes.
use std::collections::BTreeMap;
use std::time::Duration;

use super::task::Task;
use super::{Act, Client, Turn};
use crate::check::{Moment, Property, Violation};
use isx_client_machine::{Call, Clock, Effect, Input, Link, Outcome, View, learn, position_of};
use isx_protocol::error::Proof;
use isx_protocol::id::NodeId;
use isx_protocol::message::Principal;
use isx_protocol::request::{Request, Response, RouteHint};
use isx_state::time::{Span, Time};

/// After so long without an answer the route is fetched, and the call may hedge.
const SILENT_AFTER: Span = Span::millis(150);

/// What the library's driver keeps.
#[derive(Default)]
pub(super) struct Library {
    view: View,
    /// The call of the client's task, and when it began.
    call: Option<(Call, Moment)>,
    /// Its attempts under way, by tag.
    attempts: BTreeMap<u64, (u32, NodeId)>,
    /// What the next wake means.
    due: Option<Input>,
    /// One of its attempts has ended without a proof that it did nothing.
    is_open: bool,
}

fn clock(now: Time) -> Clock {
    Clock::at(Duration::from_nanos(now.0))
}

impl Client {
    /// From now on the client library makes this client's attempts.
    pub fn use_library(&mut self) {
        self.library = Some(Box::default());
    }

    /// The task is new. Its call begins with the next wake.
    pub(super) fn begin_call(&mut self, turn: &mut Turn<'_>) {
        let (Some(library), Some(task)) = (&mut self.library, &mut self.task) else {
            return;
        };
        // Short deadlines leave attempts under way.
        task.give_up_at = turn.now + Span(self.patience.0 >> self.rng.u32(..5));
        let call = Call::new(
            clock(turn.now),
            &task.request,
            clock(task.give_up_at).monotonic,
            self.rng.u64(..),
        );
        (library.call, library.due) = (Some((call, turn.moment)), Some(Input::Wake));
        library.attempts.clear();
        library.is_open = false;
        self.wake_after(turn, Span(0));
    }

    pub(super) fn wake_call(&mut self, turn: &mut Turn<'_>) -> Result<(), Violation> {
        let (Some(library), Some(task)) = (&mut self.library, &self.task) else {
            return Ok(());
        };
        let input = library
            .due
            .take()
            .filter(|_| turn.now < task.give_up_at)
            .unwrap_or(Input::Wake);
        match input {
            Input::Dialled { .. } => library
                .view
                .links
                .extend(turn.stage.nodes.iter().map(|&node| (node, Link::Up))),
            Input::Silent => {
                library
                    .view
                    .links
                    .extend(library.attempts.values().map(|&(_, node)| (node, Link::Silent)));
                let to = turn.stage.nodes[self.rng.usize(..turn.stage.nodes.len())];
                let probe = Request::Routes(Vec::from_iter(position_of(&library.view.map, task.request.target())));
                turn.acts
                    .push(ask(self.number, task, probe, (to, self.next_tag), turn.now));
                self.next_tag += 1;
            }
            _ => {}
        }
        self.step_call(input, turn)
    }

    pub(super) fn call_lost(&mut self, tag: u64, sent: bool, turn: &mut Turn<'_>) -> Result<(), Violation> {
        let Some(library) = &mut self.library else {
            return Ok(());
        };
        let Some((attempt, node)) = library.attempts.remove(&tag) else {
            return Ok(());
        };
        library.view.links.insert(node, Link::Down);
        library.is_open |= sent;
        self.step_call(
            if sent {
                Input::Lost {
                    attempt,
                    reason: String::new(),
                }
            } else {
                Input::NotSent { attempt }
            },
            turn,
        )
    }

    pub(super) fn call_answered(
        &mut self,
        tag: u64,
        response: Response,
        hint: Option<&RouteHint>,
        turn: &mut Turn<'_>,
    ) -> Result<(), Violation> {
        let Some(library) = &mut self.library else {
            return Ok(());
        };
        let Some((attempt, node)) = library.attempts.remove(&tag) else {
            learn(&mut library.view, &response, hint);
            return Ok(());
        };
        library.view.links.insert(node, Link::Up);
        library.is_open |= matches!(&response, Response::Error(error) if error.code.proof() == Proof::None);
        self.step_call(
            Input::Answer {
                attempt,
                response,
                hint: hint.cloned().map(Box::new),
            },
            turn,
        )
    }

    fn step_call(&mut self, input: Input, turn: &mut Turn<'_>) -> Result<(), Violation> {
        let (Some(library), Some(task)) = (&mut self.library, &self.task) else {
            return Ok(());
        };
        let Some((call, began)) = &mut library.call else {
            return Ok(());
        };
        let silent_at = task.give_up_at.min(turn.now + SILENT_AFTER);
        let (at, due) = match call.step(clock(turn.now), &task.request, input, &mut library.view) {
            Effect::Send { attempt, to, dial, .. } => {
                turn.acts.push(ask(
                    self.number,
                    task,
                    task.request.clone(),
                    (to, self.next_tag),
                    turn.now,
                ));
                library.attempts.insert(self.next_tag, (attempt, to));
                self.next_tag += 1;
                library
                    .view
                    .links
                    .extend(dial.filter(|_| self.rng.bool()).map(|node| (node, Link::Up)));
                (silent_at, Input::Silent)
            }
            Effect::Wait { .. } if !library.attempts.is_empty() => (silent_at, Input::Silent),
            Effect::Wait { until } => (Time(until.as_nanos() as u64), Input::Wake),
            Effect::Dial { until } => (Time(until.as_nanos() as u64), Input::Dialled { tried: String::new() }),
            Effect::Done(outcome) => {
                let began = *began;
                library.call = None;
                if task.request.may_change()
                    && (library.is_open || !library.attempts.is_empty())
                    && needs_all_attempts(&outcome)
                {
                    let text = format!(
                        "the library says {outcome:?} of {:?}, and an attempt may yet take effect",
                        task.request
                    );
                    return Err(Violation::new(Property::NoFail, text));
                }
                return self.end_call(outcome, began, turn);
            }
        };
        library.due = Some(due);
        self.wake_after(turn, at.since(turn.now));
        Ok(())
    }

    fn end_call(&mut self, outcome: Outcome, began: Moment, turn: &mut Turn<'_>) -> Result<(), Violation> {
        let Some(mut task) = self.task.take() else {
            return Ok(());
        };
        task.is_open = matches!(outcome, Outcome::Unknown { .. });
        let next = match outcome {
            Outcome::Answer(response) => self.take_answer(task, began, 0, response, turn)?,
            Outcome::Refused(error) => self.take_answer(task, began, 0, Response::Error(error), turn)?,
            Outcome::Unreachable | Outcome::TimedOut { .. } | Outcome::Unknown { .. } => self.give_up(task, turn),
        };
        self.go_to(next, turn);
        Ok(())
    }
}

/// Whether this verdict is true only if no attempt is open. The entity's own refusal speaks for all of them.
fn needs_all_attempts(outcome: &Outcome) -> bool {
    match outcome {
        Outcome::Refused(error) => error.code.proof() != Proof::Never,
        Outcome::Unreachable | Outcome::TimedOut { .. } => true,
        Outcome::Answer(_) | Outcome::Unknown { .. } => false,
    }
}

fn ask(client: usize, task: &Task, request: Request, (to, tag): (NodeId, u64), now: Time) -> Act {
    Act::Ask {
        to,
        tag,
        timeout_ms: task.give_up_at.since(now).as_millis().max(1) as u32,
        principal: Principal {
            from: None,
            name: format!("client-{client}"),
            role: task.role,
        },
        request: Box::new(request),
    }
}
