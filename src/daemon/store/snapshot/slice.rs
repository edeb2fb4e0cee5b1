//! Slices of rows that are kept as they were at one log entry, to be summed up on another thread.
use crate::snapshot::SnapshotRows;
use isx_protocol::message::SliceSum;
use isx_state::rows::StateError;
use isx_state::slice::{Slice, Summing};

/// A slice of rows exactly as they were when it was kept. It keeps the state file from reusing pages while it lives.
pub struct KeptSlice {
    slice: Slice,
    rows: Result<SnapshotRows, StateError>,
}

impl KeptSlice {
    /// `rows` are those of the slice, or why they can't be had.
    pub(crate) fn new(slice: Slice, rows: Result<SnapshotRows, StateError>) -> Self {
        Self { slice, rows }
    }

    /// Reads the rows, their checksums included.
    pub fn sum(self) -> SliceSum {
        let mut rows = match self.rows {
            Ok(rows) => rows,
            Err(error) => return unreadable(error),
        };
        let mut sum = Summing::new(&self.slice);
        for row in &mut rows {
            match row {
                Ok((key, value)) if sum.add(&key, &value) => {}
                Ok((key, _)) => return sum.end(Some(key)),
                Err(error) => return unreadable(error),
            }
        }
        sum.end(None)
    }
}

fn unreadable(error: StateError) -> SliceSum {
    match error {
        StateError::Checksum { key } => SliceSum::Damaged { row: key },
        // The node finds out by itself when its file can't be read at all.
        StateError::Io(_) | StateError::Malformed(_) => SliceSum::Unread,
    }
}
