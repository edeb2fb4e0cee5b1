//! S4 WHOLE after a recovery in place: no version repeats, each missing write was reported, and no message is applied twice or
//! swallowed. `tests/mutants/recovery.txt` has its mutants.
use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::{Property, Violation};
use isx_core::event::Event;
use isx_protocol::activity::Body;
use isx_protocol::id::ShardId;
use isx_protocol::key::{KeyRange, Position};
use isx_protocol::request::Response;
use isx_state::backup::record::{Data, MessageBody, Record};

/// Sender, receiver, session and number.
type Name = (Position, Position, u64, u64);
/// A log entry.
type At = (ShardId, u64);

#[derive(Debug, Default)]
pub struct Recovered {
    /// When each acknowledged version of an account was committed. Unit: ms since 1970.
    acknowledged: BTreeMap<(String, u64), u64>,
    recorded: BTreeSet<(Name, At)>,
    delivered: BTreeMap<Name, At>,
    /// Set once the surviving replicas have stopped.
    pub lost_ranges: Option<Vec<KeyRange>>,
    /// The pairs that the plan has parked. Their messages may apply twice, because this operator unparks them unseen.
    pub in_doubt: BTreeSet<(Position, Position)>,
    /// The recovered messages that only state a child's membership, by sender, receiver and number. They may apply twice, because
    /// the check of all derived data follows a recovery.
    repeatable: BTreeSet<(Position, Position, u64)>,
    /// The recovered sessions without an acknowledgement. If the receiver has closed one, nothing shows how many of its messages
    /// the sender has lost. So a new message can get the number of a delivered one, and is not a repeat of it.
    continued: BTreeSet<(Position, Position, u64)>,
    /// Messages that were recorded since the stop, and are not delivered yet.
    owed: BTreeMap<Name, Bytes>,
}

fn broken<T>(text: String) -> Result<T, Violation> {
    Err(Violation::new(Property::Whole, text))
}

impl Recovered {
    pub fn hear(&mut self, response: &Response) -> Result<(), Violation> {
        let Response::Committed(done) = response else {
            return Ok(());
        };
        let (key, version, at_ms) = (&done.written.key, done.written.version, done.written.updated_ms);
        let known_ms = *self.acknowledged.entry((key.clone(), version)).or_insert(at_ms);
        match known_ms == at_ms || done.written.repeated {
            true => Ok(()),
            false => broken(format!(
                "{key} had version {version} at {known_ms}, and again at {at_ms}"
            )),
        }
    }

    /// Checks the acknowledged versions that a recovered account lacks against the time that the plan reports. Returns their number.
    pub fn judge_loss(&self, key: &str, kept: u64, loss_from_ms: Option<u64>) -> Result<u64, Violation> {
        let missing = self
            .acknowledged
            .range((key.to_owned(), kept + 1)..=(key.to_owned(), u64::MAX));
        let is_reported = |at_ms: u64| loss_from_ms.is_some_and(|from_ms| from_ms <= at_ms);
        match missing.clone().find(|&(_, &at_ms)| !is_reported(at_ms)) {
            Some(((_, version), at_ms)) => broken(format!(
                "{key} lacks version {version} of {at_ms}, and the plan reports a loss from {loss_from_ms:?}"
            )),
            None => Ok(missing.count() as u64),
        }
    }

    /// Takes a record that a recovery will load.
    pub fn see_recovered(&mut self, service: &str, record: &Record) {
        let from = Position::new(service, &record.key);
        match &record.data {
            Data::Message {
                to,
                number,
                body: MessageBody::Inline(Body::Attach { .. } | Body::Leave { .. }),
                ..
            } => _ = self.repeatable.insert((from, to.name(), *number)),
            Data::Sending { to, state } if state.acked == 0 => {
                _ = self.continued.insert((from, to.name(), state.session))
            }
            _ => {}
        }
    }

    pub fn see(&mut self, event: &Event) -> Result<(), Violation> {
        let Event::Message {
            delivered,
            at,
            from,
            to,
            session,
            number,
            letter,
            ..
        } = event
        else {
            return Ok(());
        };
        let name = (from.name(), to.name(), *session, *number);
        if !delivered {
            if self.recorded.insert((name.clone(), *at)) && self.lost_ranges.is_some() {
                if self.continued.contains(&(from.name(), to.name(), *session)) {
                    self.delivered.remove(&name);
                }
                self.owed.insert(name, letter.clone());
            }
            return Ok(());
        }
        if self.owed.get(&name) == Some(letter) {
            self.owed.remove(&name);
        }
        let first = *self.delivered.entry(name.clone()).or_insert(*at);
        // A recovered receiver may have lost the first delivery.
        let is_recovered = self.lost_ranges.iter().flatten().any(|range| range.contains(to));
        let is_repeatable = self.repeatable.contains(&(from.name(), to.name(), *number));
        match first == *at || is_recovered || is_repeatable || self.in_doubt.contains(&(from.name(), to.name())) {
            true => Ok(()),
            false => broken(format!("{name:?} is delivered at {first:?}, and again at {at:?}")),
        }
    }

    pub fn missing(&self) -> Option<String> {
        let (name, _) = self.owed.first_key_value()?;
        Some(format!("{name:?} was recorded, and never delivered"))
    }
}
