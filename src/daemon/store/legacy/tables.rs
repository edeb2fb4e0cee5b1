//! Reads the two redb files of format 2. Each value follows a checksum of its table, key and content.
use std::path::{Path, PathBuf};

use bytes::Bytes;
use redb::{Database, ReadOnlyTable, ReadableDatabase, ReadableTableMetadata, TableDefinition};
use serde::de::DeserializeOwned;

use super::overlay::Overlay;
use super::{OLD_LOG, OLD_STATE};
use crate::files::{STAGING, half};
use crate::layout::{Cause, FORMAT_OLDEST};
use crate::pages::tables::{OpenDatabase, guarded};
use crate::paths::{exists, refused, told};
use crate::{FileKind, OpenError};
use isx_state::stored::StoreIdentity;

/// A table's name, and its number in checksums.
#[derive(Clone, Copy)]
pub(super) struct Table(&'static str, u8);

const ABOUT: Table = Table("about", 0);
pub(super) const REPLICAS: Table = Table("replicas", 1);
pub(super) const ROWS: Table = Table("rows", 2);
pub(super) const LOG: Table = Table("log", 3);
pub(super) const FLOORS: Table = Table("floors", 4);
pub(super) const INSTALLS: Table = Table("installs", 5);

const FORMAT: u32 = 2;
/// Each page is read once.
const CACHE_BYTES: usize = 4 << 20;

pub(super) struct OldStore {
    pub(super) identity: StoreIdentity,
    pub(super) state: OldFile,
    pub(super) log: OldFile,
    pub(super) staging: PathBuf,
}

impl OldStore {
    pub(super) fn open(dir: &Path) -> Result<Self, OpenError> {
        if !exists(&dir.join(OLD_STATE))? {
            return Err(OpenError::Half {
                path: dir.to_owned(),
                present: OLD_LOG,
                missing: OLD_STATE,
            });
        }
        let state = OldFile::open(dir.join(OLD_STATE))?;
        if state.format()? >= FORMAT_OLDEST {
            // A converted store has lost its log. The old log is no substitute.
            return Err(half(dir, FileKind::State, FileKind::Log));
        }
        let log = OldFile::open(dir.join(OLD_LOG))?;
        let (identity, log_owner) = (state.owner(FileKind::State)?, log.owner(FileKind::Log)?);
        if identity != log_owner {
            return Err(OpenError::Unrelated {
                state: state.path,
                state_owner: identity,
                log: log.path,
                log_owner,
            });
        }
        Ok(Self {
            identity,
            state,
            log,
            staging: dir.join(STAGING),
        })
    }
}

pub(super) struct OldFile {
    pub(super) path: PathBuf,
    database: OpenDatabase,
}

impl OldFile {
    fn open(path: PathBuf) -> Result<Self, OpenError> {
        let overlay = Overlay::open(&path).map_err(told("open", &path))?;
        let open = || {
            Database::builder()
                .set_cache_size(CACHE_BYTES)
                .create_with_backend(overlay)
        };
        let database = guarded(
            || open().map_err(|error| refused(&path, error)),
            |source| OpenError::Damaged {
                path: path.clone(),
                source,
            },
        )?;
        Ok(Self {
            path,
            database: database.into(),
        })
    }

    fn format(&self) -> Result<u32, OpenError> {
        let format = self.about("format")?.map(u32::from_le_bytes);
        format.ok_or_else(|| self.damaged("it has no format"))
    }

    fn owner(&self, expected: FileKind) -> Result<StoreIdentity, OpenError> {
        let path = self.path.clone();
        if self.format()? != FORMAT {
            return Err(OpenError::Earlier { path });
        }
        match self.about::<(FileKind, _)>("owner")? {
            Some((kind, identity)) if kind == expected => Ok(identity),
            Some((FileKind::Log, _)) => Err(OpenError::Swapped { path, found: OLD_LOG }),
            Some((FileKind::State, _)) => Err(OpenError::Swapped { path, found: OLD_STATE }),
            None => Err(self.damaged("it has no owner")),
        }
    }

    pub(super) fn about<T: DeserializeOwned>(&self, key: &str) -> Result<Option<T>, OpenError> {
        self.read(|| match self.table(ABOUT)?.get(key.as_bytes())? {
            Some(value) => Ok(Some(postcard::from_bytes(&verify(
                ABOUT,
                key.as_bytes(),
                value.value(),
            )?)?)),
            None => Ok(None),
        })
    }

    pub(super) fn count(&self, table: Table) -> Result<u64, OpenError> {
        self.read(|| Ok(self.table(table)?.len()?))
    }

    /// Visits all rows in key order. A value that fails its checksum is an `Err`.
    pub(super) fn scan(
        &self,
        table: Table,
        mut visit: impl FnMut(Bytes, Result<Bytes, Cause>) -> Result<(), OpenError>,
    ) -> Result<(), OpenError> {
        let mut rows = self.read(|| Ok(self.table(table)?.range::<&[u8]>(..)?))?;
        let mut next = || {
            Ok(rows.next().transpose()?.map(|(key, value)| {
                (
                    Bytes::copy_from_slice(key.value()),
                    verify(table, key.value(), value.value()),
                )
            }))
        };
        let (mut found, expected) = (0, self.count(table)?);
        while let Some((key, value)) = self.read(&mut next)? {
            found += 1;
            visit(key, value)?;
        }
        self.check_count(table, found, expected)
    }

    /// Decodes all keys and values of a small table.
    pub(super) fn collect<T>(
        &self,
        table: Table,
        decode: impl Fn(&[u8], &[u8]) -> Result<T, Cause>,
    ) -> Result<Vec<T>, OpenError> {
        let mut all = Vec::new();
        self.scan(table, |key, value| {
            all.push(
                value
                    .and_then(|value| decode(&key, &value))
                    .map_err(self.bad_row(table, &key))?,
            );
            Ok(())
        })?;
        Ok(all)
    }

    /// Detects rows that have vanished from a damaged tree.
    pub(super) fn check_count(&self, table: Table, found: u64, expected: u64) -> Result<(), OpenError> {
        match found == expected {
            true => Ok(()),
            false => Err(self.damaged(format!("table `{}` has {found} rows instead of {expected}", table.0))),
        }
    }

    pub(super) fn bad_row(&self, table: Table, key: &[u8]) -> impl FnOnce(Cause) -> OpenError {
        move |source| OpenError::Row {
            path: self.path.clone(),
            row: format!("row `{}` of table `{}`", key.escape_ascii(), table.0),
            source,
        }
    }

    pub(super) fn damaged(&self, cause: impl Into<Cause>) -> OpenError {
        OpenError::Damaged {
            path: self.path.clone(),
            source: cause.into(),
        }
    }

    fn table(&self, table: Table) -> Result<ReadOnlyTable<&'static [u8], &'static [u8]>, Cause> {
        Ok(self
            .database
            .get()
            .begin_read()?
            .open_table(TableDefinition::new(table.0))?)
    }

    fn read<T>(&self, body: impl FnOnce() -> Result<T, Cause>) -> Result<T, OpenError> {
        guarded(body, |cause| cause).map_err(|cause| self.damaged(cause))
    }
}

fn verify(table: Table, key: &[u8], stored: &[u8]) -> Result<Bytes, Cause> {
    let (checksum, value) = stored.split_first_chunk().ok_or("the value has no checksum")?;
    let parts = [&[table.1][..], &(key.len() as u32).to_le_bytes(), key, value];
    match parts.into_iter().fold(0, crc32c::crc32c_append) == u32::from_le_bytes(*checksum) {
        true => Ok(Bytes::copy_from_slice(value)),
        false => Err("the value fails its checksum".into()),
    }
}
