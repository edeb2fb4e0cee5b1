//! Keeps reads from the disk off the core's thread.
//!
//! The core reads rows synchronously. While the state file is in the kernel's page cache that takes microseconds, and this module does
//! nothing. Once reads wait for the device, other threads load the entities of requests before the core sees the requests, and the
//! entities of log entries before the core hears that the entries are synced. They also load listings, forwarded reads, the sessions
//! of messages, and the next pages of long scans.
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

use super::clients::accounts::Account;
use isx_protocol::inbox::InboxQuery;
use isx_protocol::key::{KeyOrder, Position, RowKind, row_key, work_key};
use isx_protocol::message::Message;
use isx_protocol::parcel::Content;
use isx_protocol::request::{Change, ListContent, Request};
use isx_state::command::{Command, Payload};
use isx_state::entity::messages::message::{partner_row, source_row};
use isx_state::entity::schemas::schema::child_rest;
use isx_state::limits::LOOK_ROWS_MAX;
use isx_state::stored::{LogBatch, LogSeq};
use isx_store::{FileReader, Reads};

/// Reads under way at once, for callers and again for the log. Unit: threads.
const THREADS: usize = 8;
/// A thread gets as many rows as will make it wait so often: waking a thread costs more than several rows that are in memory. Unit: reads.
const WAITS_PER_THREAD: usize = 4;
/// Callers take turns after so many at the latest. Unit: rows.
const ROWS_PER_THREAD_MAX: usize = 64;
/// How often the store is asked how long reads have waited.
const LOOK_EVERY: Duration = Duration::from_millis(100);
/// Reads that wait so long between two looks turn loading ahead on.
const COLD_WAIT: Duration = Duration::from_millis(4);
/// The same where no core is to spare. Loading ahead takes about 5 us for each row, and there the core's thread would have had that time.
const COLD_WAIT_ON_FEW_CORES: Duration = Duration::from_millis(25);
/// Unit: cores.
const FEW_CORES: usize = 3;
/// Rows are loaded ahead for so long after the last such reads. Unit: looks.
const COLD_FOR: u32 = 4;

/// Messages at the front of an inbox that are loaded. Unit: rows.
const INBOX_ROWS: usize = 16;

/// What the core is about to read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Load {
    Entity(Position),
    /// An entity with the header and the first messages of its inbox.
    Inbox(Position),
    Row(Bytes),
    Range {
        from: Bytes,
        to: Bytes,
        rows: usize,
        backward: bool,
    },
    /// The rows that follow this one of an entity.
    RowsOf(Position, RowKind, Vec<u8>),
}

impl Load {
    fn run(&self, reader: &FileReader) {
        match self {
            // Only the core knows the key order of a service.
            Self::Entity(entity) => {
                _ = reader.load(&head_row(entity)) || reader.load(&head_row(&KeyOrder::Hashed.place(entity.clone())))
            }
            Self::Inbox(entity) => {
                for entity in [entity, &KeyOrder::Hashed.place(entity.clone())] {
                    reader.load(&head_row(entity));
                    if reader.load(&work_key(entity, RowKind::Inbox, &[])) {
                        let [from, to] = [b"m", b"n"].map(|table| row_key(entity, RowKind::Queued, table));
                        reader.load_range(&from, &to, INBOX_ROWS);
                    }
                }
            }
            Self::Row(row) => _ = reader.load(row),
            Self::Range {
                from,
                to,
                rows,
                backward: false,
            } => reader.load_range(from, to, *rows),
            Self::Range { from, to, rows, .. } => reader.load_range_backward(from, to, *rows),
            Self::RowsOf(entity, kind, rest) => {
                for entity in [entity, &KeyOrder::Hashed.place(entity.clone())] {
                    if reader.load(&head_row(entity)) {
                        reader.load_range(
                            &row_key(entity, *kind, rest),
                            &row_key(entity, *kind, &[0xff]),
                            LOOK_ROWS_MAX,
                        );
                    }
                }
            }
        }
    }
}

/// Loads rows on other threads while the file is not in memory.
pub(super) struct ReadAhead {
    reader: FileReader,
    is_cold: AtomicBool,
    /// See [`WAITS_PER_THREAD`]. Unit: rows.
    rows_per_thread: AtomicUsize,
    /// Callers share these; the log never waits for them.
    pub(super) threads: Arc<Semaphore>,
    runtime: Handle,
}

impl ReadAhead {
    /// Starts to watch the store's reads, for as long as the result lives.
    pub(super) fn start(reader: FileReader, cold_wait: Duration) -> Arc<Self> {
        let this = Arc::new(Self {
            reader,
            is_cold: AtomicBool::new(false),
            rows_per_thread: AtomicUsize::new(WAITS_PER_THREAD),
            threads: Arc::new(Semaphore::new(THREADS)),
            runtime: Handle::current(),
        });
        tokio::spawn(watch(Arc::downgrade(&this), cold_wait));
        let ahead = Arc::downgrade(&this);
        this.reader.on_next_page(move |from, to, rows| {
            if let Some(ahead) = ahead.upgrade()
                && let Ok(permit) = ahead.threads.clone().try_acquire_owned()
            {
                ahead.runtime.spawn_blocking(ahead.job(
                    &[Load::Range {
                        from,
                        to,
                        rows,
                        backward: false,
                    }],
                    permit,
                ));
            }
        });
        this
    }

    /// The rows to load before these requests are handed in. Most writes are left to [`Self::entries`].
    pub(super) fn rows_of<'r>(&self, requests: impl Iterator<Item = &'r Request>) -> Vec<Load> {
        match self.is_cold.load(Ordering::Relaxed) {
            true => requests.filter_map(row_of_request).collect(),
            false => Vec::new(),
        }
    }

    /// Loads rows for a caller. Each principal has one place in the queue for threads, however many streams it opens.
    pub(super) async fn load(&self, account: &Account, rows: Vec<Load>) {
        if rows.is_empty() {
            return;
        }
        let mut reads = JoinSet::new();
        // Small parts, so that callers take turns.
        for part in rows.chunks(self.rows_per_thread.load(Ordering::Relaxed)) {
            let _place = account.reading.lock().await;
            let permit = self.threads.clone().acquire_owned().await;
            reads.spawn_blocking(self.job(part, permit));
        }
        while reads.join_next().await.is_some() {}
    }

    /// Takes the forwarded reads out of a peer's messages, and passes them to `loaded` once their rows are in memory. They stay if
    /// no thread is free, because the peer's other messages must not wait.
    pub(super) fn forwarded(&self, messages: &mut Vec<Message>, loaded: impl FnOnce(Vec<Message>) + Send + 'static) {
        let Some(Ok(permit)) = self
            .is_cold
            .load(Ordering::Relaxed)
            .then(|| self.threads.clone().try_acquire_owned())
        else {
            return;
        };
        let load = |message: &Message| match message {
            Message::Forward { request, .. } if request.id().is_none() => row_of_request(request),
            _ => None,
        };
        let reads: Vec<Message> = messages.extract_if(.., |message| load(message).is_some()).collect();
        if !reads.is_empty() {
            let job = self.job(&Vec::from_iter(reads.iter().filter_map(load)), permit);
            self.runtime.spawn_blocking(move || {
                job();
                loaded(reads);
            });
        }
    }

    /// Begins to load the entities that these entries change. The returned function blocks until that has ended.
    pub(super) fn entries(&self, batches: &[(LogSeq, LogBatch)]) -> Option<impl FnOnce() + use<>> {
        if !self.is_cold.load(Ordering::Relaxed) {
            return None;
        }
        let rows = rows_of_entries(batches);
        // Nothing is sent: the receiver returns when the last job has dropped its sender.
        let (running, ended) = std::sync::mpsc::channel::<()>();
        let least = self.rows_per_thread.load(Ordering::Relaxed);
        for part in rows.chunks(rows.len().div_ceil(THREADS).max(least)) {
            self.runtime.spawn_blocking(self.job(part, running.clone()));
        }
        Some(move || _ = ended.recv())
    }

    /// Loads rows, then drops `held`.
    fn job<H>(&self, rows: &[Load], held: H) -> impl FnOnce() + use<H> {
        let (reader, rows) = (self.reader.clone(), rows.to_vec());
        move || {
            rows.iter().for_each(|load| load.run(&reader));
            drop(held);
        }
    }
}

/// How long reads may wait for the device between two looks before rows are loaded ahead.
pub(super) fn cold_wait() -> Duration {
    match std::thread::available_parallelism() {
        Ok(cores) if cores.get() <= FEW_CORES => COLD_WAIT_ON_FEW_CORES,
        _ => COLD_WAIT,
    }
}

async fn watch(ahead: Weak<ReadAhead>, cold_wait: Duration) {
    let mut cold_for = 0_u32;
    while let Some(ahead) = ahead.upgrade() {
        let reads = ahead.reader.take_reads();
        ahead.rows_per_thread.store(rows_per_thread(reads), Ordering::Relaxed);
        cold_for = match reads.waited >= cold_wait {
            true => COLD_FOR,
            false => cold_for.saturating_sub(1),
        };
        ahead.is_cold.store(cold_for > 0, Ordering::Relaxed);
        drop(ahead);
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

fn rows_per_thread(Reads { rows, waits, .. }: Reads) -> usize {
    let rows_per_wait = (rows / waits.max(1)) as usize;
    (rows_per_wait * WAITS_PER_THREAD).clamp(WAITS_PER_THREAD, ROWS_PER_THREAD_MAX)
}

fn head_row(entity: &Position) -> Bytes {
    row_key(entity, RowKind::Head, &[])
}

fn row_of_request(request: &Request) -> Option<Load> {
    let range = |from: &Position, to: &Position, limit: u32, backward| Load::Range {
        from: from.0.clone(),
        to: to.0.clone(),
        rows: (limit as usize + 1).min(LOOK_ROWS_MAX),
        backward,
    };
    match request {
        Request::List {
            from,
            to,
            limit,
            content,
        } => {
            let backward = matches!(content, ListContent::Candidates { backward: true });
            Some(range(from, to, *limit, backward))
        }
        Request::Children {
            service,
            key,
            relation,
            after,
        } => Some(Load::RowsOf(
            Position::new(service, key),
            RowKind::Relation,
            child_rest(relation, after),
        )),
        Request::Reservations { service, key, .. } => Some(Load::RowsOf(
            Position::new(service, key),
            RowKind::Tentative,
            Vec::new(),
        )),
        Request::Get { service, key }
        | Request::History { service, key }
        | Request::ShowRequest { service, key, .. } => Some(Load::Entity(Position::new(service, key))),
        Request::Inbox {
            service,
            key,
            query: InboxQuery::Show { .. } | InboxQuery::Reply { .. },
        } => Some(Load::Inbox(Position::new(service, key))),
        // A leader reads the document to estimate what a patch will write.
        Request::Write {
            write, dry_run: false, ..
        } if matches!(write.change, Change::Patch(_) | Change::Commit(_)) => {
            Some(Load::Entity(Position::new(&write.service, &write.key)))
        }
        _ => None,
    }
}

fn rows_of_entries(batches: &[(LogSeq, LogBatch)]) -> Vec<Load> {
    let entries = batches
        .iter()
        .flat_map(|(_, batch)| &batch.shards)
        .flat_map(|write| &write.entries);
    let payloads = entries.filter_map(|entry| Payload::decode(&entry.data).ok());
    let mut rows = Vec::new();
    for command in payloads.flat_map(|payload| payload.commands) {
        match command {
            _ if let Some(write) = command.as_write() => {
                let entity = Position::new(&write.service, &write.key);
                rows.push(match write.change {
                    Change::Inbox(_) => Load::Inbox(entity),
                    _ => Load::Entity(entity),
                })
            }
            Command::Deliver(parcels) => rows.extend(parcels.iter().flat_map(|parcel| {
                let needs_head = !matches!(parcel.content, Content::Close { .. });
                let head = needs_head.then(|| Load::Entity(parcel.to.clone()));
                let needs_mark = !matches!(parcel.content, Content::Update { .. });
                head.into_iter()
                    .chain(needs_mark.then(|| Load::Row(source_row(&parcel.to, &parcel.from))))
            })),
            Command::Acknowledge(all) => {
                rows.extend(all.iter().map(|known| Load::Row(partner_row(&known.from, &known.to))))
            }
            Command::Reclaim { rows: nominated, .. } => rows.extend(nominated.into_iter().map(Load::Row)),
            Command::Due(timers) => rows.extend(timers.iter().map(|timer| Load::Entity(timer.entity.clone()))),
            _ => {}
        }
    }
    rows
}
