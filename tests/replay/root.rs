//! Replays the pinned logs of all releases with `isx-state` alone. `offline` replays the same logs through a node.
#[allow(dead_code, reason = "shared with `offline`")]
#[path = "../compat/describe.rs"]
mod describe;
#[path = "../compat/log.rs"]
mod log;
#[path = "../compat/meta.rs"]
mod meta;
#[allow(dead_code, reason = "shared with `offline`")]
#[path = "../compat/release.rs"]
mod release;
mod replicas;
mod stores;

use std::process::Command;

use isx_state::slice::mix;
use tempfile::TempDir;

use self::log::transcript;
use self::meta::meta_hash;
use self::release::{Release, output, repository, stores_of};
use self::replicas::Replicas;
use self::stores::Contents;

fn unpack(archive: &std::path::Path) -> TempDir {
    let folder = tempfile::tempdir().expect("a folder");
    output(Command::new("tar").arg("-xzf").arg(archive).current_dir(&folder));
    folder
}

#[test]
fn released_logs_give_the_same_rows_and_answers() {
    for release in Release::all() {
        let lines = transcript::<Replicas>(&log::steps(&release));
        release.check_by("applied.txt", &lines, log::hashes);
    }
}

#[test]
fn the_log_of_a_released_store_gives_the_same_rows() {
    for release in Release::all() {
        let files = unpack(&release.path("node.tar.gz"));
        let mut facts = Vec::new();
        for (prefix, store) in stores_of(files.path()) {
            let Contents {
                rows,
                metas,
                checkpointed_rows,
                ..
            } = Contents::of(&store, true);
            facts.push(format!(
                "{prefix}{} rows, {checkpointed_rows} at the checkpoint",
                rows.len()
            ));
            facts.extend(
                rows.iter()
                    .map(|(key, value)| format!("{prefix}{} {:016x}", key.escape_ascii(), mix(0, value))),
            );
            facts.extend(
                metas
                    .iter()
                    .map(|meta| format!("{prefix}meta {} {:016x}", meta.shard.id, meta_hash(0, meta))),
            );
        }
        release.check("rows.txt", &facts);
    }
}

/// Each pair of stores has the same entries. One holds them in its log, and be0e491 has applied them to the other.
#[test]
fn the_logs_of_the_first_release_give_the_rows_that_it_computed() {
    let files = unpack(&repository("tests/compat/data/be0e491.tar.gz"));
    for phase in ["founding", "writes", "changes"] {
        let [log, checkpoint] = ["log", "checkpoint"].map(|kind| {
            let mut contents = Contents::of(&files.path().join(format!("stores/{phase}-{kind}")), false);
            // A checkpoint adds the addresses of the peers, which belong to no shard.
            contents.rows.retain(|key, _| !key.starts_with(b"\x03\0peers"));
            contents
        });
        assert!(
            log.entries > 0 && checkpoint.entries == 0,
            "{phase}: only one store has a log to apply"
        );
        assert!(log.rows == checkpoint.rows, "{phase}: the rows differ");
        let hashes = |contents: &Contents| {
            Vec::from_iter(
                contents
                    .metas
                    .iter()
                    .map(|meta| (meta.shard.id, meta.applied, meta_hash(0, meta))),
            )
        };
        assert_eq!(hashes(&log), hashes(&checkpoint), "{phase}");
    }
}
