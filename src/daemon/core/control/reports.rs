//! Exchanges reports and shard maps with peers.
use std::collections::BTreeSet;

use super::Control;
use crate::cluster::registry::tell_update;
use crate::effect::Effects;
use crate::group::ShardGroup;
use crate::group::integrity::blocked;
use crate::replica::Replica;
use crate::turn::turn;
use isx_protocol::access_list::AccessList;
use isx_protocol::id::{DIRECTORY_SHARD, NodeId, ReplicaId, ShardId};
use isx_protocol::level;
use isx_protocol::message::{Message, Report};
use isx_protocol::partial_map::MapUpdate;
use isx_protocol::reclaim::Retention;
use isx_protocol::shard_map::{MapView, ShardMap};
use isx_state::limits::MESH_NODES_MAX;
use isx_state::time::{Span, Time};

/// Shards that one report names in turn.
const LED_PER_REPORT: usize = 256;
/// The same with [very many nodes](has_short_reports).
const LED_PER_SHORT_REPORT: usize = 32;
/// With such reports, a shard whose load is still unknown after this long has no leader.
pub(super) const LOADS_WITHIN: Span = Span::secs(120);
/// Most changes of leaders that one report relays. Nodes learn the others from the answers to their requests.
const NEW_LEADERS_MAX: usize = 1_024;

/// Whether full reports would fill the core of each of the directory's nodes, which get those of all members. The directory then
/// learns a load within half a minute, and not within a second.
pub(super) fn has_short_reports(map: &ShardMap) -> bool {
    map.nodes.len() > 128
}

/// The directory sees for itself which nodes are down.
fn has_lagging_follower(leader: &Replica, alive: &BTreeSet<NodeId>, now: Time) -> bool {
    let is_alive = |&id: &ReplicaId| {
        leader
            .shard
            .replica(id)
            .is_some_and(|follower| alive.contains(&follower.node))
    };
    leader
        .load(alive, now)
        .is_some_and(|load| load.behind.iter().any(is_alive))
}

impl Control {
    /// Tells the others how this node is. Of the shards that it leads a report names only some, in turn: there may be
    /// thousands, and hardly any has changed.
    pub(crate) fn report(&mut self, group: &mut ShardGroup, effects: &mut Effects) {
        group.renew_links();
        let is_short = has_short_reports(&group.cluster.map);
        let count = if is_short { LED_PER_SHORT_REPORT } else { LED_PER_REPORT };
        // Whether a node may stop depends on the replicas that lag.
        let alive = is_short.then(|| group.cluster.peers.alive(group.clock.now));
        let is_urgent = |replica: &Replica| {
            alive
                .as_ref()
                .is_none_or(|alive| has_lagging_follower(replica, alive, group.clock.now))
        };
        let named = group.shards.next_led(count, is_urgent, &mut group.cluster.registry);
        group.plan_cleanups(&named);
        let report = self.own_report(group, &named);
        let directory = group.shards.replicas.get(&DIRECTORY_SHARD).and_then(Replica::leader);
        let directory = directory.or_else(|| group.cluster.map.leader(DIRECTORY_SHARD).map(|(_, node)| node));
        match (directory, group.voters_to_give_up()) {
            (_, nodes) if nodes.is_empty() => {}
            (Some(leader), nodes) if leader != group.config.node => {
                turn!(group, effects).send(leader, Message::GiveUp(nodes))
            }
            (_, nodes) => self.give_up(group, &nodes),
        }
        self.report_usage(group, directory, effects);
        self.report_lanes(group, directory, effects);
        let tells_all = group.cluster.peers.tells_all_loads(directory) && !is_short;
        let (now, peers) = (group.clock.now, &group.cluster.peers);
        let voucher = group
            .cluster
            .registry
            .next_voucher(&group.cluster.map, group.shards.own_directory(), peers, now);
        let leaders = std::mem::take(&mut self.new_leaders);
        let watched = group.cluster.peers.links.watched().map(Vec::from_iter);
        for node in watched.unwrap_or_else(|| group.cluster.peers.audience(group.config.node, &group.cluster.map)) {
            if !group.cluster.peers.links.is_neighbour(node) {
                turn!(group, effects).send(node, Message::Ping { at: now.0 });
                continue;
            }
            let loaded = if tells_all { &group.shards.watch.led } else { &named };
            let load = || {
                group
                    .shards
                    .load_of(loaded, &group.cluster.peers, &group.cluster.disks, group.clock.now)
            };
            let load = (directory == Some(node)).then(load);
            let mut report = Report { load, ..report.clone() };
            if voucher == Some(node) {
                // A node that knows nothing is told everything.
                report.map_version = 0;
            }
            let mut turn = turn!(group, effects);
            let progress = group.cluster.levels.progress();
            if progress.target > level::BASE {
                turn.send(node, Message::Level(progress));
            }
            turn.send(node, Message::Report(report));
            if !leaders.is_empty() {
                let leaders = leaders.clone();
                turn.send(
                    node,
                    Message::Map(MapView {
                        leaders,
                        ..MapView::default()
                    }),
                );
            }
            turn.send(node, Message::Ping { at: turn.now().0 });
        }
    }

    /// A report that names these of the shards that are led here, without loads.
    fn own_report(&mut self, group: &mut ShardGroup, named: &BTreeSet<ShardId>) -> Report {
        let now = group.clock.now;
        let led = named.iter().filter_map(|shard| group.shards.replicas.get(shard));
        let leads = led.map(|replica| (replica.shard.id, replica.term())).collect();
        Report {
            node: group.config.node,
            store_id: group.config.store_id,
            address: group.config.address.clone(),
            version: group.config.version.clone(),
            map_version: group.cluster.map.version,
            schema_revision: group.cluster.map.schema_revision(),
            leads,
            led: group.shards.led(),
            news: group.shards.news(&group.cluster.registry, group.checkpoint.persisted()),
            sealed: group.shards.sealed_here(),
            blocked: blocked::here(&group.shards),
            writes: group.cluster.peers.copies.own_writes(),
            copy_rate: group.cluster.peers.copies.rate(),
            copies: group.wanted_copies(),
            load: None,
            key: group.config.key,
            disk: group.cluster.disks.health(now),
            signs: group.config.signs,
            reach: Some(group.cluster.peers.reaches.own().clone()),
        }
    }

    /// `Message::Report`: each part takes what it is for.
    pub(crate) fn reported(&mut self, group: &mut ShardGroup, from: NodeId, report: &Report, effects: &mut Effects) {
        let (is_large, is_partial) = (group.is_large_cluster(), group.has_partial_map());
        let relays = group.shards.lead_directory() && group.cluster.map.nodes.len() > MESH_NODES_MAX && !is_large;
        for shard in &report.news {
            group.cluster.map.learn_shard(shard);
        }
        for &(shard, term) in &report.leads {
            if is_partial && shard != DIRECTORY_SHARD && group.cluster.map.shard(shard).is_none() {
                continue;
            }
            if group.cluster.map.learn_leader(shard, term, from) && relays && self.new_leaders.len() < NEW_LEADERS_MAX {
                self.new_leaders.push((shard, term, from));
            }
        }
        if group.cluster.peers.reported(from, report, group.clock.now) {
            group.requests.wake_waiting();
        }
        if group.cluster.disks.told(group.clock.now, from, report.disk)
            | group.cluster.peers.reach_reported(from, report)
        {
            self.conductor.fitness_changed();
        }
        if let Some(load) = &report.load {
            self.conductor.load_reported(from, load.clone());
        }
        let turn = &mut turn!(group, effects);
        if !group.shards.lead_directory() {
            // A node that starts must be able to serve while the directory has no leader.
            let directory = group
                .cluster
                .directory
                .as_ref()
                .filter(|_| group.shards.own_directory().is_some());
            if let Some(directory) =
                directory.filter(|directory| report.map_version == 0 && directory.has_partial_maps())
            {
                return tell_update(from, directory.update_for(from, 0, 0), &group.cluster.map, turn);
            }
            return group.cluster.registry.greet(
                (report, is_large),
                &group.cluster.map,
                group.cluster.access.list(),
                &group.cleanups.retention,
                turn,
            );
        }
        self.conductor.led_reported(from, report);
        if let Some(directory) = &group.cluster.directory {
            self.registrar
                .answer(report, directory, &group.cluster.map, &mut group.shards, turn);
        }
    }

    /// `Message::Map`. Copies are destroyed and nodes are turned away for what the directory says, so only who holds it can
    /// say that. Of any other node's map it is taken where shards are: that is checked where it leads.
    pub(crate) fn map_heard(
        &mut self,
        group: &mut ShardGroup,
        from: NodeId,
        view: &MapView,
        access: &AccessList,
        retention: &Retention,
        effects: &mut Effects,
    ) {
        if let Some(has_rows) = believe(group, from, view, effects) {
            group.cluster.access.learn(access);
            group.cleanups.learn(retention);
            group.cluster.registry.learn(view, has_rows, &mut group.cluster.map);
            group.note_births(&view.shards);
        }
    }

    /// `Message::MapUpdate`, which is trusted like a `Message::Map`.
    pub(crate) fn update_heard(
        &mut self,
        group: &mut ShardGroup,
        from: NodeId,
        update: &MapUpdate,
        effects: &mut Effects,
    ) {
        if !group.cluster.registry.accepts(update) {
            return;
        }
        if let Some(has_rows) = believe(group, from, &update.view, effects) {
            group.cluster.access.learn(&update.access);
            group.cleanups.learn(&update.retention);
            group
                .cluster
                .registry
                .learn_update(update, has_rows, &mut group.cluster.map);
            group.note_births(&update.view.shards);
        }
    }
}

/// `None` if the view does not count as the directory's word, and then only its routes are learnt. Otherwise whether this node reads
/// the directory's rows itself.
fn believe(group: &mut ShardGroup, from: NodeId, view: &MapView, effects: &mut Effects) -> Option<bool> {
    let (shards, cluster, turn) = (&group.shards, &group.cluster, &turn!(group, effects));
    let own = shards.own_directory();
    if view.version == 0
        || !cluster
            .registry
            .believes(from, own, &cluster.peers, &cluster.life, turn)
    {
        group.cluster.map.learn_shards(view);
        group.routes_arrived();
        return None;
    }
    if cluster.registry.directory_shard(own).is_none() {
        // Before this life ends it must be on disk who is believed in the next.
        group.checkpoint.hurry();
    }
    Some(cluster.directory.is_some() && shards.follow_directory())
}
