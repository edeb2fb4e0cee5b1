//! S7 LOG: nothing durable is forgotten, nothing committed is replaced, and a new leader has every committed entry. It breaks if an
//! acknowledgement leaves before its sync (mutant `AckBeforeSync`), or if peers accept a node that lost its disk (`AdmitsTheWiped`).
use std::collections::BTreeMap;

use raft::eraftpb::Entry;

use super::told::{self, Durable};
use super::{Property, Replica, Violation};
use isx_protocol::id::{NodeId, ReplicaId, ShardId};
use isx_protocol::message::RaftMessage;
use isx_state::stored::{LogBatch, LogSeq, ReplicaMeta};

/// The logs of all shards.
#[derive(Debug, Default)]
pub struct Log {
    shards: BTreeMap<ShardId, ShardLog>,
    replicas: BTreeMap<(NodeId, ShardId), Progress>,
}

/// What is known of one shard's log, from any replica.
#[derive(Debug, Default)]
struct ShardLog {
    /// Committed entries by index: their term, and the term of the replica that was first seen to know (it was committed
    /// in that term or an earlier one). 0 where unknown.
    committed: Vec<(u64, u64)>,
    /// Checksum of every entry that was ever written, by index and term.
    contents: BTreeMap<(u64, u64), u32>,
}

/// How far one replica is known to be.
#[derive(Debug, Clone, Default)]
struct Progress {
    id: ReplicaId,
    term: u64,
    vote: u64,
    committed: u64,
    applied: u64,
    /// Its committed entries are compared up to here.
    compared: u64,
    /// Synced by earlier copies on this node: a new one may go on from there.
    older_term: u64,
    leads: bool,
    /// The committed index at its last start, which may come from a write that was under way.
    found_commit: u64,
    /// The same as of what is synced: where a restart may fall back to, and not further.
    durable: Durable,
}

impl Log {
    /// A log write that is about to be made: the same index and term always hold the same command, and what it calls committed is.
    pub fn written(&mut self, node: NodeId, batch: &LogBatch) -> Result<(), Violation> {
        for write in &batch.shards {
            let ShardLog { contents, committed } = self.shards.entry(write.shard).or_default();
            let commit = write.hard_state.as_ref().map_or(0, |hard| hard.commit);
            for entry in &write.entries {
                if entry.index <= commit
                    && let Some(&(term, _)) = committed.get(entry.index as usize)
                    && ![0, entry.term].contains(&term)
                {
                    let text = format!(
                        "{node} writes {}@{} of {} as committed, and it is of term {term}",
                        entry.index, entry.term, write.shard
                    );
                    return Err(Violation::new(Property::Log, text));
                }
                let checksum = checksum(entry);
                let known = *contents.entry((entry.index, entry.term)).or_insert(checksum);
                if known != checksum {
                    let text = format!(
                        "{} has two entries at index {} of term {}; {node} writes the second",
                        write.shard, entry.index, entry.term
                    );
                    return Err(Violation::new(Property::Log, text));
                }
            }
        }
        Ok(())
    }

    /// A log write that is now synced.
    pub fn synced(&mut self, node: NodeId, batch: &LogBatch) {
        for write in &batch.shards {
            let durable = &mut self.replicas.entry((node, write.shard)).or_default().durable;
            if let Some(hard) = &write.hard_state {
                (durable.term, durable.vote) = (hard.term, hard.vote);
                // Writes are synced in order: the last one says how far it is, for a new copy too that begins again.
                durable.committed = durable.applied.max(hard.commit);
                durable.logged = (hard.term, hard.vote != 0);
            }
            if let Some(last) = write.entries.last() {
                durable.last_index = last.index;
            }
        }
    }

    /// A replica's meta that is now in the state file.
    pub fn checkpointed(&mut self, node: NodeId, meta: &ReplicaMeta) {
        let progress = self.replicas.entry((node, meta.shard.id)).or_default();
        if progress.id != ReplicaId::default() && progress.id != meta.replica {
            // Of an earlier copy, which is destroyed in a write behind this one.
            return;
        }
        let durable = &mut progress.durable;
        durable.applied = durable.applied.max(meta.applied);
        durable.committed = durable.committed.max(meta.applied);
        durable.last_index = durable.last_index.max(meta.applied);
        if meta.hard_state.term > durable.term {
            (durable.term, durable.vote) = (meta.hard_state.term, meta.hard_state.vote);
        }
    }

    /// A snapshot that is now in the state file: it has taken the log's place, entries behind it that were never committed
    /// included.
    pub fn installed(&mut self, node: NodeId, meta: &ReplicaMeta) {
        self.checkpointed(node, meta);
        let progress = self.replicas.entry((node, meta.shard.id)).or_default();
        if progress.id == meta.replica {
            progress.durable.last_index = meta.applied;
        }
    }

    /// A node went down while it wrote a snapshot: either that is in the state file, or the log is as it was.
    pub fn may_be_installed(&mut self, node: NodeId, meta: &ReplicaMeta) {
        let progress = self.replicas.entry((node, meta.shard.id)).or_default();
        if progress.id == meta.replica {
            progress.durable.last_index = progress.durable.last_index.min(meta.applied);
        }
    }

    /// A node went down. A sole voter leads before its term is synced, says nothing meanwhile (S19 TOLD), and may use the term again.
    /// Forgets the entries of such terms, and returns their shards with the last term that counts.
    pub fn forget_unsynced_terms(&mut self, node: NodeId) -> Vec<(ShardId, u64)> {
        let unsynced = self
            .of(node)
            .filter(|(_, progress)| progress.leads && progress.term > progress.durable.term);
        let unsynced: Vec<_> = unsynced
            .map(|(&(_, shard), progress)| (shard, progress.durable.term))
            .collect();
        for &(shard, synced) in &unsynced {
            self.shards
                .entry(shard)
                .or_default()
                .contents
                .retain(|&(_, term), _| term <= synced);
        }
        unsynced
    }

    /// A node went down: what was not synced does not count any more. What was `under_way` may have been written.
    pub fn crashed(&mut self, node: NodeId, under_way: &[(LogSeq, LogBatch)]) {
        for write in under_way.iter().flat_map(|(_, batch)| &batch.shards) {
            if let Some(last) = write.entries.last() {
                let durable = &mut self.replicas.entry((node, write.shard)).or_default().durable;
                durable.last_index = durable.last_index.min(last.index);
            }
        }
        for (_, progress) in self.of(node) {
            let durable = progress.durable.clone();
            (progress.term, progress.vote) = (durable.term, durable.vote);
            (progress.committed, progress.applied) = (durable.committed, durable.applied);
            progress.compared = 0;
        }
    }

    /// A node that is down has lost a synced record. What its shards have committed must survive all the same.
    pub fn damaged(&mut self, node: NodeId) {
        for (_, progress) in self.of(node) {
            let applied = progress.durable.applied;
            progress.older_term = progress.older_term.max(progress.durable.term);
            progress.durable = Durable {
                applied,
                committed: applied,
                last_index: applied,
                ..Durable::default()
            };
        }
        self.crashed(node, &[]);
    }

    /// The committed index that a restart of the node would find.
    pub fn durable_commit(&self, node: NodeId, shard: ShardId) -> u64 {
        self.replicas
            .get(&(node, shard))
            .map_or(0, |progress| progress.durable.committed.max(progress.found_commit))
    }

    /// S19 TOLD of a message that leaves a node.
    pub fn told(&self, node: NodeId, message: &RaftMessage) -> Result<(), Violation> {
        match self.replicas.get(&(node, message.shard)) {
            Some(progress) => told::judge(node, message, &progress.durable, progress.older_term),
            None => Ok(()),
        }
    }

    /// What a node finds in its log when it starts. Of what was under way when it went down some may be there, and counts from now on.
    pub fn found(&mut self, node: NodeId, writes: &[(LogSeq, LogBatch)]) {
        let mut last = BTreeMap::new();
        for write in writes.iter().flat_map(|(_, batch)| &batch.shards) {
            let (hard_state, index) = last.entry(write.shard).or_insert((None, 0));
            *hard_state = write.hard_state.as_ref().or(*hard_state);
            *index = write.entries.last().map_or(*index, |entry| entry.index);
        }
        for (shard, (hard_state, index)) in last {
            let durable = &mut self.replicas.entry((node, shard)).or_default().durable;
            durable.last_index = durable.last_index.max(index);
            if let Some(found) = hard_state.filter(|found| (found.term, found.vote) > (durable.term, durable.vote)) {
                (durable.term, durable.vote) = (found.term, found.vote);
            }
        }
    }

    /// A replica of a node that has just been made from its store: everything synced must be there. A snapshot that was being written
    /// may be there, too, and counts from now on.
    pub fn restarted(&mut self, node: NodeId, replica: &Replica<'_>) -> Result<(), Violation> {
        let progress = self.replicas.entry((node, replica.shard.id)).or_default();
        progress.found_commit = replica.committed;
        // A start takes a checkpoint's hard state if that is newer than the log's. It commits only what was synced when the checkpoint began.
        if (replica.term, replica.vote != 0) > progress.durable.logged {
            progress.committed = progress.committed.min(replica.committed).max(progress.durable.applied);
            progress.durable.committed = progress.committed;
        }
        let durable = &mut progress.durable;
        // A replica with a new id does not inherit its predecessor's log.
        if progress.id == replica.id && replica.last_index < durable.last_index {
            let text = format!(
                "{} on {node} restarted with its log up to {}, and had synced up to {}",
                replica.shard.id, replica.last_index, durable.last_index
            );
            return Err(Violation::new(Property::Log, text));
        }
        durable.last_index = durable.last_index.max(replica.last_index);
        if (replica.term, replica.vote) > (durable.term, durable.vote) {
            (durable.term, durable.vote) = (replica.term, replica.vote);
        }
        Ok(())
    }

    /// Judges a replica after a step.
    pub fn see(&mut self, node: NodeId, replica: &Replica<'_>, leads_newly: bool) -> Result<(), Violation> {
        let shard = replica.shard.id;
        let progress = self.replicas.entry((node, shard)).or_default();
        if progress.id != replica.id {
            // A new copy under a new id starts from nothing; what was synced before it was known counts for it.
            let durable = std::mem::take(&mut progress.durable);
            let is_first = progress.id == ReplicaId::default();
            *progress = Progress {
                id: replica.id,
                older_term: durable.term.max(progress.older_term),
                ..Progress::default()
            };
            if is_first {
                progress.durable = durable;
            }
        }
        let bad = |what: &str, was: u64, is: u64| {
            let text = format!("{shard} on {node}: {what} went back from {was} to {is}");
            Err(Violation::new(Property::Log, text))
        };
        if replica.term < progress.term {
            return bad("the term", progress.term, replica.term);
        }
        if replica.term == progress.term && progress.vote != 0 && replica.vote != progress.vote {
            let text = format!(
                "{shard} on {node} voted for replica {} in term {}, now for {}",
                progress.vote, replica.term, replica.vote
            );
            return Err(Violation::new(Property::Log, text));
        }
        if replica.committed < progress.committed {
            return bad("the committed index", progress.committed, replica.committed);
        }
        if replica.applied < progress.applied {
            return bad("the applied index", progress.applied, replica.applied);
        }
        if replica.applied > replica.committed || replica.committed > replica.last_index {
            let text = format!(
                "{shard} on {node}: applied {}, committed {}, last {}",
                replica.applied, replica.committed, replica.last_index
            );
            return Err(Violation::new(Property::Log, text));
        }
        (progress.term, progress.vote) = (replica.term, replica.vote);
        progress.leads = replica.is_leader;
        (progress.committed, progress.applied) = (replica.committed, replica.applied);
        let from = progress.compared.max(replica.first_index.saturating_sub(1));
        progress.compared = replica.committed;
        let log = self.shards.entry(shard).or_default();
        for index in from + 1..=replica.committed {
            let Some(term) = (replica.term_at)(index) else { continue };
            let at = index as usize;
            if log.committed.len() <= at {
                log.committed.resize(at + 1, (0, 0));
            }
            match log.committed[at] {
                (0, _) => log.committed[at] = (term, replica.term),
                (known, _) if known == term => {}
                (known, _) => {
                    let text = format!(
                        "{shard}: entry {index} was committed in term {known}; on {node} another one of term {term} is"
                    );
                    return Err(Violation::new(Property::Log, text));
                }
            }
        }
        if leads_newly {
            self.complete(node, replica)?;
        }
        Ok(())
    }

    /// A new leader has every entry that was committed in a term before its own. (An old candidate may still win its old
    /// term while newer ones go on.)
    fn complete(&self, node: NodeId, replica: &Replica<'_>) -> Result<(), Violation> {
        let shard = replica.shard.id;
        let Some(log) = self.shards.get(&shard) else {
            return Ok(());
        };
        for (index, &(term, known_in)) in log.committed.iter().enumerate().rev() {
            let index = index as u64;
            if index < replica.first_index {
                break;
            }
            let has = (replica.term_at)(index);
            if term != 0 && known_in < replica.term && has != Some(term) {
                let text = format!(
                    "{node} leads {shard} in term {} without entry {index} of term {term}, which is committed; it has {has:?}",
                    replica.term
                );
                return Err(Violation::new(Property::Log, text));
            }
        }
        Ok(())
    }

    /// Log matching: where two logs agree on an entry's term they agree on all before it.
    pub fn matching(&self, a: (NodeId, &Replica<'_>), b: (NodeId, &Replica<'_>)) -> Result<(), Violation> {
        let first = a.1.first_index.max(b.1.first_index);
        let last = a.1.last_index.min(b.1.last_index);
        let mut agreed = None;
        for index in (first..=last).rev() {
            match ((a.1.term_at)(index), (b.1.term_at)(index)) {
                (Some(x), Some(y)) if x == y => {
                    agreed.get_or_insert(index);
                }
                (Some(x), Some(y)) => {
                    if let Some(agreed) = agreed {
                        let text = format!(
                            "{}: logs of {} and {} agree at {agreed} and differ at {index}: terms {x} and {y}",
                            a.1.shard.id, a.0, b.0
                        );
                        return Err(Violation::new(Property::Log, text));
                    }
                }
                _ => break,
            }
        }
        Ok(())
    }

    fn of(&mut self, node: NodeId) -> impl Iterator<Item = (&(NodeId, ShardId), &mut Progress)> {
        self.replicas.range_mut((node, ShardId(0))..=(node, ShardId(u64::MAX)))
    }
}

fn checksum(entry: &Entry) -> u32 {
    let kind = [entry.entry_type as u8];
    crc32c::crc32c_append(crc32c::crc32c(&kind), &entry.data)
}
