//! Reads what the surviving nodes hold. Only isxd knows the formats of a data directory.
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};
use std::process::Stdio;

use isx_security::sealed::{self, Secret};
use isx_state::backup::record::Record;
use isx_state::backup::salvage::{Salvage, SalvagedReplica};

use crate::backup::{invalid, parse_versioned};
use crate::error::CtlError;
use crate::exit;

/// Bounds the memory that reading a file of another kind takes.
const LINE_BYTES_MAX: u64 = 256 << 20;

/// The records of one node's replicas, as `isxd inspect --salvage` writes them.
pub(super) struct SalvageFile {
    name: String,
    file: File,
    secret: Option<Secret>,
}

/// A salvage in a temporary file without a name. Its key is only in memory.
pub(super) struct Draft {
    writer: sealed::Writer<File>,
    secret: Secret,
    pub(super) length: u64,
}

fn temporary(error: io::Error) -> CtlError {
    let code = match error.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => exit::EXHAUSTED,
        _ => exit::INVALID,
    };
    let dir = std::env::temp_dir();
    CtlError::new(
        code,
        format!("cannot write a temporary file in {} (TMPDIR): {error}", dir.display()),
    )
}

impl Draft {
    pub(super) fn new() -> Result<Self, CtlError> {
        let secret = Secret::random();
        let writer = tempfile::tempfile().and_then(|file| sealed::Writer::new(&secret, file));
        Ok(Self {
            writer: writer.map_err(temporary)?,
            secret,
            length: 0,
        })
    }

    pub(super) fn add(&mut self, bytes: &[u8]) -> Result<(), CtlError> {
        self.length += bytes.len() as u64;
        self.writer.write_all(bytes).map_err(temporary)
    }

    pub(super) fn finish(self, name: String) -> Result<SalvageFile, CtlError> {
        Ok(SalvageFile {
            name,
            file: self.writer.finish().map_err(temporary)?,
            secret: Some(self.secret),
        })
    }
}

fn unreadable(name: &str, error: &io::Error) -> CtlError {
    let code = if error.kind() == io::ErrorKind::NotFound {
        exit::NOT_FOUND
    } else {
        exit::INVALID
    };
    CtlError::new(code, format!("cannot read {name}: {error}"))
}

/// In the order of the nodes' ids, so that the order of the arguments does not matter.
pub(super) async fn open_all(
    paths: &[PathBuf],
    secret: Option<Secret>,
) -> Result<(Vec<SalvageFile>, Vec<Salvage>), CtlError> {
    let mut all: Vec<(SalvageFile, Salvage)> = Vec::new();
    for path in paths {
        let file = SalvageFile::open(path, secret.as_ref()).await?;
        let line = file.last_line().map_err(|error| unreadable(&file.name, &error))?;
        let what = format!("the salvage file {}", file.name);
        let salvage: Salvage = parse_versioned(&line, &what)?;
        if Salvage::fails_checksum(&line) {
            return Err(invalid(format!("{what} is damaged: its last line fails its checksum")));
        }
        if let Some((other, known)) = all
            .iter()
            .find(|(_, known)| known.cluster != salvage.cluster || known.node == salvage.node)
        {
            let why = if known.cluster == salvage.cluster {
                "are the same node"
            } else {
                "belong to different clusters"
            };
            return Err(invalid(format!("{} and {} {why}", other.name, file.name)));
        }
        all.push((file, salvage));
    }
    all.sort_by_key(|(_, salvage)| salvage.node);
    Ok(all.into_iter().unzip())
}

impl SalvageFile {
    async fn open(path: &Path, secret: Option<&Secret>) -> Result<Self, CtlError> {
        let name = format!("`{}`", path.display());
        let failed = |error| unreadable(&name, &error);
        let file = File::open(path).map_err(failed)?;
        let is_config = path.extension().is_some_and(|extension| extension == "toml");
        if !is_config && !path.is_dir() {
            let is_sealed = sealed::is_sealed(&file);
            if is_sealed && secret.is_none() {
                return Err(CtlError::new(
                    exit::NOT_ALLOWED,
                    format!("{name} is encrypted: pass --key-file"),
                ));
            }
            let secret = secret.filter(|_| is_sealed).cloned();
            return Ok(Self { name, file, secret });
        }
        // A container's volume and a node's folder keep the store one level down.
        let nested = path.join("data");
        let holds_store = |dir: &Path| dir.join("state.redb").exists();
        let path = match !holds_store(path) && holds_store(&nested) {
            true => &nested,
            false => path,
        };
        let mut command = crate::dev::daemon().map_err(|error| CtlError::from_error(exit::NOT_FOUND, &error))?;
        command
            .args(["inspect", "--salvage", if is_config { "--config" } else { "--" }])
            .arg(path);
        command.stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = tokio::process::Command::from(command)
            .kill_on_drop(true)
            .spawn()
            .map_err(failed)?;
        let (mut out, mut draft) = (child.stdout.take().expect("it is piped"), Draft::new()?);
        let copied = async {
            let mut buffer = vec![0; 64 << 10];
            loop {
                match tokio::io::AsyncReadExt::read(&mut out, &mut buffer)
                    .await
                    .map_err(failed)?
                {
                    0 => return Ok(()),
                    bytes => draft.add(&buffer[..bytes])?,
                }
            }
        };
        let ended = async { child.wait_with_output().await.map_err(failed) };
        let ((), output) = tokio::try_join!(copied, ended)?;
        if !output.status.success() {
            return Err(invalid(format!(
                "cannot salvage {name}: {}",
                String::from_utf8_lossy(&output.stderr)
                    .trim()
                    .trim_start_matches("error: ")
            )));
        }
        draft.finish(name)
    }

    /// Starts at the offset that `start` computes from the length.
    fn reader(&self, start: impl FnOnce(u64) -> u64) -> io::Result<Box<dyn BufRead + '_>> {
        if let Some(secret) = &self.secret {
            let reader = sealed::Reader::new(secret, &self.file)?;
            let offset = start(reader.length());
            return Ok(Box::new(reader.at(offset)));
        }
        (&self.file).seek(SeekFrom::Start(start(self.file.metadata()?.len())))?;
        Ok(Box::new(BufReader::with_capacity(256 << 10, &self.file)))
    }

    fn last_line(&self) -> io::Result<Vec<u8>> {
        let reader = self.reader(|length| length.saturating_sub(LINE_BYTES_MAX))?;
        reader
            .take(LINE_BYTES_MAX)
            .split(b'\n')
            .try_fold(Vec::new(), |last, line| {
                line.map(|line| if line.is_empty() { last } else { line })
            })
    }

    /// The checksum is known to be right only when this has returned.
    pub(super) async fn visit(
        &self,
        replica: &SalvagedReplica,
        mut visit: impl AsyncFnMut(Record) -> Result<(), CtlError>,
    ) -> Result<(), CtlError> {
        let failed = |error| unreadable(&self.name, &error);
        let damaged = |why: &str| invalid(format!("the salvage file {} is damaged: {why}", self.name));
        let mut reader = self
            .reader(|_| replica.bytes.start)
            .map_err(failed)?
            .take(replica.bytes.end.saturating_sub(replica.bytes.start));
        let (mut line, mut checksum) = (Vec::new(), 0);
        while reader.read_until(b'\n', &mut line).map_err(failed)? > 0 {
            checksum = crc32c::crc32c_append(checksum, &line);
            visit(Record::parse(&line, &replica.shard.range).map_err(|why| damaged(&why))?).await?;
            line.clear();
        }
        if checksum == replica.checksum {
            Ok(())
        } else {
            Err(damaged("it fails its checksum"))
        }
    }
}
