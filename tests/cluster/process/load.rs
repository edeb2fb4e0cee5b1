//! Writers that record what was acknowledged.
use isx::client::{Client, ClientError};
use isx::protocol::id::RequestId;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};
use tokio::task::JoinHandle;

use crate::support::{PATIENCE, Wait};

/// What one writer knows of one of its keys.
#[derive(Debug, Clone, Copy, Default)]
pub struct Known {
    pub version: u64,
    count: u64,
    /// A later write may have happened as well.
    is_unknown: bool,
}

/// Writers with keys of their own, each key written by one of them only.
pub struct Load {
    stop: Arc<AtomicBool>,
    acknowledged: Arc<AtomicU64>,
    /// Longest time that a single write took, with all its retries, since last asked. Unit: ms.
    slowest_ms: Arc<AtomicU64>,
    writers: Vec<JoinHandle<BTreeMap<String, Known>>>,
}

pub const WRITERS: u64 = 8;
pub const KEYS_EACH: u64 = 25;

impl Load {
    pub fn start(client: &Client, may_be_unknown: bool) -> Self {
        let (stop, acknowledged, slowest_ms) = <(Arc<AtomicBool>, Arc<AtomicU64>, Arc<AtomicU64>)>::default();
        let writers = (0..WRITERS)
            .map(|writer| {
                let (stop, acknowledged, slowest_ms) = (stop.clone(), acknowledged.clone(), slowest_ms.clone());
                let writer = write_on(client.clone(), writer, may_be_unknown, stop, acknowledged, slowest_ms);
                tokio::spawn(writer)
            })
            .collect();
        Self {
            stop,
            acknowledged,
            slowest_ms,
            writers,
        }
    }

    /// Waits until this many more writes are acknowledged; the longest time that one of them took.
    pub async fn progress(&self, what: &str, writes: u64) -> Duration {
        let (wait, before) = (Wait::start(), self.acknowledged.load(Ordering::Relaxed));
        loop {
            let done = self.acknowledged.load(Ordering::Relaxed) - before;
            if done >= writes {
                return Duration::from_millis(self.slowest_ms.swap(0, Ordering::Relaxed));
            }
            wait.pause(format!("{what}: {done} of {writes} writes in {PATIENCE:?}"))
                .await;
        }
    }

    pub async fn finish(self) -> BTreeMap<String, Known> {
        self.stop.store(true, Ordering::Relaxed);
        let mut all = BTreeMap::new();
        for writer in self.writers {
            all.extend(writer.await.expect("a writer's expectation held"));
        }
        all
    }
}

async fn write_on(
    client: Client,
    writer: u64,
    may_be_unknown: bool,
    stop: Arc<AtomicBool>,
    acknowledged: Arc<AtomicU64>,
    slowest_ms: Arc<AtomicU64>,
) -> BTreeMap<String, Known> {
    let mut known: BTreeMap<String, Known> = BTreeMap::new();
    let mut count = 0;
    while !stop.load(Ordering::Relaxed) {
        count += 1;
        // Spread over the key space, so that every shard has its share.
        let key = RequestId(u128::from(writer * KEYS_EACH + count % KEYS_EACH)).entity_key();
        let began = Instant::now();
        let written = client.put("campaign", &key, format!(r#"{{"count":{count}}}"#)).await;
        let known = known.entry(key).or_default();
        match written {
            Ok(written) => {
                assert!(
                    written.version > known.version,
                    "versions grow: {known:?}, then {written:?}"
                );
                *known = Known {
                    version: written.version,
                    count,
                    is_unknown: false,
                };
                slowest_ms.fetch_max(began.elapsed().as_millis() as u64, Ordering::Relaxed);
                acknowledged.fetch_add(1, Ordering::Relaxed);
            }
            Err(ClientError::Unknown { .. }) if may_be_unknown => known.is_unknown = true,
            Err(error) => panic!("a write failed: {error}"),
        }
    }
    known
}

/// Every acknowledged write is there, and nothing is there that was not written.
pub async fn check(client: &Client, known: &BTreeMap<String, Known>) {
    for (key, known) in known {
        let entity = client.get("campaign", key).await.expect("an answer");
        let entity = entity.unwrap_or_else(|| panic!("{key} is lost: {known:?}"));
        let document: serde_json::Value = serde_json::from_slice(&entity.document).expect("as it was put");
        let count = document["count"].as_u64().expect("as it was put");
        if known.is_unknown {
            assert!(count >= known.count, "{key}: {known:?}, found {count}");
        } else {
            assert_eq!((entity.version, count), (known.version, known.count), "{key}");
        }
    }
}
