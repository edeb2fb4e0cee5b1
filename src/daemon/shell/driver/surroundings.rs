//! What the driver looks at now and then beside the core: the disk's free space, the members, and faults of a local cluster.
use super::Driver;
use crate::shell::StopReason;
use crate::shell::peers::snapshots;
use isx_core::input::Input;
use isx_protocol::error::{Code, WireError};
use isx_protocol::member::is_same_address;
use isx_protocol::request::Response;
use isx_protocol::shard_map::Membership;
use isx_state::time::Clock;
use isx_state::time::Span;

/// Peers connect and record a new address within this time after a start.
const ADDRESS_RECORDED_MS: u64 = 10_000;

impl Driver {
    pub(super) fn address_finding(&self, uptime_ms: u64) -> Option<String> {
        let (node, advertised) = (self.shared.node, &self.shared.config.advertise);
        let recorded = &self.node.map().nodes.get(&node)?.address;
        (uptime_ms > ADDRESS_RECORDED_MS && !is_same_address(recorded, advertised)).then(|| {
            format!("ADDRESS_CHANGED {node} advertises {advertised}, but the cluster still has it at {recorded}")
        })
    }

    pub(super) fn tell_disk_space(&mut self, clock: Clock) {
        let staging = self.shared.staging.clone();
        tokio::task::spawn_blocking(move || staging.sweep(snapshots::STAGED_FOR));
        let lanes = &self.shared.lanes;
        lanes.set_files_lost(self.shared.node.lane(), self.data_files.are_lost());
        self.node.set_files_lost(lanes.has_lost_files());
        let stat = self.data_files.file_system(&self.shared.data_dir);
        self.shared.attempts.note("read the free space of its disk", &stat);
        match stat {
            // ramfs and some FUSE file systems report no size.
            Ok(stat) if stat.f_blocks == 0 => {}
            Ok(stat) => {
                let input = Input::DiskSpace {
                    total_bytes: stat.f_blocks.saturating_mul(stat.f_frsize),
                    free_bytes: stat
                        .f_bavail
                        .saturating_mul(stat.f_frsize)
                        .min(self.faults.now.free_bytes.unwrap_or(u64::MAX)),
                    store_bytes: self.store.bytes(),
                };
                self.step(clock, input);
            }
            Err(_) => {}
        }
    }

    pub(super) fn learn_members(&mut self) {
        let map = self.node.map();
        if map.version != self.map_version {
            self.map_version = map.version;
            let me = map.nodes.get(&self.shared.node);
            self.shared.peers.learn(&self.shared, map.nodes.values());
            if me.is_some_and(|me| me.membership == Membership::Gone) {
                self.removed("");
            } else if self.shared.node.lane() == 0 {
                self.shared.lanes.learn_members(map);
            }
        }
    }

    pub(super) fn removed(&mut self, source: &str) {
        if self.shared.node.lane() == 0 {
            tracing::error!("{} has left the cluster for good{source}", self.shared.node);
        }
        self.ended = Some(StopReason::Removed);
    }

    pub(super) fn learn_wanted_peers(&mut self) {
        let version = self.node.wanted_peers_version();
        if std::mem::replace(&mut self.wanted_peers_version, version) != version {
            // The core may want a peer that it has only just heard of.
            self.learn_members();
            self.shared.peers.want(&self.shared, self.node.wanted_peers());
        }
    }

    /// The answer to `Request::SkipTime`. With a second node or lane, a jump of one clock would break leases.
    pub(super) fn skip_time(&mut self, limit_ms: u64, clock: Clock) -> Response {
        /// Beyond this, the node would renew even a certificate of the longest life, with a start that its clients have not reached.
        const AHEAD_MS_MAX: u64 = 6 * 366 * 86_400_000;
        let refuse = |text: String| Response::Error(WireError::new(Code::NotAccepted, text));
        if !self.faults.is_configured() || self.node.map().nodes.len() != 1 || self.shared.lanes.threads() > 1 {
            return refuse("time can be skipped only on a development cluster with one node and one lane".to_owned());
        }
        if self.faults.now.clock_ahead_ms.unsigned_abs().saturating_add(limit_ms) > AHEAD_MS_MAX {
            return refuse("a cluster can skip six years in all".to_owned());
        }
        // An earlier skip in this round has made the round's clock outdated.
        let is_current = crate::shell::os::clock::now_ms().abs_diff(clock.wall_ms) < 1_000;
        let quiet = match is_current && self.node.next_deadline() > clock.now {
            true => self.node.quiet_for(Span::millis(limit_ms), clock),
            false => Err("the node is busy".to_owned()),
        };
        let quiet = quiet.map(Span::as_millis);
        if let Ok(ms @ 1..) = quiet
            && let Err(error) = self.faults.skip(ms)
        {
            return refuse(format!("cannot write the file of `dev.faults`: {error}"));
        }
        Response::Skipped(quiet)
    }

    pub(super) fn learn_faults(&mut self, clock: Clock) {
        for shard in self.faults.read() {
            let row = "(damaged on purpose)".to_owned();
            self.step(clock, Input::Damaged { shard, row });
        }
    }

    /// When the core raises its fence, closes the connections of binaries that are below it.
    pub(super) fn refuse_old_peers(&self) {
        let level = self.node.required_level();
        if self
            .shared
            .required_level
            .swap(level, std::sync::atomic::Ordering::Relaxed)
            < level
        {
            for link in self.links.values() {
                if let Err(error) = self.shared.check_level(link.level) {
                    link.refuse(&error);
                }
            }
        }
    }
}
