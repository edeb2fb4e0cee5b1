//! The backups at one destination, and the chunks that they share.
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::path::PathBuf;

use bytes::Bytes;
use futures_util::{Stream, StreamExt, stream};
use object_store::{ObjectMeta, ObjectStore};
use serde::{Deserialize, Serialize};

use super::retries::Retries;
use crate::environment::Notify;
use isx_protocol::backup::CLOCK_SKEW_MS_MAX;
use isx_protocol::level::FULL_BACKUP_FORMAT;
use isx_security::sealed::Secret;
use isx_state::backup::json;
use isx_state::backup::manifest::{Chunk, Manifest, Shard};
use isx_state::backup::record::Record;

use super::destination::{self, Access, failure};
use super::scratch::Scratch;
use super::seal::Seal;
use super::{PARALLEL, invalid, parse_versioned};
use crate::error::CtlError;
use crate::exit;
use crate::render::text::rfc3339;

const HEADER: &str = "repository.json";
/// Release 0.2.0 refuses it. That release would take the objects of earlier keys for damaged, and prune the base of a continuous backup.
const LATER_FORMAT: u32 = 2;
const CHUNK_BYTES_MAX: u64 = 16 << 20;
const MANIFEST_BYTES_MAX: u64 = 1 << 30;

pub(crate) struct Repository {
    pub(crate) name: String,
    pub(super) store: Box<dyn ObjectStore>,
    pub(super) retries: Retries,
    pub(super) dir: Option<PathBuf>,
    pub(super) seal: Seal,
    /// Takes all writes once it is set, and is read before the destination.
    pub(super) scratch: RefCell<Option<Scratch>>,
    /// As it was when the destination was opened.
    header: Header,
    /// Whether the store has rejected a conditional write.
    pub(super) lacks_conditions: Cell<bool>,
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct Header {
    format: u32,
    /// Tells the destination from any other that appears under its name. Releases up to 0.3.0 write none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    id: Option<String>,
    key_id: Option<String>,
    /// After a change of the key: the earlier ones, encrypted with it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    earlier_keys: Option<String>,
}

/// Ids sort in the order in which backups were written, whatever the clocks did. The digits of an id are the time of its cut, or
/// those of the `previous` id plus one if that is more.
pub(crate) fn new_id(cut_ms: u64, tag: u32, previous: Option<&str>) -> String {
    let digits = |text: &str| {
        String::from_iter(text.chars().filter(char::is_ascii_digit))
            .parse()
            .unwrap_or(0_u64)
    };
    let time = digits(&rfc3339(cut_ms)) * 1_000 + cut_ms % 1_000;
    let next = previous
        .and_then(|id| id.rsplit_once('-'))
        .map_or(0, |(number, _)| digits(number) + 1);
    let number = time.max(next).min(10_u64.pow(17) - 1);
    format!("{:08}-{:09}-{tag:08x}", number / 1_000_000_000, number % 1_000_000_000)
}

/// A warning if the backup is dated after the present.
pub(crate) fn misdated(manifest: &Manifest, now_ms: u64) -> Option<String> {
    (manifest.cut_ms > now_ms.saturating_add(CLOCK_SKEW_MS_MAX)).then(|| {
        format!(
            "warning: backup {} is dated {}, in the future: check the clocks of the nodes and of this machine",
            manifest.id,
            rfc3339(manifest.cut_ms)
        )
    })
}

pub(super) fn is_id(name: &str) -> bool {
    name.split('-').map(str::len).eq([8, 9, 8]) && name.chars().all(|c| c == '-' || c.is_ascii_hexdigit())
}

fn is_chunk_name(name: &str) -> bool {
    name.len() == 64 && name.chars().all(|c| c.is_ascii_hexdigit())
}

fn chunk_path(name: &str) -> String {
    format!("chunks/{name:.2}/{name}")
}

fn manifest_path(id: &str) -> String {
    format!("backups/{id}")
}

impl Repository {
    pub(crate) async fn open(name: &str, access: &Access, create: bool, notify: Notify) -> Result<Self, CtlError> {
        let seal = Seal::new(access.key_file.as_deref())?;
        let (store, dir) = destination::open(name, access, create)?;
        let (key_id, mut this) = (
            seal.key_id(),
            Self {
                name: name.to_owned(),
                store,
                retries: Retries::new(dir.is_none(), notify),
                dir,
                seal,
                scratch: RefCell::default(),
                header: Header::default(),
                lacks_conditions: Cell::new(false),
            },
        );
        let Some(header) = this.get(HEADER).await? else {
            // Without its header, a repository is still usable with a key that opens one of its backups.
            let mut opened = if create { Ok(()) } else { Err(this.has_none()) };
            for id in this.ids().await? {
                opened = this.manifest(&id).await.map(drop).map_err(|error| {
                    CtlError::new(
                        error.exit,
                        format!(
                            "{} is missing, and no backup opens: is the key right?",
                            this.url(HEADER)
                        ),
                    )
                });
                if opened.is_ok() {
                    break;
                }
            }
            opened?;
            if create {
                let id = Some(format!("{:032x}", fastrand::u128(..)));
                this.header = Header {
                    format: FULL_BACKUP_FORMAT,
                    id,
                    key_id,
                    earlier_keys: None,
                };
                // Another command may be creating the destination too.
                if this.create(HEADER, json::line(&this.header)).await?.is_some() {
                    return Box::pin(Self::open(name, access, create, notify)).await;
                }
            }
            return Ok(this);
        };
        let header: Header = parse_versioned(&header, &this.url(HEADER))?;
        this.header = header.clone();
        let why = match (header.key_id, key_id) {
            (wanted, given) if wanted == given => {
                let earlier = header.earlier_keys.map(|wrapped| this.seal.unwrap_earlier(&wrapped));
                return match earlier {
                    Some(None) => Err(invalid(format!(
                        "{} is damaged: its earlier keys fail their checksum; without that file, each key opens the backups that were written with it",
                        this.url(HEADER)
                    ))),
                    _ if create && header.id.is_none() => this.add_id().await,
                    _ => Ok(this),
                };
            }
            (Some(wanted), Some(given)) => {
                format!("wrong key: {name} is encrypted with key {wanted}, and the file holds key {given}")
            }
            (Some(_), None) => format!("{name} is encrypted: pass --key-file"),
            (None, _) => format!("{name} is not encrypted: omit --key-file, or use a new destination"),
        };
        Err(CtlError::new(exit::NOT_ALLOWED, why))
    }

    /// Takes the id from the oldest backup, so that commands which add one at the same time agree.
    async fn add_id(mut self) -> Result<Self, CtlError> {
        let oldest = self.ids().await?.into_iter().next();
        self.header.id = Some(oldest.unwrap_or_else(|| format!("{:032x}", fastrand::u128(..))));
        self.put(HEADER, json::line(&self.header)).await?;
        Ok(self)
    }

    pub(super) fn id(&self) -> Option<String> {
        self.header.id.clone()
    }

    /// Precedes the first round.
    pub(crate) async fn allow_rounds(&self) -> Result<(), CtlError> {
        if self.header.format >= LATER_FORMAT {
            return Ok(());
        }
        self.put(
            HEADER,
            json::line(&Header {
                format: LATER_FORMAT,
                ..self.header.clone()
            }),
        )
        .await
    }

    /// Checks that the key can be changed to this one, and returns the id that it will have.
    pub(crate) fn check_new_key(&self, secret: &Secret) -> Result<String, CtlError> {
        let why = match self.seal.key_id() {
            None => "is not encrypted; an encrypted backup needs a new destination",
            Some(_) if self.seal.has(secret) => "has used that key already; make a new one",
            Some(_) => return Ok(self.seal.followed_by(secret.clone()).key_id().unwrap_or_default()),
        };
        Err(CtlError::new(exit::REFUSED, format!("{} {why}", self.name)))
    }

    /// Makes this the key of all later objects. The caller must hold the lock of a prune, which excludes another change.
    pub(crate) async fn change_key(&self, secret: Secret) -> Result<(), CtlError> {
        self.check_key().await?;
        let seal = self.seal.followed_by(secret);
        let header = Header {
            format: LATER_FORMAT,
            id: self.id(),
            key_id: seal.key_id(),
            earlier_keys: Some(seal.wrap_earlier()),
        };
        self.put(HEADER, json::line(&header)).await
    }

    /// Fails if a directory has lost its header since it was opened, as the mount point of an absent volume has, or has another one.
    pub(crate) async fn check_mounted(&self) -> Result<(), CtlError> {
        if self.dir.is_none() {
            return Ok(());
        }
        let url = self.url(HEADER);
        let found = match self
            .get(HEADER)
            .await?
            .map(|header| parse_versioned::<Header>(&header, &url))
            .transpose()?
        {
            None => "is missing",
            Some(Header { id: id @ Some(_), .. }) if self.header.id.is_some() && id != self.header.id => {
                "belongs to another destination"
            }
            Some(_) => return Ok(()),
        };
        Err(invalid(format!("{url} {found}: is the volume mounted?")))
    }

    /// Fails if the destination's key has changed since it was opened.
    pub(crate) async fn check_key(&self) -> Result<(), CtlError> {
        if let Some(own) = self.seal.key_id()
            && let Some(header) = self.get(HEADER).await?
            && parse_versioned::<Header>(&header, &self.url(HEADER))?.key_id != Some(own)
        {
            let text = format!(
                "the key of {} was changed: start this command again with the new key",
                self.name
            );
            return Err(CtlError::new(exit::NOT_ALLOWED, text));
        }
        Ok(())
    }

    /// `None` if the object is damaged, or has more than `limit` bytes. One with a newer key is an error instead.
    pub(super) async fn unseal(&self, path: &str, stored: Bytes, limit: u64) -> Result<Option<Vec<u8>>, CtlError> {
        match self.seal.open(path, stored.into(), limit) {
            None => self.check_key().await.map(|()| None),
            content => Ok(content),
        }
    }

    pub(super) fn url(&self, path: &str) -> String {
        format!("{}/{path}", self.name.trim_end_matches('/'))
    }

    fn has_none(&self) -> CtlError {
        CtlError::new(exit::NOT_FOUND, format!("{} has no backups", self.name))
    }

    /// In the order in which they were written.
    pub(crate) async fn ids(&self) -> Result<Vec<String>, CtlError> {
        let own = |id: &str, object: &ObjectMeta| {
            (is_id(id) && object.location.as_ref() == manifest_path(id)).then(|| id.to_owned())
        };
        let mut ids = self.list("backups", own).await?;
        ids.sort();
        Ok(ids)
    }

    /// An id that sorts after all others.
    pub(crate) async fn next_id(&self, cut_ms: u64, tag: u32) -> Result<String, CtlError> {
        Ok(new_id(cut_ms, tag, self.ids().await?.last().map(String::as_str)))
    }

    /// The stored chunks, with their sizes.
    pub(crate) async fn chunks(&self) -> Result<BTreeMap<String, u64>, CtlError> {
        let own = |name: &str, object: &ObjectMeta| {
            (is_chunk_name(name) && object.location.as_ref() == chunk_path(name))
                .then(|| (name.to_owned(), object.size))
        };
        Ok(self.list("chunks", own).await?.into_iter().collect())
    }

    pub(crate) fn no_such_backup(&self, id: &str) -> CtlError {
        CtlError::new(exit::NOT_FOUND, format!("{} has no backup `{id}`", self.name))
    }

    pub(crate) async fn manifest(&self, id: &str) -> Result<Manifest, CtlError> {
        let path = manifest_path(id);
        let stored = if is_id(id) { self.get(&path).await? } else { None };
        let damaged = |why: &str| {
            invalid(format!(
                "{} is damaged: {why}; `backup prune --backup ID` deletes it",
                self.url(&path)
            ))
        };
        let stored = stored.ok_or_else(|| self.no_such_backup(id))?;
        let json = self.unseal(&path, stored, MANIFEST_BYTES_MAX).await?;
        let manifest: Manifest =
            parse_versioned(&json.ok_or_else(|| damaged("it fails its checksum"))?, &self.url(&path))?;
        if manifest.id != id {
            return Err(damaged("it describes another backup"));
        }
        manifest
            .catalog
            .check_coverage(manifest.shards.iter().map(|shard| &shard.range))
            .map_err(|why| damaged(&why))?;
        Ok(manifest)
    }

    /// The backup with this id. Without one: the newest that is preferred, or else the newest.
    pub(crate) async fn choose(
        &self,
        id: Option<&str>,
        is_preferred: impl Fn(&Manifest) -> bool,
    ) -> Result<Manifest, CtlError> {
        if let Some(id) = id {
            return self.manifest(id).await;
        }
        let mut newest = None;
        for id in self.ids().await?.iter().rev() {
            match self.manifest(id).await? {
                manifest if is_preferred(&manifest) => return Ok(manifest),
                manifest => newest = newest.or(Some(manifest)),
            }
        }
        newest.ok_or_else(|| self.has_none())
    }

    fn missing(&self, chunk: &Chunk) -> CtlError {
        invalid(format!("{} is missing", self.url(&chunk_path(&chunk.name))))
    }

    pub(crate) async fn check_presence(&self, manifest: &Manifest) -> Result<(), CtlError> {
        let stored = self.chunks().await?;
        let scratch = self.scratch.borrow();
        let is_temporary = |chunk: &Chunk| {
            scratch
                .as_ref()
                .is_some_and(|scratch| scratch.has(&chunk_path(&chunk.name)))
        };
        manifest
            .chunks()
            .find(|chunk| !stored.contains_key(&chunk.name) && !is_temporary(chunk))
            .map_or(Ok(()), |chunk| Err(self.missing(chunk)))
    }

    /// A chunk's lines, checked against its name.
    pub(crate) async fn read_chunk(&self, chunk: &Chunk) -> Result<Bytes, CtlError> {
        let path = chunk_path(&chunk.name);
        let stored = self.get(&path).await?.ok_or_else(|| self.missing(chunk))?;
        let length = stored.len() as u64;
        match self.unseal(&path, stored, CHUNK_BYTES_MAX).await? {
            Some(lines)
                if self.seal.is_name_of(&chunk.name, &lines) && json::lines(&lines).count() as u64 == chunk.records =>
            {
                Ok(lines.into())
            }
            _ if length < chunk.bytes => Err(invalid(format!(
                "{} is truncated: it has {length} of {} bytes",
                self.url(&path),
                chunk.bytes
            ))),
            _ => Err(invalid(format!(
                "{} is altered: it fails its checksum",
                self.url(&path)
            ))),
        }
    }

    /// The records of each chunk of a shard, in order.
    pub(crate) fn records<'a>(&'a self, shard: &'a Shard) -> impl Stream<Item = Result<Vec<Record>, CtlError>> + Unpin {
        let parse = move |lines: Result<Bytes, CtlError>| {
            json::lines(&lines?)
                .map(|line| Record::parse(line, &shard.range).map_err(invalid))
                .collect()
        };
        stream::iter(&shard.chunks)
            .map(move |chunk| self.read_chunk(chunk))
            .buffered(PARALLEL)
            .map(parse)
    }

    pub(crate) async fn delete_backup(&self, id: &str) -> Result<(), CtlError> {
        self.delete(&manifest_path(id)).await?;
        // After a power cut, the manifest must not return without its chunks.
        let synced = self
            .dir
            .as_ref()
            .map_or(Ok(()), |dir| std::fs::File::open(dir.join("backups"))?.sync_all());
        synced.map_err(|error| failure("sync", &self.name, &error))
    }

    pub(crate) async fn delete_chunk(&self, name: &str) -> Result<(), CtlError> {
        self.delete(&chunk_path(name)).await
    }

    /// Removes the files `NAME#N` that a killed write leaves in a directory. The store neither lists nor deletes them.
    pub(crate) fn delete_partial_files(&self) {
        let Some(dir) = &self.dir else { return };
        let entries = |dir: PathBuf| std::fs::read_dir(dir).into_iter().flatten().flatten();
        for file in entries(dir.join("chunks"))
            .map(|folder| folder.path())
            .chain([dir.join("backups")])
            .flat_map(entries)
        {
            if file
                .file_name()
                .to_string_lossy()
                .split_once('#')
                .is_some_and(|(name, _)| is_id(name) || is_chunk_name(name))
            {
                _ = std::fs::remove_file(file.path());
            }
        }
    }
}

/// Writes one backup. Its owner must hold a [`super::Lock`], because it relies on chunks that no manifest may name.
pub(crate) struct Upload<'a> {
    repository: &'a Repository,
    stored: RefCell<BTreeMap<String, u64>>,
    pub(crate) written_bytes: Cell<u64>,
}

impl<'a> Upload<'a> {
    pub(crate) async fn begin(repository: &'a Repository) -> Result<Self, CtlError> {
        Ok(Self {
            repository,
            stored: repository.chunks().await?.into(),
            written_bytes: Cell::new(0),
        })
    }

    /// Writes to a temporary file those chunks that `base` does not have. It needs no lock.
    pub(super) fn to_scratch(repository: &'a Repository, base: &Manifest) -> Result<Self, CtlError> {
        if repository.scratch.borrow().is_none() {
            repository.scratch.replace(Some(Scratch::new()?));
        }
        let stored = base.chunks().map(|chunk| (chunk.name.clone(), chunk.bytes));
        Ok(Self {
            repository,
            stored: RefCell::new(stored.collect()),
            written_bytes: Cell::new(0),
        })
    }

    async fn put(&self, path: &str, sealed: Vec<u8>) -> Result<(), CtlError> {
        self.written_bytes.update(|bytes| bytes + sealed.len() as u64);
        self.repository.put(path, sealed).await
    }

    pub(super) async fn add_chunk(&self, lines: &[u8], records: u64) -> Result<Chunk, CtlError> {
        let name = self.repository.seal.name(lines);
        let known = self.stored.borrow().get(&name).copied();
        let mut chunk = Chunk {
            name,
            records,
            bytes: known.unwrap_or(0),
        };
        // Reading the stored chunk back repairs damage instead of inheriting it.
        if known.is_none() || self.repository.read_chunk(&chunk).await.is_err() {
            let path = chunk_path(&chunk.name);
            let sealed = self.repository.seal.close(&path, lines);
            chunk.bytes = sealed.len() as u64;
            self.put(&path, sealed).await?;
            self.stored.borrow_mut().insert(chunk.name.clone(), chunk.bytes);
        }
        Ok(chunk)
    }

    /// From here on the backup exists.
    pub(crate) async fn finish(&self, manifest: &Manifest, lock: &super::Lock<'_>) -> Result<(), CtlError> {
        self.repository.check_presence(manifest).await?;
        lock.check()?;
        let path = manifest_path(&manifest.id);
        self.put(&path, self.repository.seal.close(&path, &json::line(manifest)))
            .await?;
        // The whole backup may have gone into a mount point.
        self.repository.check_mounted().await
    }
}
