//! The inboxes of the shards that this node leads: which are ready for a worker, and which are leased or backing off.
//!
//! It is only a guide to the rows. Each handler's list is bounded; a scan that circles over a shard's inboxes refills it.
use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use isx_protocol::id::{RequestId, ShardId};
use isx_protocol::inbox::{Front, HandlerName, HandlerStats, LastError};
use isx_protocol::key::{KeyRange, Position, work_start};

use crate::replica::Replica;
use isx_state::entity::handlers::{Header, Run, header_row, view};
use isx_state::knobs;
use isx_state::marks::{Mark, reached};
use isx_state::rows::{State, StateError};
use isx_state::time::{Clock, Span, Time};

/// Entities that are leased, on one node. As many again may be backing off.
const HOLDS_MAX: usize = 50_000;
/// Work rows that one step of a scan reads.
const SCAN_ROWS: usize = 1_000;

#[derive(Debug, Default)]
pub(crate) struct Index {
    shards: BTreeMap<ShardId, Led>,
    queues: BTreeMap<HandlerName, Queue>,
    holds: BTreeMap<Position, Hold>,
    deadlines: BTreeSet<(Time, Position)>,
    /// Shards whose first scan is not finished.
    counting: BTreeSet<ShardId>,
    /// Scans take turns, from this shard on.
    next_scan: ShardId,
    leases: usize,
}

/// A shard that has had an inbox since this node leads it.
#[derive(Debug)]
struct Led {
    term: u64,
    range: KeyRange,
    /// Waiting and parked messages by handler. During the first scan they cover the inboxes before the cursor.
    counts: BTreeMap<String, (u64, u64)>,
    inboxes: u64,
    cursor: Bytes,
}

/// One handler. Declarative messages have the empty name.
#[derive(Debug, Default)]
struct Queue {
    /// By the time at which the front was queued.
    ready: BTreeMap<(u64, Position), ShardId>,
    /// Shards with inboxes that did not fit, and whether that happened in the scan's current lap.
    overflowed: BTreeMap<ShardId, bool>,
    /// By [`Run`].
    runs: [u64; 3],
    last_error: Option<(String, LastError)>,
}

/// An inbox that is not handed out for a while.
#[derive(Debug)]
pub(crate) struct Hold {
    pub(crate) shard: ShardId,
    pub(crate) front: Front,
    until: Time,
    /// The longest lease, if a worker has it. Unit: ms.
    pub(crate) leased: Option<u32>,
}

fn name_of(entity: &Position, handler: &str) -> HandlerName {
    HandlerName::new(entity.parts().0, handler)
}

impl Index {
    /// Starts to track a shard, unless it already does.
    pub(crate) fn open(&mut self, replica: &Replica) {
        let (shard, range) = (replica.shard.id, &replica.shard.range);
        self.shards.entry(shard).or_insert_with(|| {
            self.counting.insert(shard);
            Led {
                term: replica.term(),
                range: range.clone(),
                counts: BTreeMap::new(),
                inboxes: 0,
                cursor: work_start(&range.start),
            }
        });
    }

    /// Follows a change of a replica's role or range.
    pub(crate) fn review(&mut self, replica: &Replica) {
        let (shard, range) = (replica.shard.id, &replica.shard.range);
        let Some(led) = self.shards.get(&shard) else { return };
        if !replica.is_leader() || replica.blocked().is_some() || led.term != replica.term() {
            self.close(shard, None);
        } else if led.range != *range {
            self.close(shard, Some(range));
            self.open(replica);
        }
    }

    /// Forgets a shard, except for the holds in `kept`.
    pub(crate) fn close(&mut self, shard: ShardId, kept: Option<&KeyRange>) {
        let Some(led) = self.shards.remove(&shard) else { return };
        self.counting.remove(&shard);
        for (_, queue) in self
            .queues
            .iter_mut()
            .filter(|(name, _)| name.service == led.range.service())
        {
            queue.ready.retain(|_, of| *of != shard);
            queue.overflowed.remove(&shard);
        }
        let held = self
            .holds
            .range(led.range.start..led.range.end)
            .filter(|(entity, hold)| hold.shard == shard && !kept.is_some_and(|range| range.contains(entity)));
        for entity in Vec::from_iter(held.map(|(entity, _)| entity.clone())) {
            self.release(&entity);
        }
    }

    /// Whether the shard has no inbox. `None` while they are being counted.
    pub(crate) fn is_empty(&self, shard: ShardId) -> Option<bool> {
        (!self.counting.contains(&shard)).then(|| self.shards.get(&shard).is_none_or(|led| led.inboxes == 0))
    }

    /// Takes in a change of an inbox's header.
    pub(crate) fn learn(
        &mut self,
        shard: ShardId,
        entity: &Position,
        (before, after): (Option<&Header>, Option<&Header>),
        clock: Clock,
    ) {
        let Some(led) = self.shards.get_mut(&shard) else { return };
        if !self.counting.contains(&shard) || header_row(entity) < led.cursor {
            before.into_iter().for_each(|header| led.count(header, -1));
            after.into_iter().for_each(|header| led.count(header, 1));
        }
        fn turn(header: Option<&Header>) -> Option<(&Front, u32)> {
            header.and_then(|header| Some((header.front.as_ref()?, header.conflicts)))
        }
        // A message that joins the end leaves the lease as it is.
        if turn(before) != turn(after) {
            self.release(entity);
            if let Some((front, _)) = turn(before)
                && let Some(queue) = self.queues.get_mut(&name_of(entity, &front.handler))
            {
                queue.ready.remove(&(front.queued_ms, entity.clone()));
            }
            after
                .into_iter()
                .for_each(|header| self.offer(shard, entity, header, clock));
        }
    }

    pub(crate) fn count_run(&mut self, name: HandlerName, run: Run) {
        self.queues.entry(name).or_default().runs[run as usize] += 1;
    }

    /// Lists an inbox as ready, now or after its backoff.
    fn offer(&mut self, shard: ShardId, entity: &Position, header: &Header, clock: Clock) {
        if let Some(error) = &header.last_error {
            let last = &mut self
                .queues
                .entry(name_of(entity, &error.handler))
                .or_default()
                .last_error;
            if last.as_ref().is_none_or(|(_, last)| last.wall_ms < error.wall_ms) {
                *last = Some((entity.parts().1.unwrap_or_default().to_owned(), error.clone()));
            }
        }
        let Some(front) = header
            .front
            .as_ref()
            .filter(|front| !front.is_parked && !self.holds.contains_key(entity))
        else {
            return;
        };
        // A wall clock that was set back delays it by one backoff at most.
        match front.backoff.map_or(0, |(from_ms, length_ms)| {
            length_ms.saturating_sub(clock.wall_ms.saturating_sub(from_ms))
        }) {
            0 => self.make_ready(shard, entity.clone(), front),
            _ if self.holds.len() - self.leases >= HOLDS_MAX => {
                self.queues
                    .entry(name_of(entity, &front.handler))
                    .or_default()
                    .overflowed
                    .insert(shard, true);
            }
            wait_ms => self.hold(
                entity.clone(),
                shard,
                front.clone(),
                clock.now + Span::millis(wait_ms),
                None,
            ),
        }
    }

    pub(crate) fn make_ready(&mut self, shard: ShardId, entity: Position, front: &Front) {
        let queue = self.queues.entry(name_of(&entity, &front.handler)).or_default();
        queue.ready.insert((front.queued_ms, entity), shard);
        if queue.ready.len() > knobs::ready_inboxes_max()
            && let Some((_, shard)) = queue.ready.pop_last()
        {
            reached(Mark::ReadyListOverflows);
            queue.overflowed.insert(shard, true);
        }
    }

    /// Keeps an inbox from workers until it changes, or until this time.
    pub(crate) fn hold(&mut self, entity: Position, shard: ShardId, front: Front, until: Time, leased: Option<u32>) {
        self.release(&entity);
        if let Some(queue) = self.queues.get_mut(&name_of(&entity, &front.handler)) {
            queue.ready.remove(&(front.queued_ms, entity.clone()));
        }
        self.leases += usize::from(leased.is_some());
        self.deadlines.insert((until, entity.clone()));
        self.holds.insert(
            entity,
            Hold {
                shard,
                front,
                until,
                leased,
            },
        );
    }

    fn release(&mut self, entity: &Position) -> Option<Hold> {
        let hold = self.holds.remove(entity)?;
        self.leases -= usize::from(hold.leased.is_some());
        self.deadlines.remove(&(hold.until, entity.clone()));
        Some(hold)
    }

    /// Renews the lease on this message, or with 0 returns it. False if there is none.
    pub(crate) fn extend(&mut self, entity: &Position, id: RequestId, lease_ms: u32, now: Time) -> bool {
        let Some(most_ms) = self
            .holds
            .get(entity)
            .filter(|hold| hold.front.id == id)
            .and_then(|hold| hold.leased)
        else {
            return false;
        };
        if let Some(Hold {
            shard, front, leased, ..
        }) = self.release(entity)
        {
            match lease_ms.min(most_ms) {
                0 => self.make_ready(shard, entity.clone(), &front),
                lease_ms => self.hold(
                    entity.clone(),
                    shard,
                    front,
                    now + Span::millis(lease_ms.into()),
                    leased,
                ),
            }
        }
        true
    }

    pub(crate) fn next_expired(&mut self, now: Time) -> Option<(Position, Hold)> {
        let (_, entity) = self.deadlines.first().filter(|(until, _)| *until <= now)?.clone();
        self.release(&entity).map(|hold| (entity, hold))
    }

    /// When the oldest ready inbox of this handler was queued. `None` too if the node cannot lease more.
    pub(crate) fn oldest(&self, name: &HandlerName) -> Option<u64> {
        let first = self.queues.get(name)?.ready.first_key_value();
        first
            .map(|((queued_ms, _), _)| *queued_ms)
            .filter(|_| self.leases < HOLDS_MAX)
    }

    /// Takes the oldest ready inbox of these handlers.
    pub(crate) fn pop(&mut self, names: &[HandlerName]) -> Option<(Position, ShardId)> {
        let (_, name) = names.iter().filter_map(|name| Some((self.oldest(name)?, name))).min()?;
        let ((_, entity), shard) = self.queues.get_mut(name)?.ready.pop_first()?;
        Some((entity, shard))
    }

    /// The queues of declarative messages that are not empty.
    pub(crate) fn declarative(&self) -> Vec<HandlerName> {
        let found = self
            .queues
            .iter()
            .filter(|(name, queue)| name.handler.is_empty() && !queue.ready.is_empty());
        found.map(|(name, _)| name.clone()).collect()
    }

    pub(crate) fn is_counting(&self) -> bool {
        !self.counting.is_empty()
    }

    /// A shard that is being counted. With `may_refill`, otherwise one that has inboxes for a list that is running low.
    pub(crate) fn next_to_scan(&mut self, may_refill: bool) -> Option<ShardId> {
        let from = self.next_scan;
        let low = self
            .queues
            .values()
            .filter(|queue| may_refill && queue.ready.len() <= knobs::ready_inboxes_max() / 2);
        let refills = low
            .flat_map(|queue| {
                queue
                    .overflowed
                    .range(from..)
                    .next()
                    .or(queue.overflowed.first_key_value())
            })
            .map(|(shard, _)| shard);
        let counts = self.counting.range(from..).next().or(self.counting.first());
        let shard = *counts
            .into_iter()
            .chain(refills)
            .min_by_key(|shard| (**shard < from, **shard))?;
        self.next_scan = ShardId(shard.0 + 1);
        Some(shard)
    }

    /// Reads the next inboxes of a shard.
    pub(crate) fn scan(&mut self, shard: ShardId, clock: Clock, state: &dyn State) -> Result<(), StateError> {
        let Some(led) = self.shards.get_mut(&shard) else {
            return Ok(());
        };
        let rows = SCAN_ROWS.min(knobs::ready_inboxes_max().div_ceil(2));
        let (found, next) = view::headers(led.cursor.clone(), &work_start(&led.range.end), rows, state)?;
        if self.counting.contains(&shard) {
            found.iter().for_each(|(_, header)| led.count(header, 1));
        }
        let ends_lap = next.is_none();
        led.cursor = next.unwrap_or_else(|| work_start(&led.range.start));
        found
            .iter()
            .for_each(|(entity, header)| self.offer(shard, entity, header, clock));
        if ends_lap {
            self.counting.remove(&shard);
            for queue in self.queues.values_mut() {
                if queue.overflowed.get_mut(&shard).map(std::mem::take) == Some(false) {
                    queue.overflowed.remove(&shard);
                }
            }
        }
        Ok(())
    }

    /// The figures of each handler that has had messages here, and of those in `pulled`, which have a worker.
    pub(crate) fn stats<'a>(&self, pulled: impl Iterator<Item = &'a HandlerName>) -> Vec<HandlerStats> {
        let mut all = Vec::from_iter(pulled.map(|name| HandlerStats {
            has_worker: true,
            ..HandlerStats::idle(name.clone())
        }));
        for (name, queue) in &self.queues {
            let [handled, refused, failed] = queue.runs;
            let oldest_ms = queue.ready.first_key_value().map(|((queued_ms, _), _)| *queued_ms);
            all.push(HandlerStats {
                handled,
                refused,
                failed,
                oldest_ms,
                last_error: queue.last_error.clone(),
                ..HandlerStats::idle(name.clone())
            });
        }
        for (shard, led) in &self.shards {
            for (handler, &(waiting, parked)) in &led.counts {
                let name = HandlerName::new(led.range.service(), handler);
                all.push(HandlerStats {
                    waiting,
                    parked,
                    is_partial: self.counting.contains(shard),
                    ..HandlerStats::idle(name)
                });
            }
        }
        let mut held: BTreeMap<(&str, &str), (u64, u64)> = BTreeMap::new();
        for (entity, hold) in &self.holds {
            let (running, oldest_ms) = held
                .entry((entity.parts().0, &hold.front.handler))
                .or_insert((0, u64::MAX));
            *running += u64::from(hold.leased.is_some());
            *oldest_ms = hold.front.queued_ms.min(*oldest_ms);
        }
        all.extend(
            held.into_iter()
                .map(|((service, handler), (running, oldest_ms))| HandlerStats {
                    running,
                    oldest_ms: Some(oldest_ms),
                    has_worker: running > 0,
                    ..HandlerStats::idle(HandlerName::new(service, handler))
                }),
        );
        all.retain(|stats| !stats.name.handler.is_empty());
        HandlerStats::merge(all)
    }
}

impl Led {
    fn count(&mut self, header: &Header, sign: i64) {
        self.inboxes = self.inboxes.saturating_add_signed(sign);
        for count in &header.handlers {
            let (waiting, parked) = self.counts.entry(count.handler.clone()).or_default();
            *waiting = waiting.saturating_add_signed(sign * count.waiting as i64);
            *parked = parked.saturating_add_signed(sign * count.parked as i64);
        }
    }
}
