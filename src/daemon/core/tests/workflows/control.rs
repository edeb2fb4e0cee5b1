//! Signals that no function takes, withdrawn calls, published fields, retries and forced ends.
use isx_protocol::workflow::TurnReport;

use super::*;

const REVIEWS: &str = r#"
service = "profile"
workflow.signals.go = { type = "integer" }
fields.stage = { type = "string", index = true }
"#;

impl App {
    fn signal(&mut self, key: &str, value: Value) -> Option<Code> {
        code(self.act(key, "signal", json!({"name": "go", "value": value})))
    }

    fn report(&mut self, after: JournalCursor, (fields, untaken): (Value, u64), then: Then) {
        let (entries, waiting) = Default::default();
        let turn = Turn {
            after,
            entries,
            waiting,
            then,
        };
        let report = TurnReport {
            fields: fields.to_string().into(),
            untaken: vec![("go".to_owned(), untaken)],
        };
        assert_eq!(
            code(self.write_run("r", InboxWrite::ReportingTurn(turn.into(), report.into()).into())),
            None
        );
    }

    fn publish(&mut self, fields: Value) -> Value {
        let after = self.journal("r").end;
        self.report(after, (fields, 0), Then::Continue);
        self.run("r")
    }
}

fn withdrawal(id: &str, to: &str) -> Value {
    json!({"kind": "withdraw", "id": id, "to": to, "reason": "late"})
}

#[test]
fn a_signal_needs_a_started_run_and_its_type() {
    let mut app = started();
    app.set_profile(REVIEWS, 1);
    assert_eq!(app.signal("other", json!(1)), Some(Code::NotFound));
    assert_eq!(app.signal("r", json!("1")), Some(Code::AgainstSchema));
    assert_eq!((app.run("other"), app.entries("r").len()), (Value::Null, 1));
    assert_eq!(
        code(app.act("other", "signal", json!({"name": "go", "value": 1, "early": true}))),
        None
    );
    app.set_profile(&format!("{REVIEWS}workflow.early_signals = true"), 2);
    assert_eq!(app.signal("other", json!(1)), None);
    assert_eq!(app.run("other")["untaken"], json!({"go": 2}));
}

#[test]
fn an_ended_run_counts_every_signal_that_it_has_not_taken() {
    let mut app = started();
    (0..2).for_each(|_| _ = app.signal("r", json!(1)));
    // The function has skipped one, and moves the other to its next journal.
    let after = app.journal("r").end;
    let (input, signals) = ("null".into(), vec![r#"{"name":"go","value":1}"#.into()]);
    app.report(after, (json!({}), 1), Then::Restart { input, signals });
    assert_eq!(app.run("r")["untaken"], json!({"go": 2}));
    // It takes that one, and ends without having seen a third.
    let after = app.journal("r").end;
    app.signal("r", json!(3));
    app.turn_after("r", after, &[], Then::Complete("1".into()));
    assert_eq!(app.run("r")["untaken"], json!({"go": 2}));

    app.write_run("r", Change::Delete);
    app.act("r", "start", json!({}));
    app.signal("r", json!(4));
    app.act("r", "cancel", json!({"force": true}));
    assert_eq!(app.run("r")["untaken"], json!({"go": 1}));
}

#[test]
fn a_timeout_yields_to_a_signal_that_has_arrived_in_time() {
    for (name, late_ms, state) in [
        ("go", 0, TurnState::Stale),
        ("other", 0, TurnState::Closed),
        ("go", 5_000, TurnState::Closed),
    ] {
        let mut app = started();
        let page = app.journal("r");
        app.signal("r", json!(1));
        let timeout = json!({"kind": "time", "until": page.now_ms - late_ms, "signals": [name]});
        assert_eq!(
            app.turn_after("r", page.end, &[timeout], Then::Fail("late".into())),
            state
        );
    }
}

#[test]
fn published_fields_last_as_long_as_they_fit_the_schema() {
    let mut app = started();
    app.set_profile(REVIEWS, 1);
    app.publish(json!({"stage": "new"}));
    app.signal("r", json!(1));
    app.cluster.split_position(Position::new("profile", "m"), 1);
    app.cluster.run(200);
    assert_eq!(app.run("r")["stage"], "new");
    app.check_backup_of("profile");
    for bad in [
        json!({"stage": 1}),
        json!({"state": "failed"}),
        json!({"stage": "x".repeat(20_000)}),
    ] {
        let run = app.publish(bad);
        assert_eq!((&run["state"], &run["stage"]), (&json!("parked"), &json!("new")));
        app.act("r", "retry", json!({}));
    }
    assert_eq!(app.publish(json!({"stage": null})).get("stage"), None);
    app.publish(json!({"stage": "x".repeat(9_000)}));
    app.act("r", "retry", json!({}));
    app.publish(json!({"stage": "old"}));
    app.set_profile(PROFILE, 2);
    app.turn("r", &[], Then::Complete("1".into()));
    assert_eq!(
        (&app.run("r")["state"], app.run("r").get("stage")),
        (&json!("completed"), None)
    );
}

#[test]
fn a_withdrawn_call_is_refused_unless_it_has_its_reply() {
    let mut app = started();
    app.commit("a", json!({"put": {}}));
    let ids = ["1", "2", "3", "4"];
    app.turn("r", &ids.map(|id| call("call", id, "campaign/a")), Then::Continue);
    app.cluster.run(20);
    let task = app.task();
    app.submit(&task, vec![done(json!({"patch": {"n": 1}}))]);
    // The third is behind the second, and the second is then at the front.
    app.turn(
        "r",
        &["3", "2", "1"].map(|id| withdrawal(id, "campaign/a")),
        Then::Continue,
    );
    app.cluster.run(40);
    let refusal = "the call was withdrawn: late";
    assert_eq!(app.answers(), json!({"1": null, "2": refusal, "3": refusal}));
    assert_eq!((app.queued("a").len(), app.n("a")), (1, 1));
    app.check_backup();
}

#[test]
fn a_retry_marks_what_has_followed_the_last_operation() {
    let mut app = started();
    let begin = |id| json!({"kind": "begin", "id": id, "name": "s"});
    let failure = json!({"kind": "step", "id": "2", "error": "no"});
    app.turn(
        "r",
        &[begin("1"), step("1"), begin("2"), failure],
        Then::Fail("no".into()),
    );
    let (old, id) = (app.journal("r").end, app.run("r")["run"].clone());
    assert_eq!(code(app.act("r", "retry", json!({}))), None);
    let marks = Vec::from_iter(app.entries("r").iter().map(|entry| entry["retried"] == true));
    assert_eq!(marks, [false, false, false, false, true]);
    assert_eq!((&app.run("r")["state"], &app.run("r")["run"]), (&json!("running"), &id));
    assert_eq!(app.turn_after("r", old, &[], Then::Fail("no".into())), TurnState::Stale);
    app.check_backup_of("profile");

    app.turn("r", &[begin("c1.0.1"), step("c1.0.1")], Then::Fail("no".into()));
    assert_eq!(code(app.act("r", "retry", json!({}))), Some(Code::NotAccepted));
    assert_eq!(code(app.act("other", "retry", json!({}))), Some(Code::NotFound));
}

#[test]
fn a_forced_end_reaches_all_descendants_and_no_successor() {
    let mut app = started();
    app.turn("r", &[call("child", "1", "profile/reused")], Then::Continue);
    // The next child is on another page of the journal.
    let large = |id| json!({"kind": "step", "id": id, "value": "x".repeat(200_000)});
    let after = app.journal("r").end;
    app.turn_after(
        "r",
        after,
        &[large("2"), large("3"), call("child", "4", "profile/c")],
        Then::Continue,
    );
    app.cluster.run(40);
    app.turn("c", &[call("child", "1", "profile/grandchild")], Then::Suspend(None));
    app.write_run("reused", Change::Delete);
    app.act("reused", "start", json!({}));
    app.cluster.run(40);
    app.act(
        "r",
        "cancel",
        json!({"force": true, "children": true, "reason": "stop"}),
    );
    app.cluster.run(80);
    let states = ["r", "c", "grandchild", "reused"].map(|key| app.run(key)["state"].clone());
    assert_eq!(states, ["cancelled", "cancelled", "cancelled", "running"]);
}
