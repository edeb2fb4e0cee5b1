//! S4 WHOLE for the entries of a continuous backup: none has a lower stamp than its cause. Every cut relies on that, but a
//! violation rarely falls on the edge of one.
use std::collections::BTreeMap;

use isx_protocol::journal::Stamp;
use isx_protocol::key::{KeyRange, Position};
use isx_state::backup::follow::round::Round;
use isx_state::backup::record::{Data, Record};
use isx_state::journal::row;

use super::{Property, Violation};

/// Sender, receiver, session and number.
type Name = (Position, Position, u64, u64);

/// The steps of a message, each of which causes the next.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Step {
    Sent,
    Applied,
    Acknowledged,
}

fn broken(text: impl ToString) -> Violation {
    Violation::new(Property::Whole, text.to_string())
}

/// The steps that an entry's rows show.
fn steps(service: &str, records: &[Record]) -> Vec<(Name, Step)> {
    let mut steps = Vec::new();
    for record in records {
        let own = Position::new(service, &record.key);
        match &record.data {
            Data::Receiving { from, state } => {
                steps.push(((from.name(), own, state.session, state.last), Step::Applied))
            }
            Data::Sending { to, state } => {
                let name = |number| (own.clone(), to.name(), state.session, number);
                let sent = records.iter().filter_map(|other| match &other.data {
                    Data::Message { to: goal, number, .. } if other.key == record.key && goal == to => Some(*number),
                    _ => None,
                });
                // One entry can close a session and send the first message of the next.
                let sent = sent.filter(|number| (state.acked + 1..state.next).contains(number));
                steps.extend(sent.map(|number| (name(number), Step::Sent)));
                steps.push((name(state.acked), Step::Acknowledged));
            }
            _ => {}
        }
    }
    steps.retain(|((.., number), _)| *number > 0);
    steps
}

/// The rounds must belong to one journal, during which no service was created again.
pub fn judge_stamps(rounds: &[Round]) -> Result<(), Violation> {
    let mut entries = Vec::from_iter(rounds.iter().flat_map(|round| &round.entries));
    entries.sort_by_key(|entry| entry.number);
    let mut latest: Vec<(KeyRange, Stamp)> = Vec::new();
    let mut first: BTreeMap<(Name, Step), Stamp> = BTreeMap::new();
    for entry in entries {
        let (header, writes) = row::decode(&entry.row).ok_or_else(|| broken("a journal row is malformed"))?;
        let (range, stamp) = (header.range, header.stamp);
        if let Some((_, earlier)) = latest
            .iter()
            .find(|(own, earlier)| own.overlaps(&range) && *earlier > stamp)
        {
            return Err(broken(format!(
                "the stamp of {range} falls from {earlier:?} to {stamp:?}"
            )));
        }
        let records = writes
            .iter()
            .filter_map(|(row, value)| Record::from_row(row, value.as_ref()?).ok()?);
        for step in steps(range.service(), &Vec::from_iter(records)) {
            first.entry(step).or_insert(stamp);
        }
        latest.retain(|(own, _)| *own != range);
        latest.push((range, stamp));
    }
    for (((name, cause), earlier), ((other, effect), later)) in first.iter().zip(first.iter().skip(1)) {
        if name == other && earlier > later {
            return Err(broken(format!(
                "{name:?} is {cause:?} at {earlier:?}, and {effect:?} at {later:?}"
            )));
        }
    }
    Ok(())
}
