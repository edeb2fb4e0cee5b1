//! The latest requests of operators that the directory has applied, from feature level 4 on.
//!
//! A client repeats a request that got no answer, so the first copy can arrive after later requests. Applied again, it would revive
//! a revoked token or override a newer setting.
use std::collections::BTreeMap;

use isx_protocol::codec::{self, CodecError};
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
pub(super) struct Requests(BTreeMap<u64, RequestDigest>);

impl Requests {
    pub(super) fn load(&mut self, row: &[u8]) -> Result<(), CodecError> {
        let (number, digest) = codec::decode(row)?;
        self.0.insert(number, digest);
        Ok(())
    }

    fn add(&mut self, digest: RequestDigest, state: &mut dyn State) {
        let number = self.0.last_key_value().map_or(0, |(last, _)| last + 1);
        self.0.insert(number, digest);
        put(state, TABLE, &number.to_be_bytes(), &(number, digest));
        if self.0.len() > REQUESTS_MAX
            && let Some((oldest, _)) = self.0.pop_first()
        {
            remove(state, TABLE, &oldest.to_be_bytes());
        }
    }
}

impl Directory {
    /// Applies a request's command unless a copy of it has succeeded. A repeat gets the answer of a dry run.
    pub(crate) fn apply_once(
        &mut self,
        digest: RequestDigest,
        command: &DirectoryCommand,
        wall_ms: u64,
        state: &mut dyn State,
    ) -> Result<Response, StateError> {
        if self.requests.0.values().any(|known| *known == digest) {
            return Self::try_out(command, wall_ms, state);
        }
        let response = self.apply(command, wall_ms, state);
        if !matches!(response, Response::Error(_)) {
            self.requests.add(digest, state);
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
            requests.add(RequestDigest(number), &mut rows);
        }
        let loaded = Directory::load(&rows).unwrap().requests.0;
        assert_eq!(loaded, requests.0);
        assert_eq!(loaded.len(), REQUESTS_MAX);
        assert_eq!(loaded.first_key_value(), Some((&2, &RequestDigest(2))));
    }
}
