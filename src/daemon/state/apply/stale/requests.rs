//! Operators' requests at level 4. Without a digest, each of these commands takes effect again.
use super::case::{Case, case};
use super::cluster::cluster;
use super::nodes::{NEW, join};
use super::operations::{last_op, start_op, turn_op};
use super::orders::{order, rule, set_service, token};
use super::services::{create, drop_service};
use crate::command::Command;
use crate::directory::RequestDigest;
use isx_protocol::id::RequestId;
use isx_protocol::op::{Goal, OpState};
use isx_protocol::operator::Order;
use isx_protocol::request::{Request, Response};

fn requested(id: u128, command: Command) -> Command {
    let Command::Directory(command) = command else {
        panic!("{command:?} is not the directory's")
    };
    let (count, id) = (1, RequestId(id));
    Command::Requested(RequestDigest::of(&Request::AllocateIds { count, id }).unwrap(), command)
}

pub(super) fn operators() -> Vec<Case> {
    let start = cluster();
    let revoke = requested(2, order(Order::RevokeToken(token(1).hash.id())));
    vec![
        case(
            "requested token",
            &start,
            requested(1, order(Order::CreateToken(token(1)))),
        )
        .after("its revocation", |r| r.run(revoke.clone())),
        case("requested rule", &start, requested(1, order(rule(1))))
            .after("a newer rule", |r| r.run(requested(2, order(rule(2))))),
        case("requested replicas", &start, requested(1, set_service(1)))
            .after("a newer setting", |r| r.run(requested(2, set_service(2)))),
        case("requested service", &start.then(drop_service), requested(1, create())).after("its drop", drop_service),
    ]
}

#[test]
fn a_repeat_names_the_operation_to_which_its_first_copy_attached() {
    let mut replica = cluster().then(join);
    let (node, everything) = (NEW, true);
    replica.run(start_op(&replica, Goal::Drain { node, everything }));
    let running = last_op(&replica);
    replica.wait(1);
    let attaching = requested(1, start_op(&replica, Goal::Drain { node, everything }));
    replica.run(attaching.clone());
    replica.run(turn_op(running, OpState::Cancelled));
    let Response::Op(op) = replica.send(attaching) else {
        panic!("the answer is no operation")
    };
    assert_eq!((op.id, op.state), (running, OpState::Cancelled));
}
