//! Runs the [query engine](isx_protocol::query) over a client's connections.
use std::time::Duration;

use tokio::task::JoinSet;

use super::{Client, ClientError, unexpected};
use isx_protocol::error::{Code, WireError};
use isx_protocol::query::{self, Failure, IndexCache, IndexState, Query, QueryPage, Reader};
use isx_protocol::request::{Entity, Request, Response};

impl Client {
    /// Returns one page of the entities that match a query.
    ///
    /// ```no_run
    /// # async fn example(client: isx_client::Client) -> Result<(), isx_client::ClientError> {
    /// let top = isx_client::Query::new("campaign").filter("advertiser=a-1").filter("status=active");
    /// let page = client.query(&top.sort("-spend").limit(20)).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// `Refused` with [`Code::BadRequest`] if the query is invalid or no index serves it. If its index is still being built, the
    /// error also has a `retry_after_ms`.
    pub async fn query(&self, query: &Query) -> Result<QueryPage, ClientError> {
        let mut opened = query.clone();
        opened.resume = crate::list::opened(&query.resume)?.map(str::to_owned);
        let mut page = query::run(&mut Connections(self), &opened)
            .await
            .map_err(client_error)?;
        page.next = page.next.as_deref().map(isx_protocol::continuation::seal);
        Ok(page)
    }

    /// Checks a query without running it, and names the index that it would read, if any.
    pub async fn index_for(&self, query: &Query) -> Result<Option<String>, ClientError> {
        let state = self.index_state(&query.service).await?;
        query.index::<Connections<'_>>(&state).map_err(client_error)
    }

    /// Whether the service's aggregates and lists of children were being rebuilt when the map was last read.
    #[doc(hidden)]
    pub fn is_relinking(&self, service: &str) -> bool {
        self.shared.state().map.policy.is_relinking(service)
    }

    /// Returns a service's schema and the state of its indexes.
    pub async fn index_state(&self, service: &str) -> Result<IndexState, ClientError> {
        query::index_state(&mut Connections(self), service)
            .await
            .map_err(client_error)
    }
}

struct Connections<'c>(&'c Client);

impl Reader for Connections<'_> {
    type Error = ClientError;
    const TOKEN_PREFIX: &'static str = "c-";
    const PAGE_BYTES: usize = usize::MAX;

    async fn ask(&mut self, request: Request) -> Result<Response, ClientError> {
        self.0.request(request).await
    }

    async fn get_all(&mut self, service: &str, keys: Vec<String>) -> Result<Vec<(String, Entity)>, ClientError> {
        let mut reads = JoinSet::new();
        for key in keys {
            let (client, service) = (self.0.clone(), service.to_owned());
            reads.spawn(async move { Ok(client.get(&service, &key).await?.map(|entity| (key, entity))) });
        }
        reads
            .join_all()
            .await
            .into_iter()
            .filter_map(Result::transpose)
            .collect()
    }

    fn code(error: &ClientError) -> Option<Code> {
        error.wire().map(|error| error.code)
    }

    fn cache(&self) -> Option<(&IndexCache, Duration)> {
        Some((&self.0.shared.indexes, self.0.shared.started.elapsed()))
    }

    async fn ask_briefly(&mut self, request: Request) -> Option<Response> {
        self.0.request_within(request, query::BRIEF).await.ok()
    }
}

fn client_error(failure: Failure<ClientError>) -> ClientError {
    match failure {
        Failure::Invalid(text) => WireError::new(Code::BadRequest, text).into(),
        Failure::Unbuilt(text) => ClientError::Refused(WireError {
            retry_after_ms: 1_000,
            ..WireError::new(Code::BadRequest, text)
        }),
        Failure::Continuation(token) => ClientError::Continuation(token),
        Failure::Unexpected(_) => unexpected("query"),
        Failure::Read(error) => error,
    }
}
