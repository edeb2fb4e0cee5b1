//! The group's work at each tick, and at each report.

use crate::cluster::clockwork::{COUNT_EVERY, EXPIRE_EVERY, is_due};
use crate::effect::Effects;
use crate::group::integrity::blocked;
use crate::turn::turn;
use isx_protocol::op::Intent;
use isx_state::stored::LogBatch;

use super::ShardGroup;

impl ShardGroup {
    /// Probes this node's disk, and hands over what others can lead better.
    pub(crate) fn tend_disk(&mut self, effects: &mut Effects) {
        let now = self.clock.now;
        if self.cluster.disks.wants_probe(now) {
            let turn = &mut turn!(self, effects);
            self.checkpoint
                .write(LogBatch::default(), &mut self.cluster.disks, turn);
        }
        if self.cluster.life.is_stopping() || !self.cluster.disks.is_hand_over_due(now) {
            return;
        }
        self.shards.take_back_offers(&self.cluster.disks);
        if !self.cluster.disks.health(now).is_well() {
            let successors = self.cluster.disks.successors(&self.cluster.peers, now);
            // Idle shards stay: no request waits for them, and they wake as leaders that are looked at here.
            let led = self
                .shards
                .watch
                .active()
                .filter(|shard| self.shards.watch.led.contains(shard));
            let led = led.copied().collect();
            self.shards.hand_over(led, &successors, now);
        }
    }

    pub(crate) fn measure_writes(&mut self) {
        let awake = self
            .shards
            .watch
            .awake
            .iter()
            .filter_map(|shard| self.shards.replicas.get(shard));
        let waiting = awake.flat_map(|replica| replica.unanswered_writes());
        self.cluster.peers.copies.tend(waiting, self.clock.now);
    }

    /// Finds this node's broken links, and hands its leaderships to nodes that have fewer. Returns whether the links have changed.
    pub(crate) fn find_broken_links(&mut self) -> bool {
        let (now, cluster) = (self.clock.now, &mut self.cluster);
        let is_news = cluster.peers.renew_reach(self.config.node, &cluster.map, now);
        let (reaches, map) = (&cluster.peers.reaches, &cluster.map);
        if !reaches.own().broken.is_empty() {
            let mut successors = cluster.disks.well(&cluster.peers, now);
            successors.retain(|&peer| {
                let stays = map
                    .nodes
                    .get(&peer)
                    .is_some_and(|info| info.overlay.intent == Intent::Stay && info.stays());
                stays
                    && !reaches.own().unreached.contains(&peer)
                    && reaches.broken_at(peer).len() < reaches.own().broken.len()
            });
            self.shards.hand_over_all(&successors, now);
        }
        is_news
    }

    /// Notices silent peers, and wakes the replicas that have to act.
    pub(crate) fn tend_peers(&mut self, effects: &mut Effects) {
        let now = self.clock.now;
        for peer in self.cluster.peers.links.overdue_dials(now) {
            self.connection(peer, false, effects);
        }
        let turn = &mut turn!(self, effects);
        for peer in self
            .cluster
            .peers
            .tend(self.cluster.life.started(), &self.cluster.map, turn)
        {
            self.shards.wake_followers_of(peer, &self.cluster.peers, turn);
            // A leader that has lost its quorum must send its watchers away.
            self.shards.wake_in_turn(self.watchers.shards());
        }
        self.recovery
            .tick(&mut self.shards, &self.cluster.map, &self.cluster.peers, turn);
        self.shards
            .tend_sleep_queue(&self.cluster.peers, self.cluster.life.may_vote(now), turn);
    }

    /// Ends what has expired, and continues births, deliveries and comparisons.
    pub(crate) fn tend_work(&mut self, effects: &mut Effects) {
        let now = self.clock.now;
        self.end_holds(None);
        self.tend_cache();
        self.shards.tend_births(&self.cluster.map, &mut turn!(self, effects));
        self.messages.tick(&mut self.shards, &mut self.cluster.map, now);
        let (shards, requests) = (&mut self.shards, &mut self.requests);
        self.integrity
            .tend_passes(self.cluster.peers.silent(), shards, requests, &mut turn!(self, effects));
        self.requests.tick();
        self.fail_over_forwards(effects);
        if is_due(&mut self.cluster.clockwork.last_expiry, EXPIRE_EVERY, now) {
            self.expire(effects);
            self.watchers
                .expire(&self.shards, &mut self.requests, &mut turn!(self, effects));
        }
        let counted = now.since(self.cluster.clockwork.last_count);
        if is_due(&mut self.cluster.clockwork.last_count, COUNT_EVERY, now) {
            self.shards.count_requests(counted);
            self.messages.count(&self.counters, counted.as_millis(), now);
        }
        if self.cluster.life.is_stopping() {
            self.shards.hand_over_all(&self.cluster.peers.alive(now), now);
        }
    }

    /// Does the upkeep that is due once per report.
    pub(crate) fn tend_replicas(&mut self, effects: &mut Effects) {
        let now = self.clock.now;
        self.schemas
            .tend(&self.cluster.map, self.config.conducts, &mut self.shards, now);
        self.tend_history();
        let told = self.cluster.registry.told();
        self.shards.find_condemned(told, &self.cluster.map);
        self.shards.unload_abandoned(told);
        self.bury_condemned(effects);
        self.look_up_replicas(effects);
        self.save_commit_indexes(effects);
        self.tend_accepted_loss(effects);
        self.integrity
            .begin_passes(self.cluster.peers.silent(), &self.shards, &turn!(self, effects));
        self.tend_ailing(effects);
        let alive = self.cluster.peers.alive(now);
        blocked::hand_over(&mut self.shards, &alive, &self.cluster.peers, now);
        self.watchers.share(self.config.memory.changes(), &mut self.shards);
        let is_alive = |node| node == self.config.node || alive.contains(&node);
        self.shards.trim_tails(self.config.memory.log_tails(), is_alive);
        self.requests.trail.is_due = true;
    }
}
