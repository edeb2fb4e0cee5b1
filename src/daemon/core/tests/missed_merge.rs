//! A node that missed a merge, and whose left neighbour has moved on by a snapshot.
use super::*;
use crate::group::shards::{Orphan, Shards};
use isx_protocol::id::{Epoch, ReplicaId};
use isx_state::stored::first_meta;

#[test]
fn a_sealed_replica_waits_only_for_a_neighbour_that_can_still_absorb_it() {
    let mut cluster = Cluster::cut_at(&["m"], 3);
    cluster.run(60);
    let (left_epoch, into) = (Epoch(1), ShardId(1));
    let seal = Request::FreezeShard {
        shard: ShardId(2),
        epoch: Epoch(1),
        into,
        left_epoch,
        id: RequestId(1),
    };
    let Response::Shard(sealed) = cluster.ask(1, seal) else {
        panic!("not sealed")
    };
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
