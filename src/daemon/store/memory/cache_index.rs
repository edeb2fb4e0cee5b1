//! Finds the slots of cached rows by their keys' hashes, and chooses which row goes next.
//!
//! It is many small tables that grow one by one, so the core never waits for a large one. A key has one set, and a full set gives up a
//! row: keys that were chosen to collide cost no more time than others.
use super::slab::Spot;

/// The part of a key's hash that the index uses: `table | tag`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Fingerprint(pub(crate) u64);

/// Unit: bits.
pub(crate) const FINGERPRINT_BITS: u32 = TABLE_BITS + TAG_BITS;
const TABLE_BITS: u32 = 10;
/// Its last bits choose the set.
const TAG_BITS: u32 = 26;
const CLASS_BITS: u32 = 6;
/// Unit: entries.
const WAYS: usize = 16;
/// A table doubles at so many entries for each set. One row in a thousand then finds its set full, and another may have to be read from the
/// disk again. Unit: entries.
const LOAD_MAX: usize = 7;
/// A table is halved at so many. Unit: entries.
const LOAD_MIN: usize = 2;
/// The clock spares at most so many rows in a turn. Unit: rows.
const SPARED_MAX: usize = 64;
/// Unit: bytes.
const CACHE_BYTES_PER_TABLE: usize = 4 << 20;

/// All rows of a cache.
pub(crate) struct CacheIndex {
    tables: Vec<Table>,
    /// `set | table | way`. It passes the tables in turn, so that they stay equally full.
    hand: usize,
    bytes: usize,
}

struct Table {
    sets: Vec<Set>,
    count: usize,
    /// It is halved below this. Unit: entries.
    least: usize,
}

#[derive(Clone, Copy, Default)]
#[repr(align(128))]
struct Set([Entry; WAYS]);

/// `number | class + 1 | tag | was used`, or 0.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct Entry(u64);

impl Fingerprint {
    pub(crate) fn of(hash: u64) -> Self {
        Self(hash >> (u64::BITS - FINGERPRINT_BITS))
    }

    fn tag(self) -> usize {
        (self.0 % (1 << TAG_BITS)) as usize
    }
}

impl Entry {
    const FREE: Self = Self(0);
    const USED: u64 = 1;

    fn new(print: Fingerprint, spot: Spot) -> Self {
        let spot = (spot.number as u64) << CLASS_BITS | (spot.class as u64 + 1);
        Self((spot << TAG_BITS | print.tag() as u64) << 1)
    }

    fn tag(self) -> usize {
        Fingerprint(self.0 >> 1).tag()
    }

    fn spot(self) -> Spot {
        let spot = self.0 >> (TAG_BITS + 1);
        Spot {
            class: (spot % (1 << CLASS_BITS)) as usize - 1,
            number: (spot >> CLASS_BITS) as usize,
        }
    }
}

impl CacheIndex {
    /// For a cache of up to `cache_bytes`, which is at most 64 GiB. It takes memory as rows come.
    pub(crate) fn new(cache_bytes: usize) -> Self {
        let count = (cache_bytes / CACHE_BYTES_PER_TABLE).next_power_of_two();
        let table = |_| Table {
            sets: vec![Set::default()],
            count: 0,
            least: 0,
        };
        let tables: Vec<Table> = (0..count.min(1 << TABLE_BITS)).map(table).collect();
        Self {
            bytes: tables.len() * size_of::<Set>(),
            tables,
            hand: 0,
        }
    }

    /// Memory that it takes. Unit: bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// The row that `is_it` recognises. The clock will spare it once.
    pub(crate) fn find(&mut self, print: Fingerprint, is_it: impl Fn(Spot) -> bool) -> Option<Spot> {
        let mut entries = self.set(print).iter_mut();
        let entry =
            entries.find(|entry| entry.tag() == print.tag() && **entry != Entry::FREE && is_it(entry.spot()))?;
        entry.0 |= Entry::USED;
        Some(entry.spot())
    }

    /// The row that must go before this one can be added.
    pub(crate) fn in_the_way(&mut self, print: Fingerprint) -> Option<Spot> {
        let set = self.set(print);
        let unused = || set.iter().find(|entry| entry.0 & Entry::USED == 0);
        (!set.contains(&Entry::FREE)).then(|| unused().unwrap_or(&set[0]).spot())
    }

    /// # Panics
    /// If a row is [in the way](Self::in_the_way).
    pub(crate) fn add(&mut self, print: Fingerprint, spot: Spot) {
        let free = self.set(print).iter_mut().find(|entry| **entry == Entry::FREE);
        *free.expect("room was made") = Entry::new(print, spot);
        let table = self.table(print);
        table.count += 1;
        if table.count > LOAD_MAX * table.sets.len() {
            let sets = 2 * table.sets.len();
            self.resize(print, sets);
        }
    }

    pub(crate) fn moved(&mut self, print: Fingerprint, from: Spot, to: Spot) {
        let entry = self.entry(print, from);
        entry.0 = Entry::new(print, to).0 | entry.0 & Entry::USED;
    }

    /// Never fills a set that had room: see [`Self::resize`].
    pub(crate) fn remove(&mut self, print: Fingerprint, spot: Spot) {
        *self.entry(print, spot) = Entry::FREE;
        let table = self.table(print);
        table.count -= 1;
        if table.count < table.least && table.sets.len() > 1 {
            let sets = table.sets.len() / 2;
            self.resize(print, sets);
        }
    }

    /// The next row that was not used since the hand last passed it (the CLOCK algorithm). There must be a row.
    pub(crate) fn victim(&mut self) -> Spot {
        let mut spared = 0;
        loop {
            self.hand = self.hand.wrapping_add(1);
            let (tables, place) = (self.tables.len(), self.hand / WAYS);
            let sets = &mut self.tables[place & (tables - 1)].sets;
            let set = (place / tables) & (sets.len() - 1);
            let entry = &mut sets[set].0[self.hand % WAYS];
            if *entry == Entry::FREE {
                continue;
            }
            if entry.0 & Entry::USED == 0 || spared == SPARED_MAX {
                return entry.spot();
            }
            entry.0 &= !Entry::USED;
            spared += 1;
        }
    }

    /// A table is halved only where each of its new sets has room left.
    fn resize(&mut self, print: Fingerprint, count: usize) {
        let table = self.table(print);
        let (before, mut sets, mut filled) = (table.sets.len(), vec![Set::default(); count], vec![0; count]);
        for &entry in table.sets.iter().flat_map(|set| &set.0) {
            if entry == Entry::FREE {
                continue;
            }
            let set = entry.tag() & (count - 1);
            if count < before && filled[set] + 1 == WAYS {
                table.least /= 2;
                return;
            }
            sets[set].0[filled[set]] = entry;
            filled[set] += 1;
        }
        (table.sets, table.least) = (sets, LOAD_MIN * count);
        self.bytes = self.bytes + count * size_of::<Set>() - before * size_of::<Set>();
    }

    fn entry(&mut self, print: Fingerprint, spot: Spot) -> &mut Entry {
        let (wanted, mut entries) = (Entry::new(print, spot).0, self.set(print).iter_mut());
        let entry = entries.find(|entry| entry.0 & !Entry::USED == wanted);
        entry.expect("each slot is in the index")
    }

    fn set(&mut self, print: Fingerprint) -> &mut [Entry; WAYS] {
        let sets = &mut self.table(print).sets;
        let set = print.tag() & (sets.len() - 1);
        &mut sets[set].0
    }

    fn table(&mut self, print: Fingerprint) -> &mut Table {
        let table = (print.0 >> TAG_BITS) as usize & (self.tables.len() - 1);
        &mut self.tables[table]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tables_follow_the_number_of_rows_and_lose_none() {
        let mut rng = fastrand::Rng::with_seed(1);
        // The second kind of keys collides, so that halving would overfill sets.
        for bits in [u64::MAX, !(0b11_1100 << (u64::BITS - FINGERPRINT_BITS))] {
            let (mut index, mut rows) = (CacheIndex::new(16 << 20), Vec::new());
            for number in 0..20_000 {
                let (print, spot) = (Fingerprint::of(rng.u64(..) & bits), Spot { class: 0, number });
                if index.in_the_way(print).is_none() {
                    index.add(print, spot);
                    rows.push((print, spot));
                }
            }
            assert!(bits != u64::MAX || rows.len() > 19_950, "{}", rows.len());
            assert!(index.bytes() < 37 * rows.len());
            for (print, spot) in rows {
                assert_eq!(index.find(print, |found| found == spot), Some(spot));
                index.remove(print, spot);
            }
            assert!(index.bytes() < 4_000, "{} bytes", index.bytes());
        }
    }
}
