//! Indexes as services in every node's map.
use super::*;
use isx_protocol::codec::{self, FRAME_BYTES_MAX};
use isx_protocol::operator::Order;
use isx_protocol::schema::bundle::{NewSchema, SchemaRecord, SchemaText};
use isx_protocol::schema::rebuild::Derived;
use isx_protocol::schema::{PARTS_MAX, index};
use isx_protocol::shard_map::MAP_BASE_BYTES_MAX;
use isx_state::directory::birth::NewService;
use isx_state::directory::catalog::CatalogCommand;
use isx_state::directory::{Directory, DirectoryCommand};

/// New schemas bring a service for each index. They are refused before a node that starts could no longer be told the map.
#[test]
fn a_map_fits_a_frame_however_many_indexes_are_wanted() {
    let (mut directory, mut rows) = (Directory::default(), Rows::default());
    let found = DirectoryCommand::Found {
        nodes: founders(3),
        services: Vec::new(),
        shards: Vec::new(),
    };
    directory.apply(&found, 0, &mut rows);
    let new = |name: String| NewService {
        name,
        replicas: 3,
        cuts: Vec::new(),
        nodes: vec![(1..=3).map(NodeId).collect()],
    };
    let services: Vec<String> = (0..400).map(|n| format!("s-{n:0>61}")).collect();
    for service in &services {
        let made = directory.apply(&DirectoryCommand::CreateService(new(service.clone())), 0, &mut rows);
        assert_eq!(made, Response::Asked);
    }
    let mut refusal = None;
    for services in services.chunks(AT_ONCE) {
        let revision = directory.catalog.revision();
        let record = |service: &String| SchemaRecord {
            schema: SchemaText {
                service: service.clone(),
                version: 1,
                revision: revision + 1,
                text: "?".into(),
            },
            by: String::new(),
            because: String::new(),
            wall_ms: 0,
        };
        let fields = |service: &String| {
            let name = |n| index::service_of(service, &format!("{n:0>64}"));
            (0..PARTS_MAX).map(name).map(new).collect::<Vec<_>>()
        };
        let command = CatalogCommand {
            revision,
            records: services.iter().map(record).collect(),
            indexes: services.iter().flat_map(fields).map(Into::into).collect(),
        };
        let before = directory.map.services.len();
        match directory.apply(&DirectoryCommand::Catalog(command), 0, &mut rows) {
            Response::Schemas(_) => assert_eq!(directory.map.services.len(), before + AT_ONCE * PARTS_MAX),
            Response::Error(error) => {
                assert_eq!(directory.map.services.len(), before);
                refusal = Some(error);
                break;
            }
            other => panic!("{other:?}"),
        }
    }
    let refusal = refusal.expect("refused in the end");
    assert_eq!(refusal.code, Code::TooLarge, "{refusal}");
    let base = directory.map.base_bytes();
    assert!(base > MAP_BASE_BYTES_MAX / 2 && base <= MAP_BASE_BYTES_MAX, "{base}");
    let part = codec::encode(&Response::Map(directory.map.part(None)));
    assert!(part.len() < FRAME_BYTES_MAX, "{}", part.len());
}

/// Schemas in one call.
const AT_ONCE: usize = 20;

/// An index may lack entities from the schema that wants it until it is built; also one that has its service from an earlier schema.
#[test]
fn an_index_is_unbuilt_until_somebody_says_otherwise() {
    const INDEX: &str = "campaign.by-region";
    let mut cluster = Cluster::new(3);
    cluster.run(200);
    let apply = |cluster: &mut Cluster, version: u64, index: bool| {
        let text = format!("service = 'campaign'\nfields.region = {{ type = 'string', index = {index} }}");
        let schema = NewSchema {
            service: "campaign".into(),
            text,
            expected: version,
        };
        let set = Request::SetSchemas {
            schemas: vec![schema],
            allow_breaking: true,
            because: String::new(),
            dry_run: false,
            id: RequestId(100 + u128::from(version)),
        };
        let done = cluster.ask(1, set);
        assert!(matches!(done, Response::Schemas(_)), "{done:?}");
    };
    let unbuilt = |cluster: &mut Cluster| {
        cluster.run(100);
        let lists = cluster.nodes.values().map(|(node, _)| {
            node.group
                .cluster
                .map
                .policy
                .unbuilt
                .contains(&Derived::Index(INDEX.into()))
        });
        let lists: Vec<bool> = lists.collect();
        assert!(lists.iter().all(|is| *is == lists[0]), "{lists:?}");
        lists[0]
    };
    let built = |cluster: &mut Cluster, id| {
        let order = Order::IndexBuilt {
            index: Derived::Index(INDEX.into()),
        };
        assert_eq!(
            cluster.ask(
                2,
                Request::Order {
                    order,
                    id: RequestId(id),
                    dry_run: false
                }
            ),
            Response::Asked
        );
    };
    assert!(!unbuilt(&mut cluster));
    apply(&mut cluster, 0, true);
    assert!(unbuilt(&mut cluster));
    built(&mut cluster, 1);
    assert!(!unbuilt(&mut cluster));
    // Entities that are written now have no entry afterwards.
    apply(&mut cluster, 1, false);
    assert!(!unbuilt(&mut cluster));
    apply(&mut cluster, 2, true);
    assert!(unbuilt(&mut cluster));
    let rows = &cluster.nodes[&NodeId(1)].1;
    let read = Directory::load(rows).expect("good rows");
    assert!(
        read.map.policy.unbuilt.contains(&Derived::Index(INDEX.into())),
        "it outlives a restart"
    );
}
