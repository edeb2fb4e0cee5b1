//! Reads what the surviving nodes hold. Only isxd knows the formats of a data directory.
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};

use isx_state::backup::record::Record;
use isx_state::backup::salvage::{Salvage, SalvagedReplica};

use crate::backup::{invalid, parse_versioned};
use crate::error::CtlError;
use crate::exit;

/// Bounds the memory that reading a file of another kind takes.
const LINE_BYTES_MAX: u64 = 256 << 20;

/// The output of `isxd inspect --salvage`.
pub(super) struct SalvageFile {
    name: String,
    file: File,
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
pub(super) async fn open_all(paths: &[PathBuf]) -> Result<(Vec<SalvageFile>, Vec<Salvage>), CtlError> {
    let mut all: Vec<(SalvageFile, Salvage)> = Vec::new();
    for path in paths {
        let file = SalvageFile::open(path).await?;
        let salvage: Salvage = parse_versioned(
            &file.last_line().map_err(|error| unreadable(&file.name, &error))?,
            &format!("the salvage file {}", file.name),
        )?;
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
    async fn open(path: &Path) -> Result<Self, CtlError> {
        let name = format!("`{}`", path.display());
        let failed = |error| unreadable(&name, &error);
        let file = File::open(path).map_err(failed)?;
        let is_config = path.extension().is_some_and(|extension| extension == "toml");
        if !is_config && !path.is_dir() {
            return Ok(Self { name, file });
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
        let file = tempfile::tempfile().map_err(|error| invalid(format!("cannot create a temporary file: {error}")))?;
        command
            .stdout(file.try_clone().map_err(failed)?)
            .stderr(std::process::Stdio::piped());
        let output = tokio::process::Command::from(command)
            .kill_on_drop(true)
            .spawn()
            .map_err(failed)?
            .wait_with_output()
            .await
            .map_err(failed)?;
        if !output.status.success() {
            return Err(invalid(format!(
                "cannot salvage {name}: {}",
                String::from_utf8_lossy(&output.stderr)
                    .trim()
                    .trim_start_matches("error: ")
            )));
        }
        Ok(Self { name, file })
    }

    fn reader(&self, offset: u64) -> io::Result<BufReader<&File>> {
        (&self.file).seek(SeekFrom::Start(offset))?;
        Ok(BufReader::with_capacity(256 << 10, &self.file))
    }

    fn last_line(&self) -> io::Result<Vec<u8>> {
        let reader = self.reader(self.file.metadata()?.len().saturating_sub(LINE_BYTES_MAX))?;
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
            .reader(replica.bytes.start)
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
