//! A stream with look-ahead, which counts the lines and bytes that have been consumed.
use std::io::{ErrorKind, Read as _};

use crate::{Place, Problem, Result};
use isx_text::{BOM, Stream};

const CHUNK_BYTES: usize = 32 << 10;
/// An oversize record is skipped only so far, so that a wrong file or an endless stream is refused quickly.
const SKIPPED_BYTES_MAX: u64 = 64 << 20;

pub(crate) struct Window {
    /// `None` after the end.
    stream: Option<Stream>,
    buffer: Vec<u8>,
    start: usize,
    offset: u64,
    line_ends: u64,
    previous: u8,
}

impl Window {
    pub(crate) fn new(stream: Stream) -> Result<Self> {
        let mut window = Self {
            stream: Some(stream),
            ..Self::of(&[])
        };
        window.skip_bom()?;
        if window
            .fill(4)?
            .iter()
            .take_while(|&&byte| byte != b'\n')
            .any(|&byte| byte == 0)
        {
            return Err("it is not text, gzip or an xlsx workbook; unpack it, save it as CSV or xlsx, or name its encoding with --encoding".into());
        }
        Ok(window)
    }

    pub(crate) fn of(bytes: &[u8]) -> Self {
        Self {
            stream: None,
            buffer: bytes.to_vec(),
            start: 0,
            offset: 0,
            line_ends: 0,
            previous: b'\n',
        }
    }

    /// Everything that is buffered: at least `count` bytes, unless the input ends first. It waits for no more than those.
    pub(crate) fn fill(&mut self, count: usize) -> Result<&[u8]> {
        while self.buffer.len() - self.start < count
            && let Some(stream) = &mut self.stream
        {
            self.buffer.drain(..std::mem::take(&mut self.start));
            let mut chunk = [0; CHUNK_BYTES];
            match stream.read(&mut chunk) {
                Ok(0) => self.stream = None,
                Ok(read) => self.buffer.extend_from_slice(&chunk[..read]),
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(&self.buffer[self.start..])
    }

    /// The next `count` bytes, or fewer at the end.
    pub(crate) fn ahead(&mut self, count: usize) -> Result<&[u8]> {
        self.fill(count).map(|bytes| &bytes[..count.min(bytes.len())])
    }

    pub(crate) fn byte(&mut self, at: usize) -> Result<Option<u8>> {
        Ok(self.fill(at + 1)?.get(at).copied())
    }

    /// The first byte from `at` on that is not in `skipped`, with its index. It looks at most one chunk ahead.
    pub(crate) fn after(&mut self, mut at: usize, skipped: &[u8]) -> Result<(usize, Option<u8>)> {
        let end = at + CHUNK_BYTES;
        while at < end && self.byte(at)?.is_some_and(|byte| skipped.contains(&byte)) {
            at += 1;
        }
        Ok((at, self.byte(at)?))
    }

    pub(crate) fn consume(&mut self, count: usize) -> &[u8] {
        let bytes = &self.buffer[self.start..][..count];
        for &byte in bytes {
            self.line_ends += u64::from(byte == b'\r' || (byte == b'\n' && self.previous != b'\r'));
            self.previous = byte;
        }
        self.start += count;
        self.offset += count as u64;
        bytes
    }

    /// Consumes up to the first byte that `stops`, and returns that byte. Appends to `kept` until that exceeds `limit`.
    pub(crate) fn read_until(
        &mut self,
        kept: &mut Vec<u8>,
        limit: usize,
        mut stops: impl FnMut(u8) -> bool,
    ) -> Result<Option<u8>> {
        let start = self.place();
        loop {
            if self.since(start).bytes > SKIPPED_BYTES_MAX {
                return Err(format!(
                    "line {}: the record is longer than 64 MiB, and the limit of a document is 1 MiB",
                    start.line
                )
                .into());
            }
            let bytes = self.fill(1)?;
            let count = bytes.iter().position(|&byte| stops(byte)).unwrap_or(bytes.len());
            let stop = bytes.get(count).copied();
            let room = (limit + 1).saturating_sub(kept.len());
            kept.extend_from_slice(&self.consume(count)[..count.min(room)]);
            if stop.is_some() || count == 0 {
                return Ok(stop);
            }
        }
    }

    pub(crate) fn skip(&mut self, skipped: &[u8]) -> Result<Option<u8>> {
        self.read_until(&mut Vec::new(), 0, |byte| !skipped.contains(&byte))
    }

    /// Files that were concatenated have a mark at the start of each part.
    pub(crate) fn skip_bom(&mut self) -> Result<()> {
        while self.byte(0)? == Some(0xef) && self.ahead(BOM.len())? == BOM.as_bytes() {
            self.consume(BOM.len());
        }
        Ok(())
    }

    /// An empty place at the next byte.
    pub(crate) fn place(&self) -> Place {
        Place {
            line: self.line_ends + 1,
            offset: self.offset,
            bytes: 0,
        }
    }

    pub(crate) fn since(&self, start: Place) -> Place {
        Place {
            bytes: self.offset - start.offset,
            ..start
        }
    }

    pub(crate) fn lines(&self) -> u64 {
        self.line_ends + u64::from(!is_line_end(self.previous))
    }
}

pub(crate) fn is_line_end(byte: u8) -> bool {
    byte == b'\n' || byte == b'\r'
}

/// The text of a record.
pub(crate) fn text_of(bytes: Vec<u8>) -> Result<String> {
    if bytes.len() > crate::RECORD_BYTES_MAX {
        return Err("the record is longer than 4 MiB, and the limit of a document is 1 MiB".into());
    }
    String::from_utf8(bytes).map_err(|error| {
        let at = error.utf8_error().valid_up_to();
        let text = format!(
            "not UTF-8: byte 0x{:02x} at offset {at} of the line",
            error.as_bytes()[at]
        );
        Problem::undecided(text).suggest("--encoding", "windows-1252")
    })
}
