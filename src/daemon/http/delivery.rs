//! The outcomes of a write's messages and reservations, as members of its answer.
use std::time::{Duration, Instant};

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use serde_json::{Value, json};
use tokio::time::{sleep, timeout, timeout_at};

use super::Node;
use super::call::{Call, name_of};
use super::entity::unexpected;
use super::problem::Problem;
use isx_protocol::error::{Code, WireError};
use isx_protocol::key::Position;
use isx_protocol::outcome::{self, Lookup, MessageState};
use isx_protocol::request::{Change, Request, Response, Written};
use isx_protocol::reservation::Reservation;
use isx_protocol::tentative::Tentative;

/// The pause between two rounds of lookups doubles up to this.
const PAUSE_MAX: Duration = Duration::from_millis(50);
/// Each lookup takes several round trips, so a write with many messages needs them to overlap.
const LOOKUPS_AT_ONCE: usize = 32;
/// One silent receiver must not use up the time for the others.
const PATIENCE: Duration = Duration::from_secs(1);

/// Lookups on behalf of a caller, each with this time limit.
pub(super) struct Lookups<'c, 'r, N: Node>(pub(super) &'c mut Call<'r, N>, pub(super) Duration);

impl<'c, 'r, N: Node> Lookups<'c, 'r, N> {
    pub(super) fn brief(call: &'c mut Call<'r, N>) -> Self {
        Self(call, PATIENCE)
    }
}

impl<N: Node> Lookup for Lookups<'_, '_, N> {
    type Error = Problem;

    async fn lookup(&mut self, request: Request) -> Result<Response, Problem> {
        let silent = |_| Problem::refused(WireError::new(Code::NotServing, "the shard does not answer"));
        timeout(self.1, self.0.look(request)).await.map_err(silent)?
    }

    fn code(problem: &Problem) -> Option<Code> {
        Some(problem.code())
    }

    fn unexpected(response: &Response) -> Problem {
        unexpected(response)
    }
}

/// Returns `,"deliveries":[..]` if the caller waits until a deadline, and `,"reservations":[..]` if the write names any. It cannot
/// fail, because the write is done.
pub(super) async fn members(
    call: &mut Call<'_, impl Node>,
    service: &str,
    change: &Change,
    written: &Written,
    deadline: Option<Instant>,
) -> String {
    let numbers = outcome::reservations_of(change, written);
    if deadline.is_none() && numbers.is_empty() {
        return String::new();
    }
    let mut progress = Progress {
        sender: Position::new(service, &written.key),
        messages: vec![MessageState::Pending; written.sent.len()],
        numbers,
        reservations: Vec::new(),
    };
    let mut lookups = Lookups::brief(call);
    let mut members = String::new();
    // Boxed, so that the futures of plain writes stay small.
    Box::pin(progress.read_reservations(&mut lookups)).await;
    if let Some(deadline) = deadline {
        let _ = Box::pin(timeout_at(
            deadline.into(),
            progress.wait(&mut lookups, change, written),
        ))
        .await;
        let deliveries = progress.messages.iter().zip(&written.sent).map(|(state, sent)| {
            let name = match (change, state) {
                // Released programs expect this name on the routes of reservations.
                (Change::Tentative(_), MessageState::Applied) => "delivered",
                _ => state.name(),
            };
            json!({"to": name_of(&sent.to), "action": sent.action, "state": name, "reason": state.reason()})
        });
        members += &format!(r#","deliveries":{}"#, deliveries.collect::<Value>());
    }
    if !progress.numbers.is_empty() {
        let all = outcome::reservations_json(&progress.numbers, &progress.reservations);
        members += &format!(r#","reservations":{all}"#);
    }
    members
}

/// What is known so far.
struct Progress {
    sender: Position,
    messages: Vec<MessageState>,
    numbers: Vec<u64>,
    reservations: Vec<Reservation>,
}

impl Progress {
    async fn wait(&mut self, lookups: &mut Lookups<'_, '_, impl Node>, change: &Change, written: &Written) {
        let mut pause = Duration::from_millis(2);
        loop {
            let began = Instant::now();
            let mut under_way = FuturesUnordered::new();
            for (index, (state, sent)) in self.messages.iter_mut().zip(&written.sent).enumerate() {
                if *state != MessageState::Pending {
                    continue;
                }
                let (mut sent, subcall, sender) = (sent.clone(), lookups.0.subcall(index), &self.sender);
                if let Change::Tentative(Tentative::Confirm { operation, .. }) = change {
                    sent.operation = Some(*operation);
                }
                under_way.push(async move {
                    let (mut call, origin) = (subcall.call(), (written.version, written.updated_ms));
                    let found = outcome::message_state(&mut Lookups::brief(&mut call), sender, &sent, origin).await;
                    *state = found.unwrap_or(MessageState::Pending);
                });
                if under_way.len() >= LOOKUPS_AT_ONCE {
                    under_way.next().await;
                }
            }
            under_way.count().await;
            if self.read_reservations(lookups).await && !self.messages.contains(&MessageState::Pending) {
                return;
            }
            sleep(pause + began.elapsed()).await;
            pause = PAUSE_MAX.min(pause * 2);
        }
    }

    /// Returns whether all are decided.
    async fn read_reservations(&mut self, lookups: &mut impl Lookup) -> bool {
        if !self.numbers.is_empty() {
            match outcome::reservations(lookups, &self.sender, self.numbers.clone()).await {
                Ok(found) => self.reservations = found.items,
                Err(_) => return false,
            }
        }
        self.reservations.iter().all(Reservation::is_decided)
    }
}
