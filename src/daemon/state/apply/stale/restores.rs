//! The steps of a restore and of a recovery in place, in shards and in the directory.
use bytes::Bytes;

use super::case::{Case, case};
use super::cluster::{cluster, shard};
use super::orders::{order, set_service, token};
use super::replica::Replica;
use super::services::{drop_service, new_service, recreate, service};
use super::shape::{freeze, split};
use super::shop::{SCHEMA, descriptor, empty, schema_text};
use crate::backup::load::CutRows;
use crate::command::Command;
use crate::directory::DirectoryCommand;
use isx_protocol::backup::{BackupResponse, DirectoryStep, RestorePhase};
use isx_protocol::erasure::Erasure;
use isx_protocol::generation::recovery_epoch;
use isx_protocol::id::{Epoch, NodeId};
use isx_protocol::key::KeyRange;
use isx_protocol::message::Role;
use isx_protocol::operator::Order;
use isx_protocol::reclaim::Floors;
use isx_protocol::recovery::{RecoveryState, RecoveryStep};
use isx_protocol::request::Response;
use isx_protocol::schema::bundle::SchemaRecord;
use isx_protocol::shard_clock::ShardClock;
use isx_protocol::shard_map::Frozen;
use isx_protocol::token::HttpToken;

/// A new shard that waits for its rows.
fn restoring() -> Replica {
    let mut shard = descriptor("shop");
    shard.frozen = Some(Frozen::Restoring);
    Replica::new(shard)
}

/// The rows of `x` with this document.
fn rows(document: &'static str) -> impl Iterator<Item = (Bytes, Bytes)> {
    empty().then(|r| r.put(document)).rows.0.into_iter()
}

pub(super) fn shards() -> Vec<Case> {
    let load = Command::Load {
        first: 0,
        rows: rows("{}").collect(),
    };
    let cut = |round, document| {
        Command::ApplyCut(Box::new(CutRows {
            round,
            place: round,
            rows: rows(document).map(|(row, value)| (row, Some(value))).collect(),
            clocks: vec![(KeyRange::all_of("shop"), ShardClock::new(round * 10_000))],
            floors: Floors::default(),
        }))
    };
    let (start, open) = (restoring(), Command::Open(ShardClock::new(5_000), Floors::default()));
    let serve = |r: &mut Replica| {
        r.run(open.clone());
        r.recreate();
    };
    let standby = start.with(cut(1, "{}"));
    vec![
        case("thaw", &start.with(open.clone()).with(freeze(1_000)), freeze(0))
            .behind("a restore", |r| *r = restoring()),
        case("load", &start, load.clone()).superseded_by("the restore's end", serve),
        case("cut", &standby, cut(2, r#"{"n":2}"#))
            .superseded_by("a newer cut", |r| r.run(cut(3, r#"{"n":3}"#)))
            .superseded_by("a promotion", serve)
            .refused_behind("a split", |r| r.run(split(r, 2)), Replica::document),
        case("open a shard", &start.with(load), open.clone()).after("a write and a freeze", |r| {
            r.recreate();
            r.run(freeze(1_000));
        }),
    ]
}

pub(super) fn step(step: DirectoryStep) -> Command {
    Command::Directory(DirectoryCommand::Backup(Box::new(step)))
}

pub(super) fn begin_restore(replica: &Replica, backup: &str) -> Command {
    let services = replica.directory().map.services;
    step(DirectoryStep::Begin {
        backup: backup.to_owned().into(),
        services: services.values().map(|service| service.number).collect(),
        epoch: Epoch(1),
        generations: 1,
    })
}

pub(super) fn restore_number(replica: &Replica) -> u64 {
    if let Response::Backup(answer) = replica.directory().answer_catalog(0)
        && let BackupResponse::Catalog {
            restore: Some(restore), ..
        } = *answer
    {
        return restore.number;
    }
    panic!("no restore has begun")
}

pub(super) fn advance(restore: u64, phase: RestorePhase) -> Command {
    step(DirectoryStep::Advance { restore, phase })
}

pub(super) fn schema_record(version: u64) -> SchemaRecord {
    SchemaRecord {
        // A restore moves all revisions above those of the services that it has dropped.
        schema: schema_text(version, 100 + version, SCHEMA),
        by: "admin".into(),
        because: String::new(),
        wall_ms: 0,
    }
}

pub(super) fn directory() -> Vec<Case> {
    let start = cluster();
    let loading = start.with(begin_restore(&start, "a"));
    let restore = restore_number(&loading);
    let add = |restore| {
        let (new, service) = (new_service(), Box::new(service(&start)));
        Command::Directory(DirectoryCommand::RestoreService { restore, new, service })
    };
    let request = step(DirectoryStep::AddService {
        restore,
        service: service(&start),
        cuts: Vec::new(),
    });
    let schemas = step(DirectoryStep::SetSchemas {
        restore,
        schemas: vec![schema_record(1)],
        unbuilt: Vec::new(),
        recheck: false,
    });
    let bearer = HttpToken {
        role: Role::Viewer,
        by: "admin".into(),
        made_ms: 0,
        ends_ms: u64::MAX,
        user: None,
    };
    let tokens = |r: &Replica| r.directory().http_tokens(0);
    let finish = |r: &mut Replica| r.run(advance(restore, RestorePhase::Done));
    let new_restore = |r: &mut Replica| r.run(begin_restore(r, "b"));
    vec![
        case("begin a restore", &start, begin_restore(&start, "a"))
            .behind("a change of the services", drop_service)
            .after("its end", |r| {
                r.run(add(restore));
                finish(r);
            })
            .after("a new restore", |r| {
                new_restore(r);
                r.run(add(restore_number(r)));
            }),
        case(
            "begin a restore without services",
            &loading,
            begin_restore(&loading, "b"),
        )
        .behind("the opening of another", |r| {
            r.run(advance(restore, RestorePhase::Opening))
        }),
        case("add a service", &loading, request).inert("the leader turns it into `RestoreService`"),
        case("restore a service", &loading, add(restore))
            .after("new settings", |r| r.run(set_service(1)))
            .superseded_by("the restore's end", finish)
            .superseded_by("a new restore", new_restore),
        case("restore schemas", &loading, schemas)
            .superseded_by("the restore's end", finish)
            .superseded_by("a new restore", new_restore),
        case(
            "restore tokens",
            &loading,
            step(DirectoryStep::SetTokens(vec![(token(1).hash, bearer)])),
        )
        .repeats("it always raises the map's version", |first, second| {
            tokens(first) == tokens(second)
        })
        .superseded_by("the restore's end", finish)
        .late("after a revocation", |start, command| {
            let revoked = start
                .with(command.clone())
                .with(order(Order::RevokeToken(token(1).hash.id())));
            assert_eq!(tokens(&revoked.with(command.clone())), []);
        }),
        case("advance a restore", &loading, advance(restore, RestorePhase::Opening))
            .superseded_by("its end", finish)
            .behind("a new restore", new_restore),
    ]
}

pub(super) fn recovery() -> Vec<Case> {
    let recover = |inner| step(DirectoryStep::Recovery(inner));
    let fence = recover(RecoveryStep::Fence { nodes: vec![NodeId(3)] });
    let start = cluster().with(fence.clone());
    let replace = |number| {
        let recovery = RecoveryState {
            number,
            backup: "a".into(),
            is_loading: true,
        };
        let shards = vec![(shard(&start).range, recovery_epoch(Epoch(1), number), vec![NodeId(1)])];
        Command::Directory(DirectoryCommand::ReplaceShards { recovery, shards })
    };
    let request = recover(RecoveryStep::Replace {
        number: 1,
        backup: "a".into(),
        ranges: Vec::new(),
    });
    let finish = recover(RecoveryStep::Finish { number: 1 });
    vec![
        case("show the recovery", &start, recover(RecoveryStep::Show)).inert("it only reads"),
        case("ask for new shards", &start, request).inert("the leader turns it into `ReplaceShards`"),
        case("fence", &cluster(), fence).after("the next step", |r| r.run(replace(1))),
        case("replace shards", &start, replace(1))
            .after("the recovery's end", |r| r.run(finish.clone()))
            .after("a new recovery", |r| r.run(replace(2)))
            .behind("a drop", drop_service)
            .behind("a new service", recreate),
        case("finish a recovery", &start.with(replace(1)), finish)
            .superseded_by("a new recovery", |r| r.run(replace(2))),
    ]
}

/// The records that tie a cluster to its backups and its successor.
pub(super) fn identity() -> Vec<Case> {
    let start = cluster();
    let loading = start.with(begin_restore(&start, "a"));
    let erase = |kept_from| {
        step(DirectoryStep::AddErasures(vec![Erasure {
            service: "shop".into(),
            digest: 1,
            kept_from,
            wall_ms: kept_from,
        }]))
    };
    let accept = |id: &str| {
        step(DirectoryStep::AddDestination {
            destination: 1,
            id: id.into(),
        })
    };
    let forget = step(DirectoryStep::ForgetDestination { destination: 1 });
    let ancestors = step(DirectoryStep::SetAncestors {
        restore: restore_number(&loading),
        clusters: vec!["source".into()],
    });
    let retire = |successor: &str| {
        step(DirectoryStep::Retire {
            successor: successor.into(),
        })
    };
    let reinstate = || step(DirectoryStep::Reinstate { successor: "a".into() });
    vec![
        case(
            "read erasures",
            &start.with(erase(1)),
            step(DirectoryStep::Erasures { skip: 0 }),
        )
        .inert("it only reads"),
        case("add erasures", &start, erase(1)).superseded_by("a later erasure", |r| r.run(erase(2))),
        case("accept destination", &start, accept("a")).after("another id", |r| r.run(accept("b"))),
        case("forget destination", &start.with(accept("a")), forget).after("an erasure", |r| r.run(erase(1))),
        case("ancestors", &loading, ancestors).superseded_by("another restore", |r| r.run(begin_restore(r, "b"))),
        case("retire cluster", &start, retire("a")).behind("another successor", |r| r.run(retire("b"))),
        case("reinstate cluster", &start.with(retire("a")), reinstate())
            .after("another successor", |r| r.run(retire("b"))),
    ]
}
