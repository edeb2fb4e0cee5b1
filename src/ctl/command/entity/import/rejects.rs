//! The lines that an import does not take: counted, told, and kept in a file in the order of their lines.
use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, Write as _};
use std::path::{Path, PathBuf};

use serde_json::{Value, json};

use super::mark::Reached;
use crate::error::CtlError;
use crate::exit;
use isx_formats::{Place, Problem};
use isx_security::files::Draft;

/// Rejected lines that the error names.
const TOLD: usize = 5;

/// From so many bytes of rejected lines on that wait for an earlier line, no more lines are read.
const HELD_BYTES_MAX: usize = 16 << 20;

#[derive(Debug)]
struct Reject {
    place: Place,
    why: String,
    text: Option<String>,
}

/// The lines that an import does not take.
#[derive(Debug, Default)]
pub(super) struct Rejects {
    out: Option<(PathBuf, Draft)>,
    /// Those behind a line that has no outcome yet, by offset.
    held: BTreeMap<u64, Reject>,
    held_bytes: usize,
    pub(super) count: u64,
    /// Those of the runs that this one resumes.
    pub(super) earlier: u64,
    /// Those that are no longer held, including the earlier ones.
    pub(super) settled: u64,
    /// The first suggestion.
    pub(super) flags: Vec<String>,
    /// The first few, for the error.
    pub(super) told: Vec<String>,
}

impl Rejects {
    /// Begins the file, with the rows that earlier runs wrote about the records before `start`.
    pub(super) fn new(path: Option<&Path>, start: &Reached) -> Result<Self, CtlError> {
        let (mut out, mut earlier) = (None, start.rejected);
        if let Some(path) = path {
            let mut draft = Draft::replacing(path).map_err(|error| cannot(path, &error))?;
            if let Some(old) = start
                .draft
                .iter()
                .chain(&start.rejects)
                .find(|old| old.is_file() && start.is_after(1, 0))
            {
                earlier = earlier.max(copy_rows(old, start, &mut draft)?);
            }
            out = Some((path.to_owned(), draft));
        }
        Ok(Self {
            out,
            earlier,
            settled: earlier,
            ..Self::default()
        })
    }

    pub(super) fn add(&mut self, place: Place, text: Option<String>, problem: Problem) {
        if self.flags.is_empty() {
            self.flags = problem.flags;
        }
        let reject = Reject {
            place,
            why: problem.text,
            text,
        };
        self.count += 1;
        self.held_bytes += size(&reject);
        self.held.insert(place.offset, reject);
    }

    /// Whether what waits for an earlier line is as much as may wait.
    pub(super) fn is_full(&self) -> bool {
        self.held_bytes >= HELD_BYTES_MAX
    }

    /// Writes those before an offset: all records before it have an outcome.
    pub(super) fn settle(&mut self, before: u64) -> Result<(), CtlError> {
        while let Some(first) = self.held.first_entry().filter(|first| *first.key() < before) {
            let reject = first.remove();
            let Place {
                line, offset, bytes, ..
            } = reject.place;
            self.settled += 1;
            self.held_bytes -= size(&reject);
            if self.told.len() < TOLD {
                self.told.push(format!("line {line}: {}", reject.why));
            }
            let Some((path, out)) = &mut self.out else { continue };
            let row = json!({"line": line, "offset": offset, "bytes": bytes, "why": reject.why, "text": reject.text});
            writeln!(out, "{row}").map_err(|error| cannot(path, &error))?;
        }
        Ok(())
    }

    /// Brings what is written to the disk, and says where it lies until the end.
    pub(super) fn sync(&mut self) -> Result<Option<&Path>, CtlError> {
        let Some((path, out)) = &mut self.out else {
            return Ok(None);
        };
        out.sync().map_err(|error| cannot(path, &error))?;
        Ok(Some(out.place()))
    }

    /// Writes all that is left, and gives the file its name.
    pub(super) fn finish(&mut self) -> Result<(), CtlError> {
        self.settle(u64::MAX)?;
        match self.out.take() {
            Some((path, out)) => out.finish().map_err(|error| cannot(&path, &error)),
            None => Ok(()),
        }
    }
}

fn size(reject: &Reject) -> usize {
    reject.why.len() + reject.text.as_ref().map_or(0, String::len) + size_of::<Reject>()
}

fn cannot(path: &Path, error: &io::Error) -> CtlError {
    let text = format!("cannot write the rejected lines to `{}`: {error}", path.display());
    CtlError::new(exit::UNEXPECTED, text)
}

/// Returns the number of rows copied.
fn copy_rows(path: &Path, start: &Reached, out: &mut Draft) -> Result<u64, CtlError> {
    let failed = |why: &dyn std::fmt::Display| {
        CtlError::new(
            exit::USAGE,
            format!("cannot keep the rejects in `{}`: {why}", path.display()),
        )
    };
    let mut rows = BufReader::new(std::fs::File::open(path).map_err(|error| failed(&error))?);
    let (mut row, mut count) = (Vec::new(), 0);
    while rows.read_until(b'\n', &mut row).map_err(|error| failed(&error))? > 0 {
        let parsed: Value = serde_json::from_slice(&row).unwrap_or_default();
        match parsed["line"].as_u64().zip(parsed["offset"].as_u64()) {
            Some((line, offset)) if start.is_after(line, offset) => {
                out.write_all(&row).map_err(|error| failed(&error))?
            }
            Some(_) => break,
            // A killed run leaves a partial row, after those that its mark covers.
            None if start.draft.as_deref() == Some(path) && !row.ends_with(b"\n") => break,
            None => return Err(failed(&"it holds something else; name another file with --rejects")),
        }
        count += 1;
        row.clear();
    }
    Ok(count)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn add(rejects: &mut Rejects, line: u64) {
        let mut place = Place::default();
        (place.line, place.offset) = (line, line);
        rejects.add(place, Some(format!("\0\"text\\ {line}\r")), "why".into());
    }

    fn lines(path: &Path) -> Vec<u64> {
        let text = std::fs::read_to_string(path).unwrap();
        let rows = text.lines().map(|row| serde_json::from_str::<Value>(row).unwrap());
        let rows = rows.inspect(|row| assert_eq!(row["text"], format!("\0\"text\\ {}\r", row["line"])));
        rows.map(|row| row["line"].as_u64().unwrap()).collect()
    }

    #[test]
    fn rows_are_in_order_and_survive_a_kill() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("rejects");
        let mut rejects = Rejects::new(Some(&file), &Reached::default()).unwrap();
        for (line, settled) in [(4, 1), (2, 1), (9, 5), (7, 5), (6, 5), (5, 8)] {
            add(&mut rejects, line);
            rejects.settle(settled).unwrap();
            assert!(!file.exists(), "it is whole or absent");
        }
        rejects.finish().unwrap();
        assert_eq!(
            (lines(&file), rejects.count, rejects.held_bytes, rejects.told.len()),
            (vec![2, 4, 5, 6, 7, 9], 6, 0, TOLD)
        );

        for (offset, expected) in [(10, vec![2, 4, 5, 6, 7, 9, 10]), (5, vec![2, 4, 5]), (0, vec![0])] {
            write!(std::fs::File::options().append(true).open(&file).unwrap(), "{{\"li").unwrap();
            let mut resumed = Rejects::new(
                Some(&file),
                &Reached {
                    offset,
                    draft: Some(file.clone()),
                    ..Reached::default()
                },
            )
            .unwrap();
            add(&mut resumed, offset);
            resumed.finish().unwrap();
            assert_eq!((resumed.earlier as usize + 1, lines(&file)), (expected.len(), expected));
        }

        std::fs::write(&file, "something else").unwrap();
        let start = Reached {
            line: 2,
            rejects: Some(file.clone()),
            ..Reached::default()
        };
        assert_eq!(Rejects::new(Some(&file), &start).unwrap_err().exit, exit::USAGE);
        assert_eq!(std::fs::read_to_string(&file).unwrap(), "something else");
    }
}
