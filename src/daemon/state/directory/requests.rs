//! The latest requests of operators that the directory has applied, from feature level 4 on.
//!
//! A client repeats a request that got no answer, so the first copy can arrive after later requests. Applied again, it would revive
//! a revoked token or override a newer setting.
use std::collections::BTreeMap;

use isx_protocol::codec::{self, CodecError};
use isx_protocol::error::{Code, WireError};
use isx_protocol::id::OpId;
use isx_protocol::request::{Request, Response};
use serde::{Deserialize, Serialize};

use super::rows::{put, remove};
use super::{Directory, DirectoryCommand};
use crate::rows::{State, StateError};
use crate::slice::mix;

pub(super) const TABLE: u8 = b'O';

/// How many requests the directory remembers.
const REQUESTS_MAX: usize = 4_096;

/// Identifies the copies of one request. It covers the content too, because some callers give several requests one id.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequestDigest(u128);

impl RequestDigest {
    /// `None` for a request without an id.
    pub fn of(request: &Request) -> Option<Self> {
        let id = request.id().filter(|id| id.0 != 0)?;
        Some(Self(id.0 ^ u128::from(mix(0, &codec::encode(request)))))
    }
}

/// One row for each request, by the order of their application.
#[derive(Debug, Default)]
pub(super) struct Requests(BTreeMap<u64, Applied>);

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct Applied {
    digest: RequestDigest,
    /// The operation that its answer named.
    op: Option<OpId>,
}

impl Requests {
    pub(super) fn load(&mut self, row: &[u8]) -> Result<(), CodecError> {
        let (number, applied) = codec::decode(row)?;
        self.0.insert(number, applied);
        Ok(())
    }

    fn add(&mut self, applied: Applied, state: &mut dyn State) {
        let number = self.0.last_key_value().map_or(0, |(last, _)| last + 1);
        self.0.insert(number, applied);
        put(state, TABLE, &number.to_be_bytes(), &(number, applied));
        if self.0.len() > REQUESTS_MAX
            && let Some((oldest, _)) = self.0.pop_first()
        {
            remove(state, TABLE, &oldest.to_be_bytes());
        }
    }
}

impl Directory {
    /// Applies a request's command unless a copy of it has succeeded. A repeat gets the operation that the first copy got, or
    /// else the answer of a dry run.
    pub(crate) fn apply_once(
        &mut self,
        digest: RequestDigest,
        command: &DirectoryCommand,
        wall_ms: u64,
        state: &mut dyn State,
    ) -> Result<Response, StateError> {
        if let Some(known) = self.requests.0.values().find(|known| known.digest == digest) {
            return match known.op.map(|id| (id, self.ledger.ops.get(&id))) {
                Some((_, Some(op))) => Ok(Response::Op(Box::new(op.clone()))),
                Some((id, None)) => Ok(Response::Error(WireError::new(
                    Code::OpIsOver,
                    format!("{id} has ended, and is forgotten"),
                ))),
                None => Self::try_out(command, wall_ms, state),
            };
        }
        let response = self.apply(command, wall_ms, state);
        match &response {
            Response::Error(_) => {}
            Response::Op(op) => self.requests.add(
                Applied {
                    digest,
                    op: Some(op.id),
                },
                state,
            ),
            _ => self.requests.add(Applied { digest, op: None }, state),
        }
        Ok(response)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rows_hold_the_latest_requests() {
        let (mut requests, mut rows) = (Requests::default(), crate::testing::Rows::default());
        for number in 0..REQUESTS_MAX as u128 + 2 {
            let (digest, op) = (RequestDigest(number), Some(OpId(1)));
            requests.add(Applied { digest, op }, &mut rows);
        }
        let loaded = Directory::load(&rows).unwrap().requests.0;
        assert_eq!(loaded, requests.0);
        assert_eq!(loaded.len(), REQUESTS_MAX);
        assert_eq!(loaded[&2].digest, RequestDigest(2));
    }
}
