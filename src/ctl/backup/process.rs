//! Names a process, so that a later one on the same host can tell whether it has ended.
use std::fmt;
use std::os::unix::fs::MetadataExt;

use rustix::io::Errno;
use rustix::process::{Pid, test_kill_process};

/// Its text is `HOST_PID_RANDOM`.
pub(crate) struct Process {
    host: String,
    pid: i32,
    random: String,
}

/// Names the space in which this process's id is valid.
fn host() -> Option<String> {
    let boot = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
    Some(format!(
        "{}-{}",
        boot.trim(),
        std::fs::metadata("/proc/self/ns/pid").ok()?.ino()
    ))
}

impl Process {
    pub(crate) fn own() -> Self {
        Self {
            host: host().unwrap_or_default(),
            pid: std::process::id().cast_signed(),
            random: format!("{:x}", fastrand::u64(..)),
        }
    }

    pub(crate) fn parse(text: &str) -> Option<Self> {
        let [host, pid, random] = text.split('_').collect::<Vec<_>>()[..] else {
            return None;
        };
        Some(Self {
            host: host.to_owned(),
            pid: pid.parse().unwrap_or(0),
            random: random.to_owned(),
        })
    }

    /// False for a process of another host.
    pub(crate) fn has_ended(&self) -> bool {
        let pid = Some(self.pid).filter(|&pid| pid > 0 && host().as_ref() == Some(&self.host));
        pid.and_then(Pid::from_raw)
            .is_some_and(|pid| test_kill_process(pid) == Err(Errno::SRCH))
    }
}

impl fmt::Display for Process {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}_{}_{}", self.host, self.pid, self.random)
    }
}
