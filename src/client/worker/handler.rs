//! What a handler takes and returns, and how its types become JSON.
use std::pin::Pin;
use std::time::SystemTime;

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{Cancellation, Entity, changes};
use crate::calls::instant;
use isx_protocol::commit::Commit;
use isx_protocol::id::RequestId;
use isx_protocol::inbox::{InboxMessage, Origin};
use isx_protocol::key::Position;

/// Any `async fn(&mut Entity<S>, Message<M>) -> Result<R, HandlerError>`, or such an async closure. A closure is cloned for each message.
pub trait Handler<'e, S: 'e, M, R>: FnOnce(&'e mut Entity<S>, Message<M>) -> Self::Run {
    /// The future of one run.
    type Run: Future<Output = Result<R, HandlerError>> + Send;
}

impl<'e, S: 'e, M, R, F, Run> Handler<'e, S, M, R> for F
where
    F: FnOnce(&'e mut Entity<S>, Message<M>) -> Run,
    Run: Future<Output = Result<R, HandlerError>> + Send,
{
    type Run = Run;
}

/// A call, a message from another entity, or a timer that is due.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Message<M> {
    /// Its parameters. Use `()` to ignore them.
    pub data: M,
    /// The same in every attempt, so it can serve as the idempotency key of an outside call.
    pub id: RequestId,
    /// Counts from 1.
    pub attempt: u32,
    /// By the leader's clock.
    pub queued_at: SystemTime,
    /// The entity that sent it; `None` for a call or a timer.
    pub from: Option<Position>,
    /// The name of the timer that sent it, and when that was due.
    pub timer: Option<(String, SystemTime)>,
    /// The W3C trace context, for [`Client::traced`](crate::Client::traced).
    pub traceparent: Option<String>,
    /// Says when the result is no longer wanted.
    pub cancellation: Cancellation,
}

impl<M> Message<M> {
    /// A first attempt with a random id, for a unit test.
    pub fn fake(data: M) -> Self {
        Self {
            data,
            id: RequestId::fresh(),
            attempt: 1,
            queued_at: SystemTime::now(),
            from: None,
            timer: None,
            traceparent: None,
            cancellation: Cancellation::default(),
        }
    }
}

impl<M: DeserializeOwned> Message<M> {
    fn decode(message: InboxMessage, cancellation: Cancellation) -> Result<Self, HandlerError> {
        let data = match size_of::<M>() {
            // `()` and unit structs are `null` in JSON, and data is always an object.
            0 => serde_json::from_slice(b"null").or_else(|_| serde_json::from_slice(&message.data)),
            _ => serde_json::from_slice(&message.data),
        };
        let (from, timer) = match message.origin {
            Origin::Call(_) => (None, None),
            Origin::Message { from, .. } => (Some(from), None),
            Origin::Timer { name, due_ms } => (None, Some((name, instant(due_ms)))),
        };
        Ok(Self {
            data: data.map_err(cannot("decode the message"))?,
            id: message.id,
            attempt: message.failures.saturating_add(1),
            queued_at: instant(message.queued_ms),
            from,
            timer,
            traceparent: message
                .trace
                .map(|parent| format!("00-{:032x}-{:016x}-01", parent.trace, parent.span)),
            cancellation,
        })
    }
}

/// Ends a handler without its changes. `?` turns any [`std::error::Error`] into [`HandlerError::Failed`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum HandlerError {
    /// Consumes the message, and returns this reason to its sender or caller.
    Refused(String),
    /// Counts a failed attempt. The message is retried after a backoff, and parked after its last attempt.
    Failed(String),
}

impl HandlerError {
    /// Makes [`HandlerError::Refused`].
    pub fn refuse(reason: impl Into<String>) -> Self {
        Self::Refused(reason.into())
    }

    /// Makes [`HandlerError::Failed`].
    pub fn fail(reason: impl Into<String>) -> Self {
        Self::Failed(reason.into())
    }
}

impl std::fmt::Display for HandlerError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (Self::Refused(reason) | Self::Failed(reason)) = self;
        f.write_str(reason)
    }
}

impl<E: std::error::Error> From<E> for HandlerError {
    fn from(error: E) -> Self {
        let causes = std::iter::successors(error.source(), |cause| cause.source());
        Self::Failed(causes.fold(error.to_string(), |text, cause| format!("{text}: {cause}")))
    }
}

/// One message, and the entity as the earlier messages of its batch have left it.
pub(super) struct Input {
    pub(super) service: String,
    pub(super) key: String,
    pub(super) document: Option<Bytes>,
    /// The schema's defaults, for an entity that does not exist.
    pub(super) defaults: Option<Bytes>,
    pub(super) message: InboxMessage,
    pub(super) cancellation: Cancellation,
}

#[derive(Debug)]
pub(super) struct Output {
    pub(super) commit: Commit,
    pub(super) reply: Option<Bytes>,
    /// After the commit.
    pub(super) document: Option<Bytes>,
}

type Running = Pin<Box<dyn Future<Output = Result<Output, HandlerError>> + Send>>;
pub(super) type Erased = Box<dyn Fn(Input) -> Running + Send + Sync>;

pub(super) fn erase<S, M, R, F>(handler: F) -> Erased
where
    S: Serialize + DeserializeOwned + Default + Send + 'static,
    M: DeserializeOwned + Send + 'static,
    R: Serialize + 'static,
    F: for<'e> Handler<'e, S, M, R> + Clone + Send + Sync + 'static,
{
    Box::new(
        move |Input {
                  service,
                  key,
                  document,
                  defaults,
                  message,
                  cancellation,
              }| {
            let handler = handler.clone();
            Box::pin(async move {
                let state = document.as_deref().map(serde_json::from_slice::<S>).transpose();
                let mut state = state.map_err(cannot("decode the entity"))?.unwrap_or_default();
                let mut before = serde_json::to_string(&state).map_err(cannot("encode the entity"))?;
                let was_empty = defaults.is_some() && changes::is_empty(&before);
                if let Some(initial) = defaults.and_then(|defaults| changes::with_defaults::<S>(&before, &defaults)) {
                    state = initial;
                    before = serde_json::to_string(&state).map_err(cannot("encode the entity"))?;
                }
                let mut entity = Entity::new(service, key, state, document.is_some());
                let message = Message::decode(message, cancellation)?;
                let reply = handler(&mut entity, message).await?;
                let reply = serde_json::to_vec(&reply).map_err(cannot("encode the reply"))?;
                let after = serde_json::to_string(&entity.state).map_err(cannot("encode the entity"))?;
                let is_deleted = entity.is_deleted();
                let (commit, document) = match document {
                    Some(_) if is_deleted => Ok((entity.effects.delete(), None)),
                    None if is_deleted => Ok((entity.effects, None)),
                    Some(stored) => changes::update(entity.effects, stored, &before, &after),
                    None if was_empty && after == before => changes::create(entity.effects, "{}"),
                    None => changes::create(entity.effects, &after),
                }
                .map_err(cannot("encode the entity"))?;
                let reply = (reply != b"null").then(|| reply.into());
                Ok(Output {
                    commit,
                    reply,
                    document,
                })
            })
        },
    )
}

pub(super) fn cannot<E: std::fmt::Display>(what: &'static str) -> impl Fn(E) -> HandlerError {
    move |error| HandlerError::Failed(format!("cannot {what}: {error}"))
}
