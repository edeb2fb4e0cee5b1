//! What happened in a cluster, as one list: orders and refusals, operations, nodes, shards, settings, findings.
use serde::{Deserialize, Serialize};

use crate::id::OpId;

/// Events in one answer; each has at most about 3 kB. Unit: events.
pub const EVENTS_TOLD_MAX: u32 = 1_000;

/// What an event is about.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum EventKind {
    /// A caller ordered something; also in the audit trail.
    Order,
    /// A caller was refused, by a safety check or for want of rights; also in the audit trail.
    Refusal,
    /// An operation began or ended.
    Op,
    /// A node joined, was drained, or left.
    Node,
    /// A shard was created, split, merged, moved, frozen or quarantined.
    Shard,
    /// Leaderships moved.
    Leader,
    /// A setting, a rule or a service changed.
    Setting,
    /// Something began to wait for longer than usual, or no longer does.
    Finding,
}

impl EventKind {
    /// All of them, with the words that operators read and type.
    pub const WORDS: [(Self, &str); 8] = [
        (Self::Order, "order"),
        (Self::Refusal, "refusal"),
        (Self::Op, "op"),
        (Self::Node, "node"),
        (Self::Shard, "shard"),
        (Self::Leader, "leader"),
        (Self::Setting, "setting"),
        (Self::Finding, "finding"),
    ];

    /// Its word.
    pub fn word(self) -> &'static str {
        Self::WORDS[self as usize].1
    }
}

/// One thing that happened.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterEvent {
    /// When, by one node's wall clock. Unit: ms since 1970.
    pub wall_ms: u64,
    /// What it is about.
    pub kind: EventKind,
    /// The node, shard, setting or code; may be empty.
    pub object: String,
    /// Who asked for it: the name in a certificate, or `isx`. Empty: not known.
    pub who: String,
    /// What happened, in a sentence.
    pub what: String,
    /// The operation that it belongs to.
    pub op: Option<OpId>,
    /// Why, in the words of who asked.
    pub because: String,
}

impl ClusterEvent {
    /// An event whose cause is not known.
    pub fn new(wall_ms: u64, kind: EventKind, object: impl ToString, what: impl ToString) -> Self {
        Self {
            wall_ms,
            kind,
            object: object.to_string(),
            who: String::new(),
            what: what.to_string(),
            op: None,
            because: String::new(),
        }
    }

    /// Whether it names this node, shard, operation, principal or code as a whole word.
    pub fn names(&self, name: &str) -> bool {
        let is_apart = |c: char| c.is_whitespace() || ",:;()".contains(c);
        let mut words = self.object.split(is_apart).chain(self.what.split(is_apart));
        self.who == name || words.any(|word| word == name) || self.op.is_some_and(|op| op.to_string() == name)
    }
}

/// Which events are wanted.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EventFilter {
    /// None before this time. Unit: ms since 1970.
    pub since_ms: u64,
    /// Only those that name this.
    pub about: Option<String>,
    /// Only these kinds; empty: all.
    pub kinds: Vec<EventKind>,
    /// The latest so many, at most [`EVENTS_TOLD_MAX`].
    pub limit: u32,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_kind_has_its_own_word() {
        assert!(EventKind::WORDS.iter().all(|(kind, word)| kind.word() == *word));
        assert_eq!(EventKind::WORDS.len(), crate::sample::names_of::<EventKind>().len());
    }

    #[test]
    fn a_name_is_a_whole_word() {
        let event = ClusterEvent::new(0, EventKind::Shard, "s-12", "s-12 moved from n1, n2 to n30");
        let named = ["s-12", "s-1", "n1", "n3", "n30"].map(|name| event.names(name));
        assert_eq!(named, [true, false, true, false, true]);
    }
}
