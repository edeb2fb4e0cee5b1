//! Decodes the values whose encoding has changed. Each struct literal lists its fields in their stored order.
//!
//! All other types have the same bytes in release bbddf4b, and `tests/compat` pins those.
use bytes::Bytes;
use raft::eraftpb::EntryType;
use serde::de::DeserializeOwned;

use crate::layout::{Cause, StoredReplica};
use isx_protocol::change::Version;
use isx_protocol::codec;
use isx_protocol::raft_codec::Adapter;
use isx_protocol::shard_map::NodeInfo;
use isx_state::command::{Command, Payload};
use isx_state::directory::DirectoryCommand;
use isx_state::entity::document::head::{Expiry, Head, SchemaMark};
use isx_state::stored::{LogBatch, LogSeq, ReplicaMeta};

/// The tags of `Command::Directory`, and of its two commands that contain a node.
const FOUND: &[u8] = &[12, 0];
const REGISTER: &[u8] = &[12, 2];

pub(super) struct Reader<'a>(&'a [u8]);

/// Decodes a whole value with one of the reader's methods.
pub(super) fn decode<'a, T>(bytes: &'a [u8], read: fn(&mut Reader<'a>) -> Result<T, Cause>) -> Result<T, Cause> {
    let mut reader = Reader(bytes);
    let value = read(&mut reader)?;
    match reader.0.len() {
        0 => Ok(value),
        rest => Err(format!("{rest} bytes follow the value").into()),
    }
}

impl Reader<'_> {
    pub(super) fn head(&mut self) -> Result<Head, Cause> {
        Ok(Head {
            lineage: Default::default(),
            version: self.field()?,
            updated_ms: self.field()?,
            changed_at: self.field()?,
            exists: self.field()?,
            requests: self.field()?,
            overflow: self.field()?,
            sessions: self.field()?,
            closed: self.field()?,
            schema: SchemaMark {
                version: self.field()?,
                revision: self.field()?,
            },
            how: self.field()?,
            past: decode(&self.field::<Bytes>()?, Reader::past_versions)?,
            expires: self
                .field::<Option<_>>()?
                .map(|(due_ms, wall_ms)| Expiry { due_ms, wall_ms }),
            document: self.field()?,
        })
    }

    fn past_versions(&mut self) -> Result<Vec<Version>, Cause> {
        let mut versions = Vec::new();
        while !self.0.is_empty() {
            let _length: [u8; 2] = self.field()?;
            versions.push(self.field()?);
        }
        Ok(versions)
    }

    /// A node binds its key when it next registers.
    pub(super) fn node(&mut self) -> Result<NodeInfo, Cause> {
        Ok(NodeInfo {
            id: self.field()?,
            name: self.field()?,
            address: self.field()?,
            zone: self.field()?,
            membership: self.field()?,
            store_id: self.field()?,
            version: self.field()?,
            overlay: self.field()?,
            key: None,
            signs: false,
        })
    }

    pub(super) fn replica(&mut self) -> Result<StoredReplica, Cause> {
        self.row_version()?;
        let meta = ReplicaMeta {
            replica: self.field()?,
            shard: self.field()?,
            conf_state: self.field().map(Adapter::into_inner)?,
            hard_state: self.field().map(Adapter::into_inner)?,
            applied: self.field()?,
            applied_term: self.field()?,
            log_from: self.field()?,
            clock: self.field()?,
            clients: Default::default(),
            extension: Default::default(),
            entities: self.field()?,
            bytes: self.field()?,
            written_off: self.field()?,
            shaped: self.field()?,
            schema: self.field()?,
            history: self.field()?,
            destroyed: self.field()?,
        };
        Ok(StoredReplica {
            meta,
            covered: self.field()?,
        })
    }

    /// Returns how many rows the log had after this one was written, and this row's writes with their entries marked.
    pub(super) fn log_row(&mut self) -> Result<(u64, Vec<(LogSeq, LogBatch)>), Cause> {
        self.row_version()?;
        let (rows, mut batches): (u64, Vec<(LogSeq, LogBatch)>) = self.field()?;
        let writes = batches.iter_mut().flat_map(|(_, batch)| &mut batch.shards);
        for entry in writes.flat_map(|write| &mut write.entries) {
            // Changes of Raft's membership have kept their bytes and their rules.
            if entry.entry_type == EntryType::EntryNormal && !entry.data.is_empty() {
                entry.data = codec::encode(&decode(&entry.data, Reader::payload)?);
            }
        }
        Ok((rows, batches))
    }

    fn payload(&mut self) -> Result<Payload, Cause> {
        Ok(Payload {
            elapsed_ms: self.field()?,
            wall_ms: self.field()?,
            commands: [Command::Legacy].into_iter().chain(self.list(Self::command)?).collect(),
        })
    }

    fn command(&mut self) -> Result<Command, Cause> {
        if self.skip(FOUND) {
            Ok(Command::Directory(DirectoryCommand::Found {
                nodes: self.list(Self::node)?,
                services: self.field()?,
                shards: self.field()?,
            }))
        } else if self.skip(REGISTER) {
            Ok(Command::Directory(DirectoryCommand::Register(self.node()?)))
        } else {
            self.field()
        }
    }

    fn row_version(&mut self) -> Result<(), Cause> {
        match self.field::<u8>()? {
            1 => Ok(()),
            other => Err(format!("the row has the unknown version {other}").into()),
        }
    }

    fn skip(&mut self, prefix: &[u8]) -> bool {
        self.0.strip_prefix(prefix).map(|rest| self.0 = rest).is_some()
    }

    fn list<T>(&mut self, item: fn(&mut Self) -> Result<T, Cause>) -> Result<Vec<T>, Cause> {
        (0..self.field::<u64>()?).map(|_| item(self)).collect()
    }

    fn field<T: DeserializeOwned>(&mut self) -> Result<T, Cause> {
        let (value, rest) = postcard::take_from_bytes(self.0)?;
        self.0 = rest;
        Ok(value)
    }
}
