//! A node that has much to apply does so in turns: in between it hears its peers and answers them, from the first moment of its life on.
use super::*;
use crate::replica::Replica;
use isx_protocol::commit::Commit;
use isx_protocol::inbox::{HandlerResult, InboxWrite, Outcome};
use isx_state::limits::TURN_WORK_MAX;

const DOCUMENTS: u128 = 200;
/// Unit: bytes.
const SIZE: usize = 32 << 10;

/// Puts a document of about `size` bytes through a node.
fn fill(cluster: &mut Cluster, key: String, id: u128, size: usize) {
    let write = Write {
        service: "campaign".into(),
        key,
        id: RequestId(id),
        condition: Condition::Always,
        change: Change::Put(format!(r#"{{"fill":"{}"}}"#, "x".repeat(size)).into()),
    };
    let answer = cluster.ask(1, Request::write(write, None));
    assert!(matches!(answer, Response::Written(_)), "{answer:?}");
}

/// Takes a node out of the cluster, and starts it with nothing but its log.
pub(super) fn restarted(cluster: &mut Cluster, id: NodeId) -> (Node, Rows) {
    let (before, _) = cluster.nodes.remove(&id).expect("a member");
    let log = cluster.logs[&id].clone();
    let recovered = Recovered {
        last_seq: log.last().expect("written").0,
        log,
        ..Recovered::default()
    };
    let (mut rows, config) = (Rows::default(), before.group.config.clone());
    let node = Node::new(config, recovered, cluster.clock(), &mut rows, &mut Effects::new());
    (node.expect("a sound log"), rows)
}

/// Three nodes that have just started, each with a long log of each of six shards.
fn replaying_cluster() -> Cluster {
    let mut cluster = Cluster::cut_at(&["b", "c", "d", "e", "f"], 3);
    cluster.holds_checkpoints = true;
    cluster.run(60);
    for (id, start) in (1..2_400).zip("abcdef".chars().cycle()) {
        fill(&mut cluster, format!("{start}{id}"), id, 200);
    }
    let ids = [1, 2, 3].map(NodeId);
    for id in ids {
        let (mut node, rows) = restarted(&mut cluster, id);
        node.set_turn_work(160_000);
        cluster.nodes.insert(id, (node, rows));
        let peers = ids.into_iter().filter(|&peer| peer != id);
        let connected = peers.map(|peer| (id, Input::Connected { peer, up: true }));
        cluster.inbox.extend(connected);
    }
    cluster
}

#[test]
fn no_shard_waits_for_the_replay_of_another() {
    let mut cluster = replaying_cluster();
    cluster.run(1);
    for (node, _) in cluster.nodes.values() {
        let applied: Vec<u64> = node.replicas().skip(1).map(Replica::applied).collect();
        assert!(applied.iter().all(|applied| (3..200).contains(applied)), "{applied:?}");
    }
}

#[test]
fn a_turn_begins_behind_the_shard_that_ended_the_last_one() {
    let mut cluster = replaying_cluster();
    let (clock, mut effects) = (cluster.clock(), Effects::new());
    let (node, rows) = cluster.nodes.get_mut(&NodeId(1)).expect("a member");
    // Each entry ends its turn.
    node.set_turn_work(1);
    (0..70).for_each(|_| node.settle(clock, rows, &mut effects));
    let applied: Vec<u64> = node.replicas().skip(1).map(Replica::applied).collect();
    assert!(applied.iter().all(|applied| (8..20).contains(applied)), "{applied:?}");
}

#[test]
fn leaders_replay_before_followers() {
    let mut cluster = replaying_cluster();
    let (mut led, mut followed, mut effects) = (0, 0, Effects::new());
    // Elections need no replay, and here they get the time for it.
    cluster.nodes.values_mut().for_each(|(node, _)| node.set_turn_work(1));
    cluster.run(30);
    let clock = cluster.clock();
    for (node, rows) in cluster.nodes.values_mut() {
        node.set_turn_work(1_280_000);
        let is_waited_for = |replica: &Replica| replica.is_leader() && replica.is_replaying();
        let applied = |node: &Node, leads| {
            let replicas = node.replicas().filter(|replica| replica.is_leader() == leads);
            replicas.map(Replica::applied).sum::<u64>()
        };
        let before = [true, false].map(|leads| applied(node, leads));
        while node.replicas().any(is_waited_for) {
            node.settle(clock, rows, &mut effects);
        }
        led += applied(node, true) - before[0];
        followed += applied(node, false) - before[1];
        while node.entries_left() > 0 {
            node.settle(clock, rows, &mut effects);
        }
        assert!(!node.replicas().any(Replica::is_replaying));
    }
    assert!(led > 500 && followed < led / 3, "{led} led, {followed} followed");
}

#[test]
fn a_start_applies_a_long_log_in_bounded_turns() {
    let mut cluster = Cluster::new(1);
    cluster.holds_checkpoints = true;
    cluster.run(60);
    (1..=DOCUMENTS).for_each(|id| fill(&mut cluster, format!("k{id}"), id, SIZE));
    let ((mut node, mut rows), mut effects) = (restarted(&mut cluster, NodeId(1)), Effects::new());
    let held = |rows: &Rows| rows.0.values().map(Bytes::len).sum::<usize>();
    let (mut turns, mut most, mut at) = (0, 0, held(&rows));
    // Of the last ones the log does not say yet that they are committed.
    while at < (DOCUMENTS as usize - 2) * SIZE {
        assert!(turns < 2_000, "{at} bytes after {turns} turns");
        // A node with work left wants to be called again at once.
        if node.next_deadline() > cluster.now {
            cluster.now = cluster.now + TICK;
        }
        let clock = cluster.clock();
        node.step(clock, Input::Ticked, &mut rows, &mut effects);
        node.settle(clock, &mut rows, &mut effects);
        let now = held(&rows);
        (turns, most, at) = (turns + 1, most.max(now - at), now);
    }
    assert!(
        most as u64 * (1 + isx_state::work::COMMAND_BYTE) <= TURN_WORK_MAX * 3 / 2,
        "{most} bytes in one turn"
    );
}

#[test]
fn a_child_is_not_overdue_while_its_parent_is_replayed() {
    let mut cluster = Cluster::new(3);
    cluster.holds_checkpoints = true;
    cluster.run(60);
    (1..3_000).for_each(|id| fill(&mut cluster, format!("a{id}"), id, 1));
    cluster.split("m", 9_000);
    fill(&mut cluster, "z".into(), 3_000, 1);
    cluster.run(10);
    let (mut node, rows) = restarted(&mut cluster, NodeId(3));
    node.set_turn_work(1);
    cluster.nodes.insert(NodeId(3), (node, rows));
    let connected = [1, 2].map(NodeId).map(|peer| Input::Connected { peer, up: true });
    cluster.inbox.extend(connected.map(|input| (NodeId(3), input)));
    let mut ticks = 0;
    while cluster.nodes[&NodeId(3)].0.replicas().count() < 3 {
        cluster.run(1);
        ticks += 1;
        assert!(ticks < 3_000, "the child is not born again");
    }
    assert!(Span(TICK.0 * ticks) > Span::secs(3), "{ticks} ticks");
    cluster.run(60);
    let mut replicas = cluster.nodes.values().flat_map(|(node, _)| node.replicas());
    assert!(replicas.all(|replica| !replica.is_quarantined()));
}

#[test]
fn a_node_that_has_just_started_denies_no_service() {
    let mut cluster = Cluster::with(6, true);
    cluster.holds_checkpoints = true;
    cluster.run(200);
    cluster.create(1, &[]);
    let commit = Commit::from_json(br#"{"send": [{"to": "click/b", "action": "put", "data": {}}]}"#).unwrap();
    let outcome = Outcome::Done { commit, reply: None };
    let results = vec![HandlerResult {
        id: RequestId(1),
        failures: 0,
        outcome,
    }];
    let writes = [
        Write::new("click", "a", Change::Delete),
        Write::new("campaign", "a", InboxWrite::Results { version: 0, results }.into()),
    ];
    let mut versions = Vec::new();
    for id in (1..=6).map(NodeId) {
        let ((mut node, mut rows), clock) = (restarted(&mut cluster, id), cluster.clock());
        node.set_turn_work(1);
        for write in writes.iter().cycle().take(100) {
            // It learns of the service from its own replicas, or by replaying the directory's log.
            if node.map().find(&Position::new("click", "")).is_some() {
                break;
            }
            versions.push(node.map().version);
            let principal = Principal {
                from: None,
                name: "test".into(),
                role: Role::Admin,
            };
            let (request, mut effects) = (Request::write(write.clone(), None), Effects::new());
            let asked = Input::Asked {
                session: SessionId(1),
                tag: 1,
                timeout_ms: 5_000,
                principal,
                request,
                bytes: 0,
            };
            node.step(clock, asked, &mut rows, &mut effects);
            node.settle(clock, &mut rows, &mut effects);
            let code = effects.into_iter().find_map(|effect| match effect {
                Effect::Reply {
                    response: Response::Error(error),
                    ..
                } => Some(error.code),
                _ => None,
            });
            assert_eq!(code, Some(Code::NotServing), "{id} after the maps {versions:?}");
        }
    }
    assert!(
        versions.contains(&0) && versions.iter().any(|version| *version > 0),
        "{versions:?}"
    );
}
