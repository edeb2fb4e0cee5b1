//! Answers `Request::Scan`: the keys of one shard, in either direction.
use std::collections::BTreeSet;
use std::ops::ControlFlow;

use bytes::Bytes;

use super::serve::Reader;
use crate::entity::machine::decode_current;
use crate::replica::gaps::Gaps;
use crate::state::{State, StateError};
use isx_protocol::error::{Code, WireError};
use isx_protocol::key::{KeyOrder, KeyRange, Position, RowKind, row_key, split_row_key};
use isx_protocol::request::{LIST_BYTES_MAX, ListItem, Response};
use isx_protocol::schema::index;

/// A deleted entry still nominates its entity for this long. The message that deletes an entry usually arrives before the one that
/// adds its successor, so an entity that changes all the time would often have no entry at all. Unit: ms.
const GRACE_MS: u64 = 2_000;
/// Reading fewer deleted entries costs less than a jump.
const GAP_ENTRIES_MIN: usize = 16;

struct Scan<'s> {
    reader: &'s Reader<'s>,
    gaps: &'s mut Gaps,
    is_index: bool,
    backward: bool,
    limit: usize,
    items: Vec<ListItem>,
    bytes: usize,
    /// The entities that `items` nominate.
    nominated: BTreeSet<String>,
    /// The deleted entries that were passed last, and their number.
    deleted: Option<(KeyRange, usize)>,
}

impl Reader<'_> {
    pub(super) fn scan(
        &self,
        from: &Position,
        to: &Position,
        limit: u32,
        backward: bool,
    ) -> Result<Response, StateError> {
        let shard = &self.replica.shard;
        if shard.range.order() == KeyOrder::Hashed {
            let text = format!("{} is hashed, so it cannot be read in key order", shard.range.service());
            return Ok(Response::Error(WireError::new(Code::OtherKeyOrder, text)));
        }
        let mut gaps = self.replica.gaps.borrow_mut();
        gaps.validate(self.replica.term(), shard.epoch);
        let mut scan = Scan {
            reader: self,
            gaps: &mut gaps,
            is_index: index::parts(shard.range.service()).is_some(),
            backward,
            limit: limit as usize,
            items: Vec::new(),
            bytes: 0,
            nominated: BTreeSet::new(),
            deleted: None,
        };
        let (start, end) = (from.max(&shard.range.start), to.min(&shard.range.end));
        let stop = scan.run(KeyRange {
            start: start.clone(),
            end: end.clone(),
        })?;
        scan.record_gap();
        let next = stop.unwrap_or_else(|| if backward { start } else { end }.clone());
        let has_more = if backward { next > *from } else { next < *to };
        Ok(Response::Listed {
            items: scan.items,
            next: has_more.then_some(next),
        })
    }
}

impl Scan<'_> {
    /// Returns where to continue, if it stops within the range.
    fn run(&mut self, mut range: KeyRange) -> Result<Option<Position>, StateError> {
        let rows = self.reader.rows;
        while range.start < range.end {
            let gap = self.gaps.first_in(&range, self.backward);
            let (start, end) = match &gap {
                Some(gap) if self.backward => (&gap.end, &range.end),
                Some(gap) => (&range.start, &gap.start),
                None => (&range.start, &range.end),
            };
            let (backward, mut stop) = (self.backward, Ok(None));
            let mut visit = |row: &Bytes, value: &Bytes| {
                stop = self.visit(row, value);
                if stop == Ok(None) {
                    ControlFlow::Continue(())
                } else {
                    ControlFlow::Break(())
                }
            };
            if backward {
                rows.scan_backward(&start.0, &end.0, &mut visit)?;
            } else if start < end {
                rows.scan(&start.0, &end.0, &mut visit)?;
            }
            let (Some(gap), Ok(None)) = (gap, &stop) else {
                return stop;
            };
            if backward {
                range.end = gap.start.clone();
            } else {
                range.start = gap.end.clone();
            }
            self.pass_deleted(gap, GAP_ENTRIES_MIN);
        }
        Ok(None)
    }

    fn visit(&mut self, row: &Bytes, value: &Bytes) -> Result<Option<Position>, StateError> {
        let Some((position, kind, _)) = split_row_key(row) else {
            return Ok(None);
        };
        let is_last = self.reader.rows.is_spent();
        let head = if kind == RowKind::Head as u8 {
            Some(value.clone())
        } else if is_last && self.backward {
            // Any number of the entity's other rows may lie between this one and its head.
            self.reader.rows.get(&row_key(&position, RowKind::Head, &[]))?
        } else {
            None
        };
        let fits = head.map_or(Ok(true), |head| self.add(&position, row, &head))?;
        if fits && !is_last {
            return Ok(None);
        }
        Ok(Some(if fits == self.backward {
            position
        } else {
            position.successor()
        }))
    }

    /// Returns false if the entity belongs in the answer, and the answer is full.
    fn add(&mut self, position: &Position, row: &Bytes, value: &Bytes) -> Result<bool, StateError> {
        let head = decode_current(row, value)?;
        let is_recent = self.is_index && head.updated_ms.abs_diff(self.reader.clock.wall_ms) < GRACE_MS;
        if !head.exists && !is_recent {
            self.pass_deleted(
                KeyRange {
                    start: position.clone(),
                    end: position.successor(),
                },
                1,
            );
            return Ok(true);
        }
        self.record_gap();
        let key = position.parts().1.unwrap_or_default();
        let is_new = self.nominated.insert(index::entity_of(key).unwrap_or(key).to_owned());
        if !head.exists && !is_new {
            return Ok(true);
        }
        if self.items.len() >= self.limit || self.bytes >= LIST_BYTES_MAX {
            return Ok(false);
        }
        self.bytes += key.len() + 32;
        self.items.push(ListItem {
            key: key.to_owned(),
            version: head.version,
            updated_ms: head.updated_ms,
            bytes: head.document.len() as u32,
            document: Bytes::new(),
            expires_ms: None,
        });
        Ok(true)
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
        if let Some((gap, GAP_ENTRIES_MIN..)) = self.deleted.take().filter(|_| self.is_index) {
            self.gaps.insert(gap);
        }
    }
}
