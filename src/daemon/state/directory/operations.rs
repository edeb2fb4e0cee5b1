//! What operations mean for the nodes and services that they are about.
use super::Directory;
use super::ledger::{Ledger, LedgerCommand, LedgerOutcome};
use crate::rows::State;
use isx_protocol::error::{Code, WireError};
use isx_protocol::id::{NodeId, OpId};
use isx_protocol::op::{Goal, Intent, OpBlocker, OpState};
use isx_protocol::request::Response;
use isx_protocol::shard_map::Membership;

impl Directory {
    pub(super) fn change_ledger(&mut self, command: &LedgerCommand, state: &mut dyn State) -> Response {
        // What an operation means for the node it empties goes into the same entry.
        if let LedgerCommand::Start { op, at } = command {
            if let Some(error) = self.unknown_node(&op.goal) {
                return Response::Error(error);
            }
            let is_known = self.ledger.same(&op.goal, op.request).is_some();
            if let Some(error) = at.and_then(|at| self.stale(at)).filter(|_| !is_known) {
                return Response::Error(error);
            }
        }
        let before = self.next_id;
        let states = |ledger: &Ledger, op: OpId| ledger.ops.get(&op).map(|op| op.state);
        let known = match command {
            LedgerCommand::Turn { op, .. } | LedgerCommand::SetPace { op, .. } => states(&self.ledger, *op),
            _ => None,
        };
        let outcome = self.ledger.apply(command, self.entry_level, &mut self.next_id, state);
        if self.next_id != before {
            self.save_counters(state);
        }
        match outcome {
            LedgerOutcome::Op(op) => {
                // Only what has just begun or ended means something for its node: a late repeat must not undo what an
                // operator asked for since.
                let is_news = match command {
                    LedgerCommand::Start { .. } => op.id.0 >= before,
                    _ => known != Some(op.state),
                };
                if !is_news {
                    return Response::Op(op);
                }
                if !op.state.is_over() {
                    self.mark(&op.goal, state);
                } else if op.state == OpState::Cancelled {
                    self.unmark(&op.goal, state);
                }
                Response::Op(op)
            }
            LedgerOutcome::Done => Response::Asked,
            LedgerOutcome::Refused(error) => Response::Error(error),
        }
    }

    fn unknown_node(&self, goal: &Goal) -> Option<WireError> {
        let mut named: Vec<NodeId> = goal.node().into_iter().collect();
        if let Goal::Replace { new: node, .. } | Goal::Move { to: node, .. } | Goal::AddReplica { to: node, .. } = goal
        {
            named.push(*node);
        }
        let unknown = named.into_iter().find(|node| {
            self.map
                .nodes
                .get(node)
                .is_none_or(|known| known.membership == Membership::Gone || node.lane() > 0)
        })?;
        let text = format!("{unknown} is no member of this cluster; nothing was changed");
        Some(WireError::new(Code::NoSuchNode, text))
    }

    /// Why a plan for another configuration is not applied: what has changed since.
    pub fn stale(&self, at: u64) -> Option<WireError> {
        let now = self.history.epoch();
        if at == now {
            return None;
        }
        let text = format!("made for epoch {at}, the cluster is at {now}; nothing was changed");
        let mut error = WireError::new(Code::StalePlan, text);
        for change in self.history.since(at).rev().take(STALE_TOLD) {
            error.blockers.push(OpBlocker {
                code: format!("epoch {}", change.epoch),
                object: String::new(),
                text: change.text.clone(),
                next: String::new(),
                since_ms: Some(change.wall_ms),
            });
        }
        Some(error)
    }

    /// Notes what an operation wants at what it is about.
    fn mark(&mut self, goal: &Goal, state: &mut dyn State) {
        if let Goal::SetReplicas { of, replicas } = goal {
            return self.set_replicas(of, *replicas, state);
        }
        let (node, intent, leaving) = match *goal {
            Goal::Drain {
                node,
                everything: false,
            } => (node, Intent::DrainLeaders, false),
            Goal::Drain { node, everything: true } => (node, Intent::DrainAll, false),
            Goal::Leave { node } | Goal::Replace { old: node, .. } => (node, Intent::DrainAll, true),
            _ => return,
        };
        let Some(mut info) = self.map.nodes.get(&node).cloned() else {
            return;
        };
        info.overlay.intent = intent;
        if leaving && info.membership != Membership::Gone {
            info.membership = Membership::Leaving;
            self.forget_successor(node, state);
        }
        self.update_node(info, state);
    }

    /// Takes `mark` back.
    fn unmark(&mut self, goal: &Goal, state: &mut dyn State) {
        let (Goal::Drain { node, .. } | Goal::Leave { node } | Goal::Replace { old: node, .. }) = *goal else {
            return;
        };
        let Some(mut info) = self.map.nodes.get(&node).cloned() else {
            return;
        };
        info.overlay.intent = Intent::Stay;
        if info.membership == Membership::Leaving {
            info.membership = Membership::Active;
        }
        self.update_node(info, state);
    }
}

/// What is told of why a plan is stale. Unit: changes.
const STALE_TOLD: usize = 8;
