//! A set of any number of keys in bounded memory. It holds 128 bits of each key's hash, and spills them to temporary files.
use std::collections::HashSet;
use std::fs::File;
use std::hash::{BuildHasher as _, Hash, RandomState};
use std::io;
use std::os::unix::fs::FileExt as _;

use crate::error::CtlError;
use crate::files::temporary_file_error;

/// They take 17 MiB.
const KEYS_IN_MEMORY: usize = 900_000;
const SLOT_BYTES: u64 = 16;

pub(crate) struct KeySet {
    hasher: RandomState,
    memory: HashSet<u128>,
    memory_max: usize,
    /// Each has four times the slots of the one before. Only the last takes new keys.
    tables: Vec<Table>,
}

/// A hash table with linear probing, at most half full. An empty slot is zero.
struct Table {
    file: File,
    slots: u64,
    used: u64,
}

impl Table {
    /// Where the hash belongs. `None` if it is there already.
    fn vacancy(&self, hash: u128) -> io::Result<Option<u64>> {
        let (mut slot, mut bytes) = (hash as u64 % self.slots, [0; SLOT_BYTES as usize]);
        loop {
            self.file.read_exact_at(&mut bytes, slot * SLOT_BYTES)?;
            match u128::from_le_bytes(bytes) {
                0 => return Ok(Some(slot * SLOT_BYTES)),
                found if found == hash => return Ok(None),
                _ => slot = (slot + 1) % self.slots,
            }
        }
    }
}

impl KeySet {
    pub(crate) fn new() -> Self {
        Self {
            hasher: RandomState::new(),
            memory: HashSet::new(),
            memory_max: KEYS_IN_MEMORY,
            tables: Vec::new(),
        }
    }

    /// It is never zero, which marks an empty slot.
    fn hash(&self, key: impl Hash) -> u128 {
        let [high, low] = [0, 1].map(|half: u8| u128::from(self.hasher.hash_one((half, &key))));
        (high | 1) << 64 | low
    }

    pub(crate) fn contains(&self, key: impl Hash) -> Result<bool, CtlError> {
        let hash = self.hash(key);
        let mut is_found = self.memory.contains(&hash);
        for table in &self.tables {
            is_found = is_found || table.vacancy(hash).map_err(temporary_file_error)?.is_none();
        }
        Ok(is_found)
    }

    /// Returns whether the key is new.
    pub(crate) fn insert(&mut self, key: impl Hash) -> Result<bool, CtlError> {
        let hash = self.hash(key);
        if self.memory.len() < self.memory_max || self.memory.contains(&hash) {
            return Ok(self.memory.insert(hash));
        }
        self.spill(hash).map_err(temporary_file_error)
    }

    fn spill(&mut self, hash: u128) -> io::Result<bool> {
        if self.tables.last().is_none_or(|last| 2 * last.used >= last.slots) {
            let (file, slots) = (
                tempfile::tempfile()?,
                4 * self.tables.last().map_or(self.memory_max as u64, |last| last.slots),
            );
            file.set_len(slots * SLOT_BYTES)?;
            self.tables.push(Table { file, slots, used: 0 });
        }
        for table in &mut self.tables {
            let Some(offset) = table.vacancy(hash)? else {
                return Ok(false);
            };
            if 2 * table.used < table.slots {
                table.file.write_all_at(&hash.to_le_bytes(), offset)?;
                table.used += 1;
            }
        }
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_agrees_with_a_set_in_memory() {
        let (mut set, mut model, mut rng) = (
            KeySet {
                memory_max: 10,
                ..KeySet::new()
            },
            HashSet::new(),
            fastrand::Rng::with_seed(1),
        );
        for key in std::iter::repeat_with(|| rng.u32(..1_500)).take(4_000) {
            assert_eq!(set.contains(key), Ok(model.contains(&key)));
            assert_eq!(set.insert(key), Ok(model.insert(key)));
        }
        assert_eq!((set.memory.len(), set.tables.len()), (10, 4));
    }
}
