//! A new leader makes its list of messages and timers from the rows, some of them in each turn.
use std::ops::ControlFlow;

use super::sender::Sender;
use crate::replica::Replica;
use isx_protocol::codec;
use isx_protocol::key::{RowKind, split_partner_rest, split_row_key, work_start};
use isx_state::entity::messages::index_updates::PairRow;
use isx_state::entity::messages::message::{PairNews, Tally};
use isx_state::entity::write::context::TimerNews;
use isx_state::rows::{State, StateError};
use isx_state::time::Time;

impl Sender {
    /// Reads some of the rows that the list is to be made of, where any are left.
    pub(super) fn read_on(&mut self, replica: &Replica, now: Time, state: &dyn State) -> Result<(), StateError> {
        if self.unread.is_empty() && self.timers.is_used_up() {
            let [work, _] = replica.shard.range.row_ranges();
            self.unread.push(work);
        }
        let mut rows = 0;
        while let Some((start, end)) = self.unread.pop() {
            let mut go_on = None;
            let (mut found, mut timers, mut tallies) = (Vec::new(), Vec::new(), Vec::new());
            state.scan_with_removed(&start, &end, &mut |row, value| {
                rows += 1;
                let Some(((from, kind, rest), value)) = split_row_key(row).zip(value) else {
                    go_on = (rows > READ_ROWS_MAX).then(|| row.clone());
                    return if go_on.is_some() {
                        ControlFlow::Break(())
                    } else {
                        ControlFlow::Continue(())
                    };
                };
                if kind == RowKind::Outbox as u8 {
                    // Messages of the same entity follow, up to a million: what the pairs' rows said of them is enough.
                    go_on = Some(work_start(&from.successor()));
                    return ControlFlow::Break(());
                }
                if kind == RowKind::Timer as u8 {
                    timers.push((from, rest, value.clone()));
                } else if kind == RowKind::Inbox as u8 {
                    self.has_met_inbox = true;
                } else if kind == RowKind::Tally as u8 {
                    tallies.push((from, value.clone()));
                } else if kind == RowKind::Partner as u8
                    && let Some((to, _)) = split_partner_rest(&rest)
                {
                    found.push((from, to, value.clone()));
                }
                if rows >= READ_ROWS_MAX {
                    let mut next = row.to_vec();
                    next.push(0);
                    go_on = Some(next.into());
                    return ControlFlow::Break(());
                }
                ControlFlow::Continue(())
            })?;
            for (from, to, value) in found {
                let news = PairNews {
                    from,
                    to,
                    partner: Some(PairRow::decode(&value)?.partner),
                    letter: None,
                    again: false,
                };
                self.learn(news, false, now);
            }
            for (entity, value) in tallies {
                let tally: Tally = codec::decode(&value)
                    .map_err(|error| StateError::Malformed(format!("the tally of {entity}: {error}")))?;
                self.learn_kept(entity, tally.bytes);
            }
            for (entity, what, value) in timers {
                let due_ms = codec::decode(&value)
                    .map_err(|error| StateError::Malformed(format!("a timer of {entity}: {error}")))?;
                let due_ms = Some(due_ms);
                self.timers.learn(TimerNews { entity, what, due_ms }, &replica.clock);
            }
            if let Some(next) = go_on.filter(|next| *next < end) {
                self.unread.push((next, end));
            }
            rows += 1;
            if rows >= READ_ROWS_MAX {
                return Ok(());
            }
        }
        Ok(())
    }
}

/// Rows read in one step while a new leader makes its list.
const READ_ROWS_MAX: usize = 1_000;
