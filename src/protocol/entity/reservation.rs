//! Reservations with their confirmed and refunded amounts.
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::activity::OperationState;
use crate::tentative::{Operation, Stage};
use crate::units::instant_text;

/// How many outcomes of reservations, and how many of refused messages, an entity keeps.
pub const OUTCOMES_KEPT: usize = 1_000;

/// A reservation, as its requester has recorded it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Reservation {
    /// Its number, holder, amount and state. The reason can also be that of a declined refund.
    pub operation: Operation,
    /// The amount that was taken.
    pub confirmed: i64,
    /// How much of that the holder has taken back.
    pub refunded: i64,
    /// Refunds that the holder has not answered yet.
    pub refunding: i64,
    /// How often the pool had been reset when the amount was taken.
    pub period: u64,
}

/// Reservations of one requester.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Reservations {
    /// Open ones first, then the others in the order in which they ended; or the requested ones in their order.
    pub items: Vec<Reservation>,
    /// How many are missing from `items` because their outcome is no longer kept.
    pub forgotten: u64,
}

/// The messages of partial confirms and refunds. `operation` is the reservation's number at the requester.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs, reason = "the fields are those of `Reservation`")]
pub enum Settlement {
    /// The requester takes this much, and releases the rest.
    Confirm { operation: u64, amount: i64 },
    /// The holder's answer to a confirm that was partial or followed a reset.
    Confirmed { operation: u64, amount: i64, period: u64 },
    /// The requester returns an amount that it took in this period.
    Refund {
        operation: u64,
        resource: String,
        amount: i64,
        period: u64,
    },
    /// The holder's answer. It declines a refund from an earlier period, which would let this one exceed its budget.
    Refunded {
        operation: u64,
        amount: i64,
        is_accepted: bool,
    },
}

impl Settlement {
    /// Its action, reservation and amount.
    pub fn summary(&self) -> (&'static str, u64, i64) {
        match *self {
            Self::Confirm { operation, amount } => ("confirm", operation, amount),
            Self::Confirmed { operation, amount, .. } => ("decided", operation, amount),
            Self::Refund { operation, amount, .. } => ("refund", operation, amount),
            Self::Refunded { operation, amount, .. } => ("decided", operation, amount),
        }
    }
}

impl Reservation {
    /// Whether the holder has answered everything that was requested.
    pub fn is_decided(&self) -> bool {
        matches!(self.operation.stage, Stage::Tentative { .. } | Stage::Ended(_)) && self.refunding == 0
    }

    /// As HTTP and `isxctl` show it.
    pub fn to_json(&self) -> Value {
        let Operation {
            operation,
            holder,
            resource,
            amount,
            stage,
            reason,
            ..
        } = &self.operation;
        let (state, until_ms) = stage.word();
        let (service, key) = holder.parts();
        json!({
            "reservation": operation, "holder": format!("{service}/{}", key.unwrap_or("")), "resource": resource,
            "amount": amount, "state": state, "until": until_ms.map(instant_text), "reason": reason,
            "confirmed": self.confirmed, "refunded": self.refunded,
        })
    }
}

impl From<Operation> for Reservation {
    /// Takes a confirmed operation as confirmed in full, in the pool's first period.
    fn from(operation: Operation) -> Self {
        let is_confirmed = operation.stage == Stage::Ended(OperationState::Confirmed);
        let confirmed = if is_confirmed { operation.amount } else { 0 };
        Self {
            operation,
            confirmed,
            refunded: 0,
            refunding: 0,
            period: 0,
        }
    }
}

impl Reservations {
    /// `items` are those that were found among `wanted` reservations.
    pub fn new(items: Vec<Reservation>, wanted: u64) -> Self {
        let forgotten = wanted.saturating_sub(items.len() as u64);
        Self { items, forgotten }
    }
}
