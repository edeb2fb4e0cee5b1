//! Commands about a shard's shape, judged from log writes and frames.
//!
//! S11 CMD: a command changes its shard only at the epoch that it names (mutant `SplitIgnoresEpoch`). S12 REPL: only a learner that has
//! acknowledged nearly the whole log gets a vote (`PromotesLaggards`). S19 TOLD: the directory hears of new replicas only when their commit
//! is on disk (`NewsLeaveUnsynced`), and so it is before a split's right half acknowledges an entry (mutant `SplitIsNotPinned`).
use std::collections::BTreeMap;

use raft::eraftpb::{EntryType, MessageType};

use super::{Log, Property, Violation};
use isx_core::node::Node;
use isx_core::replica::LOG_BASE;
use isx_protocol::id::{Epoch, NodeId, ReplicaId, ShardId};
use isx_protocol::message::Message;
use isx_protocol::request::ReplicaChange;
use isx_state::command::{Command, Payload};
use isx_state::limits::CAUGHT_UP_WITHIN;
use isx_state::stored::LogBatch;

/// All such commands of a run.
#[derive(Debug, Default)]
pub struct Commands {
    /// By shard, index and term.
    logged: BTreeMap<(ShardId, u64, u64), Command>,
    /// Term and index of the newest entry that was read, by shard.
    read: BTreeMap<ShardId, (u64, u64)>,
    acknowledged: BTreeMap<(ShardId, ReplicaId), u64>,
    /// The entry that gave a shard other replicas, by the epoch that it made.
    changes: BTreeMap<(ShardId, Epoch), u64>,
    /// Parent and entry of each right half that has acknowledged nothing yet.
    births: BTreeMap<(NodeId, ShardId, ReplicaId), (ShardId, u64)>,
    /// Epoch and applied index of a node's replicas before its round.
    before: Vec<(ShardId, Epoch, u64)>,
}

impl Commands {
    /// A node's round begins.
    pub fn begins(&mut self, node: &Node) {
        self.before.clear();
        self.before.extend(
            node.replicas()
                .map(|replica| (replica.shard.id, replica.shard.epoch, replica.reached())),
        );
    }

    fn before(&self, shard: ShardId) -> Option<(Epoch, u64)> {
        let (_, epoch, applied) = self.before[self.before.binary_search_by_key(&shard, |before| before.0).ok()?];
        Some((epoch, applied))
    }

    fn has(&self, shard: ShardId) -> bool {
        self.before(shard).is_some_and(|(epoch, _)| epoch > Epoch(0))
    }

    /// Terms behind `synced` may be used again.
    pub fn forget_terms(&mut self, shard: ShardId, synced: u64) {
        self.logged.retain(|&(of, _, term), _| of != shard || term <= synced);
        self.read.insert(shard, (synced, u64::MAX));
    }

    /// A node begins anew.
    pub fn restarted(&mut self, id: NodeId) {
        self.births.retain(|&(node, ..), _| node != id);
    }

    /// A log write. A leader's comes first, in the round in which it proposes.
    pub fn written(&mut self, batch: &LogBatch) -> Result<(), Violation> {
        for (shard, entry) in batch
            .shards
            .iter()
            .flat_map(|write| write.entries.iter().map(|entry| (write.shard, entry)))
        {
            let read = self.read.entry(shard).or_default();
            if (entry.term, entry.index) <= *read {
                continue;
            }
            *read = (entry.term, entry.index);
            let data = if entry.entry_type == EntryType::EntryNormal {
                &entry.data
            } else {
                &entry.context
            };
            // Such a command has an entry to itself.
            let Some(command) = Payload::decode(data)
                .ok()
                .and_then(|mut payload| payload.commands.pop())
                .filter(Command::is_about_shape)
            else {
                continue;
            };
            if let Command::ChangeReplicas { changes, .. } = &command {
                self.judge_promotions(shard, changes)?;
            }
            self.logged.insert((shard, entry.index, entry.term), command);
        }
        Ok(())
    }

    fn judge_promotions(&self, shard: ShardId, changes: &[ReplicaChange]) -> Result<(), Violation> {
        let applied = self.before(shard).map_or(0, |(_, applied)| applied);
        for change in changes {
            let ReplicaChange::Promote { replica } = *change else {
                continue;
            };
            let has = self.acknowledged.get(&(shard, replica));
            if has.is_none_or(|has| has + CAUGHT_UP_WITHIN < applied) {
                return Err(Violation::new(
                    Property::Repl,
                    format!("{replica} of {shard} is to vote, and has acknowledged {has:?} of {applied} entries"),
                ));
            }
        }
        Ok(())
    }

    /// A message leaves a node.
    pub fn sent(&mut self, node: NodeId, message: &Message, log: &Log) -> Result<(), Violation> {
        match message {
            Message::Raft(raft) if raft.message.msg_type == MessageType::MsgAppendResponse && !raft.message.reject => {
                let known = self.acknowledged.entry((raft.shard, raft.from)).or_default();
                *known = raft.message.index.max(*known);
                if raft.message.index > LOG_BASE.0
                    && let Some((parent, index)) = self.births.remove(&(node, raft.shard, raft.from))
                    // A parent that is no longer followed cannot replay the split.
                    && self.has(parent)
                    && log.durable_commit(node, parent) < index
                {
                    return Err(Violation::new(
                        Property::Told,
                        format!(
                            "{node} acknowledges entries of {}; the commit of its split is not on disk",
                            raft.shard
                        ),
                    ));
                }
            }
            Message::Report(report) => {
                for shard in &report.news {
                    let durable = log.durable_commit(node, shard.id);
                    if let Some(index) = self
                        .changes
                        .get(&(shard.id, shard.epoch))
                        .filter(|&&index| index > durable)
                    {
                        let text = format!(
                            "{node} tells of {} {}, which entry {index} made; its disk has a commit of {durable}",
                            shard.id, shard.epoch
                        );
                        return Err(Violation::new(Property::Told, text));
                    }
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// Judges each replica whose epoch one command has changed in this round.
    pub fn judge(&mut self, id: NodeId, node: &Node) -> Result<(), Violation> {
        for replica in node.replicas() {
            let shard = replica.shard.id;
            let Some((epoch, applied)) = self.before(shard) else {
                // An earlier replica of this shard is gone, and its children were in a checkpoint before it went.
                self.births
                    .retain(|&(node, ..), (parent, _)| (node, *parent) != (id, shard));
                continue;
            };
            // A birth or a snapshot has changed it, where the log does not reach back.
            if epoch == replica.shard.epoch || epoch == Epoch(0) || applied + 1 < replica.log().first() {
                continue;
            }
            let entries = (applied + 1..=replica.reached())
                .filter_map(|index| Some((index, self.logged.get(&(shard, index, replica.log().term_at(index)?))?)));
            // With several commands in one round, the epoch before each is unknown.
            let [(index, command)] = entries.collect::<Vec<_>>()[..] else {
                continue;
            };
            if let Command::Split { child, .. } = *command
                && !self.has(child)
            {
                self.births.insert((id, child, replica.id), (shard, index));
            }
            if command.conf_change().is_some() {
                self.changes.insert((shard, replica.shard.epoch), index);
            }
            if let Command::Split { epoch: named, .. }
            | Command::Seal { epoch: named, .. }
            | Command::ChangeReplicas { epoch: named, .. }
            | Command::Merge { left_epoch: named, .. } = command
                && *named != epoch
            {
                return Err(Violation::new(
                    Property::Order,
                    format!("{shard} on {id} was at {epoch}, and applied {command:?}"),
                ));
            }
        }
        Ok(())
    }
}
