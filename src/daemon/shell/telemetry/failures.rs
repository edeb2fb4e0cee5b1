//! Logs and records the failures of a node's retry loops.
use std::fmt::Display;

use crate::shell::os::clock::now_ms;
use isx_protocol::failures::Failures;
use isx_protocol::observation::Observation;

#[derive(Debug, Default)]
pub(in crate::shell) struct Attempts(Failures);

impl Attempts {
    /// Takes the result of one attempt at a task, whose name continues "cannot". Each error is logged once.
    pub(in crate::shell) fn note<T>(&self, task: &str, result: &Result<T, impl Display>) {
        match result {
            Ok(_) => _ = self.0.succeeded(task),
            Err(error) if self.0.failed(task, &error.to_string(), now_ms()) => {
                tracing::warn!("cannot {task}: {error}");
            }
            Err(_) => {}
        }
    }

    pub(in crate::shell) fn observations(&self) -> impl Iterator<Item = Observation> {
        self.0.current(now_ms()).into_iter().map(Observation::Failing)
    }
}
