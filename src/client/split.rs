//! `Client::split`, for programs written against release be0e491.
use std::time::{Duration, Instant};

use isx_protocol::error::Code;
use isx_protocol::id::RequestId;
use isx_protocol::key::Position;
use isx_protocol::request::Response;
use isx_protocol::shard_map::ShardDescriptor;
use isx_protocol::v1::Split;

use crate::{Client, ClientError, unexpected};

impl Client {
    /// Splits a shard at `at`, and returns both halves. After [`ClientError::Undecided`], retry with the same id.
    #[deprecated(note = "send `Request::StartOp` with `Goal::Split`")]
    pub async fn split(
        &self,
        shard: &ShardDescriptor,
        at: Position,
        id: RequestId,
    ) -> Result<(ShardDescriptor, ShardDescriptor), ClientError> {
        let deadline = Instant::now() + self.timeout();
        let split = Split {
            shard: shard.id,
            epoch: shard.epoch,
            at,
            id,
        };
        self.map().await?;
        let request = split.request(&self.shared.state().map)?;
        if self.as_meant(request.clone())?.is_dry_run() {
            return Err(ClientError::NoDryRun("SplitShard"));
        }
        let mut response = match self.request(request.clone()).await {
            Err(ClientError::Refused(error)) => Response::Error(error),
            other => other?,
        };
        let undecided = |last| ClientError::Undecided {
            what: "SplitShard",
            id: Some(id),
            last,
        };
        loop {
            let running = match split.answer(response, &self.shared.state().map) {
                Response::Split { left, right } => return Ok((*left, *right)),
                Response::Error(error) if error.code == Code::OutcomeUnknown => error,
                Response::Error(error) => return Err(error.into()),
                _ => return Err(unexpected("split")),
            };
            let poll = async {
                tokio::time::sleep(Duration::from_millis(running.retry_after_ms.into())).await;
                self.map().await?;
                self.request(request.clone()).await
            };
            // The operation has started, so no failure to poll it may claim that nothing changed.
            response = match tokio::time::timeout_at(deadline.into(), poll).await {
                Ok(Ok(response)) => response,
                Ok(Err(_)) | Err(_) => return Err(undecided(running.text)),
            };
        }
    }
}
