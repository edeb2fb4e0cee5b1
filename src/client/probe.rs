//! Keeps the client's map current. Neither a probe nor a check of the version grows with the cluster.
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::task::JoinSet;

use super::connection::Connection;
use super::links::State;
use super::route::Earlier;
use super::{Client, SILENT_AFTER};
use isx_protocol::id::NodeId;
use isx_protocol::key::Position;
use isx_protocol::request::{Request, Response};
use isx_protocol::routes::POSITIONS_MAX;
use isx_protocol::shard_map::ShardMap;

/// The time that slow calls have to name their positions. A call that misses it is part of the next probe.
const GATHER_FOR: Duration = Duration::from_millis(2);

impl Client {
    /// Asks the replicas of slow requests' shards for their leaders, and lets those requests hedge. Silent nodes are asked too,
    /// because any answer ends their silence.
    pub(super) async fn probe(self) {
        self.nudge_slow_calls();
        tokio::time::sleep(GATHER_FOR).await;
        let probes = self.plan_probes(&mut self.shared.state());
        if self.shared.state().links.values().all(|link| link.usable().is_none()) {
            self.dial_spares();
        }
        let mut asked = JoinSet::new();
        for (connection, positions) in probes {
            let (client, request) = (self.clone(), Request::Routes(positions));
            let deadline = Instant::now() + SILENT_AFTER + connection.way_there_and_back();
            asked.spawn(async move { client.ask_on(&connection, &request, deadline).await.is_ok() });
        }
        while let Some(answer) = asked.join_next().await {
            if matches!(answer, Ok(true)) {
                self.nudge_slow_calls();
            }
        }
    }

    /// Dials the replicas that have no connection.
    fn plan_probes(&self, state: &mut State) -> Vec<(Arc<Connection>, Vec<Position>)> {
        let slow = std::mem::take(&mut state.slow);
        let usable = state.links.iter().filter(|(_, link)| link.usable().is_some());
        let usable = Vec::from_iter(usable.map(|(&node, _)| node));
        let mut wanted = assign(&state.map, slow, &usable);
        for &node in wanted.keys() {
            self.dial_soon(state, node, false);
        }
        let probes = state.links.iter().filter_map(|(node, link)| {
            let positions = wanted.remove(node).or(link.usable().is_none().then(Vec::new))?;
            Some((link.up.clone()?, positions))
        });
        probes.collect()
    }

    fn nudge_slow_calls(&self) {
        let connections = Vec::from_iter(self.shared.state().links.values().filter_map(|link| link.up.clone()));
        let now = Instant::now();
        for up in connections {
            up.pipeline.nudge(now, SILENT_AFTER + up.way_there_and_back());
        }
    }

    /// Fetches the map in the background if it is older than the router's setting and has a new version. Answers correct the map
    /// anyway, but only for the keys that requests use.
    pub(super) fn refresh_map(&self) {
        let known = {
            let mut state = self.shared.state();
            let every = Duration::from_millis(state.map.policy.router.map_refresh_ms);
            let now = Instant::now();
            if now.duration_since(*state.map_asked.get_or_insert(now)) < every {
                return;
            }
            state.map_asked = Some(now);
            state.fetched_version.max(state.map.version)
        };
        let client = self.clone();
        tokio::spawn(async move {
            let ask = async |request| client.route(&request, Earlier::Never, client.timeout()).await;
            if matches!(ask(Request::Routes(Vec::new())).await, Ok(Response::Routes(routes)) if routes.version > known)
                && let Ok(Response::Map(map)) = ask(Request::Map).await
            {
                client.shared.state().fetched_version = map.version;
            }
        });
    }
}

/// The positions to look up at each node: one for each shard, at its replicas. A position also goes to one other node, because the
/// shard may have moved away from all of them.
fn assign(map: &ShardMap, slow: BTreeSet<Position>, usable: &[NodeId]) -> BTreeMap<NodeId, Vec<Position>> {
    let (mut slow, mut shards) = (Vec::from_iter(slow), BTreeSet::new());
    fastrand::shuffle(&mut slow);
    slow.retain(|position| map.find(position).is_none_or(|shard| shards.insert(shard.id)));
    let mut wanted = BTreeMap::<_, Vec<_>>::new();
    let other = fastrand::choice(usable).copied();
    for position in slow.into_iter().take(POSITIONS_MAX) {
        let replicas = map.find(&position).into_iter().flat_map(|shard| &shard.replicas);
        for node in BTreeSet::from_iter(replicas.map(|replica| replica.node).chain(other)) {
            wanted.entry(node).or_default().push(position.clone());
        }
    }
    wanted
}

#[cfg(test)]
mod tests {
    use super::*;
    use isx_protocol::id::{Epoch, ReplicaId, ShardId};
    use isx_protocol::key::KeyRange;
    use isx_protocol::shard_map::{ReplicaDescriptor, ReplicaRole, ShardDescriptor};

    fn at(shard: u64, rest: &str) -> Position {
        Position::new("campaign", &format!("{shard:04}{rest}"))
    }

    /// Shard N is on the nodes N, N + 1 and N + 2.
    fn map() -> ShardMap {
        let mut map = ShardMap::default();
        for id in 1..1000 {
            let replica = |node| ReplicaDescriptor {
                node: NodeId(node),
                id: ReplicaId(node),
                role: ReplicaRole::Voter,
            };
            map.learn_shard(&ShardDescriptor {
                id: ShardId(id),
                range: KeyRange {
                    start: at(id, ""),
                    end: at(id + 1, ""),
                },
                epoch: Epoch(1),
                replicas: (id..id + 3).map(replica).collect(),
                sealed: None,
                frozen: None,
                newest_replica: ReplicaId(0),
                absorbed: Vec::new(),
                quarantined: Vec::new(),
            });
        }
        map
    }

    #[test]
    fn a_probe_goes_to_the_replicas_and_to_one_other_node() {
        let slow = BTreeSet::from([at(5, "a"), at(5, "b"), Position::new("unknown", "a")]);
        let wanted = assign(&map(), slow, &[NodeId(70)]);
        let counts = Vec::from_iter(wanted.iter().map(|(node, positions)| (node.0, positions.len())));
        assert_eq!(counts, [(5, 1), (6, 1), (7, 1), (70, 2)]);
    }

    #[test]
    fn a_probe_has_a_bounded_size() {
        let wanted = assign(&map(), (1..1000).map(|shard| at(shard, "")).collect(), &[NodeId(0)]);
        assert_eq!(wanted[&NodeId(0)].len(), POSITIONS_MAX);
        assert_eq!(wanted.values().map(Vec::len).sum::<usize>(), 4 * POSITIONS_MAX);
    }
}
