//! What is reserved of the holders of a shard, read from the rows.
//!
//! Each open operation has a timer among its holder's work, so that a shard's ledger is found without reading its entities.
use std::ops::ControlFlow;

use bytes::Bytes;

use super::tentative::{self, Reservation, Sums};
use crate::budget::Budgeted;
use crate::entity::document::packing::decode_head;
use crate::entity::messages::message::read_row;
use crate::entity::timers::timer;
use crate::entity::write::draft::Draft;
use crate::entity::write::effects::Rules;
use crate::rows::{State, StateError};
use isx_protocol::key::{KeyRange, Position, RowKind, row_key, split_row_key, work_key, work_start};
use isx_protocol::schema::document::Document;
use isx_protocol::shard_clock::ShardClock;
use isx_protocol::tentative::{LedgerItem, LedgerPage, LedgerPool};

/// What is asked for.
pub struct Query<'a> {
    pub from: &'a Position,
    pub to: &'a Position,
    pub resume: &'a Bytes,
    pub limit: usize,
    /// The shard's.
    pub range: &'a KeyRange,
    pub clock: &'a ShardClock,
    /// What that shows now.
    pub now_ms: u64,
}

/// A page of the ledger. It ends where pools and operations together are as many as were asked for, or where enough was looked at.
pub fn page(query: &Query<'_>, rules: &dyn Rules, state: &Budgeted<'_>) -> Result<LedgerPage, StateError> {
    let mut page = LedgerPage::default();
    let last = query.to.min(&query.range.end);
    let end = work_start(last);
    let is_one = *query.to <= query.from.successor();
    let mut start = work_start(query.from);
    // Whose pools have been told.
    let mut holder = None;
    if query.resume.is_empty() {
        // Of one holder that was asked for everything is told, even if nothing is open.
        if is_one {
            pools(query.from, rules, state, &mut page)?;
            holder = Some(query.from.clone());
        }
    } else {
        start = start.max([query.resume, &[0][..]].concat().into());
        holder = (is_one || operation_of(query.resume).is_some()).then(|| query.from.clone());
    }
    while start < end {
        let (mut timers, mut step, mut is_end) = (Vec::new(), None, true);
        state.scan_with_removed(&start, &end, &mut |row, value| {
            let Some((entity, kind, _)) = split_row_key(row) else {
                return ControlFlow::Continue(());
            };
            if value.is_none() {
                // Removed rows use up the budget too, so the timers found so far are read first.
                is_end = timers.is_empty();
                if is_end && state.is_spent() && work_start(&entity) > start {
                    // The next page starts before this entity, and so includes its pools.
                    let first = work_start(&entity);
                    (step, is_end) = (Some((first.clone(), entity, first)), false);
                }
            } else if kind == RowKind::Timer as u8 {
                timers.push((entity, row.clone()));
                is_end = timers.len() < query.limit && !state.is_spent();
            } else {
                // Sessions come before timers, messages behind them: perhaps very many.
                let next = match kind < RowKind::Timer as u8 {
                    true => work_key(&entity, RowKind::Timer, &[]),
                    false => work_start(&entity.successor()),
                };
                step = Some((next, entity, row.clone()));
                is_end = false;
            }
            match is_end {
                true => ControlFlow::Continue(()),
                false => ControlFlow::Break(()),
            }
        })?;
        for (entity, row) in timers {
            if let Some((requester, operation)) = operation_of(&row) {
                if holder.as_ref() != Some(&entity) {
                    pools(&entity, rules, state, &mut page)?;
                    holder = Some(entity.clone());
                }
                page.items.extend(item(&entity, requester, operation, query, state)?);
            }
            if page.pools.len() + page.items.len() >= query.limit || state.is_spent() {
                page.next = Some((entity, row));
                return Ok(page);
            }
            start = [&row[..], &[0]].concat().into();
        }
        match step {
            Some((_, entity, row)) if state.is_spent() => {
                page.next = Some((entity, row));
                return Ok(page);
            }
            Some((next, ..)) => start = next,
            None if is_end => break,
            None => {}
        }
    }
    if last < query.to {
        page.next = Some((last.clone(), Bytes::new()));
    }
    Ok(page)
}

/// The operation that a row of work is the timer of, if it is one.
fn operation_of(row: &Bytes) -> Option<(Position, u64)> {
    let (_, kind, rest) = split_row_key(row)?;
    (kind == RowKind::Timer as u8)
        .then(|| timer::operation(&rest))
        .flatten()
}

fn item(
    holder: &Position,
    requester: Position,
    operation: u64,
    query: &Query<'_>,
    state: &dyn State,
) -> Result<Option<LedgerItem>, StateError> {
    let rest = tentative::reservation_rest(&requester, operation);
    let known: Option<Reservation> = read_row(&row_key(holder, RowKind::Tentative, &rest), state)?;
    Ok(known.map(|known| LedgerItem {
        holder: holder.name(),
        requester,
        operation,
        resource: known.resource,
        amount: known.amount,
        since_ms: known.since_ms,
        until_ms: known.until_ms,
        is_past: query.clock.when_due(holder, known.due_ms) <= query.now_ms,
    }))
}

fn pools(holder: &Position, rules: &dyn Rules, state: &dyn State, page: &mut LedgerPage) -> Result<(), StateError> {
    let row = row_key(holder, RowKind::Head, &[]);
    let head = state.get(&row)?.map(|value| decode_head(&row, &value)).transpose()?;
    let document = head.filter(|head| head.exists).map(|head| head.document);
    // Read once for all pools: it may have a megabyte. What is no object has no fields.
    let fields = document
        .as_ref()
        .map(|document| Document::parse(document).unwrap_or_else(|_| Document::empty()));
    let declared = rules.pools();
    let mut known = tentative::all_sums(&Draft::to_read(holder, state))?;
    for name in &declared {
        if fields.is_some() && !known.iter().any(|(known, _)| known == name) {
            known.push(((*name).to_owned(), Sums::default()));
        }
    }
    page.pools.extend(known.into_iter().map(|(resource, sums)| {
        LedgerPool {
            holder: holder.name(),
            total: fields
                .as_ref()
                .filter(|_| declared.contains(&resource.as_str()))
                .map(|fields| tentative::whole_number(fields, &resource)),
            resource,
            reserved: sums.reserved,
            confirmed: sums.confirmed,
            open: sums.open,
        }
    }));
    Ok(())
}
