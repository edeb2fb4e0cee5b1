//! What a put costs the store besides the log, and whether that grows with what the store holds.
//!
//! `cargo bench -p isx-store --bench store -- [ENTITIES] [ROUNDS]`; prints a table. Each put reads its row first, as the core does. Not a
//! test: figures depend on the machine and its disk.
mod common;

use std::time::Duration;

use bytes::Bytes;
use common::{cpu, meta, new_store};
use fastrand::Rng;
use isx_state::rows::State;
use isx_store::{Merged, Opened};

/// As many as make a checkpoint due.
const PUTS: u32 = 45_000;
const VALUE_BYTES: usize = 330;

fn main() {
    let mut numbers = std::env::args().skip(1).filter_map(|word| word.parse().ok());
    let (entities, rounds) = (numbers.next().unwrap_or(1_000_000), numbers.next().unwrap_or(16));
    let (_dir, mut opened) = new_store();
    let mut rng = Rng::with_seed(1);
    for first in (0..entities).step_by(PUTS as usize) {
        (first..(first + PUTS).min(entities)).for_each(|n| put(&mut opened, n, &mut rng));
        write_out(&mut opened);
    }
    println!("{entities} entities; us of processor time per put\n  read   put  checkpoint  merges   MiB on disk");
    for _ in 0..rounds {
        let keys: Vec<u32> = (0..PUTS).map(|_| rng.u32(..entities)).collect();
        let (mut read, mut written) = (Duration::ZERO, Duration::ZERO);
        for keys in keys.chunks(64) {
            let began = cpu();
            for &n in keys {
                assert!(opened.store.get(&key(n)).expect("readable").is_some());
            }
            let between = cpu();
            keys.iter().for_each(|&n| put(&mut opened, n, &mut rng));
            read += between - began;
            written += cpu() - between;
        }
        let (checkpoint, merges) = write_out(&mut opened);
        let us = |spent: Duration| spent.as_secs_f64() * 1e6 / f64::from(PUTS);
        println!(
            "{:6.2} {:5.2} {:11.2} {:7.2} {:13}",
            us(read),
            us(written),
            us(checkpoint),
            us(merges),
            opened.store.bytes() >> 20
        );
    }
}

/// What a checkpoint and the merges behind it take.
fn write_out(opened: &mut Opened) -> (Duration, Duration) {
    let began = cpu();
    let job = opened.store.checkpoint(vec![meta(1, 1)]);
    opened.writer.checkpoint(job).expect("the disk takes it");
    opened.store.checkpointed();
    let between = cpu();
    loop {
        opened.writer.refill().expect("the disk has it");
        match opened.writer.merge().expect("the disk takes it") {
            Merged::Nothing | Merged::Waits => return (between - began, cpu() - between),
            Merged::Synced => opened.store.merged(),
            Merged::Piece => {}
        }
    }
}

fn key(n: u32) -> Bytes {
    // Spread over the key space as those that a router makes.
    let spread = u64::from(n).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    format!("campaign\0{spread:016x}\0\u{1}").into()
}

fn put(opened: &mut Opened, n: u32, rng: &mut Rng) {
    let value: Vec<u8> = std::iter::repeat_with(|| rng.u8(..)).take(VALUE_BYTES).collect();
    opened.store.put(key(n), Some(value.into()));
}
