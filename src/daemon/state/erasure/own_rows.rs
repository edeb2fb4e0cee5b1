//! Does to an entity's rows what the column "on erase" of the [row kinds](crate::row_kinds) says.
use std::ops::ControlFlow;

use bytes::Bytes;

use super::{ERASED, page};
use crate::entity::document::subject::Subject;
use crate::entity::handlers::workflow;
use crate::entity::messages::message::{Rejections, read_row};
use crate::entity::write::machine;
use crate::row_kinds::{self, OnErase};
use crate::rows::{State, StateError};
use isx_protocol::codec;
use isx_protocol::erasure::Cursor;
use isx_protocol::id::RequestId;
use isx_protocol::key::{Position, row_key, split_row_key, work_key};
use isx_protocol::outcome::MessageState;
use isx_protocol::schema::index;

/// One row of the entity that is being erased.
pub struct Row<'a> {
    subject: &'a Subject,
    /// The end of its key.
    rest: &'a [u8],
    value: &'a Bytes,
    /// The entity's version when the erasure began.
    version: u64,
    state: &'a dyn State,
}

/// The first key above all that start with these bytes. No prefix here ends with 0xff.
fn prefix_end(prefix: &[u8]) -> Vec<u8> {
    let mut end = prefix.to_vec();
    end.iter_mut().next_back().into_iter().for_each(|last| *last += 1);
    end
}

fn has_row(start: &[u8], state: &dyn State) -> Result<bool, StateError> {
    let mut is_found = false;
    state.scan(start, &prefix_end(start), &mut |_, _| {
        is_found = true;
        ControlFlow::Break(())
    })?;
    Ok(is_found)
}

/// What still needs the entity's data. The text continues "it ...".
pub(crate) fn blocker(entity: &Position, state: &dyn State) -> Result<Option<&'static str>, StateError> {
    for &kind in row_kinds::ALL {
        let (prefix, why) = match row_kinds::describe(kind).on_erase {
            OnErase::Keep | OnErase::Rewrite(_) => continue,
            OnErase::Refuse(why) => (Vec::new(), why),
            OnErase::RefuseSome(prefix, why) => (prefix(entity), why),
        };
        // Each kind is in only one of the two key spaces.
        if has_row(&row_key(entity, kind, &prefix), state)? || has_row(&work_key(entity, kind, &prefix), state)? {
            return Ok(Some(why));
        }
    }
    Ok(None)
}

/// The start of the rows about index entries, whose keys are values of the document.
pub(crate) fn of_indexes(entity: &Position) -> Vec<u8> {
    index::service_of(entity.parts().0, "").into_bytes()
}

/// The start of a run's record, which outlives the rows of its journal.
pub(crate) fn of_run(_: &Position) -> Vec<u8> {
    vec![workflow::RECORD]
}

/// Rewrites a part of the entity's rows. Returns the next row, unless it has reached their end.
pub(crate) fn purge(entity: &Position, cursor: &Cursor, state: &mut dyn State) -> Result<Option<Bytes>, StateError> {
    let subject = Subject::load_to_read(entity.clone(), Default::default(), state)?;
    for &kind in row_kinds::ALL {
        let OnErase::Rewrite(rewrite) = row_kinds::describe(kind).on_erase else {
            continue;
        };
        let start = row_key(entity, kind, b"");
        let page = page(&start, &cursor.row, &prefix_end(&start).into(), state)?;
        for (key, value) in page.rows {
            let rest = split_row_key(&key).map(|(.., rest)| rest).unwrap_or_default();
            let kept = rewrite(&Row {
                subject: &subject,
                rest: &rest,
                value: &value,
                version: cursor.kept_entry.version,
                state,
            })?;
            if kept.as_ref() != Some(&value) {
                state.put(key, kept);
            }
        }
        if page.rest.is_some() {
            return Ok(page.rest);
        }
    }
    Ok(None)
}

/// Removes a request's returned document, reply and receivers. Its outcome stays, so a retry still takes no effect.
pub(crate) fn request(row: &Row<'_>) -> Result<Option<Bytes>, StateError> {
    let parts = row
        .rest
        .split_first_chunk()
        .and_then(|(bucket, rest)| Some((bucket, rest.split_first_chunk()?)));
    let Some((bucket, (id, [_, ..]))) = parts else {
        return Ok(Some(row.value.clone()));
    };
    let (Subject { position, head, .. }, id) = (row.subject, RequestId(u128::from_be_bytes(*id)));
    let known = match head.requests.iter().find(|known| known.id == id) {
        Some(known) => Some(*known),
        None => read_row(
            &machine::request_row(position, u64::from_be_bytes(*bucket), id),
            row.state,
        )?,
    };
    Ok(known
        .is_some_and(|known| known.version > row.version)
        .then(|| row.value.clone()))
}

/// Removes the reasons of refusals, which can quote the message. The refusals stay, or their messages would count as applied.
pub(crate) fn refusal(row: &Row<'_>) -> Result<Option<Bytes>, StateError> {
    let malformed = |error| StateError::Malformed(format!("a refusal of {}: {error}", row.subject.position));
    Ok(Some(match row.rest {
        b"" => {
            let mut latest: Rejections = codec::decode(row.value).map_err(malformed)?;
            latest
                .0
                .iter_mut()
                .for_each(|refusal| ERASED.clone_into(&mut refusal.reason));
            codec::encode(&latest)
        }
        b"k" => row.value.clone(),
        _ => codec::encode(&without_reason(codec::decode(row.value).map_err(malformed)?)),
    }))
}

pub(crate) fn without_reason(state: MessageState) -> MessageState {
    match state {
        MessageState::Rejected(_) => MessageState::Rejected(ERASED.to_owned()),
        other => other,
    }
}
