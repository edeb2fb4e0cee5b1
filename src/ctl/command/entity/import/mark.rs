//! Where an import of a file has got to, in a file of the user's state directory.
use std::io::{self, Read as _, Write as _};
use std::path::{Path, PathBuf};

use ring::digest::{Context, SHA256};
use serde::{Deserialize, Serialize};

use crate::journal;
use isx_security::files::Draft;
use isx_text::{Decoded, Encoding};

/// The file in which it is noted.
pub(super) struct Mark {
    path: PathBuf,
    /// A second reader of the input, which follows the import to hash it.
    input: Decoded,
    hash: Context,
    hashed: u64,
    /// The size of the input, if it needs no conversion.
    pub(super) size: Option<u64>,
}

/// Where an import goes on, and what proves that the file is the same.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Reached {
    /// The first line that has no outcome.
    pub(super) line: u64,
    /// Where it begins. Unit: bytes.
    pub(super) offset: u64,
    /// SHA-256 of the bytes before it.
    pub(super) sha256: String,
    /// Where rejected lines go.
    pub(super) rejects: Option<PathBuf>,
    /// Where they are until the import ends.
    pub(super) draft: Option<PathBuf>,
    /// How many records before it were rejected.
    #[serde(default)]
    pub(super) rejected: u64,
    /// The options with which the file is read, and the command that continues with them.
    #[serde(default)]
    pub(super) options: Option<(String, String)>,
}

impl Reached {
    pub(super) fn is_after(&self, line: u64, offset: u64) -> bool {
        line < self.line || offset < self.offset
    }
}

impl Mark {
    /// `None` for what can't be read twice.
    pub(super) fn new(file: &Path, encoding: Option<&'static Encoding>, service: &str, cluster: &str) -> Option<Self> {
        if file == Path::new("-") {
            return None;
        }
        let file = std::fs::canonicalize(file).ok().filter(|path| path.is_file())?;
        let name = format!("{cluster}/{service}/{}", file.display());
        let digest = ring::digest::digest(&SHA256, name.as_bytes());
        let name: String = digest.as_ref()[..16].iter().map(|byte| format!("{byte:02x}")).collect();
        let directory = journal::state_directory(|variable| std::env::var(variable).ok());
        let input = isx_text::decode(isx_text::open(&file).ok()?, encoding).ok()?;
        let is_plain = !input.is_gzip && input.encoding.is_some_and(|encoding| encoding.name() == "UTF-8");
        Some(Self {
            input,
            hash: Context::new(&SHA256),
            hashed: 0,
            size: is_plain.then_some(file.metadata().ok()?.len()),
            path: directory.join("imports").join(name),
        })
    }

    pub(super) fn read(&self) -> Option<Reached> {
        let reached: Reached = serde_json::from_slice(&std::fs::read(&self.path).ok()?).ok()?;
        Some(reached).filter(|reached| reached.line > 0)
    }

    /// The hash of the text before `offset`, or of a whole workbook. Offsets must not decrease.
    pub(super) fn proof(&mut self, offset: u64) -> Option<String> {
        let wanted = if self.input.encoding.is_some() {
            offset.checked_sub(self.hashed)?
        } else {
            u64::MAX
        };
        let (mut rest, mut chunk) = ((&mut self.input.stream).take(wanted), vec![0; 64 << 10]);
        while let read @ 1.. = rest.read(&mut chunk).ok()? {
            self.hash.update(&chunk[..read]);
            self.hashed += read as u64;
        }
        Some(data_encoding::HEXLOWER.encode(self.hash.clone().finish().as_ref()))
    }

    pub(super) fn write(&self, reached: &Reached) -> io::Result<()> {
        self.path.parent().map_or(Ok(()), std::fs::create_dir_all)?;
        let mut draft = Draft::replacing(&self.path)?;
        draft.write_all(&serde_json::to_vec(reached)?)?;
        draft.finish()
    }

    pub(super) fn remove(&self) {
        let _ = std::fs::remove_file(&self.path);
    }
}
