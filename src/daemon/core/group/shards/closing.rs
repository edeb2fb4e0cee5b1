//! Closing a shard whose service is being dropped: the same standstill as for a merge, into the directory, and only of a
//! shard that has nothing left in it.
use std::ops::ControlFlow;

use crate::replica::Replica;
use isx_protocol::error::{Code, WireError};
use isx_protocol::id::DIRECTORY_SHARD;
use isx_protocol::shard_map::ShardDescriptor;
use isx_state::budget::Budgeted;
use isx_state::command::Command;
use isx_state::marks::{Mark, reached};
use isx_state::rows::State;

/// Why a copy of a dropped service's shard goes.
pub(crate) const DROPPED: &str = "its service was dropped";

/// The command with which a leader closes its shard. A `Seal` makes each replica scan all rows, so a large shard is judged here
/// by its counts. Other commands pass unchanged.
pub(crate) fn prepare(
    replica: &Replica,
    command: Command,
    is_drained: Option<bool>,
    state: &dyn State,
) -> Result<Command, WireError> {
    let Command::Seal {
        into: DIRECTORY_SHARD,
        epoch,
        left_epoch,
        ..
    } = command
    else {
        return Ok(command);
    };
    let id = replica.shard.id;
    if !replica.has_served_level() || is_small(&replica.shard, state) {
        return Ok(command);
    }
    let left = match is_drained.filter(|_| !replica.needs_recount()) {
        None => return Err(WireError::new(Code::Busy, format!("{id} is still counting its rows"))),
        _ if replica.entities > 0 => "it has entities",
        _ if replica.residue().sources > 0 => "deleted entities still have sessions with their senders",
        Some(false) => "deleted entities still have messages or sessions open",
        Some(true) => {
            reached(Mark::ClosedByCounts);
            return Ok(Command::Close {
                epoch,
                left_epoch,
                place: replica.history,
            });
        }
    };
    Err(WireError::new(Code::UnsafeOp, format!("{id} can't be closed: {left}")))
}

/// Whether one step can read all rows. An unreadable row counts as the end, where the `Seal` will report it.
fn is_small(shard: &ShardDescriptor, state: &dyn State) -> bool {
    let rows = Budgeted::new(state);
    for (start, end) in shard.range.row_ranges() {
        let _ = rows.scan_with_removed(&start, &end, &mut |_, _| {
            if rows.is_spent() {
                ControlFlow::Break(())
            } else {
                ControlFlow::Continue(())
            }
        });
    }
    !rows.is_spent()
}
