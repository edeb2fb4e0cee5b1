//! Quotas of bytes and of requests, through changes of leaders, splits and drops.
use super::handlers::{App, commit, send};
use super::*;
use isx_protocol::id::DIRECTORY_SHARD;
use isx_protocol::op::{Goal, OpState};
use isx_protocol::operator::{Order, Question, Told};
use isx_protocol::quota::{QuotaChange, QuotaStatus, is_refusal};
use serde_json::json;

const SCHEMA: &str = r#"
service = "campaign"
fields.text.type = "string"
fields.n = { type = "integer", default = 0 }
accept = [{ call = "count", from = "campaign", ops = [{ op = "inc", path = "n", value = 1 }] }]
handler.ring = { params.text.type = "string" }
"#;
/// Two rounds of reports, and one to spare.
const REPORTED: u64 = 3 * isx_state::limits::REPORT_EVERY.0 / isx_state::limits::TICK.0;

impl App {
    pub(super) fn order(&mut self, order: Order) -> Response {
        self.requests += 1;
        let id = RequestId(self.requests << 8);
        let answer = self.cluster.ask(
            1,
            Request::Order {
                order,
                id,
                dry_run: false,
            },
        );
        self.cluster.run(REPORTED);
        answer
    }

    fn limit(&mut self, bytes: Option<u64>) {
        let service = "campaign".to_owned();
        let answer = self.order(Order::SetQuota(QuotaChange::Bytes { service, bytes }));
        assert_eq!(answer, Response::Asked);
    }

    fn quotas(&mut self) -> QuotaStatus {
        match self.cluster.ask(1, Request::Question(Question::Quotas)) {
            Response::Told(told) => match *told {
                Told::Quotas(status) => status,
                other => panic!("{other:?}"),
            },
            other => panic!("{other:?}"),
        }
    }

    fn fill(&mut self, key: &str) {
        self.commit(key, json!({"put": {"text": "x".repeat(2_000)}}));
        self.cluster.run(REPORTED);
    }

    fn is_refused(&mut self, key: &str) -> bool {
        match self.write(key, Change::Put("{}".into())) {
            Response::Written(_) => false,
            Response::Error(error) if is_refusal(&error) => true,
            other => panic!("{other:?}"),
        }
    }
}

fn full() -> App {
    let mut app = App::with(Cluster::with(3, true), SCHEMA);
    app.limit(Some(1_000));
    assert!(!app.is_refused("a"));
    app.fill("large");
    app
}

#[test]
fn a_full_service_reads_and_deletes_and_then_takes_writes_again() {
    let mut app = full();
    assert!(app.quotas().used["campaign"] > 2_000);
    for node in 1..=3 {
        app.node = node;
        assert!(app.is_refused("a") && app.is_refused("zz"));
    }
    for refused in [
        app.write("a", Change::Patch("{}".into())),
        app.write("a", Change::Commit(commit(send("b", &["count"])))),
        app.try_call("a", "ring", json!({})),
    ] {
        assert!(
            matches!(&refused, Response::Error(error) if is_refusal(error)),
            "{refused:?}"
        );
    }
    assert_eq!(app.n("a"), 0);
    app.commit("large", json!({"delete": true}));
    app.cluster.run(REPORTED);
    assert!(!app.is_refused("a"));
}

#[test]
fn raising_or_removing_a_quota_ends_the_refusals() {
    for bytes in [Some(1 << 20), None] {
        let mut app = full();
        app.limit(bytes);
        assert!(!app.is_refused("a"));
    }
}

#[test]
fn a_retry_of_a_write_that_filled_the_quota_gets_its_answer() {
    let mut app = App::with(Cluster::with(1, true), SCHEMA);
    app.limit(Some(1_000));
    let document = json!({"text": "x".repeat(2_000)}).to_string();
    let write = Write::new("campaign", "large", Change::Put(document.into()));
    for is_repeat in [false, true] {
        let answer = app.cluster.ask(
            1,
            Request::Write {
                write: write.clone(),
                trace: None,
                has_chosen_id: true,
                dry_run: false,
            },
        );
        assert!(
            matches!(&answer, Response::Written(written) if written.repeated == is_repeat),
            "{answer:?}"
        );
        app.cluster.run(REPORTED);
        assert!(app.is_refused("a"));
    }
}

#[test]
fn waiting_calls_count_towards_the_quota() {
    let mut app = App::with(Cluster::with(1, true), SCHEMA);
    app.limit(Some(1_000));
    let answer = app.try_call("a", "ring", json!({"text": "x".repeat(2_000)}));
    assert!(matches!(answer, Response::Inbox(_)), "{answer:?}");
    app.cluster.run(REPORTED);
    assert!(app.is_refused("b"));
}

#[test]
fn a_message_to_a_full_service_waits_and_is_applied_once() {
    let mut app = full();
    let mut deleting = send("a", &["count"]);
    deleting["delete"] = json!(true);
    app.commit("b", deleting);
    app.cluster.run(REPORTED);
    assert_eq!(app.n("a"), 0);
    app.limit(None);
    app.cluster.run(200);
    assert_eq!(app.n("a"), 1);
}

#[test]
fn a_service_stays_full_while_the_directory_changes_its_leader() {
    let mut app = full();
    let (shard, old) = (DIRECTORY_SHARD, app.cluster.leader_node(DIRECTORY_SHARD));
    let to = NodeId(old.0 % 3 + 1);
    assert_eq!(
        app.cluster.ask(
            1,
            Request::TransferLeader {
                shard,
                to,
                dry_run: false
            }
        ),
        Response::Asked
    );
    for _ in 0..2 * REPORTED {
        app.cluster.run(1);
        assert!(app.is_refused("a"));
    }
    assert_ne!(app.cluster.leader_node(shard), old);
    app.commit("large", json!({"delete": true}));
    app.cluster.run(REPORTED);
    assert!(!app.is_refused("a"));
}

#[test]
fn a_rate_holds_for_the_whole_cluster_and_for_one_user() {
    const RATE: u32 = 30;
    const TICKS_PER_S: u64 = 1_000_000_000 / isx_state::limits::TICK.0;
    let mut app = App::with(Cluster::with(3, true), SCHEMA);
    let (name, role) = ("ada".to_owned(), Role::Viewer);
    app.order(Order::CreateUser {
        name: name.clone(),
        role,
    });
    let (user, rate) = (name.clone(), Some(RATE));
    assert_eq!(
        app.order(Order::SetQuota(QuotaChange::Rate { user, rate })),
        Response::Asked
    );
    let mut served = |name: &str, nodes: &[u64], seconds: u64| {
        let mut count = 0;
        // Each request takes one tick.
        for &node in nodes.iter().cycle().take((seconds * TICKS_PER_S) as usize) {
            let (name, from) = (name.to_owned(), None);
            let (service, key) = ("campaign".to_owned(), "a".to_owned());
            match app
                .cluster
                .ask_of(Principal { name, role, from }, node, Request::Get { service, key })
            {
                Response::Entity(_) => count += 1,
                Response::Error(error) => assert!(error.code == Code::Busy && error.retry_after_ms > 0, "{error}"),
                other => panic!("{other:?}"),
            }
        }
        count
    };
    for nodes in [&[1][..], &[1, 2, 3], &[1, 1, 2], &[3]] {
        served("ada", nodes, 2);
        let per_second = served("ada", nodes, 3) / 3;
        assert!(
            (RATE * 8 / 10..=RATE * 12 / 10).contains(&per_second),
            "{nodes:?}: {per_second}"
        );
    }
    assert_eq!(u64::from(served("bob", &[1], 1)), TICKS_PER_S);
    app.order(Order::RemoveUser { name });
    assert!(app.quotas().quotas.rates.is_empty());
}

#[test]
fn a_quota_needs_a_service_or_a_user_and_a_limit_above_zero() {
    let mut app = App::with(Cluster::with(1, true), SCHEMA);
    let bytes = |service: &str, bytes| QuotaChange::Bytes {
        service: service.to_owned(),
        bytes: Some(bytes),
    };
    let rate = |rate| QuotaChange::Rate {
        user: "unknown".to_owned(),
        rate: Some(rate),
    };
    for (change, code) in [
        (bytes("typo", 5), Code::NoService),
        (bytes("campaign.by-text", 5), Code::BadRequest),
        (bytes("campaign", 0), Code::BadRequest),
        (rate(0), Code::BadRequest),
        (rate(5), Code::NoSuchUser),
    ] {
        let answer = app.order(Order::SetQuota(change));
        assert!(
            matches!(&answer, Response::Error(error) if error.code == code),
            "{answer:?}"
        );
    }
    assert_eq!(app.quotas(), QuotaStatus::default());
}

#[test]
fn a_delete_does_not_carry_a_put_into_a_full_service() {
    let mut app = full();
    let sends = json!([
        {"to": "campaign/new", "action": "delete"},
        {"to": "campaign/new", "action": "put", "data": {"text": "x".repeat(2_000)}},
    ]);
    let used = app.quotas().used["campaign"];
    app.commit("b", json!({"delete": true, "send": sends}));
    app.cluster.run(REPORTED);
    assert!(app.quotas().used["campaign"] <= used);
}

#[test]
fn a_timer_of_a_full_service_can_be_cancelled() {
    let mut app = App::with(Cluster::with(1, true), SCHEMA);
    let timer = json!({"name": "t", "afterSeconds": 60, "action": "count"});
    app.commit("a", json!({"put": {}, "timers": [timer]}));
    app.limit(Some(1_000));
    app.fill("large");
    assert!(app.is_refused("a"));
    assert_eq!(app.view("a").timers.len(), 1);
    app.commit("a", json!({"cancelTimers": ["t"]}));
    assert!(app.view("a").timers.is_empty());
}

#[test]
fn a_service_stays_full_while_its_shard_splits() {
    let mut app = full();
    let (shard, used) = (app.cluster.campaign(), app.quotas().used["campaign"]);
    let at = vec!["b".to_owned()];
    let split = app.cluster.start(1, Goal::Split { shard, at }, None).unwrap();
    for _ in 0..4 * REPORTED {
        app.cluster.run(1);
        assert!(app.is_refused("a") && app.is_refused("c"));
    }
    assert_eq!(app.cluster.op(&split).op.state, OpState::Done);
    assert_eq!(app.quotas().used["campaign"], used);
}

#[test]
fn a_dropped_service_leaves_no_quota_to_its_name() {
    let mut app = App {
        cluster: Cluster::settled(3),
        requests: 0,
        node: 1,
    };
    app.limit(Some(1_000));
    app.fill("large");
    assert!(app.is_refused("a"));
    app.commit("large", json!({"delete": true}));
    let (name, dry_run) = ("campaign".to_owned(), false);
    let drop = Request::DropService {
        name: name.clone(),
        number: app.cluster.map_of(1).services[&name].number,
        dry_run,
        id: RequestId(1),
    };
    let create = Request::CreateService {
        name,
        replicas: 3,
        cuts: Vec::new(),
        dry_run,
        id: RequestId(2),
    };
    for request in [drop, create] {
        assert_eq!(app.cluster.ask(1, request), Response::Asked);
        app.cluster.run(200);
    }
    assert!(app.quotas().quotas.bytes.is_empty());
    app.fill("large");
    assert!(!app.is_refused("a"));
}
