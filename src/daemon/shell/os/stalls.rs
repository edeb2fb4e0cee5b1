//! Notices when the operating system does not run this process: a thread sleeps for random times, and counts how often it wakes late.
//!
//! That covers a CPU quota, an overloaded hypervisor and swapping alike, and does not depend on how busy the node itself is.
use std::sync::{Mutex, Once, PoisonError};
use std::time::{Duration, Instant};

use isx_protocol::observation::Observation;

const LATE: Duration = Duration::from_millis(20);
/// Of the last 32 wake-ups, which cover at least eight seconds.
const LATE_MAX: u32 = 12;
const REMEMBER_FOR: Duration = Duration::from_secs(600);

/// When too many wake-ups were last late, and the largest part of them since that began. Unit: percent.
static LATEST: Mutex<Option<(Instant, u64)>> = Mutex::new(None);

/// Starts the process's one thread.
pub(in crate::shell) fn watch() {
    static STARTED: Once = Once::new();
    STARTED.call_once(|| drop(std::thread::Builder::new().name("isx-stalls".into()).spawn(sample)));
}

fn sample() {
    let (mut late, mut worst) = (0u32, 0);
    loop {
        let (began, pause) = (Instant::now(), Duration::from_millis(fastrand::u64(50..450)));
        std::thread::sleep(pause);
        late = late << 1 | u32::from(began.elapsed() > pause + LATE);
        worst = if late.count_ones() > LATE_MAX {
            worst.max(late.count_ones())
        } else {
            0
        };
        if worst > 0 {
            let percent = u64::from(100 * worst / u32::BITS);
            *LATEST.lock().unwrap_or_else(PoisonError::into_inner) = Some((Instant::now(), percent));
        }
    }
}

pub(in crate::shell) fn observation() -> Option<Observation> {
    let (at, percent) = (*LATEST.lock().unwrap_or_else(PoisonError::into_inner))?;
    let ago_ms = at.elapsed().as_millis() as u64;
    (at.elapsed() < REMEMBER_FOR).then_some(Observation::Stalled { percent, ago_ms })
}
