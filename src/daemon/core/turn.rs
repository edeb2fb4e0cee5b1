//! What a part of the node is handed while one input is taken in or one round is settled.
use std::collections::BTreeMap;

use crate::config::NodeConfig;
use crate::effect::{Effect, Effects};
use crate::event::Event;
use isx_protocol::id::NodeId;
use isx_protocol::message::Message;
use isx_state::time::{Clock, Time};

/// How often things happened since the node started, by name: what `isxctl node show` and the metrics tell.
#[derive(Debug, Default)]
pub struct Counters(BTreeMap<&'static str, u64>);

impl Counters {
    /// So many more of these.
    pub(crate) fn add(&mut self, name: &'static str, more: u64) {
        *self.0.entry(name).or_default() += more;
    }

    /// How many there were.
    pub(crate) fn get(&self, name: &str) -> u64 {
        self.0.get(name).copied().unwrap_or(0)
    }

    /// All that have ever counted, by name.
    pub(crate) fn all(&self) -> impl Iterator<Item = (&'static str, u64)> {
        self.0.iter().map(|(&name, &count)| (name, count))
    }
}

/// The first argument of every part's methods: all that a part may touch beside its own fields. What it needs of another
/// part it is given by name, and never the whole `Node`: so a signature says what a line can change. Rows are an argument of
/// their own, where a part reads or writes any.
pub(crate) struct Turn<'a> {
    /// The clocks, as they came with the input.
    pub(crate) clock: Clock,
    /// What the node was told when it started.
    pub(crate) config: &'a NodeConfig,
    /// How often things happen.
    pub(crate) counters: &'a mut Counters,
    /// What is to be done.
    pub(crate) effects: &'a mut Effects,
}

impl Turn<'_> {
    /// The monotonic clock.
    pub(crate) fn now(&self) -> Time {
        self.clock.now
    }

    /// Tells people and metrics what has happened.
    pub(crate) fn tell(&mut self, event: Event) {
        self.effects.push(Effect::Event(event));
    }

    /// Counts and tells that a message of another node is dropped.
    pub(crate) fn drop_message(&mut self, from: NodeId, why: &'static str) {
        self.counters.add("dropped_messages", 1);
        self.tell(Event::Dropped { from, why });
    }

    /// Sends another node a message.
    pub(crate) fn send(&mut self, to: NodeId, message: Message) {
        self.effects.push(Effect::Send { to, message });
    }
}

/// A [`Turn`] from the node's fields, apart from that of the part that is called: a method could only borrow them all.
macro_rules! turn {
    ($node:expr, $effects:expr) => {
        crate::turn::Turn {
            clock: $node.clock,
            config: &$node.config,
            counters: &mut $node.counters,
            effects: $effects,
        }
    };
}
pub(crate) use turn;
