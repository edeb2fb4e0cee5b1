//! A shard's state outside its rows, and every way in which it is copied.
//!
//! Each copy destructures [`ShardState`] without `..`. A new field therefore does not compile until a checkpoint, a snapshot, a
//! backup, an undo, a split and a merge all handle it.
mod copies;
pub mod recount;
mod reshape;

use std::sync::Arc;

use bytes::Bytes;

pub(crate) use self::copies::SavePoint;
use crate::entity::document::reclaim::{self, Criteria};
use crate::entity::write::context::Context;
use crate::limits::REQUEST_DEDUP;
use crate::released;
use crate::rows::{State, StateError};
use isx_protocol::client_record::{ClientRecords, RecordBefore};
use isx_protocol::extension::ShardExtension;
use isx_protocol::generation;
use isx_protocol::id::{Epoch, RequestId};
use isx_protocol::key::{KeyOrder, Position};
use isx_protocol::reclaim::{Floors, Residue};
use isx_protocol::released::ApplyLevel;
use isx_protocol::schema::bundle::{Bundle, Ruleset};
use isx_protocol::schema::index;
use isx_protocol::shard_clock::ShardClock;
use isx_protocol::shard_map::ShardDescriptor;

/// What a shard's log has produced besides rows, as of the applied index.
pub struct ShardState {
    /// Range, epoch and members.
    pub shard: ShardDescriptor,
    /// The shard's own clock.
    pub clock: ShardClock,
    /// Which requests each client has had answered.
    pub clients: ClientRecords,
    /// The level, the floors, the residue, the journal and the retained history.
    pub extension: ShardExtension,
    /// What the shard's writes are judged by.
    pub schema: Bundle,
    /// `schema`, parsed when it is first needed.
    pub rules: Option<Arc<Ruleset>>,
    /// Entities in the shard. After a split this is an estimate, which may differ between replicas until each has recounted.
    pub entities: u64,
    /// Bytes of keys and documents in the shard, estimated like `entities`.
    pub bytes: u64,
    /// The shard's place in history, which continues across splits and merges. See [`ShardState::next_place`].
    pub history: u64,
    /// The scan that corrects the totals, once it has begun.
    recount: Option<recount::Recount>,
    /// The client records that have changed since the last save point, with their earlier values.
    noted: Vec<RecordBefore>,
}

impl ShardState {
    /// Whether this copy knows its range: not yet when it was made by a peer's message and waits for a snapshot.
    pub fn is_initialized(&self) -> bool {
        self.shard.epoch > Epoch(0)
    }

    /// The key order of the shard's service.
    pub fn order(&self) -> KeyOrder {
        self.shard.range.order()
    }

    /// The feature level by which the next entry is applied.
    pub fn level(&self) -> u32 {
        self.extension.level
    }

    /// The rules of that level.
    pub fn apply_level(&self) -> ApplyLevel {
        ApplyLevel::of(self.level())
    }

    /// Whether a cut has changed it as a shard of a standby that is not promoted yet.
    pub fn is_standby(&self) -> bool {
        self.extension.standby_round > 0
    }

    /// Where a key without rows starts.
    pub fn floors(&self) -> Floors {
        self.extension.floors
    }

    /// The lowest valid ticket, or `None` if the shard has entity tickets. An index does, because its sessions close at once, which would
    /// invalidate shard tickets while senders still use them.
    pub(crate) fn ticket_floor(&self) -> Option<u64> {
        let has_shard_tickets =
            self.apply_level().has_shard_tickets() && index::parts(self.shard.range.service()).is_none();
        has_shard_tickets.then(|| self.floors().closed)
    }

    /// The ticket that the shard issues for its whole range, unless it has entity tickets.
    pub fn ticket(&self) -> Option<u64> {
        self.ticket_floor().map(|floor| floor.max(self.history))
    }

    /// Invalidates the shard tickets up to `bound`.
    pub(crate) fn revoke_tickets(&mut self, bound: u64) {
        if let Some(floor) = self.ticket_floor() {
            self.extension.floors.closed = floor.max(bound.saturating_add(1));
        }
    }

    pub fn residue(&self) -> Residue {
        self.extension.residue
    }

    pub(crate) fn add_residue(&mut self, change: Residue) {
        if self.apply_level().reclaims() {
            self.extension.residue += change;
        }
    }

    /// Applies `Command::Level`. A sealed shard does not change, because a merge takes its replicas at different indexes.
    pub(crate) fn raise_level(&mut self, level: u32) {
        let before = self.apply_level();
        if level > self.level() && self.shard.sealed.is_none() {
            self.extension.level = level;
            // A run's id depends on this floor. A restore keeps it, and so keeps the id, while a drop does not.
            let is_unwritten = self.history == generation::origin(self.history) && !self.shard.is_restoring();
            if is_unwritten && self.apply_level().has_number_generations() {
                let floor = &mut self.extension.floors.version;
                *floor = generation::session_base(self.history).max(*floor);
            }
            if !before.recounts_totals() && released::shard::needs_recount(self) {
                self.start_recount();
            }
        }
    }

    /// From here on the shard's writes are judged by this.
    pub fn take_schema(&mut self, schema: Bundle) {
        if schema != self.schema {
            self.schema = schema;
            self.rules = None;
        }
    }

    /// The log has changed the shard's shape: from here on this is its epoch.
    pub fn enter_epoch(&mut self, epoch: Epoch) {
        // Descriptors are compared by epoch: one epoch must never have two shapes.
        assert!(
            epoch > self.shard.epoch,
            "{}: epoch {epoch} comes after {}",
            self.shard.id,
            self.shard.epoch
        );
        self.shard.epoch = epoch;
    }

    /// Takes in a descriptor with other replicas.
    pub fn set_shard(&mut self, shard: ShardDescriptor) {
        assert_eq!(shard.id, self.shard.id, "a copy stays with its shard");
        // An id that is given twice would make a new copy answer for what another one has promised.
        assert!(
            shard.newest_replica >= self.shard.newest_replica,
            "{}: the newest copy is {} after {}",
            shard.id,
            shard.newest_replica,
            self.shard.newest_replica
        );
        assert!(
            shard.replicas.iter().any(|replica| replica.role.votes()),
            "{}: nobody votes any more, and nothing could ever be changed: {:?}",
            shard.id,
            shard.replicas
        );
        self.enter_epoch(shard.epoch);
        self.shard = shard;
    }

    /// The place in history of a command that may change an entity. It counts whether the entity changes or not: the log alone
    /// must decide, since after a restart a parent's log may be applied again over rows that its child got by a snapshot, and
    /// then changes nothing.
    pub fn next_place(&mut self) -> u64 {
        self.history = self.place() + 1;
        self.history
    }

    /// The place of a reader that has seen all changes.
    pub fn place(&self) -> u64 {
        let first = generation::origin(self.history) + u64::from(self.apply_level().has_empty_place());
        self.history.max(first)
    }

    /// A request has come, and says which others have been answered.
    pub fn note_client(&mut self, id: RequestId) {
        let kept_ms = 2 * REQUEST_DEDUP.as_millis();
        self.clients.note(id, self.clock.now_ms(), kept_ms, &mut self.noted);
    }

    /// What a change of this entity finds around it, in an entry with this wall clock; it gets the next place.
    pub fn context(&mut self, entity: &Position, wall_ms: u64) -> Context {
        Context {
            shard: self.shard.id,
            order: self.order(),
            wall_ms,
            shard_time_ms: self.clock.at(entity),
            change_at: self.next_place(),
            is_relinking: self.extension.is_relinking,
        }
    }

    /// The context of a read or a dry run. It takes no place in the history.
    pub fn read_context(&self, entity: &Position, wall_ms: u64) -> Context {
        Context {
            shard: self.shard.id,
            order: self.order(),
            wall_ms,
            shard_time_ms: self.clock.at(&self.order().place(entity.clone())),
            change_at: self.place() + 1,
            is_relinking: self.extension.is_relinking,
        }
    }

    /// How long its entities keep their callers' own keys, or 0 if no longer than other ids.
    pub fn retry_window_ms(&self) -> u64 {
        let rules = crate::rules::judge_to_read(self, false);
        rules.map_or(0, |rules| crate::entity::write::keys::window_ms(&rules))
    }

    /// Applies `Command::Reclaim`. Returns the number of entities that it has removed.
    pub(crate) fn reclaim(
        &mut self,
        rows: &[Bytes],
        deleted_before_ms: u64,
        state: &mut dyn State,
    ) -> Result<u64, StateError> {
        if self.shard.sealed.is_some() || !self.apply_level().reclaims() {
            return Ok(0);
        }
        let criteria = Criteria {
            clock: &self.clock,
            clients: &self.clients,
            deleted_before_ms,
            has_history: self.retained().is_some(),
            retry_window_ms: self.retry_window_ms(),
        };
        let done = reclaim::apply(rows, &self.shard.range, &criteria, state)?;
        self.extension.floors.raise(done.floors);
        self.add_residue(done.residue);
        Ok(done.residue.deleted.unsigned_abs())
    }
}
