//! Files in memory that are cheap to copy, and that keep what each page held earlier.
use std::collections::BTreeSet;
use std::io;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard};

use crate::wal::segments::Medium;

/// Unit: bytes.
pub(super) const PAGE: usize = 4_096;
/// A trial that reads more often is in an endless loop. Unit: reads.
const READS_MAX: u32 = 100_000;

#[derive(Debug)]
struct Page {
    bytes: Vec<u8>,
    before: Option<Arc<Page>>,
}

/// A file's bytes. Clones share their pages.
#[derive(Debug, Clone, Default)]
pub(super) struct Image {
    pages: Vec<Option<Arc<Page>>>,
    pub(super) length: usize,
}

impl Image {
    pub(super) fn page(&self, number: usize) -> &[u8] {
        self.versions(number).next().unwrap_or(&[0; PAGE])
    }

    /// Everything that was written to a page, newest first.
    pub(super) fn versions(&self, number: usize) -> impl Iterator<Item = &[u8]> {
        let newest = self.pages.get(number).and_then(Option::as_deref);
        std::iter::successors(newest, |page| page.before.as_deref()).map(|page| &page.bytes[..])
    }

    pub(super) fn read(&self, mut at: usize, mut into: &mut [u8]) {
        while !into.is_empty() {
            let (piece, rest) = into.split_at_mut(into.len().min(PAGE - at % PAGE));
            piece.copy_from_slice(&self.page(at / PAGE)[at % PAGE..][..piece.len()]);
            (at, into) = (at + piece.len(), rest);
        }
    }

    pub(super) fn write(&mut self, mut at: usize, mut data: &[u8]) {
        self.resize(self.length.max(at + data.len()));
        while !data.is_empty() {
            let (piece, rest) = data.split_at(data.len().min(PAGE - at % PAGE));
            let mut bytes = self.page(at / PAGE).to_vec();
            bytes[at % PAGE..][..piece.len()].copy_from_slice(piece);
            let before = self.pages[at / PAGE].take();
            self.pages[at / PAGE] = Some(Arc::new(Page { bytes, before }));
            (at, data) = (at + piece.len(), rest);
        }
    }

    pub(super) fn resize(&mut self, length: usize) {
        if length < self.length {
            // The cut bytes must not come back when the file grows again.
            self.write(length, &[0; PAGE][..length.next_multiple_of(PAGE) - length]);
        }
        self.pages.resize(length.div_ceil(PAGE), None);
        self.length = length;
    }
}

/// An open image; clones are the same file.
#[derive(Debug, Clone, Default)]
pub(super) struct Device(Arc<Mutex<Content>>);

#[derive(Debug, Default)]
pub(super) struct Content {
    pub(super) image: Image,
    pub(super) reads: u32,
    /// Collected only while it is `Some`.
    pub(super) pages_read: Option<BTreeSet<usize>>,
    pub(super) last_write: Range<usize>,
    pub(super) fails_syncs: bool,
}

impl Device {
    pub(super) fn of(image: &Image) -> Self {
        let device = Self::default();
        device.lock().image = image.clone();
        device
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, Content> {
        self.0.lock().unwrap()
    }

    pub(super) fn image(&self) -> Image {
        self.lock().image.clone()
    }

    pub(super) fn has_looped(&self) -> bool {
        self.lock().reads > READS_MAX
    }
}

/// Damage can make redb ask for a file of any size.
fn check_room(length: u64) -> io::Result<()> {
    match length > 1 << 30 {
        true => Err(io::ErrorKind::StorageFull.into()),
        false => Ok(()),
    }
}

impl redb::StorageBackend for Device {
    fn len(&self) -> io::Result<u64> {
        Ok(self.lock().image.length as u64)
    }

    fn read(&self, at: u64, into: &mut [u8]) -> io::Result<()> {
        let (mut content, at) = (self.lock(), at as usize);
        content.reads += 1;
        if content.reads > READS_MAX || at + into.len() > content.image.length {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        if let Some(pages) = &mut content.pages_read {
            pages.extend(at / PAGE..(at + into.len()).div_ceil(PAGE));
        }
        content.image.read(at, into);
        Ok(())
    }

    fn write(&self, at: u64, data: &[u8]) -> io::Result<()> {
        check_room(at)?;
        let (mut content, at) = (self.lock(), at as usize);
        content.image.write(at, data);
        content.last_write = at..at + data.len();
        Ok(())
    }

    fn set_len(&self, length: u64) -> io::Result<()> {
        check_room(length)?;
        self.lock().image.resize(length as usize);
        Ok(())
    }

    fn sync_data(&self) -> io::Result<()> {
        match self.lock().fails_syncs {
            true => Err(io::Error::other("the power is off")),
            false => Ok(()),
        }
    }
}

/// A device as the log's file.
pub(super) struct LogDevice {
    device: Device,
    place_bytes: u64,
    places: u32,
}

impl LogDevice {
    pub(super) fn new(device: &Device, place_bytes: u64) -> Self {
        Self {
            device: device.clone(),
            place_bytes,
            places: (device.lock().image.length as u64 / place_bytes) as u32,
        }
    }
}

impl Medium for LogDevice {
    fn places(&self) -> u32 {
        self.places
    }

    fn place_bytes(&self) -> u64 {
        self.place_bytes
    }

    fn read(&self, at: u64, into: &mut [u8]) -> io::Result<()> {
        redb::StorageBackend::read(&self.device, at, into)
    }

    fn write(&mut self, at: u64, blocks: &[u8]) -> io::Result<()> {
        redb::StorageBackend::write(&self.device, at, blocks)
    }

    fn add_place(&mut self) -> io::Result<()> {
        let image = &mut self.device.lock().image;
        image.resize(self.places as usize * self.place_bytes as usize);
        image.resize(image.length + self.place_bytes as usize);
        self.places += 1;
        Ok(())
    }
}
