//! A service's `--reclaim-after`.
use std::fmt;
use std::str::FromStr;

use crate::error::CtlError;
use isx_client::Client;
use isx_protocol::ask;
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
        Ok(Self(client.request(ask::retention()).await?.of(service)))
    }
}
