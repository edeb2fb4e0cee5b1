//! A committed entry, as the log has it and decoded.
use bytes::Bytes;
use raft_proto::eraftpb::{self, ConfChangeV2, EntryType};

use super::Failure;
use crate::command::{Command, Payload};
use crate::rows::{State, StateError};
use isx_protocol::journal::Stamp;
use isx_protocol::key::{RowKind, row_key};
use isx_protocol::released::ApplyLevel;
use isx_protocol::shard_map::ShardDescriptor;
use isx_protocol::{codec, raft_codec};

/// Entries of one step of applying.
pub struct Committed {
    /// Index.
    pub index: u64,
    /// Term.
    pub term: u64,
    /// Command batch.
    pub data: Bytes,
    /// Where it changes who votes: Raft's part of it.
    pub config: Option<ConfChangeV2>,
}

impl From<eraftpb::Entry> for Committed {
    fn from(entry: eraftpb::Entry) -> Self {
        let (data, config) = match entry.entry_type {
            EntryType::EntryNormal => (entry.data, None),
            _ => (entry.context, Some(raft_codec::decode_conf_change(&entry.data))),
        };
        Self {
            index: entry.index,
            term: entry.term,
            data,
            config,
        }
    }
}

/// A decoded entry. A new leader's empty entry has no commands.
pub struct Entry {
    pub index: u64,
    pub term: u64,
    pub payload: Payload,
    /// The leader's logical clock, once its node has met a journal.
    pub stamp: Option<Stamp>,
    /// Raft's part of a change of members.
    pub config: Option<ConfChangeV2>,
}

const EMPTY: Payload = Payload {
    elapsed_ms: 0,
    wall_ms: 0,
    commands: Vec::new(),
};

impl Entry {
    pub fn decode(committed: &Committed) -> Result<Self, Failure> {
        let payload = match committed.data.is_empty() {
            true => Ok((EMPTY, None)),
            false => Payload::decode_stamped(&committed.data),
        };
        match payload.map_err(|error| format!("it can't be read: {error}")) {
            Ok((payload, stamp)) => Ok(Self {
                index: committed.index,
                term: committed.term,
                payload,
                stamp,
                config: committed.config.clone(),
            }),
            Err(why) if committed.config.is_some() => Err(Failure::Fatal(StateError::Malformed(why))),
            Err(why) => Err(Failure::Blocked { why, written_bytes: 0 }),
        }
    }

    /// Whether it changes the shard's descriptor, level or schema. Such an entry cannot be undone. It has one command, unless release
    /// be0e491 wrote it.
    pub fn is_about_shape(&self) -> bool {
        self.payload.commands.iter().any(Command::is_about_shape)
    }

    /// The level by which it is applied to a shard or a directory that has recorded `level`.
    pub(super) fn level(&self, level: ApplyLevel) -> ApplyLevel {
        match self.payload.commands.first() {
            Some(Command::Legacy) => ApplyLevel::BE0E491,
            _ => level,
        }
    }

    /// The neighbours that it may merge into `left`. Their replicas must apply their seals first.
    pub fn merges(&self, left: &ShardDescriptor) -> Vec<&ShardDescriptor> {
        let neighbours = self.payload.commands.iter().filter_map(|command| match command {
            Command::Merge { left_epoch, right, .. } if *left_epoch >= left.epoch => Some(&**right),
            _ => None,
        });
        neighbours.collect()
    }
}

/// Records that an operator had the entry skipped, in place of applying it.
pub fn skip(shard: &ShardDescriptor, index: u64, term: u64, rows: &mut dyn State) {
    rows.put(skipped_row(shard, index), Some(codec::encode(&term)));
}

/// Key of the row that says that a shard has skipped an entry. It lies where the shard begins, which stays as long as the shard
/// does.
pub fn skipped_row(shard: &ShardDescriptor, index: u64) -> Bytes {
    let rest = [shard.id.0.to_be_bytes(), index.to_be_bytes()].concat();
    row_key(&shard.range.start, RowKind::Skipped, &rest)
}
