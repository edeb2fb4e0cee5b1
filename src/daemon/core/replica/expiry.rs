//! Counts the requests that wait at a replica, and takes out those that must end.
use super::{Read, Replica};
use crate::waiting::{Waiter, Waiting};
use isx_state::time::Time;

impl Replica {
    /// Commands and reads that wait.
    pub fn waiting(&self) -> usize {
        self.queue.len() + self.reads.len() + self.confirmed.len() + self.proposed.len()
    }

    /// Every caller that waits here: those for whom nothing was done, and those whose outcome is not known.
    pub fn take_waiting(&mut self) -> (Vec<Waiting>, Vec<Waiting>) {
        let mut harmless = Vec::from_iter(self.take_queue().into_iter().map(|queued| queued.waiting));
        harmless.extend(self.reads.drain(..).map(|read| read.waiting));
        harmless.extend(self.confirmed.drain(..).map(|read| read.waiting));
        harmless.extend(
            self.round
                .take()
                .into_iter()
                .flat_map(|round| round.reads)
                .map(|read| read.waiting),
        );
        let mut unknown: Vec<Waiting> = std::mem::take(&mut self.proposed)
            .into_values()
            .flat_map(|(_, _, waiters)| waiters)
            .collect();
        unknown.append(&mut self.change_waiters);
        unknown.append(&mut self.out_of_sight);
        (harmless, unknown)
    }

    /// Takes the callers whose entries have an outcome that this replica will never learn.
    pub fn take_out_of_sight(&mut self) -> Vec<Waiting> {
        std::mem::take(&mut self.out_of_sight)
    }

    /// Waiters whose time is up: reads and queued commands that did nothing, and writes whose outcome is not known.
    pub fn take_expired(&mut self, now: Time) -> (Vec<Waiting>, Vec<Waiting>) {
        let (mut harmless, mut unknown) = (Vec::new(), Vec::new());
        let late = |waiting: &Waiting| waiting.deadline <= now;
        let mut stays = |read: &Read| {
            let expired = late(&read.waiting);
            harmless.extend(expired.then_some(read.waiting));
            !expired
        };
        self.reads.retain(&mut stays);
        self.confirmed.retain(&mut stays);
        if let Some(round) = &mut self.round {
            round.reads.retain(&mut stays);
        }
        self.change_waiters.retain(|waiting| {
            unknown.extend(late(waiting).then_some(*waiting));
            !late(waiting)
        });
        self.proposed.retain(|_, (_, _, waiters)| {
            // Answered waiters leave a placeholder: positions in the batch must stay.
            for waiting in waiters
                .iter_mut()
                .filter(|waiting| late(waiting) && waiting.waiter != Waiter::Own)
            {
                unknown.push(*waiting);
                waiting.waiter = Waiter::Own;
            }
            waiters
                .iter()
                .any(|waiting| waiting.waiter != Waiter::Own || !late(waiting))
        });
        (harmless, unknown)
    }
}
