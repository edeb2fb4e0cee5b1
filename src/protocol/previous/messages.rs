//! The peer messages of protocol 3.
use bytes::BytesMut;
use serde::{Deserialize, Serialize};

use super::requests::{self, OldRequest};
use super::{Dialect, FORM, answers};
use crate::codec::{self, CodecError};
use crate::form::{Retired, Variant};
use crate::message::{Message, PeerFrame, Principal};
use crate::request::{Request, Response, RouteHint};

#[rustfmt::skip]
pub(super) const VARIANTS: &[&str] = &[
    "Raft", "Forward", "ForwardReply", "Report", "Map", "Deliver", "Delivered", "Sleep", "SleepAccepted", "Summed", "Damaged",
    "Certificate", "Ping", "Pong", "Level", "MapWithAccess", "Heartbeat", "Support", "Pledge", "WorkWanted", "WorkOffered", "GiveUp",
    "Leases", "Quotas", "Usage", "Lanes", "MapUpdate", "Lookup", "WorkersAt", "StampedDeliver", "StampedDelivered",
];

/// The messages that carry a request or an answer.
#[derive(Serialize, Deserialize)]
#[serde(rename = "Message")]
enum Carrier<Q, A> {
    Forward(u64, u8, u32, Principal, Q),
    ForwardReply(u64, A, Option<Box<RouteHint>>),
}

impl<Q, A> Retired for Carrier<Q, A> {
    const NAME: &str = "Message";
    const ALL: &[&str] = VARIANTS;
    const OWN: &[&str] = &["Forward", "ForwardReply"];
}

impl Dialect {
    /// Appends a frame to a peer.
    pub fn write_messages(&self, frame: &PeerFrame, out: &mut BytesMut) -> Result<(), CodecError> {
        if !self.is_previous {
            return codec::encode_frame(frame, out);
        }
        let messages = frame.messages.iter().map(|message| match message {
            Message::Forward {
                id,
                hops,
                timeout_ms,
                principal,
                request,
            } => Variant::Retired(Carrier::Forward(
                *id,
                *hops,
                *timeout_ms,
                principal.clone(),
                requests::outgoing(request),
            )),
            Message::ForwardReply { id, response, hint } => {
                Variant::Retired(Carrier::ForwardReply(*id, self.answer(*id, response), hint.clone()))
            }
            other => Variant::Current(other),
        });
        codec::encode_frame_in(&FORM, &(frame.persisted, Vec::from_iter(messages)), out)
    }

    /// Decodes the content of a peer's frame. It drops a request that the peer forwards for a client of an even older release.
    pub fn read_messages(&self, content: &[u8]) -> Result<PeerFrame, CodecError> {
        type OldMessage = Variant<Carrier<OldRequest<Request>, Response>, Message>;
        if !self.is_previous {
            return codec::decode(content);
        }
        let (persisted, messages): (u64, Vec<OldMessage>) = codec::decode_in(&FORM, content, usize::MAX)?;
        let messages = messages.into_iter().filter_map(|message| match message {
            Variant::Current(message) => Some(message),
            Variant::Retired(Carrier::Forward(id, hops, timeout_ms, principal, request)) => {
                let request = self.take_request(id, request)?;
                Some(Message::Forward {
                    id,
                    hops,
                    timeout_ms,
                    principal,
                    request,
                })
            }
            Variant::Retired(Carrier::ForwardReply(id, response, hint)) => {
                let response = answers::incoming(response);
                Some(Message::ForwardReply { id, response, hint })
            }
        });
        Ok(PeerFrame {
            persisted,
            messages: messages.collect(),
        })
    }
}
