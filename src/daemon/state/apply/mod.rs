//! Applies one committed entry to a shard's state and rows, and returns its answers and consequences as values.
//!
//! The result is a stored format: every release must compute the same rows and answers from the same log.
mod consequence;
mod entry;
mod erasure;
mod history;
mod job;
mod journal;
mod messages;
mod restore;
mod routing;
mod shape;
#[cfg(test)]
mod stale;
mod transaction;
mod verify;
mod write;

use raft_proto::eraftpb::ConfState;

pub use self::consequence::Consequence;
pub use self::entry::{Committed, Entry, skip, skipped_row};
pub use self::routing::{Answer, Routing};
pub use self::transaction::{Failure, Transaction, is_guarded};
pub use self::write::{known_or, outcome_unknown};
use crate::command::Command;
use crate::directory::{Directory, DirectoryCommand, RequestDigest};
use crate::entity::write::context::Delta;
use crate::knobs;
use crate::marks::{Mark, reached};
use crate::rows::{State, StateError};
use crate::rules::{Judge, RuleCache};
use crate::shard::ShardState;
use crate::work::{Metered, Work};
use isx_protocol::id::{DIRECTORY_SHARD, ReplicaId};
use isx_protocol::key::Position;
use isx_protocol::released::ApplyLevel;
use isx_protocol::request::Response;
use isx_protocol::shard_map::ShardDescriptor;

/// What apply needs from the replica and the node that run it.
pub struct Host<'a> {
    pub replica: ReplicaId,
    /// Raft's configuration before the entry.
    pub members: &'a ConfState,
    /// The replica's rows are known to be wrong. Only commands about the shard's shape are applied.
    pub is_written_off: bool,
    /// The directory's rows in memory, if this node has them.
    pub directory: Option<&'a mut Directory>,
    pub rules: &'a mut RuleCache,
    /// See [`crate::rules`].
    pub accepts_relay: bool,
    pub others: &'a dyn OtherReplicas,
}

/// The other replicas whose rows are in the same store.
pub trait OtherReplicas {
    /// The replica that has exactly this sealed descriptor, and whether it is written off.
    fn sealed(&self, shard: &ShardDescriptor) -> Option<(&ShardState, bool)>;

    /// Whether one of them holds this entity.
    fn hold(&self, entity: &Position) -> bool;
}

/// The result of an entry.
#[derive(Default)]
pub struct Applied<'e> {
    /// One for each command, still without [`Routing`]. `None` if this replica cannot know the outcome.
    pub answers: Vec<Option<Response>>,
    /// In the order in which they happened.
    pub consequences: Vec<Consequence<'e>>,
    pub work: Work,
}

/// Applies the entry that follows the last applied one. All replicas with sound rows get the same result.
///
/// The caller follows the consequences, and then ends the transaction.
pub fn apply<'e>(
    shard: &mut ShardState,
    entry: &'e Entry,
    host: Host<'_>,
    rows: &mut dyn State,
) -> Result<(Applied<'e>, Transaction), Failure> {
    let transaction = Transaction::begin(shard, entry, rows);
    let run = |shard: &mut ShardState, rows: &mut dyn State| {
        let limit = match entry.level(shard.apply_level()).meters_entries() {
            true => knobs::entry_work_max(),
            false => u64::MAX,
        };
        let mut rows = Metered::new(rows, limit);
        let applier = Applier {
            shard,
            entry,
            host,
            rows: &mut rows,
            applied: Applied::default(),
        };
        let applied = applier.run()?;
        Ok(Applied {
            work: rows.work(),
            ..applied
        })
    };
    if let Some(stamp) = entry.stamp {
        shard.take_stamp(stamp);
    }
    let result = transaction.guard(|| match entry.is_about_shape() {
        true => run(shard, rows),
        false => journal::recording(shard, entry, rows, |shard, rows| shard.counting(rows, run)),
    });
    match result {
        Ok(applied) => Ok((applied, transaction)),
        Err(error) => Err(transaction.abort(error, shard, rows)),
    }
}

/// One entry while it is applied. The other files of this module add a method for each command.
struct Applier<'a, 'e, 'h> {
    shard: &'a mut ShardState,
    entry: &'e Entry,
    host: Host<'h>,
    rows: &'a mut dyn State,
    applied: Applied<'e>,
}

impl<'e> Applier<'_, 'e, '_> {
    fn run(mut self) -> Result<Applied<'e>, StateError> {
        let payload = &self.entry.payload;
        if self.shard.shard.sealed.is_none() {
            // Behind a seal nothing changes: copies are taken over at different indexes.
            self.shard.clock.advance(payload.elapsed_ms);
        }
        self.applied.answers.reserve_exact(payload.commands.len());
        for command in &payload.commands {
            let is_stalled = matches!(self.applied.consequences.last(), Some(Consequence::Stalled));
            let is_skipped = is_stalled || self.host.is_written_off && !command.is_about_shape();
            let answer = match (!is_skipped).then(|| self.command(command)).transpose() {
                Err(StateError::Checksum { key }) => {
                    reached(Mark::DamageInApply);
                    self.host.is_written_off = true;
                    self.report(Consequence::Damaged { row: key });
                    None
                }
                other => other?.flatten(),
            };
            self.applied.answers.push(answer);
        }
        Ok(self.applied)
    }

    fn command(&mut self, command: &'e Command) -> Result<Option<Response>, StateError> {
        Ok(Some(match command {
            Command::Write(command) => self.write(command)?,
            Command::History(command) => self.change_history(command)?,
            Command::Job(batch) => self.apply_batch(batch)?,
            Command::Deliver(parcels) => self.deliver(parcels)?,
            Command::Acknowledge(all) => self.acknowledge(all)?,
            Command::Due(timers) => self.fire(timers)?,
            Command::Tick(ticks) => self.tick(ticks)?,
            Command::Reclaim {
                rows,
                deleted_before_ms,
            } => {
                let entities = self.shard.reclaim(rows, *deleted_before_ms, self.rows)?;
                self.report(Consequence::Reclaimed { entities });
                Response::Asked
            }
            Command::Directory(command) => self.change_directory(None, command)?,
            Command::Requested(digest, command) => self.change_directory(Some(*digest), command)?,
            Command::Verify { by, from, rows } => self.verify(*by, from, *rows),
            Command::Load { first, rows } => self.load(*first, rows)?,
            Command::Open(clock, floors) => self.open(clock, *floors),
            Command::Journal(command) => self.change_journal(command),
            Command::ApplyCut(cut) => self.apply_cut(cut)?,
            Command::Legacy => Response::Asked,
            Command::Level(level) => self.raise_level(*level)?,
            Command::Schema(schema) => self.set_schema(schema)?,
            Command::SetRelinking { revision, is_relinking } => self.set_relinking(*revision, *is_relinking),
            Command::Split { epoch, at, child, .. } => self.split(*epoch, at, *child),
            Command::Seal {
                epoch,
                into,
                left_epoch,
                ..
            } => self.seal(command, *epoch, *into, *left_epoch)?,
            Command::Close { epoch, left_epoch, .. } => self.seal(command, *epoch, DIRECTORY_SHARD, *left_epoch)?,
            Command::Merge { left_epoch, right, .. } => return Ok(self.merge(*left_epoch, right)),
            Command::Unseal { proof, .. } => self.unseal(proof),
            Command::SetRetired { epoch, is_retired } => self.set_retired(*epoch, *is_retired),
            Command::Freeze { for_ms, .. } => self.freeze(*for_ms),
            Command::BumpEpoch { epoch, .. } => self.bump_epoch(*epoch),
            Command::Quarantine { replica } => self.quarantine(*replica),
            Command::ChangeReplicas { .. } | Command::LeaveJoint => self.change_members(command),
        }))
    }

    fn change_directory(
        &mut self,
        digest: Option<RequestDigest>,
        command: &DirectoryCommand,
    ) -> Result<Response, StateError> {
        let Some(directory) = self.host.directory.as_mut() else {
            return Err(StateError::Malformed(
                "a directory command outside the directory".to_owned(),
            ));
        };
        let level = self.entry.level(directory.apply_level());
        let wall_ms = self.entry.payload.wall_ms;
        let response = match digest {
            Some(digest) => directory.apply_once(digest, command, wall_ms, self.rows)?,
            None => directory.apply_at(command, wall_ms, level, self.rows),
        };
        debug_assert_eq!(directory.check(self.rows), Ok(()), "behind {command:?}");
        if let Response::Registered(node) = &response {
            self.report(Consequence::Registered(node.id));
        }
        self.report(Consequence::DirectoryChanged);
        Ok(response)
    }

    fn report(&mut self, consequence: Consequence<'e>) {
        self.applied.consequences.push(consequence);
    }

    /// Adds what a command did to entities to the shard's totals, and reports it.
    fn record(&mut self, delta: Delta) {
        self.shard.entities = self.shard.entities.saturating_add_signed(delta.entities);
        self.shard.bytes = self.shard.bytes.saturating_add_signed(delta.bytes);
        self.shard.add_residue(delta.residue);
        self.shard.edit_history(|history| history.bytes += delta.history.bytes);
        self.report(Consequence::Changed(delta));
    }

    fn level(&self) -> ApplyLevel {
        self.entry.level(self.shard.apply_level())
    }

    fn judge(&mut self) -> Result<Judge, StateError> {
        let level = self.level();
        self.host.rules.judge_at(self.shard, level, self.host.accepts_relay)
    }

    /// Whether the entry has done as much as one entry may. Only the entry and the rows decide that, so every replica stops at
    /// the same command.
    fn is_full(&self) -> bool {
        self.rows.is_spent() || self.level().exceeds(self.rows.made(), knobs::made_bytes_max())
    }
}
