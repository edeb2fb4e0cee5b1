//! What a node reports of its machine, for `isxctl doctor`.
use std::fs::read_to_string;
use std::os::unix::fs::PermissionsExt as _;

use crate::shell::Shared;
use crate::shell::os::{clock, memory, open_files};
use isx_protocol::inspection::{Host, Path};

/// Reads a few small files of `/proc`, and nothing on the data's disk.
pub(in crate::shell) fn report(shared: &Shared) -> Host {
    let kernel = |name: &str| {
        read_to_string(format!("/proc/sys/net/core/{name}"))
            .ok()?
            .trim()
            .parse()
            .ok()
    };
    let keys = [Some(&shared.config.key), shared.config.ca_key.as_ref()]
        .into_iter()
        .flatten();
    let mode = |path: &std::path::Path| Some(path.metadata().ok()?.permissions().mode() & 0o777);
    let paths = shared.peers.host_links().into_iter().map(|link| {
        let path = link.connection.stats().path;
        Path {
            to: link.node,
            round_trip_us: path.rtt.as_micros() as u64,
            mtu: path.current_mtu,
            sent: path.sent_packets,
            lost: path.lost_packets,
        }
    });
    let sync = &shared.counters.log_sync;
    Host {
        udp_buffers: kernel("rmem_max")
            .zip(kernel("wmem_max"))
            .or_else(|| granted_buffers().ok()),
        files: open_files::in_use().map(|open| (open, open_files::limit())),
        memory_setting: shared.lanes.plan.memory_bytes,
        memory_limit: Some(memory::limit()),
        sync_us: sync.quantile_us(0.5).zip(sync.quantile_us(0.99)),
        key_files: keys.map(|path| (path.display().to_string(), mode(path))).collect(),
        paths: paths.collect(),
        wall_ms: clock::now_ms(),
    }
}

/// The systemd units hide `/proc/sys`, so this requests more than any limit. The kernel reports twice what it grants.
fn granted_buffers() -> std::io::Result<(u64, u64)> {
    let socket = std::net::UdpSocket::bind("127.0.0.1:0")?;
    let state = quinn::udp::UdpSocketState::new((&socket).into())?;
    state.set_recv_buffer_size((&socket).into(), 1 << 29)?;
    state.set_send_buffer_size((&socket).into(), 1 << 29)?;
    Ok((
        state.recv_buffer_size((&socket).into())? as u64 / 2,
        state.send_buffer_size((&socket).into())? as u64 / 2,
    ))
}

/// The type of the file system that holds `dir`.
pub(in crate::shell) fn file_system(dir: &std::path::Path) -> Option<String> {
    mount_type(&read_to_string("/proc/self/mounts").ok()?, &dir.canonicalize().ok()?)
}

/// The deepest mount wins, and of equal ones the last.
fn mount_type(mounts: &str, dir: &std::path::Path) -> Option<String> {
    let above = mounts.lines().filter_map(|line| {
        let mut fields = line.split(' ').skip(1);
        let (point, kind) = (fields.next()?.replace("\\040", " "), fields.next()?);
        dir.starts_with(&point).then_some((point.len(), kind))
    });
    above.max_by_key(|&(depth, _)| depth).map(|(_, kind)| kind.to_owned())
}

#[test]
fn the_deepest_mount_holds_a_directory() {
    let mounts = "a / ext4 rw\nb /my\\040disk xfs rw\nc /my\\040disk btrfs rw\nd /my tmpfs rw";
    for (dir, kind) in [("/mine", "ext4"), ("/my disk/isx", "btrfs"), ("/my", "tmpfs")] {
        assert_eq!(mount_type(mounts, dir.as_ref()).as_deref(), Some(kind));
    }
}
