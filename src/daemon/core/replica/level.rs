//! The shard's own feature level.
use super::Replica;
use isx_protocol::level;

impl Replica {
    /// The feature level by which the next entry is applied.
    pub fn level(&self) -> u32 {
        self.clients.extension.level
    }

    /// Applies `Command::Level`. A sealed shard does not change, because a merge takes its replicas at different indexes.
    pub(crate) fn raise_level(&mut self, level: u32) {
        let before = self.level();
        if level > before && self.shard.sealed.is_none() {
            self.clients.extension.level = level;
            // Level 1 does not count the residue of writes.
            let has_writes = self.history > isx_protocol::generation::origin(self.history);
            if before < level::EXACT_TOTALS && (has_writes || level::may_have_been_split(&self.shard)) {
                self.start_recount();
            }
        }
    }

    /// A merged shard has the higher level of its parts: that level is active in the cluster, and reads the rows of all lower ones.
    pub(crate) fn merge_level(&mut self, taken: &Self) {
        self.raise_level(taken.level());
        if self.needs_recount() || taken.needs_recount() || taken.level() < level::EXACT_TOTALS {
            self.start_recount();
        }
    }
}
