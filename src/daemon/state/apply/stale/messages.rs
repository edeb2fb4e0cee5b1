//! Parcels at their receiver, and acknowledgements at their sender.
use std::time::Duration;

use bytes::Bytes;

use super::case::{Case, assert_no_effect, case};
use super::replica::Replica;
use super::retention::reclaim;
use super::shop::{FORGOTTEN_MS, at, descriptor, shop};
use super::writes::send;
use crate::command::Command;
use crate::entity::messages::index_updates::PairRow;
use crate::entity::messages::message::{Acknowledgement, Known, Letter, partner_row, source_row};
use isx_protocol::activity::ActivityAction;
use isx_protocol::activity::Body;
use isx_protocol::codec;
use isx_protocol::commit::Commit;
use isx_protocol::key::Position;
use isx_protocol::parcel::{Content, IndexUpdate, Parcel};
use isx_protocol::request::Change;
use isx_protocol::schema::index;

pub(super) fn count() -> Body {
    Body::named("count", "{}".into())
}

/// The entry of `x` in the index of tags.
fn entry() -> Position {
    Position::new(&index::service_of("shop", "tag"), &index::entry_key("new", "x"))
}

/// A parcel from `y`, for `x` or for its index entry.
fn parcel(receiver: &Replica, session: u64, content: Content) -> Command {
    let is_index = receiver.state.shard.range.contains(&entry());
    Command::Deliver(vec![Parcel {
        slot: 0,
        from: at("y"),
        to: if is_index { entry() } else { at("x") },
        session,
        content,
    }])
}

/// Messages with the shard's current ticket. An index has none, and gets the first ticket of an entry.
pub(super) fn letters(receiver: &Replica, session: u64, first: u64, bodies: &[Body]) -> Command {
    let letter = |body: &Body| {
        codec::encode(&Letter {
            depth: 1,
            wall_ms: 0,
            returns: false,
            body: body.clone(),
        })
    };
    let content = Content::Letters {
        ticket: receiver.state.ticket().or(Some(0)),
        first,
        letters: bodies.iter().map(letter).collect(),
    };
    parcel(receiver, session, content)
}

pub(super) fn parcels() -> Vec<Case> {
    let one = |r: &Replica, session, number| letters(r, session, number, &[count()]);
    let close = |r: &Replica, session| {
        let bound = r.state.ticket().unwrap();
        parcel(r, session, Content::Close { bound })
    };
    let start = shop();
    let open = start.with(one(&start, 5, 1));
    vec![
        case("first message", &start, one(&start, 5, 1))
            .after("the next message", |r| r.run(one(r, 5, 2)))
            .after("a new entity", Replica::recreate)
            .after("the session's end", |r| r.run(close(r, 5)))
            .superseded_by("a new session", |r| r.run(one(r, 6, 1))),
        case("second message", &open, one(&open, 5, 2))
            .superseded_by("a new session", |r| r.run(one(r, 6, 1)))
            .late("with a valid ticket after the session's end", |start, command| {
                let closed = start.with(command.clone()).then(|r| r.run(close(r, 5)));
                assert_no_effect(closed.clone(), &one(&closed, 5, 2));
            }),
        case("third message", &open.with(one(&open, 5, 2)), one(&open, 5, 3))
            .late("before the second", |_, command| {
                drop(assert_no_effect(open.clone(), command))
            }),
        case("overlapping messages", &open, letters(&open, 5, 1, &[count(), count()])).late(
            "behind the first of them",
            |start, command| {
                let expected = start.with(one(start, 5, 2)).document();
                assert_eq!(start.with(command.clone()).document(), expected);
            },
        ),
        case("close", &open, close(&open, 5))
            .after("a new session", |r| r.run(one(r, 6, 1)))
            .after("a new session's end", |r| {
                r.run(one(r, 6, 1));
                r.run(close(r, 6));
            }),
    ]
}

pub(super) fn index_parcels() -> Vec<Case> {
    let start = Replica::new(descriptor(entry().parts().0));
    let update = |version, document: Option<&'static str>| {
        let update = Box::new(IndexUpdate {
            version,
            wall_ms: 0,
            trace: None,
            document: document.map(Bytes::from),
        });
        parcel(&start, 1, Content::Update { number: 1, update })
    };
    let put = |session| letters(&start, session, 1, &[Body::Put { document: "{}".into() }]);
    let finish = parcel(&start, 5, Content::Finish);
    vec![
        case("index update", &start, update(10, Some("{}")))
            .superseded_by("a newer update", |r| r.run(update(11, None)))
            .behind("a reclaimed entry", |r| {
                r.run(update(11, None));
                r.wait(FORGOTTEN_MS);
                r.run(reclaim(r));
            }),
        case("message for an index", &start, put(5)).after("the session's end", |r| r.run(finish.clone())),
        case("finish", &start.with(put(5)), finish).behind("a new session", |r| r.run(put(6))),
    ]
}

impl Replica {
    pub(super) fn pair(&self, to: &Position) -> PairRow {
        PairRow::read(&partner_row(&at("x"), to), &self.rows).unwrap().unwrap()
    }

    /// The session from `x` to `y`.
    pub(super) fn session(&self) -> u64 {
        self.pair(&at("y")).partner.session
    }

    /// An acknowledgement for the current session of `x` with this receiver.
    pub(super) fn acknowledgement(&self, to: Position, what: Known) -> Command {
        Command::Acknowledge(vec![Acknowledgement {
            from: at("x"),
            session: self.pair(&to).partner.session,
            to,
            what,
        }])
    }
}

pub(super) fn acknowledgements() -> Vec<Case> {
    use Known::{Applied, Forgotten, Idle, Planted};
    let known = |r: &Replica, what| r.acknowledgement(at("y"), what);
    // Sends a message, and acknowledges these steps of its session.
    let exchange = |r: &mut Replica, steps: &[Known]| {
        r.write(send());
        steps.iter().for_each(|&step| r.run(known(r, step)));
    };
    let [sent, applied, closing] =
        [&[][..], &[Applied(1)], &[Applied(1), Idle]].map(|steps| shop().then(|r| exchange(r, steps)));
    vec![
        case("applied", &sent, known(&sent, Applied(1)))
            .after("the next message", |r| exchange(r, &[]))
            .superseded_by("the next acknowledgement", |r| exchange(r, &[Applied(2)]))
            .after("a new session", |r| {
                r.run(known(r, Idle));
                exchange(r, &[]);
            }),
        case("idle", &applied, known(&applied, Idle))
            .behind("the next message", |r| exchange(r, &[]))
            .behind("a reservation", |r| {
                let reserve = Commit::new().reserve(at("y"), "stock", 1, Duration::from_secs(60));
                r.write(Change::Commit(reserve));
                r.run(known(r, Applied(2)));
            })
            .after("a new session", |r| exchange(r, &[Applied(1)])),
        case("forgotten", &closing, known(&closing, Forgotten))
            .superseded_by("a new session", |r| exchange(r, &[]))
            .superseded_by("a new session's end", |r| exchange(r, &[Applied(1), Idle])),
        case("planted mark", &sent, known(&sent, Planted(1))).last_wins(
            "no node proposes it",
            |r| r.run(known(r, Planted(2))),
            |r| r.rows.0[&source_row(&at("x"), &at("y"))].clone(),
        ),
    ]
}

pub(super) fn index_acknowledgements() -> Vec<Case> {
    let start = shop().then(|r| r.put(r#"{"tag":"new"}"#));
    let known = |r: &Replica, what| r.acknowledgement(entry(), what);
    let version = start.pair(&entry()).pending.unwrap().update.version;
    let replaced = start.then(|r| r.put("{}"));
    vec![
        case("update applied", &start, known(&start, Known::Applied(1))).after("a new update", |r| r.put("{}")),
        case("earlier update applied", &replaced, known(&replaced, Known::Applied(1))).after("a newer one", |r| {
            r.put(r#"{"tag":"new"}"#);
            r.run(known(r, Known::Applied(2)));
        }),
        case("update superseded", &start, known(&start, Known::Superseded(version)))
            .superseded_by("a new update", |r| r.put("{}")),
    ]
}

#[test]
fn a_pause_outlasts_a_session_that_was_closing() {
    let acknowledge = |r: &mut Replica, what| r.run(r.acknowledgement(at("y"), what));
    let paused = shop().then(|r| {
        r.write(send());
        [Known::Applied(1), Known::Idle]
            .into_iter()
            .for_each(|what| acknowledge(r, what));
        r.write(Change::Activity {
            with: at("y"),
            action: ActivityAction::Park,
            by: "admin".into(),
            because: String::new(),
        });
    });
    for replica in [
        paused.clone(),
        paused.then(|r| drop(r.send(r.acknowledgement(at("y"), Known::Forgotten)))),
    ] {
        assert!(replica.then(|r| r.write(send())).pair(&at("y")).partner.held.is_some());
    }
}
