//! A workflow's runs: `.../run` and the addresses below it. docs/build/workflows.md describes them.
use std::time::{Duration, Instant};

use bytes::Bytes;
use hyper::{Method, StatusCode};

use super::call::{Call, json};
use super::condition::Precondition;
use super::entity::Answer;
use super::inbox::{WAIT_MAX, reply_query};
use super::problem::Problem;
use super::target::Target;
use super::{Node, not_allowed, not_found};
use isx_protocol::ask;
use isx_protocol::error::{Code, WireError};
use isx_protocol::inbox::{CallState, InboxWrite};
use isx_protocol::request::Write;
use isx_protocol::schema::Document;
use isx_protocol::workflow::{CANCEL, RETRY, SIGNAL, START, check_value, message_data, outcome_id, signal_data};

type Run<'a> = (&'a str, &'a str);

/// With less time left, the gateway does not wait again for a run's end.
const WAIT_MIN: Duration = Duration::from_millis(150);
/// The pause before it asks a new leader.
const PAUSE: Duration = Duration::from_millis(50);

pub(super) async fn route(
    call: &mut Call<'_, impl Node>,
    method: &Method,
    run: Run<'_>,
    rest: &[&str],
    target: &Target,
    body: &[u8],
) -> Answer {
    match (rest, method) {
        (["journal"], &Method::GET | &Method::HEAD) => return journal(call, run, target).await,
        (["journal"], _) => return Err(not_allowed("GET, HEAD")),
        ([] | ["signals", _] | ["cancel" | "retry"], _) => {}
        _ => return Err(not_found(call.uri)),
    }
    let [early] = match rest {
        ["signals", _] => target.parameters(["early"])?,
        _ => [None],
    };
    let is_early = early.map_or(Ok(false), str::parse);
    let is_early = is_early.map_err(|_| Problem::bad_request("`early` is true or false"))?;
    if early.is_none() && !target.query.is_empty()
        || !method.is_safe() && Precondition::of_write(call, None)? != Precondition::NONE
    {
        return Err(Problem::bad_request(
            "this address takes no parameters and no conditions",
        ));
    }
    let until = call.extend_limit(call.preferred_wait().unwrap_or_default().min(WAIT_MAX));
    let answer = match (rest, method) {
        ([], &Method::GET | &Method::HEAD) => outcome(call, run, until).await?,
        ([], &Method::POST) => {
            let data = message_data(&[("input", value(call, "the input", body)?)]);
            let reply = act(call, run, START, data).await?;
            let is_new = reply.ends_with(br#""started":true}"#);
            // The start is recorded, so a failed read must not say that nothing was changed.
            let document = outcome(call, run, until).await.map_err(Problem::may_be_done)?;
            let status = if is_new { StatusCode::CREATED } else { StatusCode::OK };
            return Ok(json(status, line(&document)));
        }
        (["signals", name], &Method::POST) => {
            let data = signal_data(name, value(call, "the signal", body)?, is_early);
            act(call, run, SIGNAL, data).await?
        }
        (["retry"], &Method::POST) => {
            call.expects("application/json")?;
            act(call, run, RETRY, Bytes::from_static(b"{}")).await?
        }
        (["cancel"], &Method::POST) => {
            call.expects("application/json")?;
            let data = Some(body.trim_ascii()).filter(|body| !body.is_empty());
            act(call, run, CANCEL, Bytes::copy_from_slice(data.unwrap_or(b"{}"))).await?
        }
        ([], _) => return Err(not_allowed("GET, HEAD, POST")),
        _ => return Err(not_allowed("POST")),
    };
    Ok(json(StatusCode::OK, line(&answer)))
}

fn line(json: &[u8]) -> String {
    format!("{}\n", String::from_utf8_lossy(json))
}

/// A body that is any JSON value. An empty one is null.
fn value<'b>(call: &Call<'_, impl Node>, what: &str, body: &'b [u8]) -> Result<&'b str, Problem> {
    call.expects("application/json")?;
    let body = Some(body.trim_ascii())
        .filter(|body| !body.is_empty())
        .unwrap_or(b"null");
    check_value(what, body).map_err(Problem::refused)?;
    Ok(str::from_utf8(body).unwrap_or("null"))
}

fn no_run((service, key): Run<'_>) -> Problem {
    Problem::refused(WireError::new(
        Code::NotFound,
        format!("there is no run {service}/{key}"),
    ))
}

async fn act(
    call: &mut Call<'_, impl Node>,
    (service, key): Run<'_>,
    action: &str,
    data: Bytes,
) -> Result<Bytes, Problem> {
    let write = Write {
        id: call.id,
        ..Write::new(
            service,
            key,
            InboxWrite::ToRun {
                action: action.to_owned(),
                data,
            }
            .into(),
        )
    };
    match call.ask(ask::call(write, call.span()).with_chosen_id()).await? {
        CallState::Replied { reply, .. } => Ok(reply.unwrap_or_default()),
        // Its reply has expired.
        _ => Ok(Bytes::from_static(b"{}")),
    }
}

/// The run's document, once it has ended or is parked, or at `until`.
async fn outcome(call: &mut Call<'_, impl Node>, run: Run<'_>, until: Instant) -> Result<Bytes, Problem> {
    while Instant::now() + WAIT_MIN < until {
        match call.ask(reply_query(run, outcome_id(run.1), until)).await? {
            CallState::Replied {
                reply: Some(document), ..
            } => return Ok(document),
            // A leader that steps down answers early.
            CallState::Queued if Instant::now() + WAIT_MIN < until => tokio::time::sleep(PAUSE).await,
            _ => break,
        }
    }
    let is_run = |document: &Bytes| {
        Document::parse(document).is_ok_and(|run| run.field("entries").and(run.field("state")).is_some())
    };
    let document = call.ask(ask::get(run.0, run.1)).await?.map(|entity| entity.document);
    document.filter(is_run).ok_or_else(|| no_run(run))
}

async fn journal(call: &mut Call<'_, impl Node>, run: Run<'_>, target: &Target) -> Answer {
    let [after] = target.parameters(["after"])?;
    let after = after.map(str::parse).transpose().map_err(Problem::bad_request)?;
    let after = after.unwrap_or_default();
    let page = call.ask(ask::journal(run.0, run.1, after)).await?;
    Ok(json(StatusCode::OK, page.ok_or_else(|| no_run(run))?.to_json() + "\n"))
}
