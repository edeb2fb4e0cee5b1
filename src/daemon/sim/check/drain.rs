//! L2 DRAIN: after the last fault every message is applied, and finished pairs leave no rows. It breaks if a receiver acknowledges
//! messages that it has not applied (mutant `AcknowledgesEarly`), or if timers do not follow a split (`SplitForgetsTimers`).
//! `mail.rs` lists the missing messages.
use std::ops::ControlFlow;

use crate::machine::Machine;
use isx_protocol::key::{RowKind, split_row_key};
use isx_state::entity::document::packing;
use isx_state::entity::timers::timer;
use isx_state::row_kinds::{self, Lifetime};
use isx_state::rows::State;

/// A row of a pair that has nothing more to say to each other, or of something that has ended.
pub(crate) fn rows_left<'a>(living: impl Iterator<Item = &'a Machine>) -> Option<String> {
    let is_transient = |kind| row_kinds::describe(kind).lifetime == Lifetime::Transient;
    for machine in living {
        let Some(process) = &machine.process else {
            return Some(format!("{} is down", machine.id));
        };
        for replica in process.node.replicas().filter(|replica| replica.is_initialized()) {
            let mut left = None;
            for (start, end) in replica.shard.range.row_ranges() {
                let _ = process.store.scan(&start, &end, &mut |row, value| {
                    let is_left = |kind: u8, rest: &[u8]| {
                        // All that was put for a time has ended by now.
                        let head = (kind == RowKind::Head as u8).then(|| packing::decode_head(row, value));
                        if head.is_some_and(|head| head.is_ok_and(|head| head.expires.is_some())) {
                            return true;
                        }
                        let is_open = kind == RowKind::Tentative as u8 && matches!(rest.first(), Some(b'h' | b'r'));
                        // Requests outlast a run, and so does the timer that removes them.
                        let is_of_requests = kind == RowKind::Timer as u8 && *rest == *timer::of_requests();
                        RowKind::of(kind).is_some_and(is_transient) && !is_of_requests || is_open
                    };
                    if split_row_key(row).is_some_and(|(_, kind, rest)| is_left(kind, &rest)) {
                        left = Some(row.clone());
                        return ControlFlow::Break(());
                    }
                    ControlFlow::Continue(())
                });
            }
            if let Some(row) = left {
                let (shard, row) = (replica.shard.id, row.escape_ascii().to_string());
                return Some(format!("{} still has a row {row} in {shard}", machine.id));
            }
        }
    }
    None
}
