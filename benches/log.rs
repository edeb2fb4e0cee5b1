//! What one group commit of the write-ahead log costs: wall time and processor time, by how much it holds.
//!
//! `cargo bench -p isx-store --bench log`; prints a table. Not a test: figures depend on the machine and its disk.
mod common;

use std::time::{Duration, Instant};

use bytes::Bytes;
use common::{cpu, meta, new_store};
use isx_protocol::id::ShardId;
use isx_state::stored::{LogBatch, LogSeq, ShardWrite};
use raft::eraftpb::{Entry, HardState};

const SHARDS: u64 = 7;
const COMMITS: u64 = 4_000;
/// Commits between two checkpoints.
const CHECKPOINT: u64 = 1_000;

fn main() {
    println!("entries  bytes  commit us: mean   p50   p99   cpu us");
    for (entries, bytes) in [(1, 400), (4, 400), (16, 400), (64, 400), (256, 400)] {
        measure(entries, bytes);
    }
}

fn measure(entries: u64, bytes: usize) {
    let (_dir, mut opened) = new_store();
    let mut next = [2u64; SHARDS as usize];
    let mut took = Vec::new();
    let cpu_before = cpu();
    let mut checkpoint_cpu = Duration::ZERO;
    for n in 1..=COMMITS {
        let shards = (0..SHARDS)
            .filter_map(|shard| {
                let count = (entries + (n + shard) % SHARDS) / SHARDS;
                let count = if entries < SHARDS {
                    u64::from(shard == n % SHARDS) * entries
                } else {
                    count
                };
                let first = next[shard as usize];
                next[shard as usize] += count;
                (count > 0).then(|| ShardWrite {
                    shard: ShardId(shard),
                    hard_state: Some(HardState {
                        term: 1,
                        vote: 0,
                        commit: first,
                        ..Default::default()
                    }),
                    entries: (first..first + count)
                        .map(|index| Entry {
                            index,
                            term: 1,
                            data: Bytes::from(vec![7; bytes]),
                            ..Entry::default()
                        })
                        .collect(),
                    complete: false,
                })
            })
            .collect();
        let started = Instant::now();
        opened
            .log
            .append(&[(LogSeq(n), LogBatch { shards })])
            .expect("the disk takes it");
        took.push(started.elapsed());
        if n % CHECKPOINT == 0 {
            let before = cpu();
            let metas = (0..SHARDS).map(|shard| meta(shard, next[shard as usize] - 1)).collect();
            let job = opened.store.checkpoint(metas);
            let trim = opened.writer.checkpoint(job).expect("the disk takes it");
            opened.store.checkpointed();
            checkpoint_cpu += cpu() - before;
            opened.log.trim(trim).expect("only notes it");
        }
    }
    let spent = cpu() - cpu_before - checkpoint_cpu;
    took.sort();
    let us = |d: Duration| d.as_secs_f64() * 1e6;
    let mean = took.iter().sum::<Duration>() / COMMITS as u32;
    println!(
        "{entries:7} {:6} {:16.0} {:5.0} {:5.0} {:8.0}",
        entries as usize * bytes,
        us(mean),
        us(took[took.len() / 2]),
        us(took[took.len() / 100 * 99]),
        us(spent / COMMITS as u32)
    );
}
