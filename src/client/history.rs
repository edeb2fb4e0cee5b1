//! Reads and erases the history of a service that retains one.
use bytes::Bytes;

use super::{Client, ClientError, unexpected};
use isx_protocol::history::wire::{HistoryQuery, HistoryResponse};
use isx_protocol::history::{At, EntryId, Revision, Timeline};
use isx_protocol::id::RequestId;
use isx_protocol::request::{Request, Response};

/// Selects a page of a timeline.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct TimelineQuery {
    /// Starts with the entry before this one, such as a [`Timeline::next`]. `None` starts with the newest.
    pub before: Option<EntryId>,
    /// The most entries in the page. The default is 100.
    pub limit: u32,
    /// Includes the old and the new document of each version. The default is true.
    pub documents: bool,
}

impl Default for TimelineQuery {
    fn default() -> Self {
        Self {
            before: None,
            limit: 100,
            documents: true,
        }
    }
}

impl Client {
    /// Reads an earlier version of an entity. [`Revision::exists`] is false if it was deleted then, or not yet created.
    ///
    /// # Errors
    /// [`Code::NotRetained`](isx_protocol::error::Code::NotRetained) if the service's history does not reach that far.
    pub async fn get_at(&self, service: &str, key: &str, at: At) -> Result<Revision, ClientError> {
        match self.query_history(service, key, HistoryQuery::Revision(at)).await? {
            HistoryResponse::Revision(revision) => Ok(revision),
            _ => Err(unexpected("an earlier version")),
        }
    }

    /// Reads a page of what has happened to an entity, newest first.
    ///
    /// # Errors
    /// [`Code::NotRetained`](isx_protocol::error::Code::NotRetained) if the service keeps no history.
    pub async fn timeline(&self, service: &str, key: &str, query: TimelineQuery) -> Result<Timeline, ClientError> {
        let query = HistoryQuery::Timeline {
            before: query.before,
            limit: query.limit,
            documents: query.documents,
        };
        match self.query_history(service, key, query).await? {
            HistoryResponse::Timeline(page) => Ok(page),
            _ => Err(unexpected("a timeline")),
        }
    }

    /// Removes an entity's earlier versions and its timeline for good. Its current document stays. It needs the role admin.
    ///
    /// Returns the number of entries that it has removed. After an error, some may remain: call it again.
    pub async fn erase_history(&self, service: &str, key: &str) -> Result<u64, ClientError> {
        let (mut next, mut total) = (Some(Bytes::new()), 0);
        while let Some(resume) = next {
            let request = Request::EraseHistory {
                service: service.to_owned(),
                key: key.to_owned(),
                resume,
                id: RequestId::random(),
            };
            let HistoryResponse::Erased { entries, resume } = self.request_history(request).await? else {
                return Err(unexpected("an erasure"));
            };
            (next, total) = (resume, total + entries);
        }
        Ok(total)
    }

    #[doc(hidden)]
    pub async fn query_history(
        &self,
        service: &str,
        key: &str,
        query: HistoryQuery,
    ) -> Result<HistoryResponse, ClientError> {
        let (service, key) = (service.to_owned(), key.to_owned());
        self.request_history(Request::Retained { service, key, query }).await
    }

    #[doc(hidden)]
    pub async fn request_history(&self, request: Request) -> Result<HistoryResponse, ClientError> {
        match self.request(request).await? {
            Response::Retained(response) => Ok(*response),
            _ => Err(unexpected("history")),
        }
    }
}
