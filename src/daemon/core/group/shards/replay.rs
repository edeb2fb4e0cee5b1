//! How replicas share the turns while they apply the logs that a start has found.
//!
//! Each gets one small round per turn, in which it also votes and answers. So leaders are elected long before the replay ends. Then they
//! take most of each turn, because callers wait only for them.
use super::Shards;
use crate::replica::Replica;
use isx_protocol::id::DIRECTORY_SHARD;

/// The replicas that were replaying when the turn began. Unit: replicas.
#[derive(Debug, Default)]
pub(super) struct Replays {
    pub(super) all: usize,
    leaders: usize,
}

impl Shards {
    /// A turn begins.
    pub(crate) fn count_replays(&mut self) {
        if std::mem::take(&mut self.replays).all == 0 {
            return;
        }
        let waiting = self.touched.iter().filter_map(|shard| self.replicas.get(shard));
        for replica in waiting.filter(|replica| replica.is_replaying()) {
            self.replays.all += 1;
            self.replays.leaders += usize::from(replica.is_leader());
        }
    }

    /// Whether a log from before the start may still make a split's child.
    pub(crate) fn are_replaying(&self) -> bool {
        self.replays.all > 0
    }

    /// What a replaying replica applies in its round, of a turn's `work`. It applies at least one entry.
    pub(crate) fn replay_share(&self, replica: &Replica, work: u64) -> Option<u64> {
        let Replays { all, leaders } = self.replays;
        // The directory says who may connect, so everything waits for it.
        let shares = replica.is_replaying() && replica.shard.id != DIRECTORY_SHARD;
        shares.then(|| match (replica.is_leader(), leaders) {
            (_, 0) => work / all.max(1) as u64,
            (true, _) => work / leaders as u64,
            (false, _) => 0,
        })
    }
}
