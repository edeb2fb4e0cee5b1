//! Operations and their tasks.
use super::case::{Case, case};
use super::cluster::cluster;
use super::nodes::{NEW, change, join};
use super::orders::{ASSIGNMENT, order, rule};
use super::replica::Replica;
use crate::command::Command;
use crate::directory::DirectoryCommand;
use crate::directory::ledger::LedgerCommand;
use isx_protocol::id::{OpId, ReplicaId, RequestId, ShardId};
use isx_protocol::op::{Goal, NodeChange, Op, OpState, Pace, Task, TaskStep};

pub(super) fn ledger(command: LedgerCommand) -> Command {
    Command::Directory(DirectoryCommand::Ledger(command))
}

fn starting(goal: Goal, request: u64, at: Option<u64>) -> Command {
    let op = Box::new(Op {
        id: OpId(0),
        goal,
        pace: Pace::Normal,
        protect_p99_us: 0,
        state: OpState::Planned,
        by: "admin".into(),
        because: String::new(),
        request: RequestId(request.into()),
        created_ms: 0,
        ended_ms: 0,
        total: 0,
        total_bytes: 0,
        result: String::new(),
        config_epoch: 0,
        inverse: None,
        undoes: None,
    });
    ledger(LedgerCommand::Start { op, at })
}

pub(super) fn start_op(replica: &Replica, goal: Goal) -> Command {
    starting(goal, replica.wall_ms, None)
}

pub(super) fn turn_op(op: OpId, state: OpState) -> Command {
    ledger(LedgerCommand::Turn {
        op,
        state,
        result: String::new(),
        wall_ms: 0,
    })
}

pub(super) fn last_op(replica: &Replica) -> OpId {
    *replica.directory().ledger.ops.keys().last().unwrap()
}

pub(super) fn operations() -> Vec<Case> {
    let (start, node, everything) = (cluster().then(join), NEW, true);
    let drain = || Goal::Drain { node, everything };
    let draining = start.with(start_op(&start, drain()));
    let (op, planned) = (last_op(&draining), Some(start.directory().history.epoch()));
    let pace = |pace| ledger(LedgerCommand::SetPace { op, pace });
    let stored = |r: &Replica| r.directory().ledger.ops[&op].clone();
    let finish = |r: &mut Replica| r.run(turn_op(op, OpState::Done));
    vec![
        case("start an operation", &start, start_op(&start, drain()))
            .after("its end", finish)
            .behind("the node's removal", |r| r.run(change(NodeChange::Forget)))
            .after("an undrain", |r| r.run(change(NodeChange::Undrain)))
            .after("its cancellation and a new drain", |r| {
                r.run(turn_op(op, OpState::Cancelled));
                r.run(start_op(r, drain()));
            }),
        case("start a plan", &start, starting(drain(), 7, planned))
            .superseded_by("a new rule", |r| r.run(order(rule(1)))),
        case("start without a request id", &start, starting(Goal::Rebalance, 0, None))
            .behind("the same goal", |r| r.run(start_op(r, Goal::Rebalance))),
        case("cancel an operation", &draining, turn_op(op, OpState::Cancelled))
            .behind("its end", finish)
            .after("a new drain", |r| r.run(start_op(r, drain()))),
        case("pause", &draining, turn_op(op, OpState::Paused))
            .superseded_by("its end", finish)
            .last_wins(ASSIGNMENT, |r| r.run(turn_op(op, OpState::Running)), stored),
        case("pace", &draining, pace(Pace::Fast))
            .behind("its end", finish)
            .last_wins(ASSIGNMENT, |r| r.run(pace(Pace::Gentle)), stored),
    ]
}

pub(super) fn tasks() -> Vec<Case> {
    let (node, shard) = (NEW, ShardId(1));
    let start = cluster().then(join).then(|r| r.run(start_op(r, Goal::Rebalance)));
    let op = last_op(&start);
    let swap = || TaskStep::Swap {
        add: Some((node, ReplicaId(0))),
        remove: None,
    };
    let begin = |shard, op, step| ledger(LedgerCommand::Begin(Task { shard, op, step }));
    let (end, right) = (ledger(LedgerCommand::End { shard, op }), ShardId(2));
    let other_task = |r: &mut Replica, shard| {
        r.run(start_op(r, Goal::Heal { node }));
        r.run(begin(shard, last_op(r), swap()));
    };
    vec![
        case("begin a task", &start, begin(shard, op, swap()))
            .behind("the operation's end", |r| r.run(turn_op(op, OpState::Done)))
            .behind("another task", |r| other_task(r, shard))
            .last_wins(
                "the leader proposes it from its own state, and ends a task only after it has applied it",
                |r| r.run(end.clone()),
                |r| r.directory().ledger.tasks.len(),
            ),
        case("begin a merge", &start, begin(shard, op, TaskStep::Merge { right }))
            .behind("a task of the neighbour", |r| other_task(r, right)),
        case("end a task", &start.with(begin(shard, op, swap())), end).after("another task", |r| other_task(r, shard)),
    ]
}
