//! A worker that is slow, drops tasks, runs them twice, fails and refuses. It also operates parked messages. In [`Mode::WorkOut`] it
//! makes no mistakes. `check/work.rs` judges the result.
use std::collections::BTreeMap;

use isx_protocol::commit::Commit;
use isx_protocol::error::Code;
use isx_protocol::inbox::{
    Assignment, HandlerName, HandlerResult, InboxMessage, InboxQuery, InboxResponse, InboxWrite, Origin, Outcome, Pull,
    Selection, Task,
};
use isx_protocol::key::Position;
use isx_protocol::request::{Request, Response};
use isx_protocol::timer::{Schedule, Timer};
use isx_state::time::{Span, Time};
use serde_json::json;

use super::calls::{FLEETING, HANDLERS, LASTING, SERVICE, query};
use super::task::Kind;
use super::{Client, Mode, Turn, unexpected};
use crate::check::{Verdict, Via, Violation};

/// How long handlers use one of the fleeting entities. Unit: ms.
const PHASE_MS: u64 = 700;

/// What a worker has yet to do, by time.
#[derive(Default)]
pub(super) struct Agenda {
    steps: BTreeMap<(Time, u64), Step>,
    added: u64,
    /// The rest of each task that has early results on their way, by the last run among those.
    remainders: BTreeMap<u64, Task>,
    takes_early_results: bool,
    /// What each turn that is on its way knows of its run.
    pub(super) journals: BTreeMap<isx_protocol::id::RequestId, Vec<serde_json::Value>>,
}

enum Step {
    Run(Task),
    /// With the runs whose results it contains.
    Send(Request, Vec<u64>),
}

impl Agenda {
    fn add(&mut self, at: Time, step: Step) {
        self.added += 1;
        self.steps.insert((at, self.added), step);
    }

    pub(super) fn ask(&mut self, at: Time, request: Request) {
        self.add(at, Step::Send(request, Vec::new()));
    }
}

/// The list `log` of a document.
pub fn log_of(document: &[u8]) -> Vec<u64> {
    let fields: BTreeMap<String, Vec<u64>> = serde_json::from_slice(document).unwrap_or_default();
    fields.into_values().next().unwrap_or_default()
}

fn data(job: u64) -> String {
    json!({"job": job}).to_string()
}

impl Client {
    pub(super) fn start_work(&mut self, turn: &mut Turn<'_>) {
        if !turn.stage.is_in_effect {
            return self.wake_after(turn, Span::millis(100));
        }
        let due = self
            .agenda
            .steps
            .first_entry()
            .filter(|first| first.key().0 <= turn.now);
        let (request, runs) = match due.map(|first| first.remove()) {
            Some(Step::Send(request, runs)) => (request, runs),
            Some(Step::Run(task)) => self.run_task(&task, turn),
            None => (self.pull(turn.stage.has_workflow), Vec::new()),
        };
        let role = request.role();
        self.begin(turn, Kind::Work(runs), request, role);
    }

    /// True once in so many times, while the worker makes mistakes.
    pub(super) fn errs(&mut self, once_in: u32) -> bool {
        self.mode == Mode::Work && self.rng.u32(..once_in) == 0
    }

    fn pull(&mut self, has_workflow: bool) -> Request {
        let left_out = self.errs(4).then(|| HANDLERS[self.rng.usize(..HANDLERS.len())]);
        let served = HANDLERS.into_iter().filter(|&name| Some(name) != left_out);
        let pull = Box::new(Pull {
            handlers: served
                .map(|name| HandlerName::new(SERVICE, name))
                .chain(has_workflow.then(|| HandlerName::new(super::runs::SERVICE, isx_protocol::workflow::HANDLER)))
                .collect(),
            max_tasks: self.rng.u32(1..4),
            max_messages: [1, 3, 16, 16][self.rng.usize(..4)],
            lease_ms: self.rng.u32(150..400),
            wait_ms: self.rng.u32(..300),
        });
        Request::Pull {
            pull,
            isolates: self.rng.u32(..3) == 1,
        }
    }

    fn plan_task(&mut self, task: Task, now: Time) {
        let extend = |lease_ms| {
            let id = task.messages[0].id;
            query(&task.key, InboxQuery::Extend { id, lease_ms })
        };
        if self.errs(40) {
            // The worker crashes.
            return;
        }
        if self.errs(40) {
            return self.agenda.ask(now, extend(0));
        }
        let mut at = now;
        if self.errs(12) {
            at = now + Span::millis(self.rng.u64(20..500));
            if self.rng.bool() {
                self.agenda
                    .ask(now + Span::millis(self.rng.u64(10..300)), extend(1_000));
            }
        }
        if self.errs(8) {
            let late = Span::millis([0, 0, 30, 2_000][self.rng.usize(..4)]);
            self.agenda.add(at + late, Step::Run(task.clone()));
        }
        self.agenda.add(at, Step::Run(task));
    }

    fn run_task(&mut self, task: &Task, turn: &mut Turn<'_>) -> (Request, Vec<u64>) {
        let mut log = task.document.as_deref().map(log_of);
        let (mut results, mut runs, mut is_early) = (Vec::new(), Vec::new(), false);
        for message in &task.messages {
            let (run, outcome) = self.run_handler(message, &mut log, turn);
            // A result after an invalid one must not count either.
            let is_last = matches!(outcome, Outcome::Failed(_)) || log.is_none() || self.errs(20);
            let (id, failures) = (message.id, message.failures);
            results.push(HandlerResult { id, failures, outcome });
            runs.push(run);
            if is_last {
                break;
            }
            is_early = self.agenda.takes_early_results && runs.len() < task.messages.len() && self.rng.u32(..4) == 0;
            if is_early {
                let remainder = Task {
                    document: Some(json!({"log": log}).to_string().into()),
                    messages: task.messages[runs.len()..].to_vec(),
                    ..task.clone()
                };
                self.agenda.remainders.insert(run, remainder);
                break;
            }
        }
        let version = task.version;
        let write = match is_early {
            true => InboxWrite::EarlyResults { version, results },
            false => InboxWrite::Results { version, results },
        };
        let request = self.write_to(&task.key, write.into());
        if self.errs(8) {
            let late = Span::millis([0, 0, 30, 2_000][self.rng.usize(..4)]);
            self.agenda
                .add(turn.now + late, Step::Send(request.clone(), runs.clone()));
        }
        (request, runs)
    }

    /// Runs one message on the local copy of the entity's log, which is `None` while the entity does not exist.
    fn run_handler(
        &mut self,
        message: &InboxMessage,
        log: &mut Option<Vec<u64>>,
        turn: &mut Turn<'_>,
    ) -> (u64, Outcome) {
        let job = turn.work.job_of(message).clone();
        let has_reader = ["start", "loose", "step"].contains(&message.handler.as_str());
        let verdict = match () {
            () if job.is_poison || self.errs(20) => Verdict::Failed,
            () if has_reader && job.hops < 3 && self.errs(6) => Verdict::Silent,
            () => Verdict::Logged,
        };
        let run = turn.work.add_run(message, verdict);
        let done = |commit| Outcome::Done {
            commit,
            reply: Some(json!({"run": run}).to_string().into()),
        };
        let outcome = match (verdict, &message.origin) {
            (Verdict::Failed, _) => match self.rng.u32(..5) {
                // The node that receives the first finds it invalid, and the shard finds the second invalid.
                0 => done(Commit::new().put("[]")),
                1 => done(self.effects(Commit::new().put(r#"{"log":1}"#), (&job.key, 1), run, turn)),
                _ => Outcome::Failed(format!("run {run}")),
            },
            (Verdict::Silent, _) if self.rng.bool() => Outcome::Refused(format!("run {run}")),
            (Verdict::Silent, _) => done(Commit::new()),
            // A fleeting entity keeps its runs in the logs of its senders.
            (Verdict::Logged, Origin::Message { from, .. }) if FLEETING.contains(&job.key.as_str()) => {
                let commit = Commit::new().send(from.clone(), "note", data(run));
                done(match message.handler.as_str() {
                    "flip" if log.take().is_some() => commit.delete(),
                    _ => commit.put(json!({"log": log.get_or_insert_default()}).to_string()),
                })
            }
            (Verdict::Logged, _) => {
                let log = log.get_or_insert_default();
                log.push(run);
                let mut commit = Commit::new().put(json!({"log": log}).to_string());
                if job.via == Via::Client {
                    commit = self.rare_effects(commit, &job.key, run, turn);
                }
                done(self.effects(commit, (&job.key, job.hops), run, turn))
            }
        };
        (run, outcome)
    }

    /// Adds the next message of a chain, and declarative messages to the same receiver.
    fn effects(&mut self, mut commit: Commit, (from, hops): (&str, u32), run: u64, turn: &mut Turn<'_>) -> Commit {
        let Some(left) = hops.checked_sub(1) else { return commit };
        let to = Some(LASTING[self.rng.usize(..LASTING.len())]).filter(|to| turn.work.existing.contains(*to));
        let Some(to) = to.or(Some(from).filter(|from| LASTING.contains(from))) else {
            return commit;
        };
        for (action, once_in) in [("note", 6), ("step", 1), ("note", 2)] {
            if once_in == 1 || left < 3 && self.rng.u32(..once_in) == 0 {
                commit = self.send(commit, (from, to), (action, left), run, turn);
            }
        }
        commit
    }

    /// Adds a timer, or messages that create and delete an entity.
    fn rare_effects(&mut self, commit: Commit, key: &str, run: u64, turn: &mut Turn<'_>) -> Commit {
        let delay_ms = self.rng.u64(..3_000);
        let (schedule, earliest) = match self.rng.u32(..20) {
            // A monotonic clock may run 4.5% fast, and a shard's clock counts whole milliseconds.
            0..4 => (
                Schedule::After(delay_ms),
                turn.now + Span::millis((delay_ms * 95 / 100).saturating_sub(2)),
            ),
            // Wall clocks may be years off, so this one is overdue on all of them.
            4 => (Schedule::At(delay_ms), turn.now),
            5..7 => {
                let to = FLEETING[(turn.now.0 / 1_000_000 / PHASE_MS) as usize % FLEETING.len()];
                let mut actions = ["flip", "step", "flip"];
                self.rng.shuffle(&mut actions);
                let send = |commit, action| self.send(commit, (key, to), (action, 0), run, turn);
                return actions.into_iter().fold(commit, send);
            }
            _ => return commit,
        };
        let job = turn.work.add_job(key, Via::Timer(earliest), Some(run));
        let action = if self.rng.u32(..4) == 0 { "note" } else { "ring" };
        commit.set_timer(Timer::new(&format!("t{job}"), schedule).sending(action, data(job)))
    }

    fn send(
        &mut self,
        commit: Commit,
        (from, to): (&str, &str),
        (action, hops): (&str, u32),
        run: u64,
        turn: &mut Turn<'_>,
    ) -> Commit {
        let job = turn.work.add_job(to, Via::Message, Some(run));
        if action == "step" {
            let is_poison = hops < 3 && self.errs(30);
            (turn.work.job(job).hops, turn.work.job(job).is_poison) = (hops, is_poison);
            turn.work.add_job(from, Via::Callback, Some(run));
        }
        commit.send(Position::new(SERVICE, to), action, data(job))
    }

    /// Retries or skips a parked message.
    fn operate(&mut self, key: &str, message: &InboxMessage, turn: &mut Turn<'_>) {
        let job = turn.work.job_of(message);
        let mut selection = Selection {
            handler: None,
            id: Some(message.id),
        };
        let write = if job.is_poison && self.errs(2) {
            job.allowed_reasons.push("skipped by");
            let by = String::new();
            InboxWrite::Skip { selection, by }
        } else {
            job.is_poison = false;
            selection.id.take_if(|_| self.rng.bool());
            InboxWrite::Retry(selection)
        };
        let request = self.write_to(key, write.into());
        self.agenda.ask(turn.now, request);
    }

    pub(super) fn take_work(
        &mut self,
        runs: &[u64],
        request: &Request,
        response: Response,
        turn: &mut Turn<'_>,
    ) -> Result<(), Violation> {
        if super::runs::is_for_run(request) {
            return self.take_run(request, &response, turn);
        }
        let answer = match &response {
            Response::Inbox(answer) => &**answer,
            Response::Written(_) if runs.is_empty() => return Ok(()),
            // Another operator was faster, or a node has not heard of the restored service.
            Response::Error(error) if matches!(error.code, Code::NoSuchMessage | Code::NoService | Code::DiskFull) => {
                return Ok(());
            }
            _ => return Err(unexpected(request, &response)),
        };
        let tasks = match answer {
            InboxResponse::Assignments(all) if request.is_pull() => Some(all.clone()),
            _ => None,
        };
        if let InboxResponse::EarlyReceipt { receipt, version } = answer
            && let Some(remainder) = runs.last().and_then(|run| self.agenda.remainders.remove(run))
            && receipt.committed as usize == runs.len()
        {
            self.plan_task(
                Task {
                    version: *version,
                    ..remainder
                },
                turn.now,
            );
        }
        let show = |key| query(key, InboxQuery::Show { limit: 50 });
        match (answer, request) {
            _ if tasks.as_ref().is_some_and(Vec::is_empty) => {
                let key = [&LASTING[..], &FLEETING].concat()[self.rng.usize(..LASTING.len() + FLEETING.len())];
                self.agenda.ask(turn.now, show(key));
                if turn.stage.has_workflow {
                    self.retry_a_run(turn);
                }
            }
            _ if let Some(assignments) = &tasks => {
                for Assignment {
                    task,
                    takes_early_results,
                    ..
                } in assignments
                {
                    if task.service == super::runs::SERVICE {
                        self.plan_run(task, turn);
                        continue;
                    }
                    self.agenda.takes_early_results |= takes_early_results;
                    if task.document.is_some() && LASTING.contains(&task.key.as_str()) {
                        turn.work.existing.insert(task.key.clone());
                    }
                    for message in &task.messages {
                        turn.work.see(&task.key, message, turn.now)?;
                    }
                    self.plan_task(task.clone(), turn.now);
                }
            }
            (
                InboxResponse::Receipt(receipt) | InboxResponse::EarlyReceipt { receipt, .. },
                Request::Write {
                    write, dry_run: false, ..
                },
            ) => {
                let Some((committed, rest)) = runs.split_at_checked(receipt.committed as usize) else {
                    return Err(unexpected(request, &response));
                };
                committed.iter().try_for_each(|&run| turn.work.committed(run))?;
                // Only the limit on timers can make a correct result fail.
                if receipt
                    .error
                    .as_ref()
                    .is_some_and(|error| !error.contains("already has"))
                {
                    if !rest.first().is_some_and(|&run| turn.work.has_failed(run)) {
                        return Err(unexpected(request, &response));
                    }
                    self.agenda.ask(turn.now, show(&write.key));
                }
            }
            (InboxResponse::View(view), Request::Inbox { key, .. }) => {
                for message in view
                    .messages
                    .iter()
                    .filter(|message| HANDLERS.contains(&message.handler.as_str()))
                {
                    turn.work.see(key, message, turn.now)?;
                    if message.is_parked {
                        self.operate(key, message, turn);
                    }
                }
            }
            (InboxResponse::Flag(_), Request::Inbox { .. }) => {}
            _ => return Err(unexpected(request, &response)),
        }
        Ok(())
    }
}
