//! Compares what a store answers with what was written.
use std::ops::ControlFlow;

use bytes::Bytes;
use fastrand::Rng;

use super::damage::{Damage, Kind};
use super::history::{Disk, History, SHARDS, Truth, merge};
use super::image::PAGE;
use crate::tests::range_of;
use crate::{FileKind, Opened, Store};
use isx_protocol::message::SliceSum;
use isx_state::rows::State;
use isx_state::slice::{SLICE_ROWS, Slice, Summing, ranges_from};

/// What came of a damage. Where several apply, the last one counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Outcome {
    Harmless,
    /// The store is as a crash during its very last write leaves it.
    LastWriteLost,
    /// The scrub reported it, and every get was right.
    Scrub,
    /// A get failed, and the scrub reported it too.
    Read,
    /// A write failed, or the store refuses all reads. Either stops the node.
    Stopped,
    /// The store did not open.
    Refused,
}

/// An outcome, or how the property is broken.
pub(super) type Verdict = Result<Outcome, String>;

/// Judges a store that has just opened damaged files.
pub(super) fn start(opened: &mut Opened, history: &History, file: FileKind, damage: &Damage) -> Verdict {
    let may_lose_last = match (file, &history.last_record) {
        (FileKind::Log, Some(record)) => record.contains(&damage.place.start),
        // Only redb's header or an earlier root page can lead to an earlier commit.
        (FileKind::State, None) => {
            damage.place.start < PAGE || matches!(damage.kind, Kind::OldSector | Kind::OldPage | Kind::MisplacedPage)
        }
        _ => false,
    };
    match may_lose_last && opened.recovered == history.before_last.recovered {
        true => Ok(whole(opened, &history.before_last)?.max(Outcome::LastWriteLost)),
        false => whole(opened, &history.truth),
    }
}

/// Judges metas, votes, entries and rows.
pub(super) fn whole(opened: &mut Opened, truth: &Truth) -> Verdict {
    require(opened.recovered.replicas == truth.recovered.replicas, "wrong metas")?;
    require(opened.recovered == truth.recovered, "wrong log entries or votes")?;
    require(opened.life == truth.life, "a wrong count of starts")?;
    rows_of(opened, truth)
}

/// Writes to a damaged store, merges its runs and restarts it. None of that may turn the damage into valid data.
pub(super) fn future(mut opened: Opened, disk: &Disk, truth: &Truth, rng: &mut Rng) -> Verdict {
    let mut truth = truth.clone();
    let merged = truth
        .checkpoint(rng, &mut opened)
        .and_then(|()| truth.append(rng, &mut opened))
        .and_then(|()| merge(&mut opened, 1_000));
    let Ok(has_ended) = merged else {
        return Ok(Outcome::Stopped);
    };
    require(has_ended, "an endless merge")?;
    let outcome = rows_of(&mut opened, &truth)?;
    drop(opened);
    truth.life += 1;
    match disk.open() {
        Ok(mut opened) => Ok(whole(&mut opened, &truth)?.max(outcome)),
        Err(_) => Ok(Outcome::Refused),
    }
}

fn rows_of(opened: &mut Opened, truth: &Truth) -> Verdict {
    let Opened { store, writer, .. } = opened;
    rows(store, truth, || {
        writer
            .checkpoint(crate::CheckpointJob::new(
                crate::memory::memtable::Memtable::new(0).freeze(),
                Vec::new(),
            ))
            .is_err()
    })
}

/// Gets every key, and scans and scrubs every shard. A scrub may give no answer only if the node stops anyway.
pub(super) fn rows(store: &mut Store, truth: &Truth, mut write_fails: impl FnMut() -> bool) -> Verdict {
    let (mut get_fails, mut any_scan_fails, mut is_reported) = (false, false, false);
    for (number, shard) in SHARDS.into_iter().enumerate() {
        for (key, value) in &truth.rows[number] {
            match store.get(key) {
                Ok(found) => require(found == *value, "a wrong get")?,
                Err(_) => get_fails = true,
            }
        }
        any_scan_fails |= scan_fails(store, truth, number)?;
        if get_fails {
            // A view caches its root page until the next checkpoint. Where that is the only leaf, the scrub would read the undamaged copy.
            store.merged();
        }
        let ranges = ranges_from(&range_of(shard), &Bytes::new());
        let slice = Slice {
            shard,
            index: 1,
            ranges,
            rows: SLICE_ROWS,
            seed: 0,
        };
        let mut right = Summing::new(&slice);
        store.keep(slice);
        match store.take_kept(shard, 1).unwrap().sum() {
            SliceSum::Damaged { .. } => is_reported = true,
            SliceSum::Unread => {
                let is_broken = store.scan(b"", b"", &mut |_, _| ControlFlow::Break(())).is_err();
                require(is_broken || write_fails(), "the scrub met damage and did not report it")?;
                return Ok(Outcome::Stopped);
            }
            sum => {
                assert!(truth.present(number).all(|(key, value)| right.add(key, value)));
                require(sum == right.end(None), "a wrong sum of the scrub")?;
            }
        }
    }
    // Not shard by shard: a damaged key of one shard's block can mislead the search for another shard's block in the same leaf.
    match (is_reported, get_fails) {
        (true, true) => Ok(Outcome::Read),
        (true, false) => Ok(Outcome::Scrub),
        (false, false) if !any_scan_fails => Ok(Outcome::Harmless),
        (false, _) => Err("the scrub missed damage that fails a read".to_owned()),
    }
}

fn scan_fails(store: &Store, truth: &Truth, number: usize) -> Result<bool, String> {
    let (range, mut expected, mut is_right) = (range_of(SHARDS[number]), truth.present(number), true);
    let scanned = store.scan(&range.start.0, &range.end.0, &mut |key, value| {
        is_right = expected.next() == Some((key, value));
        if is_right {
            ControlFlow::Continue(())
        } else {
            ControlFlow::Break(())
        }
    });
    require(
        is_right && (scanned.is_err() || expected.next().is_none()),
        "a wrong scan",
    )?;
    Ok(scanned.is_err())
}

pub(super) fn require(holds: bool, otherwise: &str) -> Result<(), String> {
    holds.then_some(()).ok_or_else(|| otherwise.to_owned())
}
