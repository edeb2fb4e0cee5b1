//! `POST /v1/_work`: a worker commits results, renews leases and pulls tasks. docs/build/worker-protocol.md describes it.
mod body;
mod turn;

use std::time::Duration;

use hyper::StatusCode;
use serde_json::json;
use tokio::task::JoinSet;

use self::body::{Extension, Results, Work};
use super::Node;
use super::call::{Call, Subcall, json};
use super::entity::Answer;
use super::inbox::{message_members, seconds};
use super::problem::Problem;
use super::target::Target;
use isx_protocol::ask;
use isx_protocol::codec::DOCUMENT_BYTES_MAX;
use isx_protocol::error::{Code, WireError};
use isx_protocol::inbox::{Assignment, InboxWrite, Pull, ResultsReceipt};
use isx_protocol::request::{Condition, Write};

/// A result with a document of the largest size must fit. Unit: bytes.
pub(super) const BODY_BYTES_MAX: usize = 2 * DOCUMENT_BYTES_MAX;
/// Concurrent results or renewals. The results for one shard share a log entry.
const AT_ONCE: usize = 128;

pub(super) async fn work(call: &mut Call<'_, impl Node>, target: &Target, body: &[u8]) -> Answer {
    call.expects("application/json")?;
    if let Some((name, _)) = target.query.first() {
        return Err(Problem::bad_request(format!(
            "there is no parameter `{name}` here; put the settings in the body"
        )));
    }
    let Work {
        results,
        turns,
        extend,
        pull,
    } = Work::parse(body).map_err(Problem::bad_request)?;
    let only_pulls = results.is_empty() && turns.is_empty() && extend.is_empty();
    let receipts = run_all(call, results, commit).await?.join(",");
    let turns = match turns.is_empty() {
        true => String::new(),
        false => format!(
            r#","turns":[{}]"#,
            turn::receipts(run_all(call, turns, turn::commit).await?)
        ),
    };
    // The results are committed, so they are answered even beyond the caller's share.
    let _ = call.hold(receipts.len() + turns.len());
    let renewals = run_all(call, extend, renew).await?;
    let [extended, lost] =
        [true, false].map(|is_held| Vec::from_iter(renewals.iter().map(|&one| one == Some(is_held))));
    let lost = match lost.contains(&true) {
        true => format!(r#","lost":{}"#, json!(lost)),
        false => String::new(),
    };
    let tasks = match pull {
        Some(pull) => match ask_tasks(call, pull).await {
            Err(problem) if only_pulls => return Err(problem),
            tasks => tasks.unwrap_or_default(),
        },
        None => Vec::new(),
    };
    let body = format!(
        "{{\"receipts\":[{receipts}]{turns},\"extended\":{}{lost},\"tasks\":[{}]}}\n",
        json!(extended),
        Vec::from_iter(tasks.iter().map(task)).join(",")
    );
    Ok(json(StatusCode::OK, body))
}

/// Runs the items concurrently, and returns their answers in order.
async fn run_all<N: Node, I, F>(
    call: &mut Call<'_, N>,
    mut items: Vec<I>,
    run: impl Fn(Subcall<N>, I) -> F,
) -> Result<Vec<F::Output>, Problem>
where
    F: Future<Output: Clone + Default + Send + 'static> + Send + 'static,
{
    // A single item needs no task.
    if items.len() == 1 {
        return Ok(vec![run(call.subcall(0), items.remove(0)).await]);
    }
    let mut answers = vec![F::Output::default(); items.len()];
    let (mut items, mut running) = (items.into_iter().enumerate(), JoinSet::new());
    loop {
        for (index, item) in items.by_ref().take(AT_ONCE - running.len()) {
            let answer = run(call.subcall(index), item);
            running.spawn(async move { (index, answer.await) });
        }
        let Some(ended) = running.join_next().await else {
            return Ok(answers);
        };
        let (index, answer) =
            ended.map_err(|error| Problem::refused(WireError::new(Code::Internal, error.to_string())).may_be_done())?;
        answers[index] = answer;
    }
}

/// Returns the receipt.
async fn commit(subcall: Subcall<impl Node>, results: Results) -> String {
    let Results {
        entity: (service, key),
        version,
        results,
        keeps_lease,
    } = results;
    let write = Write {
        service,
        key,
        id: subcall.id,
        condition: Condition::Always,
        change: match keeps_lease {
            true => InboxWrite::EarlyResults { version, results }.into(),
            false => InboxWrite::Results { version, results }.into(),
        },
    };
    let members =
        |receipt: ResultsReceipt| format!(r#""committed":{},"error":{}"#, receipt.committed, json!(receipt.error));
    let problem = match subcall.call().ask(ask::results(write)).await {
        Ok((receipt, None)) => return format!("{{{}}}", members(receipt)),
        Ok((receipt, Some(version))) => {
            return format!(r#"{{{},"version":{version}}}"#, members(receipt));
        }
        Err(problem) => problem,
    };
    json!({"problem": problem.document(Some(subcall.id))}).to_string()
}

/// Returns whether the lease is held, or `None` if that is not known.
async fn renew(subcall: Subcall<impl Node>, extension: Extension) -> Option<bool> {
    let Extension { entity, id, lease_ms } = extension;
    subcall
        .call()
        .ask(ask::extend(&entity.0, &entity.1, id, lease_ms))
        .await
        .ok()
}

async fn ask_tasks(call: &mut Call<'_, impl Node>, pull: Pull) -> Result<Vec<Assignment>, Problem> {
    call.extend_limit(Duration::from_millis(pull.wait_ms.into()));
    // A header, because a gateway of an earlier release refuses an unknown member of the body.
    let (pull, isolates) = (Box::new(pull), call.prefers("isolation"));
    call.ask(ask::pull(pull, isolates)).await
}

fn task(assignment: &Assignment) -> String {
    let task = &assignment.task;
    let messages = task.messages.iter().map(message_members);
    let defaults = assignment.defaults.as_deref().map(String::from_utf8_lossy);
    let optional = [
        defaults.map(|defaults| format!(r#","defaults":{defaults}"#)),
        assignment.runs_alone.then(|| r#","alone":true"#.to_owned()),
        (assignment.takes_early_results && task.messages.len() > 1).then(|| r#","earlyResults":true"#.to_owned()),
    ];
    format!(
        r#"{{"entity":{},"version":{},"state":{},"leaseSeconds":{},"timeoutSeconds":{},"messages":[{}]{}}}"#,
        json!(format!("{}/{}", task.service, task.key)),
        task.version,
        String::from_utf8_lossy(task.document.as_deref().unwrap_or(b"null")),
        seconds(task.lease_ms.into()),
        seconds(task.timeout_ms.into()),
        Vec::from_iter(messages.map(|members| format!("{{{members}}}"))).join(","),
        String::from_iter(optional.into_iter().flatten()),
    )
}
