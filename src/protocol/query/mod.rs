//! Queries: the one engine behind the HTTP gateway, the Rust client and `isxctl`. The manual is docs/build/queries.md.
//!
//! The planner picks a range of one index. An index lags behind its entities, so its entries only nominate candidates. The engine
//! reads each candidate, and filters and orders by the document that it has read. All I/O goes through a [`Reader`].
mod cache;
mod candidates;
mod execute;
mod filter;
mod plan;

use std::time::Duration;

use crate::error::Code;
use crate::request::{Entity, ListItem, Request, Response};

pub use crate::schema::rebuild::IndexState;
#[doc(hidden)]
pub use cache::IndexCache;
#[doc(hidden)]
pub use execute::{index_state, run};
pub(crate) use filter::parse_matches;

/// Most conditions of a query.
pub const CONDITIONS_MAX: usize = 16;
/// Most entities that a query reads to sort them without the help of an index.
pub const SORTED_MAX: usize = 10_000;

/// The time limit of [`Reader::ask_briefly`].
#[doc(hidden)]
pub const BRIEF: Duration = Duration::from_millis(500);

/// Which entities to return, and in which order.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Query {
    /// The service.
    pub service: String,
    /// Conditions such as `spend>=5`. All must hold.
    pub conditions: Vec<String>,
    /// Fields, separated by commas, each with `-` for descending order. Empty for the order of the index.
    pub sort: String,
    /// Only keys with this prefix.
    pub prefix: String,
    /// Only keys from this one on.
    pub from: String,
    /// Only keys before this one.
    pub to: Option<String>,
    /// Most entities in a page.
    pub limit: u32,
    /// The `next` of the previous page.
    pub resume: Option<String>,
    /// Whether to answer from an index that is still being built.
    pub allow_partial: bool,
    /// See [`Query::index_only`].
    pub index_only: Option<Vec<String>>,
}

impl Query {
    /// A query without conditions, for pages of 100 entities.
    pub fn new(service: impl Into<String>) -> Self {
        Self {
            service: service.into(),
            limit: 100,
            ..Self::default()
        }
    }

    /// Adds a condition.
    #[must_use]
    pub fn filter(mut self, condition: impl Into<String>) -> Self {
        self.conditions.push(condition.into());
        self
    }

    /// Sets the order, such as `-spend,name`.
    #[must_use]
    pub fn sort(mut self, fields: impl Into<String>) -> Self {
        self.sort = fields.into();
        self
    }

    /// Sets the size of a page.
    #[must_use]
    pub fn limit(mut self, limit: u32) -> Self {
        self.limit = limit;
        self
    }

    /// Answers from an index that includes these fields, and those of the conditions and the order. Each item has only the fields
    /// that the index includes. They lag behind the entity as the index does, and its version may be an earlier one.
    #[must_use]
    pub fn index_only(mut self, fields: &[&str]) -> Self {
        self.index_only = Some(fields.iter().map(|&field| field.to_owned()).collect());
        self
    }

    /// The name of the index that this query would read. Returns `None` for a query that reads the service itself.
    ///
    /// # Errors
    /// As [`run`], if the query is invalid or no index serves it.
    #[doc(hidden)]
    pub fn index<R: Reader>(&self, state: &IndexState) -> Result<Option<String>, Failure<R::Error>> {
        Ok(plan::Plan::new(self, state, R::TOKEN_PREFIX)?.index())
    }
}

/// One page of a query's result.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct QueryPage {
    /// Each entity as it was when it was read.
    pub items: Vec<ListItem>,
    /// Continues the query. Only `None` marks the end: a page may be short or empty before that.
    pub next: Option<String>,
    /// How many candidates did not match.
    pub skipped: u64,
    /// The index is still being built, so entities may be missing. See [`Query::allow_partial`].
    pub is_partial: bool,
}

/// Why a query has no result.
#[doc(hidden)]
#[derive(Debug)]
pub enum Failure<E> {
    /// The query is malformed, or no index serves it.
    Invalid(String),
    /// Its index is not ready.
    Unbuilt(String),
    /// This continuation belongs to another query, or to an earlier form of the index.
    Continuation(String),
    /// An answer does not fit its request.
    Unexpected(Box<Response>),
    Read(E),
}

/// The engine's access to a cluster.
#[doc(hidden)]
pub trait Reader {
    type Error;
    /// Starts each continuation.
    const TOKEN_PREFIX: &'static str;
    /// A page ends with the entity that brings it to this size.
    const PAGE_BYTES: usize;

    /// Never returns `Response::Error`.
    fn ask(&mut self, request: Request) -> impl Future<Output = Result<Response, Self::Error>> + Send;

    /// Reads entities concurrently, and returns those that exist with their keys.
    fn get_all(
        &mut self,
        service: &str,
        keys: Vec<String>,
    ) -> impl Future<Output = Result<Vec<(String, Entity)>, Self::Error>> + Send;

    fn code(error: &Self::Error) -> Option<Code>;

    /// Whether the page should end as soon as it can.
    fn is_late(&self) -> bool {
        false
    }

    /// The cache, and the time on its clock. Without one, every query asks the directory.
    fn cache(&self) -> Option<(&IndexCache, Duration)> {
        None
    }

    /// Makes a request that the query can do without. Returns `None` after an error, or after [`BRIEF`].
    fn ask_briefly(&mut self, _request: Request) -> impl Future<Output = Option<Response>> + Send {
        std::future::ready(None)
    }
}
