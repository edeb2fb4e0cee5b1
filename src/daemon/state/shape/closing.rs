//! Decides whether a shard is empty, so that the drop of its service may close it.
use std::ops::ControlFlow;

use crate::command::Command;
use crate::entity::document::packing;
use crate::row_kinds::{self, BlocksDrop};
use crate::rows::{State, StateError};
use crate::shard::ShardState;
use isx_protocol::error::{Code, WireError};
use isx_protocol::key::{RowKind, split_row_key, work_start};
use isx_protocol::shard_map::ShardDescriptor;

/// Why this copy does not let its shard be closed.
pub fn refusal(
    shard: &ShardState,
    is_written_off: bool,
    command: &Command,
    state: &dyn State,
) -> Result<Option<WireError>, StateError> {
    // Rows that stopped at some entry may look empty where the others' are not: it must not say that it is closed.
    if is_written_off {
        let text = format!("whether {} is empty can't be seen in damaged rows", shard.shard.id);
        return Ok(Some(WireError::new(Code::UnsafeOp, text)));
    }
    if shard.shard.sealed.is_some() {
        return Ok(None);
    }
    match command {
        Command::Close { place, .. } if *place == shard.history => Ok(None),
        Command::Close { .. } => Ok(Some(WireError::new(
            Code::Busy,
            format!("{} has changed since it was found empty", shard.shard.id),
        ))),
        _ => what_is_left(&shard.shard, state),
    }
}

/// What is in the way of closing a shard: an entity, or what one that was deleted still has to do with others. What remains
/// of deleted entities alone is a memory of versions and requests, and goes. A session with a tentative operation in it is not
/// closed, so the rows of sessions speak for those as well.
fn what_is_left(shard: &ShardDescriptor, state: &dyn State) -> Result<Option<WireError>, StateError> {
    let (start, end) = (&shard.range.start, &shard.range.end);
    let (mut left, mut bad) = (None, None);
    let mut rows = 0;
    let mut visit = |row: &bytes::Bytes, value: &bytes::Bytes| {
        rows += 1;
        if rows > ROWS_LOOKED_AT_MAX {
            let halves = "where most are deleted entities, halves of it can be looked at after a split";
            left = Some(format!("it has more than {ROWS_LOOKED_AT_MAX} rows, and {halves}"));
            return ControlFlow::Break(());
        }
        let Some((position, kind, _)) = split_row_key(row) else {
            return ControlFlow::Continue(());
        };
        let what = match RowKind::of(kind).map(|kind| row_kinds::describe(kind).blocks_drop) {
            None | Some(BlocksDrop::No) => return ControlFlow::Continue(()),
            Some(BlocksDrop::Yes(what)) => what,
            Some(BlocksDrop::IfExists(what)) => match packing::decode_head(row, value) {
                Ok(head) if head.exists => what,
                Ok(_) => return ControlFlow::Continue(()),
                Err(error) => {
                    bad = Some(error);
                    return ControlFlow::Break(());
                }
            },
        };
        left = Some(format!("{position} {what}"));
        ControlFlow::Break(())
    };
    let mut is_done = false;
    for (start, end) in [(start.0.clone(), end.0.clone()), (work_start(start), work_start(end))] {
        if !is_done {
            state.scan(&start, &end, &mut |row, value| {
                let flow = visit(row, value);
                is_done = flow.is_break();
                flow
            })?;
        }
    }
    if let Some(error) = bad {
        return Err(error);
    }
    Ok(left.map(|left| {
        let text = format!("{} can't be closed: {left}; nothing was changed", shard.id);
        WireError::new(Code::UnsafeOp, text)
    }))
}

/// What is looked at stands in the way of everything else that its node has to do. All copies have the same rows, and come to
/// the same end. Unit: rows.
const ROWS_LOOKED_AT_MAX: u32 = 100_000;
