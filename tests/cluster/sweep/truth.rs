//! Real `isxd` processes: what is answered as not done has not happened, and what is answered as done has.
//!
//! Clients send each write several times under one id, through any nodes, at once and later, and go away before they have the
//! answer. Meanwhile nodes are killed, stopped and continued, their disks get nearly full, shards are frozen, and leaderships move. After each
//! round everything is healed, all that was written is read, and the answers are compared with it; at the very end once more.
//!
//! `ISX_SEED` chooses the writes and the faults. Each node has a tmpfs of its own, so the test needs the right to mount.
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant, SystemTime};

use isx::client::{Client, ClientError};
use isx::protocol::error::Proof;
use isx::protocol::id::{NodeId, RequestId};
use isx::protocol::request::{Change, Condition, Request, Response, Write, Written};
use rustix::process::Signal;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::support::{Cluster, Ran, Wait, test, variable};

const DURATION: Duration = Duration::from_secs(12);
const CLIENTS: u64 = 24;
/// Keys of one round; each gets a field for each write.
const KEYS: u64 = 48;
/// How long one round's load and faults last.
const ROUND: Duration = Duration::from_secs(20);
/// A client asks for the same write again for so long, at most.
const REPEATED_FOR: Duration = Duration::from_secs(6);

/// One write and what its attempts have told.
struct Asked {
    key: String,
    field: String,
    id: RequestId,
    condition: Condition,
    /// Attempts without an answer, or with one that leaves it open.
    is_open: bool,
    /// The version that it made.
    done: Option<u64>,
    /// An answer that no attempt was or ever will be done.
    never: bool,
    /// The library's word that nothing was changed.
    library_says_no: bool,
    story: Vec<String>,
}

impl Asked {
    fn write(&self) -> Write {
        Write {
            service: "campaign".to_owned(),
            key: self.key.clone(),
            id: self.id,
            condition: self.condition,
            change: Change::Patch(format!(r#"{{"{}":1}}"#, self.field).into()),
        }
    }

    /// What it must have come to; `None` where that is open.
    fn happened(&self) -> Option<bool> {
        match (self.done, self.never || self.library_says_no || !self.is_open) {
            (Some(_), _) => Some(true),
            (None, true) => Some(false),
            (None, false) => None,
        }
    }

    /// `is_only`: no other attempt is under way.
    fn is_written(&mut self, written: &Written, is_only: bool, faults: &mut Vec<String>) {
        self.story
            .push(format!("version {}, repeated: {}", written.version, written.repeated));
        if written.repeated && is_only && self.done.is_none() && !self.is_open {
            // An earlier arrival has done it: there must be one that was not told that it had not.
            faults.push(format!(
                "done by an attempt that was answered as not done: {}",
                self.tell()
            ));
        }
        if self.never || self.library_says_no {
            faults.push(format!("answered as not done, then as done: {}", self.tell()));
        }
        if *self.done.get_or_insert(written.version) != written.version {
            faults.push(format!("done twice: {}", self.tell()));
        }
    }

    fn tell(&self) -> String {
        format!("{} {} {}: {}", self.key, self.field, self.id, self.story.join("; "))
    }
}

/// What happened in the whole drill.
#[derive(Debug, Default)]
struct Counts {
    writes: u64,
    attempts: u64,
    abandoned: u64,
    done: u64,
    not_done: u64,
    unknown_and_there: u64,
    unknown_and_not_there: u64,
    refusals: BTreeMap<String, u64>,
    faults: BTreeMap<&'static str, u64>,
}

/// One client's round.
struct Hedger {
    rng: fastrand::Rng,
    clients: Vec<Client>,
    nodes: Vec<NodeId>,
    counts: Counts,
    false_answers: Vec<String>,
    asked: Vec<Asked>,
}

impl Hedger {
    async fn run(mut self, round: u64, number: u64, stop: Arc<AtomicBool>) -> Self {
        let mut known = BTreeMap::new();
        while !stop.load(Ordering::Relaxed) {
            let key = format!("r{round}-{}", self.rng.u64(..KEYS));
            let condition = match self.rng.u32(..8) {
                0 => Condition::IfVersion(known.get(&key).copied().unwrap_or(1)),
                _ => Condition::Always,
            };
            let mut asked = Asked {
                key: key.clone(),
                field: format!("c{number}-{}", self.asked.len()),
                id: RequestId::random(),
                condition,
                is_open: false,
                done: None,
                never: false,
                library_says_no: false,
                story: Vec::new(),
            };
            self.counts.writes += 1;
            if self.rng.u32(..4) == 0 {
                self.with_library(&mut asked).await;
            } else {
                self.by_hand(&mut asked).await;
            }
            if let Some(version) = asked.done {
                known.insert(key, version);
            }
            self.asked.push(asked);
            sleep(Duration::from_millis(self.rng.u64(..40))).await;
        }
        self
    }

    fn client(&mut self) -> Client {
        self.clients[self.rng.usize(..self.clients.len())].clone()
    }

    /// Attempts of its own, through nodes of its choice, some at once, most of them given up on.
    async fn by_hand(&mut self, asked: &mut Asked) {
        let until = Instant::now() + Duration::from_millis(self.rng.u64(50..REPEATED_FOR.as_millis() as u64));
        for _ in 0..self.rng.u32(1..7) {
            let mut under_way = JoinSet::new();
            for _ in 0..self.rng.u32(1..4) {
                let (client, request) = (self.client(), Request::write(asked.write(), None));
                let node = self.nodes[self.rng.usize(..self.nodes.len())];
                let patience = Duration::from_millis([2, 15, 120, 1_500][self.rng.usize(..4)]);
                self.counts.attempts += 1;
                under_way.spawn(async move { (node, timeout(patience, client.ask(node, request)).await) });
            }
            while let Some(heard) = under_way.join_next().await {
                let (node, answer) = heard.expect("an attempt does not panic");
                self.hear(asked, node, answer.ok(), under_way.is_empty());
            }
            if Instant::now() >= until {
                return;
            }
            // Repeated although it is known: it must be answered with the same.
            sleep(Duration::from_millis(self.rng.u64(..400))).await;
        }
    }

    fn hear(&mut self, asked: &mut Asked, node: NodeId, answer: Option<Result<Response, ClientError>>, is_only: bool) {
        match answer {
            None => {
                self.counts.abandoned += 1;
                asked.story.push(format!("{node}: given up on"));
                asked.is_open = true;
            }
            Some(Ok(Response::Written(written))) => asked.is_written(&written, is_only, &mut self.false_answers),
            Some(Err(ClientError::Refused(error))) => {
                *self.counts.refusals.entry(error.code.to_string()).or_default() += 1;
                asked.story.push(format!("{node}: {error}"));
                match error.code.proof() {
                    Proof::None => asked.is_open = true,
                    Proof::ThisAttempt => {}
                    Proof::Never if asked.done.is_some() => {
                        let text = format!("answered as done, then as not done: {}", asked.tell());
                        self.false_answers.push(text);
                    }
                    Proof::Never => asked.never = true,
                }
            }
            // Never sent.
            Some(Err(ClientError::Unreachable { .. })) => asked.story.push(format!("{node}: not reached")),
            Some(other) => {
                asked.story.push(format!("{node}: {other:?}"));
                asked.is_open = true;
            }
        }
    }

    /// The library with a short time limit; what it leaves open is repeated.
    async fn with_library(&mut self, asked: &mut Asked) {
        let began = SystemTime::now();
        for attempt in 0..self.rng.u32(1..4) {
            let client = self.client();
            self.counts.attempts += 1;
            let answer = match attempt {
                0 => client.write(asked.write()).await,
                _ => client.repeat(asked.write(), Some(began)).await,
            };
            match answer {
                // It may have made several attempts itself.
                Ok(written) => asked.is_written(&written, false, &mut self.false_answers),
                Err(error) if error.is_unknown() => {
                    asked.story.push(format!("library: {error}"));
                    asked.is_open = true;
                }
                Err(error) => {
                    asked.story.push(format!("library: {error}"));
                    if asked.done.is_some() {
                        let text = format!("answered as done, then as not done: {}", asked.tell());
                        self.false_answers.push(text);
                    }
                    // `repeat` says so only where it is true of all attempts; after `write` there may be more of them.
                    asked.library_says_no = true;
                    return;
                }
            }
        }
    }
}

/// A file system of its own for each node's data, whose size is changed under it.
struct Disks {
    places: Vec<PathBuf>,
}

const ROOMY: &str = "size=1600m";

impl Disks {
    fn mount(cluster: &Cluster) -> Self {
        let mut disks = Self { places: Vec::new() };
        for n in 0..3 {
            let data = format!("c/n{}/data", n + 1);
            cluster.home.sh(&format!("mv {data} {data}.kept; mkdir {data}"));
            mount(&["-t", "tmpfs", "-o", ROOMY, "tmpfs"], &cluster.data(n));
            disks.places.push(cluster.data(n));
            cluster.home.sh(&format!("cp -a {data}.kept/. {data}"));
        }
        disks
    }

    /// Leaves this disk a third of what it needs to take writes, or gives it room again.
    fn fill(&self, n: usize, is_full: bool) {
        let place = &self.places[n];
        let stat = rustix::fs::statvfs(place).expect("mounted");
        let used = ((stat.f_blocks - stat.f_bfree) * stat.f_frsize) >> 20;
        let size = if is_full {
            format!("size={}m", used + 90)
        } else {
            ROOMY.to_owned()
        };
        mount(&["-o", &format!("remount,{size}")], place);
    }
}

impl Drop for Disks {
    fn drop(&mut self) {
        for place in &self.places {
            _ = Command::new("umount").arg("-l").arg(place).status();
        }
    }
}

fn mount(arguments: &[&str], place: &Path) {
    let Ran { code, err, .. } = Ran::of(Command::new("mount").args(arguments).arg(place));
    assert!(
        code == 0,
        "cannot mount the tmpfs that simulates a full disk; run as root or under `unshare -rm`: {err}"
    );
}

/// Faults until `until`, then none.
async fn trouble(
    cluster: &mut Cluster,
    disks: &Disks,
    client: &Client,
    rng: &mut fastrand::Rng,
    until: Instant,
    counts: &mut Counts,
) {
    while Instant::now() < until {
        sleep(Duration::from_millis(rng.u64(50..900))).await;
        let n = rng.usize(..3);
        let length = Duration::from_millis([150, 700, 2_500, 5_000][rng.usize(..4)]);
        let kind = match rng.u32(..11) {
            0..=1 => {
                cluster.kill(n);
                sleep(length.min(Duration::from_secs(3))).await;
                cluster.run(n);
                "kill"
            }
            2..=3 => {
                cluster.signal(n, Signal::STOP);
                sleep(length).await;
                cluster.signal(n, Signal::CONT);
                "stop"
            }
            4 => {
                (0..3).for_each(|n| cluster.signal(n, Signal::STOP));
                sleep(length.min(Duration::from_secs(1))).await;
                for n in [n, (n + 1) % 3, (n + 2) % 3] {
                    cluster.signal(n, Signal::CONT);
                    sleep(Duration::from_millis(rng.u64(..300))).await;
                }
                "stop of all"
            }
            5..=7 => {
                let full: BTreeSet<usize> = if rng.bool() { (0..3).collect() } else { [n].into() };
                full.iter().for_each(|&n| disks.fill(n, true));
                // Nodes look at their disks every other second.
                sleep(Duration::from_secs(3) + length).await;
                full.iter().for_each(|&n| disks.fill(n, false));
                "full disk"
            }
            8 => {
                let map = client.cached_map();
                for shard in map.shards.iter().filter(|shard| shard.id.0 != 0) {
                    let (for_ms, id) = (length.as_millis() as u64, RequestId::random());
                    let shard = shard.id;
                    let hold = client.request(Request::HoldShard {
                        shard,
                        for_ms,
                        id,
                        dry_run: false,
                    });
                    let _ = timeout(Duration::from_millis(500), hold).await;
                }
                sleep(length).await;
                "freeze"
            }
            _ => {
                let map = client.cached_map();
                for shard in map.shards.iter().filter(|shard| shard.id.0 != 0) {
                    let to = shard.replicas[rng.usize(..shard.replicas.len())].node;
                    let request = Request::TransferLeader {
                        shard: shard.id,
                        to,
                        dry_run: false,
                    };
                    let _ = timeout(Duration::from_millis(200), client.request(request)).await;
                }
                "move of leaders"
            }
        };
        *counts.faults.entry(kind).or_default() += 1;
    }
}

/// Compares what was answered with what is there.
async fn judge(client: &Client, asked: &[Asked], counts: &mut Counts, false_answers: &mut Vec<String>) {
    let mut fields: BTreeMap<&str, serde_json::Map<String, serde_json::Value>> = BTreeMap::new();
    for asked in asked {
        if !fields.contains_key(asked.key.as_str()) {
            let entity = client.get("campaign", &asked.key).await.expect("all is well again");
            let document = entity.map(|entity| entity.document).unwrap_or_default();
            fields.insert(&asked.key, serde_json::from_slice(&document).unwrap_or_default());
        }
        let is_there = fields[asked.key.as_str()].contains_key(&asked.field);
        match (asked.happened(), is_there) {
            (Some(true), true) => counts.done += 1,
            (Some(false), false) => counts.not_done += 1,
            (None, true) => counts.unknown_and_there += 1,
            (None, false) => counts.unknown_and_not_there += 1,
            (Some(false), true) => false_answers.push(format!("not done, and is there: {}", asked.tell())),
            (Some(true), false) => false_answers.push(format!("done, and is not there: {}", asked.tell())),
        }
    }
}

#[test]
#[ignore = "sweep"]
fn no_answer_is_false_under_faults() {
    test(async {
        let mut rng = fastrand::Rng::with_seed(variable("ISX_SEED", 1));
        let mut cluster = Cluster::prepare();
        let disks = Disks::mount(&cluster);
        (0..3).for_each(|n| cluster.run(n));
        let operator = cluster.client().await;
        // Short time limits: what takes longer ends in an error, and errors are what is looked at.
        let mut clients = Vec::new();
        for limit_ms in [300, 1_000, 4_000] {
            clients.push(cluster.client_within(Duration::from_millis(limit_ms)).await);
        }
        let (began, mut counts, mut false_answers) = (Instant::now(), Counts::default(), Vec::new());
        let mut settled: Vec<Asked> = Vec::new();
        for round in 0.. {
            let left = DURATION.saturating_sub(began.elapsed());
            if left.is_zero() {
                break;
            }
            for key in 0..KEYS {
                let key = format!("r{round}-{key}");
                operator.put("campaign", &key, "{}").await.expect("all is well");
            }
            let nodes: Vec<NodeId> = operator.cached_map().nodes.iter().map(|node| node.id).collect();
            let stop = Arc::new(AtomicBool::new(false));
            let mut running = JoinSet::new();
            for number in 0..CLIENTS {
                let hedger = Hedger {
                    rng: fastrand::Rng::with_seed(rng.u64(..)),
                    clients: clients.clone(),
                    nodes: nodes.clone(),
                    counts: Counts::default(),
                    false_answers: Vec::new(),
                    asked: Vec::new(),
                };
                running.spawn(hedger.run(round, number, stop.clone()));
            }
            let until = Instant::now() + ROUND.min(left);
            trouble(&mut cluster, &disks, &operator, &mut rng, until, &mut counts).await;
            stop.store(true, Ordering::Relaxed);
            let mut asked = Vec::new();
            while let Some(hedger) = running.join_next().await {
                let hedger = hedger.expect("a client's expectation held");
                asked.extend(hedger.asked);
                false_answers.extend(hedger.false_answers);
                counts.writes += hedger.counts.writes;
                counts.attempts += hedger.counts.attempts;
                counts.abandoned += hedger.counts.abandoned;
                for (code, count) in hedger.counts.refusals {
                    *counts.refusals.entry(code).or_default() += count;
                }
            }
            // Faults are over: what is under way ends.
            well(&operator).await;
            judge(&operator, &asked, &mut counts, &mut false_answers).await;
            println!(
                "{} s: {counts:?}; {} false answers",
                began.elapsed().as_secs(),
                false_answers.len()
            );
            false_answers.iter().take(3).for_each(|text| println!("  {text}"));
            // What is known must stay so.
            asked.retain(|asked| asked.happened().is_some());
            asked.iter_mut().for_each(|asked| asked.story.truncate(12));
            settled.extend(asked);
        }
        judge(&operator, &settled, &mut Counts::default(), &mut false_answers).await;
        drop(disks);
        assert!(
            false_answers.is_empty(),
            "{} false answers:\n{}",
            false_answers.len(),
            false_answers.join("\n")
        );
        assert!(counts.done > 0 && counts.not_done > 0, "it shows something: {counts:?}");
    });
}

/// Waits until each shard takes writes.
async fn well(client: &Client) {
    let wait = Wait::start();
    loop {
        let mut is_well = true;
        for n in 0..8 {
            let key = RequestId(n).entity_key();
            let write = client.put("campaign", &key, "{}");
            is_well &= timeout(Duration::from_secs(5), write)
                .await
                .is_ok_and(|written| written.is_ok());
        }
        if is_well {
            return;
        }
        wait.pause("writes are not taken again").await;
    }
}
