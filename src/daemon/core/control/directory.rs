//! What the directory's leader proposes without being asked: the founding, its own record, and feature levels.

use crate::effect::Effects;
use crate::turn::turn;
use isx_protocol::id::{DIRECTORY_SHARD, NodeId};
use isx_protocol::level;
use isx_state::directory::DirectoryCommand;

use super::Control;
use crate::group::ShardGroup;

/// The registrar's topic for proposals of a level.
const TOPIC: u64 = u64::MAX;
/// The registrar's topic for skipping the ids of founding shards.
const SKIP_TOPIC: u64 = u64::MAX - 1;
/// The registrar's topic for giving up voters.
const GIVE_UP_TOPIC: u64 = u64::MAX - 2;

impl Control {
    /// What the directory's leader does by itself: founds the cluster, and says how this node is.
    pub(crate) fn tend_directory(&mut self, group: &mut ShardGroup, effects: &mut Effects) {
        let Some(directory) = group
            .cluster
            .directory
            .as_ref()
            .filter(|_| group.shards.lead_directory())
        else {
            return;
        };
        let founded = group
            .config
            .services
            .iter()
            .map(|service| service.cuts.len() as u64 + 1)
            .sum();
        let count = directory.ids_to_skip(founded);
        let skip = (count > 0).then_some(DirectoryCommand::AllocateIds { count });
        if !directory.map.nodes.is_empty() {
            if let Some(skip) = skip {
                self.registrar
                    .propose(SKIP_TOPIC, skip, &mut group.shards, group.clock.now);
            }
            let news = group.shards.news(&group.cluster.registry, group.checkpoint.persisted());
            return self
                .registrar
                .report_own(directory, news, &mut group.shards, &mut turn!(group, effects));
        }
        // A directory that is replaying its log also looks empty, and its cluster must keep its level.
        if !self.knows_whole_directory(group) {
            return group.cluster.clockwork.report_with_tick();
        }
        let (services, shards) = group.config.founding();
        let found = DirectoryCommand::Found {
            nodes: group.config.founders.clone(),
            services,
            shards,
        };
        self.registrar.propose(0, found, &mut group.shards, group.clock.now);
        if let Some(skip) = skip {
            self.registrar
                .propose(SKIP_TOPIC, skip, &mut group.shards, group.clock.now);
        }
        self.propose_first_level(group);
    }

    /// Has the directory refuse the nodes that an operator gave up, if this node leads it and none of them has returned.
    pub(crate) fn give_up(&mut self, group: &mut ShardGroup, nodes: &[NodeId]) {
        let mut alive = group.cluster.peers.alive(group.clock.now);
        alive.insert(group.config.node);
        let is_due = !nodes.is_empty()
            && !nodes.iter().any(|node| alive.contains(node))
            && group
                .serving_directory()
                .is_some_and(|directory| directory.can_give_up(nodes));
        if is_due {
            let command = DirectoryCommand::GiveUp(nodes.to_vec());
            self.registrar
                .propose(GIVE_UP_TOPIC, command, &mut group.shards, group.clock.now);
        }
    }

    /// Proposes the level of a new cluster, right after its founders. Nothing exists yet that anyone could roll back to.
    fn propose_first_level(&mut self, group: &mut ShardGroup) {
        let level = group.cluster.levels.for_new_cluster();
        if level > level::BASE {
            let fenced = group.config.founders.iter().map(|founder| founder.id).collect();
            let command = DirectoryCommand::Level { level, fenced };
            self.registrar
                .propose(TOPIC, command, &mut group.shards, group.clock.now);
        }
    }

    /// Whether this node has applied all that earlier leaders of the directory wrote.
    fn knows_whole_directory(&self, group: &ShardGroup) -> bool {
        let replica = group.shards.replicas.get(&DIRECTORY_SHARD);
        replica.is_some_and(|replica| replica.log().applied.1 == replica.term())
    }

    pub(crate) fn tend_levels(&mut self, group: &mut ShardGroup) {
        let directory = group
            .cluster
            .directory
            .as_ref()
            .filter(|_| group.shards.lead_directory());
        if let Some(command) =
            directory.and_then(|directory| group.cluster.levels.to_record(directory, group.config.node))
        {
            self.registrar
                .propose(TOPIC, command, &mut group.shards, group.clock.now);
        }
        group
            .shards
            .tend_levels(group.cluster.levels.progress().active, group.clock.now);
    }
}
