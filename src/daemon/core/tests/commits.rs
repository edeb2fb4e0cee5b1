//! Commits, compensations, pools, and the reported states of messages.
use std::task::{Context, Poll, Waker};

use super::*;
use isx_protocol::activity::ActivityAction;
use isx_protocol::change::TraceState;
use isx_protocol::commit::{Commit, Committed};
use isx_protocol::outcome::{self, Lookup, MessageState};
use isx_protocol::reservation::Reservations;
use isx_protocol::schema::bundle::NewSchema;
use serde_json::{Value, json};

const SCHEMA: &str = r#"
service = "campaign"
fields.balance = { type = "integer", default = 100, max = 1000 }
fields.budget = { type = "integer", default = 100 }
fields.ends = { type = "timestamp" }
pool.budget = {}

[[accept]]
call = "deposit"
from = "campaign"
if = ["$amount > 0", "budget >= $amount"]
ops = [{ op = "inc", path = "balance", param = "amount" }]

[[accept]]
on = "set"
from = "campaign"
if = ["balance > 0"]
reason = "it is empty"

[[compensation]]
call = "deposit"
to = "campaign"
ops = [{ op = "inc", path = "balance", param = "amount" }]
"#;

pub(super) fn set_schema() -> Request {
    let schema = NewSchema {
        service: "campaign".into(),
        text: SCHEMA.into(),
        expected: 0,
    };
    Request::SetSchemas {
        schemas: vec![schema],
        allow_breaking: false,
        because: String::new(),
        dry_run: false,
        id: RequestId(7),
    }
}

/// One node with the accounts `a` and `b`.
struct Bank {
    cluster: Cluster,
    requests: u128,
}

impl Lookup for Bank {
    type Error = ();

    async fn lookup(&mut self, request: Request) -> Result<Response, ()> {
        Ok(self.cluster.ask(1, request))
    }

    fn code(_: &()) -> Option<Code> {
        None
    }

    fn unexpected(response: &Response) {
        panic!("{response:?}")
    }
}

pub(super) fn now<T>(future: impl Future<Output = T>) -> T {
    match std::pin::pin!(future).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(value) => value,
        Poll::Pending => unreachable!(),
    }
}

fn account(key: &str) -> Position {
    Position::new("campaign", key)
}

fn transfer(to: &str, amount: i64) -> Value {
    json!({
        "if": [format!("balance >= {amount}")],
        "ops": [{"op": "dec", "path": "balance", "value": amount}],
        "send": [{"to": format!("campaign/{to}"), "action": "deposit", "data": {"amount": amount}}],
    })
}

fn reserve(amounts: &[i64]) -> Value {
    let item = |amount| json!({"holder": "campaign/b", "resource": "budget", "amount": amount, "ttlSeconds": 60});
    json!({"reserve": amounts.iter().map(item).collect::<Value>()})
}

impl Bank {
    fn new() -> Self {
        let mut cluster = Cluster::with(1, true);
        cluster.run(100);
        assert!(matches!(cluster.ask(1, set_schema()), Response::Schemas(_)));
        cluster.run(40);
        let mut bank = Self { cluster, requests: 0 };
        bank.commit("a", json!({"put": {}}));
        bank.commit("b", json!({"initial": {}}));
        bank
    }

    fn write(&mut self, key: &str, change: Change) -> Result<Committed, (Code, String)> {
        self.requests += 1;
        let id = RequestId(self.requests << 8);
        let write = Write {
            service: "campaign".into(),
            key: key.into(),
            id,
            condition: Condition::Always,
            change,
        };
        let response = self.cluster.ask(1, Request::write(write, None));
        self.cluster.run(20);
        match response {
            Response::Written(written) => Ok(Committed::new(written, None)),
            Response::Committed(done) => Ok(*done),
            Response::Error(error) => Err((error.code, error.text)),
            other => panic!("{other:?}"),
        }
    }

    fn attempt(&mut self, key: &str, commit: Value) -> Result<Committed, (Code, String)> {
        self.write(
            key,
            Change::Commit(Commit::from_json(commit.to_string().as_bytes()).unwrap()),
        )
    }

    #[track_caller]
    fn commit(&mut self, key: &str, commit: Value) -> Committed {
        self.attempt(key, commit).unwrap()
    }

    #[track_caller]
    fn refuses(&mut self, key: &str, commit: Value, code: Code, text: &str) {
        let error = self.attempt(key, commit).unwrap_err();
        assert!(error.0 == code && error.1.contains(text), "{error:?}");
    }

    fn operate(&mut self, from: &str, to: &str, action: ActivityAction) {
        let (with, by, because) = (account(to), String::new(), "a test".into());
        self.write(
            from,
            Change::Activity {
                with,
                action,
                by,
                because,
            },
        )
        .unwrap();
    }

    fn balances(&mut self) -> [i64; 2] {
        ["a", "b"].map(|key| {
            let document = self.commit(key, json!({"return": true})).document.unwrap();
            serde_json::from_slice::<Value>(&document).unwrap()["balance"]
                .as_i64()
                .unwrap()
        })
    }

    fn state(&mut self, done: &Committed) -> MessageState {
        let written = &done.written;
        now(outcome::message_state(
            self,
            &account(&written.key),
            &written.sent[0],
            (written.version, written.updated_ms),
        ))
        .unwrap()
    }

    /// Commits at `a`, and returns the state of the first message.
    fn outcome(&mut self, commit: Value) -> MessageState {
        let done = self.commit("a", commit);
        self.state(&done)
    }

    fn reservations(&mut self) -> Reservations {
        now(outcome::reservations(self, &account("a"), Vec::new())).unwrap()
    }

    /// The reserved and confirmed sums of `b`.
    fn pool(&mut self) -> (i64, i64) {
        let request = Request::Ledger {
            from: account("b"),
            to: account("b").successor(),
            resume: Bytes::new(),
            limit: 1,
        };
        let Response::Ledger(page) = self.cluster.ask(1, request) else {
            panic!("no ledger")
        };
        (page.pools[0].reserved, page.pools[0].confirmed)
    }

    fn history(&mut self) -> Vec<TraceState> {
        let request = Request::History {
            service: "campaign".into(),
            key: "a".into(),
        };
        let Response::History(mut history) = self.cluster.ask(1, request) else {
            panic!("no history")
        };
        now(outcome::verify_history(self, &account("a"), &mut history));
        history
            .messages
            .into_iter()
            .filter(|trace| trace.sent)
            .map(|trace| trace.state)
            .collect()
    }
}

fn rejected(reason: &str) -> MessageState {
    MessageState::Rejected(reason.into())
}

#[test]
fn a_transfer_arrives_or_is_compensated() {
    let mut bank = Bank::new();
    assert_eq!(bank.outcome(transfer("b", 30)), MessageState::Applied);
    assert_eq!(bank.outcome(transfer("missing", 30)), rejected("it does not exist"));
    assert_eq!(
        bank.outcome(transfer("b", -5)),
        rejected("`$amount > 0` is false: the value is -5")
    );
    bank.commit("b", json!({"patch": {"budget": 1}}));
    assert_eq!(
        bank.outcome(transfer("b", 2)),
        rejected("`budget >= 2` is false: the value is 1")
    );
    assert_eq!(bank.balances(), [70, 130]);
    assert!(
        !bank
            .history()
            .iter()
            .any(|state| matches!(state, TraceState::Parked(_)))
    );
}

#[test]
fn a_call_whose_compensation_fails_is_parked_and_can_be_retried() {
    let mut bank = Bank::new();
    bank.commit("a", json!({"delete": true, "send": transfer("missing", 100)["send"]}));
    assert!(matches!(&bank.history()[..], [TraceState::Parked(why)] if why.contains("the compensation failed")));
    bank.commit("a", json!({"put": {"balance": 0}}));
    bank.operate("a", "missing", ActivityAction::Retry);
    assert_eq!(bank.balances(), [100, 100]);
}

#[test]
fn a_refused_commit_names_the_place_and_changes_nothing() {
    let mut bank = Bank::new();
    let inc = |path, value: Value| json!([{"op": "inc", "path": "balance", "value": 1}, {"op": "inc", "path": path, "value": value}]);
    for (member, value, code, text) in [
        (
            "if",
            json!(["balance > 0", "balance > 100"]),
            Code::ConditionFailed,
            "if[1] `balance > 100` is false: the value is 100",
        ),
        ("if", json!(["balanse != 0"]), Code::BadOperation, "no such field"),
        ("if", json!(["balance != ten"]), Code::BadOperation, "not a number"),
        ("if", json!(["ends != soon"]), Code::BadOperation, "not a timestamp"),
        ("ifVersion", json!(9), Code::VersionConflict, "is at version 1"),
        ("ifExists", json!(false), Code::Exists, "exists"),
        (
            "ops",
            inc("balance", json!(i64::MAX)),
            Code::BadOperation,
            "ops[1] `inc balance`: 101 + ",
        ),
        (
            "ops",
            inc("balance.x", json!(1)),
            Code::BadOperation,
            "ops[1] `inc balance.x`",
        ),
        ("ops", inc("balance", json!(0.5)), Code::AgainstSchema, "balance"),
        ("ops", inc("balance", json!(900)), Code::AgainstSchema, "balance"),
        (
            "confirm",
            json!([{"reservation": 1}]),
            Code::NoSuchOperation,
            "confirm[0]",
        ),
        (
            "reset",
            json!([{"resource": "balance"}]),
            Code::BadOperation,
            "reset[0]",
        ),
        (
            "send",
            json!([{"to": "nowhere/x", "action": "put"}]),
            Code::NoService,
            "nowhere",
        ),
    ] {
        let mut commit = transfer("b", 1);
        commit[member] = value;
        bank.refuses("a", commit, code, text);
    }
    bank.refuses("missing", transfer("b", 1), Code::NotFound, "campaign/missing");
    assert_eq!(bank.balances(), [100, 100]);
}

#[test]
fn a_retry_returns_the_document_of_the_first_answer() {
    let mut bank = Bank::new();
    let increment = json!({"ops": [{"op": "inc", "path": "balance", "value": 1}], "return": true});
    let before = bank.requests;
    let mut run = || {
        bank.requests = before;
        (0..20)
            .map(|_| bank.commit("a", increment.clone()).document.unwrap())
            .collect::<Vec<_>>()
    };
    assert_eq!(run(), run());
    assert_eq!(bank.balances(), [120, 100]);
}

#[test]
fn pools_confirm_in_part_refund_and_reset() {
    let mut bank = Bank::new();
    assert_eq!(bank.outcome(reserve(&[40, 30, 20])), MessageState::Applied);
    assert_eq!(bank.outcome(reserve(&[11])), rejected("10 of 100 are left"));
    bank.refuses(
        "a",
        json!({"confirm": [{"reservation": 1}, {"reservation": 4}]}),
        Code::OperationIsOver,
        "confirm[1]",
    );
    bank.refuses(
        "a",
        json!({"confirm": [{"reservation": 1, "amount": 41}]}),
        Code::BadOperation,
        "holds 40",
    );
    assert_eq!(bank.pool(), (90, 0));
    bank.commit(
        "a",
        json!({"confirm": [{"reservation": 1, "amount": 25}], "cancel": [{"reservation": 2}, {"reservation": 4}]}),
    );
    assert_eq!(bank.pool(), (20, 25));

    let refund = |number, amount| json!({"reservation": number, "amount": amount});
    bank.refuses(
        "a",
        json!({"refund": [refund(1, 20), refund(1, 6)]}),
        Code::BadOperation,
        "has 5 left",
    );
    assert_eq!(bank.outcome(json!({"refund": [refund(1, 10)]})), MessageState::Applied);
    assert_eq!(bank.pool(), (20, 15));

    bank.refuses(
        "b",
        json!({"reset": [{"resource": "budget", "confirmed": 81}]}),
        Code::PoolInUse,
        "cannot be 100",
    );
    bank.commit("b", json!({"reset": [{"resource": "budget"}], "patch": {"budget": 20}}));
    bank.commit("a", json!({"confirm": [{"reservation": 3}]}));
    assert_eq!(bank.outcome(json!({"refund": [refund(1, 5)]})).name(), "rejected");
    assert_eq!(bank.pool(), (0, 20));
    bank.commit("a", json!({"refund": [{"reservation": 3}]}));
    assert_eq!(bank.pool(), (0, 0));
    let amounts = bank
        .reservations()
        .items
        .into_iter()
        .map(|item| (item.operation.operation, item.confirmed, item.refunded));
    assert_eq!(
        amounts.collect::<Vec<_>>(),
        [(4, 0, 0), (1, 25, 10), (2, 0, 0), (3, 20, 20)]
    );
}

#[test]
fn outcomes_of_reservations_are_kept_or_counted() {
    let mut bank = Bank::new();
    bank.commit("a", reserve(&[101; 40]));
    bank.refuses(
        "a",
        json!({"confirm": [{"reservation": 1}]}),
        Code::OperationIsOver,
        "is declined",
    );
    bank.commit("a", json!({"forget": [{"reservation": 40}]}));
    let kept = bank.reservations();
    assert_eq!((kept.items.len(), kept.forgotten), (39, 1));
    bank.commit("a", reserve(&[101; 970]));
    let kept = bank.reservations();
    assert_eq!((kept.items.len(), kept.forgotten), (1_000, 10));
}

#[test]
fn an_outcome_is_kept_while_its_refund_is_under_way() {
    let mut bank = Bank::new();
    // More than the search for an outcome to drop reads one by one.
    let all = Vec::from_iter((1..=40).map(|number| json!({"reservation": number})));
    bank.commit("a", reserve(&[1; 40]));
    bank.commit("a", json!({"confirm": all}));
    bank.operate("a", "b", ActivityAction::Park);
    bank.commit("a", json!({"refund": all}));
    let declined = json!({"holder": "campaign/none", "resource": "budget", "amount": 1, "ttlSeconds": 60});
    bank.commit("a", json!({"reserve": vec![declined; 1_000]}));
    bank.operate("a", "b", ActivityAction::Unpark);
    bank.cluster.run(40);
    let kept = bank.reservations();
    let refunded = kept.items.iter().filter(|outcome| outcome.refunded == 1);
    assert_eq!((refunded.count(), kept.forgotten), (40, 40));
}

#[test]
fn only_a_message_with_an_effect_is_reported_as_applied() {
    let mut bank = Bank::new();
    let merge = |to: &str, count| json!({"send": [{"to": vec![format!("campaign/{to}"); count], "action": "merge", "data": {"balance": 0}}]});
    let applied = bank.commit("a", merge("b", 1));
    let refused = bank.commit("a", merge("b", 20));
    assert_eq!(
        [bank.state(&applied), bank.state(&refused)],
        [MessageState::Applied, rejected("it is empty")]
    );

    bank.operate("b", "a", ActivityAction::Park);
    assert_eq!(bank.outcome(merge("b", 1)), MessageState::Pending);
    assert_eq!(
        bank.history()
            .iter()
            .filter(|state| **state == TraceState::Applied)
            .count(),
        1
    );
    bank.operate("b", "a", ActivityAction::Unpark);

    bank.operate("a", "b", ActivityAction::Park);
    let cancelled = bank.commit("a", merge("b", 1));
    let number = cancelled.written.sent[0].number;
    bank.operate("a", "b", ActivityAction::Cancel { number });
    bank.operate("a", "b", ActivityAction::Unpark);
    assert_eq!(bank.state(&cancelled).name(), "cancelled");

    bank.commit("a", merge("b", 1_000));
    assert_eq!(bank.state(&refused), MessageState::Delivered);
    assert_eq!(bank.outcome(transfer("b", 1)), MessageState::Applied);
}
