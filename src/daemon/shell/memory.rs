//! How much memory a node takes where `runtime.memory` is not set.
use std::fs::read_to_string;
use std::path::Path;

use isx_core::memory::Memory;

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

/// Whether a node with this setting should use transparent huge pages. Half-used ones take about 55 MiB, which is too much of a small
/// setting. In a large cache they save most of the time that the processor needs to translate addresses.
pub fn has_room_for_huge_pages(setting: Option<u64>) -> bool {
    bytes(setting) >= 1 << 30
}

/// The most that this process can have. Unit: bytes.
pub(super) fn limit() -> Option<u64> {
    machine_bytes().into_iter().chain(cgroup_bytes()).min()
}

/// A fiftieth of the machine: the kernel's page cache makes good use of the rest. At most a quarter of a container's limit.
fn share(machine: Option<u64>, cgroup: Option<u64>) -> u64 {
    let share = (machine.unwrap_or(0) / 50).min(cgroup.unwrap_or(u64::MAX) / 4);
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
        assert_eq!(share(Some(100 << 30), None), 2 << 30);
        assert_eq!(share(Some(100 << 30), Some(1 << 30)), 256 << 20);
        assert_eq!(share(Some(1 << 30), None), Memory::BYTES_MIN);
        assert_eq!(share(None, None), Memory::BYTES_MIN);
    }
}
