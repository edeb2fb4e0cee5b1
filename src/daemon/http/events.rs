//! Server-sent events: `GET /v1/{service}` with `Accept: text/event-stream`. This file opens a stream, and `feed` fills it.
mod feed;
mod layout;
pub(super) mod shared;

use std::sync::Arc;
use std::time::Duration;

use hyper::header::{CACHE_CONTROL, CONTENT_TYPE, HeaderValue};
use hyper::{Response as HttpResponse, StatusCode};
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

use self::feed::{Documents, Feed, poll_request};
use self::layout::Layout;
use self::shared::Batch;
use super::Node;
use super::body::Body;
use super::call::Call;
use super::entity::Answer;
use super::problem::Problem;
use super::target::Target;
use isx_protocol::change::{Cursor, key_range, prefix_range};
use isx_protocol::error::Code;
use isx_protocol::schema::index::ENTRY_KEY_BYTES_MAX;

pub(super) const EVENTS: &str = "text/event-stream";

/// Pieces that wait for the reader.
const PIECES_MAX: usize = 2;
/// How long the response's head waits for the stream to begin on all shards. Callers often write as soon as they have the head.
const BEGIN_TIMEOUT: Duration = Duration::from_secs(2);

/// Answers with the changes from now on, from the beginning, or from where a reader stopped.
pub(super) async fn follow<N: Node>(call: &mut Call<'_, N>, service: &str, target: &Target) -> Answer {
    let [prefix, key, begin, document] = target.parameters(["prefix", "key", "begin", "document"])?;
    if prefix.or(key).is_some_and(|text| text.len() > ENTRY_KEY_BYTES_MAX) {
        return Err(invalid(format!(
            "prefix and key have at most {ENTRY_KEY_BYTES_MAX} bytes"
        )));
    }
    let scope = match (prefix, key) {
        (Some(_), Some(_)) => return Err(invalid("give either prefix or key, not both")),
        (None, Some(key)) => key_range(service, key),
        (prefix, None) => prefix_range(service, prefix.unwrap_or_default()),
    };
    let after = match begin {
        None | Some("now") => None,
        Some("start") => Some(0),
        Some(other) => return Err(invalid(format!("begin is `now` or `start`, and not `{other}`"))),
    };
    let documents = match document {
        None => Documents::IfCurrent,
        Some("latest") => Documents::Latest,
        Some("both") => Documents::Both,
        Some(other) => return Err(invalid(format!("document is `latest` or `both`, and not `{other}`"))),
    };
    let mut layout = Layout::default();
    if key.is_none() {
        layout.load(call.node(), service).await;
    }
    let mut cursor = Cursor::new(scope, after);
    let last_id = call.header("last-event-id")?.filter(|id| !id.is_empty());
    if let Some(id) = last_id {
        let resumed = layout
            .resume(call.node(), service, id)
            .await
            .map_err(|error| invalid(format!("Last-Event-ID: {error}")))?;
        if !resumed.continues(&cursor) {
            return Err(invalid("Last-Event-ID: the token is of other keys than these"));
        }
        cursor = resumed;
    }
    let first = first_answer(call, &mut cursor, documents)
        .await
        .map_err(|problem| match problem.code() {
            Code::NoService if last_id.is_some() => problem.under(StatusCode::GONE),
            _ => problem,
        })?;

    let (pieces, body) = mpsc::channel(PIECES_MAX);
    let (begun, has_begun) = oneshot::channel();
    let feed = Feed::new(call.node().clone(), cursor, layout, documents, pieces.clone(), begun);
    tokio::spawn(async move {
        tokio::select! {
            _ = feed.run(first) => {}
            () = pieces.closed() => {}
        }
    });
    let _ = timeout(BEGIN_TIMEOUT, has_begun).await;
    let mut response = HttpResponse::new(Body::from_pieces(body));
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(EVENTS));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    // nginx would hold events back until its buffer is full.
    headers.insert("x-accel-buffering", HeaderValue::from_static("no"));
    Ok(response)
}

/// Shows whether the service exists and the caller may read it. Converts the cursor if the service is hashed.
async fn first_answer(
    call: &mut Call<'_, impl Node>,
    cursor: &mut Cursor,
    documents: Documents,
) -> Result<Arc<Batch>, Problem> {
    loop {
        match call.ask(poll_request(cursor, cursor.scope(), documents, 0)).await {
            Ok(response) => {
                let batch = Batch::of(response).map_err(Problem::refused)?;
                cursor.check_generation(&batch.changed).map_err(Problem::refused)?;
                return Ok(batch);
            }
            Err(problem) => match cursor.hashed() {
                Some(hashed) if problem.code() == Code::OtherKeyOrder => *cursor = hashed,
                _ => return Err(problem),
            },
        }
    }
}

fn invalid(text: impl Into<String>) -> Problem {
    Problem::request(StatusCode::BAD_REQUEST, text)
}
