//! Quarantined copies are given up; the planner then sees a shard with too few, and makes another one.
use super::{AskedKind, Asks, CURE_EVERY_PER_THOUSAND, Conductor, Seen};
use crate::waiting::step_id;
use isx_protocol::id::OpId;
use isx_protocol::request::{ReplicaChange, Request};
use isx_protocol::shard_map::{ReplicaDescriptor, ShardDescriptor};
use isx_state::time::Span;

impl Conductor {
    pub(super) fn give_up_quarantined(&mut self, see: &Seen<'_>, out: &mut Asks) {
        let now = see.now();
        if now.since(self.last_cure) < see.pause(CURE_EVERY_PER_THOUSAND) {
            return;
        }
        self.last_cure = now;
        let quarantined = see.map.shards().filter(|shard| !shard.quarantined.is_empty());
        let is_due = |shard: &&ShardDescriptor| {
            let is_busy = shard.is_joint() || shard.sealed.is_some();
            !is_busy && !self.had_trouble(shard.id, CURE_AGAIN_AFTER, now) && !self.is_asked(shard.id)
        };
        let due: Vec<&ShardDescriptor> = quarantined.filter(is_due).collect();
        for shard in due {
            // Learners go one at a time; voters all at once, or those that are left may be too few to agree.
            let bad = shard.replicas.iter().filter(|replica| shard.is_quarantined(replica.id));
            let (voters, mut gone): (Vec<&ReplicaDescriptor>, Vec<&ReplicaDescriptor>) =
                bad.partition(|replica| replica.role.votes());
            gone.truncate(1);
            if !voters.is_empty() {
                gone = voters;
            }
            let request = Request::ChangeReplicas {
                shard: shard.id,
                epoch: shard.epoch,
                changes: gone
                    .into_iter()
                    .map(|replica| ReplicaChange::Remove { replica: replica.id })
                    .collect(),
                id: step_id(OpId(0), shard.id, shard.epoch),
            };
            self.ask(now, shard.id, AskedKind::Task, request, out);
        }
    }
}

/// The shard's leader first reads the other copies, which takes its time.
const CURE_AGAIN_AFTER: Span = Span::millis(500);
