//! Partial confirms, refunds and resets of pools.
//!
//! The requester bounds a refund by what it confirmed. The holder keeps no row of an ended reservation; it counts the resets of each
//! pool in the row `p resource`, and accepts a refund only in the period of its confirm.
use super::outcomes;
use super::tentative::{self, Sums, operation_rest, read, sums_rest, write};
use crate::entity::write::draft::{Draft, Stop, refuse};
use crate::entity::write::effects::Rules;
use crate::rows::StateError;
use isx_protocol::activity::{Body, OperationState};
use isx_protocol::commit::{Commit, Part};
use isx_protocol::error::Code;
use isx_protocol::key::Position;
use isx_protocol::reservation::{Reservation, Settlement};
use isx_protocol::schema::handler::Trigger;
use isx_protocol::tentative::Stage;

const CONFIRMED: Stage = Stage::Ended(OperationState::Confirmed);

fn known(number: u64, draft: &Draft<'_>) -> Result<Reservation, Stop> {
    let missing = || {
        format!(
            "{} has no reservation {number}, or no longer keeps its outcome",
            draft.position
        )
    };
    outcomes::find(number, draft)?.map_or_else(|| refuse(Code::NoSuchOperation, missing()), Ok)
}

fn wrong_state(known: &Reservation) -> Result<(), Stop> {
    let text = format!(
        "reservation {} is {}",
        known.operation.operation,
        known.operation.stage.word().0
    );
    refuse(Code::OperationIsOver, text)
}

pub(crate) fn confirm(
    operation: u64,
    amount: Option<i64>,
    rules: &dyn Rules,
    draft: &mut Draft<'_>,
) -> Result<(), Stop> {
    let known = known(operation, draft)?;
    let has_callback = || {
        rules
            .schema()
            .is_some_and(|schema| schema.callback(&Trigger::Reservation).is_some())
    };
    let mut open = match known.operation.stage {
        Stage::Asked | Stage::Tentative { .. } => known.operation,
        Stage::Confirming | CONFIRMED if amount.is_none_or(|amount| amount == known.confirmed) => return Ok(()),
        // The callback with this news may be queued behind the handler's message, which would then fail on every attempt.
        Stage::Ended(OperationState::Expired | OperationState::Declined) if draft.is_handler && has_callback() => {
            return Ok(());
        }
        _ => return wrong_state(&known),
    };
    let amount = amount.unwrap_or(open.amount);
    if !(1..=open.amount).contains(&amount) {
        return refuse(
            Code::BadOperation,
            format!("cannot confirm {amount}: reservation {operation} holds {}", open.amount),
        );
    }
    open.stage = Stage::Confirming;
    write(draft, &operation_rest(operation), Some(&open));
    draft.send(open.holder, Body::Settlement(Settlement::Confirm { operation, amount }));
    Ok(())
}

/// Succeeds if the reservation ends without taking anything, so that one declined line does not block cancelling a whole order.
pub(crate) fn cancel(number: u64, draft: &mut Draft<'_>) -> Result<(), Stop> {
    let known = known(number, draft)?;
    match known.operation.stage {
        Stage::Confirming | CONFIRMED => wrong_state(&known),
        Stage::Ended(_) => Ok(()),
        _ => tentative::decide(&known.operation.holder, number, Stage::Cancelling, draft),
    }
}

pub(crate) fn refund(operation: u64, amount: Option<i64>, draft: &mut Draft<'_>) -> Result<(), Stop> {
    let mut known = known(operation, draft)?;
    if known.operation.stage != CONFIRMED {
        return wrong_state(&known);
    }
    let left = known.confirmed - known.refunded - known.refunding;
    let amount = amount.unwrap_or(left);
    if !(0..=left).contains(&amount) {
        return refuse(
            Code::BadOperation,
            format!("cannot refund {amount}: reservation {operation} has {left} left to refund"),
        );
    }
    if amount > 0 {
        known.refunding += amount;
        outcomes::add(&known, draft)?;
        let (resource, period) = (known.operation.resource, known.period);
        draft.send(
            known.operation.holder,
            Body::Settlement(Settlement::Refund {
                operation,
                resource,
                amount,
                period,
            }),
        );
    }
    Ok(())
}

pub(crate) fn reset(resource: &str, confirmed: i64, rules: &dyn Rules, draft: &mut Draft<'_>) -> Result<(), Stop> {
    if !rules.pools().contains(&resource) {
        return refuse(
            Code::BadOperation,
            format!("the schema of {} has no pool `{resource}`", draft.position.parts().0),
        );
    }
    let sums = Sums {
        confirmed,
        ..sums(resource, draft)?
    };
    draft.has_effect = true;
    store_sums(resource, sums, draft);
    Ok(start_period(resource, draft)?)
}

/// A reset can overdraw a pool although the document stays the same.
pub(crate) fn check_resets(commit: &Commit, rules: &dyn Rules, draft: &mut Draft<'_>) -> Result<(), Stop> {
    match commit.parts().iter().any(|part| matches!(part, Part::Reset { .. })) {
        true => tentative::check_pools(rules, draft),
        false => Ok(()),
    }
}

pub(crate) fn receive(from: &Position, message: &Settlement, draft: &mut Draft<'_>) -> Result<(), StateError> {
    match *message {
        Settlement::Confirm { operation, amount } => take(from, operation, Some(amount), draft)?,
        Settlement::Confirmed {
            operation,
            amount,
            period,
        } => {
            if let Some(ended) = tentative::learn(from, operation, OperationState::Confirmed, 0, "", draft)? {
                let mut outcome = Reservation::from(ended);
                (outcome.confirmed, outcome.period) = (amount, period);
                outcomes::add(&outcome, draft)?;
            }
        }
        Settlement::Refund {
            operation,
            ref resource,
            amount,
            period,
        } => {
            let mut sums = sums(resource, draft)?;
            let is_accepted = period == current_period(resource, draft)? && (0..=sums.confirmed).contains(&amount);
            if is_accepted {
                sums.confirmed -= amount;
                store_sums(resource, sums, draft);
            }
            draft.send(
                from.clone(),
                Body::Settlement(Settlement::Refunded {
                    operation,
                    amount,
                    is_accepted,
                }),
            );
        }
        Settlement::Refunded {
            operation,
            amount,
            is_accepted,
        } => {
            let outcome = outcomes::ended(operation, draft)?;
            if let Some(mut outcome) = outcome.filter(|outcome| (0..=outcome.refunding).contains(&amount)) {
                outcome.refunding -= amount;
                match is_accepted {
                    true => outcome.refunded += amount,
                    false => {
                        outcome.operation.reason =
                            "not refunded: the pool was reset or deleted after the confirm".to_owned()
                    }
                }
                outcomes::add(&outcome, draft)?;
            }
        }
    }
    Ok(())
}

/// The holder confirms all or part of a reservation, unless it has expired.
pub(crate) fn take(
    requester: &Position,
    operation: u64,
    part: Option<i64>,
    draft: &mut Draft<'_>,
) -> Result<(), StateError> {
    let limit = part.unwrap_or(i64::MAX).max(0);
    let Some(held) = tentative::take_away(requester, operation, limit, draft)? else {
        return Ok(());
    };
    let (amount, period) = (held.amount.min(limit), current_period(&held.resource, draft)?);
    match (amount == held.amount, period) {
        (true, 0) => tentative::tell(requester, operation, OperationState::Confirmed, draft),
        _ => draft.send(
            requester.clone(),
            Body::Settlement(Settlement::Confirmed {
                operation,
                amount,
                period,
            }),
        ),
    }
    Ok(())
}

pub(crate) fn start_period(resource: &str, draft: &mut Draft<'_>) -> Result<(), StateError> {
    let next = (current_period(resource, draft)? + 1).max(draft.floors.period);
    write(draft, &period_rest(resource), Some(&next));
    Ok(())
}

/// Moves an unused pool past the periods of reclaimed holders, whose refunds it must not accept.
pub(crate) fn raise_period(resource: &str, draft: &mut Draft<'_>) -> Result<(), StateError> {
    if draft.floors.period > 0 && current_period(resource, draft)? == 0 {
        start_period(resource, draft)?;
    }
    Ok(())
}

fn current_period(resource: &str, draft: &Draft<'_>) -> Result<u64, StateError> {
    Ok(read(draft, &period_rest(resource))?.unwrap_or(0))
}

fn period_rest(resource: &str) -> Vec<u8> {
    [b"p", resource.as_bytes()].concat()
}

pub(crate) fn sums(resource: &str, draft: &Draft<'_>) -> Result<Sums, StateError> {
    Ok(read(draft, &sums_rest(resource))?.unwrap_or_default())
}

pub(crate) fn store_sums(resource: &str, sums: Sums, draft: &mut Draft<'_>) {
    write(draft, &sums_rest(resource), (sums != Sums::default()).then_some(&sums));
}
