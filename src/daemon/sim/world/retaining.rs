//! Turns history on, disturbs it in some runs, and shows the replicas and the streams to [`Past`].
use std::collections::BTreeMap;

use std::ops::ControlFlow;

use bytes::Bytes;

use super::World;
use super::views::shows;
use crate::check::{Past, Tapped, Violation};
use isx_protocol::history::wire::HistoryResponse;
use isx_protocol::id::RequestId;
use isx_protocol::operator::Order;
use isx_protocol::quota::{HistoryLimit, QuotaChange};
use isx_protocol::request::Request;
use isx_protocol::request::Response;
use isx_state::history::row;
use isx_state::rows::State;

/// What becomes of the history of a run's services.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Retains {
    /// Nothing expires, so a stream has no gap.
    Everything,
    /// Versions expire after `SHORT_MS`.
    Briefly,
    /// An operator erases entities, limits the size, and turns history off and on.
    Erratically,
}

const SHORT_MS: u64 = 2_000;
const LONG_MS: u64 = 3_000 * 86_400_000;
/// All replicas are judged after so many rounds of housekeeping.
const JUDGE_EVERY: u64 = 8;

pub(super) struct Retaining {
    how: Retains,
    pub(super) past: Past,
    /// The service and the key of each erasure under way, by the number of its requests.
    erasures: BTreeMap<u64, (String, String)>,
    rounds: u64,
    rng: fastrand::Rng,
}

impl Retaining {
    pub(super) fn new(how: Retains, seed: u64) -> Self {
        Self {
            how,
            past: Past::default(),
            erasures: BTreeMap::new(),
            rounds: 0,
            rng: fastrand::Rng::with_seed(super::stream(seed, 57)),
        }
    }
}

/// Lets a node work on its rows. In a run with history, the checker sees what it writes.
pub(super) fn tapped(retaining: &mut Option<Retaining>, rows: &mut dyn State, work: impl FnOnce(&mut dyn State)) {
    match retaining {
        Some(Retaining { past, .. }) => work(&mut Tapped { rows, past }),
        None => work(rows),
    }
}

impl World {
    /// An order gets no answer, so it is repeated until the faults end.
    pub(super) fn tend_history(&mut self) -> Result<(), Violation> {
        let Some(Retaining { how, rounds, rng, .. }) = &mut self.retaining else {
            return Ok(());
        };
        *rounds += 1;
        let (how, round, mut rng) = (*how, *rounds, rng.fork());
        for (at, service) in self.services.clone().into_iter().enumerate() {
            let (machine, number) = (rng.usize(..self.machines.len()), 57 << 40 | round << 8 | at as u64);
            let limit = match (how, rng.u32(..12)) {
                _ if self.is_healed || how != Retains::Erratically && round > 6 && !round.is_multiple_of(4) => continue,
                (Retains::Everything, _) => Some(HistoryLimit::new(LONG_MS, None)),
                (Retains::Briefly, _) | (Retains::Erratically, 0) => Some(HistoryLimit::new(SHORT_MS, None)),
                (Retains::Erratically, 1) => None,
                (Retains::Erratically, 2 | 3) => Some(HistoryLimit::new(LONG_MS, Some(rng.u64(1..20_000)))),
                (Retains::Erratically, 4) => Some(HistoryLimit::new(LONG_MS, None)),
                (Retains::Erratically, _) => {
                    let (service, keys) = self.stage.keys[rng.usize(..self.stage.keys.len())].clone();
                    let key = keys[rng.usize(..keys.len())].clone();
                    if let Some(retaining) = &mut self.retaining {
                        retaining.erasures.insert(number, (service, key));
                    }
                    self.erase(machine, number, Bytes::new());
                    continue;
                }
            };
            self.send_order(
                machine,
                number,
                Order::SetQuota(QuotaChange::History { service, limit }),
            );
        }
        match round.is_multiple_of(JUDGE_EVERY) {
            true => self.judge_history_rows(),
            false => Ok(()),
        }
    }

    fn erase(&mut self, machine: usize, number: u64, resume: Bytes) {
        if let Some((service, key)) = self
            .retaining
            .as_ref()
            .and_then(|retaining| retaining.erasures.get(&number).cloned())
        {
            let id = RequestId(number.into());
            self.send_as_admin(
                machine,
                number,
                Request::EraseHistory {
                    service,
                    key,
                    resume,
                    id,
                },
            );
        }
    }

    /// Takes the next step of an erasure, if this is the answer to one. An error ends it.
    pub(super) fn continue_erasure(&mut self, machine: usize, tag: u64, response: &Response) {
        if let Response::Retained(answer) = response
            && let HistoryResponse::Erased {
                resume: Some(resume), ..
            } = &**answer
            && !self.is_healed
        {
            self.erase(machine, u64::MAX - tag, resume.clone());
        }
    }

    fn judge_history_rows(&mut self) -> Result<(), Violation> {
        let kept = Vec::from_iter((0..self.machines.len()).filter(|&machine| !self.is_lost(machine)));
        let Some(Retaining { how, past, .. }) = &mut self.retaining else {
            return Ok(());
        };
        for process in kept
            .into_iter()
            .filter_map(|machine| self.machines[machine].process.as_ref())
        {
            // While a snapshot is written, the rows are neither the old ones nor the new ones.
            let replicas = process.node.replicas();
            for replica in replicas.filter(|replica| !replica.is_installing() && !replica.is_quarantined()) {
                past.judge(replica, &process.store, *how != Retains::Erratically)?;
            }
        }
        Ok(())
    }

    /// At the end: the rows, each replica's count of their bytes, and what the streams have carried.
    pub(super) fn judge_retained(&mut self) -> Result<(), Violation> {
        self.judge_history_rows()?;
        let Some(Retaining { how, past, .. }) = &self.retaining else {
            return Ok(());
        };
        for process in self.machines.iter().flat_map(|machine| &machine.process) {
            let is_exact = |replica: &&isx_core::replica::Replica| {
                !self.allows_damage && !replica.needs_recount() && !replica.is_quarantined() && replica.is_idle()
            };
            for replica in process.node.replicas().filter(is_exact) {
                let (range, mut bytes) = (&replica.shard.range, 0);
                let scanned =
                    process
                        .store
                        .scan(&row::start(&range.start), &row::start(&range.end), &mut |key, value| {
                            bytes += (key.len() + value.len()) as u64;
                            ControlFlow::Continue(())
                        });
                if scanned.is_ok() {
                    shows(&(replica.shard.id, "history bytes"), replica.history_bytes(), bytes)?;
                }
            }
        }
        self.watchers()
            .try_for_each(|watcher| watcher.judge_versions(past, *how == Retains::Everything))
    }
}
