//! Timers and inboxes in large numbers.
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use isx::client::worker::{Entity, Message, Worker};
use isx::client::{Client, ListQuery};
use isx::protocol::commit::Commit;
use isx::protocol::inbox::{HandlerStats, InboxResponse};
use isx::protocol::request::{ListItem, Request, Response};
use isx::protocol::timer::{Schedule, Timer};
use isx::protocol::units::millis;
use rustix::process::Signal;
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;

use super::{ACCOUNT, Account, Amount, Running, add, create_service, inbox, queue_add};
use crate::support::{Cluster, Wait, test, until};

const ALARM: &str = r#"
service = "alarm"
fields.count = { type = "integer", default = 0 }
fields.fired_ms = { type = "integer" }

[handler.wake]

[[accept]]
call = "ring"
from = "alarm"
ops = [{ op = "inc", path = "count", value = 1 }]
"#;

#[derive(Default, Serialize, Deserialize)]
struct Alarm {
    count: u64,
    /// Only the handler sets it.
    fired_ms: Option<u64>,
}

fn key(number: u64) -> String {
    format!("k{number:07}")
}

fn wall_ms(time: SystemTime) -> u64 {
    millis(time.duration_since(UNIX_EPOCH).unwrap())
}

/// Runs `work` for each number below `count`, 256 at a time.
async fn for_each<F>(client: &Client, count: u64, work: impl Fn(Client, u64) -> F)
where
    F: Future<Output = ()> + Send + 'static,
{
    let mut running = JoinSet::new();
    for number in 0..count {
        if running.len() == 256 {
            running.join_next().await.unwrap().unwrap();
        }
        running.spawn(work(client.clone(), number));
    }
    running.join_all().await;
}

async fn list(client: &Client, service: &str) -> Vec<ListItem> {
    let mut query = ListQuery {
        service: service.to_owned(),
        documents: true,
        ..ListQuery::default()
    };
    let mut items = Vec::new();
    loop {
        let page = client.list(&query).await.unwrap();
        items.extend(page.items);
        query.resume = page.next;
        if query.resume.is_none() {
            return items;
        }
    }
}

/// Even entities have a declarative timer, and odd ones have one for a handler.
#[test]
#[ignore = "sweep"]
fn timers_due_at_once_fire_exactly_once_across_a_restart() {
    test(async {
        let count = 100_000;
        let mut cluster = Cluster::start();
        create_service(&cluster, "alarm", ALARM);
        let client = cluster.client().await;
        let began = Instant::now();
        for_each(&client, count, async |client, number| {
            client.put("alarm", &key(number), "{}").await.unwrap();
        })
        .await;
        // Setting the timers takes about as long as the puts did.
        let due = SystemTime::now() + 4 * began.elapsed() + Duration::from_secs(5);
        for_each(&client, count, |client, number| async move {
            let timer = Timer::new(["ring", "wake"][number as usize % 2], Schedule::At(wall_ms(due)));
            client
                .commit("alarm", &key(number), Commit::new().set_timer(timer))
                .await
                .unwrap();
        })
        .await;
        let wake = async |alarm: &mut Entity<Alarm>, message: Message<()>| {
            alarm.state.count += 1;
            alarm.state.fired_ms = Some(wall_ms(message.queued_at));
            Ok(())
        };
        let worker = Worker::new(cluster.client().await).concurrency(256);
        let worker = Running::start(worker.handler("alarm", "wake", wake));
        let early = due.duration_since(SystemTime::now());
        tokio::time::sleep(early.expect("all timers are set before they are due")).await;

        let sample = Vec::from_iter((0..32).map(|at| ("alarm", key(at * count / 64 * 2))));
        until("a quarter of the timers", async || {
            let entities = client
                .get_many(sample.clone())
                .await
                .into_iter()
                .map(|read| read.unwrap().unwrap());
            let fired = entities.filter(|entity| serde_json::from_slice::<Alarm>(&entity.document).unwrap().count > 0);
            fired.count() >= sample.len() / 4
        })
        .await;
        (0..3).for_each(|n| cluster.signal(n, Signal::KILL));
        (0..3).for_each(|n| cluster.kill(n));
        let killed_ms = wall_ms(SystemTime::now());
        (0..3).for_each(|n| cluster.run(n));

        // Without a timer or a message, an entity's count is final.
        for_each(&client, count, async |client, number| {
            let wait = Wait::start();
            loop {
                let view = inbox(&client, "alarm", &key(number)).await;
                if view.timers.is_empty() && view.summary.is_none() {
                    break;
                }
                wait.pause(format!("{number}: {view:?}")).await;
            }
        })
        .await;
        worker.stop().await;
        let (items, mut fired) = (list(&client, "alarm").await, [[0; 2]; 2]);
        assert_eq!(items.len() as u64, count);
        let mut last_ms = 0;
        for item in items {
            let alarm: Alarm = serde_json::from_slice(&item.document).unwrap();
            let fired_ms = alarm.fired_ms.unwrap_or(item.updated_ms);
            assert!(alarm.count == 1 && fired_ms >= wall_ms(due), "{item:?}");
            fired[usize::from(alarm.fired_ms.is_some())][usize::from(fired_ms > killed_ms)] += 1;
            last_ms = last_ms.max(item.updated_ms);
        }
        let (declarative, handled, took_ms) = (fired[0], fired[1], last_ms - wall_ms(due));
        eprintln!(
            "fired before and after the kill: {declarative:?} declarative, {handled:?} handled; {took_ms} ms in all"
        );
        assert!(!fired.as_flattened().contains(&0), "the kill was not in the middle");
    });
}

/// The messages that wait for a handler, as the leaders count them.
async fn backlog(client: &Client) -> u64 {
    let mut all = Vec::new();
    for node in client.map().await.unwrap().nodes {
        match client.request(Request::HandlerStats(node.id)).await.unwrap() {
            Response::Inbox(ref answer) if let InboxResponse::Stats(stats) = &**answer => all.extend(stats.clone()),
            other => panic!("{other:?}"),
        }
    }
    HandlerStats::merge(all).iter().map(|stats| stats.waiting).sum()
}

fn assert_peak_memory(cluster: &Cluster, limit_mib: u64, when: &str) {
    let peaks = Vec::from_iter(cluster.nodes.iter().flatten().map(|node| {
        let status = std::fs::read_to_string(format!("/proc/{}/status", node.id())).unwrap();
        let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).unwrap();
        peak.trim_end_matches("kB").trim().parse::<u64>().unwrap() >> 10
    }));
    eprintln!("peak resident memory {when}: {peaks:?} MiB of {limit_mib}");
    assert!(peaks.iter().all(|&peak| peak <= limit_mib));
}

#[test]
#[ignore = "sweep"]
fn a_backlog_stays_within_the_memory_setting() {
    test(async {
        let (count, entities, memory_mib) = (1_000_000, 250_000, 512);
        let mut cluster = Cluster::prepare();
        for node in ["c/n1", "c/n2", "c/n3"] {
            cluster
                .home
                .configure(node, &format!("[runtime]\nmemory = \"{memory_mib}MiB\""));
        }
        cluster.serve();
        create_service(&cluster, "account", ACCOUNT);
        let client = cluster.client().await;
        for_each(&client, count, |client, number| async move {
            queue_add(&client, &key(number % entities), 1).await;
        })
        .await;
        until("the whole backlog to be counted", async || {
            backlog(&client).await == count
        })
        .await;
        assert_peak_memory(&cluster, memory_mib, "with the backlog");

        let runs = Arc::new(AtomicU64::new(0));
        let counted = runs.clone();
        let counting = async move |account: &mut Entity<Account>, message: Message<Amount>| {
            counted.fetch_add(1, Ordering::Relaxed);
            add(account, message).await
        };
        let worker = Running::start(
            Worker::new(client.clone())
                .concurrency(256)
                .handler("account", "add", counting),
        );
        until("a tenth to be handled", async || {
            runs.load(Ordering::Relaxed) >= count / 10
        })
        .await;
        worker.stop().await;
        let balance = |item: &ListItem| serde_json::from_slice::<Account>(&item.document).unwrap().balance;
        let handled = list(&client, "account").await.iter().map(balance).sum::<i64>() as u64;
        assert!(handled > 0);
        until("the rest to be counted", async || {
            backlog(&client).await + handled == count
        })
        .await;
        assert_peak_memory(&cluster, memory_mib, &format!("after handling {handled}"));
    });
}
