//! Keeps the lease of a task, and sends its results.
use std::convert::Infallible;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tokio::time::sleep;

use super::Cancellation;
use crate::{Client, ClientError};
use isx_protocol::ask;
use isx_protocol::id::RequestId;
use isx_protocol::inbox::{Assignment, InboxWrite, ResultsReceipt, Task};
use isx_protocol::request::Write;

/// Results are resent for at least this long, which covers an election.
const COMMIT_LIMIT: Duration = Duration::from_secs(10);
/// Time limit of a renewal or a return.
const EXTEND_LIMIT: Duration = Duration::from_secs(2);

pub(super) struct Lease<'t> {
    client: &'t Client,
    pub(super) task: &'t Task,
    /// The message whose id names the lease: the first that is not committed.
    front: AtomicUsize,
    /// The same, once the results that are on their way are committed.
    next_front: AtomicUsize,
    pub(super) lost: Cancellation,
}

/// Returns a task to its inbox without an attempt.
pub(super) async fn give_back(client: Client, assignment: Assignment) {
    Lease::new(&client, &assignment.task).extend(0).await;
}

impl<'t> Lease<'t> {
    pub(super) fn new(client: &'t Client, task: &'t Task) -> Self {
        Self {
            client,
            task,
            front: AtomicUsize::new(0),
            next_front: AtomicUsize::new(0),
            lost: Cancellation::default(),
        }
    }

    pub(super) fn front(&self) -> usize {
        self.front.load(Ordering::Relaxed)
    }

    /// A lost lease does not stop the handler: its result still counts unless the message has ended otherwise.
    pub(super) async fn keep(&self) -> Infallible {
        loop {
            sleep(Duration::from_millis((self.task.lease_ms / 4).max(10).into())).await;
            let front = self.front();
            let is_held = self.extend(self.task.lease_ms).await;
            if is_held == Some(false) && self.next_front.load(Ordering::Relaxed) == front {
                self.lost.cancel();
            }
        }
    }

    /// Whether the lease was held, if the leader says so.
    pub(super) async fn extend(&self, lease_ms: u32) -> Option<bool> {
        let (task, id) = (self.task, self.task.messages.get(self.front())?.id);
        match self
            .client
            .request_within(ask::extend(&task.service, &task.key, id, lease_ms), EXTEND_LIMIT)
            .await
        {
            Ok(is_held) => Some(is_held),
            Err(error) => {
                tracing::debug!(service = task.service, key = task.key, %error, "cannot change a lease");
                None
            }
        }
    }

    /// Returns the receipt, and after early results the entity's version.
    pub(super) async fn send(&self, write: InboxWrite) -> Result<(ResultsReceipt, Option<u64>), ClientError> {
        let (front, count) = (self.front(), write.as_results().map_or(0, |(_, results)| results.len()));
        self.next_front.store(front + count, Ordering::Relaxed);
        let write = Write {
            id: RequestId::unnumbered(fastrand::u128(..)),
            ..Write::new(&self.task.service, &self.task.key, write.into())
        };
        let limit = self.client.timeout().max(COMMIT_LIMIT);
        let (receipt, version) = self.client.request_within(ask::results(write), limit).await?;
        self.front.store(front + receipt.committed as usize, Ordering::Relaxed);
        Ok((receipt, version))
    }
}
