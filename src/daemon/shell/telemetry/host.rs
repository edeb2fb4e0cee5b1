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
    let paths = shared.peers.links().into_iter().map(|link| {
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
        udp_buffers: kernel("rmem_max").zip(kernel("wmem_max")),
        files: open_files::in_use().map(|open| (open, open_files::limit())),
        memory_setting: memory::bytes(shared.config.memory),
        memory_limit: Some(memory::limit()),
        sync_us: sync.quantile_us(0.5).zip(sync.quantile_us(0.99)),
        key_files: keys.map(|path| (path.display().to_string(), mode(path))).collect(),
        paths: paths.collect(),
        wall_ms: clock::now_ms(),
    }
}
