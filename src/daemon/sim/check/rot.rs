//! S14 TRUE: damaged rows are never returned, and are repaired. It breaks if rows are read without their checksums (mutant
//! `TrustsTheDisk`), or if the comparison of replicas misses a difference.
use std::ops::ControlFlow;

use crate::machine::Machine;
use isx_protocol::shard_map::ShardDescriptor;
use isx_state::rows::State;

/// The first error in reading all rows of a shard.
///
/// A damaged last block makes all later keys unreadable, including the place of a journal. A shard without a journal has no rows
/// there and never reads them, so that is no damage of its replica.
pub(crate) fn scan_error(store: &impl State, shard: &ShardDescriptor, has_side_rows: bool) -> Option<String> {
    isx_protocol::extension::row_ranges(&shard.range, has_side_rows)
        .iter()
        .find_map(|(start, end)| {
            let scanned = store.scan(start, end, &mut |_, _| ControlFlow::Continue(()));
            scanned.err().map(|error| error.to_string())
        })
}

/// A copy that is damaged or set aside.
pub(crate) fn ailing<'a>(living: impl Iterator<Item = &'a Machine>) -> Option<String> {
    for machine in living {
        let Some(process) = &machine.process else {
            return Some(format!("{} is down", machine.id));
        };
        for replica in process.node.replicas() {
            let (shard, id) = (&replica.shard, replica.id);
            let error = scan_error(&process.store, shard, replica.journal().is_some());
            if let Some(error) = error.filter(|_| !replica.is_installing()) {
                return Some(format!("{} {id} on {}: {error}", shard.id, machine.id));
            }
            if let Some(why) = replica.damage() {
                return Some(format!("{} {id} on {} is damaged: {why}", shard.id, machine.id));
            }
            if !shard.quarantined.is_empty() {
                return Some(format!("{} has quarantined {:?}", shard.id, shard.quarantined));
            }
        }
    }
    None
}
