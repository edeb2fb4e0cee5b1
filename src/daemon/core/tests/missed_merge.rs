//! Merges while the left shard's replica on one node lags, or has moved on by a snapshot.
use super::*;
use crate::group::shards::{Orphan, Shards};
use isx_protocol::id::{Epoch, ReplicaId};
use isx_protocol::shard_map::ShardDescriptor;
use isx_state::stored::first_meta;

/// Seals the second of two shards for the first.
fn seal(cluster: &mut Cluster) -> Box<ShardDescriptor> {
    let seal = Request::FreezeShard {
        shard: ShardId(2),
        epoch: Epoch(1),
        into: ShardId(1),
        left_epoch: Epoch(1),
        id: RequestId(1),
    };
    match cluster.ask(1, seal) {
        Response::Shard(sealed) => sealed,
        other => panic!("not sealed: {other:?}"),
    }
}

fn merge_of(right: Box<ShardDescriptor>) -> Request {
    Request::MergeShards {
        left: ShardId(1),
        left_epoch: Epoch(1),
        right,
        id: RequestId(2),
    }
}

#[test]
fn a_merge_waits_for_a_left_replica_that_has_acknowledged_nothing() {
    let mut cluster = Cluster::cut_at(&["m"], 3);
    cluster.muted = Some((NodeId(3), ShardId(1)));
    cluster.run(100);
    let merge = merge_of(seal(&mut cluster));
    let Response::Error(error) = cluster.ask(1, merge.clone()) else {
        panic!("merged without n3")
    };
    assert_eq!(error.code, Code::NotFrozenYet);
    assert_eq!(error.text, "s-1 is not yet known to have its data on n3");

    cluster.muted = None;
    let answer = cluster.ask(1, merge);
    assert!(matches!(answer, Response::Shard(_)), "{answer:?}");
    cluster.run(10);
    let replicas = &cluster.nodes[&NodeId(3)].0.group.shards.replicas;
    assert_eq!(replicas[&ShardId(1)].shard.absorbed, [ShardId(2)]);
}

#[test]
fn an_idle_shard_merges_after_an_election_that_a_node_missed() {
    let mut cluster = Cluster::cut_at(&["m"], 3);
    cluster.run(60);
    let leader = cluster.leader_node(ShardId(1));
    let absent = cluster.nodes.remove(&leader).unwrap();
    cluster.run(1_000);
    cluster.nodes.insert(leader, absent);
    cluster.run(100);
    let merge = merge_of(seal(&mut cluster));
    let answer = cluster.ask(1, merge);
    assert!(matches!(answer, Response::Shard(_)), "{answer:?}");
}

#[test]
fn a_sealed_replica_waits_only_for_a_neighbour_that_can_still_absorb_it() {
    let mut cluster = Cluster::cut_at(&["m"], 3);
    cluster.run(60);
    let (sealed, into) = (seal(&mut cluster), ShardId(1));
    let node = &cluster.nodes[&NodeId(1)].0;
    for (id, epoch, waits) in [(1, 1, true), (1, 2, false), (1_018, 2, true), (1_018, 5, false)] {
        let mut left = node.map().shard(into).unwrap().clone();
        (left.id, left.epoch) = (ShardId(id), Epoch(epoch));
        let mut shards = Shards::default();
        shards.add_replica(
            first_meta(left, Default::default()),
            ReplicaId(1),
            Orphan::default(),
            &node.group.config,
        );
        assert_eq!(shards.may_be_absorbed(&sealed, &|_| false), waits, "s-{id} at e{epoch}");
    }
}
