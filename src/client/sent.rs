//! What became of the messages that a write sent.
use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::{Client, ClientError, unexpected};
use isx_protocol::activity::Sent;
use isx_protocol::error::Code;
use isx_protocol::key::Position;
use isx_protocol::outcome::{self, Lookup, MessageState};
use isx_protocol::request::{Request, Response, Written};

pub(super) const POLL_EVERY: Duration = Duration::from_millis(20);
/// One silent receiver must not use up the time for the others.
pub(super) const PATIENCE: Duration = Duration::from_secs(2);

/// What became of a message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Delivery {
    /// It is on its way; it will arrive.
    Pending,
    /// Its receiver has taken it.
    Applied,
    /// Its receiver did not want it, and the sender knows.
    Refused(String),
}

impl Client {
    /// What became of one message of a write of `sender`. A cancelled message counts as refused.
    ///
    /// Prefer [`Client::wait_for_messages`]: this type cannot say that a sender has dropped an outcome after 1,000 later refusals.
    pub async fn delivery(&self, sender: &Position, sent: &Sent) -> Result<Delivery, ClientError> {
        Ok(
            match outcome::message_state(&mut Lookups(self, self.timeout()), sender, sent, (u64::MAX, u64::MAX)).await?
            {
                MessageState::Pending => Delivery::Pending,
                MessageState::Rejected(reason) | MessageState::Cancelled(reason) => Delivery::Refused(reason),
                _ => Delivery::Applied,
            },
        )
    }

    /// Waits until each message of a write has an outcome, or for `limit`. The states are in the order of `written.sent`.
    pub async fn wait_for_messages(&self, service: &str, written: &Written, limit: Duration) -> Vec<MessageState> {
        let (sender, origin) = (
            Position::new(service, &written.key),
            (written.version, written.updated_ms),
        );
        let mut states = vec![MessageState::Pending; written.sent.len()];
        let polling = async {
            loop {
                for (state, sent) in states.iter_mut().zip(&written.sent) {
                    if *state == MessageState::Pending
                        && let Ok(found) =
                            outcome::message_state(&mut Lookups(self, PATIENCE), &sender, sent, origin).await
                    {
                        *state = found;
                    }
                }
                if !states.contains(&MessageState::Pending) {
                    return;
                }
                sleep(POLL_EVERY).await;
            }
        };
        let _ = timeout(limit, polling).await;
        states
    }
}

/// Lookups, each with this time limit.
pub(super) struct Lookups<'c>(pub(super) &'c Client, pub(super) Duration);

impl Lookup for Lookups<'_> {
    type Error = ClientError;

    async fn lookup(&mut self, request: Request) -> Result<Response, ClientError> {
        self.0.request_within(request, self.1).await
    }

    fn code(error: &ClientError) -> Option<Code> {
        error.wire().map(|error| error.code)
    }

    fn unexpected(_: &Response) -> ClientError {
        unexpected("activity")
    }
}
