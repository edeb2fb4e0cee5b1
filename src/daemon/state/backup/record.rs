//! A backup's records, and their translation from and to rows.
//!
//! The names of all fields and variants, also in the types that these contain, are backup format 1. A new row encoding changes only
//! [`Record::into_row`] and its translation in `translate.rs`.
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::row_kinds::{self, Backup};
use isx_protocol::activity::{Body, Rejection, Sent};
use isx_protocol::change::{How, Version};
use isx_protocol::codec::encode;
use isx_protocol::id::RequestId;
use isx_protocol::inbox::CallState;
use isx_protocol::key::{self, KeyRange, Position, RowKind, message_rest, row_key};
use isx_protocol::outcome::MessageState;
use isx_protocol::reservation::Reservation;
use isx_protocol::schema::index::ENTRY_KEY_BYTES_MAX;
use isx_protocol::tentative::Operation;
use isx_protocol::trace::TraceParent;

use super::json;
use crate::entity::document::head::{Expiry, Head, Remembered, SchemaMark};
use crate::entity::document::lineage::Lineage;
use crate::entity::document::packing::decode_head;
use crate::entity::handlers::workflow::{self, journal};
use crate::entity::handlers::{self as queue, Backlog, Header, Queued};
use crate::entity::messages::broadcast::{self, Broadcast};
use crate::entity::messages::index_updates::{self, PairRow, Pending};
use crate::entity::messages::message::{self, Filed, Parked, Partner, Source};
use crate::entity::messages::refusals::Archive;
use crate::entity::pools::tentative;
use crate::entity::schemas::schema::{self, ChildRow};
use crate::entity::timers::schedule::{self, NamedTimer};
use crate::entity::timers::timer;
use crate::knobs;
use crate::limits::{HEAD_REQUESTS_MAX, HEAD_VERSIONS_MAX};
use crate::rows::StateError;

/// One fact about an entity. The manifest names its service.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Record {
    pub key: String,
    pub data: Data,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Data {
    Entity(Entity),
    Request {
        bucket: u64,
        request: Remembered,
    },
    RequestMessages {
        bucket: u64,
        id: RequestId,
        messages: Vec<Sent>,
    },
    RequestDocument {
        bucket: u64,
        id: RequestId,
        document: Bytes,
    },
    Sending {
        to: Position,
        state: Partner,
    },
    Receiving {
        from: Position,
        state: Source,
    },
    Message {
        to: Position,
        number: u64,
        depth: u8,
        wall_ms: u64,
        returns: bool,
        trace: Option<TraceParent>,
        body: MessageBody,
    },
    SharedBody {
        number: u64,
        body: Body,
    },
    Parked {
        to: Position,
        session: u64,
        number: u64,
        message: Parked,
    },
    Refusals(Vec<Rejection>),
    RefusalArchive(Archive),
    ArchivedRefusal {
        session: u64,
        number: u64,
        state: MessageState,
    },
    Child {
        relation: String,
        key: String,
        link: ChildRow,
    },
    Aggregates(schema::Sums),
    Reservations(tentative::Requests),
    OpenReservation(Operation),
    Outcome(Reservation),
    KeptOutcomes(Vec<u64>),
    Reserved {
        requester: Position,
        number: u64,
        state: tentative::Reservation,
    },
    Pool {
        resource: String,
        sums: tentative::Sums,
    },
    Period {
        resource: String,
        period: u64,
    },
    /// Without a reservation it is the entity's expiry.
    Timer {
        reservation: Option<(Position, u64)>,
        due_ms: u64,
    },
    /// Messages that a parent is sending to its children in pages.
    Broadcasts(Vec<Broadcast>),
    BroadcastBody {
        number: u64,
        body: Body,
    },
    /// A child that needs no broadcast up to this number.
    BroadcastMark {
        relation: String,
        key: String,
        number: u64,
    },
    BroadcastTimer {
        due_ms: u64,
    },
    Inbox(Header),
    /// Without a number it is parked outside the queue.
    InboxMessage {
        number: Option<u64>,
        queued: Queued,
    },
    /// A call that is in the inbox.
    QueuedCall(RequestId),
    QueuedFrom {
        from: Position,
        backlog: Backlog,
    },
    CallOutcome {
        bucket: u64,
        id: RequestId,
        outcome: CallState,
    },
    NamedTimers(Vec<NamedTimer>),
    NamedTimerDue {
        name: String,
        by_wall_clock: bool,
        due_ms: u64,
    },
    /// Only a cluster at feature level 3 has these.
    CallDeadline {
        id: RequestId,
        due_ms: u64,
    },
    /// A call that was queued at feature level 3, with the number of its message.
    NumberedCall {
        id: RequestId,
        number: u64,
    },
    /// Only a cluster at feature level 3 has these, and can restore them.
    IndexUpdate {
        to: Position,
        state: Partner,
        pending: Pending,
    },
    /// Only a cluster at feature level 3 has the rows of workflows.
    Run(workflow::Record),
    RunEntry {
        number: u64,
        entry: journal::Entry,
    },
    RunSweep {
        due_ms: u64,
    },
    /// Only a cluster at feature level 4 has this timer.
    RequestSweep {
        due_ms: u64,
    },
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MessageBody {
    Inline(Body),
    Shared(u64),
}

/// An entity's head. A deleted entity has no document.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Entity {
    pub document: Option<Bytes>,
    pub version: u64,
    pub updated_ms: u64,
    pub how: How,
    #[serde(skip_serializing_if = "is_default")]
    pub expires: Option<Expiry>,
    #[serde(skip_serializing_if = "is_default")]
    pub schema: SchemaMark,
    #[serde(skip_serializing_if = "is_default")]
    pub sessions_opened: u64,
    #[serde(skip_serializing_if = "is_default")]
    pub sessions_closed: u64,
    #[serde(skip_serializing_if = "is_default")]
    pub history: Vec<Version>,
    #[serde(skip_serializing_if = "is_default")]
    pub requests: Vec<Remembered>,
    #[serde(skip_serializing_if = "is_default")]
    pub request_buckets: Option<(u64, u64)>,
    /// Only a cluster at feature level 4 has this.
    #[serde(skip_serializing_if = "is_default")]
    pub lineage: Lineage,
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

impl From<Head> for Entity {
    fn from(head: Head) -> Self {
        // A restored shard starts a new change history.
        let Head {
            version,
            updated_ms,
            changed_at: _,
            exists,
            requests,
            overflow,
            sessions,
            closed,
            schema,
            how,
            past,
            expires,
            lineage,
            document,
        } = head;
        Self {
            document: exists.then_some(document),
            sessions_opened: sessions,
            sessions_closed: closed,
            history: past,
            request_buckets: overflow,
            lineage,
            version,
            updated_ms,
            how,
            expires,
            schema,
            requests,
        }
    }
}

impl Entity {
    fn into_head(mut self, place: u64, revision_offset: u64) -> Head {
        if self.schema.revision > 0 {
            self.schema.revision = self.schema.revision.saturating_add(revision_offset);
        }
        Head {
            version: self.version,
            updated_ms: self.updated_ms,
            changed_at: if self.version > 0 { place } else { 0 },
            exists: self.document.is_some(),
            requests: self.requests,
            overflow: self.request_buckets,
            sessions: self.sessions_opened,
            closed: self.sessions_closed,
            schema: self.schema,
            how: self.how,
            past: self.history,
            expires: self.expires,
            lineage: self.lineage,
            document: self.document.unwrap_or_default(),
        }
    }
}

impl Record {
    /// Reads a line of the shard with this range. Refuses what would break the node that loads it.
    pub fn parse(line: &[u8], range: &KeyRange) -> Result<Self, String> {
        let record: Self = serde_json::from_slice(line).map_err(|error| format!("invalid record: {error}"))?;
        key::check_key(&record.key, ENTRY_KEY_BYTES_MAX).map_err(|error| error.to_string())?;
        let name = Position::new(range.service(), &record.key);
        if !range.contains(&name) {
            return Err(format!("{name} lies outside {range}"));
        }
        let is_valid = match &record.data {
            Data::Entity(entity) => {
                // The simulator varies these bounds.
                let most = HEAD_VERSIONS_MAX.max(knobs::head_versions_max())
                    + HEAD_REQUESTS_MAX.max(knobs::head_requests_max());
                entity.history.len().max(entity.requests.len()) <= most
            }
            Data::Sending { state, .. } => state.acked < state.next,
            Data::IndexUpdate { to, state, .. } => {
                state.acked < state.next.saturating_sub(1) && !state.closing && index_updates::is_entry(to)
            }
            Data::Inbox(header) => header.first <= header.next && header.next.max(header.set_aside) < 1 << 62,
            Data::Run(record) => record.journal.is_valid(),
            // Higher first bytes mark traces and shared bodies.
            Data::Message { depth, .. } => *depth < 0x80,
            _ => true,
        };
        if is_valid {
            Ok(record)
        } else {
            Err(format!("a record of {name} has a value out of range"))
        }
    }

    /// Shortens a time to live by the time since the backup, which the shard's clock has not counted.
    pub fn aged(mut self, age_ms: u64) -> Self {
        if let Data::Entity(Entity {
            expires: Some(Expiry { due_ms, .. }),
            ..
        })
        | Data::Timer {
            reservation: None,
            due_ms,
        } = &mut self.data
        {
            *due_ms = due_ms.saturating_sub(age_ms);
        }
        self
    }

    /// Lets a workflow's open run know the time since the backup, by which its waits are postponed.
    pub fn postponed(mut self, outage_ms: u64) -> Self {
        if let Data::Entity(Entity {
            document: Some(document),
            ..
        }) = &mut self.data
            && outage_ms > 0
            && let Some(postponed) = workflow::report::postponed(document, outage_ms)
        {
            *document = postponed;
        }
        self
    }

    /// The head of an entity that exists.
    pub fn live(&self) -> Option<&Entity> {
        match &self.data {
            Data::Entity(entity) if entity.document.is_some() => Some(entity),
            _ => None,
        }
    }

    /// `None` for rows that a restore computes, or that describe the shard's log.
    pub fn from_row(row: &Bytes, value: &Bytes) -> Result<Option<Self>, StateError> {
        let malformed = || StateError::Malformed(format!("row {} has no form in a backup", row.escape_ascii()));
        let (position, kind, rest) = key::split_row_key(row).ok_or_else(malformed)?;
        let data = match row_kinds::describe(RowKind::of(kind).ok_or_else(malformed)?).backup {
            Backup::Recomputed | Backup::Omitted => return Ok(None),
            Backup::Entity => Some(Data::Entity(decode_head(row, value)?.into())),
            Backup::Record(translate) => translate(&rest, value),
        };
        let (key, data) = position.parts().1.zip(data).ok_or_else(malformed)?;
        Ok(Some(Self {
            key: key.to_owned(),
            data,
        }))
    }

    /// The row's key and value. `place` is the record's place in the shard's change history.
    pub fn into_row(self, range: &KeyRange, place: u64, revision_offset: u64) -> (Bytes, Bytes) {
        let at = &range.order().position(range.service(), &self.key);
        let row = |kind, parts: &[&[u8]]| row_key(at, kind, &parts.concat());
        let request_row = |bucket: u64, id: RequestId, end: &[u8]| {
            row(RowKind::Request, &[&bucket.to_be_bytes(), &id.0.to_be_bytes(), end])
        };
        let tentative = |table: u8, rest: &[u8]| row(RowKind::Tentative, &[&[table], rest]);
        match self.data {
            Data::Entity(entity) => (
                row(RowKind::Head, &[]),
                entity.into_head(place, revision_offset).encode(),
            ),
            Data::Request { bucket, request } => (request_row(bucket, request.id, b""), encode(&request)),
            Data::RequestMessages { bucket, id, messages } => (request_row(bucket, id, b"\x01"), encode(&messages)),
            Data::RequestDocument { bucket, id, document } => (request_row(bucket, id, b"\x01d"), document),
            Data::Sending { to, state } => (message::partner_row(at, &to), encode(&state)),
            Data::IndexUpdate {
                to,
                state: partner,
                pending,
            } => {
                let pending = Some(pending);
                (message::partner_row(at, &to), PairRow { partner, pending }.encode())
            }
            Data::Receiving { from, state } => (message::source_row(at, &from), encode(&state)),
            Data::Message {
                to,
                number,
                depth,
                wall_ms,
                returns,
                trace,
                body,
            } => {
                let filed = |body| Filed::sharing(depth, wall_ms, returns, body).traced(trace);
                let value = match body {
                    MessageBody::Inline(body) => filed(encode(&body)).letter(),
                    MessageBody::Shared(number) => filed(Bytes::new()).row(Some(number)),
                };
                (message::outbox_row(at, &to, number), value)
            }
            Data::SharedBody { number, body } => (message::body_row(at, number), encode(&body)),
            Data::Parked {
                to,
                session,
                number,
                message,
            } => (message::parked_row(at, &to, session, number), encode(&message)),
            Data::Refusals(latest) => (message::rejections_row(at), encode(&latest)),
            Data::RefusalArchive(archive) => (row(RowKind::Rejected, &[b"k"]), encode(&archive)),
            Data::ArchivedRefusal { session, number, state } => (
                row(RowKind::Rejected, &[&session.to_be_bytes(), &number.to_be_bytes()]),
                encode(&state),
            ),
            Data::Child { relation, key, link } => (
                row(RowKind::Relation, &[&schema::child_rest(&relation, &key)]),
                encode(&link),
            ),
            Data::Aggregates(sums) => (row(RowKind::Relation, &[]), encode(&sums)),
            Data::Reservations(requests) => (tentative(b'c', &[]), encode(&requests)),
            Data::OpenReservation(open) => (tentative(b'r', &open.operation.to_be_bytes()), encode(&open)),
            Data::Outcome(ended) => (
                tentative(b'e', &ended.operation.operation.to_be_bytes()),
                encode(&ended),
            ),
            Data::KeptOutcomes(numbers) => (tentative(b'k', &[]), encode(&numbers)),
            Data::Reserved {
                requester,
                number,
                state,
            } => (tentative(b'h', &message_rest(&requester, number)), encode(&state)),
            Data::Pool { resource, sums } => (tentative(b's', resource.as_bytes()), encode(&sums)),
            Data::Period { resource, period } => (tentative(b'p', resource.as_bytes()), encode(&period)),
            Data::Broadcasts(queue) => (broadcast::row(at, broadcast::QUEUE, b""), encode(&queue)),
            Data::BroadcastBody { number, body } => (
                broadcast::row(at, broadcast::BODY, &number.to_be_bytes()),
                encode(&body),
            ),
            Data::BroadcastMark { relation, key, number } => (
                broadcast::row(at, broadcast::MARK, &schema::child_rest(&relation, &key)),
                encode(&number),
            ),
            Data::BroadcastTimer { due_ms } => (timer::timer_row(at, &timer::of_broadcast()), encode(&due_ms)),
            Data::Inbox(header) => (queue::header_row(at), encode(&Header { place: 0, ..header })),
            Data::InboxMessage { number, queued } => {
                let row = match number {
                    Some(number) => queue::row(at, queue::MESSAGE, &number.to_be_bytes()),
                    None => queue::row(at, queue::PARKED, &queued.message.id.0.to_be_bytes()),
                };
                (row, encode(&queued))
            }
            Data::QueuedCall(id) => (
                queue::row(at, queue::CALL, &id.0.to_be_bytes()),
                Bytes::from_static(&[1]),
            ),
            Data::NumberedCall { id, number } => (
                queue::row(at, queue::CALL, &id.0.to_be_bytes()),
                Bytes::copy_from_slice(&number.to_be_bytes()),
            ),
            Data::QueuedFrom { from, backlog } => (
                queue::row(at, queue::SENDER, &key::partner_rest(&from)),
                encode(&backlog),
            ),
            Data::CallOutcome { bucket, id, outcome } => (request_row(bucket, id, b"r"), encode(&outcome)),
            Data::NamedTimers(all) => (schedule::list_row(at), encode(&all)),
            Data::NamedTimerDue {
                name,
                by_wall_clock,
                due_ms,
            } => (
                timer::timer_row(at, &timer::of_name(&name, by_wall_clock)),
                encode(&due_ms),
            ),
            Data::Run(record) => (workflow::record_row(at), encode(&record)),
            Data::RunEntry { number, entry } => (journal::entry_row(at, number), encode(&entry)),
            Data::RunSweep { due_ms } => (timer::timer_row(at, &timer::of_journal()), encode(&due_ms)),
            Data::RequestSweep { due_ms } => (timer::timer_row(at, &timer::of_requests()), encode(&due_ms)),
            Data::CallDeadline { id, due_ms } => (timer::timer_row(at, &timer::of_call(id)), encode(&due_ms)),
            Data::Timer { reservation, due_ms } => {
                let purpose = reservation.map_or_else(timer::of_entity, |(requester, number)| {
                    timer::of_operation(&requester, number)
                });
                (timer::timer_row(at, &purpose), encode(&due_ms))
            }
        }
    }
}

/// The key of a deleted index entry is a value that its entity no longer has, and may have erased. An entry that has never had a
/// session holds nothing else that a restore needs.
pub fn is_deleted_entry(row: &Bytes, record: &Record) -> bool {
    let is_unused = |entity: &Entity| entity.document.is_none() && entity.sessions_closed == 0;
    matches!(&record.data, Data::Entity(entity) if is_unused(entity))
        && key::split_row_key(row).is_some_and(|(entry, ..)| index_updates::is_entry(&entry))
}

/// The records of these rows as JSON lines, and the number of existing entities among them.
pub fn export(rows: &[(Bytes, Bytes)]) -> Result<(Vec<u8>, u64), StateError> {
    let (mut lines, mut entities) = (Vec::new(), 0);
    for (row, value) in rows {
        if let Some(record) = Record::from_row(row, value)?.filter(|record| !is_deleted_entry(row, record)) {
            entities += u64::from(record.live().is_some());
            json::append_line(&record, &mut lines);
        }
    }
    Ok((lines, entities))
}
