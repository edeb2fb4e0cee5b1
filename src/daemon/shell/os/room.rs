//! A node whose disk is full waits for room before it opens its store.
//!
//! A write that fails for want of room ends the process with status 79, and the service manager starts it again at once. Opening
//! the store writes: without this wait the node would fail again and again, until the service manager gives up on it, and
//! would then stay down when there is room. Nothing is lost by coming back: what a failed write left is not counted on, as
//! after a crash.
use std::io;
use std::path::Path;
use std::time::Duration;

use super::notify::Notifier;
use isx_state::limits::DISK_RESERVE_BYTES;

/// Free space that a store is opened with at least. Half of what the reserve is, so that a node that goes on with deletes only
/// can be restarted. Unit: bytes.
const START_ROOM_BYTES: u64 = DISK_RESERVE_BYTES / 2;
/// How often is looked for room.
const LOOK_EVERY: Duration = Duration::from_secs(2);
/// How often is said that there is none. Unit: looks.
const SAY_EVERY: u64 = 30;

/// Returns when there is room on the file system of `data_dir`, or where that can't be told.
pub(in crate::shell) fn wait_for_room(data_dir: &Path, notifier: &Notifier) {
    // Before a first start it is not there yet.
    let data_dir = data_dir.ancestors().find(|dir| dir.exists()).unwrap_or(data_dir);
    wait(
        || free_bytes(data_dir),
        |look, free| {
            let (free, needed) = (free >> 20, START_ROOM_BYTES >> 20);
            let dir = data_dir.display();
            if look.is_multiple_of(SAY_EVERY) {
                tracing::warn!(
                    "the disk of {dir} is full: {free} MiB free, {needed} MiB needed to start; make room, the node starts by itself then"
                );
            }
            notifier.status(&format!("waiting for room on the disk: {free} of {needed} MiB free"));
            notifier.extend(LOOK_EVERY * 10);
            std::thread::sleep(LOOK_EVERY);
        },
    );
}

fn free_bytes(dir: &Path) -> io::Result<u64> {
    match rustix::fs::statvfs(dir)? {
        stat if stat.f_blocks == 0 => Err(io::Error::other("the file system reports no size")),
        stat => Ok(stat.f_bavail.saturating_mul(stat.f_frsize)),
    }
}

/// A warning, if a start would wait for free space.
pub(in crate::shell) fn shortage(data_dir: &Path) -> Option<String> {
    let free = free_bytes(data_dir).ok().filter(|&free| free < START_ROOM_BYTES)?;
    Some(format!(
        "the disk has {} MiB free, and a start waits for {} MiB",
        free >> 20,
        START_ROOM_BYTES >> 20
    ))
}

fn wait(mut free: impl FnMut() -> io::Result<u64>, mut pause: impl FnMut(u64, u64)) {
    for look in 0.. {
        match free() {
            Ok(free) if free < START_ROOM_BYTES => pause(look, free),
            Ok(_) => return,
            Err(error) => return tracing::warn!("free disk space is not known: {error}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_disk_is_waited_for_and_an_unknown_one_is_not() {
        let mut told = [0, 5 << 20, START_ROOM_BYTES - 1, START_ROOM_BYTES].into_iter();
        let mut pauses = Vec::new();
        wait(
            || Ok(told.next().expect("it ends")),
            |look, free| pauses.push((look, free)),
        );
        assert_eq!(pauses, [(0, 0), (1, 5 << 20), (2, START_ROOM_BYTES - 1)]);
        wait(
            || Err(io::ErrorKind::NotFound.into()),
            |_, _| panic!("it waits for nothing"),
        );
    }
}
