//! Nodes that return with less than they acknowledged.
use super::*;
use crate::replica::Replica;
use isx_protocol::hello::NodeHello;
use isx_state::local::Suspicion;

const SHARD: ShardId = ShardId(1);

type Log = Vec<(LogSeq, LogBatch)>;

fn replica(cluster: &Cluster, node: u64) -> &Replica {
    cluster.nodes[&NodeId(node)]
        .0
        .group
        .shards
        .replicas
        .get(&SHARD)
        .unwrap()
}

fn findings(cluster: &Cluster, node: u64) -> String {
    cluster.nodes[&NodeId(node)].0.recovery_findings().join("\n")
}

/// A stopped node: its configuration, its log, and the rows that belong to no shard.
struct Image(NodeConfig, Log, Rows);

fn image(cluster: &Cluster, node: u64) -> Image {
    let (running, rows) = &cluster.nodes[&NodeId(node)];
    let mut local = Rows::default();
    local.0.clone_from(&rows.0);
    local.0.retain(|key, _| key.starts_with(b"\x03\0"));
    Image(running.group.config.clone(), cluster.logs[&NodeId(node)].clone(), local)
}

fn stop(cluster: &mut Cluster, node: u64) -> Image {
    let image = image(cluster, node);
    cluster.nodes.remove(&NodeId(node));
    image
}

fn start(cluster: &mut Cluster, Image(config, mut log, mut rows): Image) -> Result<(), StateError> {
    // These repeat the entries behind a checkpoint. An image has no checkpoint, and its log has those entries already.
    log.iter_mut()
        .for_each(|(_, batch)| batch.shards.retain(|write| !write.complete));
    let (id, last_seq) = (config.node, log.last().unwrap().0);
    cluster.logs.insert(id, log.clone());
    let recovered = Recovered {
        replicas: Vec::new(),
        log,
        last_seq,
    };
    let node = Node::new(config, recovered, cluster.clock(), &mut rows, &mut Effects::new())?;
    for &other in cluster.nodes.keys() {
        let ends = [(id, other), (other, id)];
        cluster
            .inbox
            .extend(ends.map(|(at, peer)| (at, Input::Connected { peer, up: true })));
    }
    cluster.nodes.insert(id, (node, rows));
    Ok(())
}

fn suspect(mut image: Image) -> Image {
    Suspicion::store(Some(Suspicion::DiscardedTail), &mut image.2);
    image
}

fn put(cluster: &mut Cluster, node: u64, id: u128) {
    cluster.run(80);
    let response = cluster.put(node, id, &format!("k{id}"));
    assert!(matches!(response, Response::Written(_)), "{response:?}");
}

#[test]
fn a_longer_log_that_still_lacks_the_write_gets_no_vote() {
    let mut cluster = Cluster::new(3);
    put(&mut cluster, 1, 1);
    let short = image(&cluster, 2);
    put(&mut cluster, 1, 2);
    let longer = stop(&mut cluster, 1);
    put(&mut cluster, 2, 3);
    let whole = stop(&mut cluster, 3);
    start(&mut cluster, suspect(short)).unwrap();
    start(&mut cluster, longer).unwrap();
    cluster.run(200);
    assert!(!replica(&cluster, 1).has_leader());
    assert!(findings(&cluster, 2).contains("must hear from n3"));

    // n3 answers the probes, and stops again before it may be elected.
    start(&mut cluster, whole).unwrap();
    cluster.run(8);
    let whole = stop(&mut cluster, 3);
    cluster.run(200);
    assert_eq!(replica(&cluster, 2).vote(), replica(&cluster, 2).id.0);
    assert!(!replica(&cluster, 1).has_leader());

    start(&mut cluster, whole).unwrap();
    cluster.run(200);
    assert_eq!(cluster.list(1), ["k1", "k2", "k3"]);
    assert!(findings(&cluster, 2).starts_with("LOG_RECOVERED"));
    assert_eq!(Suspicion::load(&cluster.nodes[&NodeId(2)].1), Ok(None));
}

#[test]
fn a_sound_majority_with_a_leader_stands_in_for_a_dead_voter() {
    let mut cluster = Cluster::configured(5, |config| config.services[0].replicas = 5);
    put(&mut cluster, 1, 1);
    stop(&mut cluster, 5);
    let torn = suspect(stop(&mut cluster, 4));
    put(&mut cluster, 1, 2);
    start(&mut cluster, torn).unwrap();
    cluster.run(100);
    assert!(findings(&cluster, 4).starts_with("LOG_RECOVERED"));
    assert_eq!(replica(&cluster, 4).entities, 2);
}

#[test]
fn a_sole_voter_serves_and_reports_the_possible_loss() {
    let mut cluster = Cluster::new(1);
    put(&mut cluster, 1, 1);
    let torn = suspect(stop(&mut cluster, 1));
    start(&mut cluster, torn).unwrap();
    put(&mut cluster, 1, 2);
    assert!(findings(&cluster, 1).starts_with("LOG_UNVERIFIED"));
}

/// The roles rotate, so the lagging node is once the leader: both histories then use the same term.
#[test]
fn an_undetected_image_cannot_overwrite_committed_entries() {
    for [lagging, restored, sound] in [[1, 2, 3], [2, 3, 1], [3, 1, 2]] {
        for later_writes in [0, 5] {
            let mut cluster = Cluster::new(3);
            put(&mut cluster, sound, 1);
            let (old, behind) = (image(&cluster, restored), stop(&mut cluster, lagging));
            put(&mut cluster, sound, 2);
            put(&mut cluster, sound, 3);
            let whole = stop(&mut cluster, sound);
            start(&mut cluster, old).unwrap();
            start(&mut cluster, behind).unwrap();
            cluster.run(100);
            (10..10 + later_writes).for_each(|id| put(&mut cluster, lagging, id));
            start(&mut cluster, whole).unwrap();
            cluster.run(200);

            let reporter = (1..=3).find(|&node| findings(&cluster, node).contains("WRITES_LOST s-1 "));
            let reporter = reporter.unwrap_or_else(|| panic!("n{lagging} lags, {later_writes} later writes"));
            let keys = cluster.nodes[&NodeId(sound)].1.0.keys();
            assert!(
                keys.into_iter()
                    .any(|key| key.starts_with(&Position::new("campaign", "k2").0))
            );
            let stopped = stop(&mut cluster, reporter);
            start(&mut cluster, stopped).unwrap();
            assert!(findings(&cluster, reporter).contains("WRITES_LOST s-1 "));
        }
    }
}

#[test]
fn a_restarted_peer_counts_only_when_its_start_is_on_disk() {
    let mut cluster = Cluster::new(3);
    cluster.run(60);
    cluster.holds_checkpoints = true;
    stop(&mut cluster, 3);
    let hello = NodeHello {
        node: NodeId(2),
        store_id: 102,
        life: 2,
        boot: 7,
        persisted: 0,
    };
    cluster.inbox.push_back((NodeId(1), Input::Greeted { hello }));
    cluster.run(60);
    assert!(!replica(&cluster, 1).has_leader());
    cluster.inbox.push_back((NodeId(1), Input::Checkpointed));
    put(&mut cluster, 1, 1);
}

#[test]
fn a_log_whose_terms_decrease_is_refused_unless_the_tail_was_replaced() {
    let mut cluster = Cluster::new(1);
    put(&mut cluster, 1, 1);
    let meta = replica(&cluster, 1).meta();
    let mut image = stop(&mut cluster, 1);
    let stale = raft::eraftpb::Entry {
        index: meta.applied + 1,
        term: meta.applied_term - 1,
        ..Default::default()
    };
    let shards = vec![isx_state::stored::ShardWrite {
        shard: SHARD,
        hard_state: None,
        entries: vec![stale],
        complete: false,
    }];
    let last_seq = LogSeq(1_000);
    image.1.push((last_seq, LogBatch { shards }));

    let recovered = Recovered {
        replicas: vec![meta.clone()],
        log: image.1.clone(),
        last_seq,
    };
    let node = Node::new(
        image.0.clone(),
        recovered,
        cluster.clock(),
        &mut Rows::default(),
        &mut Effects::new(),
    );
    assert_eq!(
        node.unwrap().group.shards.replicas.get(&SHARD).unwrap().last_index(),
        meta.applied
    );

    let refused = start(&mut cluster, image).unwrap_err();
    assert!(refused.to_string().contains("term decreases"), "{refused}");
}

#[test]
fn an_empty_replica_that_follows_a_destroyed_one_keeps_its_vote() {
    let mut cluster = Cluster::new(3);
    cluster.run(60);
    let replicas = vec![crate::group::shards::removal::destroyed_meta(
        replica(&cluster, 1),
        LogSeq(1),
    )];
    let hard_state = Some(raft::eraftpb::HardState {
        term: 4,
        vote: 2,
        commit: 0,
        ..Default::default()
    });
    let shards = vec![isx_state::stored::ShardWrite {
        shard: SHARD,
        hard_state: hard_state.clone(),
        entries: Vec::new(),
        complete: false,
    }];
    let recovered = Recovered {
        replicas,
        log: vec![(LogSeq(2), LogBatch { shards })],
        last_seq: LogSeq(2),
    };
    let node = Node::new(
        stop(&mut cluster, 1).0,
        recovered,
        cluster.clock(),
        &mut Rows::default(),
        &mut Effects::new(),
    );
    assert_eq!(node.unwrap().group.shards.orphans[&SHARD].hard_state, hard_state);
}

#[test]
fn a_node_without_a_directory_answers_the_probes_of_unregistered_peers() {
    use crate::group::recovery::Probe;
    let mut cluster = Cluster::new(3);
    put(&mut cluster, 1, 1);
    let image = stop(&mut cluster, 3);
    start(&mut cluster, image).unwrap();
    cluster.run(80);
    // As after damage to its directory replica, in a cluster that has not registered its stores yet.
    let group = &mut cluster.nodes.get_mut(&NodeId(3)).unwrap().0.group;
    group.cluster.directory = None;
    group.cluster.map.nodes.values_mut().for_each(|node| node.store_id = 0);
    assert!(group.is_unproven(NodeId(1)));

    let Message::Raft(question) = Probe::Question { nonce: 7 }.encode(SHARD) else {
        unreachable!()
    };
    let mut effects = Effects::new();
    group.raft_received(NodeId(1), question, &mut effects);
    let is_answer = |effect: Effect| {
        matches!(effect, Effect::Send { to: NodeId(1), message: Message::Raft(raft) }
            if matches!(Probe::decode(&raft), Some(Probe::Answer { nonce: 7, .. })))
    };
    assert!(effects.into_iter().any(is_answer));
}

#[test]
fn a_replica_that_becomes_the_only_voter_late_in_its_replay_is_elected() {
    let mut cluster = Cluster::configured(3, |config| {
        (config.conducts, config.hibernation) = (true, Hibernation::USUAL);
    });
    cluster.run(200);
    for id in 1..=300 {
        cluster.put(1, id, "k");
    }
    let shard = cluster.campaign();
    let goal = isx_protocol::op::Goal::SetReplicas {
        of: isx_protocol::op::Scope::Shard(shard),
        replicas: Some(1),
    };
    let op = cluster.start(1_000, goal, None).unwrap();
    cluster.until_over(&op);
    let only = cluster.leader_node(shard);
    cluster.put(only.0, 301, "k");

    let mut image = stop(&mut cluster, only.0);
    cluster.nodes.clear();
    image.0.turn_work = 1;
    start(&mut cluster, image).unwrap();
    cluster.run(1_000);
    assert_eq!(cluster.leader_node(shard), only);
}
