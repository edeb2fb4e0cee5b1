//! A shard that stands still for a merge which does not come about: it serves again by its own clock, or when an operator
//! wants it.
use super::*;
use crate::waiting::{Waiter, Waiting};
use isx_protocol::error::Class;
use isx_protocol::id::{DIRECTORY_SHARD, Epoch};
use isx_protocol::shard_map::{ReplicaDescriptor, Sealed, ShardDescriptor};
use isx_state::command::Command;
use isx_state::directory::dropping::epoch_of;
use isx_state::limits::EPOCHS_AHEAD_MAX;

/// The shards act alone: no conductor, two shards on the same three nodes.
fn two_shards() -> (Cluster, ShardDescriptor, ShardDescriptor) {
    let mut cluster = Cluster::new(3);
    cluster.run(60);
    assert!(matches!(cluster.put(1, 1, "p"), Response::Written(_)));
    cluster.split("m", 10);
    let (left, right) = (cluster.holder("a"), cluster.holder("p"));
    (cluster, left, right)
}

impl Cluster {
    fn seal(&mut self, right: &ShardDescriptor, into: ShardId, left_epoch: Epoch) -> Response {
        let id = RequestId(77);
        self.ask(
            1,
            Request::FreezeShard {
                shard: right.id,
                epoch: right.epoch,
                into,
                left_epoch,
                id,
            },
        )
    }

    /// As if such a seal had been taken before it was refused.
    fn seal_by_hand(&mut self, right: ShardId, into: ShardId, left_epoch: Epoch) {
        for (node, _) in self.nodes.values_mut() {
            let Some(copy) = node.group.shards.replicas.get_mut(&right) else {
                continue;
            };
            copy.shard.sealed = Some(Sealed {
                into,
                left_epoch,
                index: copy.applied(),
                term: copy.term(),
            });
            copy.shard.epoch = Epoch(copy.shard.epoch.0 + 1);
            let shard = copy.shard.clone();
            node.group.cluster.map.learn_shard(&shard);
            node.group.touch(right);
        }
    }

    fn thaw(&mut self, shard: ShardId) -> Response {
        let id = RequestId(78);
        self.ask(
            2,
            Request::HoldShard {
                shard,
                for_ms: 0,
                id,
                dry_run: false,
            },
        )
    }

    fn is_sealed(&self, shard: ShardId) -> bool {
        let copies = self.nodes.values().map(|(node, _)| &node.group.shards.replicas[&shard]);
        let sealed = copies.filter(|copy| copy.shard.sealed.is_some()).count();
        assert!(sealed == 0 || sealed == self.nodes.len(), "{sealed} copies are frozen");
        sealed > 0
    }

    fn findings(&mut self) -> Vec<String> {
        let nodes: Vec<u64> = self.nodes.keys().map(|node| node.0).collect();
        let mut found = Vec::new();
        for node in nodes {
            let Response::Status(status) = self.ask(node, Request::Status) else {
                panic!("no status")
            };
            found.extend(status.findings);
        }
        found.retain(|text| text.starts_with("SHARD_STANDS_STILL"));
        found
    }
}

fn secs(secs: u64) -> u64 {
    Span::secs(secs).0 / TICK.0
}

fn is_refused(response: &Response, code: Code) -> bool {
    matches!(response, Response::Error(error) if error.code == code)
}

#[test]
fn a_forsaken_freeze_ends_by_the_shards_own_clock() {
    let (mut cluster, left, right) = two_shards();
    let sealed = cluster.seal(&right, left.id, left.epoch);
    assert!(matches!(sealed, Response::Shard(_)), "{sealed:?}");
    cluster.run(secs(4));
    assert!(cluster.is_sealed(right.id), "too early");
    assert_eq!(cluster.findings(), Vec::<String>::new(), "a moment is nothing to tell");
    cluster.run(secs(2));
    assert!(!cluster.is_sealed(right.id));
    let now = cluster.holder("a");
    assert!(now.epoch > left.epoch, "the merge could still happen: {now:?}");
    assert!(matches!(cluster.put(2, 2, "p"), Response::Written(_)));
    assert_eq!(cluster.findings(), Vec::<String>::new());
}

#[test]
fn an_operator_need_not_wait_for_the_clock() {
    let (mut cluster, left, right) = two_shards();
    cluster.seal(&right, left.id, left.epoch);
    let before = cluster.now;
    match cluster.thaw(right.id) {
        Response::Shard(now) => assert!(now.sealed.is_none() && now.id == right.id, "{now:?}"),
        other => panic!("{other:?}"),
    }
    let took = cluster.now.since(before);
    assert!(took < Span::secs(1), "{took}");
    assert!(cluster.holder("a").epoch > left.epoch);
    assert!(matches!(cluster.put(2, 2, "p"), Response::Written(_)));
    // Where nothing stands still there is nothing to end.
    assert!(matches!(cluster.thaw(right.id), Response::Shard(_)));
}

#[test]
fn a_left_shard_that_was_taken_over_meanwhile_proves_it_as_well() {
    let (mut cluster, ..) = two_shards();
    cluster.split("f", 20);
    let (first, left, right) = (cluster.holder("a"), cluster.holder("g"), cluster.holder("p"));
    cluster.seal_by_hand(right.id, left.id, Epoch(left.epoch.0 + 40));
    cluster.merge("a", "g", 30);
    assert_eq!(cluster.holder("g").id, first.id);
    cluster.run(secs(6));
    assert!(!cluster.is_sealed(right.id));
}

#[test]
fn a_freeze_for_an_epoch_that_never_was_ends() {
    let (mut cluster, left, right) = two_shards();
    let ahead = Epoch(left.epoch.0 + 1_000);
    let sealed = cluster.seal(&right, left.id, ahead);
    assert!(matches!(sealed, Response::Shard(_)), "{sealed:?}");
    cluster.run(secs(6));
    assert!(!cluster.is_sealed(right.id));
    assert_eq!(cluster.holder("a").epoch, Epoch(ahead.0 + 1));
}

#[test]
fn a_freeze_into_a_shard_that_never_was_ends() {
    let (mut cluster, left, right) = two_shards();
    cluster.seal_by_hand(right.id, ShardId(1 << 40), left.epoch);
    cluster.run(secs(6));
    assert!(!cluster.is_sealed(right.id));
    assert!(matches!(cluster.put(2, 2, "p"), Response::Written(_)));
    // The directory's own clock goes on as well.
    cluster.seal_by_hand(DIRECTORY_SHARD, ShardId(1 << 40), Epoch(7));
    cluster.run(secs(6));
    assert!(!cluster.is_sealed(DIRECTORY_SHARD));
}

/// The left shard's state is unknown: it might still have the merge in its log.
#[test]
fn a_freeze_that_cant_be_ended_is_told_with_its_reason() {
    let (mut cluster, left, right) = two_shards();
    let lost = ShardId(right.id.0 - 1);
    assert_ne!(lost, left.id);
    cluster.seal_by_hand(right.id, lost, Epoch(3));
    cluster.run(secs(7));
    assert!(cluster.is_sealed(right.id), "without a proof");
    let found = cluster.findings();
    assert_eq!(found.len(), 1, "only its leader tells of it: {found:?}");
    let named = format!("{} has stood still for ", right.id);
    assert!(
        found[0].contains(&named) && found[0].contains(&format!("{lost} is not known")),
        "{found:?}"
    );
    match cluster.thaw(right.id) {
        Response::Error(error) => {
            assert_eq!(error.code, Code::NoSuchShard);
            assert!(error.text.contains(&format!("{lost} is not known")), "{error}");
        }
        other => panic!("{other:?}"),
    }
    cluster.run(secs(20));
    assert!(cluster.is_sealed(right.id), "without a proof");
}

/// Where an attempt lasts longer than the operator waits: what is known is told in time, not that nothing was heard.
#[test]
fn whoever_waits_for_the_end_of_a_freeze_hears_how_far_it_is() {
    let mut cluster = Cluster::cut_at(&["b", "c", "d"], 6);
    cluster.run(60);
    let (left, right) = (cluster.holder("a"), cluster.holder("d"));
    let is_apart = |copy: &ReplicaDescriptor| left.replica_on(copy.node).is_none();
    assert!(right.replicas.iter().all(is_apart), "{left:?} {right:?}");
    // Most of the left shard's copies are away.
    for copy in &left.replicas[1..] {
        cluster.nodes.remove(&copy.node);
    }
    cluster.seal_by_hand(right.id, left.id, left.epoch);
    for timeout_ms in [300, 1_000, 1_700, 5_000] {
        let asked = Input::Asked {
            session: SessionId(1),
            tag: 7,
            timeout_ms,
            principal: Principal {
                from: None,
                name: "test".into(),
                role: Role::Admin,
            },
            request: Request::HoldShard {
                shard: right.id,
                for_ms: 0,
                id: RequestId(78),
                dry_run: false,
            },
            bytes: 0,
        };
        cluster.inbox.push_back((right.replicas[0].node, asked));
        let before = cluster.now;
        while cluster.answers.is_empty() {
            cluster.run(1);
        }
        match cluster.answers.pop() {
            Some((_, Response::Error(error))) => {
                let is_told = error.text.contains(&format!("{} still stands still", right.id));
                assert!(is_told, "after {timeout_ms} ms: {error}");
            }
            other => panic!("{other:?}"),
        }
        assert!(cluster.now.since(before) < Span::millis(timeout_ms.into()));
    }
}

/// Seals that could never end in a merge, as the one who takes them.
fn senseless(left: &ShardDescriptor, right: &ShardDescriptor) -> Vec<(ShardDescriptor, ShardId, Epoch)> {
    let drop = Epoch((1 << 48) + 5);
    let mut directory = right.clone();
    directory.id = DIRECTORY_SHARD;
    vec![
        (directory.clone(), left.id, left.epoch),
        (directory.clone(), DIRECTORY_SHARD, drop),
        (directory, DIRECTORY_SHARD, Epoch(1)),
        (right.clone(), right.id, right.epoch),
        (right.clone(), DIRECTORY_SHARD, left.epoch),
        (right.clone(), left.id, drop),
    ]
}

#[test]
fn what_can_end_in_no_merge_is_not_frozen() {
    let (mut cluster, left, right) = two_shards();
    let mut all = senseless(&left, &right);
    all.push((right.clone(), ShardId(1 << 40), left.epoch));
    all.push((right.clone(), left.id, Epoch(left.epoch.0 + EPOCHS_AHEAD_MAX + 1)));
    for (mut shard, into, left_epoch) in all {
        if shard.id == DIRECTORY_SHARD {
            shard = cluster.map_of(1).shard(DIRECTORY_SHARD).expect("known").clone();
        }
        let answer = cluster.seal(&shard, into, left_epoch);
        assert!(
            is_refused(&answer, Code::BadMerge),
            "{} into {into} {left_epoch}: {answer:?}",
            shard.id
        );
    }
    let id = RequestId(79);
    let epoch = Epoch(left.epoch.0 + EPOCHS_AHEAD_MAX + 1);
    let bump = Request::BumpEpoch {
        shard: left.id,
        epoch,
        id,
    };
    assert!(is_refused(&cluster.ask(1, bump), Code::BadMerge));
}

/// Whatever a leader of another mind has put into the log: no copy does it.
#[test]
fn no_copy_applies_a_senseless_freeze() {
    let (mut cluster, left, right) = two_shards();
    let all = senseless(&left, &right);
    for (shard, into, left_epoch) in all {
        let now = cluster.map_of(1).shard(shard.id).expect("known").clone();
        let command = Command::Seal {
            epoch: now.epoch,
            into,
            left_epoch,
            id: RequestId(80),
        };
        let deadline = cluster.now + Span::secs(5);
        let leader = cluster
            .nodes
            .values_mut()
            .map(|(node, _)| node)
            .find(|node| node.group.shards.replicas[&shard.id].is_leader())
            .expect("a leader");
        let waiting = Waiting {
            waiter: Waiter::Own,
            deadline,
            id: RequestId(80),
        };
        let replica = leader.group.shards.replicas.get_mut(&shard.id).expect("it leads it");
        replica.propose(command, waiting);
        leader.group.touch(shard.id);
        cluster.run(20);
        assert!(!cluster.is_sealed(shard.id), "{} into {into} {left_epoch}", shard.id);
        let after = cluster.map_of(1).shard(shard.id).expect("known").epoch;
        assert_eq!(after, now.epoch);
    }
}

/// Of a drop that never was there is no proof that it was given up: a shard that was closed for it would never open again.
#[test]
fn no_shard_is_closed_for_a_drop_that_never_was() {
    let (mut cluster, _, right) = two_shards();
    for drop in [0, 9, 2_000, 1 << 40] {
        let refused = cluster.seal(&right, DIRECTORY_SHARD, epoch_of(drop));
        assert!(
            matches!(&refused, Response::Error(error) if error.class() == Class::Retry),
            "drop {drop}: {refused:?}"
        );
        assert!(!cluster.is_sealed(right.id), "drop {drop}");
    }
}
