//! The inboxes of the shards that this node leads: which are ready for a worker, and which are leased or backing off.
//!
//! It is only a guide to the rows. Each handler's list is bounded; a scan that circles over a shard's inboxes refills it.
use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use isx_protocol::id::{NodeId, RequestId, ShardId};
use isx_protocol::inbox::{Front, HandlerName, HandlerStats, LastError, LeaseHandover};
use isx_protocol::key::{KeyRange, Position, work_start};

use super::handover::{Handovers, Takeover};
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
/// The keys in one handover. Unit: bytes.
const HANDOVER_BYTES_MAX: usize = 1 << 20;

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
    handovers: Handovers,
    /// Handovers to send, each with the nodes that have a replica of its shard.
    outgoing: Vec<(Vec<NodeId>, LeaseHandover)>,
}

/// A shard that has had an inbox since this node leads it.
#[derive(Debug)]
struct Led {
    takeover: Takeover,
    range: KeyRange,
    /// Waiting and parked messages by handler. During the first scan they cover the inboxes before the cursor.
    counts: BTreeMap<String, (u64, u64)>,
    inboxes: u64,
    /// Of all their messages.
    bytes: u64,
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
    pub(crate) holder: Holder,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Holder {
    /// The inbox is backing off, or waits for its shard.
    Leader,
    /// A worker may have a lease that this node has no record of. It claims the inbox by renewing that lease.
    Unknown,
    Worker(Lease),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Lease {
    /// The longest renewal. Unit: ms.
    pub(crate) timeout_ms: u32,
    /// The task's messages that are not committed yet.
    pub(crate) messages: u64,
    /// An expiry would use up the last attempt, although another task of the worker may be the cause.
    pub(crate) deserves_isolation: bool,
}

impl Hold {
    fn is_leased(&self) -> bool {
        matches!(self.holder, Holder::Worker(_))
    }
}

/// What has changed a header, or made the leader read it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Cause {
    /// An entry of this leader.
    Entry,
    /// The same, with results whose worker runs the next message.
    EarlyResults,
    /// A scan, or an entry that a former leader may have applied first.
    Inherited,
}

fn name_of(entity: &Position, handler: &str) -> HandlerName {
    HandlerName::new(entity.parts().0, handler)
}

impl Index {
    /// Starts to track a shard, unless it already does.
    pub(crate) fn open(&mut self, replica: &Replica, now: Time) {
        let (shard, range) = (replica.shard.id, &replica.shard.range);
        self.shards.entry(shard).or_insert_with(|| {
            self.counting.insert(shard);
            Led {
                takeover: Takeover {
                    shard,
                    term: replica.term(),
                    since: now,
                },
                range: range.clone(),
                counts: BTreeMap::new(),
                inboxes: 0,
                bytes: 0,
                cursor: work_start(&range.start),
            }
        });
    }

    /// Follows a change of a replica's role or range.
    pub(crate) fn review(&mut self, replica: &Replica, now: Time) {
        let Some(led) = self.shards.get(&replica.shard.id) else {
            return;
        };
        if !replica.is_leader() || replica.blocked().is_some() || led.takeover.term != replica.term() {
            self.hand_over(replica, now);
        } else if led.range != replica.shard.range {
            self.hand_over(replica, now);
            self.open(replica, now);
        }
    }

    /// Forgets a shard, and leaves its leases to the next leader of each part of its range. That may be this node.
    pub(crate) fn hand_over(&mut self, replica: &Replica, now: Time) {
        let shard = replica.shard.id;
        let Some(led) = self.shards.get(&shard) else { return };
        let held = self.holds.range(&led.range.start..&led.range.end);
        let (mut leases, mut bytes) = (Vec::new(), 0);
        for (entity, hold) in held.filter(|(_, hold)| hold.shard == shard && hold.holder != Holder::Leader) {
            bytes += entity.0.len() + size_of::<(RequestId, u64)>();
            if bytes > HANDOVER_BYTES_MAX {
                break;
            }
            leases.push((entity.clone(), hold.front.id, hold.until.since(now).as_millis() as u32));
        }
        let handover = LeaseHandover {
            shard,
            term: led.takeover.term,
            range: led.range.clone(),
            is_complete: bytes <= HANDOVER_BYTES_MAX && !self.counting.contains(&shard),
            leases,
        };
        self.close(shard);
        self.take_over(handover.clone(), now);
        let nodes = replica.shard.replicas.iter().map(|replica| replica.node);
        self.outgoing.push((nodes.collect(), handover));
    }

    pub(crate) fn take_handovers(&mut self) -> Vec<(Vec<NodeId>, LeaseHandover)> {
        std::mem::take(&mut self.outgoing)
    }

    /// Takes in a former leader's leases. Inboxes that were kept only for want of this news become ready.
    pub(crate) fn take_over(&mut self, handover: LeaseHandover, now: Time) {
        let range = handover.range.clone();
        if range.start >= range.end {
            return;
        }
        self.handovers.add(handover, now);
        let unclaimed = self.holds.range(range.start..range.end);
        let unclaimed = unclaimed.filter(|(_, hold)| hold.holder == Holder::Unknown);
        for entity in Vec::from_iter(unclaimed.map(|(entity, _)| entity.clone())) {
            let Some(Hold { shard, front, .. }) = self.release(&entity) else {
                continue;
            };
            match self.reserved_until(shard, &entity, &front, now) {
                Some(until) => self.hold(entity, shard, front, until, Holder::Unknown),
                None => self.make_ready(shard, entity, &front),
            }
        }
    }

    fn reserved_until(&self, shard: ShardId, entity: &Position, front: &Front, now: Time) -> Option<Time> {
        let takeover = self.shards.get(&shard).filter(|_| !front.handler.is_empty())?.takeover;
        let until = self.handovers.reserved_until(takeover, entity, front.id);
        until.filter(|&until| now < until)
    }

    pub(crate) fn forget_old_handovers(&mut self, now: Time) {
        self.handovers.expire(now);
    }

    /// Forgets a shard.
    pub(crate) fn close(&mut self, shard: ShardId) {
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
            .filter(|(_, hold)| hold.shard == shard);
        for entity in Vec::from_iter(held.map(|(entity, _)| entity.clone())) {
            self.release(&entity);
        }
    }

    /// Whether the shard has no inbox. `None` while they are being counted.
    pub(crate) fn is_empty(&self, shard: ShardId) -> Option<bool> {
        (!self.counting.contains(&shard)).then(|| self.shards.get(&shard).is_none_or(|led| led.inboxes == 0))
    }

    /// The size of the shard's inboxes. `None` while they are being counted.
    pub(crate) fn bytes(&self, shard: ShardId) -> Option<u64> {
        (!self.counting.contains(&shard)).then(|| self.shards.get(&shard).map_or(0, |led| led.bytes))
    }

    /// Takes in a change of an inbox's header.
    pub(crate) fn learn(
        &mut self,
        shard: ShardId,
        entity: &Position,
        (before, after): (Option<&Header>, Option<&Header>),
        cause: Cause,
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
            let held = self.release(entity).filter(|_| cause == Cause::EarlyResults);
            if let Some((front, _)) = turn(before)
                && let Some(queue) = self.queues.get_mut(&name_of(entity, &front.handler))
            {
                queue.ready.remove(&(front.queued_ms, entity.clone()));
            }
            let Some(after) = after else { return };
            if let (Some(mut hold), Some(before), Some(front)) = (held, before, &after.front) {
                if let Holder::Worker(lease) = &mut hold.holder {
                    lease.messages = lease.messages.saturating_sub(after.first.saturating_sub(before.first));
                }
                self.hold(entity.clone(), shard, front.clone(), hold.until, hold.holder);
            }
            self.offer(shard, entity, after, cause, clock);
        }
    }

    pub(crate) fn count_run(&mut self, name: HandlerName, run: Run) {
        self.queues.entry(name).or_default().runs[run as usize] += 1;
    }

    /// Lists an inbox as ready, now or after its backoff.
    fn offer(&mut self, shard: ShardId, entity: &Position, header: &Header, cause: Cause, clock: Clock) {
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
        let wait_ms = front.backoff.map_or(0, |(from_ms, length_ms)| {
            length_ms.saturating_sub(clock.wall_ms.saturating_sub(from_ms))
        });
        let wait = match wait_ms {
            0 if cause == Cause::Entry || self.is_ready(entity, front) => None,
            0 => self
                .reserved_until(shard, entity, front, clock.now)
                .zip(Some(Holder::Unknown)),
            _ => Some((clock.now + Span::millis(wait_ms), Holder::Leader)),
        };
        match wait {
            None => self.make_ready(shard, entity.clone(), front),
            _ if self.holds.len() - self.leases >= HOLDS_MAX => {
                self.queues
                    .entry(name_of(entity, &front.handler))
                    .or_default()
                    .overflowed
                    .insert(shard, true);
            }
            Some((until, holder)) => self.hold(entity.clone(), shard, front.clone(), until, holder),
        }
    }

    fn is_ready(&self, entity: &Position, front: &Front) -> bool {
        let queue = self.queues.get(&name_of(entity, &front.handler));
        queue.is_some_and(|queue| queue.ready.contains_key(&(front.queued_ms, entity.clone())))
    }

    pub(crate) fn holder(&self, entity: &Position) -> Option<Holder> {
        self.holds.get(entity).map(|hold| hold.holder)
    }

    /// Whether a worker that says that it has this inbox may be right, although this node has no such lease.
    pub(crate) fn may_reclaim(&self, shard: ShardId, entity: &Position, front: &Front) -> bool {
        let is_unread = !self.shards.contains_key(&shard) || self.counting.contains(&shard);
        match self.holder(entity) {
            Some(holder) => holder == Holder::Unknown,
            None => is_unread && !front.is_parked && !self.is_ready(entity, front),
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
    pub(crate) fn hold(&mut self, entity: Position, shard: ShardId, front: Front, until: Time, holder: Holder) {
        self.release(&entity);
        if let Some(queue) = self.queues.get_mut(&name_of(&entity, &front.handler)) {
            queue.ready.remove(&(front.queued_ms, entity.clone()));
        }
        let hold = Hold {
            shard,
            front,
            until,
            holder,
        };
        self.leases += usize::from(hold.is_leased());
        self.deadlines.insert((until, entity.clone()));
        self.holds.insert(entity, hold);
    }

    fn release(&mut self, entity: &Position) -> Option<Hold> {
        let hold = self.holds.remove(entity)?;
        self.leases -= usize::from(hold.is_leased());
        self.deadlines.remove(&(hold.until, entity.clone()));
        Some(hold)
    }

    /// Renews the lease on this message, or with 0 returns it. False if there is none.
    pub(crate) fn extend(&mut self, entity: &Position, id: RequestId, lease_ms: u32, now: Time) -> bool {
        let held = self.holds.get(entity).filter(|hold| hold.front.id == id);
        let Some(Holder::Worker(lease)) = held.map(|hold| hold.holder) else {
            return false;
        };
        if let Some(Hold {
            shard, front, holder, ..
        }) = self.release(entity)
        {
            match lease_ms.min(lease.timeout_ms) {
                0 => self.make_ready(shard, entity.clone(), &front),
                lease_ms => self.hold(
                    entity.clone(),
                    shard,
                    front,
                    now + Span::millis(lease_ms.into()),
                    holder,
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
            .for_each(|(entity, header)| self.offer(shard, entity, header, Cause::Inherited, clock));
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

    /// How long it is until a backoff ends, up to `limit`. `Err` names a message that waits, runs, or fails beyond the limit.
    pub(crate) fn quiet_for(&self, limit: Span, now: Time) -> Result<Span, String> {
        if self.is_counting() {
            return Err("a shard is counting its inboxes".to_owned());
        }
        let waits = |(name, queue): (&HandlerName, &Queue)| {
            let (_, entity) = queue.ready.keys().next()?;
            Some(format!("{entity} waits for a worker of {name}"))
        };
        self.queues.iter().find_map(waits).map_or(Ok(()), Err)?;
        let mut quiet = limit;
        for (entity, hold) in &self.holds {
            let (name, left) = (name_of(entity, &hold.front.handler), hold.until.since(now));
            match self.queues.get(&name).and_then(|queue| queue.last_error.as_ref()) {
                _ if hold.holder != Holder::Leader => return Err(format!("{name} is running for {entity}")),
                _ if limit.as_millis() > 0 && left.as_millis() > 0 => quiet = quiet.min(left),
                Some((_, error)) => return Err(format!("{name} has failed for {entity}: {}", error.text)),
                None => return Err(format!("{entity} waits for its shard")),
            }
        }
        Ok(quiet)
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
            *running += u64::from(hold.is_leased());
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
        self.bytes = self.bytes.saturating_add_signed(sign * header.bytes as i64);
        for count in &header.handlers {
            let (waiting, parked) = self.counts.entry(count.handler.clone()).or_default();
            *waiting = waiting.saturating_add_signed(sign * count.waiting as i64);
            *parked = parked.saturating_add_signed(sign * count.parked as i64);
        }
    }
}
