//! The directory's commands that release be0e491 applied differently.
use std::collections::BTreeSet;

use crate::directory::Directory;
use crate::rows::State;
use isx_protocol::id::NodeId;
use isx_protocol::shard_map::{Membership, NodeInfo, ReplicaRole, ShardDescriptor};

impl Directory {
    /// A host joined by registering without an id.
    pub(crate) fn legacy_join(&mut self, host: &NodeInfo, state: &mut dyn State) {
        let conflicts = |known: &NodeInfo| {
            let is_same_host = known.address == host.address && known.store_id == 0;
            known.name == host.name && (known.membership != Membership::Gone || is_same_host)
        };
        if self.map.nodes.values().any(conflicts) {
            return;
        }
        let mut node = host.clone();
        node.id = NodeId(self.map.nodes.keys().next_back().map_or(1, |last| last.0 + 1));
        if node.membership != Membership::Pending {
            node.membership = Membership::Joining;
        }
        self.update_node(node, state);
    }
}

/// The line that a shard's change adds to the configuration's history.
pub(crate) fn describe_change(before: Option<&ShardDescriptor>, now: &ShardDescriptor) -> Option<String> {
    let id = now.id;
    let Some(before) = before else {
        return Some(format!("{id} is new: {}", now.range));
    };
    let mut parts = Vec::new();
    if before.range.end > now.range.end {
        parts.push(format!("{id} was split at {}", now.range.end));
    } else if before.range.end < now.range.end {
        let taken = now.absorbed.iter().find(|id| !before.absorbed.contains(id));
        let taken = taken.map_or_else(|| "its neighbour".to_owned(), ToString::to_string);
        parts.push(format!("{id} took over {taken}"));
    }
    let only_in = |one, other| Vec::from_iter(voters(one).difference(&voters(other)).map(NodeId::to_string)).join(", ");
    match (&*only_in(before, now), &*only_in(now, before)) {
        ("", "") => {}
        (removed, "") => parts.push(format!("{id} lost its copy on {removed}")),
        ("", added) => parts.push(format!("{id} got a copy on {added}")),
        (removed, added) => parts.push(format!("{id} moved from {removed} to {added}")),
    }
    (!parts.is_empty()).then(|| parts.join("; "))
}

fn voters(shard: &ShardDescriptor) -> BTreeSet<NodeId> {
    let replicas = shard.replicas.iter();
    let voters = replicas.filter(|replica| matches!(replica.role, ReplicaRole::Voter | ReplicaRole::Incoming));
    voters.map(|replica| replica.node).collect()
}
