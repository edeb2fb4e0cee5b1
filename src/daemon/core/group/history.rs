//! Brings the directory's history settings into the logs of the shards that this node leads, and reports what those retain.
//!
//! The settings arrive with the quotas. What a shard records depends only on its own log.
use super::ShardGroup;
use crate::replica::Replica;
use crate::replica::history::HistoryBounds;
use isx_protocol::erasure::Cursor;
use isx_protocol::error::{Code, WireError};
use isx_protocol::id::{DIRECTORY_SHARD, RequestId, ShardId};
use isx_protocol::key::Position;
use isx_protocol::level;
use isx_protocol::quota::{HistorySample, HistoryUsage, Quotas};
use isx_protocol::released::ApplyLevel;
use isx_state::history::HistoryCommand;
use isx_state::time::Span;

const PROPOSAL_TIMEOUT: Span = Span::secs(2);
/// A proposal wakes its shard, and a node can have thousands that sleep.
const PROPOSALS_PER_REPORT: usize = 512;
/// An entity may keep this much however small its service's shards are. Unit: bytes.
const ENTITY_BYTES_MIN: u64 = 1 << 20;

/// The command that gives a shard its service's setting, if it lacks that.
fn missing_setting(quotas: &Quotas, replica: &Replica) -> Option<HistoryCommand> {
    let (setting, keep_ms) = match quotas.history.get(replica.shard.range.service()) {
        Some((setting, limit)) => (*setting, limit.keep_ms),
        None => replica.keeps_history().then_some((quotas.version, 0))?,
    };
    let applied = replica.retained().map_or(0, |history| history.setting);
    // Turning history off discards it, even if it is turned on again before the rows are gone.
    let is_discarding = !replica.keeps_history() && replica.history_bytes() > 0;
    (setting > applied && !is_discarding && replica.shard.sealed.is_none())
        .then_some(HistoryCommand::Set { setting, keep_ms })
}

impl ShardGroup {
    /// Runs with each report, so a proposal that was lost is soon repeated.
    pub(crate) fn tend_history(&mut self) {
        let quotas = &self.cluster.quotas.status().quotas;
        if quotas.version == 0 {
            return;
        }
        let is_due = |replica: &&Replica| {
            missing_setting(quotas, replica).is_some() && !replica.is_to_apply(replica.history_proposed)
        };
        let due = self.shards.leaders().filter(is_due).take(PROPOSALS_PER_REPORT);
        for shard in Vec::from_iter(due.map(|replica| replica.shard.id)) {
            self.propose_history_setting(shard);
        }
    }

    /// Proposes the setting unless the shard has it, or is about to. Returns whether a write that follows needs its caller's name.
    pub(super) fn propose_history_setting(&mut self, shard: ShardId) -> bool {
        let Some(replica) = self.shards.replicas.get(&shard) else {
            return false;
        };
        let Some(command) = missing_setting(&self.cluster.quotas.status().quotas, replica) else {
            return replica.keeps_history();
        };
        if !replica.is_to_apply(replica.history_proposed) {
            if let Some(replica) = self.shards.replicas.get_mut(&shard) {
                replica.propose_history(command, self.clock.now + PROPOSAL_TIMEOUT);
                replica.history_proposed = replica.last_index() + 1;
            }
            self.touch(shard);
        }
        true
    }

    /// The command for the step of an erasure that `resume` names.
    pub(super) fn erasure_step(
        &self,
        shard: ShardId,
        (entity, resume): (Position, &[u8]),
        (id, user): (RequestId, String),
    ) -> Result<HistoryCommand, WireError> {
        if !ApplyLevel::of(self.cluster.levels.progress().active).erases_copies() {
            return Err(level::not_finalized("erasing"));
        }
        let has_level = match self.cluster.directory.as_ref().filter(|_| shard == DIRECTORY_SHARD) {
            Some(directory) => directory.apply_level().erases_copies(),
            None => self
                .shards
                .replicas
                .get(&shard)
                .is_some_and(|replica| replica.apply_level().erases_copies()),
        };
        if !has_level {
            return Err(WireError::new(
                Code::Busy,
                format!("{shard} has not reached the cluster's feature level yet"),
            ));
        }
        let invalid = || WireError::new(Code::BadRequest, "the erasure cannot be continued; start it again");
        let cursor = Cursor::decode(resume).ok_or_else(invalid)?.into();
        Ok(HistoryCommand::Erasure {
            entity,
            cursor,
            id,
            user,
        })
    }

    pub(super) fn history_bounds(&self, shard: ShardId) -> HistoryBounds {
        let replica = self
            .shards
            .replicas
            .get(&shard)
            .filter(|replica| replica.history_bytes() > 0);
        let service = replica.map(|replica| replica.shard.range.service());
        let sizes = service.and_then(|service| Some(self.cluster.map.services.get(service)?.sizes));
        HistoryBounds {
            cut_ms: service.and_then(|service| self.cluster.quotas.status().history_cuts.get(service).copied()),
            wall_ms: self.clock.wall_ms,
            entity_bytes: (sizes.map_or(u64::MAX, |sizes| sizes.split_bytes) / 2).max(ENTITY_BYTES_MIN),
        }
    }

    /// The samples of the shards that this node leads, in the services whose history is too large.
    pub(crate) fn history_samples(&self) -> Vec<(ShardId, HistorySample)> {
        let services = &self.cluster.quotas.status().history_cuts;
        if services.is_empty() {
            return Vec::new();
        }
        let led = (self.shards.leaders()).filter(|replica| services.contains_key(replica.shard.range.service()));
        Vec::from_iter(led.filter_map(|replica| Some((replica.shard.id, replica.history_sample(self.clock)?))))
    }

    /// The history of the shards that this node leads, in the services that keep one.
    pub(crate) fn history_usage(&self) -> Vec<(ShardId, HistoryUsage)> {
        let services = &self.cluster.quotas.status().quotas.history;
        if services.is_empty() {
            return Vec::new();
        }
        let led = (self.shards.leaders()).filter(|replica| services.contains_key(replica.shard.range.service()));
        Vec::from_iter(led.map(|replica| (replica.shard.id, replica.history_usage(self.clock))))
    }
}
