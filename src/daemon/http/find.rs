//! Runs the [query engine](isx_protocol::query) for `GET /v1/{service}` with `where` or `sort`.
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use hyper::StatusCode;
use hyper::header::{HeaderValue, RETRY_AFTER};
use tokio::task::JoinSet;

use super::Node;
use super::body::Held;
use super::call::Call;
use super::entity::unexpected;
use super::list::{BYTES_ENOUGH, Page, bad_continuation};
use super::problem::Problem;
use isx_protocol::ask;
use isx_protocol::error::Code;
use isx_protocol::query::{self, Failure, IndexCache, Query, Reader};
use isx_protocol::request::{Entity, Request, Response};

/// The time limit of a concurrent read. One that fails is retried alone, within the time limit of the call. Unit: ms.
const FIRST_ATTEMPT_MS: u32 = 1_000;

pub(super) async fn page(call: &mut Call<'_, impl Node>, query: &Query) -> Result<Page, Problem> {
    let mut reader = Gateway {
        call,
        held: Vec::new(),
        held_bytes: 0,
    };
    match query::run(&mut reader, query).await {
        Ok(page) => Ok(Page {
            items: page.items,
            next: page.next.map(|token| reader.call.node().seal(token)),
            held: reader.held,
        }),
        Err(Failure::Invalid(text)) => Err(Problem::request(StatusCode::BAD_REQUEST, text)),
        Err(Failure::Unbuilt(text)) => {
            Err(Problem::request(StatusCode::CONFLICT, text).with(RETRY_AFTER, HeaderValue::from_static("1")))
        }
        Err(Failure::Continuation(token)) => Err(bad_continuation(&token)),
        Err(Failure::Unexpected(response)) => Err(unexpected(&response)),
        Err(Failure::Read(problem)) => Err(problem),
    }
}

struct Gateway<'g, 'c, N> {
    call: &'g mut Call<'c, N>,
    /// Up to a page of answers counts against the caller. Holding more would stop the node from sending the rest.
    held: Vec<Held>,
    held_bytes: usize,
}

impl<N: Node> Reader for Gateway<'_, '_, N> {
    type Error = Problem;
    const TOKEN_PREFIX: &'static str = "";
    const PAGE_BYTES: usize = BYTES_ENOUGH;

    async fn ask(&mut self, request: Request) -> Result<Response, Problem> {
        self.call.look(request).await
    }

    async fn get_all(&mut self, service: &str, keys: Vec<String>) -> Result<Vec<(String, Entity)>, Problem> {
        let mut reads = JoinSet::new();
        for key in keys {
            let (node, request) = (self.call.node().clone(), ask::get(service, &key).request);
            reads.spawn(async move { (key, node.ask(request, FIRST_ATTEMPT_MS).await) });
        }
        let (mut found, mut failed) = (Vec::new(), Vec::new());
        while let Some(read) = reads.join_next().await {
            match read {
                Ok((key, (Response::Entity(Some(entity)), held))) => {
                    self.held_bytes += entity.document.len() + key.len();
                    self.held.extend((self.held_bytes <= BYTES_ENOUGH).then_some(held));
                    found.push((key, entity));
                }
                Ok((_, (Response::Entity(None), _))) => {}
                Ok((key, _)) => failed.push(key),
                Err(error) => return Err(Problem::request(StatusCode::INTERNAL_SERVER_ERROR, error.to_string())),
            }
        }
        for key in failed {
            let entity = self.call.look(ask::get(service, &key)).await?;
            found.extend(entity.map(|entity| (key, entity)));
        }
        Ok(found)
    }

    fn code(error: &Problem) -> Option<Code> {
        Some(error.code())
    }

    fn is_late(&self) -> bool {
        self.call.is_half_over()
    }

    fn cache(&self) -> Option<(&IndexCache, Duration)> {
        static ORIGIN: LazyLock<Instant> = LazyLock::new(Instant::now);
        Some((self.call.node().indexes(), ORIGIN.elapsed()))
    }

    async fn ask_briefly(&mut self, request: Request) -> Option<Response> {
        let (response, _) = self.call.node().ask(request, query::BRIEF.as_millis() as u32).await;
        Some(response).filter(|response| !matches!(response, Response::Error(_)))
    }
}
