//! One connection to a peer: what waits to be sent over it, within a bound.
use std::collections::VecDeque;
use std::sync::PoisonError;
use std::sync::atomic::Ordering;

use raft::eraftpb::MessageType;

use crate::shell::net::end::End;
use crate::shell::net::unread::Unread;
use crate::shell::net::wire::Close;
use crate::shell::sync::{Mutex, MutexGuard, Notify};
use crate::shell::telemetry::{Counters, count};
use isx_protocol::codec;
use isx_protocol::error::{Code, WireError};
use isx_protocol::hello::NodeHello;
use isx_protocol::id::{KeyHash, NodeId};
use isx_protocol::message::Message;
use isx_protocol::parcel::Parcel;

/// What waits for one peer at most. Unit: bytes.
const OUTBOX_BYTES_MAX: usize = 32 << 20;
/// A frame to a peer is closed when it is over this. Unit: bytes.
const FRAME_BYTES: usize = 1 << 20;
/// Read from a peer and not yet taken by the driver. Unit: bytes.
const UNREAD_BYTES_MAX: usize = 32 << 20;

const _: () = assert!(FRAME_BYTES + isx_state::limits::ENTRY_BYTES_MAX < codec::FRAME_BYTES_MAX);

/// One connection to a peer.
pub(in crate::shell) struct Link {
    pub(in crate::shell) node: NodeId,
    pub(in crate::shell) connection: quinn::Connection,
    /// Bytes that the driver has not taken yet.
    pub(in crate::shell) unread: Unread,
    /// What it said of itself.
    pub(in crate::shell) hello: NodeHello,
    /// The highest feature level of its binary.
    pub(in crate::shell) level: u32,
    /// The key of its certificate.
    pub(in crate::shell) key: Option<KeyHash>,
    /// The certificate that it proved itself by.
    pub(in crate::shell) end: End,
    /// How often frames were read from it.
    pub(in crate::shell) batches: std::sync::atomic::AtomicU64,
    outbox: Mutex<Outbox>,
    wake: Notify,
}

#[derive(Default)]
struct Outbox {
    messages: VecDeque<(Message, usize)>,
    bytes: usize,
    closed: bool,
}

impl Link {
    /// To the node that says `hello`, over a connection on which the key was proven.
    pub(in crate::shell) fn new(
        hello: NodeHello,
        level: u32,
        key: Option<KeyHash>,
        connection: quinn::Connection,
    ) -> Self {
        Self {
            node: hello.node,
            end: End::of(&connection),
            connection,
            unread: Unread::new(UNREAD_BYTES_MAX),
            hello,
            level,
            key,
            batches: 0.into(),
            outbox: Mutex::default(),
            wake: Notify::new(),
        }
    }

    /// Queues messages. Over the bound the oldest Raft messages go first: Raft sends them again; then the oldest others.
    pub(in crate::shell) fn send(&self, messages: &mut Vec<Message>, counters: &Counters) {
        let mut outbox = self.lock();
        if outbox.closed {
            counters
                .messages_unsent
                .fetch_add(messages.len() as u64, Ordering::Relaxed);
            messages.clear();
            return;
        }
        for message in messages.drain(..) {
            let size = size_of(&message);
            outbox.bytes += size;
            outbox.messages.push_back((message, size));
        }
        while outbox.bytes > OUTBOX_BYTES_MAX {
            let is_raft = |(message, _): &(Message, usize)| matches!(message, Message::Raft(_));
            let oldest = outbox.messages.iter().position(is_raft).unwrap_or(0);
            let Some((_, size)) = outbox.messages.remove(oldest) else {
                break;
            };
            outbox.bytes -= size;
            count(&counters.messages_shed);
        }
        drop(outbox);
        self.wake.notify_one();
    }

    /// Takes what fits a frame.
    pub(in crate::shell) fn take(&self) -> (Vec<Message>, bool) {
        let mut outbox = self.lock();
        let (mut messages, mut bytes) = (Vec::new(), 0);
        while let Some((_, size)) = outbox.messages.front() {
            if !messages.is_empty() && bytes + size > FRAME_BYTES {
                break;
            }
            bytes += size;
            messages.extend(outbox.messages.pop_front().map(|(message, _)| message));
        }
        outbox.bytes -= bytes;
        (messages, outbox.closed)
    }

    /// Whether messages wait, and no caller waits for any of them.
    pub(in crate::shell) fn has_only_heartbeats(&self) -> bool {
        let messages = &self.lock().messages;
        !messages.is_empty() && messages.iter().all(|(message, _)| is_heartbeat(message))
    }

    /// Until there may be messages to take.
    pub(in crate::shell) async fn filled(&self) {
        self.wake.notified().await;
    }

    /// Ends the connection and tells the other end why.
    pub(in crate::shell) fn refuse(&self, error: &WireError) {
        let close = match error.code {
            Code::OtherLife => Close::OtherLife,
            _ => Close::NotProven,
        };
        self.connection.close(close.code(), error.to_string().as_bytes());
    }

    pub(in crate::shell) fn close_outbox(&self) {
        let mut outbox = self.lock();
        outbox.closed = true;
        outbox.messages.clear();
        outbox.bytes = 0;
        drop(outbox);
        self.wake.notify_one();
    }

    fn lock(&self) -> MutexGuard<'_, Outbox> {
        self.outbox.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Whether it is a heartbeat, an offer of sleep, or the answer to one. Those with a context confirm reads, and don't count.
pub(in crate::shell) fn is_heartbeat(message: &Message) -> bool {
    let Message::Raft(raft) = message else {
        return matches!(
            message,
            Message::Heartbeat(_) | Message::Support(_) | Message::Sleep(_) | Message::Pledge(..)
        );
    };
    let kinds = [MessageType::MsgHeartbeat, MessageType::MsgHeartbeatResponse];
    kinds.contains(&raft.message.msg_type) && raft.message.context.is_empty()
}

/// About what a message takes on the wire. Unit: bytes.
pub(in crate::shell) fn size_of(message: &Message) -> usize {
    const HEADER: usize = 64;
    HEADER
        + match message {
            Message::Raft(raft) => {
                let entries: usize = raft.message.entries.iter().map(|e| e.data.len() + 24).sum();
                entries + raft.message.context.len()
            }
            Message::Forward { request, .. } => request_bytes(request),
            Message::ForwardReply { response, .. } => response_bytes(response),
            Message::Deliver { parcels, .. } | Message::StampedDeliver(.., parcels) => {
                parcels.iter().map(Parcel::size).sum()
            }
            Message::Delivered { receipts, .. } | Message::StampedDelivered(_, _, receipts, _) => receipts.len() * 12,
            Message::Summed { .. } => 256,
            Message::Damaged { why, .. } => why.len(),
            Message::Certificate(message) => message.size(),
            Message::Report(report) => (report.leads.len() + 8 * report.news.len()) * 16,
            Message::Heartbeat(heartbeat) => 4 * heartbeat.busy.len(),
            Message::Support(support) => 4 * support.withdrawn.len(),
            Message::WorkWanted(_)
            | Message::WorkOffered(_)
            | Message::GiveUp(_)
            | Message::Lanes(_)
            | Message::MapUpdate(_)
            | Message::Lookup(_)
            | Message::WorkersAt(_)
            | Message::Leases(_)
            | Message::Quotas(_)
            | Message::Usage(_) => codec::length(message),
            Message::Sleep(_)
            | Message::SleepAccepted(_)
            | Message::Pledge(..)
            | Message::Ping { .. }
            | Message::Pong { .. }
            | Message::Level(_) => 0,
            Message::MapWithAccess(both) => codec::length(both),
            Message::Map(view) => (view.shards.len() * 8 + view.leaders.len() + view.nodes.len() * 8) * 16,
        }
}

fn request_bytes(request: &isx_protocol::request::Request) -> usize {
    use isx_protocol::request::Request;
    match request {
        Request::Write { write, .. } => write.change.size(),
        Request::BackupShard { .. } | Request::BackupDirectory(_) => isx_protocol::codec::length(request),
        _ => 0,
    }
}

/// About what an answer takes on the wire. Unit: bytes.
pub(in crate::shell) fn response_bytes(response: &isx_protocol::request::Response) -> usize {
    use isx_protocol::request::Response;
    match response {
        Response::Entity(Some(entity)) => entity.document.len(),
        Response::Backup(_) | Response::Inbox(_) | Response::Retained(_) => isx_protocol::codec::length(response),
        Response::Committed(committed) => committed.document.as_ref().map_or(0, bytes::Bytes::len),
        Response::Changed(changed) => changed
            .items
            .iter()
            .map(|item| item.document.as_ref().map_or(0, bytes::Bytes::len) + item.key.len() + 64)
            .sum(),
        Response::Listed { items, .. } => items.iter().map(|item| item.document.len() + 64).sum(),
        _ => 0,
    }
}
