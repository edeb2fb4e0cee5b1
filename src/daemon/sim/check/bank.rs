//! S3 LEDGER for commits: transfers keep the total, no balance is negative, and a pool's sum equals what its requesters took. It breaks
//! if a refused deposit is not compensated (mutant `SkipsCompensation`), or if a refund is lost (`KeepsRefund`).
use super::{Property, Violation};
use crate::client::bank::{OPENING_BALANCE, accounts};
use isx_protocol::key::{Position, RowKind, row_key};
use isx_state::entity::messages::message::read_row;
use isx_state::entity::pools::outcomes;
use isx_state::entity::pools::tentative::{Sums, sums_rest};
use isx_state::entity::write::machine;
use isx_state::rows::{State, StateError};
use serde_json::Value;

/// Checks the accounts once all messages have arrived. `state_of` returns an entity's place and rows.
pub(crate) fn judge_bank<'a>(
    state_of: impl Fn(&Position) -> Option<(Position, &'a dyn State)>,
) -> Result<(), Violation> {
    let broken = |text: String| Violation::new(Property::Ledger, text);
    let unreadable = |error: StateError| broken(error.to_string());
    let (mut created, mut unaccounted) = (0, 0);
    for account in accounts() {
        let (place, state) = state_of(&account).ok_or_else(|| broken(format!("no replica has {account}")))?;
        let Some(entity) = machine::read(&place, state).map_err(unreadable)? else {
            continue;
        };
        let document: Value = serde_json::from_slice(&entity.document).unwrap_or_default();
        let balance = document["balance"].as_i64().unwrap_or(-1);
        let mut transfers = document["transfers"].as_object().into_iter().flatten();
        if balance < 0 || transfers.any(|(_, times)| times != 1) {
            return Err(broken(format!(
                "{account} is overdrawn, or has applied a transfer twice: {document}"
            )));
        }
        created += balance - OPENING_BALANCE;
        let sums: Option<Sums> =
            read_row(&row_key(&place, RowKind::Tentative, &sums_rest("budget")), state).map_err(unreadable)?;
        unaccounted += sums.map_or(0, |sums| sums.confirmed + sums.reserved);
        for reservation in outcomes::list(&place, &[], state).map_err(unreadable)?.items {
            if !reservation.is_decided() || reservation.refunded > reservation.confirmed {
                return Err(broken(format!("{account} ends with {reservation:?}")));
            }
            unaccounted -= reservation.confirmed - reservation.refunded;
        }
    }
    match (created, unaccounted) {
        (0, 0) => Ok(()),
        _ => Err(broken(format!(
            "the total of the balances is off by {created}, and the pool's sum by {unaccounted}"
        ))),
    }
}
