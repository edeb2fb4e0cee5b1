use super::*;
use crate::apply::Applier;
use crate::check::tolerance;
use crate::plan::{StepKind, Why};
use crate::synthetic::Synthetic;
use crate::view::{Health, Intent, NodeView, ReplicaView};
use isx_protocol::id::{DIRECTORY_SHARD, ReplicaId};
use isx_protocol::shard_map::{Membership, ReplicaRole};

/// The requests per second that fill a lane.
const CAPACITY: u64 = 1_000;

fn cluster(shape: Synthetic, lanes: impl Fn(u64) -> u32) -> ClusterView {
    let mut view = shape.build();
    view.services[0].split_load = 0;
    for host in view.nodes.clone() {
        let lane = |lane| NodeView {
            id: host.id.with_lane(lane),
            ..host.clone()
        };
        view.nodes.extend((1..lanes(host.id.0)).map(lane));
    }
    view.nodes.sort_by_key(|node| node.id);
    view
}

fn three_hosts(shards: u32, shard_bytes: u64, load: u64) -> ClusterView {
    let mut view = cluster(
        Synthetic {
            nodes: 3,
            shards,
            shard_bytes,
            ..Synthetic::default()
        },
        |_| 4,
    );
    view.shards.iter_mut().for_each(|shard| shard.load = load);
    view
}

fn utilization(view: &ClusterView) -> Utilization {
    let mut hosts = Utilization::new();
    for shard in &view.shards {
        for replica in &shard.replicas {
            let share = &mut hosts.entry(replica.node.host()).or_insert(vec![0; 4])[replica.node.lane() as usize];
            *share = (*share + (shard.load * 1000 / CAPACITY) as u32).min(1000);
        }
    }
    hosts
}

/// Applies steps until there are none, even after the cooldown, and checks the invariants after each.
fn settle(view: &mut ClusterView, goals: &Goals) -> Vec<Step> {
    let (mut applier, mut all, mut was_idle) = (Applier::new(view), Vec::new(), false);
    for _ in 0..2_000 {
        let steps = next_steps(
            view,
            &utilization(view),
            goals,
            &[],
            &Limits::of(view),
            None,
            &BTreeMap::new(),
        );
        if steps.is_empty() && was_idle {
            return all;
        }
        was_idle = steps.is_empty();
        view.now_ms += if was_idle { view.settings.cooldown_ms } else { 1_000 };
        let touched = Vec::from_iter(steps.iter().flat_map(Step::shards));
        assert_eq!(touched.len(), BTreeSet::from_iter(&touched).len(), "{steps:?}");
        for step in &steps {
            let nodes = |id| {
                let shard = view.shards.iter().find(|shard| shard.id == id).unwrap();
                BTreeSet::from_iter(shard.replicas.iter().map(|replica| replica.node))
            };
            match step.kind {
                StepKind::Merge { right } => assert_eq!(nodes(step.shard), nodes(right), "{step}"),
                StepKind::TransferLeader { from, to } => assert!(nodes(step.shard).is_superset(&[from, to].into())),
                StepKind::SwapReplica { from, .. } => assert!(nodes(step.shard).contains(&from), "{step}"),
                _ => {}
            }
            assert!(
                step.receiver().is_none_or(|to| view.node(to).unwrap().is_target()),
                "{step}"
            );
            assert!(applier.apply(view, step));
            for shard in &view.shards {
                let voters = shard
                    .replicas
                    .iter()
                    .filter(|replica| replica.role == ReplicaRole::Voter);
                let hosts = Vec::from_iter(voters.map(|replica| replica.node.host()));
                assert_eq!(
                    hosts.len(),
                    BTreeSet::from_iter(&hosts).len(),
                    "after {step}: {shard:?}"
                );
                assert!(shard.id != DIRECTORY_SHARD || shard.replicas.iter().all(|replica| replica.node.lane() == 0));
            }
        }
        all.extend(steps);
    }
    panic!("the planner does not stop: {:?}", &all[all.len() - 12..]);
}

fn used_lanes(view: &ClusterView) -> BTreeSet<u32> {
    view.shards
        .iter()
        .flat_map(|shard| &shard.replicas)
        .map(|replica| replica.node.lane())
        .collect()
}

fn is_paired(view: &ClusterView) -> bool {
    view.shards.iter().all(|shard| {
        shard
            .replicas
            .iter()
            .all(|replica| replica.node.lane() == shard.leader.unwrap().lane())
    })
}

#[test]
fn a_light_load_stays_in_one_lane() {
    let mut view = three_hosts(30, 64 << 20, 20);
    settle(&mut view, &Goals::all());
    assert_eq!(used_lanes(&view), [0].into());
}

#[test]
fn a_busy_shard_is_split_and_spread_and_merges_when_it_is_quiet() {
    let mut view = three_hosts(1, 1 << 20, 2_400);
    settle(&mut view, &Goals::all());
    assert!(
        utilization(&view).values().flatten().all(|&share| share < 700),
        "{:?}",
        utilization(&view)
    );
    assert!(is_paired(&view));
    assert_eq!(view.shards.len(), 4);

    view.shards.iter_mut().for_each(|shard| shard.load = 1);
    settle(&mut view, &Goals::all());
    assert_eq!(view.shards.len(), 1);
}

#[test]
fn a_nearly_idle_shard_is_not_split_in_a_lane_that_waits_for_a_cpu() {
    let starved = Utilization::from_iter((1..=3).map(|host| (NodeId(host), vec![810, 310, 310, 310])));
    for (load, expected) in [(1, false), (19, false), (20, true)] {
        let view = three_hosts(1, 1 << 20, load);
        let limits = Limits::of(&view);
        let steps = next_steps(&view, &starved, &Goals::all(), &[], &limits, None, &BTreeMap::new());
        let splits = steps.iter().any(|step| matches!(step.kind, StepKind::Split { .. }));
        assert_eq!(splits, expected, "{load} requests a second: {steps:?}");
    }
}

#[test]
fn one_hot_entity_is_not_passed_around() {
    let mut view = three_hosts(1, 1 << 20, 2_400);
    view.shards[0].entities = 1;
    assert_eq!(settle(&mut view, &Goals::all()), []);
}

#[test]
fn idle_data_fills_new_lanes_and_leaves_those_that_close() {
    let mut view = three_hosts(60, 256 << 20, 0);
    assert_eq!(settle(&mut view, &Goals::needful()), []);
    settle(&mut view, &Goals::all());
    assert_eq!(used_lanes(&view), [0, 1, 2, 3].into());
    assert!(is_paired(&view));

    for node in view.nodes.iter_mut().filter(|node| node.id.lane() >= 2) {
        node.membership = Membership::Leaving;
    }
    let steps = settle(&mut view, &Goals::needful());
    assert!(steps.iter().all(|step| step.why == Why::Drain));
    assert_eq!(used_lanes(&view), [0, 1].into());
}

#[test]
fn a_lost_lane_costs_tolerance_and_is_healed_on_its_host() {
    let mut view = three_hosts(20, 256 << 20, 0);
    settle(&mut view, &Goals::all());
    let lost = NodeId(2).with_lane(1);
    let lane = view.nodes.iter_mut().find(|node| node.id == lost).unwrap();
    (lane.health, lane.down_ms) = (Health::Down, u64::MAX);
    assert_eq!(tolerance(&hosts(view.clone())).nodes, 0);
    settle(&mut view, &Goals::needful());
    assert_eq!(tolerance(&hosts(view.clone())).nodes, 1);
}

#[test]
fn the_learner_of_an_interrupted_move_is_removed_and_not_promoted() {
    let mut view = three_hosts(1, 1 << 20, 0);
    let node = NodeId(1).with_lane(2);
    let learner = ReplicaView {
        node,
        id: ReplicaId(99),
        role: ReplicaRole::Learner,
        is_caught_up: true,
    };
    view.shards[0].replicas.insert(0, learner);
    view.rules[0].replicas = 5;
    let steps = settle(&mut view, &Goals::all());
    assert_eq!(
        Vec::from_iter(steps.iter().map(|step| (step.kind, step.why))),
        [(StepKind::RemoveReplica { node }, Why::Heal)]
    );
}

#[test]
fn the_older_of_two_voters_on_a_host_goes_before_any_is_added() {
    for replicas in [1, 3] {
        let mut view = three_hosts(1, 1 << 20, 0);
        view.rules[0].replicas = replicas;
        let shard = &mut view.shards[0];
        shard.replicas.truncate(2);
        let node = shard.replicas[0].node;
        (shard.replicas[1].node, shard.replicas[1].id) = (node.with_lane(2), ReplicaId(99));
        shard.leader = Some(node.with_lane(2));
        let steps = settle(&mut view, &Goals::needful());
        assert_eq!(steps[0].kind, StepKind::RemoveReplica { node });
        assert_eq!(view.shards[0].replicas.len(), replicas as usize);
    }
}

#[test]
fn random_clusters_settle_with_one_voter_on_each_host() {
    for seed in 0..100 {
        let mut rng = fastrand::Rng::with_seed(seed);
        let shape = Synthetic {
            nodes: rng.u32(5..8),
            zones: rng.u32(1..4),
            shards: rng.u32(2..25),
            shard_bytes: [1 << 20, 200 << 20][rng.usize(..2)],
            shard_load: [0, 20, 400][rng.usize(..3)],
            seed,
            ..Synthetic::default()
        };
        let mut view = cluster(shape, |host| 1 + ((seed + host * (seed % 3)) % 4) as u32);
        (view.shards[0].id, view.services[0].min_shards) = (DIRECTORY_SHARD, 1);
        settle(&mut view, &Goals::all());

        let (lost, drained) = (NodeId(1), NodeId(2));
        for node in &mut view.nodes {
            match node.id {
                id if id.host() == lost => (node.health, node.down_ms) = (Health::Down, u64::MAX),
                id if id == drained => node.intent = Intent::DrainAll,
                id if id.lane() == 3 => node.membership = Membership::Leaving,
                _ => {}
            }
        }
        settle(&mut view, &Goals::all());
        for shard in &view.shards {
            let stays = |node: NodeId| ![lost, drained].contains(&node.host()) && node.lane() < 3;
            let count = shard.replicas.iter().filter(|replica| stays(replica.node)).count();
            assert_eq!((count, shard.replicas.len()), (3, 3), "seed {seed}: {shard:?}");
        }
    }
}

#[test]
fn a_scatter_makes_the_moves_of_its_plan_and_fills_the_lanes_evenly() {
    let mut view = three_hosts(10, 1 << 20, 0);
    view.shards.retain(|shard| shard.id != DIRECTORY_SHARD);
    let goals = Goals {
        load: true,
        ..Goals::none()
    };
    let (planned, mut applier, mut made) = (plan_scatter(&view, &goals).len(), Applier::new(&view), 0);
    while let steps @ [_, ..] = &next_scatter_steps(&view, &goals, &[], &Limits::of(&view), Some(0))[..] {
        assert!(steps.iter().all(|step| applier.apply(&mut view, step)));
        made += steps.len();
        assert!(made <= planned, "{steps:?}");
    }
    let count = |lane| {
        view.shards
            .iter()
            .filter(|shard| shard.leader.unwrap().lane() == lane)
            .count()
    };
    assert_eq!((made, [0, 1, 2, 3].map(count)), (21, [3, 3, 2, 2]));
    assert!(is_paired(&view));
}

#[test]
fn a_scatter_ends_and_evens_out_the_lanes_of_each_host() {
    let goals = Goals {
        load: true,
        ..Goals::none()
    };
    for (nodes, replicas, is_mixed) in [(4, 1, false), (5, 1, true), (4, 3, false), (7, 3, false), (5, 3, true)] {
        for shards in 4..30 {
            let lanes = |host: u64| if is_mixed { 1 + host as u32 % 4 } else { 3 };
            let mut view = cluster(
                Synthetic {
                    nodes,
                    shards,
                    replicas,
                    ..Synthetic::default()
                },
                lanes,
            );
            view.shards.retain(|shard| shard.id != DIRECTORY_SHARD);
            view.shards.iter_mut().for_each(|shard| shard.load = 0);
            let (mut applier, mut made) = (Applier::new(&view), 0);
            while let steps @ [_, ..] = &next_scatter_steps(&view, &goals, &[], &Limits::of(&view), Some(0))[..] {
                assert!(steps.iter().all(|step| applier.apply(&mut view, step)));
                made += steps.len();
                assert!(made <= 6 * view.shards.len(), "{steps:?}");
            }
            for host in 1..=u64::from(nodes) {
                let held = || view.shards.iter().flat_map(|shard| &shard.replicas);
                let count = |lane| {
                    held()
                        .filter(|replica| replica.node == NodeId(host).with_lane(lane))
                        .count()
                };
                let counts = Vec::from_iter((0..lanes(host)).map(count));
                // Replicas that move together cannot be even on all their hosts at once.
                let gap = counts.iter().max().unwrap() - counts.iter().min().unwrap();
                assert!(
                    gap <= replicas as usize,
                    "{nodes} nodes, {shards} shards of {replicas}: n{host} has {counts:?}"
                );
            }
        }
    }
}

/// Four hosts. The first three have all shards in lane 1, the first leads them, and the third has lost that lane.
fn with_a_lost_lane() -> (ClusterView, NodeId) {
    let mut view = cluster(
        Synthetic {
            nodes: 4,
            shards: 6,
            ..Synthetic::default()
        },
        |_| 2,
    );
    for shard in &mut view.shards {
        for (replica, host) in shard.replicas.iter_mut().zip(1..) {
            replica.node = NodeId(host).with_lane(1);
        }
        shard.leader = Some(shard.replicas[0].node);
    }
    let lost = NodeId(3).with_lane(1);
    let lane = view.nodes.iter_mut().find(|lane| lane.id == lost).unwrap();
    (lane.health, lane.membership) = (Health::Down, Membership::Leaving);
    (view, lost)
}

#[test]
fn replicas_return_to_the_successor_of_a_lost_lane() {
    let (mut view, lost) = with_a_lost_lane();
    settle(&mut view, &Goals::needful());
    assert_eq!(used_lanes(&view), [0, 1].into());
    let lane = view.nodes.iter_mut().find(|lane| lane.id == lost).unwrap();
    (lane.id, lane.health, lane.membership) = (lost.next_generation().unwrap(), Health::Up, Membership::Active);
    view.nodes.sort_by_key(|node| node.id);
    settle(&mut view, &Goals::all());
    assert_eq!(used_lanes(&view), [1].into());
}

#[test]
fn a_host_whose_lanes_start_late_follows_the_other_hosts() {
    let (mut view, lost) = with_a_lost_lane();
    let lane = view.nodes.iter_mut().find(|lane| lane.id == lost).unwrap();
    (lane.health, lane.membership) = (Health::Up, Membership::Active);
    let all = view.nodes.clone();
    view.nodes.retain(|lane| lane.id != NodeId(4).with_lane(1));
    settle(&mut view, &Goals::all());
    assert_eq!(used_lanes(&view), [0, 1].into());
    view.nodes = all;
    settle(&mut view, &Goals::all());
    assert_eq!(used_lanes(&view), [1].into());
}

#[test]
fn replicas_follow_a_move_into_lane_0() {
    let mut view = three_hosts(1, 1 << 20, 0);
    for lane in [2, 0] {
        let from = view.shards[0].replicas[0].node;
        let step = moves::swap(&view.shards[0], from, from.host().with_lane(lane), Why::Load);
        assert!(Applier::new(&view).apply(&mut view, &step));
        settle(&mut view, &Goals::all());
        assert_eq!(used_lanes(&view), [lane].into());
    }
}

#[test]
fn a_lost_lane_is_repaired_before_leaders_are_spread() {
    let (view, _) = with_a_lost_lane();
    let limits = Limits {
        copies_per_node: 6,
        total: 6,
        light: 6,
    };
    let steps = next_steps(
        &view,
        &Utilization::new(),
        &Goals::all(),
        &[],
        &limits,
        None,
        &BTreeMap::new(),
    );
    assert_eq!(Vec::from_iter(steps.iter().map(|step| step.why)), [Why::Heal; 6]);
}

#[test]
fn a_lost_lane_of_a_drained_host_is_repaired_elsewhere() {
    let (mut view, lost) = with_a_lost_lane();
    for lane in view.nodes.iter_mut().filter(|lane| lane.id.host() == lost.host()) {
        lane.intent = Intent::DrainLeaders;
    }
    settle(&mut view, &Goals::needful());
    for shard in &view.shards {
        assert_eq!(
            BTreeSet::from_iter(shard.replicas.iter().map(|replica| replica.node.host().0)),
            [1, 2, 4].into()
        );
    }
}
