//! Fills a new table of notes (`row_shortcut`) by reading the runs once, a piece at a time.
//!
//! Without it a store would be slower after each start, until all of its rows were written again. After a reboot it also brings the file into
//! the kernel's page cache. A page that the disk can't read stops the node here, as it would in the next merge or scrub.
use bytes::Bytes;

use crate::layout::{ReadFault, Table};
use crate::pages::tables::File;
use crate::runs::block_key;
use crate::runs::levels::Levels;

/// The blocks that are still to be read.
pub(crate) struct Refill {
    /// Oldest first. The newest is read first, because a key keeps the first note that it gets.
    runs: Vec<u64>,
    /// Where the last of them goes on.
    from: Option<Bytes>,
    /// Unit: bytes.
    left: usize,
}

/// A store that is so many times larger than its table has filled it, or has rows that are too long for notes.
const READ_PER_TABLE_BYTE: usize = 100;

impl Refill {
    /// For a table of `table_bytes`. Runs that are written later get their notes then.
    pub(crate) fn new(levels: &Levels, table_bytes: usize) -> Self {
        Self {
            runs: levels.oldest_first(),
            from: None,
            left: table_bytes.saturating_mul(READ_PER_TABLE_BYTE),
        }
    }

    /// Reads about `bytes` of blocks. Returns whether more are left.
    pub(crate) fn piece(&mut self, file: &File, bytes: usize) -> Result<bool, ReadFault> {
        let (blocks, until) = (file.view(Table::Blocks)?, self.left.saturating_sub(bytes));
        let Some(shortcuts) = blocks.shortcuts() else {
            return Ok(false);
        };
        while let Some(&run) = self.runs.last() {
            let from = self.from.take().unwrap_or_else(|| block_key(run, &[]));
            for block in blocks.range(&from, &block_key(run + 1, &[]))? {
                let (key, block) = match block {
                    Ok(block) => block,
                    // Gets, merges and the scrub tell of damage. Keys behind it can't be trusted to be in order.
                    Err(ReadFault::Checksum { .. }) => break,
                    Err(failed) => return Err(failed),
                };
                shortcuts.found(&key, &block);
                self.left = self.left.saturating_sub(block.len());
                if self.left <= until {
                    self.from = Some([&key[..], &[0]].concat().into());
                    return Ok(self.left > 0);
                }
            }
            self.runs.pop();
        }
        Ok(false)
    }
}
