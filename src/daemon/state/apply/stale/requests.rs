//! Operators' requests at level 4. Without a digest, each of these commands takes effect again.
use super::case::{Case, case};
use super::cluster::cluster;
use super::orders::{order, rule, set_service, token};
use super::services::{create, drop_service};
use crate::command::Command;
use crate::directory::RequestDigest;
use isx_protocol::id::RequestId;
use isx_protocol::operator::Order;
use isx_protocol::request::Request;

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
