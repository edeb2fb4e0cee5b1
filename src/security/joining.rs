//! The files of a host that joins, in an order that lets the same command continue after a crash.
//!
//! 1. The key, before the request is sent: the cluster gives the same key the same id.
//! 2. The configuration, under the name `isxd.toml.joining`.
//! 3. The two certificates and the first-start mark.
//! 4. One rename gives the configuration its name.
//!
//! That rename makes the node able to start and removes `isxd.toml.joining`, so the file proves that the node has never
//! run. Certificates without it may belong to a node that has run and lost files. Such a node must not get another mark.
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use super::ca::{
    CaError, CertificateRequest, FileError, Pin, certificate_request, certificate_request_for, read_key, request_key,
};
use super::durable;
use super::tls::facts;
use isx_durable::first_start::{MARK, write_mark};
use isx_protocol::id::{ClusterId, NodeId};

/// The configuration file of a node that joins.
pub const CONFIG: &str = "isxd.toml";
/// Its data directory, beside the configuration.
pub const DATA_DIR: &str = "data";
const UNFINISHED: &str = "isxd.toml.joining";
const KEY: &str = "node.key";
const CERTIFICATE: &str = "node.pem";
const AUTHORITY: &str = "ca.pem";

/// Why the files of a join were not written.
#[derive(Debug, thiserror::Error)]
pub enum JoinFilesError {
    /// A file of a finished join, of another node or of another cluster. No file was changed.
    #[error("`{0}` exists")]
    Exists(PathBuf),
    /// A file could not be read or written.
    #[error(transparent)]
    File(#[from] FileError),
    /// The key could not be made or parsed.
    #[error(transparent)]
    Key(#[from] CaError),
    /// An operation on a directory failed.
    #[error(transparent)]
    System(#[from] io::Error),
}

/// What a host stores of the cluster's answer.
#[derive(Debug, Clone, Copy)]
pub struct NodeFiles<'a> {
    /// The cluster that answered.
    pub cluster: ClusterId,
    /// The id that it gave.
    pub node: NodeId,
    /// The authority's certificate.
    pub ca_pem: &'a str,
    /// The node's certificate.
    pub certificate_pem: &'a str,
    /// The text of the configuration file.
    pub config: &'a str,
}

/// A join whose key is on disk.
pub struct Joining {
    dir: PathBuf,
    pin: Pin,
    request: CertificateRequest,
}

impl Joining {
    /// Begins a join in `dir` to the cluster of `pin`, or continues an unfinished one with its key.
    pub fn begin(dir: &Path, name: &str, pin: Pin) -> Result<Self, JoinFilesError> {
        durable::make_directory(dir, 0o777)?;
        let _lock = lock(dir)?;
        // A killed attempt may have left the name of the key or of the configuration unsynced.
        durable::sync_directory(dir)?;
        refuse_used(dir)?;
        let has_key = exists(&dir.join(KEY));
        let request = match has_key {
            true => certificate_request_for(name, &read_key(&dir.join(KEY))?)?,
            false => certificate_request(name)?,
        };
        let dir = dir.to_owned();
        let joining = Self { dir, pin, request };
        joining.refuse_foreign()?;
        if !has_key {
            joining.write(KEY, &joining.request.key_pem, 0o600)?;
        }
        Ok(joining)
    }

    /// The key, and the request to send to the cluster.
    pub fn request(&self) -> &CertificateRequest {
        &self.request
    }

    /// Writes the other files. The node can start when this returns.
    pub fn finish(self, files: &NodeFiles<'_>) -> Result<(), JoinFilesError> {
        let _lock = lock(&self.dir)?;
        // An approval can take days, and another join may have used the directory since.
        refuse_used(&self.dir)?;
        self.refuse_foreign()?;
        self.write(UNFINISHED, files.config, 0o644)?;
        self.write(AUTHORITY, files.ca_pem, 0o644)?;
        self.write(CERTIFICATE, files.certificate_pem, 0o644)?;
        write_mark(&self.dir.join(DATA_DIR), files.cluster, files.node)?;
        let path = self.dir.join(CONFIG);
        durable::rename(&self.dir.join(UNFINISHED), &path).map_err(|source| FileError::Write { path, source })?;
        Ok(())
    }

    /// Refuses the certificates of another cluster or another key.
    fn refuse_foreign(&self) -> Result<(), JoinFilesError> {
        let key = request_key(&self.request.csr_pem)?;
        self.refuse_unless(AUTHORITY, |pem| Pin::of_pem(pem).is_ok_and(|pin| pin == self.pin))?;
        self.refuse_unless(CERTIFICATE, |pem| facts(pem).is_ok_and(|facts| facts.key_hash == key))
    }

    fn refuse_unless(&self, name: &str, is_own: impl Fn(&str) -> bool) -> Result<(), JoinFilesError> {
        let path = self.dir.join(name);
        match fs::read_to_string(&path) {
            Ok(pem) if is_own(&pem) => Ok(()),
            Ok(_) => Err(JoinFilesError::Exists(path)),
            Err(_) if !exists(&path) => Ok(()),
            Err(source) => Err(FileError::Read { path, source }.into()),
        }
    }

    fn write(&self, name: &str, text: &str, mode: u32) -> Result<(), FileError> {
        let path = self.dir.join(name);
        durable::replace(&path, text, mode).map_err(|source| FileError::Write { path, source })
    }
}

/// The files of a founder, on their way to its host's state directory. They are written in the order of a join.
pub struct FounderFiles(Vec<(PathBuf, String)>);

impl FounderFiles {
    /// Reads the configuration, the files that it `names`, and the first-start mark.
    pub fn read<'a>(folder: &Path, names: impl Iterator<Item = &'a Path>) -> Result<Self, JoinFilesError> {
        let names = [PathBuf::from(CONFIG)]
            .into_iter()
            .chain(names.map(Path::to_owned))
            .chain([Path::new(DATA_DIR).join(MARK)]);
        let read = |name: PathBuf| {
            let path = folder.join(&name);
            fs::read_to_string(&path)
                .map(|text| (name, text))
                .map_err(|source| FileError::Read { path, source })
        };
        Ok(Self(names.map(read).collect::<Result<_, _>>()?))
    }

    /// Writes them into `dir`, unless a node may have run there.
    pub fn install(&self, dir: &Path) -> Result<(), JoinFilesError> {
        durable::make_directory(dir, 0o700)?;
        let _lock = lock(dir)?;
        refuse_used(dir)?;
        for (name, text) in &self.0 {
            let path = dir.join(if name == Path::new(CONFIG) {
                Path::new(UNFINISHED)
            } else {
                name
            });
            durable::make_directory(durable::parent(&path), 0o700)?;
            durable::replace(&path, text, 0o600).map_err(|source| FileError::Write { path, source })?;
        }
        Ok(durable::rename(&dir.join(UNFINISHED), &dir.join(CONFIG))?)
    }
}

/// Refuses a directory in which a node may have run.
fn refuse_used(dir: &Path) -> Result<(), JoinFilesError> {
    let data = dir.join(DATA_DIR);
    let mark = data.join(MARK);
    // `node.data_dir` defaults to the directory that a join uses by default.
    let mut signs = vec![dir.join(CONFIG), dir.join("state.redb")];
    if !exists(&dir.join(UNFINISHED)) {
        signs.extend([dir.join(AUTHORITY), dir.join(CERTIFICATE), mark.clone()]);
    }
    if let Some(path) = signs.into_iter().find(|path| exists(path)) {
        return Err(JoinFilesError::Exists(path));
    }
    if !exists(&data) {
        return Ok(());
    }
    // The data directory may be a new volume, with `lost+found` or hidden entries.
    let harmless = [data.join("lost+found"), durable::draft_of(&mark), mark];
    for entry in fs::read_dir(&data)? {
        let entry = entry?;
        if !harmless.contains(&entry.path()) && !entry.file_name().as_encoded_bytes().starts_with(b".") {
            return Err(JoinFilesError::Exists(entry.path()));
        }
    }
    Ok(())
}

/// Keeps other joins out between a check and the writes that depend on it.
fn lock(dir: &Path) -> io::Result<File> {
    let file = File::open(dir)?;
    file.lock()?;
    Ok(file)
}

/// A dangling symbolic link counts: a rename would replace it.
fn exists(path: &Path) -> bool {
    path.symlink_metadata().is_ok()
}
