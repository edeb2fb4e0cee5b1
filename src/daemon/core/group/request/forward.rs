//! Requests that were handed from one node to another: those of this node's callers, and which of other nodes' have come.
use std::collections::{BTreeMap, BTreeSet};

use super::failover::Course;
use super::{Asked, Requests};
use crate::shares::Held;
use crate::small_map::SmallMap;
use crate::turn::Turn;
use crate::waiting::Waiting;
use isx_protocol::error::{Code, WireError};
use isx_protocol::id::NodeId;
use isx_protocol::message::Message;
use isx_protocol::operator::RouterSettings;
use isx_protocol::request::Request;
use isx_protocol::waits::WaitCode;
use isx_state::time::Time;

/// A request that was handed to another node.
#[derive(Debug, Clone)]
pub(crate) struct Forwarded {
    pub(crate) waiting: Waiting,
    pub(crate) to: NodeId,
    /// It may have happened although no answer came.
    pub(crate) may_change: bool,
    /// `None` if the request waits for its answer whatever happens to the shard.
    pub(super) course: Option<Course>,
    /// Watches and verifications have reasons of their own, because they are never overdue.
    reason: WaitCode,
}

/// Requests handed on, in both directions.
#[derive(Debug, Default)]
pub(super) struct Forwards {
    /// Those that this node has handed on, by the name that it gave them.
    open: BTreeMap<u64, Forwarded>,
    next: u64,
    /// What peers have handed on to this node.
    seen: SmallMap<NodeId, Seen>,
}

impl Forwards {
    /// Names are given out from `next` on.
    pub(super) fn new(next: u64) -> Self {
        Self {
            next,
            ..Self::default()
        }
    }

    /// The requests without an answer, oldest first.
    pub(super) fn by_node(&self) -> BTreeMap<(WaitCode, NodeId), Vec<&Waiting>> {
        let mut by_node: BTreeMap<(WaitCode, NodeId), Vec<&Waiting>> = BTreeMap::new();
        for forwarded in self.open.values() {
            by_node
                .entry((forwarded.reason, forwarded.to))
                .or_default()
                .push(&forwarded.waiting);
        }
        by_node
    }

    fn take_if(&mut self, is_it: impl Fn(&Forwarded) -> bool) -> Vec<Forwarded> {
        let found = self.open.iter().filter(|(_, forwarded)| is_it(forwarded));
        let found: Vec<u64> = found.map(|(&id, _)| id).collect();
        found.iter().filter_map(|id| self.open.remove(id)).collect()
    }
}

impl Requests {
    /// Hands a request on to the node that leads its shard, or knows better.
    pub(crate) fn hand_on(
        &mut self,
        (to, course): (NodeId, Option<Course>),
        asked: Asked,
        router: RouterSettings,
        turn: &mut Turn,
    ) -> Result<(), WireError> {
        let refused = |code, text: String| {
            let mut error = WireError::new(code, text);
            error.retry_after_ms = router.retry_ms as u32;
            Err(error)
        };
        if asked.hops >= router.hops {
            let text = format!("handed on {} times; nothing was done", asked.hops);
            return refused(Code::TooManyHops, text);
        }
        if self.forwards.open.len() >= turn.config.requests_max {
            let text = "too many requests are on their way to other nodes; nothing was done";
            return refused(Code::Busy, text.to_owned());
        }
        self.hold(asked.waiting.waiter, &asked.principal, Held::Forwards)?;
        turn.counters.add("forwarded", 1);
        let id = self.forwards.next;
        self.forwards.next += 1;
        let forwarded = Forwarded {
            waiting: asked.waiting,
            to,
            course,
            may_change: asked.request.may_change(),
            reason: match asked.request {
                Request::Changes { .. } => WaitCode::Watch,
                Request::VerifyShard { .. } => WaitCode::Verify,
                Request::Pull { .. } => WaitCode::Forward,
                _ if asked.request.wait_ms() > 0 => WaitCode::Watch,
                _ => WaitCode::Forward,
            },
        };
        let other = self.forwards.open.insert(id, forwarded);
        // The answer to one request would be given to the caller of another.
        assert!(other.is_none(), "two requests are handed on as number {id}: {other:?}");
        let message = Message::Forward {
            id,
            hops: asked.hops + 1,
            timeout_ms: asked.waiting.deadline.since(turn.now()).as_millis().max(1) as u32,
            principal: asked.principal,
            request: asked.request,
        };
        turn.send(to, message);
        Ok(())
    }

    /// Whether a request was handed on to another node than this one: only the node that was asked can know the answer.
    pub(crate) fn was_for_another(&self, id: u64, node: NodeId) -> bool {
        let asked = self.forwards.open.get(&id);
        asked.is_some_and(|forwarded| forwarded.to != node)
    }

    /// A request that was handed on is answered: gives who waits for that.
    pub(crate) fn came_back(&mut self, id: u64) -> Option<Waiting> {
        self.forwards.open.remove(&id).map(|forwarded| forwarded.waiting)
    }

    /// Takes out the forwarded requests that are not worth waiting for.
    pub(crate) fn abandon(&mut self, is_hopeless: impl Fn(&Forwarded) -> bool) -> Vec<Forwarded> {
        self.forwards.take_if(is_hopeless)
    }

    /// The nodes that owe an answer.
    pub(crate) fn forwarded_to(&self) -> BTreeSet<NodeId> {
        self.forwards.open.values().map(|forwarded| forwarded.to).collect()
    }

    /// Takes out what was not answered in time.
    pub(crate) fn unanswered(&mut self, now: Time) -> Vec<Forwarded> {
        self.forwards.take_if(|forwarded| forwarded.waiting.deadline <= now)
    }

    /// Whether a peer hands this request on for the first time.
    pub(crate) fn is_new_from(&mut self, peer: NodeId, id: u64) -> bool {
        self.forwards.seen.entry(peer).or_default().is_new(id)
    }
}

/// The latest requests that a peer handed on. A second copy must not be served: the first may have been answered with an
/// error that says that nothing happened.
#[derive(Debug, Default)]
struct Seen(BTreeSet<u64>);

impl Seen {
    fn is_new(&mut self, id: u64) -> bool {
        // Names grow by one within a life of the sender; the next life begins anywhere.
        let is_too_old = self.0.len() == FORWARDS_SEEN_MAX
            && self
                .0
                .first()
                .is_some_and(|&oldest| id < oldest && oldest - id < FORWARDS_OF_A_LIFE);
        if is_too_old || !self.0.insert(id) {
            return false;
        }
        if self.0.len() > FORWARDS_SEEN_MAX {
            // What is furthest from the newest belongs to an earlier life, or is the oldest of this one.
            if self.0.last().is_some_and(|&last| last - id > FORWARDS_OF_A_LIFE) {
                self.0.pop_last();
            } else {
                self.0.pop_first();
            }
        }
        true
    }
}

/// Requests handed on by one peer that are told apart from a second copy. Unit: requests.
const FORWARDS_SEEN_MAX: usize = 4096;
const FORWARDS_OF_A_LIFE: u64 = 1 << 40;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_second_copy_is_told_apart_in_every_life_of_its_sender() {
        let mut seen = Seen::default();
        assert!(seen.is_new(7) && !seen.is_new(7));
        let count = FORWARDS_SEEN_MAX as u64;
        for life in [1_000, 1 << 50, 1 << 45] {
            for id in life..life + count {
                assert!(seen.is_new(id), "{id} of the life from {life}");
                assert!(!seen.is_new(id), "{id} again");
            }
            assert!(!seen.is_new(life - 1), "older than all that are remembered");
            assert_eq!(seen.0.len(), FORWARDS_SEEN_MAX);
        }
    }
}
