//! A large cluster plans on another thread while operators go on, and answers their questions from few shards.
use super::operator::drain;
use super::*;
use crate::node::Planned;
use isx_protocol::id::DIRECTORY_SHARD;
use isx_protocol::op::{Goal, Op, OpAction, Scope};
use isx_protocol::operator::{MarkChange, Order, Pin};
use isx_state::knobs;

/// The leaderships of [`Cluster::lopsided`].
const ALL: usize = 10;

fn become_large() {
    knobs::set(knobs::tiny(&["WHOLE_MAP_SHARDS_MAX"]));
}

impl Cluster {
    fn planner(&mut self) -> &mut Node {
        let leader = self.leader_node(DIRECTORY_SHARD);
        &mut self.nodes.get_mut(&leader).unwrap().0
    }

    /// The node begins no other plan until it gets this one back.
    fn hold_next_plan(&mut self) -> Planned {
        let job = (0..400).find_map(|_| {
            self.run(1);
            self.planner().next_plan_job()
        });
        job.expect("a plan is due").run()
    }
}

fn overtaken_by(meanwhile: impl FnOnce(&mut Cluster, &Op)) -> Cluster {
    late_plan(Goal::Rebalance, meanwhile)
}

/// Plans for a goal, lets something happen, and then carries out that one plan.
fn late_plan(goal: Goal, meanwhile: impl FnOnce(&mut Cluster, &Op)) -> Cluster {
    knobs::set(0);
    let mut cluster = Cluster::lopsided(&[]);
    become_large();
    let earlier = cluster.hold_next_plan();
    let op = cluster.start(2, goal, None).unwrap();
    cluster.planner().take_plan(earlier);
    let planned = cluster.hold_next_plan();
    meanwhile(&mut cluster, &op);
    cluster.planner().take_plan(planned);
    cluster.hold_next_plan();
    cluster.run(60);
    cluster
}

fn handed_over(cluster: &Cluster) -> Vec<ShardId> {
    let shards = cluster.map_of(1).shards().map(|shard| shard.id);
    shards
        .filter(|&shard| cluster.leader_node(shard) != NodeId(1))
        .collect()
}

#[test]
fn a_late_plan_moves_nothing_for_a_stopped_rebalancing() {
    for action in [OpAction::Cancel, OpAction::Pause] {
        let cluster = overtaken_by(|cluster, op| {
            cluster.ask(
                1,
                Request::ControlOp {
                    op: op.id,
                    action,
                    id: RequestId(3),
                    dry_run: false,
                },
            );
        });
        assert_eq!(cluster.led_by(1).len(), ALL, "after {action:?}");
    }
}

pub(super) fn scatter() -> Goal {
    Goal::Scatter {
        service: "campaign".into(),
        bytes: true,
        leaders: true,
        load: true,
    }
}

#[test]
fn a_late_plan_leaves_a_service_to_its_scatter() {
    let cluster = overtaken_by(|cluster, _| drop(cluster.start(3, scatter(), None).unwrap()));
    assert_eq!(cluster.led_by(1).len(), ALL);
}

#[test]
fn a_scatter_leaves_its_shards_to_a_merge() {
    let left = handed_over(&late_plan(scatter(), |_, _| {}))[0];
    let cluster = late_plan(scatter(), |cluster, _| {
        let map = cluster.map_of(1);
        let right = map.find(&map.shard(left).unwrap().range.end).unwrap().id;
        cluster.start(3, Goal::Merge { left, right }, None).unwrap();
    });
    let moved = handed_over(&cluster);
    assert!(
        !moved.is_empty() && !moved.contains(&left),
        "the scatter moved {moved:?}"
    );
}

#[test]
fn a_mark_costs_a_late_plan_only_the_step_of_its_shard() {
    let mut expected = handed_over(&overtaken_by(|_, _| {}));
    let shard = expected.pop().unwrap();
    assert!(!expected.is_empty());
    let cluster = overtaken_by(|cluster, _| {
        let change = MarkChange::Pin(Pin {
            node: NodeId(1),
            until_ms: cluster.clock().wall_ms + 60_000,
        });
        let answer = cluster.order(3, Order::Mark { shard, change });
        assert!(!matches!(answer, Response::Error(_)), "{answer:?}");
    });
    assert_eq!(handed_over(&cluster), expected);
}

#[test]
fn a_plan_from_few_shards_has_as_many_steps_as_one_from_all() {
    let mut cluster = Cluster::lopsided(&["camp", "campaigns"]);
    let shard = cluster.campaign();
    let goals = [
        scatter(),
        drain(1),
        Goal::SetReplicas {
            of: Scope::Service("campaign".into()),
            replicas: Some(1),
        },
        Goal::SetReplicas {
            of: Scope::Shard(shard),
            replicas: Some(1),
        },
        Goal::RemoveReplica { shard, from: NodeId(3) },
    ];
    let mut count = |goal| cluster.plan(goal, None).unwrap().steps_total;
    let whole = goals.clone().map(&mut count);
    become_large();
    assert_eq!(goals.map(count), whole);
    assert!(!whole.contains(&0));
}
