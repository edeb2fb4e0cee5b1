//! A file of the store without redb: ordered maps, and a disk that can be told to fail. Most simulated seeds run on it.
//!
//! A crash takes back what was written since the last sync. Of the one commit that was under way when the power went off `crash` says
//! whether it survived.
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;

use super::fault::{Switch, SyncOutcome};
use crate::layout::{Cause, TABLES, Table};

type Map = Arc<BTreeMap<Bytes, Bytes>>;

/// A change of one table.
#[derive(Debug, Clone)]
pub(crate) enum Op {
    Put(Table, Bytes, Bytes),
    Remove(Table, Bytes),
    RemoveRange(Table, Bytes, Bytes),
}

/// The file, shared by all who have it open.
#[derive(Debug, Default)]
pub(crate) struct ModelFile {
    content: Mutex<Content>,
}

#[derive(Debug, Default, Clone)]
struct Content {
    /// As readers see it.
    live: State,
    synced: State,
    /// Written, not synced: the power went off in between.
    unsynced: Option<State>,
    switch: Switch,
}

#[derive(Debug, Default, Clone)]
struct State {
    tables: [Map; TABLES],
    bytes: u64,
}

/// The file as opened by one process, dead after a crash.
#[derive(Debug, Clone)]
pub(crate) struct ModelHandle {
    file: Arc<ModelFile>,
    generation: u64,
}

impl ModelFile {
    /// Opens the file.
    pub(crate) fn handle(self: &Arc<Self>) -> ModelHandle {
        let content = self.lock();
        ModelHandle {
            file: self.clone(),
            generation: content.switch.generation(),
        }
    }

    /// Unit: bytes.
    pub(crate) fn bytes(&self) -> u64 {
        self.lock().live.bytes
    }

    /// An independent copy of what is synced.
    pub(crate) fn image(&self) -> ModelFile {
        let mut content = self.lock().clone();
        content.unsynced = None;
        content.live = content.synced.clone();
        content.switch = Switch::default();
        ModelFile {
            content: Mutex::new(content),
        }
    }

    /// Ends all handles. The commit that was under way happened or not, as `chance` has it.
    pub(crate) fn crash(&self, chance: u64) {
        let mut content = self.lock();
        if let Some(unsynced) = content.unsynced.take().filter(|_| chance & 1 == 1) {
            content.synced = unsynced;
        }
        content.live = content.synced.clone();
        content.switch.next_generation();
    }

    /// What fails next.
    pub(crate) fn switch(&self, set: impl FnOnce(&mut Switch)) {
        set(&mut self.lock().switch);
    }

    /// Flips one bit of one value, of any table or of this one; `None` where there is nothing to flip.
    pub(crate) fn flip_bit(&self, chance: u64, only: Option<Table>) -> Option<String> {
        let mut content = self.lock();
        let is_meant = |number: usize| only.is_none_or(|table| table as usize == number);
        let tables = content.live.tables.iter().enumerate();
        let total: usize = tables
            .filter(|(number, _)| is_meant(*number))
            .map(|(_, table)| table.len())
            .sum();
        let mut pick = (chance % (total.max(1) as u64)) as usize;
        for number in (0..TABLES).filter(|&number| is_meant(number)) {
            let table = &content.live.tables[number];
            if pick >= table.len() {
                pick -= table.len();
                continue;
            }
            let (key, value) = table.iter().nth(pick)?;
            let (key, value, mut flipped) = (key.clone(), value.clone(), value.to_vec());
            let bit = (chance >> 32) as usize % (flipped.len() * 8);
            flipped[bit / 8] ^= 1 << (bit % 8);
            let told = format!("bit {bit} of `{}` in table {number}", key.escape_ascii());
            let flipped = Bytes::from(flipped);
            if content.synced.tables[number].get(&key) == Some(&value) {
                Arc::make_mut(&mut content.synced.tables[number]).insert(key.clone(), flipped.clone());
            }
            Arc::make_mut(&mut content.live.tables[number]).insert(key, flipped);
            return Some(told);
        }
        None
    }

    fn lock(&self) -> MutexGuard<'_, Content> {
        // A panic elsewhere leaves the content whole: every change below is made of complete map operations.
        self.content.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    fn apply(&mut self, operations: Vec<Op>) {
        for operation in operations {
            match operation {
                Op::Put(table, key, value) => {
                    self.bytes += (key.len() + value.len()) as u64;
                    let key_bytes = key.len();
                    if let Some(old) = Arc::make_mut(&mut self.tables[table as usize]).insert(key, value) {
                        self.bytes -= (key_bytes + old.len()) as u64;
                    }
                }
                Op::Remove(table, key) => self.remove(table, &key),
                Op::RemoveRange(table, start, end) => {
                    let range = self.tables[table as usize].range(start..end);
                    for key in range.map(|(key, _)| key.clone()).collect::<Vec<_>>() {
                        self.remove(table, &key);
                    }
                }
            }
        }
    }

    fn remove(&mut self, table: Table, key: &Bytes) {
        if let Some(old) = Arc::make_mut(&mut self.tables[table as usize]).remove(key) {
            self.bytes -= (key.len() + old.len()) as u64;
        }
    }
}

impl ModelHandle {
    /// Whether it can still be read.
    pub(crate) fn check(&self) -> Result<(), Cause> {
        self.file.lock().switch.check(self.generation)?;
        Ok(())
    }

    /// All tables as they are now.
    pub(crate) fn tables(&self) -> Result<[Map; TABLES], Cause> {
        let content = self.file.lock();
        content.switch.check(self.generation)?;
        Ok(content.live.tables.clone())
    }

    /// Writes what the next `commit` syncs.
    pub(crate) fn commit_piece(&self, operations: Vec<Op>) -> Result<(), Cause> {
        let mut content = self.file.lock();
        content.switch.write(self.generation)?;
        content.live.apply(operations);
        Ok(())
    }

    /// Writes and syncs.
    pub(crate) fn commit(&self, operations: Vec<Op>) -> Result<(), Cause> {
        let mut content = self.file.lock();
        content.switch.write(self.generation)?;
        content.live.apply(operations);
        match content.switch.sync(self.generation, true) {
            SyncOutcome::Synced => {
                content.synced = content.live.clone();
                Ok(())
            }
            SyncOutcome::Failed(error) => {
                // What a failed sync left on the disk is unknown, too.
                content.unsynced = Some(content.live.clone());
                Err(error.into())
            }
        }
    }
}
