//! Entries that a copy can't apply: the copy stops there, the node's other shards go on.
//!
//! An entry whose commands panic, or whose rows or commands this build can't read, leaves no trace: what it put is taken back,
//! no caller is answered. The copy keeps its place in the shard's log and votes, and serves nothing. If it is the only one, another
//! copy takes over. Where all copies stop at the same entry an operator may have it skipped ([`SkippedEntry`]): the directory
//! takes the order only when every copy has reported that it stands there, and tells it to all with the map. A copy that has
//! applied the entry all the same, or was skipped past another way, differs from the others, says so, and is replaced.
//!
//! That an entry was skipped is a row of the shard, so that it is compared, split off and copied like all else.
use std::collections::{BTreeMap, BTreeSet};

use super::Integrity;
use crate::cluster::peers::Peers;
use crate::config::NodeConfig;
use crate::event::Event;
use crate::group::shards::Shards;
use crate::replica::{Blocked, Committed, Replica};
use crate::turn::Turn;
use isx_protocol::error::{Code, WireError};
use isx_protocol::id::{DIRECTORY_SHARD, NodeId, ShardId};
use isx_protocol::message::BlockedEntry;
use isx_protocol::operator::SkippedEntry;
use isx_protocol::shard_map::ShardMap;
use isx_state::apply::{self, skipped_row};
use isx_state::rows::{State, StateError};
use isx_state::time::{Span, Time};

/// The replica stops before an entry that it can't apply.
pub(crate) fn stop(replica: &mut Replica, entry: &Committed, why: String, turn: &mut Turn) {
    let (shard, index, term) = (replica.shard.id, entry.index, entry.term);
    turn.tell(Event::EntryBlocked {
        shard,
        replica: replica.id,
        index,
        why: why.clone(),
    });
    turn.counters.add("entries_blocked", 1);
    replica.block(Blocked {
        at: BlockedEntry { shard, index, term },
        why,
        since: turn.now(),
    });
}

/// Why a copy that can't go on serves nothing.
pub(crate) fn refusal(replica: &Replica) -> Option<WireError> {
    let blocked = replica.blocked()?;
    let (shard, index) = (replica.shard.id, blocked.at.index);
    let text = format!(
        "{shard} can't apply entry {index} of its log ({}); nothing was done",
        blocked.why
    );
    let mut error = WireError::new(Code::NotServing, text);
    error.retry_after_ms = 1_000;
    Some(error)
}

/// Entries that copies on this node can't apply.
pub(crate) fn here(shards: &Shards) -> Vec<BlockedEntry> {
    let noted = shards.watch.blocked.iter();
    let blocked = noted.filter_map(|shard| shards.replicas.get(shard)?.blocked());
    blocked.map(|blocked| blocked.at).collect()
}

/// A copy that leads and can't go on hands over to one that can.
pub(crate) fn hand_over(shards: &mut Shards, alive: &BTreeSet<NodeId>, peers: &Peers, now: Time) {
    for shard in &shards.watch.blocked {
        let Some(replica) = shards.replicas.get_mut(shard).filter(|replica| replica.is_leader()) else {
            continue;
        };
        let Some(blocked) = replica.blocked() else {
            continue;
        };
        if now.since(blocked.since) < HAND_OVER_AFTER {
            // The others say in their reports that they stand there, too.
            continue;
        }
        let is_free = |&node: &NodeId| !peers.is_blocked_at(node, &blocked.at);
        let free = alive.iter().copied().filter(is_free).collect();
        if let Some(successor) = replica.successor(&free) {
            replica.transfer(successor.id, now);
            shards.touched.insert(replica.shard.id);
        }
    }
}

/// What copies can't apply, for people.
pub(crate) fn findings(shards: &Shards) -> Vec<String> {
    let replicas = shards.replicas.values();
    let blocked = replicas.filter_map(|replica| Some((replica, replica.blocked()?)));
    let told = blocked.map(|(replica, blocked)| {
        let BlockedEntry { shard, index, term } = blocked.at;
        let next = match shard {
            DIRECTORY_SHARD => format!("start every node with `isxd run --skip-entry {shard}:{index}:{term}`"),
            _ => format!("`isxctl shard skip-entry {shard} --index {index} --term {term}`"),
        };
        format!(
            "ENTRY_BLOCKED {} of {shard} can't apply entry {index} of term {term}: {}; if no copy can, {next} leaves the entry out for good",
            replica.id, blocked.why
        )
    });
    told.collect()
}

// --- skipping --------------------------------------------------------------------------------------------------

/// Whether an operator had this entry skipped.
pub(crate) fn is_to_skip(shard: ShardId, committed: &Committed, map: &ShardMap, config: &NodeConfig) -> bool {
    let entry = SkippedEntry {
        shard,
        index: committed.index,
        term: committed.term,
    };
    map.policy.skips.contains(&entry) || config.skips.contains(&entry)
}

/// The entry takes no effect, on any copy.
pub(crate) fn skip(replica: &mut Replica, entry: &Committed, state: &mut dyn State, turn: &mut Turn) {
    apply::skip(&replica.shard, entry.index, entry.term, state);
    let (shard, index) = (replica.shard.id, entry.index);
    turn.tell(Event::EntrySkipped { shard, index });
    replica.set_applied(entry.index, entry.term);
}

/// Nodes whose copies are known to stand at an entry. `me`: this node.
fn standing_at(at: &BlockedEntry, shards: &Shards, peers: &Peers, me: NodeId, now: Time) -> BTreeSet<NodeId> {
    let mut standing = peers.alive(now);
    standing.retain(|&node| peers.is_blocked_at(node, at));
    if here(shards).contains(at) {
        standing.insert(me);
    }
    standing
}

/// Whether an order to skip an entry may be given: every copy must stand at it, or some would have what others lack. `me`: this
/// node.
pub(crate) fn check_skip(
    entry: SkippedEntry,
    map: &ShardMap,
    shards: &Shards,
    peers: &Peers,
    me: NodeId,
    now: Time,
) -> Result<(), WireError> {
    let SkippedEntry { shard, index, term } = entry;
    let standing = standing_at(&BlockedEntry { shard, index, term }, shards, peers, me, now);
    let Some(shard) = map.shard(entry.shard) else {
        let text = format!("no {} is known; nothing was changed", entry.shard);
        return Err(WireError::new(Code::NoSuchShard, text));
    };
    let others = shard
        .replicas
        .iter()
        .filter(|replica| !standing.contains(&replica.node));
    let others: Vec<String> = others
        .map(|replica| format!("{} on {}", replica.id, replica.node))
        .collect();
    if others.is_empty() {
        return Ok(());
    }
    let text = format!(
        "not every copy of {} is known to stand at entry {} of term {}: {} may have applied it; nothing was changed",
        entry.shard,
        entry.index,
        entry.term,
        others.join(", ")
    );
    Err(WireError::new(Code::UnsafeOp, text))
}

impl Integrity {
    /// Copies that stand at an entry which is to be skipped go on. Gives those that have applied one all the same, by shard, and
    /// what is wrong with them: they are written off. Does nothing unless there is news, or copies that were not looked at.
    pub(crate) fn heed_skips(
        &mut self,
        map: &ShardMap,
        config: &NodeConfig,
        shards: &mut Shards,
        state: &dyn State,
        overtaken: &mut BTreeMap<ShardId, String>,
    ) -> Result<(), StateError> {
        let skips: Vec<SkippedEntry> = map.policy.skips.union(&config.skips).copied().collect();
        if std::mem::replace(&mut self.skips_heeded, skips.len()) == skips.len() {
            return Ok(());
        }
        for skip in skips {
            let Some(replica) = shards.replicas.get_mut(&skip.shard) else {
                continue;
            };
            if replica.applied() < skip.index {
                let stands = |blocked: &Blocked| (blocked.at.index, blocked.at.term) == (skip.index, skip.term);
                if replica.blocked().is_some_and(stands) {
                    replica.unblock();
                    shards.touched.insert(skip.shard);
                }
                continue;
            }
            let is_known = replica.is_written_off() || overtaken.contains_key(&skip.shard);
            let row = skipped_row(&replica.shard, skip.index);
            if !replica.is_initialized() || is_known || state.get(&row)?.is_some() {
                continue;
            }
            let why = format!(
                "it has applied entry {}, which the other copies have skipped",
                skip.index
            );
            overtaken.insert(skip.shard, why);
        }
        Ok(())
    }
}

/// A leader that can't apply an entry waits this long for the others to say whether they can.
const HAND_OVER_AFTER: Span = Span::secs(2);
