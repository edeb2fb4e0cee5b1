//! Runs an application's handlers.
//!
//! ```no_run
//! use isx_client::worker::{Entity, HandlerError, Message, Worker};
//! use serde::{Deserialize, Serialize};
//!
//! #[derive(Default, Serialize, Deserialize)]
//! struct Account {
//!     balance: i64,
//! }
//!
//! #[derive(Deserialize)]
//! struct Amount {
//!     amount: i64,
//! }
//!
//! async fn withdraw(account: &mut Entity<Account>, message: Message<Amount>) -> Result<i64, HandlerError> {
//!     if account.state.balance < message.data.amount {
//!         return Err(HandlerError::refuse("insufficient funds"));
//!     }
//!     account.state.balance -= message.data.amount;
//!     Ok(account.state.balance)
//! }
//!
//! # async fn serve(client: isx_client::Client) -> Result<(), isx_client::ClientError> {
//! let worker = Worker::new(client).handler("account", "withdraw", withdraw);
//! worker.run_until(tokio::signal::ctrl_c()).await
//! # }
//! ```
//!
//! A handler may run more than once for a message, and its result is committed exactly once.
mod cancellation;
mod changes;
mod entity;
mod handler;
mod lease;
mod pulls;
mod task;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio::time::Instant;

pub use cancellation::Cancellation;
pub use entity::{Entity, SentMessage};
pub use handler::{Handler, HandlerError, Message};

use crate::{Client, ClientError};
use isx_protocol::inbox::{BATCH_MAX, HandlerName};
use pulls::Pulls;

/// Pulls messages from the cluster, runs their handlers, and commits the results.
#[must_use = "a worker does nothing until it runs"]
#[non_exhaustive]
pub struct Worker {
    client: Client,
    handlers: BTreeMap<HandlerName, handler::Erased>,
    concurrency: usize,
    batch_size: u32,
    is_stopping: AtomicBool,
    turns: task::Turns,
}

impl Worker {
    /// A worker without handlers.
    pub fn new(client: Client) -> Self {
        Self {
            client,
            handlers: BTreeMap::new(),
            concurrency: 64,
            batch_size: 64,
            is_stopping: AtomicBool::new(false),
            turns: task::Turns::default(),
        }
    }

    /// Registers an async function or closure for a handler of the service's schema, in place of any earlier one.
    ///
    /// `S` is the entity's document, `M` the message's data and `R` the reply. An absent entity starts as `S::default()`, with the
    /// schema's defaults in it. Fields that `S` does not have keep their values.
    pub fn handler<S, M, R, F>(mut self, service: &str, name: &str, handler: F) -> Self
    where
        S: Serialize + DeserializeOwned + Default + Send + 'static,
        M: DeserializeOwned + Send + 'static,
        R: Serialize + 'static,
        F: for<'e> Handler<'e, S, M, R> + Clone + Send + Sync + 'static,
    {
        self.handlers
            .insert(HandlerName::new(service, name), handler::erase(handler));
        self
    }

    /// Sets how many entities are handled at once: at least 1, and 64 by default.
    pub fn concurrency(mut self, entities: usize) -> Self {
        self.concurrency = entities.max(1);
        self
    }

    /// Sets how many messages of one entity are committed together: 1 to 256, and 64 by default.
    pub fn batch_size(mut self, messages: u32) -> Self {
        self.batch_size = messages.clamp(1, BATCH_MAX);
        self
    }

    /// Runs until an error that no retry can fix, such as a missing permission or service. It outlasts outages.
    ///
    /// Dropping the future cancels the running handlers, and each counts as a failed attempt.
    pub async fn run(self) -> Result<(), ClientError> {
        self.run_until(std::future::pending::<()>()).await
    }

    /// Like [`Worker::run`], and shuts down when `shutdown` completes: it commits the running messages and returns the others to their
    /// inboxes. That takes up to two seconds, or as long as the running handlers.
    pub async fn run_until(self, shutdown: impl Future) -> Result<(), ClientError> {
        if self.client.shared.is_dry_run.load(Ordering::Relaxed) {
            return Err(ClientError::NoDryRun("pull"));
        }
        let worker = Arc::new(self);
        let mut shutdown = pin!(async { drop(shutdown.await) });
        let (mut pulls, mut tasks, mut outcome) = (Pulls::new(&worker), JoinSet::new(), Ok(()));
        // While a task has to run alone, no other begins. It gets its signal when the earlier ones have ended.
        let (mut is_isolating, mut start_signal) = (false, None::<oneshot::Sender<()>>);
        loop {
            while tasks.try_join_next().is_some() {}
            is_isolating &= !tasks.is_empty();
            drop(start_signal.take_if(|_| tasks.len() == 1));
            let is_stopping = worker.is_stopping();
            if !is_stopping && !is_isolating {
                pulls.start(worker.concurrency.saturating_sub(tasks.len()));
            }
            let resume = pulls.paused_until;
            tokio::select! {
                biased;
                () = &mut shutdown, if !is_stopping => worker.stop(),
                Some(pulled) = pulls.next() => match pulled {
                    Ok(pulled) => for assignment in pulled {
                        let mut start = None;
                        if is_isolating {
                            tasks.spawn(lease::give_back(worker.client.clone(), assignment));
                            continue;
                        } else if assignment.runs_alone {
                            let (signal, receiver) = oneshot::channel();
                            (is_isolating, start_signal, start) = (true, Some(signal), Some(receiver));
                        }
                        tasks.spawn(task::run(worker.clone(), assignment, start));
                    },
                    Err(error) => {
                        worker.stop();
                        outcome = Err(error);
                    }
                },
                Some(_) = tasks.join_next() => {}
                Some(()) = sleep_until(resume), if !is_stopping => pulls.paused_until = None,
                else => return outcome,
            }
        }
    }

    fn stop(&self) {
        self.is_stopping.store(true, Ordering::Relaxed);
    }

    fn is_stopping(&self) -> bool {
        self.is_stopping.load(Ordering::Relaxed)
    }
}

async fn sleep_until(instant: Option<Instant>) -> Option<()> {
    tokio::time::sleep_until(instant?).await;
    Some(())
}
