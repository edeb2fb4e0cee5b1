//! Services, their schemas, and the rebuilds of their indexes.
use super::case::{Case, case};
use super::cluster::{cluster, learn};
use super::orders::{order, set_service};
use super::replica::Replica;
use super::restores::begin_restore;
use super::shop::SCHEMA;
use crate::command::Command;
use crate::directory::birth::NewService;
use crate::directory::{DirectoryCommand, dropping};
use isx_protocol::error::Code;
use isx_protocol::id::{DIRECTORY_SHARD, NodeId};
use isx_protocol::op::NodeChange;
use isx_protocol::operator::Order;
use isx_protocol::schema::bundle::NewSchema;
use isx_protocol::schema::index;
use isx_protocol::schema::rebuild::Cursor;
use isx_protocol::schema::rebuild::Derived;
use isx_protocol::shard_map::{Sealed, ServiceInfo};

pub(super) fn new_service() -> NewService {
    NewService {
        name: "shop".into(),
        replicas: 3,
        cuts: Vec::new(),
        nodes: vec![(1..=3).map(NodeId).collect()],
    }
}

pub(super) fn create() -> Command {
    Command::Directory(DirectoryCommand::CreateService(new_service()))
}

pub(super) fn service(replica: &Replica) -> ServiceInfo {
    replica.directory().map.services["shop"].clone()
}

fn begin_drop(replica: &Replica) -> Command {
    Command::Directory(DirectoryCommand::BeginDrop {
        name: "shop".into(),
        number: service(replica).number,
        revision: replica.directory().catalog.revision(),
    })
}

/// Begins a drop, and reports that the shard is closed for it.
fn close(replica: &mut Replica) {
    replica.run(begin_drop(replica));
    let sealed = Sealed {
        into: DIRECTORY_SHARD,
        left_epoch: dropping::epoch_of(service(replica).dropping.unwrap()),
        index: 1,
        term: 1,
    };
    replica.run(learn(replica, |shard| shard.sealed = Some(sealed)));
}

fn finish_drop(replica: &Replica) -> Command {
    let (name, drop) = ("shop".into(), service(replica).dropping.unwrap());
    Command::Directory(DirectoryCommand::FinishDrop { name, drop })
}

fn cancel_drop(replica: &Replica) -> Command {
    let (name, drop, because) = ("shop".into(), service(replica).dropping.unwrap(), "not empty".into());
    Command::Directory(DirectoryCommand::CancelDrop { name, drop, because })
}

pub(super) fn drop_service(replica: &mut Replica) {
    close(replica);
    replica.run(finish_drop(replica));
}

pub(super) fn recreate(replica: &mut Replica) {
    drop_service(replica);
    replica.run(create());
}

pub(super) fn services() -> Vec<Case> {
    let start = cluster();
    let closed = start.then(close);
    vec![
        case("create a service", &start.then(drop_service), create())
            .after("new settings", |r| r.run(set_service(1)))
            .behind("the start of a restore", |r| r.run(begin_restore(r, "a")))
            .behind("a node's removal", |r| {
                let (node, change) = (NodeId(3), NodeChange::Forget);
                let mut own = r.directory().map.shard(DIRECTORY_SHARD).unwrap().clone();
                own.epoch.0 += 1;
                own.replicas.retain(|replica| replica.node != node);
                r.run(Command::Directory(DirectoryCommand::LearnShards(vec![own])));
                r.run(Command::Directory(DirectoryCommand::ChangeNode {
                    node,
                    change,
                    wall_ms: 0,
                }));
            })
            .last_wins("a name is free again after a drop", drop_service, |r| {
                r.directory().map.services.len()
            }),
        case("begin a drop", &start, begin_drop(&start))
            .after("its cancellation", |r| r.run(cancel_drop(r)))
            .behind("a new schema", |r| r.run(set_schema(r, SCHEMA)))
            .behind("a new service", recreate),
        case("finish a drop", &closed, finish_drop(&closed))
            .repeat_gets(Code::NoService)
            .behind("its cancellation", |r| r.run(cancel_drop(r)))
            .behind("a report of an open shard", |r| {
                r.run(learn(r, |shard| shard.sealed = None))
            })
            .after("the drop of a new service", |r| {
                r.run(create());
                close(r);
            }),
        case("cancel a drop", &closed, cancel_drop(&closed))
            .repeat_gets(Code::NoService)
            .after("a new drop", close),
    ]
}

const UNINDEXED: &str = "service = 'shop'";

fn set_schema(replica: &Replica, text: &str) -> Command {
    let directory = replica.directory();
    let new = NewSchema {
        service: "shop".into(),
        text: text.into(),
        expected: directory.map.schemas.get("shop").map_or(0, |schema| schema.version),
    };
    let command = directory.draft_schemas(vec![new], true, ("admin", "", 0), &directory.map);
    Command::Directory(DirectoryCommand::Catalog(command.unwrap()))
}

pub(super) fn schemas() -> Vec<Case> {
    let (start, name) = (cluster(), Derived::Index(index::service_of("shop", "tag")));
    let building = start.with(set_schema(&start, SCHEMA));
    let rebuilt = |row: Option<&'static str>| {
        Command::Directory(DirectoryCommand::Rebuilt {
            name: name.clone(),
            number: building.directory().rebuilds[&name].number,
            cursor: row.map(|row| Cursor {
                row: row.into(),
                ..Cursor::default()
            }),
        })
    };
    let index_again = |r: &mut Replica| {
        [UNINDEXED, SCHEMA]
            .into_iter()
            .for_each(|text| r.run(set_schema(r, text)))
    };
    vec![
        case("set a schema", &start, set_schema(&start, SCHEMA))
            .superseded_by("another schema", |r| r.run(set_schema(r, UNINDEXED)))
            .superseded_by("a new service", recreate)
            .behind("the start of a drop", close),
        case("rebuild's checkpoint", &building, rebuilt(Some("a")))
            .superseded_by("its end", |r| r.run(rebuilt(None)))
            .superseded_by("a new rebuild", index_again)
            .last_wins(
                "an earlier cursor only repeats work",
                |r| r.run(rebuilt(Some("b"))),
                |r| r.directory().rebuilds,
            ),
        case("rebuild's end", &building, rebuilt(None)).superseded_by("a new rebuild", index_again),
        case(
            "index built",
            &building,
            order(Order::IndexBuilt { index: name.clone() }),
        )
        .last_wins("it does not name its rebuild", index_again, |r| {
            r.directory().map.policy.unbuilt
        }),
    ]
}
