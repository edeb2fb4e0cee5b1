//! Amounts that one entity sets aside for another, until the other decides or the time is over.
//!
//! Requester and holder each keep what they know in rows of their own and tell the other by messages, which take effect
//! exactly once and in order. So a message about an operation that is not in the rows any more needs no answer: what ended
//! it has been told already, by a message that is before any answer.
//!
//! ```text
//! at the requester   r operation     holder, resource, amount, how far
//!                    c               next number, how many are open, the last that ended
//! at the holder      h requester operation   resource, amount, until when
//!                    s resource      sums: set aside, taken
//!                    work: Timer     when the holder may give it back alone
//! ```
//! When an operation ends, the holder keeps only its amount in the sums. The requester keeps its outcome: see `outcomes`.
use std::ops::ControlFlow;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::{outcomes, settlement};
use crate::entity::timers::timer;
use crate::entity::write::draft::{Draft, Stop};
use crate::entity::write::effects::Rules;
use crate::rows::StateError;
use isx_protocol::activity::{Body, OperationState};
use isx_protocol::codec;
use isx_protocol::error::Code;
use isx_protocol::key::{Position, RowKind, message_rest};
use isx_protocol::reservation::Settlement;
use isx_protocol::schema::document::Document;
use isx_protocol::schema::number;
use isx_protocol::tentative::*;

/// A holder's row: what it has set aside for an operation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reservation {
    /// Of what.
    pub resource: String,
    /// How much.
    pub amount: i64,
    /// When the holder may give it back alone, by its shard's clock. Unit: ms.
    pub due_ms: u64,
    /// When it was set aside, by the leader's wall clock. Unit: ms since 1970.
    pub since_ms: u64,
    /// `due_ms` as a label, by the same. Unit: ms since 1970.
    pub until_ms: u64,
}

/// A holder's sums of one resource: they answer whether there is enough without looking at the operations.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Sums {
    /// Set aside.
    pub reserved: i64,
    /// Taken.
    pub confirmed: i64,
    /// Operations for which something is set aside.
    pub open: u64,
}

/// A requester's row about all its operations.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Requests {
    /// Number of the latest operation; never goes back.
    pub last: u64,
    /// Operations that have not ended.
    pub open: u32,
    /// The last that ended, oldest first, at most [`ENDED_KEPT`].
    pub ended: Vec<Operation>,
}

// --- the requester ---------------------------------------------------------------------------------------------

/// Drafts what the requester wants.
pub(crate) fn ask(wanted: &Tentative, draft: &mut Draft<'_>) -> Result<(), Stop> {
    match wanted {
        Tentative::Reserve {
            holder,
            resource,
            amount,
            ttl_ms,
        } => reserve(holder, resource, *amount, *ttl_ms, draft),
        Tentative::Confirm { holder, operation } => decide(holder, *operation, Stage::Confirming, draft),
        Tentative::Cancel { holder, operation } => decide(holder, *operation, Stage::Cancelling, draft),
    }
}

pub(crate) fn reserve(
    holder: &Position,
    resource: &str,
    amount: i64,
    ttl_ms: u64,
    draft: &mut Draft<'_>,
) -> Result<(), Stop> {
    let mut requests: Requests = read(draft, &requests_rest())?.unwrap_or_default();
    if requests.open >= OPEN_OPERATIONS_MAX {
        let text = format!("{} has {OPEN_OPERATIONS_MAX} operations open", draft.position);
        return draft.refuse(Code::TooManyOperations, text);
    }
    if requests.last == 0 {
        requests.last = draft.floors.reservations;
    }
    if draft.level.has_number_generations() {
        // A caller may still hold a number that was given out after the backup, or before the drop.
        requests.last = requests
            .last
            .max(isx_protocol::generation::session_base(draft.context.change_at));
    }
    requests.last += 1;
    requests.open += 1;
    let operation = Operation {
        operation: requests.last,
        holder: holder.clone(),
        resource: resource.to_owned(),
        amount,
        stage: Stage::Asked,
        reason: String::new(),
        wall_ms: draft.context.wall_ms,
    };
    write(draft, &operation_rest(requests.last), Some(&operation));
    write(draft, &requests_rest(), Some(&requests));
    draft.opened.push((holder.clone(), 1));
    let body = Body::Reserve {
        operation: requests.last,
        resource: resource.to_owned(),
        amount,
        ttl_ms,
    };
    draft.send(holder.clone(), body);
    Ok(())
}

/// Confirms or cancels. What was asked for before, or has ended like this, is no error and sends nothing.
pub(crate) fn decide(holder: &Position, number: u64, wanted: Stage, draft: &mut Draft<'_>) -> Result<(), Stop> {
    let rest = operation_rest(number);
    let known: Option<Operation> = read(draft, &rest)?;
    let Some(mut known) = known.filter(|known| known.holder == *holder) else {
        return decided_before(holder, number, wanted, draft);
    };
    match known.stage {
        Stage::Asked | Stage::Tentative { .. } => {}
        stage if stage == wanted => return Ok(()),
        _ => {
            let being = if wanted == Stage::Confirming {
                "cancelled"
            } else {
                "confirmed"
            };
            let text = format!("operation {number} with {holder} is being {being} already");
            return draft.refuse(Code::OperationIsOver, text);
        }
    }
    known.stage = wanted;
    write(draft, &rest, Some(&known));
    draft.send(holder.clone(), decision(wanted, number));
    Ok(())
}

fn decided_before(holder: &Position, number: u64, wanted: Stage, draft: &Draft<'_>) -> Result<(), Stop> {
    let ended = outcomes::ended(number, draft)?
        .map(|ended| ended.operation)
        .filter(|ended| ended.holder == *holder);
    let Some(Operation {
        stage: Stage::Ended(state),
        ..
    }) = ended
    else {
        let text = format!(
            "{} has no operation {number} with {holder}, or not any more",
            draft.position
        );
        return draft.refuse(Code::NoSuchOperation, text);
    };
    match (wanted, state) {
        (Stage::Confirming, OperationState::Confirmed) | (Stage::Cancelling, OperationState::Cancelled) => Ok(()),
        _ => {
            let text = format!("operation {number} with {holder} is {state}");
            draft.refuse(Code::OperationIsOver, text)
        }
    }
}

/// The requester hears what became of an operation. Returns the operation if this ends it.
pub(crate) fn learn(
    holder: &Position,
    number: u64,
    state: OperationState,
    until_ms: u64,
    reason: &str,
    draft: &mut Draft<'_>,
) -> Result<Option<Operation>, StateError> {
    let rest = operation_rest(number);
    let known: Option<Operation> = read(draft, &rest)?;
    let Some(mut known) = known.filter(|known| known.holder == *holder) else {
        return Ok(None);
    };
    if state == OperationState::Reserved {
        if known.stage == Stage::Asked {
            known.stage = Stage::Tentative { until_ms };
            write(draft, &rest, Some(&known));
        }
        return Ok(None);
    }
    let mut requests: Requests = read(draft, &requests_rest())?.unwrap_or_default();
    known.stage = Stage::Ended(state);
    known.reason = reason.to_owned();
    known.wall_ms = draft.context.wall_ms;
    requests.open = requests.open.saturating_sub(1);
    requests.ended.push(known.clone());
    let surplus = requests.ended.len().saturating_sub(ENDED_KEPT);
    requests.ended.drain(..surplus);
    write::<Operation>(draft, &rest, None);
    write(draft, &requests_rest(), Some(&requests));
    draft.opened.push((holder.clone(), -1));
    Ok(Some(known))
}

/// All that a requester knows of its operations: open ones first, then the last that ended.
pub fn operations(requester: &Position, state: &dyn crate::rows::State) -> Result<Vec<Operation>, StateError> {
    let draft = Draft::to_read(requester, state);
    let mut all = open_operations(&draft)?;
    let requests: Requests = read(&draft, &requests_rest())?.unwrap_or_default();
    all.extend(requests.ended);
    Ok(all)
}

pub(crate) fn open_operations(draft: &Draft<'_>) -> Result<Vec<Operation>, StateError> {
    let mut values = Vec::new();
    draft.scan(RowKind::Tentative, &[OPERATION], &mut |_, value| {
        values.push(value.clone());
        ControlFlow::Continue(())
    })?;
    values.iter().map(|value| decode(draft, value)).collect()
}

// --- the holder ------------------------------------------------------------------------------------------------

/// Takes in what the other side says. False where the message is about something else.
pub(crate) fn receive(
    from: &Position,
    body: &Body,
    rules: &dyn Rules,
    draft: &mut Draft<'_>,
) -> Result<bool, StateError> {
    match body {
        Body::Reserve {
            operation,
            resource,
            amount,
            ttl_ms,
        } => set_aside(from, *operation, resource, *amount, *ttl_ms, rules, draft)?,
        // A recovery stands in for a lost reservation with one of nothing, whose timer may not have fired yet.
        Body::Confirm { operation } | Body::Settlement(Settlement::Confirm { operation, .. })
            if rules.level().recovers_in_place()
                && read::<Reservation>(draft, &reservation_rest(from, *operation))?
                    .is_some_and(|held| held.amount == 0) =>
        {
            expire(from, *operation, draft)?;
        }
        Body::Confirm { operation } => settlement::take(from, *operation, None, draft)?,
        Body::Settlement(message) => settlement::receive(from, message, draft)?,
        Body::Cancel { operation } => release(from, *operation, OperationState::Cancelled, draft)?,
        Body::Decided {
            operation,
            state,
            until_ms,
            reason,
        } => {
            if let Some(ended) = learn(from, *operation, *state, *until_ms, reason, draft)?
                && (rules.level().keeps_outcomes() || outcomes::has_rows(draft)?)
            {
                outcomes::add(&ended.into(), draft)?;
            }
        }
        _ => return Ok(false),
    }
    Ok(true)
}

/// Answers a request that an operator has cancelled. False if the message is about something else.
pub(crate) fn decline(from: &Position, body: &Body, why: &str, draft: &mut Draft<'_>) -> bool {
    let answer = match *body {
        Body::Reserve { operation, .. } => Body::Decided {
            operation,
            state: OperationState::Declined,
            until_ms: 0,
            reason: isx_protocol::inbox::reason_text(why),
        },
        Body::Settlement(Settlement::Refund { operation, amount, .. }) => Body::Settlement(Settlement::Refunded {
            operation,
            amount,
            is_accepted: false,
        }),
        _ => return false,
    };
    draft.send(from.clone(), answer);
    true
}

fn set_aside(
    requester: &Position,
    operation: u64,
    resource: &str,
    amount: i64,
    ttl_ms: u64,
    rules: &dyn Rules,
    draft: &mut Draft<'_>,
) -> Result<(), StateError> {
    let mut sums: Sums = read(draft, &sums_rest(resource))?.unwrap_or_default();
    let (mut state, mut until_ms) = (OperationState::Declined, 0);
    let reason = refusal(resource, amount, sums, rules, draft).unwrap_or_default();
    if reason.is_empty() {
        let reservation = Reservation {
            resource: resource.to_owned(),
            amount,
            due_ms: draft.context.shard_time_ms.saturating_add(ttl_ms),
            since_ms: draft.context.wall_ms,
            until_ms: draft.context.wall_ms.saturating_add(ttl_ms),
        };
        (state, until_ms) = (OperationState::Reserved, reservation.until_ms);
        if sums == Sums::default() {
            settlement::raise_period(resource, draft)?;
        }
        sums.reserved += amount;
        sums.open += 1;
        write(draft, &sums_rest(resource), Some(&sums));
        write(draft, &reservation_rest(requester, operation), Some(&reservation));
        draft.set_timer(timer::of_operation(requester, operation), Some(reservation.due_ms));
    }
    let body = Body::Decided {
        operation,
        state,
        until_ms,
        reason,
    };
    draft.send(requester.clone(), body);
    Ok(())
}

/// Why an amount can't be set aside.
fn refusal(resource: &str, amount: i64, sums: Sums, rules: &dyn Rules, draft: &Draft<'_>) -> Option<String> {
    let holder = draft.position;
    let Some(document) = draft.after() else {
        return Some(format!("there is no {holder}"));
    };
    if !rules.pools().contains(&resource) {
        let service = holder.parts().0;
        return Some(format!("the schema of `{service}` has no pool `{resource}`"));
    }
    if sums.open >= RESERVATIONS_MAX {
        return Some(format!("{holder} has {RESERVATIONS_MAX} operations open"));
    }
    let total = integer(document, resource);
    let left = i128::from(total) - i128::from(sums.reserved) - i128::from(sums.confirmed);
    (amount <= 0 || i128::from(amount) > left).then(|| format!("{left} of {total} are left"))
}

/// Ends a reservation without taking anything. If it has ended already, the requester has been told.
fn release(
    requester: &Position,
    operation: u64,
    state: OperationState,
    draft: &mut Draft<'_>,
) -> Result<(), StateError> {
    if take_away(requester, operation, 0, draft)?.is_some() {
        tell(requester, operation, state, draft);
    }
    Ok(())
}

/// The holder gives back alone what was set aside: its time is over.
pub(crate) fn expire(requester: &Position, operation: u64, draft: &mut Draft<'_>) -> Result<(), StateError> {
    release(requester, operation, OperationState::Expired, draft)
}

/// Ends a reservation, and counts up to `taken` of it as confirmed.
pub(crate) fn take_away(
    requester: &Position,
    operation: u64,
    taken: i64,
    draft: &mut Draft<'_>,
) -> Result<Option<Reservation>, StateError> {
    let rest = reservation_rest(requester, operation);
    let Some(known) = read::<Reservation>(draft, &rest)? else {
        return Ok(None);
    };
    let mut sums: Sums = read(draft, &sums_rest(&known.resource))?.unwrap_or_default();
    sums.reserved -= known.amount;
    sums.open = sums.open.saturating_sub(1);
    sums.confirmed += known.amount.min(taken);
    write(
        draft,
        &sums_rest(&known.resource),
        (sums != Sums::default()).then_some(&sums),
    );
    write::<Reservation>(draft, &rest, None);
    draft.set_timer(timer::of_operation(requester, operation), None);
    Ok(Some(known))
}

pub(crate) fn tell(requester: &Position, operation: u64, state: OperationState, draft: &mut Draft<'_>) {
    let body = Body::Decided {
        operation,
        state,
        until_ms: 0,
        reason: String::new(),
    };
    draft.send(requester.clone(), body);
}

/// Looks at a change of an entity that may be holder or requester: a pool never falls below what is reserved of it, and a
/// requester that goes gives back what it has not confirmed.
pub(crate) fn follow(rules: &dyn Rules, draft: &mut Draft<'_>) -> Result<(), Stop> {
    if draft.document.is_none() || draft.after() == draft.before {
        return Ok(());
    }
    check_pools(rules, draft)?;
    if draft.after().is_none() && draft.before.is_some() {
        give_all_back(draft)?;
    }
    Ok(())
}

/// Refuses a change that leaves a pool too small, and clears the pools of a deleted entity.
pub(crate) fn check_pools(rules: &dyn Rules, draft: &mut Draft<'_>) -> Result<(), Stop> {
    let after = draft.after().cloned();
    // Read once for all pools, and only where something is set aside.
    let mut fields = None;
    // A deleted entity also loses the pools that its schema no longer declares.
    let clears_all = after.is_none() && rules.schema().is_some() && draft.level.keeps_lineage();
    let stored = if clears_all { all_sums(draft)? } else { Vec::new() };
    let pools = if clears_all {
        Vec::from_iter(stored.iter().map(|(name, _)| name.as_str()))
    } else {
        rules.pools()
    };
    for resource in pools {
        let rest = sums_rest(resource);
        let Some(sums) = read::<Sums>(draft, &rest)? else {
            continue;
        };
        let Some(document) = &after else {
            if sums.open > 0 {
                let text = format!(
                    "{} operations of others are open at {}, with {} of its {resource}",
                    sums.open, draft.position, sums.reserved
                );
                return draft.refuse(Code::PoolInUse, text);
            }
            write::<Sums>(draft, &rest, None);
            draft
                .spent
                .extend((sums.confirmed > 0).then(|| (resource.to_owned(), sums.confirmed)));
            if rules.level().has_pool_periods() {
                settlement::start_period(resource, draft)?;
            }
            continue;
        };
        let fields = fields.get_or_insert_with(|| Document::parse(document).unwrap_or_else(|_| Document::empty()));
        let total = whole_number(fields, resource);
        if i128::from(total) < i128::from(sums.reserved) + i128::from(sums.confirmed) {
            if rules.level().has_pool_periods() {
                let text = format!(
                    "`{resource}` of {} cannot be {total}: {} is reserved and {} is confirmed",
                    draft.position, sums.reserved, sums.confirmed
                );
                return draft.refuse(Code::PoolInUse, text);
            }
            let text = format!(
                "{} of {} reserve {} of its {resource} and have taken {}; {total} would be too little",
                sums.open, draft.position, sums.reserved, sums.confirmed
            );
            return draft.refuse(Code::PoolInUse, text);
        }
    }

    Ok(())
}

/// The sums of each pool that has any.
pub(crate) fn all_sums(draft: &Draft<'_>) -> Result<Vec<(String, Sums)>, StateError> {
    let mut rows = Vec::new();
    draft.scan(RowKind::Tentative, &[SUMS], &mut |rest, value| {
        rows.push((String::from_utf8_lossy(&rest[1..]).into_owned(), value.clone()));
        ControlFlow::Continue(())
    })?;
    rows.into_iter()
        .map(|(name, value)| Ok((name, decode(draft, &value)?)))
        .collect()
}

/// The number of the requester's latest reservation, or 0.
pub(crate) fn last_number(requester: &Position, state: &dyn crate::rows::State) -> Result<u64, StateError> {
    let requests: Option<Requests> = read(&Draft::to_read(requester, state), &requests_rest())?;
    Ok(requests.map_or(0, |requests| requests.last))
}

fn give_all_back(draft: &mut Draft<'_>) -> Result<(), StateError> {
    let requests: Option<Requests> = read(draft, &requests_rest())?;
    if requests.is_none_or(|requests| requests.open == 0) {
        return Ok(());
    }
    for mut open in open_operations(draft)? {
        if matches!(open.stage, Stage::Asked | Stage::Tentative { .. }) {
            open.stage = Stage::Cancelling;
            write(draft, &operation_rest(open.operation), Some(&open));
            draft.send(open.holder.clone(), decision(Stage::Cancelling, open.operation));
        }
    }
    Ok(())
}

fn decision(wanted: Stage, operation: u64) -> Body {
    match wanted {
        Stage::Confirming => Body::Confirm { operation },
        _ => Body::Cancel { operation },
    }
}

// --- rows ------------------------------------------------------------------------------------------------------

/// Where a reservation's row is, behind its resource's position.
pub fn reservation_rest(requester: &Position, operation: u64) -> Vec<u8> {
    [&[RESERVATION], message_rest(requester, operation).as_slice()].concat()
}

/// Where the sums of a pool's reservations are, behind its resource's position.
pub fn sums_rest(resource: &str) -> Vec<u8> {
    [&[SUMS], resource.as_bytes()].concat()
}

pub(crate) fn operation_rest(operation: u64) -> Vec<u8> {
    [&[OPERATION][..], &operation.to_be_bytes()].concat()
}

pub(crate) fn requests_rest() -> [u8; 1] {
    [REQUESTS]
}

/// `whole_number` of a document that is not read yet.
pub fn integer(document: &[u8], field: &str) -> i64 {
    Document::parse(document).map_or(0, |document| whole_number(&document, field))
}

/// What the document says there is. A field that is not there, or no whole number, is nothing.
pub(crate) fn whole_number(document: &Document<'_>, field: &str) -> i64 {
    document.field(field).and_then(number::integer).unwrap_or(0)
}

pub(crate) fn read<T: DeserializeOwned>(draft: &Draft<'_>, rest: &[u8]) -> Result<Option<T>, StateError> {
    let value = draft.row(RowKind::Tentative, rest)?;
    value.map(|value| decode(draft, &value)).transpose()
}

fn decode<T: DeserializeOwned>(draft: &Draft<'_>, value: &Bytes) -> Result<T, StateError> {
    codec::decode(value).map_err(|error| StateError::Malformed(format!("an operation of {}: {error}", draft.position)))
}

pub(crate) fn write<T: Serialize>(draft: &mut Draft<'_>, rest: &[u8], value: Option<&T>) {
    draft.set_row(RowKind::Tentative, rest, value.map(codec::encode));
}

// An entity that goes cancels all that it has open, in one change.
const _: () = assert!(OPEN_OPERATIONS_MAX as u64 <= crate::limits::OUTBOX_ENTITY_MAX);

const REQUESTS: u8 = b'c';
const RESERVATION: u8 = b'h';
const OPERATION: u8 = b'r';
pub(crate) const SUMS: u8 = b's';
