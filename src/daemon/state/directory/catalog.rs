//! The directory's schemas: versions of each service's, the newest in effect.
//!
//! Whether a schema is one, fits the others and breaks nothing is judged where it is asked for, by the directory's leader;
//! applying the command compares versions and reads no schema, so that nodes of different versions apply it alike.
use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::Directory;
use super::birth::{NewService, copies_by_node};
use super::rows::{put, remove};
use crate::limits::ENTRY_BYTES_MAX;
use crate::rows::State;
use isx_protocol::error::{Code, WireError};
use isx_protocol::request::Response;
use isx_protocol::schema::bundle::{NewSchema, SchemaRecord, SchemaText};
use isx_protocol::schema::check::{Schemas, check_all};
use isx_protocol::schema::rebuild::Derived;
use isx_protocol::schema::{SCHEMA_BYTES_MAX, Schema};
use isx_protocol::schema::{diff, index};
use isx_protocol::shard_map::ShardMap;

/// Versions of a service's schema that are remembered.
pub const VERSIONS_KEPT: usize = 64;
/// Schemas changed in one step. Bounds a command to about 2 MiB.
pub const SCHEMAS_AT_ONCE: usize = 32;
const _: () = assert!(SCHEMAS_AT_ONCE * SCHEMA_BYTES_MAX <= ENTRY_BYTES_MAX);

/// New versions of schemas, all or none.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CatalogCommand {
    /// The catalogue's revision that they were judged at: at another they might not fit.
    pub revision: u64,
    /// The schemas, each with the version and the revision that it will have.
    pub records: Vec<SchemaRecord>,
    /// What must be built for them.
    pub indexes: Vec<Build>,
}

/// Derived data that new schemas need.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "NewService", into = "NewService")]
pub enum Build {
    /// An index that has no service yet.
    NewIndex(NewService),
    /// Data in a service that exists, and has this many replicas.
    Again(Derived, u32),
}

impl From<NewService> for Build {
    fn from(stored: NewService) -> Self {
        match stored.nodes.is_empty() && stored.cuts.is_empty() {
            true => Self::Again(stored.name.into(), stored.replicas),
            false => Self::NewIndex(stored),
        }
    }
}

impl From<Build> for NewService {
    fn from(build: Build) -> Self {
        match build {
            Build::NewIndex(service) => service,
            Build::Again(derived, replicas) => Self {
                name: derived.encoded(),
                replicas,
                cuts: Vec::new(),
                nodes: Vec::new(),
            },
        }
    }
}

/// Versions of schemas by service, oldest first.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Catalog {
    /// The newest revision at which a service was dropped: no later one is as low.
    pub(super) dropped_at: u64,
    versions: BTreeMap<String, Vec<SchemaRecord>>,
}

impl CatalogCommand {
    /// About how long it is in an entry. Unit: bytes.
    pub fn size(&self) -> usize {
        let records = self.records.iter().map(|record| record.schema.text.len() + 200);
        records
            .chain(self.indexes.iter().map(|build| NewService::from(build.clone()).size()))
            .sum()
    }
}

impl Catalog {
    /// Takes in a row.
    pub fn load(&mut self, record: SchemaRecord) {
        let versions = self.versions.entry(record.schema.service.clone()).or_default();
        versions.push(record);
        versions.sort_by_key(|record| record.schema.version);
    }

    /// The newest schema of each service.
    pub fn newest(&self) -> impl Iterator<Item = &SchemaText> {
        self.versions
            .values()
            .filter_map(|versions| Some(&versions.last()?.schema))
    }

    /// A service's versions, oldest first.
    pub fn versions(&self, service: &str) -> &[SchemaRecord] {
        self.versions.get(service).map_or(&[], Vec::as_slice)
    }

    /// The newest version of each service's schema.
    pub fn records(&self) -> impl Iterator<Item = &SchemaRecord> {
        self.versions.values().filter_map(|versions| versions.last())
    }

    /// Grows with every change of any schema.
    pub fn revision(&self) -> u64 {
        let newest = self.newest().map(|schema| schema.revision).max().unwrap_or(0);
        newest.max(self.dropped_at)
    }

    /// Forgets a service's versions.
    pub(super) fn forget(&mut self, service: &str) -> Vec<SchemaRecord> {
        self.versions.remove(service).unwrap_or_default()
    }

    /// Judges new schemas: texts, versions, what they break, and whether all fit together.
    pub fn draft(
        &self,
        wanted: Vec<NewSchema>,
        allow_breaking: bool,
        (by, because, wall_ms): (&str, &str, u64),
    ) -> Result<CatalogCommand, WireError> {
        let refuse = |code: Code, text: String| Err(WireError::new(code, format!("{text}; nothing was changed")));
        if wanted.is_empty() || wanted.len() > SCHEMAS_AT_ONCE {
            let text = format!("{} schemas: 1 to {SCHEMAS_AT_ONCE} can be set at once", wanted.len());
            return refuse(Code::BadRequest, text);
        }
        let mut all = Schemas::new();
        for text in self.newest() {
            let read = text.parse();
            let schema = read.map_err(|error| WireError::new(Code::BadSchema, error.to_string()))?;
            all.insert(text.service.clone(), Arc::new(schema));
        }
        let revision = self.revision();
        let (mut records, mut breaking) = (Vec::new(), Vec::new());
        for new in wanted {
            let schema = match Schema::parse(&new.text) {
                Ok(schema) => schema,
                Err(error) => return refuse(Code::BadSchema, format!("{}: {error}", new.service)),
            };
            if schema.service != new.service {
                let text = format!("the schema is of {}, not of {}", schema.service, new.service);
                return refuse(Code::BadSchema, text);
            }
            let known = self.versions(&new.service).last();
            let version = known.map_or(0, |record| record.schema.version);
            // The same text again is the same wish again, or its repeat.
            if known.is_some_and(|record| record.schema.text == new.text) {
                records.extend(known.cloned());
                continue;
            }
            if version != new.expected {
                let text = format!(
                    "the schema of {} is at version {version}, not {}",
                    new.service, new.expected
                );
                return refuse(Code::VersionConflict, text);
            }
            if records
                .iter()
                .any(|record: &SchemaRecord| record.schema.service == new.service)
            {
                return refuse(Code::BadRequest, format!("two schemas of {}", new.service));
            }
            if let Some(old) = all.get(&new.service) {
                let changes = diff::diff(old, &schema).into_iter();
                breaking.extend(changes.filter_map(|change| {
                    let why = change.breaking?;
                    Some(format!("{}: {}: {}: {why}", new.service, change.path, change.text))
                }));
            }
            all.insert(new.service.clone(), Arc::new(schema));
            records.push(SchemaRecord {
                schema: SchemaText {
                    service: new.service,
                    version: version + 1,
                    revision: revision + 1,
                    text: new.text,
                },
                by: by.to_owned(),
                because: because.to_owned(),
                wall_ms,
            });
        }
        if let Err(error) = check_all(&all) {
            return refuse(Code::BadSchema, error.to_string());
        }
        if !breaking.is_empty() && !allow_breaking {
            return refuse(Code::BreakingSchema, breaking.join("\n"));
        }
        Ok(CatalogCommand {
            revision,
            records,
            indexes: Vec::new(),
        })
    }
}

impl Directory {
    /// Versions of a service's schema, newest first, or the newest one of each service.
    pub fn schema_records(&self, service: Option<&str>) -> Vec<SchemaRecord> {
        match service {
            Some(service) => self.catalog.versions(service).iter().rev().cloned().collect(),
            None => self.catalog.records().cloned().collect(),
        }
    }

    /// New schemas as a command, judged. `map` says where services of indexes that begin with them can go.
    pub fn draft_schemas(
        &self,
        schemas: Vec<NewSchema>,
        allow_breaking: bool,
        (by, because, wall_ms): (&str, &str, u64),
        map: &ShardMap,
    ) -> Result<CatalogCommand, WireError> {
        let unknown = schemas.iter().find(|new| !self.map.services.contains_key(&new.service));
        if let Some(new) = unknown {
            let text = format!("there is no service `{}`; nothing was changed", new.service);
            return Err(WireError::new(Code::NoService, text));
        }
        if let Some(setting) = schemas.iter().find_map(|new| Schema::new_setting(&new.text)) {
            self.require_level_4(setting)?;
        }
        let mut command = self.catalog.draft(schemas, allow_breaking, (by, because, wall_ms))?;
        command.indexes = self.draft_indexes(&command, map);
        match self.too_many_schemas(&command) {
            Some(error) => Err(error),
            None => Ok(command),
        }
    }

    /// The indexes that begin: those whose service is not there yet, copied as often as what they are over, cut when they grow; and
    /// those that no schema has kept since an earlier one wanted them, or whose encoding changes. Outdated links are listed too.
    fn draft_indexes(&self, command: &CatalogCommand, map: &ShardMap) -> Vec<Build> {
        let replicas_of = |record: &SchemaRecord| Some(self.map.services.get(&record.schema.service)?.replicas);
        let replicas = command.records.iter().filter_map(replicas_of).max().unwrap_or(1);
        let (mut wanted, mut copies_on) = (Vec::new(), copies_by_node(map, replicas));
        for record in &command.records {
            let service = &record.schema.service;
            let (Ok(schema), Some(over)) = (record.schema.parse(), self.map.services.get(service)) else {
                continue;
            };
            let before = self.catalog.versions(service).last();
            let before = before.and_then(|record| record.schema.parse().ok());
            let links = isx_protocol::schema::rebuild::outdated_links(before.as_ref(), &schema);
            wanted.extend(links.into_iter().map(|links| Build::Again(links, over.replicas)));
            if !before.iter().flat_map(Schema::timers).eq(schema.timers()) {
                wanted.push(Build::Again(Derived::Timers(service.clone()), over.replicas));
            }
            for field in schema.indexes() {
                let name = index::service_of(service, &field.name);
                let was_kept = before.as_ref().and_then(|before| before.index(&field.name));
                if self.map.services.contains_key(&name) {
                    if was_kept.is_none_or(|kept| kept.kind.encoding() != field.kind.encoding()) {
                        wanted.push(Build::Again(Derived::Index(name), over.replicas));
                    }
                } else {
                    // A schema is not refused for want of nodes: copies are added when there are some.
                    let mut copies = (1..=over.replicas).rev().filter(|copies| copies % 2 == 1);
                    wanted.extend(copies.find_map(|copies| {
                        let placed = NewService::place(map, name.clone(), copies, Vec::new(), &mut copies_on);
                        placed.ok().map(Build::NewIndex)
                    }));
                }
            }
        }
        wanted
    }

    pub(super) fn change_catalog(&mut self, command: &CatalogCommand, state: &mut dyn State) -> Response {
        let is_known = |record: &SchemaRecord| {
            let versions = self.catalog.versions(&record.schema.service);
            versions.last().is_some_and(|known| known.schema == record.schema)
        };
        let news: Vec<SchemaRecord> = command
            .records
            .iter()
            .filter(|record| !is_known(record))
            .cloned()
            .collect();
        if news.is_empty() {
            return Response::Schemas(command.records.clone());
        }
        let missing = news
            .iter()
            .find(|record| !self.map.services.contains_key(&record.schema.service));
        if let Some(record) = missing {
            let text = format!("there is no service `{}`; nothing was changed", record.schema.service);
            return Response::Error(WireError::new(Code::NoService, text));
        }
        if let Some(dropping) = self.map.services.values().find(|service| service.dropping.is_some()) {
            // What is written into a schema now might name it.
            let text = format!("{} is being dropped; nothing was changed", dropping.name);
            let mut error = WireError::new(Code::VersionConflict, text);
            error.retry_after_ms = 200;
            return Response::Error(error);
        }
        if self.catalog.revision() != command.revision {
            let text = "the schemas were changed by somebody else in the meantime; nothing was changed";
            return Response::Error(WireError::new(Code::VersionConflict, text));
        }
        for record in &news {
            self.store_schema(record, state);
        }
        for build in &command.indexes {
            let derived = match build {
                Build::Again(derived, _) => derived.clone(),
                Build::NewIndex(index) => {
                    if !self.map.services.contains_key(&index.name) {
                        // A node that left meanwhile: the schema stands, and the next one that is applied finds the index missing.
                        let _ = self.create_service(index, state);
                    }
                    Derived::Index(index.name.clone())
                }
            };
            if self.entry_level.marks_unbuilt_indexes() {
                self.index_begins(&derived, state);
            }
        }
        self.changed(state);
        Response::Schemas(command.records.clone())
    }

    /// Makes this version the current one, and removes those that are too old to keep.
    pub(super) fn store_schema(&mut self, record: &SchemaRecord, state: &mut dyn State) {
        let schema = &record.schema;
        put(state, b'h', &version_row(&schema.service, schema.version), record);
        self.map.schemas.insert(schema.service.clone(), schema.clone());
        self.catalog.load(record.clone());
        if let Some(versions) = self.catalog.versions.get_mut(&schema.service) {
            let surplus = versions.len().saturating_sub(VERSIONS_KEPT);
            for old in versions.drain(..surplus) {
                remove(state, b'h', &version_row(&old.schema.service, old.schema.version));
            }
        }
    }
}

pub(super) fn version_row(service: &str, version: u64) -> Vec<u8> {
    [service.as_bytes(), &[0], &version.to_be_bytes()].concat()
}
