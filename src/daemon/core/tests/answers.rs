//! What callers are told whose answers got lost, for every request there is.
use super::*;
use crate::group::request::Asked;
use crate::turn::turn;
use crate::waiting::{Waiter, Waiting};
use isx_protocol::sample::Sampler;
use isx_protocol::target::Target;

/// A request that was handed on and not answered: whatever may have changed something is told as not known, when the other
/// node goes away and when the time is up.
#[test]
fn a_forwarded_request_that_may_change_something_is_never_told_as_not_done() {
    let mut cluster = Cluster::new(3);
    cluster.run(60);
    let mut clock = cluster.clock();
    let (node, rows) = cluster.nodes.get_mut(&NodeId(1)).expect("it is there");
    for (tag, sample) in (0..).zip(Sampler::new(5).variants::<Request>()) {
        let request = sample.value;
        for is_lost in [true, false] {
            let mut effects = Effects::new();
            let waiting = Waiting {
                waiter: Waiter::Client {
                    session: SessionId(1),
                    tag,
                    bytes: 0,
                },
                deadline: clock.now + Span::millis(5),
                id: request.id().unwrap_or_default(),
            };
            let principal = Principal {
                from: None,
                name: "test".into(),
                role: Role::Admin,
            };
            let asked = Asked {
                waiting,
                principal,
                request: request.clone(),
                hops: 0,
            };
            let router = node.group.cluster.map.policy.router;
            let handed_on =
                node.group
                    .requests
                    .hand_on((NodeId(2), None), asked, router, &mut turn!(node.group, &mut effects));
            assert_eq!(handed_on, Ok(()));
            let sent = |effect: &Effect| matches!(effect, Effect::Send { to: NodeId(2), .. });
            assert!(effects.iter().any(sent), "{} was not handed on", sample.variant);
            if is_lost {
                let peer = NodeId(2);
                node.step(clock, Input::Connected { peer, up: false }, rows, &mut effects);
                node.step(clock, Input::Connected { peer, up: true }, rows, &mut effects);
            } else {
                clock.now = clock.now + Span::millis(300);
                node.step(clock, Input::Ticked, rows, &mut effects);
            }
            let told = effects.iter().find_map(|effect| match effect {
                Effect::Reply {
                    tag: of,
                    response: Response::Error(error),
                    ..
                } if *of == tag => Some(error.clone()),
                _ => None,
            });
            let told = told.unwrap_or_else(|| panic!("{} was not told", sample.variant));
            let is_open = told.code.proof() == Proof::None;
            assert_eq!(is_open, request.may_change(), "{}: {told}", sample.variant);
        }
    }
}

/// The same as long as it is remembered, whatever the leader has against new writes.
#[test]
fn what_is_remembered_is_answered_on_a_full_disk_and_under_a_freeze() {
    let mut cluster = Cluster::new(3);
    cluster.run(60);
    assert!(matches!(cluster.put(1, 1, "k"), Response::Written(written) if !written.repeated));
    for node in 1..=3 {
        let space = Input::DiskSpace {
            total_bytes: 1 << 40,
            free_bytes: 1 << 20,
            store_bytes: 0,
        };
        cluster.inbox.push_back((NodeId(node), space));
    }
    let refused_with = |cluster: &mut Cluster, code: Code| {
        for node in 1..=3 {
            assert!(matches!(cluster.put(node, 1, "k"), Response::Written(written) if written.repeated));
            let fresh = cluster.put(node, 100 + u128::from(node), "k");
            assert!(
                matches!(&fresh, Response::Error(error) if error.code == code),
                "{fresh:?}"
            );
        }
    };
    refused_with(&mut cluster, Code::DiskFull);
    for node in 1..=3 {
        let space = Input::DiskSpace {
            total_bytes: 1 << 40,
            free_bytes: 1 << 39,
            store_bytes: 0,
        };
        cluster.inbox.push_back((NodeId(node), space));
    }
    let hold = Request::HoldShard {
        shard: ShardId(1),
        for_ms: 60_000,
        id: RequestId(50),
        dry_run: false,
    };
    assert!(matches!(cluster.ask(1, hold), Response::Shard(_)));
    refused_with(&mut cluster, Code::ShardHeld);
}

/// A request that was let in before the shard was split, and is answered behind it, is told where the entity is, whatever it asks
/// and whatever the leader has against writes: who holds the entity may remember the request, this shard can't.
#[test]
fn a_shard_says_nothing_of_what_it_no_longer_holds() {
    let mut cluster = Cluster::new(1);
    cluster.run(60);
    let space = Input::DiskSpace {
        total_bytes: 1 << 40,
        free_bytes: 1 << 20,
        store_bytes: 0,
    };
    cluster.inbox.push_back((NodeId(1), space));
    cluster.run(5);
    let (node, rows) = cluster.nodes.get_mut(&NodeId(1)).expect("it is there");
    let mut replica = node.group.shards.replicas.remove(&ShardId(1)).expect("it has a copy");
    replica.shard.range.end = replica.shard.range.start.clone();
    let mut asked = 0;
    for sample in Sampler::new(7).variants::<Request>() {
        // A question for changes is asked of many ranges, and looks for itself.
        let has_position = matches!(sample.value.target(), Target::Position(_));
        if !has_position || matches!(sample.value, Request::Changes { .. }) {
            continue;
        }
        asked += 1;
        let (response, _) = node
            .group
            .serve_read(&replica, &sample.value, rows)
            .expect("rows are sound");
        let is_told = matches!(&response, Response::Error(error) if error.code == Code::StaleRoute);
        assert!(is_told, "{}: {response:?}", sample.variant);
    }
    assert!(asked > 8, "{asked} kinds of requests");
    assert_eq!(Code::StaleRoute.proof(), Proof::ThisAttempt);
}

/// A client that asks in the wrong place is told the right one with the first answer, good news included: a client that was connected
/// before a service was made knows nothing of its shards.
#[test]
fn an_answer_from_elsewhere_says_where_the_next_request_belongs() {
    let mut cluster = Cluster::new(3);
    cluster.run(60);
    let shard = cluster.first_shard().id;
    let leader = cluster.map_of(1).leader(shard).expect("it leads").1;
    for node in 1..=3 {
        for is_write in [true, false] {
            let answer = match is_write {
                true => cluster.put(node, node.into(), "k"),
                false => cluster.ask(node, shares::get()),
            };
            assert!(!matches!(answer, Response::Error(_)), "{answer:?}");
            let told = cluster
                .hint
                .take()
                .map(|hint| (hint.shard.id, hint.leader.map(|(_, node)| node)));
            let wanted = (NodeId(node) != leader).then_some((shard, Some(leader)));
            assert_eq!(told, wanted, "asked at n{node}, a write: {is_write}");
        }
    }
}
