//! Divides a shard's records into chunks. The records choose the boundaries, so an insert changes only the chunks near it.
use isx_state::backup::json;
use isx_state::backup::manifest::Chunk;

use super::Upload;
use crate::error::CtlError;

const BYTES_MIN: usize = 256 << 10;
/// The average distance from the minimum to the next boundary.
const SPACING: usize = 768 << 10;
const BYTES_MAX: usize = 3 << 20;

pub(crate) struct Chunker<'a> {
    upload: &'a Upload<'a>,
    lines: Vec<u8>,
    records: u64,
    chunks: Vec<Chunk>,
}

impl<'a> Chunker<'a> {
    pub(crate) fn new(upload: &'a Upload<'a>) -> Self {
        Self {
            upload,
            lines: Vec::new(),
            records: 0,
            chunks: Vec::new(),
        }
    }

    pub(crate) async fn add(&mut self, lines: &[u8]) -> Result<(), CtlError> {
        for line in json::lines(lines) {
            self.lines.extend_from_slice(line);
            self.records += 1;
            if self.lines.len() >= BYTES_MAX
                || self.lines.len() >= BYTES_MIN && crc32c::crc32c(line) as usize % SPACING < line.len()
            {
                self.end_chunk().await?;
            }
        }
        Ok(())
    }

    async fn end_chunk(&mut self) -> Result<(), CtlError> {
        if self.records > 0 {
            self.chunks.push(
                self.upload
                    .add_chunk(&self.lines, std::mem::take(&mut self.records))
                    .await?,
            );
            self.lines.clear();
        }
        Ok(())
    }

    pub(crate) async fn finish(mut self) -> Result<Vec<Chunk>, CtlError> {
        self.end_chunk().await?;
        Ok(self.chunks)
    }
}
