//! Gives a replica the fields and methods of its [`ShardState`].
use std::ops::{Deref, DerefMut};

use raft::eraftpb::ConfState;

use super::Replica;
use isx_protocol::id::Epoch;
use isx_protocol::key::{KeyOrder, Position};
use isx_protocol::schema::bundle::Bundle;
use isx_protocol::shard_map::ShardDescriptor;
use isx_state::entity::write::context::Context;
use isx_state::shard::ShardState;

impl Replica {
    /// The shard's state, and Raft's configuration as of the applied index.
    pub(crate) fn state_and_members(&mut self) -> (&mut ShardState, &ConfState) {
        (&mut self.state, &self.raft.store().conf_state)
    }
}

impl Deref for Replica {
    type Target = ShardState;

    fn deref(&self) -> &ShardState {
        &self.state
    }
}

impl DerefMut for Replica {
    fn deref_mut(&mut self) -> &mut ShardState {
        &mut self.state
    }
}

/// Releases have these methods on the replica, and `Deref` does not cover a path such as `Replica::level`.
#[allow(missing_docs, reason = "documented on `ShardState`")]
impl Replica {
    pub fn is_initialized(&self) -> bool {
        self.state.is_initialized()
    }

    pub fn order(&self) -> KeyOrder {
        self.state.order()
    }

    pub fn level(&self) -> u32 {
        self.state.level()
    }

    /// False for a new shard or one of an older release, until it has applied the level that its leader proposes first.
    pub(crate) fn has_served_level(&self) -> bool {
        self.level() >= isx_protocol::level::SERVED
    }

    pub fn needs_recount(&self) -> bool {
        self.state.needs_recount()
    }

    pub fn next_place(&mut self) -> u64 {
        self.state.next_place()
    }

    pub fn context(&mut self, entity: &Position, wall_ms: u64) -> Context {
        self.state.context(entity, wall_ms)
    }

    pub fn add_totals(&mut self, taken: &Self) {
        self.state.add_totals(taken);
    }

    pub fn halve_totals(&mut self) -> (u64, u64) {
        self.state.halve_totals()
    }

    pub fn take_schema(&mut self, schema: Bundle) {
        self.dirty |= schema != self.schema;
        self.state.take_schema(schema);
    }

    pub fn enter_epoch(&mut self, epoch: Epoch) {
        self.state.enter_epoch(epoch);
        self.mark_changed();
    }

    pub fn set_shard(&mut self, shard: ShardDescriptor) {
        self.state.set_shard(shard);
        self.members_changed();
    }
}
