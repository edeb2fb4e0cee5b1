//! Updates parents whose children follow by messages. Any failed request, and any lost or doubled write or message, is a panic.
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::{Duration, Instant};

use isx::client::Client;
use serde_json::{Value, json};
use tokio::task::JoinHandle;

use crate::activities::{CAMPAIGN, PROFILE, apply};
use crate::support::Wait;

/// Key prefixes in every shard of a service, and on both sides of a split at `g`.
const PREFIXES: [&str; 4] = ["0", "c", "k", "x"];

/// How many updates the children may be behind. It keeps messages in flight without filling the outbox.
const WINDOW: u64 = 8;

/// The pause between a writer's updates. At full speed, two optimized nodes outrun an unoptimized third for good.
const PACE: Duration = Duration::from_millis(50);

#[derive(Default)]
struct Progress {
    updates: [AtomicU64; PREFIXES.len()],
    slowest_ms: AtomicU64,
    is_over: AtomicBool,
}

pub struct Load {
    progress: Arc<Progress>,
    writers: Vec<JoinHandle<()>>,
}

impl Load {
    pub async fn start(client: Client) -> Self {
        apply(&client, &[("campaign", CAMPAIGN), ("profile", PROFILE)]).await;
        let progress = Arc::new(Progress::default());
        let writers = (0..PREFIXES.len())
            .map(|writer| tokio::spawn(write(client.clone(), writer, progress.clone())))
            .collect();
        Self { progress, writers }
    }

    /// Waits until every writer's messages have made progress.
    pub fn advance(&self, stage: &str) {
        let updates = || self.progress.updates.each_ref().map(|count| count.load(Relaxed));
        let (wait, before) = (Wait::start(), updates());
        while updates()
            .iter()
            .zip(before)
            .any(|(&now, before)| now < before + 3 * WINDOW)
        {
            assert!(
                !self.writers.iter().any(JoinHandle::is_finished),
                "{stage}: a writer failed"
            );
            wait.block(format!("{stage}: {:?} updates", updates()));
        }
        println!(
            "{stage}: {:?} updates; the slowest took {} ms",
            updates(),
            self.progress.slowest_ms.swap(0, Relaxed)
        );
    }

    pub async fn finish(self) {
        self.progress.is_over.store(true, Relaxed);
        for writer in self.writers {
            writer.await.expect("the writer's checks hold");
        }
    }
}

async fn write(client: Client, writer: usize, progress: Arc<Progress>) {
    let parent = PREFIXES[writer];
    let children = PREFIXES.map(|prefix| format!("{prefix}-{writer}"));
    let mut round = 0;
    while !progress.is_over.load(Relaxed) {
        tokio::time::sleep(PACE).await;
        round += 1;
        let profiles = children.each_ref().map(|key| json!({"key": key, "round": round}));
        let (document, began) = (json!({"round": round, "profiles": profiles}), Instant::now());
        let written = client.put("campaign", parent, document.to_string()).await;
        assert_eq!(written.expect("no request fails").version, round, "{parent}");
        progress
            .slowest_ms
            .fetch_max(began.elapsed().as_millis() as u64, Relaxed);
        progress.updates[writer].store(round, Relaxed);
        let child = &children[round as usize % children.len()];
        reach(&client, child, 2 * round.saturating_sub(WINDOW)).await;
    }
    for child in &children {
        assert_eq!(reach(&client, child, 2 * round).await, 2 * round, "{child}");
    }
    let (wait, sum) = (
        Wait::start(),
        ("rounds".to_owned(), round as i64 * children.len() as i64),
    );
    loop {
        let entity = client
            .get("campaign", parent)
            .await
            .expect("no request fails")
            .expect("it exists");
        if entity.aggregates.contains(&sum) {
            return;
        }
        wait.pause(format!("{parent} has {:?}, not {sum:?}", entity.aggregates))
            .await;
    }
}

/// Waits until a child has at least this version, and returns its version.
async fn reach(client: &Client, key: &str, wanted: u64) -> u64 {
    let wait = Wait::start();
    loop {
        let version = checked_version(client, key).await;
        if version >= wanted {
            return version;
        }
        wait.pause(format!("{key} has version {version}, not {wanted}")).await;
    }
}

/// Each update sends a child two messages, so its version determines its document.
async fn checked_version(client: &Client, key: &str) -> u64 {
    let Some(child) = client.get("profile", key).await.expect("no request fails") else {
        return 0;
    };
    let document: Value = serde_json::from_slice(&child.document).expect("JSON");
    let round = child.version.div_ceil(2);
    let expected = (Some(round), (child.version == 2 * round).then_some(round));
    assert_eq!(
        (document["round"].as_u64(), document["heard"].as_u64()),
        expected,
        "{key}"
    );
    child.version
}
