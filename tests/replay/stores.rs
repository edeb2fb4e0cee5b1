//! Applies the committed part of a store's log.
use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::path::Path;

use bytes::Bytes;
use isx_protocol::id::{DIRECTORY_SHARD, ShardId};
use isx_state::apply::{Committed, Entry, OtherReplicas};
use isx_state::command::Command;
use isx_state::directory::DirectoryCommand;
use isx_state::rows::State;
use isx_state::stored::{Recovered, ReplicaMeta, first_meta};

use crate::replicas::Replicas;

pub struct Contents {
    pub rows: BTreeMap<Bytes, Bytes>,
    pub metas: Vec<ReplicaMeta>,
    pub checkpointed_rows: usize,
    /// How many entries were applied.
    pub entries: usize,
}

impl Contents {
    /// `commits_all` treats every entry in the log as committed.
    pub fn of(dir: &Path, commits_all: bool) -> Self {
        let mut opened = isx_store::inspect(dir).expect("the store opens");
        if commits_all {
            opened.recovered.commit_all();
        }
        let (logs, checkpointed_rows) = (committed(&opened.recovered), rows(&opened.store).len());
        let mut replicas = Replicas::of(opened.identity.node);
        for meta in opened.recovered.replicas.iter().filter(|meta| !meta.destroyed) {
            replicas.restore(meta.clone());
        }
        // The first shards are in no checkpoint at first, but the directory's log names them.
        for entry in logs.get(&DIRECTORY_SHARD).into_iter().flat_map(BTreeMap::values) {
            for command in &entry.payload.commands {
                let Command::Directory(DirectoryCommand::Found { shards, .. }) = command else {
                    continue;
                };
                for shard in shards {
                    if opened.recovered.replicas.iter().all(|meta| meta.shard.id != shard.id) {
                        replicas.add(first_meta(shard.clone(), Default::default()));
                    }
                }
            }
        }
        let mut entries = 0;
        while let Some((shard, entry)) = logs
            .iter()
            .find_map(|(&shard, log)| Some((shard, ready(&replicas, shard, log)?)))
        {
            replicas.apply(shard, entry, &mut opened.store);
            entries += 1;
        }
        Self {
            rows: rows(&opened.store),
            metas: replicas.metas(),
            checkpointed_rows,
            entries,
        }
    }
}

type Log = BTreeMap<u64, Entry>;

/// The shard's next entry, unless it is a merge whose neighbour has yet to apply its seal.
fn ready<'a>(replicas: &Replicas, shard: ShardId, log: &'a Log) -> Option<&'a Entry> {
    let (descriptor, index) = replicas.next(shard)?;
    let is_ready = |entry: &&Entry| {
        entry
            .merges(descriptor)
            .iter()
            .all(|right| replicas.sealed(right).is_some())
    };
    log.get(&index).filter(is_ready)
}

fn committed(recovered: &Recovered) -> BTreeMap<ShardId, Log> {
    let metas = BTreeMap::from_iter(recovered.replicas.iter().map(|meta| (meta.shard.id, meta)));
    let mut commits = BTreeMap::from_iter(metas.iter().map(|(&shard, meta)| (shard, meta.hard_state.commit)));
    let mut logs = BTreeMap::<ShardId, Log>::new();
    for (seq, batch) in &recovered.log {
        let counts = |shard: &ShardId| metas.get(shard).is_none_or(|meta| *seq > meta.log_from);
        for write in batch.shards.iter().filter(|write| counts(&write.shard)) {
            let (log, commit) = (
                logs.entry(write.shard).or_default(),
                commits.entry(write.shard).or_default(),
            );
            *commit = write.hard_state.as_ref().map_or(0, |state| state.commit).max(*commit);
            if let Some(first) = write.entries.first() {
                log.retain(|&index, _| index < first.index);
            }
            for entry in &write.entries {
                log.insert(
                    entry.index,
                    Entry::decode(&Committed::from(entry.clone())).expect("a released entry decodes"),
                );
            }
        }
    }
    // A committed merge proves that its neighbour's seal is committed.
    for (shard, log) in &logs {
        for command in log
            .range(..=commits[shard])
            .flat_map(|(_, entry)| &entry.payload.commands)
        {
            if let Command::Merge { right, .. } = command
                && let Some((seal, commit)) = right.sealed.zip(commits.get_mut(&right.id))
            {
                *commit = seal.index.max(*commit);
            }
        }
    }
    for (shard, log) in &mut logs {
        log.retain(|index, _| *index <= commits[shard]);
    }
    logs
}

fn rows(state: &dyn State) -> BTreeMap<Bytes, Bytes> {
    let mut rows = BTreeMap::new();
    let scanned = state.scan(&[], &[0xff], &mut |key, value| {
        rows.insert(key.clone(), value.clone());
        ControlFlow::Continue(())
    });
    scanned.map(|()| rows).expect("all rows are readable")
}
