//! An entity's handlers: `.../call/{handler}`, `.../calls/{id}`, `.../inbox` and `.../timers`.
use std::time::{Duration, Instant};

use bytes::Bytes;
use hyper::StatusCode;
use hyper::header::LOCATION;
use serde_json::{Value, json};

use super::Node;
use super::call::{Call, address_of, json, name_of};
use super::condition::Precondition;
use super::entity::{self, Answer};
use super::problem::Problem;
use super::target::Target;
use isx_protocol::ask::{self, Ask};
use isx_protocol::error::{Code, WireError};
use isx_protocol::id::RequestId;
use isx_protocol::inbox::{
    CANCELLED, CallState, InboxMessage, InboxView, InboxWrite, LIST_MAX, Origin, TimerView, WAIT_MS_MAX,
};
use isx_protocol::request::{Condition, Write};
use isx_protocol::timer::Schedule;
use isx_protocol::units::{instant_text, millis};

/// How long a call waits for its reply by default, and a pull for work.
pub(super) const WAIT: Duration = Duration::from_secs(20);
pub(super) const WAIT_MAX: Duration = Duration::from_millis(WAIT_MS_MAX as u64);
/// With less time left, a call that is still queued is answered.
const WAIT_MIN: Duration = Duration::from_millis(150);
/// The pause before the gateway asks a new leader for a reply.
const PAUSE: Duration = Duration::from_millis(50);
const PROGRESS_LIMIT: Duration = Duration::from_millis(500);
const DEADLINE: &str = "deadlineSeconds";
/// Messages in a listing by default.
pub(super) const LIMIT: u32 = 100;

pub(super) async fn call(
    call: &mut Call<'_, impl Node>,
    (service, key): (&str, &str),
    handler: &str,
    target: &Target,
    body: Bytes,
) -> Answer {
    call.expects("application/json")?;
    let has_other_parameters = target.query.iter().any(|(name, _)| name != DEADLINE);
    if has_other_parameters || Precondition::of_write(call, None)? != Precondition::NONE {
        return Err(Problem::bad_request(
            "a call takes no conditions, and no parameter but deadlineSeconds: pass them to the handler in the body",
        ));
    }
    let [deadline] = target.parameters([DEADLINE])?;
    let deadline_ms = deadline.map(deadline_ms).transpose()?;
    if key.is_empty() {
        return Err(Problem::bad_request("the address has no key: /v1/SERVICE/KEY"));
    }
    let until = call.extend_limit(call.preferred_wait().unwrap_or(WAIT).min(WAIT_MAX));
    let data = match body.trim_ascii() {
        b"" => Bytes::from_static(b"{}"),
        _ => body,
    };
    let change = InboxWrite::call(handler.to_owned(), data, millis_until(until), deadline_ms);
    let write = Write {
        service: service.to_owned(),
        key: key.to_owned(),
        id: call.id,
        condition: Condition::Always,
        change: change.into(),
    };
    let state = call.ask(ask::call(write, call.span()).with_chosen_id()).await?;
    let explains = call.preferred_wait() != Some(Duration::ZERO);
    answer(call, (service, key), (call.id, state), until, explains).await
}

fn deadline_ms(seconds: &str) -> Result<u64, Problem> {
    let span = seconds
        .parse()
        .ok()
        .and_then(|seconds| Duration::try_from_secs_f64(seconds).ok());
    let span = span.filter(|span| !span.is_zero());
    let invalid = || Problem::bad_request(format!("{DEADLINE} is a number above 0, and not `{seconds:.60}`"));
    Ok(millis(span.ok_or_else(invalid)?).max(1))
}

/// Answers as `outcome` does, except that a cancelled call is a success.
pub(super) async fn cancel(
    call: &mut Call<'_, impl Node>,
    (service, key): (&str, &str),
    id: &str,
    target: &Target,
) -> Answer {
    if !target.query.is_empty() || Precondition::of_write(call, None)? != Precondition::NONE {
        return Err(Problem::bad_request(
            "cancelling a call takes no parameters and no conditions",
        ));
    }
    let request = call.id_of(id)?;
    // It is safe to repeat, and the caller's Idempotency-Key may be that of the call.
    let write = Write {
        id: RequestId::unnumbered(fastrand::u128(..)),
        ..Write::new(service, key, InboxWrite::Cancel { request }.into())
    };
    match call.ask(ask::call(write, None)).await? {
        CallState::Refused(reason) if reason == CANCELLED => Ok(json(
            StatusCode::OK,
            format!("{{\"request\":\"{request}\",\"state\":\"cancelled\"}}\n"),
        )),
        state => answer(call, (service, key), (request, state), Instant::now(), false).await,
    }
}

/// The members that say why a call is still queued. There are none if its leader does not say so promptly.
async fn progress(call: &mut Call<'_, impl Node>, entity: (&str, &str), request: RequestId) -> String {
    let asked = call.ask(ask::progress(entity.0, entity.1, request));
    match Box::pin(tokio::time::timeout(PROGRESS_LIMIT, asked)).await {
        Ok(Ok(Some(progress))) => {
            format!(r#","cause":{},"parked":{}"#, json!(progress.cause), progress.is_parked)
        }
        _ => String::new(),
    }
}

pub(super) async fn outcome(call: &mut Call<'_, impl Node>, entity: (&str, &str), id: &str) -> Answer {
    let id = call.id_of(id)?;
    let until = call.extend_limit(call.preferred_wait().unwrap_or_default().min(WAIT_MAX));
    // A failed lookup says nothing about the call.
    let state = call.ask(reply_query(entity, id, until)).await;
    answer(call, entity, (id, state.map_err(Problem::may_be_done)?), until, true).await
}

async fn answer(
    call: &mut Call<'_, impl Node>,
    (service, key): (&str, &str),
    (id, mut state): (RequestId, CallState),
    until: Instant,
    explains: bool,
) -> Answer {
    // A leader that steps down answers its callers early.
    while state == CallState::Queued && Instant::now() + WAIT_MIN < until {
        tokio::time::sleep(PAUSE).await;
        let asked = call.ask(reply_query((service, key), id, until));
        match Box::pin(tokio::time::timeout_at(until.into(), asked)).await {
            Ok(Ok(later)) => state = later,
            _ => break,
        }
    }
    match state {
        CallState::Replied { version, reply } => {
            let reply = String::from_utf8_lossy(reply.as_deref().unwrap_or(b"null"));
            let body =
                format!("{{\"request\":\"{id}\",\"state\":\"replied\",\"version\":{version},\"reply\":{reply}}}\n");
            Ok(json(StatusCode::OK, body))
        }
        CallState::Queued => {
            let members = match explains {
                true => progress(call, (service, key), id).await,
                false => String::new(),
            };
            let mut response = json(
                StatusCode::ACCEPTED,
                format!("{{\"request\":\"{id}\",\"state\":\"queued\"{members}}}\n"),
            );
            let address = format!("{}/calls/{id}", address_of(service, key));
            response.headers_mut().insert(LOCATION, entity::text(&address));
            Ok(response)
        }
        CallState::Refused(reason) => {
            let problem = Problem::refused(WireError::new(Code::NotAccepted, &reason));
            Ok(problem.answer_with(Some(id), &[("state", "refused"), ("reason", &reason)]))
        }
        CallState::Unknown => {
            let text = format!("{service}/{key} has no call {id}: it has not arrived, or its outcome has expired");
            let problem = Problem::refused(WireError::new(Code::NotFound, text));
            Ok(problem.may_be_done().answer(Some(id)))
        }
    }
}

fn millis_until(until: Instant) -> u32 {
    until.saturating_duration_since(Instant::now()).as_millis() as u32
}

pub(super) fn reply_query(entity: (&str, &str), request: RequestId, until: Instant) -> Ask<CallState> {
    ask::reply(entity.0, entity.1, request, millis_until(until))
}

async fn view(call: &mut Call<'_, impl Node>, entity: (&str, &str), limit: u32) -> Result<InboxView, Problem> {
    call.ask(ask::inbox(entity.0, entity.1, limit)).await
}

pub(super) async fn inbox(call: &mut Call<'_, impl Node>, entity: (&str, &str), target: &Target) -> Answer {
    let [limit] = target.parameters(["limit"])?;
    let limit = limit.map_or(Ok(LIMIT), |text| {
        let limit = text.parse().ok().filter(|limit| (1..=LIST_MAX).contains(limit));
        limit.ok_or_else(|| Problem::bad_request(format!("limit is 1 to {LIST_MAX}, and not `{text}`")))
    })?;
    let InboxView { summary, messages, .. } = view(call, entity, limit).await?;
    let (all, bytes) = summary
        .as_ref()
        .map_or((0, 0), |summary| (summary.messages, summary.bytes));
    let counts = summary.iter().flat_map(|summary| &summary.handlers);
    let parked: u64 = counts.map(|count| count.parked).sum();
    let messages = Vec::from_iter(messages.iter().map(|message| {
        let (members, error) = (message_members(message), json!(message.error));
        format!(r#"{{{members},"parked":{},"error":{error}}}"#, message.is_parked)
    }));
    let body = format!(
        "{{\"waiting\":{},\"parked\":{parked},\"bytes\":{bytes},\"messages\":[{}]}}\n",
        all.saturating_sub(parked),
        messages.join(",")
    );
    Ok(json(StatusCode::OK, body))
}

/// A message as the members of a JSON object. They are text, so that its data keeps its spelling.
pub(super) fn message_members(message: &InboxMessage) -> String {
    let (from, timer) = match &message.origin {
        Origin::Call(_) => (None, Value::Null),
        Origin::Message { from, .. } => (Some(name_of(from)), Value::Null),
        Origin::Timer { name, due_ms } => (None, json!({"name": name, "due": instant_text(*due_ms)})),
    };
    let traceparent = message
        .trace
        .map(|parent| format!("00-{:032x}-{:016x}-01", parent.trace, parent.span));
    format!(
        r#""id":"{}","handler":{},"data":{},"attempt":{},"queuedAt":"{}","from":{},"timer":{timer},"traceparent":{}"#,
        message.id,
        json!(message.handler),
        String::from_utf8_lossy(&message.data),
        u64::from(message.failures) + 1,
        instant_text(message.queued_ms),
        json!(from),
        json!(traceparent),
    )
}

pub(super) async fn timers(call: &mut Call<'_, impl Node>, entity: (&str, &str)) -> Answer {
    let timers = Vec::from_iter(view(call, entity, 0).await?.timers.iter().map(timer));
    Ok(json(StatusCode::OK, format!("{{\"timers\":[{}]}}\n", timers.join(","))))
}

fn timer(view: &TimerView) -> String {
    let schedule = match &view.timer.schedule {
        Schedule::After(delay_ms) => format!(r#","afterSeconds":{}"#, seconds(*delay_ms)),
        Schedule::At(at_ms) => format!(r#","at":"{}""#, instant_text(*at_ms)),
        Schedule::Cron {
            expression,
            zone,
            missed,
        } => format!(
            r#","cron":{},"zone":{},"missed":"{}""#,
            json!(expression),
            json!(zone),
            missed.name()
        ),
        _ => String::new(),
    };
    format!(
        r#"{{"name":{},"action":{},"data":{},"next":{},"declared":{}{schedule}}}"#,
        json!(view.timer.name),
        json!(view.timer.action),
        String::from_utf8_lossy(&view.timer.data),
        json!(view.next_ms.map(instant_text)),
        view.is_declared,
    )
}

pub(super) fn seconds(ms: u64) -> f64 {
    ms as f64 / 1e3
}
