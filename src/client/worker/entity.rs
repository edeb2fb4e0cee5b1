//! The entity that a handler changes.
use std::time::Duration;

use bytes::Bytes;
use serde::Serialize;

use super::handler::{HandlerError, cannot};
use crate::calls::encode_data;
use isx_protocol::activity::Body;
use isx_protocol::commit::{Commit, Part};
use isx_protocol::key::Position;
use isx_protocol::timer::Timer;
use isx_protocol::units::millis;

/// A handler's copy of an entity. Its changes are committed together if the handler returns `Ok`, and discarded otherwise.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Entity<S> {
    /// The document. A top-level field that becomes `null` is removed.
    pub state: S,
    service: String,
    key: String,
    exists: bool,
    is_deleted: bool,
    pub(super) effects: Commit,
}

/// A message that a handler has sent, for a unit test.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct SentMessage {
    /// The receiver.
    pub to: Position,
    /// A handler, an accepted call, `put`, `merge` or `delete`.
    pub action: String,
    /// A JSON object.
    pub data: serde_json::Value,
}

impl<S> Entity<S> {
    pub(super) fn new(service: String, key: String, state: S, exists: bool) -> Self {
        Self {
            state,
            service,
            key,
            exists,
            is_deleted: false,
            effects: Commit::new(),
        }
    }

    /// An existing entity for a unit test, which needs no cluster. No schema is checked.
    pub fn fake(service: &str, key: &str, state: S) -> Self {
        Self::new(service.to_owned(), key.to_owned(), state, true)
    }

    /// Like [`Entity::fake`], for a handler with `create = true` whose entity does not exist yet.
    pub fn fake_absent(service: &str, key: &str) -> Self
    where
        S: Default,
    {
        Self::new(service.to_owned(), key.to_owned(), S::default(), false)
    }

    /// The service's name.
    pub fn service(&self) -> &str {
        &self.service
    }

    /// The entity's key within its service.
    pub fn key(&self) -> &str {
        &self.key
    }

    /// Whether it existed before this message. If not, the handler's success creates it, unless its state is empty.
    pub fn exists(&self) -> bool {
        self.exists
    }

    /// Deletes the entity and cancels its timers. Changes of the state are then ignored.
    pub fn delete(&mut self) {
        self.is_deleted = true;
    }

    /// Sends a message. `action` is a handler, an accepted call, `put`, `merge` or `delete`. `data` must serialize to a JSON object.
    pub fn send(&mut self, service: &str, key: &str, action: &str, data: &impl Serialize) -> Result<(), HandlerError> {
        let data = encode_data(data).map_err(cannot("encode a message"))?;
        self.add(|commit| commit.send(Position::new(service, key), action, data));
        Ok(())
    }

    /// Requests an amount of another entity's pool. The schema's `on_reservation` handler gets the decision and the reservation's number.
    pub fn reserve(&mut self, service: &str, key: &str, resource: &str, amount: i64, ttl: Duration) {
        self.add(|commit| commit.reserve(Position::new(service, key), resource, amount, ttl));
    }

    /// Takes a reserved amount, or a part of it.
    pub fn confirm(&mut self, reservation: u64, amount: Option<i64>) {
        self.add(|commit| commit.confirm(reservation, amount));
    }

    /// Returns a reserved amount to its pool.
    pub fn cancel(&mut self, reservation: u64) {
        self.add(|commit| commit.cancel(reservation));
    }

    /// Returns a confirmed amount to its pool, or a part of it.
    pub fn refund(&mut self, reservation: u64, amount: Option<i64>) {
        self.add(|commit| commit.refund(reservation, amount));
    }

    /// Sets a timer, or replaces the one of the same name.
    pub fn set_timer(&mut self, timer: Timer) {
        self.add(|commit| commit.set_timer(timer));
    }

    /// Cancels a timer, if the entity has it.
    pub fn cancel_timer(&mut self, name: &str) {
        self.add(|commit| commit.cancel_timer(name));
    }

    /// Sets or removes the time to live, at most once per message. Otherwise the entity keeps the one that it has.
    pub fn set_ttl(&mut self, ttl: Option<Duration>) {
        self.add(|commit| commit.ttl_ms(ttl.map(millis)));
    }

    /// Adds parts to the commit that have no method here, such as [`Commit::reset`]. Change the document only through `state`.
    pub fn add(&mut self, parts: impl FnOnce(Commit) -> Commit) {
        self.effects = parts(std::mem::take(&mut self.effects));
    }

    /// Whether the handler has called [`Entity::delete`].
    pub fn is_deleted(&self) -> bool {
        self.is_deleted
    }

    /// The messages sent so far, in order.
    pub fn sent(&self) -> Vec<SentMessage> {
        let mut sent = Vec::new();
        for part in self.effects.parts() {
            let Part::Send { to, body } = part else { continue };
            let (action, data) = match &**body {
                Body::Call { action, params } => (action.as_str(), params.clone()),
                Body::Put { document } => ("put", document.clone()),
                Body::Merge { patch } => ("merge", patch.clone()),
                other => (other.action(), Bytes::from_static(b"{}")),
            };
            sent.extend(to.iter().map(|to| SentMessage {
                to: to.clone(),
                action: action.to_owned(),
                data: serde_json::from_slice(&data).unwrap_or_default(),
            }));
        }
        sent
    }

    /// The holder, the resource and the amount of each reservation requested so far.
    pub fn reserved(&self) -> Vec<(Position, &str, i64)> {
        let reserved = self.effects.parts().iter().filter_map(|part| match part {
            Part::Reserve {
                holder,
                resource,
                amount,
                ..
            } => Some(((**holder).clone(), resource.as_str(), *amount)),
            _ => None,
        });
        reserved.collect()
    }

    /// The timers set so far.
    pub fn timers(&self) -> Vec<&Timer> {
        self.effects.timers().collect()
    }

    /// All parts of the commit so far, except the change of the document.
    pub fn effects(&self) -> &[Part] {
        self.effects.parts()
    }
}
