//! Serves the steps of backups and restores at a shard's leader.
use std::collections::BTreeSet;

use isx_protocol::backup::{BackupResponse, HOLD_MS_MAX, NodeStep, ShardStep};
use isx_protocol::error::{Code, WireError};
use isx_protocol::generation;
use isx_protocol::id::{DIRECTORY_SHARD, ShardId};
use isx_protocol::message::Role;
use isx_protocol::request::{Request, Response};

use super::ShardGroup;
use crate::effect::{Effect, Effects};
use crate::group::request::serve;
use crate::replica::{Read, Replica, not_leader};
use crate::waiting::Waiting;
use isx_state::backup::interrupted;
use isx_state::backup::load;
use isx_state::command::Command;
use isx_state::journal::JournalCommand;
use isx_state::rows::State;
use isx_state::time::{Span, Time};

#[derive(Default)]
pub(crate) struct Backups {
    held: BTreeSet<ShardId>,
    pub(super) batches: super::backup_batches::BackupBatches,
    /// Probes and cuts for which a majority has confirmed the leader.
    pub(crate) confirmed: Vec<(ShardId, Read)>,
    /// Each pause of messages moves this into the future, by [`PAUSE_COST`] times its length.
    paid_off: Time,
    last_look: Time,
    /// Until when an admin's backup counts as running. Another cut would displace its holds and views.
    admin_until: Time,
}

/// Callers below an admin can pause a node's messages for one part in this many, on average.
const PAUSE_COST: u64 = 10;
/// They can exceed that average by a minute of pauses, which covers the attempts of a backup under faults.
const PAUSE_CREDIT: Span = Span::secs(60 * PAUSE_COST);
/// A running backup renews its views more often than this.
const ADMIN_BACKUP_LASTS: Span = Span::secs(60);

impl Backups {
    /// Refuses a cut by a caller below an admin while an admin's backup runs, or if backups have used up their time.
    pub(super) fn admit(&mut self, role: Role, request: &Request, now: Time) -> Result<(), WireError> {
        let is_cut = matches!(
            request,
            Request::BackupShard {
                step: ShardStep::Hold { .. } | ShardStep::Cut { .. },
                ..
            }
        );
        if role == Role::Admin {
            match request {
                Request::BackupNode {
                    step: NodeStep::Release,
                    ..
                } => self.admin_until = Time(0),
                _ if is_cut || matches!(request, Request::BackupNode { .. }) => {
                    self.admin_until = now + ADMIN_BACKUP_LASTS
                }
                _ => {}
            }
        } else if is_cut && now < self.admin_until {
            return Err(WireError::new(
                Code::OpConflict,
                "an admin's backup is running; try again when it has ended",
            ));
        } else if is_cut && self.paid_off > now + PAUSE_CREDIT {
            let text = "backups have paused messages for too long; wait some minutes, or take this backup as an admin";
            return Err(WireError::new(Code::UnsafeOp, text));
        }
        Ok(())
    }
}

pub(super) fn later(code: Code, text: String) -> WireError {
    WireError {
        retry_after_ms: 50,
        ..WireError::new(code, text)
    }
}

fn state_of(replica: &Replica) -> Response {
    BackupResponse::Shard(replica.backup_state()).into()
}

impl ShardGroup {
    /// Returns `None` if the answer comes later.
    pub(super) fn backup_step(
        &mut self,
        shard: ShardId,
        waiting: Waiting,
        request: Request,
        effects: &mut Effects,
    ) -> Result<Option<Response>, WireError> {
        if let Request::BackupShard {
            epoch,
            step: ShardStep::Journal(step),
            ..
        } = &request
            && shard != DIRECTORY_SHARD
        {
            if let Some(command) = self.journal_command((shard, *epoch), step)? {
                self.shards.propose(shard, Command::Journal(command), waiting);
                return Ok(None);
            }
            if self.check_lease(shard, effects) {
                let by = String::new();
                self.backups.confirmed.push((shard, Read { waiting, request, by }));
                return Ok(None);
            }
        }
        let (now, replica) = (
            self.clock.now,
            self.shards.replicas.get_mut(&shard).ok_or_else(not_leader)?,
        );
        let (Request::BackupShard { epoch, step, .. }, false) = (&request, shard == DIRECTORY_SHARD) else {
            return Err(WireError::new(Code::BadRequest, "the directory has no records"));
        };
        if replica.shard.epoch < *epoch {
            return Err(later(
                Code::StaleRoute,
                format!("{shard} has not reached epoch {epoch}"),
            ));
        }
        let command = match (step, load::loaded(replica)) {
            (ShardStep::Probe | ShardStep::Cut { .. } | ShardStep::Journal(_), _) => {
                replica.read(
                    now,
                    false,
                    Read {
                        waiting,
                        request,
                        by: String::new(),
                    },
                );
                self.touch(shard);
                return Ok(None);
            }
            (&ShardStep::Hold { cut, for_ms }, _) => {
                let token = replica.begin_hold(cut, now, now + Span::millis(for_ms.min(HOLD_MS_MAX)));
                self.backups.held.insert(shard);
                self.touch(shard);
                return Ok(Some(BackupResponse::Held(token).into()));
            }
            (ShardStep::HoldAll { .. } | ShardStep::CutAll { .. }, _) => {
                return Err(WireError::new(Code::BadRequest, "not a step of one shard"));
            }
            (ShardStep::SetRetired(_), _) if !replica.apply_level().retires_shards() => {
                return Err(later(
                    Code::Busy,
                    format!("{shard} has not reached the cluster's feature level yet"),
                ));
            }
            (&ShardStep::SetRetired(is_retired), _) => Command::SetRetired {
                epoch: *epoch,
                is_retired,
            },
            (ShardStep::Barrier, _) => {
                // No journal has this number, and even a frozen shard takes the command.
                Command::Journal(JournalCommand::Trim {
                    journal: 0,
                    uploaded: 0,
                    cursors: Vec::new(),
                })
            }
            _ if generation::first_place(*epoch) != generation::origin(replica.history) => {
                return Err(WireError::new(
                    Code::OpConflict,
                    "another restore has replaced this one",
                ));
            }
            (ShardStep::ApplyCut(part), _) => {
                let cut = load::cut_rows(replica, part)
                    .map_err(|why| WireError::new(Code::BadRequest, format!("{why:.500}")))?;
                self.admit_records(shard, part.records.len() + part.removed.len())?;
                Command::ApplyCut(Box::new(cut))
            }
            (_, None) => return Ok(Some(state_of(replica))),
            (ShardStep::Load { first, .. }, Some(loaded)) if *first < loaded => return Ok(Some(state_of(replica))),
            (
                ShardStep::Load {
                    first,
                    revision_offset,
                    records,
                    age_ms,
                    outage_ms,
                },
                _,
            ) => {
                let can_postpone =
                    isx_protocol::released::ApplyLevel::of(self.cluster.levels.progress().active).controls_runs();
                let outage_ms = if can_postpone { *outage_ms } else { 0 };
                self.admit_records(shard, records.len())?;
                let replica = self.shards.replicas.get(&shard).ok_or_else(not_leader)?;
                let rows = load::rows(replica, *first, (*revision_offset, *age_ms, outage_ms), records)
                    .map_err(|why| WireError::new(Code::BadRequest, format!("{why:.500}")))?;
                Command::Load { first: *first, rows }
            }
            (
                ShardStep::Open {
                    records,
                    revision,
                    clock,
                    floors,
                },
                Some(loaded),
            ) => {
                if loaded != *records || replica.schema.revision < *revision {
                    return Err(later(
                        Code::NotCaughtUp,
                        format!("{shard} has {loaded} of {records} records, or lacks its schema"),
                    ));
                }
                Command::Open(clock.clone(), *floors)
            }
        };
        let replica = self.shards.replicas.get_mut(&shard).ok_or_else(not_leader)?;
        replica.propose(command, waiting);
        self.touch(shard);
        Ok(None)
    }

    /// Refuses restored records for which the shard has no disk space, or no memory yet.
    fn admit_records(&self, shard: ShardId, bytes: usize) -> Result<(), WireError> {
        let replica = self.shards.replicas.get(&shard).ok_or_else(not_leader)?;
        let has_successor = |well: &_| replica.successor(well).is_some();
        if self
            .cluster
            .disks
            .has_no_room_for(has_successor, &self.cluster.peers, self.clock.now)
        {
            return Err(WireError::new(
                Code::DiskFull,
                format!("the disks of {shard} are nearly full"),
            ));
        }
        let work = bytes as u64 * isx_state::work::COMMAND_BYTE;
        self.admit(
            replica,
            crate::replica::budget::Cost {
                work,
                ..Default::default()
            },
        )
    }

    /// Answers probes and cuts. Nothing may be applied between this and the driver's taking of the views.
    pub(crate) fn take_cuts(&mut self, state: &dyn State, effects: &mut Effects) {
        for (shard, read) in std::mem::take(&mut self.backups.confirmed) {
            let response = self
                .take_cut(shard, &read.request, state, effects)
                .unwrap_or_else(Response::Error);
            let hint = self
                .shards
                .replicas
                .get(&shard)
                .and_then(|replica| self.hint_back(replica, read.waiting.waiter, None));
            self.reply(read.waiting, response, hint, None, effects);
        }
    }

    fn take_cut(
        &mut self,
        shard: ShardId,
        request: &Request,
        state: &dyn State,
        effects: &mut Effects,
    ) -> Result<Response, WireError> {
        let replica = self
            .shards
            .replicas
            .get_mut(&shard)
            .filter(|replica| replica.is_leader())
            .ok_or_else(not_leader)?;
        let reads_journal = matches!(request, Request::BackupShard { step, .. } if step.journal_read().is_some());
        let refusal = if reads_journal {
            super::journals::refusal
        } else {
            serve::refusal
        };
        refusal(replica).map_or(Ok(()), Err)?;
        match *request {
            Request::BackupShard {
                step: ShardStep::Cut { cut, token },
                ..
            } => {
                let taken = replica.take_cut(cut, token, self.clock.now);
                let (state, is_new) = taken.ok_or_else(|| {
                    interrupted(format!(
                        "the hold of {shard} has expired, or its leader or range has changed"
                    ))
                })?;
                if is_new {
                    effects.push(Effect::KeepView {
                        cut,
                        shard,
                        range: state.range.clone(),
                    });
                    self.touch(shard);
                }
                Ok(BackupResponse::Shard(state).into())
            }
            Request::BackupShard { ref at, ref step, .. } if replica.shard.range.contains(at) => {
                match step.journal_read() {
                    Some(read) => self.read_journals(shard, read, state, effects),
                    None => Ok(state_of(replica)),
                }
            }
            _ => Err(later(Code::StaleRoute, format!("{shard} was split"))),
        }
    }

    /// Ends the holds that have expired, and those of the `released` cut.
    pub(super) fn end_holds(&mut self, released: Option<u64>) {
        let now = self.clock.now;
        let elapsed = now.since(std::mem::replace(&mut self.backups.last_look, now));
        let mut held = self
            .backups
            .held
            .iter()
            .filter_map(|shard| self.shards.replicas.get(shard));
        if held.any(Replica::pauses_messages) {
            self.backups.paid_off = self.backups.paid_off.max(now) + Span(elapsed.0.saturating_mul(PAUSE_COST));
        }
        self.backups.held.retain(|&shard| {
            let Some(replica) = self.shards.replicas.get_mut(&shard) else {
                return false;
            };
            let remains = replica.tend_hold(released, self.clock.now);
            if !remains {
                self.shards.touch(shard);
            }
            remains
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use isx_protocol::id::Epoch;

    #[test]
    fn a_viewer_neither_displaces_an_admin_nor_pauses_for_long() {
        let (at, step) = (Default::default(), ShardStep::Hold { cut: 1, for_ms: 1 });
        let hold = Request::BackupShard {
            at,
            epoch: Epoch(0),
            step,
        };
        let release = Request::BackupNode {
            cut: 1,
            step: NodeStep::Release,
        };
        let (mut backups, now) = (Backups::default(), Time(1));
        backups.admit(Role::Admin, &hold, now).unwrap();
        backups.admit(Role::Viewer, &release, now).unwrap();
        assert!(backups.admit(Role::Viewer, &hold, now).is_err());
        backups.admit(Role::Admin, &release, now).unwrap();
        backups.admit(Role::Viewer, &hold, now).unwrap();

        backups.paid_off = now + PAUSE_CREDIT + Span::secs(1);
        assert!(backups.admit(Role::Viewer, &hold, now).is_err());
        backups.admit(Role::Admin, &hold, now).unwrap();
    }
}
