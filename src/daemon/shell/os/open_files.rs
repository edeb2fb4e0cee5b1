//! The limit on open files, and how much of it HTTP connections may use. QUIC connections share one socket.
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// The limit of the systemd units. Unit: descriptors.
const WANTED: u64 = 65_536;
/// An eighth of the limit, and at least this many, stay free for snapshots, certificates and the resolver. Unit: descriptors.
const RESERVE_MIN: u64 = 32;

/// Raises the soft limit as far as the hard limit allows. After a failure the node fits itself to the old limit.
pub(crate) fn raise_limit() {
    let maximum = getrlimit(Resource::Nofile).maximum;
    let wanted = maximum.unwrap_or(WANTED).min(WANTED);
    let current = Some(wanted);
    if limit() < wanted
        && let Err(error) = setrlimit(Resource::Nofile, Rlimit { current, maximum })
    {
        tracing::warn!("cannot raise the limit on open files to {wanted}: {error}");
    }
}

/// The soft limit.
pub(in crate::shell) fn limit() -> u64 {
    getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX)
}

/// Includes inherited descriptors. `None` without `/proc`.
pub(in crate::shell) fn in_use() -> Option<u64> {
    match std::fs::read_dir("/proc/self/fd") {
        Ok(files) => Some(files.count() as u64),
        // Counting needs a descriptor too.
        Err(error) => (error.raw_os_error() == Some(rustix::io::Errno::MFILE.raw_os_error())).then(limit),
    }
}

/// How many descriptors are left for connections. Call it once the store is open.
pub(in crate::shell) fn spare() -> usize {
    let limit = limit();
    let kept = in_use().unwrap_or(RESERVE_MIN) + (limit / 8).max(RESERVE_MIN);
    limit.saturating_sub(kept).min(WANTED) as usize
}
