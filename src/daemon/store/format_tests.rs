//! Which formats of the state file open.
use std::sync::Arc;

use super::layout::{FORMAT, FORMAT_KEY, FORMAT_OLDEST, Table};
use super::pages::tables::File;
use super::tests::CHECK;
use super::{FileKind, OpenError, open};
use isx_durable::first_start::write_mark;
use isx_protocol::level;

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
            (FORMAT_OLDEST..=FORMAT, Ok(())) => format.max(level::state_format(level::SERVED)),
            (_, Err(OpenError::Format { .. })) if format > FORMAT => format,
            other => panic!("{other:?}"),
        };
        let file = file();
        let found = file.view(Table::About).and_then(|about| about.get(&FORMAT_KEY));
        assert_eq!(found.expect("readable").as_deref(), Some(&expected.to_le_bytes()[..]));
    }
}
