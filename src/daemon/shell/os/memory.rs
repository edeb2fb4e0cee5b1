//! How much memory a node takes where `runtime.memory` is not set, and in which pages.
use std::fs::read_to_string;
use std::path::Path;
use std::time::Duration;

use rustix::thread::{disable_transparent_huge_pages, transparent_huge_pages_are_disabled};

use crate::metrics::resident_bytes;
use isx_state::memory::Memory;

/// A smaller setting has no room for half-used huge pages. Unit: bytes.
const HUGE_PAGES_SETTING_MIN: u64 = 1 << 30;
/// A node with a small store stays below this. Unit: bytes.
const HUGE_PAGES_RESIDENT_MIN: u64 = 256 << 20;
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// The setting, or else a share of this machine. Unit: bytes.
pub(in crate::shell) fn bytes(setting: Option<u64>) -> u64 {
    setting.unwrap_or_else(|| share(limit()))
}

/// Keeps transparent huge pages off for this process until it has grown large. Half-used ones take about 55 MiB. In a large cache they save
/// most of the time that the processor needs to translate addresses. A failure here only costs some memory or speed.
pub fn defer_huge_pages(setting: Option<u64>) {
    // The parent process may have turned them off.
    let were_on = transparent_huge_pages_are_disabled() == Ok(false);
    if !were_on || disable_transparent_huge_pages(true).is_err() || bytes(setting) < HUGE_PAGES_SETTING_MIN {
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
pub(in crate::shell) fn limit() -> u64 {
    limit_of(|path| read_to_string(path).ok())
}

/// A quarter of the machine, or of a container's limit. Only a large store uses it, and the kernel's page cache has the rest.
fn share(limit: u64) -> u64 {
    (limit / 4).max(Memory::BYTES_MIN)
}

/// What [`limit`] returns, from the files that `read` gives.
fn limit_of(read: impl Fn(&Path) -> Option<String>) -> u64 {
    // Some containers show their own size in the file. The systemd units hide it.
    let machine = shown_bytes(&read).unwrap_or_else(|| {
        let info = rustix::system::sysinfo();
        (info.totalram as u64).saturating_mul(info.mem_unit.into())
    });
    machine.min(cgroup_bytes(&read).unwrap_or(u64::MAX))
}

fn shown_bytes(read: impl Fn(&Path) -> Option<String>) -> Option<u64> {
    let text = read(Path::new("/proc/meminfo"))?;
    let total = text.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
    total.split_whitespace().next()?.parse::<u64>().ok()?.checked_mul(1024)
}

/// The lowest limit of this process's control groups, of version 1 or 2, and of those above them.
fn cgroup_bytes(read: impl Fn(&Path) -> Option<String>) -> Option<u64> {
    let lowest = |line: &str| {
        let (controllers, own) = line.split_once(':')?.1.split_once(":/")?;
        let (root, files): (_, &[&str]) = match controllers {
            "" => ("/sys/fs/cgroup", &["memory.max", "memory.high"]),
            "memory" => ("/sys/fs/cgroup/memory", &["memory.limit_in_bytes"]),
            _ => return None,
        };
        let limit = |group| {
            files
                .iter()
                .filter_map(|file| {
                    read(&Path::new(root).join(group).join(file))?
                        .trim()
                        .parse::<u64>()
                        .ok()
                })
                .min()
        };
        Path::new(own).ancestors().filter_map(limit).min()
    };
    read(Path::new("/proc/self/cgroup"))?.lines().filter_map(lowest).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limit_with(files: &[(&str, &str)]) -> u64 {
        limit_of(|path| Some(files.iter().find(|(name, _)| Path::new(name) == path)?.1.to_owned()))
    }

    #[test]
    fn the_default_is_a_quarter_and_at_least_the_minimum() {
        let shares = [256 << 20, 100 << 30, 1 << 40].map(share);
        assert_eq!(shares, [Memory::BYTES_MIN, 25 << 30, 256 << 30]);
    }

    #[test]
    fn the_limit_is_known_in_containers_and_under_systemd() {
        let machine = ("/proc/meminfo", "MemTotal:  4 kB\n");
        assert_eq!(limit_with(&[machine]), 4_096);
        let (own, above) = ("/sys/fs/cgroup/a/b/memory.max", "/sys/fs/cgroup/a/memory.max");
        let groups = ("/proc/self/cgroup", "0::/a/b\n");
        assert_eq!(limit_with(&[machine, groups, (own, "max\n"), (above, "100\n")]), 100);
        assert_eq!(limit_with(&[machine, groups, (own, "5000\n")]), 4_096);
        // A container of version 1 sees its own group as the root.
        let groups = (
            "/proc/self/cgroup",
            "5:cpu,cpuacct:/docker/a\n4:memory:/docker/a\n0::/\n",
        );
        let root = ("/sys/fs/cgroup/memory/memory.limit_in_bytes", "200\n");
        assert_eq!(limit_with(&[machine, groups, root]), 200);
        assert!(limit_with(&[]) >= limit(), "without any file");
    }
}
