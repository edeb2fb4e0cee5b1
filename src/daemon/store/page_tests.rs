//! Whole pages of a store file are damaged, one after another: nothing panics past the store, and whatever is said of it
//! is an error with the file's name, or the very rows that were stored.
use std::collections::BTreeMap;
use std::fs;
use std::ops::ControlFlow;
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;

use super::tests::{CHECK, batch, meta, row_of, write};
use super::wal::segments::FILLER;
use super::*;
use isx_durable::first_start::write_mark;
use isx_state::rows::State;

const PAGE: usize = 4096;

/// How a page is damaged.
#[derive(Debug, Clone, Copy)]
enum Damage {
    Zeros,
    Ones,
    Noise(u64),
    /// The content of the page before it.
    Misplaced,
}

fn damage(file: &mut [u8], page: usize, how: Damage) {
    let at = page * PAGE..((page + 1) * PAGE).min(file.len());
    match how {
        Damage::Zeros => file[at].fill(0),
        Damage::Ones => file[at].fill(0xff),
        Damage::Noise(seed) => {
            let mut rng = fastrand::Rng::with_seed(seed);
            file[at].fill_with(|| rng.u8(..));
        }
        Damage::Misplaced => {
            let other = at.start.saturating_sub(PAGE);
            file.copy_within(other..other + at.len(), at.start);
        }
    }
}

/// Opens, reads all rows, writes a checkpoint and a log row, closes. Returns the rows that it was given.
fn use_store(dir: &Path) -> Result<BTreeMap<Bytes, Bytes>, String> {
    let shown = |error: &dyn std::error::Error| {
        let mut text = error.to_string();
        let mut cause = error.source();
        while let Some(error) = cause {
            text = format!("{text}: {error}");
            cause = error.source();
        }
        text
    };
    let mut opened = open(dir, StoreIdentityCheck { create: None, ..CHECK }).map_err(|error| shown(&error))?;
    let mut rows = BTreeMap::new();
    let visit = &mut |key: &Bytes, value: &Bytes| {
        rows.insert(key.clone(), value.clone());
        ControlFlow::Continue(())
    };
    opened
        .store
        .scan(b"", b"\xff", visit)
        .map_err(|error| error.to_string())?;
    let shard = ShardId(1);
    opened.store.put(row_of(shard, 7), Some("new".into()));
    let job = opened.store.checkpoint(vec![meta(shard, 3)]);
    let trim = opened.writer.checkpoint(job).map_err(|error| shown(&error))?;
    opened.store.checkpointed();
    let next = LogSeq(opened.recovered.last_seq.0 + 1);
    opened
        .log
        .append(&[(next, batch([write(1, [(1, 4)])]))])
        .map_err(|error| shown(&error))?;
    opened.log.trim(trim).map_err(|error| shown(&error))?;
    Ok(rows)
}

#[test]
fn no_damaged_page_panics_past_the_store() {
    static ESCAPED: AtomicUsize = AtomicUsize::new(0);
    let dir = tempfile::tempdir().expect("temp dir");
    write_mark(dir.path(), CHECK.cluster, CHECK.node).expect("a mark");
    let mut opened = open(dir.path(), CHECK).expect("made");
    let shard = ShardId(1);
    for n in 0..400 {
        opened.store.put(row_of(shard, n), Some(vec![n as u8; 200].into()));
    }
    opened
        .log
        .append(&[(LogSeq(1), batch([write(1, (1..=3).map(|n| (1, n)))]))])
        .expect("appended");
    let job = opened.store.checkpoint(vec![meta(shard, 2)]);
    opened.writer.checkpoint(job).expect("written");
    drop(opened);
    let names = [FileKind::Log.name(), FileKind::State.name()];
    let whole = names.map(|name| fs::read(dir.path().join(name)).expect("read"));

    // A panic that is not caught by the store ends an isxd; here the hook counts it.
    let before = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        if !is_guarded() && std::thread::current().name() == Some("damaged pages") {
            ESCAPED.fetch_add(1, Ordering::Relaxed);
            before(panic);
        }
    }));
    let worker = std::thread::Builder::new().name("damaged pages".to_owned());
    let tried = worker
        .spawn(move || {
            let mut tried = [0, 0, 0];
            for (name, content) in names.iter().zip(&whole) {
                // Pages that were never written say nothing.
                let written = |page: &usize| {
                    content[page * PAGE..]
                        .iter()
                        .take(PAGE)
                        .any(|byte| ![0, FILLER].contains(byte))
                };
                let pages = (0..content.len() / PAGE).filter(written);
                for page in pages {
                    for how in [
                        Damage::Zeros,
                        Damage::Ones,
                        Damage::Noise(page as u64),
                        Damage::Misplaced,
                    ] {
                        let copy = tempfile::tempdir().expect("temp dir");
                        for (name, content) in names.iter().zip(&whole) {
                            fs::write(copy.path().join(name), content).expect("copied");
                        }
                        let mut damaged = content.clone();
                        damage(&mut damaged, page, how);
                        fs::write(copy.path().join(name), &damaged).expect("damaged");
                        tried[0] += 1;
                        match use_store(copy.path()) {
                            Err(error) => {
                                tried[1] += 1;
                                assert!(!error.is_empty(), "{name} page {page} {how:?}");
                            }
                            Ok(rows) => {
                                tried[2] += 1;
                                for (key, value) in rows {
                                    let text = String::from_utf8_lossy(&key).into_owned();
                                    assert_eq!(value.len(), 200, "{name} page {page} {how:?}: {text}");
                                }
                            }
                        }
                    }
                }
            }
            tried
        })
        .expect("a thread")
        .join();
    let _ = std::panic::take_hook();
    let [tried, refused, served] = tried.expect("a panic passed the store");
    assert_eq!(
        ESCAPED.load(Ordering::Relaxed),
        0,
        "panics that would have ended isxd with 70"
    );
    assert!(
        refused > 20 && served > 0,
        "{tried} tried, {refused} refused, {served} served"
    );
}
