//! Calls, timers and the Rust worker against real nodes.
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, SystemTime};

use isx::client::worker::{Entity, HandlerError, Message, Worker};
use isx::client::{CallError, Client, ClientError};
use isx::protocol::error::Code;
use isx::protocol::id::RequestId;
use isx::protocol::inbox::{InboxQuery, InboxResponse, InboxView};
use isx::protocol::request::{Request, Response};
use isx::protocol::timer::{Schedule, Timer};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::sync::{Semaphore, oneshot};
use tokio::task::{JoinHandle, JoinSet};

use crate::support::{Cluster, PATIENCE, Sandbox, test, until};

mod sweep;

const ACCOUNT: &str = r#"
service = "account"
fields.balance = { type = "integer", default = 0 }
fields.owner = { type = "string" }

[handler.add]
create = true
timeout = "10m"
params.amount = { type = "integer", required = true }

[handler.flaky]
create = true
backoff = "10ms"

[handler.stuck]
create = true
timeout = "1s"
attempts = 1
"#;

#[derive(Default, Serialize, Deserialize)]
struct Account {
    balance: i64,
}

#[derive(Serialize, Deserialize)]
struct Amount {
    amount: i64,
}

async fn add(account: &mut Entity<Account>, message: Message<Amount>) -> Result<i64, HandlerError> {
    account.state.balance += message.data.amount;
    match account.state.balance {
        ..0 => Err(HandlerError::refuse("insufficient funds")),
        balance => Ok(balance),
    }
}

fn create_service(cluster: &Cluster, service: &str, schema: &str) {
    std::fs::write(cluster.home.path("schema.toml"), schema).unwrap();
    let create = format!("isxctl service create {service} --schema schema.toml --timeout 60s");
    cluster.home.sh(&format!("{create}; await serving"));
}

async fn start() -> (Cluster, Client) {
    let cluster = Cluster::start();
    create_service(&cluster, "account", ACCOUNT);
    let client = cluster.client().await;
    (cluster, client)
}

struct Running {
    shutdown: oneshot::Sender<()>,
    ended: JoinHandle<Result<(), ClientError>>,
}

impl Running {
    fn start(worker: Worker) -> Self {
        let (shutdown, signal) = oneshot::channel();
        let ended = tokio::spawn(worker.run_until(signal));
        Self { shutdown, ended }
    }

    async fn stop(self) {
        drop(self.shutdown);
        self.ended.await.unwrap().unwrap();
    }
}

async fn inbox(client: &Client, service: &str, key: &str) -> InboxView {
    let (service, key, query) = (service.to_owned(), key.to_owned(), InboxQuery::Show { limit: 10 });
    match client.request(Request::Inbox { service, key, query }).await.unwrap() {
        Response::Inbox(ref answer) if let InboxResponse::View(view) = &**answer => view.clone(),
        other => panic!("{other:?}"),
    }
}

async fn document(client: &Client, key: &str) -> Value {
    let entity = client.get("account", key).await.unwrap();
    entity.map_or(Value::Null, |entity| serde_json::from_slice(&entity.document).unwrap())
}

async fn call_add(client: &Client, key: &str, amount: i64) -> Result<i64, CallError> {
    Ok(client
        .call("account", key, "add", &Amount { amount })
        .reply()
        .await?
        .value)
}

async fn queue_add(client: &Client, key: &str, amount: i64) -> RequestId {
    client
        .call("account", key, "add", &Amount { amount })
        .queue()
        .await
        .unwrap()
}

async fn fetch(client: &Client, key: &str, id: RequestId) -> Result<i64, CallError> {
    Ok(client.reply("account", key, id, PATIENCE).await?.value)
}

#[test]
fn calls_are_answered_refused_and_fetched_by_id() {
    test(async {
        let (_cluster, client) = start().await;
        let hour = Duration::from_secs(3_600);
        client
            .put_for("account", "a", r#"{"owner":"Ada"}"#, hour)
            .await
            .unwrap();

        let id = RequestId::random();
        let first = || client.call("account", "a", "add", &Amount { amount: 30 }).id(id);
        let unserved = first().wait(Duration::from_millis(50)).reply::<i64>().await;
        assert!(
            matches!(unserved, Err(CallError::Queued(queued)) if queued == id),
            "{unserved:?}"
        );
        // These three share a batch, in which the refused change must not reach the last message.
        let (refused, last) = (queue_add(&client, "a", -31).await, queue_add(&client, "a", -10).await);

        let worker = Running::start(Worker::new(client.clone()).handler("account", "add", add));
        assert_eq!(fetch(&client, "a", last).await.unwrap(), 20);
        let refused = fetch(&client, "a", refused).await;
        assert!(
            matches!(&refused, Err(CallError::Refused(why)) if why == "insufficient funds"),
            "{refused:?}"
        );
        let repeated = first().reply::<i64>().await.unwrap();
        assert_eq!((repeated.request, repeated.version, repeated.value), (id, 2, 30));
        assert_eq!(call_add(&client, "a", 1).await.unwrap(), 21);
        assert_eq!(document(&client, "a").await, json!({"owner": "Ada", "balance": 21}));
        assert!(client.get("account", "a").await.unwrap().unwrap().expires_ms.is_some());

        let refused = call_add(&client, "absent", -1).await;
        assert!(matches!(refused, Err(CallError::Refused(_))), "{refused:?}");
        assert_eq!(document(&client, "absent").await, Value::Null);
        let unknown = fetch(&client, "a", RequestId::random()).await;
        assert!(matches!(unknown, Err(CallError::NotFound(_))), "{unknown:?}");
        let invalid = client.call("account", "a", "add", &()).queue().await;
        let Err(CallError::Client(ClientError::Refused(error))) = invalid else {
            panic!("{invalid:?}")
        };
        assert_eq!(error.code, Code::AgainstSchema);

        let lost = Worker::new(client.clone()).handler("nowhere", "add", add).run().await;
        assert_eq!(lost.unwrap_err().wire().map(|error| error.code), Some(Code::NoService));
        worker.stop().await;
    });
}

#[test]
fn errors_panics_invalid_results_and_timeouts_are_failed_attempts() {
    test(async {
        let (_cluster, client) = start().await;
        let (reader, reasons) = (client.clone(), Arc::new(std::sync::Mutex::new(Vec::new())));
        let seen = reasons.clone();
        let flaky = async move |account: &mut Entity<Value>, message: Message<()>| {
            let front = inbox(&reader, "account", "a").await.messages.remove(0);
            assert_eq!(front.id, message.id);
            seen.lock().unwrap().extend(front.error);
            account.state["balance"] = (account.state["balance"].as_i64().unwrap_or(0) + 1).into();
            match message.attempt {
                1 => _ = "x".parse::<u32>()?,
                2 => panic!("on purpose"),
                3 => account.state["balance"] = "text".into(),
                4 => account.state["owner"] = "x".repeat(20 << 20).into(),
                _ => {}
            }
            Ok(message.attempt)
        };
        let stuck = async |_: &mut Entity<Value>, _: Message<()>| std::future::pending::<Result<(), _>>().await;
        let worker = Worker::new(client.clone()).handler("account", "flaky", flaky);
        let worker = Running::start(worker.handler("account", "stuck", stuck));

        client.call("account", "b", "stuck", &()).queue().await.unwrap();
        let reply = client.call("account", "a", "flaky", &()).reply::<u32>().await.unwrap();
        assert_eq!((reply.value, reply.version), (5, 1));
        assert_eq!(document(&client, "a").await, json!({"balance": 1}));
        let reasons = reasons.lock().unwrap().clone();
        for part in ["invalid digit", "panicked: on purpose", "balance", "limit"] {
            assert!(
                reasons.iter().any(|reason| reason.contains(part)),
                "{part}: {reasons:?}"
            );
        }

        until("a parked message", async || {
            inbox(&client, "account", "b").await.messages[0].is_parked
        })
        .await;
        let reason = inbox(&client, "account", "b").await.messages.remove(0).error.unwrap();
        assert!(reason.contains("timeout"), "{reason}");
        worker.stop().await;
    });
}

#[test]
fn a_hot_entity_is_handled_in_order_and_in_batches() {
    test(async {
        let (cluster, client) = start().await;
        client.put("account", "hot", "{}").await.unwrap();
        let mut calls = JoinSet::new();
        for _ in 0..300 {
            let client = client.clone();
            calls.spawn(async move { call_add(&client, "hot", 1).await.unwrap() });
        }
        let queued = async || {
            inbox(&client, "account", "hot")
                .await
                .summary
                .map(|summary| summary.messages)
        };
        until("all calls", async || queued().await == Some(300)).await;

        let own = [cluster.client().await, cluster.client().await];
        let workers = own
            .clone()
            .map(|client| Running::start(Worker::new(client).handler("account", "add", add)));
        let mut balances = calls.join_all().await;
        balances.sort_unstable();
        assert_eq!(balances, Vec::from_iter(1..=300));
        assert_eq!(document(&client, "hot").await, json!({"balance": 300}));
        JoinSet::from_iter(workers.map(Running::stop)).join_all().await;
        let writes: u64 = own.iter().map(|client| client.counters().changes).sum();
        assert!((5..100).contains(&writes), "{writes} writes of results");
    });
}

#[test]
fn a_slow_handler_keeps_its_lease_and_finishes_during_a_shutdown() {
    test(async {
        let (cluster, client) = start().await;
        client.put("account", "a", "{}").await.unwrap();
        let (first, second) = (queue_add(&client, "a", 1).await, queue_add(&client, "a", 2).await);
        let (runs, gate) = (Arc::new(AtomicU32::new(0)), Arc::new(Semaphore::new(0)));
        let (counted, held) = (runs.clone(), gate.clone());
        let slow = async move |account: &mut Entity<Account>, message: Message<Amount>| {
            counted.fetch_add(1, Ordering::Relaxed);
            // The lease lasts five seconds.
            tokio::time::sleep(Duration::from_millis(6_500)).await;
            counted.fetch_add(10, Ordering::Relaxed);
            drop(held.acquire().await);
            add(account, message).await
        };
        let Running { shutdown, ended } = Running::start(Worker::new(client.clone()).handler("account", "add", slow));
        until("the lease to be outlasted", async || runs.load(Ordering::Relaxed) > 10).await;
        assert_eq!(inbox(&client, "account", "a").await.messages[0].failures, 0);
        let why = tokio::task::spawn_blocking(move || (cluster.home.run("isxctl why account/a").out, cluster));
        let (why, _cluster) = why.await.unwrap();
        assert!(why.contains("is for account.add: the message is running"), "{why}");

        drop(shutdown);
        // The open pull may still receive this one.
        let third = queue_add(&client, "b", 4).await;
        assert!(!ended.is_finished());
        gate.add_permits(1);
        ended.await.unwrap().unwrap();
        assert_eq!(runs.load(Ordering::Relaxed), 11);
        assert_eq!(document(&client, "a").await, json!({"balance": 1}));
        assert_eq!(fetch(&client, "a", first).await.unwrap(), 1);

        let attempt = async |_: &mut Entity<Account>, message: Message<()>| Ok(message.attempt);
        let next = Running::start(Worker::new(client.clone()).handler("account", "add", attempt));
        assert_eq!(fetch(&client, "a", second).await.unwrap(), 1);
        assert_eq!(fetch(&client, "b", third).await.unwrap(), 1);
        next.stop().await;
    });
}

#[test]
fn a_handler_sets_timers_and_sends_messages() {
    test(async {
        let (_cluster, client) = start().await;
        let arm = async |account: &mut Entity<Account>, message: Message<()>| {
            match message.timer {
                None => {
                    let soon = Timer::new("soon", Schedule::after(Duration::from_millis(100)));
                    account.set_timer(soon.sending("flaky", "{}"));
                    account.set_timer(Timer::new("flaky", Schedule::after(Duration::from_secs(3_600))));
                }
                Some((name, _)) => account.send("account", &name, "add", &Amount { amount: 7 })?,
            }
            Ok(())
        };
        let worker = Worker::new(client.clone()).handler("account", "flaky", arm);
        let worker = Running::start(worker.handler("account", "add", add));
        client.call("account", "a", "flaky", &()).reply::<()>().await.unwrap();
        until("the message", async || {
            document(&client, "soon").await == json!({"balance": 7})
        })
        .await;

        let timers = client.timers("account", "a").await.unwrap();
        let [left] = &timers[..] else { panic!("{timers:?}") };
        let minutes = left.next.unwrap().duration_since(SystemTime::now()).unwrap().as_secs() / 60;
        assert!(
            left.timer.name == "flaky" && !left.is_declared && (55..=60).contains(&minutes),
            "{left:?}"
        );
        worker.stop().await;
    });
}

#[test]
fn a_caller_gets_the_cause_and_a_running_handler_learns_of_a_cancel() {
    test(async {
        let (_cluster, client) = start().await;
        let call = || client.call("account", "a", "add", &Amount { amount: 1 });
        let unserved = call().wait(Duration::ZERO).invoke::<i64>().await;
        let Err(CallError::Pending(pending)) = unserved else {
            panic!("{unserved:?}")
        };
        assert!(pending.to_string().contains("no worker"), "{pending}");

        let steps = Arc::new(AtomicU32::new(0));
        let counted = steps.clone();
        let endless = async move |account: &mut Entity<Account>, message: Message<Amount>| {
            counted.fetch_add(1, Ordering::Relaxed);
            message.cancellation.cancelled().await;
            counted.fetch_add(1, Ordering::Relaxed);
            add(account, message).await
        };
        let worker = Running::start(Worker::new(client.clone()).handler("account", "add", endless));
        until("the handler to start", async || steps.load(Ordering::Relaxed) == 1).await;
        assert!(pending.handle.cancel().await.unwrap());
        until("the handler to stop", async || steps.load(Ordering::Relaxed) == 2).await;
        let late = call().deadline(Duration::from_millis(300)).invoke::<i64>().await;
        assert!(
            matches!(&late, Err(CallError::Refused(why)) if why.contains("deadline")),
            "{late:?}"
        );
        worker.stop().await;
        assert_eq!(document(&client, "a").await, Value::Null);
    });
}

#[test]
fn isxctl_checks_schemas_against_stored_work_and_cancels_calls() {
    let script = r#"isxctl dev up --nodes 1 > /dev/null; await serving
        schema() { printf '%s\n' 'service = "job"' "$@" > job.toml; }
        apply() { isxctl schema apply -f job.toml --timeout 60s "$@"; }
        schema 'handler.run.params.old.type = "integer"' 'handler.ring = {}' 'handler.unused = {}'
        isxctl service create job --replicas 1 --schema job.toml --timeout 60s
        isxctl entity job commit a --data '{"put":{},"timers":[{"name":"ring","afterSeconds":86400}]}'
        for n in 1 2; do isxctl entity job call a run --data '{"old":1}' --no-wait; done

        schema 'handler.run.params = { old.type = "integer", new.type = "integer" }' 'handler.ring = {}'; apply
        schema 'handler.run.params.old.type = "integer"'; fails 5 '1 timer would not fit' apply
        schema 'handler.run.params.new.type = "integer"' 'handler.ring = {}'
        fails 5 '2 waiting messages would not fit' apply
        apply --allow-breaking --yes
        [ "$(isxctl entity job inbox a -o name | wc -l)" = 2 ]

        id=r-00000000000000000000000010; isxctl entity job call a ring --no-wait --request-id $id
        isxctl entity job cancel a $id --dry-run; fails 8 'stays queued' isxctl entity job reply a $id --no-wait
        isxctl entity job cancel a $(isxctl entity job inbox a -o name | tail -1); fails 5 cancelled isxctl entity job reply a $id --no-wait"#;
    Sandbox::empty().sh(script);
}
