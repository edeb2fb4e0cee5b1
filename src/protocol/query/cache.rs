//! Keeps the state of indexes between queries, so that the directory's leader does not bound their rate.
//!
//! A page that was planned from the cache counts only if a shard of the service still has the cached schema *after* the page was
//! read. A rebuild changes no entry before every such shard has applied the new schema, so the page has not met one.
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use super::IndexState;

/// Bounds the lag if the shard that is asked is cut off from the directory, while others have a new schema.
const LIFETIME: Duration = Duration::from_secs(10);

/// Shared by all queries of a client or a gateway. Times are on a monotonic clock of the caller's choice.
#[derive(Debug, Default)]
pub struct IndexCache(Mutex<BTreeMap<String, Cached>>);

#[derive(Debug, Clone)]
pub(super) struct Cached {
    pub(super) state: Arc<IndexState>,
    /// A key that a recent query found. Its shard is asked if a page is empty.
    pub(super) recent_key: String,
    fetched: Duration,
}

impl IndexCache {
    pub(super) fn get(&self, service: &str, now: Duration) -> Option<Cached> {
        let all = self.lock();
        all.get(service)
            .filter(|cached| now < cached.fetched + LIFETIME)
            .cloned()
    }

    /// Keeps only a state that nothing but a new schema can change.
    pub(super) fn put(&self, service: &str, state: IndexState, now: Duration) {
        let mut all = self.lock();
        let recent_key = all.remove(service).map_or_else(|| "0".to_owned(), |old| old.recent_key);
        all.retain(|_, cached| now < cached.fetched + LIFETIME);
        if state.unbuilt.is_empty() && state.upgrading.is_empty() {
            let cached = Cached {
                state: Arc::new(state),
                recent_key,
                fetched: now,
            };
            all.insert(service.to_owned(), cached);
        }
    }

    pub(super) fn note_key(&self, service: &str, key: &str) {
        if let Some(cached) = self.lock().get_mut(service) {
            key.clone_into(&mut cached.recent_key);
        }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, Cached>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
