//! Waits for a call that is queued, says why it has no reply, and cancels it.
use std::fmt;
use std::time::{Duration, Instant};

use serde::de::DeserializeOwned;

use crate::calls::{WAIT_STEP, decode, reply_query};
use crate::{CallError, Client, Reply};
use isx_protocol::ask;
use isx_protocol::id::RequestId;
use isx_protocol::inbox::{CANCELLED, CallProgress, CallState, InboxWrite};
use isx_protocol::request::Write;

/// A call that was queued. Dropping the handle leaves the call as it is.
#[derive(Clone)]
#[non_exhaustive]
pub struct CallHandle {
    client: Client,
    /// The entity's service.
    pub service: String,
    /// The entity's key.
    pub key: String,
    /// The call's id. With the key, it makes a handle in another process: see [`Client::call_handle`].
    pub request: RequestId,
}

/// A call that has no outcome yet. It may still be handled.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct PendingCall {
    /// Waits again, or cancels the call.
    pub handle: CallHandle,
    /// Why it has no reply, with the handler's last error. `None` if the entity's leader did not say.
    pub cause: Option<String>,
    /// It, or a message before it, has used up its attempts and needs an operator.
    pub is_parked: bool,
}

impl Client {
    /// The handle of an earlier call.
    pub fn call_handle(&self, service: &str, key: &str, request: RequestId) -> CallHandle {
        CallHandle {
            client: self.clone(),
            service: service.to_owned(),
            key: key.to_owned(),
            request,
        }
    }
}

impl CallHandle {
    /// Waits up to `wait` for the reply. It returns [`CallError::Pending`] after that time, or as soon as the call is parked.
    pub async fn result<R: DeserializeOwned>(&self, wait: Duration) -> Result<Reply<R>, CallError> {
        let began = Instant::now();
        let state = self.client.call_state(reply_query(self.name(), wait)).await?;
        self.finish(state, wait.saturating_sub(began.elapsed())).await
    }

    /// Cancels the call, so that no result of it is committed. Returns false if it already has another outcome.
    pub async fn cancel(&self) -> Result<bool, CallError> {
        let cancel = InboxWrite::Cancel { request: self.request };
        let write = Write {
            id: RequestId::fresh(),
            ..Write::new(&self.service, &self.key, cancel.into())
        };
        match self.client.call_state(ask::call(write, None)).await? {
            CallState::Unknown => Err(CallError::NotFound(self.request)),
            state => Ok(matches!(state, CallState::Refused(reason) if reason == CANCELLED)),
        }
    }

    pub(crate) async fn finish<R: DeserializeOwned>(
        &self,
        mut state: CallState,
        wait: Duration,
    ) -> Result<Reply<R>, CallError> {
        let began = Instant::now();
        while state == CallState::Queued {
            let (progress, left) = (self.progress().await, wait.saturating_sub(began.elapsed()));
            let is_parked = progress.as_ref().is_some_and(|progress| progress.is_parked);
            if is_parked || left.is_zero() {
                return Err(CallError::Pending(Box::new(PendingCall {
                    handle: self.clone(),
                    cause: progress.map(|progress| progress.cause),
                    is_parked,
                })));
            }
            let step = Instant::now() + left.min(WAIT_STEP);
            state = self
                .client
                .wait_while_queued(self.name(), state, left.min(WAIT_STEP))
                .await;
            if state == CallState::Queued {
                // A request that is refused at once must not be repeated at once.
                tokio::time::sleep_until(step.into()).await;
            }
        }
        decode(self.request, state)
    }

    async fn progress(&self) -> Option<CallProgress> {
        let progress = ask::progress(&self.service, &self.key, self.request);
        self.client.request_within(progress, WAIT_STEP).await.ok()?
    }

    fn name(&self) -> (&str, &str, RequestId) {
        (&self.service, &self.key, self.request)
    }
}

impl fmt::Debug for CallHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "CallHandle({}/{}, {})", self.service, self.key, self.request)
    }
}

impl fmt::Display for PendingCall {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let CallHandle {
            service, key, request, ..
        } = &self.handle;
        write!(f, "call {request} of {service}/{key} has no reply yet")?;
        self.cause.iter().try_for_each(|cause| write!(f, ": {cause}"))
    }
}
