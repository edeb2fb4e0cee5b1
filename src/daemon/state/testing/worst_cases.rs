//! The most expensive change of each kind, and the rows at which it costs most, for tests.
use std::sync::Arc;

use bytes::Bytes;

use super::Rows;
use crate::entity::messages::message::*;
use crate::entity::schemas::schema::{BySchema, ChildRow, child_rest};
use crate::entity::write::context::{Context, Delta};
use crate::entity::write::effects::Rules;
use crate::entity::write::machine;
use crate::limits::OUTBOX_ENTITY_MAX;
use crate::rows::State;
use isx_protocol::activity::{ActivityAction, Body};
use isx_protocol::codec;
use isx_protocol::commit::{Commit, ITEMS_MAX};
use isx_protocol::error::Code;
use isx_protocol::id::{RequestId, ShardId};
use isx_protocol::inbox::{DATA_BYTES_MAX, InboxWrite};
use isx_protocol::key::{ENTITY_KEY_BYTES_MAX, Position, RowKind, row_key};
use isx_protocol::reinstate::Saved;
use isx_protocol::request::{Change, Condition, DOCUMENT_BYTES_MAX, STALE_ENTRIES_MAX, Write};
use isx_protocol::schema::bundle::Ruleset;
use isx_protocol::schema::rebuild::Renewal;
use isx_protocol::schema::{Schema, Versioned, index};
use isx_protocol::tentative::Tentative;

/// What a write puts beside what is counted: its head with all that is remembered there. Unit: bytes.
pub const SLACK: usize = 2 << 20;

pub(crate) fn long_key(nth: usize) -> String {
    format!("{nth:0>width$}", width = ENTITY_KEY_BYTES_MAX)
}

pub(crate) fn whole() -> Position {
    Position::new("whole", "w")
}

pub(crate) fn context(nth: u64) -> Context {
    Context {
        shard: ShardId(1),
        order: Default::default(),
        wall_ms: nth,
        shard_time_ms: nth,
        change_at: nth,
        is_relinking: false,
    }
}

/// Schemas of a parent whose changes tell its children as much as may be, and that has a parent of its own, and of its children,
/// which have a long default.
pub fn schemas() -> [(&'static str, String); 2] {
    let default = "d".repeat(30_000);
    let mut actions = String::new();
    for (nth, on) in ["put", "patch", "delete"].iter().enumerate() {
        for (action, to, does) in [
            ("copies", "parts", "copy = { note = \"text\" }".to_owned()),
            (
                "calls",
                "parts",
                format!("call = \"c{nth}\"\ncopy = {{ text = \"text\" }}"),
            ),
            ("tells", "up", "copy = { note = \"text\" }".to_owned()),
        ] {
            actions += &format!("[[action]]\nname = \"{action}-{on}\"\non = [\"{on}\"]\nto = \"{to}\"\n{does}\n");
        }
    }
    let whole = format!(
        "service = \"whole\"
        fields.text = {{ type = \"string\" }}
        fields.budget = {{ type = \"integer\" }}
        fields.indexed = {{ type = \"string\", index = true }}
        pool.budget = {{}}
        handler.work = {{}}
        child_relation.parts = {{ service = \"part\", on_delete = \"cascade\" }}
        parent_relation.up = {{ service = \"upper\" }}
        limits.children_per_update = 10000\n{actions}"
    );
    let part = format!(
        "service = \"part\"
        fields.note = {{ type = \"string\", default = \"{default}\" }}
        parent_relation.whole = {{ service = \"whole\" }}"
    );
    [("whole", whole), ("part", part)]
}

pub(crate) fn rules() -> Ruleset {
    let [(_, whole), (name, part)] = schemas();
    let schema = |text: &str| Arc::new(Schema::parse(text).unwrap_or_else(|error| panic!("{error}\n{text}")));
    Ruleset {
        revision: 1,
        own: Versioned {
            version: 1,
            schema: schema(&whole),
        },
        related: [(name.to_owned(), schema(&part))].into(),
    }
}

/// The entity with as large a document as may be, as many children as it may tell something, and messages parked.
pub(crate) fn setting(rules: &dyn Rules, children: usize) -> Rows {
    let mut rows = Rows::default();
    let document = format!(r#"{{"text":"{}","up":"u"}}"#, "t".repeat(DOCUMENT_BYTES_MAX - 40));
    run(&mut rows, rules, 1, Change::Put(document.into()))
        .expect("a put")
        .expect("room");
    for nth in 0..children {
        let row = row_key(&whole(), RowKind::Relation, &child_rest("parts", &format!("p-{nth}")));
        let child = ChildRow {
            attached: true,
            feeds: Vec::new(),
        };
        rows.put(row, Some(codec::encode(&child)));
    }
    rows
}

pub(crate) fn run(rows: &mut Rows, rules: &dyn Rules, id: u64, change: Change) -> Option<Result<usize, Code>> {
    let write = Write {
        service: "whole".to_owned(),
        key: "w".to_owned(),
        id: RequestId(u128::from(id)),
        condition: Condition::Always,
        change,
    };
    rows.begin();
    let outcome = machine::apply(
        &write,
        false,
        context(id),
        rules,
        &|_| false,
        rows,
        &mut Delta::default(),
    )
    .ok()?;
    Some(outcome.map(|_| rows.made()).map_err(|error| error.code))
}

pub(crate) fn call(data: String) -> Change {
    let call = InboxWrite::Call {
        handler: "work".to_owned(),
        data: data.into(),
        wait_ms: 0,
    };
    call.into()
}

/// The worst of each kind of change: what it is called, how many children the entity has, and the change.
pub fn worst() -> Vec<(&'static str, usize, Change)> {
    let text = "x".repeat(DOCUMENT_BYTES_MAX - 64);
    let children = |count: usize| vec!["{}"; count].join(",");
    let combined = |count: usize| Bytes::from(format!(r#"{{"parts":[{}]}}"#, children(count)));
    let large = Bytes::from(format!(r#"{{"text":"{text}","up":"u"}}"#));
    let small = Bytes::from(r#"{"indexed":"v"}"#);
    let receivers = |count: usize, key: &dyn Fn(usize) -> String| -> Vec<Position> {
        (0..count).map(|nth| Position::new("part", &key(nth))).collect()
    };
    let body = || {
        Box::new(Body::Put {
            document: large.clone(),
        })
    };
    let most = OUTBOX_ENTITY_MAX as usize;
    vec![
        ("children with long defaults", 0, Change::Put(combined(most))),
        ("a few children with long defaults", 0, Change::Post(combined(100))),
        (
            "a large saved state",
            3_000,
            Change::Reinstate(Box::new(Saved {
                document: large.clone(),
                is_forced: true,
                ..Saved::default()
            })),
        ),
        ("a large field for all children", 3_000, Change::Put(large.clone())),
        (
            "a large field for too many children",
            30_000,
            Change::Put(large.clone()),
        ),
        (
            "a large field for all children, for a while",
            3_000,
            Change::PutFor {
                document: large.clone(),
                ttl_ms: 9,
            },
        ),
        (
            "a large field for all children, until a point in time",
            3_000,
            Change::PutUntil {
                document: large.clone(),
                ends_ms: 1_000,
            },
        ),
        ("a patch that tells all children all", 3_000, Change::Patch(small)),
        ("a cascade", 3_000, Change::Delete),
        ("a cascade over too many", 30_000, Change::Delete),
        (
            "a large message for many",
            0,
            Change::Send {
                to: receivers(9_900, &|nth| format!("p-{nth}")),
                body: body(),
            },
        ),
        (
            "a large message for many with long keys",
            0,
            Change::Send {
                to: receivers(most, &long_key),
                body: body(),
            },
        ),
        (
            "a small message for many with long keys",
            0,
            Change::Send {
                to: receivers(most, &long_key),
                body: Box::new(Body::Delete),
            },
        ),
        (
            "all that is parked again",
            0,
            Change::Activity {
                with: Position::new("part", "parked"),
                action: ActivityAction::Retry,
                by: "b".repeat(100),
                because: "c".repeat(1_000),
            },
        ),
        (
            "a reservation",
            0,
            Change::Tentative(Tentative::Reserve {
                holder: Position::new("part", &long_key(1)),
                resource: "r".repeat(100),
                amount: 1,
                ttl_ms: 1,
            }),
        ),
        (
            "a commit with all the reservations that it can have",
            0,
            Change::Commit((0..ITEMS_MAX).fold(Commit::new().returning(), |commit, nth| {
                commit.reserve(
                    Position::new("part", &long_key(nth)),
                    &"r".repeat(100),
                    1,
                    std::time::Duration::from_secs(1),
                )
            })),
        ),
        (
            "a large call",
            0,
            call(format!(r#"{{"a":"{}"}}"#, &text[..DATA_BYTES_MAX - 8])),
        ),
        (
            "an index anew",
            0,
            Change::Reindex {
                field: Renewal::Entries("indexed".to_owned()),
                indexed: true,
                stale: (0..STALE_ENTRIES_MAX)
                    .map(|nth| index::entry_key(&format!("{nth:0>100}"), "w"))
                    .collect(),
            },
        ),
    ]
}

/// A message that was refused and is parked, as long as may be.
pub(crate) fn park(rows: &mut Rows, count: u64) {
    let to = Position::new("part", "parked");
    let text = "x".repeat(100_000);
    let mut tally: Tally = read_row(&tally_row(&whole()), rows).expect("rows").unwrap_or_default();
    for number in 1..=count {
        let parked = Parked {
            code: Code::NotAccepted,
            reason: "r".repeat(1_000),
            wall_ms: 1,
            body: Body::Put {
                document: format!(r#"{{"note":"{text}"}}"#).into(),
            },
        };
        let (row, value) = (parked_row(&whole(), &to, 1, number), codec::encode(&parked));
        tally.bytes += (row.len() + value.len()) as u64;
        tally.parked += 1;
        rows.put(row, Some(value));
    }
    let partner = Partner {
        session: 1,
        next: 1,
        parked: count as u32,
        ..Partner::default()
    };
    rows.put(partner_row(&whole(), &to), Some(codec::encode(&partner)));
    rows.put(tally_row(&whole()), tally.row());
}

/// The rows of an entity at which a change costs much.
pub fn costly(children: usize, parked: u64) -> Vec<(Bytes, Bytes)> {
    let mut rows = setting(&BySchema(&rules()), children);
    park(&mut rows, parked);
    rows.0.into_iter().collect()
}
