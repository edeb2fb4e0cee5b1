//! The directory's leader records what nodes report about themselves and their shards.
use std::collections::BTreeMap;

use crate::group::shards::Shards;
use crate::turn::Turn;
use crate::waiting::{Waiter, Waiting};
use isx_protocol::id::{DIRECTORY_SHARD, NodeId, RequestId};
use isx_protocol::message::Report;
use isx_protocol::shard_map::{Membership, ShardDescriptor, ShardMap};
use isx_state::command::Command;
use isx_state::directory::{Directory, DirectoryCommand};
use isx_state::time::{Span, Time};

use crate::cluster::registry::{tell, tell_update};

#[derive(Debug, Default)]
pub(crate) struct Registrar {
    /// Directory commands proposed by this node lately, so as not to repeat them every second.
    proposed_lately: BTreeMap<u64, Time>,
}

impl Registrar {
    /// Proposes a command to the directory, unless one on the same topic was proposed a moment ago.
    pub(crate) fn propose(&mut self, topic: u64, command: DirectoryCommand, shards: &mut Shards, now: Time) {
        if self.is_recent(topic, now) {
            return;
        }
        self.proposed_lately.insert(topic, now);
        let waiting = Waiting {
            waiter: Waiter::Own,
            deadline: now + PROPOSE_AGAIN_AFTER,
            id: RequestId(0),
        };
        shards.propose(DIRECTORY_SHARD, Command::Directory(command), waiting);
    }

    /// Whether a command on this topic was proposed a moment ago, and so may still be on its way.
    pub(crate) fn is_recent(&self, topic: u64, now: Time) -> bool {
        let last = self.proposed_lately.get(&topic);
        last.is_some_and(|&at| now.since(at) < PROPOSE_AGAIN_AFTER)
    }

    /// Forgets what was proposed so long ago that it may be proposed again.
    pub(crate) fn expire(&mut self, now: Time) {
        self.proposed_lately
            .retain(|_, since| now.since(*since) < PROPOSE_AGAIN_AFTER);
    }

    /// A report comes to the directory's leader: it answers with what the sender does not know, and has the directory learn
    /// what it does not know itself.
    pub(crate) fn answer(
        &mut self,
        report: &Report,
        directory: &Directory,
        map: &ShardMap,
        shards: &mut Shards,
        turn: &mut Turn,
    ) {
        let (node, version, revision) = (report.node, report.map_version, report.schema_revision);
        if directory.map.version > version {
            if directory.has_partial_maps() {
                tell_update(node, directory.update_for(node, version, revision), map, turn);
            } else {
                let view = directory.view_since(version, revision);
                tell(node, view, map, &directory.access, &directory.retention, turn);
            }
        }
        if let Some(known) = directory.map.nodes.get(&report.node) {
            let mut info = known.clone();
            info.store_id = report.store_id;
            info.address.clone_from(&report.address);
            info.version.clone_from(&report.version);
            info.key = info.key.or(report.key);
            info.signs = report.signs;
            if info != *known || info.membership == Membership::Joining {
                self.propose(report.node.0, DirectoryCommand::Register(info), shards, turn.now());
            }
        }
        self.propose_news(report.node, report.news.clone(), directory, shards, turn.now());
    }

    /// What the directory's leader has to tell the directory about itself and the shards that it leads.
    pub(crate) fn report_own(
        &mut self,
        directory: &Directory,
        news: Vec<ShardDescriptor>,
        shards: &mut Shards,
        turn: &mut Turn,
    ) {
        let (config, now) = (turn.config, turn.now());
        if let Some(known) = directory.map.nodes.get(&config.node) {
            let mut info = known.clone();
            info.store_id = config.store_id;
            info.address.clone_from(&config.address);
            info.version.clone_from(&config.version);
            info.key = info.key.or(config.key);
            info.signs = config.signs;
            if info.membership == Membership::Joining {
                info.membership = Membership::Active;
            }
            if info != *known {
                self.propose(config.node.0, DirectoryCommand::Register(info), shards, now);
            }
        }
        self.propose_news(config.node, news, directory, shards, now);
    }

    /// Has the directory learn those of the shards that it does not know as they are.
    fn propose_news(
        &mut self,
        from: NodeId,
        mut news: Vec<ShardDescriptor>,
        directory: &Directory,
        shards: &mut Shards,
        now: Time,
    ) {
        news.retain(|shard| !directory.knows(shard));
        // A move waits until its learner is on record, so such news does not wait for the sender's turn.
        let has_learner = |shard: &&ShardDescriptor| {
            let known = directory.map.shard(shard.id);
            known.is_some_and(|known| known.newest_replica < shard.newest_replica)
        };
        let topics = news
            .iter()
            .filter(has_learner)
            .map(|shard| LEARNER_TOPIC | shard.newest_replica.0);
        let learners = Vec::from_iter(topics.filter(|&topic| !self.is_recent(topic, now)));
        if !news.is_empty() {
            let topic = learners.first().copied().unwrap_or(1 << 40 | from.0);
            self.propose(topic, DirectoryCommand::LearnShards(news), shards, now);
            self.proposed_lately
                .extend(learners.into_iter().map(|topic| (topic, now)));
        }
    }
}

const LEARNER_TOPIC: u64 = 5 << 40;
/// A command to the directory that has had no effect by then is proposed again.
const PROPOSE_AGAIN_AFTER: Span = Span::secs(3);
