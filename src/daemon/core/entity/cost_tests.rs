//! What one change may make: for each kind of change the worst that its own bounds allow, against the bound on what it may write.
//!
//! The kinds are found by decoding, so that a new one without a case here is noticed.
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::effects::{NoRules, Rules};
use super::inbox::deliver;
use super::machine::{self, Context, Delta};
use super::message::*;
use super::outbox::acknowledge;
use super::queue;
use super::schema::{BySchema, ChildRow, child_rest};
use super::testing::Rows;
use super::tests::check_kept;
use crate::limits::{MADE_BYTES_MAX, OUTBOX_ENTITY_BYTES_MAX, OUTBOX_ENTITY_MAX};
use crate::state::State;
use isx_protocol::activity::{ActivityAction, Body, Returned};
use isx_protocol::codec;
use isx_protocol::commit::{Commit, ITEMS_MAX};
use isx_protocol::error::Code;
use isx_protocol::id::{RequestId, ShardId};
use isx_protocol::inbox::{BATCH_MAX, DATA_BYTES_MAX, HandlerResult, InboxWrite, Outcome};
use isx_protocol::key::{ENTITY_KEY_BYTES_MAX, Position, RowKind, row_key};
use isx_protocol::parcel::{Content, Parcel, Receipt};
use isx_protocol::request::{Change, Condition, DOCUMENT_BYTES_MAX, STALE_ENTRIES_MAX, Write};
use isx_protocol::reservation::Settlement;
use isx_protocol::schema::bundle::Ruleset;
use isx_protocol::schema::{Schema, Versioned, index};
use isx_protocol::tentative::Tentative;

/// What a write puts beside what is counted: its head with all that is remembered there. Unit: bytes.
pub(crate) const SLACK: usize = 2 << 20;

/// The kinds of a type, by the number that stands for each in rows and frames: those that can be made of zeros.
fn kinds<T: DeserializeOwned>() -> BTreeSet<u8> {
    let is_one = |kind: &u8| {
        let bytes = [&[*kind][..], &[0; 64]].concat();
        postcard::take_from_bytes::<T>(&bytes).is_ok()
    };
    (0..100).filter(is_one).collect()
}

fn kind<T: Serialize>(value: &T) -> u8 {
    codec::encode(value)[0]
}

fn long_key(nth: usize) -> String {
    format!("{nth:0>width$}", width = ENTITY_KEY_BYTES_MAX)
}

fn whole() -> Position {
    Position::new("whole", "w")
}

fn context(nth: u64) -> Context {
    Context {
        shard: ShardId(1),
        order: Default::default(),
        wall_ms: nth,
        shard_time_ms: nth,
        change_at: nth,
    }
}

/// Schemas of a parent whose changes tell its children as much as may be, and that has a parent of its own, and of its children,
/// which have a long default.
pub(crate) fn schemas() -> [(&'static str, String); 2] {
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

fn rules() -> Ruleset {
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
fn setting(rules: &dyn Rules, children: usize) -> Rows {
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

fn run(rows: &mut Rows, rules: &dyn Rules, id: u64, change: Change) -> Option<Result<usize, Code>> {
    let write = Write {
        service: "whole".to_owned(),
        key: "w".to_owned(),
        id: RequestId(u128::from(id)),
        condition: Condition::Always,
        change,
    };
    rows.begin();
    let outcome = machine::apply(&write, context(id), rules, rows, &mut Delta::default()).ok()?;
    Some(outcome.map(|_| rows.made()).map_err(|error| error.code))
}

fn call(data: String) -> Change {
    let call = InboxWrite::Call {
        handler: "work".to_owned(),
        data: data.into(),
        wait_ms: 0,
    };
    call.into()
}

/// The worst of each kind of change: what it is called, how many children the entity has, and the change.
pub(crate) fn worst() -> Vec<(&'static str, usize, Change)> {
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
                field: "indexed".to_owned(),
                indexed: true,
                stale: (0..STALE_ENTRIES_MAX)
                    .map(|nth| index::entry_key(&format!("{nth:0>100}"), "w"))
                    .collect(),
            },
        ),
    ]
}

/// A message that was refused and is parked, as long as may be.
fn park(rows: &mut Rows, count: u64) {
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
pub(crate) fn costly(children: usize, parked: u64) -> Vec<(Bytes, Bytes)> {
    let mut rows = setting(&BySchema(&rules()), children);
    park(&mut rows, parked);
    rows.0.into_iter().collect()
}

#[test]
fn no_change_makes_more_than_its_bound() {
    let ruleset = rules();
    let rules = BySchema(&ruleset);
    let (mut seen, mut made_most) = (BTreeSet::new(), BTreeMap::new());
    for (what, children, change) in worst() {
        seen.insert(kind(&change));
        let mut rows = Rows::default();
        if !matches!(change, Change::Post(_)) {
            rows = setting(&rules, children);
            park(&mut rows, 300);
        }
        let given = change.size() + DOCUMENT_BYTES_MAX;
        let told = match run(&mut rows, &rules, 2, change).expect("rows") {
            Ok(made) => {
                // Each child has a key of its own; all else is a few times what there was and what came.
                assert!(made <= 10 * given + children * 2_000, "{what}: {made} bytes of {given}");
                made
            }
            Err(code) => {
                assert!(
                    matches!(code, Code::TooLarge | Code::OutboxFull | Code::AgainstSchema),
                    "{what}: {code}"
                );
                rows.made()
            }
        };
        assert!(told <= MADE_BYTES_MAX + SLACK, "{what}: {told} bytes");
        check_kept(&whole(), &rows).unwrap_or_else(|why| panic!("{what}: {why}"));
        made_most.insert(what, told);
    }
    assert_eq!(seen, kinds::<Change>(), "each kind of change has a case");
    assert!(
        made_most["a large message for many"] > DOCUMENT_BYTES_MAX,
        "{made_most:?}"
    );
}

/// Each small result rewrites a large document and tells all children. The batch ends at the bound.
#[test]
fn a_batch_of_results_makes_no_more_than_its_bound() {
    let ruleset = rules();
    let rules = BySchema(&ruleset);
    let mut rows = setting(&rules, 100);
    for id in 0..BATCH_MAX {
        let queued = run(&mut rows, &rules, u64::from(id) + 2, call("{}".to_owned()));
        queued.expect("rows").expect("room");
    }
    let inbox = queue::Inbox::load(&whole(), &rows).expect("rows");
    let messages = queue::view::messages(&inbox, BATCH_MAX as usize, &rows).expect("rows");
    let results = Vec::from_iter(messages.iter().enumerate().map(|(nth, message)| HandlerResult {
        id: message.id,
        failures: 0,
        outcome: Outcome::Done {
            commit: Commit::new().patch(format!(r#"{{"indexed":"{nth}"}}"#)),
            reply: None,
        },
    }));
    rows.begin();
    let mut delta = Delta::default();
    let receipt = queue::results::apply(whole(), (1, &results), context(999), &rules, &mut rows, &mut delta);
    let receipt = receipt.expect("rows");
    assert!((1..BATCH_MAX).contains(&receipt.committed), "{receipt:?}");
    assert_eq!(receipt.error, None);
    assert!(rows.made() <= 2 * MADE_BYTES_MAX + SLACK, "{} bytes", rows.made());
}

/// The case of the issue: one body for 9,900 receivers is one row, and goes with the last message that brings it.
#[test]
fn a_message_for_many_is_written_once() {
    let mut rows = Rows::default();
    run(&mut rows, &NoRules, 1, Change::Put("{}".into()))
        .expect("rows")
        .expect("a put");
    let to: Vec<Position> = (0..9_900)
        .map(|nth| Position::new("part", &format!("p-{nth}")))
        .collect();
    let text = "x".repeat(1_000_000);
    let body = Body::Put {
        document: format!(r#"{{"a":"{text}"}}"#).into(),
    };
    let change = Change::Send {
        to: to.clone(),
        body: Box::new(body.clone()),
    };
    let made = run(&mut rows, &NoRules, 2, change).expect("rows").expect("room");
    assert!(made < 4_000_000, "{made} bytes");
    for (nth, to) in to.iter().enumerate() {
        let letter = read_letter(&whole(), to, 1, &rows).expect("rows").expect("outstanding");
        if nth % 1_000 == 0 {
            assert_eq!(letter.body, body);
        }
        let known = Acknowledgement {
            from: whole(),
            to: to.clone(),
            session: nth as u64 + 1,
            what: Known::Applied(1),
        };
        acknowledge(&known, &mut rows, &mut Delta::default()).expect("rows");
    }
    check_kept(&whole(), &rows).expect("counted");
    assert_eq!(
        rows.get(&body_row(&whole(), 1)),
        Ok(None),
        "the body went with its last message"
    );
}

#[test]
fn an_outbox_is_full_by_bytes_too() {
    let mut rows = Rows::default();
    run(&mut rows, &NoRules, 1, Change::Put("{}".into()))
        .expect("rows")
        .expect("a put");
    let text = "x".repeat(1_000_000);
    let send = |nth: u64| Change::Send {
        to: vec![Position::new("part", &format!("p-{nth}"))],
        body: Box::new(Body::Put {
            document: format!(r#"{{"a":"{text}"}}"#).into(),
        }),
    };
    let outcomes: Vec<_> = (2..100)
        .map(|id| run(&mut rows, &NoRules, id, send(id)).expect("rows"))
        .collect();
    let sent = outcomes.iter().filter(|outcome| outcome.is_ok()).count() as u64;
    assert!(
        (60..=OUTBOX_ENTITY_BYTES_MAX / 1_000_000).contains(&sent),
        "{sent} were taken"
    );
    assert_eq!(outcomes.last(), Some(&Err(Code::OutboxFull)));
    check_kept(&whole(), &rows).expect("counted");
}

/// Each kind of message, as large as may be, at a receiver that must tell others: what takes effect of a parcel stays within the
/// bound, the rest is left for the next.
#[test]
fn a_parcel_makes_no_more_than_its_bound() {
    let ruleset = rules();
    let rules = BySchema(&ruleset);
    let from = Position::new("upper", "u");
    let (name, text) = ("n".repeat(100), "x".repeat(200_000));
    let object = || Bytes::from(format!(r#"{{"text":"{text}"}}"#));
    let bodies = [
        Body::Put { document: object() },
        Body::Merge { patch: object() },
        Body::Delete,
        Body::Detach { field: name.clone() },
        Body::Call {
            action: name.clone(),
            params: object(),
        },
        Body::Attach {
            relation: name.clone(),
            values: vec![(name.clone(), 1); 64],
        },
        Body::Leave { relation: name.clone() },
        Body::Reserve {
            operation: 1,
            resource: name.clone(),
            amount: 1,
            ttl_ms: 1,
        },
        Body::Confirm { operation: 1 },
        Body::Settlement(Settlement::Refund {
            operation: 1,
            resource: name.clone(),
            amount: 1,
            period: 0,
        }),
        Body::Cancel { operation: 1 },
        Body::Decided {
            operation: 1,
            state: isx_protocol::activity::OperationState::Declined,
            until_ms: 1,
            reason: name.clone(),
        },
        Body::Refused {
            session: 1,
            number: 1,
            action: name.clone(),
            code: Code::NotAccepted,
            reason: name.clone(),
            returned: Some(Box::new(Returned::Put { document: object() })),
        },
        Body::Cancelled { by: name.clone() },
        Body::Reply {
            action: name.clone(),
            params: object(),
            reply: object(),
        },
    ];
    let seen: BTreeSet<u8> = bodies.iter().map(kind).collect();
    assert_eq!(seen, kinds::<Body>(), "each kind of message has a case");
    for body in bodies {
        let letter = |nth: u64| {
            let mut body = body.clone();
            if let Body::Refused { number, .. } = &mut body {
                // Each message is refused once.
                *number = nth;
            }
            codec::encode(&Letter {
                depth: 1,
                wall_ms: 1,
                returns: true,
                body,
            })
        };
        let mut rows = setting(&rules, 3_000);
        let letters = (1..=200).map(letter).collect();
        let parcel = Parcel {
            slot: 0,
            from: from.clone(),
            to: whole(),
            session: 1,
            content: Content::Letters {
                ticket: Some(0),
                first: 1,
                letters,
            },
        };
        rows.begin();
        let delivered = deliver(&parcel, context(9), &rules, &mut rows, &mut Delta::default()).expect("rows");
        let made = rows.made();
        assert!(made <= 2 * MADE_BYTES_MAX + SLACK, "{}: {made} bytes", body.action());
        assert!(
            matches!(delivered.receipt, Receipt::Applied { last } if last > 0),
            "{}",
            body.action()
        );
        check_kept(&whole(), &rows).unwrap_or_else(|why| panic!("{}: {why}", body.action()));
    }
}
