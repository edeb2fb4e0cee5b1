//! `isxd inspect`: what a data directory holds, read without a cluster.
//!
//! For an operator who has lost the majority of a shard and has one node's disk left. The directory is opened as a
//! start would open it (a file that a crash left open is repaired), its log
//! is replayed in memory, and nothing else is written: the start is not counted, no vote is given, no peer is asked.
mod salvage;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Write};
use std::ops::ControlFlow;
use std::path::Path;

use serde::Serialize;

use super::config::Config;
use super::lane_files::{self, LaneFiles, LaneState};
use isx_core::node::{Hibernation, Node, NodeConfig};
use isx_core::replica::Replica;
use isx_protocol::export::export_line;
use isx_protocol::id::{DIRECTORY_SHARD, NodeId, ShardId};
use isx_protocol::key::{self, KeyRange, Position, RowKind};
use isx_protocol::shard_map::ShardDescriptor;
use isx_state::entity::document::head::Head;
use isx_state::entity::document::packing;
use isx_state::limits::{LOG_TAIL_ENTRIES_MAX, PENDING_REQUESTS_MAX};
use isx_state::memory::Memory;
use isx_state::rows::{State as _, StateError};
use isx_state::stored::StoreIdentity;
use isx_state::time::{Clock, Span, Time};
use isx_store::{OpenError, Store};

/// Why a data directory could not be read.
#[derive(Debug, thiserror::Error)]
pub enum InspectError {
    /// It could not be opened.
    #[error("cannot open the store in `{path}`")]
    Open {
        /// The directory.
        path: std::path::PathBuf,
        /// Why not.
        #[source]
        source: Box<OpenError>,
    },
    /// A row could not be read.
    #[error("cannot read {what}; what was printed before it is right")]
    Read {
        /// What was read.
        what: String,
        /// Why not.
        #[source]
        source: StateError,
    },
    /// The directory holds no shard of a service.
    #[error(
        "no shard of `{service}` can be read from this data directory; {}. If the node has run for less than a minute, give its \
         configuration (`--config FILE`) in place of the directory",
        others(known)
    )]
    NoService {
        /// The service that was asked for.
        service: String,
        /// Those that are there.
        known: Vec<String>,
    },
    /// The output could not be written.
    #[error("cannot write the output")]
    Write(#[from] io::Error),
}

/// What there is instead of a service's shards.
fn others(known: &[String]) -> String {
    match known.is_empty() {
        true => "none is there without the node's configuration, which names its first ones: give --config".to_owned(),
        false => format!("there are shards of {}", known.join(", ")),
    }
}

/// How log entries that no majority is known to have are treated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Tail {
    /// They are counted and left out: each of them may have been refused or replaced.
    LeaveOut,
    /// They are applied: each of them may have been acknowledged by this node's peers before they were lost.
    Apply,
}

/// A data directory, opened and replayed.
pub struct Inspection {
    /// The store of the directory itself comes first.
    lanes: Vec<Lane>,
    /// Lanes that are listed and have no store, or that cannot be opened.
    missing: Vec<String>,
    warning: Option<String>,
}

/// The store of one lane.
struct Lane {
    identity: StoreIdentity,
    node: Node,
    store: Store,
    /// Shards of which only log entries are here: no checkpoint was written since they came.
    unreadable: Vec<ShardId>,
    log_times: BTreeMap<ShardId, salvage::LogTimes>,
    log_warning: Option<String>,
}

/// One shard's copy in a data directory.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct CopyFound {
    /// The shard.
    pub shard: ShardId,
    /// Its service; empty for the directory.
    pub service: String,
    /// First key.
    pub start: String,
    /// First key behind it; `None`: the service's end.
    pub end: Option<String>,
    /// Version of its descriptor.
    pub epoch: u64,
    /// Nodes that hold a copy.
    pub nodes: Vec<NodeId>,
    /// Raft term.
    pub term: u64,
    /// Entries applied up to here are in what is exported.
    pub applied: u64,
    /// Known to be committed up to here.
    pub committed: u64,
    /// The log ends here; entries between the two may or may not have been acknowledged.
    pub last: u64,
    /// Entities.
    pub entities: u64,
    /// The copy has found damage in itself.
    pub damaged: bool,
}

/// What a data directory holds.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Found {
    /// The cluster.
    pub cluster: String,
    /// The node.
    pub node: NodeId,
    /// Its copies, by shard.
    pub copies: Vec<CopyFound>,
    /// Shards of which only log entries are here.
    pub unreadable: Vec<ShardId>,
}

/// What an export came to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Exported {
    /// Entities that were written.
    pub count: u64,
    /// What of the service may be elsewhere, in words.
    pub left: Vec<String>,
}

impl Inspection {
    /// Opens `dir`. No isxd may run on it; a lock keeps both out of each other's way.
    ///
    /// `founding` is the node's configuration. A founder that never wrote a checkpoint has its first shards from there and
    /// not from its disk.
    pub fn open(dir: &Path, founding: Option<&Config>, tail: Tail) -> Result<Self, InspectError> {
        let (mut lanes, mut missing) = (vec![Lane::open(dir, founding, tail)?], Vec::new());
        let mut numbers = lane_files::stored(dir);
        if let Ok(files) = LaneFiles::read(dir, lanes[0].identity.node) {
            numbers.extend(files.with_state(LaneState::Present).into_iter().map(NodeId::lane));
        }
        // One damaged lane must not keep the others from being rescued.
        for number in numbers {
            match Lane::open(&lane_files::dir(dir, number), None, tail) {
                Ok(lane)
                    if lane.identity.cluster == lanes[0].identity.cluster
                        && lane.identity.node.host() == lanes[0].identity.node =>
                {
                    lanes.push(lane)
                }
                Ok(_) => missing.push(format!("lane {number} is left out: its store belongs to another node")),
                Err(error) => missing.push(format!("lane {number} is left out: {}", crate::shell::chain(&error))),
            }
        }
        let warnings = Vec::from_iter(
            lanes
                .iter()
                .filter_map(|lane| lane.log_warning.clone())
                .take(1)
                .chain(missing.clone()),
        );
        let warning = (!warnings.is_empty()).then(|| warnings.join("; "));
        Ok(Self {
            lanes,
            missing,
            warning,
        })
    }

    /// Why the node's data may lack writes that it acknowledged, if it may.
    pub fn log_warning(&self) -> Option<&str> {
        self.warning.as_deref()
    }

    fn replicas(&self) -> impl Iterator<Item = (&Lane, &Replica)> {
        let all = self
            .lanes
            .iter()
            .flat_map(|lane| lane.node.replicas().map(move |replica| (lane, replica)));
        all.filter(|(_, replica)| replica.is_initialized())
    }

    /// Shards of which no lane has more than log entries.
    fn unreadable(&self) -> Vec<ShardId> {
        let mut all = BTreeSet::from_iter(self.lanes.iter().flat_map(|lane| lane.unreadable.clone()));
        self.replicas()
            .for_each(|(_, replica)| _ = all.remove(&replica.shard.id));
        all.into_iter().collect()
    }

    /// What it holds. Reads every row once to count the entities.
    pub fn found(&self) -> Result<Found, InspectError> {
        let mut copies = Vec::new();
        for (lane, replica) in self.replicas() {
            let shard = &replica.shard;
            let mut entities = 0;
            lane.entities(shard, &mut |_, _| {
                entities += 1;
                Ok(())
            })?;
            let (service, start) = shard.range.start.parts();
            let end = match shard.range.end.parts() {
                (same, Some(end)) if same == service => Some(end.to_owned()),
                _ => None,
            };
            copies.push(CopyFound {
                shard: shard.id,
                service: if shard.id == DIRECTORY_SHARD {
                    String::new()
                } else {
                    service.to_owned()
                },
                start: start.unwrap_or_default().to_owned(),
                end,
                epoch: shard.epoch.0,
                nodes: shard.replicas.iter().map(|replica| replica.node.host()).collect(),
                term: replica.term(),
                applied: replica.applied(),
                committed: replica.committed(),
                last: replica.last_index(),
                entities,
                damaged: replica.is_quarantined(),
            });
        }
        copies.sort_by_key(|copy| (copy.shard, copy.epoch));
        Ok(Found {
            cluster: self.lanes[0].identity.cluster.to_string(),
            node: self.lanes[0].identity.node,
            copies,
            unreadable: self.unreadable(),
        })
    }

    /// Writes a service's entities in key order as the lines that `isxctl SERVICE import` reads, and tells what it left out.
    pub fn export(&self, service: &str, out: &mut dyn Write) -> Result<Exported, InspectError> {
        let (mut copies, others): (Vec<_>, Vec<_>) = self
            .replicas()
            .filter(|(_, replica)| replica.shard.id != DIRECTORY_SHARD)
            .partition(|(_, replica)| replica.shard.range.service() == service);
        if copies.is_empty() {
            let mut known: Vec<String> = others
                .iter()
                .map(|(_, copy)| copy.shard.range.service().to_owned())
                .collect();
            known.sort();
            known.dedup();
            let service = service.to_owned();
            return Err(InspectError::NoService { service, known });
        }
        let (mut count, mut left) = (0, self.missing.clone());
        left.extend(remove_outdated(&mut copies));
        copies.sort_by(|(_, a), (_, b)| a.shard.range.start.cmp(&b.shard.range.start));
        let mut behind = Position::new(service, "");
        for (lane, copy) in copies {
            let shard = &copy.shard;
            left.extend(gap(&behind, &shard.range.start));
            behind = behind.max(shard.range.end.clone());
            if copy.is_quarantined() {
                left.push(format!("{} is damaged: rows are missing or wrong", shard.id));
            }
            let open = copy.last_index().saturating_sub(copy.applied());
            if open > 0 {
                left.push(format!(
                    "{open} log entries of {} that are not known to be committed: --assume-committed applies them",
                    shard.id
                ));
            }
            let unreadable = |source| InspectError::Read {
                what: format!("the rows of {}", shard.id),
                source,
            };
            let rules = isx_state::rules::judge_to_read(copy, false).map_err(unreadable)?;
            lane.entities(shard, &mut |entity, head| {
                count += 1;
                let mut line = export_line(
                    entity.parts().1.unwrap_or_default(),
                    head.expires.map(|expires| expires.wall_ms),
                    &head.document,
                );
                if let Some(extras) = isx_state::entity::write::reinstate::extras(entity, head, &rules, &lane.store)
                    .map_err(unreadable)?
                {
                    isx_protocol::export::add_extras(&mut line, (head.version, head.updated_ms), &extras);
                }
                Ok(out.write_all(&line)?)
            })?;
        }
        left.extend(gap(&behind, &Position::end_of(service)));
        let without_rows =
            |shard: &ShardId| format!("{shard}: only log entries are here, without the rows that they build on");
        left.extend(self.unreadable().iter().map(without_rows));
        out.flush()?;
        Ok(Exported { count, left })
    }
}

impl Lane {
    fn open(dir: &Path, founding: Option<&Config>, tail: Tail) -> Result<Self, InspectError> {
        let opened = isx_store::inspect(dir).map_err(|source| InspectError::Open {
            path: dir.to_owned(),
            source: Box::new(source),
        })?;
        let log_warning = opened
            .doubt_about_log()
            .map(|cause| format!("this node may lack its latest acknowledged writes: {cause}"));
        let mut recovered = opened.recovered;
        let known: BTreeSet<ShardId> = recovered.replicas.iter().map(|meta| meta.shard.id).collect();
        let mut unreadable: Vec<ShardId> = Vec::new();
        for (_, batch) in &recovered.log {
            let strange = batch
                .shards
                .iter()
                .map(|write| write.shard)
                .filter(|shard| !known.contains(shard));
            unreadable.extend(strange);
        }
        unreadable.sort();
        unreadable.dedup();
        let log_times = salvage::log_times(&recovered);
        if tail == Tail::Apply {
            recovered.commit_all();
        }
        let mut store = opened.store;
        let mut effects = Vec::new();
        let clock = Clock {
            now: Time(1_000_000),
            ..Clock::default()
        };
        let read = |source| InspectError::Read {
            what: "the log".to_owned(),
            source,
        };
        let mut node = Node::new(
            config(&opened.identity, founding),
            recovered,
            clock,
            &mut store,
            &mut effects,
        )
        .map_err(read)?;
        // Nothing is written, sent or answered: what is committed is applied to the memtable, round by round.
        loop {
            let before: u64 = node.replicas().map(|replica| replica.applied()).sum();
            effects.clear();
            node.settle(clock, &mut store, &mut effects);
            if node.replicas().map(|replica| replica.applied()).sum::<u64>() == before {
                break;
            }
        }
        let back: Vec<ShardId> = node.replicas().map(|replica| replica.shard.id).collect();
        unreadable.retain(|shard| !back.contains(shard));
        Ok(Self {
            identity: opened.identity,
            node,
            store,
            unreadable,
            log_times,
            log_warning,
        })
    }

    /// Visits the entities of a shard in key order.
    fn entities(
        &self,
        shard: &ShardDescriptor,
        visit: &mut dyn FnMut(&Position, &Head) -> Result<(), InspectError>,
    ) -> Result<(), InspectError> {
        if shard.id == DIRECTORY_SHARD {
            return Ok(());
        }
        let what = || format!("the rows of {}", shard.id);
        let mut failed: Option<InspectError> = None;
        let (start, end): (&Position, &Position) = (&shard.range.start, &shard.range.end);
        let scanned = self.store.scan(&start.0, &end.0, &mut |row, value| {
            let Some((position, kind, _)) = key::split_row_key(row) else {
                return ControlFlow::Continue(());
            };
            if kind != RowKind::Head as u8 {
                return ControlFlow::Continue(());
            }
            let head = match packing::decode_head(row, value) {
                Ok(head) => head,
                Err(source) => {
                    failed = Some(InspectError::Read { what: what(), source });
                    return ControlFlow::Break(());
                }
            };
            if head.exists
                && let Err(error) = visit(&position, &head)
            {
                failed = Some(error);
                return ControlFlow::Break(());
            }
            ControlFlow::Continue(())
        });
        scanned.map_err(|source| InspectError::Read { what: what(), source })?;
        failed.map_or(Ok(()), Err)
    }
}

/// A lane can still have a replica that has moved to another lane. Returns a note for each one with a different range.
fn remove_outdated(copies: &mut Vec<(&Lane, &Replica)>) -> Vec<String> {
    copies.sort_by_key(|(_, copy)| Reverse((copy.shard.epoch, !copy.is_quarantined(), copy.applied())));
    let (mut kept, mut notes) = (BTreeMap::<&Position, (NodeId, &KeyRange)>::new(), Vec::new());
    copies.retain(|&(lane, copy)| {
        let (node, range) = (lane.identity.node, &copy.shard.range);
        let before = kept
            .range::<&Position, _>(..&range.end)
            .next_back()
            .map(|(_, &found)| found);
        match before.filter(|(other, known)| *other != node && known.overlaps(range)) {
            Some((_, known)) if known != range => {
                notes.push(format!(
                    "an older replica of {} in lane {}; inspect that lane's directory",
                    copy.shard.id,
                    node.lane()
                ));
            }
            Some(_) => {}
            None => {
                kept.insert(&range.start, (node, range));
                return true;
            }
        }
        false
    });
    notes
}

/// Keys of a service that no copy on this disk has.
fn gap(from: &Position, to: &Position) -> Option<String> {
    let first = from.parts().1.unwrap_or_default();
    let last = match to.parts() {
        (service, Some(key)) if service == from.parts().0 => format!("to `{key}`"),
        _ => "on".to_owned(),
    };
    (from < to).then(|| format!("keys from `{first}` {last}: this node has no copy of them"))
}

/// A node that plans and does nothing by itself.
fn config(identity: &StoreIdentity, founding: Option<&Config>) -> NodeConfig {
    NodeConfig {
        cluster: identity.cluster,
        node: identity.node,
        name: String::new(),
        address: String::new(),
        zone: String::new(),
        store_id: identity.store_id,
        key: Default::default(),
        signs: false,
        version: String::new(),
        seed: 1,
        founders: founding.map(|config| config.founders.clone()).unwrap_or_default(),
        services: founding.map(|config| config.services.clone()).unwrap_or_default(),
        conducts: false,
        requests_max: PENDING_REQUESTS_MAX,
        memory: Memory::USUAL,
        turn_work: isx_state::limits::TURN_WORK_MAX,
        log_tail_entries: LOG_TAIL_ENTRIES_MAX,
        checkpoint_every: Span::secs(1 << 20),
        hibernation: Hibernation::USUAL,
        close_sessions_after: Span::secs(1 << 20),
        unseal_after: Span::secs(1 << 20),
        tells_messages: false,
        verify_every: Span::secs(1 << 20),
        scrub_every: Span::secs(1 << 20),
        skips: Default::default(),
    }
}

impl Found {
    /// For people: one line per copy.
    pub fn text(&self) -> String {
        let mut text = format!("node {} of cluster {}\n\n", self.node, self.cluster);
        text.push_str("SHARD     RANGE                                     EPOCH  TERM   APPLIED  LOG END  ENTITIES\n");
        for copy in &self.copies {
            let range = match copy.service.is_empty() {
                true => "directory".to_owned(),
                false => format!(
                    "{}/{} .. {}",
                    copy.service,
                    copy.start,
                    copy.end.as_deref().unwrap_or("end")
                ),
            };
            let note = match (copy.damaged, copy.last > copy.applied) {
                (true, _) => "  DAMAGED: rows are missing or wrong",
                (false, true) => "  the log holds entries that are not known to be committed",
                (false, false) => "",
            };
            text.push_str(&format!(
                "{:<8}  {:<40}  {:>5}  {:>4}  {:>8}  {:>7}  {:>8}{note}\n",
                copy.shard.to_string(),
                range.escape_debug().to_string(),
                copy.epoch,
                copy.term,
                copy.applied,
                copy.last,
                copy.entities,
            ));
        }
        for shard in &self.unreadable {
            text.push_str(&format!(
                "{shard}: only log entries are here, without the rows that they build on\n"
            ));
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_export_names_the_keys_that_its_disk_lacks() {
        let at = |key| Position::new("campaign", key);
        let end = Position::end_of("campaign");
        assert_eq!(gap(&at("m"), &at("m")), None);
        assert_eq!(gap(&end, &end), None);
        let told = |from: &Position, to: &Position| gap(from, to).expect("a gap");
        assert!(told(&at(""), &at("m")).starts_with("keys from `` to `m`: "));
        assert!(told(&at("m"), &end).starts_with("keys from `m` on: "));
    }
}
