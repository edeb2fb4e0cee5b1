//! The commands about a shard's range, members and settings.
use super::case::{Case, assert_no_effect, case};
use super::orders::ASSIGNMENT;
use super::replica::Replica;
use super::shop::{SCHEMA, at, descriptor, empty, schema, shop};
use crate::command::Command;
use crate::directory::{self, dropping};
use isx_protocol::error::Code;
use isx_protocol::id::{DIRECTORY_SHARD, Epoch, NodeId, ReplicaId, RequestId, ShardId};
use isx_protocol::key::Position;
use isx_protocol::level;
use isx_protocol::request::ReplicaChange;
use isx_protocol::shard_map::Frozen;
use isx_protocol::shard_map::ShardDescriptor;

const ID: RequestId = RequestId(7);
const NEIGHBOUR: ShardId = ShardId(900);

/// Moves all entities of the cases to the right half.
pub(super) fn split(replica: &Replica, child: u64) -> Command {
    let shard = &replica.state.shard;
    Command::Split {
        epoch: shard.epoch,
        at: Position::new(shard.range.service(), "b"),
        child: ShardId(child),
        id: ID,
    }
}

pub(super) fn seal(replica: &Replica, left_epoch: u64) -> Command {
    Command::Seal {
        epoch: replica.state.shard.epoch,
        into: NEIGHBOUR,
        left_epoch: Epoch(left_epoch),
        id: ID,
    }
}

/// Proves that `left` has passed the epoch of a merge or a drop.
fn unseal(left: ShardId, planned: Epoch) -> Command {
    let proof = Box::new(ShardDescriptor {
        id: left,
        range: directory::range(),
        epoch: Epoch(planned.0 + 1),
        ..descriptor("shop")
    });
    Command::Unseal { proof, id: ID }
}

/// Seals the right half of the latest split, and returns the command that absorbs it.
fn prepare_merge(left: &mut Replica) -> Command {
    let mut right = left.clone();
    right.state = *left.others.right.take().unwrap();
    let left_epoch = left.state.shard.epoch;
    right.run(Command::Seal {
        epoch: right.state.shard.epoch,
        into: left.state.shard.id,
        left_epoch,
        id: ID,
    });
    let right = left.others.right.insert(Box::new(right.state));
    Command::Merge {
        left_epoch,
        right: Box::new(right.shard.clone()),
        id: ID,
    }
}

pub(super) fn bump(replica: &Replica) -> Command {
    let epoch = replica.state.shard.epoch;
    Command::BumpEpoch { epoch, id: ID }
}

pub(super) fn freeze(for_ms: u64) -> Command {
    Command::Freeze { for_ms, id: ID }
}

pub(super) fn ranges() -> Vec<Case> {
    let (start, new_epoch) = (empty(), |r: &mut Replica| r.run(bump(r)));
    let (sealed, mut left) = (start.with(seal(&start, 5)), start.with(split(&start, 2)));
    let merge = prepare_merge(&mut left);
    let close = Command::Close {
        epoch: start.state.shard.epoch,
        left_epoch: dropping::epoch_of(1),
        place: start.state.history,
    };
    vec![
        case("split", &start, split(&start, 2))
            .repeat_gets(Code::StaleEpoch)
            .behind("a new epoch", new_epoch)
            .after("a merge", |r| {
                let merge = prepare_merge(r);
                r.run(merge);
            }),
        case("seal", &start, seal(&start, 5))
            .behind("a new epoch", new_epoch)
            .after("an unseal", |r| r.run(unseal(NEIGHBOUR, Epoch(5)))),
        case("merge", &left, merge)
            .behind("a new epoch", new_epoch)
            .after("a new split", |r| r.run(split(r, 3)))
            .late("with an older schema", |start, command| {
                // A schema changes no epoch.
                assert_eq!(
                    start
                        .with(schema(2, SCHEMA))
                        .with(command.clone())
                        .state
                        .schema
                        .revision,
                    2
                );
            }),
        case("unseal", &sealed, unseal(NEIGHBOUR, Epoch(5)))
            .after("a new seal", |r| r.run(seal(r, 6)))
            .after("a seal for another shard", |r| {
                let (epoch, left_epoch) = (r.state.shard.epoch, Epoch(1));
                r.run(Command::Seal {
                    epoch,
                    into: ShardId(901),
                    left_epoch,
                    id: ID,
                });
            }),
        case("close a shard", &start, close)
            .behind("a write", |r| r.put("{}"))
            .after("a cancelled drop", |r| {
                r.run(unseal(DIRECTORY_SHARD, dropping::epoch_of(1)))
            }),
    ]
}

pub(super) fn members() -> Vec<Case> {
    use ReplicaChange::{AddLearner, Demote, Promote, Remove};
    let change = |r: &Replica, changes: &[ReplicaChange]| Command::ChangeReplicas {
        epoch: r.state.shard.epoch,
        changes: changes.to_vec(),
        id: ID,
    };
    let add = |id| AddLearner {
        node: NodeId(4),
        replica: ReplicaId(id),
    };
    let (start, replica) = (empty(), ReplicaId(1_000));
    let learning = start.with(change(&start, &[add(1_000)]));
    let voting = learning.with(change(&learning, &[Promote { replica }]));
    let swap = |new, old| [Promote { replica: new }, Demote { replica: old }];
    let joint = learning.with(change(&learning, &swap(replica, ReplicaId(3))));
    let step = |name, start: &Replica, first, then| {
        case(name, start, change(start, &[first]))
            .behind("a new epoch", |r| r.run(bump(r)))
            .after("its reversal", |r| r.run(change(r, &[then])))
    };
    vec![
        step("add a learner", &start, add(1_000), Remove { replica }).late(
            "with a current epoch after its removal",
            |start, command| {
                let removed = start
                    .with(command.clone())
                    .then(|r| r.run(change(r, &[Remove { replica }])));
                assert_no_effect(removed.clone(), &change(&removed, &[add(1_000)]));
            },
        ),
        step("promote", &learning, Promote { replica }, Demote { replica }),
        step("demote", &voting, Demote { replica }, Promote { replica }),
        step("remove a replica", &learning, Remove { replica }, add(1_001)),
        case("leave a joint configuration", &joint, Command::LeaveJoint)
            .after("a later change", |r| {
                r.run(change(r, &[Remove { replica: ReplicaId(3) }]))
            })
            .last_wins(
                "a leader proposes it only for the configuration that it has applied",
                |r| r.run(change(r, &swap(ReplicaId(3), replica))),
                |r| r.state.shard.is_joint(),
            ),
        case("quarantine a voter", &voting, Command::Quarantine { replica }).behind("a seal", |r| r.run(seal(r, 1))),
        case("quarantine", &learning, Command::Quarantine { replica })
            .superseded_by("the replica's removal", |r| r.run(change(r, &[Remove { replica }]))),
    ]
}

pub(super) fn settings() -> Vec<Case> {
    let (start, new) = (shop(), Replica::at_first_level(descriptor("shop")));
    let verify = Command::Verify {
        by: NodeId(1),
        from: at("").0,
        rows: 10,
    };
    let frozen_until = |r: &Replica| match r.state.shard.frozen {
        Some(Frozen::ByOperator { until_ms, .. }) => Some(until_ms),
        _ => None,
    };
    let retire = |r: &Replica, is_retired| Command::SetRetired {
        epoch: r.state.shard.epoch,
        is_retired,
    };
    let retired = start.with(retire(&start, true));
    vec![
        case("retire", &start, retire(&start, true))
            .after("its abort", |r| r.run(retire(r, false)))
            .behind("a seal", |r| r.run(seal(r, 1))),
        case("reinstate", &retired, retire(&retired, false)).after("another promotion", |r| r.run(retire(r, true))),
        case("freeze", &start, freeze(1_000))
            .behind("a promotion", |r| r.run(retire(r, true)))
            .repeats("each copy starts the time again", |first, second| {
                frozen_until(first) <= frozen_until(second)
            })
            .last_wins(ASSIGNMENT, |r| r.run(freeze(0)), frozen_until)
            .behind("a seal", |r| r.run(seal(r, 1))),
        case("thaw", &start.with(freeze(1_000)), freeze(0)).after("a seal", |r| r.run(seal(r, 1))),
        case(
            "epoch for a merge that is ahead",
            &start,
            Command::BumpEpoch {
                epoch: Epoch(5),
                id: ID,
            },
        )
        .behind("a seal", |r| r.run(seal(r, 1))),
        case("new epoch", &start, bump(&start)).after("a newer epoch", |r| r.run(bump(r))),
        case("schema", &start, schema(2, SCHEMA))
            .superseded_by("a newer schema", |r| r.run(schema(3, SCHEMA)))
            .behind("a seal", |r| r.run(seal(r, 1))),
        case(
            "hold broadcasts",
            &start,
            Command::SetRelinking {
                revision: 2,
                is_relinking: true,
            },
        )
        .behind("a newer schema", |r| r.run(schema(3, SCHEMA)))
        .behind("a seal", |r| r.run(seal(r, 1))),
        case("shard's level", &new, Command::Level(level::NEWEST - 1))
            .superseded_by("a higher level", |r| r.run(Command::Level(level::NEWEST)))
            .behind("a seal", |r| r.run(seal(r, 1))),
        case("verify", &start, verify).inert("it only reads"),
        case("legacy marker", &start, Command::Legacy).inert("it only selects the rules for its entry"),
    ]
}
