//! One file of the store as a few ordered tables of bytes, over redb or over the simulator's model.
//!
//! redb does not notice a flipped bit when it reads (measured: of 3,000 single-bit flips in a closed file, 44 % came
//! back as silently wrong data), so every value rests under a checksum that binds it to its table and key, made and
//! checked here and nowhere else: `crc32c(table, key length, key, value): u32 LE | value`.
use std::cell::Cell;
use std::collections::BTreeMap;
use std::ops::{Bound, Range};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use bytes::Bytes;
use redb::{Database, Durability, ReadOnlyTable, ReadableDatabase, WriteTransaction};

use crate::direct_read::row_shortcut::{RowNote, RowShortcuts};
use crate::direct_read::shortcut::{Shortcuts, Watched};
use crate::layout::{CHECKSUM_BYTES, Cause, ReadFault, TABLES, Table};
use crate::runs::block::Sealed;
use crate::simulated::model::{ModelHandle, Op};

/// redb met something that it takes for impossible, which is how it meets some kinds of damage.
#[derive(Debug, thiserror::Error)]
#[error("redb gave up on the file: {0}")]
struct GaveUp(String);

thread_local! {
    /// How many calls of [`guarded`] this thread is in.
    static GUARDS: Cell<u32> = const { Cell::new(0) };
}

/// Whether a panic of this thread is about to become an error of the store. A panic hook that ends the process must let
/// such a panic pass: the node stops all the same, with the exit code of a damaged disk and the name of the file.
pub fn is_guarded() -> bool {
    GUARDS.get() > 0
}

/// Runs `body` and makes an error of a panic: redb may panic on a damaged page, and damage is an answer, not a crash.
pub(crate) fn guarded<T, E>(body: impl FnOnce() -> Result<T, E>, fault: impl FnOnce(Cause) -> E) -> Result<T, E> {
    GUARDS.set(GUARDS.get() + 1);
    let outcome = catch_unwind(AssertUnwindSafe(body));
    GUARDS.set(GUARDS.get() - 1);
    match outcome {
        Ok(result) => result,
        Err(payload) => {
            let text = payload
                .downcast_ref::<String>()
                .map(String::as_str)
                .or_else(|| payload.downcast_ref::<&str>().copied())
                .unwrap_or("no reason given");
            Err(fault(Box::new(GaveUp(text.to_owned()))))
        }
    }
}

/// An open file; clones are the same file.
#[derive(Clone)]
pub(crate) enum File {
    Redb(Arc<OpenDatabase>),
    Model(ModelHandle),
}

/// A redb file. Closing it reads and writes pages too, so that damage can make redb panic there as well.
pub(crate) struct OpenDatabase {
    database: Option<Database>,
    shortcuts: Option<Arc<Shortcuts>>,
}

impl OpenDatabase {
    pub(crate) fn get(&self) -> &Database {
        self.database.as_ref().expect("taken by drop only")
    }
}

impl From<Database> for OpenDatabase {
    fn from(database: Database) -> Self {
        Self {
            database: Some(database),
            shortcuts: None,
        }
    }
}

impl Drop for OpenDatabase {
    fn drop(&mut self) {
        let closed = guarded(
            || {
                drop(self.database.take());
                Ok(())
            },
            |cause| cause,
        );
        if let Err(error) = closed {
            // What was committed is synced; the next start repairs the file or says that it is damaged.
            tracing::warn!("a store file was not closed in order: {error}");
        }
    }
}

impl File {
    /// Opens a redb file whose blocks can be read by shortcuts. An empty file becomes a new database.
    pub(crate) fn watched(builder: &redb::Builder, shortcuts: Arc<Shortcuts>) -> Result<Self, redb::DatabaseError> {
        let watched = Watched::new(shortcuts.clone(), |key, sealed| {
            // The first row mostly tells, at a hundredth of the cost.
            let first = || {
                Sealed::next(
                    &mut sealed.get(CHECKSUM_BYTES..)?,
                    u64::from_be_bytes(*key.first_chunk()?),
                )
            };
            first().is_some_and(|row| row.is_sound()) || checked(Table::Blocks, key, sealed).is_ok()
        })?;
        let database = Some(builder.create_with_backend(watched)?);
        shortcuts.opened();
        let shortcuts = Some(shortcuts);
        Ok(File::Redb(Arc::new(OpenDatabase { database, shortcuts })))
    }

    /// Makes all changes of `body` in one transaction and syncs it, with the pieces that were written before it. After an error the
    /// file's content is unknown until it is opened again.
    ///
    /// `quick_repair` doubles the cost of a commit; without it, opening the file after a crash reads all of it.
    pub(crate) fn write(
        &self,
        quick_repair: bool,
        body: impl FnOnce(&mut Tables<'_>) -> Result<(), Cause>,
    ) -> Result<(), Cause> {
        self.change(Durability::Immediate, quick_repair, body)
    }

    /// Makes changes that a crash takes back unless a `write` has followed: each piece must leave the file as good as it was. Many small
    /// pieces cost half of what one large transaction does: redb writes its pages once, not twice.
    pub(crate) fn write_piece(&self, body: impl FnOnce(&mut Tables<'_>) -> Result<(), Cause>) -> Result<(), Cause> {
        self.change(Durability::None, false, body)
    }

    /// Where rows were last seen; the model has no such notes.
    pub(crate) fn row_shortcuts(&self) -> Option<&RowShortcuts> {
        Some(&self.shortcuts()?.rows)
    }

    /// The file beneath redb.
    pub(crate) fn shortcuts(&self) -> Option<&Shortcuts> {
        match self {
            File::Redb(database) => database.shortcuts.as_deref(),
            File::Model(_) => None,
        }
    }

    /// Brings to the disk what redb has written of pieces, so that the next `write` has less to wait for. It makes nothing count.
    pub(crate) fn flush(&self) -> Result<(), Cause> {
        match self {
            File::Redb(database) => Ok(database.shortcuts.as_ref().map_or(Ok(()), |file| file.sync())?),
            File::Model(_) => Ok(()),
        }
    }

    fn change(
        &self,
        durability: Durability,
        quick_repair: bool,
        body: impl FnOnce(&mut Tables<'_>) -> Result<(), Cause>,
    ) -> Result<(), Cause> {
        match self {
            File::Redb(database) => guarded(
                || {
                    let mut transaction = database.get().begin_write().map_err(redb::Error::from)?;
                    transaction.set_durability(durability).map_err(redb::Error::from)?;
                    transaction.set_quick_repair(quick_repair);
                    body(&mut Tables::Redb(RedbTables {
                        transaction: &transaction,
                        open: Default::default(),
                    }))?;
                    transaction.commit().map_err(redb::Error::from)?;
                    Ok(())
                },
                |cause| cause,
            ),
            File::Model(model) => {
                let mut tables = Tables::Model(Vec::new());
                body(&mut tables)?;
                let Tables::Model(operations) = tables else {
                    unreachable!("made as a model two lines above")
                };
                match durability {
                    Durability::None => model.commit_piece(operations),
                    _ => model.commit(operations),
                }
            }
        }
    }

    /// A table as it is now, whatever is written afterwards.
    pub(crate) fn view(&self, table: Table) -> Result<View, ReadFault> {
        let [view] = self.views([table])?;
        Ok(view)
    }

    /// Tables as they are in one moment.
    pub(crate) fn views<const N: usize>(&self, tables: [Table; N]) -> Result<[View; N], ReadFault> {
        let mut views = Vec::with_capacity(N);
        match self {
            File::Redb(database) => guarded(
                || {
                    let transaction = database.get().begin_read().map_err(ReadFault::failed)?;
                    for table in tables {
                        let opened = transaction.open_table(table.definition()).map_err(ReadFault::failed)?;
                        let shortcuts = database.shortcuts.clone().filter(|_| table == Table::Blocks);
                        views.push(View::Redb {
                            table,
                            opened,
                            shortcuts,
                        });
                    }
                    Ok(())
                },
                ReadFault::Failed,
            )?,
            File::Model(model) => {
                let maps = model.tables().map_err(ReadFault::Failed)?;
                views.extend(tables.map(|table| View::Model {
                    table,
                    map: maps[table as usize].clone(),
                    model: model.clone(),
                }));
            }
        }
        Ok(views.try_into().unwrap_or_else(|_| unreachable!("one for each table")))
    }
}

/// A value with its checksum, on its way into a table.
pub(crate) struct Checked {
    table: Table,
    key: Bytes,
    sealed: Vec<u8>,
}

impl Checked {
    /// `sealed` is room for the checksum, and then the value.
    pub(crate) fn new(table: Table, key: Bytes, mut sealed: Vec<u8>) -> Self {
        let (room, value) = sealed.split_at_mut(CHECKSUM_BYTES);
        room.copy_from_slice(&checksum(table, &key, value).to_le_bytes());
        Self { table, key, sealed }
    }

    /// Room that it takes in the file, where pages come in powers of two. Unit: bytes.
    pub(crate) fn page_bytes(&self) -> usize {
        (self.key.len() + self.sealed.len()).next_power_of_two()
    }
}

/// The tables inside a write.
#[allow(clippy::large_enum_variant)] // one at a time, on the stack
pub(crate) enum Tables<'t> {
    Redb(RedbTables<'t>),
    Model(Vec<Op>),
}

/// Tables of a redb transaction, opened when first used: opening one costs more than a row.
pub(crate) struct RedbTables<'t> {
    transaction: &'t WriteTransaction,
    open: [Option<redb::Table<'t, &'static [u8], &'static [u8]>>; TABLES],
}

impl<'t> RedbTables<'t> {
    fn table(&mut self, table: Table) -> Result<&mut redb::Table<'t, &'static [u8], &'static [u8]>, redb::Error> {
        let slot = &mut self.open[table as usize];
        if slot.is_none() {
            *slot = Some(self.transaction.open_table(table.definition())?);
        }
        Ok(slot.as_mut().expect("opened on the line above"))
    }
}

impl Tables<'_> {
    /// Makes sure that a table exists.
    pub(crate) fn create(&mut self, table: Table) -> Result<(), Cause> {
        if let Tables::Redb(tables) = self {
            tables.table(table)?;
        }
        Ok(())
    }

    /// Sets a value.
    pub(crate) fn put(&mut self, table: Table, key: &Bytes, value: &[u8]) -> Result<(), Cause> {
        self.put_checked(Checked::new(table, key.clone(), [&[0; CHECKSUM_BYTES], value].concat()))
    }

    /// The same without a copy.
    pub(crate) fn put_checked(&mut self, Checked { table, key, sealed }: Checked) -> Result<(), Cause> {
        match self {
            Tables::Redb(tables) => drop(
                tables
                    .table(table)?
                    .insert(&key[..], &sealed[..])
                    .map_err(redb::Error::from)?,
            ),
            Tables::Model(operations) => operations.push(Op::Put(table, key, sealed.into())),
        }
        Ok(())
    }

    /// Removes a value, if there is one.
    pub(crate) fn remove(&mut self, table: Table, key: &Bytes) -> Result<(), Cause> {
        match self {
            Tables::Redb(tables) => {
                tables.table(table)?.remove(key.as_ref()).map_err(redb::Error::from)?;
            }
            Tables::Model(operations) => operations.push(Op::Remove(table, key.clone())),
        }
        Ok(())
    }

    /// Removes all values with `start <= key < end`.
    pub(crate) fn remove_range(&mut self, table: Table, start: &Bytes, end: &Bytes) -> Result<(), Cause> {
        if start >= end {
            return Ok(());
        }
        match self {
            Tables::Redb(tables) => tables
                .table(table)?
                .retain_in::<&[u8], _>(start.as_ref()..end.as_ref(), |_, _| false)
                .map_err(redb::Error::from)?,
            Tables::Model(operations) => operations.push(Op::RemoveRange(table, start.clone(), end.clone())),
        }
        Ok(())
    }
}

/// A table to read from. It stays as it was when it was made, and the pages it sees stay taken.
pub(crate) enum View {
    Redb {
        table: Table,
        opened: ReadOnlyTable<&'static [u8], &'static [u8]>,
        shortcuts: Option<Arc<Shortcuts>>,
    },
    Model {
        table: Table,
        map: Arc<BTreeMap<Bytes, Bytes>>,
        model: ModelHandle,
    },
}

impl View {
    /// A value.
    pub(crate) fn get(&self, key: &[u8]) -> Result<Option<Bytes>, ReadFault> {
        self.read(key, Bytes::copy_from_slice)
    }

    /// Gives a value to `read`; `None` where there is none.
    pub(crate) fn read<T>(&self, key: &[u8], read: impl FnOnce(&[u8]) -> T) -> Result<Option<T>, ReadFault> {
        match self {
            View::Redb { table, opened, .. } => guarded(
                || match opened.get(key).map_err(ReadFault::failed)? {
                    Some(guard) => Ok(Some(read(checked(*table, key, guard.value())?))),
                    None => Ok(None),
                },
                ReadFault::Failed,
            ),
            View::Model { table, map, model } => {
                model.check().map_err(ReadFault::Failed)?;
                let Some(sealed) = map.get(key) else { return Ok(None) };
                checked(*table, key, sealed)?;
                Ok(Some(read(&sealed[CHECKSUM_BYTES..])))
            }
        }
    }

    /// Gives `check` a part of a block, if a shortcut leads to it. The bytes may be anything, and `None` says nothing about the block.
    pub(crate) fn part<T>(&self, key: &[u8], part: Range<usize>, check: impl FnOnce(&[u8]) -> Option<T>) -> Option<T> {
        let part = CHECKSUM_BYTES + part.start..CHECKSUM_BYTES + part.end;
        match self {
            View::Redb { shortcuts, .. } => shortcuts.as_ref()?.read(key, part, check),
            View::Model { map, model, .. } => {
                model.check().ok()?;
                check(map.get(key)?.get(part)?)
            }
        }
    }

    /// Where rows were last seen; the model has no such notes.
    pub(crate) fn row_shortcuts(&self) -> Option<&RowShortcuts> {
        self.shortcuts().map(|shortcuts| &shortcuts.rows)
    }

    /// Gives `check` the bytes that a note leads to. They may be anything.
    pub(crate) fn noted<T>(&self, note: RowNote, check: impl FnOnce(&[u8]) -> Option<T>) -> Option<T> {
        let (offset, length) = note.place();
        self.shortcuts()?.read_checked(offset, length, check)
    }

    pub(crate) fn shortcuts(&self) -> Option<&Shortcuts> {
        match self {
            View::Redb { shortcuts, .. } => shortcuts.as_deref(),
            View::Model { .. } => None,
        }
    }

    /// Gives the last value with `from <= key <= to` to `read`, with its key; `None` where there is none.
    pub(crate) fn last<T>(
        &self,
        from: &[u8],
        to: &[u8],
        read: impl FnOnce(&[u8], &[u8]) -> Result<T, ReadFault>,
    ) -> Result<Option<T>, ReadFault> {
        match self {
            View::Redb { table, opened, .. } => guarded(
                || {
                    let mut range = opened.range::<&[u8]>(from..=to).map_err(ReadFault::failed)?;
                    let Some((key, value)) = range.next_back().transpose().map_err(ReadFault::failed)? else {
                        return Ok(None);
                    };
                    // A misplaced leaf has valid values under other keys, and redb returns them.
                    if !(from..=to).contains(&key.value()) {
                        return Ok(None);
                    }
                    read(key.value(), checked(*table, key.value(), value.value())?).map(Some)
                },
                ReadFault::Failed,
            ),
            View::Model { table, map, model } => {
                model.check().map_err(ReadFault::Failed)?;
                let mut range = map.range::<[u8], _>((Bound::Included(from), Bound::Included(to)));
                let Some((key, sealed)) = range.next_back() else {
                    return Ok(None);
                };
                checked(*table, key, sealed)?;
                read(key, &sealed[CHECKSUM_BYTES..]).map(Some)
            }
        }
    }

    /// All values with `start <= key < end`, in order.
    pub(crate) fn range(&self, start: &[u8], end: &[u8]) -> Result<Rows, ReadFault> {
        if start >= end {
            return Ok(Rows::None);
        }
        self.bounded(Bound::Included(start), Bound::Excluded(end))
    }

    /// The key behind the first `count` ones with `start <= key < end`; `None` where there are not more.
    pub(crate) fn key_behind(&self, start: &[u8], end: &[u8], count: usize) -> Result<Option<Bytes>, ReadFault> {
        if start >= end {
            return Ok(None);
        }
        match self {
            View::Redb { opened, .. } => guarded(
                || {
                    let mut range = opened.range::<&[u8]>(start..end).map_err(ReadFault::failed)?;
                    let found = range.nth(count).transpose().map_err(ReadFault::failed)?;
                    match found.map(|(key, _)| Bytes::copy_from_slice(key.value())) {
                        // Callers go on from this key, and would never end.
                        Some(key) if !(start..end).contains(&&key[..]) => Err(ReadFault::Checksum { key }),
                        found => Ok(found),
                    }
                },
                ReadFault::Failed,
            ),
            View::Model { map, model, .. } => {
                model.check().map_err(ReadFault::Failed)?;
                let bounds = (Bound::Included(start), Bound::Excluded(end));
                Ok(map.range::<[u8], _>(bounds).nth(count).map(|(key, _)| key.clone()))
            }
        }
    }

    /// All values, in order.
    pub(crate) fn all(&self) -> Result<Rows, ReadFault> {
        self.bounded(Bound::Unbounded, Bound::Unbounded)
    }

    fn bounded(&self, start: Bound<&[u8]>, end: Bound<&[u8]>) -> Result<Rows, ReadFault> {
        Ok(match self {
            View::Redb { table, opened, .. } => guarded(
                || {
                    let range = opened.range::<&[u8]>((start, end)).map_err(ReadFault::failed)?;
                    Ok(Rows::Redb {
                        table: *table,
                        range: Box::new(range),
                    })
                },
                ReadFault::Failed,
            )?,
            View::Model { table, map, model } => {
                model.check().map_err(ReadFault::Failed)?;
                Rows::Model {
                    table: *table,
                    range: SharedRange::new(map.clone(), start, end),
                }
            }
        })
    }
}

/// Values in key order, each checked.
pub(crate) enum Rows {
    None,
    Redb {
        table: Table,
        range: Box<redb::Range<'static, &'static [u8], &'static [u8]>>,
    },
    Model {
        table: Table,
        range: SharedRange<Bytes>,
    },
}

impl Iterator for Rows {
    type Item = Result<(Bytes, Bytes), ReadFault>;

    fn next(&mut self) -> Option<Self::Item> {
        match self {
            Rows::None => None,
            Rows::Redb { table, range } => guarded(
                || {
                    let Some((key, value)) = range.next().transpose().map_err(ReadFault::failed)? else {
                        return Ok(None);
                    };
                    let value = checked(*table, key.value(), value.value())?;
                    Ok(Some((
                        Bytes::copy_from_slice(key.value()),
                        Bytes::copy_from_slice(value),
                    )))
                },
                ReadFault::Failed,
            )
            .transpose(),
            Rows::Model { table, range } => range.next().map(|(key, sealed)| {
                checked(*table, &key, &sealed)?;
                let value = sealed.slice(CHECKSUM_BYTES..);
                Ok((key, value))
            }),
        }
    }
}

/// A range of an ordered map that its owner may replace, but not change, while it is read.
pub(crate) struct SharedRange<V> {
    map: Arc<BTreeMap<Bytes, V>>,
    start: Bound<Bytes>,
    end: Bound<Bytes>,
    /// Read ahead, last first: finding one's place again for each row would cost more than the row.
    chunk: Vec<(Bytes, V)>,
}

impl<V: Clone> SharedRange<V> {
    pub(crate) fn new(map: Arc<BTreeMap<Bytes, V>>, start: Bound<&[u8]>, end: Bound<&[u8]>) -> Self {
        Self {
            map,
            start: start.map(Bytes::copy_from_slice),
            end: end.map(Bytes::copy_from_slice),
            chunk: Vec::new(),
        }
    }
}

impl<V: Clone> Iterator for SharedRange<V> {
    type Item = (Bytes, V);

    fn next(&mut self) -> Option<(Bytes, V)> {
        if self.chunk.is_empty() {
            let ahead = self.map.range((self.start.clone(), self.end.clone())).take(CHUNK_ROWS);
            self.chunk
                .extend(ahead.map(|(key, value)| (key.clone(), value.clone())));
            self.start = Bound::Excluded(self.chunk.last()?.0.clone());
            self.chunk.reverse();
        }
        self.chunk.pop()
    }
}

/// Checksum of a value at its place: in another table or under another key it is another one.
fn checksum(table: Table, key: &[u8], value: &[u8]) -> u32 {
    let [a, b, c, d] = (key.len() as u32).to_le_bytes();
    let place = crc32c::crc32c(&[table as u8, a, b, c, d]);
    crc32c::crc32c_append(crc32c::crc32c_append(place, key), value)
}

/// The value in what was stored under `key`.
fn checked<'v>(table: Table, key: &[u8], sealed: &'v [u8]) -> Result<&'v [u8], ReadFault> {
    if let Some((sum, value)) = sealed.split_first_chunk::<CHECKSUM_BYTES>()
        && u32::from_le_bytes(*sum) == checksum(table, key, value)
    {
        return Ok(value);
    }
    Err(ReadFault::Checksum {
        key: Bytes::copy_from_slice(key),
    })
}

/// How far a `SharedRange` reads ahead. Unit: rows.
const CHUNK_ROWS: usize = 128;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::direct_read::sections::SectionWriter;
    use crate::direct_read::shortcut::NoteRoom;
    use crate::runs::{block_key, section};

    #[test]
    fn a_value_is_bound_to_its_table_and_key() {
        let seal = |table, key: &[u8], value: &[u8]| {
            let mut sealed = checksum(table, key, value).to_le_bytes().to_vec();
            sealed.extend_from_slice(value);
            sealed
        };
        let sealed = seal(Table::Blocks, b"ab", b"cd");
        assert_eq!(checked(Table::Blocks, b"ab", &sealed).unwrap(), b"cd");
        assert!(checked(Table::Filters, b"ab", &sealed).is_err());
        assert!(checked(Table::Blocks, b"ac", &sealed).is_err());
        // The same bytes cut elsewhere are another value.
        let shifted = seal(Table::Blocks, b"abc", b"d");
        assert_ne!(sealed[..4], shifted[..4]);
        for bit in 0..sealed.len() * 8 {
            let mut flipped = sealed.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert!(checked(Table::Blocks, b"ab", &flipped).is_err(), "bit {bit}");
        }
        assert!(checked(Table::Blocks, b"ab", b"abc").is_err());
    }

    /// Blocks of all sizes come and go, so that redb moves them and uses their pages again.
    #[test]
    fn shortcuts_lead_to_nearly_all_blocks_and_never_to_another_one() {
        let room = NoteRoom {
            blocks: 8 << 10,
            rows: 0,
        };
        let shortcuts = Shortcuts::new(redb::backends::InMemoryBackend::new(), None, room);
        let file = File::watched(&Database::builder(), shortcuts).expect("made");
        let start = |n: usize| format!("block {:04}", n * 7 % 1_000);
        let key = |n: usize| block_key(1, start(n).as_bytes());
        let row = |key: &[u8], n: usize| {
            let mut row = Vec::new();
            crate::runs::block::push_sealed(&mut row, key, Some(&vec![n as u8; n * 131 % 4_000]), 1);
            row
        };
        // Each block has rows of its own range, as in a run.
        let within = |n: usize, rest: &str| format!("{} {rest}", start(n)).into_bytes();
        let value = |n: usize| [row(&within(n, "a"), n), row(&within(n, "n"), n)].concat();
        for first in (0..1_000).step_by(100) {
            let written = file.write(true, |tables| {
                (first..first + 100).try_for_each(|n: usize| {
                    tables.put(Table::Blocks, &key(n), &value(n))?;
                    n.checked_sub(300)
                        .map_or(Ok(()), |old| tables.remove(Table::Blocks, &key(old)))
                })
            });
            written.expect("written");
        }
        let view = file.view(Table::Blocks).expect("there");
        let found = |&n: &usize| {
            let (block, mut list) = (value(n), SectionWriter::default());
            let (first, second) = block.split_at(block.len() / 2);
            list.begin(start(n).as_bytes());
            list.cut(first, &within(n, "m"));
            list.cut(&block, &within(n, "z"));
            let found = section(
                &view,
                1,
                (start(n).as_bytes(), list.list()),
                &within(n, "n"),
                |section, rows| section.is_whole(rows, 1).then_some(rows == second),
            );
            assert_ne!(found, Some(false), "block {n}");
            found.is_some()
        };
        assert!((700..1_000).filter(found).count() > 290);
        assert!((0..700).filter(found).count() < 600, "some pages were used again");
    }

    #[test]
    fn a_shared_range_reads_every_row_once_whatever_happens_to_the_map() {
        let key = |n: usize| Bytes::from(format!("{n:05}"));
        for (total, end) in [
            (0, 10),
            (1, 10),
            (CHUNK_ROWS, 1000),
            (1000, 1000),
            (1000, 777),
            (1000, 384),
        ] {
            let mut map = Arc::new((0..total).map(|n| (key(n), n)).collect::<BTreeMap<_, _>>());
            let range = SharedRange::new(map.clone(), Bound::Included(&key(3)), Bound::Excluded(&key(end)));
            Arc::make_mut(&mut map).clear();
            let seen = range.map(|(_, n)| n).collect::<Vec<_>>();
            assert_eq!(seen, (3..total.min(end)).collect::<Vec<_>>());
        }
    }
}
