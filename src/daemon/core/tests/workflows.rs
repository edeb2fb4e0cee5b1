//! The runs of workflows: fences, events, calls, and the removal of old journals.
use super::handlers::{App, code, commit, done, inner};
use super::*;
use crate::replica::Replica;
use isx_protocol::activity::Body;
use isx_protocol::inbox::*;
use isx_protocol::key::RowKind;
use isx_protocol::operator::Order;
use isx_protocol::quota::{QuotaChange, is_refusal};
use isx_protocol::schema::bundle::NewSchema;
use isx_protocol::shard_map::ShardDescriptor;
use isx_protocol::workflow::{self, JournalCursor, JournalPage, Then, Turn, TurnEntry, TurnState};
use isx_state::apply::{self, Entry, Host, OtherReplicas};
use isx_state::shard::ShardState;
use isx_state::sketch::Sketch;
use serde_json::{Value, json};

const CAMPAIGN: &str = r#"
service = "campaign"
fields.n = { type = "integer", default = 0 }
handler.add = { attempts = 1 }
"#;
const PROFILE: &str = "service = 'profile'\nworkflow = { keep = '1h', signals = ['go'] }";

/// `profile` as a service with handlers.
const PLAIN: &str = r#"
service = "profile"
fields = { state.type = "string", run.type = "string", started.type = "string", entries.type = "integer" }
handler.add = { create = true }
"#;

pub(super) fn set_workflow(service: &str, text: &str, expected: u64) -> Request {
    let schemas = vec![NewSchema {
        service: service.into(),
        text: text.into(),
        expected,
    }];
    Request::SetSchemas {
        schemas,
        allow_breaking: true,
        because: String::new(),
        dry_run: false,
        id: RequestId(99 + u128::from(expected)),
    }
}

fn skip() -> InboxWrite {
    let (selection, by) = Default::default();
    InboxWrite::Skip { selection, by }
}

fn step(id: &str) -> Value {
    json!({"kind": "step", "id": id, "value": 1})
}

fn call(kind: &str, id: &str, to: &str) -> Value {
    json!({"kind": kind, "id": id, "to": to, "name": "add"})
}

/// `campaign` has handlers, and `profile` is a workflow whose run `r` has been started.
fn started() -> App {
    let cluster = Cluster::configured(1, |config| {
        config.services.push(ServiceConfig {
            name: "profile".into(),
            replicas: 1,
            cuts: Vec::new(),
        })
    });
    let mut app = App::with(cluster, CAMPAIGN);
    app.set_profile(PROFILE, 0);
    assert_eq!(code(app.act("r", "start", json!({}))), None);
    app
}

impl App {
    fn set_profile(&mut self, text: &str, expected: u64) {
        let answer = self.cluster.ask(1, set_workflow("profile", text, expected));
        assert!(matches!(answer, Response::Schemas(_)), "{answer:?}");
        self.cluster.run(200);
    }

    fn fill_quota(&mut self) {
        let (service, bytes) = ("profile".to_owned(), Some(1));
        let order = Order::SetQuota(QuotaChange::Bytes { service, bytes });
        let id = RequestId(98);
        assert_eq!(
            self.cluster.ask(
                1,
                Request::Order {
                    order,
                    id,
                    dry_run: false
                }
            ),
            Response::Asked
        );
        self.cluster.run(400);
    }

    fn write_run(&mut self, key: &str, change: Change) -> Response {
        self.requests += 1;
        let write = Write {
            id: RequestId(self.requests << 8),
            ..Write::new("profile", key, change)
        };
        let response = self.cluster.ask(1, Request::write(write, None));
        self.cluster.run(4);
        response
    }

    fn act(&mut self, key: &str, action: &str, data: Value) -> Response {
        let (action, data) = (action.to_owned(), data.to_string().into());
        self.write_run(key, InboxWrite::ToRun { action, data }.into())
    }

    fn journal(&mut self, key: &str) -> JournalPage {
        let (service, key, after) = ("profile".into(), key.into(), JournalCursor::default());
        let query = InboxQuery::Journal { after };
        match inner(self.cluster.ask(1, Request::Inbox { service, key, query })) {
            InboxResponse::Journal(Some(page)) => page,
            other => panic!("{other:?}"),
        }
    }

    fn entries(&mut self, key: &str) -> Vec<Value> {
        let parse = |json: &Bytes| serde_json::from_slice(json).unwrap();
        self.journal(key).entries.iter().map(parse).collect()
    }

    /// The answers in the journal of `r`, by operation.
    fn answers(&mut self) -> Value {
        let replies = self.entries("r").into_iter().filter(|entry| entry["kind"] == "reply");
        let outcome = |entry: &Value| entry.get("value").unwrap_or(&entry["error"]).clone();
        Value::from_iter(replies.map(|entry| (entry["id"].as_str().unwrap().to_owned(), outcome(&entry))))
    }

    fn turn_after(&mut self, key: &str, after: JournalCursor, entries: &[Value], then: Then) -> TurnState {
        let parse = |entry: &Value| TurnEntry::parse(&entry.to_string()).unwrap();
        let turn = Turn {
            after,
            entries: entries.iter().map(parse).collect(),
            waiting: String::new(),
            then,
        };
        match inner(self.write_run(key, InboxWrite::Turn(Box::new(turn)).into())) {
            InboxResponse::Turn(receipt) => receipt.state,
            other => panic!("{other:?}"),
        }
    }

    fn turn(&mut self, key: &str, entries: &[Value], then: Then) -> TurnState {
        let after = self.journal(key).end;
        self.turn_after(key, after, entries, then)
    }

    fn run(&mut self, key: &str) -> Value {
        let (service, key) = ("profile".into(), key.into());
        match self.cluster.ask(1, Request::Get { service, key }) {
            Response::Entity(run) => run.map_or(Value::Null, |run| serde_json::from_slice(&run.document).unwrap()),
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn of_two_workers_only_the_first_records_a_step() {
    let mut app = started();
    let after = app.journal("r").end;
    for _retry in 0..2 {
        assert_eq!(
            app.turn_after("r", after, &[step("1")], Then::Continue),
            TurnState::Leased
        );
    }
    let other = json!({"kind": "step", "id": "1", "value": 2});
    assert_eq!(app.turn_after("r", after, &[other], Then::Continue), TurnState::Stale);
    assert_eq!(app.entries("r")[1..], [step("1")]);
}

#[test]
fn a_signal_that_the_worker_has_not_seen_keeps_the_run_awake() {
    let mut app = started();
    let after = app.journal("r").end;
    app.act("r", "signal", json!({"name": "go"}));
    assert_eq!(app.turn_after("r", after, &[], Then::Suspend(None)), TurnState::Leased);
    assert_eq!(app.turn("r", &[], Then::Suspend(None)), TurnState::Suspended);
    assert!(!app.journal("r").is_awake);
    app.act("r", "signal", json!({"name": "go"}));
    assert!(app.journal("r").is_awake);
}

#[test]
fn a_restart_takes_late_signals_along_and_yields_to_a_cancellation() {
    let mut app = started();
    let restart = Then::Restart {
        input: "null".into(),
        signals: vec![r#"{"name":"go","value":1}"#.into()],
    };
    let after = app.journal("r").end;
    app.act("r", "signal", json!({"name": "go", "value": 2}));
    assert_eq!(
        app.turn_after("r", after, &[step("1")], restart.clone()),
        TurnState::Closed
    );
    let values = app
        .entries("r")
        .into_iter()
        .map(|entry| json!([entry["kind"], entry["value"]]));
    assert_eq!(
        Value::from_iter(values),
        json!([["signal", 1], ["signal", 2], ["start", null]])
    );

    let after = app.journal("r").end;
    app.act("r", "cancel", json!({}));
    assert_eq!(app.turn_after("r", after, &[], restart), TurnState::Leased);
}

/// Another replica of the store has newer rows of every entity.
struct SplitOff;

impl OtherReplicas for SplitOff {
    fn sealed(&self, _: &ShardDescriptor) -> Option<(&ShardState, bool)> {
        None
    }

    fn hold(&self, _: &Position) -> bool {
        true
    }
}

#[test]
fn a_turn_that_is_replayed_over_newer_rows_changes_nothing() {
    fn runs(app: &App) -> (&Replica, &Rows) {
        let (node, rows, ..) = &app.cluster.nodes[&NodeId(1)];
        let is_run = |replica: &&Replica| replica.shard.range.contains(&Position::new("profile", "r"));
        (node.replicas().find(is_run).unwrap(), rows)
    }
    let mut app = started();
    let until = app.journal("r").now_ms + 2_000;
    let (manifest, applied) = (runs(&app).0.to_manifest(), runs(&app).0.applied());
    app.turn("r", &[], Then::Suspend(Some(until)));
    let entry = Entry::decode(&runs(&app).0.log().entry(applied + 1).unwrap().clone().into())
        .ok()
        .unwrap();
    while !app.journal("r").is_awake {
        app.cluster.run(1);
    }
    let (replica, rows) = runs(&app);
    let host = Host {
        replica: replica.id,
        members: &replica.log().conf_state,
        is_written_off: false,
        directory: None,
        rules: &mut Default::default(),
        accepts_relay: false,
        others: &SplitOff,
    };
    let (mut shard, mut rows) = (ShardState::from_manifest(manifest), Sketch::over(rows));
    let (applied, _) = apply::apply(&mut shard, &entry, host, &mut rows).ok().unwrap();
    assert_eq!(applied.answers.len(), 1);
    assert!(rows.into_changes(&replica.shard.range.row_ranges()).0.is_empty());
}

#[test]
fn a_run_sleeps_beside_the_timers_of_an_earlier_schema() {
    let mut app = started();
    app.set_profile(PLAIN, 1);
    let timer = |number| json!({"name": format!("t{number}"), "action": "add", "afterSeconds": 9_000});
    let timers = commit(json!({"timers": Value::from_iter((0..32).map(timer))}));
    assert_eq!(code(app.write_run("r", Change::Commit(timers))), None);
    app.set_profile(PROFILE, 2);
    let until = app.journal("r").now_ms + 9_000;
    assert_eq!(app.turn("r", &[], Then::Suspend(Some(until))), TurnState::Suspended);
    app.check_backup_of("profile");
}

#[test]
fn a_run_removes_no_message_of_an_earlier_schema() {
    let mut app = started();
    app.turn("r", &[], Then::Suspend(None));
    app.set_profile(PLAIN, 1);
    for key in ["r", "new"] {
        let (handler, data) = ("add".to_owned(), "{}".into());
        app.write_run(
            key,
            InboxWrite::Call {
                handler,
                data,
                wait_ms: 0,
            }
            .into(),
        );
    }
    app.set_profile(PROFILE, 2);
    assert_eq!(code(app.act("new", "start", json!({}))), Some(Code::NotAccepted));
    app.act("r", "signal", json!({"name": "go"}));
    app.act("r", "cancel", json!({"force": true}));
    let (service, key, query) = ("profile".into(), "r".into(), InboxQuery::Show { limit: 9 });
    let InboxResponse::View(view) = inner(app.cluster.ask(1, Request::Inbox { service, key, query })) else {
        panic!()
    };
    let handlers = Vec::from_iter(view.messages.iter().map(|message| &*message.handler));
    assert!(
        handlers[0] == "add" && !handlers.contains(&workflow::HANDLER),
        "{handlers:?}"
    );
}

#[test]
fn a_delete_removes_a_journal_under_any_schema() {
    let mut app = started();
    app.set_profile(PLAIN, 1);
    let (to, body) = (vec![Position::new("campaign", "a")], Box::new(Body::Delete));
    assert_eq!(code(app.write_run("r", Change::Send { to, body })), None);
    assert_eq!(code(app.write_run("r", Change::Delete)), None);
    app.cluster.run(200);
    assert_eq!(app.rows_of(&[RowKind::Queued]), 0);
}

#[test]
fn a_suspended_run_wakes_at_its_time() {
    let mut app = started();
    let until = app.journal("r").now_ms + 2_000;
    assert_eq!(app.turn("r", &[], Then::Suspend(Some(until))), TurnState::Suspended);
    while !app.journal("r").is_awake {
        assert!(app.journal("r").now_ms < until + 2_000, "the run sleeps on");
        app.cluster.run(1);
    }
    assert!(app.journal("r").now_ms >= until);
}

#[test]
fn a_run_ends_once() {
    let mut app = started();
    assert_eq!(app.turn("r", &[], Then::Complete("1".into())), TurnState::Closed);
    assert_eq!(app.turn("r", &[], Then::Complete("2".into())), TurnState::Stale);
    assert_eq!(code(app.act("r", "cancel", json!({"force": true}))), None);
    assert_eq!(code(app.act("r", "start", json!({}))), None);
    assert_eq!(code(app.act("r", "start", json!({"input": 1}))), Some(Code::Exists));
    assert_eq!(
        code(app.act("r", "signal", json!({"name": "go"}))),
        Some(Code::NotAccepted)
    );
    assert!(code(app.write_run("r", Change::Put(r#"{"state":"running"}"#.into()))).is_some());
    let run = app.run("r");
    assert_eq!((&run["state"], &run["result"]), (&json!("completed"), &json!(1)));
}

#[test]
fn every_call_of_a_run_gets_one_answer() {
    let mut app = started();
    app.commit("c", json!({"put": {}}));
    let calls = [("1", "a"), ("2", "b"), ("3", "missing"), ("4", "c")];
    let calls = calls.map(|(id, key)| call("call", id, &format!("campaign/{key}")));
    app.turn("r", &calls, Then::Suspend(None));
    app.cluster.run(20);
    let handlers = vec![HandlerName::new("campaign", "add")];
    let pull = Pull {
        handlers,
        max_tasks: 9,
        max_messages: 9,
        lease_ms: 9_000,
        wait_ms: 0,
    };
    let tasks = super::handlers::tasks_of(app.cluster.ask(
        1,
        Request::Pull {
            pull: Box::new(pull),
            isolates: false,
        },
    ));
    for task in tasks {
        let outcome = match &*task.key {
            "a" => Outcome::Done {
                commit: commit(json!({"patch": {"n": 1}})),
                reply: Some("7".into()),
            },
            "b" => Outcome::Refused("sold out".into()),
            _ => continue,
        };
        app.submit(&task, vec![outcome]);
    }
    app.check_backup();
    assert_eq!(
        code(app.write("c", InboxWrite::Clear { by: String::new() }.into())),
        None
    );
    app.cluster.run(40);
    let answers = app.answers();
    assert_eq!((&answers["1"], &answers["2"]), (&json!(7), &json!("sold out")));
    assert!(answers["3"].is_string() && answers["4"].is_string(), "{answers}");
    assert_eq!(app.entries("r").len(), 1 + 2 * calls.len());
}

#[test]
fn a_declarative_call_that_waits_in_an_inbox_gets_one_answer() {
    let mut app = started();
    let accept = r#"accept = [{ call = "bump", from = "profile", ops = [{ op = "inc", path = "n", value = 100 }] }]"#;
    app.set_schema(&format!("{CAMPAIGN}{accept}"), 1);
    let mut calls = Vec::new();
    for key in ["applied", "cleared"] {
        app.commit(key, json!({"put": {}}));
        let to = format!("campaign/{key}");
        calls.push(call("call", &format!("{key}.add"), &to));
        calls.push(json!({"kind": "call", "id": key, "to": to, "name": "bump"}));
    }
    app.turn("r", &calls, Then::Suspend(None));
    app.cluster.run(20);
    assert_eq!((app.queued("applied").len(), app.answers()), (2, json!({})));
    app.check_backup();

    app.write("cleared", InboxWrite::Clear { by: String::new() }.into());
    let task = app.task();
    app.submit(&task, vec![done(json!({"patch": {"n": 1}}))]);
    app.cluster.run(40);
    let expected = json!({"applied.add": null, "applied": null, "cleared.add": "skipped by test", "cleared": null});
    assert_eq!(
        (app.answers(), app.n("applied"), app.n("cleared")),
        (expected, 101, 100)
    );
    assert_eq!(app.entries("r").len(), 1 + 2 * calls.len());
}

#[test]
fn a_parent_learns_how_each_child_has_ended() {
    let mut app = started();
    let children = ["1", "2", "3", "4"].map(|id| call("child", id, &format!("profile/c{id}")));
    app.turn("r", &children, Then::Suspend(None));
    app.cluster.run(20);
    app.check_backup_of("profile");
    app.turn("c1", &[], Then::Complete("5".into()));
    app.turn("c2", &[], Then::Fail("no".into()));
    app.act("c3", "cancel", json!({"force": true, "reason": "late"}));
    app.write_run("c4", Change::Delete);
    app.cluster.run(40);
    let expected = json!({"1": 5, "2": "no", "3": "cancelled: late", "4": "the run was deleted"});
    assert_eq!(app.answers(), expected);
}

#[test]
fn an_answer_for_an_earlier_run_of_the_key_is_dropped() {
    let mut app = started();
    app.turn("r", &[call("child", "1", "profile/c")], Then::Suspend(None));
    app.cluster.run(20);
    app.write_run("r", Change::Delete);
    app.act("r", "start", json!({}));
    app.turn("c", &[], Then::Complete("5".into()));
    app.cluster.run(40);
    assert_eq!(app.answers(), json!({}));
}

#[test]
fn the_rows_of_a_long_journal_go_after_a_restart_and_after_a_delete() {
    let mut app = started();
    let rows = app.rows_of(&[RowKind::Queued]);
    let steps = Vec::from_iter((0..1_000).map(|id| step(&id.to_string())));
    let fill = |app: &mut App| {
        let mut after = app.journal("r").end;
        for _ in 0..3 {
            assert_eq!(app.turn_after("r", after, &steps, Then::Continue), TurnState::Leased);
            let (service, key, query) = ("profile".into(), "r".into(), InboxQuery::Journal { after });
            let InboxResponse::Journal(Some(page)) = inner(app.cluster.ask(1, Request::Inbox { service, key, query }))
            else {
                panic!()
            };
            after = page.end;
        }
        after
    };
    let (input, signals) = ("null".into(), Vec::new());
    let after = fill(&mut app);
    assert_eq!(
        app.turn_after("r", after, &[], Then::Restart { input, signals }),
        TurnState::Closed
    );
    app.cluster.run(200);
    assert_eq!(app.rows_of(&[RowKind::Queued]), rows);
    // The old cursor names no entry of the new journal.
    assert_eq!(
        app.turn_after("r", after, &[step("1")], Then::Continue),
        TurnState::Stale
    );
    fill(&mut app);
    app.write_run("r", Change::Delete);
    app.check_backup_of("profile");
    app.cluster.run(200);
    assert_eq!((app.rows_of(&[RowKind::Queued]), app.run("r")), (0, Value::Null));
}

#[test]
fn a_journal_counts_towards_the_size_of_its_shard() {
    let size = |app: &App| {
        let replicas = app.cluster.nodes[&NodeId(1)].0.replicas();
        let runs = replicas.filter(|replica| replica.shard.range.service() == "profile");
        runs.map(|replica| replica.bytes).sum::<u64>()
    };
    let mut app = started();
    let large = json!({"kind": "step", "id": "1", "value": "x".repeat(50_000)});
    app.turn("r", &[large], Then::Continue);
    let before = size(&app);
    assert!((50_000..51_000).contains(&before), "{before}");
    let at = Position::new("profile", "m");
    app.cluster.split_position(at, 1);
    app.cluster.run(200);
    assert_eq!(size(&app), before);
    app.write_run("r", Change::Delete);
    assert_eq!(size(&app), 0);
}

#[test]
fn a_full_workflow_takes_no_new_runs_but_lets_open_ones_end() {
    let mut app = started();
    app.act("child", "start", json!({}));
    app.fill_quota();
    for (key, action, data) in [
        ("new", "start", json!({})),
        ("new", "signal", json!({"name": "go", "early": true})),
    ] {
        let answer = app.act(key, action, data);
        assert!(
            matches!(&answer, Response::Error(error) if is_refusal(error)),
            "{answer:?}"
        );
    }
    assert_eq!(code(app.act("r", "signal", json!({"name": "go"}))), None);
    let signal = json!({"kind": "send", "id": "s", "to": "profile/child", "name": "signal", "data": {"name": "go"}});
    app.turn("r", &[call("child", "c", "profile/late"), signal], Then::Continue);
    app.cluster.run(40);
    assert_eq!(
        (&app.run("late")["state"], &app.run("child")["untaken"]),
        (&json!("running"), &json!({"go": 1}))
    );
    assert_eq!(code(app.act("r", "cancel", json!({}))), None);
    let cancel = json!({"kind": "send", "id": "2", "to": "profile/child", "name": "cancel"});
    assert_eq!(
        app.turn("r", &[step("1"), cancel], Then::Cancelled("asked".into())),
        TurnState::Closed
    );
    app.cluster.run(40);
    assert_eq!(app.run("child")["cancelling"], true);
}

#[test]
fn an_operator_resumes_or_ends_a_parked_run() {
    let mut app = started();
    for (command, state) in [(InboxWrite::Retry(Selection::default()), "running"), (skip(), "failed")] {
        app.turn("r", &[], Then::Park("step 1 differs".into()));
        assert_eq!(app.run("r")["error"], "step 1 differs");
        assert_eq!(app.turn("r", &[step("1")], Then::Continue), TurnState::Stale);
        app.write_run("r", command.into());
        assert_eq!(app.run("r")["state"], state);
    }
}

mod control;
