//! Counts an HTTP request that fails despite retries. The driver does not count attempts that the gateway may retry.
use std::time::Instant;

use super::Node;
use crate::metrics::Outcome;
use isx_protocol::request::{Request, Response};

/// Reports a failed last attempt when it is dropped, so a request also counts if its caller disconnects.
pub(super) struct Retries<'a, N: Node> {
    node: &'a N,
    request: &'a Request,
    began: Instant,
    failure: Option<Outcome>,
}

impl<'a, N: Node> Retries<'a, N> {
    pub(super) fn new(node: &'a N, request: &'a Request, began: Instant) -> Self {
        Self {
            node,
            request,
            began,
            failure: None,
        }
    }

    pub(super) fn answered(&mut self, response: &Response) {
        self.failure = Outcome::after_retries(response);
    }
}

impl<N: Node> Drop for Retries<'_, N> {
    fn drop(&mut self) {
        if let Some(outcome) = self.failure {
            self.node.gave_up(self.request, outcome, self.began.elapsed());
        }
    }
}
