//! Whether the replicas of a shard hold the same rows, and what happens to one that is damaged or stuck.
//!
//! [`isx_state::slice`] says what is hashed. `pass` compares the replicas of one shard, `comparing` decides when. `quarantine` is
//! about replicas whose rows can't be trusted, `blocked` about entries that a replica can't apply. What follows for other
//! parts of the node is in `group/damage.rs`.
use std::collections::{BTreeMap, BTreeSet};

use crate::waits::Reasons;
use isx_protocol::id::{NodeId, ReplicaId, ShardId};
use isx_protocol::waits::{Object, WaitCode};
use isx_state::time::Time;

pub(crate) mod blocked;
mod comparing;
mod pass;
pub(crate) mod quarantine;

/// What this node found out about its replicas and, as a leader, about those of other nodes.
#[derive(Debug)]
pub(crate) struct Integrity {
    /// When this node started.
    started: Time,
    /// Shards whose replicas are being compared.
    passes: BTreeMap<ShardId, pass::Pass>,
    /// How that ended last.
    compared: BTreeMap<ShardId, comparing::Compared>,
    /// Where the search for due comparisons continues.
    due_scan: crate::group::shards::watch::Cursor,
    /// Slices that the driver sums up, by shard and index: the replica, and the node that asked.
    summing: BTreeMap<(ShardId, u64), (ReplicaId, NodeId)>,
    /// Shards whose replica on this node is damaged or quarantined.
    ailing: BTreeSet<ShardId>,
    /// How many skipped entries the replicas here were checked against.
    skips_heeded: usize,
}

impl Integrity {
    /// Lists the comparisons that callers wait for.
    pub(crate) fn list_waits(&self, reasons: &mut Reasons) {
        for (&shard, pass) in self.passes.iter().filter(|(_, pass)| pass.waiting().next().is_some()) {
            reasons
                .add(WaitCode::Verify, Object::Shard(shard))
                .holding(pass.waiting());
        }
    }

    /// Nothing is known at the start.
    pub(crate) fn new(now: Time) -> Self {
        Self {
            started: now,
            passes: BTreeMap::new(),
            compared: BTreeMap::new(),
            due_scan: Default::default(),
            summing: BTreeMap::new(),
            ailing: BTreeSet::new(),
            skips_heeded: 0,
        }
    }
}
