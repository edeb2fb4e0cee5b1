//! L3 DONE for a dropped service: no node keeps a replica, a map entry or a row of it. It breaks if a node that was down during the drop
//! never learns of it.
use std::ops::ControlFlow;

use super::Cover;
use crate::machine::Machine;
use isx_protocol::id::ShardId;
use isx_protocol::key::KeyRange;
use isx_state::rows::{State, StateError};

/// Something of that service. `rots`: the run damages blocks, and one may cover keys of which its node has no replica left to repair.
pub(crate) fn remains<'a>(
    service: &str,
    living: impl Iterator<Item = &'a Machine>,
    cover: &Cover,
    rots: bool,
) -> Option<String> {
    for machine in living {
        let (id, Some(process)) = (machine.id, &machine.process) else {
            return Some(format!("{} is down", machine.id));
        };
        let map = process.node.map();
        if map.services.contains_key(service) {
            return Some(format!("{id} still has {service} in its map"));
        }
        let is_of = |shard: &&isx_protocol::shard_map::ShardDescriptor| shard.range.service() == service;
        if let Some(shard) = map.shards().find(is_of) {
            return Some(format!("{id} still has {} in its map", shard.id));
        }
        let known = |shard: ShardId| cover.shard(shard).is_some();
        // One that has heard nothing yet has no range, and belongs to no service any more.
        let mut copies = process.node.replicas();
        if let Some(copy) = copies.find(|copy| is_of(&&copy.shard) || !known(copy.shard.id)) {
            return Some(format!("{id} still has a copy of {}", copy.shard.id));
        }
        let mut found = None;
        for (start, end) in isx_protocol::extension::row_ranges(&KeyRange::all_of(service), true) {
            let scanned = process.store.scan(&start, &end, &mut |row, _| {
                found = Some(row.escape_ascii().to_string());
                ControlFlow::Break(())
            });
            if let Err(error) = scanned
                && !(rots && matches!(error, StateError::Checksum { .. }))
            {
                return Some(format!("{id}: {error}"));
            }
        }
        if let Some(row) = found {
            return Some(format!("{id} still has the row {row}"));
        }
    }
    None
}
