//! Files that appear under their names whole, or not at all.
use std::ffi::OsString;
use std::fs::{File, OpenOptions};
use std::io::{self, BufWriter, Write};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

/// A file in the making. It lies beside its final name, which it takes with [`Draft::finish`]; until then whatever has that name
/// stays as it is. Dropped, it leaves nothing behind.
///
/// What is no regular file (a terminal, a pipe, `/dev/null`) can't be replaced, and is written directly.
#[derive(Debug)]
pub struct Draft {
    /// Where it goes; symbolic links are followed.
    target: PathBuf,
    /// Where it lies; `None` for what is written directly, and when it is finished.
    draft: Option<PathBuf>,
    may_replace: bool,
    out: BufWriter<File>,
}

/// Reads a certificate, a key or another file of credentials, without a byte order mark.
pub fn read_credentials(path: impl AsRef<Path>) -> io::Result<String> {
    isx_text::read_all(File::open(path)?, 4 << 20)
}

impl Draft {
    /// Begins a file that takes the place of one that has its name.
    pub fn replacing(path: &Path) -> io::Result<Self> {
        Self::begin(path, true)
    }

    /// Begins a file whose name nothing may have, neither now nor at its end.
    pub fn new_file(path: &Path) -> io::Result<Self> {
        if path.symlink_metadata().is_ok() {
            let why = "there is a file of this name, which is not replaced";
            return Err(io::Error::new(io::ErrorKind::AlreadyExists, why));
        }
        Self::begin(path, false)
    }

    fn begin(path: &Path, may_replace: bool) -> io::Result<Self> {
        let old = match std::fs::metadata(path) {
            Ok(old) => Some(old),
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            Err(error) => return Err(error),
        };
        if old.as_ref().is_some_and(|old| !old.is_file()) {
            let out = BufWriter::new(OpenOptions::new().write(true).open(path)?);
            let target = path.to_owned();
            return Ok(Self {
                target,
                draft: None,
                may_replace,
                out,
            });
        }
        let target = match &old {
            Some(_) => std::fs::canonicalize(path)?,
            None => path.to_owned(),
        };
        let name = target.file_name().ok_or(io::ErrorKind::InvalidInput)?;
        let mut hidden = OsString::from(".");
        hidden.push(name);
        hidden.push(format!(".{}.part", std::process::id()));
        let draft = target.with_file_name(hidden);
        // One with this name was left by a process that is gone: it had the number of this one.
        let _ = std::fs::remove_file(&draft);
        let file = OpenOptions::new().write(true).create_new(true).open(&draft)?;
        let this = Self {
            target,
            draft: Some(draft),
            may_replace,
            out: BufWriter::new(file),
        };
        if let Some(old) = old {
            this.out.get_ref().set_permissions(old.permissions())?;
        }
        Ok(this)
    }

    /// Where it lies until it is finished.
    pub fn place(&self) -> &Path {
        self.draft.as_deref().unwrap_or(&self.target)
    }

    /// Brings what was written so far to the disk.
    pub fn sync(&mut self) -> io::Result<()> {
        self.out.flush()?;
        match self.draft {
            Some(_) => self.out.get_ref().sync_data(),
            None => Ok(()),
        }
    }

    /// Gives the file its name, with all that was written on the disk.
    pub fn finish(mut self) -> io::Result<()> {
        self.sync()?;
        let Some(draft) = &self.draft else { return Ok(()) };
        if self.may_replace {
            std::fs::rename(draft, &self.target)?;
        } else {
            // Unlike a rename, this fails if another file has got the name meanwhile.
            std::fs::hard_link(draft, &self.target)?;
            std::fs::remove_file(draft)?;
        }
        self.draft = None;
        let parent = self.target.parent().filter(|parent| !parent.as_os_str().is_empty());
        File::open(parent.unwrap_or(Path::new(".")))?.sync_all()
    }
}

impl Write for Draft {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.out.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

impl Drop for Draft {
    fn drop(&mut self) {
        if let Some(draft) = self.draft.take() {
            let _ = std::fs::remove_file(draft);
        }
    }
}

/// Which file this is, whatever names and links lead to it; `None` for what is no regular file.
pub fn identity(of: &std::fs::Metadata) -> Option<(u64, u64)> {
    of.is_file().then(|| (of.dev(), of.ino()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(dir: &Path) -> Vec<String> {
        let entries = std::fs::read_dir(dir).expect("a directory");
        let name = |entry: io::Result<std::fs::DirEntry>| entry.expect("an entry").file_name();
        let mut names: Vec<String> = entries
            .map(|entry| name(entry).to_string_lossy().into_owned())
            .collect();
        names.sort();
        names
    }

    #[test]
    fn a_file_is_whole_or_absent() {
        let dir = tempfile::tempdir().expect("a directory");
        let (file, link) = (dir.path().join("file"), dir.path().join("link"));
        std::fs::write(&file, "old").expect("written");
        std::os::unix::fs::symlink("file", &link).expect("a link");
        let read = || std::fs::read_to_string(&file).expect("readable");
        for is_finished in [false, true] {
            let mut draft = Draft::replacing(&link).expect("a draft");
            draft.write_all(b"new").expect("written");
            draft.sync().expect("synced");
            assert_eq!(read(), "old");
            match is_finished {
                true => draft.finish().expect("finished"),
                false => drop(draft),
            }
            assert_eq!(names(dir.path()), ["file", "link"]);
        }
        assert_eq!(read(), "new");
        assert!(link.is_symlink(), "the link stays one");
    }

    #[test]
    fn a_new_file_replaces_none() {
        let dir = tempfile::tempdir().expect("a directory");
        let file = dir.path().join("file");
        let draft = Draft::new_file(&file).expect("a draft");
        std::fs::write(&file, "of another").expect("written");
        assert!(draft.finish().is_err());
        assert!(Draft::new_file(&file).is_err());
        assert_eq!(names(dir.path()), ["file"]);
        assert_eq!(std::fs::read_to_string(&file).expect("readable"), "of another");
    }

    #[test]
    fn a_device_is_written_directly() {
        let mut draft = Draft::replacing(Path::new("/dev/null")).expect("a device");
        draft.write_all(b"text").expect("written");
        draft.finish().expect("finished");
        assert!(!Path::new("/dev/null").is_file());
    }
}
