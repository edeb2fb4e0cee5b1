//! Walks over a shard's entities. It jumps over [gaps](super::gaps), and over the other rows of an entity that has many.
use std::ops::ControlFlow;

use bytes::Bytes;
use isx_protocol::key::{KeyRange, Position, RowKind, row_key, split_row_key};
use isx_protocol::schema::index;

use super::Replica;
use super::gaps::Gaps;
use isx_state::budget::Budgeted;
use isx_state::entity::document::head::Head;
use isx_state::entity::document::packing::decode_current;
use isx_state::marks::{Mark, reached};
use isx_state::rows::{State, StateError};

/// A deleted index entry still nominates its entity for this long. The message that deletes an entry usually arrives before the one
/// that adds its successor, so an entity that changes all the time would often have no entry at all. Unit: ms.
const GRACE_MS: u64 = 2_000;
/// Reading fewer deleted entities costs less than a jump.
const GAP_ENTRIES_MIN: usize = 16;
/// An entity with so many other rows may have thousands.
const OTHER_ROWS_MAX: usize = 6;

/// Takes an entity, or an index entry that was deleted a moment ago. Returns false to stop before it.
pub(crate) type HeadVisitor<'a> = dyn FnMut(&Position, Head) -> bool + 'a;

struct Walk<'w> {
    rows: &'w Budgeted<'w>,
    gaps: &'w mut Gaps,
    visit: &'w mut HeadVisitor<'w>,
    /// The wall clock, if the shard is an index's.
    index_now_ms: Option<u64>,
    backward: bool,
    other_rows: usize,
    /// The deleted entities that were passed last, and their number.
    deleted: Option<(KeyRange, usize)>,
}

enum Step {
    Next,
    Jump(Position),
    Stop(Position),
}

impl Replica {
    /// Visits the entities in a part of the shard's range. Returns where to continue, if the visitor or the budget stops it.
    pub(crate) fn walk_heads(
        &self,
        range: KeyRange,
        backward: bool,
        wall_ms: u64,
        rows: &Budgeted<'_>,
        visit: &mut HeadVisitor<'_>,
    ) -> Result<Option<Position>, StateError> {
        let mut walk = Walk {
            rows,
            gaps: &mut self.valid_gaps(),
            visit,
            index_now_ms: index::parts(self.shard.range.service()).map(|_| wall_ms),
            backward,
            other_rows: 0,
            deleted: None,
        };
        let stop = walk.run(range)?;
        walk.record_gap();
        Ok(stop)
    }

    pub(super) fn valid_gaps(&self) -> std::cell::RefMut<'_, Gaps> {
        let mut gaps = self.gaps.borrow_mut();
        gaps.validate(self.term(), self.shard.epoch, self.residue().deleted.max(0) as u64);
        gaps
    }
}

impl Walk<'_> {
    fn run(&mut self, mut range: KeyRange) -> Result<Option<Position>, StateError> {
        let (rows, backward) = (self.rows, self.backward);
        while range.start < range.end {
            let gap = self.gaps.first_in(&range, backward);
            let (start, end) = match &gap {
                Some(gap) if backward => (&gap.end, &range.end),
                Some(gap) => (&range.start, &gap.start),
                None => (&range.start, &range.end),
            };
            let mut step = Ok(Step::Next);
            let mut visit = |row: &Bytes, value: Option<&Bytes>| {
                step = self.step(row, value);
                if matches!(step, Ok(Step::Next)) {
                    ControlFlow::Continue(())
                } else {
                    ControlFlow::Break(())
                }
            };
            if backward {
                rows.scan_backward(&start.0, &end.0, &mut visit)?;
            } else if start < end {
                rows.scan_with_removed(&start.0, &end.0, &mut visit)?;
            }
            let next = match (step?, gap) {
                (Step::Stop(next), _) => return Ok(Some(next)),
                (Step::Jump(next), _) => next,
                (Step::Next, None) => break,
                (Step::Next, Some(gap)) => {
                    self.pass_deleted(gap.clone(), GAP_ENTRIES_MIN);
                    if backward { gap.start } else { gap.end }
                }
            };
            *if backward { &mut range.end } else { &mut range.start } = next;
        }
        Ok(None)
    }

    fn step(&mut self, row: &Bytes, value: Option<&Bytes>) -> Result<Step, StateError> {
        let Some((position, kind, _)) = split_row_key(row) else {
            return Ok(Step::Next);
        };
        let (is_head, is_last) = (kind == RowKind::Head as u8, self.rows.is_spent());
        self.other_rows = if is_head {
            0
        } else {
            self.other_rows % OTHER_ROWS_MAX + 1
        };
        let leaves = is_last || self.other_rows == OTHER_ROWS_MAX;
        let is_taken = if is_head {
            self.take(&position, row, value)?
        } else if leaves && self.backward {
            let row = row_key(&position, RowKind::Head, &[]);
            self.take(&position, &row, self.rows.get(&row)?.as_ref())?
        } else {
            true
        };
        if is_taken && !leaves {
            return Ok(Step::Next);
        }
        if is_last {
            reached(Mark::ListingIsCut);
        }
        let next = if is_taken == self.backward {
            position
        } else {
            position.successor()
        };
        Ok(if is_taken && !is_last {
            Step::Jump(next)
        } else {
            Step::Stop(next)
        })
    }

    fn take(&mut self, position: &Position, row: &Bytes, value: Option<&Bytes>) -> Result<bool, StateError> {
        let head = value.map(|value| decode_current(row, value)).transpose()?;
        let is_recent = |head: &Head| {
            self.index_now_ms
                .is_some_and(|now_ms| head.updated_ms.abs_diff(now_ms) < GRACE_MS)
        };
        let Some(head) = head.filter(|head| head.exists || is_recent(head)) else {
            self.pass_deleted(
                KeyRange {
                    start: position.clone(),
                    end: position.successor(),
                },
                1,
            );
            return Ok(true);
        };
        self.record_gap();
        Ok((self.visit)(position, head))
    }

    fn pass_deleted(&mut self, mut range: KeyRange, mut count: usize) {
        if let Some((earlier, more)) = self.deleted.take() {
            range.start = range.start.min(earlier.start);
            range.end = range.end.max(earlier.end);
            count += more;
        }
        self.deleted = Some((range, count));
    }

    fn record_gap(&mut self) {
        if let Some((gap, GAP_ENTRIES_MIN..)) = self.deleted.take() {
            self.gaps.insert(gap);
        }
    }
}
