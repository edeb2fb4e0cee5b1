//! Runs the messages of one leased entity, and commits their results.
use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::task::{JoinError, JoinSet};
use tokio::time::{Instant, timeout, timeout_at};

use super::Worker;
use super::handler::{HandlerError, Input, Output};
use super::lease::Lease;
use crate::ClientError;
use isx_protocol::id::RequestId;
use isx_protocol::inbox::{self, Assignment, HandlerName, HandlerResult, InboxWrite, Outcome, Task};

/// No further message of a batch starts after this, so that other entities get their turn.
const BATCH_TIME: Duration = Duration::from_millis(250);
/// A result waits at most this long for those of later messages.
const RESULT_DELAY: Duration = Duration::from_millis(50);

/// Makes the tasks of one entity run one after the other. A cluster that has lost a lease hands its messages out again.
#[derive(Default)]
pub(super) struct Turns(Mutex<BTreeMap<(String, String), Turn>>);

type Turn = Arc<tokio::sync::Mutex<Settled>>;

/// The writes of a task that the cluster has answered.
#[derive(Default)]
struct Settled {
    committed: Vec<RequestId>,
    /// The first message of the last write, its failures, and the version.
    last_run: Option<(RequestId, u32, u64)>,
}

impl Settled {
    /// Whether this task was handed out before the results arrived. They have then ended its lease too.
    fn covers(&self, task: &Task) -> bool {
        task.messages.first().is_none_or(|first| {
            self.committed.contains(&first.id) || self.last_run == Some((first.id, first.failures, task.version))
        })
    }
}

/// With `start`, it waits for that signal.
pub(super) async fn run(worker: Arc<Worker>, assignment: Assignment, start: Option<oneshot::Receiver<()>>) {
    let (task, lease) = (&assignment.task, Lease::new(&worker.client, &assignment.task));
    let turns = || worker.turns.0.lock().unwrap_or_else(PoisonError::into_inner);
    let entity = (task.service.clone(), task.key.clone());
    let turn = turns().entry(entity.clone()).or_default().clone();
    let work = async {
        if let Some(start) = start {
            let _ = start.await;
        }
        let mut settled = turn.lock().await;
        if settled.covers(task) {
            return;
        }
        if worker.is_stopping() || lease.lost.is_cancelled() {
            lease.extend(0).await;
            return;
        }
        let mut batch = Batch {
            lease: &lease,
            version: task.version,
            results: Vec::new(),
            settled: &mut settled,
        };
        batch.run(&worker, &assignment).await;
    };
    tokio::select! {
        biased;
        () = work => {}
        never = lease.keep() => match never {},
    }
    let mut turns = turns();
    drop(turn);
    if turns.get(&entity).is_some_and(|turn| Arc::strong_count(turn) == 1) {
        turns.remove(&entity);
    }
}

struct Batch<'t> {
    lease: &'t Lease<'t>,
    version: u64,
    /// Those that are not sent yet.
    results: Vec<HandlerResult>,
    settled: &'t mut Settled,
}

impl Batch<'_> {
    async fn run(&mut self, worker: &Worker, assignment: &Assignment) {
        let task = &assignment.task;
        let (mut document, began, mut send_at) = (task.document.clone(), Instant::now(), None);
        for message in &task.messages {
            let input = Input {
                service: task.service.clone(),
                key: task.key.clone(),
                document: document.clone(),
                defaults: assignment.defaults.clone(),
                message: message.clone(),
                cancellation: self.lease.lost.clone(),
            };
            let mut running = pin!(run_message(worker, input, task.timeout_ms));
            let result = match send_at {
                Some(at) if let Ok(result) = timeout_at(at, &mut running).await => result,
                None => running.await,
                Some(_) => {
                    send_at = None;
                    match tokio::join!(running, self.commit(true)) {
                        (result, true) => result,
                        (_, false) => return,
                    }
                }
            };
            let (outcome, is_last) = match result {
                Ok(Output {
                    commit,
                    reply,
                    document: next,
                }) => {
                    // The node adds the schema's defaults to a new entity, so the copy here would be incomplete.
                    let is_last = document.is_none() || next.is_none();
                    document = next;
                    (Outcome::Done { commit, reply }, is_last)
                }
                Err(HandlerError::Refused(reason)) => (Outcome::Refused(reason), false),
                Err(HandlerError::Failed(reason)) => (Outcome::Failed(reason), true),
            };
            let (id, failures) = (message.id, message.failures);
            self.results.push(HandlerResult { id, failures, outcome });
            if is_last || worker.is_stopping() || self.lease.lost.is_cancelled() || began.elapsed() > BATCH_TIME {
                break;
            }
            send_at = send_at.or(assignment.takes_early_results.then(|| Instant::now() + RESULT_DELAY));
        }
        self.commit(false).await;
    }

    /// Returns whether all results were committed. The node hands out again whatever is not, so errors are only logged.
    async fn commit(&mut self, is_early: bool) -> bool {
        let (lease, version, count) = (self.lease, self.version, self.results.len());
        let mut results = std::mem::take(&mut self.results);
        let Some((id, failures)) = results.first().map(|first| (first.id, first.failures)) else {
            return true;
        };
        inbox::screen(&mut results, &mut |_| Ok(()));
        let mut answer = match is_early && results.len() == count {
            true => lease.send(InboxWrite::EarlyResults { version, results }).await,
            false => lease.send(InboxWrite::Results { version, results }).await,
        };
        // Otherwise the lease would expire, and that reason would hide this one.
        if let Err(error @ (ClientError::Refused(_) | ClientError::Encode(_))) = &answer {
            let outcome = Outcome::Failed(inbox::reason_text(&format!("cannot commit the result: {error}")));
            let results = vec![HandlerResult { id, failures, outcome }];
            answer = lease.send(InboxWrite::Results { version, results }).await;
        }
        let (
            Task {
                service, key, messages, ..
            },
            mut is_whole,
        ) = (lease.task, false);
        match answer {
            Ok((receipt, new_version)) => {
                if let Some(error) = &receipt.error {
                    tracing::warn!(service, key, error, "an attempt failed");
                }
                let committed = messages.iter().take(lease.front());
                self.settled.committed = committed.map(|message| message.id).collect();
                self.settled.last_run = Some((id, failures, version));
                self.version = new_version.unwrap_or(version);
                is_whole = receipt.committed as usize == count;
            }
            Err(error) => tracing::warn!(service, key, %error, "cannot commit results"),
        }
        if is_early && !is_whole {
            lease.lost.cancel();
        }
        is_whole
    }
}

/// The handler is a task of its own, which isolates a panic and lets renewals continue on another thread while it computes.
async fn run_message(worker: &Worker, input: Input, timeout_ms: u32) -> Result<Output, HandlerError> {
    let name = HandlerName::new(&input.service, &input.message.handler);
    let Some(handler) = worker.handlers.get(&name) else {
        return Err(HandlerError::fail(format!("the worker has no handler {name}")));
    };
    let (mut running, limit) = (JoinSet::new(), Duration::from_millis(timeout_ms.into()));
    running.spawn(handler(input));
    match timeout(limit, running.join_next()).await {
        Ok(Some(Ok(result))) => result,
        Ok(Some(Err(error))) => Err(HandlerError::fail(panic_text(error))),
        Ok(None) | Err(_) => Err(HandlerError::fail(format!(
            "the handler exceeded its timeout of {limit:?}"
        ))),
    }
}

fn panic_text(error: JoinError) -> String {
    let Ok(payload) = error.try_into_panic() else {
        return "the handler was cancelled".to_owned();
    };
    let text = payload.downcast_ref::<String>().map(String::as_str);
    let text = text.or_else(|| payload.downcast_ref::<&str>().copied());
    format!("the handler panicked: {}", text.unwrap_or("no message"))
}
