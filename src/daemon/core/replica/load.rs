//! How much is asked of a copy, and for which keys.
use std::collections::BTreeSet;

use super::Replica;
use super::samples::Samples;
use isx_protocol::id::NodeId;
use isx_protocol::key::Position;
use isx_protocol::message::ShardLoad;
use isx_protocol::shard_map::ReplicaDescriptor;
use isx_state::knobs;
use isx_state::limits::HEARS_WITHIN;
use isx_state::time::Time;

impl Replica {
    /// How much there is of the shard, and who is behind; `None` while a new leader waits to hear how far the other copies are.
    pub fn load(&self, alive: &BTreeSet<NodeId>, now: Time) -> Option<ShardLoad> {
        let progress = self.raft.raft.prs();
        let matched = |replica: &ReplicaDescriptor| progress.get(replica.id.0).map_or(0, |progress| progress.matched);
        let others = || self.shard.replicas.iter().filter(|replica| replica.id != self.id);
        let is_new = self.leads_since.is_some_and(|since| now.since(since) < HEARS_WITHIN);
        if is_new && others().any(|replica| alive.contains(&replica.node) && matched(replica) == 0) {
            return None;
        }
        let last = self.last_index();
        let is_behind = |replica: &&ReplicaDescriptor| {
            !alive.contains(&replica.node) || matched(replica) + knobs::caught_up_within() < last
        };
        Some(ShardLoad {
            shard: self.shard.id,
            bytes: self.bytes + self.history_bytes(),
            entities: self.entities,
            requests_per_s: self.requests_per_s,
            behind: others().filter(is_behind).map(|replica| replica.id).collect(),
        })
    }

    /// Callers' requests for entities per second, when that was last counted.
    pub fn traffic_per_s(&self) -> u64 {
        self.traffic.1
    }

    /// A caller asks for an entity.
    pub fn count_traffic(&mut self) {
        self.traffic.0 += 1;
    }

    /// Counts the requests since it was last called, so many milliseconds ago.
    pub fn count_requests(&mut self, elapsed_ms: u64) {
        self.requests_per_s = std::mem::take(&mut self.served) * 1_000 / elapsed_ms;
        self.traffic = (0, self.traffic.0 * 1_000 / elapsed_ms);
    }

    /// Whether it has had requests since the count before the last one.
    pub(crate) fn has_requests(&self) -> bool {
        self.served + self.requests_per_s + self.traffic.0 + self.traffic.1 > 0
    }

    /// Whether it has had exactly one request since the last count.
    pub(crate) fn has_first_request(&self) -> bool {
        self.served == 1
    }

    /// The latest request was the node's own.
    pub fn uncount_request(&mut self) {
        self.served = self.served.saturating_sub(1);
    }

    /// Whether the key of the next request is to be noted.
    pub fn wants_sample(&self) -> bool {
        Samples::wants(self.served)
    }

    /// Notes that a position was asked for.
    pub fn note_sample(&mut self, position: Position) {
        self.samples.note(position);
    }

    /// Keys of the shard that were asked for lately, in order, each as often as it was noted.
    pub fn sampled_keys(&self) -> Vec<String> {
        self.samples.keys(&self.shard.range)
    }
}
