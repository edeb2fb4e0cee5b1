//! L8 WHY: whatever waits has a registered reason. The checker keeps its own list of the requests that a node has taken and not
//! answered, and its own view of each replica. It breaks if a place holds a request without listing it (mutants `RoundsWaitUnlisted`,
//! `ForwardsWaitUnlisted`), or if a request is lost without an answer.
use std::collections::{BTreeMap, BTreeSet};

use super::{Property, Violation};
use isx_core::effect::{Effect, Effects};
use isx_core::input::{Input, SessionId};
use isx_core::node::Node;
use isx_core::replica::Waiter;
use isx_protocol::id::NodeId;
use isx_protocol::waits::{Object, WaitCode};

/// The requests that each node holds, with their names.
#[derive(Debug, Default)]
pub struct Why(BTreeMap<(NodeId, SessionId, u64), &'static str>);

impl Why {
    /// A node takes an input.
    pub fn hears(&mut self, id: NodeId, input: &Input) {
        if let Input::Asked {
            session, tag, request, ..
        } = input
        {
            self.0.insert((id, *session, *tag), request.call().name);
        }
    }

    /// A node has ended a round.
    pub fn answers(&mut self, id: NodeId, effects: &Effects) {
        for effect in effects {
            if let Effect::Reply { session, tag, .. } = effect {
                self.0.remove(&(id, *session, *tag));
            }
        }
    }

    /// A node begins anew.
    pub fn restarted(&mut self, id: NodeId) {
        self.0.retain(|(node, ..), _| *node != id);
    }

    /// Judges a node between two rounds.
    pub fn judge(&self, id: NodeId, node: &Node) -> Result<(), Violation> {
        let reasons = node.reasons();
        let broken = |what: String| {
            Err(Violation::new(
                Property::Why,
                format!("{id}: {what}: {:?}", reasons.all()),
            ))
        };
        let waiters = reasons.all().iter().flat_map(|reason| &reason.waiters);
        let listed: BTreeSet<(SessionId, u64)> = waiters
            .filter_map(|waiter| match waiter {
                Waiter::Client { session, tag, .. } => Some((*session, *tag)),
                _ => None,
            })
            .collect();
        for (&(_, session, tag), call) in self.0.iter().filter(|((node, ..), _)| *node == id) {
            if !listed.contains(&(session, tag)) {
                return broken(format!("{call} {}.{tag} has no answer and no reason", session.0));
            }
        }
        for replica in node.replicas() {
            let is_uncommitted = replica.is_leader() && replica.committed() < replica.last_index();
            let waits = !replica.has_leader() || replica.is_behind_its_log() || is_uncommitted;
            let mut of_shard = reasons
                .all()
                .iter()
                .filter(|reason| reason.of == Object::Shard(replica.shard.id));
            // Waits for messages, and waits without a usual duration, do not explain a stalled log.
            if waits && !of_shard.any(|reason| reason.code.usual_ms().is_some() && reason.code != WaitCode::Messages) {
                return broken(format!(
                    "{} has no leader, or entries that wait, and no reason",
                    replica.shard.id
                ));
            }
        }
        Ok(())
    }
}
