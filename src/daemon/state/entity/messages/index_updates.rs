//! Updates of index entries, in which the higher version wins. The argument is in docs/internals/message-protocol.md.
//!
//! The sender keeps only its latest update of an entry, at the end of its [`Partner`] row. The entry keeps nothing but its head.
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::inbox::Delivered;
use super::message::{Known, Letter, PairNews, Partner, partner_row};
use crate::entity::document::subject::Subject;
use crate::entity::write::context::{Context, Delta, Noted};
use crate::entity::write::effects::Rules;
use crate::rows::{State, StateError};
use isx_protocol::activity::Body;
use isx_protocol::change::How;
use isx_protocol::codec;
use isx_protocol::key::Position;
use isx_protocol::parcel::{IndexUpdate, Parcel, Receipt};
use isx_protocol::released::ApplyLevel;
use isx_protocol::schema::index;

/// A version starts at the wall clock in microseconds, so that it rarely has to be raised. No result depends on that clock.
const VERSIONS_PER_MS: u64 = 1_000;

/// An update that is not known to be applied.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pending {
    /// Since when the entry may be outdated. Unit: ms since 1970.
    pub since_ms: u64,
    pub update: IndexUpdate,
}

/// The value of a sender's row about a receiver.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PairRow {
    pub partner: Partner,
    /// It stands for all outstanding numbers. Without it, the pair has a session of messages.
    pub pending: Option<Pending>,
}

impl PairRow {
    pub fn decode(value: &[u8]) -> Result<Self, StateError> {
        let malformed = |error| StateError::Malformed(format!("the row of a pair: {error}"));
        let (partner, rest) = postcard::take_from_bytes(value).map_err(malformed)?;
        let pending = (!rest.is_empty()).then(|| postcard::from_bytes(rest));
        let pending = pending.transpose().map_err(malformed)?;
        Ok(Self { partner, pending })
    }

    pub fn read(row: &[u8], state: &dyn State) -> Result<Option<Self>, StateError> {
        state.get(row)?.map(|value| Self::decode(&value)).transpose()
    }

    pub(crate) fn encode(&self) -> Bytes {
        match &self.pending {
            Some(pending) => codec::encode(&(&self.partner, pending)),
            None => codec::encode(&self.partner),
        }
    }
}

pub fn is_entry(receiver: &Position) -> bool {
    index::parts(receiver.parts().0).is_some()
}

/// Whether a shard of this level records updates for the receiver, unless their pair still has a session.
pub(super) fn takes_updates(receiver: &Position, level: ApplyLevel) -> bool {
    level.updates_indexes() && is_entry(receiver)
}

/// The update that stands for a pair's outstanding number.
pub fn pending(from: &Position, to: &Position, number: u64, state: &dyn State) -> Result<Option<Pending>, StateError> {
    let row = PairRow::read(&partner_row(from, to), state)?;
    let is_outstanding = |row: &PairRow| (row.partner.acked + 1..row.partner.next).contains(&number);
    Ok(row.filter(is_outstanding).and_then(|row| row.pending))
}

/// An update as operators and traces see it.
pub(super) fn as_letter(update: &IndexUpdate) -> Letter {
    let document = update.document.clone();
    Letter {
        depth: 1,
        wall_ms: update.wall_ms,
        returns: false,
        body: document.map_or(Body::Delete, |document| Body::Put { document }),
    }
}

/// Records a put or a delete as an update. Returns false if it has to be a message, which the earlier ones of its session must precede.
pub(super) fn record(
    sender: &mut Subject,
    (to, body): (&Position, &Body),
    wall_ms: u64,
    state: &mut dyn State,
    delta: &mut Delta,
) -> Result<bool, StateError> {
    let document = match body {
        Body::Put { document } => Some(document.clone()),
        Body::Delete => None,
        _ => return Ok(false),
    };
    let row = partner_row(&sender.position, to);
    let (mut partner, since_ms, replaced) = match PairRow::read(&row, state)? {
        None => (sender.open_session(), wall_ms, 0),
        Some(PairRow { pending: None, .. }) => return Ok(false),
        Some(PairRow {
            partner,
            pending: Some(old),
        }) => (partner, old.since_ms, old.update.version),
    };
    partner.next += 1;
    let update = IndexUpdate {
        version: wall_ms.saturating_mul(VERSIONS_PER_MS).max(replaced.saturating_add(1)),
        wall_ms,
        trace: delta.spans.current(),
        document,
    };
    let pair = PairRow {
        partner,
        pending: Some(Pending { since_ms, update }),
    };
    state.put(row, Some(pair.encode()));
    delta.pairs.push(PairNews {
        from: sender.position.clone(),
        to: to.clone(),
        partner: Some(pair.partner),
        letter: None,
        again: false,
    });
    Ok(true)
}

/// Applies the entry's answer at the sender. Returns whether it changes anything.
pub(super) fn acknowledge(partner: &mut Partner, pending: &mut Pending, answer: Known) -> bool {
    match answer {
        Known::Applied(last) if last > partner.acked => {
            partner.acked = last.min(partner.next - 1);
            pending.since_ms = pending.update.wall_ms;
        }
        Known::Superseded(version) if version >= pending.update.version => {
            // Under a new number, so that no answer to the lower version acknowledges it.
            partner.next += 1;
            pending.update.version = version.saturating_add(1);
        }
        _ => return false,
    }
    true
}

/// Applies an update at its entry.
pub(super) fn deliver(
    parcel: &Parcel,
    (number, update): (u64, &IndexUpdate),
    context: Context,
    rules: &dyn Rules,
    state: &mut dyn State,
    delta: &mut Delta,
) -> Result<Delivered, StateError> {
    let mut delivered = Delivered::without_effect(Receipt::Applied { last: number });
    let mut entry = Subject::load(parcel.to.clone(), rules, state)?;
    let version = match entry.head.version {
        0 => entry.floors.version,
        stored => stored,
    };
    if update.version <= version {
        if entry.head.exists.then_some(&entry.head.document) != update.document.as_ref() {
            delivered.receipt = Receipt::Superseded { version };
        }
        return Ok(delivered);
    }
    let head = entry.head_mut();
    (head.version, head.updated_ms, head.changed_at) = (update.version, context.wall_ms, context.change_at);
    head.exists = update.document.is_some();
    head.document = update.document.clone().unwrap_or_default();
    head.how = if head.exists { How::Put } else { How::Delete };
    head.past.clear();
    delta.changes.push(Noted {
        at: context.change_at,
        position: parcel.to.clone(),
        version: update.version,
        deleted: !head.exists,
        wall_ms: context.wall_ms,
        cause: None,
    });
    entry.store(state, delta);
    if update.trace.is_some() {
        delta
            .spans
            .begin_message(update.trace, parcel, number, Some(&as_letter(update)));
        delta.spans.end(true);
    }
    delivered.applied = number..number.saturating_add(1);
    delivered.lags_ms.push(context.wall_ms.saturating_sub(update.wall_ms));
    Ok(delivered)
}
