//! `isxd inspect --salvage`: every replica of a stopped node as backup records, for `isxctl recover`.
use std::collections::BTreeMap;
use std::io::Write;

use isx_core::replica::Replica;
use isx_protocol::id::{DIRECTORY_SHARD, ShardId};
use isx_protocol::key::{KeyRange, Position};
use isx_protocol::level::FULL_BACKUP_FORMAT;
use isx_state::backup::json;
use isx_state::backup::manifest::Shard;
use isx_state::backup::record::{Data, Record, is_deleted_entry};
use isx_state::backup::salvage::{Salvage, SalvagedReplica};
use isx_state::command::Payload;
use isx_state::stored::Recovered;

use super::{InspectError, Inspection, Lane};

/// The most keys of one replica that are listed as possibly uncommitted.
const UNCOMMITTED_MAX: usize = 10_000;

/// Times of a shard's log entries, in ms since 1970.
#[derive(Clone, Copy, Default)]
pub(super) struct LogTimes {
    last_committed: u64,
    /// The first entry that is not known to be committed.
    tail: Option<u64>,
}

pub(super) fn log_times(recovered: &Recovered) -> BTreeMap<ShardId, LogTimes> {
    let metas: BTreeMap<_, _> = recovered.replicas.iter().map(|meta| (meta.shard.id, meta)).collect();
    let mut logs = BTreeMap::new();
    for (seq, batch) in &recovered.log {
        for write in batch
            .shards
            .iter()
            .filter(|write| metas.get(&write.shard).is_none_or(|meta| *seq > meta.log_from))
        {
            let known = metas.get(&write.shard).map_or(0, |meta| meta.hard_state.commit);
            let (commit, entries) = logs.entry(write.shard).or_insert((known, BTreeMap::new()));
            *commit = write.hard_state.as_ref().map_or(0, |state| state.commit).max(*commit);
            if let Some(first) = write.entries.first() {
                entries.split_off(&first.index);
            }
            entries.extend(write.entries.iter().map(|entry| (entry.index, &entry.data)));
        }
    }
    let time = |(_, data): (&u64, &&bytes::Bytes)| Payload::decode(data).ok().map(|payload| payload.wall_ms);
    let times = logs.into_iter().map(|(shard, (commit, entries))| {
        let last_committed = entries.range(..=commit).rev().find_map(time).unwrap_or(0);
        (
            shard,
            LogTimes {
                last_committed,
                tail: entries.range(commit + 1..).find_map(time),
            },
        )
    });
    times.collect()
}

impl Inspection {
    /// Writes the records of all sound replicas, and then one line that describes them.
    pub fn salvage(&self, out: &mut dyn Write) -> Result<(), InspectError> {
        let lacks_rows = |shard| {
            format!("{shard} has a log but no rows; if the node had just been created, give its configuration file")
        };
        let mut salvage = Salvage {
            format: FULL_BACKUP_FORMAT,
            cluster: self.lanes[0].identity.cluster.to_string(),
            node: self.lanes[0].identity.node,
            catalog: self.lanes[0].node.backup_catalog(),
            warnings: self
                .unreadable()
                .iter()
                .map(lacks_rows)
                .chain(self.lanes.iter().find_map(|lane| lane.log_warning.clone()))
                .chain(self.missing.clone())
                .collect(),
            ..Salvage::default()
        };
        let mut length = 0;
        for (lane, replica) in self
            .replicas()
            .filter(|(_, replica)| replica.shard.id != DIRECTORY_SHARD)
        {
            let shard = replica.shard.id;
            if replica.is_quarantined() || replica.shard.is_restoring() {
                salvage
                    .warnings
                    .push(format!("{shard} is left out: it is damaged, or was being restored"));
                continue;
            }
            if let Some(range) = lane.orphaned_rows_after(replica) {
                let lost =
                    format!("the rows of {range} belong to no replica; they are used where no replica has these keys");
                match lane.salvage_replica(replica, Some(range), &mut length, out) {
                    Err(InspectError::Read { source, .. }) => salvage
                        .warnings
                        .push(format!("rows behind {shard} are left out: {source}")),
                    salvaged => {
                        salvage.replicas.push(salvaged?);
                        salvage.warnings.push(lost);
                    }
                }
            }
            match lane.salvage_replica(replica, None, &mut length, out) {
                Err(InspectError::Read { source, .. }) => {
                    salvage.warnings.push(format!("{shard} is left out: {source}"))
                }
                salvaged => salvage.replicas.push(salvaged?),
            }
            for schema in &replica.schema.texts {
                if !salvage.schemas.contains(schema) {
                    salvage.schemas.push(schema.clone());
                }
            }
        }
        out.write_all(&salvage.to_line())?;
        Ok(out.flush()?)
    }
}

impl Lane {
    /// The range behind a replica, if it has rows here but no replica. Releases up to 0.2.0 could split off a half and never create it.
    fn orphaned_rows_after(&self, left: &Replica) -> Option<KeyRange> {
        let (start, service_end) = (&left.shard.range.end, Position::end_of(left.shard.range.service()));
        let replicas = self.node.replicas().filter(|replica| replica.is_initialized());
        let ranges = replicas
            .map(|replica| &replica.shard.range)
            .filter(|range| range.end > *start);
        let end = ranges.map(|range| &range.start).fold(&service_end, Ord::min);
        let known = self
            .node
            .map()
            .shards()
            .map(|shard| &shard.range.start)
            .filter(|&other| other > start);
        let range = KeyRange {
            start: start.clone(),
            end: known.fold(end, Ord::min).clone(),
        };
        let has_rows = start < end && self.store.snapshot(&range).is_ok_and(|mut rows| rows.next().is_some());
        has_rows.then_some(range)
    }

    /// Writes the records of a replica, or those of the `orphaned` range that was split off it.
    fn salvage_replica(
        &self,
        replica: &Replica,
        orphaned: Option<KeyRange>,
        length: &mut u64,
        out: &mut dyn Write,
    ) -> Result<SalvagedReplica, InspectError> {
        let (shard, me) = (&replica.shard, self.identity.node);
        let unreadable = |source| InspectError::Read {
            what: shard.id.to_string(),
            source,
        };
        // An entry that cannot be applied hides all later ones.
        let is_replayed = replica.applied() == replica.last_index();
        let times = self.log_times.get(&shard.id).copied().unwrap_or_default();
        let mut salvaged = SalvagedReplica {
            shard: Shard::from(&replica.backup_state()),
            voters: shard
                .settled_nodes()
                .filter(|_| is_replayed && shard.sealed.is_none() && self.log_warning.is_none())
                // A replica that has moved to another lane must not vote in that lane's place.
                .filter(|voters| voters.iter().all(|&voter| voter == me || voter.host() != me.host()))
                .unwrap_or_default(),
            complete_ms: if is_replayed { times.last_committed } else { 0 },
            bytes: *length..*length,
            ..SalvagedReplica::default()
        };
        if let Some(range) = orphaned {
            salvaged.orphan(range);
        }
        for row in self.store.snapshot(&salvaged.shard.range).map_err(unreadable)? {
            let Some(record) = row
                .and_then(|(row, value)| {
                    Ok(Record::from_row(&row, &value)?.filter(|record| !is_deleted_entry(&row, record)))
                })
                .map_err(unreadable)?
            else {
                continue;
            };
            let line = json::line(&record);
            out.write_all(&line)?;
            *length += line.len() as u64;
            salvaged.checksum = crc32c::crc32c_append(salvaged.checksum, &line);
            let Data::Entity(entity) = record.data else { continue };
            if times.tail.is_none_or(|tail_ms| entity.updated_ms < tail_ms) {
                salvaged.complete_ms = salvaged.complete_ms.max(entity.updated_ms);
            } else if salvaged.uncommitted.len() < UNCOMMITTED_MAX {
                salvaged.uncommitted.insert(record.key);
            }
        }
        salvaged.bytes.end = *length;
        Ok(salvaged)
    }
}
