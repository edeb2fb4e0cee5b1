//! One entity: `/v1/{service}/{key}`.
use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use headers::{ETag, Header as _, HeaderMapExt as _, IfNoneMatch};
use hyper::header::{ETAG, HeaderName, HeaderValue, IF_NONE_MATCH, LOCATION};
use hyper::{Response as HttpResponse, StatusCode};
use serde_json::{Value, json};

use super::body::Body;
use super::call::{Call, address_of, json, name_of};
use super::condition::{self, Precondition};
use super::options::WriteOptions;
use super::problem::Problem;
use super::target::Target;
use super::{Node, delivery, list};
use isx_protocol::ask;
use isx_protocol::change::{Trace, Version};
use isx_protocol::commit::Commit;
use isx_protocol::error::{Code, WireError};
use isx_protocol::generation::is_first_version;
use isx_protocol::key::Position;
use isx_protocol::request::{Change, Condition, Entity, Response, Write, Written};
use isx_protocol::units::instant_text;

/// What a patch has to be (RFC 7396).
const MERGE_PATCH: &str = "application/merge-patch+json";
/// When an entity was last written, by its leader's clock.
const UPDATED: HeaderName = HeaderName::from_static("isx-updated");
/// The version again, because proxies change `ETag`s.
const VERSION: HeaderName = HeaderName::from_static("isx-version");
const EXPIRES: HeaderName = HeaderName::from_static("isx-expires");

pub(super) type Answer = Result<HttpResponse<Body>, Problem>;

pub(super) async fn get(call: &mut Call<'_, impl Node>, service: &str, key: &str, target: &Target) -> Answer {
    let known = call
        .header(&IF_NONE_MATCH)?
        .and_then(|_| call.headers.typed_get::<IfNoneMatch>());
    let mut entity = read(call, service, key).await?;
    condition::check_read(call, entity.version)?;
    // Other parameters are ignored: callers add them to get past caches.
    let fields = target.query.iter().filter(|(name, _)| name == "fields");
    let fields: BTreeSet<&str> = fields.flat_map(|(_, names)| names.split(',')).collect();
    if !fields.is_empty() {
        entity.document = list::only(&fields, &entity.document);
    }
    let etag = etag(entity.version);
    let current = || ETag::decode(&mut std::iter::once(&etag)).expect("a quoted number");
    let is_known = known.is_some_and(|known| !known.precondition_passes(&current()));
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
    headers.insert(VERSION, entity.version.into());
    if let Some(expires_ms) = entity.expires_ms {
        headers.insert(EXPIRES, text(&instant_text(expires_ms)));
    }
    Ok(response)
}

/// Fails with 404 if there is no such entity.
pub(super) async fn read(call: &mut Call<'_, impl Node>, service: &str, key: &str) -> Result<Entity, Problem> {
    call.ask(ask::get(service, key)).await?.ok_or_else(|| {
        let text = format!("there is no `{key}` in {service}");
        Problem::refused(WireError::new(Code::NotFound, text))
    })
}

/// An entity as the members of a JSON object. They are text, so that numbers in the document keep their spelling.
pub(super) fn members(service: &str, key: &str, entity: &Entity) -> String {
    format!(
        r#""service":{},"key":{},"version":{},"updated":"{}","expires":{},"document":{}"#,
        json!(service),
        json!(key),
        entity.version,
        instant_text(entity.updated_ms),
        json!(entity.expires_ms.map(instant_text)),
        String::from_utf8_lossy(&entity.document),
    )
}

pub(super) async fn put(call: &mut Call<'_, impl Node>, service: &str, key: &str, body: Bytes) -> Answer {
    call.expects("application/json")?;
    write(call, service, key, Change::Put(body)).await
}

pub(super) async fn post(call: &mut Call<'_, impl Node>, service: &str, body: Bytes) -> Answer {
    call.expects("application/json")?;
    write(call, service, "", Change::Post(body)).await
}

pub(super) async fn patch(call: &mut Call<'_, impl Node>, service: &str, key: &str, body: Bytes) -> Answer {
    let accepted = || HeaderValue::from_static(MERGE_PATCH);
    call.expects("application/json")
        .or_else(|_| call.expects(MERGE_PATCH))
        .map_err(|problem| problem.with(HeaderName::from_static("accept-patch"), accepted()))?;
    write(call, service, key, Change::Patch(body)).await
}

pub(super) async fn delete(call: &mut Call<'_, impl Node>, service: &str, key: &str, body: &[u8]) -> Answer {
    if !matches!(body.trim_ascii(), b"" | b"{}" | b"null") {
        return Err(Problem::bad_request(
            "a DELETE has no body: use If-Match for a condition, and ?dryRun=true for a dry run",
        ));
    }
    write(call, service, key, Change::Delete).await
}

pub(super) async fn write(call: &mut Call<'_, impl Node>, service: &str, key: &str, change: Change) -> Answer {
    let options = WriteOptions::of(call)?;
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
        condition: Condition::Always,
        change,
    };
    let write = with_options(write, &options)?;
    let must_be_absent = write.condition == Condition::IfAbsent;
    let applied = match &options.precondition {
        Precondition::AnyOf(versions) => Box::pin(apply_at_any(call, write, versions, options.is_dry_run)).await,
        _ => apply(call, write, options.is_dry_run).await,
    };
    let (written, members) = applied.map_err(|problem| match problem.code() {
        Code::NotFound if is_put => problem.under(StatusCode::PRECONDITION_FAILED),
        _ => problem,
    })?;
    let mut response = json(StatusCode::OK, ["{", &members, "}\n"].concat());
    if options.is_dry_run {
        return Ok(response);
    }
    response.headers_mut().insert(VERSION, written.version.into());
    if !is_delete {
        response.headers_mut().insert(ETAG, etag(written.version));
    }
    // A later first version, behind a delete, can't be told from an overwrite.
    if is_post || is_put && (must_be_absent || is_first_version(written.version)) {
        *response.status_mut() = StatusCode::CREATED;
        let address = address_of(service, &written.key);
        response.headers_mut().insert(LOCATION, text(&address));
    }
    Ok(response)
}

fn with_options(mut write: Write, options: &WriteOptions) -> Result<Write, Problem> {
    if options.ttl_seconds.is_some() && matches!(write.change, Change::Commit(_)) {
        return Err(Problem::bad_request("in a commit, ttlSeconds belongs in the body"));
    }
    match (&options.precondition, &mut write.change) {
        (Precondition::Plain(condition), _) => write.condition = *condition,
        (Precondition::Exists, Change::Put(document)) => {
            write.change = Change::Commit(Commit::new().if_exists().put(document.clone()));
        }
        (Precondition::Exists, Change::Commit(commit)) => *commit = commit.clone().if_exists(),
        // Other changes need an existing entity anyway.
        _ => {}
    }
    match options.ttl_seconds {
        Some(seconds) => write.with_ttl(Duration::from_secs(seconds)).map_err(Problem::refused),
        None => Ok(write),
    }
}

/// Runs a write. Returns the members of its answer too.
pub(super) async fn apply(
    call: &mut Call<'_, impl Node>,
    write: Write,
    is_dry_run: bool,
) -> Result<(Written, String), Problem> {
    let (service, change) = (write.service.clone(), write.change.clone());
    let request = match is_dry_run {
        true => ask::try_write(write),
        false => ask::write(write, call.span()).with_chosen_id(),
    };
    let committed = call.look(request).await?;
    let wants_document = matches!(&change, Change::Commit(commit) if commit.returns());
    let (written, document) = (committed.written, wants_document.then_some(committed.document));
    let mut members = written_members(&service, &written);
    if let Some(document) = document {
        members += ",\"document\":";
        members += &String::from_utf8_lossy(document.as_deref().unwrap_or(b"null"));
        // The write is done, so it is answered even beyond the caller's share.
        let _ = call.hold(members.len());
    }
    if is_dry_run {
        let sent = written
            .sent
            .iter()
            .map(|sent| json!({"to": name_of(&sent.to), "action": sent.action}));
        members += &format!(",\"dryRun\":true,\"wouldSend\":{}", sent.collect::<Value>());
    } else {
        let deadline = call.waits_until();
        members += &delivery::members(call, &service, &change, &written, deadline).await;
    }
    Ok((written, members))
}

/// Runs a write if the entity is at one of these versions. A write carries one version, so this reads the entity first.
async fn apply_at_any(
    call: &mut Call<'_, impl Node>,
    write: Write,
    versions: &[u64],
    is_dry_run: bool,
) -> Result<(Written, String), Problem> {
    let mut candidates = versions.to_vec();
    if let Some(entity) = call.look(ask::get(&write.service, &write.entity_key())).await? {
        candidates.sort_by_key(|&version| version == entity.version);
    }
    loop {
        let condition = Condition::IfVersion(candidates.pop().expect("the last candidate returns"));
        match apply(
            call,
            Write {
                condition,
                ..write.clone()
            },
            is_dry_run,
        )
        .await
        {
            // An earlier attempt may have chosen another version.
            Err(problem) if problem.code() == Code::RequestIdReused && !candidates.is_empty() => {}
            result => return result,
        }
    }
}

pub(super) fn written_members(service: &str, written: &Written) -> String {
    let mut members = format!(
        r#""service":{},"key":{},"version":{},"committed":"{}","repeated":{},"messages":{}"#,
        json!(service),
        json!(written.key),
        written.version,
        instant_text(written.updated_ms),
        written.repeated,
        written.sent.len(),
    );
    if let Some(number) = written
        .sent
        .iter()
        .filter(|sent| sent.action == "reserve")
        .find_map(|sent| sent.operation)
    {
        members += &format!(",\"reservation\":{number}");
    }
    members
}

pub(super) async fn history(call: &mut Call<'_, impl Node>, service: &str, key: &str) -> Answer {
    let mut history = call.ask(ask::history(service, key)).await?;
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
