//! Finds out what happened to the messages and reservations of a write. HTTP, the Rust client and `isxctl` all use this.
use serde::{Deserialize, Serialize};

use crate::activity::{ActivityView, Body, OperationState, REJECTIONS_KEPT, Rejection, SendView, Sent};
use crate::change::{History, TraceState};
use crate::commit::Part;
use crate::error::Code;
use crate::inbox::{InboxQuery, InboxResponse};
use crate::key::Position;
use crate::request::{Change, Request, Response, Written};
use crate::reservation::{Reservation, Reservations};
use crate::tentative::{Stage, Tentative};

/// The code with which a receiver reports a message that it did not refuse, but that had no effect.
pub const NO_EFFECT: Code = Code::NoSuchMessage;
/// The session of a [`Sent`] that stands for the messages to all children of a large family. Real sessions start at 1.
pub const BROADCAST_SESSION: u64 = 0;
/// The key of its receiver.
pub const ALL_CHILDREN: &str = "*";
/// How many of a receiver's outstanding messages are searched for a refusal.
const MESSAGES_BACK: u32 = 256;

/// What happened to a message.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum MessageState {
    /// The message has not arrived or waits in an inbox, or the receiver's answer has not arrived.
    Pending,
    /// The receiver did what the message requested.
    Applied,
    /// The receiver refused, declined or ignored it, for this reason.
    Rejected(String),
    /// An operator cancelled it before it arrived.
    Cancelled(String),
    /// It arrived, but its outcome is no longer kept.
    Delivered,
}

impl MessageState {
    /// Its name in JSON.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Pending => "pending",
            Self::Applied => "applied",
            Self::Rejected(_) => "rejected",
            Self::Cancelled(_) => "cancelled",
            Self::Delivered => "delivered",
        }
    }

    /// Why the message had no effect.
    pub fn reason(&self) -> Option<&str> {
        match self {
            Self::Rejected(reason) | Self::Cancelled(reason) => Some(reason),
            _ => None,
        }
    }
}

impl From<Rejection> for MessageState {
    fn from(rejection: Rejection) -> Self {
        match rejection.code == NO_EFFECT && rejection.action == "cancelled" {
            true => Self::Cancelled(rejection.reason),
            false => Self::Rejected(rejection.reason),
        }
    }
}

/// Sends reads to a cluster.
pub trait Lookup: Send {
    type Error: Send;

    fn lookup(&mut self, request: Request) -> impl Future<Output = Result<Response, Self::Error>> + Send;

    /// The code of a refusal.
    fn code(error: &Self::Error) -> Option<Code>;

    fn unexpected(response: &Response) -> Self::Error;
}

/// The version and wall time of the write that sent a message.
type Origin = (u64, u64);

/// The current state of one message.
pub async fn message_state<L: Lookup>(
    cluster: &mut L,
    sender: &Position,
    sent: &Sent,
    origin: Origin,
) -> Result<MessageState, L::Error> {
    let forth = activities(cluster, sender, Some(&sent.to), 1).await?;
    if sends(&forth).is_some_and(|sends| sends.session == sent.session && sends.acked < sent.number) {
        return Ok(MessageState::Pending);
    }
    if sent.session == BROADCAST_SESSION {
        let is_its = |refusal: &&Rejection| {
            refusal.code != NO_EFFECT && refusal.wall_ms >= origin.1 && refusal.by.parts().0 == sent.to.parts().0
        };
        let rejected = |refusal: &Rejection| {
            let (service, key) = names(&refusal.by);
            MessageState::Rejected(format!("{service}/{key}: {}", refusal.reason))
        };
        return Ok(forth
            .rejections
            .iter()
            .find(is_its)
            .map_or(MessageState::Delivered, rejected));
    }
    let state = arrived(cluster, (sender, &sent.to), (sent.session, sent.number), origin).await?;
    let Some(number) = sent
        .operation
        .filter(|_| matches!(state, MessageState::Applied | MessageState::Delivered))
    else {
        return Ok(state);
    };
    let Some(reservation) = reservations(cluster, sender, vec![number]).await?.items.pop() else {
        return Ok(MessageState::Delivered);
    };
    let reason = reservation.operation.reason.clone();
    Ok(match (sent.action.as_str(), reservation.operation.stage) {
        _ if !reservation.is_decided() => MessageState::Pending,
        ("reserve" | "confirm", Stage::Ended(OperationState::Declined)) => MessageState::Rejected(reason),
        ("confirm", Stage::Ended(OperationState::Expired)) => {
            MessageState::Rejected("the reservation has expired".to_owned())
        }
        ("refund", _) if !reason.is_empty() => MessageState::Rejected(reason),
        _ => MessageState::Applied,
    })
}

/// The state of a message that has arrived. A refusal counts once the sender has it, and so has run its compensation.
async fn arrived<L: Lookup>(
    cluster: &mut L,
    (sender, receiver): (&Position, &Position),
    name: (u64, u64),
    (version, sent_ms): Origin,
) -> Result<MessageState, L::Error> {
    let (service, key) = names(receiver);
    let query = InboxQuery::IsQueued {
        from: sender.clone(),
        session: name.0,
        number: name.1,
    };
    match cluster.lookup(Request::Inbox { service, key, query }).await {
        Ok(Response::Inbox(answer)) if *answer == InboxResponse::Flag(true) => return Ok(MessageState::Pending),
        Err(error) if L::code(&error) != Some(Code::Forbidden) => return Err(error),
        _ => {}
    }
    // The receiver comes first, so that a refusal in transit is seen at one of the two.
    let (back, is_visible) = match activities(cluster, receiver, Some(sender), MESSAGES_BACK).await {
        Err(error) if L::code(&error) == Some(Code::Forbidden) => (ActivityView::default(), false),
        back => (back?, true),
    };
    let has_more = sends(&back).is_some_and(|sends| sends.next - 1 - sends.acked > back.messages.len() as u64);
    let is_refusal = |body: &Body| matches!(*body, Body::Refused { session, number, .. } if (session, number) == name);
    if has_more || back.messages.iter().any(|message| is_refusal(&message.body)) {
        return Ok(MessageState::Pending);
    }
    let latest = match activities(cluster, sender, None, 1).await {
        Err(error) if L::code(&error) == Some(Code::Forbidden) => return Ok(MessageState::Delivered),
        view => view?.rejections,
    };
    if let Some(found) = latest.iter().find(|found| (found.session, found.number) == name) {
        return Ok(found.clone().into());
    }
    // The receiver is outside the caller's scope, and its refusal may still be on the way.
    if !is_visible {
        return Ok(MessageState::Delivered);
    }
    if latest.len() < REJECTIONS_KEPT {
        return Ok(MessageState::Applied);
    }
    let ((service, key), (session, number)) = (names(sender), name);
    match cluster
        .lookup(Request::MessageOutcome {
            service,
            key,
            session,
            number,
            version,
        })
        .await
    {
        Ok(Response::MessageOutcome(Some(state))) => Ok(state),
        Err(error) => Err(error),
        // Feature level 1 kept only the latest refusals.
        _ if latest.iter().all(|refusal| refusal.wall_ms >= sent_ms) => Ok(MessageState::Delivered),
        _ => Ok(MessageState::Applied),
    }
}

/// Checks each message that a history shows as applied, because one entity's rows prove only that it arrived. A message whose
/// outcome is no longer kept is left out. After a failed lookup, the remaining ones count as pending.
pub async fn verify_history<L: Lookup>(cluster: &mut L, entity: &Position, history: &mut History) {
    let mut is_reachable = true;
    for mut trace in std::mem::take(&mut history.messages) {
        // A received message that made a version was applied.
        if trace.state == TraceState::Applied && (trace.sent || trace.version.is_none()) {
            let pair = if trace.sent {
                (entity, &trace.with)
            } else {
                (&trace.with, entity)
            };
            let origin = (trace.version.unwrap_or(0), trace.wall_ms.unwrap_or(0));
            let state = match is_reachable {
                true => arrived(cluster, pair, (trace.session, trace.number), origin).await.ok(),
                false => None,
            };
            is_reachable = state.is_some();
            trace.state = match state {
                None | Some(MessageState::Pending) => TraceState::Pending,
                Some(MessageState::Applied) => TraceState::Applied,
                Some(MessageState::Rejected(reason) | MessageState::Cancelled(reason)) => TraceState::Refused(reason),
                Some(MessageState::Delivered) => {
                    history.has_more = true;
                    continue;
                }
            };
        }
        history.messages.push(trace);
    }
}

/// The reservations with these numbers, or all if there are none.
pub async fn reservations<L: Lookup>(
    cluster: &mut L,
    requester: &Position,
    numbers: Vec<u64>,
) -> Result<Reservations, L::Error> {
    let (service, key) = names(requester);
    match cluster.lookup(Request::Reservations { service, key, numbers }).await? {
        Response::Reservations(found) => Ok(found),
        other => Err(L::unexpected(&other)),
    }
}

/// The numbers of the reservations that a write made, then of those that it confirmed, cancelled or refunded.
pub fn reservations_of(change: &Change, written: &Written) -> Vec<u64> {
    let made = written.sent.iter().filter(|sent| sent.action == "reserve");
    let mut numbers: Vec<u64> = made.filter_map(|sent| sent.operation).collect();
    match change {
        Change::Tentative(Tentative::Confirm { operation, .. } | Tentative::Cancel { operation, .. }) => {
            numbers.push(*operation)
        }
        Change::Commit(commit) => {
            for part in commit.parts() {
                if let Part::Confirm { reservation, .. }
                | Part::Cancel { reservation }
                | Part::Refund { reservation, .. } = part
                    && !numbers.contains(reservation)
                {
                    numbers.push(*reservation);
                }
            }
        }
        _ => {}
    }
    numbers
}

/// One JSON object per number. A reservation that could not be read has the state `unknown`.
pub fn reservations_json(numbers: &[u64], found: &[Reservation]) -> serde_json::Value {
    let item = |&number: &u64| match found.iter().find(|known| known.operation.operation == number) {
        Some(known) => known.to_json(),
        None => serde_json::json!({"reservation": number, "state": "unknown"}),
    };
    numbers.iter().map(item).collect()
}

async fn activities<L: Lookup>(
    cluster: &mut L,
    of: &Position,
    with: Option<&Position>,
    limit: u32,
) -> Result<ActivityView, L::Error> {
    let ((service, key), with) = (names(of), with.cloned());
    match cluster
        .lookup(Request::Activities {
            service,
            key,
            with,
            after: None,
            limit,
        })
        .await?
    {
        Response::Activities(view) => Ok(*view),
        other => Err(L::unexpected(&other)),
    }
}

fn sends(view: &ActivityView) -> Option<&SendView> {
    view.pairs.first()?.sends.as_ref()
}

fn names(entity: &Position) -> (String, String) {
    let (service, key) = entity.parts();
    (service.to_owned(), key.unwrap_or("").to_owned())
}
