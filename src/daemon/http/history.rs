//! Retained history: an entity's earlier versions, its timeline, and their erasure.
use bytes::Bytes;
use hyper::StatusCode;
use serde_json::json;

use super::Node;
use super::call::{Call, json};
use super::entity::Answer;
use super::options::parse;
use super::problem::Problem;
use super::target::Target;
use isx_protocol::ask;
use isx_protocol::error::{Class, Code, WireError};
use isx_protocol::history::json::{Object, array, entry};
use isx_protocol::history::{At, ENTRIES_MAX};
use isx_protocol::units::instant_text;

/// The default size of a timeline's page.
pub(super) const LIMIT: u32 = 100;
const ERASE_PAUSE: std::time::Duration = std::time::Duration::from_millis(50);

pub(super) async fn at_time(call: &mut Call<'_, impl Node>, entity: (&str, &str), time: &str) -> Answer {
    revision(call, entity, At::parse_time(time).map_err(Problem::bad_request)?).await
}

pub(super) async fn at_version(call: &mut Call<'_, impl Node>, entity: (&str, &str), version: &str) -> Answer {
    let version = parse("the version", Some(version), "a number above 0, such as 7")?;
    revision(call, entity, At::Version(version.map_or(0, std::num::NonZeroU64::get))).await
}

async fn revision(call: &mut Call<'_, impl Node>, (service, key): (&str, &str), at: At) -> Answer {
    let revision = call.ask(ask::revision(service, key, at)).await?;
    let Some(document) = &revision.document else {
        let text = revision.absence(&format!("{service}/{key}"), at);
        return Err(Problem::refused(WireError::new(Code::NotFound, text)));
    };
    let members = json!({
        "service": service, "key": key, "version": revision.version, "updated": instant_text(revision.updated_ms),
        "expires": revision.expires_ms.map(instant_text),
    });
    let body = Object::new(&members).raw("document", document).finish();
    Ok(json(StatusCode::OK, body + "\n"))
}

pub(super) async fn timeline(call: &mut Call<'_, impl Node>, (service, key): (&str, &str), target: &Target) -> Answer {
    let [limit, before, documents, diff] = target.parameters(["limit", "continue", "documents", "diff"])?;
    let expected = format!("a number from 1 to {ENTRIES_MAX}");
    let limit = parse("limit", limit, &expected)?.unwrap_or(LIMIT);
    if !(1..=ENTRIES_MAX).contains(&limit) {
        return Err(Problem::bad_request(format!("limit is {expected}, and not `{limit}`")));
    }
    let with_documents = parse("documents", documents, "true or false")?.unwrap_or(false);
    let with_diff = parse("diff", diff, "true or false")?.unwrap_or(false);
    let before = parse("continue", before, "the id of an entry")?;
    let page = call
        .ask(ask::timeline(service, key, before, limit, with_documents || with_diff))
        .await?;
    let members = json!({
        "service": service, "key": key, "version": page.version, "reachesBackTo": instant_text(page.reaches_ms),
        "continue": page.next.map(|id| call.node().seal(id.to_string())),
    });
    let items = page.entries.iter().map(|item| entry(item, with_documents, with_diff));
    let body = Object::new(&members).raw("items", array(items)).finish();
    Ok(json(StatusCode::OK, body + "\n"))
}

pub(super) async fn erase(call: &mut Call<'_, impl Node>, (service, key): (&str, &str), target: &Target) -> Answer {
    // A parameter such as `dryRun` must not be ignored.
    if let Some((name, _)) = target.query.first() {
        return Err(Problem::bad_request(format!(
            "erasing history has no parameter `{name}`"
        )));
    }
    let (mut next, mut erased) = (Some(Bytes::new()), 0);
    while let Some(resume) = next.clone() {
        match call.ask(ask::erase_history(service, key, resume, call.id)).await {
            Ok((entries, resume)) => (next, erased) = (resume, erased + entries),
            // The step waits for messages, and refuses in the end. A new request would begin that wait again.
            Err(problem) if problem.code() == Code::Busy && !call.is_late() => tokio::time::sleep(ERASE_PAUSE).await,
            Err(problem) if erased > 0 || problem.code().class() != Class::Refused => return Err(problem.may_be_done()),
            Err(problem) => return Err(problem),
        }
    }
    let body = json!({"service": service, "key": key, "erased": erased});
    Ok(json(StatusCode::OK, format!("{body}\n")))
}
