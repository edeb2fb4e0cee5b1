//! Inboxes whose lease expired without an attempt being counted, because another message may have been the cause.
//!
//! Their next runs narrow the cause down. If this memory is lost, a message runs once more without counting.
use std::collections::BTreeMap;

use isx_protocol::inbox::InboxMessage;
use isx_protocol::key::Position;
use isx_state::entity::handlers::Header;

/// The error of an attempt whose lease expired.
pub(crate) const LEASE_EXPIRED: &str =
    "the lease expired: the worker stopped, or took longer than the handler's timeout";
/// Beyond so many inboxes, an expired lease always counts.
const SUSPECTS_MAX: usize = 50_000;
/// One expiry may be a worker that was killed. After so many, a message is suspected of killing its workers.
const EXPIRIES_BEFORE_ISOLATION: u32 = 2;

#[derive(Debug, Default)]
pub(crate) struct Suspects(BTreeMap<Position, Suspect>);

#[derive(Debug, Clone, Copy)]
pub(crate) enum Suspect {
    /// So many of the next messages were in one task. Each of them gets a task of its own.
    Batch(u64),
    /// The first message shared its worker with other entities during its last attempt.
    LastAttempt,
}

impl Suspects {
    /// Returns false if there is no space.
    pub(crate) fn add(&mut self, entity: &Position, suspect: Suspect) -> bool {
        let has_space = self.0.len() < SUSPECTS_MAX;
        if has_space {
            self.0.insert(entity.clone(), suspect);
        }
        has_space
    }

    pub(crate) fn contains(&self, entity: &Position) -> bool {
        self.0.contains_key(entity)
    }

    /// Whether this first message should be the only one that its worker runs.
    pub(crate) fn needs_isolation(&self, entity: &Position, message: &InboxMessage) -> bool {
        matches!(self.0.get(entity), Some(Suspect::LastAttempt))
            || message.failures >= EXPIRIES_BEFORE_ISOLATION && message.error.as_deref() == Some(LEASE_EXPIRED)
    }

    /// Takes in a change of an inbox's header.
    pub(crate) fn learn(&mut self, entity: &Position, before: Option<&Header>, after: Option<&Header>) {
        let Some(suspect) = self.0.get_mut(entity) else { return };
        let is_cleared = match (suspect, before.zip(after)) {
            (_, None) => true,
            (Suspect::LastAttempt, Some((before, after))) => before.front != after.front,
            (Suspect::Batch(left), Some((before, after))) => {
                *left = left.saturating_sub(after.first.saturating_sub(before.first));
                *left == 0
            }
        };
        if is_cleared {
            self.0.remove(entity);
        }
    }

    pub(crate) fn forget(&mut self, is_gone: impl Fn(&Position) -> bool) {
        self.0.retain(|entity, _| !is_gone(entity));
    }
}
