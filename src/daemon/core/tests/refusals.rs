//! A refused message is taken by a callback, a compensation or a mark, or else it is parked.
use super::handlers::{App, done, send};
use super::*;
use isx_protocol::activity::ActivityAction;
use isx_protocol::inbox::*;
use isx_protocol::key::RowKind;
use isx_state::limits::OUTBOX_ENTITY_MAX;
use serde_json::{Value, json};

const SCHEMA: &str = r#"
service = "campaign"
fields.n = { type = "integer", default = 0 }
accept = [{ call = "count", from = "campaign", if = ["n >= 1"], ops = [{ op = "inc", path = "n", value = 1 }] }]
compensation = [{ call = "count", to = "campaign", ops = [{ op = "inc", path = "n", value = -100 }] }]
handler.add.params.n.type = "integer"
handler.ask = {}
handler.declined.on_refusal = "campaign.ask"
"#;

fn app(settings: &str) -> App {
    App::with(Cluster::with(1, true), &format!("{settings}\n{SCHEMA}"))
}

impl App {
    fn parked(&mut self) -> usize {
        self.cluster.run(20);
        self.rows_of(&[RowKind::Parked])
    }
}

/// Messages from `a` that are refused on arrival.
fn refused_messages() -> [Value; 4] {
    let bad_data = json!({"send": [{"to": "campaign/b", "action": "add", "data": {"n": "x"}}]});
    [
        send("missing", &["add"]),
        send("b", &["misspelt"]),
        bad_data,
        send("b", &["put"]),
    ]
}

#[test]
fn each_kind_of_refusal_is_parked_and_can_be_retried_or_skipped() {
    let mut app = app("");
    for (at, commit) in refused_messages().into_iter().enumerate() {
        app.commit("a", commit);
        assert_eq!(app.parked(), at + 1);
    }
    app.commit("a", send("b", &["add"]));
    app.handle(Outcome::Refused("no".into()));
    assert_eq!(app.parked(), 5);
    app.check_backup();

    app.commit("missing", json!({"put": {}}));
    app.hold("a", "missing", ActivityAction::Retry);
    assert_eq!(app.handle(done(json!({}))).key, "missing");
    app.hold("a", "b", ActivityAction::Skip);
    assert_eq!(app.parked(), 3);
}

#[test]
fn a_sender_can_opt_out_and_level_2_parks_nothing() {
    let level_2 = App::with(Cluster::at_level(2), SCHEMA);
    for (mut app, parked) in [
        (app("drop_refused = ['*']"), 0),
        (app("drop_refused = ['campaign.*']"), 0),
        (app("drop_refused = ['campaign.add', 'other.put']"), 2),
        (level_2, 0),
    ] {
        refused_messages()
            .into_iter()
            .for_each(|commit| _ = app.commit("a", commit));
        assert_eq!(app.parked(), parked);
    }
}

#[test]
fn what_code_or_an_operator_has_taken_is_not_parked() {
    let mut app = app("");
    app.commit("a", send("b", &["count"]));
    app.commit("a", send("missing", &["ask"]));
    assert_eq!((app.parked(), app.n("a")), (0, -100));
    assert_eq!(app.handle(done(json!({}))).messages[0].handler, "declined");
    app.commit("a", send("b", &["add"]));
    app.cluster.run(10);
    app.write("b", InboxWrite::Clear { by: String::new() }.into());
    assert_eq!((app.parked(), app.queued("b").len()), (0, 0));
}

#[test]
fn a_refusal_is_parked_if_its_callback_has_lost_its_entity() {
    let mut app = app("");
    app.commit(
        "a",
        json!({"send": [{"to": "campaign/late", "action": "ask", "data": {"amount": 5}}], "delete": true}),
    );
    app.cluster.run(20);
    assert!(app.tasks().is_empty());
    assert_eq!(app.parked(), 1);
    app.commit("late", json!({"put": {}}));
    app.hold("a", "late", ActivityAction::Retry);
    assert_eq!(app.task().messages[0].data, r#"{"amount":5}"#);
}

#[test]
fn each_refused_timer_is_parked_and_none_is_compensated() {
    let mut app = app("");
    let timer = |name| json!({"name": name, "action": "count", "afterSeconds": 0});
    app.commit("a", json!({"timers": [timer("t"), timer("u")]}));
    assert_eq!((app.parked(), app.n("a")), (2, 0));
    app.commit("a", json!({"patch": {"n": 1}}));
    app.hold("a", "a", ActivityAction::Retry);
    assert_eq!((app.parked(), app.n("a")), (0, 3));
}

fn timer(action: &str) -> Value {
    json!({"timers": [{"name": "t", "action": action, "data": {"n": 5}, "afterSeconds": 0}]})
}

#[test]
fn a_timer_that_its_handler_refuses_is_parked_and_retried_as_that_timer() {
    let ring = "handler.ring = { from = [], attempts = 1, parked = 'refuse' }";
    for (settings, parks) in [("", true), ("drop_refused = ['campaign.ring']", false)] {
        let mut app = app(&format!("{settings}\n{ring}"));
        app.commit("a", timer("ring"));
        app.cluster.run(20);
        let first = app.handle(Outcome::Refused("no".into())).messages.remove(0);
        assert_eq!(app.parked(), usize::from(parks));
        for outcome in [Outcome::Failed("boom".into()), done(json!({}))]
            .into_iter()
            .filter(|_| parks)
        {
            assert_eq!(app.parked(), 1);
            app.check_backup();
            app.hold("a", "a", ActivityAction::Retry);
            assert_eq!(app.parked(), 0);
            let task = app.task();
            assert_eq!(
                (&task.messages[0].origin, &task.messages[0].data),
                (&first.origin, &first.data)
            );
            app.submit(&task, vec![outcome]);
        }
        assert_eq!((app.parked(), app.queued("a").len()), (0, 0));
    }
}

#[test]
fn the_messages_of_timers_end_with_their_entity_however_it_is_deleted() {
    let deletes: [fn(&mut App); 4] = [
        |app| _ = app.write("a", Change::Delete),
        |app| _ = app.commit("a", json!({"ttlSeconds": 1})),
        |app| _ = app.commit("b", send("a", &["delete"])),
        |app| {
            let task = app.task();
            app.submit(&task, vec![done(json!({"delete": true}))]);
        },
    ];
    for (at, delete) in deletes.into_iter().enumerate() {
        let schema = SCHEMA.replace("accept = [", "accept = [{ on = 'delete', from = 'campaign' }, ");
        let handlers = "handler.loose = { attempts = 1, parked = 'pass' }\nhandler.open.create = true";
        let mut app = App::with(Cluster::with(1, true), &format!("{handlers}\n{schema}"));
        app.commit("a", timer("loose"));
        app.cluster.run(20);
        let task = app.task();
        app.submit(&task, vec![Outcome::Failed("boom".into())]);
        for _ in 0..2 {
            app.commit("a", timer("add"));
            app.cluster.run(20);
            app.call("a", "open");
        }
        assert_eq!(app.queued("a").len(), 5);
        delete(&mut app);
        app.cluster.run(100);
        app.check_backup();
        for _ in 0..2 {
            let task = app.task();
            assert_eq!(task.messages[0].handler, "open", "delete {at}");
            app.submit(&task, vec![done(json!({"put": {}}))]);
        }
        assert_eq!((app.parked(), app.queued("a").len()), (0, 0), "delete {at}");
    }
}

#[test]
fn parked_messages_do_not_stop_their_sender() {
    let mut app = app("");
    let many = json!({"send": [{"to": vec!["campaign/missing"; 1_000], "action": "add"}]});
    for round in 1..=OUTBOX_ENTITY_MAX as usize / 1_000 + 1 {
        app.commit("a", many.clone());
        assert!((0..50).any(|_| app.parked() == round * 1_000));
    }
    app.commit("a", send("b", &["add"]));
    assert_eq!(app.task().key, "b");
}
