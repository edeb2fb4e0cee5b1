//! Makes an entry take effect whole or not at all, so that a bad one stops one replica and not the node.
use std::cell::Cell;
use std::panic::{AssertUnwindSafe, catch_unwind};

use super::Entry;
use crate::rows::{State, StateError};
use crate::shard::{SavePoint, ShardState};

/// The changes of one entry to a shard's state and rows, until they are committed or undone.
#[must_use]
pub struct Transaction {
    /// `None` for an entry about the shard's shape, which cannot be undone.
    saved: Option<SavePoint>,
}

/// Why an entry was not applied.
#[derive(Debug)]
pub enum Failure {
    /// This build cannot read or apply the entry, and has undone it. The replica must stop before it, and a directory
    /// must be loaded from its rows again.
    Blocked {
        why: String,
        /// Undone rows keep their memory until the next checkpoint.
        written_bytes: usize,
    },
    /// The state may be half changed. The node must stop.
    Fatal(StateError),
}

impl Transaction {
    pub(super) fn begin(shard: &mut ShardState, entry: &Entry, rows: &mut dyn State) -> Self {
        rows.begin();
        let saved = shard.save();
        Self {
            saved: (!entry.is_about_shape()).then_some(saved),
        }
    }

    /// Runs work that belongs to the entry. If the entry can be undone, a panic becomes an error for [`Transaction::abort`].
    pub fn guard<T>(&self, work: impl FnOnce() -> Result<T, StateError>) -> Result<T, StateError> {
        if self.saved.is_some() { guarded(work) } else { work() }
    }

    /// Returns the size of the keys and values that the entry wrote.
    pub fn commit(self, rows: &mut dyn State) -> usize {
        let written_bytes = rows.made();
        rows.commit();
        written_bytes
    }

    pub fn abort(self, error: StateError, shard: &mut ShardState, rows: &mut dyn State) -> Failure {
        match (error, self.saved) {
            (StateError::Malformed(why), Some(saved)) => {
                let written_bytes = rows.made();
                rows.undo();
                shard.roll_back(saved);
                Failure::Blocked { why, written_bytes }
            }
            (error, _) => Failure::Fatal(error),
        }
    }
}

thread_local! {
    static GUARDED: Cell<bool> = const { Cell::new(false) };
}

/// Whether this thread applies an entry, so that a panic is caught and stops one copy only.
pub fn is_guarded() -> bool {
    GUARDED.get()
}

/// Runs what applies an entry. A panic becomes an error.
fn guarded<T>(work: impl FnOnce() -> Result<T, StateError>) -> Result<T, StateError> {
    GUARDED.set(true);
    let outcome = catch_unwind(AssertUnwindSafe(work));
    GUARDED.set(false);
    outcome.unwrap_or_else(|panic| {
        let text = panic.downcast_ref::<String>().map(String::as_str);
        let text = text
            .or_else(|| panic.downcast_ref::<&str>().copied())
            .unwrap_or("no message");
        let cut = text.char_indices().nth(WHY_CHARS_MAX).map_or(text.len(), |(at, _)| at);
        Err(StateError::Malformed(format!("applying it panicked: {}", &text[..cut])))
    })
}

/// Longest told part of a panic's message. Unit: characters.
const WHY_CHARS_MAX: usize = 200;
