//! Keeps the keys that callers chose for a day or more, and removes an entity's expired requests by a timer.
//!
//! Such a request stays in the head row until others push it out, and then gets a row in a bucket that never expires as a whole.
use std::ops::ControlFlow;

use bytes::Bytes;

use super::context::{Context, Delta};
use super::effects::Rules;
use super::machine::{self, BUCKET_MS};
use crate::entity::document::head::{Head, Remembered};
use crate::entity::document::subject::Subject;
use crate::entity::timers::timer;
use crate::knobs;
use crate::rows::{State, StateError};
use isx_protocol::codec;
use isx_protocol::id::RequestId;
use isx_protocol::key::{Position, RowKind, row_key};
use isx_protocol::schema::RETRY_WINDOW_MS;

const BUCKET: u64 = u64::MAX;

/// How long the service keeps such keys, or 0 below feature level 4.
pub(crate) fn window_ms(rules: &dyn Rules) -> u64 {
    match rules.level().keeps_own_ids() {
        true => rules
            .schema()
            .map_or(RETRY_WINDOW_MS, |schema| schema.limits.retry_window_ms),
        false => 0,
    }
}

pub(crate) fn is_kept(request: &Remembered, now_ms: u64, window_ms: u64) -> bool {
    request.id.is_own_key() && now_ms < request.shard_time_ms.saturating_add(window_ms) && window_ms > 0
}

pub(crate) fn row(entity: &Position, id: RequestId) -> Bytes {
    machine::request_row(entity, BUCKET, id)
}

pub(crate) fn keep(request: &Remembered, subject: &mut Subject, window_ms: u64, state: &mut dyn State) {
    state.put(row(&subject.position, request.id), Some(codec::encode(request)));
    subject.head_mut().lineage.has_keys = true;
    subject.keys_due_ms = Some(request.shard_time_ms.saturating_add(window_ms));
}

/// Sets the timer of an entity whose rows expire before it is due, or that has none.
pub(crate) fn schedule(
    entity: &Position,
    head: &mut Head,
    keys_due_ms: Option<u64>,
    state: &mut dyn State,
    delta: &mut Delta,
) {
    let buckets_due_ms = head
        .overflow
        .map(|(first, _)| first.saturating_add(3).saturating_mul(BUCKET_MS));
    let Some(due_ms) = buckets_due_ms
        .into_iter()
        .chain(keys_due_ms)
        .min()
        .map(|due_ms| due_ms.max(1))
    else {
        return;
    };
    if head.lineage.sweep_ms == 0 || due_ms < head.lineage.sweep_ms {
        head.lineage.sweep_ms = due_ms;
        timer::set(entity, timer::of_requests(), Some(due_ms), state, delta);
    }
}

/// Removes some expired rows when that timer fires. [`Subject::store`] sets it again if rows remain.
pub(crate) fn sweep(
    subject: &mut Subject,
    context: Context,
    rules: &dyn Rules,
    state: &mut dyn State,
    delta: &mut Delta,
) -> Result<(), StateError> {
    let (entity, now_ms, window_ms) = (subject.position.clone(), context.shard_time_ms, window_ms(rules));
    let first = machine::first_that_counts(now_ms);
    let mut expired = Vec::new();
    state.scan(
        &machine::request_bucket(&entity, 0),
        &machine::request_bucket(&entity, first),
        &mut |row, _| {
            expired.push(row.clone());
            if expired.len() < knobs::look_rows_max() {
                ControlFlow::Continue(())
            } else {
                ControlFlow::Break(())
            }
        },
    )?;
    let head = subject.head_mut();
    if expired.len() < knobs::look_rows_max() {
        head.overflow = head
            .overflow
            .filter(|(_, last)| *last >= first)
            .map(|(known, last)| (known.max(first), last));
    }
    head.lineage.sweep_ms = 0;
    timer::set(&entity, timer::of_requests(), None, state, delta);
    if head.lineage.has_keys {
        // The rows are in the order of their ids, so a long list is read from where the last sweep stopped.
        let (start, end) = (
            row(&entity, head.lineage.swept_to),
            row_key(&entity, RowKind::Request, &[0xff; 25]),
        );
        let (mut read, mut next, mut is_any_kept) = (0, None, head.lineage.swept_to != RequestId(0));
        state.scan(&start, &end, &mut |row, value| {
            let request = codec::decode::<Remembered>(value).ok();
            read += 1;
            if read > knobs::look_rows_max() {
                next = request.map(|request| request.id);
                return ControlFlow::Break(());
            }
            match request.is_some_and(|request| is_kept(&request, now_ms, window_ms)) {
                true => is_any_kept = true,
                false => expired.push(row.clone()),
            }
            ControlFlow::Continue(())
        })?;
        (head.lineage.has_keys, head.lineage.swept_to) = (is_any_kept || next.is_some(), next.unwrap_or_default());
        let pause_ms = if next.is_some() { 1_000 } else { window_ms / 4 };
        subject.keys_due_ms = head.lineage.has_keys.then_some(now_ms.saturating_add(pause_ms));
    }
    expired.into_iter().for_each(|row| state.put(row, None));
    Ok(())
}
