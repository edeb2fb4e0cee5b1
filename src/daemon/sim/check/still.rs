//! S20 STILL: a shard that stands still for a merge, or that an operator has frozen, does not change before that ends; and what becomes of
//! a shard by a split or a merge knows what its parts knew. It breaks if an entry that was on its way takes effect all the same, or if one
//! half of a split forgets that it is frozen.
use std::collections::BTreeMap;

use super::{Property, Violation};
use isx_core::node::Node;
use isx_core::replica::Replica;
use isx_protocol::id::{NodeId, ShardId};
use isx_protocol::shard_map::{ABSORBED_KEPT, Frozen, ShardDescriptor};

/// What each node's copies were like after its last round.
#[derive(Debug, Default)]
pub struct Still {
    seen: BTreeMap<NodeId, BTreeMap<ShardId, Seen>>,
}

#[derive(Debug)]
struct Seen {
    shard: ShardDescriptor,
    history: u64,
    clock_ms: u64,
    revision: u64,
    is_written_off: bool,
}

impl Still {
    /// The node begins anew, and may be behind what it was.
    pub fn restarted(&mut self, node: NodeId) {
        self.seen.remove(&node);
    }

    /// Judges what a round has made of a node's copies.
    pub fn see(&mut self, id: NodeId, node: &Node) -> Result<(), Violation> {
        let seen = self.seen.entry(id).or_default();
        let (mut is_reshaped, mut count) = (false, 0);
        for replica in node.replicas().filter(|replica| replica.is_initialized()) {
            count += 1;
            match seen.get_mut(&replica.shard.id) {
                Some(before) if before.shard.epoch == replica.shard.epoch => {
                    before
                        .stands_still(replica)
                        .map_err(|what| broken(id, replica, &what))?;
                    (before.history, before.clock_ms) = (replica.history, replica.clock.now_ms());
                    (before.revision, before.is_written_off) = (replica.schema.revision, replica.is_written_off());
                }
                // A round that changes the epoch may also end the seal or the freeze.
                _ => is_reshaped = true,
            }
        }
        if !is_reshaped && count == seen.len() {
            return Ok(());
        }
        let now: BTreeMap<ShardId, Seen> = node
            .replicas()
            .filter(|replica| replica.is_initialized())
            .map(|replica| (replica.shard.id, Seen::of(replica)))
            .collect();
        let before = std::mem::replace(seen, now);
        for replica in node.replicas().filter(|replica| replica.is_initialized()) {
            inherits(replica, &before, seen).map_err(|what| broken(id, replica, &what))?;
        }
        Ok(())
    }
}

impl Seen {
    fn of(replica: &Replica) -> Self {
        Self {
            shard: replica.shard.clone(),
            history: replica.history,
            clock_ms: replica.clock.now_ms(),
            revision: replica.schema.revision,
            is_written_off: replica.is_written_off(),
        }
    }

    fn stands_still(&self, replica: &Replica) -> Result<(), String> {
        let (history, clock_ms) = (replica.history, replica.clock.now_ms());
        let is_sealed = self.shard.sealed.is_some();
        // A restore loads rows into a shard that it keeps frozen.
        let is_frozen = matches!(self.shard.frozen, Some(Frozen::ByOperator { until_ms, .. }) if clock_ms < until_ms);
        // A written-off replica skips writes, so the snapshot that heals it brings the changes from before the seal or freeze.
        let is_healed = self.is_written_off && !replica.is_written_off();
        if (is_sealed || is_frozen) && history != self.history && !is_healed {
            let before = self.history;
            return Err(format!(
                "it stands still, and has gone from place {before} to {history}"
            ));
        }
        if is_sealed && clock_ms != self.clock_ms {
            let before = self.clock_ms;
            return Err(format!(
                "it stands still, and its clock has gone from {before} to {clock_ms} ms"
            ));
        }
        Ok(())
    }
}

/// Whether a copy with a new shape knows what those knew that it has come from: `before` and `now` are all copies of its node.
fn inherits(replica: &Replica, before: &BTreeMap<ShardId, Seen>, now: &BTreeMap<ShardId, Seen>) -> Result<(), String> {
    let shard = &replica.shard;
    let Some(was) = before.get(&shard.id) else {
        // The left half is one step further, ends where this one begins, and did not end there before.
        let parent = before.iter().find_map(|(id, was)| {
            let left = now.get(id)?;
            let is_parent = left.shard.epoch.0 == was.shard.epoch.0 + 1
                && left.shard.epoch == shard.epoch
                && left.shard.range.end == shard.range.start
                && was.shard.range.contains(&shard.range.start);
            is_parent.then_some((was, left))
        });
        let Some((was, left)) = parent else { return Ok(()) };
        let of = left.shard.id;
        if shard.frozen != left.shard.frozen || shard.quarantined != left.shard.quarantined {
            return Err(format!(
                "it was split off {of}, which is {:?}, and is {shard:?}",
                left.shard
            ));
        }
        if replica.schema.revision < was.revision {
            let (had, has) = (was.revision, replica.schema.revision);
            return Err(format!(
                "it was split off {of} with revision {had} of the schemas, and has {has}"
            ));
        }
        return Ok(());
    };
    let taken = before.values().filter(|right| {
        let id = right.shard.id;
        shard.absorbed.contains(&id) && !was.shard.absorbed.contains(&id)
    });
    for right in taken {
        let forgotten = right.shard.absorbed.iter().find(|id| !shard.absorbed.contains(id));
        if let Some(forgotten) = forgotten.filter(|_| shard.absorbed.len() < ABSORBED_KEPT) {
            let id = right.shard.id;
            return Err(format!(
                "it took over {id}, and does not know {forgotten}, which that one had taken over"
            ));
        }
        if shard.epoch <= right.shard.epoch {
            return Err(format!("it took over {:?}, and is at {}", right.shard, shard.epoch));
        }
    }
    Ok(())
}

fn broken(node: NodeId, replica: &Replica, what: &str) -> Violation {
    Violation::new(Property::Still, format!("{} on {node}: {what}", replica.shard.id))
}
