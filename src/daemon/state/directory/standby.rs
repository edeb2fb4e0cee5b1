//! The directory's record of a standby: which cut its shards hold, and which services and schemas belong to that.
use super::Directory;
use super::rows::put;
use crate::rows::State;
use isx_protocol::backup::{BackupResponse, RestorePhase};
use isx_protocol::error::{Code, WireError};
use isx_protocol::request::Response;
use isx_protocol::schema::bundle::SchemaRecord;
use isx_protocol::standby::{SourceService, StandbyState, StandbyStep};
use isx_protocol::units::{instant_text, span_text};

pub(super) const TABLE: u8 = b'S';
/// The source's collector stores a round at least every five seconds.
const BEHIND_MS: u64 = 60_000;

fn conflict<T>(text: &str) -> Result<T, WireError> {
    Err(WireError::new(Code::OpConflict, text))
}

impl Directory {
    /// The record of the latest restore, if that is a standby or a promoted one.
    fn standby_record(&self) -> Option<&StandbyState> {
        let restore = self.backups.restore.as_ref()?;
        self.standby.as_ref().filter(|own| own.restore == restore.number)
    }

    /// `None` once the promotion has finished.
    pub fn standby(&self) -> Option<&StandbyState> {
        self.unfinished_restore().and(self.standby_record())
    }

    pub fn answer_standby(&self) -> Response {
        BackupResponse::Standby(self.standby_record().cloned()).into()
    }

    /// Replaces the finding of an unfinished restore. The outer `None` means that the cluster is no standby with a cut.
    pub(super) fn standby_finding(&self, wall_ms: u64) -> Option<Option<String>> {
        let own = self.standby().filter(|own| own.reached > 0 && !own.is_promoting)?;
        let lag_ms = wall_ms.saturating_sub(own.time_ms);
        Some((lag_ms > BEHIND_MS).then(|| {
            let (lag, time) = (span_text(lag_ms - lag_ms % 1_000), instant_text(own.time_ms));
            let cause = self
                .follower
                .error
                .as_ref()
                .map(|error| format!("; its last error was: {error}"))
                .unwrap_or_default();
            format!("STANDBY_BEHIND the standby is {lag} behind: its data is from {time}{cause}")
        }))
    }

    pub(super) fn apply_standby_step(
        &mut self,
        restore: u64,
        step: &StandbyStep,
        state: &mut dyn State,
    ) -> Result<Response, WireError> {
        let is_loading = self.restore(restore)?.phase == RestorePhase::Loading;
        let mut own = match (self.standby_record(), step) {
            (Some(own), _) => own.clone(),
            (
                None,
                StandbyStep::Attach {
                    cluster,
                    journal,
                    ca,
                    services,
                },
            ) if is_loading => StandbyState {
                restore,
                cluster: cluster.clone(),
                journal: *journal,
                ca: ca.clone(),
                services: services.clone(),
                ..StandbyState::default()
            },
            (None, _) => return conflict("this cluster is no standby"),
        };
        match *step {
            StandbyStep::Show | StandbyStep::Attach { .. } => {}
            StandbyStep::Promote | StandbyStep::Open if !is_loading => {}
            _ if !is_loading => return conflict("the standby has been promoted"),
            StandbyStep::Aim {
                is_promotion: false, ..
            } if own.is_promoting => {
                return conflict("the standby is being promoted");
            }
            StandbyStep::Aim { round, .. } | StandbyStep::Catalog { round, .. } if round < own.aimed => {
                return conflict("another command has applied a later cut to this standby");
            }
            StandbyStep::Aim { round, .. } => own.aimed = round,
            StandbyStep::Catalog {
                ref services,
                ref schemas,
                ref unbuilt,
                recheck,
                ref ca,
                ..
            } => {
                self.follow_catalog(&own.services, (services, schemas), state);
                (own.services, own.unbuilt, own.recheck) = (services.clone(), unbuilt.clone(), recheck);
                own.ca = ca.clone().or(own.ca);
            }
            StandbyStep::Reach { round, time_ms } if (own.reached..=own.aimed).contains(&round) => {
                (own.reached, own.time_ms) = (round, time_ms);
            }
            StandbyStep::Reach { .. } => {}
            StandbyStep::Promote => own.is_promoting = true,
            StandbyStep::Open if !own.is_promoting || !own.is_whole() => {
                return conflict("the standby holds only a part of its last cut");
            }
            StandbyStep::Open => {
                self.begin_rebuilds(&own.unbuilt, own.recheck, state);
                self.restore(restore)?.phase = RestorePhase::Opening;
                put(state, super::backups::TABLE, b"", &self.backups);
                self.configured("the standby was promoted".to_owned(), state);
            }
        }
        self.standby = Some(own);
        put(state, TABLE, b"", &self.standby);
        Ok(self.answer_standby())
    }

    /// Drops and schemas change together, because a shard takes no other schemas at a revision that it has seen.
    fn follow_catalog(
        &mut self,
        known: &[SourceService],
        (services, schemas): (&[SourceService], &[SchemaRecord]),
        state: &mut dyn State,
    ) {
        let revision = self.catalog.revision();
        let is_gone = |name: &&String| {
            !services
                .iter()
                .any(|service| service.name == **name && known.contains(service))
        };
        for name in Vec::from_iter(self.map.services.keys().filter(is_gone).cloned()) {
            // All these drops share one revision, which is below that of any schema that has followed one of them in the source.
            self.catalog.dropped_at = revision;
            self.forget_service(&name, state);
        }
        for record in schemas {
            let schema = &record.schema;
            if self
                .map
                .schemas
                .get(&schema.service)
                .is_none_or(|own| own.version < schema.version)
            {
                self.store_schema(record, state);
            }
        }
        self.changed(state);
    }
}
