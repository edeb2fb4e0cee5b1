//! From two files to a store: whose they are, what they hold, what of it still counts.
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::layout::{
    CHECKPOINT_KEY, Checkpointed, FORMAT, FORMAT_KEY, FORMAT_OLDEST, Files, GENERATION_KEY, ReadFault, StoredReplica,
    Table, row_error,
};
use super::pages::tables::File;
use super::runs::Sizes;
use super::runs::merge;
use super::runs::writer::{StateWriter, Written};
use super::snapshot::area::Area;
use super::snapshot::staging::Staging;
use super::state::Store;
use super::wal::log::{LogWriter, ReadLog, read_log};
use super::wal::segments;
use super::wal::segments::{Fault, Medium, Segments};
use super::{FileKind, OpenError};
use isx_protocol::id::{ClusterId, NodeId};
use isx_protocol::{codec, level};
use isx_state::local::Suspicion;
use isx_state::stored::{Recovered, StoreIdentity};

/// Whose store is expected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StoreIdentityCheck {
    /// The cluster.
    pub cluster: ClusterId,
    /// The node.
    pub node: NodeId,
    /// Make the store where there is none and there may be one, with this (random) `store_id`. `None`: it must be there.
    pub create: Option<u128>,
}

impl StoreIdentityCheck {
    pub(super) fn identity(&self, store_id: u128) -> StoreIdentity {
        StoreIdentity {
            cluster: self.cluster,
            node: self.node,
            store_id,
        }
    }
}

/// An open store, in parts for the threads that own them.
pub struct Opened {
    /// Whose it is.
    pub identity: StoreIdentity,
    /// Applied rows; for the thread that runs the core.
    pub store: Store,
    /// The log; for the log thread.
    pub log: LogWriter,
    /// The state file; for the checkpoint thread.
    pub writer: StateWriter,
    /// What the core starts from.
    pub recovered: Recovered,
    /// How many times this store has been started, this start included.
    pub life: u64,
}

/// Who a file belongs to, as written in it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct Owner {
    kind: FileKind,
    identity: StoreIdentity,
}

/// Opens a log; says why it can't be read.
pub(super) fn open_log(medium: Box<dyn Medium>, path: &std::path::Path) -> Result<Segments, OpenError> {
    Segments::open(medium).map_err(|fault| match fault {
        Fault::Format(found) => OpenError::Format {
            path: path.to_owned(),
            found,
            oldest: segments::FORMAT,
            newest: segments::FORMAT,
        },
        Fault::Damaged(source) => OpenError::Damaged {
            path: path.to_owned(),
            source,
        },
    })
}

/// Makes an empty state file ours.
pub(super) fn format(file: &File, kind: FileKind, identity: &StoreIdentity) -> Result<(), OpenError> {
    let owner = Owner {
        kind,
        identity: *identity,
    };
    let result = file.write(true, |tables| {
        for table in Table::OF_STATE {
            tables.create(table)?;
        }
        tables.put(
            Table::About,
            &FORMAT_KEY,
            &level::state_format(level::SERVED).to_le_bytes(),
        )?;
        tables.put(Table::About, &OWNER_KEY, &postcard::to_stdvec(&owner)?)
    });
    result.map_err(|source| OpenError::Create {
        path: kind.name().into(),
        source,
    })
}

/// Whose file it is; refuses formats that this build doesn't read and files in each other's place.
pub(super) fn owner(file: &File, kind: FileKind, path: &std::path::Path) -> Result<StoreIdentity, OpenError> {
    let damaged = |source| OpenError::Damaged {
        path: path.to_owned(),
        source,
    };
    let about = file.view(Table::About).map_err(|fault| damaged(fault.into()))?;
    let value = |key: &Bytes| -> Result<Bytes, OpenError> {
        let found = about.get(key).map_err(|fault| damaged(fault.into()))?;
        found.ok_or_else(|| damaged("it holds a redb database, but not one that isxd made".into()))
    };
    let format = value(&FORMAT_KEY)?;
    let found = u32::from_le_bytes(
        format[..]
            .try_into()
            .map_err(|_| damaged("its format number is not a number".into()))?,
    );
    if found < FORMAT_OLDEST {
        return Err(OpenError::Earlier { path: path.to_owned() });
    }
    if found > FORMAT {
        return Err(OpenError::Format {
            path: path.to_owned(),
            found,
            oldest: FORMAT_OLDEST,
            newest: FORMAT,
        });
    }
    let owner: Owner = codec::decode(&value(&OWNER_KEY)?).map_err(|error| damaged(error.into()))?;
    if owner.kind != kind {
        return Err(OpenError::Swapped {
            path: path.to_owned(),
            found: owner.kind.name(),
        });
    }
    Ok(owner.identity)
}

/// Checks both files against each other and against what is expected, and reads what they hold. Where nothing is expected
/// the store is only looked into, and this start is not counted.
pub(super) fn assemble(
    mut log: Segments,
    state: File,
    staging: Area,
    files: Files,
    sizes: Sizes,
    expected: Option<StoreIdentityCheck>,
) -> Result<Opened, OpenError> {
    let identity = owner(&state, FileKind::State, &files.state)?;
    let log_identity = log.owner();
    if identity != log_identity {
        return Err(OpenError::Unrelated {
            state: files.state,
            state_owner: identity,
            log: files.log,
            log_owner: log_identity,
        });
    }
    if let Some(expected) = expected
        && (identity.cluster, identity.node) != (expected.cluster, expected.node)
    {
        return Err(OpenError::Foreign {
            path: files.state,
            found: identity,
            cluster: expected.cluster,
            node: expected.node,
        });
    }

    let staging = Arc::new(Staging::new(staging));
    let (replicas, checkpointed) = read_state(&state, &files)?;
    let mut read = read_log(&mut log, &files, &replicas)?;
    let mut generation = check_ages(&read, &state, checkpointed, &files)?;
    // `log_from` of an install may lie ahead of what had been written: those numbers are used up, too.
    let reserved = replicas.iter().map(|replica| replica.meta.log_from).max();
    let last_seq = read.last.max(reserved.unwrap_or_default());

    let appended = Arc::new(AtomicU64::new(read.last.0));
    let shards = replicas.iter().map(|replica| replica.meta.shard.id).collect();
    let recovered = Recovered {
        replicas: replicas.into_iter().map(|replica| replica.meta).collect(),
        log: read.batches,
        last_seq,
    };
    let life = match expected {
        Some(_) => {
            generation += 1;
            read.index.note_generation(generation);
            begin_life(&state, generation, &files.state)?
        }
        None => 0,
    };
    let damaged = |fault: ReadFault| OpenError::Damaged {
        path: files.state.clone(),
        source: fault.into(),
    };
    let (mut levels, filters, left) = merge::open(&state, sizes).map_err(damaged)?;
    // A crash leaves blocks of an uncommitted run in free pages. If its number were used again, a lost write would make them valid.
    levels.skip_to(life.saturating_sub(1) << RUNS_PER_LIFE_BITS);
    let written = Written {
        levels,
        left,
        shards,
        covered: checkpointed.covered,
        generation,
    };
    let readers = Arc::new(());
    let store = Store::new(
        state.clone(),
        filters.clone(),
        readers.clone(),
        files.clone(),
        staging.clone(),
        appended.clone(),
        sizes,
    );
    let store = store.map_err(damaged)?;
    let is_suspect = expected.is_some() && log.has_discarded_tail();
    let mut opened = Opened {
        identity,
        store,
        log: LogWriter::new(log, files.clone(), read.index, last_seq, appended),
        writer: StateWriter::new(state, files, staging, filters, readers, written, sizes),
        recovered,
        life,
    };
    // The first append overwrites the discarded record, so the marker must be durable before it.
    if is_suspect {
        opened.suspect(Suspicion::DiscardedTail)?;
    }
    Ok(opened)
}

/// Refuses files of which one is older than the other has recorded. Returns the state file's generation.
fn check_ages(log: &ReadLog, state: &File, checkpointed: Checkpointed, files: &Files) -> Result<u64, OpenError> {
    // Each checkpoint names the last log write that was synced when it was frozen. A log that ends before it has lost
    // what this node acknowledged: it was replaced, or restored from an older copy than the state.
    if log.last < checkpointed.covered {
        return Err(OpenError::LogBehind {
            path: files.log.clone(),
            last: log.last,
            needed: checkpointed.covered,
        });
    }
    // One bit of redb's header, or one lost write of it, selects an earlier commit that is valid in itself.
    let (found, needed) = (
        counter(state, &GENERATION_KEY, &files.state)?,
        log.index.generation_needed(),
    );
    if found < needed {
        return Err(OpenError::Damaged {
            path: files.state.clone(),
            source: format!("it is older than the log: it has generation {found}, and the log needs {needed}").into(),
        });
    }
    Ok(found)
}

/// A number in the state file; 0 if it was never written.
fn counter(state: &File, key: &[u8], path: &std::path::Path) -> Result<u64, OpenError> {
    let damaged = |source| OpenError::Damaged {
        path: path.to_owned(),
        source,
    };
    let found = state.view(Table::About).and_then(|about| about.get(key));
    let Some(bytes) = found.map_err(|fault| damaged(fault.into()))? else {
        return Ok(0);
    };
    let number = bytes[..].try_into().map(u64::from_le_bytes);
    number.map_err(|_| damaged(format!("its row `{}` is not a number", key.escape_ascii()).into()))
}

/// Counts this start, durably, before any node can be told of it.
fn begin_life(state: &File, generation: u64, path: &std::path::Path) -> Result<u64, OpenError> {
    let life = counter(state, &LIFE_KEY, path)? + 1;
    let written = state.write(true, |tables| {
        tables.put(Table::About, &GENERATION_KEY, &generation.to_le_bytes())?;
        tables.put(Table::About, &LIFE_KEY, &life.to_le_bytes())
    });
    // From now on the log can get the entries that raise a shard to the served level, which older releases cannot decode.
    written
        .and_then(|()| crate::fence::raise(state, level::SERVED))
        .map_err(|source| OpenError::Create {
            path: path.to_owned(),
            source,
        })?;
    Ok(life)
}

/// Replicas and bookkeeping of the state file.
fn read_state(state: &File, files: &Files) -> Result<(Vec<StoredReplica>, Checkpointed), OpenError> {
    let path = &files.state;
    let damaged = |source| OpenError::Damaged {
        path: path.to_owned(),
        source,
    };
    let about = state.view(Table::About).map_err(|fault| damaged(fault.into()))?;
    let checkpointed = match about.get(&CHECKPOINT_KEY).map_err(|fault| damaged(fault.into()))? {
        Some(bytes) => codec::decode(&bytes).map_err(|error| damaged(error.into()))?,
        None => Checkpointed::default(),
    };
    let view = state.view(Table::Replicas).map_err(|fault| damaged(fault.into()))?;
    let mut replicas = Vec::new();
    for row in view.all().map_err(|fault| damaged(fault.into()))? {
        let (key, value) = row.map_err(|fault| row_error(path, "replica", fault))?;
        let replica = StoredReplica::decode(&value).map_err(|error| OpenError::Row {
            path: path.to_owned(),
            row: format!("replica {}", key.escape_ascii()),
            source: error.into(),
        })?;
        replicas.push(replica);
    }
    // A replica that vanishes from a damaged tree would come back empty and vote again.
    if replicas.len() as u64 != checkpointed.replicas {
        return Err(damaged(
            format!(
                "it should list {} replicas and lists {}",
                checkpointed.replicas,
                replicas.len()
            )
            .into(),
        ));
    }
    Ok((replicas, checkpointed))
}

/// Each start has its own range of run numbers. Unit: bits.
const RUNS_PER_LIFE_BITS: u32 = 32;
pub(super) const LIFE_KEY: Bytes = Bytes::from_static(b"life");
const OWNER_KEY: Bytes = Bytes::from_static(b"owner");
