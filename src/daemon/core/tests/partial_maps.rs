//! A node of a large cluster knows its own shards, and reaches everything else without talking to all nodes.
use super::handlers::{App, commit, pull, send};
use super::*;
use isx_protocol::id::DIRECTORY_SHARD;
use isx_protocol::operator::Order;
use isx_protocol::quota::QuotaChange;
use isx_protocol::shard_map::{MapView, ShardDescriptor, ShardMap};
use isx_state::knobs;

const NODES: u64 = 14;
/// It holds neither the directory nor a shard of the keys `10` and later.
const NODE: u64 = 7;

/// One shard for each node, at the keys `01`, `02` and so on. All nodes are connected.
fn large() -> Cluster {
    knobs::set(knobs::tiny(&["WHOLE_MAP_SHARDS_MAX", "CACHED_SHARDS_MAX"]));
    let mut cluster = Cluster::configured(NODES, |config| {
        config.hibernation = Hibernation::USUAL;
        config.services[0].cuts = (1..NODES)
            .map(|n| Position::new("campaign", &format!("{n:02}")))
            .collect();
    });
    cluster.run(200);
    cluster
}

fn peers_of(cluster: &Cluster, node: u64) -> Vec<u64> {
    (1..=NODES).filter(|&peer| cluster.wants(node, peer)).collect()
}

#[test]
fn a_node_keeps_few_shards_and_serves_all_keys() {
    let mut cluster = large();
    for n in 0..NODES {
        let answer = cluster.put(NODE, 100 + u128::from(n), &format!("{n:02}x"));
        assert!(matches!(answer, Response::Written(_)), "{answer:?}");
    }
    assert_eq!(cluster.list(NODE).len() as u64, NODES);
    cluster.run(8);
    // The directory, the service's first shard, its own three, and the cache.
    assert!(cluster.map_of(NODE).shard_count() <= 5 + knobs::cached_shards_max());
    assert_eq!(cluster.map_of(1).shard_count() as u64, 1 + NODES);
}

#[test]
fn a_client_gets_the_whole_map_from_any_node_but_not_at_its_start() {
    let mut cluster = large();
    for node in [1, NODE] {
        let Response::Map(head) = cluster.ask(node, Request::Map) else {
            panic!()
        };
        assert_eq!(
            Vec::from_iter(head.shards.iter().map(|shard| shard.id)),
            [DIRECTORY_SHARD]
        );
        assert_eq!(head.nodes.len() as u64, NODES);
        let from = head.next.clone().unwrap();
        let Response::Map(rest) = cluster.ask(node, Request::MapFrom { from }) else {
            panic!()
        };
        let mut map = ShardMap::default();
        [&head, &rest].into_iter().for_each(|part| map.learn(part));
        assert_eq!(
            (map.shard_count() as u64, map.version),
            (1 + NODES, cluster.map_of(1).version)
        );
    }
}

#[test]
fn only_the_directory_says_that_a_shard_does_not_exist() {
    let mut cluster = large();
    for shard in 1..=NODES + 1 {
        let to = NodeId(99);
        let answer = cluster.ask(
            NODE,
            Request::TransferLeader {
                shard: ShardId(shard),
                to,
                dry_run: false,
            },
        );
        let Response::Error(error) = answer else {
            panic!("{answer:?}")
        };
        assert_eq!(error.code == Code::NoSuchShard, shard > NODES, "s-{shard}: {error}");
    }
}

#[test]
fn a_node_starts_and_looks_up_routes_while_the_directory_has_no_majority() {
    let mut cluster = large();
    cluster.nodes.retain(|node, _| node.0 > 4);
    cluster.run(120);
    // What a restart leaves of its map.
    let known = &mut cluster.nodes.get_mut(&NodeId(NODE)).unwrap().0.group.cluster;
    (known.registry, known.map.version) = (Default::default(), 0);
    known.map.retain(|shard| shard.id == DIRECTORY_SHARD);
    cluster.run(40);
    assert!(cluster.map_of(NODE).version > 0);
    for n in 7..NODES - 2 {
        let answer = cluster.put(NODE, 100 + u128::from(n), &format!("{n:02}x"));
        assert!(matches!(answer, Response::Written(_)), "{answer:?}");
    }
}

#[test]
fn a_worker_gets_far_work_without_dialling_all_nodes() {
    const SCHEMA: &str = "service = \"campaign\"\nhandler.add = { create = true }";
    let mut app = App::with(large(), SCHEMA);
    let neighbours = peers_of(&app.cluster, NODE);
    app.call("10x", "add");
    app.node = NODE;
    let tasks = super::handlers::tasks_of(app.cluster.ask(NODE, pull(3_000)));
    assert_eq!(Vec::from_iter(tasks.iter().map(|task| task.key.as_str())), ["10x"]);
    assert_eq!(peers_of(&app.cluster, NODE).len(), neighbours.len() + 1);
}

/// An application in which `05x` can send to `10x`, the node that sends, and the receiver's shard.
fn far_pair() -> (App, NodeId, ShardDescriptor) {
    let mut app = App::with(large(), "service = \"campaign\"\nhandler.add = { create = true }");
    app.commit("05x", serde_json::json!({"put": {}}));
    let shard_of = |key| {
        app.cluster
            .map_of(1)
            .find(&Position::new("campaign", key))
            .unwrap()
            .clone()
    };
    let (sender, target) = (app.cluster.leader_node(shard_of("05x").id), shard_of("10x"));
    (app, sender, target)
}

fn map_mut(app: &mut App, node: NodeId) -> &mut ShardMap {
    &mut app.cluster.nodes.get_mut(&node).unwrap().0.group.cluster.map
}

/// Runs for `span`, while the node's cache loses the shard once in so many ticks.
fn evict_every(app: &mut App, (node, shard): (NodeId, ShardId), ticks: u64, span: Span) {
    let until = app.cluster.now + span;
    while app.cluster.now < until {
        map_mut(app, node).retain(|known| known.id != shard);
        app.cluster.run(ticks);
    }
}

fn send_far(app: &mut App) {
    let answer = app.write("05x", Change::Commit(commit(send("10x", &["add"]))));
    assert!(matches!(answer, Response::Written(_)), "{answer:?}");
}

#[test]
fn a_message_arrives_although_its_backoff_outlasts_cached_routes() {
    let (mut app, sender, target) = far_pair();
    map_mut(&mut app, sender).retain(|known| known.id != target.id);
    send_far(&mut app);
    evict_every(&mut app, (sender, target.id), 1, Span::secs(8));
    assert!(app.queued("10x").is_empty());
    evict_every(&mut app, (sender, target.id), 8, Span::secs(8));
    assert_eq!(app.queued("10x"), ["add"], "the message is stuck");
}

#[test]
fn a_message_arrives_although_its_stale_route_leads_to_a_node_without_one() {
    let (mut app, sender, mut stale) = far_pair();
    let (stranger, target) = (NodeId(NODES), stale.id);
    assert!(stale.replica_on(stranger).is_none());
    stale.replicas.truncate(1);
    (stale.epoch.0, stale.replicas[0].node) = (stale.epoch.0 - 1, stranger);
    for node in [sender, stranger] {
        map_mut(&mut app, node).retain(|known| known.id != target);
    }
    map_mut(&mut app, sender).learn(&MapView {
        shards: vec![stale],
        ..MapView::default()
    });
    send_far(&mut app);
    evict_every(&mut app, (stranger, target), 1, Span::secs(2));
    assert_eq!(app.queued("10x"), ["add"], "the message is stuck");
}

#[test]
fn far_nodes_share_a_rate_through_the_directory() {
    const RATE: u32 = 20;
    let mut cluster = large();
    let (name, role) = ("ada".to_owned(), Role::Viewer);
    let (user, rate) = (name.clone(), Some(RATE));
    let orders = [
        Order::CreateUser {
            name: name.clone(),
            role,
        },
        Order::SetQuota(QuotaChange::Rate { user, rate }),
    ];
    for (id, order) in (1..).zip(orders) {
        cluster.ask(
            1,
            Request::Order {
                order,
                id: RequestId(id << 8),
                dry_run: false,
            },
        );
    }
    cluster.run(60);
    let neighbours = peers_of(&cluster, NODE);
    assert!(!neighbours.contains(&12));
    // Each node gets 20 requests a second, for a shard that it holds.
    let mut served_per_second = |seconds: usize| {
        let asked = [(NODE, "05x"), (12, "10x")].into_iter().cycle().take(40 * seconds);
        let is_served = |&(node, key): &(u64, &str)| {
            let principal = Principal {
                name: name.clone(),
                role,
                from: None,
            };
            let (service, key) = ("campaign".to_owned(), key.to_owned());
            matches!(
                cluster.ask_of(principal, node, Request::Get { service, key }),
                Response::Entity(_)
            )
        };
        (asked.filter(is_served).count() / seconds) as u32
    };
    served_per_second(3);
    let served = served_per_second(3);
    assert!((RATE * 8 / 10..=RATE * 12 / 10).contains(&served), "{served}");
    assert_eq!(peers_of(&cluster, NODE), neighbours);
}
