//! `L6 TURN`: a node applies a bounded part of its logs in one round, so that it hears its peers in between.
use super::{Property, Violation};
use isx_core::effect::{Effect, Effects};
use isx_core::event::Event;
use isx_core::node::Node;
use isx_protocol::id::NodeId;

/// Judges the turn that a node has just taken. A replaying replica that begins before the `bound` has a share of up to half of it.
pub fn judge_turn(id: NodeId, node: &Node, effects: &Effects, bound: u64) -> Result<(), Violation> {
    let (_, work) = node.last_turn_work();
    let is_merge = |effect: &Effect| matches!(effect, Effect::Event(Event::Merged { .. }));
    if work <= bound + bound / 2 || effects.iter().any(is_merge) {
        return Ok(());
    }
    let text = format!("{id} begins an entry after {work} units of work in one turn; the bound is {bound}");
    Err(Violation::new(Property::Turn, text))
}
