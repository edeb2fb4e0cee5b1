//! What lets a shard forget requests early: their callers say which answers they have.
//!
//! As in RIFL (Lee et al., SOSP 2015), a program that asks has a *client number*, its requests are counted, and each says up to which one all
//! have been answered. Those will never be asked for again, so no entity need remember them. All of this is in the request's id:
//! a node that hands it on or writes it down need not know of it.
//!
//! ```text
//! id   client: 64 bits | number: 32 | numbers before it that may still be asked for: 24 | 0xc1
//! ```
//! Ids that are chosen otherwise, by one-shot commands or HTTP callers, are remembered for their time. If such an id has this form
//! by chance, its write says so: see [`crate::request::Request::with_chosen_id`].
use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::id::{NUMBERED, RequestId};

/// Gives a program's requests their ids.
#[derive(Debug, Clone)]
pub struct RequestIds {
    client: u64,
    next: u32,
    /// Without an answer so far.
    open: BTreeSet<u32>,
}

impl RequestIds {
    /// Begins with the first number of a client; `client` is random, and never used before.
    pub fn new(client: u64) -> Self {
        Self {
            client,
            next: 1,
            open: BTreeSet::new(),
        }
    }

    /// The id of a new request. `fresh` makes a client number where this one has none left.
    pub fn begin(&mut self, fresh: impl FnOnce() -> u64) -> RequestId {
        let first_open = |ids: &Self| ids.open.first().copied().unwrap_or(ids.next);
        if self.next == u32::MAX || self.next - first_open(self) > OPEN_MAX {
            *self = Self::new(fresh());
        }
        let (number, open) = (self.next, self.next - first_open(self));
        self.open.insert(number);
        self.next += 1;
        let id =
            u128::from(self.client) << 64 | u128::from(number) << 32 | u128::from(open) << 8 | u128::from(NUMBERED);
        RequestId(id)
    }

    /// The request has its answer, and is not asked for again.
    pub fn answered(&mut self, id: RequestId) {
        if let Some(known) = Numbered::of(id).filter(|known| known.client == self.client) {
            self.open.remove(&known.number);
        }
    }

    /// The request's outcome is unknown, and a caller may ask for it at any time. What comes now gets another client number, or
    /// nothing behind it could be forgotten.
    pub fn left_open(&mut self, id: RequestId, fresh: impl FnOnce() -> u64) {
        let is_open = |known: Numbered| known.client == self.client && self.open.contains(&known.number);
        if Numbered::of(id).is_some_and(is_open) {
            *self = Self::new(fresh());
        }
    }
}

/// Whether the id has the form of a numbered one.
pub fn looks_numbered(id: RequestId) -> bool {
    Numbered::of(id).is_some()
}

/// Makes a client number of 48 random bits and their checksum, by which a shard recognizes the ids of the client library.
#[doc(hidden)]
pub fn marked_client(random: u64) -> u64 {
    let random = random >> 16;
    random << 16 | (random ^ 0x0069_7378).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 48
}

/// Whether the id is numbered, and its client number comes from [`marked_client`].
#[doc(hidden)]
pub fn has_marked_client(id: RequestId) -> bool {
    Numbered::of(id).is_some_and(|id| marked_client(id.client) == id.client)
}

/// What an id says.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Numbered {
    client: u64,
    number: u32,
    /// All smaller numbers have their answers.
    answered: u32,
}

impl Numbered {
    /// `None` for an id that was chosen otherwise.
    fn of(RequestId(id): RequestId) -> Option<Self> {
        let (number, open) = ((id >> 32) as u32, (id >> 8) as u32 & OPEN_MAX);
        (id as u8 == NUMBERED && number > open).then(|| Self {
            client: (id >> 64) as u64,
            number,
            answered: number - open,
        })
    }
}

/// What a shard knows of those who ask it: the same on every copy.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientRecords {
    clients: BTreeMap<u64, ClientRecord>,
}

/// What is known of one client.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientRecord {
    /// Its requests with smaller numbers have their answers.
    answered: u32,
    /// When it last asked, by the shard's clock. Unit: ms.
    seen_ms: u64,
}

/// What one client's record was before a change: see [`ClientRecords::restore`].
pub type RecordBefore = (u64, Option<ClientRecord>);

impl ClientRecords {
    /// Whether the client that sent this request has said that it has the answer.
    pub fn has_answer(&self, id: RequestId) -> bool {
        Numbered::of(id).is_some_and(|request| {
            let record = self.clients.get(&request.client);
            record.is_some_and(|record| request.number < record.answered)
        })
    }

    /// Whether the client of this request last asked before this time, or may have lost its record since.
    pub fn is_silent(&self, id: RequestId, since_ms: u64) -> bool {
        Numbered::of(id).is_some_and(|request| match self.clients.get(&request.client) {
            Some(record) => record.seen_ms < since_ms,
            None => self.clients.len() >= CLIENTS_MAX,
        })
    }

    /// A request has come. `kept_ms`: how long a client that does not ask is remembered, at the least. Adds what it changes to `changed`.
    pub fn note(&mut self, id: RequestId, now_ms: u64, kept_ms: u64, changed: &mut Vec<RecordBefore>) {
        let Some(request) = Numbered::of(id) else { return };
        let before = self.clients.get(&request.client).copied();
        if before.is_none() && self.clients.len() >= CLIENTS_MAX {
            let Some(ended) = self.end_oldest(now_ms, kept_ms) else {
                return;
            };
            changed.push(ended);
            // A merge can leave more records than the bound. One for one, the excess would stay and grow with each merge.
            if self.clients.len() >= CLIENTS_MAX {
                changed.extend(self.end_oldest(now_ms, kept_ms));
            }
        }
        let record = ClientRecord {
            answered: before.map_or(0, |record| record.answered).max(request.answered),
            seen_ms: now_ms,
        };
        self.clients.insert(request.client, record);
        changed.push((request.client, before));
    }

    /// Removes the oldest record, if its client has been silent for so long that entities would have forgotten its requests in any case.
    fn end_oldest(&mut self, now_ms: u64, kept_ms: u64) -> Option<RecordBefore> {
        let oldest = self.clients.iter().min_by_key(|(_, record)| record.seen_ms);
        let (&oldest, _) = oldest.filter(|(_, record)| record.seen_ms.saturating_add(kept_ms) < now_ms)?;
        Some((oldest, self.clients.remove(&oldest)))
    }

    /// Takes back what [`ClientRecords::note`] has changed, the latest first.
    pub fn restore(&mut self, before: Vec<RecordBefore>) {
        for (client, record) in before.into_iter().rev() {
            match record {
                Some(record) => self.clients.insert(client, record),
                None => self.clients.remove(&client),
            };
        }
    }

    /// The shard takes over the entities of another one. That one's clients count as seen now: its times are those of another clock, and
    /// its entities may have forgotten requests a moment ago.
    pub fn take_over(&mut self, other: &Self, now_ms: u64) {
        for (&client, record) in &other.clients {
            let known = self.clients.entry(client).or_insert(*record);
            known.answered = known.answered.max(record.answered);
            known.seen_ms = now_ms;
        }
    }
}

const OPEN_MAX: u32 = (1 << 24) - 1;
/// Clients that a shard knows. More than these are served like those that don't count. Unit: clients.
const CLIENTS_MAX: usize = 1_024;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_counts_as_answered_only_when_it_was() {
        let (mut known, mut all) = (0, 0);
        for seed in 0..200 {
            let mut rng = fastrand::Rng::with_seed(seed);
            let mut clients = 1;
            let mut ids = RequestIds::new(clients);
            let mut records = ClientRecords::default();
            let (mut open, mut answered) = (Vec::new(), Vec::new());
            for now_ms in 0..300 {
                let mut fresh = || {
                    clients += 1;
                    clients
                };
                match rng.u32(0..10) {
                    0..5 => {
                        let id = ids.begin(fresh);
                        open.push(id);
                        // They may arrive late, twice and in any order.
                        records.note(open[rng.usize(..open.len())], now_ms, 100, &mut Vec::new());
                        records.note(id, now_ms, 100, &mut Vec::new());
                    }
                    5..9 if !open.is_empty() => {
                        let id = open.swap_remove(rng.usize(..open.len()));
                        ids.answered(id);
                        answered.push(id);
                    }
                    9 if !open.is_empty() => ids.left_open(open[rng.usize(..open.len())], &mut fresh),
                    _ => {}
                }
                assert!(!open.iter().any(|&id| records.has_answer(id)), "seed {seed}");
            }
            known += answered.iter().filter(|&&id| records.has_answer(id)).count();
            all += answered.len();
        }
        assert!(known * 20 > all, "{known} of {all} can be forgotten");
    }

    /// Each would take the place of a client for twenty minutes.
    #[test]
    fn ids_that_are_drawn_at_random_are_not_numbered() {
        for id in (0..100_000).map(|n: u128| n << 64 | n << 32 | n) {
            assert_eq!(Numbered::of(RequestId::unnumbered(id)), None, "{id:x}");
        }
        assert!((0..2_000).all(|_| Numbered::of(RequestId::random()).is_none()));
    }

    /// A request that calls all earlier ones of its client answered.
    fn id(client: u64, number: u32) -> RequestId {
        let mut ids = RequestIds::new(client);
        ids.next = number;
        ids.begin(|| 0)
    }

    /// Records of these clients, each seen at the time of its number.
    fn seen(clients: std::ops::Range<u64>) -> ClientRecords {
        let mut records = ClientRecords::default();
        for client in clients {
            records.note(id(client, 7), client, KEPT_MS, &mut Vec::new());
        }
        records
    }

    const KEPT_MS: u64 = 5_000;
    const FULL: u64 = CLIENTS_MAX as u64;

    #[test]
    fn records_are_bounded_and_can_be_restored() {
        let mut records = seen(0..2 * FULL);
        assert_eq!(records.clients.len(), CLIENTS_MAX);
        assert!(records.has_answer(id(0, 6)) && !records.has_answer(id(0, 7)));
        assert!(!records.has_answer(id(FULL, 6)), "there was no room");
        let (before, mut changed) = (records.clone(), Vec::new());
        for id in [id(3, 9), id(3, 12), id(4, 9), id(9_999, 7)] {
            records.note(id, 6_000, KEPT_MS, &mut changed);
        }
        assert!(records.has_answer(id(3, 11)) && records.has_answer(id(9_999, 6)));
        assert!(!records.has_answer(id(0, 6)), "the oldest made room");
        assert_eq!(records.clients.len(), CLIENTS_MAX);
        records.restore(changed);
        assert_eq!(records, before);
    }

    #[test]
    fn records_shrink_to_their_bound_after_a_merge() {
        let mut records = seen(0..FULL);
        records.take_over(&seen(FULL..FULL + 10), 2_000);
        assert_eq!(records.clients.len(), CLIENTS_MAX + 10);
        for client in 9_000..9_020 {
            records.note(id(client, 7), 10_000, KEPT_MS, &mut Vec::new());
        }
        assert_eq!(records.clients.len(), CLIENTS_MAX);
    }

    /// One client and two entities, in one shard or two.
    #[derive(Clone)]
    struct World {
        shards: Vec<ClientRecords>,
        now_ms: u64,
        /// For each entity, the requests that it may have forgotten since the last silence.
        forgotten: [Vec<RequestId>; 2],
    }

    #[derive(Debug, Clone, Copy)]
    enum Step {
        Write(usize),
        Silence,
        SplitOrMerge,
        NewClient,
    }

    impl World {
        fn shard_of(&mut self, entity: usize) -> &mut ClientRecords {
            let shard = entity % self.shards.len();
            &mut self.shards[shard]
        }

        fn take(&mut self, step: Step, number: u32) {
            let now_ms = self.now_ms;
            match step {
                Step::Write(entity) => {
                    let (first, shard) = (id(0, 2 * number), self.shard_of(entity));
                    shard.note(id(0, 2 * number + 1), now_ms, KEPT_MS, &mut Vec::new());
                    let forgotten = shard.has_answer(first).then_some(first);
                    self.forgotten[entity].extend(forgotten);
                }
                Step::Silence => (self.now_ms, self.forgotten) = (now_ms + KEPT_MS + 1, Default::default()),
                Step::SplitOrMerge if self.shards.len() == 1 => self.shards.push(self.shards[0].clone()),
                Step::SplitOrMerge => {
                    let right = self.shards.remove(1);
                    self.shards[0].take_over(&right, now_ms);
                }
                Step::NewClient => {
                    for shard in &mut self.shards {
                        shard.note(id(number.into(), 7), now_ms, KEPT_MS, &mut Vec::new());
                    }
                }
            }
        }

        /// Tries all ways to go on from `steps`, up to six steps.
        fn explore(&self, steps: &[Step]) {
            use Step::*;
            for step in [Write(0), Write(1), Silence, SplitOrMerge, NewClient] {
                let (mut world, steps) = (self.clone(), [steps, &[step]].concat());
                world.take(step, steps.len() as u32);
                for (entity, forgotten) in world.forgotten.clone().into_iter().enumerate() {
                    let shard = world.shard_of(entity);
                    assert!(forgotten.into_iter().all(|id| shard.has_answer(id)), "{steps:?}");
                }
                if steps.len() < 6 {
                    world.explore(&steps);
                }
            }
        }
    }

    /// An entity forgets a request because of a record. So the record must last as long as the request would have.
    #[test]
    fn no_record_ends_while_an_entity_relies_on_it() {
        // These are seen in the future, and never end. They leave room for one more.
        let crowd = seen(1 << 40..(1 << 40) + FULL - 1);
        let world = World {
            shards: vec![crowd; 2],
            now_ms: 0,
            forgotten: Default::default(),
        };
        world.explore(&[]);
    }
}
