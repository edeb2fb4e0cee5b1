//! Merges while the left shard's replica on one node lags, or has moved on by a snapshot.
use super::*;
use crate::group::shards::{Orphan, Shards};
use isx_protocol::id::{Epoch, ReplicaId};
use isx_protocol::shard_map::ShardDescriptor;
use isx_state::stored::first_meta;

fn seal_second_shard(cluster: &mut Cluster, into: ShardId, left_epoch: Epoch) -> Box<ShardDescriptor> {
    let seal = Request::FreezeShard {
        shard: ShardId(2),
        epoch: Epoch(1),
        into,
        left_epoch,
        id: RequestId(1),
    };
    match cluster.ask(1, seal) {
        Response::Shard(sealed) => sealed,
        other => panic!("not sealed: {other:?}"),
    }
}

#[test]
fn a_merge_waits_for_a_node_that_lacks_the_left_shards_data() {
    let mut cluster = Cluster::cut_at(&["m"], 3);
    cluster.isolated = Some((NodeId(3), ShardId(1)));
    cluster.run(100);
    cluster.split("g", 10);
    let left = cluster.holder("g");
    let merge = Request::MergeShards {
        left: left.id,
        left_epoch: left.epoch,
        right: seal_second_shard(&mut cluster, left.id, left.epoch),
        id: RequestId(2),
    };
    let Response::Error(error) = cluster.ask(1, merge.clone()) else {
        panic!("merged without n3")
    };
    assert_eq!(error.code, Code::NotFrozenYet);
    assert!(error.text.contains(" on n3, or the left shard "), "{error}");

    cluster.isolated = None;
    let answer = cluster.ask(1, merge);
    assert!(matches!(answer, Response::Shard(_)), "{answer:?}");
    assert_eq!(cluster.holder("m").id, left.id);
}

#[test]
fn a_sealed_replica_waits_only_for_a_neighbour_that_can_still_absorb_it() {
    let mut cluster = Cluster::cut_at(&["m"], 3);
    cluster.run(60);
    let into = ShardId(1);
    let sealed = seal_second_shard(&mut cluster, into, Epoch(1));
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
