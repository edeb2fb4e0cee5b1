//! Predicts reads of long scans. The core scans in pages, so a scan that stops after many bytes is likely to continue there.
use std::sync::OnceLock;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;

/// A scan that stops sooner was looking for a few rows.
const PAGE_BYTES_MIN: usize = 8 << 10;
/// Loading reads each row twice, so it ends after this many pages without a wait for the device.
const PAGES_PER_WAIT: u32 = 32;

type Loader = Box<dyn Fn(Bytes, Bytes, usize) + Send + Sync>;

#[derive(Default)]
pub(crate) struct PagedScans {
    loader: OnceLock<Loader>,
    pages_left: AtomicU32,
}

impl PagedScans {
    pub(crate) fn set_loader(&self, loader: Loader) {
        assert!(self.loader.set(loader).is_ok(), "a store has one loader");
    }

    /// A scan or a load has waited for the device.
    pub(crate) fn waited(&self) {
        self.pages_left.store(PAGES_PER_WAIT, Relaxed);
    }

    /// A scan has stopped at `key`, after so many rows and bytes.
    pub(crate) fn paused(&self, key: Bytes, end: &[u8], rows: usize, bytes: usize) {
        if bytes >= PAGE_BYTES_MIN
            && let Some(load) = self.loader.get()
            && self
                .pages_left
                .fetch_update(Relaxed, Relaxed, |left| left.checked_sub(1))
                .is_ok()
        {
            // Two pages, because the next one may start at once.
            load(key, Bytes::copy_from_slice(end), 2 * rows);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_long_scans_are_loaded_and_only_while_the_device_is_read() {
        let (scans, (sender, loads)) = (PagedScans::default(), std::sync::mpsc::channel());
        scans.set_loader(Box::new(move |from, to, rows| sender.send((from, to, rows)).unwrap()));
        let pages = |bytes| {
            (0..100).for_each(|_| scans.paused("k".into(), b"z", 10, bytes));
            Vec::from_iter(loads.try_iter())
        };
        assert_eq!(pages(PAGE_BYTES_MIN), []);
        scans.waited();
        assert_eq!(pages(PAGE_BYTES_MIN - 1), []);
        assert_eq!(
            pages(PAGE_BYTES_MIN),
            vec![("k".into(), "z".into(), 20); PAGES_PER_WAIT as usize]
        );
    }
}
