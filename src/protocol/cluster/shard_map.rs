//! Which shard holds a key range, who holds the shard, where those nodes are: each at an epoch or version, so that
//! of two opinions the newer one is known.
use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::id::{DIRECTORY_SHARD, Epoch, KeyHash, NodeId, ShardId};
use crate::key::{KeyOrder, KeyRange, Position};
use crate::op::{Intent, Overlay};
use crate::policy::Policy;
use crate::schema::bundle::SchemaText;

mod large;

pub use crate::shard::{ABSORBED_KEPT, Frozen, ReplicaDescriptor, ReplicaRole, Sealed, ShardDescriptor};

/// Where a node stands in the life of a member; how well it is, is another question (`Health`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Membership {
    /// Asked to join.
    Pending,
    /// Let in, not yet heard from.
    Joining,
    /// A full member.
    Active,
    /// Handing everything over.
    Leaving,
    /// Left for good; its id is never used again.
    Gone,
}

impl Membership {
    /// All of them, in the order of a member's life.
    pub const ALL: [Membership; 5] = [
        Membership::Pending,
        Membership::Joining,
        Membership::Active,
        Membership::Leaving,
        Membership::Gone,
    ];

    /// Whether the node is a member: one that waits to be let in is none yet, and one that has left is none any more. Others have
    /// nothing to answer with.
    pub fn is_member(self) -> bool {
        !matches!(self, Membership::Pending | Membership::Gone)
    }
}

/// What the directory knows of a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeInfo {
    /// The node.
    pub id: NodeId,
    /// The operator's name for it; also in its certificate.
    pub name: String,
    /// `host:port` at which peers and clients reach it.
    pub address: String,
    /// Failure domain.
    pub zone: String,
    /// Where it stands in the life of a member.
    pub membership: Membership,
    /// Identity of its store; 0 until it registered. A store with another identity under the same node id has lost
    /// what it promised (a wiped or restored disk) and is refused.
    pub store_id: u128,
    /// Version of its software, as it said when it registered.
    pub version: String,
    /// What the operator wants of it.
    pub overlay: Overlay,
    /// The key that its certificate must be for; `None` until it registered. Another key is another host.
    pub key: Option<KeyHash>,
    /// Whether it holds the authority's key, so that hosts can join at it.
    pub signs: bool,
}

impl NodeInfo {
    /// Whether it is to go on holding copies: a member that is neither leaving nor emptied. One that is drained for a restart stays.
    pub fn stays(&self) -> bool {
        self.membership == Membership::Active && self.overlay.intent != Intent::DrainAll
    }
}

/// How many copies a shard can have: an even number tolerates no more losses than the odd one below it.
pub fn check_copies(replicas: u32) -> Result<(), String> {
    match replicas {
        1 | 3 | 5 | 7 => Ok(()),
        _ => Err(format!("the number of replicas must be 1, 3, 5 or 7, not {replicas}")),
    }
}

/// The same for the first nodes of a cluster. Two of them have two copies: with one, a lost disk is lost data.
pub fn check_first_copies(replicas: u32, nodes: usize) -> Result<(), String> {
    match replicas as usize {
        copies if copies > nodes => Err(format!(
            "{replicas} copies need as many nodes, and the cluster begins with {nodes}"
        )),
        2 if nodes == 2 => Ok(()),
        _ => check_copies(replicas),
    }
}

/// The replicas of a restored service: as many as it had, or the most that the cluster allows.
pub fn restored_copies(replicas: u32, nodes: usize) -> u32 {
    (1..=replicas.min(7))
        .rev()
        .find(|&copies| copies == replicas && copies as usize <= nodes || check_first_copies(copies, nodes).is_ok())
        .unwrap_or(0)
}

/// The default number of replicas.
pub fn usual_copies(nodes: usize) -> u32 {
    nodes.clamp(1, 3) as u32
}

/// A kind of entity with its own key space.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceInfo {
    /// Name, also the first part of every position.
    pub name: String,
    /// Copies wanted of each of its shards.
    pub replicas: u32,
    /// Shards it began with.
    pub presplit: u32,
    /// How its shards are cut.
    pub sizes: ShardSizes,
    /// Given by the directory, and anew whenever a drop was given up: a late copy of an order to drop is about no other one.
    pub number: u64,
    /// The number of the drop that is under way.
    pub dropping: Option<u64>,
    /// Why the latest drop was given up; empty: there was none.
    pub kept_because: String,
}

/// What is remembered of a name whose service was dropped, for ever: a node that was away must hear of it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Dropped {
    /// Shards of this name with a lower id are no more.
    pub below: u64,
    /// Its schemas up to this revision are no more.
    pub revision: u64,
    /// Shards of this name that are new begin here. Later than all that were: who has not heard of the drop yet takes a new
    /// shard for the latest news of its keys, and not for one that an old shard has absorbed.
    pub epoch: Epoch,
}

/// When a service's shards are split and merged without being asked.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardSizes {
    /// A larger shard is cut. Unit: bytes.
    pub split_bytes: u64,
    /// A busier shard is cut. Unit: requests per second; 0: never.
    pub split_load: u64,
    /// Two neighbours that are smaller together become one, at most half of `split_bytes`. Unit: bytes; 0: never.
    pub merge_bytes: u64,
    /// Never fewer shards than this.
    pub min_shards: u32,
}

impl ShardSizes {
    /// Those of a new service.
    pub fn usual(order: KeyOrder) -> Self {
        Self {
            min_shards: if order == KeyOrder::Hashed { 2 } else { 1 },
            ..Self::default()
        }
    }
}

impl Default for ShardSizes {
    fn default() -> Self {
        Self {
            split_bytes: 512 << 20,
            split_load: 20_000,
            merge_bytes: 0,
            min_shards: 1,
        }
    }
}

/// A cache of ranges, members and addresses; every node and client has one, and learns by being corrected.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ShardMap {
    /// Version of the directory's state that this one includes.
    pub version: u64,
    shards: BTreeMap<ShardId, ShardDescriptor>,
    by_start: BTreeMap<Position, ShardId>,
    /// Last known leader of each shard, with the term in which it led.
    leaders: BTreeMap<ShardId, (u64, NodeId)>,
    /// Shards that were absorbed, and by whom: late news of them are no news.
    gone: BTreeMap<ShardId, ShardId>,
    /// The version of which parts are being learnt, and where the next one begins.
    gathered: Option<(u64, Position)>,
    /// Descriptors taken in so far; see [`ShardMap::changes`].
    changes: u64,
    /// The shards of each lane, by host and lane. See [`ShardMap::index_by_node`].
    by_node: Option<BTreeMap<(NodeId, NodeId), BTreeSet<ShardId>>>,
    /// Members by id.
    pub nodes: BTreeMap<NodeId, NodeInfo>,
    /// Services by name.
    pub services: BTreeMap<String, ServiceInfo>,
    /// Names whose services were dropped; some are in use again.
    pub dropped: BTreeMap<String, Dropped>,
    /// Newest schema of each service that has one.
    pub schemas: BTreeMap<String, SchemaText>,
    /// What the operator has laid down.
    pub policy: Policy,
}

/// All or part of a map on its way to a node or client.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MapView {
    /// Version of the directory's state that this was taken from; 0 where a node tells what it knows by itself.
    pub version: u64,
    /// Shards.
    pub shards: Vec<ShardDescriptor>,
    /// Shard, term, leader.
    pub leaders: Vec<(ShardId, u64, NodeId)>,
    /// Members.
    pub nodes: Vec<NodeInfo>,
    /// Services.
    pub services: Vec<ServiceInfo>,
    /// Names whose services were dropped.
    pub dropped: Vec<(String, Dropped)>,
    /// Schemas; of those that the receiver has already, none.
    pub schemas: Vec<SchemaText>,
    /// What the operator has laid down.
    pub policy: Box<Policy>,
    /// Shards that begin before this are in the parts before; `None`: this is the first part, or all.
    pub from: Option<Position>,
    /// Shards that begin here and behind it are in the parts to come; `None`: this is the last part, or all.
    pub next: Option<Position>,
}

/// A correction of the asker's map.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RouteHint {
    /// The shard that holds what was asked for.
    pub shard: ShardDescriptor,
    /// Its leader and the term, where known.
    pub leader: Option<(u64, NodeId)>,
}

impl RouteHint {
    /// Where requests for this position should go, as far as the map says.
    pub fn find(map: &ShardMap, position: &Position) -> Option<Box<Self>> {
        let shard = map.find(position)?;
        Some(Box::new(Self {
            shard: shard.clone(),
            leader: map.leader(shard.id),
        }))
    }

    /// Corrects a map.
    pub fn correct(&self, map: &mut ShardMap) {
        map.learn_shard(&self.shard);
        if let Some((term, node)) = self.leader {
            map.learn_leader(self.shard.id, term, node);
        }
    }
}

/// Shards in one part of a map. Unit: bytes.
pub const MAP_PART_BYTES: usize = 1 << 20;
/// What is in every part: nodes, services, names of dropped services, rules and marks. The directory takes no more of them.
/// Unit: bytes.
pub const MAP_BASE_BYTES_MAX: usize = 2 << 20;
/// The newest schemas of all services together, which a node that starts is told at once. Unit: bytes.
pub const SCHEMAS_BYTES_MAX: usize = 4 << 20;

// The leaders of a part's shards take less than half of what the shards do.
const _: () = assert!(
    MAP_PART_BYTES * 3 / 2 + MAP_BASE_BYTES_MAX + SCHEMAS_BYTES_MAX + (64 << 10) < crate::codec::FRAME_BYTES_MAX
);

impl MapView {
    /// The same in parts that fit a frame each. Applied in order, they equal the whole view.
    pub fn parts(mut self) -> Vec<MapView> {
        if self.shards.iter().map(ShardDescriptor::size).sum::<usize>() <= MAP_PART_BYTES {
            return vec![self];
        }
        let mut leaders: BTreeMap<ShardId, (u64, NodeId)> = BTreeMap::new();
        leaders.extend(self.leaders.drain(..).map(|(id, term, node)| (id, (term, node))));
        let mut shards = std::mem::take(&mut self.shards);
        shards.sort_by(|a, b| a.range.start.cmp(&b.range.start));
        let (mut parts, mut size) = (Vec::new(), 0);
        let whole = MapView {
            schemas: std::mem::take(&mut self.schemas),
            ..self.clone()
        };
        let mut part = self.clone();
        for shard in shards {
            size += shard.size();
            let may_end = part
                .shards
                .last()
                .is_some_and(|last| last.range.start < shard.range.start);
            if size > MAP_PART_BYTES && may_end {
                part.next = Some(shard.range.start.clone());
                let from = part.next.clone();
                let following = MapView { from, ..self.clone() };
                parts.push(std::mem::replace(&mut part, following));
                size = shard.size();
            }
            let leader = leaders.get(&shard.id);
            part.leaders.extend(leader.map(|&(term, node)| (shard.id, term, node)));
            part.shards.push(shard);
        }
        part.schemas = whole.schemas;
        parts.push(part);
        parts
    }
}

impl ShardMap {
    /// What this map knows of shards that begin at `from` and behind it, as much as fits a frame.
    pub fn part(&self, from: Option<&Position>) -> MapView {
        let mut part = MapView {
            from: from.cloned(),
            ..self.base()
        };
        let mut size = 0;
        for (start, id) in self.by_start.range(from.cloned().unwrap_or_default()..) {
            let Some(shard) = self.shards.get(id) else { continue };
            size += shard.size();
            if size > MAP_PART_BYTES && !part.shards.is_empty() {
                part.next = Some(start.clone());
                break;
            }
            let leader = self.leaders.get(id);
            part.leaders.extend(leader.map(|&(term, node)| (*id, term, node)));
            part.shards.push(shard.clone());
        }
        part
    }

    /// How much of it is in every part. Unit: bytes.
    pub fn base_bytes(&self) -> usize {
        crate::codec::encode(&self.base()).len()
    }

    fn base(&self) -> MapView {
        MapView {
            version: self.version,
            shards: Vec::new(),
            leaders: Vec::new(),
            nodes: self.nodes.values().cloned().collect(),
            services: self.services.values().cloned().collect(),
            dropped: self.view_dropped(),
            schemas: Vec::new(),
            policy: Box::new(self.policy.clone()),
            from: None,
            next: None,
        }
    }

    /// Whether with this view a whole one has been learnt, perhaps in parts.
    fn completes(&mut self, view: &MapView) -> bool {
        let gathered = self.gathered.take();
        let goes_on = match &view.from {
            None => true,
            Some(from) => gathered.is_some_and(|(version, at)| version == view.version && at == *from),
        };
        if goes_on {
            self.gathered = view.next.clone().map(|next| (view.version, next));
        }
        goes_on && view.next.is_none()
    }

    /// The shard that holds `position`, as far as this map knows.
    pub fn find(&self, position: &Position) -> Option<&ShardDescriptor> {
        let id = crate::key::last_at(&self.by_start, position)?;
        self.shards.get(id).filter(|shard| shard.range.contains(position))
    }

    /// Whether a service is known to be hashed.
    pub fn is_hashed(&self, service: &str) -> bool {
        // The map can lack the first shard, for example until the left half of a split has reported.
        let mut known = self
            .by_start
            .range(Position::new(service, "")..Position::end_of(service));
        let any = known.find_map(|(_, id)| self.shards.get(id));
        any.is_some_and(|shard| shard.range.order() == KeyOrder::Hashed)
    }

    /// The shard with this id.
    pub fn shard(&self, id: ShardId) -> Option<&ShardDescriptor> {
        self.shards.get(&id)
    }

    /// All shards in key order.
    pub fn shards(&self) -> impl Iterator<Item = &ShardDescriptor> {
        self.by_start.values().filter_map(|id| self.shards.get(id))
    }

    /// How many shards there are.
    pub fn shard_count(&self) -> usize {
        self.by_start.len()
    }

    /// Who led the shard when last heard of, and in which term.
    pub fn leader(&self, id: ShardId) -> Option<(u64, NodeId)> {
        self.leaders.get(&id).copied()
    }

    /// Takes in a descriptor; says whether it was news. Shards that overlap it with a lower epoch are forgotten: they
    /// are older views of the same keys.
    pub fn learn_shard(&mut self, shard: &ShardDescriptor) -> bool {
        let is_old = |known: &ShardDescriptor| known.epoch >= shard.epoch;
        if self.gone.contains_key(&shard.id) || self.is_dropped(shard) || self.shards.get(&shard.id).is_some_and(is_old)
        {
            return false;
        }
        let overlapping = self.overlapping(shard);
        if overlapping.iter().any(|id| self.shards[id].epoch > shard.epoch) {
            return false;
        }
        for id in overlapping {
            if shard.has_taken(&self.shards[&id]) {
                self.gone.insert(id, shard.id);
            }
            self.forget_shard(id);
        }
        for &id in &shard.absorbed {
            self.gone.entry(id).or_insert(shard.id);
            self.forget_shard(id);
        }
        self.forget_shard(shard.id);
        self.by_start.insert(shard.range.start.clone(), shard.id);
        self.shards.insert(shard.id, shard.clone());
        self.add_to_index(shard);
        self.changes += 1;
        true
    }

    /// Other known shards that hold some of its keys. Known shards do not overlap each other, so at most one of them
    /// begins before this one and reaches into it.
    pub fn overlapping(&self, shard: &ShardDescriptor) -> Vec<ShardId> {
        let KeyRange { start, end } = &shard.range;
        let before = self.by_start.range(..start).next_back();
        let within = (start < end).then(|| self.by_start.range(start..end));
        let near = before.into_iter().chain(within.into_iter().flatten());
        let known = near.filter_map(|(_, id)| self.shards.get(id));
        known
            .filter(|other| other.id != shard.id && other.range.overlaps(&shard.range))
            .map(|other| other.id)
            .collect()
    }

    /// The epoch at which a service's first shards begin.
    pub fn first_epoch(&self, service: &str) -> Epoch {
        self.dropped.get(service).map_or(Epoch(1), |dropped| dropped.epoch)
    }

    /// Whether the shard went with its service.
    pub fn is_dropped(&self, shard: &ShardDescriptor) -> bool {
        let dropped = self.dropped.get(shard.range.service());
        shard.id != DIRECTORY_SHARD && dropped.is_some_and(|dropped| shard.id.0 < dropped.below)
    }

    /// Forgets the shards and the schema of a service that was dropped; gives the shards that were known.
    pub fn learn_dropped(&mut self, name: &str, dropped: Dropped) -> Vec<ShardId> {
        let known = self.dropped.get(name);
        if known.is_some_and(|known| known.below >= dropped.below) {
            return Vec::new();
        }
        self.dropped.insert(name.to_owned(), dropped);
        let mine = self.shards().filter(|shard| shard.range.service() == name);
        let mine: Vec<ShardId> = mine
            .filter(|shard| self.is_dropped(shard))
            .map(|shard| shard.id)
            .collect();
        for &id in &mine {
            // As if the directory had absorbed it.
            self.gone.insert(id, DIRECTORY_SHARD);
            self.forget_shard(id);
        }
        let schema = self.schemas.get(name);
        if schema.is_some_and(|schema| schema.revision <= dropped.revision) {
            self.schemas.remove(name);
        }
        self.changes += 1;
        mine
    }

    /// How many descriptors were taken in: a map that shows the same number again has the same shards.
    pub fn changes(&self) -> u64 {
        self.changes
    }

    /// Who absorbed a shard that is no more.
    pub fn absorber(&self, id: ShardId) -> Option<ShardId> {
        self.gone.get(&id).copied()
    }

    /// Drops a shard that is no more.
    pub fn forget_shard(&mut self, id: ShardId) {
        let Some(old) = self.shards.remove(&id) else { return };
        self.remove_from_index(&old);
        if self.by_start.get(&old.range.start) == Some(&id) {
            self.by_start.remove(&old.range.start);
        }
    }

    /// Takes in who leads; the higher term is right. Says whether it was news.
    pub fn learn_leader(&mut self, id: ShardId, term: u64, node: NodeId) -> bool {
        match self.leaders.get(&id) {
            Some(&(known, leader)) if known > term || (known == term && leader == node) => false,
            _ => {
                self.leaders.insert(id, (term, node));
                true
            }
        }
    }

    /// Forgets who leads, so that the next request asks around; only where `node` is still thought to lead.
    pub fn doubt_leader(&mut self, id: ShardId, node: NodeId) {
        if self.leaders.get(&id).is_some_and(|&(_, leader)| leader == node) {
            self.leaders.remove(&id);
        }
    }

    /// Takes only the shards' locations from another node's view.
    pub fn learn_shards(&mut self, view: &MapView) {
        // Descriptors with low epochs first, or a parent seen before its split would push out the child.
        let mut shards: Vec<&ShardDescriptor> = view.shards.iter().collect();
        shards.sort_by_key(|s| s.epoch);
        for shard in shards {
            self.learn_shard(shard);
        }
        for &(shard, term, node) in &view.leaders {
            self.learn_leader(shard, term, node);
        }
    }

    /// Merges another node's view into this map.
    pub fn learn(&mut self, view: &MapView) {
        for (name, dropped) in &view.dropped {
            self.learn_dropped(name, *dropped);
        }
        self.learn_shards(view);
        let completes = self.completes(view);
        if view.version >= self.version {
            // A part that was lost is told again to a node that knows only the version before.
            if completes {
                self.version = view.version;
            }
            self.policy.clone_from(&view.policy);
            for node in &view.nodes {
                self.nodes.insert(node.id, node.clone());
            }
            for service in &view.services {
                self.services.insert(service.name.clone(), service.clone());
            }
            // Services are always told of all at once.
            for name in self.dropped.keys() {
                if !view.services.iter().any(|service| service.name == *name) {
                    self.services.remove(name);
                }
            }
        }
        for schema in &view.schemas {
            let known = self.schemas.get(&schema.service);
            let dropped = self.dropped.get(&schema.service);
            if dropped.is_some_and(|dropped| schema.revision <= dropped.revision) {
                continue;
            }
            if known.is_none_or(|known| known.revision < schema.revision) {
                self.schemas.insert(schema.service.clone(), schema.clone());
            }
        }
    }

    /// The newest revision among the schemas known; 0: none is.
    pub fn schema_revision(&self) -> u64 {
        let known = self.schemas.values().map(|schema| schema.revision);
        let dropped = self.dropped.values().map(|dropped| dropped.revision);
        known.chain(dropped).max().unwrap_or(0)
    }

    /// Schemas that are newer than `revision`: they are long and seldom new.
    pub fn schemas_since(&self, revision: u64) -> Vec<SchemaText> {
        let newer = self.schemas.values().filter(|schema| schema.revision > revision);
        newer.cloned().collect()
    }

    /// Names whose services were dropped, as a view has them.
    pub fn view_dropped(&self) -> Vec<(String, Dropped)> {
        let named = self.dropped.iter().map(|(name, &dropped)| (name.clone(), dropped));
        named.collect()
    }

    /// Everything this map knows, but for schemas.
    pub fn view(&self) -> MapView {
        MapView {
            shards: self.shards().cloned().collect(),
            leaders: self
                .leaders
                .iter()
                .map(|(&id, &(term, node))| (id, term, node))
                .collect(),
            ..self.base()
        }
    }
}

impl ServiceInfo {
    /// What an operator can set: names and values.
    pub fn rows(&self) -> [(&'static str, String); 5] {
        [
            ("replicas", self.replicas.to_string()),
            ("split-size", format!("{} B", self.sizes.split_bytes)),
            ("split-rate", format!("{}/s", self.sizes.split_load)),
            ("merge-size", format!("{} B", self.sizes.merge_bytes)),
            ("min-shards", self.sizes.min_shards.to_string()),
        ]
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::ReplicaId;

    fn shard(id: u64, epoch: u64, start: &str, end: Option<&str>) -> ShardDescriptor {
        let end = end.map_or_else(|| Position::end_of("campaign"), |key| Position::new("campaign", key));
        let range = KeyRange {
            start: Position::new("campaign", start),
            end,
        };
        ShardDescriptor {
            id: ShardId(id),
            range,
            epoch: Epoch(epoch),
            replicas: Vec::new(),
            sealed: None,
            frozen: None,
            newest_replica: Default::default(),
            absorbed: Vec::new(),
            quarantined: Vec::new(),
        }
    }

    /// Shards as wide as they can be.
    fn wide(count: u64) -> ShardMap {
        let mut map = ShardMap {
            version: 7,
            ..ShardMap::default()
        };
        let key = |n: u64| format!("{n:05}{}", "k".repeat(500));
        for n in 0..count {
            let start = if n == 0 { String::new() } else { key(n) };
            let mut shard = shard(n, 1, &start, Some(&key(n + 1)));
            shard.absorbed = (1..=ABSORBED_KEPT as u64).map(|n| ShardId(u64::MAX - n)).collect();
            shard.replicas = vec![
                ReplicaDescriptor {
                    node: NodeId(u64::MAX),
                    id: ReplicaId(u64::MAX),
                    role: ReplicaRole::Outgoing,
                };
                8
            ];
            map.learn_shard(&shard);
            map.learn_leader(ShardId(n), u64::MAX, NodeId(u64::MAX));
        }
        map
    }

    #[test]
    fn a_map_of_any_size_goes_in_parts_that_fit_a_frame() {
        let map = wide(10_000);
        let parts = map.view().parts();
        assert!(parts.len() > 10, "{} parts", parts.len());
        let mut paged = vec![map.part(None)];
        while let Some(next) = paged.last().and_then(|part| part.next.clone()) {
            paged.push(map.part(Some(&next)));
        }
        for parts in [parts, paged] {
            let mut learnt = ShardMap::default();
            for (n, part) in parts.iter().enumerate() {
                let bytes = crate::codec::encode(part).len();
                assert!(bytes <= MAP_PART_BYTES * 3 / 2, "part {n} has {bytes} bytes");
                assert_eq!(learnt.version, 0, "not all is known yet");
                learnt.learn(part);
            }
            assert_eq!((learnt.version, learnt.shard_count()), (7, 10_000));
            assert!((0..10_000).all(|n| learnt.leader(ShardId(n)).is_some()));
        }
    }

    #[test]
    fn a_map_with_a_lost_part_is_not_taken_for_whole() {
        let parts = wide(2_000).view().parts();
        assert!(parts.len() > 3);
        for lost in 0..parts.len() {
            let mut learnt = ShardMap::default();
            for (n, part) in parts.iter().enumerate() {
                if n != lost {
                    learnt.learn(part);
                }
            }
            assert_eq!(learnt.version, 0, "part {lost} is missing");
            parts.iter().for_each(|part| learnt.learn(part));
            assert_eq!((learnt.version, learnt.shard_count()), (7, 2_000));
        }
    }

    #[test]
    fn an_absorbed_shard_never_comes_back() {
        let (left, right) = (shard(1, 2, "", Some("m")), shard(2, 3, "m", None));
        let merged = ShardDescriptor {
            absorbed: vec![ShardId(2)],
            quarantined: Vec::new(),
            ..shard(1, 4, "", None)
        };
        let split = [shard(1, 5, "", Some("m")), shard(3, 5, "m", None)];
        for order in [
            vec![&left, &right, &merged],
            vec![&merged, &right],
            vec![&right, &split[1], &right],
            vec![&split[0], &split[1], &merged, &right],
        ] {
            let mut map = ShardMap::default();
            for descriptor in order {
                map.learn_shard(descriptor);
            }
            assert_eq!(map.shard(ShardId(2)), None);
            let found = map.find(&Position::new("campaign", "z")).map(|s| s.id.0);
            assert!(found == Some(1) || found == Some(3), "{found:?}");
        }
    }

    #[test]
    fn finds_the_shard_of_a_position() {
        let mut map = ShardMap::default();
        map.learn_shard(&shard(1, 1, "", Some("m")));
        map.learn_shard(&shard(2, 1, "m", None));
        let find = |key| map.find(&Position::new("campaign", key)).map(|s| s.id.0);
        assert_eq!(find("a"), Some(1));
        assert_eq!(find("m"), Some(2));
        assert_eq!(map.find(&Position::new("profile", "a")), None);
    }

    #[test]
    fn a_service_is_hashed_without_its_first_shard() {
        let (mut map, mut right) = (ShardMap::default(), shard(2, 2, "", None));
        let service = right.range.service().to_owned();
        assert!(!map.is_hashed(&service));
        right.range.start = KeyOrder::Hashed.cut(&service, &crate::key::even_hashes(2)[0]);
        map.learn_shard(&right);
        assert!(map.is_hashed(&service) && !map.is_hashed("a"));
    }

    #[test]
    fn a_stale_parent_never_hides_the_child_of_its_split() {
        let parent_before = shard(1, 1, "", None);
        let (parent, child) = (shard(1, 2, "", Some("m")), shard(2, 2, "m", None));
        for order in [
            [&parent_before, &parent, &child],
            [&child, &parent_before, &parent],
            [&parent, &child, &parent_before],
        ] {
            let mut map = ShardMap::default();
            for descriptor in order {
                map.learn_shard(descriptor);
            }
            assert_eq!(
                map.find(&Position::new("campaign", "z")).map(|s| s.id),
                Some(ShardId(2))
            );
            assert_eq!(
                map.find(&Position::new("campaign", "a")).map(|s| s.id),
                Some(ShardId(1))
            );
        }
    }
}
