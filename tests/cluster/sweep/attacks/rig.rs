//! What every attack is measured with: a cluster of real processes, a client that means well, and the attacked process's
//! memory.
//!
//! | variable | meaning | without it |
//! |---|---|---|
//! | `ISX_ATTACK_SIZE` | callers, or what an attack counts, times this | 1: small |
//! | `ISX_ATTACK_SECONDS` | how long an attack lasts | 2 |
//! | `ISX_ATTACK_STRICT` | the good client's p99 is judged too: on a quiet machine, with a release build | it is told |
use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use isx::client::{Client, ConnectOptions};
use isx::protocol::codec;
use isx::protocol::hello::HelloReply;
use isx::protocol::request::{Request, RequestFrame, ResponseFrame};
use isx_security::ca::Pin;
use isx_security::tls::{CLUSTER_NAME, client_config, joining_config};
use tokio::time::{sleep, timeout};

use crate::support::wire::{Frames, hello};
use crate::support::{Cluster, PATIENCE, variable};

/// What an attack may make a node take above its rest. Unit: bytes.
const MEMORY_MAX: u64 = 150 << 20;
/// A good client's p99 may be this many times what it is in quiet, or [`P99_MAX`].
const P99_TIMES: u32 = 3;
const P99_MAX: Duration = Duration::from_millis(5);
/// How long the good client is watched before the attack.
const QUIET: Duration = Duration::from_secs(1);

/// `count` in a small run, more in a large one.
pub fn sized(count: u64) -> u64 {
    count * variable("ISX_ATTACK_SIZE", 1)
}

/// How long an attack lasts.
pub fn lasting() -> Duration {
    Duration::from_secs(variable("ISX_ATTACK_SECONDS", 2))
}

/// What attackers need to know.
pub struct Target {
    /// Where the attacked node listens.
    pub address: std::net::SocketAddr,
    ca_pem: String,
    certificate: (String, String),
}

/// How an attack went.
#[derive(Debug)]
pub struct Measured {
    pub rest: u64,
    pub peak: u64,
    pub under: Duration,
    pub requests: usize,
    pub log_bytes: u64,
}

/// Resident memory of a process of ours. Unit: bytes.
pub fn resident(pid: u32) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).expect("it runs");
    let line = status.lines().find(|line| line.starts_with("VmRSS:"));
    let kib = line.and_then(|line| line.split_whitespace().nth(1)).expect("VmRSS");
    kib.parse::<u64>().expect("a number") << 10
}

/// Puts and gets in turn until told to stop; what each took. On a thread of its own, or it would wait for the attackers.
fn good_client(options: ConnectOptions, stop: Arc<AtomicBool>) -> std::thread::JoinHandle<Vec<Duration>> {
    let serve = async move {
        let client = Client::connect(options).await.expect("a node answers");
        let mut took = Vec::new();
        for n in 0u64.. {
            if stop.load(Ordering::Relaxed) {
                break;
            }
            let (key, began) = (format!("k-{}", n % 50), Instant::now());
            match n % 2 {
                0 => drop(
                    client
                        .put("campaign", &key, r#"{"n":1}"#)
                        .await
                        .expect("a good client is served"),
                ),
                _ => drop(client.get("campaign", &key).await.expect("a good client is served")),
            }
            took.push(began.elapsed());
            sleep(Duration::from_millis(1)).await;
        }
        took
    };
    std::thread::spawn(|| {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        runtime.expect("a runtime").block_on(serve)
    })
}

/// The p99 of a good client while no client attacks.
async fn in_quiet(options: &ConnectOptions) -> Duration {
    let stop = Arc::new(AtomicBool::new(false));
    let good = good_client(options.clone(), stop.clone());
    sleep(QUIET).await;
    stop.store(true, Ordering::Relaxed);
    p99(good.join().expect("it was served"))
}

fn p99(mut took: Vec<Duration>) -> Duration {
    took.sort();
    took.get(took.len().saturating_sub(1) * 99 / 100)
        .copied()
        .unwrap_or_default()
}

/// Runs `attack` against node 1 of a cluster of three while a good client works, and judges what it cost.
pub async fn measure<F: Future<Output = ()>>(name: &str, attack: impl FnOnce(Arc<Target>) -> F) -> (Cluster, Measured) {
    let cluster = Cluster::start();
    let client = cluster.client().await;
    client.put("campaign", "first", "{}").await.expect("it serves");
    let read = |path: &std::path::Path| std::fs::read_to_string(path).expect("a file of the context");
    let context = &cluster.context;
    let target = Arc::new(Target {
        address: cluster.address(0),
        ca_pem: read(&context.ca),
        certificate: (read(&context.certificate), read(&context.key)),
    });
    let pid = cluster.nodes[0].as_ref().expect("it runs").id();
    let log = cluster.home.path("c/n1/log");
    let log_bytes = || std::fs::metadata(&log).map_or(0, |log| log.len());

    let mut options = ConnectOptions::from(context.clone());
    options.timeout = PATIENCE;
    let before = in_quiet(&options).await;

    let (rest, log_before) = (resident(pid), log_bytes());
    let stop = Arc::new(AtomicBool::new(false));
    let good = good_client(options.clone(), stop.clone());
    let watched = stop.clone();
    let watch = tokio::spawn(async move {
        let mut peak = 0;
        while !watched.load(Ordering::Relaxed) {
            peak = peak.max(resident(pid));
            sleep(Duration::from_millis(20)).await;
        }
        peak
    });
    attack(target).await;
    stop.store(true, Ordering::Relaxed);
    let peak = watch.await.expect("the node lives");
    let good = tokio::task::spawn_blocking(|| good.join());
    let took = timeout(PATIENCE, good).await.expect("it goes on");
    let took = took.expect("no panic").expect("it was served");
    // The machine and its disk have moods: what a quiet client sees behind the attack counts as well.
    let quiet = before.max(in_quiet(&options).await);
    let measured = Measured {
        rest,
        peak,
        requests: took.len(),
        under: p99(took),
        log_bytes: log_bytes() - log_before,
    };
    println!(
        "{name}: memory {} MB at rest, {} MB at most; p99 {:?} in quiet, {:?} under attack ({} requests); {} bytes of log",
        rest >> 20,
        peak >> 20,
        quiet,
        measured.under,
        measured.requests,
        measured.log_bytes
    );
    assert!(peak <= rest + MEMORY_MAX, "{name} costs {} MB", (peak - rest) >> 20);
    if std::env::var_os("ISX_ATTACK_STRICT").is_some() {
        let most = (quiet * P99_TIMES).max(P99_MAX);
        assert!(
            measured.under <= most,
            "{name}: p99 {:?}, at most {most:?}",
            measured.under
        );
    }
    // Who means well gets in, not only who was in.
    let late = cluster.client().await;
    late.put("campaign", "late", "{}").await.expect("it serves");
    (cluster, measured)
}

/// A caller.
pub struct Caller {
    pub connection: quinn::Connection,
    pub frames: Frames,
}

impl Target {
    /// Dials without a certificate.
    pub async fn dial_stranger(&self, endpoint: &quinn::Endpoint) -> Option<quinn::Connection> {
        let config = joining_config(Pin::of_pem(&self.ca_pem).expect("a certificate")).expect("usable");
        self.dial(endpoint, config).await
    }

    /// Dials with the operator's certificate.
    pub async fn dial_client(&self, endpoint: &quinn::Endpoint) -> Option<quinn::Connection> {
        let config = client_config(&self.ca_pem, &self.certificate.0, &self.certificate.1).expect("usable");
        self.dial(endpoint, config).await
    }

    async fn dial(&self, endpoint: &quinn::Endpoint, mut config: quinn::ClientConfig) -> Option<quinn::Connection> {
        let mut transport = quinn::TransportConfig::default();
        transport.keep_alive_interval(Some(Duration::from_millis(500)));
        config.transport_config(Arc::new(transport));
        let connecting = endpoint.connect_with(config, self.address, CLUSTER_NAME).ok()?;
        timeout(Duration::from_secs(5), connecting).await.ok()?.ok()
    }
}

impl Caller {
    /// Says hello; `None` where it is not let in.
    pub async fn greet(connection: quinn::Connection) -> Option<Self> {
        let mut frames = Frames::new(connection.open_bi().await.ok()?);
        frames.write(&hello()).await?;
        match timeout(Duration::from_secs(5), frames.read()).await.ok()?? {
            HelloReply::Welcome { .. } => Some(Self { connection, frames }),
            HelloReply::Refused(_) => None,
        }
    }

    /// Bytes as a frame, whatever they are.
    pub async fn write_frame(&mut self, content: &[u8]) -> Option<()> {
        let length = (content.len() as u32 + 1).to_le_bytes();
        let frame = [&length[..], &[codec::FRAME_FORMAT], content].concat();
        self.frames.send.write_all(&frame).await.ok()
    }

    pub async fn ask(&mut self, request: Request) -> Option<ResponseFrame> {
        let frame = RequestFrame {
            tag: 1,
            timeout_ms: 5_000,
            request,
        };
        self.frames.write(&frame).await?;
        timeout(Duration::from_secs(10), self.frames.read()).await.ok()?
    }
}
