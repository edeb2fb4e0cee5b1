//! S18 LEASE: while a leader may answer reads by its lease, no replica leads its shard in a later term. It breaks if a leader keeps its
//! lease when it asks another copy to take over (planted `TransfersUnderLease`), whether or not any client reads in that moment.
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
