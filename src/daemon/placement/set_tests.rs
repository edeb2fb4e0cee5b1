//! A node's Raft peers do not grow with the cluster.
use std::collections::{BTreeMap, BTreeSet};

use super::apply::Applier;
use super::plan::{Goals, Limits, next_steps, plan};
use super::synthetic::{Synthetic, zone_name};
use super::view::{ClusterView, Health};
use isx_protocol::id::NodeId;

const PER_NODE: u32 = 200;

/// Each three nodes in a row are one set.
fn in_sets(nodes: u32) -> (Synthetic, ClusterView) {
    let made = Synthetic {
        nodes,
        shards: nodes / 3 * PER_NODE,
        shard_bytes: 0,
        shard_load: 0,
        ..Synthetic::default()
    };
    let mut view = made.build();
    for (at, shard) in (0..).zip(&mut view.shards) {
        for (zone, replica) in (1..).zip(&mut shard.replicas) {
            replica.node = NodeId(at % u64::from(nodes / 3) * 3 + zone);
        }
        shard.leader = Some(shard.replicas[0].node);
    }
    (made, view)
}

/// Plans a few steps at a time, as a running cluster does.
fn settle(view: &mut ClusterView) -> BTreeMap<NodeId, (u32, BTreeSet<NodeId>)> {
    let goals = Goals {
        replicas: true,
        ..Goals::needful()
    };
    let limits = Limits {
        copies_per_node: 32,
        ..Limits::of(view)
    };
    for round in 0.. {
        let (steps, mut applier) = (next_steps(view, &goals, &[], &limits), Applier::new(view));
        assert!(round < 100 && steps.iter().all(|step| applier.apply(view, step)));
        if steps.is_empty() {
            break;
        }
    }
    layout(view)
}

/// Each node's replicas and peers.
fn layout(view: &ClusterView) -> BTreeMap<NodeId, (u32, BTreeSet<NodeId>)> {
    let mut nodes = BTreeMap::<_, (u32, BTreeSet<_>)>::new();
    for shard in &view.shards {
        for replica in &shard.replicas {
            let (count, peers) = nodes.entry(replica.node).or_default();
            *count += 1;
            peers.extend(
                shard
                    .replicas
                    .iter()
                    .map(|other| other.node)
                    .filter(|&other| other != replica.node),
            );
        }
    }
    nodes
}

fn lose_first_zone(view: &mut ClusterView) {
    for node in view.nodes.iter_mut().filter(|node| node.zone == zone_name(0)) {
        (node.health, node.down_ms) = (Health::Down, u64::MAX);
    }
}

fn assert_few_peers(nodes: &BTreeMap<NodeId, (u32, BTreeSet<NodeId>)>) {
    for (node, (count, peers)) in nodes {
        assert!(peers.len() <= 48, "{node} has {} peers", peers.len());
        assert!(
            count.abs_diff(PER_NODE) <= PER_NODE * 6 / 100,
            "{node} has {count} replicas"
        );
    }
}

#[test]
fn a_new_node_is_filled_from_few_sets() {
    let (made, mut view) = in_sets(240);
    let new = made.add(&mut view, 1, &zone_name(0))[0];
    let nodes = settle(&mut view);
    assert!(nodes.contains_key(&new));
    assert_few_peers(&nodes);
}

#[test]
fn a_lost_node_is_healed_into_few_sets() {
    let (_, mut view) = in_sets(240);
    (view.nodes[5].health, view.nodes[5].down_ms) = (Health::Down, u64::MAX);
    let nodes = settle(&mut view);
    assert!(!nodes.contains_key(&NodeId(6)));
    assert_few_peers(&nodes);
}

#[test]
fn a_lost_zone_is_healed_into_few_sets() {
    for empty_nodes in [0, 1, 3] {
        let (made, mut view) = in_sets(240);
        lose_first_zone(&mut view);
        made.add(&mut view, empty_nodes, &zone_name(1));
        let most = settle(&mut view).values().map(|(_, peers)| peers.len()).max();
        assert!(most <= Some(48), "{most:?} peers with {empty_nodes} empty nodes");
    }
}

/// With this hysteresis, a new node could take only a fiftieth of its replicas from each set.
#[test]
fn spreading_makes_further_moves_to_keep_the_peers_few() {
    let (made, mut view) = in_sets(150);
    view.settings.hysteresis_percent = 2;
    made.add(&mut view, 1, &zone_name(1));
    for (node, (count, peers)) in settle(&mut view) {
        assert!(peers.len() <= 64, "{node} has {} peers", peers.len());
        assert!(count.abs_diff(PER_NODE) <= 8, "{node} has {count} replicas");
    }
}

/// The lost node was in every set, and one node is far emptier than all others.
#[test]
fn healing_keeps_the_limit_of_peers() {
    let (made, mut view) = in_sets(150);
    let lost = made.add(&mut view, 2, &zone_name(1))[0];
    for shard in &mut view.shards[..50] {
        shard.replicas[1].node = lost;
    }
    (view.nodes[150].health, view.nodes[150].down_ms) = (Health::Down, u64::MAX);
    let mut applier = Applier::new(&view);
    for step in plan(&view, &Goals::needful()).steps {
        assert!(applier.apply(&mut view, &step));
    }
    let nodes = layout(&view);
    assert!(!nodes.contains_key(&lost));
    for (node, (_, peers)) in nodes {
        assert!(peers.len() <= 56, "{node} has {} peers", peers.len());
    }
}

/// Only shards of the first 96 nodes can move, and those nodes are mixed so well that most are beyond the limit.
#[test]
fn the_limit_of_peers_gives_way_to_the_balance() {
    let (made, mut view) = in_sets(210);
    for (at, shard) in (0..).zip(&mut view.shards) {
        shard.is_pinned = shard.replicas[0].node.0 > 96;
        if !shard.is_pinned {
            let (set, turn) = (at % 70, at / 70);
            shard.replicas[1].node = NodeId((set + turn) % 32 * 3 + 2);
            shard.replicas[2].node = NodeId((set + 2 * turn + turn / 32) % 32 * 3 + 3);
        }
    }
    let new = made.add(&mut view, 1, &zone_name(0))[0];
    assert_eq!(settle(&mut view).get(&new).map(|(count, _)| *count), Some(190));
}

#[test]
fn a_few_bytes_do_not_make_the_healing_uneven() {
    let (_, mut view) = in_sets(30);
    for shard in view.shards.iter_mut().step_by(335) {
        shard.bytes = 150;
    }
    lose_first_zone(&mut view);
    let goals = Goals {
        replicas: true,
        ..Goals::needful()
    };
    assert_eq!(
        plan(&view, &goals).steps.len(),
        view.shards.len(),
        "one move for each lost replica"
    );
}
