//! Marks a store whose log may lack acknowledged writes. `isx_core::recovery` acts on the marker, and removes it.
use std::path::Path;

use crate::open::Opened;
use crate::paths::{exists, remove_leftover, sync_dir, told};
use crate::{OpenError, WriteError};
use isx_state::local::{AcceptedLoss, LocalRow, Suspicion};

/// An empty file that the next start turns into the marker.
const REFUSED: &str = "refused";

/// Records that a peer refused the store in `dir`. Each start makes an older image look newer, so a later one may be admitted.
pub fn mark_refused(dir: &Path) -> Result<(), OpenError> {
    let path = dir.join(REFUSED);
    std::fs::write(&path, []).map_err(told("create", &path))?;
    sync_dir(dir)
}

impl Opened {
    /// Declares the log complete as it is. Returns whether it was suspect. Call it before anything else uses the store.
    pub fn accept_loss(&mut self) -> Result<bool, WriteError> {
        if Suspicion::load(&self.store) == Ok(None) {
            // A repeated command confirms the decision that the next start will act on.
            return Ok(matches!(AcceptedLoss::load(&self.store), Ok(Some(earlier)) if !earlier.is_announced));
        }
        // This overwrites the discarded record, which would set the marker again.
        self.log.write_record(&[])?;
        AcceptedLoss::record(&mut self.store);
        self.write_marker(None).map(|()| true)
    }

    /// Why the log may lack acknowledged writes, as part of a sentence about the node.
    pub fn doubt_about_log(&self) -> Option<&'static str> {
        let discarded = self.log.has_discarded_tail().then_some(Suspicion::DiscardedTail);
        let marked = Suspicion::load(&self.store).unwrap_or(Some(Suspicion::Unreadable));
        let was_accepted = matches!(AcceptedLoss::load(&self.store), Ok(Some(_)));
        let accepted = was_accepted.then_some("`isxd accept-loss` was run for it");
        discarded.or(marked).map(Suspicion::describe).or(accepted)
    }

    pub(crate) fn load_refusal(&mut self, dir: &Path) -> Result<(), OpenError> {
        let path = dir.join(REFUSED);
        if exists(&path)? {
            self.suspect(Suspicion::Refused)?;
            remove_leftover(&path)?;
        }
        Ok(())
    }

    pub(crate) fn suspect(&mut self, reason: Suspicion) -> Result<(), OpenError> {
        self.write_marker(Some(reason)).map_err(|error| {
            let (WriteError::Failed { path, .. } | WriteError::Dead { path }) = &error;
            let kind = match error.is_full() {
                true => std::io::ErrorKind::StorageFull,
                false => std::io::ErrorKind::Other,
            };
            told("record an incomplete log in", &path.clone())(std::io::Error::new(kind, error))
        })
    }

    /// A checkpoint without metas is sound only while no entry has been applied.
    fn write_marker(&mut self, marker: Option<Suspicion>) -> Result<(), WriteError> {
        Suspicion::store(marker, &mut self.store);
        let trim = self.writer.checkpoint(self.store.checkpoint(Vec::new()))?;
        self.store.checkpointed();
        self.log.trim(trim)
    }
}
