//! S18 LEASE: while a leader may answer reads by its lease, no replica leads its shard in a later term. It breaks if a leader keeps its
//! lease when it asks another copy to take over (planted `TransfersUnderLease`), whether or not any client reads in that moment.
use isx_core::limits::{ELECTION_TICKS, TICK};
use isx_core::node::Node;
use isx_core::time::Time;
use isx_protocol::id::NodeId;

use super::{Lead, Property, Violation};

/// Judges a node's leases by the elections that were seen anywhere. `now` is what its clock shows.
pub fn judge_leases(lead: &Lead, id: NodeId, node: &Node, now: Time) -> Result<(), Violation> {
    for replica in node.replicas() {
        let Some(until) = replica.lease().filter(|&until| now < until) else {
            continue;
        };
        let (shard, term) = (replica.shard.id, replica.term());
        if let Some((newest, leader)) = lead.newest(shard).filter(|(newest, _)| *newest > term) {
            let text = format!(
                "{id} may answer reads of {shard} for {} more by its lease of term {term}, and {leader} leads in term {newest}",
                until.since(now)
            );
            return Err(Violation::new(Property::Lease, text));
        }
    }
    Ok(())
}

/// An answer that was read under a lease may leave only while no follower would vote for another leader.
pub fn judge_answer(id: NodeId, valid_until: Option<Time>, now: Time) -> Result<(), Violation> {
    match valid_until.map(|until| until.since(now)) {
        Some(span) if span.0 >= TICK.0 * ELECTION_TICKS as u64 => Err(Violation::new(
            Property::Lease,
            format!("{id} lets an answer leave for {span} after it was read"),
        )),
        _ => Ok(()),
    }
}
