//! Nodes that join, report, change and leave.
use super::case::{Case, case};
use super::cluster::{cluster, learn};
use super::operations::{last_op, start_op, turn_op};
use super::orders::{ASSIGNMENT, order, token};
use super::replica::Replica;
use crate::command::Command;
use crate::directory::DirectoryCommand;
use isx_protocol::error::Code;
use isx_protocol::id::{KeyHash, NodeId};
use isx_protocol::op::{Goal, NodeChange, OpState, Overlay};
use isx_protocol::operator::Order;
use isx_protocol::shard_map::{Membership, NodeInfo};

/// The node that joins. It has no replicas.
pub(super) const NEW: NodeId = NodeId(4);

pub(super) fn node(id: u64) -> NodeInfo {
    NodeInfo {
        id: NodeId(id),
        name: format!("host-{id}"),
        address: format!("127.0.0.1:{}", 7_000 + id),
        zone: "a".into(),
        membership: Membership::Active,
        store_id: id.into(),
        version: "1".into(),
        overlay: Overlay::default(),
        key: Some(KeyHash([id as u8; 32])),
        signs: false,
    }
}

pub(super) fn joining() -> Command {
    let (node, token) = (Box::new(node(NEW.0)), token(1).hash);
    Command::Directory(DirectoryCommand::Join { node, token })
}

fn register(edit: impl FnOnce(&mut NodeInfo)) -> Command {
    let mut node = node(NEW.0);
    edit(&mut node);
    Command::Directory(DirectoryCommand::Register(node))
}

pub(super) fn join(replica: &mut Replica) {
    replica.run(order(Order::CreateToken(token(1))));
    replica.run(joining());
    replica.run(register(|_| {}));
}

pub(super) fn change(change: NodeChange) -> Command {
    let (node, wall_ms) = (NEW, 0);
    Command::Directory(DirectoryCommand::ChangeNode { node, change, wall_ms })
}

fn label(name: &str, value: &str) -> Command {
    change(NodeChange::Label([(name.into(), Some(value.into()))].into()))
}

pub(super) fn info(replica: &Replica) -> NodeInfo {
    replica.directory().map.nodes[&NEW].clone()
}

fn forget(replica: &mut Replica) {
    replica.run(change(NodeChange::Forget));
}

pub(super) fn membership() -> Vec<Case> {
    let mut with_approval = token(1);
    with_approval.allowed.needs_approval = true;
    let invited = cluster().with(order(Order::CreateToken(token(1))));
    let pending = cluster().with(order(Order::CreateToken(with_approval))).with(joining());
    let (joined, member) = (invited.with(joining()), cluster().then(join));
    let admit = |yes| order(Order::Admit { node: NEW, yes });
    let give_up = |node| Command::Directory(DirectoryCommand::GiveUp(vec![node]));
    let lanes = |count| {
        let (host, lost) = (NEW, Vec::new());
        Command::Directory(DirectoryCommand::SetLanes { host, count, lost })
    };
    let lane = |r: &Replica| r.directory().lanes_of(NEW).next().map(|lane| lane.membership);
    vec![
        case("join", &invited, joining())
            .after("the node's start", |r| r.run(register(|_| {})))
            .after("the node's removal", forget)
            .behind("a revocation", |r| r.run(order(Order::RevokeToken(token(1).hash.id()))))
            .behind("the token's expiry", |r| r.wait(3_600_000)),
        case("admit", &pending, admit(true))
            .after("the node's start", |r| r.run(register(|_| {})))
            .superseded_by("the node's removal", forget),
        case("reject", &pending, admit(false)).behind("an admission", |r| r.run(admit(true))),
        case("register", &joined, register(|_| {}))
            .after("a label", |r| r.run(label("rack", "1")))
            .after("a new zone", |r| r.run(label("zone", "b")))
            .after("the node's removal", forget)
            .superseded_by("the node's loss", |r| r.run(give_up(NEW)))
            .behind("another store", |r| r.run(register(|node| node.store_id = 9)))
            .after("a successor with its name", |r| {
                r.run(order(Order::CreateReplacementToken {
                    old: NEW,
                    token: token(2),
                }));
                let node = Box::new(NodeInfo {
                    name: node(NEW.0).name,
                    ..node(5)
                });
                r.run(Command::Directory(DirectoryCommand::Join {
                    node,
                    token: token(2).hash,
                }));
            })
            .last_wins(REPORT, |r| r.run(register(|node| node.version = "2".into())), info),
        case("give up a node", &member, give_up(NodeId(3))).behind("another loss", |r| r.run(give_up(NodeId(2)))),
        case("remove a lane", &member.with(lanes(2)).with(lanes(1)), lanes(1)).behind("a new replica", |r| {
            r.run(learn(r, |shard| shard.replicas[2].node = NEW.with_lane(1)))
        }),
        case("lanes", &member, lanes(2))
            .superseded_by("the host's removal", forget)
            .last_wins(REPORT, |r| r.run(lanes(1)), lane),
    ]
}

const REPORT: &str = "the node's next report corrects it";

pub(super) fn changes() -> Vec<Case> {
    let start = cluster().then(join);
    let (node, everything) = (NEW, true);
    let drain = |r: &mut Replica| r.run(start_op(r, Goal::Drain { node, everything }));
    let leave = |r: &mut Replica| r.run(start_op(r, Goal::Leave { node }));
    let leaving = start.then(leave);
    let (op, wall_ms) = (last_op(&leaving), 0);
    let maintenance = |until_ms| change(NodeChange::Maintenance(until_ms));
    vec![
        case("undrain", &start.then(drain), change(NodeChange::Undrain))
            .after("the order to leave", leave)
            .last_wins(ASSIGNMENT, drain, info),
        case("stay", &leaving, change(NodeChange::Stay))
            .after("a drain", drain)
            .superseded_by("the node's removal", forget)
            .last_wins(ASSIGNMENT, leave, info),
        case("label", &start, label("rack", "1"))
            .behind("the node's removal", forget)
            .last_wins(ASSIGNMENT, |r| r.run(label("rack", "2")), info),
        case("maintenance", &start, maintenance(1)).last_wins(ASSIGNMENT, |r| r.run(maintenance(2)), info),
        case("forget a node", &start, change(NodeChange::Forget))
            .repeat_gets(Code::NoSuchNode)
            .behind("a new replica", place_replica),
        case(
            "dismiss",
            &leaving,
            Command::Directory(DirectoryCommand::Dismiss { node, op, wall_ms }),
        )
        .behind("a cancellation", |r| r.run(turn_op(op, OpState::Cancelled)))
        .behind("a new replica", place_replica),
    ]
}

fn place_replica(replica: &mut Replica) {
    replica.run(learn(replica, |shard| shard.replicas[2].node = NEW));
}
