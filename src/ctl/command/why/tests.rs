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
        status.lanes.push(LaneStatus::new(1, LaneState::Lost));
    }
    let found = rows(&cluster, |finder| finder.of_shard(ShardId(1)));
    assert_eq!(
        found,
        ["1 NO_QUORUM s-1", "2 LANE_LOST n1", "2 LANE_LOST n2", "2 LANE_LOST n3"]
    );
    assert!(rows(&cluster, |finder| finder.of_shard(ShardId(2))).is_empty());
}

#[test]
fn a_broken_link_leads_to_the_isolated_node() {
    let cluster = sample::cluster().cut(2, 1, 8_000).cut(2, 3, 8_000);
    for node in 1..=3 {
        assert_eq!(
            rows(&cluster, |finder| finder.of_node(NodeId(node))),
            ["1 LINK_DOWN n2"]
        );
    }
}

#[test]
fn nothing_waits_for_a_cooldown() {
    let (mut cluster, [one, two]) = (sample::cluster(), [1, 2].map(|id| Object::Shard(ShardId(id))));
    report(&mut cluster, WaitCode::Messages, one, std::slice::from_ref(&two));
    report(&mut cluster, WaitCode::Cooldown, two, &[]);
    assert_eq!(rows(&cluster, |finder| finder.of_shard(ShardId(1))), ["1 MESSAGES s-1"]);
    let of_service = rows(&cluster, |finder| finder.of_service("campaign"));
    assert_eq!(of_service, ["1 MESSAGES s-1", "1 COOLDOWN s-2"]);
    // An entity and a request start from these causes.
    let of_entity = |finder: &mut Finder<'_>| {
        let causes = finder.shard_in_full(ShardId(2));
        finder.chain("campaign/x", String::new(), causes)
    };
    assert!(rows(&cluster, of_entity).is_empty());
}

#[test]
fn a_reservation_gets_advice_that_its_service_accepts() {
    let next = |rest: &str| {
        let schema = isx_protocol::schema::Schema::parse(&format!("service = 'order'\n{rest}")).unwrap();
        entity::next_for_reservation(&Position::new("order", "o-1"), Some(&schema), "stock/s-1", 7)
    };
    assert_eq!(next(""), "isxctl activity confirm order/o-1 stock/s-1 7");
    assert_eq!(next("[workflow]"), "isxctl workflow show order o-1");
    assert_eq!(
        next("direct_writes = false\n[handler.pay]"),
        "isxctl activity ledger --of stock/s-1"
    );
}
