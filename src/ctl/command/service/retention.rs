//! A service's `--reclaim-after`.
use std::fmt;
use std::str::FromStr;

use crate::error::CtlError;
use crate::exit;
use isx_client::Client;
use isx_protocol::error::Code;
use isx_protocol::id::RequestId;
use isx_protocol::operator::{Order, Question, Told};
use isx_protocol::request::{Request, Response};
use isx_protocol::units::{RETENTION, millis, span_text};

/// How long a deleted entity is kept; `None` is for ever. Unit: ms.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ReclaimAfter(pub(super) Option<u64>);

impl FromStr for ReclaimAfter {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        Ok(Self(if text == "never" {
            None
        } else {
            Some(millis(RETENTION.parse(text)?))
        }))
    }
}

impl fmt::Display for ReclaimAfter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.map_or_else(|| "never".to_owned(), span_text))
    }
}

impl ReclaimAfter {
    pub(super) async fn of(client: &Client, service: &str) -> Result<Self, CtlError> {
        match client.request(Request::Question(Question::Retention)).await {
            Ok(Response::Told(ref told)) if let Told::Retention(all) = &**told => Ok(Self(all.of(service))),
            Ok(_) => Err(CtlError::new(
                exit::UNEXPECTED,
                "unexpected answer to a request for retention times",
            )),
            Err(error) if error.wire().is_some_and(|error| error.code == Code::ProtocolVersion) => Ok(Self(None)),
            Err(error) => Err(error.into()),
        }
    }

    pub(super) fn request(self, service: &str) -> Request {
        Request::Order {
            order: Order::SetRetention {
                service: service.to_owned(),
                after_ms: self.0,
            },
            id: RequestId::random(),
        }
    }
}
