//! Applies the commands about a shard's descriptor, level and schema. [`crate::shape`] has their rules.
use super::{Applier, Consequence};
use crate::command::Command;
use crate::rows::StateError;
use crate::shape::{closing, freeze, membership, merge, quarantine, seal, split, unseal};
use isx_protocol::error::WireError;
use isx_protocol::id::{DIRECTORY_SHARD, Epoch, ReplicaId, ShardId};
use isx_protocol::key::Position;
use isx_protocol::level;
use isx_protocol::request::Response;
use isx_protocol::schema::bundle::Bundle;
use isx_protocol::shard_map::ShardDescriptor;

impl<'e> Applier<'_, 'e, '_> {
    pub(super) fn raise_level(&mut self, level: u32) -> Result<Response, StateError> {
        if level > level::NEWEST {
            return Err(StateError::Malformed(format!(
                "feature level {level} needs a newer isxd"
            )));
        }
        self.shard.raise_level(level);
        self.report(Consequence::Level(level));
        Ok(Response::Asked)
    }

    pub(super) fn set_schema(&mut self, schema: &Bundle) -> Result<Response, StateError> {
        // Behind a seal nothing changes, and what is proposed twice is old the second time.
        if self.shard.shard.sealed.is_none() && schema.revision > self.shard.schema.revision {
            let level = self.level();
            self.host.rules.read(self.shard.shard.range.service(), schema, level)?;
            self.shard.take_schema(schema.clone());
        }
        Ok(Response::Asked)
    }

    pub(super) fn set_relinking(&mut self, revision: u64, is_relinking: bool) -> Response {
        if self.shard.shard.sealed.is_none()
            && revision >= self.shard.schema.revision
            && self.level().holds_broadcasts()
        {
            self.shard.extension.is_relinking = is_relinking;
        }
        Response::Asked
    }

    pub(super) fn split(&mut self, epoch: Epoch, at: &Position, child: ShardId) -> Response {
        let right = match split::check_state(self.shard, epoch, at, child) {
            Ok(halves) => self.shard.split(halves, child),
            Err(error) => return Response::Error(error),
        };
        let response = Response::Split {
            left: Box::new(self.shard.shard.clone()),
            right: Box::new(right.shard.clone()),
        };
        self.report(Consequence::Split(Box::new(right)));
        response
    }

    pub(super) fn seal(
        &mut self,
        command: &Command,
        epoch: Epoch,
        into: ShardId,
        left_epoch: Epoch,
    ) -> Result<Response, StateError> {
        if let Some(refusal) = self.refuse_if_frozen() {
            return Ok(refusal);
        }
        if into == DIRECTORY_SHARD
            && let Some(error) = closing::refusal(self.shard, self.host.is_written_off, command, self.rows)?
        {
            return Ok(Response::Error(error));
        }
        let sealed = seal::apply(self.shard, self.entry, epoch, into, left_epoch);
        Ok(self.reshaped(sealed, Consequence::Sealed { into }))
    }

    /// Returns `None` if the neighbour is not in this store.
    pub(super) fn merge(&mut self, left_epoch: Epoch, right: &'e ShardDescriptor) -> Option<Response> {
        if merge::is_merged(&self.shard.shard, right) {
            return Some(self.descriptor());
        }
        let refusal = merge::check(&self.shard.shard, left_epoch, right)
            .err()
            .map(Response::Error);
        if let Some(refusal) = refusal.or_else(|| self.refuse_if_frozen()) {
            return Some(refusal);
        }
        let Some((neighbour, is_written_off)) = self.host.others.sealed(right) else {
            self.report(Consequence::Stalled);
            return None;
        };
        self.shard.merge_history(neighbour, self.entry.payload.wall_ms);
        self.shard.merge(neighbour);
        self.host.is_written_off |= is_written_off;
        self.report(Consequence::Merged(right));
        Some(self.descriptor())
    }

    pub(super) fn unseal(&mut self, proof: &ShardDescriptor) -> Response {
        let unsealed = unseal::apply(self.shard, proof);
        self.reshaped(unsealed, Consequence::Unsealed)
    }

    pub(super) fn set_retired(&mut self, epoch: Epoch, is_retired: bool) -> Response {
        let changed = freeze::set_retired(self.shard, epoch, is_retired);
        self.reshaped(changed, Consequence::EpochRaised)
    }

    pub(super) fn freeze(&mut self, for_ms: u64) -> Response {
        let frozen = freeze::apply(self.shard, for_ms, self.entry.payload.wall_ms);
        self.reshaped(frozen, Consequence::Frozen { for_ms })
    }

    pub(super) fn bump_epoch(&mut self, epoch: Epoch) -> Response {
        if !self.level().bumps_other_epochs() && epoch != self.shard.shard.epoch {
            return Response::Asked;
        }
        let is_raised = unseal::leave_behind(self.shard, epoch);
        self.reshaped(Ok(is_raised), Consequence::EpochRaised)
    }

    pub(super) fn quarantine(&mut self, replica: ReplicaId) -> Response {
        match quarantine::set_aside(self.shard, replica) {
            Ok(true) => {
                self.host.is_written_off |= replica == self.host.replica;
                self.report(Consequence::Quarantined(replica));
                Response::Asked
            }
            Ok(false) => Response::Asked,
            Err(error) => Response::Error(error),
        }
    }

    pub(super) fn change_members(&mut self, command: &Command) -> Response {
        match membership::apply(self.shard, self.host.members, self.entry, command) {
            Ok(members) => {
                self.applied.consequences.extend(members.map(Consequence::Members));
                self.descriptor()
            }
            Err(error) => Response::Error(error),
        }
    }

    /// Reports the consequence if the command has changed the descriptor, and answers with the descriptor.
    fn reshaped(&mut self, has_changed: Result<bool, WireError>, consequence: Consequence<'e>) -> Response {
        if has_changed == Ok(true) {
            self.report(consequence);
        }
        has_changed.map_or_else(Response::Error, |_| self.descriptor())
    }

    fn descriptor(&self) -> Response {
        Response::Shard(Box::new(self.shard.shard.clone()))
    }
}
