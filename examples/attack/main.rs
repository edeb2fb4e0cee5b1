//! Attacks the nodes of a development cluster and measures a good client meanwhile.
//!
//! ```text
//! isxctl dev up
//! cargo run --release --example attack -- --seconds 5 overload
//! ```
//! Each attack runs for some seconds against one node. Its certificates are issued here with the authority's key from the
//! development directory. Meanwhile a client with another certificate reads and writes, one request at a time. The program prints
//! that client's percentiles before and during the attack, and how much each node's memory rose.
//! Exit code 1: the good client's p99 is over 3 times its quiet value and over 5 ms (10 times and 20 ms under `initials`), or a
//! node's memory rose by over 150 MB.
mod greedy;
mod initials;
mod line;

use std::error::Error;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use clap::{Parser, ValueEnum};
use isx::protocol::id::RequestId;
use isx::protocol::message::Role;
use isx::protocol::request::{Change, Condition, Request, Response, Write};
use isx_security::ca::{Authority, read_key};

use self::line::Line;

/// What is done to the node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Attack {
    /// 51,200 gets and puts in flight, of one certificate
    Overload,
    /// Listings whose answers are not read, on many streams
    Unread,
    /// As many waiting questions for changes as the node accepts
    Watches,
    /// Comparisons of a shard's replicas, requested without pause
    Verify,
    /// First packets of connections that are never opened, from many ports
    Initials,
}

#[derive(Debug, Parser)]
struct Args {
    #[arg(value_enum)]
    attack: Attack,
    /// The development cluster's directory
    #[arg(long)]
    dir: Option<PathBuf>,
    /// The node that is attacked, by the name of its directory
    #[arg(long, default_value = "n1")]
    node: String,
    /// How long
    #[arg(long, default_value_t = 5)]
    seconds: u64,
    /// First packets per second, with `initials`
    #[arg(long, default_value_t = 117_000)]
    rate: u64,
}

type Any = Box<dyn Error + Send + Sync>;

/// The cluster that is attacked, and its authority.
struct Scene {
    dir: PathBuf,
    authority: Authority,
    address: SocketAddr,
    cluster: isx::protocol::id::ClusterId,
}

impl Scene {
    fn open(args: &Args) -> Result<Self, Any> {
        let home = std::env::var_os("HOME").map(PathBuf::from).unwrap_or_default();
        let usual = home.join(".local/state/isx/dev");
        let dir = args.dir.clone().unwrap_or(usual);
        let ca_pem = std::fs::read_to_string(dir.join("ca.pem"))?;
        let config = isx_daemon::config::Config::load(&dir.join(&args.node).join("isxd.toml"))?;
        Ok(Self {
            authority: Authority::load(&ca_pem, &read_key(&dir.join("ca.key"))?)?,
            address: config.listen,
            cluster: config.cluster,
            dir,
        })
    }

    async fn dial(&self, name: &str, role: Role) -> Result<Line, Any> {
        if let Ok(line) = Line::dial(self, name, role).await {
            return Ok(line);
        }
        let order = isx::protocol::operator::Order::CreateUser {
            name: name.into(),
            role: Role::Writer,
        };
        let create = isx::protocol::request::Request::Order {
            order,
            id: isx::protocol::id::RequestId::random(),
            dry_run: false,
        };
        Line::dial(self, "operator", Role::Admin).await?.ask(create).await?;
        // The node gets the list of users with the directory's next report.
        tokio::time::sleep(std::time::Duration::from_secs(2)).await;
        Line::dial(self, name, role).await
    }

    /// Resident memory of each node. Unit: MB.
    fn memory(&self) -> Vec<(String, u64)> {
        let mut nodes: Vec<(String, u64)> = std::fs::read_dir(&self.dir)
            .into_iter()
            .flatten()
            .flatten()
            .filter_map(|entry| Some((entry.file_name().into_string().ok()?, resident(&entry.path())?)))
            .collect();
        nodes.sort();
        nodes
    }
}

fn resident(home: &Path) -> Option<u64> {
    let pid = std::fs::read_to_string(home.join("pid")).ok()?;
    let status = std::fs::read_to_string(format!("/proc/{}/status", pid.trim())).ok()?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"))?;
    Some(line.trim().trim_end_matches(" kB").parse::<u64>().ok()? / 1024)
}

/// Latencies of the good client. Unit: us.
#[derive(Default)]
struct Seen {
    gets: Vec<u64>,
    puts: Vec<u64>,
    failed: u64,
}

impl Seen {
    fn p99(times: &mut [u64]) -> u64 {
        times.sort_unstable();
        times.get(times.len() * 99 / 100).copied().unwrap_or(0)
    }
}

/// Reads and writes, one request at a time, until `stop`.
async fn good(line: &mut Line, stop: &AtomicBool) -> Result<Seen, Any> {
    let mut seen = Seen::default();
    for n in 0u64.. {
        if stop.load(Ordering::Relaxed) {
            break;
        }
        let key = format!("good-{}", n % 16);
        let is_put = n % 4 == 0;
        let request = if is_put { put(&key) } else { get(&key) };
        let began = Instant::now();
        let answer = line.ask(request).await?;
        let took = began.elapsed().as_micros() as u64;
        if matches!(answer, Response::Error(_)) {
            seen.failed += 1;
        } else if is_put {
            seen.puts.push(took);
        } else {
            seen.gets.push(took);
        }
    }
    Ok(seen)
}

fn get(key: &str) -> Request {
    Request::Get {
        service: "campaign".to_owned(),
        key: key.to_owned(),
    }
}

fn put(key: &str) -> Request {
    Request::write(
        Write {
            service: "campaign".to_owned(),
            key: key.to_owned(),
            id: RequestId::random(),
            condition: Condition::Always,
            change: Change::Put(
                br#"{"fill":"xxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxx"}"#
                    .as_slice()
                    .into(),
            ),
        },
        None,
    )
}

/// Runs the good client on a thread of its own for this time.
fn measure(scene: &Arc<Scene>, stop: &Arc<AtomicBool>) -> std::thread::JoinHandle<Result<Seen, Any>> {
    let (scene, stop) = (scene.clone(), stop.clone());
    std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(async {
            let mut line = scene.dial("good", Role::Writer).await?;
            // Connecting and the first answers are not measured.
            for n in 0..64 {
                line.ask(put(&format!("good-{}", n % 16))).await?;
            }
            good(&mut line, &stop).await
        })
    })
}

fn quiet(scene: &Arc<Scene>, span: Duration) -> Result<Seen, Any> {
    let stop = Arc::new(AtomicBool::new(false));
    let good = measure(scene, &stop);
    std::thread::sleep(span);
    stop.store(true, Ordering::Relaxed);
    good.join().map_err(|_| "the good client panicked")?
}

fn run(args: &Args) -> Result<bool, Any> {
    let scene = Arc::new(Scene::open(args)?);
    let span = Duration::from_secs(args.seconds);
    let rest = scene.memory();
    let mut before = quiet(&scene, span.min(Duration::from_secs(5)))?;

    let stop = Arc::new(AtomicBool::new(false));
    let good = measure(&scene, &stop);
    std::thread::sleep(Duration::from_millis(500));
    let attacked = {
        let (scene, stop, attack, rate) = (scene.clone(), stop.clone(), args.attack, args.rate);
        std::thread::spawn(move || -> Result<String, Any> {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            match attack {
                Attack::Initials => initials::flood(scene.address, rate, &stop),
                Attack::Overload => runtime.block_on(greedy::overload(&scene, &stop)),
                Attack::Unread => runtime.block_on(greedy::unread(&scene, &stop)),
                Attack::Watches => runtime.block_on(greedy::watches(&scene, &stop)),
                Attack::Verify => runtime.block_on(greedy::verify(&scene, &stop)),
            }
        })
    };
    let (began, mut most) = (Instant::now(), rest.clone());
    while began.elapsed() < span {
        std::thread::sleep(Duration::from_millis(50));
        for (most, now) in most.iter_mut().zip(scene.memory()) {
            most.1 = most.1.max(now.1);
        }
    }
    stop.store(true, Ordering::Relaxed);
    let mut during = good.join().map_err(|_| "the good client panicked")??;
    let told = attacked.join().map_err(|_| "the attack panicked")??;
    println!("{:?}: {told}", args.attack);

    let (factor, least) = match args.attack {
        Attack::Initials => (10, 20_000),
        _ => (3, 5_000),
    };
    let mut is_good = true;
    for (what, before, during) in [
        ("get", &mut before.gets, &mut during.gets),
        ("put", &mut before.puts, &mut during.puts),
    ] {
        let counts = (before.len(), during.len());
        let (quiet, attacked) = (Seen::p99(before), Seen::p99(during));
        let bound = (quiet * factor).max(least);
        is_good &= attacked <= bound && counts.1 > 0;
        println!(
            "  {what} p99  {:.2} ms quiet ({}), {:.2} ms under attack ({}), bound {:.2} ms",
            quiet as f64 / 1e3,
            counts.0,
            attacked as f64 / 1e3,
            counts.1,
            bound as f64 / 1e3
        );
    }
    println!("  failed   {} quiet, {} under attack", before.failed, during.failed);
    for ((node, rest), (_, most)) in rest.iter().zip(&most) {
        println!("  memory   {node}: {rest} MB at rest, at most {most} MB");
        is_good &= most.saturating_sub(*rest) <= 150;
    }
    std::thread::sleep(Duration::from_secs(2));
    let after = scene.memory().into_iter().map(|(node, mb)| format!("{node}: {mb} MB"));
    println!("  2 s later  {}", after.collect::<Vec<_>>().join(", "));
    Ok(is_good)
}

fn main() -> ExitCode {
    match run(&Args::parse()) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => {
            println!("over a bound");
            ExitCode::FAILURE
        }
        Err(error) => {
            eprintln!("error: {error}");
            ExitCode::from(2)
        }
    }
}
