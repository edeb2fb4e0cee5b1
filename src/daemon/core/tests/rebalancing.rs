//! Rebalancing in a running cluster, and the figures and warnings that operations report.
use super::operator::drain;
use super::*;
use isx_protocol::op::{Goal, NodeChange, OpAction, OpState, Scope, Settings, Task, TaskStep};
use isx_protocol::operator::{Order, PlacementRule};

impl Cluster {
    /// Nine shards of campaigns and one of each other service. Node 1 leads all, and automatic rebalancing is off.
    pub(super) fn lopsided(others: &[&str]) -> Self {
        let mut cluster = Cluster::configured(3, |config| {
            config.conducts = true;
            for &name in others {
                let mut other = config.services[0].clone();
                other.name = name.into();
                config.services.push(other);
            }
            let cuts = ["b", "d", "f", "h", "k", "m", "p", "s"];
            config.services[0].cuts = cuts.map(|key| Position::new("campaign", key)).to_vec();
        });
        cluster.run(200);
        let settings = Settings {
            auto_rebalance: false,
            ..Settings::default()
        };
        let id = RequestId(1);
        cluster.ask(
            1,
            Request::SetSettings {
                settings,
                id,
                dry_run: false,
            },
        );
        let shards: Vec<ShardId> = cluster.map_of(1).shards().map(|shard| shard.id).collect();
        for &shard in &shards {
            let to = NodeId(1);
            cluster.ask(
                1,
                Request::TransferLeader {
                    shard,
                    to,
                    dry_run: false,
                },
            );
        }
        cluster.run(100);
        assert_eq!(
            cluster.led_by(1).len(),
            shards.len(),
            "nothing is spread without being asked"
        );
        cluster
    }

    /// The service of each shard that a node leads.
    pub(super) fn led_by(&self, node: u64) -> Vec<&str> {
        let map = self.map_of(1);
        let leads = |shard: ShardId| map.leader(shard).is_some_and(|(_, leader)| leader == NodeId(node));
        let led = map.shards().filter(|shard| leads(shard.id));
        led.map(|shard| shard.range.service()).collect()
    }
}

/// What the planner saw before a rebalancing began says nothing of it: it would be over before anything has moved.
#[test]
fn a_rebalancing_is_over_when_things_are_spread() {
    let mut cluster = Cluster::lopsided(&[]);
    let op = cluster.start(2, Goal::Rebalance, None).expect("begun");
    assert_eq!(cluster.until_over(&op).op.state, OpState::Done);
    cluster.run(40);
    let most = (1..=3).map(|node| cluster.led_by(node).len()).max();
    let shards = cluster.map_of(1).shards().count();
    assert!(most <= Some(shards / 2), "one node leads {most:?} of {shards}");
}

fn lopsided_with_a_repair() -> (Cluster, isx_protocol::op::Op) {
    let mut cluster = Cluster::lopsided(&["other"]);
    let rule = PlacementRule {
        name: "other".into(),
        service: Some("other".into()),
        zones: 1,
        replicas: Some(1),
        ..PlacementRule::default()
    };
    cluster.order(2, Order::SetRule { rule, unmet: false });
    let repair = (0..200).find_map(|_| {
        cluster.run(1);
        match cluster.ask(1, Request::ListOps { all: false }) {
            Response::Ops(ops) => ops.into_iter().next(),
            other => panic!("{other:?}"),
        }
    });
    (cluster, repair.expect("the planner removes the excess").op)
}

#[test]
fn a_repair_evens_nothing_out_while_automatic_rebalancing_is_off() {
    let (mut cluster, repair) = lopsided_with_a_repair();
    assert_eq!(cluster.until_over(&repair).op.state, OpState::Done);
    cluster.run(40);
    let led = cluster.led_by(1);
    assert_eq!(led.iter().filter(|service| **service == "campaign").count(), 9);
}

#[test]
fn a_request_turns_a_repair_into_a_full_rebalancing() {
    let (mut cluster, repair) = lopsided_with_a_repair();
    let result = cluster.complete(3, Goal::Rebalance);
    assert_eq!(cluster.op(&repair).op.result, result);
    cluster.assert_even(&result);
}

impl Cluster {
    fn leader_counts(&self) -> Vec<usize> {
        let led = |(node, _): &(Node, Rows)| node.replicas().filter(|replica| replica.is_leader()).count();
        self.nodes.values().map(led).collect()
    }

    /// Runs an operation to its end and returns its result.
    fn complete(&mut self, id: u128, goal: Goal) -> String {
        let op = self.start(id, goal, None).expect("begun");
        let op = self.until_over(&op).op;
        assert_eq!(op.state, OpState::Done, "{}", op.result);
        op.result
    }

    fn assert_even(&mut self, result: &str) {
        let counts = self.leader_counts();
        assert!(
            counts.iter().all(|a| counts.iter().all(|b| a.abs_diff(*b) <= 1)),
            "{counts:?}: {result}"
        );
        let each: Vec<String> = (1..)
            .zip(&counts)
            .map(|(node, count)| format!("n{node} {count}"))
            .collect();
        let expected = format!("leaders are even; leaders per node: {};", each.join(", "));
        assert!(result.starts_with(&expected), "{counts:?}: {result}");
        assert_eq!(self.plan(Goal::Rebalance, None).expect("possible").steps, [""; 0]);
    }
}

#[test]
fn the_load_of_operators_does_not_starve_the_directory_leader() {
    let mut cluster = Cluster::lopsided(&["other"]);
    let result = cluster.complete(2, Goal::Rebalance);
    cluster.assert_even(&result);
}

#[test]
fn a_rebalancing_names_a_drained_node_and_refills_it_within_the_cooldown() {
    let mut cluster = Cluster::lopsided(&["other"]);
    for (id, node) in [(10, 2), (20, 3), (30, 2), (40, 1)] {
        cluster.complete(id, drain(node));
        let result = cluster.complete(id + 1, Goal::Rebalance);
        assert!(
            result.starts_with(&format!("leaders are uneven: n{node} is drained;")),
            "{result}"
        );
        cluster.ask(
            1,
            Request::ChangeNode {
                node: NodeId(node),
                change: NodeChange::Undrain,
                id: RequestId(id + 2),
                dry_run: false,
            },
        );
        let result = cluster.complete(id + 3, Goal::Rebalance);
        cluster.assert_even(&result);
    }
}

#[test]
fn a_request_that_attaches_to_an_uncommitted_repair_evens_out() {
    let mut attached = 0;
    for ticks in 0..12 {
        let mut cluster = Cluster::lopsided(&["other"]);
        let rule = PlacementRule {
            name: "other".into(),
            service: Some("other".into()),
            zones: 1,
            replicas: Some(1),
            ..PlacementRule::default()
        };
        cluster.run(ticks);
        cluster.is_far = true;
        cluster.order(2, Order::SetRule { rule, unmet: false });
        match cluster.start(3, Goal::Rebalance, None) {
            Ok(op) if op.by == "isx" => {
                attached += 1;
                let result = cluster.until_over(&op).op.result;
                cluster.assert_even(&result);
            }
            Ok(_) => {}
            Err(error) => assert_eq!(error.code, Code::OpConflict),
        }
    }
    assert!(attached > 0, "no request met the repair before its commit");
}

#[test]
fn the_tolerance_of_an_operation_follows_its_remaining_steps() {
    let mut cluster = Cluster::settled(3);
    let (of, replicas) = (Scope::Shard(cluster.campaign()), Some(1));
    let op = cluster
        .start(1, Goal::SetReplicas { of, replicas }, None)
        .expect("begun");
    assert_eq!(cluster.op(&op).tolerance, (1, 0, 0));
    cluster.until_over(&op);
    let (of, replicas) = (Scope::Shard(cluster.campaign()), Some(3));
    let op = cluster
        .start(2, Goal::SetReplicas { of, replicas }, None)
        .expect("begun");
    assert_eq!(cluster.op(&op).tolerance, (0, 0, 1));
}

#[test]
fn a_cancelled_operation_does_not_count_its_steps_as_done() {
    let mut cluster = Cluster::settled(3);
    let (shard, from) = (cluster.campaign(), NodeId(3));
    let op = cluster
        .start(1, Goal::RemoveReplica { shard, from }, None)
        .expect("begun");
    cluster.ask(
        1,
        Request::ControlOp {
            op: op.id,
            action: OpAction::Cancel,
            id: RequestId(2),
            dry_run: false,
        },
    );
    let shown = cluster.op(&op);
    assert_eq!((shown.op.state, shown.done, shown.total), (OpState::Cancelled, 0, 1));
}

#[test]
fn a_plan_warns_of_a_change_that_will_not_last() {
    let mut cluster = Cluster::settled(4);
    let shard = cluster.campaign();
    let descriptor = cluster.map_of(1).shard(shard).expect("known");
    let from = descriptor.replicas[0].node;
    let to = (1..=4)
        .map(NodeId)
        .find(|&node| descriptor.replica_on(node).is_none())
        .expect("a fourth node");
    let mut notes = |goal| cluster.plan(goal, None).expect("possible").notes.concat();
    assert!(notes(Goal::AddReplica { shard, to }).contains("is set to 3 replicas, not 4"));
    assert!(notes(Goal::RemoveReplica { shard, from }).contains("is set to 3 replicas, not 2"));
    assert_eq!(notes(Goal::Move { shard, from, to }), "");
}

impl Cluster {
    /// Four nodes and 48 shards whose leaders report this size. A drain of n4 has begun, and no snapshot ever arrives.
    fn draining_shards_of(bytes: u64) -> (Self, isx_protocol::op::Op) {
        let mut cluster = Cluster::configured(4, |config| {
            (config.conducts, config.hibernation) = (true, Hibernation::USUAL);
            config.services[0].cuts = (1..48).map(|n| Position::new("campaign", &format!("{n:03}"))).collect();
        });
        for (node, _) in cluster.nodes.values_mut() {
            node.group
                .shards
                .replicas
                .values_mut()
                .for_each(|replica| replica.bytes = bytes);
        }
        cluster.run(200);
        let (node, everything) = (NodeId(4), true);
        let op = cluster.start(1, Goal::Drain { node, everything }, None).expect("begun");
        cluster.run(60);
        (cluster, op)
    }

    /// The most snapshots that tasks send to one node.
    fn most_incoming(&self) -> usize {
        let tasks = &self.directory().ledger.tasks;
        let to = |node| {
            let is_for =
                |task: &&Task| matches!(task.step, TaskStep::Swap { add: Some((to, _)), .. } if to == NodeId(node));
            tasks.values().filter(is_for).count()
        };
        (1..=4).map(to).max().unwrap()
    }
}

#[test]
fn bytes_limit_how_many_moves_run_at_once() {
    for (bytes, expected) in [(0, 9..=32), (4 << 20, 3..=8), (100 << 20, 1..=2)] {
        let most = Cluster::draining_shards_of(bytes).0.most_incoming();
        assert!(expected.contains(&most), "{most} moves of {bytes} bytes");
    }
}

#[test]
fn a_pause_also_holds_the_queued_moves() {
    let (mut cluster, op) = Cluster::draining_shards_of(100 << 20);
    let tasks = cluster.directory().ledger.tasks.clone();
    let (action, id) = (OpAction::Pause, RequestId(2));
    cluster.ask(
        1,
        Request::ControlOp {
            op: op.id,
            action,
            id,
            dry_run: false,
        },
    );
    // A faster pace would have room for more.
    let (action, id) = (OpAction::SetPace(isx_protocol::op::Pace::Fast), RequestId(3));
    cluster.ask(
        1,
        Request::ControlOp {
            op: op.id,
            action,
            id,
            dry_run: false,
        },
    );
    cluster.run(40);
    assert_eq!(cluster.directory().ledger.tasks, tasks);
    let (action, id) = (OpAction::Resume, RequestId(4));
    cluster.ask(
        1,
        Request::ControlOp {
            op: op.id,
            action,
            id,
            dry_run: false,
        },
    );
    cluster.run(40);
    assert!(cluster.directory().ledger.tasks.len() > tasks.len());
}

#[test]
fn moves_to_a_dead_node_end_when_it_is_told_to_leave() {
    let mut cluster = Cluster::configured(5, |config| {
        (config.conducts, config.hibernation) = (true, Hibernation::USUAL);
        config.services[0].cuts = (1..40).map(|n| Position::new("campaign", &format!("{n:03}"))).collect();
    });
    cluster.run(200);
    let (node, everything) = (NodeId(4), true);
    cluster.start(1, Goal::Drain { node, everything }, None).expect("begun");
    let aims_at_n5 = |cluster: &Cluster| {
        let mut tasks = cluster.directory().ledger.tasks.values();
        tasks.any(|task| {
            matches!(
                task.step,
                TaskStep::Swap {
                    add: Some((NodeId(5), _)),
                    ..
                }
            )
        })
    };
    cluster.wait_for(aims_at_n5);
    cluster.nodes.remove(&NodeId(5));
    cluster.run(280);
    assert!(aims_at_n5(&cluster), "n5 may still return");
    cluster.start(2, Goal::Leave { node: NodeId(5) }, None).expect("begun");
    cluster.run(80);
    assert!(!aims_at_n5(&cluster));
}

/// The conductor keeps the learner, because the shard lacks voters. The planner cannot use it, because its node is drained.
#[test]
fn a_merge_gets_rid_of_a_stray_learner() {
    let mut cluster = Cluster::settled(4);
    let (settings, id) = (
        Settings {
            auto_rebalance: false,
            ..Settings::default()
        },
        RequestId(1),
    );
    cluster.ask(
        1,
        Request::SetSettings {
            settings,
            id,
            dry_run: false,
        },
    );
    let left = cluster.campaign();
    let right = cluster.split_service("campaign", "m");
    cluster.run(100);
    let shard = cluster.map_of(1).shard(right).unwrap().clone();
    let Response::Ids { first } = cluster.ask(
        1,
        Request::AllocateIds {
            count: 1,
            id: RequestId(6),
        },
    ) else {
        panic!("no id")
    };
    let node = (1..=4)
        .map(NodeId)
        .find(|&node| shard.replica_on(node).is_none())
        .unwrap();
    cluster.complete(
        7,
        Goal::Drain {
            node,
            everything: false,
        },
    );
    let rule = PlacementRule {
        name: "five".into(),
        service: Some("campaign".into()),
        zones: 1,
        replicas: Some(5),
        ..PlacementRule::default()
    };
    let answer = cluster.order(8, Order::SetRule { rule, unmet: true });
    assert!(!matches!(answer, Response::Error(_)), "{answer:?}");
    let add = ReplicaChange::AddLearner {
        node,
        replica: isx_protocol::id::ReplicaId(first),
    };
    let merge = cluster.start(2, Goal::Merge { left, right }, None).unwrap();
    let answer = cluster.ask(
        1,
        Request::ChangeReplicas {
            shard: right,
            epoch: shard.epoch,
            changes: vec![add],
            id: RequestId(4),
        },
    );
    assert!(matches!(answer, Response::Shard(_)), "{answer:?}");
    assert_eq!(cluster.until_over(&merge).op.state, OpState::Done);
}

#[test]
fn a_merge_names_the_node_that_it_waits_for() {
    let mut cluster = Cluster::settled(3);
    let left = cluster.campaign();
    let right = cluster.split_service("campaign", "m");
    cluster.run(100);
    let down = NodeId(2);
    let away = cluster.nodes.remove(&down).unwrap();
    cluster.run(100);
    let merge = cluster.start(7, Goal::Merge { left, right }, None).unwrap();
    cluster.run(50);
    assert_eq!(cluster.op(&merge).limited_by, format!("{down}, which is down"));
    cluster.nodes.insert(down, away);
    assert_eq!(cluster.until_over(&merge).op.state, OpState::Done);
}

#[test]
fn a_waiting_merge_lets_a_dead_node_leave() {
    // The node dies before the merge starts, or before the conductor has noticed the death.
    for ticks in [100, 0] {
        let mut cluster = Cluster::settled(4);
        let left = cluster.campaign();
        let right = cluster.split_service("campaign", "m");
        cluster.run(100);
        let holds = |node: &NodeId| cluster.map_of(1).shard(left).unwrap().replica_on(*node).is_some();
        let node = [NodeId(2), NodeId(4)].into_iter().find(holds).unwrap();
        cluster.nodes.remove(&node);
        cluster.run(ticks);
        let merge = cluster.start(7, Goal::Merge { left, right }, None).unwrap();
        cluster.run(100);
        let replicas = cluster.map_of(1).shards_on_host(node).count() as u64;
        let leave = cluster.start(8, Goal::Leave { node }, None).unwrap();
        assert!(leave.total >= replicas, "{} steps for {replicas} replicas", leave.total);
        cluster.run(100);
        let steps = cluster.op(&leave).steps;
        let is_moved = |shard| {
            steps
                .iter()
                .any(|step| step.starts_with(&format!("{shard} {node} -> ")))
        };
        assert!(is_moved(left) || is_moved(right), "{steps:?}");
        assert_eq!(cluster.op(&merge).op.state, OpState::Running);
    }
}

#[test]
fn a_scatter_names_the_operation_that_it_yields_to() {
    let mut cluster = Cluster::lopsided(&[]);
    let [left, right] = ["b", "d"].map(|key| cluster.map_of(1).find(&Position::new("campaign", key)).unwrap().id);
    let scatter = cluster.start(2, super::large_plans::scatter(), None).unwrap();
    let merge = cluster.start(3, Goal::Merge { left, right }, None).unwrap();
    assert_eq!(
        cluster.op(&scatter).limited_by,
        format!("{}, which changes {left}", merge.id)
    );
    assert_eq!(cluster.until_over(&scatter).op.state, OpState::Done);
}

/// The directory removes a leaving node or lane as soon as it lists no replica there.
#[test]
fn the_directory_lists_a_replica_before_it_votes() {
    let mut cluster = Cluster::settled(4);
    let shard = cluster.campaign();
    let holders = cluster.map_of(1).shard(shard).unwrap().settled_nodes().unwrap();
    let to = (1..=4).map(NodeId).find(|node| !holders.contains(node)).unwrap();
    let conductor = cluster.leader_node(isx_protocol::id::DIRECTORY_SHARD);
    let others = Vec::from_iter(holders.into_iter().filter(|&node| node != conductor));
    cluster.ask(
        1,
        Request::TransferLeader {
            shard,
            to: others[0],
            dry_run: false,
        },
    );
    cluster.wait_for(|cluster| cluster.leader_node(shard) == others[0]);
    cluster
        .start(
            1,
            Goal::Move {
                shard,
                from: others[1],
                to,
            },
            None,
        )
        .unwrap();
    // Messages now stay in sight for a tick.
    cluster.is_far = true;
    let promotes = |message: &Message| match message {
        Message::Forward {
            request: Request::ChangeReplicas { changes, .. },
            ..
        } => matches!(changes[0], ReplicaChange::Promote { .. }),
        _ => false,
    };
    cluster.wait_for(|cluster| {
        let mut inputs = cluster.under_way.iter();
        inputs.any(|(_, input)| matches!(input, Input::Received { messages, .. } if messages.iter().any(promotes)))
    });
    let listed = cluster.directory().map.shard(shard).unwrap();
    assert!(listed.replica_on(to).is_some(), "an unlisted learner is promoted");
}
