//! The [rebuilds](isx_protocol::schema::rebuild) that are under way, with their last checkpoints.
use serde::{Deserialize, Serialize};

use super::Directory;
use super::rows::{put, remove};
use crate::rows::State;
use isx_protocol::schema::index;
use isx_protocol::schema::rebuild::{Cursor, Derived, IndexState, outdated_links};

pub(super) const TABLE: u8 = b'w';
pub(super) const RECHECKS_TABLE: u8 = b'W';

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rebuild {
    /// The directory's version when it began. Another schema change starts it again under a new number.
    pub number: u64,
    pub cursor: Cursor,
    /// It checks data from level 1 or from a recovery, which stays in use meanwhile.
    pub is_upgrade: bool,
}

impl Directory {
    /// The caller must raise the directory's version afterwards.
    pub(super) fn begin_rebuild(&mut self, name: &Derived, is_upgrade: bool, state: &mut dyn State) {
        if self.apply_level().rebuilds_derived_data() {
            let rebuild = Rebuild {
                number: self.map.version,
                cursor: Cursor::default(),
                is_upgrade,
            };
            put(state, TABLE, name.encoded().as_bytes(), &(name, &rebuild));
            self.rebuilds.insert(name.clone(), rebuild);
        }
    }

    /// Level 1 has no instants, and did not record which schema changes outdated derived data. So all of it is rebuilt once.
    pub(super) fn begin_upgrade_rebuilds(&mut self, state: &mut dyn State) {
        let mut names = Vec::new();
        for schema in self.catalog.newest().filter_map(|text| text.parse().ok()) {
            names.extend(
                schema
                    .indexes()
                    .map(|field| Derived::Index(index::service_of(&schema.service, &field.name))),
            );
            names.extend(outdated_links(None, &schema));
        }
        if !std::mem::take(&mut self.rechecks).is_empty() {
            remove(state, RECHECKS_TABLE, b"");
        }
        for name in &names {
            self.begin_rebuild(name, true, state);
        }
        if !names.is_empty() {
            self.changed(state);
        }
    }

    /// Checks all derived data after a recovery or a restore. Indexes that already have instants keep serving queries by time.
    pub(super) fn begin_rechecks(&mut self, state: &mut dyn State) {
        let upgrades = Vec::from_iter(self.upgrades().cloned());
        self.begin_upgrade_rebuilds(state);
        self.rechecks = Vec::from_iter(self.upgrades().filter(|name| !upgrades.contains(name)).cloned());
        put(state, RECHECKS_TABLE, b"", &self.rechecks);
    }

    /// Gives the entities that lack an indexed field their entries, which level 3 did not have.
    pub(super) fn begin_indexing_missing_fields(&mut self, state: &mut dyn State) {
        let mut names = Vec::new();
        for schema in self.catalog.newest().filter_map(|text| text.parse().ok()) {
            let fields = schema.indexes().filter(|field| field.kind.is_scalar());
            names.extend(fields.map(|field| Derived::Index(index::service_of(&schema.service, &field.name))));
        }
        for name in &names {
            let running = self.rebuilds.get(name).map(|rebuild| rebuild.is_upgrade);
            if running.is_none() && !self.rechecks.contains(name) {
                self.rechecks.push(name.clone());
            }
            self.begin_rebuild(name, running.unwrap_or(true), state);
        }
        if !names.is_empty() {
            put(state, RECHECKS_TABLE, b"", &self.rechecks);
            self.changed(state);
        }
    }

    /// The rebuilds of data that may be from level 1.
    pub(super) fn upgrades(&self) -> impl Iterator<Item = &Derived> {
        let checks = self.rebuilds.iter().filter(|(_, rebuild)| rebuild.is_upgrade);
        checks
            .map(|(name, _)| name)
            .filter(|name| !self.rechecks.contains(name))
    }

    /// Records a checkpoint, or without a cursor the end.
    pub(super) fn advance_rebuild(
        &mut self,
        name: &Derived,
        number: u64,
        cursor: Option<&Cursor>,
        state: &mut dyn State,
    ) {
        let Some(rebuild) = self.rebuilds.get_mut(name).filter(|rebuild| rebuild.number == number) else {
            return;
        };
        if let Some(cursor) = cursor {
            rebuild.cursor = cursor.clone();
            return put(state, TABLE, name.encoded().as_bytes(), &(name, &*rebuild));
        }
        self.rebuilds.remove(name);
        remove(state, TABLE, name.encoded().as_bytes());
        if self.index_is_complete(name, state) {
            self.changed(state);
        }
    }

    pub fn index_state(&self, service: &str) -> IndexState {
        let is_own = |derived: &&Derived| derived.owner() == service;
        let mut state = IndexState::default();
        state.schema = self.map.schemas.get(service).cloned();
        state.level = self.level();
        state.unbuilt = self.map.policy.unbuilt.iter().filter(is_own).cloned().collect();
        state.upgrading = self.upgrades().filter(is_own).cloned().collect();
        state
    }
}
