//! A cancelled operation says what it has done, whichever step the cancel meets.
use super::*;
use isx_protocol::op::{Goal, OpAction, OpState};

/// Returns whether the goal came about, and whether the operation's result says so.
fn cancel_after(ticks: u64, is_merge: bool) -> (bool, bool) {
    let mut cluster = Cluster::settled(3);
    let shard = cluster.campaign();
    let mut goal = Goal::Split {
        shard,
        at: vec!["m".to_owned()],
    };
    let right = |cluster: &Cluster| cluster.map_of(1).find(&Position::new("campaign", "m")).unwrap().id;
    if is_merge {
        let split = cluster.start(1, goal, None).unwrap();
        cluster.until_over(&split);
        goal = Goal::Merge {
            left: shard,
            right: right(&cluster),
        };
    }
    let op = cluster.start(2, goal, None).unwrap();
    cluster.run(ticks);
    let (action, id) = (OpAction::Cancel, RequestId(3));
    cluster.ask(
        1,
        Request::ControlOp {
            op: op.id,
            action,
            id,
            dry_run: false,
        },
    );
    cluster.run(300);
    let shown = cluster.op(&op).op;
    let says_so = shown.state == OpState::Done
        || shown.result.contains("in the requested state")
        || shown.result.contains("had been made");
    ((right(&cluster) == shard) == is_merge, says_so)
}

#[test]
fn the_result_names_a_split_or_merge_that_happened() {
    for is_merge in [false, true] {
        let outcomes = [0, 2, 5, 8, 12, 16, 24, 40].map(|ticks| cancel_after(ticks, is_merge));
        assert!(
            outcomes.iter().all(|(happened, says_so)| happened == says_so),
            "{outcomes:?}"
        );
        assert!(
            outcomes.contains(&(true, true)) && outcomes.contains(&(false, false)),
            "{outcomes:?}"
        );
    }
}

#[test]
fn a_cancelled_change_of_the_replica_count_says_that_it_continues() {
    let mut cluster = Cluster::settled(3);
    let goal = Goal::SetReplicas {
        of: isx_protocol::op::Scope::Shard(cluster.campaign()),
        replicas: Some(1),
    };
    let op = cluster.start(1, goal, None).unwrap();
    let (action, id) = (OpAction::Cancel, RequestId(3));
    cluster.ask(
        1,
        Request::ControlOp {
            op: op.id,
            action,
            id,
            dry_run: false,
        },
    );
    assert!(cluster.op(&op).op.result.contains("stays set"));
}
