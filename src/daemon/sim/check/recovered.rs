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
    /// The session of each recovered pair, before and after the repairs.
    sessions: BTreeMap<(Position, Position), [u64; 2]>,
    /// The pending messages that a recovery has kept, by sender, receiver and number.
    kept: BTreeSet<(Position, Position, u64)>,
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

    /// Takes a record of a lost range before the repairs, and again if they keep it.
    pub fn see_recovered(&mut self, service: &str, record: &Record, is_repaired: bool) {
        let from = Position::new(service, &record.key);
        match &record.data {
            Data::Sending { to, state } => {
                self.sessions.entry((from, to.name())).or_default()[usize::from(is_repaired)] = state.session;
            }
            Data::Message { to, number, body, .. } if is_repaired => {
                if matches!(body, MessageBody::Inline(Body::Attach { .. } | Body::Leave { .. })) {
                    self.repeatable.insert((from.clone(), to.name(), *number));
                }
                self.kept.insert((from, to.name(), *number));
            }
            _ => {}
        }
    }

    /// A kept message is the same message, even if the repairs have given it another session.
    fn original_name(&self, (from, to, session, number): Name) -> Name {
        let is_kept = self.kept.contains(&(from.clone(), to.clone(), number));
        match self.sessions.get(&(from.clone(), to.clone())) {
            Some(&[before, after]) if is_kept && after == session => (from, to, before, number),
            _ => (from, to, session, number),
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
        let name = self.original_name((from.name(), to.name(), *session, *number));
        if !delivered {
            if self.recorded.insert((name.clone(), *at)) && self.lost_ranges.is_some() {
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
