//! Decides when and where a worker pulls.
//!
//! An idle worker holds one pull at one node. A busy worker pulls from several nodes, because each serves its own shards without a hop.
//! A pull is never hedged or abandoned: the tasks in its answer would be lost until their leases expire.
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::Instant;

use super::Worker;
use crate::links::LazyState;
use crate::{Client, ClientError};
use isx_client_machine::{Cluster, Link};
use isx_protocol::ask::{self, Ask};
use isx_protocol::error::Code;
use isx_protocol::id::NodeId;
use isx_protocol::inbox::{Assignment, Pull, TASKS_MAX};

/// Short, because the pull of a worker that has died can still be given tasks.
const WAIT_MS: u32 = 2_000;
const LEASE_MS: u32 = 5_000;
/// The wait, and time for a forwarded pull.
const TIME_LIMIT: Duration = Duration::from_secs(5);
/// A worker is busy for this long after it has received a task.
const BUSY_FOR: Duration = Duration::from_secs(1);
const OPEN_MAX: usize = 8;
const BACKOFF_MIN: Duration = Duration::from_millis(20);
const BACKOFF_MAX: Duration = Duration::from_secs(1);

/// The node that was asked, and what it returned.
type Answer = (Option<NodeId>, Result<Vec<Assignment>, ClientError>);

pub(super) struct Pulls {
    client: Client,
    template: Pull,
    concurrency: usize,
    answers: JoinSet<Answer>,
    /// The node of each open pull, and the slots that it may fill. The client routes a pull without a node.
    open: Vec<(Option<NodeId>, usize)>,
    /// Selects the first node to pull from.
    turn: usize,
    busy_until: Instant,
    backoff: Duration,
    /// No pull starts while this is set.
    pub(super) paused_until: Option<Instant>,
}

impl Pulls {
    pub(super) fn new(worker: &Worker) -> Self {
        Self {
            client: worker.client.clone(),
            template: Pull {
                handlers: worker.handlers.keys().cloned().collect(),
                max_tasks: 0,
                max_messages: worker.batch_size,
                lease_ms: LEASE_MS,
                wait_ms: WAIT_MS,
            },
            concurrency: worker.concurrency,
            answers: JoinSet::new(),
            open: Vec::new(),
            turn: fastrand::u16(..).into(),
            busy_until: Instant::now(),
            backoff: BACKOFF_MIN,
            paused_until: None,
        }
    }

    /// Starts pulls for the `free` slots that no open pull may fill.
    pub(super) fn start(&mut self, free: usize) {
        let mut free = free.saturating_sub(self.open.iter().map(|(_, slots)| slots).sum());
        if free == 0 || self.paused_until.is_some() {
            return;
        }
        let wanted = if Instant::now() < self.busy_until { OPEN_MAX } else { 1 };
        let mut nodes = self.connected_nodes();
        let lanes = nodes.len().min(wanted);
        nodes.retain(|node| self.open.iter().all(|(open, _)| open != node));
        for node in nodes.into_iter().take(lanes.saturating_sub(self.open.len())) {
            let slots = free.min(self.concurrency.div_ceil(lanes)).min(TASKS_MAX as usize);
            if slots == 0 {
                break;
            }
            free -= slots;
            self.open.push((node, slots));
            let (client, mut request) = (self.client.clone(), Box::new(self.template.clone()));
            request.max_tasks = slots as u32;
            let request = ask::pull(request, true);
            self.answers
                .spawn(async move { (node, pull(&client, node, request).await) });
        }
    }

    /// In the order of preference; `[None]` if no connection is usable.
    fn connected_nodes(&self) -> Vec<Option<NodeId>> {
        let mut state = LazyState::new(&self.client.shared);
        let usable = state.nodes().into_iter().filter(|&node| state.link(node) == Link::Up);
        let mut nodes = Vec::from_iter(usable.map(Some));
        if nodes.is_empty() {
            return vec![None];
        }
        let first = self.turn % nodes.len();
        nodes.rotate_left(first);
        nodes
    }

    /// The next answer; `None` if no pull is open. Only a permanent error is returned. Cancelling it loses nothing.
    pub(super) async fn next(&mut self) -> Option<Result<Vec<Assignment>, ClientError>> {
        let (node, answer) = self.answers.join_next().await?.ok()?;
        self.open.retain(|(open, _)| *open != node);
        Some(match answer {
            Ok(tasks) => {
                self.backoff = BACKOFF_MIN;
                if !tasks.is_empty() {
                    self.busy_until = Instant::now() + BUSY_FOR;
                    self.client.dial_spares();
                }
                Ok(tasks)
            }
            Err(error) if is_permanent(&error) => Err(error),
            Err(error) => {
                tracing::warn!(%error, "cannot pull tasks; retrying");
                self.client.dial_spares();
                self.turn += 1;
                self.paused_until = Some(Instant::now() + self.backoff.mul_f64(0.75 + 0.5 * fastrand::f64()));
                self.backoff = (self.backoff * 2).min(BACKOFF_MAX);
                Ok(Vec::new())
            }
        })
    }
}

async fn pull(
    client: &Client,
    node: Option<NodeId>,
    request: Ask<Vec<Assignment>>,
) -> Result<Vec<Assignment>, ClientError> {
    // It also finds nodes that have joined.
    client.refresh_map();
    match node {
        Some(node) => {
            client
                .ask_one(node, request, std::time::Instant::now() + TIME_LIMIT)
                .await
        }
        None => client.request_within(request, TIME_LIMIT).await,
    }
}

fn is_permanent(error: &ClientError) -> bool {
    match error {
        ClientError::Refused(error) => matches!(
            error.code,
            Code::Forbidden | Code::NoService | Code::BadRequest | Code::ProtocolVersion
        ),
        ClientError::Encode(_) | ClientError::Unexpected { .. } => true,
        _ => false,
    }
}
