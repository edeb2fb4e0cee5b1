//! The directory as this node takes part in it: what it was told, whom it believes, and what it has to tell.
use std::collections::{BTreeMap, BTreeSet};

use super::life::Life;
use super::peers::Peers;
use crate::turn::Turn;
use isx_protocol::access_list::AccessList;
use isx_protocol::id::{DIRECTORY_SHARD, Epoch, NodeId, ShardId};
use isx_protocol::message::{Message, Report};
use isx_protocol::partial_map::{Extent, MapUpdate};
use isx_protocol::reclaim::Retention;
use isx_protocol::shard_map::{MapView, ShardDescriptor, ShardMap};
use isx_state::directory::Directory;
use isx_state::directory::changes::is_large;
use isx_state::knobs;
use isx_state::limits::MESH_NODES_MAX;
use isx_state::time::{Span, Time};

/// What this node knows of what the directory knows.
#[derive(Debug, Default)]
pub(crate) struct Registry {
    /// Epochs that the directory has heard of, as far as this node knows.
    epochs: BTreeMap<ShardId, Epoch>,
    /// Shards as the directory told them: their leaders have it on disk that they are like that.
    told: ShardMap,
    /// Since when others say that the directory has moved on and none of its holders does, or when one was last asked; and how
    /// many were.
    doubt: Option<(Time, usize)>,
    /// Up to which shard the last report told what is led here.
    told_up_to: ShardId,
    /// Set while the node's map is partial: the version up to which it has all shards.
    whole_until: Option<u64>,
}

impl Registry {
    // --- what the directory says -------------------------------------------------------------------------------

    /// Shards and nodes as the directory told them.
    pub(crate) fn told(&self) -> &ShardMap {
        &self.told
    }

    /// A shard as it was when the cluster began, or as an earlier life of this node was told.
    pub(crate) fn remember(&mut self, shard: &ShardDescriptor) {
        self.told.learn_shard(shard);
    }

    /// Learns from the directory's rows, where they are here. Returns the shards that are new.
    pub(crate) fn read(&mut self, directory: &Directory, map: &mut ShardMap) -> Vec<ShardDescriptor> {
        let since = self.whole_until.unwrap_or(self.told.version);
        let view = match is_large(&directory.map) && since > 0 {
            true => directory.changes_since(since, map.schema_revision()),
            false => directory.view_since(since, map.schema_revision()),
        };
        // Updates may have run ahead of the rows.
        self.whole_until = self
            .whole_until
            .and((view.version < self.told.version).then_some(view.version));
        self.learn_epochs(&view);
        self.told.learn(&view);
        map.index_by_node();
        map.learn(&view);
        view.shards
    }

    pub(crate) fn is_partial(&self) -> bool {
        self.whole_until.is_some()
    }

    /// Whether the directory's rows have shards that a partial map lacks, or show that it lacks none.
    pub(crate) fn is_behind(&self, directory: &Directory) -> bool {
        let version = directory.map.version;
        self.whole_until
            .is_some_and(|whole| whole < version || version >= self.told.version)
    }

    /// Whether an update fits what this node has. An older one could list a replica again whose removal no later update repeats.
    pub(crate) fn accepts(&self, update: &MapUpdate) -> bool {
        let has_gap = matches!(update.extent, Extent::Since(version) if version > self.told.version);
        !has_gap && update.view.version >= self.told.version
    }

    /// Learns an update that it [accepts](Registry::accepts), from a holder of the directory.
    pub(crate) fn learn_update(&mut self, update: &MapUpdate, has_rows: bool, map: &mut ShardMap) {
        let view = &update.view;
        if update.extent == Extent::Answer {
            self.learn_epochs(view);
            self.told.learn_shards(view);
            return map.learn_shards(view);
        }
        if !has_rows {
            self.whole_until.get_or_insert(self.told.version);
            // What is forgotten here is looked up again, if this node has a replica of it.
            if update.extent == Extent::All && view.from.is_none() {
                self.whole_until = Some(0);
                self.told.retain(|shard| shard.id == DIRECTORY_SHARD);
            }
            let changed = view
                .shards
                .iter()
                .map(|shard| shard.id)
                .chain(update.unlisted.iter().copied());
            for shard in changed.filter(|&shard| shard != DIRECTORY_SHARD) {
                self.told.forget_shard(shard);
            }
        }
        self.learn(view, has_rows, map);
    }

    /// Forgets the shards of other nodes, once they outnumber the `own` ones. The caller may then do the same with its map.
    pub(crate) fn trim(&mut self, own: usize, is_own: impl Fn(&ShardDescriptor) -> bool) {
        self.whole_until = Some(0);
        if self.epochs.len() > 2 * own + knobs::node_changes_max() {
            self.told.retain(is_own);
            self.epochs.retain(|&shard, _| self.told.shard(shard).is_some());
        }
    }

    /// Learns from a holder of the directory. `has_rows`: this node reads the directory's rows, and they say who is a member.
    pub(crate) fn learn(&mut self, view: &MapView, has_rows: bool, map: &mut ShardMap) {
        self.learn_epochs(view);
        for map in [&mut self.told, map] {
            if has_rows {
                for (name, dropped) in &view.dropped {
                    map.learn_dropped(name, *dropped);
                }
                map.learn_shards(view);
            } else {
                map.learn(view);
            }
        }
    }

    fn learn_epochs(&mut self, view: &MapView) {
        for shard in &view.shards {
            let known = self.epochs.entry(shard.id).or_default();
            *known = shard.epoch.max(*known);
        }
    }

    // --- who speaks for the directory --------------------------------------------------------------------------

    /// The directory's shard by its own log, or as one of its holders has told it. The node's map has in addition what others
    /// say.
    pub(crate) fn directory_shard<'a>(&'a self, own: Option<&'a ShardDescriptor>) -> Option<&'a ShardDescriptor> {
        let known = own.into_iter().chain(self.told.shard(DIRECTORY_SHARD));
        known.max_by_key(|shard| shard.epoch)
    }

    /// Whether a node is believed what the directory says: it holds a copy of it, as far as this node knows.
    ///
    /// The directory may have moved on while this node was away. That takes a majority of its holders, so one of those that
    /// are still there knows the next ones ([`Registry::next_voucher`]) unless a majority is gone. Only then any node is
    /// believed.
    pub(crate) fn believes(
        &self,
        from: NodeId,
        own: Option<&ShardDescriptor>,
        peers: &Peers,
        life: &Life,
        turn: &Turn,
    ) -> bool {
        let Some(shard) = self.directory_shard(own) else {
            // It has just joined, and has nothing to lose.
            return true;
        };
        let is_gone = |node: NodeId| {
            let heard = peers.heard_at(node).unwrap_or(life.started());
            node != turn.config.node && turn.now().since(heard) > HOLDER_GONE_AFTER
        };
        let voters = shard.replicas.iter().filter(|replica| replica.role.votes());
        let gone = voters.clone().filter(|replica| is_gone(replica.node)).count();
        shard.replica_on(from).is_some() || 2 * gone > voters.count()
    }

    /// The holder of the directory that is to tell all that it knows: others have said for a while that the directory has
    /// moved on, and no node that is believed has.
    pub(crate) fn next_voucher(
        &mut self,
        map: &ShardMap,
        own: Option<&ShardDescriptor>,
        peers: &Peers,
        now: Time,
    ) -> Option<NodeId> {
        let said = map.shard(DIRECTORY_SHARD).map(|shard| shard.epoch);
        let known = self.directory_shard(own);
        let Some(known) = known.filter(|known| said > Some(known.epoch)) else {
            self.doubt = None;
            return None;
        };
        let holders = known.replicas.iter().map(|replica| replica.node);
        let holders: Vec<NodeId> = holders.filter(|&node| peers.is_connected(node)).collect();
        let (since, asked) = *self.doubt.get_or_insert((now, 0));
        if now.since(since) < ASK_VOUCHER_EVERY || holders.is_empty() {
            return None;
        }
        self.doubt = Some((now, asked + 1));
        Some(holders[asked % holders.len()])
    }

    // --- what the directory is told ----------------------------------------------------------------------------

    /// Whether the directory may not have heard of the shard as it is.
    pub(crate) fn is_untold(&self, shard: &ShardDescriptor) -> bool {
        self.epochs.get(&shard.id).is_none_or(|&known| known < shard.epoch)
    }

    /// The next so many of the shards that are led here, going round: a report names no more.
    pub(crate) fn next_round(&mut self, led: &BTreeSet<ShardId>, count: usize) -> Vec<ShardId> {
        let from = self.told_up_to;
        let behind = led.range(from..).skip_while(|&&shard| shard == from);
        let round: Vec<ShardId> = behind.chain(led.range(..=from)).take(count).copied().collect();
        self.told_up_to = round.last().copied().unwrap_or_default();
        round
    }

    // --- reports of other nodes --------------------------------------------------------------------------------

    /// A report comes to a node that does not lead the directory. Its sender may have just started, and know the members of
    /// long ago. The directory may be with none of them by now, so that it would tell its leader nothing and hear nothing from
    /// there. In a large cluster it learns only the members and where the directory is.
    pub(crate) fn greet(
        &self,
        (report, is_large): (&Report, bool),
        map: &ShardMap,
        access: &AccessList,
        retention: &Retention,
        turn: &mut Turn,
    ) {
        if report.map_version == 0 && self.told.version > 0 {
            let mut view = if is_large { self.told.head() } else { self.told.view() };
            view.schemas = map.schemas_since(report.schema_revision);
            tell(report.node, view, map, access, retention, turn);
        }
    }
}

/// Adds the leaders of the view's shards.
pub(crate) fn with_leaders(mut view: MapView, map: &ShardMap) -> MapView {
    let leader = |shard: &ShardDescriptor| map.leader(shard.id).map(|(term, node)| (shard.id, term, node));
    view.leaders = view.shards.iter().filter_map(leader).collect();
    view
}

/// Sends a node of a large cluster its update.
pub(crate) fn tell_update(to: NodeId, mut update: MapUpdate, map: &ShardMap, turn: &mut Turn) {
    for view in with_leaders(std::mem::take(&mut update.view), map).parts() {
        turn.send(to, Message::MapUpdate(Box::new(MapUpdate { view, ..update.clone() })));
    }
}

/// Sends a node this much of the map.
pub(crate) fn tell(
    to: NodeId,
    mut view: MapView,
    map: &ShardMap,
    access: &AccessList,
    retention: &Retention,
    turn: &mut Turn,
) {
    // A node that gets reports only from its neighbours would not learn the other leaders.
    if map.nodes.len() > MESH_NODES_MAX {
        view = with_leaders(view, map);
    }
    for part in view.parts() {
        match access.version.max(retention.version) {
            0 => turn.send(to, Message::Map(part)),
            _ => turn.send(
                to,
                Message::MapWithAccess(Box::new((part, access.clone(), retention.clone()))),
            ),
        }
    }
}

/// A holder of the directory that was not heard from for so long may have left the cluster.
const HOLDER_GONE_AFTER: Span = Span::secs(60);
/// One holder after the other is asked for all of the map.
const ASK_VOUCHER_EVERY: Span = Span::secs(2);
