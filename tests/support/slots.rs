//! Bounds the number of simultaneous clusters, whatever `--test-threads` is. All clusters sync to one disk.
use std::io::Write as _;
use std::sync::{Condvar, Mutex};
use std::time::Instant;

static TAKEN: Mutex<usize> = Mutex::new(0);
static FREED: Condvar = Condvar::new();

/// Permission to run one cluster. A thread that takes a second slot while it holds one can deadlock.
///
/// If `ISX_TIMES` names a file, each slot appends a line with the seconds for which it was held and the name of its test.
pub struct Slot(Instant);

impl Slot {
    pub fn take() -> Self {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let limit = super::variable("ISX_CLUSTERS", cores.min(4) as u64).max(1) as usize;
        let taken = TAKEN.lock().expect("no panic");
        *FREED.wait_while(taken, |taken| *taken >= limit).expect("no panic") += 1;
        Self(Instant::now())
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        *TAKEN.lock().expect("no panic") -= 1;
        FREED.notify_one();
        if let Some(path) = std::env::var_os("ISX_TIMES") {
            let test = std::thread::current();
            let line = format!(
                "{:.1} {}\n",
                self.0.elapsed().as_secs_f64(),
                test.name().unwrap_or("unnamed")
            );
            let file = std::fs::File::options().create(true).append(true).open(path);
            if let Err(error) = file.and_then(|mut file| file.write_all(line.as_bytes())) {
                eprintln!("cannot write to ISX_TIMES: {error}");
            }
        }
    }
}
