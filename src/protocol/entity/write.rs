//! One change of one entity.
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::activity::{ActivityAction, Body};
use crate::commit::Commit;
use crate::error::{Code, WireError};
use crate::id::RequestId;
use crate::key::{self, Position};
use crate::schema::rebuild::Renewal;
use crate::syntax;
use crate::tentative::Tentative;
use crate::units::ENTITY_TTL;

/// One change of one entity.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Write {
    /// Service.
    pub service: String,
    /// Entity key; empty in a POST, where the router makes it from `id`.
    pub key: String,
    /// Names this write for ever.
    pub id: RequestId,
    /// What must hold, or nothing is changed.
    pub condition: Condition,
    /// What to do.
    pub change: Change,
}

impl Write {
    /// Checks the names, the document and the limits. Nodes do this for every write, and `isxctl` for every record of a file.
    pub fn check(&self) -> Result<(), WireError> {
        let names = key::check_service(&self.service).and_then(|()| match self.change {
            Change::Post(_) => Ok(()),
            _ => key::check_entity_key(&self.key),
        });
        names.map_err(|error| WireError::new(Code::BadRequest, format!("{error}; nothing was changed")))?;
        match &self.change {
            // The leader judges an expiry time by its own clock.
            Change::Put(document)
            | Change::Post(document)
            | Change::Patch(document)
            | Change::PutUntil { document, .. } => syntax::check_document(document),
            Change::PutFor { document, ttl_ms } => {
                crate::units::ENTITY_TTL
                    .check(*ttl_ms)
                    .map_err(|why| WireError::new(Code::BadRequest, format!("ttl: {why}")))?;
                syntax::check_document(document)
            }
            Change::Commit(commit) => commit.check(),
            Change::Tentative(step) => step.check(),
            Change::Inbox(write) => write.check(),
            Change::Reinstate(saved) => saved.check(),
            Change::Delete | Change::Send { .. } | Change::Reindex { .. } | Change::Activity { .. } => Ok(()),
        }
    }

    /// An unconditional write with a new id. The key of a [`Change::Post`] is empty.
    pub fn new(service: &str, key: &str, change: Change) -> Self {
        Self {
            service: service.to_owned(),
            key: key.to_owned(),
            id: RequestId::fresh(),
            condition: Condition::Always,
            change,
        }
    }

    /// Lets the entity expire after `ttl`. Set the id first, because this fixes the key of a post.
    ///
    /// # Errors
    /// If `ttl` is outside [`ENTITY_TTL`], or the change is not a put, post, patch or commit.
    pub fn with_ttl(mut self, ttl: Duration) -> Result<Self, WireError> {
        let invalid = |why| WireError::new(Code::BadRequest, format!("time to live: {why}"));
        let ttl_ms = u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX);
        ENTITY_TTL.check(ttl_ms).map_err(invalid)?;
        if matches!(self.change, Change::Post(_)) {
            self.key = self.entity_key();
            if self.condition == Condition::Always {
                self.condition = Condition::IfAbsent;
            }
        }
        self.change = match self.change {
            Change::Put(document)
            | Change::Post(document)
            | Change::PutFor { document, .. }
            | Change::PutUntil { document, .. } => Change::PutFor { document, ttl_ms },
            Change::Patch(patch) => Change::Commit(Commit::new().patch(patch).ttl_ms(Some(ttl_ms))),
            Change::Commit(commit) => Change::Commit(commit.ttl_ms(Some(ttl_ms))),
            _ => return Err(invalid("only a put, post, patch or commit can set one".to_owned())),
        };
        Ok(self)
    }

    /// The entity's key; a POST's follows from its id.
    pub fn entity_key(&self) -> String {
        match self.key.is_empty() {
            true => self.id.entity_key(),
            false => self.key.clone(),
        }
    }
}

/// What must hold for a write to take effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum Condition {
    /// Nothing.
    #[default]
    Always,
    /// The entity does not exist.
    IfAbsent,
    /// The entity exists in exactly this version.
    IfVersion(u64),
}

/// What a write does.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Change {
    /// Replace the document, or create the entity.
    Put(Bytes),
    /// Create the entity under a key made from the request id.
    Post(Bytes),
    /// Apply a JSON merge patch (RFC 7396) to the existing document.
    Patch(Bytes),
    /// Remove the entity.
    Delete,
    /// Send messages by hand, as a write of their sender.
    Send {
        /// Whom, each one message.
        to: Vec<Position>,
        /// What is wanted of them.
        body: Box<Body>,
    },
    /// Do something to what the entity has outstanding for another. Its version stays.
    Activity {
        /// The other entity.
        with: Position,
        /// What is done.
        action: ActivityAction,
        /// Who does it: set by the first node from the caller's certificate.
        by: String,
        /// Why.
        because: String,
    },
    /// Like `Put`; the entity ends by itself after so long.
    PutFor {
        /// A JSON object.
        document: Bytes,
        /// By the shard's own clock, which never runs ahead of real time. Unit: ms.
        ttl_ms: u64,
    },
    /// Reserve something of another entity, confirm it, or give it back.
    Tentative(Tentative),
    /// Send the entity's entry in an index anew, and take back entries that are not its own. Its version stays, and there
    /// need not be such an entity any more.
    Reindex {
        /// What is sent.
        field: Renewal,
        /// Whether the asker knows the field as one with an index.
        indexed: bool,
        /// Keys of entries about this entity that were found; at most [`STALE_ENTRIES_MAX`].
        stale: Vec<String>,
    },
    /// Like `Put`; the entity ends by itself at a point in time, as a copy of one that does.
    PutUntil {
        /// A JSON object.
        document: Bytes,
        /// By the leader's wall clock. Unit: ms since 1970.
        ends_ms: u64,
    },
    /// Conditions, a change, messages and reservations together.
    Commit(Commit),
    /// A call, a worker's results, or an operator's decision on parked messages.
    Inbox(Box<crate::inbox::InboxWrite>),
    /// Puts the entity back to a saved state. It runs no action of the schema, and needs feature level 4.
    #[doc(hidden)]
    Reinstate(Box<crate::reinstate::Saved>),
}

/// Entries of one entity that are taken back at once.
pub const STALE_ENTRIES_MAX: usize = 64;

impl Change {
    /// Whether it deletes the entity.
    pub fn deletes(&self) -> bool {
        matches!(self, Change::Delete) || matches!(self, Change::Commit(commit) if commit.deletes())
    }

    /// How much it carries. Unit: bytes.
    pub fn size(&self) -> usize {
        match self {
            Change::Put(document) | Change::Post(document) | Change::Patch(document) => document.len(),
            Change::Delete => 0,
            Change::Send { to, body } => to.iter().map(|to| to.0.len() + 2).sum::<usize>() + body.size(),
            Change::Activity { with, by, because, .. } => with.0.len() + by.len() + because.len() + 10,
            Change::PutFor { document, .. } | Change::PutUntil { document, .. } => document.len() + 8,
            Change::Tentative(wanted) => wanted.size(),
            Change::Commit(commit) => commit.size(),
            Change::Inbox(write) => crate::codec::length(write),
            Change::Reinstate(saved) => crate::codec::length(saved),
            Change::Reindex { field, stale, .. } => {
                field.encoded().len() + stale.iter().map(|entry| entry.len() + 2).sum::<usize>()
            }
        }
    }
}
