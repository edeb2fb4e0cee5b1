//! What a change finds around it, and what it leaves behind besides the entity's rows.
use bytes::Bytes;

use super::spans::Spans;
use crate::entity::messages::message::{PairNews, ParkNews};
use isx_protocol::change::Cause;
use isx_protocol::id::ShardId;
use isx_protocol::key::{KeyOrder, Position};

/// What a write found around it: all of it in the log, so that it is the same on every replica.
#[derive(Debug, Clone, Copy)]
pub struct Context {
    /// The shard.
    pub shard: ShardId,
    /// That of its service.
    pub order: KeyOrder,
    /// The leader's wall clock. Unit: ms since 1970.
    pub wall_ms: u64,
    /// The shard's clock for the entity, see `protocol::shard_clock`. Unit: ms.
    pub shard_time_ms: u64,
    /// The place in the shard's history that a change gets.
    pub change_at: u64,
    /// Whether a rebuild has yet to link some children.
    pub is_relinking: bool,
}

/// What a write or message did besides its effect on the entity.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Delta {
    /// Entities more or fewer.
    pub entities: i64,
    /// Bytes of keys and documents more or fewer.
    pub bytes: i64,
    /// Pairs with something new to be sent, or nothing any more.
    pub pairs: Vec<PairNews>,
    /// Messages that were refused and what became of them.
    pub parked: Vec<ParkNews>,
    /// Changes of entities, for those who follow them.
    pub changes: Vec<Noted>,
    /// Timers that were set or taken away.
    pub timers: Vec<TimerNews>,
    /// Entities that keep more or less for messages now, and how much. Unit: bytes.
    pub kept: Vec<(Position, u64)>,
    /// Steps of traces.
    pub spans: Spans,
    /// Deleted entities, remembered requests and incoming sessions, more or fewer.
    pub residue: isx_protocol::reclaim::Residue,
    /// Changes of inboxes.
    pub inboxes: crate::entity::handlers::News,
    /// The rows of retained history that it wrote.
    pub history: crate::history::recorder::Recorder,
}

/// A timer's row has changed: for the leader's list.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TimerNews {
    /// Whose.
    pub entity: Position,
    /// What for.
    pub what: Bytes,
    /// When; `None`: it is gone.
    pub due_ms: Option<u64>,
}

/// One change, as the shard remembers it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Noted {
    /// Its place in the shard's history.
    pub at: u64,
    /// Which entity.
    pub position: Position,
    /// The version that it made.
    pub version: u64,
    /// Whether it removed the entity.
    pub deleted: bool,
    /// Leader's wall clock. Unit: ms since 1970.
    pub wall_ms: u64,
    /// What made it.
    pub cause: Option<Cause>,
}

impl Noted {
    /// About how much memory it takes. Unit: bytes.
    pub fn size(&self) -> usize {
        let cause = match &self.cause {
            Some(Cause::Message { from, .. }) => from.len(),
            _ => 0,
        };
        std::mem::size_of::<Self>() + self.position.0.len() + cause
    }
}
