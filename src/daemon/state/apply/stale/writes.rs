//! Clients' writes. The request id protects all of them.
use super::case::{Case, case};
use super::messages::{count, letters};
use super::replica::Replica;
use super::shop::{FORGOTTEN_MS, at, command, empty, numbered_ids, plain, request, shop};
use crate::entity::messages::message::{Known, outbox_row};
use crate::limits::HEAD_REQUESTS_MAX;
use isx_protocol::activity::{ActivityAction, Body};
use isx_protocol::client_record::RequestIds;
use isx_protocol::commit::Commit;
use isx_protocol::error::Code;
use isx_protocol::id::RequestId;
use isx_protocol::reinstate::Saved;
use isx_protocol::request::{Change, Condition};
use isx_protocol::schema::index;
use isx_protocol::schema::rebuild::Renewal;
use isx_protocol::tentative::Tentative;
use isx_protocol::trace::TraceParent;

/// Two cases: a chosen id, which the entity remembers, and a numbered one, which it forgets once the client has the answer.
pub(super) fn both_ids(name: &str, start: &Replica, change: Change, newer: impl Fn(&mut Replica)) -> [Case; 2] {
    let ids = [("chosen", RequestId(7)), ("numbered", numbered_ids().next().unwrap())];
    ids.map(|(kind, id)| {
        let write = plain(request(id, change.clone()));
        case(&format!("{name} with a {kind} id"), start, write)
            .after("newer writes", &newer)
            .after("many newer writes", |r| {
                newer(r);
                r.displace_requests();
            })
    })
}

pub(super) fn forms() -> Vec<Case> {
    let (start, trace) = (shop(), Some(TraceParent { trace: 1, span: 2 }));
    let put = request(numbered_ids().next().unwrap(), Change::Put(r#"{"n":1}"#.into()));
    let forms = [
        ("plain write", None, false, None),
        ("traced write", trace, false, None),
        ("write over HTTP", None, true, None),
        ("user's write", trace, false, Some("app")),
    ];
    let mut cases = Vec::from(forms.map(|(name, trace, has_chosen_id, user)| {
        case(name, &start, command(put.clone(), trace, has_chosen_id, user))
            .after("many newer writes", |r| {
                r.recreate();
                r.displace_requests();
            })
            .after("its request has expired", |r| {
                r.wait(FORGOTTEN_MS);
                r.recreate();
                r.displace_requests();
            })
    }));
    let mut conditional = put;
    conditional.condition = Condition::IfVersion(start.head().version);
    let conditional = case("conditional write", &start, plain(conditional));
    cases.push(conditional.refused_behind("a new entity", Replica::recreate, Replica::document));
    // An id that only looks numbered, and that another client's requests declare as answered.
    let id = RequestIds::new(1).begin(|| 0);
    let lookalike = command(request(id, Change::Delete), None, true, None);
    cases.push(
        case("write with a lookalike id", &start, lookalike).after("another client's writes", |r| {
            let mut ids = RequestIds::new(1);
            for _ in 0..2 * HEAD_REQUESTS_MAX {
                let id = ids.begin(|| 0);
                r.send(plain(request(id, Change::Put("{}".into()))));
                ids.answered(id);
            }
        }),
    );
    cases
}

pub(super) fn documents() -> Vec<Case> {
    let (start, document) = (shop(), || r#"{"n":1}"#.into());
    let put_for = Change::PutFor {
        document: document(),
        ttl_ms: 1_000,
    };
    let put_until = Change::PutUntil {
        document: document(),
        ends_ms: start.wall_ms + 1_000,
    };
    let reindex = Change::Reindex {
        field: Renewal::Entries("tag".into()),
        indexed: true,
        stale: vec![index::entry_key("old", "x")],
    };
    let changes = [
        ("put", Change::Put(document())),
        ("put for a time", put_for),
        ("put until a time", put_until),
        ("patch", Change::Patch(document())),
        ("delete", Change::Delete),
        ("commit", Change::Commit(Commit::new().inc("n", 1).returning())),
        ("send", send()),
        (
            "reinstate",
            Change::Reinstate(Box::new(Saved {
                document: document(),
                is_forced: true,
                ..Saved::default()
            })),
        ),
    ];
    let cases = changes.map(|(name, change)| both_ids(name, &start, change, Replica::recreate));
    let post = both_ids("post", &empty(), Change::Post(document()), |r| r.write(Change::Delete));
    let reindex = both_ids("reindex", &start, reindex, Replica::displace_requests);
    cases.into_iter().chain([post, reindex]).flatten().collect()
}

/// Sends a message from `x` to `y`.
pub(super) fn send() -> Change {
    let (to, body) = (vec![at("y")], Box::new(count()));
    Change::Send { to, body }
}

pub(super) fn reservations() -> Vec<Case> {
    let (holder, operation) = (|| at("y"), 1);
    let reserve = Change::Tentative(Tentative::Reserve {
        holder: holder(),
        resource: "stock".into(),
        amount: 1,
        ttl_ms: 1_000,
    });
    let confirm = Change::Tentative(Tentative::Confirm {
        holder: holder(),
        operation,
    });
    let cancel = Change::Tentative(Tentative::Cancel {
        holder: holder(),
        operation,
    });
    let reserved = shop().then(|r| r.write(reserve.clone()));
    let cases = [
        both_ids("reserve", &shop(), reserve, Replica::recreate),
        both_ids("confirm", &reserved, confirm, Replica::recreate),
        both_ids("cancel", &reserved, cancel, Replica::recreate),
    ];
    cases.into_iter().flatten().collect()
}

pub(super) fn activities() -> Vec<Case> {
    use ActivityAction::{Cancel, Drop, Park, Retry, SendAgain, Skip, SkipApplied, Unpark};
    let activity = |action| Change::Activity {
        with: at("y"),
        action,
        by: "admin".into(),
        because: "a test".into(),
    };
    let sent = shop().then(|r| r.write(send()));
    let session = sent.session();
    // `y` returns this message of `x`, which parks it.
    let refusal = |r: &Replica, sequence, number| {
        let refusal = Body::Refused {
            session,
            number,
            action: "count".into(),
            code: Code::NotAccepted,
            reason: "no".into(),
            returned: Some(Box::new(count().into_returned())),
        };
        letters(r, 1, sequence, &[refusal])
    };
    let refuse = |r: &mut Replica, number| r.run(refusal(r, number, number));
    let (held, parked) = (sent.then(|r| r.write(activity(Park))), sent.then(|r| refuse(r, 1)));
    let (number, park_another) = (1, |r: &mut Replica| refuse(r, 2));
    let cases = [
        both_ids("park", &sent, activity(Park), |r| r.write(activity(Unpark))),
        both_ids("unpark", &held, activity(Unpark), |r| r.write(activity(Park))),
        both_ids("cancel a message", &sent, activity(Cancel { number }), |r| {
            r.write(send())
        }),
        both_ids(
            "skip an applied message",
            &sent,
            activity(SkipApplied { number }),
            |r| r.write(send()),
        ),
        both_ids("retry messages", &parked, activity(Retry), park_another),
        both_ids("skip a message", &parked, activity(Skip), park_another),
        both_ids(
            "send again",
            &parked,
            activity(SendAgain { session, number }),
            park_another,
        ),
        both_ids(
            "drop a message",
            &parked,
            activity(Drop { session, number }),
            park_another,
        ),
    ];
    let outbox = |r: &Replica| r.rows.0.get(&outbox_row(&at("x"), &at("y"), number)).cloned();
    let cancel = case("cancel a message", &sent, sent.writing(activity(Cancel { number }))).refused_behind(
        "its acknowledgement",
        |r| r.run(r.acknowledgement(at("y"), Known::Applied(1))),
        outbox,
    );
    // A recovery can deliver one refusal in two messages.
    let refusal = case("refusal of a message", &sent, refusal(&sent, 1, number)).late("in a second message", |_, _| {
        let again = parked.with(refusal(&parked, 2, number));
        assert_eq!(again.pair(&at("y")), parked.pair(&at("y")));
    });
    cases.into_iter().flatten().chain([cancel, refusal]).collect()
}
