//! What the driver looks at now and then beside the core: the disk's free space, the members, and faults of a local cluster.
use super::Driver;
use crate::shell::StopReason;
use crate::shell::peers::snapshots;
use isx_core::input::Input;
use isx_core::time::Clock;
use isx_protocol::member::is_same_address;
use isx_protocol::shard_map::Membership;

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
        self.node.set_files_lost(self.data_files.are_lost());
        match self.data_files.file_system(&self.shared.data_dir) {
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
            Err(error) => tracing::warn!("free disk space is not known: {error}"),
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
