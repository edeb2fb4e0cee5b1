//! Segments on a medium in memory.
use std::sync::{Arc, Mutex};

use super::*;

/// Bytes in memory.
#[derive(Clone, Default)]
struct Memory(Arc<Mutex<Vec<u8>>>);

impl Medium for Memory {
    fn places(&self) -> u32 {
        (self.0.lock().unwrap().len() as u64 / self.place_bytes()) as u32
    }

    fn place_bytes(&self) -> u64 {
        8 * BLOCK
    }

    fn read(&self, at: u64, into: &mut [u8]) -> io::Result<()> {
        into.copy_from_slice(&self.0.lock().unwrap()[at as usize..at as usize + into.len()]);
        Ok(())
    }

    fn write(&mut self, at: u64, blocks: &[u8]) -> io::Result<()> {
        assert_eq!(blocks.as_ptr().align_offset(BLOCK as usize), 0);
        self.0.lock().unwrap()[at as usize..at as usize + blocks.len()].copy_from_slice(blocks);
        Ok(())
    }

    fn add_place(&mut self) -> io::Result<()> {
        let bytes = self.place_bytes() as usize;
        let mut content = self.0.lock().unwrap();
        let length = content.len() + bytes;
        content.resize(length, 0);
        Ok(())
    }
}

fn append(log: &mut Segments, number: u64, length: usize, gone: Vec<u64>) -> u64 {
    let record = Record::Writes {
        last: LogSeq(number),
        gone,
        floors: Vec::new(),
        batches: vec![number as u8; length],
    };
    log.append(&record, Vec::new).expect("written")
}

/// The numbers and lengths of all records that are found.
fn found(memory: &Memory) -> Result<Vec<(u64, usize)>, Fault> {
    let copy = Memory(Arc::new(Mutex::new(memory.0.lock().unwrap().clone())));
    let (mut log, mut records) = (Segments::open(Box::new(copy))?, Vec::new());
    log.read_all(|_, record: Record<Vec<u8>>| {
        if let Record::Writes { last, batches, .. } = record {
            assert!(batches.iter().all(|&byte| byte == last.0 as u8));
            records.push((last.0, batches.len()));
        }
        Ok(())
    })?;
    Ok(records)
}

/// Records of all lengths, some over several places; a segment goes now and then, and its room is used again.
fn written() -> (Memory, Vec<(u64, usize)>) {
    let (memory, owner) = (
        Memory::default(),
        StoreIdentity {
            cluster: ClusterId(1),
            node: NodeId(2),
            store_id: 3,
        },
    );
    let mut log = Segments::create(Box::new(memory.clone()), owner).expect("made");
    let (mut records, mut segments) = (Vec::new(), Vec::new());
    for number in 1..=40 {
        let length = [10, 5_000, 100, 60_000, 4_080, 0][number as usize % 6];
        let gone: Vec<u64> = match segments.first() {
            Some(&first) if number % 5 == 0 && first != log.newest() => vec![first],
            _ => Vec::new(),
        };
        segments.retain(|segment| !gone.contains(segment));
        records.retain(|(segment, _)| !gone.contains(segment));
        let segment = append(&mut log, number, length, gone);
        if segments.last() != Some(&segment) {
            segments.push(segment);
        }
        records.push((segment, (number, length)));
    }
    (memory, records.into_iter().map(|(_, record)| record).collect())
}

#[test]
fn what_was_appended_is_found() {
    let (memory, records) = written();
    assert_eq!(found(&memory).expect("whole"), records);
    assert!(records.len() < 40, "some are gone");
}

/// Whichever block is damaged: that is told, or nothing is missing but the last record, as after a crash.
#[test]
fn a_damaged_block_never_hides_what_was_synced() {
    let (memory, records) = written();
    let length = memory.0.lock().unwrap().len();
    let (mut told, mut whole, mut torn) = (0, 0, 0);
    for block in 0..length / BLOCK as usize {
        let at = block * BLOCK as usize + block % 24;
        memory.0.lock().unwrap()[at] ^= 0x10;
        match found(&memory) {
            Err(_) => told += 1,
            Ok(found) if found == records => whole += 1,
            Ok(found) => {
                // What that one let go is there again, and counts no more.
                let is_all = found.ends_with(&records[..records.len() - 1]);
                assert!(is_all, "block {block}: {found:?}");
                torn += 1;
            }
        }
        memory.0.lock().unwrap()[at] ^= 0x10;
    }
    assert!(told > 20 && whole > 5 && torn == 1, "{told} {whole} {torn}");
}

fn has_discarded_tail(memory: &Memory) -> Result<bool, Fault> {
    let mut log = Segments::open(Box::new(memory.clone()))?;
    log.read_all(|_, _: Record<Vec<u8>>| Ok(()))?;
    Ok(log.has_discarded_tail())
}

#[test]
fn an_erased_end_is_reported() {
    let (sound, records) = written();
    assert!(!has_discarded_tail(&sound).unwrap());
    let bytes = sound.0.lock().unwrap().clone();
    let mut shortened = 0;
    for (start, value) in (0..bytes.len())
        .step_by(BLOCK as usize)
        .flat_map(|at| [(at, 0x00), (at, 0xff)])
    {
        let mut erased = bytes.clone();
        let place = sound.place_bytes() as usize;
        erased[start..(start / place + 1) * place].fill(value);
        let memory = Memory(Arc::new(Mutex::new(erased)));
        if found(&memory).is_ok_and(|found| found != records) {
            assert!(has_discarded_tail(&memory).unwrap(), "from byte {start}");
            shortened += 1;
        }
    }
    assert!(shortened > 0);
}

#[test]
fn a_record_that_ends_in_zeros_leaves_no_block_that_looks_erased() {
    let (memory, _) = written();
    let mut log = Segments::open(Box::new(memory.clone())).unwrap();
    log.read_all(|_, _: Record<Vec<u8>>| Ok(())).unwrap();
    for length in 4_060..4_090 {
        let (last, batches) = (LogSeq(length as u64), (vec![1_u8; length], 0_u8, 0_u8));
        let record = Record::Writes {
            last,
            gone: Vec::new(),
            floors: Vec::new(),
            batches,
        };
        log.append(&record, Vec::new).unwrap();
    }
    assert!(!memory.0.lock().unwrap().chunks(BLOCK as usize).any(is_erased));
}
