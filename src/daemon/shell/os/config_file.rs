//! Loads the configuration again while the node runs, so that a bad edit shows before the next start.
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use crate::config::Config;
use crate::shell::Shared;
use crate::shell::telemetry::chain;
use isx_protocol::failures::LOAD_CONFIGURATION;

const LOAD_EVERY: Duration = Duration::from_secs(5);

/// Runs for as long as the node does.
pub(in crate::shell) async fn watch(shared: Arc<Shared>, path: PathBuf) {
    loop {
        tokio::time::sleep(LOAD_EVERY).await;
        let path = path.clone();
        if let Ok(loaded) = tokio::task::spawn_blocking(move || Config::load(&path)).await {
            shared
                .attempts
                .note(LOAD_CONFIGURATION, &loaded.map_err(|error| chain(&error)));
        }
    }
}
