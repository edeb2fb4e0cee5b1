//! Chains over a made-up cluster. `tests/cluster/sight` causes real faults.
use super::*;
use crate::link::sample;
use isx_protocol::waits::{Object, Wait};

fn rows(cluster: &Cluster, ask: impl FnOnce(&mut Finder<'_>) -> Chain) -> Vec<String> {
    let load = Load::default();
    let chain = ask(&mut Finder::new(cluster, &[], &load, &[], 6));
    let rows = chain.rows().into_iter();
    rows.map(|(level, cause)| format!("{level} {} {}", cause.code, cause.object))
        .collect()
}

fn report(cluster: &mut Cluster, code: WaitCode, of: Object, on: &[Object]) {
    let wait = Wait {
        code,
        of,
        on: on.to_vec(),
        for_ms: 900_000,
        requests: 0,
        detail: String::new(),
    };
    cluster
        .answered
        .get_mut(&NodeId(1))
        .expect("it answers")
        .waits
        .push(wait);
}

#[test]
fn a_shard_without_a_quorum_names_the_dead_nodes() {
    let cluster = sample::cluster().without(&[NodeId(2), NodeId(3)]);
    let found = rows(&cluster, |finder| finder.of_shard(ShardId(1)));
    assert_eq!(found, ["1 NO_QUORUM s-1", "2 NODE_SILENT n2", "2 NODE_SILENT n3"]);
    assert!(rows(&sample::cluster(), |finder| finder.of_shard(ShardId(1))).is_empty());
}

#[test]
fn shards_that_wait_for_each_other_end_the_chain() {
    let (mut cluster, [one, two]) = (sample::cluster(), [1, 2].map(|id| Object::Shard(ShardId(id))));
    report(&mut cluster, WaitCode::Sealed, one.clone(), std::slice::from_ref(&two));
    report(&mut cluster, WaitCode::Messages, two, &[one]);
    assert_eq!(
        rows(&cluster, |finder| finder.of_shard(ShardId(1))),
        ["1 SEALED s-1", "2 MESSAGES s-2"]
    );
}

/// A new code needs no change here to be shown.
#[test]
fn every_wait_is_found_by_its_object_and_by_its_code() {
    for &code in WaitCode::ALL.iter().filter(|code| **code != WaitCode::Watch) {
        let mut cluster = sample::cluster();
        report(&mut cluster, code, Object::Shard(ShardId(2)), &[]);
        let wanted = [format!("1 {code} s-2")];
        assert_eq!(rows(&cluster, |finder| finder.of_shard(ShardId(2))), wanted);
        assert_eq!(rows(&cluster, |finder| finder.of_code(code.word(), &[])), wanted);
    }
}

#[test]
fn a_lost_lane_is_a_cause_of_its_own_shards_only() {
    use isx_protocol::lanes::{LaneState, LaneStatus};
    let mut cluster = sample::cluster();
    for status in cluster.answered.values_mut() {
        status.replicas.retain(|replica| replica.shard.id != ShardId(1));
        LaneStatus::new(1, LaneState::Lost).add_to(status, std::iter::empty());
    }
    let found = rows(&cluster, |finder| finder.of_shard(ShardId(1)));
    assert_eq!(
        found,
        ["1 NO_QUORUM s-1", "2 LANE_LOST n1", "2 LANE_LOST n2", "2 LANE_LOST n3"]
    );
    assert!(rows(&cluster, |finder| finder.of_shard(ShardId(2))).is_empty());
}
