//! The one store of a node, for both drivers.
//!
//! ```text
//! core --put--> memtable --checkpoint--> state.redb     rows in runs, one ReplicaMeta per shard
//!   `---Persist-------------------------> log.wal       one record per group commit, holding all shards' entries
//! ```
//! * **`log.wal`** is the node's write-ahead log. Each [`LogWriter::append`] writes one record and syncs it; a segment of records goes
//!   when nothing in it counts any more (see [`log`], `segments`).
//! * **`state.redb`** holds the applied rows behind a memtable. [`Store::checkpoint`] freezes the memtable,
//!   [`StateWriter::checkpoint`] writes it out sorted with the replicas' metas: rows and applied indexes are one unit. Each adds a *run*, and
//!   [`StateWriter::merge`] makes one of several (`levels`).
//! * After a crash the log is replayed from each replica's applied index ([`isx_state::stored::Recovered`]).
//!
//! Two files: a checkpoint never delays a commit of the log.
//!
//! What is promised: an append or checkpoint that returned is on the disk; one that did not return is there whole or
//! not at all; every value is checked against a checksum that binds it to its place before it is handed out; a failed
//! write or sync ends the handle, and nothing is retried on it; a store is never "started fresh" over an identity.
//! redb's own pages are verified too (`verify`). Damage to the log's last record looks like a crash during that write: the record is
//! discarded, and the store is marked (`suspect`).
//!
//! Snapshots on their way to this node lie in a third place, `staging/`, until they are whole and installed.
//!
//! Start reading at `open`, which turns a directory into a store, and at `state`, which reads and writes rows. `layout` defines the
//! tables and keys.
use std::io::ErrorKind;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use isx_protocol::id::{ClusterId, NodeId, ShardId};
use isx_state::rows::StateError;
use isx_state::stored::{LogSeq, StoreIdentity};

#[cfg(test)]
mod cost_tests;
#[cfg(test)]
mod damage_tests;
mod direct_read;
mod fence;
mod files;
#[cfg(test)]
mod format_tests;
mod layout;
mod legacy;
#[cfg(test)]
mod log_tests;
mod memory;
mod open;
#[cfg(test)]
mod page_tests;
mod pages;
mod paths;
#[cfg(test)]
mod rot_tests;
mod runs;
mod simulated;
mod snapshot;
mod state;
#[cfg(test)]
mod tests;
mod wal;

pub use files::{check_directory, inspect, open, open_telling};
pub use legacy::CONVERSION;
pub use open::{Opened, StoreIdentityCheck};
pub use pages::tables::is_guarded;
pub use runs::writer::{CheckpointJob, InstallJob, Merged, StateWriter};
pub use simulated::sim_disk::{SimDisk, SimFile};
pub use snapshot::SnapshotRows;
pub use snapshot::chunk::{CHUNK_BYTES, Outgoing, OutgoingPart};
pub use snapshot::slice::KeptSlice;
pub use snapshot::staging::{Stage, StageError, Staging};
pub use state::{FileReader, Reads, Store};
pub use wal::log::LogWriter;
pub use wal::suspect::mark_refused;

use layout::{Cause, ReadFault};

/// Which file of a store.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
enum FileKind {
    Log,
    State,
}

/// The paths of the log and of the state file in a data directory.
pub fn files_in(dir: &std::path::Path) -> [PathBuf; 2] {
    [FileKind::Log, FileKind::State].map(|kind| dir.join(kind.name()))
}

impl FileKind {
    fn name(self) -> &'static str {
        match self {
            FileKind::Log => "log.wal",
            FileKind::State => "state.redb",
        }
    }
}

/// Why a store was not opened. Nothing was changed, except where it says so.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// A call to the operating system failed.
    #[error("cannot {step} `{path}`")]
    Io {
        /// What was tried.
        step: &'static str,
        /// On what.
        path: PathBuf,
        /// Why not.
        #[source]
        source: std::io::Error,
    },
    /// The store is already open elsewhere.
    #[error(
        "the store in `{path}` is in use by another process; two on one store would ruin it: stop the other isxd, or give this one another data_dir"
    )]
    InUse {
        /// The directory or file.
        path: PathBuf,
    },
    /// No store, and none may be made.
    #[error(
        "there is no data in `{path}`, and no first-start marker: its volume is not mounted, the data was lost, data_dir is wrong, or {node} has never run. \
         {node} must not come back without what it has acknowledged. If the data is lost: let this host join under a new id \
         (`isxctl node add --replaces {node}`, then `isxd join` with an empty --dir). Only a \
         founder that has never run: `isxd init-data --never-started --config FILE`"
    )]
    Absent {
        /// The directory.
        path: PathBuf,
        /// The node.
        node: NodeId,
    },
    /// Nothing to look into.
    #[error("there is no store in `{path}`: name the directory that holds `state.redb` and `log.wal`")]
    NoStore {
        /// The directory.
        path: PathBuf,
    },
    /// This node's mark, made too long ago.
    #[error(
        "`{path}` allows a first start of {node}, but it is more than 7 days old, and {node} may have run since. If {node} has \
         run and its data is lost, it must not come back without what it has acknowledged: let this host join under a new id \
         (`isxctl node add --replaces {node}`, then `isxd join` with an empty --dir). A founder \
         that has never run: `isxd init-data --never-started --config FILE`"
    )]
    OldMark {
        /// The mark.
        path: PathBuf,
        /// The node.
        node: NodeId,
    },
    /// The mark of another node's first start.
    #[error(
        "`{path}` is the mark of another node's first start: check data_dir, [node] id and [cluster] id; each node needs the files that were made for it"
    )]
    OtherMark {
        /// The mark.
        path: PathBuf,
    },
    /// One of two files.
    #[error(
        "`{path}` holds {present} but not {missing}: half of this node's memory is lost, and to go on without it could break promises made to its peers; restore {missing}, or move {present} away and let the node join anew"
    )]
    Half {
        /// The directory.
        path: PathBuf,
        /// The file that is there.
        present: &'static str,
        /// The file that is not.
        missing: &'static str,
    },
    /// Another node's or cluster's.
    #[error(
        "the store of `{path}` belongs to node {} of cluster {}; this is node {node} of cluster {cluster}: check data_dir, [node] id and [cluster] id", found.node, found.cluster
    )]
    Foreign {
        /// The state file.
        path: PathBuf,
        /// Whose it is.
        found: StoreIdentity,
        /// Whose it should be.
        cluster: ClusterId,
        /// Whose it should be.
        node: NodeId,
    },
    /// The two files were not made together.
    #[error(
        "`{state}` (node {}, store {:x}) and `{log}` (node {}, store {:x}) do not belong together: one of them was replaced", state_owner.node, state_owner.store_id, log_owner.node, log_owner.store_id
    )]
    Unrelated {
        /// The state file.
        state: PathBuf,
        /// Whose it is.
        state_owner: StoreIdentity,
        /// The log file.
        log: PathBuf,
        /// Whose it is.
        log_owner: StoreIdentity,
    },
    /// One file under the other's name.
    #[error("`{path}` is a {found} under another name: put the files back where they were")]
    Swapped {
        /// The file.
        path: PathBuf,
        /// What it is.
        found: &'static str,
    },
    /// Made by a newer isxd.
    #[error(
        "`{path}` has format {found}; this isxd reads {oldest} to {newest}: use the isxd that wrote it, or a newer one"
    )]
    Format {
        /// The file.
        path: PathBuf,
        /// Its format.
        found: u32,
        /// What this build reads.
        oldest: u32,
        /// What this build reads.
        newest: u32,
    },
    /// Not a store's file, cut short, or damaged.
    #[error(
        "`{path}` is not a whole store file: it is damaged, cut short, or something else under this name; do not delete it before you know which; a node whose store is lost is replaced by letting it join anew"
    )]
    Damaged {
        /// The file.
        path: PathBuf,
        /// What was found.
        #[source]
        source: Cause,
    },
    /// One row is damaged.
    #[error(
        "{row} in `{path}` is damaged; this node cannot know what it promised: let it join anew, its peers have the data"
    )]
    Row {
        /// The file.
        path: PathBuf,
        /// Which row.
        row: String,
        /// What is wrong with it.
        #[source]
        source: Cause,
    },
    /// The log lost its end.
    #[error(
        "`{path}` ends at write {last}, but the state file was made when write {needed} was there: the log was replaced or restored from an older copy; restore both files from one moment, or let the node join anew"
    )]
    LogBehind {
        /// The log file.
        path: PathBuf,
        /// Its last write.
        last: LogSeq,
        /// What the state file has seen.
        needed: LogSeq,
    },
    /// A format that this build no longer reads.
    #[error(
        "`{path}` has a format that this isxd cannot convert: an unreleased build wrote it, or the directory mixes the files of two \
         releases. Restore all files from one moment, or use the isxd that wrote them"
    )]
    Earlier {
        /// The file.
        path: PathBuf,
    },
    /// A new store could not be made.
    #[error("cannot make the new store file `{path}`; what was begun is removed at the next start")]
    Create {
        /// The file.
        path: PathBuf,
        /// Why not.
        #[source]
        source: Cause,
    },
}

impl OpenError {
    /// Whether the data directory may be deleted, and what to do first: a sentence for the operator of a node that does
    /// not start.
    pub fn fate_of_data(&self) -> &'static str {
        const NEEDED: &str = "do not delete the data directory: nothing in it is known to be damaged";
        const LOST: &str = "do not start this node with an empty directory under its old id. Its peers hold the other \
            copies: while every shard has a majority without this node (`isxctl status`), let the host join anew in \
            another directory (`isxctl token create`, `isxd join`), put it in the old node's place (`isxctl node \
            replace OLD --with NEW`), and delete this data directory when that has ended. Where no majority is left \
            this directory may hold the last copy: keep it and look into it with `isxd inspect`";
        match self {
            OpenError::Absent { .. } | OpenError::OldMark { .. } | OpenError::NoStore { .. } => {
                "there is no data here to delete"
            }
            OpenError::Io { .. }
            | OpenError::InUse { .. }
            | OpenError::OtherMark { .. }
            | OpenError::Foreign { .. }
            | OpenError::Swapped { .. }
            | OpenError::Format { .. }
            | OpenError::Earlier { .. } => NEEDED,
            OpenError::Create { .. } => "what was begun is removed by the next start; delete nothing else",
            OpenError::Half { .. }
            | OpenError::Unrelated { .. }
            | OpenError::Damaged { .. }
            | OpenError::Row { .. }
            | OpenError::LogBehind { .. } => LOST,
        }
    }
}

/// A write did not become durable. The handle is dead: what lies on the disk is only known after opening it again, so
/// the node must stop without another acknowledgement.
#[derive(Debug, thiserror::Error)]
pub enum WriteError {
    /// The write or its sync failed, now.
    #[error("cannot {step} in `{path}`")]
    Failed {
        /// What was to be written.
        step: &'static str,
        /// The file.
        path: PathBuf,
        /// Why not.
        #[source]
        source: Cause,
    },
    /// An earlier one failed; nothing was tried.
    #[error("`{path}` had a failed write before; it takes no more until isxd is started again")]
    Dead {
        /// The file.
        path: PathBuf,
    },
}

impl WriteError {
    /// Whether there was no room.
    pub fn is_full(&self) -> bool {
        is_disk_full(self)
    }
}

fn is_disk_full(error: &(dyn std::error::Error + 'static)) -> bool {
    let mut cause = Some(error);
    while let Some(error) = cause {
        let io = error
            .downcast_ref::<std::io::Error>()
            .or_else(|| match error.downcast_ref::<redb::Error>() {
                Some(redb::Error::Io(io)) => Some(io),
                _ => None,
            })
            .or_else(|| match error.downcast_ref::<redb::StorageError>() {
                Some(redb::StorageError::Io(io)) => Some(io),
                _ => None,
            });
        if io.is_some_and(|io| matches!(io.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded)) {
            return true;
        }
        cause = error.source();
    }
    false
}

impl From<ReadFault> for StateError {
    fn from(fault: ReadFault) -> Self {
        match fault {
            ReadFault::Checksum { key } => StateError::Checksum {
                key: format!("`{}`", key.escape_ascii()),
            },
            ReadFault::Failed(cause) => StateError::Io(cause.to_string()),
        }
    }
}

/// Which log writes the state file has made superfluous: travels from [`StateWriter`] to [`LogWriter::trim`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Trim {
    shards: Vec<(ShardId, Durable)>,
    /// The state file's generation that holds this.
    generation: u64,
}

/// What the state file holds of one shard, durably.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Durable {
    /// Entries up to here are in the rows.
    applied: u64,
    /// Hard states of log writes up to here are in the meta.
    covered: LogSeq,
    /// Log writes up to here hold nothing that counts.
    log_from: LogSeq,
}
