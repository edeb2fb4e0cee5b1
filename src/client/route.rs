//! Drives a [`Call`] with real connections and clocks. Routing, retries, hedges and the outcome are decided there, not here.
use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Poll;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use tokio::time::{sleep_until, timeout_at};

use super::connection::Connection;
use super::links::LazyState;
use super::pipeline::{BeginError, Heard, Ticket};
use super::{Client, ClientError};
use isx_client_machine::{Call, Cause, Clock, Effect, Input, Outcome, learn, position_of};
use isx_protocol::error::Proof;
use isx_protocol::id::NodeId;
use isx_protocol::request::{Request, Response, ResponseFrame};

/// A request on its way to one node. Given up when dropped.
pub(super) struct Sent {
    pub(super) connection: Arc<Connection>,
    ticket: Ticket,
    attempt: u32,
}

impl Drop for Sent {
    fn drop(&mut self) {
        self.connection.pipeline.give_up(self.ticket);
    }
}

impl Sent {
    async fn hear(&self) -> Heard {
        poll_fn(|context| self.connection.pipeline.poll(self.ticket, context)).await
    }
}

/// Whether a request was sent before this call.
#[derive(Debug, Clone, Copy)]
pub(super) enum Earlier {
    Never,
    /// First at this time, if that is known. The outcome is unknown.
    Sent(Option<SystemTime>),
}

/// The real side of one [`Call`].
struct Driver<'c> {
    client: &'c Client,
    request: &'c Request,
    /// The origin of the call's monotonic clock.
    began: Instant,
    limit: Duration,
    copies: Vec<Sent>,
    /// The connection that had no room for the last attempt.
    full: Option<Arc<Connection>>,
}

impl Driver<'_> {
    /// Steps the call. The connection of an [`Effect::Send`] is taken under the lock under which the call chose it.
    fn step(&self, call: &mut Call, now: Clock, input: Input) -> (Effect, Option<Arc<Connection>>) {
        let mut state = LazyState::new(&self.client.shared);
        let effect = call.step(now, self.request, input, &mut state);
        let Effect::Send { to, dial, .. } = effect else {
            return (effect, None);
        };
        if let Some(leader) = dial {
            self.client.dial_soon(state.locked(), leader, false);
        }
        (effect, state.connection(to).cloned())
    }

    /// Queues an attempt. Returns an input if it did not leave.
    fn send(&mut self, connection: Arc<Connection>, attempt: u32, cause: Cause) -> Result<Option<Input>, ClientError> {
        let shared = &self.client.shared;
        match connection
            .pipeline
            .begin(Instant::now(), self.began + self.limit, self.request)
        {
            Ok(ticket) => {
                shared.watch_over();
                match cause {
                    Cause::First => {}
                    Cause::Retry => _ = shared.retries.fetch_add(1, Ordering::Relaxed),
                    Cause::Hedge => _ = shared.hedges.fetch_add(1, Ordering::Relaxed),
                }
                self.copies.push(Sent {
                    connection,
                    ticket,
                    attempt,
                });
                Ok(None)
            }
            Err(BeginError::Lost(text)) => {
                shared.link_lost(&connection, &text);
                Ok(Some(Input::NotSent { attempt }))
            }
            Err(BeginError::Full) => {
                self.full = Some(connection);
                Ok(Some(Input::Full { attempt }))
            }
            Err(BeginError::Codec(_)) if cause == Cause::Hedge => Ok(Some(Input::NotSent { attempt })),
            Err(BeginError::Codec(error)) => Err(ClientError::Encode(error)),
        }
    }

    async fn wait(&mut self, until: Duration) -> Input {
        let until = (self.began + until).into();
        match self.full.take() {
            _ if !self.copies.is_empty() => return self.hear().await,
            Some(connection) => _ = timeout_at(until, connection.pipeline.space.notified()).await,
            None => sleep_until(until).await,
        }
        Input::Wake
    }

    /// Needs no timer: the watchdog ends attempts at the deadline.
    async fn hear(&mut self) -> Input {
        let (which, heard) = hear_any(&self.copies).await;
        let attempt = self.copies[which].attempt;
        let input = match heard {
            Heard::Silent => {
                let mut state = self.client.shared.state();
                let position = position_of(&state.map, self.request.target());
                state.slow.extend(position);
                return Input::Silent;
            }
            Heard::Answer(ResponseFrame { response, hint, .. }) => Input::Answer {
                attempt,
                response,
                hint,
            },
            Heard::Lost(reason) => {
                self.client.shared.link_lost(&self.copies[which].connection, &reason);
                Input::Lost { attempt, reason }
            }
            Heard::TimedOut => Input::Wake,
        };
        self.copies.swap_remove(which);
        input
    }

    async fn dial(&self, until: Duration) -> Input {
        self.client.dial_spares();
        let _ = timeout_at((self.began + until).into(), self.client.shared.dialled.notified()).await;
        let tried = self.client.shared.tried_text();
        Input::Dialled { tried }
    }

    fn result(&self, outcome: Outcome) -> Result<Response, ClientError> {
        match outcome {
            Outcome::Answer(response) => Ok(response),
            Outcome::Refused(error) => Err(ClientError::Refused(error)),
            Outcome::Unreachable => Err(ClientError::Unreachable {
                tried: self.client.shared.tried(),
            }),
            Outcome::TimedOut { code, last } => Err(ClientError::TimedOut {
                after: self.limit,
                code,
                last,
            }),
            Outcome::Unknown { last } => Err(unknown(self.request, last)),
        }
    }
}

impl Client {
    /// Sends the request to the right node, and again as long as that can help. The answer is never an error.
    pub(super) async fn route(
        &self,
        request: &Request,
        earlier: Earlier,
        limit: Duration,
    ) -> Result<Response, ClientError> {
        let mut driver = Driver {
            client: self,
            request,
            began: Instant::now(),
            limit,
            copies: Vec::new(),
            full: None,
        };
        let mut now = clock(Duration::ZERO);
        let mut call = Call::new(now, request, limit, fastrand::u64(..));
        if let Earlier::Sent(first) = earlier {
            call = call.repeating(first.and_then(|first| first.duration_since(UNIX_EPOCH).ok()));
        }
        let mut input = Input::Wake;
        let mut was_sent = matches!(earlier, Earlier::Sent(_));
        loop {
            let (effect, connection) = driver.step(&mut call, now, input);
            input = match effect {
                Effect::Send { attempt, cause, .. } => {
                    let connection = connection.expect("a call does not send on a link that is down");
                    let failed = driver.send(connection, attempt, cause)?;
                    match failed {
                        Some(input) => input,
                        None => {
                            was_sent = true;
                            driver.hear().await
                        }
                    }
                }
                Effect::Wait { until } => driver.wait(until).await,
                Effect::Dial { until } => match self.shared.refusal() {
                    Some(error) if was_sent && request.may_change() => return Err(unknown(request, error.to_string())),
                    Some(error) => return Err(ClientError::Refused(error)),
                    None => driver.dial(until).await,
                },
                Effect::Done(outcome) => return driver.result(outcome),
            };
            now = clock(driver.began.elapsed());
        }
    }

    pub(super) async fn ask_until(
        &self,
        node: NodeId,
        request: &Request,
        deadline: Instant,
    ) -> Result<Response, ClientError> {
        loop {
            let connection = self.reach(node, deadline).await?;
            let answer = self.ask_on(&connection, request, deadline).await;
            // This client replaces a connection that is silent. The node has accepted the new one, so it is slow and not down.
            let current = self.shared.state().links.get(&node).and_then(|link| link.up.clone());
            let is_replaced = current.is_some_and(|current| !Arc::ptr_eq(&current, &connection));
            // A request that may have changed something ends with neither error.
            let is_lost = matches!(
                answer,
                Err(ClientError::TimedOut { .. } | ClientError::Unreachable { .. })
            );
            // A worker does better to pull from another node.
            if !is_lost || !is_replaced || request.is_pull() || Instant::now() >= deadline {
                return answer;
            }
        }
    }

    /// One request on one connection: no routing, no retries.
    pub(super) async fn ask_on(
        &self,
        connection: &Arc<Connection>,
        request: &Request,
        deadline: Instant,
    ) -> Result<Response, ClientError> {
        let started = Instant::now();
        let name = connection.node;
        let failed = |last: String| match request.may_change() {
            true => unknown(request, last),
            false => ClientError::TimedOut {
                after: deadline.saturating_duration_since(started),
                code: None,
                last,
            },
        };
        let ticket = match connection.pipeline.begin(started, deadline, request) {
            Ok(ticket) => ticket,
            Err(BeginError::Codec(error)) => return Err(error.into()),
            Err(BeginError::Full) => return Err(failed(format!("{name} does not take requests fast enough"))),
            Err(BeginError::Lost(text)) => {
                self.shared.link_lost(connection, &text);
                let tried = vec![(name.to_string(), text)];
                return Err(ClientError::Unreachable { tried });
            }
        };
        self.shared.watch_over();
        let copy = Sent {
            connection: connection.clone(),
            ticket,
            attempt: 0,
        };
        loop {
            match copy.hear().await {
                Heard::Answer(frame) => {
                    learn(
                        &mut LazyState::new(&self.shared),
                        &frame.response,
                        frame.hint.as_deref(),
                    );
                    return match frame.response {
                        Response::Error(error) if request.may_change() && error.code.proof() == Proof::None => {
                            Err(failed(format!("{name} says: {error}")))
                        }
                        Response::Error(error) => Err(ClientError::Refused(error)),
                        response => Ok(response),
                    };
                }
                Heard::Silent => {}
                Heard::Lost(text) => {
                    self.shared.link_lost(connection, &text);
                    return Err(failed(format!("lost {name}: {text}")));
                }
                Heard::TimedOut => return Err(failed(format!("{name} did not answer in time"))),
            }
        }
    }
}

fn clock(monotonic: Duration) -> Clock {
    let wall = UNIX_EPOCH.elapsed().unwrap_or_default();
    Clock { monotonic, wall }
}

/// The error of a request that may have been done.
fn unknown(request: &Request, last: String) -> ClientError {
    match request {
        Request::Write {
            write, dry_run: false, ..
        } => ClientError::Unknown {
            id: write.id,
            service: write.service.clone(),
            key: write.entity_key(),
            last,
        },
        other => ClientError::Undecided {
            what: other.call().name,
            id: other.id(),
            last,
        },
    }
}

/// The first copy that hears something.
async fn hear_any(copies: &[Sent]) -> (usize, Heard) {
    poll_fn(|context| {
        for (at, copy) in copies.iter().enumerate() {
            if let Poll::Ready(heard) = copy.connection.pipeline.poll(copy.ticket, context) {
                return Poll::Ready((at, heard));
            }
        }
        Poll::Pending
    })
    .await
}
