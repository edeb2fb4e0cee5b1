//! Tells nodes what has changed in the map. None of this is stored, so it reaches back only to the reading of the rows.
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::Directory;
use crate::knobs;
use crate::limits::WHOLE_MAP_NODES_MAX;
use isx_protocol::id::{DIRECTORY_SHARD, NodeId, ShardId};
use isx_protocol::key::Position;
use isx_protocol::partial_map::{Extent, MapUpdate};
use isx_protocol::shard_map::{MapView, NodeInfo, ServiceInfo, ShardDescriptor, ShardMap};

/// Whether a cluster is too large for every node to know every shard. Released clients get all shards of a smaller one at their start.
pub fn is_large(map: &ShardMap) -> bool {
    map.shard_count() > knobs::cached_shards_max() || map.nodes.len() > WHOLE_MAP_NODES_MAX
}

/// The version at which each part of the map last changed.
#[derive(Debug, Default)]
pub(super) struct Changes {
    /// The version at which the rows were read.
    loaded: u64,
    shards: BTreeMap<ShardId, u64>,
    by_version: BTreeSet<(u64, ShardId)>,
    /// The changes that concern each lane. `None` has those that concern all.
    logs: BTreeMap<Option<NodeId>, Log>,
    nodes: BTreeMap<NodeId, (u64, NodeInfo)>,
    services: BTreeMap<String, (u64, ServiceInfo)>,
    /// The latest version in `nodes` and `services`.
    base_version: u64,
    /// Shards that may have left the map since [`Changes::take_departed`]. `None` stands for any.
    departed: Option<BTreeSet<ShardId>>,
}

#[derive(Debug, Default)]
struct Log {
    /// Changes up to this version may be missing.
    floor: u64,
    entries: VecDeque<(u64, ShardId)>,
}

impl Changes {
    pub(super) fn new(map: &ShardMap) -> Self {
        let mut changes = Self {
            loaded: map.version,
            ..Self::default()
        };
        changes.compare_base(map);
        changes
    }

    pub(super) fn latest_version(&self) -> u64 {
        self.by_version.last().map_or(0, |&(version, _)| version)
    }

    /// Records that `shard` has taken the place of the `replaced` descriptors.
    pub(super) fn learn(&mut self, version: u64, shard: &ShardDescriptor, replaced: &[ShardDescriptor]) {
        for old in replaced.iter().filter(|old| old.id != shard.id) {
            self.forget(old.id);
        }
        if let Some(before) = self.shards.insert(shard.id, version) {
            self.by_version.remove(&(before, shard.id));
        }
        self.by_version.insert((version, shard.id));
        for known in replaced.iter().chain([shard]) {
            let lanes = known.replicas.iter().map(|replica| Some(replica.node));
            for lane in lanes.chain(known.is_known_everywhere().then_some(None)) {
                self.logs.entry(lane).or_default().push(version, known.id);
            }
        }
    }

    pub(super) fn forget(&mut self, shard: ShardId) {
        if let Some(version) = self.shards.remove(&shard) {
            self.by_version.remove(&(version, shard));
        }
        if let Some(departed) = &mut self.departed {
            departed.insert(shard);
        }
    }

    pub(super) fn take_departed(&mut self) -> Option<BTreeSet<ShardId>> {
        self.departed.replace(BTreeSet::new())
    }

    /// Finds the nodes and services that a command has changed.
    pub(super) fn compare_base(&mut self, map: &ShardMap) {
        self.services.retain(|name, _| map.services.contains_key(name));
        if compare(&mut self.nodes, &map.nodes, map.version) | compare(&mut self.services, &map.services, map.version) {
            self.base_version = map.version;
        }
    }

    /// The shards that concern a lane and have changed after `version`. `None` if that is no longer known.
    fn of_lane(&self, lane: NodeId, version: u64) -> Option<BTreeSet<ShardId>> {
        let logs = || [Some(lane), None].into_iter().filter_map(|key| self.logs.get(&key));
        let is_known = version >= self.loaded.max(1) && logs().all(|log| version >= log.floor);
        let recent = logs().flat_map(|log| log.entries.iter().rev().take_while(|&&(at, _)| at > version));
        is_known.then(|| recent.map(|&(_, shard)| shard).collect())
    }
}

impl Log {
    fn push(&mut self, version: u64, shard: ShardId) {
        if self.entries.back() != Some(&(version, shard)) {
            self.entries.push_back((version, shard));
        }
        if self.entries.len() > knobs::node_changes_max()
            && let Some((dropped, _)) = self.entries.pop_front()
        {
            self.floor = dropped;
        }
    }
}

/// Updates `known`, and returns whether anything was new.
fn compare<K: Ord + Clone, V: PartialEq + Clone>(
    known: &mut BTreeMap<K, (u64, V)>,
    current: &BTreeMap<K, V>,
    version: u64,
) -> bool {
    let mut earlier = known.iter().peekable();
    let is_new = |&(key, value): &(&K, &V)| {
        while earlier.next_if(|(known, _)| *known < key).is_some() {}
        earlier
            .peek()
            .is_none_or(|(known, (_, was))| (*known, was) != (key, value))
    };
    let news = Vec::from_iter(current.iter().filter(is_new));
    known.extend(news.iter().map(|&(key, value)| (key.clone(), (version, value.clone()))));
    !news.is_empty()
}

impl Directory {
    /// What a caller lacks if it has everything up to `version`: all of the map where that is too long ago. All nodes
    /// and services are always in it. Schemas are in it that are newer than `revision`.
    pub fn view_since(&self, version: u64, revision: u64) -> MapView {
        let view = self.changes_since(version, revision);
        MapView {
            nodes: self.map.nodes.values().cloned().collect(),
            services: self.map.services.values().cloned().collect(),
            ..view
        }
    }

    /// [`Directory::view_since`] without the nodes and services that have not changed.
    pub fn changes_since(&self, version: u64, revision: u64) -> MapView {
        if version < self.changes.loaded {
            return MapView {
                schemas: self.map.schemas_since(revision),
                ..self.map.view()
            };
        }
        let news = self.changes.by_version.range((version.saturating_add(1), ShardId(0))..);
        let news = BTreeSet::from_iter(news.map(|&(_, shard)| shard));
        MapView {
            shards: news.iter().filter_map(|&id| self.map.shard(id)).cloned().collect(),
            ..self.base_since(version, revision)
        }
    }

    /// Whether nodes get [`Directory::update_for`], and not the whole map.
    pub fn has_partial_maps(&self) -> bool {
        is_large(&self.map)
    }

    /// What concerns one lane of a large cluster, which has the map up to `version`.
    pub fn update_for(&self, lane: NodeId, version: u64, revision: u64) -> MapUpdate {
        let (extent, ids) = match self.changes.of_lane(lane, version) {
            Some(ids) => (Extent::Since(version), ids),
            None => {
                let firsts = self.map.services.keys();
                let firsts = firsts.filter_map(|name| self.map.find(&Position::new(name, "")));
                let ids = self.map.shards_on(lane).chain(firsts).map(|shard| shard.id);
                (Extent::All, ids.chain([DIRECTORY_SHARD]).collect())
            }
        };
        // The receiver checks the version only of a `Since`, so an `All` must be enough for a node that has just restarted.
        let (version, revision) = if extent == Extent::All {
            (0, 0)
        } else {
            (version, revision)
        };
        MapUpdate {
            extent,
            view: MapView {
                shards: ids.iter().filter_map(|&id| self.map.shard(id)).cloned().collect(),
                ..self.base_since(version, revision)
            },
            unlisted: ids.into_iter().filter(|&id| self.map.shard(id).is_none()).collect(),
            access: self.access.clone(),
            retention: self.retention.clone(),
        }
    }

    fn base_since(&self, version: u64, revision: u64) -> MapView {
        let mut view = MapView {
            version: self.map.version,
            dropped: self.map.view_dropped(),
            schemas: self.map.schemas_since(revision),
            policy: Box::new(self.map.policy.clone()),
            ..MapView::default()
        };
        let mut services = BTreeMap::new();
        if self.changes.base_version > version {
            let nodes = self.changes.nodes.values().filter(|(at, _)| *at > version);
            view.nodes = nodes.map(|(_, node)| node.clone()).collect();
            let changed = self.changes.services.iter().filter(|(_, (at, _))| *at > version);
            services.extend(changed.map(|(name, (_, service))| (name, service)));
        }
        // The receiver removes a service whose name was once dropped, unless it is in the view.
        let reused = self.map.dropped.keys();
        services.extend(reused.filter_map(|name| self.map.services.get_key_value(name)));
        view.services = services.into_values().cloned().collect();
        view
    }
}
