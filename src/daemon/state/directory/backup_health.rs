//! The findings about backups: overdue, never taken, failed, or a restore that has not finished.
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::Directory;
use super::rows::put;
use crate::rows::State;
use isx_protocol::backup::{BackupCommand, CLOCK_SKEW_MS_MAX, MAX_AGE_MS};
use isx_protocol::units::{instant_text, span_text};

pub(super) const TABLE: u8 = b'B';

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct BackupHealth {
    /// When the cluster was founded, or reached the feature level that has this row. Unit: ms since 1970.
    since_ms: Option<u64>,
    /// The destination of the last backup. Verifying or pruning another one says nothing about this cluster.
    destination: Option<u64>,
    /// The commands whose latest run failed, with its time and its error.
    failures: BTreeMap<BackupCommand, (u64, String)>,
}

impl BackupHealth {
    pub(super) fn begin(&mut self, wall_ms: u64, state: &mut dyn State) {
        self.since_ms.get_or_insert(wall_ms);
        put(state, TABLE, b"", self);
    }

    pub(super) fn report(
        &mut self,
        command: BackupCommand,
        destination: u64,
        error: Option<&str>,
        wall_ms: u64,
        state: &mut dyn State,
    ) {
        match (command, error) {
            // Reports about the old destination no longer count, so nothing else could clear its failures.
            (BackupCommand::Create, None) if self.destination != Some(destination) => {
                self.destination = Some(destination);
                self.failures.clear();
            }
            (BackupCommand::Create, _) => {}
            _ if self.destination != Some(destination) => return,
            _ => {}
        }
        match error {
            Some(error) => self.failures.insert(command, (wall_ms, error.to_owned())),
            None => self.failures.remove(&command),
        };
        put(state, TABLE, b"", self);
    }

    /// From level 4 on, `destinations` takes the reports. One of them ends what an earlier level has recorded here.
    pub(super) fn supersede(
        &mut self,
        command: BackupCommand,
        destination: u64,
        is_success: bool,
        state: &mut dyn State,
    ) {
        let is_same = self.destination.is_none_or(|known| known == destination);
        if (is_same || is_success && command == BackupCommand::Create) && self.failures.remove(&command).is_some() {
            put(state, TABLE, b"", self);
        }
    }

    pub(super) fn forget(&mut self, destination: u64, state: &mut dyn State) {
        if self.destination.take_if(|known| *known == destination).is_some() {
            self.forget_failures(state);
        }
    }

    pub(super) fn forget_failures(&mut self, state: &mut dyn State) {
        self.failures.clear();
        put(state, TABLE, b"", self);
    }
}

impl Directory {
    fn backup_max_age_ms(&self) -> Option<u64> {
        Some(self.backups.max_age_ms.unwrap_or(MAX_AGE_MS)).filter(|&ms| ms > 0)
    }

    /// Since when a cluster without any backup should have had one. Unit: ms since 1970.
    pub fn backup_expected_ms(&self) -> Option<u64> {
        let is_expected = self.last_backup_ms().is_none() && self.backup_max_age_ms().is_some();
        self.backup_health.since_ms.filter(|_| is_expected)
    }

    pub fn backup_finding(&self, wall_ms: u64) -> Option<String> {
        if let Some(finding) = self.standby_finding(wall_ms) {
            return finding;
        }
        if let Some(successor) = &self.destinations.successor {
            return Some(format!(
                "CLUSTER_RETIRED this cluster serves nothing: cluster {successor} was promoted in its place"
            ));
        }
        if let Some(restore) = self.unfinished_restore() {
            return Some(format!(
                "RESTORE_UNFINISHED the restore of backup {} has not finished",
                restore.backup
            ));
        }
        if self.recovery.is_loading {
            let backup = &self.recovery.backup;
            return Some(format!(
                "RESTORE_UNFINISHED the recovery from backup {backup} has not finished"
            ));
        }
        let (last_ms, max_age_ms) = (self.last_backup_ms(), self.backup_max_age_ms()?);
        if let Some(cut_ms) = last_ms.filter(|cut_ms| cut_ms.saturating_sub(wall_ms) > CLOCK_SKEW_MS_MAX) {
            return Some(format!(
                "BACKUP_OVERDUE the last backup is dated {}, in the future, so its age is unknown",
                instant_text(cut_ms)
            ));
        }
        let since_ms = last_ms.or(self.backup_expected_ms())?;
        (wall_ms.saturating_sub(since_ms) > max_age_ms).then(|| match last_ms {
            Some(cut_ms) => format!(
                "BACKUP_OVERDUE the last backup, from {}, is older than {}",
                instant_text(cut_ms),
                span_text(max_age_ms)
            ),
            None => format!(
                "BACKUP_OVERDUE the cluster has had no backup since {}",
                instant_text(since_ms)
            ),
        })
    }

    /// The accepted ids of each destination. One that only an earlier level has used has none.
    pub(super) fn destination_ids(&self) -> BTreeMap<u64, Vec<String>> {
        let mut ids = self.destinations.ids();
        if let Some(name) = self.backup_health.destination {
            ids.entry(name).or_default();
        }
        ids
    }

    /// One finding for each command whose latest run failed.
    pub fn backup_failures(&self) -> impl Iterator<Item = String> {
        let failures = self.backup_health.failures.iter().chain(self.destinations.failures());
        failures.map(|(command, (wall_ms, error))| {
            format!(
                "BACKUP_FAILED `{command}` failed at {}: {error}",
                instant_text(*wall_ms)
            )
        })
    }
}
