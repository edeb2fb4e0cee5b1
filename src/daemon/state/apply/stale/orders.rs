//! Operators' orders: settings, users and tokens.
use super::case::{Case, case};
use super::cluster::cluster;
use super::nodes::{NEW, change, join, joining};
use super::operations::ledger;
use super::replica::Replica;
use super::services::{drop_service, service};
use crate::command::Command;
use crate::directory::DirectoryCommand;
use crate::directory::ledger::LedgerCommand;
use isx_protocol::access_list::{AccessChange, UserScope};
use isx_protocol::edit::{Edit, Values};
use isx_protocol::error::Code;
use isx_protocol::id::{NodeId, ShardId};
use isx_protocol::message::Role;
use isx_protocol::op::{NodeChange, Settings};
use isx_protocol::operator::{MarkChange, Order, Pin, PlacementRule, RouterSettings, SkippedEntry};
use isx_protocol::quota::{HistoryLimit, QuotaChange};
use isx_protocol::shard_map::ShardSizes;
use isx_protocol::token::{Allowed, NewToken, TokenHash};

/// The reason for most exceptions. Such a command has no expected version. From level 4 on, `requests` guards it.
pub(super) const ASSIGNMENT: &str = "an operator's assignment has no condition";

pub(super) fn order(order: Order) -> Command {
    let by = "admin".into();
    Command::Directory(DirectoryCommand::Order { order, by })
}

pub(super) fn rule(zones: u32) -> Order {
    let rule = PlacementRule {
        name: "r".into(),
        zones,
        ..PlacementRule::default()
    };
    Order::SetRule { rule, unmet: true }
}

pub(super) fn set_service(replicas: u32) -> Command {
    let (name, sizes) = ("shop".into(), ShardSizes::default());
    Command::Directory(DirectoryCommand::SetService { name, replicas, sizes })
}

fn create_user() -> Command {
    let (name, role) = ("app".into(), Role::Writer);
    order(Order::CreateUser { name, role })
}

fn remove_user() -> Command {
    order(Order::RemoveUser { name: "app".into() })
}

/// All that operators assign, without versions and times.
fn assigned(replica: &Replica) -> String {
    let directory = replica.directory();
    let (policy, quotas) = (&directory.map.policy, &directory.quotas);
    let history = Vec::from_iter(quotas.history.values().map(|(_, limit)| limit));
    let placement = (&policy.rules, &policy.marks, policy.router, policy.muted.keys());
    let limits = (&quotas.bytes, &quotas.rates, history, &directory.retention.services);
    let rest = (service(replica), &directory.ledger.settings, &directory.access.scopes);
    format!("{placement:?} {limits:?} {rest:?}")
}

/// `set(1)` is the command, and `set(2)` the newer one.
fn assignment(name: &str, start: &Replica, set: impl Fn(u32) -> Command) -> Case {
    case(name, start, set(1)).last_wins(ASSIGNMENT, |r| r.run(set(2)), assigned)
}

/// The same for an order that raises the map's version even if it changes no value.
fn versioned(name: &str, start: &Replica, set: impl Fn(u32) -> Command) -> Case {
    assignment(name, start, set).repeats("it always raises the map's version", |first, second| {
        assigned(first) == assigned(second)
    })
}

pub(super) fn settings() -> Vec<Case> {
    let (start, shard, service) = (cluster().with(create_user()), ShardId(1), || "shop".to_owned());
    let seconds = |n| u64::from(n) * 1_000;
    let mark = |change| order(Order::Mark { shard, change });
    let sticky = |n| mark(MarkChange::Sticky(start.wall_ms + seconds(n)));
    let pin = |n: u32| {
        let (node, until_ms) = (NodeId(n.into()), u64::MAX);
        mark(MarkChange::Pin(Pin { node, until_ms }))
    };
    let settings = |n| Settings {
        cooldown_ms: seconds(n),
        ..Settings::default()
    };
    let router = |n| RouterSettings {
        retry_ms: seconds(n),
        ..RouterSettings::default()
    };
    let quota = |change| order(Order::SetQuota(change));
    let skip = |index| order(Order::SkipEntry(SkippedEntry { shard, index, term: 1 }));
    let skips = |r: &Replica| {
        let map = r.directory().map;
        (map.version, map.policy.skips)
    };
    let expired = start.with(sticky(1)).then(|r| r.wait(1_000));
    vec![
        assignment("rule", &start, |n| order(rule(n))),
        case(
            "remove a rule",
            &start.with(order(rule(1))),
            order(Order::RemoveRule("r".into())),
        )
        .repeat_gets(Code::NoSuchRule)
        .last_wins(ASSIGNMENT, |r| r.run(order(rule(2))), assigned),
        versioned("pin", &start, pin).behind("a drop", drop_service),
        versioned("unpin", &start.with(pin(1)), |n| {
            if n == 1 { mark(MarkChange::Unpin) } else { pin(n) }
        }),
        versioned("sticky", &start, sticky),
        versioned("mute", &start, |n| {
            let (code, for_ms) = ("NODE_DOWN".into(), seconds(2 - n));
            order(Order::Mute { code, for_ms })
        }),
        assignment("router", &start, |n| order(Order::SetRouter(router(n)))),
        assignment("ledger's settings", &start, |n| ledger(LedgerCommand::Set(settings(n)))),
        assignment("cluster's settings", &start, |n| {
            let (settings, by) = (settings(n), "admin".into());
            Command::Directory(DirectoryCommand::SetSettings { settings, by })
        }),
        assignment("service's settings", &start, set_service).superseded_by("a drop", drop_service),
        assignment("retention", &start, |n| {
            let (service, after_ms) = (service(), Some(seconds(n)));
            order(Order::SetRetention { service, after_ms })
        })
        .superseded_by("a drop", drop_service),
        assignment("size quota", &start, |n| {
            let (service, bytes) = (service(), Some(n.into()));
            quota(QuotaChange::Bytes { service, bytes })
        })
        .superseded_by("a drop", drop_service),
        assignment("rate quota", &start, |n| {
            let (user, rate) = ("app".into(), Some(n));
            quota(QuotaChange::Rate { user, rate })
        })
        .superseded_by("the user's removal", |r| r.run(remove_user())),
        assignment("history limit", &start, |n| {
            let (service, limit) = (service(), Some(HistoryLimit::new(seconds(n), None)));
            quota(QuotaChange::History { service, limit })
        }),
        case("skip an entry", &start, skip(1))
            .repeats("each copy is an event of the shard", |first, second| {
                skips(first) == skips(second)
            })
            .late("after another skip", |start, command| {
                let both = start.with(command.clone()).with(skip(2));
                assert_eq!(skips(&both.with(command.clone())), skips(&both));
            }),
        case(
            "expire marks",
            &expired,
            Command::Directory(DirectoryCommand::ExpireMarks),
        )
        .superseded_by("a new mark", |r| r.run(sticky(60))),
        case("finalize", &start, order(Order::Finalize { level: 1 })).inert("the leader acts on it without an entry"),
    ]
}

pub(super) fn users() -> Vec<Case> {
    let (start, name) = (cluster(), || "app".to_owned());
    let (created, remove) = (start.with(create_user()), |r: &mut Replica| r.run(remove_user()));
    let scope = |n: u32| UserScope::from_iter([format!("shop{n}").parse().unwrap()]);
    let set_scope = |n| {
        let (name, scope) = (name(), Some(scope(n)));
        order(Order::Access(AccessChange::SetScope { name, scope }))
    };
    let create_scoped = order(Order::Access(AccessChange::CreateUser {
        name: name(),
        role: Role::Writer,
        scope: scope(1),
    }));
    let revoke = order(Order::Access(AccessChange::Revoke { key: "a".repeat(12) }));
    let keeps_access = |first: &Replica, second: &Replica| {
        let [first, second] = [first, second].map(|r| r.directory().access);
        (first.scopes, first.revoked) == (second.scopes, second.revoked)
    };
    vec![
        case("create a user", &start, create_user()).after("its removal", remove),
        case("remove a user", &created, remove_user()).after("a revocation", |r| r.run(revoke.clone())),
        case("create a scoped user", &start, create_scoped)
            .repeats("it always raises the map's version", keeps_access)
            .after("a new scope", |r| r.run(set_scope(2)))
            .after("its removal", remove),
        versioned("scope", &created, set_scope).superseded_by("the user's removal", remove),
        case("revoke a key", &created, revoke)
            .repeats("it always raises the map's version", keeps_access)
            .late("after the user's removal", |start, command| {
                let removed = start.with(command.clone()).then(remove);
                assert!(keeps_access(&removed, &removed.with(command.clone())));
            }),
    ]
}

/// A join token for two hosts.
pub(super) fn token(number: u8) -> NewToken {
    let allowed = Allowed {
        uses: 2,
        name: None,
        zone: None,
        needs_approval: false,
    };
    NewToken {
        hash: TokenHash([number; 32]),
        ttl_s: 60,
        allowed,
    }
}

pub(super) fn tokens() -> Vec<Case> {
    let (start, hash, ttl_s, role) = (cluster().with(create_user()), token(1).hash, 60, Role::Viewer);
    let (create, revoke) = (
        |n| order(Order::CreateToken(token(n))),
        order(Order::RevokeToken(hash.id())),
    );
    let for_user = order(Order::CreateUserToken {
        hash,
        user: "app".into(),
        role: None,
        ttl_s,
    });
    let successor = |old, n| order(Order::CreateReplacementToken { old, token: token(n) });
    let creation = |name, command| {
        case(name, &start, command).last_wins(
            "a revoked token leaves no record, so a late copy creates it again",
            |r| r.run(revoke.clone()),
            |r| r.directory().token_views(r.wall_ms).len() + r.directory().http_tokens(r.wall_ms).len(),
        )
    };
    vec![
        creation("join token", create(1)).after("its first use", |r| r.run(joining())),
        case("replacement token", &start.then(join), successor(NEW, 2))
            .behind("the node's removal", |r| r.run(change(NodeChange::Forget))),
        creation("replacement token", successor(NodeId(3), 1)),
        creation("HTTP token", order(Order::CreateHttpToken { hash, role, ttl_s })),
        creation("user's token", for_user).superseded_by("the user's removal", |r| r.run(remove_user())),
        case("revoke a token", &start.with(create(1)), revoke.clone()).after("a new token", |r| r.run(create(2))),
    ]
}

pub(super) fn edits() -> Vec<Case> {
    let start = cluster();
    let set = |seen: u64, wanted: u64| {
        let [seen, wanted] = [seen, wanted].map(|retry_ms| RouterSettings {
            retry_ms,
            ..RouterSettings::default()
        });
        order(Order::Set(vec![Edit::Router(Values { seen, wanted })]))
    };
    let usual = RouterSettings::default().retry_ms;
    vec![
        case("edit", &start, set(usual, 71))
            .after("a newer value", |r| r.run(set(71, 72)))
            .behind("another value", |r| r.run(set(usual, 72))),
        case("expel", &start, order(Order::Expel { node: NodeId(1) })).after("a new rule", |r| r.run(order(rule(1)))),
    ]
}
