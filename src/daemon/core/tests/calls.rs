//! Cancelled calls, deadlines, the causes of waiting calls, and stateless handlers.
use super::handlers::{App, code, done, inner, send};
use super::*;
use isx_protocol::inbox::*;
use isx_protocol::key::RowKind;
use serde_json::json;

const SCHEMA: &str = r#"
service = "campaign"
fields.n = { type = "integer", default = 0 }
handler.add.attempts = 1
handler.loose = { attempts = 1, parked = "pass" }
handler.ask = { attempts = 2, backoff = "1ms", parked = "refuse" }
handler.ring.stateless = true
handler.open.create = true
"#;
const OF_INBOXES: [RowKind; 3] = [RowKind::Inbox, RowKind::Queued, RowKind::Timer];

fn app() -> App {
    App::with(Cluster::with(1, true), SCHEMA)
}

fn refused(reason: &str) -> CallState {
    CallState::Refused(reason.to_owned())
}

impl App {
    fn cancel(&mut self, key: &str, request: RequestId) -> CallState {
        let InboxResponse::Call(state) = inner(self.write(key, InboxWrite::Cancel { request }.into())) else {
            panic!()
        };
        state
    }

    fn call_within(&mut self, key: &str, deadline_ms: u64) -> RequestId {
        inner(self.write(
            key,
            InboxWrite::call("add".into(), "{}".into(), 0, Some(deadline_ms)).into(),
        ));
        RequestId(self.requests << 8)
    }

    fn fail_next(&mut self) {
        let task = self.task();
        self.submit(&task, vec![Outcome::Failed("boom".into())]);
    }

    fn cause(&mut self, request: RequestId) -> Option<(String, bool)> {
        let InboxResponse::Progress(progress) = self.query("a", InboxQuery::Progress { request }) else {
            panic!()
        };
        progress.map(|progress| (progress.cause, progress.is_parked))
    }
}

#[test]
fn a_cancelled_call_commits_nothing_wherever_it_is() {
    let mut app = app();
    let set_aside = app.call("a", "loose");
    app.fail_next();
    let [running, kept, waiting, last] = [(); 4].map(|()| app.call("a", "add"));
    let task = app.task();
    for request in [waiting, set_aside, running, running] {
        assert_eq!(app.cancel("a", request), refused(CANCELLED));
    }
    app.check_backup();
    let renewal = InboxQuery::Extend {
        id: task.messages[0].id,
        lease_ms: 1_000,
    };
    assert_eq!(app.query("a", renewal), InboxResponse::Flag(false));
    assert_eq!(
        app.submit(&task, vec![done(json!({"patch": {"n": 9}})); 4]).committed,
        0
    );
    for request in [kept, last] {
        assert_eq!(app.handle(done(json!({}))).messages[0].origin, Origin::Call(request));
        assert!(matches!(app.cancel("a", request), CallState::Replied { .. }));
    }
    assert_eq!(app.cancel("a", RequestId(77)), CallState::Unknown);
    assert_eq!(
        (app.n("a"), app.outcome("a", waiting), app.rows_of(&OF_INBOXES)),
        (0, refused(CANCELLED), 0)
    );
}

#[test]
fn a_call_into_an_empty_inbox_is_found_without_a_mark() {
    let mut app = app();
    let state = |app: &mut App, request| app.query("a", InboxQuery::Reply { request, wait_ms: 0 });
    let queued_rows = |app: &App| {
        let rows = app.cluster.nodes[&NodeId(1)].1.0.keys().filter_map(split_row_key);
        rows.filter(|(_, kind, _)| *kind == RowKind::Queued as u8).count()
    };
    // The second one parks at the front, and the third outside the queue.
    for (handler, fails, rows) in [("add", false, 1), ("add", true, 1), ("loose", true, 2)] {
        let request = app.call("a", handler);
        if fails {
            app.fail_next();
        }
        assert_eq!(queued_rows(&app), rows);
        assert_eq!(state(&mut app, request), InboxResponse::Call(CallState::Queued));
        assert_eq!(state(&mut app, RequestId(7)), InboxResponse::Call(CallState::Unknown));
        app.check_backup();
        assert_eq!(app.cancel("a", request), refused(CANCELLED));
        assert_eq!(queued_rows(&app), 0);
    }
}

#[test]
fn a_deadline_ends_a_call_also_after_a_split_and_leaves_no_row() {
    let mut app = app();
    let (late, timely) = (app.call_within("b", 5_000), app.call_within("b", 60_000));
    app.check_backup();
    app.cluster.split("b", 9_000);
    assert_eq!(app.outcome("b", late), CallState::Queued);
    app.cluster.run(240);
    assert_eq!(app.outcome("b", late), refused(DEADLINE_PASSED));
    assert_eq!(app.handle(done(json!({}))).messages[0].origin, Origin::Call(timely));
    assert_eq!(app.rows_of(&OF_INBOXES), 0);
    let at_once = InboxWrite::call("add".into(), "{}".into(), 0, Some(0));
    assert_eq!(code(app.write("b", at_once.into())), Some(Code::BadRequest));
}

#[test]
fn a_waiting_call_has_a_cause() {
    let mut app = app();
    let (first, second) = (app.call("a", "add"), app.call("a", "open"));
    assert_eq!(
        app.cause(first),
        Some(("the call waits, and campaign.add has no worker".into(), false))
    );
    let task = app.task();
    assert_eq!(app.cause(first), Some(("the call is running".into(), false)));
    let by_id = app.cause(task.messages[0].id);
    assert_eq!(by_id, Some(("the message is running".into(), false)));
    app.submit(&task, vec![Outcome::Failed("boom".into())]);
    let behind = "an earlier message for campaign.add is parked; attempt 1 failed: boom";
    assert_eq!(app.cause(second), Some((behind.into(), true)));
    app.cancel("a", first);
    assert_eq!(app.cause(first), None);
}

#[test]
fn the_last_attempt_can_end_in_a_refusal() {
    let mut app = app();
    let request = app.call("a", "ask");
    app.fail_next();
    assert_eq!(app.outcome("a", request), CallState::Queued);
    app.fail_next();
    assert_eq!(
        app.outcome("a", request),
        refused("attempt 2 was the last, and failed: boom")
    );
    assert_eq!(app.rows_of(&OF_INBOXES), 0);
}

#[test]
fn a_handler_can_send_without_an_entity() {
    let mut app = app();
    let mut with_empty_state = send("a", &["add"]);
    with_empty_state["put"] = json!({});
    for (key, handler, commit) in [
        ("none", "ring", &with_empty_state),
        ("b", "ring", &with_empty_state),
        ("none", "open", &send("a", &["add"])),
    ] {
        let before = app.get(key);
        app.call(key, handler);
        assert_eq!(app.handle(done(commit.clone())).document, None);
        app.cluster.run(10);
        assert_eq!(app.get(key), before);
        assert_eq!(app.handle(done(json!({}))).key, "a");
    }
    app.call("none", "ring");
    let task = app.task();
    let error = app.submit(&task, vec![done(json!({"put": {"n": 1}}))]).error.unwrap();
    assert!(error.contains("a stateless handler can only reply and send"), "{error}");
}
