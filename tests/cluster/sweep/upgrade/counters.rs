//! Calls, timers and waiting messages that cross an upgrade. A lost or doubled call or tick is a panic.
use std::time::{Duration, UNIX_EPOCH};

use isx::client::worker::{Entity, HandlerError, Message, Worker};
use isx::client::{Client, ClientError};
use isx::protocol::commit::Commit;
use isx::protocol::id::RequestId;
use isx::protocol::timer::{Schedule, Timer};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::sync::watch;
use tokio::task::JoinHandle;

use crate::support::{PATIENCE, Wait};

pub const SCHEMA: &str = r#"
service = "counter"
fields.calls = { type = "integer", default = 0 }
fields.ticks = { type = "integer", default = 0 }
fields.first_tick = { type = "integer", default = 0 }
fields.last_tick = { type = "integer", default = 0 }
handler.add = { timeout = "5s" }
handler.tick = { timeout = "5s" }
handler.late = {}
timer.tick = { cron = "* * * * * *", missed = "all" }
"#;

/// `busy` gets calls and ticks throughout. The inbox of `held` is blocked by messages for which no worker runs until the end.
const KEYS: [&str; 2] = ["busy", "held"];
const PACE: Duration = Duration::from_millis(50);

#[derive(Debug, Default, Serialize, Deserialize)]
struct Counter {
    calls: u64,
    ticks: u64,
    /// The due times of ticks, in seconds.
    first_tick: u64,
    last_tick: u64,
}

async fn add(counter: &mut Entity<Counter>, _: Message<Value>) -> Result<u64, HandlerError> {
    counter.state.calls += 1;
    Ok(counter.state.calls)
}

async fn tick(counter: &mut Entity<Counter>, message: Message<Value>) -> Result<(), HandlerError> {
    let (_, due) = message.timer.expect("a timer sent it");
    let state = &mut counter.state;
    state.last_tick = due.duration_since(UNIX_EPOCH).expect("a time").as_secs();
    if state.ticks == 0 {
        state.first_tick = state.last_tick;
    }
    state.ticks += 1;
    Ok(())
}

pub struct Counters {
    client: Client,
    is_over: watch::Sender<bool>,
    caller: JoinHandle<()>,
    worker: JoinHandle<Result<(), ClientError>>,
    held: Vec<RequestId>,
}

impl Counters {
    /// The service `counter` must exist, with [`SCHEMA`].
    pub async fn start(client: Client) -> Self {
        let far = Timer::new("far", Schedule::after(Duration::from_secs(86_400))).sending("add", "{}");
        let mut held = Vec::new();
        for key in KEYS {
            let commit = Commit::new().put("{}").set_timer(far.clone());
            client.commit("counter", key, commit).await.expect("written");
        }
        for _ in 0..3 {
            let call = client.call("counter", "held", "late", &json!({}));
            held.push(call.queue().await.expect("queued"));
        }
        let worker = Worker::new(client.clone())
            .handler("counter", "add", add)
            .handler("counter", "tick", tick);
        let is_over = watch::Sender::new(false);
        Self {
            caller: tokio::spawn(call(client.clone(), is_over.subscribe())),
            worker: tokio::spawn(worker.run()),
            client,
            is_over,
            held,
        }
    }

    /// Waits until calls and ticks have made progress.
    pub async fn advance(&self, stage: &str) {
        let (wait, before) = (Wait::start(), self.read("busy").await);
        loop {
            let now = self.read("busy").await;
            assert!(!self.caller.is_finished(), "{stage}: the caller failed");
            assert!(!self.worker.is_finished(), "{stage}: the worker failed");
            if now.calls >= before.calls + 5 && now.ticks > before.ticks {
                return println!("{stage}: {now:?}");
            }
            wait.pause(format!("{stage}: {now:?}")).await;
        }
    }

    /// Handles the messages that have waited since the start, and the ticks behind them.
    pub async fn finish(self) {
        let last_tick = self.read("busy").await.last_tick;
        let late = tokio::spawn(Worker::new(self.client.clone()).handler("counter", "late", add).run());
        for (&request, count) in self.held.iter().zip(1..) {
            let reply = self.client.reply::<u64>("counter", "held", request, PATIENCE).await;
            assert_eq!(reply.expect("a reply").value, count);
        }
        let wait = Wait::start();
        while self.read("held").await.last_tick < last_tick {
            wait.pause("the ticks of `held` are behind").await;
        }
        for key in KEYS {
            let timers = self.client.timers("counter", key).await.expect("the timers");
            let mut names = Vec::from_iter(timers.into_iter().map(|scheduled| scheduled.timer.name));
            names.sort();
            assert_eq!(names, ["far", "tick"], "{key}");
        }
        self.is_over.send_replace(true);
        self.caller.await.expect("the caller's checks hold");
        self.worker.abort();
        late.abort();
    }

    /// Also checks that each second has had exactly one tick.
    async fn read(&self, key: &str) -> Counter {
        let entity = self.client.get("counter", key).await.expect("no request fails");
        let counter: Counter = serde_json::from_slice(&entity.expect("it exists").document).expect("a counter");
        let seconds = counter.last_tick - counter.first_tick + 1;
        assert!(counter.ticks == 0 || counter.ticks == seconds, "{key}: {counter:?}");
        counter
    }
}

async fn call(client: Client, is_over: watch::Receiver<bool>) {
    let mut calls = 0;
    while !*is_over.borrow() {
        tokio::time::sleep(PACE).await;
        calls += 1;
        let call = client.call("counter", "busy", "add", &json!({})).wait(PATIENCE);
        assert_eq!(call.reply::<u64>().await.expect("no call fails").value, calls);
    }
}
