//! Faults that `isxctl dev chaos` and `isxctl dev time` cause in a local cluster.
//!
//! A node looks for them only if its configuration names a file in `dev.faults`. No request can cause one, and only such a node skips time.
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use super::os::clock;
use isx_protocol::faults::Faults;
use isx_protocol::id::ShardId;

/// The file, and what it said last.
pub(super) struct FaultFile {
    path: Option<PathBuf>,
    pub(super) now: Faults,
    /// Shared with the log's thread. Unit: ms.
    pub(super) sync_delay_ms: Arc<AtomicU64>,
}

impl FaultFile {
    pub(super) fn new(path: Option<PathBuf>) -> Self {
        Self {
            path,
            now: Faults::default(),
            sync_delay_ms: Arc::default(),
        }
    }

    pub(super) fn is_configured(&self) -> bool {
        self.path.is_some()
    }

    /// Moves both clocks ahead. The file keeps the wall clock's lead for the next start.
    pub(super) fn skip(&mut self, ms: u64) -> std::io::Result<()> {
        let faults = Faults {
            clock_ahead_ms: self.now.clock_ahead_ms.saturating_add_unsigned(ms),
            ..self.now.clone()
        };
        if let Some(path) = &self.path {
            std::fs::write(path, serde_json::to_string(&faults)?)?;
        }
        clock::set_ahead(faults.clock_ahead_ms);
        clock::skip(isx_state::time::Span::millis(ms));
        self.now = faults;
        Ok(())
    }

    /// Reads the file again; a missing one means no faults. Returns the shards whose replicas are to count as damaged from now on.
    pub(super) fn read(&mut self) -> Vec<ShardId> {
        let text = self.path.as_ref().and_then(|path| std::fs::read_to_string(path).ok());
        let faults = text.map_or(Ok(Faults::default()), |text| serde_json::from_str(&text));
        let Some(faults) = faults.ok().filter(|faults| *faults != self.now) else {
            return Vec::new();
        };
        tracing::warn!("faults caused on purpose (dev.faults): {faults:?}");
        self.sync_delay_ms.store(faults.sync_delay_ms, Ordering::Relaxed);
        clock::set_ahead(faults.clock_ahead_ms);
        let before = std::mem::replace(&mut self.now, faults);
        self.now.damaged.iter().skip(before.damaged.len()).copied().collect()
    }
}
