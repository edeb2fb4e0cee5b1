//! Requests and timers of entities, below levels 2 and 3.
use std::ops::ControlFlow;

use crate::entity::document::head::Head;
use crate::entity::timers::schedule::{NamedTimer, replace};
use crate::entity::write::draft::{Draft, Stop};
use crate::entity::write::machine::{bucket_counts, request_bucket};
use crate::rows::{State, StateError};
use isx_protocol::key::Position;
use isx_protocol::schema::{Document, Schema};

/// Expired buckets go piecemeal with later writes, a bounded number of rows each.
pub(crate) fn expire_requests(
    head: &mut Head,
    position: &Position,
    now: u64,
    state: &mut dyn State,
) -> Result<(), StateError> {
    if let Some((first, last)) = head.overflow.filter(|&(first, _)| !bucket_counts(first, now)) {
        let mut expired = Vec::new();
        state.scan(
            &request_bucket(position, first),
            &request_bucket(position, first + 1),
            &mut |row, _| {
                expired.push(row.clone());
                if expired.len() < EXPIRE_ROWS_MAX {
                    ControlFlow::Continue(())
                } else {
                    ControlFlow::Break(())
                }
            },
        )?;
        if expired.len() < EXPIRE_ROWS_MAX {
            head.overflow = (first < last).then_some((first + 1, last));
        }
        for row in expired {
            state.put(row, None);
        }
    }
    Ok(())
}

/// Expired request rows removed along with one write. Unit: rows.
const EXPIRE_ROWS_MAX: usize = 64;

/// Level 2 replaces each declared timer that differs from the schema's, whatever its stage.
pub(crate) fn follow_timers(
    known: &[NamedTimer],
    schema: &Schema,
    document: &Document<'_>,
    draft: &mut Draft<'_>,
) -> Result<(), Stop> {
    for old in known.iter().filter(|old| old.is_declared) {
        if !schema.timers().any(|rule| rule.timer.name == old.timer.name) {
            replace(&old.timer.name, None, true, draft)?;
        }
    }
    for rule in schema.timers() {
        let (name, wanted) = (&rule.timer.name, rule.timer_for(document));
        let old = known.iter().find(|old| old.timer.name == *name);
        if old.map(|old| &old.timer) != wanted.as_ref() {
            replace(name, wanted, true, draft)?;
        }
    }
    Ok(())
}
