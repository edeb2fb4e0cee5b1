//! Whether a node has work to do, and when it will next have some. A development cluster skips the time in between.
use super::ShardGroup;
use isx_state::time::{Clock, Span};

impl ShardGroup {
    /// How far the clocks can move, up to `limit`, before a timer is due. `Err` says what is under way.
    pub(crate) fn quiet_for(&self, limit: Span, clock: Clock) -> Result<Span, String> {
        let mut quiet = self.handlers.index.quiet_for(limit, clock.now)?;
        for replica in self.shards.replicas.values() {
            let shard = replica.shard.id;
            if !replica.is_leader() || replica.waiting() > 0 {
                return Err(format!("shard {shard} has requests under way"));
            }
            quiet = quiet.min(self.messages.quiet_for(replica, clock)?.unwrap_or(quiet));
        }
        Ok(quiet)
    }
}
