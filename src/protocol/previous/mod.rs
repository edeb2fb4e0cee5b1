//! The wire forms of the previous release, 0.3.0, which speaks protocol 3. Each release replaces this module.
//!
//! A connection's [`Dialect`] translates at its ends, so no other code sees these forms. [`FORM`] lists the variants and fields that
//! differ. `requests` and `answers` convert the values whose shape has changed.
mod answers;
#[cfg(feature = "peer")]
mod messages;
mod requests;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::sync::{Mutex, MutexGuard, PoisonError};

use bytes::BytesMut;

use self::answers::OldResponse;
use self::requests::{Incoming, OldRequest};
use crate::codec::{self, CodecError};
use crate::form::{Added, Form};
use crate::hello::PROTOCOL_NEWEST;
use crate::request::{REQUEST_ITEMS_MAX, Request, RequestFrame, Response, ResponseFrame, RouteHint};

/// How protocol 3 differs from the current types.
pub const FORM: Form = Form {
    variants: &[
        ("Request", requests::VARIANTS),
        ("Response", answers::VARIANTS),
        ("InboxResponse", answers::INBOX_VARIANTS),
        ("Change", requests::CHANGES),
        ("InboxWrite", requests::INBOX_WRITES),
        ("BodyOf", requests::BODIES),
        ("ActivityAction", requests::ACTIVITY_ACTIONS),
        ("ListContent", &["Keys", "Documents", "Candidates"]),
        (
            "DirectoryStep",
            &[
                "Catalog",
                "Record",
                "Begin",
                "AddService",
                "SetSchemas",
                "Advance",
                "Report",
                "SetMaxAge",
                "Follow",
                "Standby",
                "Recovery",
                "SetTokens",
            ],
        ),
        (
            "Order",
            &[
                "SetRule",
                "RemoveRule",
                "Mark",
                "SetRouter",
                "Admit",
                "SkipEntry",
                "CreateUser",
                "RemoveUser",
                "CreateToken",
                "RevokeToken",
                "IndexBuilt",
                "CreateHttpToken",
                "Mute",
                "Finalize",
                "CreateUserToken",
                "Access",
                "CreateReplacementToken",
                "SetRetention",
                "SetQuota",
            ],
        ),
        (
            "ShardStep",
            &[
                "Probe", "Hold", "Cut", "Load", "Open", "HoldAll", "CutAll", "Journal", "ApplyCut", "Barrier",
            ],
        ),
        (
            "BackupResponse",
            &[
                "Shard",
                "Held",
                "Catalog",
                "Restore",
                "Page",
                "AllHeld",
                "AllCut",
                "Journals",
                "Journaled",
                "Follower",
                "Standby",
                "Recovery",
                "Survivors",
            ],
        ),
        #[cfg(feature = "peer")]
        ("Message", messages::VARIANTS),
    ],
    added: &[
        Added::essential("Request", "Write", &["trace", "has_chosen_id", "dry_run"]),
        Added::essential("Request", "TransferLeader", &["dry_run"]),
        Added::essential("Request", "HoldShard", &["dry_run"]),
        Added::essential("Request", "StartOp", &["dry_run"]),
        Added::essential("Request", "ControlOp", &["dry_run"]),
        Added::essential("Request", "ChangeNode", &["dry_run"]),
        Added::essential("Request", "SetSettings", &["dry_run"]),
        Added::essential("Request", "SetService", &["dry_run"]),
        Added::essential("Request", "Order", &["dry_run"]),
        Added::essential("Request", "Metrics", &["protobuf"]),
        Added::optional(
            "NodeStatus",
            "",
            &["levels", "gateway", "observations", "lanes", "backups", "timeline"],
        ),
        Added::optional("ReplicaStatus", "", &["is_estimate", "deleted", "lane"]),
        Added::optional("AccessList", "", &["users"]),
        Added::optional("Child", "", &["service"]),
        Added::optional("ListItem", "", &["extras"]),
        Added::optional("ShardStep", "Load", &["age_ms", "outage_ms"]),
        Added::optional("RebuildStep", "", &["level"]),
        Added::optional("Usage", "", &["history_samples"]),
        Added::optional("QuotaStatus", "", &["history_cuts"]),
        Added::optional("Joined", "", &["gateway"]),
        Added::optional("Report", "", &["reach"]),
        Added::optional("WriteLatency", "", &["normal_us"]),
        Added::optional("CopyRules", "", &["is_healing"]),
    ],
};

/// Encodes and decodes the frames of one connection, in the protocol that its hello has settled.
#[derive(Debug, Default)]
pub struct Dialect {
    is_previous: bool,
    /// The tags of unanswered requests for `Operations`, whose answer has a form of its own. The limit on a caller's open requests
    /// bounds them.
    operations: Mutex<BTreeSet<u64>>,
}

impl Dialect {
    /// The dialect of a connection with this protocol version.
    pub fn of(protocol: u32) -> Self {
        Self {
            is_previous: protocol < PROTOCOL_NEWEST,
            ..Self::default()
        }
    }

    /// Appends a [`RequestFrame`], without taking the request.
    pub fn write_request(
        &self,
        tag: u64,
        timeout_ms: u32,
        request: &Request,
        out: &mut BytesMut,
    ) -> Result<(), CodecError> {
        match self.is_previous {
            false => codec::encode_frame(&(tag, timeout_ms, request), out),
            true => codec::encode_frame_in(&FORM, &(tag, timeout_ms, requests::outgoing(request)), out),
        }
    }

    /// Decodes the content of a client's frame.
    pub fn read_request(&self, content: &[u8]) -> Result<RequestFrame, CodecError> {
        if !self.is_previous {
            return codec::decode_within(content, REQUEST_ITEMS_MAX);
        }
        let (tag, timeout_ms, request) = codec::decode_in(&FORM, content, REQUEST_ITEMS_MAX)?;
        let request = self.take_request(tag, request).ok_or(CodecError::TooOld)?;
        Ok(RequestFrame {
            tag,
            timeout_ms,
            request,
        })
    }

    /// Appends an answer to a client.
    pub fn write_response(&self, frame: &ResponseFrame, out: &mut BytesMut) -> Result<(), CodecError> {
        match self.is_previous {
            false => codec::encode_frame(frame, out),
            true => codec::encode_frame_in(
                &FORM,
                &(frame.tag, self.answer(frame.tag, &frame.response), &frame.hint),
                out,
            ),
        }
    }

    /// Decodes the content of a node's frame to a client.
    pub fn read_response(&self, content: &[u8]) -> Result<ResponseFrame, CodecError> {
        if !self.is_previous {
            return codec::decode(content);
        }
        let (tag, response, hint): (u64, Response, Option<Box<RouteHint>>) =
            codec::decode_in(&FORM, content, usize::MAX)?;
        Ok(ResponseFrame {
            tag,
            response: answers::incoming(response),
            hint,
        })
    }

    fn take_request(&self, tag: u64, request: OldRequest<Request>) -> Option<Request> {
        match requests::incoming(request) {
            Incoming::Request(request) => Some(request),
            Incoming::Operations(request) => {
                self.operations().insert(tag);
                Some(request)
            }
            Incoming::TooOld => None,
        }
    }

    fn answer<'r>(&self, tag: u64, response: &'r Response) -> OldResponse<'r> {
        answers::outgoing(response, self.operations().remove(&tag))
    }

    fn operations(&self) -> MutexGuard<'_, BTreeSet<u64>> {
        self.operations.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
