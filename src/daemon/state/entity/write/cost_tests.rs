//! What one change may make: for each kind of change the worst that its own bounds allow, against the bound on what it may write.
//!
//! The kinds are found by decoding, so that a new one without a case here is noticed.
use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::effects::NoRules;
use crate::entity::handlers as queue;
use crate::entity::messages::inbox::deliver;
use crate::entity::messages::message::*;
use crate::entity::messages::outbox::acknowledge;
use crate::entity::messages::tests::check_kept;
use crate::entity::schemas::schema::BySchema;
use crate::entity::write::context::Delta;
use crate::entity::write::effects::Rules;
use crate::limits::{MADE_BYTES_MAX, OUTBOX_ENTITY_BYTES_MAX};
use crate::rows::State;
use crate::testing::Newest;
use crate::testing::Rows;
use crate::testing::worst_cases::*;
use isx_protocol::activity::{Body, Returned};
use isx_protocol::codec;
use isx_protocol::commit::Commit;
use isx_protocol::error::Code;
use isx_protocol::inbox::{BATCH_MAX, HandlerResult, Outcome};
use isx_protocol::key::Position;
use isx_protocol::parcel::{Content, Parcel, Receipt};
use isx_protocol::released::ApplyLevel;
use isx_protocol::request::{Change, DOCUMENT_BYTES_MAX};
use isx_protocol::reservation::Settlement;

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

#[test]
fn no_change_makes_more_than_its_bound() {
    let ruleset = rules();
    let rules = BySchema(&ruleset);
    let newest = Newest(crate::testing::worst_cases::rules());
    let (mut seen, mut made_most) = (BTreeSet::new(), BTreeMap::new());
    for (what, children, change) in worst() {
        seen.insert(kind(&change));
        let mut rows = Rows::default();
        if !matches!(change, Change::Post(_)) {
            rows = setting(&rules, children);
            park(&mut rows, 300);
        }
        let given = change.size() + DOCUMENT_BYTES_MAX;
        let rules: &dyn Rules = if matches!(change, Change::Reinstate(_)) {
            &newest
        } else {
            &rules
        };
        let told = match run(&mut rows, rules, 2, change).expect("rows") {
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
        acknowledge(&known, ApplyLevel::CURRENT, &mut rows, &mut Delta::default()).expect("rows");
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
            relation: Some(name.clone()),
            values: vec![(name.clone(), 1); 64],
        },
        Body::Leave {
            relation: Some(name.clone()),
        },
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
        Body::Retract {
            token: name.clone(),
            reason: name.clone(),
            ends_run: true,
        },
        Body::Withdrawn {
            by: name.clone(),
            message: Some(Box::new(Returned::Put { document: object() })),
        },
        Body::ReplyTo {
            session: 1,
            number: 1,
            reply: Some(Box::new(Returned::Reply {
                action: name.clone(),
                params: object(),
                reply: object(),
            })),
        },
        Body::Reply {
            action: name.clone(),
            params: object(),
            reply: object(),
        },
        Body::Timer {
            name: name.clone(),
            due_ms: 1,
            action: name.clone(),
            params: object(),
        },
        Body::Ask {
            token: name.clone(),
            action: name.clone(),
            params: object(),
        },
        Body::Answer {
            token: name.clone(),
            outcome: isx_protocol::activity::Answer::Replied(object()),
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
