//! Messages between entities, as senders, receivers and operators see them. How they travel: docs/internals/message-protocol.md.
use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::codec::DOCUMENT_BYTES_MAX;
use crate::error::{Code, WireError};
use crate::json;
use crate::key::{self, Position};
use crate::reservation::Settlement;

/// Longest name of a field, an action or a relation in a message. Unit: bytes.
pub const NAME_BYTES_MAX: usize = 128;
/// Longest reason in a refusal. Unit: bytes.
pub const REASON_BYTES_MAX: usize = 1_000;
/// Most values that a child feeds its parent in one message.
pub const FEED_VALUES_MAX: usize = 64;
/// Most messages that were refused which a sender remembers.
pub const REJECTIONS_KEPT: usize = 16;

/// What one entity wants of another.
pub type Body = BodyOf<Returned>;

/// What a refused message brought, on its way back. It brings nothing back itself: so no message lies in a message in a
/// message, however the bytes were made.
pub type Returned = BodyOf<Nothing>;

/// What a message that comes back brings back itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Nothing;

/// What one entity wants of another; a refusal may bring an `R` back.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum BodyOf<R> {
    /// Be this document; the receiver is created where it is not there.
    Put {
        /// A JSON object.
        document: Bytes,
    },
    /// Set these fields.
    Merge {
        /// A JSON merge patch (RFC 7396).
        patch: Bytes,
    },
    /// Be gone.
    Delete,
    /// Forget the parent that this field names.
    Detach {
        /// The field.
        field: String,
    },
    /// Do what the receiver's schema says under this name.
    Call {
        /// The action.
        action: String,
        /// A JSON object.
        params: Bytes,
    },
    /// A child tells its parent that it is there, and what it feeds; said again, it replaces what was said before.
    Attach {
        /// The relation in which it is a child. A rebuild names none, and its message changes no document and triggers nothing.
        #[serde(with = "empty_if_none")]
        relation: Option<String>,
        /// Values by name.
        values: Vec<(String, i64)>,
    },
    /// A child tells its parent that it goes.
    Leave {
        /// The relation in which it was a child. A rebuild names none.
        #[serde(with = "empty_if_none")]
        relation: Option<String>,
    },
    /// Set aside an amount until it is confirmed or cancelled.
    Reserve {
        /// The requester's name for it, never used again.
        operation: u64,
        /// Of what.
        resource: String,
        /// How much.
        amount: i64,
        /// After so long the holder may cancel alone. Unit: ms of the holder's shard's clock.
        ttl_ms: u64,
    },
    /// The requester takes what was set aside.
    Confirm {
        /// As in the `Reserve`.
        operation: u64,
    },
    /// The requester does not need it any more.
    Cancel {
        /// As in the `Reserve`.
        operation: u64,
    },
    /// The holder tells the requester what became of an operation.
    Decided {
        /// As in the `Reserve`.
        operation: u64,
        /// What became of it.
        state: OperationState,
        /// Set aside at least until then, by the holder's leader's wall clock. Unit: ms since 1970.
        until_ms: u64,
        /// Why it was declined.
        reason: String,
    },
    /// The receiver did not do what message `number` asked for.
    Refused {
        /// The session of the message.
        session: u64,
        /// Its number.
        number: u64,
        /// What it asked for: the body's kind, or the name of the action.
        action: String,
        /// Which refusal.
        code: Code,
        /// Why, for a person.
        reason: String,
        /// What the message brought, where its sender parks what is refused.
        returned: Option<Box<R>>,
    },
    /// An operator took the message back before it was applied. It keeps its number and changes nothing.
    Cancelled {
        /// Who did it, and why.
        by: String,
    },
    /// A partial confirm, a refund, or the answer to one.
    Settlement(Settlement),
    /// A handler's reply to a call. Only nodes see it.
    Reply {
        /// The handler.
        action: String,
        /// The data of the call.
        params: Bytes,
        /// Any JSON value.
        reply: Bytes,
    },
    /// A timer's message for a handler, while it is parked and when it is retried. Only nodes see it.
    Timer {
        /// The timer.
        name: String,
        /// When it was due. Unit: ms since 1970.
        due_ms: u64,
        /// The handler.
        action: String,
        /// A JSON object.
        params: Bytes,
    },
    /// A call of a workflow's run, which gets exactly one `Answer`. Only nodes see it.
    Ask {
        token: String,
        action: String,
        params: Bytes,
    },
    /// The outcome of an `Ask`. Only nodes see it.
    Answer { token: String, outcome: Answer },
    /// A message that an operator has cancelled. Its receiver refuses it, unless it has applied it already.
    Withdrawn { by: String, message: Option<Box<R>> },
    /// A `Reply` with the name of its call, by which the caller recognizes a reply to its predecessor.
    ReplyTo {
        session: u64,
        number: u64,
        reply: Option<Box<R>>,
    },
    /// A run no longer wants its `Ask`. The receiver refuses that, unless it has answered it. Only nodes see it.
    Retract {
        token: String,
        reason: String,
        /// The receiver is a child run, and is cancelled by force.
        ends_run: bool,
    },
}

/// Stores a missing name as the empty text, as releases up to 0.3.0 did.
mod empty_if_none {
    use serde::{Deserialize, Deserializer, Serializer};

    pub(super) fn serialize<S: Serializer>(name: &Option<String>, output: S) -> Result<S::Ok, S::Error> {
        output.serialize_str(name.as_deref().unwrap_or_default())
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(input: D) -> Result<Option<String>, D::Error> {
        Ok(Some(String::deserialize(input)?).filter(|name| !name.is_empty()))
    }
}

/// The outcome of a run's call.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Answer {
    /// With any JSON value.
    Replied(Bytes),
    Refused(String),
}

/// What became of a tentative operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum OperationState {
    /// Set aside.
    Reserved,
    /// There was not enough.
    Declined,
    /// Taken.
    Confirmed,
    /// Given back.
    Cancelled,
    /// Given back by the holder after the deadline.
    Expired,
}

impl fmt::Display for OperationState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            OperationState::Reserved => "tentative",
            OperationState::Declined => "declined",
            OperationState::Confirmed => "confirmed",
            OperationState::Cancelled => "cancelled",
            OperationState::Expired => "expired",
        })
    }
}

/// A message that a write sent. Session and number name it for ever.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sent {
    /// Whom it is for.
    pub to: Position,
    /// The session between the two, counted at the sender.
    pub session: u64,
    /// Its number in the session, from 1.
    pub number: u64,
    /// What it asks for: the body's kind, or the name of the action.
    pub action: String,
    /// The reservation that it begins, or that a commit confirms or refunds, by the sender's number.
    pub operation: Option<u64>,
}

/// What a sender knows of its messages to one receiver.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct PairView {
    /// The session that is open; 0: none is.
    pub session: u64,
    /// Messages of it up to this number are applied.
    pub acked: u64,
    /// Messages that are not known to be applied, the first [`PAIR_VIEW_MAX`]: number and what it brings.
    pub outstanding: Vec<(u64, Body)>,
    /// The latest that the receiver refused.
    pub rejections: Vec<Rejection>,
}

/// Messages in one view of a pair.
pub const PAIR_VIEW_MAX: usize = 64;
/// Messages that were refused and parked which one `Retry` sends again.
pub const SENT_AGAIN_MAX: usize = 1_000;

/// What an operator does to what one entity has outstanding for another.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ActivityAction {
    /// Try again now instead of when it would be due; what was refused and parked is sent again, up to
    /// [`SENT_AGAIN_MAX`] of them.
    Retry,
    /// Stop sending; everything is kept.
    Park,
    /// Go on sending.
    Unpark,
    /// Take a message back. If its receiver has applied it already, that stands.
    Cancel {
        /// Its number.
        number: u64,
    },
    /// Take the first message back that is not known to be applied, so that those behind it can go on. One that was refused
    /// and parked comes before all others.
    Skip,
    /// Send a message again that was refused and parked: as a new one, behind all others for the same receiver.
    SendAgain {
        /// The session that it was refused in.
        session: u64,
        /// Its number there.
        number: u64,
    },
    /// Give up a message that was refused and parked.
    Drop {
        /// The session that it was refused in.
        session: u64,
        /// Its number there.
        number: u64,
    },
    /// Like `Cancel`, for a message that is known to have taken effect. Its sender runs no compensation.
    SkipApplied {
        /// Its number.
        number: u64,
    },
}

/// What an entity has to do with others.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct ActivityView {
    /// Messages that it has outstanding, over all pairs.
    pub outstanding: u64,
    /// The number of the last session that it has opened.
    pub sessions: u64,
    /// Senders that it has forgotten below feature level 3. Closing a session at that level does not write to the entity.
    pub closed: u64,
    /// One item per other entity with which a session is open in either direction, in their order.
    pub pairs: Vec<PartnerView>,
    /// Where to go on, if there are more.
    pub next: Option<Position>,
    /// The latest messages that others refused.
    pub rejections: Vec<Rejection>,
    /// Where one other entity was asked for: the messages outstanding for it, the first ones.
    pub messages: Vec<MessageView>,
    /// And those that it refused and that are parked, the first ones.
    pub parked: Vec<ParkedView>,
}

/// Two entities, seen from one of them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartnerView {
    /// The other one.
    pub with: Position,
    /// What this one sends.
    pub sends: Option<SendView>,
    /// What this one has had: session, number of the last message applied, the version that it led to.
    pub had: Option<(u64, u64, u64)>,
}

/// What one entity sends another, from the sender's rows, and how its shard's leader is getting on with it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SendView {
    /// The session.
    pub session: u64,
    /// Number that the next message gets.
    pub next: u64,
    /// All messages up to this number are known to be applied.
    pub acked: u64,
    /// The session ends.
    pub closing: bool,
    /// Tentative operations open with the other entity.
    pub open: u32,
    /// Messages that the other entity refused and that are parked.
    pub parked: u32,
    /// Why the first of them was refused, and when the sender heard of it, by its leader's wall clock. Unit: ms since 1970.
    pub refused: Option<(String, u64)>,
    /// Who stopped the sending and why, and when by the leader's wall clock. Unit: ms since 1970.
    pub held: Option<(String, u64)>,
    /// When the oldest message outstanding was recorded, by the leader's wall clock. Unit: ms since 1970.
    pub oldest_ms: Option<u64>,
    /// How often it was tried in vain since anything worked.
    pub attempts: u32,
    /// When it is tried again. Unit: ms from now.
    pub retry_in_ms: Option<u64>,
}

/// A message outstanding.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MessageView {
    /// Its number in the session.
    pub number: u64,
    /// How many messages caused one another up to this one.
    pub depth: u8,
    /// When it was recorded, by the leader's wall clock. Unit: ms since 1970.
    pub wall_ms: u64,
    /// What it asks for.
    pub body: Body,
}

/// A message that was refused and is parked: kept until an operator sends it again or gives it up.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ParkedView {
    /// The session that it was refused in.
    pub session: u64,
    /// Its number there.
    pub number: u64,
    /// Which refusal.
    pub code: Code,
    /// Why.
    pub reason: String,
    /// When the sender heard of it, by its leader's wall clock. Unit: ms since 1970.
    pub wall_ms: u64,
    /// What it asks for.
    pub body: Body,
}

/// One row of a listing of what entities send: sender, receiver, and how it stands.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ActivityItem {
    /// Sending entity.
    pub from: Position,
    /// Receiving entity.
    pub to: Position,
    /// How it stands.
    pub sends: SendView,
}

/// Which pairs a listing wants.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ActivityFilter {
    /// All with an open session.
    #[default]
    All,
    /// Those with messages outstanding.
    Pending,
    /// Those that an operator stopped, and those with messages parked that were refused.
    Parked,
    /// Those with tentative operations open.
    Tentative,
}

impl ActivityFilter {
    /// Whether it wants a pair with so much outstanding.
    pub fn wants(self, outstanding: u64, is_parked: bool, open: u32) -> bool {
        match self {
            ActivityFilter::All => true,
            ActivityFilter::Pending => outstanding > 0,
            ActivityFilter::Parked => is_parked,
            ActivityFilter::Tentative => open > 0,
        }
    }
}

/// A message that its receiver refused, as the sender remembers it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rejection {
    /// Who refused it.
    pub by: Position,
    /// The session of the message.
    pub session: u64,
    /// Its number.
    pub number: u64,
    /// What it asked for.
    pub action: String,
    /// Which refusal.
    pub code: Code,
    /// Why.
    pub reason: String,
    /// When the sender heard of it, by its leader's wall clock. Unit: ms since 1970.
    pub wall_ms: u64,
}

impl Body {
    /// The message for an action's name: `put`, `merge`, `delete`, or else a call.
    pub fn named(action: &str, data: Bytes) -> Self {
        match action {
            "put" => Self::Put { document: data },
            "merge" => Self::Merge { patch: data },
            "delete" => Self::Delete,
            _ => Self::Call {
                action: action.to_owned(),
                params: data,
            },
        }
    }

    /// Its document, patch, parameters or answer as JSON, for display.
    pub fn data(&self) -> Option<Bytes> {
        Some(match self {
            Self::Put { document: data }
            | Self::Merge { patch: data }
            | Self::Call { params: data, .. }
            | Self::Timer { params: data, .. }
            | Self::Ask { params: data, .. } => data.clone(),
            Self::Reply { reply, .. }
            | Self::Answer {
                outcome: Answer::Replied(reply),
                ..
            } => [br#"{"reply":"#, &reply[..], b"}"].concat().into(),
            Self::Answer {
                outcome: Answer::Refused(reason),
                ..
            } => serde_json::json!({"refused": reason}).to_string().into(),
            Self::Settlement(message) => {
                let (_, number, amount) = message.summary();
                format!(r#"{{"reservation":{number},"amount":{amount}}}"#).into()
            }
            _ => return None,
        })
    }

    /// As what comes back with a refusal.
    pub fn into_returned(self) -> Returned {
        self.map_returned(|_| None)
    }

    /// Without the wrapper that only its receiver needs.
    pub fn unwrapped(self) -> Self {
        match self {
            Self::Withdrawn { by, .. } => Self::Cancelled { by },
            Self::ReplyTo { reply: Some(reply), .. } => Self::sent_again(*reply),
            other => other,
        }
    }

    /// As it was sent.
    pub fn sent_again(returned: Returned) -> Self {
        returned.map_returned(|_| None)
    }
}

impl<R> BodyOf<R> {
    fn map_returned<S>(self, map: impl FnOnce(Box<R>) -> Option<Box<S>>) -> BodyOf<S> {
        match self {
            Self::Put { document } => BodyOf::Put { document },
            Self::Merge { patch } => BodyOf::Merge { patch },
            Self::Delete => BodyOf::Delete,
            Self::Detach { field } => BodyOf::Detach { field },
            Self::Call { action, params } => BodyOf::Call { action, params },
            Self::Attach { relation, values } => BodyOf::Attach { relation, values },
            Self::Leave { relation } => BodyOf::Leave { relation },
            Self::Reserve {
                operation,
                resource,
                amount,
                ttl_ms,
            } => BodyOf::Reserve {
                operation,
                resource,
                amount,
                ttl_ms,
            },
            Self::Confirm { operation } => BodyOf::Confirm { operation },
            Self::Cancel { operation } => BodyOf::Cancel { operation },
            Self::Decided {
                operation,
                state,
                until_ms,
                reason,
            } => BodyOf::Decided {
                operation,
                state,
                until_ms,
                reason,
            },
            Self::Refused {
                session,
                number,
                action,
                code,
                reason,
                returned,
            } => BodyOf::Refused {
                session,
                number,
                action,
                code,
                reason,
                returned: returned.and_then(map),
            },
            Self::Ask { token, action, params } => BodyOf::Ask { token, action, params },
            Self::Answer { token, outcome } => BodyOf::Answer { token, outcome },
            Self::Retract {
                token,
                reason,
                ends_run,
            } => BodyOf::Retract {
                token,
                reason,
                ends_run,
            },
            Self::Cancelled { by } => BodyOf::Cancelled { by },
            Self::Withdrawn { by, message } => BodyOf::Withdrawn {
                by,
                message: message.and_then(map),
            },
            Self::ReplyTo { session, number, reply } => BodyOf::ReplyTo {
                session,
                number,
                reply: reply.and_then(map),
            },
            Self::Settlement(message) => BodyOf::Settlement(message),
            Self::Reply { action, params, reply } => BodyOf::Reply { action, params, reply },
            Self::Timer {
                name,
                due_ms,
                action,
                params,
            } => BodyOf::Timer {
                name,
                due_ms,
                action,
                params,
            },
        }
    }

    /// The kind of message, or the name of the action called.
    pub fn action(&self) -> &str {
        match self {
            Self::Put { .. } => "put",
            Self::Merge { .. } => "merge",
            Self::Delete => "delete",
            Self::Detach { .. } => "detach",
            Self::Call { action, .. } | Self::Timer { action, .. } | Self::Ask { action, .. } => action,
            Self::Attach { .. } => "attach",
            Self::Leave { .. } => "leave",
            Self::Reserve { .. } => "reserve",
            Self::Confirm { .. } => "confirm",
            Self::Cancel { .. } => "cancel",
            Self::Decided { .. } => "decided",
            Self::Refused { .. } => "refused",
            Self::Cancelled { .. } | Self::Withdrawn { .. } => "cancelled",
            Self::Retract { .. } => crate::workflow::WITHDRAW,
            Self::Settlement(message) => message.summary().0,
            Self::ReplyTo { .. } | Self::Reply { .. } | Self::Answer { .. } => "reply",
        }
    }

    /// The reservation that [`Sent::operation`] names for it.
    pub fn reservation(&self) -> Option<u64> {
        match self {
            Self::Settlement(message) => Some(message.summary().1),
            _ => self.begins(),
        }
    }

    /// The tentative operation that it begins.
    pub fn begins(&self) -> Option<u64> {
        match self {
            Self::Reserve { operation, .. } => Some(*operation),
            _ => None,
        }
    }

    fn size_with(&self, size: impl Fn(&R) -> usize) -> usize {
        match self {
            Self::Put { document } => document.len(),
            Self::Merge { patch } => patch.len(),
            Self::Call { action, params } => action.len() + params.len(),
            Self::Attach { relation, values } => {
                relation.as_ref().map_or(0, String::len) + values.iter().map(|(name, _)| name.len() + 10).sum::<usize>()
            }
            Self::Refused {
                action,
                reason,
                returned,
                ..
            } => action.len() + reason.len() + 20 + returned.as_ref().map_or(0, |body| size(body)),
            Self::Leave { relation } => relation.as_ref().map_or(0, String::len),
            Self::Detach { field: text } | Self::Cancelled { by: text } => text.len(),
            Self::Reserve { resource, .. } => resource.len() + 30,
            Self::Withdrawn { by, message } => by.len() + message.as_ref().map_or(0, |body| size(body)),
            Self::ReplyTo { reply, .. } => 20 + reply.as_ref().map_or(0, |body| size(body)),
            Self::Decided { reason, .. } => reason.len() + 30,
            Self::Settlement(_) => NAME_BYTES_MAX + 40,
            Self::Reply { action, params, reply } => action.len() + params.len() + reply.len(),
            Self::Timer {
                name, action, params, ..
            } => name.len() + action.len() + params.len() + 10,
            Self::Ask { token, action, params } => token.len() + action.len() + params.len(),
            Self::Retract { token, reason, .. } => token.len() + reason.len(),
            Self::Answer { token, outcome } => match outcome {
                Answer::Replied(reply) => token.len() + reply.len(),
                Answer::Refused(reason) => token.len() + reason.len(),
            },
            Self::Delete | Self::Confirm { .. } | Self::Cancel { .. } => 20,
        }
    }
}

impl Body {
    /// Checks a body that a client wants to send by hand.
    pub fn check(&self) -> Result<(), WireError> {
        let bad = |code: Code, text: String| Err(WireError::new(code, format!("{text}; nothing was changed")));
        let name = |what: &str, name: &str| match name.len() {
            1..=NAME_BYTES_MAX => Ok(()),
            bytes => bad(
                Code::BadRequest,
                format!("the name of {what} has {bytes} bytes, 1 to {NAME_BYTES_MAX} are allowed"),
            ),
        };
        match self {
            Body::Put { document } | Body::Merge { patch: document } => check_document(document),
            Body::Delete => Ok(()),
            Body::Detach { field } => name("the field", field),
            Body::Call { action, params } => name("the action", action).and_then(|()| check_document(params)),
            Body::Attach { relation, values } => {
                name("the relation", relation.as_deref().unwrap_or_default())?;
                if values.len() > FEED_VALUES_MAX {
                    let text = format!("{} values, {FEED_VALUES_MAX} are allowed", values.len());
                    return bad(Code::TooLarge, text);
                }
                values.iter().try_for_each(|(value, _)| name("a value", value))
            }
            Body::Leave { relation } => name("the relation", relation.as_deref().unwrap_or_default()),
            Body::Reserve { .. } | Body::Confirm { .. } | Body::Cancel { .. } | Body::Settlement(_) => bad(
                Code::BadRequest,
                format!(
                    "`{}` goes by way of the requester's own rows: it is a write of another kind",
                    self.action()
                ),
            ),
            Body::Decided { .. }
            | Body::Refused { .. }
            | Body::Cancelled { .. }
            | Body::Reply { .. }
            | Body::Ask { .. }
            | Body::Answer { .. }
            | Body::Retract { .. }
            | Body::Withdrawn { .. }
            | Body::ReplyTo { .. }
            | Body::Timer { .. } => bad(
                Code::BadRequest,
                format!("`{}` is said by entities themselves and not by hand", self.action()),
            ),
        }
    }

    /// About how long it is in a row. Unit: bytes.
    pub fn size(&self) -> usize {
        self.size_with(|returned| returned.size_with(|Nothing| 0))
    }
}

/// Checks that `position` can be an entity's.
pub fn check_receiver(position: &Position) -> Result<(), WireError> {
    let (service, key) = position.parts();
    // Others go by their names: a place has a control character where the key begins.
    let key = if position.is_hashed() { Some("\x1f") } else { key };
    let checked = key::check_service(service).and_then(|()| key::check_entity_key(key.unwrap_or("")));
    checked.map_err(|error| WireError::new(Code::BadRequest, format!("the receiver: {error}; nothing was changed")))
}

/// Checks the size and the form of a document that a caller sent.
pub fn check_document(document: &[u8]) -> Result<(), WireError> {
    if document.len() > DOCUMENT_BYTES_MAX {
        let text = format!(
            "{} bytes, the limit is {DOCUMENT_BYTES_MAX}; nothing was changed",
            document.len()
        );
        return Err(WireError::new(Code::TooLarge, text));
    }
    json::check_document(document)
        .map_err(|why| WireError::new(Code::BadDocument, format!("{why}; nothing was changed")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_sent_by_hand_is_checked() {
        let code = |body: Body| body.check().err().map(|error| error.code);
        assert_eq!(code(Body::Put { document: "{}".into() }), None);
        assert_eq!(code(Body::Put { document: "[]".into() }), Some(Code::BadDocument));
        assert_eq!(code(Body::Detach { field: String::new() }), Some(Code::BadRequest));
        let call = |name: &str| Body::Call {
            action: name.to_owned(),
            params: "{}".into(),
        };
        assert_eq!(code(call("pause")), None);
        assert_eq!(code(call(&"x".repeat(NAME_BYTES_MAX + 1))), Some(Code::BadRequest));
        assert_eq!(code(Body::Cancelled { by: "me".to_owned() }), Some(Code::BadRequest));
    }

    #[test]
    fn a_receiver_is_an_entity() {
        assert!(check_receiver(&Position::new("profile", "p-1")).is_ok());
        for bad in [
            Position::new("profile", ""),
            Position::end_of("profile"),
            Position::default(),
            Position::new("Profile", "p"),
        ] {
            assert!(check_receiver(&bad).is_err(), "{bad}");
        }
    }
}
