//! Applies a worker's turn. It counts only if no other worker has written since its cursor, so each step has one recorded result.
use std::sync::Arc;

use bytes::Bytes;
use isx_protocol::activity::Body;
use isx_protocol::codec;
use isx_protocol::commit::Part;
use isx_protocol::error::WireError;
use isx_protocol::inbox::{LastError, reason_text};
use isx_protocol::key::Position;
use isx_protocol::reservation::Reservation;
use isx_protocol::schema::Document;
use isx_protocol::workflow::{
    CANCEL, HANDLER, JournalCursor, JournalPage, SIGNAL, SIGNAL_GRACE_MS, Then, Turn, TurnEntry, TurnReceipt,
    TurnReport, TurnState,
};

use super::{End, Running, Stage, is_workflow, quoted, record};
use crate::entity::document::subject::Subject;
use crate::entity::handlers::Run as Attempt;
use crate::entity::handlers::results::Handling;
use crate::entity::messages::outbox;
use crate::entity::pools::outcomes;
use crate::entity::write::context::{Context, Delta};
use crate::entity::write::draft::{Stop, outcome};
use crate::entity::write::effects::Rules;
use crate::entity::write::parts;
use crate::history::events;
use crate::rows::{State, StateError};

/// A turn renews the time of a message that is this old, so that a busy run does not count as a late one. Unit: ms.
const REFRESH_AFTER_MS: u64 = 10_000;

/// The immediate outcome of an entry's step of a reservation.
type Acknowledgement<'t> = (&'t str, Result<Reservation, String>);

/// A refusal changes nothing, and the worker sends the turn again.
pub fn apply(
    entity: Position,
    (turn, report): (&Turn, Option<&TurnReport>),
    context: Context,
    rules: &dyn Rules,
    state: &mut dyn State,
    delta: &mut Delta,
) -> Result<Result<TurnReceipt, WireError>, StateError> {
    let mut subject = Subject::load(entity.clone(), rules, state)?;
    // With a later place, the log is being applied again over newer rows.
    let is_current = subject.head.changed_at <= context.change_at && is_workflow(rules);
    let mut handling = Handling::new(&mut subject, context, rules, state, delta);
    let taken = match Running::load(&mut handling)?.filter(|_| is_current) {
        Some(running) => outcome(running.take(turn, report))?,
        None => Ok(TurnState::Stale),
    };
    subject.store(state, delta);
    let receipt = |taken| {
        let events = match taken {
            TurnState::Stale | TurnState::Closed => None,
            _ => Some(record(&entity, state)?.journal.page(&entity, turn.after, true, state)?),
        };
        let events = events.filter(|page| !page.has_more).map(|page| JournalPage {
            is_awake: taken == TurnState::Leased,
            now_ms: context.wall_ms,
            ..page
        });
        Ok(Ok(TurnReceipt { state: taken, events }))
    };
    taken.map_or_else(|error| Ok(Err(error)), receipt)
}

impl Running<'_, '_> {
    fn take(mut self, turn: &Turn, report: Option<&TurnReport>) -> Result<TurnState, Stop> {
        let digest = twox_hash::XxHash3_64::oneshot(&codec::encode(turn));
        let (position, wall_ms) = (self.handling.subject.position.clone(), self.handling.context.wall_ms);
        // A turn without entries can equal an earlier one, and is safe to apply again.
        let is_repeatable = turn.entries.is_empty() && self.run.stage == Stage::Awake;
        if let Some((_, state)) = self.run.last_turn.filter(|(last, _)| *last == digest)
            && !(is_repeatable && self.journal.has(&position, turn.after, self.handling.state)?)
        {
            return Ok(state);
        }
        if self.run.stage != Stage::Awake
            || turn.after.entries < self.run.written
            || !self.journal.has(&position, turn.after, self.handling.state)?
        {
            return Ok(TurnState::Stale);
        }
        let has_unseen_events = turn.after != self.journal.end;
        let unseen = match has_unseen_events && self.handling.rules.level().guards_signals() {
            true => self.unseen_signals(turn.after)?,
            false => Vec::new(),
        };
        if !unseen.is_empty() && is_beaten(turn, &unseen) {
            return Ok(TurnState::Stale);
        }
        let unfit = report
            .map_or(Ok(None), |report| self.publish(&report.fields))?
            .map(Then::Park);
        let bytes = turn.entries.iter().map(|entry| entry.json.len()).sum();
        let is_last = !matches!(turn.then, Then::Continue | Then::Suspend(_) | Then::Park(_));
        let (entries, then) = match self.journal.check_space(turn.entries.len(), bytes) {
            Err(why) if !is_last => (&[][..], &Then::Park(why)),
            _ => (&turn.entries[..], unfit.as_ref().unwrap_or(&turn.then)),
        };
        let late_signals = match then {
            Then::Restart { .. } => self.signals_after(turn.after)?,
            _ => None,
        };
        let acknowledgements = self.apply_effects(entries)?;
        let untaken = report.map_or(&[][..], |report| &report.untaken);
        self.report.set_untaken(untaken, late_signals.is_some());
        if late_signals.is_none() {
            unseen.iter().for_each(|(name, _)| self.report.count_signal(name));
        }
        for entry in entries {
            self.journal
                .append(&position, entry.json.clone(), false, self.handling.state);
            self.run.written = self.journal.end.entries;
        }
        let has_news = has_unseen_events || !acknowledgements.is_empty();
        for (id, outcome) in acknowledgements {
            match outcome {
                Ok(known) => self.append_reservation(Some(id), &known),
                Err(why) => self.append_event("reply", &[("id", &quoted(id)), ("error", &quoted(&why))]),
            }
        }
        (self.run.seen, self.run.waiting) = (self.journal.end, turn.waiting.clone());
        let (mut end, mut wake_ms) = (None, None);
        let (state, action) = match then {
            Then::Suspend(until_ms) if !has_news && until_ms.is_none_or(|until_ms| until_ms > wall_ms) => {
                wake_ms = *until_ms;
                self.suspend()?;
                (TurnState::Suspended, "suspend")
            }
            Then::Restart { input, signals } if let Some(late) = &late_signals => {
                self.restart(&String::from_utf8_lossy(input), signals.iter().chain(late))?;
                (TurnState::Closed, "restart")
            }
            Then::Continue | Then::Suspend(_) | Then::Restart { .. } => {
                wake_ms = self.run.wake_ms;
                self.note_progress(!entries.is_empty())?;
                (TurnState::Leased, "continue")
            }
            Then::Park(why) => {
                self.park(why)?;
                (TurnState::Closed, "park")
            }
            Then::Complete(result) => {
                end = Some(End::Completed(str::from_utf8(result).unwrap_or("null").trim_ascii()));
                (TurnState::Closed, "complete")
            }
            Then::Fail(error) => {
                end = Some(End::Failed(error));
                (TurnState::Closed, "fail")
            }
            Then::Cancelled(reason) => {
                end = Some(End::Cancelled(reason));
                (TurnState::Closed, "cancelled")
            }
        };
        if state != TurnState::Leased {
            let attempt = if action == "park" {
                Attempt::Failed
            } else {
                Attempt::Handled
            };
            self.handling.delta.inboxes.runs.push((HANDLER.to_owned(), attempt));
        }
        self.run.last_turn = Some((digest, state));
        let (action, data) = self.summary(entries, action, state);
        let cause = self.handling.worker_cause(&action, &data);
        self.commit(cause, end, wake_ms)?;
        Ok(state)
    }

    /// The name and the time of each signal after the cursor, as far as one page has them.
    fn unseen_signals(&self, cursor: JournalCursor) -> Result<Vec<(String, u64)>, StateError> {
        let page = self
            .journal
            .page(&self.handling.subject.position, cursor, true, self.handling.state)?;
        let signal = |json: &Bytes| {
            let event = Document::parse(json)
                .ok()
                .filter(|event| event.text("kind").is_some_and(|kind| kind == SIGNAL))?;
            Some((event.text("name")?.into_owned(), event.field("at")?.parse().ok()?))
        };
        Ok(page.entries.iter().filter_map(signal).collect())
    }

    /// Sets the published fields. Otherwise it returns why the run is parked.
    fn publish(&mut self, fields: &[u8]) -> Result<Option<String>, StateError> {
        if fields.is_empty() {
            return Ok(None);
        }
        let before = self.report.clone();
        let checked = match self.report.publish(fields, self.handling.rules.schema()) {
            Ok(()) => self.check_document()?.map_err(|error| error.text),
            refused => refused,
        };
        Ok(checked.err().map(|why| {
            self.report = before;
            reason_text(&format!("its fields cannot be published: {why}"))
        }))
    }

    /// The action and the data of the turn's event in the timeline.
    fn summary(&self, entries: &[TurnEntry], action: &str, state: TurnState) -> (String, Vec<u8>) {
        if !self.handling.delta.history.is_on {
            return Default::default();
        }
        let mut words = Vec::from_iter(entries.iter().take(4).map(|entry| TurnEntry::label(&entry.json)));
        words.extend((entries.len() > 4).then(|| format!("{} more", entries.len() - 4)));
        words.extend((entries.is_empty() || state == TurnState::Closed).then(|| action.to_owned()));
        let listed = Vec::from_iter(entries.iter().take(16).map(|entry| &entry.json[..])).join(&b',');
        (words.join(", "), [br#"{"entries":["#, &listed[..], b"]}"].concat())
    }

    /// Sends the entries' messages, and takes their steps of reservations.
    fn apply_effects<'t>(&mut self, entries: &'t [TurnEntry]) -> Result<Vec<Acknowledgement<'t>>, Stop> {
        let Handling {
            subject,
            context,
            rules,
            state,
            delta,
        } = &mut *self.handling;
        let (mut draft, mut acknowledgements) = (subject.draft(*context, 0, *state), Vec::new());
        draft.is_handler = true;
        for (entry, effect) in entries.iter().filter_map(|entry| Some((entry, entry.effect.as_ref()?))) {
            let Some(part) = effect.commit.parts().first() else {
                continue;
            };
            let number = match *part {
                Part::Send { ref to, ref body } => {
                    let body = Arc::new(match (**body).clone() {
                        Body::Call { action, params } if effect.awaits_reply => Body::Ask {
                            token: self.run.token(&effect.id),
                            action,
                            params,
                        },
                        _ if entry.is_withdrawal() => Body::Retract {
                            token: self.run.token(&effect.id),
                            reason: withdrawal_reason(&entry.json),
                            ends_run: false,
                        },
                        body => body,
                    });
                    to.iter().for_each(|to| draft.send(to.clone(), body.clone()));
                    continue;
                }
                Part::Confirm { reservation, .. } | Part::Cancel { reservation } | Part::Refund { reservation, .. } => {
                    Some(reservation)
                }
                _ => None,
            };
            let known = match outcome(parts::add(part, *rules, &mut draft))? {
                Ok(()) => {
                    let number = number.or_else(|| draft.sends.last()?.body.begins());
                    let known = outcomes::find(number.unwrap_or(0), &draft)?;
                    known.ok_or_else(|| "the reservation is not known".to_owned())
                }
                Err(error) => Err(reason_text(&error.text)),
            };
            acknowledgements.push((effect.id.as_str(), known));
        }
        if !draft.sends.is_empty() {
            outbox::check(*rules, &mut draft, *state)?;
            let decided = draft.decided();
            if delta.history.is_on {
                let source = delta.history.request(Default::default());
                delta.history.describe(events::event(source, "send", None));
            }
            subject.commit(decided, Default::default(), None, *context, *state, delta)?;
        }
        Ok(acknowledgements)
    }

    /// Failed attempts count only while the run makes no progress.
    fn note_progress(&mut self, has_entries: bool) -> Result<(), StateError> {
        self.handling.delta.inboxes.keeps_lease = true;
        self.change_inbox(|inbox, front, handling| {
            let wall_ms = handling.context.wall_ms;
            if let Some(mut front) = front.filter(|_| has_entries)
                && (front.message.failures > 0 || front.message.queued_ms + REFRESH_AFTER_MS < wall_ms)
            {
                inbox.edit(&mut front, handling.state, |message| {
                    (message.failures, message.error, message.queued_ms) = (0, None, wall_ms);
                });
            }
            Ok(())
        })
    }

    fn park(&mut self, why: &str) -> Result<(), StateError> {
        self.run.stage = Stage::Parked(why.to_owned());
        self.change_inbox(|inbox, front, handling| {
            let Some(mut front) = front else { return Ok(()) };
            inbox.header.last_error = Some(LastError {
                handler: HANDLER.to_owned(),
                wall_ms: handling.context.wall_ms,
                text: why.to_owned(),
            });
            inbox.edit(&mut front, handling.state, |message| {
                message.failures = message.failures.saturating_add(1);
                (message.error, message.is_parked) = (Some(why.to_owned()), true);
            });
            Ok(())
        })
    }

    /// The signals that a restart takes along, so that a stream of them cannot starve it. `None` if the worker must first read the
    /// events after its cursor, because they are too many or include a cancellation.
    fn signals_after(&self, cursor: JournalCursor) -> Result<Option<Vec<Bytes>>, StateError> {
        let position = &self.handling.subject.position;
        let mut page = self.journal.page(position, cursor, true, self.handling.state)?;
        let is_kind = |event: &Bytes, kind: &str| {
            Document::parse(event).is_ok_and(|event| event.text("kind").is_some_and(|found| found == kind))
        };
        if page.has_more || page.entries.iter().any(|event| is_kind(event, CANCEL)) {
            return Ok(None);
        }
        page.entries.retain(|event| is_kind(event, SIGNAL));
        Ok(Some(page.entries))
    }

    fn restart<'s>(&mut self, input: &str, signals: impl Iterator<Item = &'s Bytes>) -> Result<(), StateError> {
        self.suspend()?;
        let handling = &mut *self.handling;
        self.journal.discard();
        (self.journal).sweep(
            &handling.subject.position,
            handling.context,
            handling.state,
            handling.delta,
        );
        (self.run.written, self.run.seen, self.run.is_cancelling) = (0, JournalCursor::default(), false);
        self.run.waiting.clear();
        for signal in signals.flat_map(|data| Document::parse(data)) {
            self.append_signal(&signal);
        }
        self.begin(id_after_restart(self.run.id.0), input.trim_ascii())
    }
}

/// Whether the turn begins with a timeout, and one of the signals that the function listened for has arrived in time.
fn is_beaten(turn: &Turn, signals: &[(String, u64)]) -> bool {
    #[derive(serde::Deserialize)]
    struct Timeout {
        until: u64,
        signals: Vec<String>,
    }
    let is_patch = |entry: &&TurnEntry| TurnEntry::label(&entry.json).starts_with("patch");
    let first = turn.entries.iter().find(|entry| !is_patch(entry));
    let timeout = first.and_then(|entry| serde_json::from_slice::<Timeout>(&entry.json).ok());
    timeout.is_some_and(|timeout| {
        let last_ms = timeout.until.saturating_add(SIGNAL_GRACE_MS);
        signals
            .iter()
            .any(|(name, at_ms)| *at_ms <= last_ms && timeout.signals.contains(name))
    })
}

fn withdrawal_reason(json: &[u8]) -> String {
    let entry = Document::parse(json).unwrap_or_else(|_| Document::empty());
    reason_text(&format!(
        "the call was withdrawn: {}",
        entry.text("reason").unwrap_or_default()
    ))
}

pub fn id_after_restart(id: u128) -> u128 {
    twox_hash::XxHash3_128::oneshot(&id.to_be_bytes())
}
