//! Bounds the number of simultaneous clusters, whatever `--test-threads` is. All clusters sync to one disk.
use std::sync::{Condvar, Mutex};

static TAKEN: Mutex<usize> = Mutex::new(0);
static FREED: Condvar = Condvar::new();

/// Permission to run one cluster. A thread that takes a second slot while it holds one can deadlock.
pub struct Slot(());

impl Slot {
    pub fn take() -> Self {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let limit = super::variable("ISX_CLUSTERS", cores.min(4) as u64).max(1) as usize;
        let taken = TAKEN.lock().expect("no panic");
        *FREED.wait_while(taken, |taken| *taken >= limit).expect("no panic") += 1;
        Self(())
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        *TAKEN.lock().expect("no panic") -= 1;
        FREED.notify_one();
    }
}
