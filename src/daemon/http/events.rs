//! Changes of entities as they happen: server-sent events, `GET /v1/{service}` with `Accept: text/event-stream`.
//!
//! Each shard is asked what is new and answers at once; then one question waits at each of them. A shard that has split answers for
//! less than it was asked about, and all are asked anew. The `id` of an event is a token that says what has been told: a reader that
//! comes back with it in `Last-Event-ID` goes on there, whatever shards and nodes there are by then.
use std::convert::Infallible;
use std::time::Duration;

use bytes::Bytes;
use hyper::Response as HttpResponse;
use hyper::header::{CACHE_CONTROL, CONTENT_TYPE, HeaderValue};
use serde_json::json;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::Node;
use super::body::{Body, Held, Piece};
use super::call::Call;
use super::entity::unexpected;
use super::list::document_line;
use super::problem::Problem;
use super::target::Target;
use isx_protocol::change::{CHANGES_MAX, CHANGES_WAIT_MS_MAX, Change, Changed, Cursor, key_range, prefix_range};
use isx_protocol::error::{Class, Code, WireError};
use isx_protocol::key::KeyRange;
use isx_protocol::request::{Request, Response};
use isx_protocol::units::instant_text;

pub(super) const EVENTS: &str = "text/event-stream";

/// For so long a question waits at a shard. Unit: ms.
const WAIT_MS: u32 = 25_000;
const _: () = assert!(WAIT_MS <= CHANGES_WAIT_MS_MAX);
/// An answer is late after this beside its wait. Unit: ms.
const ANSWER_MS: u32 = 5_000;
/// Questions of one reader that wait. Where there are more shards, they are asked in turns.
const QUESTIONS_MAX: usize = 64;
/// Pause between two such turns.
const TURN: Duration = Duration::from_secs(1);
/// Pause after a shard has not answered.
const PAUSE: Duration = Duration::from_millis(200);
/// A reader to whom nothing happens gets a line this often: proxies close connections that are silent.
const SIGN_OF_LIFE: Duration = Duration::from_secs(15);
/// Pieces that wait for the reader.
const PIECES_MAX: usize = 2;

/// Answers with the changes from now on, from the beginning, or from where a reader stopped.
pub(super) async fn follow<N: Node>(
    call: &mut Call<'_, N>,
    service: &str,
    target: &Target,
) -> Result<HttpResponse<Body>, Problem> {
    let [prefix, key, begin] = target.parameters(["prefix", "key", "begin"])?;
    let wrong = |text: String| Problem::refused(WireError::new(Code::BadRequest, text));
    let scope = match (prefix, key) {
        (Some(_), Some(_)) => return Err(wrong("give either prefix or key, not both".to_owned())),
        (None, Some(key)) => key_range(service, key),
        (prefix, None) => prefix_range(service, prefix.unwrap_or_default()),
    };
    let after = match begin {
        None | Some("now") => None,
        Some("start") => Some(0),
        Some(other) => return Err(wrong(format!("begin is `now` or `start`, and not `{other}`"))),
    };
    let cluster = call.node().cluster();
    let cursor = match call.header("last-event-id")?.filter(|id| !id.is_empty()) {
        None => Cursor::new(scope, after),
        Some(token) => {
            let known = Cursor::from_token(token, cluster).map_err(|error| wrong(format!("Last-Event-ID: {error}")))?;
            if !known.continues(&Cursor::new(scope, after)) {
                return Err(wrong("Last-Event-ID: the token is of other keys than these".to_owned()));
            }
            known
        }
    };
    let mut feed = Feed {
        node: call.node().clone(),
        cursor,
    };
    // The first answer shows whether there is such a service, and whether the caller may read it.
    let first = loop {
        match call.ask(feed.question(feed.cursor.scope(), 0)).await {
            Ok(Response::Changed(changed)) => break *changed,
            Ok(other) => return Err(unexpected(&other)),
            Err(problem) => match feed.cursor.hashed() {
                Some(hashed) if problem.code() == Code::OtherKeyOrder => feed.cursor = hashed,
                _ => return Err(problem),
            },
        }
    };
    let (pieces, body) = mpsc::channel(PIECES_MAX);
    let first = feed.take(first);
    tokio::spawn(async move {
        let reader = pieces.clone();
        tokio::select! {
            _ = feed.run(&pieces, first) => {}
            () = reader.closed() => {}
        }
    });
    let mut response = HttpResponse::new(Body::from_pieces(body));
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(EVENTS));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    Ok(response)
}

/// One reader of changes.
struct Feed<N> {
    node: N,
    cursor: Cursor,
}

/// The reader is gone, or can't be told anything any more.
struct Gone;

impl<N: Node> Feed<N> {
    /// Tells what happens until the reader is gone.
    async fn run(mut self, to: &mpsc::Sender<Piece>, first: String) -> Result<Infallible, Gone> {
        tell(to, first, None).await?;
        loop {
            let shards = self.look(to).await?;
            match shards.len() {
                0..=QUESTIONS_MAX => self.wait(to, shards).await?,
                _ => sleep(TURN).await,
            }
        }
    }

    fn question(&self, range: &KeyRange, wait_ms: u32) -> Request {
        Request::Changes {
            ranges: self.cursor.since(range),
            limit: CHANGES_MAX,
            documents: true,
            wait_ms,
        }
    }

    /// Asks all shards what is new, and returns what each of them holds.
    async fn look(&mut self, to: &mpsc::Sender<Piece>) -> Result<Vec<KeyRange>, Gone> {
        let mut left = self.cursor.scope().clone();
        let mut shards = Vec::new();
        while left.start < left.end {
            match ask(&self.node, self.question(&left, 0), 0).await {
                Ok((answer, held)) if answer.range.end > left.start => {
                    let (end, is_all) = (answer.range.end.clone().min(left.end.clone()), answer.is_all);
                    let told = self.take(answer);
                    tell(to, told, held).await?;
                    if is_all {
                        let start = std::mem::replace(&mut left.start, end.clone());
                        shards.push(KeyRange { start, end });
                    }
                }
                Ok(_) => sleep(PAUSE).await,
                Err(error) => self.rest(to, error).await?,
            }
        }
        Ok(shards)
    }

    /// Waits at all shards at once, until one of them does not hold any more what it held.
    async fn wait(&mut self, to: &mpsc::Sender<Piece>, shards: Vec<KeyRange>) -> Result<(), Gone> {
        let mut questions = JoinSet::new();
        let mut free = shards;
        loop {
            for shard in free.drain(..) {
                let (node, question) = (self.node.clone(), self.question(&shard, WAIT_MS));
                questions.spawn(async move { (ask(&node, question, WAIT_MS).await, shard) });
            }
            let Ok(answered) = timeout(SIGN_OF_LIFE, questions.join_next()).await else {
                tell(to, ":\n\n".to_owned(), None).await?;
                continue;
            };
            match answered {
                Some(Ok((Ok((answer, held)), shard))) => {
                    let has_split = answer.range.end < shard.end;
                    let told = self.take(answer);
                    tell(to, told, held).await?;
                    if has_split {
                        return Ok(());
                    }
                    free.push(shard);
                }
                Some(Ok((Err(error), _))) => return self.rest(to, error).await,
                // Nothing is left to wait for: a question has panicked, or there was none.
                _ => {
                    sleep(PAUSE).await;
                    return Ok(());
                }
            }
        }
    }

    /// Pauses after an error that may pass. Another one is told, and is the end.
    async fn rest(&self, to: &mpsc::Sender<Piece>, error: WireError) -> Result<(), Gone> {
        if matches!(error.class(), Class::Retry | Class::Unknown) {
            let pause = Duration::from_millis(error.retry_after_ms.into()).max(PAUSE);
            sleep(pause).await;
            return Ok(());
        }
        let told = json!({"code": error.code.to_string(), "detail": error.text});
        tell(to, format!("event: error\ndata: {told}\n\n"), None).await?;
        Err(Gone)
    }

    /// Takes an answer in, and returns what its reader is told.
    fn take(&mut self, mut answer: Changed) -> String {
        self.cursor.filter(&mut answer);
        let was_begun = !self.cursor.has_unread();
        self.cursor.took(&answer);
        if answer.items.is_empty() && was_begun {
            return String::new();
        }
        let events = answer.items.iter().map(|change| event(change, answer.is_resync));
        // With the last of those that came together the reader has them all. An id without data only says where it stands.
        let id = format!("id: {}\n\n", self.cursor.token(self.node.cluster()));
        events.collect::<Vec<_>>().join("\n") + &id
    }
}

async fn ask(node: &impl Node, question: Request, wait_ms: u32) -> Result<(Changed, Held), WireError> {
    match node.ask(question, wait_ms + ANSWER_MS).await {
        (Response::Changed(answer), held) => Ok((*answer, held)),
        (Response::Error(error), _) => Err(error),
        _ => Err(WireError::new(
            Code::Internal,
            "an answer that is none to a question for changes",
        )),
    }
}

async fn tell(to: &mpsc::Sender<Piece>, text: String, held: Held) -> Result<(), Gone> {
    if text.is_empty() {
        return Ok(());
    }
    to.send((Bytes::from(text), held)).await.map_err(|_| Gone)
}

/// A change, without the empty line behind it.
fn event(change: &Change, after_gap: bool) -> String {
    let mut told = json!({
        "key": change.key,
        "version": change.version,
        "deleted": change.deleted,
        "updated": instant_text(change.updated_ms),
        "afterGap": after_gap,
        "cause": change.cause.as_ref().map(|cause| cause.to_string()),
    })
    .to_string();
    if let Some(document) = &change.document {
        told.pop();
        told += &format!(",\"document\":{}}}", String::from_utf8_lossy(&document_line(document)));
    }
    format!("event: change\ndata: {told}\n")
}
