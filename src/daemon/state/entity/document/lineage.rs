//! What a head row keeps of its key's past, so that a repair, a late answer or a repeated page has no second effect.
use serde::{Deserialize, Serialize};

use isx_protocol::job::Verdict;
use isx_protocol::timer::TIMERS_MAX;

const BOUNDARIES_MAX: usize = 32;
const SPENT_MAX: usize = 16;
const JOBS_MAX: usize = 4;

/// It outlasts a delete. Most entities have none of it, and then spend no byte on it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lineage {
    /// The last version that had an outside effect, and its time in ms since 1970.
    pub effect: Option<(u64, u64)>,
    pub predecessor: Option<Predecessor>,
    /// The confirmed amounts that deletes have removed: the version of the delete, the pool and the amount.
    pub spent: Vec<(u64, String, i64)>,
    /// The last tick of each timer.
    pub ticks: Vec<LastTick>,
    /// The start times of the last jobs that have changed the entity.
    pub jobs: Vec<(u64, Verdict)>,
    /// The latest start time that has left `jobs`.
    pub forgotten_job: u64,
    /// Whether it has rows of its callers' own keys.
    pub has_keys: bool,
    /// The key at which the next sweep of those rows starts.
    pub swept_to: isx_protocol::id::RequestId,
    /// When the timer that removes its expired requests is due, or 0. Unit: ms of the shard's clock.
    pub sweep_ms: u64,
}

/// Where the deleted entities of the same key ended.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Predecessor {
    /// Their last session and their last reservation.
    pub session: u64,
    pub reservation: u64,
    /// Each of their sessions that the entity has continued, with its first own message.
    pub boundaries: Vec<(u64, u64)>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastTick {
    /// A checksum of the timer's name.
    pub name: u32,
    /// Unit: ms since 1970.
    pub due_ms: u64,
    /// A delete has removed its message from the inbox, so it has yet to take effect.
    pub is_dropped: bool,
}

fn push_bounded<T>(list: &mut Vec<T>, item: T, most: usize) -> Option<T> {
    list.push(item);
    (list.len() > most).then(|| list.remove(0))
}

impl Lineage {
    /// Whether the entity has had an outside effect after the version with this number and time.
    pub fn has_effect_after(&self, version: u64, updated_ms: u64) -> bool {
        self.effect
            .is_some_and(|effect| effect.0 > version || effect.1 > updated_ms)
    }

    /// Whether a deleted entity of this key sent the message. In doubt it did, so that the answer is parked.
    pub fn is_inherited(&self, session: u64, number: u64) -> bool {
        self.predecessor.as_ref().is_some_and(|before| {
            let is_own = |&(continued, first): &(u64, u64)| continued == session && first <= number;
            (1..=before.session).contains(&session) && !before.boundaries.iter().any(is_own)
        })
    }

    /// Whether [`Self::note_boundary`] is due for a new message.
    pub(crate) fn lacks_boundary(&self, session: u64, number: u64) -> bool {
        self.is_inherited(session, number)
            && self
                .predecessor
                .iter()
                .any(|before| before.boundaries.len() < BOUNDARIES_MAX)
    }

    pub(crate) fn note_boundary(&mut self, session: u64, number: u64) {
        self.predecessor
            .iter_mut()
            .for_each(|before| before.boundaries.push((session, number)));
    }

    pub(crate) fn note_spent(&mut self, delete: u64, pool: String, amount: i64) {
        push_bounded(&mut self.spent, (delete, pool, amount), SPENT_MAX);
    }

    pub fn last_tick(&self, name: &str) -> Option<&LastTick> {
        let name = crc32c::crc32c(name.as_bytes());
        self.ticks.iter().find(|tick| tick.name == name)
    }

    pub(crate) fn note_tick(&mut self, name: &str, due_ms: u64, is_dropped: bool) {
        let name = crc32c::crc32c(name.as_bytes());
        self.ticks.retain(|tick| tick.name != name);
        push_bounded(
            &mut self.ticks,
            LastTick {
                name,
                due_ms,
                is_dropped,
            },
            TIMERS_MAX,
        );
    }

    /// What the job with this start time has done to the entity.
    pub fn verdict_of(&self, started_ms: u64) -> Option<Verdict> {
        self.jobs
            .iter()
            .find(|(job, _)| *job == started_ms)
            .map(|(_, verdict)| *verdict)
    }

    pub(crate) fn note_job(&mut self, started_ms: u64, verdict: Verdict) {
        if let Some((oldest, _)) = push_bounded(&mut self.jobs, (started_ms, verdict), JOBS_MAX) {
            self.forgotten_job = self.forgotten_job.max(oldest);
        }
    }
}
