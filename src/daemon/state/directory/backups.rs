//! The directory's part in backups and restores: the catalog, the last backup, and the state of a restore.
use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use isx_protocol::access_list::key_id;
use isx_protocol::backup::RestoreSource;
use isx_protocol::backup::{BackupResponse, DirectoryStep, RestorePhase, RestoreState};
use isx_protocol::erasure::PAGE_MAX;
use isx_protocol::error::{Code, WireError};
use isx_protocol::generation;
use isx_protocol::id::Epoch;
use isx_protocol::request::Response;
use isx_protocol::schema::bundle::SchemaRecord;
use isx_protocol::schema::rebuild::Derived;
use isx_protocol::shard_map::{Dropped, MAP_PART_BYTES, ServiceInfo, restored_copies};
use isx_protocol::standby::StandbyStep;

use super::birth::{NewService, are_cuts_of, copies_by_node};
use super::catalog::version_row;
use super::rows::put;
use super::{Directory, DirectoryCommand};
use crate::backup::json;
use crate::backup::manifest::Catalog;
use crate::rows::State;

pub(super) const TABLE: u8 = b'z';

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Backups {
    /// The time of its cut, and its id.
    last: Option<(u64, String)>,
    pub(super) max_age_ms: Option<u64>,
    pub(super) restore: Option<RestoreState>,
}

fn conflict(text: &str) -> WireError {
    WireError::new(Code::OpConflict, text)
}

impl Directory {
    pub fn backup_catalog(&self) -> Catalog {
        let is_complete = self.apply_level().indexes_missing_fields();
        let map = &self.map;
        Catalog {
            version: map.version,
            revision: self.catalog.revision(),
            services: map.services.values().cloned().collect(),
            hashed: map
                .services
                .keys()
                .filter(|name| map.is_hashed(name))
                .cloned()
                .collect(),
            dropped: map
                .dropped
                .iter()
                .map(|(name, dropped)| (name.clone(), dropped.below))
                .collect(),
            schemas: self.schema_records(None),
            unbuilt: map
                .policy
                .unbuilt
                .iter()
                .chain(self.upgrades().filter(|_| is_complete))
                .cloned()
                .collect(),
            indexes_missing_fields: is_complete,
            recheck: self.rebuilds.values().any(|rebuild| rebuild.is_upgrade),
            users: self.users(None),
            scopes: self.access.scopes.clone(),
            tokens: Vec::from_iter(map.policy.http_tokens.clone()),
            revoked: self.access.revoked.clone(),
            node_keys: BTreeSet::from_iter(map.nodes.values().flat_map(|node| &node.key).map(key_id)),
            ca: None,
            ancestors: self.destinations.ancestors.clone(),
            destinations: self.destination_ids(),
            successor: self.destinations.successor.clone(),
            retention_ms: self.retention.services.clone(),
            quota_bytes: self.quotas.bytes.clone(),
            quota_rates: self.quotas.rates.clone(),
            history: self
                .quotas
                .history
                .clone()
                .into_iter()
                .map(|(service, (_, limit))| (service, limit))
                .collect(),
            rules: map.policy.rules.values().cloned().collect(),
            settings: self.ledger.settings.clone(),
            router: map.policy.router,
        }
    }

    pub fn answer_catalog(&self, wall_ms: u64) -> Response {
        // The caller finds the shards that do not fit through their neighbours, one in each round. So the gaps are short and even.
        let step = 1 + self.map.starts().map(|start| start.0.len()).sum::<usize>() / MAP_PART_BYTES;
        let (starts, mut bytes) = (self.map.starts().step_by(step), 0);
        let starts = starts.take_while(|start| {
            bytes += start.0.len();
            bytes <= MAP_PART_BYTES
        });
        let catalog = json::line(&self.backup_catalog()).into();
        BackupResponse::Catalog {
            catalog,
            starts: starts.cloned().collect(),
            restore: self.backups.restore.clone(),
            wall_ms,
        }
        .into()
    }

    pub fn last_backup_ms(&self) -> Option<u64> {
        self.backups.last.as_ref().map(|&(cut_ms, _)| cut_ms)
    }

    pub(super) fn unfinished_restore(&self) -> Option<&RestoreState> {
        self.backups
            .restore
            .as_ref()
            .filter(|restore| restore.phase != RestorePhase::Done)
    }

    /// The leader's checks and choices, which apply does not repeat.
    pub fn draft_backup_step(&self, step: Box<DirectoryStep>) -> Result<DirectoryCommand, WireError> {
        match *step {
            DirectoryStep::AddService { restore, service, cuts } => {
                let mut copies = copies_by_node(&self.map, service.replicas);
                let replicas = restored_copies(service.replicas, copies.len());
                if !are_cuts_of(&service.name, &cuts) || replicas == 0 {
                    return Err(WireError::new(
                        Code::BadRequest,
                        format!("cannot place the shards of `{}`", service.name),
                    ));
                }
                let new = NewService::spread(service.name.clone(), replicas, cuts, &mut copies);
                return Ok(DirectoryCommand::RestoreService {
                    restore,
                    new,
                    service: Box::new(service),
                });
            }
            DirectoryStep::Recovery(step) => return Ok(self.draft_recovery_step(step)),
            DirectoryStep::AddErasures(ref erasures) if erasures.len() > PAGE_MAX => {
                return Err(WireError::new(
                    Code::BadRequest,
                    format!("one request can have {PAGE_MAX} erasures"),
                ));
            }
            DirectoryStep::Retire { .. } | DirectoryStep::Reinstate { .. } => {
                self.require_level_4("retiring a cluster")?
            }
            DirectoryStep::FollowerFailed { .. } => self.require_level_4("reporting this error")?,
            DirectoryStep::AddErasures(_) => self.require_level_4("restoring a cluster that has erased entities")?,
            DirectoryStep::SetAncestors { .. }
            | DirectoryStep::AddDestination { .. }
            | DirectoryStep::ForgetDestination { .. } => self.require_level_4("recording destinations")?,
            DirectoryStep::SetSchemas { ref schemas, .. } => check_restored_schemas(schemas)?,
            DirectoryStep::Standby { ref step, .. } if let StandbyStep::Catalog { schemas, .. } = &**step => {
                check_restored_schemas(schemas)?;
            }
            _ => {}
        }
        Ok(DirectoryCommand::Backup(step))
    }

    pub(super) fn begin_rebuilds(&mut self, unbuilt: &[Derived], recheck: bool, state: &mut dyn State) {
        match recheck {
            true if self.apply_level().indexes_missing_fields() => self.begin_rechecks(state),
            true => self.begin_upgrade_rebuilds(state),
            false => {}
        }
        unbuilt.iter().for_each(|name| self.index_begins(name, state));
    }

    pub(super) fn apply_backup_step(
        &mut self,
        step: &DirectoryStep,
        state: &mut dyn State,
    ) -> Result<Response, WireError> {
        match step {
            DirectoryStep::Catalog | DirectoryStep::AddService { .. } | DirectoryStep::Erasures { .. } => {}
            DirectoryStep::AddErasures(erasures) => {
                erasures.iter().for_each(|erasure| self.erasures.add(erasure, state))
            }
            DirectoryStep::SetAncestors { restore, clusters } => {
                self.restore(*restore)?;
                self.destinations.set_ancestors(clusters, state);
            }
            DirectoryStep::Retire { successor } => self.destinations.set_retired(successor, true, state)?,
            DirectoryStep::Reinstate { successor } => self.destinations.set_retired(successor, false, state)?,
            DirectoryStep::AddDestination { destination, id } => self.destinations.add(*destination, id, state),
            DirectoryStep::ForgetDestination { destination } => {
                self.destinations.forget(*destination, state);
                self.backup_health.forget(*destination, state);
            }
            DirectoryStep::Standby { restore, step } => return self.apply_standby_step(*restore, step, state),
            DirectoryStep::Recovery(step) => return Ok(self.apply_recovery_step(step, state)),
            DirectoryStep::SetTokens(tokens) => self.restore_http_tokens(tokens, state)?,
            DirectoryStep::Follow(step) => return self.apply_follow_step(step, state),
            DirectoryStep::FollowerFailed { error } => self.set_follower_error(error.clone(), state),
            DirectoryStep::Record {
                backup,
                cut_ms,
                max_age_ms,
            } => {
                // A time from a clock that ran ahead must not hide later backups.
                let known = self
                    .backups
                    .last
                    .take()
                    .filter(|&(known_ms, _)| known_ms <= self.wall_ms);
                self.backups.last = known.max(Some((*cut_ms, backup.clone())));
                self.backups.max_age_ms = max_age_ms.or(self.backups.max_age_ms);
            }
            // A standby refuses backups, so a failure is no fault.
            DirectoryStep::Report { .. } if self.standby().is_some() => {}
            DirectoryStep::Report {
                command,
                destination,
                error,
            } if self.apply_level().identifies_destinations() => {
                let failure = error.clone().map(|error| (self.wall_ms, error));
                self.backup_health
                    .supersede(*command, *destination, failure.is_none(), state);
                self.destinations.report(*command, *destination, failure, state);
            }
            DirectoryStep::Report {
                command,
                destination,
                error,
            } => {
                self.backup_health
                    .report(*command, *destination, error.as_deref(), self.wall_ms, state);
            }
            DirectoryStep::SetMaxAge { max_age_ms } => {
                self.backups.max_age_ms = Some(*max_age_ms);
                if *max_age_ms == 0 {
                    self.backup_health.forget_failures(state);
                    if self.apply_level().identifies_destinations() {
                        self.destinations.forget_failures(state);
                    }
                }
            }
            DirectoryStep::Begin {
                backup,
                services,
                epoch,
                generations,
            } => {
                if self
                    .backups
                    .restore
                    .as_ref()
                    .is_none_or(|earlier| earlier.backup != *backup)
                {
                    self.begin_restore(backup, services, (*epoch, *generations), state)?;
                }
            }
            DirectoryStep::SetSchemas {
                restore,
                schemas,
                unbuilt,
                recheck,
            } => {
                if self.restore(*restore)?.phase == RestorePhase::Loading && self.map.schemas.is_empty() {
                    for record in schemas {
                        let schema = &record.schema;
                        put(state, b'h', &version_row(&schema.service, schema.version), record);
                        self.map.schemas.insert(schema.service.clone(), schema.clone());
                        self.catalog.load(record.clone());
                    }
                    self.begin_rebuilds(unbuilt, *recheck, state);
                    self.changed(state);
                }
            }
            DirectoryStep::Advance { restore, phase } => {
                let restore = self.restore(*restore)?;
                restore.phase = restore.phase.max(*phase);
            }
        }
        put(state, TABLE, b"", &self.backups);
        Ok(self
            .backups
            .restore
            .clone()
            .map_or(Response::Asked, |restore| BackupResponse::Restore(restore).into()))
    }

    pub(super) fn restore(&mut self, number: u64) -> Result<&mut RestoreState, WireError> {
        let restore = self.backups.restore.as_mut().filter(|restore| restore.number == number);
        restore.ok_or_else(|| conflict("another restore has replaced this one"))
    }

    fn begin_restore(
        &mut self,
        backup: &RestoreSource,
        services: &[u64],
        (epoch, generations): (Epoch, u64),
        state: &mut dyn State,
    ) -> Result<(), WireError> {
        let is_opening = self
            .unfinished_restore()
            .is_some_and(|other| other.phase == RestorePhase::Opening);
        if is_opening || !self.map.services.values().map(|service| &service.number).eq(services) {
            return Err(conflict(
                "the cluster's services have changed since they were found empty",
            ));
        }
        let number = self.allocate();
        for name in Vec::from_iter(self.map.services.keys().cloned()) {
            self.forget_service(&name, state);
        }
        // Schemas without a service come only from a restore that this one replaces.
        for name in Vec::from_iter(self.map.schemas.keys().cloned()) {
            self.forget_service(&name, state);
        }
        let epoch = self
            .map
            .dropped
            .values()
            .map(|dropped| dropped.epoch)
            .fold(epoch, Epoch::max);
        self.backups.restore = Some(RestoreState {
            backup: backup.clone(),
            number,
            phase: RestorePhase::Loading,
            epoch: generation::later_epoch(epoch, generations.max(1)),
            revision_offset: self.catalog.revision(),
        });
        self.configured(format!("the restore of backup {backup} began"), state);
        Ok(())
    }

    pub(super) fn restore_service(
        &mut self,
        restore: u64,
        new: &NewService,
        source: &ServiceInfo,
        state: &mut dyn State,
    ) -> Result<Response, WireError> {
        let RestoreState {
            phase,
            epoch,
            revision_offset: revision,
            ..
        } = *self.restore(restore)?;
        if phase != RestorePhase::Loading || self.map.services.contains_key(&new.name) {
            return Ok(Response::Asked);
        }
        // A standby can have dropped a service of this name since its restore began.
        let (epoch, revision) = match self.map.dropped.get(&new.name).filter(|_| self.standby().is_some()) {
            Some(earlier) => (epoch.max(earlier.epoch), revision.max(earlier.revision)),
            None => (epoch, revision),
        };
        // Nodes take the first epoch of a service from the record of its last drop.
        let dropped = Dropped {
            below: self.allocate() + 1,
            revision,
            epoch,
        };
        put(state, b'd', new.name.as_bytes(), &(&new.name, dropped));
        self.map.learn_dropped(&new.name, dropped);
        let response = self.create_service(new, state);
        if let Some(service) = self.map.services.get_mut(&new.name) {
            (service.presplit, service.sizes) = (source.presplit, source.sizes);
            put(state, b'v', new.name.as_bytes(), service);
        }
        self.changed(state);
        Ok(response)
    }
}

fn check_restored_schemas(schemas: &[SchemaRecord]) -> Result<(), WireError> {
    let parsed = schemas.iter().try_for_each(|record| record.schema.parse().map(drop));
    parsed.map_err(|error| WireError::new(Code::BadSchema, error.to_string()))
}
