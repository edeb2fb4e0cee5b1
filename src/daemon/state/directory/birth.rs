//! A new service: its shards begin as one entry of the directory.
//!
//! The entry fixes ids, ranges, copies and the first epoch. Each node that is named makes its copy when it hears of the shard at
//! that epoch and has none and never had one: all begin alike, as founders do, so the nodes need not coordinate. A node
//! that hears late finds a shard that has lived without it, as after any absence.
use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::Directory;
use super::rows::put;
use crate::rows::State;
use isx_protocol::error::{Code, WireError};
use isx_protocol::id::{Epoch, NodeId, ReplicaId, ShardId};
use isx_protocol::key::{self, KeyOrder, KeyRange, Position};
use isx_protocol::partial_map::SETLESS_NODES_MAX;
use isx_protocol::request::Response;
use isx_protocol::shard_map::{
    Membership, ReplicaDescriptor, ReplicaRole, ServiceInfo, ShardDescriptor, ShardMap, ShardSizes,
};

/// Most shards that a service begins with.
pub const FIRST_SHARDS_MAX: usize = 256;
/// The shards of a node whose sets are considered for a new shard.
const SETS_TRIED_MAX: usize = 16;

/// A service that is wanted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewService {
    /// Its name.
    pub name: String,
    /// Copies wanted of each shard.
    pub replicas: u32,
    /// Where its key space is cut.
    pub cuts: Vec<Position>,
    /// The nodes of each shard, in key order.
    pub nodes: Vec<Vec<NodeId>>,
}

impl NewService {
    /// About how long it is in an entry. Unit: bytes.
    pub fn size(&self) -> usize {
        let cuts: usize = self.cuts.iter().map(|cut| cut.0.len() + 4).sum();
        cuts + self.nodes.len() * 40 + 100
    }

    /// One that is asked for: copies go where there are fewest, in as many zones as there are, and to nodes that are up if those suffice.
    pub fn draft(
        map: &ShardMap,
        name: String,
        replicas: u32,
        cuts: Vec<Position>,
        is_up: &dyn Fn(NodeId) -> bool,
    ) -> Result<Self, WireError> {
        if let Err(error) = key::check_service(&name) {
            let text = format!("{error}; nothing was changed");
            return Err(WireError::new(Code::BadRequest, text));
        }
        let mut copies = copies_by_node(map, replicas);
        if copies.keys().filter(|&&node| is_up(node)).count() >= replicas as usize {
            copies.retain(|&node, _| is_up(node));
        }
        if copies.len() <= SETLESS_NODES_MAX {
            return Self::place(map, name, replicas, cuts, &mut copies);
        }
        Self::check(map, &name, replicas, &cuts, &copies)?;
        let nodes = spread_over_sets(map, replicas, cuts.len() + 1, &mut copies);
        Ok(Self {
            name,
            replicas,
            cuts,
            nodes,
        })
    }

    /// The same, for a service of whatever name. `copies`: as counted before; those of the new service are added.
    pub fn place(
        map: &ShardMap,
        name: String,
        replicas: u32,
        cuts: Vec<Position>,
        copies: &mut CopiesByNode<'_>,
    ) -> Result<Self, WireError> {
        Self::check(map, &name, replicas, &cuts, copies)?;
        Ok(Self::spread(name, replicas, cuts, copies))
    }

    fn check(
        map: &ShardMap,
        name: &str,
        replicas: u32,
        cuts: &[Position],
        copies: &CopiesByNode<'_>,
    ) -> Result<(), WireError> {
        let bad = |text: String| Err(WireError::new(Code::BadRequest, format!("{text}; nothing was changed")));
        if !(1..=7).contains(&replicas) || replicas.is_multiple_of(2) {
            return bad(format!("{replicas} copies: 1, 3, 5 or 7 can be kept"));
        }
        if cuts.len() >= FIRST_SHARDS_MAX || !are_cuts_of(name, cuts) {
            return bad(format!(
                "a service begins with up to {FIRST_SHARDS_MAX} shards, cut at keys in order"
            ));
        }
        if map.services.contains_key(name) {
            let text = format!("the service `{name}` exists already; nothing was changed");
            return Err(WireError::new(Code::Exists, text));
        }
        if (copies.len() as u32) < replicas {
            let text = format!("{replicas} copies are wanted and there are {} nodes", copies.len());
            return Err(WireError::new(Code::UnsafeOp, text));
        }
        Ok(())
    }

    /// Chooses the nodes, without the checks of [`NewService::place`].
    pub(super) fn spread(name: String, replicas: u32, cuts: Vec<Position>, copies: &mut CopiesByNode<'_>) -> Self {
        let nodes = (0..=cuts.len()).map(|_| take_emptiest(replicas, copies)).collect();
        Self {
            name,
            replicas,
            cuts,
            nodes,
        }
    }
}

/// The nodes for one shard, in as many zones as there are. Counts its replicas.
fn take_emptiest(replicas: u32, copies: &mut CopiesByNode<'_>) -> Vec<NodeId> {
    let mut chosen: Vec<NodeId> = Vec::new();
    for _ in 0..replicas {
        let zones: BTreeSet<&str> = chosen.iter().map(|node| copies[node].1).collect();
        let best = copies
            .iter()
            .filter(|(node, _)| !chosen.contains(node))
            .min_by_key(|(node, (count, zone))| (zones.contains(zone), *count, **node));
        let Some(node) = best.map(|(&node, _)| node) else { break };
        chosen.push(node);
        copies.entry(node).and_modify(|(count, _)| *count += 1);
    }
    chosen.sort();
    chosen
}

/// Puts each shard on the emptiest node, and on nodes that already share a shard with it, unless they are a twentieth above the mean.
fn spread_over_sets(map: &ShardMap, replicas: u32, shards: usize, copies: &mut CopiesByNode<'_>) -> Vec<Vec<NodeId>> {
    let total = copies.values().map(|(count, _)| count).sum::<usize>() + shards * replicas as usize;
    let fullest = total * 21 / 20 / copies.len() + 1;
    let zones = BTreeSet::from_iter(copies.values().map(|&(_, zone)| zone))
        .len()
        .min(replicas as usize);
    let mut all: Vec<Vec<NodeId>> = Vec::new();
    for _ in 0..shards {
        let emptiest = copies
            .iter()
            .min_by_key(|(_, (count, _))| count)
            .map_or(NodeId(0), |(&node, _)| node);
        let hosts = |shard: &ShardDescriptor| {
            Vec::from_iter(BTreeSet::from_iter(shard.replicas.iter().map(|at| at.node.host())))
        };
        let known = map.shards_on_host(emptiest).take(SETS_TRIED_MAX).map(hosts);
        let mut sets = all.iter().filter(|set| set.contains(&emptiest)).cloned().chain(known);
        let is_fit = |set: &Vec<NodeId>| {
            let has_room = |node: &NodeId| copies.get(node).is_some_and(|&(count, _)| count < fullest);
            set.len() == replicas as usize
                && set.iter().all(has_room)
                && BTreeSet::from_iter(set.iter().map(|node| copies[node].1)).len() == zones
        };
        let set = sets.find(is_fit);
        for node in set.iter().flatten() {
            copies.entry(*node).and_modify(|(count, _)| *count += 1);
        }
        all.push(set.unwrap_or_else(|| take_emptiest(replicas, copies)));
    }
    all
}

/// Whether these are ascending boundaries inside the service, all of one key order.
pub(super) fn are_cuts_of(name: &str, cuts: &[Position]) -> bool {
    let is_inside = |cut: &Position| {
        let (service, key) = cut.parts();
        service == name && key.is_some_and(|key| !key.is_empty()) && cut.is_cut_in(KeyOrder::of(cuts))
    };
    cuts.iter().all(is_inside) && cuts.is_sorted_by(|a, b| a < b)
}

/// Copies of shards by node, and the node's zone.
pub(crate) type CopiesByNode<'a> = BTreeMap<NodeId, (usize, &'a str)>;

/// How many copies each active host has, and its zone. A new service begins in lane 0.
/// Hosts that are drained to leave are left out, unless too few remain for `replicas`.
pub(crate) fn copies_by_node(map: &ShardMap, replicas: u32) -> CopiesByNode<'_> {
    let active = map
        .nodes
        .values()
        .filter(|node| node.membership == Membership::Active && node.id.lane() == 0 && !node.is_given_up());
    let needs_all = active.clone().filter(|node| node.stays()).count() < replicas as usize;
    active
        .filter(|node| needs_all || node.stays())
        .map(|node| (node.id, (map.replicas_on_host(node.id), node.zone.as_str())))
        .collect()
}

impl Directory {
    pub(super) fn create_service(&mut self, new: &NewService, state: &mut dyn State) -> Response {
        let presplit = new.cuts.len() as u32 + 1;
        let number = self.next_id;
        if let Some(known) = self.map.services.get(&new.name) {
            // A repeat of the request finds what it made.
            let first = self.map.find(&Position::new(&new.name, ""));
            let is_same_order = first.is_none_or(|first| first.range.order() == KeyOrder::of(&new.cuts));
            if (known.replicas, known.presplit, known.dropping) == (new.replicas, presplit, None) && is_same_order {
                return Response::Asked;
            }
            let text = format!("the service `{}` exists already; nothing was changed", new.name);
            return Response::Error(WireError::new(Code::Exists, text));
        }
        let is_gone = |node: &&NodeId| {
            let known = self.map.nodes.get(node);
            known.is_none_or(|known| known.membership == Membership::Gone)
        };
        if let Some(node) = new.nodes.iter().flatten().find(is_gone) {
            let text = format!("{node} is no member of this cluster; nothing was changed");
            return Response::Error(WireError::new(Code::NoSuchNode, text));
        }
        let mut bounds = vec![Position::new(&new.name, "")];
        bounds.extend(new.cuts.iter().cloned());
        bounds.push(Position::end_of(&new.name));
        let mut shards = Vec::new();
        for (pair, nodes) in bounds.windows(2).zip(&new.nodes) {
            let range = KeyRange {
                start: pair[0].clone(),
                end: pair[1].clone(),
            };
            shards.push(self.new_shard(range, self.map.first_epoch(&new.name), nodes));
        }
        let service = ServiceInfo {
            number,
            dropping: None,
            kept_because: String::new(),
            name: new.name.clone(),
            replicas: new.replicas,
            presplit,
            sizes: ShardSizes::usual(KeyOrder::of(&new.cuts)),
        };
        put(state, b'v', new.name.as_bytes(), &service);
        self.map.services.insert(new.name.clone(), service);
        self.learn_shards(&shards, state);
        self.changed(state);
        Response::Asked
    }

    pub(super) fn new_shard(&mut self, range: KeyRange, epoch: Epoch, nodes: &[NodeId]) -> ShardDescriptor {
        let id = ShardId(self.allocate());
        let replicas: Vec<ReplicaDescriptor> = nodes
            .iter()
            .map(|&node| ReplicaDescriptor {
                node,
                id: ReplicaId(self.allocate()),
                role: ReplicaRole::Voter,
            })
            .collect();
        ShardDescriptor {
            id,
            range,
            epoch,
            newest_replica: replicas.iter().map(|replica| replica.id).max().unwrap_or_default(),
            replicas,
            sealed: None,
            frozen: self
                .unfinished_restore()
                .map(|_| isx_protocol::shard_map::Frozen::Restoring),
            absorbed: Vec::new(),
            quarantined: Vec::new(),
        }
    }

    pub(super) fn allocate(&mut self) -> u64 {
        self.next_id += 1;
        self.next_id - 1
    }
}

#[test]
fn a_new_service_avoids_a_drained_node_if_it_can() {
    use isx_protocol::op::{Intent, Overlay};
    use isx_protocol::shard_map::NodeInfo;

    let mut map = ShardMap::default();
    for (id, intent) in (1..).map(NodeId).zip([Intent::DrainAll, Intent::Stay, Intent::Stay]) {
        let node = NodeInfo {
            id,
            name: id.to_string(),
            address: String::new(),
            zone: id.to_string(),
            membership: Membership::Active,
            store_id: 1,
            version: String::new(),
            overlay: Overlay {
                intent,
                ..Overlay::default()
            },
            key: None,
            signs: false,
        };
        map.nodes.insert(id, node);
    }
    let nodes = |replicas| {
        NewService::draft(&map, "click".into(), replicas, Vec::new(), &|_| true)
            .unwrap()
            .nodes
    };
    assert_eq!(nodes(1), [[NodeId(2)]]);
    assert_eq!(nodes(3), [[1, 2, 3].map(NodeId)]);
}
