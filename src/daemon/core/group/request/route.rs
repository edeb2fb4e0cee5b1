//! Key to shard to leader: where a request has to go, as far as this node knows.
use crate::cluster::peers::Peers;
use crate::effect::Answer;
use crate::group::shards::Shards;
use crate::replica::Replica;
use isx_protocol::error::{Code, WireError};
use isx_protocol::id::{DIRECTORY_SHARD, NodeId, ShardId};
use isx_protocol::key::Position;
use isx_protocol::parcel::Receipt;
use isx_protocol::request::{Request, Response, RouteHint};
use isx_protocol::routes::Routes;
use isx_protocol::shard_map::ShardMap;
use isx_protocol::target::Target;
use isx_state::shape::refusals::stale_route;

/// Where a request has to go.
pub(crate) enum Route {
    /// A replica on this node leads the shard.
    Here(ShardId),
    /// Another node does, or knows better.
    There(NodeId),
    /// Nowhere at the moment.
    Nowhere(WireError),
}

/// What this node looks at to find a shard and its leader.
pub(crate) struct Router<'a> {
    pub(crate) me: NodeId,
    pub(crate) map: &'a ShardMap,
    pub(crate) shards: &'a Shards,
    pub(crate) peers: &'a Peers,
}

impl Router<'_> {
    /// Where a request has to go.
    pub(crate) fn route(&self, request: &Request) -> Route {
        match request.target() {
            Target::Position(position) => match self.shard_of(&position) {
                Some(shard) => self.route_to(shard),
                None => Route::Nowhere(self.no_shard(&position)),
            },
            Target::Shard(shard) => self.route_to(shard),
            // Answered before it comes here.
            Target::Any => self.route_to(DIRECTORY_SHARD),
        }
    }

    pub(crate) fn no_shard(&self, position: &Position) -> WireError {
        self.try_again(
            Code::NoShard,
            format!("no shard is known for {position}; nothing was done"),
        )
    }

    /// The shard that a request would go to, if this node leads it.
    pub(crate) fn led_here(&self, request: &Request) -> Option<ShardId> {
        match self.route(request) {
            Route::Here(shard) => Some(shard),
            Route::There(_) | Route::Nowhere(_) => None,
        }
    }

    /// Why a read or write waits here for an election. Among far nodes, sending it back would cost its client further round trips.
    pub(crate) fn awaited_election(&self, request: &Request) -> Option<WireError> {
        if !self.peers.distances.any_is_far() || !request.is_traffic() || self.replica_for(request).is_none() {
            return None;
        }
        match self.route(request) {
            Route::Nowhere(error) if error.code == Code::NoLeader => Some(error),
            _ => None,
        }
    }

    /// The shard with a replica on this node that a request is for.
    pub(crate) fn replica_for(&self, request: &Request) -> Option<ShardId> {
        match request.target() {
            Target::Position(position) => self.shards.holder_of(&position),
            Target::Shard(shard) => Some(shard).filter(|shard| self.shards.replicas.contains_key(shard)),
            Target::Any => None,
        }
    }

    /// The shard that holds a position.
    pub(super) fn shard_of(&self, position: &Position) -> Option<ShardId> {
        let here = self.shards.holder_of(position);
        here.or_else(|| self.map.find(position).map(|shard| shard.id))
    }

    /// A replica on this node knows its leader sooner than the map does.
    pub(crate) fn routes(&self, positions: &[Position]) -> Routes {
        let hint = |position: &Position| {
            let replica = self
                .shards
                .holder_of(position)
                .and_then(|shard| self.shards.replicas.get(&shard));
            let own = replica.and_then(|replica| hint_of(self.map, replica));
            // A replica that was left behind can be older than the map.
            let rank = |hint: &RouteHint| (hint.shard.epoch, hint.leader.map(|(term, _)| term));
            let both = RouteHint::find(self.map, position).into_iter().chain(own);
            both.map(|hint| *hint).max_by_key(rank)
        };
        Routes::new(self.map, positions.iter().filter_map(hint).collect())
    }

    /// The shard that holds an entity, and the node to be asked about it, as far as this node knows.
    pub(crate) fn whereabouts(&self, position: &Position) -> Option<(ShardId, NodeId)> {
        let shard = self.shard_of(position)?;
        self.leader_to_ask(shard).map(|node| (shard, node))
    }

    /// What is answered to a message for an entity that this node does not serve in that shard.
    pub(crate) fn elsewhere(&self, position: &Position, shard: ShardId) -> Receipt {
        match self.whereabouts(position) {
            Some((known, node)) if known != shard || node != self.me => {
                Receipt::Elsewhere(RouteHint::find(self.map, position))
            }
            _ => Receipt::Later,
        }
    }

    /// The node to be asked about a shard: its leader, or one that should know the leader.
    fn leader_to_ask(&self, shard: ShardId) -> Option<NodeId> {
        match self.route_to(shard) {
            Route::Here(_) => Some(self.me),
            Route::There(node) => Some(node),
            Route::Nowhere(_) => None,
        }
    }

    fn route_to(&self, shard: ShardId) -> Route {
        let replica = self.shards.replicas.get(&shard);
        let initialized = replica.filter(|replica| replica.is_initialized());
        if initialized.is_some_and(Replica::is_leader) {
            return Route::Here(shard);
        }
        let leader = initialized.and_then(Replica::leader);
        let told = self.map.leader(shard).map(|(_, node)| node);
        let known = self.map.shard(shard);
        let reachable = |node: &NodeId| *node != self.me && self.peers.is_reachable(*node, self.map);
        // A node that has a replica knows better than this one who leads.
        let has_replica = || {
            let replicas = known.map(|shard| shard.replicas.as_slice()).unwrap_or_default();
            let here = replicas.iter().any(|replica| replica.node == self.me);
            let nodes = replicas.iter().map(|replica| replica.node);
            let usable = nodes.filter(|node| !here && reachable(node));
            usable.min_by_key(|&node| !self.peers.is_connected(node))
        };
        match leader
            .filter(reachable)
            .or_else(|| told.filter(reachable))
            .or_else(has_replica)
        {
            Some(node) => Route::There(node),
            // The directory is always somewhere, and what has a replica here exists, whatever the map says.
            None if known.is_none() && shard != DIRECTORY_SHARD && replica.is_none() => Route::Nowhere(WireError::new(
                Code::NoSuchShard,
                format!("no {shard} is known; nothing was done"),
            )),
            None => {
                let text = format!("{shard} has no leader; nothing was done");
                Route::Nowhere(self.try_again(Code::NoLeader, text))
            }
        }
    }

    /// The answer where this shard does not hold a position.
    pub(crate) fn strange(&self, replica: &Replica, position: &Position) -> Option<Answer> {
        let error = stale_route(&replica.shard, position)?;
        Some((Response::Error(error), RouteHint::find(self.map, position)))
    }

    /// A refusal for want of a leader or a map.
    fn try_again(&self, code: Code, text: String) -> WireError {
        let mut error = WireError::new(code, text);
        error.retry_after_ms = self.map.policy.router.retry_ms as u32;
        error
    }
}

/// Where requests to this replica's shard should go.
pub(crate) fn hint_of(map: &ShardMap, replica: &Replica) -> Option<Box<RouteHint>> {
    if !replica.is_initialized() {
        return None;
    }
    let leader = replica.leader().map(|node| (replica.term(), node));
    Some(Box::new(RouteHint {
        shard: replica.shard.clone(),
        leader: leader.or_else(|| map.leader(replica.shard.id)),
    }))
}
