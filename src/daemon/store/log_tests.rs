//! What a start makes of the log after crashes and damage.
use super::tests::{CHECK, batch, disks, entries, meta, write};
use super::*;
use isx_state::local::Suspicion;
use isx_state::stored::ShardWrite;

fn append(opened: &mut Opened, writes: impl IntoIterator<Item = ShardWrite>) -> Result<LogSeq, WriteError> {
    let last = opened.log.append(&[])?;
    opened.log.append(&[(LogSeq(last.0 + 1), batch(writes))])
}

fn checkpoint(opened: &mut Opened, shard: u64, applied: u64) {
    let job = opened.store.checkpoint(vec![meta(ShardId(shard), applied)]);
    let trim = opened.writer.checkpoint(job).unwrap();
    opened.store.checkpointed();
    opened.log.trim(trim).unwrap();
}

fn restart(disk: &SimDisk, opened: Opened, chance: u64) -> Opened {
    drop(opened);
    disk.crash(chance);
    disk.open(CHECK).unwrap()
}

fn suspicion(opened: &Opened) -> Option<Suspicion> {
    Suspicion::load(&opened.store).unwrap()
}

#[test]
fn a_crash_while_a_segment_begins_revives_no_replaced_entry() {
    for (syncs, disk) in (0..5).flat_map(|syncs| disks().map(|disk| (syncs, disk))) {
        let mut o = disk.open(CHECK).unwrap();
        append(&mut o, [write(1, [(1, 4), (1, 5), (1, 6)]), write(9, [(1, 1)])]).unwrap();
        append(&mut o, [write(1, [(2, 5)])]).unwrap();
        checkpoint(&mut o, 1, 5);
        append(&mut o, [write(9, [(1, 2)])]).unwrap();
        append(&mut o, []).unwrap();
        checkpoint(&mut o, 9, 2);
        disk.power_off_at_sync(SimFile::Log, syncs);
        let _ = append(&mut o, []);
        assert_eq!(entries(&restart(&disk, o, 0).recovered), [], "sync {syncs}");
    }
}

#[test]
fn dropping_an_older_segment_does_not_lower_a_floor() {
    for disk in disks() {
        let mut o = disk.open(CHECK).unwrap();
        append(&mut o, [write(1, [(1, 3)]), write(9, [(1, 1)])]).unwrap();
        append(&mut o, [write(1, [(1, 4)]), write(8, [(1, 1)])]).unwrap();
        append(&mut o, [write(1, [(1, 5), (1, 6)]), write(9, [(1, 2)])]).unwrap();
        append(&mut o, [write(1, [(2, 5)])]).unwrap();
        for (shard, applied) in [(1, 5), (8, 1)] {
            append(&mut o, []).unwrap();
            checkpoint(&mut o, shard, applied);
            append(&mut o, []).unwrap();
        }
        assert_eq!(entries(&restart(&disk, o, 0).recovered), [(9, 1, 1), (9, 2, 1)]);
    }
}

/// Each write has its own segment, entries are often replaced, and the power fails at any sync of an append.
#[test]
fn random_crashes_neither_lose_nor_revive_entries() {
    for seed in 0..150 {
        let mut rng = fastrand::Rng::with_seed(seed);
        let [disk, _] = disks();
        let mut o = disk.open(CHECK).unwrap();
        // For each shard: the applied index, and the terms of the entries behind it.
        let mut logs: [(u64, Vec<u64>); 4] = Default::default();
        for term in 1..60 {
            let shard = rng.usize(..logs.len());
            let (applied, tail) = &mut logs[shard];
            if rng.bool() {
                *applied += std::mem::take(tail).len() as u64;
                checkpoint(&mut o, shard as u64, *applied);
            }
            if rng.u8(..5) == 0 {
                disk.power_off_at_sync(SimFile::Log, rng.u32(..5));
                let _ = append(&mut o, []);
                o = restart(&disk, o, rng.u64(..));
                let mut found = entries(&o.recovered);
                found.sort_unstable();
                let expected = (0..).zip(&logs).flat_map(|(shard, (applied, tail))| {
                    (applied + 1..)
                        .zip(tail)
                        .map(move |(index, &term)| (shard, index, term))
                });
                assert_eq!(found, expected.collect::<Vec<_>>(), "seed {seed}, step {term}");
            }
            let mut writes = Vec::new();
            for (shard, (applied, tail)) in (0..).zip(&mut logs) {
                if rng.u8(..3) == 0 {
                    tail.truncate(rng.usize(..=tail.len()));
                    let (first, count) = (*applied + 1 + tail.len() as u64, rng.usize(1..5));
                    tail.extend(std::iter::repeat_n(term, count));
                    writes.push(write(shard, (first..).take(count).map(|index| (term, index))));
                }
            }
            append(&mut o, writes).unwrap();
        }
    }
}

#[test]
fn a_discarded_record_marks_the_store_until_the_loss_is_accepted() {
    for chance in 0..63 {
        let disk = SimDisk::modelled();
        let mut o = disk.open(CHECK).unwrap();
        append(&mut o, [write(1, [(1, 1)])]).unwrap();
        o = restart(&disk, o, 0);
        assert_eq!(suspicion(&o), None);
        append(&mut o, [write(1, [(1, 2)])]).unwrap();
        disk.damage_log_tail(chance);
        o = restart(&disk, o, 0);
        assert_eq!(entries(&o.recovered), [(1, 1, 1)]);
        if chance % 2 == 0 {
            append(&mut o, []).unwrap();
            o = restart(&disk, o, 0);
        }
        assert_eq!(suspicion(&o), Some(Suspicion::DiscardedTail), "{chance}");
        assert!(o.accept_loss().unwrap());
        assert_eq!(suspicion(&restart(&disk, o, 0)), None);
    }
}
