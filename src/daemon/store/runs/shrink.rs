//! Returns the free pages of the state file to the file system, by punching holes. redb itself only truncates the file's end,
//! and compacts only a file that has no reader.
use std::io;

use crate::layout::Cause;
use crate::pages::tables::File;

/// One step punches at most this much, because the file system may delay the log meanwhile. Unit: bytes.
const STEP_BYTES: u64 = 64 << 20;
/// The least that one hole counts for. Unit: bytes.
const HOLE_COST: u64 = 512 << 10;
/// Commits in a row that may find freed pages still in use by a reader.
const ATTEMPTS_MAX: u32 = 8;

/// One pass over the file.
#[derive(Debug, Default)]
pub(super) struct Shrink {
    offset: u64,
    attempts: u32,
}

pub(super) enum Progress {
    /// Readers should move to the newest commit before the next step.
    More,
    Blocked,
    Done,
}

impl Shrink {
    /// Commits, and punches some of the pages that are then free.
    pub(super) fn step(&mut self, file: &File) -> Result<Progress, Cause> {
        file.write(true, |_| Ok(()))?;
        Ok(self.punch(file).unwrap_or_else(|error| {
            tracing::warn!("cannot return free space to the file system: {error}; the state file will reuse it");
            Progress::Done
        }))
    }

    fn punch(&mut self, file: &File) -> io::Result<Progress> {
        let Some(file) = file.shortcuts() else {
            return Ok(Progress::Done);
        };
        let Some(free) = file.free_ranges()? else {
            self.attempts = (self.attempts + 1) % ATTEMPTS_MAX;
            return Ok(if self.attempts == 0 {
                Progress::Blocked
            } else {
                Progress::More
            });
        };
        let mut budget = STEP_BYTES;
        for range in free {
            let start = range.start.max(self.offset);
            if start < range.end {
                self.offset = range.end.min(start + budget);
                file.punch(start..self.offset)?;
                budget = budget.saturating_sub(HOLE_COST.max(self.offset - start));
            }
            if budget == 0 {
                return Ok(Progress::More);
            }
        }
        Ok(Progress::Done)
    }
}
