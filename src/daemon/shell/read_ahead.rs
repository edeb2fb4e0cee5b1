//! Keeps reads from the disk off the core's thread.
//!
//! The core reads rows synchronously. While the state file is in the kernel's page cache that takes microseconds, and this module does
//! nothing. Once reads wait for the device, other threads load the entities of requests before the core sees the requests, and the
//! entities of log entries before the core hears that the entries are synced. Listings and an entity's other rows are not loaded ahead.
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

use super::accounts::Account;
use isx_core::command::{Command, Payload};
use isx_core::state::{LogBatch, LogSeq};
use isx_protocol::key::{KeyOrder, Position, RowKind, row_key};
use isx_protocol::request::{Change, Request};
use isx_store::FileReader;

/// Reads under way at once, for callers and again for the log. Unit: threads.
const THREADS: usize = 8;
/// Fewer are not worth another thread. Unit: rows.
const ROWS_PER_THREAD_MIN: usize = 4;
/// How often the store is asked how many reads have waited.
const LOOK_EVERY: Duration = Duration::from_millis(100);
/// Fewer between two looks cost the core less than loading ahead would. Unit: reads.
pub(super) const COLD_READS: u64 = 20;
/// Rows are loaded ahead for so long after the last such reads. Unit: looks.
const COLD_FOR: u32 = 4;

/// Loads rows on other threads while the file is not in memory.
pub(super) struct ReadAhead {
    reader: FileReader,
    is_cold: AtomicBool,
    /// Callers share these; the log never waits for them.
    pub(super) threads: Arc<Semaphore>,
    runtime: Handle,
}

impl ReadAhead {
    /// Starts to watch the store's reads, for as long as the result lives.
    pub(super) fn start(reader: FileReader, cold_reads: u64) -> Arc<Self> {
        let this = Arc::new(Self {
            reader,
            is_cold: AtomicBool::new(false),
            threads: Arc::new(Semaphore::new(THREADS)),
            runtime: Handle::current(),
        });
        tokio::spawn(watch(Arc::downgrade(&this), cold_reads));
        this
    }

    /// The rows to load before these requests are handed in. Most writes are left to [`Self::entries`].
    pub(super) fn rows_of<'r>(&self, requests: impl Iterator<Item = &'r Request>) -> Vec<Position> {
        match self.is_cold.load(Ordering::Relaxed) {
            true => requests.filter_map(row_of_request).collect(),
            false => Vec::new(),
        }
    }

    /// Loads rows for a caller. Each principal has one place in the queue for threads, however many streams it opens.
    pub(super) async fn load(&self, account: &Account, rows: Vec<Position>) {
        if rows.is_empty() {
            return;
        }
        let mut reads = JoinSet::new();
        // Small parts, so that callers take turns.
        for part in rows.chunks(ROWS_PER_THREAD_MIN) {
            let _place = account.reading.lock().await;
            let permit = self.threads.clone().acquire_owned().await;
            reads.spawn_blocking(self.job(part, permit));
        }
        while reads.join_next().await.is_some() {}
    }

    /// Begins to load the entities that these entries change. The returned function blocks until that has ended.
    pub(super) fn entries(&self, batches: &[(LogSeq, LogBatch)]) -> Option<impl FnOnce() + use<>> {
        if !self.is_cold.load(Ordering::Relaxed) {
            return None;
        }
        let rows = rows_of_entries(batches);
        // Nothing is sent: the receiver returns when the last job has dropped its sender.
        let (running, ended) = std::sync::mpsc::channel::<()>();
        for part in rows.chunks(rows.len().div_ceil(THREADS).max(ROWS_PER_THREAD_MIN)) {
            self.runtime.spawn_blocking(self.job(part, running.clone()));
        }
        Some(move || _ = ended.recv())
    }

    /// Loads rows, then drops `held`.
    fn job<H>(&self, rows: &[Position], held: H) -> impl FnOnce() + use<H> {
        let (reader, rows) = (self.reader.clone(), rows.to_vec());
        move || {
            // Only the core knows the key order of a service.
            for entity in rows.iter().filter(|entity| !reader.load(&head_row(entity))) {
                reader.load(&head_row(&KeyOrder::Hashed.place(entity.clone())));
            }
            drop(held);
        }
    }
}

async fn watch(ahead: Weak<ReadAhead>, cold_reads: u64) {
    let mut cold_for = 0_u32;
    while let Some(ahead) = ahead.upgrade() {
        cold_for = match ahead.reader.take_waits() >= cold_reads {
            true => COLD_FOR,
            false => cold_for.saturating_sub(1),
        };
        ahead.is_cold.store(cold_for > 0, Ordering::Relaxed);
        drop(ahead);
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

fn head_row(entity: &Position) -> Bytes {
    row_key(entity, RowKind::Head, &[])
}

fn row_of_request(request: &Request) -> Option<Position> {
    match request {
        Request::Get { service, key } => Some(Position::new(service, key)),
        // A leader reads the document to estimate what a patch will write.
        Request::Write(write) | Request::TracedWrite(write, _) if matches!(write.change, Change::Patch(_)) => {
            Some(Position::new(&write.service, &write.key))
        }
        _ => None,
    }
}

fn rows_of_entries(batches: &[(LogSeq, LogBatch)]) -> Vec<Position> {
    let entries = batches
        .iter()
        .flat_map(|(_, batch)| &batch.shards)
        .flat_map(|write| &write.entries);
    let payloads = entries.filter_map(|entry| Payload::decode(&entry.data).ok());
    let mut rows = Vec::new();
    for command in payloads.flat_map(|payload| payload.commands) {
        match command {
            Command::Write(write) | Command::TracedWrite(write, _) => {
                rows.push(Position::new(&write.service, &write.key))
            }
            Command::Deliver(parcels) => rows.extend(parcels.iter().map(|parcel| parcel.to.clone())),
            Command::Due(timers) => rows.extend(timers.iter().map(|timer| timer.entity.clone())),
            _ => {}
        }
    }
    rows
}
