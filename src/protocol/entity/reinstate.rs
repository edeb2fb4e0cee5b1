//! The whole state of an entity, as a backup or an export has it. [`Change::Reinstate`](crate::request::Change) puts it back.
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::error::{Code, WireError};
use crate::timer::{TIMERS_MAX, Timer};

/// The most pools whose amounts one state can have.
const POOLS_MAX: usize = 256;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Saved {
    pub document: Bytes,
    /// Unit: ms since 1970.
    pub expires_ms: Option<u64>,
    /// The version that was saved. The entity refuses if it has had an outside effect since.
    pub version: u64,
    /// When that version was made. Unlike its number, this has a meaning in another cluster. Unit: ms since 1970.
    pub updated_ms: u64,
    pub extras: Extras,
    /// Puts the entity back in spite of outside effects, and leaves out the timers that the schema refuses.
    pub is_forced: bool,
}

/// What an entity has besides its document and its expiry.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Extras {
    pub timers: Vec<SavedTimer>,
    /// The confirmed amount of each pool.
    pub confirmed: Vec<(String, i64)>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedTimer {
    pub timer: Timer,
    pub stage: Stage,
    /// Whether the schema has set it.
    pub is_declared: bool,
}

/// How far a timer is. Times are in milliseconds since 1970.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Stage {
    /// The leader has yet to compute the first tick after this time.
    Unscheduled(u64),
    Due(u64),
    /// A declared timer stays in the list, so that later writes do not set it again.
    Fired,
}

impl Saved {
    pub(crate) fn check(&self) -> Result<(), WireError> {
        let Extras { timers, confirmed } = &self.extras;
        let bad = |text: &str| Err(WireError::new(Code::BadRequest, text));
        // An entity also remembers the fired timers that its schema no longer has.
        if timers.len() > 3 * TIMERS_MAX || confirmed.len() > POOLS_MAX {
            return bad("the saved state has too many timers or pools");
        }
        if confirmed.iter().any(|(_, amount)| *amount < 0) {
            return bad("a confirmed amount is negative");
        }
        for (at, saved) in timers.iter().enumerate() {
            saved.timer.check()?;
            if timers[..at].iter().any(|other| other.timer.name == saved.timer.name) {
                return bad("two saved timers have the same name");
            }
        }
        crate::syntax::check_document(&self.document)
    }
}
