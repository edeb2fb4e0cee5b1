//! Runs the messages of one leased entity, and commits their results.
use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::task::{JoinError, JoinSet};
use tokio::time::{sleep, timeout};

use super::Worker;
use super::handler::{HandlerError, Input, Output};
use crate::calls::inbox_query;
use crate::{Client, ClientError, unexpected};
use isx_protocol::id::RequestId;
use isx_protocol::inbox::{
    self, HandlerName, HandlerResult, InboxQuery, InboxResponse, InboxWrite, Outcome, ResultsReceipt, Task,
};
use isx_protocol::request::{Condition, Request, Write};

/// No further message of a batch starts after this, so that slow handlers do not delay the first replies.
const BATCH_TIME: Duration = Duration::from_millis(250);
/// Results are resent for at least this long, which covers an election.
const COMMIT_LIMIT: Duration = Duration::from_secs(10);
/// Time limit of a renewal or a return.
const EXTEND_LIMIT: Duration = Duration::from_secs(2);

pub(super) async fn run(worker: Arc<Worker>, task: Task) {
    let client = &worker.client;
    if worker.is_stopping() {
        return extend(client, &task, 0).await;
    }
    let work = async { commit(client, &task, run_batch(&worker, &task).await).await };
    tokio::select! {
        biased;
        () = work => {}
        never = keep_lease(client, &task) => match never {},
    }
}

async fn run_batch(worker: &Worker, task: &Task) -> Vec<HandlerResult> {
    let (mut results, mut document, began) = (Vec::new(), task.document.clone(), Instant::now());
    for message in &task.messages {
        let input = Input {
            service: task.service.clone(),
            key: task.key.clone(),
            document: document.clone(),
            message: message.clone(),
        };
        let (outcome, is_last) = match run_message(worker, input, task.timeout_ms).await {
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
        results.push(HandlerResult { id, failures, outcome });
        if is_last || worker.is_stopping() || began.elapsed() > BATCH_TIME {
            break;
        }
    }
    inbox::screen(&mut results, &mut |_| Ok(()));
    results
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

/// The node hands out again whatever is not committed, so errors are only logged.
async fn commit(client: &Client, task: &Task, results: Vec<HandlerResult>) {
    let mut receipt = send(client, task, results).await;
    // Otherwise the lease would expire, and that reason would hide this one.
    if let (Err(error @ (ClientError::Refused(_) | ClientError::Encode(_))), Some(first)) =
        (&receipt, task.messages.first())
    {
        let failure = HandlerResult {
            id: first.id,
            failures: first.failures,
            outcome: Outcome::Failed(inbox::reason_text(&format!("cannot commit the result: {error}"))),
        };
        receipt = send(client, task, vec![failure]).await;
    }
    let (service, key) = (&task.service, &task.key);
    match receipt {
        Ok(ResultsReceipt { error: None, .. }) => {}
        Ok(ResultsReceipt { error: Some(error), .. }) => tracing::warn!(service, key, error, "an attempt failed"),
        Err(error) => tracing::warn!(service, key, %error, "cannot commit results"),
    }
}

async fn send(client: &Client, task: &Task, results: Vec<HandlerResult>) -> Result<ResultsReceipt, ClientError> {
    let version = task.version;
    let write = Write {
        service: task.service.clone(),
        key: task.key.clone(),
        id: RequestId::unnumbered(fastrand::u128(..)),
        condition: Condition::Always,
        change: InboxWrite::Results { version, results }.into(),
    };
    let limit = client.timeout().max(COMMIT_LIMIT);
    match client.ask_inbox(Request::Write(write), limit).await? {
        InboxResponse::Receipt(receipt) => Ok(receipt),
        _ => Err(unexpected("results")),
    }
}

/// A lost lease does not stop the handler: its result still counts unless another run commits first.
async fn keep_lease(client: &Client, task: &Task) -> Infallible {
    loop {
        sleep(Duration::from_millis((task.lease_ms / 3).max(10).into())).await;
        extend(client, task, task.lease_ms).await;
    }
}

async fn extend(client: &Client, task: &Task, lease_ms: u32) {
    let Some(id) = task.messages.first().map(|first| first.id) else {
        return;
    };
    let request = inbox_query(&task.service, &task.key, InboxQuery::Extend { id, lease_ms });
    if let Err(error) = client.ask_inbox(request, EXTEND_LIMIT).await {
        tracing::debug!(service = task.service, key = task.key, %error, "cannot change a lease");
    }
}
