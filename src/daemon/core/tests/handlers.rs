//! Calls, workers and inboxes: one test for each way in which a handler could run wrongly.
use super::*;
use isx_protocol::activity::{ActivityAction, Body};
use isx_protocol::commit::Commit;
use isx_protocol::inbox::*;
use isx_protocol::key::RowKind;
use isx_protocol::outcome::{self, Lookup, MessageState};
use isx_protocol::schema::bundle::NewSchema;
use isx_state::backup::record::Record;
use isx_state::entity::timers::timer;
use isx_state::knobs;
use serde_json::{Value, json};

const SCHEMA: &str = r#"
service = "campaign"
fields.n = { type = "integer", default = 0 }
fields.budget = { type = "integer", default = 10 }
pool.budget = {}
accept = [{ call = "double", from = "campaign", ops = [{ op = "inc", path = "n", value = 100 }] }]
handler.add = { attempts = 2, timeout = "5s", backoff = "200ms" }
handler.open = { create = true, params.n.type = "integer", reply.n.type = "integer" }
handler.loose = { attempts = 1, parked = "pass" }
handler.private = { clients = false, from = [] }
handler.ask = {}
handler.answered.on_reply = "campaign.ask"
handler.declined.on_refusal = "campaign.ask"
handler.decided.on_reservation = true
"#;
const HANDLERS: [&str; 8] = ["add", "open", "loose", "ask", "answered", "declined", "decided", "ring"];

pub(super) struct App {
    pub(super) cluster: Cluster,
    pub(super) requests: u128,
    /// The node that takes the requests.
    pub(super) node: u64,
}

impl Lookup for App {
    type Error = ();

    async fn lookup(&mut self, request: Request) -> Result<Response, ()> {
        Ok(self.cluster.ask(self.node, request))
    }

    fn code(_: &()) -> Option<Code> {
        None
    }

    fn unexpected(response: &Response) {
        panic!("{response:?}")
    }
}

#[track_caller]
pub(super) fn inner(response: Response) -> InboxResponse {
    match response {
        Response::Inbox(answer) => *answer,
        other => panic!("{other:?}"),
    }
}

pub(super) fn commit(json: Value) -> Commit {
    Commit::from_json(json.to_string().as_bytes()).unwrap()
}

pub(super) fn done(json: Value) -> Outcome {
    Outcome::Done {
        commit: commit(json),
        reply: None,
    }
}

fn put(n: i64) -> Outcome {
    done(json!({"patch": {"n": n}}))
}

pub(super) fn send(to: &str, actions: &[&str]) -> Value {
    json!({"send": Value::from_iter(actions.iter().map(|action| json!({"to": format!("campaign/{to}"), "action": action})))})
}

pub(super) fn pull(wait_ms: u32) -> Request {
    let handlers = HANDLERS.map(|name| HandlerName::new("campaign", name)).into();
    let pull = Box::new(Pull {
        handlers,
        max_tasks: 100,
        max_messages: 100,
        lease_ms: 1_000,
        wait_ms,
    });
    Request::Pull { pull, isolates: false }
}

#[track_caller]
pub(super) fn tasks_of(response: Response) -> Vec<Task> {
    let InboxResponse::Assignments(all) = inner(response) else {
        panic!()
    };
    all.into_iter().map(|assignment| assignment.task).collect()
}

impl App {
    pub(super) fn new() -> Self {
        Self::with(Cluster::with(1, true), SCHEMA)
    }

    pub(super) fn with(mut cluster: Cluster, schema: &str) -> Self {
        cluster.run(200);
        let mut app = Self {
            cluster,
            requests: 0,
            node: 1,
        };
        app.set_schema(schema, 0);
        for key in ["a", "b"] {
            app.commit(key, json!({"put": {}}));
        }
        app
    }

    pub(super) fn try_schema(&mut self, text: &str, expected: u64) -> Response {
        let schemas = vec![NewSchema {
            service: "campaign".into(),
            text: text.into(),
            expected,
        }];
        let id = RequestId(7 + u128::from(expected));
        self.cluster.ask(
            1,
            Request::SetSchemas {
                schemas,
                allow_breaking: true,
                because: String::new(),
                dry_run: false,
                id,
            },
        )
    }

    #[track_caller]
    pub(super) fn set_schema(&mut self, text: &str, expected: u64) {
        let answer = self.try_schema(text, expected);
        assert!(matches!(answer, Response::Schemas(_)), "{answer:?}");
        self.cluster.run(60);
    }

    fn request(&mut self, key: &str, change: Change) -> Request {
        self.requests += 1;
        Request::write(
            Write {
                id: RequestId(self.requests << 8),
                ..Write::new("campaign", key, change)
            },
            None,
        )
    }

    pub(super) fn write(&mut self, key: &str, change: Change) -> Response {
        let request = self.request(key, change);
        self.cluster.ask(self.node, request)
    }

    #[track_caller]
    pub(super) fn commit(&mut self, key: &str, json: Value) -> Written {
        match self.write(key, Change::Commit(commit(json))) {
            Response::Written(written) => {
                self.cluster.run(2);
                written
            }
            other => panic!("{other:?}"),
        }
    }

    pub(super) fn try_call(&mut self, key: &str, handler: &str, data: Value) -> Response {
        self.write(
            key,
            InboxWrite::Call {
                handler: handler.into(),
                data: data.to_string().into(),
                wait_ms: 0,
            }
            .into(),
        )
    }

    #[track_caller]
    pub(super) fn call(&mut self, key: &str, handler: &str) -> RequestId {
        assert_eq!(
            inner(self.try_call(key, handler, json!({}))),
            InboxResponse::Call(CallState::Queued)
        );
        RequestId(self.requests << 8)
    }

    pub(super) fn query(&mut self, key: &str, query: InboxQuery) -> InboxResponse {
        inner(self.cluster.ask(
            self.node,
            Request::Inbox {
                service: "campaign".into(),
                key: key.into(),
                query,
            },
        ))
    }

    pub(super) fn outcome(&mut self, key: &str, request: RequestId) -> CallState {
        let InboxResponse::Call(state) = self.query(key, InboxQuery::Reply { request, wait_ms: 0 }) else {
            panic!()
        };
        state
    }

    pub(super) fn view(&mut self, key: &str) -> InboxView {
        let InboxResponse::View(view) = self.query(key, InboxQuery::Show { limit: 1_000 }) else {
            panic!()
        };
        view
    }

    pub(super) fn queued(&mut self, key: &str) -> Vec<String> {
        self.view(key)
            .messages
            .into_iter()
            .map(|message| message.handler)
            .collect()
    }

    pub(super) fn tasks(&mut self) -> Vec<Task> {
        tasks_of(self.cluster.ask(self.node, pull(0)))
    }

    #[track_caller]
    pub(super) fn task(&mut self) -> Task {
        let mut tasks = self.tasks();
        assert_eq!(tasks.len(), 1, "{tasks:?}");
        tasks.remove(0)
    }

    pub(super) fn submit(&mut self, task: &Task, outcomes: Vec<Outcome>) -> ResultsReceipt {
        let result = |(message, outcome): (&InboxMessage, _)| HandlerResult {
            id: message.id,
            failures: message.failures,
            outcome,
        };
        let results = task.messages.iter().zip(outcomes).map(result).collect();
        let InboxResponse::Receipt(receipt) = inner(
            self.write(
                &task.key,
                InboxWrite::Results {
                    version: task.version,
                    results,
                }
                .into(),
            ),
        ) else {
            panic!()
        };
        self.cluster.run(2);
        receipt
    }

    #[track_caller]
    pub(super) fn handle(&mut self, outcome: Outcome) -> Task {
        let task = self.task();
        assert_eq!(self.submit(&task, vec![outcome]).committed, 1);
        task
    }

    pub(super) fn get(&mut self, key: &str) -> Option<Value> {
        let Response::Entity(entity) = self.cluster.ask(
            self.node,
            Request::Get {
                service: "campaign".into(),
                key: key.into(),
            },
        ) else {
            panic!()
        };
        entity.map(|entity| serde_json::from_slice(&entity.document).unwrap())
    }

    pub(super) fn n(&mut self, key: &str) -> i64 {
        self.get(key).unwrap()["n"].as_i64().unwrap()
    }

    fn stats(&mut self, handler: &str) -> HandlerStats {
        let all = HandlerStats::merge(self.cluster.nodes.values().flat_map(|(node, _)| node.handler_stats()));
        all.into_iter().find(|stats| stats.name.handler == handler).unwrap()
    }

    fn state_of(&mut self, written: &Written, at: usize) -> MessageState {
        let sender = Position::new("campaign", &written.key);
        commits::now(outcome::message_state(
            self,
            &sender,
            &written.sent[at],
            (written.version, written.updated_ms),
        ))
        .unwrap()
    }

    pub(super) fn hold(&mut self, from: &str, to: &str, action: ActivityAction) {
        let change = Change::Activity {
            with: Position::new("campaign", to),
            action,
            by: String::new(),
            because: "a test".into(),
        };
        assert!(matches!(self.write(from, change), Response::Written(_)));
    }

    pub(super) fn rows_of(&self, kinds: &[RowKind]) -> usize {
        let rows = self.cluster.nodes[&NodeId(1)].1.0.keys().filter_map(split_row_key);
        let is_request_sweep = |kind: u8, rest: &[u8]| kind == RowKind::Timer as u8 && *rest == *timer::of_requests();
        rows.filter(|(_, kind, rest)| {
            kinds.iter().any(|wanted| *wanted as u8 == *kind) && !is_request_sweep(*kind, rest)
        })
        .count()
    }

    /// Every row of an inbox or a timer comes back from its backup record.
    pub(super) fn check_backup(&self) {
        self.check_backup_of("campaign");
    }

    pub(super) fn check_backup_of(&self, service: &str) {
        let range = KeyRange::all_of(service);
        for (row, value) in &self.cluster.nodes[&NodeId(1)].1.0 {
            let Some((_, kind, _)) = split_row_key(row).filter(|(entity, ..)| range.contains(entity)) else {
                continue;
            };
            let Some(record) = Record::from_row(row, value).unwrap() else {
                continue;
            };
            let (line, _) = isx_state::backup::record::export(&[(row.clone(), value.clone())]).unwrap();
            let (key, restored) = Record::parse(&line, &range).unwrap().into_row(&range, 0, 0);
            assert_eq!(key, row);
            assert_eq!(Record::from_row(&key, &restored), Ok(Some(record)));
            assert!(restored == value || [RowKind::Head as u8, RowKind::Inbox as u8].contains(&kind));
        }
    }
}

pub(super) fn code(response: Response) -> Option<Code> {
    if let Response::Error(error) = response {
        Some(error.code)
    } else {
        None
    }
}

#[test]
fn a_caller_and_a_worker_meet_through_any_nodes() {
    let mut app = App::with(Cluster::with(3, true), SCHEMA);
    for (round, (caller, worker)) in (1..).zip([(1, 2), (2, 3), (3, 1)]) {
        let request = app.request(
            "a",
            InboxWrite::Call {
                handler: "add".into(),
                data: "{}".into(),
                wait_ms: 4_000,
            }
            .into(),
        );
        let principal = Principal {
            from: None,
            name: "caller".into(),
            role: Role::Writer,
        };
        let input = Input::Asked {
            session: SessionId(2),
            tag: 8,
            timeout_ms: 5_000,
            principal,
            request: request.clone(),
            bytes: 0,
        };
        app.cluster.inbox.push_back((NodeId(caller), input));
        app.node = worker;
        let task = app.task();
        let outcome = Outcome::Done {
            commit: commit(json!({"patch": {"n": round}})),
            reply: Some("1.50".into()),
        };
        let results = vec![HandlerResult {
            id: task.messages[0].id,
            failures: 0,
            outcome,
        }];
        let receipt = app.write(
            "a",
            InboxWrite::Results {
                version: task.version,
                results,
            }
            .into(),
        );
        let replied = InboxResponse::Call(CallState::Replied {
            version: task.version + 1,
            reply: Some("1.50".into()),
        });
        let answers = [inner(receipt), inner(app.cluster.answers.pop().unwrap().1)];
        assert!(answers.contains(&replied), "{answers:?}");
        assert_eq!(
            inner(app.cluster.ask(caller, request)),
            replied,
            "a retry gets the same reply"
        );
        assert_eq!((app.n("a"), app.tasks()), (round, vec![]));
    }
    assert_eq!(app.rows_of(&[RowKind::Inbox, RowKind::Queued]), 0);
}

#[test]
fn a_call_that_cannot_be_handled_is_refused_at_once() {
    let mut app = App::new();
    for (key, handler, data, refusal) in [
        ("a", "unknown", json!({}), Code::NotAccepted),
        ("a", "private", json!({}), Code::NotAccepted),
        ("a", "answered", json!({}), Code::NotAccepted),
        ("absent", "add", json!({}), Code::NotFound),
        ("a", "open", json!({"n": "one"}), Code::AgainstSchema),
        ("a", "add", json!({"text": "x".repeat(DATA_BYTES_MAX)}), Code::TooLarge),
    ] {
        assert_eq!(code(app.try_call(key, handler, data)), Some(refusal), "{handler}");
    }
    let written = app.commit("a", send("b", &["private", "answered"]));
    assert!((0..2).all(|at| matches!(app.state_of(&written, at), MessageState::Rejected(_))));
    assert_eq!(app.rows_of(&[RowKind::Inbox, RowKind::Queued]), 0);
}

#[test]
fn a_doubled_worker_commits_nothing() {
    let mut app = App::new();
    app.call("a", "add");
    let task = app.handle(done(json!({})));
    app.call("a", "add");
    assert_eq!(
        app.submit(&task, vec![put(7)]).committed,
        0,
        "a result consumed another message"
    );
    assert_eq!((app.n("a"), app.queued("a").len()), (0, 1));
}

#[test]
fn a_result_for_an_old_version_commits_nothing_and_writes_then_yield() {
    let mut app = App::new();
    app.call("a", "add");
    for n in 1..=2 {
        let task = app.task();
        app.commit("a", json!({"patch": {"n": n}}));
        assert_eq!(
            app.submit(&task, vec![put(7)]),
            ResultsReceipt::default(),
            "an update was lost"
        );
    }
    let task = app.task();
    assert_eq!(
        code(app.write("a", Change::Patch("{}".into()))),
        Some(Code::Busy),
        "writes starve the handler"
    );
    app.commit("b", send("a", &["double"]));
    assert_eq!(
        app.submit(&task, vec![put(7)]).committed,
        1,
        "messages starve the handler"
    );
    assert_eq!(app.n("a"), 107);
    app.commit("a", json!({"patch": {}}));
}

#[test]
fn a_schema_can_forbid_direct_writes() {
    let mut app = App::new();
    app.set_schema(&format!("direct_writes = false\n{SCHEMA}"), 1);
    for change in [
        Change::Put("{}".into()),
        Change::Delete,
        Change::Commit(commit(send("b", &["add"]))),
    ] {
        assert_eq!(code(app.write("a", change)), Some(Code::NotAccepted));
    }
    app.call("a", "add");
    app.handle(put(3));
    assert_eq!(app.n("a"), 3);
}

#[test]
fn a_declarative_message_queues_behind_its_pair_and_is_not_shown_as_applied() {
    let mut app = App::new();
    let written = app.commit("b", send("a", &["add", "double"]));
    assert_eq!(app.n("a"), 0, "a message overtook its pair");
    assert_eq!(
        [0, 1].map(|at| app.state_of(&written, at)),
        [MessageState::Pending, MessageState::Pending],
        "a queued message is shown as applied"
    );
    app.commit("c", json!({"put": {}, "send": send("a", &["double"])["send"]}));
    assert_eq!(app.n("a"), 100, "another sender does not wait");
    app.check_backup();
    app.handle(put(1));
    assert_eq!(app.n("a"), 101);
    assert_eq!(
        [0, 1].map(|at| app.state_of(&written, at)),
        [MessageState::Applied, MessageState::Applied]
    );
    assert_eq!(app.rows_of(&[RowKind::Inbox, RowKind::Queued]), 0);
}

#[test]
fn a_pair_keeps_its_order_after_the_last_handler_is_removed() {
    let mut app = App::new();
    app.commit("b", send("a", &["add"]));
    app.set_schema(SCHEMA.split("handler.").next().unwrap(), 1);
    app.commit("b", send("a", &["double"]));
    assert_eq!(app.n("a"), 0, "a message overtook its pair");
    app.write("a", InboxWrite::Clear { by: String::new() }.into());
    assert_eq!(app.n("a"), 100);
}

#[test]
fn ids_never_repeat() {
    let (mut app, mut restored, mut ids) = (App::new(), App::new(), std::collections::BTreeSet::new());
    restored.cluster.run(1);
    for app in [&mut app, &mut restored] {
        for _ in 0..3 {
            app.commit("b", send("new", &["open", "open"]));
            for outcome in [done(json!({"put": {}})), done(json!({"delete": true}))] {
                assert!(ids.insert(app.handle(outcome).messages[0].id), "an id was used again");
            }
        }
    }
}

#[test]
fn a_failure_keeps_the_results_before_it() {
    let large = Outcome::Done {
        commit: Commit::new(),
        reply: Some(format!("\"{}\"", "x".repeat(REPLY_BYTES_MAX)).into()),
    };
    for (bad, reason) in [
        (Outcome::Failed("a bug".into()), "a bug"),
        (
            done(json!({"patch": {"n": "text"}, "send": send("b", &["add"])["send"]})),
            "invalid result: campaign/a: n:",
        ),
        (
            done(json!({"send": [{"to": "unknown/a", "action": "add"}]})),
            "there is no service `unknown`",
        ),
        (
            done(json!({"timers": [{"name": "add", "cron": "never"}]})),
            "not a cron expression",
        ),
        (large, "the limit is 65536"),
    ] {
        let mut app = App::new();
        let calls = [(); 3].map(|()| app.call("a", "add"));
        let task = app.task();
        let receipt = app.submit(&task, vec![put(1), bad, put(3)]);
        assert_eq!(
            (receipt.committed, app.n("a")),
            (1, 1),
            "a result before a failure was lost"
        );
        assert!(receipt.error.unwrap().contains(reason));
        let [first, second, _] = calls.map(|call| app.outcome("a", call));
        assert!(matches!(
            (first, second),
            (CallState::Replied { .. }, CallState::Queued)
        ));
        let message = app.view("a").messages.remove(0);
        assert!(message.failures == 1 && message.error.unwrap().contains(reason));
        assert!(app.stats("add").last_error.unwrap().1.text.contains(reason));
        assert_eq!(app.queued("b"), [""; 0]);
    }
}

#[test]
fn a_poison_message_blocks_only_its_entity_until_an_operator_decides() {
    let mut app = App::new();
    let (poison, next) = (app.call("a", "add"), app.call("a", "add"));
    let task = app.task();
    for _ in 0..2 {
        app.submit(&task, vec![Outcome::Failed("a bug".into())]);
    }
    assert_eq!(app.view("a").messages[0].failures, 1, "an attempt counted twice");
    app.cluster.run(10);
    assert_eq!(app.task().messages.len(), 1, "a suspect runs alone");
    app.cluster.run(50);
    assert!(
        app.view("a").messages[0]
            .error
            .as_ref()
            .unwrap()
            .contains("lease expired")
    );
    app.call("b", "add");
    assert_eq!(app.handle(put(1)).key, "b");
    let stats = app.stats("add");
    assert_eq!((stats.waiting, stats.parked, stats.failed, stats.handled), (1, 1, 2, 1));
    app.write("a", InboxWrite::Retry(Selection::default()).into());
    assert_eq!(app.task().messages[0].id, task.messages[0].id);
    let skip = |id| {
        InboxWrite::Skip {
            selection: Selection { handler: None, id },
            by: String::new(),
        }
        .into()
    };
    assert_eq!(
        code(app.write("a", skip(None))),
        Some(Code::NoSuchMessage),
        "nothing is parked"
    );
    app.write("a", skip(Some(task.messages[0].id)));
    assert_eq!(app.outcome("a", poison), CallState::Refused("skipped by test".into()));
    app.handle(Outcome::Refused("no; nothing was changed".into()));
    assert_eq!(
        app.outcome("a", next),
        CallState::Refused("no; nothing was changed".into())
    );
}

#[test]
fn clearing_refuses_the_backlog_and_applies_declarative_messages() {
    let mut app = App::new();
    let calls = [app.call("a", "add"), app.call("a", "add")];
    app.commit("b", send("a", &["add", "double", "add"]));
    let clear = || InboxWrite::Clear { by: String::new() }.into();
    app.write("a", clear());
    assert_eq!((app.n("a"), app.queued("a")), (100, vec!["add".into()]));
    for call in calls {
        assert_eq!(app.outcome("a", call), CallState::Refused("skipped by test".into()));
    }
    app.write("a", clear());
    assert_eq!(app.rows_of(&[RowKind::Inbox, RowKind::Queued]), 0);
    assert_eq!(code(app.write("a", clear())), Some(Code::NoSuchMessage));
}

#[test]
fn later_messages_can_pass_a_parked_one() {
    let mut app = App::new();
    let written = app.commit("b", send("a", &["loose", "double", "add"]));
    let task = app.task();
    app.submit(&task, vec![Outcome::Failed("a bug".into())]);
    assert_eq!((app.n("a"), app.queued("a")), (100, vec!["add".into(), "loose".into()]));
    app.check_backup();
    app.handle(put(1));
    assert_eq!(app.state_of(&written, 0), MessageState::Pending);
    app.write("a", InboxWrite::Retry(Selection::default()).into());
    assert_eq!(app.handle(put(2)).messages[0].id, task.messages[0].id);
    assert_eq!(app.rows_of(&[RowKind::Inbox, RowKind::Queued]), 0);
}

#[test]
fn a_lease_can_be_renewed_and_returned() {
    let mut app = App::new();
    app.call("a", "add");
    let id = app.task().messages[0].id;
    for _ in 0..5 {
        assert_eq!(
            app.query("a", InboxQuery::Extend { id, lease_ms: 1_000 }),
            InboxResponse::Flag(true)
        );
        app.call("a", "add");
        app.cluster.run(20);
        assert_eq!(app.tasks(), []);
    }
    app.query("a", InboxQuery::Extend { id, lease_ms: 0 });
    let task = app.task();
    assert_eq!((task.messages.len(), task.messages[0].failures), (6, 0));
}

#[test]
fn messages_behind_a_delete_are_refused() {
    let mut app = App::new();
    let (_, second) = (app.call("a", "add"), app.call("a", "add"));
    let task = app.task();
    assert_eq!(
        app.submit(&task, vec![done(json!({"delete": true})), done(json!({"put": {}}))])
            .committed,
        1
    );
    let third = app.call("b", "add");
    app.commit("b", json!({"delete": true}));
    assert_eq!(app.tasks(), []);
    for (key, call) in [("a", second), ("b", third)] {
        assert_eq!(
            app.outcome(key, call),
            CallState::Refused(format!("there is no campaign/{key}"))
        );
    }
}

#[test]
fn a_queued_call_outlives_the_memory_of_requests() {
    let mut app = App::new();
    let call = app.request(
        "a",
        InboxWrite::Call {
            handler: "add".into(),
            data: "{}".into(),
            wait_ms: 0,
        }
        .into(),
    );
    app.cluster.ask(1, call.clone());
    app.cluster.passes("a", Span::secs(2 * 86_400));
    for _ in 0..6 {
        app.commit("a", json!({"patch": {}}));
    }
    app.cluster.ask(1, call.clone());
    assert_eq!(app.queued("a").len(), 1, "a call was queued twice");
    knobs::set(knobs::tiny(&["INBOX_MESSAGES_MAX"]));
    app.cluster.passes("a", Span::secs(2 * 86_400));
    for _ in 0..6 {
        app.commit("a", json!({"patch": {}}));
    }
    app.commit("b", send("a", &["add"; 2]));
    let answer = inner(app.cluster.ask(1, call));
    assert_eq!(answer, InboxResponse::Call(CallState::Queued), "the inbox is full");
}

#[test]
fn callbacks_take_replies_refusals_and_decisions() {
    let mut app = App::new();
    let data = |task: Task| {
        (
            task.messages[0].handler.clone(),
            serde_json::from_slice::<Value>(&task.messages[0].data).unwrap(),
        )
    };
    for (outcome, handler, name) in [
        (
            Outcome::Done {
                commit: Commit::new(),
                reply: Some("\"text\"".into()),
            },
            "answered",
            "reply",
        ),
        (Outcome::Refused("text".into()), "declined", "reason"),
    ] {
        app.commit(
            "a",
            json!({"send": [{"to": "campaign/b", "action": "ask", "data": {"x": 1}}]}),
        );
        app.handle(outcome);
        app.check_backup();
        assert_eq!(
            data(app.handle(Outcome::Refused("goes nowhere".into()))),
            (handler.into(), json!({"data": {"x": 1}, name: "text"}))
        );
    }
    app.commit(
        "a",
        json!({"reserve": [{"holder": "campaign/b", "resource": "budget", "amount": 4}]}),
    );
    for (outcome, state) in [
        (done(json!({"confirm": [{"reservation": 1}]})), "tentative"),
        (put(1), "confirmed"),
    ] {
        let (handler, data) = data(app.handle(outcome));
        assert_eq!((handler.as_str(), &data["state"]), ("decided", &json!(state)));
    }
    assert_eq!((app.tasks(), app.rows_of(&[RowKind::Parked])), (vec![], 0));
}

#[test]
fn confirming_a_declined_reservation_does_not_block_its_callback() {
    let mut app = App::new();
    app.call("a", "add");
    app.commit(
        "a",
        json!({"reserve": [{"holder": "campaign/b", "resource": "budget", "amount": 11}]}),
    );
    app.handle(done(json!({"confirm": [{"reservation": 1}]})));
    let callback = app.task().messages.remove(0);
    let data: Value = serde_json::from_slice(&callback.data).unwrap();
    assert_eq!(
        (callback.handler.as_str(), &data["state"]),
        ("decided", &json!("declined"))
    );
}

#[test]
fn a_workflow_is_longer_than_a_chain_of_messages() {
    let mut app = App::new();
    app.call("a", "add");
    for hop in 0..40 {
        let task = app.task();
        assert_eq!(
            app.submit(&task, vec![done(send(["b", "a"][hop % 2], &["add"]))]).error,
            None,
            "a workflow was cut off"
        );
    }
}

#[test]
fn a_full_inbox_leaves_messages_with_their_sender() {
    let mut app = App::new();
    knobs::set(knobs::tiny(&["INBOX_MESSAGES_MAX"]));
    app.commit("b", send("a", &["add"; 7]));
    assert_eq!(app.queued("a").len(), 3, "an inbox has no bound");
    assert_eq!(code(app.try_call("a", "add", json!({}))), Some(Code::Busy));
    let mut numbers = Vec::new();
    for _ in 0..3 {
        let task = app.task();
        numbers.extend(task.messages.iter().map(|message| {
            if let Origin::Message { number, .. } = message.origin {
                number
            } else {
                0
            }
        }));
        app.submit(&task, vec![put(1); 3]);
        app.cluster.run(80);
    }
    assert_eq!(numbers, [1, 2, 3, 4, 5, 6, 7], "a message was lost");
}

#[test]
fn two_full_entities_do_not_wait_for_each_other() {
    let mut app = App::new();
    knobs::set(knobs::tiny(&["INBOX_MESSAGES_MAX"]));
    app.commit("a", send("b", &["double"]));
    app.hold("a", "b", ActivityAction::Park);
    let (to, body) = (
        vec![Position::new("campaign", "b"); isx_state::limits::OUTBOX_ENTITY_MAX as usize],
        Body::named("double", "{}".into()),
    );
    assert_eq!(
        code(app.write(
            "a",
            Change::Send {
                to,
                body: Box::new(body)
            }
        )),
        None
    );
    app.commit("b", send("a", &["add"; 20]));
    assert_eq!(app.queued("a").len(), 12, "the other outbox cannot drain");
    let task = app.task();
    assert_eq!(
        app.submit(&task, vec![done(send("b", &["add"]))]).error,
        None,
        "the inbox cannot drain"
    );
}

#[test]
fn inboxes_beyond_the_leaders_list_are_found_after_splits_and_merges() {
    let mut app = App::with(Cluster::with(3, true), SCHEMA);
    knobs::set(knobs::tiny(&["READY_INBOXES_MAX"]));
    let mut keys = std::collections::BTreeSet::from_iter((0..20).map(|n| format!("k{n:02}")));
    for key in &keys {
        app.call(key, "open");
    }
    app.cluster.split("k10", 9_000);
    assert_eq!((app.stats("open").waiting, app.stats("open").has_worker), (20, false));
    app.cluster.merge("k00", "k10", 9_100);
    assert_eq!(app.stats("open").waiting, 20);
    for _ in 0..60 {
        for task in app.tasks() {
            assert!(keys.remove(&task.key));
            app.submit(&task, vec![done(json!({"put": {}}))]);
        }
    }
    assert_eq!(
        (keys.len(), app.stats("open").waiting),
        (0, 0),
        "an inbox was forgotten"
    );
}

#[test]
fn a_waiting_worker_wakes_no_shard() {
    let mut app = App::with(
        Cluster::configured(3, |config| {
            (config.conducts, config.hibernation) = (true, Hibernation::USUAL)
        }),
        SCHEMA,
    );
    app.cluster.run(200);
    for node in 1..=3 {
        assert_eq!(
            inner(app.cluster.ask(node, pull(2_000))),
            InboxResponse::Assignments(vec![])
        );
        assert!(
            app.cluster
                .nodes
                .values()
                .all(|(node, _)| !node.group.shards.watch.awake.contains(&ShardId(1))),
            "a shard is awake"
        );
    }
    assert_eq!(
        app.cluster
            .nodes
            .values()
            .map(|(node, _)| node.group.counters.get("pull"))
            .sum::<u64>(),
        3,
        "a pull was forwarded"
    );
}
