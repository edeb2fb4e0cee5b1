//! Connects [feature levels](crate::cluster::levels) to the other parts of the node.
use super::Node;
use crate::replica::Replica;
use isx_protocol::error::{Code, WireError};
use isx_protocol::id::DIRECTORY_SHARD;
use isx_protocol::id::ShardId;
use isx_protocol::level::{self, NodeLevels};
use isx_state::directory::DirectoryCommand;

/// The registry's topic for proposals of a level.
const TOPIC: u64 = u64::MAX;

impl Node {
    /// This node's feature levels.
    pub fn levels(&self) -> NodeLevels {
        let replicas = self.replicas().filter(|replica| replica.is_initialized());
        NodeLevels::new(
            self.levels.supported,
            self.levels.progress(),
            replicas.map(Replica::level),
        )
    }

    /// The driver must refuse peers and joining hosts whose binaries are below this level.
    pub fn required_level(&self) -> u32 {
        self.levels.progress().target
    }

    /// Makes this node stand in for an older binary in a simulation.
    #[doc(hidden)]
    pub fn limit_level(&mut self, level: u32) {
        self.levels.supported = level.min(level::NEWEST);
    }

    /// Refuses a feature that the cluster's level lacks. Otherwise the shard has that level before its next command.
    pub(super) fn require_level(&mut self, shard: ShardId, feature: &str, needed: u32) -> Result<(), WireError> {
        self.require_cluster_level(feature, needed)?;
        self.shards
            .propose_level(shard, self.levels.progress().active, self.clock.now);
        Ok(())
    }

    pub(super) fn require_cluster_level(&self, feature: &str, needed: u32) -> Result<(), WireError> {
        let progress = self.levels.progress();
        if progress.active >= needed {
            return Ok(());
        }
        // During finalizing, and at the start of a new cluster, a retry will succeed.
        let is_imminent = progress.target >= needed || self.map.services.is_empty();
        Err(level::refusal(
            if is_imminent {
                Code::NotServing
            } else {
                Code::ProtocolVersion
            },
            feature,
            needed,
        ))
    }

    /// The directory has recorded this level.
    pub(super) fn learn_level(&mut self, level: u32) {
        if self.levels.activate(level) {
            self.shards.review_levels();
            self.clockwork.report_at_once();
        }
    }

    /// Proposes the level of a new cluster, right after its founders. Nothing exists yet that anyone could roll back to.
    pub(super) fn propose_first_level(&mut self) {
        let level = self.levels.for_new_cluster();
        if level > level::BASE {
            let fenced = self.config.founders.iter().map(|founder| founder.id).collect();
            let command = DirectoryCommand::Level { level, fenced };
            self.registrar.propose(TOPIC, command, &mut self.shards, self.clock.now);
        }
    }

    /// Whether this node has applied all that earlier leaders of the directory wrote.
    pub(super) fn knows_whole_directory(&self) -> bool {
        let replica = self.shards.replicas.get(&DIRECTORY_SHARD);
        replica.is_some_and(|replica| replica.log().applied.1 == replica.term())
    }

    pub(super) fn tend_levels(&mut self) {
        let directory = self.directory.as_ref().filter(|_| self.shards.lead_directory());
        if let Some(command) = directory.and_then(|directory| self.levels.to_record(directory, self.config.node)) {
            self.registrar.propose(TOPIC, command, &mut self.shards, self.clock.now);
        }
        self.shards.tend_levels(self.levels.progress().active, self.clock.now);
    }
}
