//! Verifies pages before redb sees them.
//!
//! redb stores each page's checksum in its parent, but compares it only during a full repair. The checksums of our values do not close that gap:
//! a row can vanish, an older page is valid in itself, and a damaged list of free pages makes redb abort the process.
//!
//! * Opening verifies redb's own tables and our small ones. It does not read the rows.
//! * A branch of the large tables, blocks and filters, is verified when redb reads it.
//! * A page that this process wrote must come back as it was written.
//! * A leaf of blocks needs only a sound layout, and so does a leaf of filters from before the start. Their values have checksums, a missing block
//!   is noticed, and a damaged block should cost one replica instead of the node.
//! * An unknown file format or page size is an error, whether the file has it or redb is about to write it.
//!
//! A page that fails is an I/O error, after which redb refuses the file. Memory holds one entry per page that is not such a leaf.
use std::collections::BTreeMap;
use std::io;
use std::sync::{Mutex, MutexGuard, PoisonError};

use redb::{StorageBackend, TableHandle};

use super::page::{self, HEADER_BYTES, Header, Link, Widths};
use crate::layout::Table;

/// What a page must hold.
#[derive(Debug, Clone, Copy)]
enum Expected {
    /// The CRC-32C of a page that was verified or written.
    Known(u32),
    /// A branch of a large table that was not read yet, and the levels of branches below it.
    Branch(Link, u8),
}

/// The expected pages of one open file.
#[derive(Debug)]
pub(crate) struct Verifier {
    /// `None` where the file is new or redb verifies all of it. Only written pages are checked then.
    header: Option<Header>,
    /// By offset.
    pages: Mutex<BTreeMap<u64, Expected>>,
    /// Whether a key and its stored value are a block.
    is_block: fn(&[u8], &[u8]) -> bool,
}

impl Verifier {
    /// Verifies all of a closed file except its large tables.
    pub(crate) fn open(file: &dyn StorageBackend, is_block: fn(&[u8], &[u8]) -> bool) -> io::Result<Self> {
        let (length, mut header) = (file.len()?, [0; HEADER_BYTES]);
        if length >= HEADER_BYTES as u64 {
            file.read(0, &mut header)?;
        }
        // Anything else is a new file, or one that redb refuses.
        if header.starts_with(b"redb") {
            page::check_format(&header).map_err(|why| io::Error::new(io::ErrorKind::InvalidData, why))?;
        }
        let (header, mut pages) = (Header::parse(&header), BTreeMap::new());
        if let Some(header) = &header {
            let mut walk = Walk {
                file,
                length,
                header,
                pages: &mut pages,
            };
            header.roots.iter().flatten().try_for_each(|&root| walk.tables(root))?;
        }
        Ok(Self {
            header,
            pages: Mutex::new(pages),
            is_block,
        })
    }

    /// Checks what was read for redb.
    pub(crate) fn check(&self, offset: u64, page: &[u8]) -> io::Result<()> {
        check_range(offset, page)?;
        let mut pages = self.lock();
        let is_right = match (pages.get(&offset).copied(), &self.header) {
            (Some(Expected::Known(checksum)), _) => crc32c::crc32c(page) == checksum,
            (Some(Expected::Branch(link, below)), Some(header)) if link.fits(page, Widths::default()) => {
                // Only at the first read: redb can't have replaced a child before it has seen the parent.
                pages.insert(offset, Expected::Known(crc32c::crc32c(page)));
                for child in page::children(page).filter(|_| below > 0) {
                    pages.insert(header.place(child).0, Expected::Branch(child, below - 1));
                }
                true
            }
            (Some(Expected::Branch(..)), _) => false,
            (None, header) => offset == 0 || header.is_none() || page::is_sound_leaf(page),
        };
        is_right.then_some(()).ok_or_else(|| damaged(offset))
    }

    /// Refuses a write that could not be verified later.
    pub(crate) fn check_write(offset: u64, page: &[u8]) -> io::Result<()> {
        if offset == 0 {
            page::check_format(page).map_err(unsupported)?;
        }
        check_range(offset, page)
    }

    /// Notes what redb has written. Returns whether it is a leaf of blocks.
    pub(crate) fn note(&self, offset: u64, page: &[u8]) -> bool {
        let has_blocks = page::pairs(page).any(|(key, value)| (self.is_block)(key, &page[value]));
        let known = (offset != 0 && !has_blocks).then(|| Expected::Known(crc32c::crc32c(page)));
        let mut pages = self.lock();
        while let Some((&overwritten, _)) = pages.range(offset..offset + page.len() as u64).next() {
            pages.remove(&overwritten);
        }
        pages.extend(known.map(|known| (offset, known)));
        has_blocks
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<u64, Expected>> {
        self.pages.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Goes down from the header. It follows only links of verified pages, so it meets no cycle.
struct Walk<'w> {
    file: &'w dyn StorageBackend,
    length: u64,
    header: &'w Header,
    pages: &'w mut BTreeMap<u64, Expected>,
}

impl Walk<'_> {
    /// Verifies a list of tables, and the tables in it.
    fn tables(&mut self, link: Link) -> io::Result<()> {
        let page = self.verified(link, Widths::default())?;
        for (name, value) in page::pairs(&page) {
            let is_named = |table: &Table| table.definition().name().as_bytes() == name;
            match page::table_root(&page[value]) {
                Some((root, _)) if [Table::Blocks, Table::Filters].iter().any(is_named) => {
                    if let Some(below) = self.branch_levels(root)?.checked_sub(1) {
                        self.pages
                            .insert(self.header.place(root).0, Expected::Branch(root, below));
                    }
                }
                Some((root, widths)) => self.tree(root, widths)?,
                None => {}
            }
        }
        page::children(&page).try_for_each(|child| self.tables(child))
    }

    fn tree(&mut self, link: Link, widths: Widths) -> io::Result<()> {
        let page = self.verified(link, widths)?;
        page::children(&page).try_for_each(|child| self.tree(child, widths))
    }

    /// The levels of branches from this page down. A damaged branch counts as a leaf, so a second child is asked too.
    fn branch_levels(&self, link: Link) -> io::Result<u8> {
        let (page, mut levels) = (self.read(link)?, 0);
        if page::is_branch(&page) && link.fits(&page, Widths::default()) {
            for child in page::children(&page).take(2) {
                levels = levels.max(1 + self.branch_levels(child)?);
            }
        }
        Ok(levels)
    }

    fn verified(&mut self, link: Link, widths: Widths) -> io::Result<Vec<u8>> {
        let (page, (offset, _)) = (self.read(link)?, self.header.place(link));
        if !link.fits(&page, widths) {
            return Err(damaged(offset));
        }
        self.pages.insert(offset, Expected::Known(crc32c::crc32c(&page)));
        Ok(page)
    }

    fn read(&self, link: Link) -> io::Result<Vec<u8>> {
        let (offset, length) = self.header.place(link);
        if offset.saturating_add(length) > self.length {
            return Err(damaged(offset));
        }
        let mut page = vec![0; length as usize];
        self.file.read(offset, &mut page)?;
        Ok(page)
    }
}

fn check_range(offset: u64, page: &[u8]) -> io::Result<()> {
    let length = page.len() as u64;
    match page::is_one_page(offset, length) {
        true => Ok(()),
        false => Err(unsupported(format!("{length} bytes at byte {offset} are not one page"))),
    }
}

fn unsupported(why: String) -> io::Error {
    let text = format!("this program was built with an unsupported version of redb: {why}");
    io::Error::new(io::ErrorKind::Unsupported, text)
}

fn damaged(offset: u64) -> io::Error {
    io::Error::new(
        io::ErrorKind::InvalidData,
        format!("the page at byte {offset} is damaged or missing"),
    )
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt;

    use bytes::Bytes;

    use super::super::tables::File;
    use super::*;
    use crate::direct_read::shortcut::{NoteRoom, Shortcuts, Watched};
    use crate::layout::Cause;

    /// Long keys give a few hundred blocks the levels of branches that a large store has.
    #[test]
    fn each_branch_of_a_deep_tree_is_verified() {
        let handle = tempfile::NamedTempFile::new().unwrap();
        let open = || {
            let backend = redb::backends::FileBackend::new(handle.reopen().unwrap()).unwrap();
            File::watched(
                redb::Builder::new().set_cache_size(0),
                Shortcuts::new(backend, None, NoteRoom::SMALL),
            )
        };
        let put = |step| {
            let mut keys = (0..300).step_by(step).map(|n| Bytes::from(format!("{n:0900}")));
            open()?.write(true, |tables| {
                keys.try_for_each(|key| tables.put(Table::Blocks, &key, b""))
            })
        };
        let count = || -> Result<usize, Cause> {
            let file = open()?;
            let mut rows = file.view(Table::Blocks)?.all()?;
            Ok(rows.try_fold(0, |count, row| row.map(|_| count + 1))?)
        };
        put(1).unwrap();
        let whole = std::fs::read(handle.path()).unwrap();
        let branches = || {
            (0..whole.len())
                .step_by(4_096)
                .filter(|&at| page::is_branch(&whole[at..]))
        };
        let mut refused = 0;
        for at in branches() {
            // One key less: redb alone would skip the last child, or follow a wrong link.
            handle
                .as_file()
                .write_all_at(&[whole[at + 2] - 1], at as u64 + 2)
                .unwrap();
            match count() {
                // redb has freed this page.
                Ok(count) => assert_eq!(count, 300),
                Err(error) => {
                    assert!(format!("{error:?}").contains(&format!("byte {at} ")), "{at}: {error:?}");
                    refused += 1;
                }
            }
            std::fs::write(handle.path(), &whole).unwrap();
        }
        assert!(refused > 15, "{refused} branches");
        put(7).unwrap();
        assert_eq!(count().unwrap(), 300);
    }

    /// The test acts as a later redb, which would accept these headers.
    #[test]
    fn an_unknown_format_is_neither_opened_nor_written() {
        let handle = tempfile::NamedTempFile::new().unwrap();
        drop(redb::Database::create(handle.path()).unwrap());
        let open = || {
            let backend = redb::backends::FileBackend::new(handle.reopen().unwrap()).unwrap();
            Watched::new(Shortcuts::new(backend, None, NoteRoom::SMALL), |_, _| false)
        };
        let whole = std::fs::read(handle.path()).unwrap();
        for (at, byte, wanted) in [(64, 4, "format 4"), (192, 4, "format 4"), (13, 0x20, "pages of 8192")] {
            let mut header = whole[..HEADER_BYTES].to_vec();
            header[at] = byte;
            let error = open().unwrap().write(0, &header).unwrap_err();
            assert!(error.to_string().contains(wanted), "{error}");
            assert!(std::fs::read(handle.path()).unwrap() == whole);
            handle.as_file().write_all_at(&header, 0).unwrap();
            let error = open().unwrap_err();
            assert!(error.to_string().contains(wanted), "{error}");
            std::fs::write(handle.path(), &whole).unwrap();
        }
        let file = open().unwrap();
        for (offset, length) in [(0, 8_192), (4_096, 512), (4_608, 4_096), (4_096, 12_288)] {
            let mut bytes = whole[..length].to_vec();
            for result in [file.write(offset, &bytes), file.read(offset, &mut bytes)] {
                assert_eq!(result.unwrap_err().kind(), io::ErrorKind::Unsupported);
            }
        }
    }
}
