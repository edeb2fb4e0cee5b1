//! A write command and a view of the rows, to changed rows and an outcome: the same on every replica.
//!
//! A request is remembered for [`REQUEST_DEDUP`] of the shard's own clock: the latest few in the head row, older ones in
//! rows of their own, kept in buckets of half that time so that a bucket can go as a whole. Those whose callers have said that they have
//! the answer ([`isx_protocol::client_record`]) get no row: an entity that one program writes a thousand times a second has one row, and one
//! that is written by one-shot commands has a thousand small rows a second, for ten minutes. What the head row still has counts whatever its age, so most late repeats find out what the first attempt did.
//! Refusals are remembered too: an answer of "never happened" must stay true when a second copy of the request
//! is still on its way.
use std::sync::Arc;

use bytes::Bytes;

use super::context::{Context, Delta};
use super::draft::{self, Draft, Lasts, Stop, patched};
use super::effects::Rules;
use super::parts;
use super::{keys, reinstate};
use crate::entity::document::head::{Head, Remembered};
use crate::entity::document::packing::{decode_current, decode_head};
use crate::entity::document::past;
use crate::entity::document::subject::Subject;
use crate::entity::handlers::cancel;
use crate::entity::handlers::{arrival, operate, view};
use crate::entity::messages::message::read_row;
use crate::entity::messages::outbox;
use crate::entity::pools::settlement;
use crate::entity::pools::tentative;
use crate::history::events;
use crate::knobs;
use crate::limits::REQUEST_DEDUP;
use crate::released;
use crate::rows::{State, StateError};
use isx_protocol::activity::Sent;
use isx_protocol::change::{How, Version};
use isx_protocol::codec;
use isx_protocol::commit::{Commit, Committed};
use isx_protocol::error::{Code, WireError};
use isx_protocol::id::{RequestId, ShardId};
use isx_protocol::inbox::{InboxResponse, InboxWrite};
use isx_protocol::key::{Position, RowKind, row_key};
use isx_protocol::released::ApplyLevel;
use isx_protocol::request::Response;
use isx_protocol::request::{Change, Condition, Entity, Write, Written};
use isx_protocol::schema::ChangeKind;
use isx_protocol::units::{ENTITY_TTL, instant_text};

/// Does the write. A refusal is an outcome like another; only an unreadable row is an `Err`.
///
/// `is_answered` says which requests will not be repeated: the entity may forget them. A pinned request gets its own row at once, so
/// it is remembered for the full time whatever `is_answered` says later.
pub fn apply(
    write: &Write,
    is_pinned: bool,
    context: Context,
    rules: &dyn Rules,
    is_answered: &dyn Fn(RequestId) -> bool,
    state: &mut dyn State,
    delta: &mut Delta,
) -> Result<Result<Written, WireError>, StateError> {
    let mut subject = Subject::load(context.order.position(&write.service, &write.key), rules, state)?;
    let digest = digest(write);
    if let Some(known) = remembered(
        &subject.head,
        &subject.position,
        write.id,
        context,
        subject.level,
        state,
    )? {
        return answer_again(write, &known, digest, context, state);
    }
    if subject.head.changed_at > context.change_at {
        // Places in history only grow along the life of a key: this is a log that is applied again after a restart, over rows that came
        // in a snapshot since. They include this write, even if the entity has forgotten the request.
        let text = format!("the write {} was done or refused before, and is forgotten", write.id);
        return Ok(Err(WireError::new(Code::OutcomeUnknown, text)));
    }
    if let Some(busy) = arrival::delay(write, &subject.position, context, rules, state)? {
        return Ok(Err(busy));
    }
    let outcome = draft::outcome(perform(write, &mut subject, context, rules, state, delta))?.map_err(|mut error| {
        error.version = subject.head.exists.then_some(subject.head.version);
        error
    });
    let (version, exists) = (subject.head.version, subject.head.exists);
    let sent = outcome.as_ref().map_or(&[][..], |sent| sent.as_slice());
    let known = Remembered {
        id: write.id,
        digest,
        // A refusal names the version it found: none where there was no entity, today as when asked again.
        version: if outcome.is_ok() || exists { version } else { 0 },
        refused: outcome.as_ref().err().map(|error| error.code),
        sent: !sent.is_empty(),
        wall_ms: context.wall_ms,
        shard_time_ms: context.shard_time_ms,
    };
    let position = subject.position.clone();
    if outcome.is_ok() && exists && returns_document(write) {
        state.put(returned_row(&position, &known), Some(subject.head.document.clone()));
        widen(subject.head_mut(), known.shard_time_ms / BUCKET_MS);
    }
    remember(
        &mut subject,
        known,
        is_pinned,
        sent,
        keys::window_ms(rules),
        is_answered,
        state,
    );
    // Later levels leave this to `reclaim`: each write would scan over the rows that earlier writes have removed.
    if !rules.level().reclaims() {
        released::entity::expire_requests(subject.head_mut(), &position, context.shard_time_ms, state)?;
    }
    subject.store(state, delta);
    Ok(outcome.map(|sent| Written {
        key: write.key.clone(),
        version,
        repeated: false,
        updated_ms: context.wall_ms,
        shard: context.shard,
        sent,
    }))
}

/// Makes the change, and returns its messages. A refusal changes nothing.
pub(crate) fn perform(
    write: &Write,
    subject: &mut Subject,
    context: Context,
    rules: &dyn Rules,
    state: &mut dyn State,
    delta: &mut Delta,
) -> Result<Vec<Sent>, Stop> {
    let mut draft = subject.draft(context, 0, state);
    draft.id = write.id;
    draft.kind = match &write.change {
        Change::Put(_) | Change::PutFor { .. } | Change::PutUntil { .. } | Change::Reinstate(_) | Change::Post(_) => {
            Some(ChangeKind::Put)
        }
        Change::Patch(_) => Some(ChangeKind::Patch),
        Change::Delete => Some(ChangeKind::Delete),
        Change::Send { .. } | Change::Activity { .. } | Change::Tentative(_) | Change::Reindex { .. } => None,
        // Its parts decide.
        Change::Commit(_) | Change::Inbox(_) => None,
    };
    decide(write, &subject.head, rules, &mut draft, state)?;
    let decided = draft.decided();
    if let Change::Inbox(change) = &write.change {
        return operate::apply(subject, (write.id, change), context, rules, state, delta).map(|()| Vec::new());
    }
    if delta.history.is_on
        && let Some(event) = events::of_write(&write.change, delta.history.request(write.id))
    {
        delta.history.describe(event);
    }
    let sent = subject.commit(decided, How::of(&write.change), Some(write.id), context, state, delta)?;
    cancel::callbacks_of(subject, context, rules, state, delta)?;
    Ok(sent)
}

/// The response to a write that is still remembered, or else `refusal`. It applies nothing.
pub(crate) fn known_or(
    refusal: WireError,
    write: &Write,
    context: Context,
    level: ApplyLevel,
    state: &dyn State,
) -> Result<Response, StateError> {
    let position = context.order.position(&write.service, &write.key);
    let row = row_key(&position, RowKind::Head, &[]);
    if let Some(value) = state.get(&row)?
        && let Some(known) = remembered(&decode_head(&row, &value)?, &position, write.id, context, level, state)?
    {
        return respond(
            write,
            answer_again(write, &known, digest(write), context, state)?,
            context,
            state,
        );
    }
    Ok(Response::Error(refusal))
}

/// The response to a write, with the document that it made if it asks for that.
pub fn respond(
    write: &Write,
    outcome: Result<Written, WireError>,
    context: Context,
    state: &dyn State,
) -> Result<Response, StateError> {
    let written = match outcome {
        Ok(written) if returns_document(write) => written,
        Ok(_) if let Some(call) = call_of(write) => {
            let entity = context.order.position(&write.service, &write.key);
            return Ok(InboxResponse::Call(view::call(&entity, call, context.shard_time_ms, state)?).into());
        }
        other => return Ok(other.map_or_else(Response::Error, Response::Written)),
    };
    let Subject { position, head, .. } = Subject::load_to_read(
        context.order.position(&write.service, &write.key),
        Default::default(),
        state,
    )?;
    let document = match remembered(&head, &position, write.id, context, ApplyLevel::CURRENT, state)? {
        _ if head.version == written.version => head.exists.then_some(head.document),
        Some(known) => state.get(&returned_row(&position, &known))?,
        None => None,
    };
    Ok(Response::Committed(Box::new(Committed::new(written, document))))
}

/// The call whose state is the answer to this write.
fn call_of(write: &Write) -> Option<RequestId> {
    match &write.change {
        Change::Inbox(change) if let InboxWrite::Cancel { request } = **change => Some(request),
        Change::Inbox(change) => change.as_call().map(|_| write.id),
        _ => None,
    }
}

fn returns_document(write: &Write) -> bool {
    matches!(&write.change, Change::Commit(commit) if commit.returns())
}

/// The entity as a reader sees it.
pub fn read(position: &Position, state: &dyn State) -> Result<Option<Entity>, StateError> {
    let row = row_key(position, RowKind::Head, &[]);
    let Some(value) = state.get(&row)? else { return Ok(None) };
    Ok(entity(decode_current(&row, &value)?))
}

/// What a head row means to a reader.
pub fn entity(head: Head) -> Option<Entity> {
    head.exists.then_some(Entity {
        version: head.version,
        updated_ms: head.updated_ms,
        expires_ms: head.expires.map(|expires| expires.wall_ms),
        document: head.document,
        schema: head.schema.version,
        aggregates: Vec::new(),
        lasts_ms: None,
    })
}

/// What is remembered of an entity's versions, newest first.
pub fn history(position: &Position, state: &dyn State) -> Result<Vec<Version>, StateError> {
    let row = row_key(position, RowKind::Head, &[]);
    let Some(value) = state.get(&row)? else {
        return Ok(Vec::new());
    };
    let head = decode_head(&row, &value)?;
    if head.version == 0 {
        return Ok(Vec::new());
    }
    let current = past::current(&head);
    Ok([current].into_iter().chain(head.past.into_iter().rev()).collect())
}

/// What became of a request, if it is still remembered.
pub fn show_request(
    service: &str,
    key: &str,
    id: RequestId,
    context: Context,
    state: &dyn State,
) -> Result<Option<Result<Written, WireError>>, StateError> {
    let position = context.order.position(service, key);
    let row = row_key(&position, RowKind::Head, &[]);
    let Some(value) = state.get(&row)? else { return Ok(None) };
    let head = decode_head(&row, &value)?;
    match remembered(&head, &position, id, context, ApplyLevel::CURRENT, state)? {
        Some(known) => outcome_of(&position, &known, context.shard, state).map(Some),
        None => Ok(None),
    }
}

/// Drafts what the write does.
fn decide(
    write: &Write,
    before: &Head,
    rules: &dyn Rules,
    draft: &mut Draft<'_>,
    state: &dyn State,
) -> Result<(), Stop> {
    let name = || format!("{}/{}", write.service, write.key);
    arrival::check_direct(&write.change, rules)?;
    check_condition(write.condition, draft)?;
    match &write.change {
        Change::Post(_) if before.exists => {
            let text = format!("{} exists in version {}", name(), before.version);
            return draft.refuse(Code::Exists, text);
        }
        Change::Put(document) | Change::Post(document) => {
            draft.document = Some(Some(document.clone()));
            draft.lasts = Lasts::ForEver;
        }
        Change::PutFor { document, ttl_ms } => {
            draft.document = Some(Some(document.clone()));
            draft.lasts = Lasts::For(*ttl_ms);
        }
        Change::PutUntil { document, ends_ms } => {
            let now_ms = draft.context.wall_ms;
            if let Err(why) = ENTITY_TTL.check_until(*ends_ms, now_ms) {
                let text = format!("{} would end at {}: {why}", name(), instant_text(*ends_ms));
                return draft.refuse(Code::BadRequest, text);
            }
            draft.document = Some(Some(document.clone()));
            draft.lasts = Lasts::For(ends_ms - now_ms);
        }
        Change::Patch(_) | Change::Delete | Change::Send { .. } | Change::Tentative(_) if !before.exists => {
            return draft.refuse(Code::NotFound, format!("there is no {}", name()));
        }
        Change::Patch(patch) => {
            let document = patched(draft, &before.document, patch)?;
            draft.document = Some(Some(document));
        }
        Change::Delete => draft.document = Some(None),
        Change::Send { to, body } => {
            // A write of the sender like another: its version tells it from others.
            draft.document = Some(Some(before.document.clone()));
            let body = Arc::new((**body).clone());
            for to in to {
                draft.send(to.clone(), body.clone());
            }
        }
        Change::Activity {
            with,
            action,
            by,
            because,
        } => {
            let by = format!("{by}: {because}");
            return outbox::operate(draft, with, *action, by, rules, state);
        }
        Change::Reindex { field, indexed, stale } => {
            crate::entity::schemas::derived::resend(rules, field, *indexed, stale, before.updated_ms, draft)?;
            return outbox::check(rules, draft, state);
        }
        Change::Tentative(wanted) => {
            draft.document = Some(Some(before.document.clone()));
            tentative::ask(wanted, draft)?;
        }
        Change::Commit(commit) => return draft_commit(commit, rules, draft, state),
        Change::Inbox(_) => return Ok(()),
        Change::Reinstate(saved) => return reinstate::draft_saved(saved, &before.lineage, rules, draft),
    }
    follow(rules, draft, state)
}

/// Drafts a client's or a handler's commit, with all that follows from it.
pub(crate) fn draft_commit(
    commit: &Commit,
    rules: &dyn Rules,
    draft: &mut Draft<'_>,
    state: &dyn State,
) -> Result<(), Stop> {
    parts::draft(commit, rules, draft)?;
    follow(rules, draft, state)?;
    settlement::check_resets(commit, rules, draft)
}

pub(crate) fn check_condition(condition: Condition, draft: &Draft<'_>) -> Result<(), Stop> {
    let name = || {
        let (service, key) = draft.position.parts();
        format!("{service}/{}", key.unwrap_or(""))
    };
    let exists = draft.before.is_some();
    match condition {
        Condition::IfAbsent if exists => {
            let text = format!("{} exists in version {}", name(), draft.version);
            return draft.refuse(Code::Exists, text);
        }
        Condition::IfVersion(wanted) if !exists => {
            let text = format!("{} does not exist, version {wanted} was asked for", name());
            return draft.refuse(Code::VersionConflict, text);
        }
        Condition::IfVersion(wanted) if draft.version != wanted => {
            let found = draft.version;
            let text = format!("{} is at version {found}, not {wanted}", name());
            return draft.refuse(Code::VersionConflict, text);
        }
        _ => {}
    }
    Ok(())
}

/// Drafts the end of an entity whose time has come.
pub(crate) fn end(draft: &mut Draft<'_>, rules: &dyn Rules, state: &dyn State) -> Result<(), Stop> {
    if draft.before.is_none() {
        return Ok(());
    }
    draft.document = Some(None);
    draft.kind = Some(ChangeKind::Delete);
    follow(rules, draft, state)
}

/// What follows from a changed document.
fn follow(rules: &dyn Rules, draft: &mut Draft<'_>, state: &dyn State) -> Result<(), Stop> {
    rules.follow(draft)?;
    tentative::follow(rules, draft)?;
    outbox::check(rules, draft, state)
}

fn answer_again(
    write: &Write,
    known: &Remembered,
    digest: u32,
    context: Context,
    state: &dyn State,
) -> Result<Result<Written, WireError>, StateError> {
    if known.digest != digest {
        let text = format!(
            "request id {} was used before for another write to {}/{}",
            write.id, write.service, write.key
        );
        return Ok(Err(WireError::new(Code::RequestIdReused, text)));
    }
    outcome_of(
        &context.order.position(&write.service, &write.key),
        known,
        context.shard,
        state,
    )
}

fn outcome_of(
    position: &Position,
    known: &Remembered,
    shard: ShardId,
    state: &dyn State,
) -> Result<Result<Written, WireError>, StateError> {
    if let Some(code) = known.refused {
        let mut error = WireError::new(code, format!("{} (as answered before)", code.title()));
        error.version = (known.version > 0).then_some(known.version);
        return Ok(Err(error));
    }
    // Which messages it sent goes earlier than that it was done.
    let sent = match known.sent {
        true => read_row(&sent_row(position, known), state)?.unwrap_or_default(),
        false => Vec::new(),
    };
    Ok(Ok(Written {
        key: position.parts().1.unwrap_or("").to_owned(),
        version: known.version,
        repeated: true,
        updated_ms: known.wall_ms,
        shard,
        sent,
    }))
}

pub const BUCKET_MS: u64 = REQUEST_DEDUP.as_millis() / 2;

/// Requests of a bucket are forgotten when the one two further on begins: each is kept for one to one and a half times
/// `REQUEST_DEDUP`.
pub(crate) fn first_that_counts(now_ms: u64) -> u64 {
    (now_ms / BUCKET_MS).saturating_sub(2)
}

pub(crate) fn bucket_counts(bucket: u64, now_ms: u64) -> bool {
    bucket >= first_that_counts(now_ms)
}

fn remembered(
    head: &Head,
    position: &Position,
    id: RequestId,
    context: Context,
    level: ApplyLevel,
    state: &dyn State,
) -> Result<Option<Remembered>, StateError> {
    let now = context.shard_time_ms;
    // Whatever its age: as long as it is there, a late repeat need not take the effect of the first attempt for another's.
    if let Some(known) = head.requests.iter().find(|known| known.id == id) {
        let has_expired = !level.remembers_expired_requests() && !bucket_counts(known.shard_time_ms / BUCKET_MS, now);
        return Ok((!has_expired).then_some(*known));
    }
    let own = (head.lineage.has_keys && id.is_own_key()).then(|| keys::row(position, id));
    for row in own
        .into_iter()
        .chain(buckets(head, now).map(|bucket| request_row(position, bucket, id)))
    {
        if let Some(value) = state.get(&row)? {
            let known = codec::decode(&value);
            return known
                .map(Some)
                .map_err(|error| StateError::Malformed(format!("row {}: {error}", row.escape_ascii())));
        }
    }
    Ok(None)
}

/// The buckets that may have rows which still count. Those of an entity that rested for years are not counted through one by one.
pub(crate) fn buckets(head: &Head, now_ms: u64) -> impl Iterator<Item = u64> {
    head.overflow
        .into_iter()
        .flat_map(move |(first, last)| first.max(first_that_counts(now_ms))..=last)
}

/// A clock of many parts may be turned back a little by a merge: buckets need not come in order.
pub(crate) fn widen(head: &mut Head, bucket: u64) {
    let (first, last) = head.overflow.unwrap_or((bucket, bucket));
    head.overflow = Some((first.min(bucket), last.max(bucket)));
}

fn remember(
    subject: &mut Subject,
    known: Remembered,
    is_pinned: bool,
    sent: &[Sent],
    window_ms: u64,
    is_answered: &dyn Fn(RequestId) -> bool,
    state: &mut dyn State,
) {
    let (now, position) = (known.shard_time_ms, &subject.position.clone());
    let head = subject.head_mut();
    if is_pinned {
        state.put(
            request_row(position, now / BUCKET_MS, known.id),
            Some(codec::encode(&known)),
        );
        widen(head, now / BUCKET_MS);
    }
    if known.sent {
        state.put(sent_row(position, &known), Some(codec::encode(&sent)));
        widen(head, known.shard_time_ms / BUCKET_MS);
    }
    // What made the current version stays, however old: the entity's history tells of it.
    let version = head.version;
    let is_maker = |old: &Remembered| past::makes(old, version);
    head.requests.retain(|old| {
        bucket_counts(old.shard_time_ms / BUCKET_MS, now) || is_maker(old) || keys::is_kept(old, now, window_ms)
    });
    if head.requests.len() == knobs::head_requests_max() {
        let oldest = usize::from(is_maker(&head.requests[0]));
        let old = head.requests.remove(oldest);
        if keys::is_kept(&old, now, window_ms) {
            keys::keep(&old, subject, window_ms, state);
        } else if !is_answered(old.id) {
            let bucket = old.shard_time_ms / BUCKET_MS;
            state.put(request_row(position, bucket, old.id), Some(codec::encode(&old)));
            widen(head, bucket);
        }
    }
    subject.head.requests.push(known);
}

pub(crate) fn request_bucket(position: &Position, bucket: u64) -> Bytes {
    row_key(position, RowKind::Request, &bucket.to_be_bytes())
}

pub(crate) fn request_row(position: &Position, bucket: u64, id: RequestId) -> Bytes {
    let mut rest = [0; 24];
    rest[..8].copy_from_slice(&bucket.to_be_bytes());
    rest[8..].copy_from_slice(&id.0.to_be_bytes());
    row_key(position, RowKind::Request, &rest)
}

/// What a remembered request sent; goes with its bucket.
fn sent_row(position: &Position, known: &Remembered) -> Bytes {
    let mut rest = [1; 25];
    rest[..8].copy_from_slice(&(known.shard_time_ms / BUCKET_MS).to_be_bytes());
    rest[8..24].copy_from_slice(&known.id.0.to_be_bytes());
    row_key(position, RowKind::Request, &rest)
}

/// The document that a remembered commit returned. It expires with its bucket.
fn returned_row(position: &Position, known: &Remembered) -> Bytes {
    [&sent_row(position, known)[..], b"d"].concat().into()
}

/// The outcome of a call. It expires with its bucket.
pub(crate) fn reply_row(position: &Position, bucket: u64, id: RequestId) -> Bytes {
    [&request_row(position, bucket, id)[..], b"r"].concat().into()
}

/// Checksum of everything a write asks for, without its id and key.
fn digest(write: &Write) -> u32 {
    let (sent, wanted, put);
    let (kind, document): (u8, &[u8]) = match &write.change {
        Change::Put(document) => (1, document),
        Change::Post(document) => (2, document),
        Change::Patch(patch) => (3, patch),
        Change::Delete => (4, &[]),
        Change::Commit(commit) => {
            sent = codec::encode(commit);
            (11, &sent)
        }
        Change::Inbox(change) => {
            // A retry may wait for another time.
            sent = match change.as_call() {
                Some(call) => codec::encode(&call),
                None => codec::encode(&("", change)),
            };
            (12, &sent)
        }
        Change::Send { to, body } => {
            sent = codec::encode(&(to, body));
            (5, &sent)
        }
        Change::Activity { with, action, .. } => {
            sent = codec::encode(&(with, action));
            (6, &sent)
        }
        Change::PutFor { document, ttl_ms } => {
            put = codec::encode(&(document, ttl_ms));
            (8, &put)
        }
        Change::PutUntil { document, ends_ms } => {
            put = codec::encode(&(document, ends_ms));
            (10, &put)
        }
        Change::Tentative(tentative) => {
            wanted = codec::encode(tentative);
            (7, &wanted)
        }
        Change::Reindex { field, indexed, stale } => {
            sent = codec::encode(&(field, indexed, stale));
            (9, &sent)
        }
        Change::Reinstate(saved) => {
            sent = codec::encode(saved);
            (13, &sent)
        }
    };
    let condition = codec::encode(&write.condition);
    crc32c::crc32c_append(crc32c::crc32c_append(crc32c::crc32c(&[kind]), &condition), document)
}

#[cfg(test)]
mod tests {
    use super::super::effects::NoRules;
    use super::*;
    use crate::limits::HEAD_REQUESTS_MAX;
    use crate::testing::Rows;
    use isx_protocol::activity::Body;

    fn write(id: u128, condition: Condition, change: Change) -> Write {
        Write {
            service: "campaign".into(),
            key: "c-1".into(),
            id: RequestId(id),
            condition,
            change,
        }
    }

    fn put(id: u128, document: &str) -> Write {
        write(
            id,
            Condition::Always,
            Change::Put(Bytes::copy_from_slice(document.as_bytes())),
        )
    }

    fn at(shard_time_ms: u64) -> Context {
        Context {
            shard: ShardId(1),
            order: Default::default(),
            wall_ms: 1_000,
            shard_time_ms,
            change_at: 1,
            is_relinking: false,
        }
    }

    fn run(rows: &mut Rows, write: &Write, shard_time_ms: u64) -> Result<u64, Code> {
        let mut delta = Delta::default();
        let outcome =
            apply(write, false, at(shard_time_ms), &NoRules, &|_| false, rows, &mut delta).expect("rows can be read");
        outcome.map(|written| written.version).map_err(|error| error.code)
    }

    fn document(rows: &Rows) -> Option<String> {
        let entity = read(&Position::new("campaign", "c-1"), rows).expect("rows can be read");
        entity.map(|entity| String::from_utf8(entity.document.to_vec()).expect("text"))
    }

    #[test]
    fn versions_never_repeat_not_even_after_a_delete() {
        let mut rows = Rows::default();
        assert_eq!(run(&mut rows, &put(1, "{}"), 0), Ok(1));
        assert_eq!(
            run(&mut rows, &write(2, Condition::IfVersion(1), Change::Delete), 0),
            Ok(2)
        );
        assert_eq!(document(&rows), None);
        assert_eq!(
            run(&mut rows, &write(3, Condition::Always, Change::Delete), 0),
            Err(Code::NotFound)
        );
        assert_eq!(
            run(&mut rows, &write(4, Condition::IfAbsent, Change::Put("{}".into())), 0),
            Ok(3)
        );
        assert_eq!(
            run(&mut rows, &write(5, Condition::IfVersion(1), Change::Delete), 0),
            Err(Code::VersionConflict)
        );
        assert_eq!(
            run(&mut rows, &write(6, Condition::IfAbsent, Change::Put("{}".into())), 0),
            Err(Code::Exists)
        );
        assert_eq!(
            run(
                &mut rows,
                &write(7, Condition::Always, Change::Patch(r#"{"a":1}"#.into())),
                0
            ),
            Ok(4)
        );
        assert_eq!(document(&rows).as_deref(), Some(r#"{"a":1}"#));
    }

    #[test]
    fn a_repeated_request_has_one_effect_and_the_first_answer() {
        let mut rows = Rows::default();
        assert_eq!(run(&mut rows, &put(1, r#"{"n":1}"#), 0), Ok(1));
        for id in 2..40 {
            run(&mut rows, &put(id, r#"{"n":2}"#), 0).expect("a put");
        }
        assert_eq!(
            run(&mut rows, &put(1, r#"{"n":1}"#), 0),
            Ok(1),
            "moved to a row of its own"
        );
        assert_eq!(document(&rows).as_deref(), Some(r#"{"n":2}"#));
        assert_eq!(run(&mut rows, &put(1, r#"{"n":3}"#), 0), Err(Code::RequestIdReused));
    }

    #[test]
    fn the_history_tells_how_each_version_came_to_be() {
        let mut rows = Rows::default();
        assert_eq!(history(&Position::new("campaign", "c-1"), &rows), Ok(Vec::new()));
        run(&mut rows, &put(1, "{}"), 0).expect("a put");
        let alone = rows.0.values().map(Bytes::len).sum::<usize>();
        run(
            &mut rows,
            &write(2, Condition::Always, Change::Patch(r#"{"a":1}"#.into())),
            0,
        )
        .expect("a patch");
        run(&mut rows, &write(3, Condition::Always, Change::Delete), 0).expect("a delete");
        // Refusals change nothing, however many and late: what made the version is not forgotten for them.
        let window = REQUEST_DEDUP.as_millis();
        for id in 100..110 {
            let late = window * (id as u64 - 99);
            let refused = write(id, Condition::IfVersion(77), Change::Put("{}".into()));
            run(&mut rows, &refused, late).expect_err("another version");
        }
        let told: Vec<_> = history(&Position::new("campaign", "c-1"), &rows)
            .expect("rows can be read")
            .into_iter()
            .map(|version| (version.version, version.how, version.bytes, version.request))
            .collect();
        let by = |id| Some(RequestId(id));
        let expected = [
            (3, How::Delete, 0, by(3)),
            (2, How::Patch, 7, by(2)),
            (1, How::Put, 2, by(1)),
        ];
        assert_eq!(told, expected);
        assert!(alone < 70, "a row that was written once has {alone} bytes");
    }

    struct LevelZero;

    impl Rules for LevelZero {
        fn follow(&self, _: &mut Draft<'_>) -> Result<(), Stop> {
            Ok(())
        }

        fn receive(&self, from: &Position, body: &Body, draft: &mut Draft<'_>) -> Result<(), Stop> {
            NoRules.receive(from, body, draft)
        }

        fn level(&self) -> ApplyLevel {
            ApplyLevel::BE0E491
        }
    }

    #[test]
    fn level_0_forgets_an_expired_request_in_the_head() {
        let (mut rows, late) = (Rows::default(), 2 * REQUEST_DEDUP.as_millis());
        assert_eq!(run(&mut rows, &put(1, "{}"), 0), Ok(1));
        assert_eq!(run(&mut rows, &put(1, "{}"), late), Ok(1));
        let again = apply(
            &put(1, "{}"),
            false,
            at(late),
            &LevelZero,
            &|_| false,
            &mut rows,
            &mut Delta::default(),
        );
        assert_eq!(again.unwrap().unwrap().version, 2);
    }

    #[test]
    fn a_refusal_stays_true() {
        let mut rows = Rows::default();
        let late = write(1, Condition::IfVersion(1), Change::Put("{}".into()));
        assert_eq!(run(&mut rows, &late, 0), Err(Code::VersionConflict));
        assert_eq!(run(&mut rows, &put(2, "{}"), 0), Ok(1));
        assert_eq!(
            run(&mut rows, &late, 0),
            Err(Code::VersionConflict),
            "its second copy finds version 1"
        );
    }

    #[test]
    fn remembered_requests_of_a_hot_entity_go_again() {
        let mut rows = Rows::default();
        let window = REQUEST_DEDUP.as_millis();
        for id in 0..2_000 {
            run(&mut rows, &put(id, "{}"), id as u64 * 10).expect("a put");
        }
        assert_eq!(rows.0.len(), 1 + 2_000 - HEAD_REQUESTS_MAX);
        for id in 2_000..2_100 {
            run(&mut rows, &put(id, "{}"), 4 * window).expect("a put");
        }
        assert!(rows.0.len() < 150, "{} rows are left", rows.0.len());
        for id in 2_100..2_110 {
            run(&mut rows, &put(id, "{}"), 8 * window).expect("a put");
        }
        assert!(rows.0.len() <= 1 + 10, "{} rows are left", rows.0.len());
    }
}
