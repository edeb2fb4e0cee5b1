//! Changes of voters that leave a shard with less tolerance for failures.
use super::*;

const SHARD: ShardId = isx_protocol::id::DIRECTORY_SHARD;

/// Five voters, of which `dead` have just died. Asks twice to remove a live follower, and returns the answers and the cluster.
fn remove_a_live_voter(dead: usize) -> ([Response; 2], Cluster) {
    let mut cluster = Cluster::new(5);
    cluster.run(100);
    let leader = cluster.leader_node(SHARD);
    let shard = cluster.nodes[&leader].0.map().shard(SHARD).unwrap().clone();
    let followers = Vec::from_iter(shard.replicas.iter().filter(|replica| replica.node != leader));
    for follower in &followers[1..=dead] {
        cluster.nodes.remove(&follower.node);
    }
    let request = Request::ChangeReplicas {
        shard: SHARD,
        epoch: shard.epoch,
        changes: vec![ReplicaChange::Remove {
            replica: followers[0].id,
        }],
        id: RequestId(1),
    };
    ([(); 2].map(|()| cluster.ask(leader.0, request.clone())), cluster)
}

fn is_unconfirmed(answer: &Response) -> bool {
    matches!(answer, Response::Error(error) if error.code == Code::NotCaughtUp)
}

#[test]
fn a_voter_is_removed_once_a_majority_of_the_others_has_answered() {
    let ([first, second], _) = remove_a_live_voter(1);
    assert!(is_unconfirmed(&first), "{first:?}");
    assert!(
        matches!(&second, Response::Shard(shard) if shard.replicas.len() == 4),
        "{second:?}"
    );
}

#[test]
fn a_voter_stays_if_two_others_have_just_died() {
    let (answers, mut cluster) = remove_a_live_voter(2);
    assert!(answers.iter().all(is_unconfirmed), "{answers:?}");
    let leader = cluster.leader_node(SHARD);
    let ids = cluster.ask(
        leader.0,
        Request::AllocateIds {
            count: 1,
            id: RequestId(2),
        },
    );
    assert!(matches!(ids, Response::Ids { .. }), "{ids:?}");
}
