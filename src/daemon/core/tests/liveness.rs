//! What heartbeats between nodes save, and that they delay no fail-over. The simulator checks their safety.
use super::*;
use isx_protocol::backup::{BackupResponse, ShardStep};
use isx_protocol::journal::{self, JournalStep};

const KEYS: [&str; 12] = ["a", "b", "c", "d", "e", "f", "g", "h", "i", "j", "k", "l"];

fn busy_cluster(hibernation: Hibernation, seed: u64) -> Cluster {
    let mut cluster = Cluster::configured(3, |config| {
        config.services[0].cuts = KEYS[1..].iter().map(|key| Position::new("campaign", key)).collect();
        config.hibernation = hibernation;
        config.seed += 10 * seed;
    });
    cluster.run(120);
    for key in KEYS.iter().cycle().take(60 + seed as usize) {
        get(&mut cluster, key);
    }
    cluster
}

fn leader(cluster: &Cluster, key: &str) -> Option<NodeId> {
    let position = Position::new("campaign", key);
    let leads = |node: &Node| {
        node.replicas()
            .any(|replica| replica.is_leader() && replica.shard.range.contains(&position))
    };
    cluster
        .nodes
        .iter()
        .find_map(|(&id, (node, _))| leads(node).then_some(id))
}

fn get(cluster: &mut Cluster, key: &str) {
    let request = Request::Get {
        service: "campaign".into(),
        key: key.into(),
    };
    assert_eq!(
        cluster.ask(leader(cluster, key).unwrap().0, request),
        Response::Entity(None)
    );
}

#[test]
fn reads_cost_no_message_of_their_shard() {
    let mut cluster = busy_cluster(Hibernation::USUAL, 0);
    cluster.is_far = true;
    for key in KEYS.iter().cycle().take(200) {
        get(&mut cluster, key);
        for (node, _) in cluster.nodes.values() {
            assert!(
                node.replicas()
                    .all(|replica| replica.is_asleep() || replica.shard.id == ShardId(0))
            );
        }
    }
    let counted = cluster
        .nodes
        .values()
        .flat_map(|(node, _)| node.replicas())
        .filter(|replica| replica.traffic_per_s() > 0);
    assert_eq!(counted.count(), KEYS.len());
    cluster.run(160);
    assert!(
        cluster
            .nodes
            .values()
            .all(|(node, _)| node.group.shards.liveness.is_idle(cluster.now))
    );
}

/// Reads the journals of all shards that a node leads. Returns the number of those that it could not answer for.
fn read_journals(cluster: &mut Cluster, node: NodeId, round: u64) -> usize {
    let replicas = cluster.nodes[&node].0.replicas();
    let mut led = replicas.filter(|replica| replica.is_leader() && replica.shard.id != ShardId(0));
    let at = led.next().unwrap().shard.range.start.clone();
    let read = journal::Read {
        journal: 1,
        round,
        wall_ms: 0,
        uploaded: 0,
        cursors: Vec::new(),
        others: led.map(|replica| (replica.shard.id, replica.shard.epoch)).collect(),
        wants_rows: true,
    };
    assert!(!read.others.is_empty());
    let step = ShardStep::Journal(Box::new(JournalStep::Read(read)));
    let response = cluster.ask(
        node.0,
        Request::BackupShard {
            at,
            epoch: Default::default(),
            step,
        },
    );
    match isx_state::backup::answer(Ok(response)) {
        Ok(BackupResponse::Journals(pages)) => pages.skipped.len(),
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_collector_wakes_at_most_one_idle_shard_of_a_node() {
    let mut cluster = busy_cluster(Hibernation::USUAL, 0);
    cluster.run(200);
    let node = leader(&cluster, "a").unwrap();
    for round in 1..10 {
        assert_eq!(read_journals(&mut cluster, node, round), 0);
        let replicas = cluster.nodes[&node].0.replicas();
        assert!(
            replicas
                .filter(|replica| !replica.is_asleep() && replica.shard.id != ShardId(0))
                .count()
                <= 1
        );
        cluster.run(40);
        assert!(cluster.nodes[&node].0.group.shards.liveness.is_idle(cluster.now));
    }
}

#[test]
fn busy_shards_fail_over_as_fast_as_with_their_own_heartbeats() {
    let leaderless_ticks = |hibernation, seed| {
        let mut cluster = busy_cluster(hibernation, seed);
        cluster.nodes.remove(&NodeId(1 + seed % 3));
        let leaderless = |_| {
            cluster.run(1);
            KEYS.iter().filter(|key| leader(&cluster, key).is_none()).count()
        };
        (0..80).map(leaderless).sum::<usize>()
    };
    let [by_node, by_shard]: [usize; 2] = [Hibernation::USUAL, Hibernation::NEVER]
        .map(|hibernation| (0..6).map(|seed| leaderless_ticks(hibernation, seed)).sum());
    assert!(
        by_shard > 0 && by_node <= by_shard,
        "{by_node} ticks against {by_shard}"
    );
}

/// Reads a key, and then transfers its shard to the next node. Returns that node.
fn transfer_after_a_read(cluster: &mut Cluster, key: &str) -> NodeId {
    get(cluster, key);
    let from = leader(cluster, key).unwrap();
    let to = NodeId(from.0 % 3 + 1);
    let shard = cluster.map_of(from.0).find(&Position::new("campaign", key)).unwrap().id;
    assert_eq!(
        cluster.ask(
            from.0,
            Request::TransferLeader {
                shard,
                to,
                dry_run: false
            }
        ),
        Response::Asked
    );
    cluster.run(8);
    assert_eq!(leader(cluster, key), Some(to));
    to
}

/// The heartbeats are for the node's other shards, and end while the former leader's announcement is still recent.
#[test]
fn the_end_of_its_nodes_heartbeats_does_not_depose_a_new_leader() {
    let terms = |cluster: &Cluster| -> Vec<u64> {
        let replicas = cluster.nodes.values().flat_map(|(node, _)| node.replicas());
        replicas.map(|replica| replica.term()).collect()
    };
    for pause in [40, 60, 80] {
        let mut cluster = busy_cluster(Hibernation::USUAL, 0);
        cluster.run(pause);
        transfer_after_a_read(&mut cluster, "a");
        let before = terms(&cluster);
        cluster.run(200);
        assert_eq!(terms(&cluster), before, "after a pause of {pause} ticks");
    }
}

#[test]
fn a_new_leader_announces_its_first_request() {
    let mut cluster = busy_cluster(Hibernation::USUAL, 0);
    cluster.run(200);
    let to = transfer_after_a_read(&mut cluster, "a");
    get(&mut cluster, "a");
    cluster.run(4);
    cluster.nodes.remove(&to);
    // The followers of an idle shard would wait for 60 ticks.
    cluster.run(50);
    assert!(leader(&cluster, "a").is_some());
}
