//! Starts the group, and adds and removes its replicas.

use crate::cluster::Cluster;
use crate::config::NodeConfig;
use crate::effect::{Effect, Effects};
use crate::event::Event;
use crate::group::changes::Watchers;
use crate::group::checkpoint::Checkpoint;
use crate::group::integrity::Integrity;
use crate::group::messages::Messages;
use crate::group::recovery::Recovery;
use crate::group::request::Requests;
use crate::group::schemas::Schemas;
use crate::group::shards::{Orphan, Shards, closing, merge, removal};
use crate::replica::{self, Replica};
use crate::turn::{Counters, turn};
use isx_protocol::id::{DIRECTORY_SHARD, Epoch, ReplicaId, ShardId};
use isx_protocol::request::{Request, Response, RouteHint};
use isx_protocol::shard_map::ShardDescriptor;
use isx_state::apply::outcome_unknown;
use isx_state::marks::{Mark, reached};
use isx_state::rows::{State, StateError};
use isx_state::stored::{Recovered, ReplicaMeta};
use isx_state::time::Clock;

use super::ShardGroup;

impl ShardGroup {
    /// Starts from what the store holds. An empty store of a founder makes the founders' first shards.
    pub(crate) fn new(
        config: NodeConfig,
        recovered: Recovered,
        clock: Clock,
        state: &mut dyn State,
        effects: &mut Effects,
    ) -> Result<Self, StateError> {
        let now = clock.now;
        let fresh = recovered.replicas.is_empty() && recovered.log.is_empty();
        // Answers to what this node asked before it went down may still be on their way: their names must not be given out
        // again.
        let mut names = fastrand::Rng::with_seed(
            config.seed ^ clock.wall_ms.rotate_left(20) ^ recovered.last_seq.0.rotate_left(42) ^ now.0,
        );
        let (next_forward, first_batch) = (names.u64(1..1 << 62), names.u64(1..1 << 62));
        let mut group = Self {
            clock,
            counters: Counters::default(),
            shards: Shards::default(),
            commit_indexes: Default::default(),
            raft_peers: Default::default(),
            lookups: Default::default(),
            requests: Requests::new(next_forward),
            integrity: Integrity::new(now),
            recovery: Recovery::load(names.u64(..), state)?,
            watchers: Watchers::default(),
            checkpoint: Checkpoint::new(recovered.last_seq, now),
            messages: Messages::new(first_batch),
            schemas: Schemas::default(),
            backups: Default::default(),
            salvages: Default::default(),
            journals: Default::default(),
            cleanups: Default::default(),
            handlers: Default::default(),
            cluster: Cluster::load(config.node, fresh, now, state)?,
            conductor_answers: Vec::new(),
            config,
        };
        group.shards.liveness.incarnation = names.u64(..);
        for founder in &group.config.founders {
            group.cluster.map.nodes.insert(founder.id, founder.clone());
        }
        if fresh {
            group.shards.found(&group.config);
        } else {
            group.shards.recover(recovered, &mut turn!(group, effects))?;
        }
        // What every node knew at the beginning. Whatever is known better has a higher epoch and stays.
        if group.config.is_founder() {
            let (_, shards) = group.config.founding();
            for shard in &shards {
                group.cluster.map.learn_shard(shard);
            }
            for shard in shards.iter().filter(|shard| shard.id == DIRECTORY_SHARD) {
                group.cluster.registry.remember(shard);
            }
        }
        if let Some(directory) = group.cluster.peers.standings.load(&mut group.cluster.map, state)? {
            group.cluster.registry.remember(&directory);
        }
        group.load_directory(state, effects)?;
        if let Some(level) = group.shards.replicas.values().map(Replica::level).max() {
            group.learn_level(level);
        }
        for (&shard, replica) in group.shards.replicas.iter() {
            if replica.is_quarantined() {
                group.integrity.suspect(shard);
            }
        }
        if group.config.hibernation.after_ticks.is_some() {
            group
                .shards
                .sleep_at_first(&|shard| group.messages.are_pending(shard), &group.config);
        }
        let shards: Vec<ShardDescriptor> = group
            .shards
            .replicas
            .values()
            .map(|replica| replica.shard.clone())
            .collect();
        for shard in shards.iter().filter(|shard| shard.epoch > Epoch(0)) {
            group.cluster.map.learn_shard(shard);
        }
        Ok(group)
    }

    /// Puts a replica that was worked on back in its place.
    pub(super) fn put_back(&mut self, replica: Box<Replica>) {
        self.shards.put_back(replica, &self.cluster.registry);
    }

    pub(super) fn add_replica(&mut self, meta: ReplicaMeta, id: ReplicaId, orphan: Orphan) {
        self.shards.add_replica(meta, id, orphan, &self.config);
    }

    /// Looks for shards at their first epoch that name this node.
    pub(crate) fn note_births(&mut self, shards: &[ShardDescriptor]) {
        self.shards.note_births(shards, &self.cluster.map, self.config.node);
    }

    /// A request finds no leader for its shard: a copy that sleeps here does something about it.
    pub(super) fn rouse_for(&mut self, request: &Request) {
        let shard = self.router().replica_for(request);
        if let Some(shard) = shard.filter(|_| self.cluster.life.may_vote(self.clock.now)) {
            self.shards.rouse_for(shard, &self.cluster.peers, self.clock.now);
        }
    }

    /// Destroys condemned copies where nothing stands in the way.
    pub(crate) fn bury_condemned(&mut self, effects: &mut Effects) {
        self.shards
            .condemned
            .retain(|&shard, _| !self.recovery.is_diverged(shard));
        if self.shards.condemned.is_empty() {
            return;
        }
        if !self.shards.unsaved_births.is_empty() {
            reached(Mark::BurialWaitsForBirth);
            // Their parent's log may be one that goes.
            self.checkpoint.hurry();
            return;
        }
        let last_write = self.checkpoint.last_write();
        for (shard, why) in self.shards.condemned.clone() {
            if let Some(replica) = self.shards.bury(shard, last_write, &mut turn!(self, effects)) {
                self.forget(replica, why, effects);
            }
        }
    }

    /// What is kept of a copy that is destroyed.
    pub(super) fn destroyed_meta(&self, replica: &Replica) -> ReplicaMeta {
        removal::destroyed_meta(replica, self.checkpoint.last_write())
    }

    /// A copy that is out of `replicas` already: the rest of the node lets go of it.
    pub(super) fn forget(&mut self, mut replica: Box<Replica>, why: &'static str, effects: &mut Effects) {
        let shard = replica.shard.id;
        self.shards.forget(&replica);
        self.review_inboxes(&replica, true, effects);
        // A checkpoint under way has it alive.
        self.checkpoint.leave_out(shard);
        self.watchers.dismiss(
            &replica,
            &self.cluster.map,
            &mut self.requests,
            &mut turn!(self, effects),
        );
        // Behind a seal no entry takes effect.
        let is_absorbed = replica.shard.sealed.is_some() && (why == merge::ABSORBED || why == closing::DROPPED);
        let hint = RouteHint::find(&self.cluster.map, &replica.shard.range.start);
        let (harmless, unknown) = replica.take_waiting();
        for waiting in harmless {
            let response = Response::Error(replica::not_leader());
            self.reply(waiting, response, hint.clone(), None, effects);
        }
        for waiting in unknown {
            reached(Mark::WriterAtDestroyedReplica);
            let response = match is_absorbed {
                true => Response::Error(replica::not_leader()),
                false => outcome_unknown(waiting.id),
            };
            self.reply(waiting, response, hint.clone(), None, effects);
        }
        let replica = replica.id;
        effects.push(Effect::Event(Event::Destroyed { shard, replica, why }));
    }

    /// Marks a replica as having work for `settle`.
    pub(crate) fn touch(&mut self, shard: ShardId) {
        self.shards.touched.insert(shard);
    }
}
