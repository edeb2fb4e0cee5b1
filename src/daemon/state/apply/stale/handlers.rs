//! Calls, workers' results, and the turns of workflow runs. Results and turns have no request id that protects them.
use super::case::{Case, case};
use super::messages::letters;
use super::replica::Replica;
use super::shop::{FORGOTTEN_MS, at, empty, numbered_ids, plain, request, schema, shop};
use super::timers::due;
use super::writes::both_ids;
use crate::entity::handlers::{Inbox, view, workflow};
use isx_protocol::activity::{Answer, Body};
use isx_protocol::commit::Commit;
use isx_protocol::id::RequestId;
use isx_protocol::inbox::{HandlerResult, InboxMessage, InboxResponse, InboxWrite, Outcome, Selection};
use isx_protocol::request::{Change, Response};
use isx_protocol::workflow::{Then, Turn, TurnEntry};

fn inbox(write: InboxWrite) -> Change {
    Change::Inbox(Box::new(write))
}

fn call() -> Change {
    inbox(InboxWrite::Call {
        handler: "work".into(),
        data: "{}".into(),
        wait_ms: 0,
    })
}

pub(super) fn call_with_deadline(deadline_ms: u64) -> Change {
    inbox(InboxWrite::CallWithDeadline {
        handler: "work".into(),
        data: "{}".into(),
        wait_ms: 0,
        deadline_ms,
    })
}

fn queue(replica: &Replica) -> Vec<InboxMessage> {
    view::messages(&Inbox::load(&at("x"), &replica.rows).unwrap(), 10, &replica.rows).unwrap()
}

/// The result for the front of the inbox.
fn result(replica: &Replica, outcome: Outcome, is_early: bool) -> Change {
    let (InboxMessage { id, failures, .. }, version) = (queue(replica).remove(0), replica.head().version);
    let results = vec![HandlerResult { id, failures, outcome }];
    inbox(match is_early {
        true => InboxWrite::EarlyResults { version, results },
        false => InboxWrite::Results { version, results },
    })
}

fn done(commit: Commit) -> Outcome {
    Outcome::Done { commit, reply: None }
}

fn handle(replica: &mut Replica) {
    replica.write(result(replica, done(Commit::new()), false));
}

fn fail(replica: &mut Replica) {
    replica.write(result(replica, Outcome::Failed("no".into()), false));
}

/// Queues a call, and fails the front of the inbox until it is parked.
fn park(replica: &mut Replica) {
    replica.write(call());
    fail(replica);
    fail(replica);
}

pub(super) fn calls() -> Vec<Case> {
    let first = plain(request(RequestId(1), call()));
    let (start, by) = (shop(), || "admin".to_owned());
    let (queued, parked) = (start.with(first.clone()), start.then(park));
    let skip = InboxWrite::Skip {
        selection: Selection::default(),
        by: by(),
    };
    let cancel = InboxWrite::Cancel { request: RequestId(1) };
    let commit = |r: &mut Replica| r.write(result(r, done(Commit::new().inc("n", 1)), false));
    let cases = [
        both_ids("call", &start, call(), commit),
        both_ids("call with a deadline", &start, call_with_deadline(1_000), commit),
        both_ids("cancel a call", &queued, inbox(cancel), |r| r.write(call())),
        both_ids(
            "retry a call",
            &parked,
            inbox(InboxWrite::Retry(Selection::default())),
            park,
        ),
        both_ids("skip a call", &parked, inbox(skip), park),
        both_ids("clear an inbox", &queued, inbox(InboxWrite::Clear { by: by() }), park),
    ];
    // The entity remembers the copy as a new request, but must not queue it.
    let forgotten = case("call", &start, first).late("after its request has expired", |_, command| {
        let waiting = queued.then(|r| {
            r.wait(FORGOTTEN_MS);
            r.displace_requests();
        });
        assert_eq!(queue(&waiting.with(command.clone())), queue(&waiting));
        assert_eq!(queue(&waiting.then(handle).with(command.clone())), []);
    });
    // Without a version or an inbox, no row shows that it is newer than the entry. Only the stored reply protects it.
    let numbered = plain(request(numbered_ids().next().unwrap(), call()));
    let handled = case("call", &start, numbered).late("replayed over a result without a version", |start, command| {
        let mut replay = start.clone();
        replay.rows = start
            .with(command.clone())
            .then(handle)
            .then(Replica::displace_requests)
            .rows;
        assert_eq!(queue(&replay.with(command.clone())), []);
    });
    cases.into_iter().flatten().chain([forgotten, handled]).collect()
}

pub(super) fn results() -> Vec<Case> {
    let start = shop().then(|r| (0..3).for_each(|_| r.write(call())));
    let of = |name, outcome, is_early| {
        case(name, &start, start.writing(result(&start, outcome, is_early))).superseded_by("another result", handle)
    };
    let increment = || done(Commit::new().inc("n", 1));
    vec![
        of("result", increment(), false).refused_behind("a new entity", Replica::recreate, Replica::document),
        of("early result", increment(), true).refused_behind("a new entity", Replica::recreate, Replica::document),
        of("result without a change", done(Commit::new()), false),
        of("refusal", Outcome::Refused("no".into()), false),
        of("failure", Outcome::Failed("no".into()), false)
            .superseded_by("another failure", fail)
            .replayed_over("a retry", |r| r.write(inbox(InboxWrite::Retry(Selection::default())))),
    ]
}

fn to_run(action: &str, data: &'static str) -> Change {
    let (action, data) = (action.into(), data.into());
    inbox(InboxWrite::ToRun { action, data })
}

fn workflows() -> Replica {
    empty().with(schema(2, "service = 'shop'\nworkflow = {}"))
}

/// A shard in which `x` is a run that waits for a worker.
pub(super) fn started() -> Replica {
    workflows().then(|r| r.write(to_run("start", "{}")))
}

/// The turn of a worker that has read the whole journal.
pub(super) fn turn(replica: &Replica, step: Option<&str>, then: Then) -> Change {
    let entry = |step| TurnEntry {
        json: format!(r#"{{"kind":"step","id":"{step}"}}"#).into(),
        effect: None,
    };
    inbox(InboxWrite::Turn(Box::new(Turn {
        after: workflow::record(&at("x"), &replica.rows).unwrap().journal.end,
        entries: step.map(entry).into_iter().collect(),
        waiting: String::new(),
        then,
    })))
}

pub(super) fn runs() -> Vec<Case> {
    let (start, signal) = (started(), || to_run("signal", r#"{"name":"go"}"#));
    let new_run = |r: &mut Replica| {
        r.write(Change::Delete);
        r.write(to_run("start", "{}"));
    };
    let restart = Then::Restart {
        input: "1".into(),
        signals: Vec::new(),
    };
    let turns = [
        ("turn", Then::Continue),
        ("suspension", Then::Suspend(None)),
        ("completion", Then::Complete("1".into())),
        ("run's failure", Then::Fail("no".into())),
        ("run's cancellation", Then::Cancelled("no".into())),
        ("restart", restart),
        ("parking", Then::Park("no".into())),
    ];
    let mut cases = Vec::from(turns.map(|(name, then)| {
        case(name, &start, start.writing(turn(&start, Some("a"), then)))
            .behind("another worker's step", |r| r.write(turn(r, Some("b"), Then::Continue)))
            .behind("another worker's suspension", |r| {
                r.write(turn(r, None, Then::Suspend(None)))
            })
            .superseded_by("a new run", new_run)
            .late("a repeat gets the first answer", |start, command| {
                let mut replica = start.clone();
                let state = |answer| match answer {
                    Response::Inbox(answer) => match *answer {
                        InboxResponse::Turn(receipt) => Some(receipt.state),
                        _ => None,
                    },
                    _ => None,
                };
                let [first, second] = [(); 2].map(|()| state(replica.send(command.clone())).unwrap());
                assert_eq!(first, second);
            })
    }));
    let sleep = turn(&start, None, Then::Suspend(Some(start.wall_ms + 1_000)));
    let sleep = case("sleep", &start, start.writing(sleep)).replayed_over("its end", |r| {
        r.wait(1_000);
        r.run(due(r));
    });
    cases.push(sleep);
    let reporting = |replica: &Replica, step, count| {
        let Change::Inbox(write) = turn(replica, Some(step), Then::Continue) else {
            unreachable!()
        };
        let report = isx_protocol::workflow::TurnReport {
            untaken: vec![("go".into(), count)],
            ..Default::default()
        };
        inbox(InboxWrite::ReportingTurn(
            Box::new(write.as_turn().unwrap().clone()),
            Box::new(report),
        ))
    };
    cases.push(
        case("turn with a report", &start, start.writing(reporting(&start, "a", 1)))
            .behind("another worker's report", move |r| r.write(reporting(r, "b", 2))),
    );
    let fail = |r: &mut Replica| r.write(turn(r, Some("a"), Then::Fail("no".into())));
    cases.extend(both_ids("retry a run", &start.then(fail), to_run("retry", "{}"), fail));
    // The answer to a call of this run.
    let run: serde_json::Value = serde_json::from_slice(&start.document()).unwrap();
    let answer = Body::Answer {
        token: format!("{}/a", run["run"].as_str().unwrap()),
        outcome: Answer::Replied("1".into()),
    };
    let journal = |r: &Replica| workflow::record(&at("x"), &r.rows).unwrap().journal.end;
    cases.push(
        case("answer for a run", &start, letters(&start, 1, 1, &[answer])).refused_behind(
            "a new run",
            new_run,
            journal,
        ),
    );
    cases.extend(both_ids("start", &workflows(), to_run("start", "{}"), |r| {
        r.write(Change::Delete)
    }));
    cases.extend(both_ids("signal", &start, signal(), new_run));
    cases.extend(both_ids("cancel a run", &start, to_run("cancel", "{}"), new_run));
    cases
}
