//! A leader's background scans. One finds [gaps](super::gaps) before a listing meets them, one nominates rows for
//! [reclaiming](isx_state::entity::document::reclaim), and one trims [history](super::history). All live in memory, and a new leader starts them again.
use std::collections::VecDeque;
use std::ops::ControlFlow;

use bytes::Bytes;
use isx_protocol::id::{Epoch, RequestId};
use isx_protocol::key::{KeyRange, Position, RowKind, row_key, split_row_key};
use isx_protocol::reclaim::{INDEX_RETENTION_MS, Residue};
use isx_protocol::schema::index;

use super::Replica;
use super::history::{HistoryBounds, Trimming};
use crate::waiting::{Waiter, Waiting};
use isx_state::budget::Budgeted;
use isx_state::command::Command;
use isx_state::entity::document::packing::decode_head;
use isx_state::entity::document::reclaim::Criteria;
use isx_state::entity::messages::index_updates::is_entry;
use isx_state::entity::write::context::Noted;
use isx_state::entity::write::machine::BUCKET_MS;
use isx_state::rows::{State, StateError};
use isx_state::time::{Clock, Span, Time};

/// A search for gaps starts after so many deletes, and one for every `ENTITIES_PER_DELETE` entities, which bounds its cost per delete.
const DELETES_MIN: u64 = 64;
const ENTITIES_PER_DELETE: u64 = 8;
/// What one step reads without finding anything: 4 MiB/s. Unit: bytes.
const STEP_BYTES: usize = 100 << 10;
/// What one step nominates.
const STEP_ROWS: usize = 1_000;
/// The longest interval between two passes that a retention time asks for. Unit: ms.
pub(super) const INTERVAL_MS_MAX: u64 = 3_600_000;
/// A pass is followed by a rest of 1 ms for each so many bytes that it read in vain.
const BYTES_PER_REST_MS: usize = 2 << 10;
/// The most deleted entries that a leader queues. A pass finds the others, and those of earlier leaders.
const QUEUED_ENTRIES_MAX: usize = 100_000;
/// The interval between two such passes. Unit: ms.
const INDEX_INTERVAL_MS: u64 = 15_000;
pub(super) const PROPOSAL_TIMEOUT: Span = Span::secs(2);

#[derive(Debug, Default)]
pub(super) struct Cleanup {
    valid_for: (u64, Epoch),
    gap_search: Option<Position>,
    pass: Option<Pass>,
    /// The index entries that this leader has seen deleted, each with its time. Unit: ms since 1970.
    deleted_entries: VecDeque<(u64, Position)>,
    may_have_due_entries: bool,
    /// The log index of the last proposal from that queue, at the earliest.
    entries_proposed: u64,
    /// The interval to the next pass counts from here.
    rested: Time,
    /// Only a shard with history has this.
    pub(super) trimming: Option<Box<Trimming>>,
}

#[derive(Debug, Default)]
struct Pass {
    next: Bytes,
    /// A head row is nominated after its request rows, so that a new leader still sees a reason for a pass.
    head: Option<Bytes>,
    /// The entity of `head` is to be reclaimed, unless one of its rows holds it.
    is_deleted: bool,
    wasted_bytes: usize,
    /// The log index of the last proposal, at the earliest.
    proposed: u64,
}

impl Replica {
    /// Starts the scans that are due. Returns whether one is running.
    pub(crate) fn plan_cleanup(&mut self, retention_ms: Option<u64>, history: HistoryBounds, now: Time) -> bool {
        let is_whole = !self.is_quarantined() && self.damage.is_none() && self.blocked.is_none() && !self.stalled;
        if !self.is_leader() || !is_whole || self.shard.sealed.is_some() || self.shard.is_restoring() {
            return false;
        }
        let (valid_for, start) = ((self.term(), self.shard.epoch), &self.state.shard.range.start);
        if self.cleanup.valid_for != valid_for {
            self.cleanup = Cleanup {
                valid_for,
                rested: now,
                ..Cleanup::default()
            };
        }
        let deletes = self.valid_gaps().deletes;
        if self.cleanup.gap_search.is_none() && deletes >= DELETES_MIN.max(self.entities / ENTITIES_PER_DELETE) {
            self.gaps.get_mut().deletes = 0;
            self.cleanup.gap_search = Some(start.clone());
        }
        let Residue {
            deleted, with_requests, ..
        } = self.residue();
        let has_waited = |ms: u64| now >= self.cleanup.rested + Span::millis(ms);
        let queued = self.cleanup.deleted_entries.len();
        let interval_ms = match index::parts(self.shard.range.service()) {
            Some(_) => Some(INDEX_INTERVAL_MS),
            None => retention_ms.map(|ms| (ms / 4).min(INTERVAL_MS_MAX)),
        };
        let has_deleted = deleted > queued as i64
            && !self.is_to_apply(self.cleanup.entries_proposed)
            && interval_ms.is_some_and(has_waited);
        if has_deleted || with_requests > 0 && has_waited(BUCKET_MS) {
            self.cleanup.pass.get_or_insert_with(|| Pass {
                next: start.0.clone(),
                ..Pass::default()
            });
        }
        self.plan_trim(history, now);
        self.is_cleaning_up()
    }

    /// Lets the next step look for deleted index entries that are due.
    pub(crate) fn plan_entry_removal(&mut self) {
        self.cleanup.may_have_due_entries = !self.cleanup.deleted_entries.is_empty();
    }

    /// Queues a change for reclaiming if it deletes an index entry, which spares the leader a pass over the shard.
    pub(crate) fn queue_deleted_entry(&mut self, change: &Noted) {
        if change.deleted
            && self.is_leader()
            && is_entry(&change.position)
            && self.cleanup.deleted_entries.len() < QUEUED_ENTRIES_MAX
        {
            self.cleanup
                .deleted_entries
                .push_back((change.wall_ms, change.position.clone()));
        }
    }

    fn reclaim_due_entries(&mut self, clock: Clock) {
        let (deleted_before_ms, queue) = (
            clock.wall_ms.saturating_sub(INDEX_RETENTION_MS),
            &mut self.cleanup.deleted_entries,
        );
        let due = queue
            .iter()
            .take(STEP_ROWS)
            .take_while(|(wall_ms, _)| *wall_ms < deleted_before_ms)
            .count();
        let rows = Vec::from_iter(queue.drain(..due).map(|(_, entry)| row_key(&entry, RowKind::Head, &[])));
        self.cleanup.may_have_due_entries = due == STEP_ROWS;
        if due > 0 {
            self.propose_reclaim(rows, deleted_before_ms, clock.now);
            self.cleanup.entries_proposed = self.last_index() + 1;
        }
    }

    fn propose_reclaim(&mut self, rows: Vec<Bytes>, deleted_before_ms: u64, now: Time) {
        let waiting = Waiting {
            waiter: Waiter::Own,
            deadline: now + PROPOSAL_TIMEOUT,
            id: RequestId(0),
        };
        self.propose(
            Command::Reclaim {
                rows,
                deleted_before_ms,
            },
            waiting,
        );
        self.uncount_request();
    }

    pub(crate) fn is_cleaning_up(&self) -> bool {
        let is_trimming = self.cleanup.trimming.as_deref().is_some_and(Trimming::is_running);
        self.cleanup.gap_search.is_some()
            || self.cleanup.pass.is_some()
            || is_trimming
            || self.cleanup.may_have_due_entries
    }

    /// Does one step of each running scan.
    pub(crate) fn clean_up(
        &mut self,
        retention_ms: Option<u64>,
        clock: Clock,
        state: &dyn State,
    ) -> Result<(), StateError> {
        self.trim(clock, state)?;
        self.reclaim_due_entries(clock);
        if let Some(start) = self.cleanup.gap_search.take() {
            let (range, mut recent) = (
                KeyRange {
                    start,
                    end: self.shard.range.end.clone(),
                },
                0,
            );
            self.cleanup.gap_search = self.walk_heads(
                range,
                false,
                clock.wall_ms,
                &Budgeted::share(state, 2),
                &mut |_, head| {
                    recent += u64::from(!head.exists);
                    true
                },
            )?;
            self.gaps.get_mut().deletes += recent;
        }
        let is_waiting = self
            .cleanup
            .pass
            .as_ref()
            .is_some_and(|pass| self.is_to_apply(pass.proposed));
        let Some(mut pass) = self.cleanup.pass.take_if(|_| !is_waiting) else {
            return Ok(());
        };
        let mut shard_clock = self.clock.clone();
        shard_clock.advance(self.clock_now(clock.now).1.as_millis());
        let deleted_before_ms = retention_ms.map_or(0, |ms| clock.wall_ms.saturating_sub(ms));
        let criteria = Criteria {
            clock: &shard_clock,
            clients: &self.clients,
            deleted_before_ms,
            has_history: self.retained().is_some(),
            retry_window_ms: self.retry_window_ms(),
        };
        let mut rows = pass.nominate(&self.shard.range.end.0, &criteria, state)?;
        if self.history_bytes() > 0 {
            pass.wasted_bytes += criteria.remove_held_by_history(&mut rows, state)?;
        }
        if !rows.is_empty() {
            self.propose_reclaim(rows, deleted_before_ms, clock.now);
            pass.proposed = self.last_index() + 1;
        }
        self.cleanup.rested = clock.now + Span::millis((pass.wasted_bytes / BYTES_PER_REST_MS) as u64);
        self.cleanup.pass = Some(pass).filter(|pass| pass.next < self.shard.range.end.0);
        Ok(())
    }
}

impl Pass {
    fn nominate(&mut self, end: &Bytes, criteria: &Criteria<'_>, state: &dyn State) -> Result<Vec<Bytes>, StateError> {
        let (state, mut rows, mut result) = (Budgeted::new(state), Vec::new(), Ok(()));
        let (start, wasted_max) = (
            std::mem::replace(&mut self.next, end.clone()),
            self.wasted_bytes + STEP_BYTES,
        );
        state.scan_with_removed(&start, end, &mut |row, value| {
            if result.is_err() || state.is_spent() || rows.len() >= STEP_ROWS || self.wasted_bytes >= wasted_max {
                self.next = row.clone();
                return ControlFlow::Break(());
            }
            if let Some(value) = value {
                result = self.visit(row, value, criteria, &mut rows);
            }
            ControlFlow::Continue(())
        })?;
        rows.extend(self.head.take_if(|_| self.next == *end));
        result.map(|()| rows)
    }

    fn visit(
        &mut self,
        row: &Bytes,
        value: &Bytes,
        criteria: &Criteria<'_>,
        rows: &mut Vec<Bytes>,
    ) -> Result<(), StateError> {
        let Some((entity, kind, rest)) = split_row_key(row) else {
            return Ok(());
        };
        if kind == RowKind::Request as u8 && criteria.is_expired(&entity, &rest) {
            rows.push(row.clone());
            return Ok(());
        }
        if kind == RowKind::Head as u8 {
            rows.extend(self.head.take());
            let head = decode_head(row, value)?;
            self.is_deleted = criteria.is_reclaimable(&entity, &head);
            if self.is_deleted || criteria.has_only_expired(&entity, &head) {
                self.head = Some(row.clone());
                return Ok(());
            }
        } else if [RowKind::Source, RowKind::Relation, RowKind::Parked]
            .iter()
            .any(|&held| kind == held as u8)
        {
            self.head.take_if(|_| self.is_deleted);
        }
        self.wasted_bytes += row.len() + value.len();
        Ok(())
    }
}
