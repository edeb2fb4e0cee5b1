//! What is said of copies while leaderships change hands.
use super::*;
use isx_protocol::error::Class;
use isx_protocol::id::DIRECTORY_SHARD;
use isx_protocol::operator::Order;

/// A new leader has to hear how far the other copies are. Until then that is not known, and no caller is told that they are behind.
#[test]
fn no_node_is_missed_because_leaderships_moved() {
    let mut cluster = Cluster::settled(3);
    for n in 0..200 {
        cluster.put(1, n, &format!("k{n}"));
        let order = Order::CreateUser {
            name: format!("u{n}"),
            role: Role::Viewer,
        };
        let id = RequestId(1_000 + n);
        cluster.ask(
            1,
            Request::Order {
                order,
                id,
                dry_run: false,
            },
        );
    }
    cluster.run(40);
    cluster.is_far = true;
    let mut waited = 0;
    for round in 0..6 {
        for shard in [cluster.campaign(), DIRECTORY_SHARD] {
            let to = NodeId(round % 3 + 1);
            cluster.ask(
                1,
                Request::TransferLeader {
                    shard,
                    to,
                    dry_run: false,
                },
            );
        }
        for n in 0..30 {
            let nodes = vec![NodeId(n % 3 + 1)];
            match cluster.ask(round % 3 + 1, Request::MayStop { nodes }) {
                Response::Asked => {}
                Response::Error(error) if error.code.class() == Class::Retry => waited += 1,
                other => panic!("round {round}, question {n}: {other:?}"),
            }
        }
        cluster.run(40);
        let nodes = vec![NodeId(1)];
        assert_eq!(cluster.ask(1, Request::MayStop { nodes }), Response::Asked);
    }
    assert!(waited > 0, "the question came too late to find anything");
}
