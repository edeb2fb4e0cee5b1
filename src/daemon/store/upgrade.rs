//! Stores of earlier formats. Format 3 becomes format 4. Older ones are refused as they are.
//!
//! Builds with different encodings of rows and log entries all wrote format 2, so no conversion of such a file can be trusted.
use std::path::Path;

use super::OpenError;
use super::layout::{Cause, FORMAT, FORMAT_KEY, Table};
use super::paths::exists;
use super::tables::File;

/// The log of builds before `log.wal`.
const OLD_LOG: &str = "log.redb";

/// Refuses a directory that has the earlier log in the place of `log`.
pub(super) fn refuse_old_log(dir: &Path, log: &Path) -> Result<(), OpenError> {
    let path = dir.join(OLD_LOG);
    match exists(&path)? && !exists(log)? {
        true => Err(OpenError::Earlier { path }),
        false => Ok(()),
    }
}

/// Gives a state file this build's format number. Format 4 differs from 3 only in that two merges may be under way.
pub(super) fn mark(file: &File) -> Result<(), Cause> {
    let format = FORMAT.to_le_bytes();
    if file.view(Table::About)?.get(&FORMAT_KEY)?.as_deref() == Some(&format) {
        return Ok(());
    }
    file.write(true, |tables| tables.put(Table::About, &FORMAT_KEY, &format))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::super::tests::CHECK;
    use super::super::{FileKind, open};
    use super::*;
    use isx_security::first_start::write_mark;

    #[test]
    fn each_format_is_taken_over_or_left_as_it_is() {
        let dir = tempfile::tempdir().expect("a directory");
        let dir = dir.path();
        write_mark(dir, CHECK.cluster, CHECK.node).expect("a mark");
        drop(open(dir, CHECK).expect("made"));
        let file = || {
            File::Redb(Arc::new(
                redb::Database::open(dir.join(FileKind::State.name()))
                    .expect("a file")
                    .into(),
            ))
        };
        for format in 1..=FORMAT + 1 {
            let written = file().write(true, |tables| {
                tables.put(Table::About, &FORMAT_KEY, &format.to_le_bytes())
            });
            written.expect("written");
            let expected = match (format, open(dir, CHECK).map(drop)) {
                (..3, Err(OpenError::Earlier { .. })) => format,
                (3..=FORMAT, Ok(())) => FORMAT,
                (_, Err(OpenError::Format { .. })) if format > FORMAT => format,
                other => panic!("{other:?}"),
            };
            let file = file();
            let found = file.view(Table::About).and_then(|about| about.get(&FORMAT_KEY));
            assert_eq!(found.expect("readable").as_deref(), Some(&expected.to_le_bytes()[..]));
        }
        std::fs::rename(dir.join(FileKind::Log.name()), dir.join(OLD_LOG)).expect("renamed");
        assert!(matches!(open(dir, CHECK), Err(OpenError::Earlier { .. })));
        assert!(dir.join(OLD_LOG).exists());
    }
}
