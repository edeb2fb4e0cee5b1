//! The console: the static files in `page/`, and one overview of the cluster that all browsers share.
//!
//! The caller that finds the overview too old asks the cluster, with its own rights and share. So twenty consoles cost the cluster as much as
//! one, and a node without a console does nothing.
mod health;
mod known;
pub(super) mod messages;

use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::future::join_all;
use hyper::header::{CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, LOCATION, X_CONTENT_TYPE_OPTIONS};
use hyper::{Response as HttpResponse, StatusCode};
use serde_json::json;
use tokio::sync::{Mutex, MutexGuard};
use tokio::task::spawn_blocking;

use self::known::Known;
use super::Node;
use super::body::Body;
use super::call::{Call, wall_ms};
use super::entity::{Answer, unexpected};
use super::problem::Problem;
use isx_health::findings::Finding;
use isx_protocol::activity::{ActivityFilter, ActivityItem};
use isx_protocol::ask;
use isx_protocol::error::{Code, WireError};
use isx_protocol::id::DIRECTORY_SHARD;
use isx_protocol::key::KeyRange;
use isx_protocol::request::{Request, Response};
use isx_protocol::shard_map::MapView;
use isx_state::limits::MESH_NODES_MAX;

const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src data:; \
                      base-uri 'none'; form-action 'none'; frame-ancestors 'none'";
const PAGE: &str = include_str!("page/index.html");
const STYLE: &str = include_str!("page/style.css");
const SCRIPTS: &[(&str, &str)] = &[
    ("actions.js", include_str!("page/actions.js")),
    ("api.js", include_str!("page/api.js")),
    ("chart.js", include_str!("page/chart.js")),
    ("dom.js", include_str!("page/dom.js")),
    ("entity.js", include_str!("page/entity.js")),
    ("findings.js", include_str!("page/findings.js")),
    ("format.js", include_str!("page/format.js")),
    ("handlers.js", include_str!("page/handlers.js")),
    ("json.js", include_str!("page/json.js")),
    ("main.js", include_str!("page/main.js")),
    ("messages.js", include_str!("page/messages.js")),
    ("overview.js", include_str!("page/overview.js")),
    ("runs.js", include_str!("page/runs.js")),
    ("search.js", include_str!("page/search.js")),
    ("service.js", include_str!("page/service.js")),
    ("shards.js", include_str!("page/shards.js")),
    ("timeline.js", include_str!("page/timeline.js")),
];

/// An overview is shown for so long, and a millisecond longer for each shard: statuses grow with them.
const FRESH_FOR: Duration = Duration::from_secs(2);
/// A node that takes longer is shown as silent.
const ASK_TIMEOUT: Duration = Duration::from_secs(1);
/// Questions to other nodes at a time.
const ASKED_AT_ONCE: usize = 64;
/// Parked pairs that are shown.
const PARKED_MAX: u32 = 100;
/// Questions that look for them.
const PARKED_QUESTIONS_MAX: usize = 64;
/// A busy shard can answer with empty pages before its first parked pair.
const PARKED_PAGES_MAX: usize = 32;

/// What the consoles of one node share.
#[derive(Default)]
pub(crate) struct Overview(Mutex<Cached>);

#[derive(Default)]
struct Cached {
    known: Known,
    text: Bytes,
    findings: Vec<Finding>,
    fresh_until: Option<Instant>,
}

/// A static file by its path below `/console`.
pub(super) fn file(path: &[&str]) -> Option<HttpResponse<Body>> {
    Some(match path {
        [] => answer("text/html; charset=utf-8", PAGE.into()),
        // References are relative, because a proxy may add a prefix.
        [""] => answer("text/html; charset=utf-8", PAGE.replace("\"console/", "\"").into()),
        ["style.css"] => answer("text/css; charset=utf-8", STYLE.into()),
        [name] => {
            let &(_, script) = SCRIPTS.iter().find(|(known, _)| known == name)?;
            answer("text/javascript; charset=utf-8", script.into())
        }
        _ => return None,
    })
}

/// The answer at `/`.
pub(super) fn redirect() -> HttpResponse<Body> {
    let answer = HttpResponse::builder()
        .status(StatusCode::SEE_OTHER)
        .header(LOCATION, "console");
    answer.body(Body::default()).expect("the header is ASCII")
}

/// A service's newest schema, or `null`.
pub(super) async fn schema(call: &mut Call<'_, impl Node>, service: &str) -> Answer {
    let records = call.look(ask::schemas(None)).await?;
    let found = records.iter().find(|record| record.schema.service == service);
    let found = found.map(|record| {
        let schema = record.schema.parse().ok();
        let relations = Vec::from_iter(
            schema
                .iter()
                .flat_map(|schema| &schema.children)
                .map(|relation| &relation.field),
        );
        json!({
            "version": record.schema.version, "by": record.by, "text": record.schema.text, "relations": relations,
            "isWorkflow": schema.as_ref().is_some_and(|schema| schema.workflow().is_some()),
        })
    });
    if found.is_none()
        && !call
            .look(ask::map())
            .await?
            .services
            .iter()
            .any(|known| known.name == service)
    {
        return Err(Problem::refused(WireError::new(
            Code::NoService,
            format!("there is no service `{service}`"),
        )));
    }
    Ok(answer("application/json", json!(found).to_string().into()))
}

/// The id of the shard that holds an entity, or `null`.
pub(super) async fn shard_of(node: &impl Node, service: &str, key: &str) -> Answer {
    let holds = |range: &KeyRange| range.service() == service && range.contains(&range.order().position(service, key));
    let found = map(node).await?.shards.into_iter().find(|shard| holds(&shard.range));
    Ok(answer(
        "application/json",
        json!(found.map(|shard| shard.id.to_string())).to_string().into(),
    ))
}

fn answer(kind: &'static str, body: Bytes) -> HttpResponse<Body> {
    let answer = HttpResponse::builder()
        .header(CONTENT_TYPE, kind)
        .header(CONTENT_SECURITY_POLICY, POLICY)
        .header(X_CONTENT_TYPE_OPTIONS, "nosniff")
        .header(CACHE_CONTROL, "no-store")
        // Ages are counted from this, because a browser's clock may be wrong.
        .header("isx-now", wall_ms());
    answer.body(body.into()).expect("the headers are ASCII")
}

pub(super) async fn overview(node: &impl Node) -> Answer {
    if node.has_scope() {
        let text = format!(
            "`{}` is limited to some services, and the overview shows the whole cluster",
            node.principal().name
        );
        return Err(Problem::refused(WireError::new(Code::Forbidden, text)));
    }
    Ok(answer("application/json", refreshed(node).await?.text.clone()))
}

/// The cluster's findings for `/metrics`. Each costs a question to every node, so in a large cluster only the directory's nodes have them.
pub(super) async fn findings(node: &impl Node) -> Vec<Finding> {
    let surveys = async || {
        let Response::Map(map) = ask(node, Request::Map).await else {
            return false;
        };
        let mut voters = map
            .shards
            .iter()
            .filter(|shard| shard.id == DIRECTORY_SHARD)
            .flat_map(|shard| &shard.replicas);
        map.nodes.iter().filter(|each| each.membership.is_member()).count() <= MESH_NODES_MAX
            || voters.any(|replica| replica.node.host() == node.id())
    };
    match !node.has_scope() && surveys().await {
        true => refreshed(node)
            .await
            .map(|cached| cached.findings.clone())
            .unwrap_or_default(),
        false => Vec::new(),
    }
}

async fn refreshed(node: &impl Node) -> Result<MutexGuard<'_, Cached>, Problem> {
    let mut cached = node.overview().0.lock().await;
    if cached.fresh_until.is_none_or(|until| until <= Instant::now()) {
        let map = map(node).await?;
        let fresh_for = FRESH_FOR + Duration::from_millis(map.shards.len() as u64);
        let members = map.nodes.iter().filter(|member| member.membership.is_member());
        let handlers = members.clone();
        let questions: Vec<_> = members
            .map(|member| Request::StatusOf(member.id))
            .chain(handlers.map(|member| Request::HandlerStats(member.id)))
            .chain([Request::ListOps { all: true }, Request::ShowSchemas { service: None }])
            .collect();
        let began = Instant::now();
        let answers = questions.iter().zip(ask_all(node, &questions).await);
        cached.known.learn(&map, answers, wall_ms(), began.elapsed());
        let mut parked = Vec::new();
        let _ = tokio::time::timeout(
            ASK_TIMEOUT,
            find_parked(node, cached.known.may_have_parked(), &mut parked),
        )
        .await;
        // This may be the core's thread.
        let known = cached.known.clone();
        let judged = spawn_blocking(move || {
            let found = health::find(&known, &map);
            (known.json(&map, &parked, &found).to_string().into(), found)
        });
        (cached.text, cached.findings) = judged
            .await
            .map_err(|error| Problem::refused(WireError::new(Code::Internal, error.to_string())))?;
        cached.fresh_until = Some(Instant::now() + fresh_for);
    }
    Ok(cached)
}

/// One attempt. Other consoles wait meanwhile, so it ends in time even if this caller's session stands still.
async fn ask(node: &impl Node, request: Request) -> Response {
    let asked = tokio::time::timeout(ASK_TIMEOUT, node.ask(request, ASK_TIMEOUT.as_millis() as u32)).await;
    asked.map_or_else(
        |_| Response::Error(WireError::new(Code::NotServing, "no answer within a second")),
        |(response, _)| response,
    )
}

/// The answers are in the order of the questions.
pub(super) async fn ask_all(node: &impl Node, questions: &[Request]) -> Vec<Response> {
    let mut answers = Vec::new();
    for part in questions.chunks(ASKED_AT_ONCE) {
        answers.extend(join_all(part.iter().map(|question| ask(node, question.clone()))).await);
    }
    answers
}

pub(super) async fn map(node: &impl Node) -> Result<MapView, Problem> {
    let (mut request, mut shards) = (Request::Map, Vec::new());
    loop {
        let mut part = match ask(node, request).await {
            Response::Map(part) => part,
            Response::Error(error) => return Err(Problem::refused(error)),
            other => return Err(unexpected(&other)),
        };
        shards.append(&mut part.shards);
        match part.next.take() {
            Some(from) => request = Request::MapFrom { from },
            None => return Ok(MapView { shards, ..part }),
        }
    }
}

/// Adds the first parked pairs of the first shards. The page says how many more there are.
async fn find_parked(node: &impl Node, ranges: Vec<KeyRange>, found: &mut Vec<ActivityItem>) {
    for range in ranges.into_iter().take(PARKED_QUESTIONS_MAX) {
        let mut after = None;
        for _ in 0..PARKED_PAGES_MAX {
            let limit @ 1.. = PARKED_MAX.saturating_sub(found.len() as u32) else {
                return;
            };
            let request = Request::ListActivities {
                from: range.start.clone(),
                to: range.end.clone(),
                after: after.take(),
                filter: ActivityFilter::Parked,
                limit,
            };
            if let Response::ActivitiesListed { items, after: more, .. } = ask(node, request).await {
                found.extend(items);
                after = more;
            }
            if after.is_none() {
                break;
            }
        }
    }
}
