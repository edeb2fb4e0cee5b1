//! A new cluster's directory, and the commands with which nodes report to it.
use super::case::{Case, case};
use super::nodes::{join, node};
use super::replica::Replica;
use super::services::drop_service;
use super::shop::at;
use crate::command::Command;
use crate::directory::DirectoryCommand;
use crate::founding::{ServiceConfig, first_shards};
use isx_protocol::audit::AuditEntry;
use isx_protocol::id::{Epoch, NodeId, ShardId};
use isx_protocol::level;
use isx_protocol::message::Role;
use isx_protocol::request::Response;
use isx_protocol::shard_map::ShardDescriptor;

/// The directory's replica before its first entry, and that entry. `shop` has one shard, on all three nodes.
fn founding() -> (Replica, Command) {
    let nodes = Vec::from_iter((1..=3).map(node));
    let shop = ServiceConfig {
        name: "shop".into(),
        replicas: 3,
        cuts: Vec::new(),
    };
    let (services, shards) = first_shards(&nodes, &[shop]);
    let replica = Replica::new(shards[0].clone());
    let found = DirectoryCommand::Found {
        nodes,
        services,
        shards,
    };
    (replica, Command::Directory(found))
}

fn raise_level(level: u32) -> Command {
    let fenced = (1..=3).map(NodeId).collect();
    Command::Directory(DirectoryCommand::Level { level, fenced })
}

pub(super) fn cluster() -> Replica {
    let (replica, found) = founding();
    replica.with(found).with(raise_level(level::NEWEST))
}

/// The first shard of `shop`.
pub(super) fn shard(replica: &Replica) -> ShardDescriptor {
    replica.directory().map.find(&at("")).unwrap().clone()
}

/// Reports a change of the first shard of `shop`, in its next epoch.
pub(super) fn learn(replica: &Replica, change: impl FnOnce(&mut ShardDescriptor)) -> Command {
    let mut shard = shard(replica);
    shard.epoch = Epoch(shard.epoch.0 + 1);
    change(&mut shard);
    Command::Directory(DirectoryCommand::LearnShards(vec![shard]))
}

pub(super) fn map() -> Vec<Case> {
    let ((unfounded, found), start) = (founding(), cluster());
    let founded = unfounded.with(found.clone());
    let allocate = Command::Directory(DirectoryCommand::AllocateIds { count: 2 });
    let leader =
        |term, node| Command::Directory(DirectoryCommand::LearnLeaders(vec![(ShardId(1), term, NodeId(node))]));
    let audit = |number, call: &str| {
        Command::Directory(DirectoryCommand::Audit(vec![
            AuditEntry {
                wall_ms: start.wall_ms,
                node: NodeId(1),
                number,
                who: "admin".into(),
                role: Role::Admin,
                from: None,
                call: call.into(),
                about: "s-1".into(),
                error: None,
                times: 1,
            }
            .into(),
        ]))
    };
    vec![
        case("founding", &unfounded, found).after("a drop", drop_service),
        case("allocate ids", &start, allocate)
            .repeats("each copy takes new ids", |first, second| {
                first.directory().map.version < second.directory().map.version
            })
            .late("no id is given twice", |start, command| {
                let mut replica = start.clone();
                let answers = [(); 2].map(|()| replica.send(command.clone()));
                assert!(matches!(answers, [Response::Ids { first: a }, Response::Ids { first: b }] if a + 2 <= b));
            }),
        case("shard report", &start, learn(&start, |_| {}))
            .after("a newer report", |r| r.run(learn(r, |_| {})))
            .superseded_by("a drop", drop_service),
        case("leader report", &start, leader(2, 1))
            .superseded_by("a newer term", |r| r.run(leader(3, 2)))
            .behind("a drop", drop_service),
        case("cluster's level", &founded, raise_level(level::NEWEST - 1))
            .superseded_by("a higher level", |r| r.run(raise_level(level::NEWEST)))
            .behind("a join", join),
        case("audit", &start, audit(1, "HoldShard")).after("a newer entry", |r| r.run(audit(2, "HoldShard"))),
        case("finding", &start, audit(1, "Finding")).after("a newer entry", |r| r.run(audit(2, "Finding"))),
    ]
}
