//! A shard that commits only with a quarantined replica, because its third node is lost.
use super::*;
use crate::replica::backlog::BACKLOG_BYTES_MAX;

const SHARD: ShardId = ShardId(1);

/// Writes until the shard refuses. Returns the leader and the node of the quarantined replica.
fn fill(cluster: &mut Cluster, document: &str) -> (NodeId, NodeId) {
    lose_a_follower(cluster);
    damage_and_fill(cluster, document)
}

fn lose_a_follower(cluster: &mut Cluster) {
    cluster.run(100);
    let leader = cluster.leader_node(SHARD);
    let lost = (1..=3).map(NodeId).find(|&node| node != leader).unwrap();
    cluster.nodes.remove(&lost);
}

fn damage_and_fill(cluster: &mut Cluster, document: &str) -> (NodeId, NodeId) {
    let leader = cluster.leader_node(SHARD);
    let damaged = *cluster.nodes.keys().find(|&&node| node != leader).unwrap();
    cluster.nodes.get_mut(&damaged).unwrap().1.1 = Some("broken");
    assert!(matches!(cluster.put(leader.0, 1, "broken"), Response::Written(_)));
    cluster.run(100);
    for id in 2..1_000 {
        let write = Write {
            service: "campaign".into(),
            key: "k".into(),
            id: RequestId(id),
            condition: Condition::Always,
            change: Change::Put(Bytes::from(document.to_owned())),
        };
        match cluster.ask(leader.0, Request::write(write, None)) {
            Response::Written(_) => {}
            Response::Error(error) if error.text.contains("takes no writes") => return (leader, damaged),
            other => panic!("{other:?}"),
        }
    }
    panic!("the backlog has no bound");
}

#[test]
fn a_full_backlog_stops_writes_but_not_reads_or_changes_of_the_shard() {
    let mut cluster = Cluster::configured(3, |config| config.log_tail_entries = 30);
    let (leader, _) = fill(&mut cluster, "{}");
    let (service, key) = ("campaign".to_owned(), "k".to_owned());
    let read = cluster.ask(leader.0, Request::Get { service, key });
    assert!(!matches!(read, Response::Error(_)), "{read:?}");
    let epoch = cluster.nodes[&leader].0.map().shard(SHARD).unwrap().epoch;
    let bumped = cluster.ask(
        leader.0,
        Request::BumpEpoch {
            shard: SHARD,
            epoch,
            id: RequestId(5_000),
        },
    );
    assert!(
        matches!(&bumped, Response::Shard(shard) if shard.epoch > epoch),
        "{bumped:?}"
    );
}

#[test]
#[ignore = "slow"]
fn a_backlog_is_bounded_in_bytes() {
    let mut cluster = Cluster::new(3);
    let (_, damaged) = fill(&mut cluster, &format!(r#"{{"text":"{}"}}"#, "x".repeat(1_000_000)));
    let mut replicas = cluster.nodes[&damaged].0.replicas();
    let bytes = replicas
        .find(|replica| replica.shard.id == SHARD)
        .unwrap()
        .log()
        .bytes();
    assert!(
        (BACKLOG_BYTES_MAX..BACKLOG_BYTES_MAX + (8 << 20)).contains(&bytes),
        "{bytes}"
    );
}

#[test]
fn a_leader_that_never_heard_the_lost_node_pauses_too() {
    let mut cluster = Cluster::configured(3, |config| config.log_tail_entries = 30);
    cluster.holds_checkpoints = true;
    lose_a_follower(&mut cluster);
    let ids = Vec::from_iter(cluster.nodes.keys().copied());
    for (id, peer) in [(ids[0], ids[1]), (ids[1], ids[0])] {
        let restarted = super::turns::restarted(&mut cluster, id);
        cluster.nodes.insert(id, restarted);
        cluster.inbox.push_back((id, Input::Connected { peer, up: true }));
    }
    cluster.run(200);
    damage_and_fill(&mut cluster, "{}");
}
