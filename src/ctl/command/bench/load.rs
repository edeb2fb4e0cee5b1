//! `isxctl bench`: load against a running cluster, measured without coordinated omission.
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use serde_json::{Value, json};
use tokio::task::JoinSet;

use super::document::{document, is_own};
use super::measures::{cpu, histogram, resident};
use super::soak::{HEAD, Recent, Soak};
use crate::args::{seconds, size_within};
use crate::error::CtlError;
use isx_client::{Client, ClientError};
use isx_protocol::activity::Body;
use isx_protocol::id::RequestId;
use isx_protocol::key::Position;
use isx_protocol::request::Change;
use isx_protocol::request::MESSAGE_LAGS;

/// A preload keeps this much under way, so that each log entry holds many puts. Unit: bytes.
const PRELOAD_IN_FLIGHT_BYTES: u64 = 512 << 10;

/// What each request does.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Workload {
    /// Replace a document.
    Put,
    /// Read a document (linearizable).
    Get,
    /// Half puts, half gets.
    Mix,
    /// Send messages to entities of a second service, which merge a field (see --fan-out).
    Activity,
    /// Put new keys in ascending order.
    Append,
    /// Reserve an amount from one pool, then confirm it.
    Reserve,
    /// Add 1 to a field of a document.
    Increment,
}

impl Workload {
    /// As `--workload` takes it.
    pub(super) fn name(self) -> &'static str {
        match self {
            Workload::Put => "put",
            Workload::Get => "get",
            Workload::Mix => "mix",
            Workload::Activity => "activity",
            Workload::Append => "append",
            Workload::Reserve => "reserve",
            Workload::Increment => "increment",
        }
    }
}

/// Flags of `isxctl bench`.
#[derive(Debug, Clone, clap::Args)]
pub struct BenchArgs {
    /// Type of request to send
    #[arg(long, value_enum, default_value = "put")]
    pub workload: Workload,
    /// Number of concurrent requests
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub clients: u32,
    /// Start this many requests per second (open loop); by default each client waits for its last response (closed loop)
    #[arg(long, value_name = "PER_S")]
    pub rate: Option<u32>,
    /// Size of each document
    #[arg(long, default_value = "300", value_name = "SIZE", value_parser = size_within(20..=1_000_000))]
    pub value_size: u64,
    /// Number of distinct keys, chosen uniformly; defaults to 300 with `--workload activity`
    #[arg(long, default_value_if("workload", "activity", "300"), default_value_t = 100_000, value_parser = clap::value_parser!(u32).range(1..))]
    pub keys: u32,
    /// How long to measure; Ctrl-C stops early and prints the report
    #[arg(long, default_value = "10s", value_parser = seconds, value_name = "SPAN")]
    pub duration: u64,
    /// Print throughput, latency and node resource use at this interval
    #[arg(long, value_name = "SPAN", value_parser = seconds)]
    pub every: Option<u64>,
    /// How long to run before measuring
    #[arg(long, default_value = "2s", value_parser = seconds, value_name = "SPAN")]
    pub warmup: u64,
    /// Seed for generating keys
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
    /// Put every key before the run; implied by `--workload activity`, and by `get` and `increment` without --service
    #[arg(long, default_value_if("workload", "activity", "true"))]
    pub preload: bool,
    /// Read back every acknowledged write at the end; exit with 1 if any is lost
    #[arg(long)]
    pub verify: bool,
    /// Number of receivers per write, with `--workload activity`
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=1_000))]
    pub fan_out: u32,
    /// Number of shards in the temporary benchmark service
    #[arg(long, default_value_t = 3, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=256))]
    pub presplit: u32,
    /// Key order of the temporary benchmark service
    #[arg(
        long,
        value_enum,
        default_value = "ordered",
        value_name = "ORDER",
        conflicts_with = "service"
    )]
    pub key_order: crate::command::service::create::Order,
    /// Use this existing service instead of a temporary one; the written data is kept
    #[arg(long, conflicts_with = "presplit")]
    pub service: Option<String>,
}

/// The services that the load is put on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Services {
    /// Where entities are written and read.
    pub(crate) main: String,
    /// Where the receivers of messages are.
    pub(crate) receivers: String,
}

/// What came out.
#[derive(Debug)]
pub struct Outcome {
    /// For people.
    pub text: String,
    /// For programs.
    pub json: Value,
    /// Acknowledged writes that were not found again.
    pub lost: u64,
    /// Requests that a node refused.
    pub refused: u64,
    /// What the last error said.
    pub last_error: Option<String>,
}

/// The key of number `index`: uniform over the key space like those that the router makes.
pub fn key(seed: u64, index: u32) -> String {
    RequestId(u128::from(seed) << 64 | u128::from(index)).entity_key()
}

impl Shared {
    /// The key of number `index` in this load.
    fn key(&self, index: u32) -> String {
        match self.args.workload {
            Workload::Append => format!("k{}-{index:010}", self.start_ms),
            _ => key(self.args.seed, index),
        }
    }
}

struct Shared {
    args: BenchArgs,
    services: Services,
    start: Instant,
    /// Appended keys begin with it, so that they lie behind those of earlier runs. Unit: ms since 1970.
    start_ms: u64,
    measuring: AtomicBool,
    stop: AtomicBool,
    ticket: AtomicU64,
    appended: AtomicU64,
    last_success_us: AtomicU64,
    longest_gap_us: AtomicU64,
    recent: Recent,
}

struct Worker {
    puts: Histogram<u64>,
    gets: Histogram<u64>,
    refused: u64,
    unknown: u64,
    unreachable: u64,
    timed_out: u64,
    other: u64,
    last_error: Option<String>,
    /// Documents read that the load did not write under their key.
    foreign: u64,
    /// Keys written by this worker: last acknowledged version, and whether the outcome of a later write is not known.
    written: std::collections::BTreeMap<u32, (u64, bool)>,
}

impl Worker {
    fn new() -> Self {
        Self {
            puts: histogram(),
            gets: histogram(),
            refused: 0,
            unknown: 0,
            unreachable: 0,
            timed_out: 0,
            other: 0,
            last_error: None,
            foreign: 0,
            written: std::collections::BTreeMap::new(),
        }
    }

    fn failed(&mut self, error: &ClientError) {
        match error {
            ClientError::Refused(_) => self.refused += 1,
            ClientError::Unknown { .. } => self.unknown += 1,
            ClientError::Unreachable { .. } => self.unreachable += 1,
            ClientError::TimedOut { .. } => self.timed_out += 1,
            _ => self.other += 1,
        }
        self.last_error = Some(error.to_string());
    }
}

/// Puts the keys there that the load needs; `refused` are those that a node did not take.
pub(crate) async fn prepare(
    client: &Client,
    args: &BenchArgs,
    services: &Services,
    progress: &crate::screen::Progress,
) -> u64 {
    if args.workload == Workload::Reserve {
        let is_refused = super::pool::fill(client, &services.receivers).await.is_err();
        return u64::from(is_refused) + preload(client, args, &services.main, args.clients, progress).await;
    }
    let needs_keys = matches!(args.workload, Workload::Get | Workload::Increment) && args.service.is_none();
    if !(args.preload || needs_keys) {
        return 0;
    }
    let mut refused = preload(client, args, &services.main, args.keys, progress).await;
    if args.workload == Workload::Activity {
        let receivers = args.keys.saturating_mul(args.fan_out);
        refused += preload(client, args, &services.receivers, receivers, progress).await;
    }
    refused
}

/// Runs the load. `servers` are processes on this machine whose processor time is to be counted.
pub(crate) async fn run(
    client: &Client,
    args: &BenchArgs,
    services: &Services,
    servers: &[i32],
    progress: &crate::screen::Progress,
    tell: &dyn Fn(&str) -> Result<(), CtlError>,
) -> Result<Outcome, CtlError> {
    let shared = Arc::new(Shared {
        args: args.clone(),
        services: services.clone(),
        start: Instant::now(),
        start_ms: crate::render::text::now_ms(),
        measuring: AtomicBool::new(false),
        stop: AtomicBool::new(false),
        ticket: AtomicU64::new(0),
        appended: AtomicU64::new(0),
        last_success_us: AtomicU64::new(0),
        longest_gap_us: AtomicU64::new(0),
        recent: Recent::new(args.every.map_or(0, |_| args.clients as usize)),
    });
    let mut tasks = Vec::new();
    for number in 0..args.clients {
        tasks.push(tokio::spawn(work(client.clone(), Arc::clone(&shared), number)));
    }
    progress.set_message("warming up");
    tokio::time::sleep(Duration::from_secs(args.warmup)).await;
    let (server_before, own_before) = (cpu(servers), cpu(&[std::process::id() as i32]));
    shared
        .last_success_us
        .store(shared.start.elapsed().as_micros() as u64, Relaxed);
    shared.measuring.store(true, Relaxed);
    let messages_before = messages(client, args).await;
    let began = Instant::now();
    progress.set_length(args.duration);
    progress.set_message("measuring");
    // Ctrl-C ends the load and not the report.
    let interrupted = tokio::signal::ctrl_c();
    tokio::pin!(interrupted);
    let mut soak = Soak {
        client,
        servers,
        began,
        last: began,
        cpu_us: server_before,
        rows: Vec::new(),
    };
    let mut told = args.every.map_or(Ok(()), |_| tell(HEAD));
    for second in 1..=args.duration {
        let due = began + Duration::from_secs(second);
        tokio::select! {
            () = tokio::time::sleep_until(due.into()) => progress.inc(1),
            _ = &mut interrupted => break,
        }
        if args.every.is_some_and(|every| second.is_multiple_of(every)) {
            let row = soak.row(&shared.recent).await;
            told = told.and_then(|()| tell(&row));
        }
        // The output is closed: the load ends, and what it has written is removed.
        if told.is_err() {
            break;
        }
    }
    shared.measuring.store(false, Relaxed);
    let measured = began.elapsed();
    let messages_after = messages(client, args).await;
    note_gap(&shared, shared.start.elapsed().as_micros() as u64);
    let (server_after, own_after) = (cpu(servers), cpu(&[std::process::id() as i32]));
    shared.stop.store(true, Relaxed);
    let mut total = Worker::new();
    for task in tasks {
        let Ok(worker) = task.await else { continue };
        let _ = total.puts.add(&worker.puts);
        let _ = total.gets.add(&worker.gets);
        total.refused += worker.refused;
        total.unknown += worker.unknown;
        total.unreachable += worker.unreachable;
        total.timed_out += worker.timed_out;
        total.other += worker.other;
        total.foreign += worker.foreign;
        total.last_error = worker.last_error.or(total.last_error);
        total.written.extend(worker.written);
    }
    progress.finish_and_clear();
    told?;
    let mut lost = Vec::new();
    if args.verify {
        lost = verify(client, &shared, &total).await;
    }
    let gap_us = shared.longest_gap_us.load(Relaxed);
    let mut outcome = report(
        args,
        &total,
        measured,
        gap_us,
        server_after.saturating_sub(server_before),
        own_after - own_before,
        // The time of a server that has ended is unknown.
        !servers.is_empty() && servers.iter().all(|server| resident(server) > 0),
        &lost,
        Delivered::between(&messages_before, &messages_after),
    );
    if args.every.is_some() {
        outcome.json["rows"] = soak.rows.into();
    }
    Ok(outcome)
}

/// What the nodes count of messages, summed.
async fn messages(client: &Client, args: &BenchArgs) -> BTreeMap<String, u64> {
    let mut sums = BTreeMap::new();
    if args.workload == Workload::Activity {
        for (_, status) in client.statuses().await {
            for (name, count) in status.map(|status| status.counters).unwrap_or_default() {
                if name.starts_with("messages_") {
                    *sums.entry(name).or_default() += count;
                }
            }
        }
    }
    sums
}

/// Messages applied while it was measured.
struct Delivered {
    applied: u64,
    refused: u64,
    outstanding: u64,
    /// Bound and how many needed no longer.
    within: Vec<(u64, u64)>,
}

impl Delivered {
    fn between(before: &BTreeMap<String, u64>, after: &BTreeMap<String, u64>) -> Self {
        let at = |sums: &BTreeMap<String, u64>, name: &str| sums.get(name).copied().unwrap_or(0);
        let more = |name: &str| at(after, name).saturating_sub(at(before, name));
        let within = MESSAGE_LAGS.map(|(bound, name)| (bound, more(name))).to_vec();
        Self {
            applied: more("messages_applied"),
            refused: more("messages_refused"),
            outstanding: at(after, "messages_outstanding"),
            within,
        }
    }

    /// The bound below which this share of the messages was applied after their commit. Unit: ms.
    fn quantile(&self, share: f64) -> Option<u64> {
        let wanted = (self.applied as f64 * share).ceil() as u64;
        let mut sum = 0;
        self.within.iter().find_map(|&(bound, count)| {
            sum += count;
            (sum >= wanted).then_some(bound)
        })
    }
}

async fn work(client: Client, shared: Arc<Shared>, number: u32) -> Worker {
    let args = &shared.args;
    let mut worker = Worker::new();
    // Not from `--seed`: a second run would ask for the keys in the order of the first, and find them in caches.
    let mut rng = fastrand::Rng::new();
    let mut counter: u64 = 0;
    while !shared.stop.load(Relaxed) {
        let intended = match args.rate {
            Some(rate) => {
                let ticket = shared.ticket.fetch_add(1, Relaxed);
                let at = shared.start + Duration::from_nanos(ticket * 1_000_000_000 / u64::from(rate.max(1)));
                tokio::time::sleep_until(at.into()).await;
                at
            }
            None => Instant::now(),
        };
        counter += 1;
        // Each worker has keys of its own when acknowledged writes are to be found again.
        let index = if args.workload == Workload::Append {
            shared.appended.fetch_add(1, Relaxed) as u32
        } else if args.workload == Workload::Reserve {
            number
        } else if args.verify {
            let mine = (args.keys / args.clients).max(1);
            number * mine + rng.u32(0..mine)
        } else {
            rng.u32(0..args.keys)
        };
        let key = shared.key(index);
        let put = match args.workload {
            Workload::Put | Workload::Append | Workload::Reserve | Workload::Increment => true,
            Workload::Get => false,
            Workload::Mix => rng.bool(),
            Workload::Activity => true,
        };
        let result = if args.workload == Workload::Reserve {
            super::pool::take(&client, &shared.services.main, &shared.services.receivers, &key)
                .await
                .map(|()| None)
        } else if put {
            let change = match args.workload {
                Workload::Increment => Change::Commit(isx_protocol::commit::Commit::new().inc("count", 1)),
                Workload::Activity => send(args, &shared.services.receivers, index, counter),
                _ => Change::Put(document(index, counter, args.value_size)),
            };
            let written = client.change(&shared.services.main, &key, change).await;
            written.map(|written| Some(written.version))
        } else {
            let found = client.get(&shared.services.main, &key).await;
            found.map(|entity| {
                let is_foreign = |document: &[u8]| !is_own(document, index, args.value_size);
                // A service that was there before may hold documents that the load did not write.
                let is_wrong = args.service.is_none() && entity.is_some_and(|entity| is_foreign(&entity.document));
                worker.foreign += u64::from(is_wrong);
                None
            })
        };
        let now = Instant::now();
        match result {
            Ok(version) => {
                if let Some(version) = version.filter(|_| args.verify) {
                    worker.written.insert(index, (version, false));
                }
                if shared.measuring.load(Relaxed) {
                    let us = now.saturating_duration_since(intended).as_micros() as u64;
                    let histogram = if put { &mut worker.puts } else { &mut worker.gets };
                    histogram.saturating_record(us.max(1));
                    shared.recent.record(number as usize, us.max(1));
                    note_gap(&shared, now.duration_since(shared.start).as_micros() as u64);
                }
            }
            Err(error) => {
                if put {
                    worker.written.entry(index).or_insert((0, true)).1 = true;
                }
                worker.failed(&error);
            }
        }
    }
    worker
}

fn note_gap(shared: &Shared, now_us: u64) {
    let before = shared.last_success_us.swap(now_us, Relaxed);
    shared.longest_gap_us.fetch_max(now_us.saturating_sub(before), Relaxed);
}

/// A write that sends messages to the receivers of this sender.
fn send(args: &BenchArgs, receivers: &str, index: u32, counter: u64) -> Change {
    let receiver = |n| {
        Position::new(
            receivers,
            &key(args.seed, index.wrapping_mul(args.fan_out).wrapping_add(n)),
        )
    };
    let patch = format!(r#"{{"count":{counter}}}"#).into();
    Change::Send {
        to: (0..args.fan_out).map(receiver).collect(),
        body: Box::new(Body::Merge { patch }),
    }
}

async fn preload(
    client: &Client,
    args: &BenchArgs,
    service: &str,
    keys: u32,
    progress: &crate::screen::Progress,
) -> u64 {
    progress.set_length(u64::from(keys));
    progress.set_message("preloading");
    let next = Arc::new(AtomicU64::new(0));
    // Ends with its caller, whom Ctrl-C may interrupt.
    let mut tasks = JoinSet::new();
    for _ in 0..args
        .clients
        .max(PRELOAD_IN_FLIGHT_BYTES.div_ceil(args.value_size).clamp(64, 1_024) as u32)
    {
        let (client, args, next, progress) = (client.clone(), args.clone(), Arc::clone(&next), progress.clone());
        let service = service.to_owned();
        tasks.spawn(async move {
            let mut refused = 0;
            loop {
                let index = next.fetch_add(1, Relaxed);
                if index >= u64::from(keys) {
                    return refused;
                }
                let index = index as u32;
                let put = Change::Put(document(index, 0, args.value_size));
                if let Err(error) = client.change(&service, &key(args.seed, index), put).await {
                    refused += u64::from(matches!(error, ClientError::Refused(_)));
                    progress.println(format!("preload: {error}"));
                }
                progress.inc(1);
            }
        });
    }
    let mut refused = 0;
    while let Some(ended) = tasks.join_next().await {
        refused += ended.unwrap_or_default();
    }
    progress.reset();
    refused
}

/// Reads back every key that was written; names those that are older than what was acknowledged.
async fn verify(client: &Client, shared: &Shared, total: &Worker) -> Vec<String> {
    let mut lost = Vec::new();
    for (&index, &(version, unknown)) in &total.written {
        let key = shared.key(index);
        let found = match client.get(&shared.services.main, &key).await {
            Ok(found) => found.map_or(0, |entity| entity.version),
            Err(error) => {
                lost.push(format!("{key}: could not be read: {error}"));
                continue;
            }
        };
        // A write whose outcome is not known may be there as well; no other client writes this key.
        if found < version || (found > version && !unknown) {
            lost.push(format!("{key}: acknowledged version {version}, found {found}"));
        }
    }
    lost
}

#[allow(clippy::too_many_arguments)]
fn report(
    args: &BenchArgs,
    total: &Worker,
    measured: Duration,
    gap_us: u64,
    server_us: u64,
    own_us: u64,
    local: bool,
    lost: &[String],
    delivered: Delivered,
) -> Outcome {
    let seconds = measured.as_secs_f64();
    let count = total.puts.len() + total.gets.len();
    let (keys, value_bytes) = match args.workload {
        Workload::Append => (total.puts.len(), args.value_size),
        Workload::Reserve => (args.clients.into(), 0),
        _ => (args.keys.into(), args.value_size),
    };
    let mut text = format!(
        "{} for {seconds:.1} s: {} clients, {keys} keys, {value_bytes} bytes{}\n",
        args.workload.name(),
        args.clients,
        args.rate
            .map_or_else(|| ", closed loop".to_owned(), |rate| format!(", open loop at {rate}/s")),
    );
    let ms = |us: u64| us as f64 / 1_000.0;
    let mut kinds = serde_json::Map::new();
    let written = if args.workload == Workload::Reserve {
        "reserve"
    } else {
        "put"
    };
    for (name, histogram) in [(written, &total.puts), ("get", &total.gets)] {
        if histogram.is_empty() {
            continue;
        }
        let at = |quantile| histogram.value_at_quantile(quantile);
        let rate = histogram.len() as f64 / seconds;
        text += &format!(
            "{name:<6} {rate:>10.0}/s   p50 {:.2}  p90 {:.2}  p99 {:.2}  p99.9 {:.2}  max {:.2} ms\n",
            ms(at(0.5)),
            ms(at(0.9)),
            ms(at(0.99)),
            ms(at(0.999)),
            ms(histogram.max()),
        );
        kinds.insert(
            name.to_owned(),
            json!({"count": histogram.len(), "perSecond": rate, "p50Us": at(0.5), "p90Us": at(0.9), "p99Us": at(0.99),
                   "p999Us": at(0.999), "maxUs": histogram.max()}),
        );
    }
    let is_activity = args.workload == Workload::Activity;
    let applied_per_s = delivered.applied as f64 / seconds;
    if is_activity {
        let within = |share| {
            delivered
                .quantile(share)
                .map_or("over 5000".to_owned(), |ms| format!("within {ms}"))
        };
        text += &format!(
            "applied {applied_per_s:>9.0} messages/s   p50 {}  p99 {} ms from commit to applied, {} refused, {} outstanding at the end\n",
            within(0.5),
            within(0.99),
            delivered.refused,
            delivered.outstanding,
        );
        if local && delivered.applied > 0 {
            let per_message = server_us as f64 / delivered.applied as f64;
            text += &format!("cpu    servers {per_message:.1} us per message applied, writes included\n");
        }
    }
    text += &format!("gap    longest time without a success {:.0} ms\n", ms(gap_us));
    let errors = total.refused + total.unknown + total.unreachable + total.timed_out + total.other;
    if errors > 0 {
        text += &format!(
            "errors {errors}: refused {}, unknown outcome {}, unreachable {}, timed out {}, other {}; last: {}\n",
            total.refused,
            total.unknown,
            total.unreachable,
            total.timed_out,
            total.other,
            total.last_error.as_deref().unwrap_or("-"),
        );
    } else {
        text += "errors 0\n";
    }
    let per = |us: u64| if count > 0 { us as f64 / count as f64 } else { 0.0 };
    if local {
        text += &format!(
            "cpu    servers {:.1} us per request, this program {:.1} us\n",
            per(server_us),
            per(own_us)
        );
    }
    if total.foreign > 0 {
        text += &format!(
            "wrong  {} documents read are not those that were written\n",
            total.foreign
        );
    }
    if args.verify {
        text += &format!(
            "verify {} keys read back, {} lost or doubled\n",
            total.written.len(),
            lost.len()
        );
        for line in lost.iter().take(10) {
            text += &format!("       {line}\n");
        }
    }
    let json = json!({
        "schema": "isx.bench/1", "seconds": seconds, "workload": args.workload.name(), "clients": args.clients, "keys": keys,
        "valueBytes": value_bytes, "rate": args.rate, "kinds": kinds, "longestGapUs": gap_us, "wrongDocuments": total.foreign,
        "errors": {"refused": total.refused, "unknown": total.unknown, "unreachable": total.unreachable,
                   "timedOut": total.timed_out, "other": total.other},
        "cpuUsPerRequest": {"servers": local.then(|| per(server_us)), "client": per(own_us)},
        "messages": is_activity.then(|| json!({
            "applied": delivered.applied, "perSecond": applied_per_s, "refused": delivered.refused,
            "outstanding": delivered.outstanding, "fanOut": args.fan_out,
            "p50WithinMs": delivered.quantile(0.5), "p99WithinMs": delivered.quantile(0.99),
        })),
        "verify": args.verify.then(|| json!({"keys": total.written.len(), "lost": lost.len()})),
    });
    Outcome {
        text,
        json,
        lost: lost.len() as u64 + total.foreign,
        refused: total.refused,
        last_error: total.last_error.clone(),
    }
}
