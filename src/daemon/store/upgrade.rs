//! Stores of earlier formats are refused as they are, with the way out.
//!
//! Format 5 packs head rows in another way. A node can't convert its own: replicas have checkpointed at different places of the log, and the
//! entries behind those places must have the same outcome on all of them.
use std::path::Path;

use super::OpenError;
use super::paths::exists;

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

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::super::layout::{FORMAT, FORMAT_KEY, FORMAT_OLDEST, Table};
    use super::super::pages::tables::File;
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
                (..FORMAT_OLDEST, Err(OpenError::Earlier { .. })) => format,
                (FORMAT_OLDEST..=FORMAT, Ok(())) => format,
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
