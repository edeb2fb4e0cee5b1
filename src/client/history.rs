//! Reads and erases the history of a service that retains one.
use bytes::Bytes;

use super::{Client, ClientError};
use isx_protocol::ask;
use isx_protocol::history::{At, EntryId, Revision, Timeline};
use isx_protocol::id::RequestId;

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
        self.request(ask::revision(service, key, at)).await
    }

    /// Reads a page of what has happened to an entity, newest first.
    ///
    /// # Errors
    /// [`Code::NotRetained`](isx_protocol::error::Code::NotRetained) if the service keeps no history.
    pub async fn timeline(&self, service: &str, key: &str, query: TimelineQuery) -> Result<Timeline, ClientError> {
        self.request(ask::timeline(service, key, query.before, query.limit, query.documents))
            .await
    }

    /// Removes an entity's earlier versions and its timeline for good. Its current document stays. It needs the role admin.
    ///
    /// Returns the number of entries that it has removed. After an error, some may remain: call it again.
    pub async fn erase_history(&self, service: &str, key: &str) -> Result<u64, ClientError> {
        let (mut next, mut total) = (Some(Bytes::new()), 0);
        while let Some(resume) = next {
            let (entries, resume) = self
                .request(ask::erase_history(service, key, resume, RequestId::random()))
                .await?;
            (next, total) = (resume, total + entries);
        }
        Ok(total)
    }
}
