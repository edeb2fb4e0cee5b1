//! Calls to handlers, and an entity's timers.
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::{CallHandle, Client, ClientError, PendingCall};
use isx_protocol::ask::{self, Ask};
use isx_protocol::id::RequestId;
use isx_protocol::inbox::{CallState, InboxWrite};
use isx_protocol::request::{Condition, Write};
use isx_protocol::timer::Timer;
use isx_protocol::units::millis;

/// Longest wait of one request for a reply. A silent leader is noticed only after the wait, so a longer one takes several requests.
pub(crate) const WAIT_STEP: Duration = Duration::from_secs(1);

/// A call that is not sent yet. [`Client::call`] makes it.
#[must_use = "a call is sent by `reply` or `queue`"]
#[non_exhaustive]
pub struct Call<'c> {
    client: &'c Client,
    service: String,
    key: String,
    handler: String,
    data: serde_json::Result<Vec<u8>>,
    id: RequestId,
    wait: Duration,
    deadline: Option<Duration>,
}

/// A handler's committed reply.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Reply<R> {
    /// The call's id.
    pub request: RequestId,
    /// The entity's version after the handler's commit.
    pub version: u64,
    /// What the handler returned. No reply is read as `null`.
    pub value: R,
}

/// Why a call has no reply.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum CallError {
    /// The handler refused the call with this reason, and changed nothing.
    #[error("the handler refused the call: {0}")]
    Refused(String),
    /// The wait is over, and the call is still queued. [`Client::reply`] fetches its outcome later.
    #[error("call {0} is queued and has no reply yet")]
    Queued(RequestId),
    /// The entity has no call with this id, or its reply has expired.
    #[error("call {0} is unknown, or its reply has expired")]
    NotFound(RequestId),
    /// Nothing was sent.
    #[error("cannot encode the call's data: {0}")]
    Data(serde_json::Error),
    /// The handler's result is committed, but the reply does not fit the requested type.
    #[error("the call was handled, but its reply cannot be decoded: {0}")]
    Reply(serde_json::Error),
    /// The request failed. After [`ClientError::Unknown`], retry with [`Call::id`].
    #[error(transparent)]
    Client(#[from] ClientError),
    /// The call is still queued: the wait is over, or it is parked. [`Call::invoke`] and [`CallHandle::result`] return this.
    #[error("{0}")]
    Pending(Box<PendingCall>),
}

/// A timer that is set.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ScheduledTimer {
    /// Its name, schedule and message.
    pub timer: Timer,
    /// When it fires next. `None` until the leader has computed the first tick of a cron schedule.
    pub next: Option<SystemTime>,
    /// Whether the schema sets it.
    pub is_declared: bool,
}

impl Call<'_> {
    /// Replaces the random request id. Calls with the same id and data are handled once.
    pub fn id(self, id: RequestId) -> Self {
        Self { id, ..self }
    }

    /// Sets how long [`Call::reply`] waits. The default is the client's time limit.
    pub fn wait(self, wait: Duration) -> Self {
        Self { wait, ..self }
    }

    /// Makes the cluster refuse the call if it has no outcome after this time.
    pub fn deadline(self, deadline: Duration) -> Self {
        let deadline = Some(deadline);
        Self { deadline, ..self }
    }

    /// Queues the call, and returns a handle to wait for it or to cancel it.
    pub async fn submit(self) -> Result<CallHandle, CallError> {
        let handle = self.client.call_handle(&self.service, &self.key, self.id);
        self.queue().await.map(|_| handle)
    }

    /// Like [`Call::reply`], but a call without a reply ends in [`CallError::Pending`], which has the cause and a handle.
    pub async fn invoke<R: DeserializeOwned>(self) -> Result<Reply<R>, CallError> {
        let (handle, wait, began) = (
            self.client.call_handle(&self.service, &self.key, self.id),
            self.wait,
            Instant::now(),
        );
        let state = self.send(wait.min(WAIT_STEP)).await?;
        handle.finish(state, wait.saturating_sub(began.elapsed())).await
    }

    /// Queues the call, and returns the id for [`Client::reply`].
    pub async fn queue(self) -> Result<RequestId, CallError> {
        let id = self.id;
        self.send(Duration::ZERO).await.map(|_| id)
    }

    /// Queues the call, and waits until its result is committed.
    pub async fn reply<R: DeserializeOwned>(self) -> Result<Reply<R>, CallError> {
        let (client, id, wait, began) = (self.client, self.id, self.wait, Instant::now());
        let (service, key) = (self.service.clone(), self.key.clone());
        let state = self.send(wait.min(WAIT_STEP)).await?;
        let left = wait.saturating_sub(began.elapsed());
        decode(id, client.wait_while_queued((&service, &key, id), state, left).await)
    }

    async fn send(self, wait: Duration) -> Result<CallState, CallError> {
        let data = self.data.map_err(CallError::Data)?.into();
        let call = InboxWrite::call(self.handler, data, wait.as_millis() as u32, self.deadline.map(millis));
        let write = Write {
            service: self.service,
            key: self.key,
            id: self.id,
            condition: Condition::Always,
            change: call.into(),
        };
        Ok(self.client.call_state(ask::call(write, self.client.trace)).await?)
    }
}

impl Client {
    /// Prepares a call to one of an entity's handlers. `data` must serialize to a JSON object; `&()` stands for `{}`.
    ///
    /// ```no_run
    /// # async fn deposit(client: isx_client::Client) -> Result<(), isx_client::CallError> {
    /// let data = serde_json::json!({"amount": 30});
    /// let balance: i64 = client.call("account", "a", "deposit", &data).reply().await?.value;
    /// # Ok(())
    /// # }
    /// ```
    pub fn call(&self, service: &str, key: &str, handler: &str, data: &impl Serialize) -> Call<'_> {
        Call {
            client: self,
            service: service.to_owned(),
            key: key.to_owned(),
            handler: handler.to_owned(),
            data: encode_data(data),
            id: RequestId::fresh(),
            wait: self.timeout(),
            deadline: None,
        }
    }

    /// Fetches the outcome of an earlier call, and waits up to `wait` while it is queued.
    pub async fn reply<R: DeserializeOwned>(
        &self,
        service: &str,
        key: &str,
        request: RequestId,
        wait: Duration,
    ) -> Result<Reply<R>, CallError> {
        let (call, began) = ((service, key, request), Instant::now());
        let state = self.call_state(reply_query(call, wait)).await?;
        let left = wait.saturating_sub(began.elapsed());
        decode(request, self.wait_while_queued(call, state, left).await)
    }

    /// An entity's timers, including those of its schema.
    pub async fn timers(&self, service: &str, key: &str) -> Result<Vec<ScheduledTimer>, ClientError> {
        let view = self.request(ask::inbox(service, key, 0)).await?;
        let timers = view.timers.into_iter().map(|view| ScheduledTimer {
            timer: view.timer,
            next: view.next_ms.map(instant),
            is_declared: view.is_declared,
        });
        Ok(timers.collect())
    }

    /// A failed request leaves the state as it is, because its error would claim that nothing was changed.
    pub(crate) async fn wait_while_queued(
        &self,
        call: (&str, &str, RequestId),
        mut state: CallState,
        wait: Duration,
    ) -> CallState {
        let began = Instant::now();
        while state == CallState::Queued && began.elapsed() < wait {
            match self
                .call_state(reply_query(call, wait.saturating_sub(began.elapsed())))
                .await
            {
                Ok(newer) => state = newer,
                Err(ClientError::TimedOut { .. } | ClientError::Unreachable { .. }) => {}
                Err(_) => break,
            }
        }
        state
    }

    pub(crate) async fn call_state(&self, ask: Ask<CallState>) -> Result<CallState, ClientError> {
        let wait = Duration::from_millis(ask.request.wait_ms().into());
        self.request_within(ask, self.timeout().saturating_add(wait)).await
    }
}

pub(crate) fn encode_data(data: &impl Serialize) -> serde_json::Result<Vec<u8>> {
    serde_json::to_vec(data).map(|json| if json == b"null" { b"{}".into() } else { json })
}

pub(crate) fn instant(wall_ms: u64) -> SystemTime {
    UNIX_EPOCH + Duration::from_millis(wall_ms)
}

pub(crate) fn reply_query((service, key, request): (&str, &str, RequestId), wait: Duration) -> Ask<CallState> {
    let wait_ms = wait.min(WAIT_STEP).as_micros().div_ceil(1_000) as u32;
    ask::reply(service, key, request, wait_ms)
}

pub(crate) fn decode<R: DeserializeOwned>(request: RequestId, state: CallState) -> Result<Reply<R>, CallError> {
    match state {
        CallState::Replied { version, reply } => {
            let value = serde_json::from_slice(&reply.unwrap_or(Bytes::from_static(b"null")));
            let value = value.map_err(CallError::Reply)?;
            Ok(Reply {
                request,
                version,
                value,
            })
        }
        CallState::Refused(reason) => Err(CallError::Refused(reason)),
        CallState::Queued => Err(CallError::Queued(request)),
        CallState::Unknown => Err(CallError::NotFound(request)),
    }
}
