//! What a question for changes is answered with.
//!
//! Where the shard does not remember far enough back, the rows are read instead: each entity knows the place of its last
//! change. Deleted ones keep a row until they are reclaimed, so their end is not missed either.
//! Only what was between is lost, and the answer says so.
use std::collections::BTreeMap;
use std::ops::ControlFlow;

use bytes::Bytes;

use super::versions;
use crate::effect::Answer;
use crate::group::shards::seal;
use crate::replica::{self, Replica};
use isx_protocol::change::{CHANGES_BYTES_MAX, Change, Changed, Since};
use isx_protocol::error::{Code, WireError};
use isx_protocol::generation;
use isx_protocol::key::{self, KeyRange, Position, RowKind};
use isx_protocol::request::{ChangeContent, Request, Response, RouteHint};
use isx_protocol::shard_map::ShardMap;
use isx_state::budget::Budgeted;
use isx_state::entity::document::packing;
use isx_state::entity::document::past;
use isx_state::entity::write::context::Noted;
use isx_state::entity::write::machine;
use isx_state::rows::{State, StateError};

/// What `document` has found, by entity and version: those who wait for the same changes get the same copy.
pub(super) type Documents = BTreeMap<(Position, u64), Option<Bytes>>;

/// The answer to a question for changes, if it need not wait.
pub(super) fn news(
    replica: &Replica,
    request: &Request,
    map: &ShardMap,
    state: &dyn State,
    known: &mut Documents,
) -> Result<Option<Answer>, StateError> {
    let Request::Changes {
        ranges, limit, content, ..
    } = request
    else {
        return Ok(None);
    };
    let documents = *content == ChangeContent::Documents;
    let wants_versions = *content == ChangeContent::Versions;
    if replica.is_quarantined() {
        return Ok(Some((Response::Error(replica::not_leader()), None)));
    }
    let shard = &replica.shard.range;
    let first = first_of(ranges);
    if !shard.contains(&first) {
        let text = format!("{} no longer holds {first}", replica.shard.id);
        let error = WireError::new(Code::StaleRoute, text);
        return Ok(Some((Response::Error(error), RouteHint::find(map, &first))));
    }
    for after in ranges.iter().filter_map(|since| since.after) {
        if let Err(error) = generation::check_place(shard.service(), after, replica.place()) {
            return Ok(Some((Response::Error(error), None)));
        }
        if replica.shard.sealed.is_some() && generation::origin(after) > replica.place() {
            // The reader follows a newer service, and the news of the drop has not reached this node.
            return Ok(Some((Response::Error(seal::refusal(&replica.shard)), None)));
        }
    }
    let mut bounds = ranges.iter().flat_map(|since| [&since.range.start, &since.range.end]);
    if let Err(error) = bounds.try_for_each(|bound| shard.check_bound(bound)) {
        return Ok(Some((Response::Error(error), None)));
    }
    let state = &Budgeted::new(state);
    let limit = *limit as usize;
    let range = covered(ranges, shard);
    let mut wanted: Vec<Since> = ranges.to_vec();
    wanted.retain_mut(|since| {
        since.after = since.after.map(|after| after.max(generation::origin(replica.place())));
        let end = since.range.end.clone();
        since.range.end = end.min(range.end.clone());
        since.range.start < since.range.end
    });
    let is_missing = |since: &&Since| {
        let after = since.after.unwrap_or(replica.place());
        // Beyond the end: this is not the history that was read before.
        after > replica.place() || !replica.changes.reach(&since.range, after)
    };
    if let Some(since) = wanted.iter().find(is_missing) {
        if since
            .after
            .is_some_and(|after| generation::origin(after) < after && after < replica.floors().place)
            && !(wants_versions && versions::is_one_entity(&since.range, state)?)
        {
            let text = format!(
                "`{}` has reclaimed entities that were deleted after this position, or was recovered since: watch it again from its start",
                shard.service()
            );
            return Ok(Some((Response::Error(WireError::new(Code::NoService, text)), None)));
        }
        let response = match wants_versions {
            true => versions::Answer::new(replica, limit, state).by_entity(since)?,
            false => Response::Changed(Box::new(resync(replica, since, limit, documents, state)?)),
        };
        return Ok(Some((response, None)));
    }
    if wants_versions
        && let Some(response) = versions::Answer::new(replica, limit, state).recent(&wanted, range.clone())?
    {
        return Ok(Some((response, None)));
    }
    let mut changed = Changed {
        items: Vec::new(),
        range,
        at: replica.place(),
        is_all: true,
        is_resync: false,
        shard: shard.clone(),
    };
    let (mut bytes, mut last) = (0, 0);
    for noted in replica.changes.since(&wanted) {
        let is_full = changed.items.len() >= limit || bytes >= CHANGES_BYTES_MAX || state.is_spent();
        // Changes of one place are not divided: the next question begins behind it.
        if is_full && noted.at > last {
            (changed.at, changed.is_all) = (last, false);
            break;
        }
        last = noted.at;
        let document = match documents {
            true => document(noted, state, known)?,
            false => None,
        };
        let key = noted.position.parts().1.unwrap_or_default().to_owned();
        bytes += key.len() + 64 + document.as_ref().map_or(0, Bytes::len);
        changed.items.push(Change {
            key,
            version: noted.version,
            deleted: noted.deleted,
            updated_ms: noted.wall_ms,
            cause: noted.cause.clone(),
            document,
        });
    }
    let asks_where = ranges.iter().any(|since| since.after.is_none());
    let is_cut = ranges.last().is_some_and(|since| since.range.end > shard.end);
    let is_news = !changed.items.is_empty() || asks_where || is_cut;
    Ok(is_news.then(|| (Response::Changed(Box::new(changed)), None)))
}

/// The document that a change made, while it is the entity's current one.
fn document(noted: &Noted, state: &dyn State, known: &mut Documents) -> Result<Option<Bytes>, StateError> {
    let name = (noted.position.clone(), noted.version);
    if let Some(document) = known.get(&name) {
        return Ok(document.clone());
    }
    let entity = machine::read(&noted.position, state)?;
    let current = entity.filter(|entity| entity.version == noted.version);
    let document = current.map(|entity| entity.document);
    known.insert(name, document.clone());
    Ok(document)
}

/// What changed in a range, as the rows tell.
fn resync(
    replica: &Replica,
    since: &Since,
    limit: usize,
    documents: bool,
    state: &Budgeted<'_>,
) -> Result<Changed, StateError> {
    let after = since.after.filter(|&after| after <= replica.place()).unwrap_or(0);
    let (mut items, mut bytes) = (Vec::new(), 0);
    let (mut through, mut bad) = (since.range.end.clone(), None);
    state.scan_with_removed(&since.range.start.0, &since.range.end.0, &mut |row, value| {
        let Some((position, kind, _)) = key::split_row_key(row) else {
            return ControlFlow::Continue(());
        };
        let is_head = kind == RowKind::Head as u8;
        if state.is_spent() || items.len() >= limit || bytes >= CHANGES_BYTES_MAX {
            // An entity of which more than the first row is left is done with.
            through = if is_head { position } else { position.successor() };
            return ControlFlow::Break(());
        }
        let Some(value) = value.filter(|_| is_head) else {
            return ControlFlow::Continue(());
        };
        let head = match packing::decode_head(row, value) {
            Ok(head) => head,
            Err(error) => {
                bad = Some(error);
                return ControlFlow::Break(());
            }
        };
        if head.version == 0 || head.changed_at <= after {
            return ControlFlow::Continue(());
        }
        let key = position.parts().1.unwrap_or_default().to_owned();
        let cause = past::current(&head).cause();
        let document = (documents && head.exists).then_some(head.document);
        bytes += key.len() + 64 + document.as_ref().map_or(0, Bytes::len);
        items.push(Change {
            key,
            version: head.version,
            deleted: !head.exists,
            updated_ms: head.updated_ms,
            cause,
            document,
        });
        ControlFlow::Continue(())
    })?;
    if let Some(error) = bad {
        return Err(error);
    }
    Ok(Changed {
        items,
        is_all: through == since.range.end,
        range: KeyRange {
            start: since.range.start.clone(),
            end: through,
        },
        at: replica.place(),
        is_resync: true,
        shard: replica.shard.range.clone(),
    })
}

/// Where a question for changes begins: the shard that holds this answers it.
fn first_of(ranges: &[Since]) -> Position {
    ranges
        .first()
        .map_or_else(Position::default, |since| since.range.start.clone())
}

/// The part of the ranges that a shard answers for.
pub(super) fn covered(ranges: &[Since], shard: &KeyRange) -> KeyRange {
    let end = ranges
        .last()
        .map_or_else(Position::default, |since| since.range.end.clone());
    KeyRange {
        start: first_of(ranges),
        end: end.min(shard.end.clone()),
    }
}
