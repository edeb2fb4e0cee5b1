//! S3 ONCE for workflows: an entry never changes, an operation has one record and one answer, a signal arrives once, and a run has one
//! end. It breaks if a turn may follow another worker's (mutant `AnyTurnCounts`). L2 DRAIN shows that every run ends.
use std::collections::{BTreeMap, BTreeSet};

use isx_protocol::workflow::Then;
use isx_state::entity::handlers::workflow::turn::id_after_restart;
use serde_json::{Value, json};

use super::{Property, Violation};

/// No simulated run restarts more often.
const RESTARTS_MAX: usize = 8;

/// Judges what clients and workers have seen of the runs.
#[derive(Debug, Default)]
pub struct Runs {
    last_number: u64,
    /// What has been seen of each run, by a description such as "entry 3".
    facts: BTreeMap<(String, String), Value>,
    /// The runs that have each signal, and whether a worker had seen it when it restarted that run.
    signals: BTreeMap<u64, BTreeMap<String, bool>>,
    counts: [u64; 4],
}

fn broken(text: String) -> Result<(), Violation> {
    Err(Violation::new(Property::Once, text))
}

fn id_of(entries: &[Value]) -> Option<&str> {
    entries.iter().find(|entry| entry["kind"] == "start")?["run"].as_str()
}

/// Whether restarts lead from one run to the other.
fn follows(earlier: &str, later: &str) -> bool {
    let [earlier, later] = [earlier, later].map(|id| u128::from_str_radix(id, 16).ok());
    let ids = std::iter::successors(earlier, |&id| Some(id_after_restart(id)));
    ids.take(RESTARTS_MAX + 1).any(|id| Some(id) == later)
}

impl Runs {
    /// A number for a signal, or for one execution of a step.
    pub fn next_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    /// Completed runs, restarts, results of children, and signals.
    pub fn counts(&self) -> [u64; 4] {
        self.counts
    }

    /// Returns whether the fact is new.
    fn agree(&mut self, run: &str, what: String, value: &Value) -> Result<bool, Violation> {
        match self.facts.insert((run.to_owned(), what.clone()), value.clone()) {
            Some(known) if known != *value => {
                broken(format!("{what} of run {run} was {known}, and is {value}")).map(|()| false)
            }
            known => Ok(known.is_none()),
        }
    }

    /// A journal from its beginning.
    pub fn read(&mut self, entries: &[Value]) -> Result<(), Violation> {
        let Some(run) = id_of(entries) else { return Ok(()) };
        for (at, entry) in entries.iter().enumerate() {
            self.agree(run, format!("entry {at}"), entry)?;
        }
        self.written(entries, None)
    }

    /// Entries that a run is known to have, in any order, and how a turn has closed it.
    pub fn written(&mut self, entries: &[Value], then: Option<&Then>) -> Result<(), Violation> {
        let Some(run) = id_of(entries) else { return Ok(()) };
        let mut seen = BTreeSet::new();
        for entry in entries {
            let signal = entry["value"].as_u64().filter(|_| entry["kind"] == "signal");
            let what = match signal {
                Some(number) => format!("signal {number}"),
                None if entry["kind"] == "cancel" => continue,
                None => format!("{} {}", entry["kind"], entry["id"]),
            };
            if !seen.insert(what.clone()) {
                return broken(format!("run {run} has {what} twice: {entries:?}"));
            }
            if self.agree(run, what, entry)? {
                self.counts[2] += u64::from(entry["kind"] == "reply" && entry["value"].is_array());
                self.counts[3] += u64::from(signal.is_some());
            }
            if let Some(number) = signal {
                let runs = self.signals.entry(number).or_default();
                *runs.entry(run.to_owned()).or_default() |= matches!(then, Some(Then::Restart { .. }));
                // A restart takes the signals along that its worker has not seen.
                let has_moved = |from: &String, to: &String| !runs[from] && follows(from, to);
                let run = &run.to_owned();
                let mut others = runs.keys().filter(|other| *other != run);
                if let Some(other) = others.find(|other| !has_moved(other, run) && !has_moved(run, other)) {
                    return broken(format!("{entry} has reached the runs {other} and {run}"));
                }
            }
        }
        let (end, count) = match then {
            Some(Then::Complete(result)) => (
                json!({"completed": serde_json::from_slice::<Value>(result).ok()}),
                Some(0),
            ),
            Some(Then::Cancelled(reason)) => (json!({"cancelled": reason}), None),
            Some(Then::Restart { .. }) => (json!("restarted"), Some(1)),
            _ => return Ok(()),
        };
        if let (true, Some(at)) = (self.agree(run, "the end".to_owned(), &end)?, count) {
            self.counts[at] += 1;
        }
        Ok(())
    }

    /// The document that a client got when it waited for a run.
    pub fn ended(&mut self, document: &Value) -> Result<(), Violation> {
        let end = match document["state"].as_str() {
            Some("completed") => json!({"completed": document["result"]}),
            Some("cancelled") => json!({"cancelled": document["error"]}),
            Some("parked") => return Ok(()),
            _ => return broken(format!("a wait has ended with {document}")),
        };
        self.agree(document["run"].as_str().unwrap_or_default(), "the end".to_owned(), &end)
            .map(drop)
    }
}
