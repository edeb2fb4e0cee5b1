//! Each child gets the same messages in the same order, with pages or without.
use std::collections::BTreeMap;

use super::message::{Acknowledgement, Known, Letter, Parked, Tally, read_row, tally_row};
use super::{broadcast, inbox, outbox};
use crate::backup::record::Record;
use crate::entity::document::subject::Subject;
use crate::entity::schemas::schema_tests::CONTEXT;
use crate::entity::write::context::Delta;
use crate::entity::write::machine;
use crate::knobs;
use crate::testing::Newest;
use crate::testing::Rows;
use isx_protocol::activity::Body;
use isx_protocol::codec;
use isx_protocol::error::Code;
use isx_protocol::id::RequestId;
use isx_protocol::key::{KeyRange, Position, RowKind, split_row_key};
use isx_protocol::parcel::{Content, Parcel};
use isx_protocol::released::ApplyLevel;
use isx_protocol::request::{Change, Condition, Write};
use isx_protocol::schema::bundle::{Bundle, SchemaText};

const PARENT: &str = r#"service = "parent"
fields.n.type = "integer"
child_relation.children = { service = "child", key = "key", on_delete = "cascade" }
action = [{ name = "tell", on = ["patch"], to = "children", copy = { n = "n" } }]
"#;
const CHILD: &str = "service = 'child'\nfields.n.type = 'integer'\nparent_relation.parent.service = 'parent'";

fn rules() -> Newest {
    let text = |(service, text): (&str, &str)| SchemaText {
        service: service.into(),
        version: 1,
        revision: 1,
        text: text.into(),
    };
    let texts = [("parent", PARENT), ("child", CHILD)].map(text).into();
    Newest(Bundle { revision: 1, texts }.read().unwrap())
}

/// One random change of the parent, or one page.
fn act(step: u64, choice: u8, key: &str, rules: &Newest, rows: &mut Rows, delta: &mut Delta) {
    let (parent, child, relation) = (
        Position::new("parent", "p"),
        Position::new("child", key),
        "children".to_owned(),
    );
    let patch = format!(r#"{{"n":{step}}}"#).into();
    let change = match choice {
        0..3 => Change::Patch(patch),
        3 => Change::Send {
            to: vec![child],
            body: Box::new(Body::Merge { patch }),
        },
        4 | 5 => Change::Put(format!(r#"{{"children":[{{"key":"{key}","n":{step}}}]}}"#).into()),
        6 => Change::Delete,
        7..12 => {
            let body = match choice {
                7 => Body::Leave {
                    relation: Some(relation),
                },
                8 => Body::Call {
                    action: "refused".into(),
                    params: patch,
                },
                _ => Body::Attach {
                    relation: Some(relation),
                    values: Vec::new(),
                },
            };
            let letters = vec![codec::encode(&Letter {
                depth: 1,
                wall_ms: 0,
                returns: false,
                body,
            })];
            let content = Content::Letters {
                ticket: Some(0),
                first: 1,
                letters,
            };
            let parcel = Parcel {
                slot: 0,
                from: child,
                to: parent,
                session: step,
                content,
            };
            return drop(inbox::deliver(&parcel, CONTEXT, rules, rows, delta).unwrap());
        }
        _ => {
            let mut subject = Subject::load(parent, &crate::entity::write::effects::NoRules, rows).unwrap();
            broadcast::advance(&mut subject, CONTEXT, rows, delta).unwrap();
            return subject.store(rows, delta);
        }
    };
    let write = Write {
        service: "parent".into(),
        key: "p".into(),
        id: RequestId(step.into()),
        condition: Condition::Always,
        change,
    };
    drop(machine::apply(&write, false, CONTEXT, rules, &|_| false, rows, delta).unwrap());
}

/// What each child receives, and after how many steps a broadcast was pending.
fn run(seed: u64, setting: u64) -> (BTreeMap<Position, Vec<Letter>>, usize) {
    knobs::set(setting);
    let (mut rng, rules, mut rows) = (fastrand::Rng::with_seed(seed), rules(), Rows::default());
    let (mut received, mut pending) = (BTreeMap::<_, Vec<_>>::new(), 0);
    for step in 1..1_000 {
        let (choice, mut delta) = (if step < 80 { rng.u8(..22) } else { u8::MAX }, Delta::default());
        act(step, choice, &rng.u8(..6).to_string(), &rules, &mut rows, &mut delta);
        for news in delta.pairs {
            received
                .entry(news.to.clone())
                .or_default()
                .push(codec::decode(&news.letter.unwrap().letter()).unwrap());
            let known = Acknowledgement {
                from: news.from,
                to: news.to,
                session: news.partner.unwrap().session,
                what: Known::Applied(u64::MAX),
            };
            outbox::acknowledge(&known, ApplyLevel::CURRENT, &mut rows, &mut Delta::default()).unwrap();
        }
        let is_own = |(_, kind, rest): (_, u8, bytes::Bytes)| {
            kind == RowKind::Broadcast as u8
                || kind == RowKind::Timer as u8 && rest != crate::entity::timers::timer::of_requests()
        };
        let left = Vec::from_iter(rows.0.iter().filter(|(row, _)| split_row_key(row).is_some_and(is_own)));
        if step >= 80 && left.is_empty() {
            return (received, pending);
        }
        pending += usize::from(!left.is_empty());
        for (row, value) in left {
            let restored = Record::from_row(row, value)
                .unwrap()
                .unwrap()
                .into_row(&KeyRange::all_of("parent"), 1, 0);
            assert_eq!(restored, (row.clone(), value.clone()));
        }
    }
    panic!("seed {seed}: rows of a broadcast are left");
}

#[test]
fn pages_change_no_message_and_no_order() {
    let mut pending = 0;
    for seed in 0..100 {
        let paged = run(seed, knobs::tiny(&["UNPAGED_SENDS_MAX", "BROADCAST_PAGE"]));
        assert_eq!((paged.0, 0), run(seed, 0), "seed {seed}: a child got other messages");
        pending += paged.1;
    }
    assert!(pending > 1_000, "{pending}");
}

/// Whether a parent that has parked this many messages of this size sends the next page.
fn sends_a_page(level: u32, count: u64, bytes: usize) -> bool {
    knobs::set(knobs::tiny(&["UNPAGED_SENDS_MAX", "BROADCAST_PAGE"]));
    let (rules, rows, delta) = (rules(), &mut Rows::default(), &mut Delta::default());
    act(1, 4, "1", &rules, rows, delta);
    (2..10).for_each(|step| act(step, 9, &step.to_string(), &rules, rows, delta));
    act(10, 0, "", &rules, rows, delta);
    let mut parent = Subject::load(
        Position::new("parent", "p"),
        &crate::entity::write::effects::NoRules,
        rows,
    )
    .unwrap();
    parent.level = ApplyLevel::of(level);
    let message = Parked {
        code: Code::NotAccepted,
        reason: String::new(),
        wall_ms: 0,
        body: Body::named("ask", vec![b'1'; bytes].into()),
    };
    let receiver = Position::new("child", "gone");
    for number in 1..=count {
        outbox::park(&mut parent, &receiver, (1, number), message.clone(), rows, delta).unwrap();
    }
    let tally: Tally = read_row(&tally_row(&parent.position), rows).unwrap().unwrap();
    assert!(level < 3 || tally.bytes < 1_000, "{tally:?}");
    let page = &mut Delta::default();
    broadcast::advance(&mut parent, CONTEXT, rows, page).unwrap();
    !page.pairs.is_empty()
}

#[test]
fn parked_messages_stop_pages_only_below_level_3() {
    assert!(sends_a_page(2, 1, 1));
    for (count, bytes) in [(10_000, 1), (33, 1 << 20)] {
        assert!(!sends_a_page(2, count, bytes) && sends_a_page(3, count, bytes));
    }
}

#[test]
fn a_repeated_refusal_is_parked_once_and_replaces_no_other() {
    let (rows, delta) = (&mut Rows::default(), &mut Delta::default());
    let (sender, receiver) = (Position::new("parent", "p"), Position::new("child", "c"));
    let mut subject = Subject::load(sender.clone(), &rules(), rows).unwrap();
    for action in ["first", "first", "second", "second"] {
        let message = Parked {
            code: Code::NotAccepted,
            reason: String::new(),
            wall_ms: 0,
            body: Body::named(action, "{}".into()),
        };
        outbox::park(&mut subject, &receiver, (1, 5), message, rows, delta).unwrap();
    }
    let tally: Tally = read_row(&tally_row(&sender), rows).unwrap().unwrap();
    assert_eq!(tally.parked, 2);
    assert_eq!(Vec::from_iter(delta.parked.iter().map(|news| news.number)), [5, 6]);
}
