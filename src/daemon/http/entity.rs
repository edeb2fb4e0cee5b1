//! One entity: `/v1/{service}/{key}`.
use bytes::Bytes;
use headers::{ETag, Header as _, HeaderMapExt as _, IfNoneMatch};
use hyper::header::{ETAG, HeaderName, HeaderValue, IF_MATCH, IF_NONE_MATCH, LOCATION};
use hyper::{Response as HttpResponse, StatusCode};
use serde_json::{Value, json};

use super::body::Body;
use super::call::{Call, address_of, json};
use super::problem::Problem;
use super::{Node, delivery};
use isx_protocol::change::{Trace, Version};
use isx_protocol::error::{Code, WireError};
use isx_protocol::key::Position;
use isx_protocol::request::{Change, Condition, Request, Response, Write, Written};
use isx_protocol::units::instant_text;

/// What a patch has to be (RFC 7396).
const MERGE_PATCH: &str = "application/merge-patch+json";
/// When an entity was last written, by its leader's clock.
const UPDATED: HeaderName = HeaderName::from_static("isx-updated");

pub(super) type Answer = Result<HttpResponse<Body>, Problem>;

pub(super) async fn get(call: &mut Call<'_, impl Node>, service: &str, key: &str) -> Answer {
    let known = call
        .header(IF_NONE_MATCH.as_str())?
        .and_then(|_| call.headers.typed_get::<IfNoneMatch>());
    let request = Request::Get {
        service: service.to_owned(),
        key: key.to_owned(),
    };
    let entity = match call.ask(request).await? {
        Response::Entity(Some(entity)) => entity,
        Response::Entity(None) => {
            let text = format!("there is no `{key}` in {service}");
            return Err(Problem::refused(WireError::new(Code::NotFound, text)));
        }
        other => return Err(unexpected(&other)),
    };
    let etag = etag(entity.version);
    let current = ETag::decode(&mut std::iter::once(&etag)).expect("a quoted number");
    let is_known = known.is_some_and(|known| !known.precondition_passes(&current));
    let mut response = match is_known {
        true => {
            let mut response = HttpResponse::new(Body::default());
            *response.status_mut() = StatusCode::NOT_MODIFIED;
            response
        }
        false => json(StatusCode::OK, entity.document),
    };
    let headers = response.headers_mut();
    headers.insert(ETAG, etag);
    headers.insert(UPDATED, text(&instant_text(entity.updated_ms)));
    Ok(response)
}

pub(super) async fn put(call: &mut Call<'_, impl Node>, service: &str, key: &str, body: Bytes) -> Answer {
    call.expects("application/json")?;
    if call.header(IF_MATCH.as_str())? == Some("*") {
        let text =
            "a PUT can't ask for any existing version: name the one in If-Match, or send a PATCH, which needs one";
        return Err(Problem::request(StatusCode::BAD_REQUEST, text));
    }
    write(call, service, key, Change::Put(body)).await
}

pub(super) async fn post(call: &mut Call<'_, impl Node>, service: &str, body: Bytes) -> Answer {
    call.expects("application/json")?;
    write(call, service, "", Change::Post(body)).await
}

pub(super) async fn patch(call: &mut Call<'_, impl Node>, service: &str, key: &str, body: Bytes) -> Answer {
    let accepted = || HeaderValue::from_static(MERGE_PATCH);
    call.expects(MERGE_PATCH)
        .map_err(|problem| problem.with(HeaderName::from_static("accept-patch"), accepted()))?;
    write(call, service, key, Change::Patch(body)).await
}

pub(super) async fn delete(call: &mut Call<'_, impl Node>, service: &str, key: &str) -> Answer {
    write(call, service, key, Change::Delete).await
}

pub(super) async fn write(call: &mut Call<'_, impl Node>, service: &str, key: &str, change: Change) -> Answer {
    let condition = condition(call)?;
    let is_post = matches!(change, Change::Post(_));
    let is_put = matches!(change, Change::Put(_));
    let is_delete = change.deletes();
    if !is_post && key.is_empty() {
        // The core would take it for a POST's.
        let text = "the address has no key: /v1/SERVICE/KEY";
        return Err(Problem::request(StatusCode::BAD_REQUEST, text));
    }
    let write = Write {
        service: service.to_owned(),
        key: key.to_owned(),
        id: call.id,
        condition,
        change: change.clone(),
    };
    let (written, returned) = match call.ask(Request::write(write, call.span()).with_chosen_id()).await? {
        Response::Written(written) => (written, None),
        Response::Committed(done) => (done.written, Some(done.document)),
        other => return Err(unexpected(&other).may_be_done()),
    };
    // A later first version, behind a delete, can't be told from an overwrite.
    let is_new = is_post
        || is_put && (condition == Condition::IfAbsent || isx_protocol::generation::is_first_version(written.version));
    let status = if is_new { StatusCode::CREATED } else { StatusCode::OK };
    let mut body = told(service, &written);
    if let Some(number) = written
        .sent
        .iter()
        .filter(|sent| sent.action == "reserve")
        .find_map(|sent| sent.operation)
    {
        body["reservation"] = number.into();
    }
    let mut members = delivery::members(call, service, &change, &written, call.waits_until()).await;
    if let Some(document) = returned {
        members += &format!(
            r#","document":{}"#,
            String::from_utf8_lossy(document.as_deref().unwrap_or(b"null"))
        );
    }
    let body = body.to_string();
    let mut response = json(status, format!("{}{members}}}\n", &body[..body.len() - 1]));
    if !is_delete {
        response.headers_mut().insert(ETAG, etag(written.version));
    }
    if is_new {
        let address = address_of(service, &written.key);
        response.headers_mut().insert(LOCATION, text(&address));
    }
    Ok(response)
}

fn told(service: &str, written: &Written) -> Value {
    json!({
        "service": service,
        "key": written.key,
        "version": written.version,
        "committed": instant_text(written.updated_ms),
        "repeated": written.repeated,
        "messages": written.sent.len(),
    })
}

/// What the headers demand (RFC 9110, 13.1).
fn condition(call: &Call<'_, impl Node>) -> Result<Condition, Problem> {
    let wrong = |text: String| Err(Problem::request(StatusCode::BAD_REQUEST, text));
    match (call.header(IF_MATCH.as_str())?, call.header(IF_NONE_MATCH.as_str())?) {
        (None, None) => Ok(Condition::Always),
        (None, Some("*")) => Ok(Condition::IfAbsent),
        (None, Some(other)) => wrong(format!("a write takes If-None-Match: * only, and not `{other}`")),
        // Patches and deletes need an entity anyway.
        (Some("*"), None) => Ok(Condition::Always),
        (Some(tag), None) => {
            let version = tag.strip_prefix('"').and_then(|tag| tag.strip_suffix('"'));
            match version.and_then(|version| version.parse().ok()) {
                Some(version) => Ok(Condition::IfVersion(version)),
                None => wrong(format!(
                    "If-Match takes one ETag as an answer had it, such as \"7\", and not `{tag}`"
                )),
            }
        }
        (Some(_), Some(_)) => wrong("give either If-Match or If-None-Match, not both".to_owned()),
    }
}

pub(super) async fn history(call: &mut Call<'_, impl Node>, service: &str, key: &str) -> Answer {
    let request = Request::History {
        service: service.to_owned(),
        key: key.to_owned(),
    };
    let mut history = match call.ask(request).await? {
        Response::History(history) => history,
        other => return Err(unexpected(&other)),
    };
    let entity = Position::new(service, key);
    isx_protocol::outcome::verify_history(&mut delivery::Lookups::brief(call), &entity, &mut history).await;
    let versions: Vec<Value> = history.versions.iter().map(version).collect();
    let messages: Vec<Value> = history.messages.iter().map(message).collect();
    let history = json!({"service": service, "key": key, "versions": versions, "messages": messages,
                         "more": history.has_more});
    Ok(json(StatusCode::OK, format!("{history}\n")))
}

fn version(version: &Version) -> Value {
    json!({
        "version": version.version,
        "updated": instant_text(version.updated_ms),
        "how": version.how.to_string(),
        "bytes": version.bytes,
        "cause": version.cause().map(|cause| cause.to_string()),
    })
}

fn message(trace: &Trace) -> Value {
    json!({
        "sent": trace.sent,
        "with": trace.with.to_string(),
        "action": trace.action,
        "state": trace.state.to_string(),
        "version": trace.version,
        "updated": trace.wall_ms.map(instant_text),
    })
}

fn etag(version: u64) -> HeaderValue {
    text(&format!("\"{version}\""))
}

pub(super) fn text(text: &str) -> HeaderValue {
    HeaderValue::from_str(text).expect("ASCII without control characters")
}

/// An answer to something else than was asked.
pub(super) fn unexpected(response: &Response) -> Problem {
    tracing::error!("an answer over HTTP is none to its request: {response:?}");
    Problem::refused(WireError::new(
        Code::Internal,
        "the node answered something else than was asked",
    ))
}
