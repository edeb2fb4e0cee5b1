//! Drives the core's backup procedures over a real client.
use std::cell::Cell;
use std::time::{Duration, Instant};

use futures_util::future::join_all;

use isx_client::context::Context;
use isx_client::{Client, ClientError};
use isx_protocol::error::{Code, WireError};
use isx_protocol::request::{Request, Response};
use isx_security::bundle;
use isx_security::ca::Pin;
use isx_security::files::read_credentials;
use isx_state::backup::{Cluster, Survey, survey};

use crate::environment::Environment;
use crate::error::CtlError;

/// Long work waits for this many times `--timeout`, so that it outlasts a restart.
const PATIENCE: u32 = 6;

pub(crate) struct Link {
    pub(crate) client: Client,
    pub(crate) patience: Duration,
    /// Whether a request went unanswered for all that time.
    pub(crate) is_exhausted: Cell<bool>,
    context: Context,
}

impl Link {
    pub(crate) async fn connect(env: &Environment) -> Result<(Self, Survey), CtlError> {
        Self::over(env.connect().await?, env.context(None)?.1).await
    }

    pub(crate) async fn over(client: Client, context: Context) -> Result<(Self, Survey), CtlError> {
        let mut link = Self {
            patience: client.timeout(),
            client,
            is_exhausted: Cell::new(false),
            context,
        };
        let survey = survey(&link).await?;
        link.patience *= PATIENCE;
        Ok((link, survey))
    }

    /// Every step can be repeated, so an unknown outcome is only a reason to ask again.
    async fn ask_within(&self, request: Request, limit: Option<Duration>) -> Result<Response, WireError> {
        let deadline = Instant::now() + limit.unwrap_or(self.patience);
        loop {
            let left = deadline.saturating_duration_since(Instant::now());
            let error = match self.client.request_within(request.clone(), left).await {
                Ok(response) => return Ok(response),
                Err(ClientError::Refused(error)) => return Err(error),
                Err(error @ ClientError::Encode(_)) => return Err(WireError::new(Code::TooLarge, error.to_string())),
                Err(error @ ClientError::NoDryRun(_)) => {
                    return Err(WireError::new(Code::BadRequest, error.to_string()));
                }
                Err(ClientError::Undecided { last, .. } | ClientError::TimedOut { last, .. }) => last,
                Err(other) => other.to_string(),
            };
            tokio::time::sleep(Duration::from_millis(20)).await;
            if Instant::now() >= deadline {
                self.is_exhausted.update(|was| was || limit.is_none());
                return Err(WireError::new(Code::NoLeader, error));
            }
        }
    }
}

impl Cluster for Link {
    async fn ask_all(&self, requests: Vec<Request>, limit: Option<Duration>) -> Vec<Result<Response, WireError>> {
        join_all(requests.into_iter().map(|request| self.ask_within(request, limit))).await
    }

    /// Reads the files each time, because `cert renew` replaces them while a collector runs.
    fn ca(&self) -> Option<String> {
        let issuer = bundle::issuer(&read_credentials(&self.context.certificate).ok()?).ok()?;
        let trusted = bundle::authorities(&read_credentials(&self.context.ca).ok()?).ok()?;
        let ca = trusted.iter().find(|ca| ca.subject == issuer)?;
        Some(Pin::of_pem(&ca.pem()).ok()?.to_string())
    }
}
