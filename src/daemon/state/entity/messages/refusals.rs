//! A sender's record of its messages that had no effect.
//!
//! The latest are in one row. From feature level 2 on, those that leave it move to an archive with one row each.
use std::collections::VecDeque;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::message::{Rejections, read_row, rejections_row};
use crate::rows::{State, StateError};
use isx_protocol::activity::{REJECTIONS_KEPT, Rejection};
use isx_protocol::codec;
use isx_protocol::key::{Position, RowKind, row_key};
use isx_protocol::outcome::MessageState;
use isx_protocol::released::ApplyLevel;
use isx_protocol::reservation::OUTCOMES_KEPT;

/// Session and number. A sender never uses a session twice, even for another receiver.
type Name = (u64, u64);

/// The list of archived refusals.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Archive {
    /// Oldest first, each with the sender's version at which it was archived.
    kept: VecDeque<(Name, u64)>,
    /// No refusal is missing for messages that this or a later version sent.
    complete_from: u64,
}

fn archive_row(sender: &Position) -> Bytes {
    row_key(sender, RowKind::Rejected, b"k")
}

fn refusal_row(sender: &Position, (session, number): Name) -> Bytes {
    row_key(
        sender,
        RowKind::Rejected,
        &[session.to_be_bytes(), number.to_be_bytes()].concat(),
    )
}

/// Records a refusal at a sender that has this version, in a shard of this level.
pub(crate) fn record(
    sender: &Position,
    version: u64,
    refusal: Rejection,
    level: ApplyLevel,
    state: &mut dyn State,
) -> Result<(), StateError> {
    let mut latest: Rejections = read_row(&rejections_row(sender), state)?.unwrap_or_default();
    latest.0.push(refusal);
    let displaced: Vec<Rejection> = latest
        .0
        .drain(..latest.0.len().saturating_sub(REJECTIONS_KEPT))
        .collect();
    state.put(rejections_row(sender), Some(codec::encode(&latest)));
    if latest.0.len() < REJECTIONS_KEPT {
        return Ok(());
    }
    let mut archive = match read_row(&archive_row(sender), state)? {
        Some(archive) => archive,
        None if !level.keeps_outcomes() => return Ok(()),
        // A row that was already full may have dropped refusals at level 1.
        None => Archive {
            kept: VecDeque::new(),
            complete_from: if displaced.is_empty() { 0 } else { version + 1 },
        },
    };
    for refusal in displaced {
        let name = (refusal.session, refusal.number);
        archive.kept.push_back((name, version));
        state.put(
            refusal_row(sender, name),
            Some(codec::encode(&MessageState::from(refusal))),
        );
    }
    for (name, version) in archive.kept.drain(..archive.kept.len().saturating_sub(OUTCOMES_KEPT)) {
        archive.complete_from = version + 1;
        state.put(refusal_row(sender, name), None);
    }
    state.put(archive_row(sender), Some(codec::encode(&archive)));
    Ok(())
}

/// The outcome of a message that `version` sent, given that it has arrived and is not among the latest refusals. `None` if there is
/// no archive.
pub fn archived(
    sender: &Position,
    name: Name,
    version: u64,
    state: &dyn State,
) -> Result<Option<MessageState>, StateError> {
    if let Some(found) = read_row(&refusal_row(sender, name), state)? {
        return Ok(Some(found));
    }
    let archive: Option<Archive> = read_row(&archive_row(sender), state)?;
    Ok(archive.map(|archive| {
        if version >= archive.complete_from {
            MessageState::Applied
        } else {
            MessageState::Delivered
        }
    }))
}
