//! A node of a large cluster asks the directory's nodes about the shards that it does not know. docs/internals/scaling.md has the reasons.
use std::collections::{BTreeMap, BTreeSet};

use super::ShardGroup;
use super::messages::Pair;
use super::request::route::Route;
use super::shards::watch::Cursor;
use crate::cluster::registry::with_leaders;
use crate::effect::Effects;
use crate::turn::turn;
use isx_protocol::error::{Code, WireError};
use isx_protocol::id::{DIRECTORY_SHARD, NodeId, ShardId};
use isx_protocol::key::Position;
use isx_protocol::message::Message;
use isx_protocol::partial_map::{Extent, LOOKUP_KEYS_MAX, Lookup, MapUpdate};
use isx_protocol::request::Request;
use isx_protocol::shard_map::{MapView, ShardDescriptor};
use isx_protocol::target::Target;
use isx_state::directory::changes::is_large;
use isx_state::knobs;
use isx_state::marks::{Mark, reached};
use isx_state::time::{Span, Time};

/// The same key is not looked up again for this long.
const REPEAT_AFTER: Span = Span::millis(200);
/// Bounds the lookups of one node in that time.
const RECENT_MAX: usize = 8_192;

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Key {
    Position(Position),
    Shard(ShardId),
}

#[derive(Debug, Default)]
pub(super) struct Lookups {
    /// To be sent at the end of this round.
    wanted: Vec<Key>,
    recent: BTreeMap<Key, Time>,
    last_answer: Time,
    /// Counts the lookups and the evictions, so that each chooses differently.
    turn: u64,
    replicas: Cursor,
}

impl ShardGroup {
    /// Whether this node may lack shards, or have old descriptors of shards that it does not hold.
    pub(crate) fn has_partial_map(&self) -> bool {
        self.cluster.registry.is_partial()
    }

    /// Whether the directory tells each node only what concerns it.
    pub(crate) fn is_large_cluster(&self) -> bool {
        self.has_partial_map() || is_large(&self.cluster.map)
    }

    // --- routes ------------------------------------------------------------------------------------------------

    /// Refreshes the cached route of a position, or fetches it.
    pub(super) fn look_up(&mut self, position: &Position) {
        if self.has_partial_map() && self.shards.holder_of(position).is_none() {
            self.want(Key::Position(position.clone()));
        }
    }

    /// Fetches the missing routes of a shard's messages, and removes the pairs that wait for them. A retry refreshes its cached route,
    /// because the node that a stale route leads to may not know a better one.
    pub(super) fn look_up_receivers(&mut self, shard: ShardId, routed: &mut Vec<(Pair, Option<(ShardId, NodeId)>)>) {
        if !self.has_partial_map() {
            return;
        }
        routed.retain(|(pair, route)| match route {
            _ if self.shards.holder_of(&pair.1).is_some() => true,
            None => {
                self.want(Key::Position(pair.1.clone()));
                !self.messages.wait_for_route(shard, pair, self.clock.now)
            }
            Some((target, _)) => {
                if self.messages.is_retrying(shard, pair) {
                    // Many pairs share this lookup.
                    self.want(Key::Shard(*target));
                }
                true
            }
        });
    }

    fn want(&mut self, key: Key) {
        let lookups = &mut self.lookups;
        if lookups.recent.len() < RECENT_MAX && !lookups.recent.contains_key(&key) {
            lookups.recent.insert(key.clone(), self.clock.now);
            lookups.wanted.push(key);
        }
    }

    /// Routes a request. A cached route is refreshed when it leads nowhere, when it needs a new connection, and when a peer's own route
    /// has led here by mistake.
    pub(super) fn route(&mut self, request: &Request, hops: u8) -> Route {
        let route = self.router().route(request);
        if !self.has_partial_map() || self.router().replica_for(request).is_some() {
            return route;
        }
        let needs_dial = matches!(route, Route::There(node) if !self.cluster.peers.is_connected(node));
        let key = match request.target() {
            _ if hops == 0 && !needs_dial && matches!(route, Route::There(_)) => return route,
            Target::Position(position) => Key::Position(position),
            Target::Shard(shard) => Key::Shard(shard),
            Target::Any => return route,
        };
        self.want(key.clone());
        let is_unanswered = self
            .lookups
            .recent
            .get(&key)
            .is_some_and(|&at| at >= self.lookups.last_answer);
        match (route, key) {
            // Only the directory can say that a shard does not exist.
            (Route::Nowhere(error), _) if error.code == Code::NoSuchShard => self.route_to_directory_node(),
            // A lookup is quicker than a dial, and far quicker than a dial to a leader that has died.
            (_, Key::Position(position)) if needs_dial && is_unanswered && !self.directory_nodes().is_empty() => {
                Route::Nowhere(self.router().no_shard(&position))
            }
            (route, _) => route,
        }
    }

    /// A peer has sent routes, so the requests that wait for some are routed again.
    pub(crate) fn routes_arrived(&mut self) {
        if self.has_partial_map() {
            self.lookups.last_answer = self.clock.now;
            self.requests.wake_waiting();
        }
    }

    /// Why a request waits for the answer to a lookup.
    pub(super) fn awaited_lookup(&mut self, request: &Request) -> Option<WireError> {
        match self.has_partial_map().then(|| self.route(request, 0))? {
            Route::Nowhere(error) if error.code == Code::NoShard => Some(error),
            _ => None,
        }
    }

    /// Prefers the directory's leader, so that the parts of a map have the same version.
    pub(super) fn route_to_directory_node(&mut self) -> Route {
        match self.directory_node(true) {
            Some(node) => Route::There(node),
            None => {
                let mut error = WireError::new(Code::NoLeader, "no node of the directory answers; nothing was done");
                error.retry_after_ms = self.cluster.map.policy.router.retry_ms as u32;
                Route::Nowhere(error)
            }
        }
    }

    /// The other nodes with a voter of the directory that answer. Lookups need no majority.
    fn directory_nodes(&self) -> Vec<NodeId> {
        let (directory, peers) = (self.cluster.map.shard(DIRECTORY_SHARD), &self.cluster.peers);
        let voters = directory
            .into_iter()
            .flat_map(|shard| &shard.replicas)
            .filter(|replica| replica.role.votes());
        let answers = |node: &NodeId| peers.is_connected(*node) && !peers.is_missed(*node, self.clock.now);
        voters.map(|replica| replica.node).filter(answers).collect()
    }

    fn directory_node(&mut self, prefers_leader: bool) -> Option<NodeId> {
        let (usable, map) = (self.directory_nodes(), &self.cluster.map);
        let leader = map.leader(DIRECTORY_SHARD).map(|(_, node)| node);
        self.lookups.turn += 1;
        let in_turn = self.lookups.turn.wrapping_add(self.config.node.0) as usize % usable.len().max(1);
        leader
            .filter(|leader| prefers_leader && usable.contains(leader))
            .or(usable.get(in_turn).copied())
    }

    pub(crate) fn send_lookups(&mut self, effects: &mut Effects) {
        for keys in std::mem::take(&mut self.lookups.wanted).chunks(LOOKUP_KEYS_MAX) {
            let mut lookup = Box::<Lookup>::default();
            for key in keys {
                match key {
                    Key::Position(position) => lookup.positions.push(position.clone()),
                    Key::Shard(shard) => lookup.shards.push(*shard),
                }
            }
            if let Some(node) = self.directory_node(false) {
                reached(Mark::RouteLookedUp);
                turn!(self, effects).send(node, Message::Lookup(lookup));
            }
        }
    }

    /// On each tick: allows lookups to be repeated, and bounds the cache.
    pub(super) fn tend_cache(&mut self) {
        let now = self.clock.now;
        self.lookups.recent.retain(|_, at| now.since(*at) < REPEAT_AFTER);
        if !self.has_partial_map() || self.shards.own_directory().is_some() {
            return;
        }
        let (me, replicas, map) = (self.config.node, &self.shards.replicas, &mut self.cluster.map);
        let is_own = |shard: &ShardDescriptor| {
            shard.is_known_everywhere() || replicas.contains_key(&shard.id) || shard.replica_on(me).is_some()
        };
        let own = 1 + replicas.len() + map.services.len();
        self.cluster.registry.trim(own, is_own);
        if map.shard_count() > own + knobs::cached_shards_max() {
            reached(Mark::RoutesEvicted);
            self.lookups.turn += 1;
            let mut chance = fastrand::Rng::with_seed(self.lookups.turn);
            map.retain(|shard| is_own(shard) || chance.u8(..4) > 0);
        }
    }

    // --- replicas ----------------------------------------------------------------------------------------------

    /// With each report: asks about the replicas that the directory is not known to list here. It may never have connected them with
    /// this node, and then no update would prove that they can go.
    pub(super) fn look_up_replicas(&mut self, effects: &mut Effects) {
        if !self.has_partial_map() {
            return;
        }
        let (replicas, told) = (&self.shards.replicas, self.cluster.registry.told());
        let scanned = self
            .lookups
            .replicas
            .next(|from| replicas.range(from..).map(|(&shard, _)| shard));
        let mut unlisted = Vec::from_iter(scanned.iter().filter_map(|shard| replicas.get(shard)));
        unlisted.retain(|replica| {
            let known = told.shard(replica.shard.id);
            known.is_none_or(|known| known.replica(replica.id).is_none())
        });
        // Replicas that stay unlisted must not hide the others.
        fastrand::Rng::with_seed(self.lookups.turn).shuffle(&mut unlisted);
        unlisted.truncate(LOOKUP_KEYS_MAX);
        let initialized = unlisted.iter().filter(|replica| replica.is_initialized());
        let lookup = Lookup {
            shards: unlisted.iter().map(|replica| replica.shard.id).collect(),
            positions: initialized.map(|replica| replica.shard.range.start.clone()).collect(),
            is_for_replicas: true,
        };
        // A sealed shard needs news of the shard that was to absorb it.
        let sealed = self
            .shards
            .watch
            .sealed
            .iter()
            .filter_map(|shard| replicas.get(shard)?.shard.sealed);
        for left in Vec::from_iter(sealed.map(|sealed| sealed.into)) {
            self.want(Key::Shard(left));
        }
        if !lookup.shards.is_empty()
            && let Some(node) = self.directory_node(true)
        {
            turn!(self, effects).send(node, Message::Lookup(Box::new(lookup)));
        }
    }

    // --- at the directory's nodes ------------------------------------------------------------------------------

    pub(crate) fn answer_lookup(&mut self, from: NodeId, lookup: &Lookup, effects: &mut Effects) {
        let has_replica = self.shards.replicas.contains_key(&DIRECTORY_SHARD);
        let Some(directory) = self.cluster.directory.as_ref().filter(|_| has_replica) else {
            return;
        };
        let map = &directory.map;
        let holder = |&shard: &ShardId| std::iter::successors(Some(shard), |&id| map.absorber(id)).last();
        let by_id = lookup.shards.iter().take(LOOKUP_KEYS_MAX).filter_map(holder);
        let by_position = lookup.positions.iter().take(LOOKUP_KEYS_MAX);
        let ids = BTreeSet::from_iter(by_id.chain(by_position.filter_map(|at| Some(map.find(at)?.id))));
        let view = MapView {
            version: if lookup.is_for_replicas { map.version } else { 0 },
            shards: ids.iter().filter_map(|&id| map.shard(id)).cloned().collect(),
            ..MapView::default()
        };
        let view = with_leaders(view, &self.cluster.map);
        let message = match lookup.is_for_replicas {
            false => Message::Map(view),
            true => Message::MapUpdate(Box::new(MapUpdate {
                extent: Extent::Answer,
                view,
                unlisted: Vec::new(),
                access: Default::default(),
                retention: Default::default(),
            })),
        };
        turn!(self, effects).send(from, message);
    }

    /// The answer to `Request::Map`. In a large cluster it has no shards, so a client's start does not grow with them.
    pub(super) fn first_part(&self) -> MapView {
        match self.is_large_cluster() {
            true => self.cluster.map.head(),
            false => self.cluster.map.part(None),
        }
    }

    /// The answer to `Request::MapFrom`. `None` if only a node with the whole map has it.
    pub(super) fn part_from(&self, from: &Position) -> Option<MapView> {
        let map = &self.cluster.map;
        let last = map.services.keys().next_back();
        if self.has_partial_map() && last.is_some_and(|name| *from < Position::end_of(name)) {
            return None;
        }
        Some(map.part(Some(from).filter(|from| !from.0.is_empty())))
    }
}
