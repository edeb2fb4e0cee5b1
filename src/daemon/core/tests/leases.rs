//! Leases through changes of leader and range, batches, and messages that crash their workers.
use super::handlers::{App, done, inner, pull};
use super::*;
use isx_protocol::inbox::*;
use serde_json::json;

const SCHEMA: &str = r#"
service = "campaign"
fields.n = { type = "integer", default = 0 }
handler.add = { attempts = 3, timeout = "20s", backoff = "1ms" }
handler.loose = { attempts = 1, timeout = "20s" }
handler.ask = { timeout = "1s" }
handler.open.create = true
"#;
/// One second.
const SECOND: u64 = 40;

impl App {
    fn three_nodes() -> Self {
        Self::with(Cluster::with(3, true), SCHEMA)
    }

    fn renew(&mut self, key: &str, id: RequestId) -> bool {
        self.query(key, InboxQuery::Extend { id, lease_ms: 5_000 }) == InboxResponse::Flag(true)
    }

    pub(super) fn assignments(&mut self) -> Vec<Assignment> {
        let Request::Pull { pull, .. } = pull(0) else { panic!() };
        let request = Request::Pull { pull, isolates: true };
        let InboxResponse::Assignments(all) = inner(self.cluster.ask(self.node, request)) else {
            panic!()
        };
        all
    }

    /// The keys of all tasks that are handed out within so many pulls.
    fn pulled_keys(&mut self, pulls: usize) -> Vec<String> {
        (0..pulls).flat_map(|_| self.tasks()).map(|task| task.key).collect()
    }

    fn move_leader(&mut self, key: &str) {
        let shard = self.cluster.holder(key).id;
        let to = NodeId(self.cluster.leader_node(shard).0 % 3 + 1);
        self.cluster.ask(
            1,
            Request::TransferLeader {
                shard,
                to,
                dry_run: false,
            },
        );
        self.cluster.run(8);
        assert_eq!(self.cluster.leader_node(shard), to);
    }

    fn failures(&mut self, key: &str) -> Vec<(u32, bool)> {
        let messages = self.view(key).messages.into_iter();
        messages.map(|message| (message.failures, message.is_parked)).collect()
    }
}

#[test]
fn a_lease_survives_planned_changes_and_other_inboxes_do_not_wait() {
    let changes: [fn(&mut App); 4] = [
        |app| app.move_leader("b"),
        |app| app.cluster.split("b", 9_000),
        |app| app.move_leader("b"),
        |app| app.cluster.merge("a", "b", 9_100),
    ];
    let mut app = App::three_nodes();
    app.call("b", "add");
    let task = app.task();
    let id = task.messages[0].id;
    // The worker renews only once, for longer than a new leader waits for unknown leases.
    app.query("b", InboxQuery::Extend { id, lease_ms: 20_000 });
    for (at, change) in changes.into_iter().enumerate() {
        let waiting = format!("c{at}");
        app.call(&waiting, "open");
        change(&mut app);
        let other = (0..3).flat_map(|_| app.tasks()).collect::<Vec<_>>();
        assert_eq!(
            Vec::from_iter(other.iter().map(|task| &task.key)),
            [&waiting],
            "change {at}"
        );
        app.submit(&other[0], vec![done(json!({"put": {}}))]);
    }
    app.cluster.run(4 * SECOND);
    assert_eq!(app.pulled_keys(2), [""; 0]);
    assert!(app.renew("b", id));
    assert_eq!(app.submit(&task, vec![done(json!({}))]).committed, 1);
}

#[test]
fn after_a_crash_a_worker_reclaims_its_lease_and_an_unclaimed_inbox_loses_no_attempt() {
    let mut app = App::three_nodes();
    let leader = app.cluster.leader_node(app.cluster.holder("a").id);
    app.node = leader.0 % 3 + 1;
    app.call("a", "add");
    app.call("b", "add");
    let id = app.tasks().iter().find(|task| task.key == "a").unwrap().messages[0].id;
    app.cluster.nodes.remove(&leader);
    app.cluster.run(3 * SECOND / 2);
    assert_eq!(app.pulled_keys(2), [""; 0]);
    assert!(app.renew("a", id));
    app.cluster.run(3 * SECOND);
    let task = app.task();
    assert_eq!((&*task.key, task.messages[0].failures), ("b", 0));
    assert!(app.renew("a", id));
}

#[test]
fn an_expired_lease_cannot_be_reclaimed() {
    let mut app = App::three_nodes();
    app.call("a", "add");
    let id = app.task().messages[0].id;
    app.cluster.run(2 * SECOND);
    assert!(!app.renew("a", id));
    assert_eq!(app.failures("a"), [(1, false)]);
}

#[test]
fn a_batch_has_one_timeout() {
    let mut app = App::three_nodes();
    for handler in ["add", "add", "ask"] {
        app.call("a", handler);
    }
    let task = app.task();
    assert_eq!((task.messages.len(), task.timeout_ms), (2, 20_000));
    app.submit(&task, vec![done(json!({})); 2]);
    assert_eq!(app.task().timeout_ms, 1_000);
}

#[test]
fn a_crash_in_a_batch_counts_only_for_the_message_that_causes_it() {
    let mut app = App::three_nodes();
    for _ in 0..3 {
        app.call("a", "add");
    }
    assert_eq!(app.task().messages.len(), 3);
    app.cluster.run(2 * SECOND);
    assert_eq!(app.failures("a"), [(0, false); 3]);
    assert_eq!(app.handle(done(json!({}))).messages.len(), 1);
    assert_eq!(app.task().messages.len(), 1);
    app.cluster.run(2 * SECOND);
    assert_eq!(app.failures("a"), [(1, false), (0, false)]);
}

#[test]
fn early_results_keep_the_lease_and_return_the_version() {
    let mut app = App::three_nodes();
    let (first, _) = (app.call("a", "add"), app.call("a", "add"));
    let assignment = app.assignments().remove(0);
    assert!(assignment.takes_early_results);
    let (mut task, outcome) = (assignment.task, done(json!({"patch": {"n": 1}})));
    let id = task.messages.remove(0).id;
    let results = vec![HandlerResult {
        id,
        failures: 0,
        outcome,
    }];
    let early = InboxWrite::EarlyResults {
        version: task.version,
        results,
    };
    let InboxResponse::EarlyReceipt { receipt, version } = inner(app.write("a", early.into())) else {
        panic!()
    };
    assert_eq!((receipt.committed, version), (1, task.version + 1));
    assert!(matches!(app.outcome("a", first), CallState::Replied { .. }));
    assert_eq!(app.pulled_keys(2), [""; 0]);
    assert!(!app.renew("a", id) && app.renew("a", task.messages[0].id));
    task.version = version;
    assert_eq!(app.submit(&task, vec![done(json!({"patch": {"n": 2}}))]).committed, 1);
}

#[test]
fn only_the_message_that_crashes_its_worker_is_parked() {
    for (handler, attempts) in [("add", 3), ("loose", 1)] {
        let mut app = App::three_nodes();
        for key in ["a", "b"] {
            app.call(key, handler);
        }
        for _ in 0..6 {
            let assignments = app.assignments();
            assert!(assignments.len() <= 1 || assignments.iter().all(|one| !one.runs_alone));
            // `b` kills the worker before any other task ends.
            match assignments.iter().any(|one| one.task.key == "b") {
                true => app.cluster.run(2 * SECOND),
                false => assignments
                    .iter()
                    .for_each(|one| _ = app.submit(&one.task, vec![done(json!({}))])),
            }
        }
        assert_eq!(
            (app.failures("a"), app.failures("b")),
            (vec![], vec![(attempts, true)]),
            "{handler}"
        );
    }
}

#[test]
fn a_handler_sees_the_defaults_of_the_current_schema() {
    let mut app = App::three_nodes();
    app.set_schema(
        &format!("{SCHEMA}fields.tier = {{ type = 'string', default = 'basic' }}"),
        1,
    );
    app.call("a", "add");
    app.call("new", "open");
    let mut all = app.assignments();
    all.sort_by(|one, other| one.task.key.cmp(&other.task.key));
    let complete = Some(Bytes::from(r#"{"n":0,"tier":"basic"}"#));
    assert_eq!((&all[0].task.document, &all[0].defaults), (&complete, &None));
    assert_eq!((&all[1].task.document, &all[1].defaults), (&None, &complete));
}
