//! What callers see when a leader is gone, or may be.
use super::*;

const SHARD: ShardId = ShardId(1);

fn get() -> Request {
    let (service, key) = ("campaign".to_owned(), "k".to_owned());
    Request::Get { service, key }
}

#[test]
fn a_forwarded_request_ends_with_the_election_although_the_connection_stays() {
    for is_write in [false, true] {
        let mut cluster = Cluster::new(3);
        cluster.run(100);
        let leader = cluster.leader_node(SHARD);
        let follower = leader.0 % 3 + 1;
        cluster.nodes.remove(&leader);
        let ask = |cluster: &mut Cluster| match is_write {
            true => cluster.put(follower, 1, "k"),
            false => cluster.ask(follower, get()),
        };
        let began = cluster.now;
        let expected = if is_write { Code::OutcomeUnknown } else { Code::NoLeader };
        let first = ask(&mut cluster);
        assert!(
            matches!(&first, Response::Error(error) if error.code == expected),
            "{first:?}"
        );
        while matches!(ask(&mut cluster), Response::Error(_)) && cluster.now.since(began) < Span::secs(5) {}
        assert!(
            cluster.now.since(began) < isx_state::limits::PEER_SILENT_AFTER,
            "{}",
            cluster.now.since(began)
        );
    }
}

#[test]
fn without_leases_a_cut_off_leader_answers_no_read() {
    for uses_leases in [true, false] {
        let mut cluster = Cluster::new(3);
        if !uses_leases {
            cluster.nodes.values_mut().for_each(|(node, _)| node.disable_leases());
        }
        cluster.run(100);
        let leader = cluster.leader_node(SHARD);
        assert!(!matches!(cluster.ask(leader.0, get()), Response::Error(_)));
        cluster.nodes.retain(|&node, _| node == leader);
        assert_eq!(matches!(cluster.ask(leader.0, get()), Response::Error(_)), !uses_leases);
    }
}
