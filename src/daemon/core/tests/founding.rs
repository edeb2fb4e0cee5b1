//! The ids of founding shards are never given out again.
use super::*;
use isx_protocol::id::Epoch;
use isx_state::directory::{Directory, DirectoryCommand, FIRST_ALLOCATED_ID};
use isx_state::founding::first_shards;
use isx_state::limits::FOUNDING_SHARDS_MAX;

fn service(shards: usize) -> ServiceConfig {
    let cuts = (1..shards).map(|number| Position::new("campaign", &format!("k{number:05}")));
    ServiceConfig {
        name: "campaign".into(),
        replicas: 1,
        cuts: cuts.collect(),
    }
}

#[test]
fn a_new_cluster_allocates_ids_above_its_founding_shards() {
    let mut cluster = Cluster::configured(1, |config| {
        config.services = vec![service(1_001)];
        config.hibernation = Hibernation::USUAL;
    });
    let id = RequestId(1);
    while cluster.nodes[&NodeId(1)].0.map().version == 0 {
        cluster.run(1);
    }
    assert_eq!(
        cluster.ask(1, Request::AllocateIds { count: 1, id }),
        Response::Ids { first: 1_002 }
    );
}

#[test]
fn an_existing_directory_finds_the_ids_to_skip_without_a_configuration() {
    for count in [999, 1_000, FOUNDING_SHARDS_MAX] {
        let (nodes, mut rows, mut directory) = (founders(1), Rows::default(), Directory::default());
        let (services, mut shards) = first_shards(&nodes, &[service(count)]);
        // The last shard has been merged away.
        shards.pop();
        directory.apply(
            &DirectoryCommand::Found {
                nodes,
                services,
                shards,
            },
            0,
            &mut rows,
        );
        let skipped = directory.ids_to_skip(0);
        assert_eq!(FIRST_ALLOCATED_ID + u64::from(skipped), count as u64 + 1);
        directory.apply(&DirectoryCommand::AllocateIds { count: skipped }, 0, &mut rows);
        assert_eq!(directory.ids_to_skip(0), 0);
    }
}

#[test]
fn a_split_refuses_the_id_of_another_shard() {
    let mut cluster = Cluster::cut_at(&["m"], 3);
    cluster.run(60);
    let split = Request::SplitShard {
        shard: ShardId(1),
        epoch: Epoch(1),
        at: Position::new("campaign", "c"),
        child: ShardId(2),
        id: RequestId(1),
    };
    let response = cluster.ask(1, split);
    assert!(
        matches!(&response, Response::Error(error) if error.text.contains("the id of another shard")),
        "{response:?}"
    );
}
