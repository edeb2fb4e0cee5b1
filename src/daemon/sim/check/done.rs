//! L3 DONE: after the last fault every replica catches up, and no operation is left half done. It breaks if no node continues an operation
//! whose conductor died, or if a sleeping replica ignores vote requests (mutant `DeafAsleep`).
use std::collections::BTreeMap;

use super::{Cover, replicas};
use crate::machine::Machine;
use isx_protocol::id::{NodeId, ShardId};

/// An operation that is neither done nor undone: a joint configuration, a seal, a copy that is no member's.
pub(crate) fn half_done<'a>(living: impl Iterator<Item = &'a Machine>, cover: &Cover) -> Option<String> {
    let mut found = None;
    for machine in living {
        let Some(process) = &machine.process else {
            return Some(format!("{} is down", machine.id));
        };
        for replica in process.node.replicas() {
            let (shard, id) = (&replica.shard, replica.id);
            let newest = cover.shard(shard.id);
            let what = if shard.is_joint() {
                "is between two configurations"
            } else if shard.sealed.is_some() {
                "is frozen"
            } else if replica.is_stalled() {
                "can't go on"
            } else if newest.is_none_or(|newest| newest.replica(id).is_none()) {
                "is no member"
            } else {
                continue;
            };
            found = Some(format!("{} {id} on {} {what}: {}", shard.id, machine.id, shard.epoch));
        }
    }
    found
}

/// A shard whose replicas are not all equally far. Nothing is expected of those on the node that is `lost`.
pub(crate) fn laggard<'a>(
    living: impl Iterator<Item = &'a Machine>,
    is_lost: impl Fn(NodeId) -> bool,
    cover: &Cover,
) -> Option<String> {
    let mut applied: BTreeMap<(ShardId, NodeId), (u64, u64)> = BTreeMap::new();
    for machine in living {
        let Some(process) = &machine.process else {
            return Some(format!("{} is down", machine.id));
        };
        replicas(&process.node, |replica| {
            applied.insert((replica.shard.id, machine.id), (replica.applied, replica.last_index));
        });
    }
    for shard in cover.shards() {
        let mut all = None;
        let living = shard.replicas.iter().filter(|replica| !is_lost(replica.node));
        for replica in living {
            let Some(&(is, last)) = applied.get(&(shard.id, replica.node)) else {
                return Some(format!("{} has no replica on {}", shard.id, replica.node));
            };
            if is != last || *all.get_or_insert(is) != is {
                return Some(format!(
                    "{} on {}: applied {is} of {last}, others {all:?}",
                    shard.id, replica.node
                ));
            }
        }
    }
    None
}
