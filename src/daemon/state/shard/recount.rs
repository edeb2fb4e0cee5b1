//! Makes a replica's totals exact after a split has halved them.
//!
//! Each replica scans its own rows, a few per tick, so no log entry is needed and a sleeping shard stays asleep. Writes to rows that the
//! scan has passed correct its sums. A restart, a snapshot or a new range starts it again.
use std::ops::ControlFlow;

use bytes::Bytes;

use super::ShardState;
use crate::entity::document::packing::decode_current;
use crate::entity::document::subject::residue;
use crate::entity::handlers::workflow;
use crate::history;
use crate::rows::{RowVisitor, State, StateError};
use crate::slice::Slice;
use isx_protocol::history::wire::KEY_SPACE;
use isx_protocol::key::{RowKind, split_row_key};
use isx_protocol::reclaim::Residue;

/// What visiting a row costs beyond its value. Unit: bytes.
pub const ROW_COST: usize = 256;

/// The sums of all rows before `next`.
#[derive(Debug)]
pub(crate) struct Recount {
    next: Bytes,
    entities: u64,
    bytes: u64,
    residue: Residue,
    history_bytes: u64,
}

impl Recount {
    /// Adds a row to the sums, or subtracts it if `sign` is -1.
    fn add(&mut self, sign: i64, row: &Bytes, value: &Bytes) {
        if row.first() == Some(&KEY_SPACE) {
            let bytes = sign * (row.len() + value.len()) as i64;
            self.history_bytes = self.history_bytes.saturating_add_signed(bytes);
            return;
        }
        let Some((position, kind, rest)) = split_row_key(row) else {
            return;
        };
        let journal = workflow::counted_bytes(kind, &rest, value);
        self.bytes = self.bytes.saturating_add_signed(sign * journal as i64);
        self.residue.sources += sign * i64::from(kind == RowKind::Source as u8);
        let Some(Ok(head)) = (kind == RowKind::Head as u8).then(|| decode_current(row, value)) else {
            return;
        };
        self.residue += residue(&head, row, value).map(|count| sign * count);
        if head.exists {
            let bytes = position.parts().1.map_or(0, str::len) + head.document.len();
            self.entities = self.entities.saturating_add_signed(sign);
            self.bytes = self.bytes.saturating_add_signed(sign * bytes as i64);
        }
    }
}

impl ShardState {
    /// Whether the totals are estimates that this replica will correct.
    pub fn needs_recount(&self) -> bool {
        self.extension.needs_recount
    }

    pub(super) fn start_recount(&mut self) {
        self.extension.needs_recount = self.apply_level().recounts_totals();
        self.recount = None;
    }

    /// Scans rows until the range or the budget ends. Unit: bytes.
    pub fn recount_some(&mut self, budget: &mut usize, state: &dyn State) -> Result<(), StateError> {
        let range = &self.shard.range;
        let mut recount = self.recount.take().unwrap_or_else(|| Recount {
            next: match self.retained() {
                Some(_) => history::row::start(&range.start),
                None => range.start.0.clone(),
            },
            history_bytes: 0,
            entities: 0,
            bytes: 0,
            residue: Residue::default(),
        });
        let mut next = None;
        // History rows lie before those of entities.
        let history = (recount.next.clone(), history::row::start(&range.end));
        let entities = ((&recount.next).max(&range.start.0).clone(), range.end.0.clone());
        let history = self.retained().map(|_| history).filter(|(start, end)| start < end);
        for (start, end) in history.into_iter().chain([entities]) {
            state.scan_with_removed(&start, &end, &mut |row, value| {
                if *budget == 0 {
                    next = Some(Bytes::copy_from_slice(row));
                    return ControlFlow::Break(());
                }
                *budget = budget.saturating_sub(ROW_COST + value.map_or(0, Bytes::len));
                value.iter().for_each(|value| recount.add(1, row, value));
                ControlFlow::Continue(())
            })?;
            if next.is_some() {
                break;
            }
        }
        match next {
            Some(next) => self.recount = Some(Recount { next, ..recount }),
            None => {
                (self.entities, self.bytes) = (recount.entities, recount.bytes);
                self.extension.needs_recount = false;
                self.extension.residue = recount.residue;
                self.edit_history(|history| history.bytes = recount.history_bytes);
            }
        }
        Ok(())
    }

    /// Runs `apply`, which must keep the shard's range, and corrects a running recount for the rows that it writes.
    pub(crate) fn counting<T>(
        &mut self,
        state: &mut dyn State,
        apply: impl FnOnce(&mut Self, &mut dyn State) -> Result<T, StateError>,
    ) -> Result<T, StateError> {
        let Some(recount) = self.recount.take() else {
            return apply(self, state);
        };
        let recount = Some(recount);
        let mut counting = Counting { state, recount };
        let applied = apply(self, &mut counting)?;
        self.recount = counting.recount;
        Ok(applied)
    }
}

/// Rows that report their changes to a recount.
struct Counting<'a> {
    state: &'a mut dyn State,
    /// `None` once a change could not be followed.
    recount: Option<Recount>,
}

impl State for Counting<'_> {
    fn put(&mut self, key: Bytes, value: Option<Bytes>) {
        if let Some(recount) = self.recount.as_mut().filter(|recount| key < recount.next) {
            value.iter().for_each(|value| recount.add(1, &key, value));
            match self.state.get(&key) {
                Ok(old) => old.iter().for_each(|old| recount.add(-1, &key, old)),
                Err(_) => self.recount = None,
            }
        }
        self.state.put(key, value);
    }

    fn undo(&mut self) {
        self.recount = None;
        self.state.undo();
    }

    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StateError> {
        self.state.get(key)
    }

    fn scan(
        &self,
        start: &[u8],
        end: &[u8],
        visit: &mut dyn FnMut(&Bytes, &Bytes) -> ControlFlow<()>,
    ) -> Result<(), StateError> {
        self.state.scan(start, end, visit)
    }

    fn scan_with_removed(&self, start: &[u8], end: &[u8], visit: &mut RowVisitor<'_>) -> Result<(), StateError> {
        self.state.scan_with_removed(start, end, visit)
    }

    fn begin(&mut self) {
        self.state.begin();
    }

    fn made(&self) -> usize {
        self.state.made()
    }

    fn commit(&mut self) {
        self.state.commit();
    }

    fn keep(&mut self, slice: Slice) {
        self.state.keep(slice);
    }
}
