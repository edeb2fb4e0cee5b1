//! When a leader answers a forwarded read from its lease.
use super::*;
use isx_state::limits::LEASE;

/// Whether the leader answers a forwarded read without its followers, this long after they confirmed it.
fn is_answered_alone(after: Span) -> bool {
    let mut cluster = Cluster::new(3);
    cluster.run(60);
    let leader = cluster.leader_node(ShardId(1));
    let confirmed = cluster.now;
    assert_eq!(cluster.ask(leader.0, shares::get()), Response::Entity(None));
    cluster.nodes.retain(|&id, _| id == leader);
    (cluster.now, cluster.forwarded) = (confirmed + after, 0);
    let messages = vec![Message::Forward {
        id: 1,
        hops: 1,
        timeout_ms: 5_000,
        principal: Principal {
            from: None,
            name: "test".into(),
            role: Role::Viewer,
        },
        request: shares::get(),
    }];
    let from = NodeId(leader.0 % 3 + 1);
    cluster.inbox.push_back((leader, Input::Received { from, messages }));
    cluster.deliver();
    cluster.forwarded == 1
}

#[test]
fn a_forwarded_read_needs_no_majority_until_the_lease_ends() {
    assert!(is_answered_alone(Span(LEASE.0 - 1)));
    assert!(!is_answered_alone(LEASE), "a read was answered after the lease");
}
