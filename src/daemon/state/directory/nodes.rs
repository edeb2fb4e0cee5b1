//! Nodes in the directory: they register, are changed by operators, and are sent away.
use super::Directory;
use super::history::told_of_node;
use super::ledger::LedgerCommand;
use super::rows::put;
use crate::rows::State;
use isx_protocol::error::{Code, WireError};
use isx_protocol::events::{ClusterEvent, EventKind};
use isx_protocol::id::{NodeId, OpId};
use isx_protocol::member::{GIVEN_UP_STORE, is_same_address};
use isx_protocol::op::{Goal, Intent, NodeChange, OpState};
use isx_protocol::request::Response;
use isx_protocol::shard_map::{Membership, NodeInfo};

impl Directory {
    pub(super) fn register(&mut self, node: &NodeInfo, state: &mut dyn State) -> Response {
        let mut node = node.clone();
        let Some(known) = self.map.nodes.get(&node.id) else {
            let text = format!("{} is no member of this cluster; nothing was changed", node.id);
            return Response::Error(WireError::new(Code::NotProven, text));
        };
        if known.store_id != 0 && node.store_id != known.store_id {
            let text = format!("{} registered with another store; nothing was changed", node.id);
            return Response::Error(WireError::new(Code::NotProven, text));
        }
        if known.key.is_some() && node.key != known.key {
            let text = format!("{} registered with another key; nothing was changed", node.id);
            return Response::Error(WireError::new(Code::NotProven, text));
        }
        node.name = known.name.clone();
        node.zone = known.zone.clone();
        // The leader proposed this from what it had applied. An operator's change may lie before it in the log.
        if self.entry_level.separates_join_from_registration() {
            node.overlay = known.overlay.clone();
        }
        if known.membership == Membership::Pending {
            let text = format!("{} waits to be let in; nothing was changed", known.name);
            return Response::Error(WireError::new(Code::NodePending, text));
        }
        node.membership = match known.membership {
            Membership::Joining => Membership::Active,
            other => other,
        };
        if node == *known {
            return Response::Registered(node);
        }
        self.put_node(node.clone(), state);
        self.changed(state);
        Response::Registered(node)
    }

    /// The other member that is reached where a new node would be. Members that are there already may exchange addresses: they
    /// are asked one after the other, and must be found in between.
    ///
    /// A successor may take the address of the node that it replaces, even if that node's own predecessor still has it.
    pub(super) fn at_address(&self, node: &NodeInfo, replaced: Option<NodeId>) -> Option<&NodeInfo> {
        let is_there = |other: &&NodeInfo| {
            other.id != node.id
                && other.id.lane() == 0
                && other.membership != Membership::Gone
                && is_same_address(&other.address, &node.address)
        };
        let mut others = self.map.nodes.values().filter(is_there);
        let is_inherited =
            self.apply_level().chains_replacements() && others.clone().any(|other| Some(other.id) == replaced);
        others.find(|other| !is_inherited && Some(other.id) != replaced)
    }

    /// Of too many hosts that wait to be let in the first is sent away. It has no certificate, and may ask again under
    /// another name.
    pub(super) fn make_room_for_pending(&mut self, state: &mut dyn State) {
        let mut pending = self.map.nodes.values().filter(|n| n.membership == Membership::Pending);
        let first = pending.next().cloned();
        if let Some(mut first) = first.filter(|_| pending.count() + 1 >= PENDING_NODES_MAX) {
            first.membership = Membership::Gone;
            self.put_node(first, state);
        }
    }

    pub(crate) fn update_node(&mut self, info: NodeInfo, state: &mut dyn State) {
        if self.map.nodes.get(&info.id) != Some(&info) {
            self.put_node(info, state);
            self.changed(state);
        }
    }

    pub(super) fn change_node(
        &mut self,
        node: NodeId,
        change: &NodeChange,
        wall_ms: u64,
        state: &mut dyn State,
    ) -> Response {
        let known = self.map.nodes.get(&node).cloned();
        let Some(mut info) = known.filter(|known| known.membership != Membership::Gone && node.lane() == 0) else {
            let text = format!("{node} is no member of this cluster; nothing was changed");
            return Response::Error(WireError::new(Code::NoSuchNode, text));
        };
        if self.entry_level.checks_directory_commands()
            && let Err(why) = change.check()
        {
            let text = format!("{why}; nothing was changed");
            return Response::Error(WireError::new(Code::BadRequest, text));
        }
        match change {
            NodeChange::Undrain | NodeChange::Stay => {
                let leaving = *change == NodeChange::Stay;
                let mut ended = Vec::new();
                for op in self.ledger.open() {
                    let is_it = match op.goal {
                        Goal::Drain { node: at, .. } => at == node && !leaving,
                        Goal::Leave { node: at } | Goal::Replace { old: at, .. } => at == node && leaving,
                        _ => false,
                    };
                    if is_it {
                        ended.push(op.id);
                    }
                }
                for op in ended {
                    let result = if leaving { "the node stays" } else { "undrained" }.to_owned();
                    let turn = LedgerCommand::Turn {
                        op,
                        state: OpState::Cancelled,
                        result,
                        wall_ms,
                    };
                    self.ledger.apply(&turn, self.entry_level, &mut self.next_id, state);
                }
                if leaving == (info.membership == Membership::Leaving) {
                    info.overlay.intent = Intent::Stay;
                    if leaving {
                        info.membership = Membership::Active;
                    }
                }
            }
            NodeChange::Label(labels) => {
                for (name, value) in labels {
                    match (name.as_str(), value) {
                        ("zone", Some(zone)) => info.zone.clone_from(zone),
                        (_, Some(value)) => {
                            info.overlay.labels.insert(name.clone(), value.clone());
                        }
                        (_, None) => {
                            info.overlay.labels.remove(name);
                        }
                    }
                }
                if info.overlay.labels.len() > LABELS_MAX {
                    let text = format!("a node has at most {LABELS_MAX} labels; nothing was changed");
                    return Response::Error(WireError::new(Code::BadRequest, text));
                }
            }
            NodeChange::Maintenance(until_ms) => info.overlay.maintenance_until_ms = *until_ms,
            NodeChange::Forget => {
                if self.map.replicas_on_host(node) > 0 {
                    let text = format!("{node} still holds copies of shards; nothing was changed");
                    return Response::Error(WireError::new(Code::UnsafeOp, text));
                }
                info.membership = Membership::Gone;
            }
        }
        self.update_node(info.clone(), state);
        Response::Registered(info)
    }

    pub(super) fn dismiss(&mut self, node: NodeId, op: OpId, wall_ms: u64, state: &mut dyn State) -> Response {
        let holds = self.map.shards().find(|shard| shard.replica_on_host(node).is_some());
        if let Some(shard) = holds {
            let text = format!("{node} still holds a copy of {}; nothing was changed", shard.id);
            return Response::Error(WireError::new(Code::UnsafeOp, text));
        }
        let is_open = self.ledger.ops.get(&op).is_some_and(|op| !op.state.is_over());
        if let (true, Some(mut info)) = (is_open, self.map.nodes.get(&node).cloned()) {
            info.membership = Membership::Gone;
            self.update_node(info, state);
            let turn = LedgerCommand::Turn {
                op,
                state: OpState::Done,
                result: format!("{node} holds nothing and is no member any more"),
                wall_ms,
            };
            self.ledger.apply(&turn, self.entry_level, &mut self.next_id, state);
        }
        Response::Asked
    }

    pub(super) fn put_node(&mut self, node: NodeInfo, state: &mut dyn State) {
        if let Some(before) = self.map.nodes.get(&node.id) {
            let id = node.id;
            // Its copies were replaced, and its word counts no more.
            assert!(
                before.membership != Membership::Gone || node.membership == Membership::Gone,
                "{id} has left the cluster, and would be {:?}",
                node.membership
            );
            // Another disk would speak for what this one has acknowledged.
            assert!(
                before.store_id == 0 || [before.store_id, GIVEN_UP_STORE].contains(&node.store_id),
                "{id} would get another store: {:x} for {:x}",
                node.store_id,
                before.store_id
            );
            assert!(
                before.key.is_none() || before.key == node.key,
                "{id} would get another key: {:?} for {:?}",
                node.key,
                before.key
            );
        }
        if let Some(told) = told_of_node(self.map.nodes.get(&node.id), &node) {
            self.journal.note_own(
                ClusterEvent::new(self.wall_ms, EventKind::Node, node.id.host(), &told),
                self.entry_level,
                state,
            );
            self.history.add(told, self.wall_ms, state);
        }
        if node.id.lane() == 0 {
            self.update_lanes(&node, state);
        }
        self.store_node(node, state);
    }

    pub(super) fn store_node(&mut self, node: NodeInfo, state: &mut dyn State) {
        put(state, b'n', &node.id.0.to_be_bytes(), &node);
        self.map.nodes.insert(node.id, node);
    }
}

/// Why a node can't be reached where another one is.
pub(super) fn address_taken(other: &NodeInfo) -> String {
    format!("the address {} is that of {} ({})", other.address, other.name, other.id)
}

/// Why a host does not get the name that it asks for, and what its operator can do.
pub(super) fn name_taken(other: &NodeInfo, asks: &NodeInfo) -> WireError {
    let (name, id) = (&other.name, other.id);
    let way_on = if other.store_id != 0 {
        format!("Join under another name; `isxctl node replace {name} --with NEW` then puts the new node in its place")
    } else if other.address != asks.address {
        format!(
            "Join under another name, or from {}, where {name} is expected",
            other.address
        )
    } else {
        // A host that began anew with an empty directory looks like this, and so does an impostor.
        format!(
            "{name} has not started yet and has another key. If this host lost that key: `isxctl node forget {name}`, \
             then join again under another name. If not, somebody else asked first: find out who"
        )
    };
    let text = format!("the name {name} is taken by {id}; nothing was changed. {way_on}");
    WireError::new(Code::Exists, text)
}

/// What an operator does about a key that belongs to another node.
pub(super) const FRESH_KEY: &str = "A key names one node for ever: join with an empty directory, which gets a new one";
/// Hosts that wait to be let in. Unit: nodes.
const PENDING_NODES_MAX: usize = 64;
/// More would be no labels.
const LABELS_MAX: usize = 64;
