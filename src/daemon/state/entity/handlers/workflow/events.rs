//! What reaches a run without a worker: its start, signals, a cancellation, answers, its timer, and an operator's commands.
use bytes::Bytes;
use isx_protocol::activity::{Answer, Body};
use isx_protocol::change::How;
use isx_protocol::error::{Code, WireError};
use isx_protocol::history::{EventSource, Excerpt};
use isx_protocol::id::RequestId;
use isx_protocol::inbox::{CallState, Origin, check_data_size, reason_text};
use isx_protocol::key::Position;
use isx_protocol::reservation::Reservation;
use isx_protocol::schema::workflow::Workflow;
use isx_protocol::schema::{Document, Schema};
use isx_protocol::tentative::Stage as ReservationStage;
use isx_protocol::timer::check_name;
use isx_protocol::workflow::{CANCEL, RETRY, SIGNAL, START};
use isx_protocol::{codec, json};

use super::{Cause, End, Record, Run, Running, Stage, WAKE, answer_to_waiters, quoted, record, send_answer};
use crate::entity::handlers::results::Handling;
use crate::entity::handlers::{Inbox, arrival};
use crate::entity::messages::message::Letter;
use crate::entity::pools::outcomes;
use crate::entity::write::draft::{Draft, Stop, outcome, refuse};
use crate::entity::write::machine;
use crate::history::events;
use crate::rows::StateError;

/// Most runs that wait for the end of one run.
const WAITERS_MAX: usize = 64;

/// The run that called, and the token of its call.
type Caller = (Position, String);

impl Handling<'_> {
    /// Applies a client's call, and stores its reply.
    pub(crate) fn call_run(&mut self, request: RequestId, action: &str, data: &[u8]) -> Result<(), Stop> {
        let source = self.delta.history.request(request);
        let cause = self.cause(How::Patch, source, action, data);
        let reply = self.act(action, data, None, cause)?;
        let version = self.subject.head.version;
        let bucket = self.context.shard_time_ms / machine::BUCKET_MS;
        self.state.put(
            machine::reply_row(&self.subject.position, bucket, request),
            Some(codec::encode(&CallState::Replied { version, reply })),
        );
        machine::widen(self.subject.head_mut(), bucket);
        Ok(())
    }

    /// Applies a message. `None` if runs have no rule for its kind.
    pub(crate) fn deliver_to_run(
        &mut self,
        (origin, letter): (&Origin, &Letter),
        caller: Option<&Caller>,
    ) -> Result<Option<Result<(), WireError>>, StateError> {
        match (&letter.body, origin) {
            (Body::Call { action, .. }, Origin::Timer { .. }) if action == WAKE => self.wake_run()?,
            (Body::Call { action, params }, _) => {
                let cause = self.cause_of((origin, letter));
                match (outcome(self.act(action, params, caller, cause))?, caller) {
                    (Err(error), _) => return Ok(Some(Err(error))),
                    (Ok(Some(reply)), Some(caller)) => {
                        send_answer(
                            self.subject,
                            caller.clone(),
                            Answer::Replied(reply),
                            self.context,
                            self.state,
                            self.delta,
                        )?;
                    }
                    _ => {}
                }
            }
            (
                Body::Retract {
                    token,
                    reason,
                    ends_run,
                },
                Origin::Message { from, .. },
            ) => {
                let (cause, waiter) = (self.cause_of((origin, letter)), (from.clone(), token.clone()));
                let is_awaited = |running: &Running| *ends_run && running.run.waiters.contains(&waiter);
                if let Some(running) = Running::load(self)?.filter(is_awaited) {
                    running.force_end(reason, true, cause)?;
                }
            }
            (Body::Answer { token, outcome }, _) => {
                let (run, id) = token.split_once('/').unwrap_or_default();
                let value = match outcome {
                    Answer::Replied(reply) => ("value", String::from_utf8_lossy(reply).into_owned()),
                    Answer::Refused(reason) => ("error", quoted(reason)),
                };
                let cause = self.cause_of((origin, letter));
                let is_awaited = |running: &Running| running.is_open() && format!("{:032x}", running.run.id.0) == run;
                if let Some(mut running) = Running::load(self)?.filter(is_awaited) {
                    running.append_event("reply", &[("id", &quoted(id)), (value.0, &value.1)]);
                    running.wake_and_commit("reply", cause)?;
                }
            }
            _ => return Ok(None),
        }
        Ok(Some(Ok(())))
    }

    /// Tells the run of a holder's answer, which has just been applied.
    pub(crate) fn report_reservation(&mut self, (origin, letter): (&Origin, &Letter)) -> Result<(), StateError> {
        let Some(number) = arrival::answered_reservation(&letter.body) else {
            return Ok(());
        };
        let known = outcomes::find(number, &Draft::to_read(&self.subject.position, self.state))?;
        let cause = self.cause_of((origin, letter));
        if let Some((mut running, known)) = Running::load(self)?.filter(Running::is_open).zip(known) {
            running.append_reservation(None, &known);
            running.wake_and_commit("reservation", cause)?;
        }
        Ok(())
    }

    /// Follows a failed attempt or an operator's command, which have changed the run's message for a worker.
    pub(crate) fn follow_inbox(&mut self) -> Result<(), StateError> {
        let front = Inbox::load(&self.subject.position, self.state)?.get(0, self.state)?;
        let stage = front.map(|front| match front.message.is_parked {
            true => Stage::Parked(front.message.error.unwrap_or_default()),
            false => Stage::Awake,
        });
        let action = match stage {
            None => "skip",
            Some(Stage::Awake) => "resume",
            Some(_) => "park",
        };
        let cause = self.worker_cause(action, b"{}");
        let has_message = |running: &Running| matches!(running.run.stage, Stage::Awake | Stage::Parked(_));
        let Some(mut running) = Running::load(self)?.filter(has_message) else {
            return Ok(());
        };
        match stage {
            None => running.commit(cause, Some(End::Failed("an operator skipped the run")), None),
            Some(stage) if stage == running.run.stage => Ok(()),
            Some(stage) => {
                running.run.stage = stage;
                running.wake_and_commit(action, cause)
            }
        }
    }

    fn cause(&self, how: How, source: EventSource, action: &str, data: &[u8]) -> Cause {
        let event = || events::event(source, action, Some(Excerpt::of(data)));
        let event = self.delta.history.is_on.then(event);
        Cause { how, event }
    }

    pub(super) fn worker_cause(&self, action: &str, data: &[u8]) -> Cause {
        let how = How::Message {
            from: format!("handler:{}", isx_protocol::workflow::HANDLER),
            number: 0,
        };
        self.cause(how, self.delta.history.request(RequestId(0)), action, data)
    }

    fn cause_of(&self, (origin, letter): (&Origin, &Letter)) -> Cause {
        let how = match origin {
            Origin::Message { from, number, .. } => How::Message {
                from: from.to_string(),
                number: *number,
            },
            _ => How::Patch,
        };
        let event = self.delta.history.is_on.then(|| events::of_letter(origin, letter));
        Cause { how, event }
    }

    fn wake_run(&mut self) -> Result<(), StateError> {
        // With a later place, the log is being applied again over newer rows.
        let is_current = self.subject.head.changed_at <= self.context.change_at;
        if let Some(mut running) = Running::load(self)?.filter(|_| is_current) {
            running.run.wake_ms = None;
            running.wake("time")?;
            running.store();
        }
        Ok(())
    }

    /// Returns the reply, or `None` if `caller` gets it at the run's end. A refusal changes nothing.
    fn act(&mut self, action: &str, data: &[u8], caller: Option<&Caller>, cause: Cause) -> Result<Option<Bytes>, Stop> {
        let (rules, name) = (self.rules, self.subject.position.name());
        let Some(workflow) = rules.schema().and_then(Schema::workflow) else {
            return refuse(Code::NotAccepted, format!("{} is not a workflow", name.parts().0));
        };
        let members: &[&str] = match action {
            START => &["input"],
            SIGNAL if rules.level().guards_signals() => &["name", "value", "early"],
            SIGNAL => &["name", "value"],
            CANCEL if rules.level().controls_runs() => &["reason", "force", "children", "after"],
            CANCEL => &["reason", "force"],
            RETRY if rules.level().controls_runs() => &[],
            _ => {
                let text = format!("{name} is a run, which takes start, signal and cancel, but no `{action}`");
                return refuse(Code::NotAccepted, text);
            }
        };
        check_data_size(data)?;
        let invalid = |why| WireError::new(Code::AgainstSchema, why);
        let data = json::check_document(data)
            .and_then(|()| Document::parse(data))
            .map_err(invalid)?;
        if let Some((member, _)) = data.fields().find(|(member, _)| !members.contains(member)) {
            let text = format!(
                "`{action}` has no member `{member:.100}`; it has {}",
                members.join(" and ")
            );
            return Err(invalid(text).into());
        }
        let Record { journal, run } = record(&self.subject.position, self.state)?;
        let head = &self.subject.head;
        if run.is_none() && head.exists {
            return refuse(Code::NotAccepted, format!("{name} exists, and is not a run"));
        }
        if run.is_none() && Inbox::load(&self.subject.position, self.state)?.header.front.is_some() {
            let text = format!("{name} has messages from before its service became a workflow; skip them first");
            return refuse(Code::NotAccepted, text);
        }
        if run.as_ref().is_none_or(|run| run.stage == Stage::Pending) && action != START {
            if action != SIGNAL {
                return refuse(Code::NotFound, format!("{name} has not been started"));
            } else if rules.level().guards_signals() && !workflow.early_signals && !flag(&data, "early")? {
                let text = format!(
                    "{name} has not been started, or is no longer kept; only an early signal can precede the start"
                );
                return refuse(Code::NotFound, text);
            }
        }
        let run = run.unwrap_or_else(|| Run {
            incarnation: if head.version > 0 {
                head.version
            } else {
                self.subject.floors.version
            },
            ..Run::default()
        });
        let running = Running::new(self, journal, run);
        match action {
            START => running.start(workflow, data.field("input").unwrap_or("null"), caller, cause),
            SIGNAL => running.signal(workflow, &data, cause),
            RETRY => running.retry(cause),
            _ => running.cancel(&data, cause),
        }
    }
}

fn flag(data: &Document<'_>, name: &str) -> Result<bool, Stop> {
    match data.field(name) {
        Some("true") => Ok(true),
        Some("false" | "null") | None => Ok(false),
        Some(_) => refuse(Code::AgainstSchema, format!("`{name}` must be true or false")),
    }
}

/// The same for two spellings of one value, unless they spell a number differently.
fn digest(json: &str) -> u64 {
    let sorted = serde_json::from_str(json).map(|mut value: serde_json::Value| {
        value.sort_all_objects();
        value.to_string()
    });
    twox_hash::XxHash3_64::oneshot(sorted.as_deref().unwrap_or(json).as_bytes())
}

impl Running<'_, '_> {
    pub(super) fn wake_and_commit(mut self, reason: &str, cause: Cause) -> Result<(), StateError> {
        self.wake(reason)?;
        let wake_ms = self.run.wake_ms;
        self.commit(cause, None, wake_ms)
    }

    /// `id` names the operation whose entry has just changed the reservation.
    pub(super) fn append_reservation(&mut self, id: Option<&str>, known: &Reservation) {
        let is_pending = known.refunding > 0
            || !matches!(
                known.operation.stage,
                ReservationStage::Tentative { .. } | ReservationStage::Ended(_)
            );
        let (id, value, is_pending) = (id.map(quoted), known.to_json().to_string(), is_pending.to_string());
        let id = id.as_deref().map(|id| ("id", id));
        let members = id.into_iter().chain([("pending", &*is_pending), ("value", &*value)]);
        self.append_event("reservation", &Vec::from_iter(members));
    }

    /// Begins the journal of the run `id`.
    pub(super) fn begin(&mut self, id: u128, input: &str) -> Result<(), StateError> {
        (self.run.id, self.run.stage) = (RequestId(id), Stage::Suspended);
        self.append_event(START, &[("run", &format!("\"{id:032x}\"")), ("input", input)]);
        self.wake(START)
    }

    fn start(
        mut self,
        workflow: &Workflow,
        input: &str,
        caller: Option<&Caller>,
        cause: Cause,
    ) -> Result<Option<Bytes>, Stop> {
        let (name, input_digest) = (self.handling.subject.position.name(), digest(input));
        let is_new = self.run.stage == Stage::Pending;
        if is_new {
            workflow
                .check_input(input)
                .or_else(|why| refuse(Code::AgainstSchema, why))?;
        } else if input_digest != self.run.input_digest {
            return refuse(Code::Exists, format!("{name} was started with another input"));
        }
        if let Some(caller) = caller {
            if self.run.stage == Stage::Ended {
                return match answer_to_waiters(&self.handling.subject.head.document) {
                    Answer::Replied(result) => Ok(Some(result)),
                    Answer::Refused(why) => refuse(Code::NotAccepted, why),
                };
            } else if caller.0 == name {
                return refuse(Code::NotAccepted, format!("{name} cannot wait for itself"));
            } else if self.run.waiters.len() >= WAITERS_MAX {
                return refuse(Code::NotAccepted, format!("{WAITERS_MAX} runs already wait for {name}"));
            }
            self.run.waiters.push(caller.clone());
        }
        if is_new {
            // A parent's token is unique. The incarnation is not the same after every restore.
            let origin = caller.map_or(Err(self.run.incarnation), |(_, token)| Ok(token));
            let id = twox_hash::XxHash3_128::oneshot(&codec::encode(&(&name, input_digest, origin)));
            (self.run.input_digest, self.run.started_ms) = (input_digest, self.handling.context.wall_ms);
            self.run.parent = caller.map(|(parent, _)| parent.to_string());
            self.begin(id, input)?;
        }
        let reply = format!(r#"{{"run":"{:032x}","started":{is_new}}}"#, self.run.id.0);
        match is_new {
            true => self.commit(cause, None, None)?,
            false => self.store(),
        }
        Ok(caller.is_none().then(|| reply.into()))
    }

    pub(super) fn append_signal(&mut self, data: &Document<'_>) {
        let member = |name| (name, data.field(name).unwrap_or("null"));
        self.append_event(SIGNAL, &[member("name"), member("value")]);
        if self.handling.rules.level().guards_signals() {
            self.report.count_signal(&data.text("name").unwrap_or_default());
        }
    }

    fn signal(mut self, workflow: &Workflow, data: &Document<'_>, cause: Cause) -> Result<Option<Bytes>, Stop> {
        let (run, name) = (&self.handling.subject.position, data.text("name").unwrap_or_default());
        check_name(&name).map_err(|error| WireError::new(error.code, format!("the signal: {}", error.text)))?;
        if let Some(known) = workflow
            .signals
            .as_ref()
            .filter(|known| !known.iter().any(|known| *known == name))
        {
            let text = format!("{} has no signal `{name}`; it has {known:?}", run.parts().0);
            return refuse(Code::NotAccepted, reason_text(&text));
        }
        if self.run.stage == Stage::Ended {
            return refuse(Code::NotAccepted, format!("{run} has ended, and takes no signals"));
        }
        workflow
            .check_signal(&name, data.field("value").unwrap_or("null"))
            .or_else(|why| refuse(Code::AgainstSchema, why))?;
        (self.journal.check_space(1, data.encoded_len())).or_else(|why| refuse(Code::TooLarge, why))?;
        self.append_signal(data);
        let reply = format!(r#"{{"started":{}}}"#, self.is_open());
        self.wake_and_commit(SIGNAL, cause)?;
        Ok(Some(reply.into()))
    }

    fn cancel(mut self, data: &Document<'_>, cause: Cause) -> Result<Option<Bytes>, Stop> {
        let (is_forced, with_children) = (flag(data, "force")?, flag(data, "children")?);
        let reason = match (data.field("reason"), data.text("reason")) {
            (_, Some(reason)) => reason_text(&reason),
            (Some("null") | None, _) => "the run was cancelled".to_owned(),
            _ => return refuse(Code::AgainstSchema, "`reason` must be a string"),
        };
        if let Some(after) = data.text("after") {
            let (position, after) = (&self.handling.subject.position, after.parse().unwrap_or_default());
            if self.run.stage == Stage::Ended && self.journal.has(position, after, self.handling.state)? {
                self.end_children(after, &reason)?;
            }
            return Ok(Some(r#"{"accepted":false}"#.into()));
        }
        let is_repeated = self.is_open() && self.run.is_cancelling && !is_forced;
        let repeated = if is_repeated { r#","repeated":true"# } else { "" };
        let reply = format!(r#"{{"accepted":{}{repeated}}}"#, self.is_open());
        // A second request would interrupt the run's compensation.
        if self.is_open() && is_forced {
            self.force_end(&reason, with_children, cause)?;
        } else if self.is_open() && !is_repeated {
            self.run.is_cancelling = true;
            self.append_event(CANCEL, &[("reason", &quoted(&reason)), ("force", "false")]);
            self.wake_and_commit(CANCEL, cause)?;
        }
        Ok(Some(reply.into()))
    }
}
