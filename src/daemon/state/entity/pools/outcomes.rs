//! The outcomes of a requester's ended reservations, from feature level 2 on.
//!
//! ```text
//! e number   the outcome, with its confirmed and refunded amounts
//! k          the numbers of the kept outcomes, oldest first
//! ```
//! Until the row `k` exists, the outcomes are those in [`Requests::ended`]. That list stays in use for released clients.
use super::tentative::{Requests, open_operations, operation_rest, read, requests_rest, write};
use crate::entity::write::draft::{Draft, Stop, refuse};
use crate::rows::{State, StateError};
use isx_protocol::error::Code;
use isx_protocol::key::{Position, RowKind};
use isx_protocol::reservation::{OUTCOMES_KEPT, Reservation, Reservations};
use isx_protocol::tentative::Operation;

const KEPT: &[u8] = b"k";

fn outcome_rest(number: u64) -> Vec<u8> {
    [&b"e"[..], &number.to_be_bytes()].concat()
}

fn requests(draft: &Draft<'_>) -> Result<Requests, StateError> {
    Ok(read(draft, &requests_rest())?.unwrap_or_default())
}

/// Whether this entity's outcomes have rows of their own.
pub(crate) fn has_rows(draft: &Draft<'_>) -> Result<bool, StateError> {
    Ok(draft.row(RowKind::Tentative, KEPT)?.is_some())
}

/// A reservation that is open, or whose outcome is kept.
pub(crate) fn find(number: u64, draft: &Draft<'_>) -> Result<Option<Reservation>, StateError> {
    match read::<Operation>(draft, &operation_rest(number))? {
        Some(open) => Ok(Some(open.into())),
        None => ended(number, draft),
    }
}

pub(crate) fn ended(number: u64, draft: &Draft<'_>) -> Result<Option<Reservation>, StateError> {
    let outcome = read(draft, &outcome_rest(number))?;
    if outcome.is_some() || has_rows(draft)? {
        return Ok(outcome);
    }
    Ok(requests(draft)?
        .ended
        .into_iter()
        .find(|ended| ended.operation == number)
        .map(Reservation::from))
}

/// Adds or updates an outcome, and drops an old one if there are too many.
pub(crate) fn add(outcome: &Reservation, draft: &mut Draft<'_>) -> Result<(), StateError> {
    let (mut kept, number) = (kept_numbers(draft)?, outcome.operation.operation);
    if !kept.contains(&number) {
        kept.push(number);
    }
    if kept.len() > OUTCOMES_KEPT {
        let candidates = if draft.level.drops_settled_outcomes_first() {
            OUTCOMES_KEPT
        } else {
            0
        };
        let oldest = kept.remove(oldest_settled(&kept[..candidates], draft)?.unwrap_or(0));
        write::<Reservation>(draft, &outcome_rest(oldest), None);
    }
    write(draft, &outcome_rest(number), Some(outcome));
    write(draft, KEPT, Some(&kept));
    Ok(())
}

/// The index of an old outcome without a refund under way. A run or a callback waits for the answer to such a refund.
///
/// One entry can add a thousand outcomes, so the search reads only the first `STRIDE` rows, and then every `STRIDE`th.
fn oldest_settled(numbers: &[u64], draft: &Draft<'_>) -> Result<Option<usize>, StateError> {
    const STRIDE: usize = 32;
    for index in (0..numbers.len()).filter(|index| *index < STRIDE || index % STRIDE == 0) {
        if read::<Reservation>(draft, &outcome_rest(numbers[index]))?.is_none_or(|outcome| outcome.refunding == 0) {
            return Ok(Some(index));
        }
    }
    Ok(None)
}

pub(crate) fn forget(number: u64, draft: &mut Draft<'_>) -> Result<(), Stop> {
    let mut requests = requests(draft)?;
    if !(1..=requests.last).contains(&number) {
        return refuse(
            Code::NoSuchOperation,
            format!("{} has no reservation {number}", draft.position),
        );
    }
    if draft.row(RowKind::Tentative, &operation_rest(number))?.is_some() {
        return refuse(Code::BadOperation, format!("reservation {number} is still open"));
    }
    let mut kept = kept_numbers(draft)?;
    kept.retain(|&known| known != number);
    requests.ended.retain(|known| known.operation != number);
    write::<Reservation>(draft, &outcome_rest(number), None);
    write(draft, KEPT, Some(&kept));
    write(draft, &requests_rest(), Some(&requests));
    Ok(())
}

/// On first use this moves the outcomes from level 1 into rows, so the caller must store the list.
fn kept_numbers(draft: &mut Draft<'_>) -> Result<Vec<u64>, StateError> {
    if let Some(kept) = read(draft, KEPT)? {
        return Ok(kept);
    }
    let mut kept = Vec::new();
    for ended in requests(draft)?.ended {
        kept.push(ended.operation);
        write(draft, &outcome_rest(ended.operation), Some(&Reservation::from(ended)));
    }
    Ok(kept)
}

/// The reservations with these numbers, or all if there are none.
pub fn list(requester: &Position, numbers: &[u64], state: &dyn State) -> Result<Reservations, StateError> {
    let draft = Draft::to_read(requester, state);
    let (requests, mut items) = (requests(&draft)?, Vec::new());
    if !numbers.is_empty() {
        for &number in numbers {
            items.extend(find(number, &draft)?);
        }
        let made = numbers.iter().filter(|number| (1..=requests.last).contains(number));
        return Ok(Reservations::new(items, made.count() as u64));
    }
    items.extend(open_operations(&draft)?.into_iter().map(Reservation::from));
    match read::<Vec<u64>>(&draft, KEPT)? {
        None => items.extend(requests.ended.into_iter().map(Reservation::from)),
        Some(kept) => {
            for number in kept {
                items.extend(ended(number, &draft)?);
            }
        }
    }
    Ok(Reservations::new(items, requests.last))
}
