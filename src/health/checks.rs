//! The checks of a node's machine. `isxctl doctor` lists them all, and those that fail are findings.
use crate::text::{millis, span};
use crate::{Survey, command};
use isx_protocol::id::NodeId;
use isx_protocol::inspection::DATA_DELETED;
use isx_protocol::inspection::{Host, Path};
use isx_protocol::request::NodeStatus;
use isx_protocol::waits::{Object, WaitCode, some_of};

/// Times in logs and listings mislead from here on. Unit: ms.
const CLOCK_OFF_MS: u64 = 500;
/// What `isxd` asks the kernel for. Unit: bytes.
const UDP_BUFFER: u64 = 4 << 20;
/// Ample for the store and snapshots. Unit: descriptors.
const FILES_LEAST: u64 = 1_024;
/// Enough for all HTTP connections that a node accepts, and its reserve. Unit: descriptors.
const FILES_LEAST_WITH_GATEWAY: u64 = 5_120;
/// Every write waits for a sync. Unit: us.
const SYNC_P99_US: u64 = 100_000;
/// Where the planner stops filling a disk by default. Unit: percent.
const DISK_FULL_PERCENT: u64 = 85;
/// QUIC's throughput falls with more. Unit: percent.
const LOSS_PERCENT: f64 = 2.0;
/// Fewer packets say nothing about loss.
const LOSS_FROM_PACKETS: u64 = 500;

/// A node's machine, and its clock against this one's.
pub struct Examined {
    pub host: Host,
    pub has_gateway: bool,
    /// The address of its gateway, if this machine cannot connect to it.
    pub blocked_gateway: Option<String>,
    pub file_system: Option<String>,
    /// Unit: ms.
    pub ahead_ms: i64,
    /// How wrong that may be: half the round trip. Unit: ms.
    pub error_ms: u64,
}

pub struct Check {
    pub name: &'static str,
    pub node: String,
    pub detail: String,
    pub fix: Option<String>,
    is_known: bool,
    /// The node is about to fail for it. Other failed checks are advice.
    pub is_urgent: bool,
}

impl Check {
    pub fn result(&self) -> &'static str {
        match (&self.fix, self.is_known) {
            (Some(_), _) => "FIX",
            (None, true) => "OK",
            (None, false) => "UNKNOWN",
        }
    }
}

/// What was measured, and the remedy where it is not well; `None` where the node does not know.
type Found = Option<(String, Option<String>)>;

fn found(detail: String, is_ill: bool, fix: impl Into<String>) -> Found {
    Some((detail, is_ill.then(|| fix.into())))
}

pub fn all(cluster: &Survey, nodes: &[NodeId]) -> Vec<Check> {
    let examined = &cluster.hosts;
    let mut offsets: Vec<(i64, u64)> = examined.values().map(|node| (node.ahead_ms, node.error_ms)).collect();
    offsets.sort_unstable();
    let median = offsets.get(offsets.len() / 2).copied().unwrap_or_default();
    let mut checks = Vec::new();
    for &id in nodes {
        let node = cluster.node_name(id);
        let results = match (cluster.answered.get(&id), examined.get(&id)) {
            (Some(status), Some(own)) => vec![
                ("clock", clock(own, median)),
                ("network", network(cluster, id, &own.host)),
                ("udp-buffers", udp_buffers(cluster, &own.host)),
                ("open-files", open_files(own)),
                ("memory", memory(cluster, &own.host, status)),
                ("disk-sync", disk_sync(&own.host, status)),
                ("file-system", own.file_system.as_deref().and_then(file_system)),
                ("disk-space", disk_space(cluster, status)),
                ("certificate", certificate(cluster, status)),
                ("version", version(cluster, status)),
                ("key-files", key_files(&own.host)),
            ],
            _ => {
                let why = cluster
                    .silent
                    .get(&id)
                    .or(cluster.relayed.get(&id).map(|relay| &relay.why));
                let why = why.map_or("no answer", String::as_str);
                vec![("answers", found(why.to_owned(), true, command!("isxctl why {}", node)))]
            }
        };
        let blocked = examined
            .get(&id)
            .and_then(|own| own.blocked_gateway.as_ref())
            .map(|address| {
                let detail = format!("this machine cannot connect to {address}");
                (
                    "gateway",
                    found(detail, true, format!("allow TCP from HTTP clients to {address}")),
                )
            });
        checks.extend(results.into_iter().chain(blocked).map(|(name, found)| {
            let is_known = found.is_some();
            let (detail, fix) = found.unwrap_or_else(|| ("not reported by the operating system".to_owned(), None));
            Check {
                name,
                node: node.clone(),
                detail,
                fix,
                is_known,
                is_urgent: name == "open-files" && examined.get(&id).is_some_and(|own| lacks_files(&own.host)),
            }
        }));
    }
    checks
}

fn clock(own: &Examined, (median_ms, its_error_ms): (i64, u64)) -> Found {
    let (ahead_ms, error_ms) = (own.ahead_ms - median_ms, own.error_ms + its_error_ms);
    let side = if ahead_ms < 0 { "behind" } else { "ahead of" };
    let detail = format!(
        "{} {side} the median of all nodes, give or take {}",
        span(ahead_ms.unsigned_abs()),
        span(error_ms)
    );
    found(
        detail,
        ahead_ms.unsigned_abs() > CLOCK_OFF_MS + error_ms,
        "timedatectl set-ntp true",
    )
}

/// Whether one node has a connection to another, and hears from it.
pub fn hears(cluster: &Survey, node: NodeId, other: NodeId) -> bool {
    cluster.answered.get(&node).is_some_and(|status| {
        let is_silent = status
            .waits
            .iter()
            .any(|wait| wait.code == WaitCode::NodeSilent && wait.of == Object::Node(other));
        !is_silent && status.peers.iter().any(|peer| peer.node == other && peer.connected)
    })
}

/// False if the node has no use for a connection to the other, which happens only in a large cluster.
pub fn needs(cluster: &Survey, node: NodeId, other: NodeId) -> bool {
    let lists = |status: &NodeStatus| status.peers.iter().any(|peer| peer.node == other);
    cluster.members() <= isx_state::limits::MESH_NODES_MAX || cluster.answered.get(&node).is_none_or(lists)
}

pub fn loss_percent(path: &Path) -> f64 {
    100.0 * path.lost as f64 / path.sent.max(1) as f64
}

fn network(cluster: &Survey, id: NodeId, host: &Host) -> Found {
    // One that is down has a check of its own.
    let others = || cluster.answered.keys().copied().filter(|other| *other != id);
    if others().next().is_none() && cluster.members() > 1 {
        return found("no other node answers".to_owned(), true, "isxctl status");
    }
    let cut: Vec<String> = others()
        .filter(|&other| needs(cluster, id, other) && !hears(cluster, id, other))
        .map(|other| cluster.node_name(other))
        .collect();
    if !cut.is_empty() {
        return found(
            format!("does not hear {}", some_of(cut)),
            true,
            "let UDP pass between the nodes' ports, both ways",
        );
    }
    let paths = || host.paths.iter().filter(|path| cluster.answered.contains_key(&path.to));
    let is_lossy = |path: &&Path| path.sent >= LOSS_FROM_PACKETS && loss_percent(path) > LOSS_PERCENT;
    if let Some(path) = paths().find(is_lossy) {
        let detail = format!(
            "{:.1} % of the packets to {} are lost",
            loss_percent(path),
            cluster.node_name(path.to)
        );
        return found(detail, true, "look for drops with `netstat -su` and `ip -s link`");
    }
    let unused = others().filter(|&other| !needs(cluster, id, other)).count();
    let mut detail = match others().count() - unused {
        count if unused > 0 => format!("hears {count} others, and has not checked the {unused} that it does not use"),
        count if count + 1 < cluster.members() => format!("hears {count} of {} others", cluster.members() - 1),
        count => format!("hears all {count} others"),
    };
    if let (Some(slowest), Some(mtu)) = (
        paths().map(|path| path.round_trip_us).max(),
        paths().map(|path| path.mtu).min(),
    ) {
        detail += &format!("; round trip up to {}, MTU from {mtu}", millis(slowest));
    }
    Some((detail, None))
}

fn udp_buffers(cluster: &Survey, host: &Host) -> Found {
    let (receive, send) = host.udp_buffers?;
    let fix = format!("sysctl -w net.core.rmem_max={UDP_BUFFER} net.core.wmem_max={UDP_BUFFER}");
    found(
        format!(
            "{} to receive, {} to send",
            (cluster.size)(receive),
            (cluster.size)(send)
        ),
        receive.min(send) < UDP_BUFFER,
        fix,
    )
}

fn lacks_files(host: &Host) -> bool {
    host.files.is_some_and(|(open, limit)| open > limit / 10 * 8)
}

fn open_files(own: &Examined) -> Found {
    let (open, limit) = own.host.files?;
    let limits_gateway = own.has_gateway && limit < FILES_LEAST_WITH_GATEWAY;
    let mut detail = format!("{open} of {limit}");
    if limits_gateway {
        detail += &format!("; a full HTTP gateway needs {FILES_LEAST_WITH_GATEWAY}");
    }
    found(
        detail,
        limits_gateway || limit < FILES_LEAST || lacks_files(&own.host),
        "set LimitNOFILE=65536 in the unit of isxd, or start it after `ulimit -n 65536`",
    )
}

fn memory(cluster: &Survey, host: &Host, status: &NodeStatus) -> Found {
    let (used, limit) = (status.load.memory_bytes, host.memory_limit?);
    let detail = format!(
        "{} used, {} configured, {} limit",
        (cluster.size)(used),
        (cluster.size)(host.memory_setting),
        (cluster.size)(limit)
    );
    found(
        detail,
        used.max(host.memory_setting) > limit / 10 * 9,
        "lower `runtime.memory`, or give the node more memory",
    )
}

fn disk_sync(host: &Host, status: &NodeStatus) -> Found {
    let ((median, p99), now) = (host.sync_us?, status.log_sync_us);
    let detail = format!(
        "p50 {}, p99 {}; lately up to {}",
        millis(median),
        millis(p99),
        millis(now)
    );
    let is_slow = status.waits.iter().any(|wait| wait.code == WaitCode::DiskSlow);
    found(
        detail,
        is_slow || p99 > SYNC_P99_US,
        "see who else uses the disk with `iostat -x 1`, or put `node.data_dir` on a faster one",
    )
}

fn file_system(kind: &str) -> Found {
    let drawback = match kind {
        "tmpfs" | "ramfs" => "is in memory, so a reboot loses all data",
        "btrfs" | "zfs" | "bcachefs" => "is copy-on-write, so writes cost more and can fail on a full disk",
        "overlay" => "is a container's layer, which is deleted with the container",
        "nfs" | "nfs4" | "cifs" | "smb3" | "9p" => "is a network file system, so each sync waits for its server",
        _ => return Some((kind.to_owned(), None)),
    };
    found(
        format!("{kind} {drawback}"),
        true,
        "move the data directory to ext4 or XFS on a block device",
    )
}

/// Unit: percent, rounded up.
pub fn disk_used(status: &NodeStatus) -> Option<u64> {
    let total = u128::from(status.disk_total_bytes);
    let used = status.disk_total_bytes.saturating_sub(status.disk_free_bytes);
    (total > 0).then(|| (u128::from(used) * 100).div_ceil(total) as u64)
}

fn disk_space(cluster: &Survey, status: &NodeStatus) -> Found {
    if status.findings.iter().any(|text| text.starts_with(DATA_DELETED)) {
        return found(
            "the data files were deleted or moved".to_owned(),
            true,
            "isxctl health DATA_DELETED",
        );
    }
    let used = disk_used(status)?;
    let is_short = status
        .waits
        .iter()
        .any(|wait| matches!(wait.code, WaitCode::DiskShort | WaitCode::DiskFull));
    found(
        format!("{} free, {used} % used", (cluster.size)(status.disk_free_bytes)),
        is_short || used > DISK_FULL_PERCENT,
        "free some space, or add a node: isxctl node add",
    )
}

fn certificate(cluster: &Survey, status: &NodeStatus) -> Found {
    match status.findings.iter().find(|text| text.starts_with("CERTIFICATE_")) {
        Some(finding) => found(finding.clone(), true, "isxctl cert status"),
        None => (status.certificate_ends_ms > 0).then(|| {
            (
                format!("good until {}", (cluster.timestamp)(status.certificate_ends_ms)),
                None,
            )
        }),
    }
}

fn version(cluster: &Survey, status: &NodeStatus) -> Found {
    let same = cluster
        .answered
        .values()
        .filter(|other| other.version == status.version)
        .count();
    let is_odd = same * 2 <= cluster.answered.len() && same < cluster.answered.len();
    found(
        format!("{}, as on {same} of {} nodes", status.version, cluster.answered.len()),
        is_odd,
        "finish the upgrade: isxctl upgrade plan",
    )
}

fn key_files(host: &Host) -> Found {
    let open = host
        .key_files
        .iter()
        .find(|(_, mode)| mode.is_some_and(|mode| mode & 0o077 != 0));
    match open {
        Some((path, mode)) => found(
            format!("{path} has mode {:o}", mode.unwrap_or_default() & 0o777),
            true,
            command!("chmod 600 {}", path),
        ),
        None => host
            .key_files
            .iter()
            .all(|(_, mode)| mode.is_some())
            .then(|| ("only their owner can read them".to_owned(), None)),
    }
}
