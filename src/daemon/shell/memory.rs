//! How much memory a node takes where `runtime.memory` is not set, and in which pages.
use std::fs::read_to_string;
use std::path::Path;
use std::time::Duration;

use rustix::thread::disable_transparent_huge_pages;

use crate::metrics::resident_bytes;
use isx_core::memory::Memory;

/// A smaller setting has no room for half-used huge pages. Unit: bytes.
const HUGE_PAGES_SETTING_MIN: u64 = 1 << 30;
/// A node with a small store stays below this. Unit: bytes.
const HUGE_PAGES_RESIDENT_MIN: u64 = 256 << 20;
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// The setting in bytes, or else a share of this machine.
pub(super) fn of(setting: Option<u64>) -> Memory {
    let bytes = bytes(setting);
    tracing::info!("{} MiB of memory for data (runtime.memory)", bytes >> 20);
    Memory::of(bytes)
}

/// The same as a number. Unit: bytes.
pub(super) fn bytes(setting: Option<u64>) -> u64 {
    setting.unwrap_or_else(|| share(machine_bytes(), cgroup_bytes()))
}

/// Keeps transparent huge pages off for this process until its store is large. Half-used ones take about 55 MiB. In a large cache they save
/// most of the time that the processor needs to translate addresses. A failure here only costs some memory or speed.
pub fn defer_huge_pages(setting: Option<u64>) {
    if disable_transparent_huge_pages(true).is_err() || bytes(setting) < HUGE_PAGES_SETTING_MIN {
        return;
    }
    let _ = std::thread::Builder::new().name("isx-pages".to_owned()).spawn(|| {
        while resident_bytes().is_some_and(|resident| resident < HUGE_PAGES_RESIDENT_MIN) {
            std::thread::sleep(LOOK_EVERY);
        }
        let _ = disable_transparent_huge_pages(false);
    });
}

/// The most that this process can have. Unit: bytes.
pub(super) fn limit() -> Option<u64> {
    machine_bytes().into_iter().chain(cgroup_bytes()).min()
}

/// A quarter of the machine, or of a container's limit. Only a large store uses it, and the kernel's page cache has the rest.
fn share(machine: Option<u64>, cgroup: Option<u64>) -> u64 {
    let share = machine.into_iter().chain(cgroup).min().unwrap_or(0) / 4;
    share.clamp(Memory::BYTES_MIN, Memory::BYTES_MAX)
}

fn machine_bytes() -> Option<u64> {
    let text = read_to_string("/proc/meminfo").ok()?;
    let total = text.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
    total.split_whitespace().next()?.parse::<u64>().ok()?.checked_mul(1024)
}

/// The lowest limit of this process's control group (version 2) and of those above it.
fn cgroup_bytes() -> Option<u64> {
    let text = read_to_string("/proc/self/cgroup").ok()?;
    let own = Path::new(text.lines().find_map(|line| line.strip_prefix("0::/"))?);
    let limit = |group| read_to_string(Path::new("/sys/fs/cgroup").join(group).join("memory.max")).ok();
    own.ancestors()
        .filter_map(|group| limit(group)?.trim().parse().ok())
        .min()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_follows_the_machine_within_a_containers_limit() {
        assert_eq!(share(Some(100 << 30), None), 25 << 30);
        assert_eq!(share(Some(100 << 30), Some(1 << 30)), 256 << 20);
        assert_eq!(share(Some(1 << 40), None), Memory::BYTES_MAX);
        assert_eq!(share(Some(256 << 20), None), Memory::BYTES_MIN);
        assert_eq!(share(None, None), Memory::BYTES_MIN);
    }
}
