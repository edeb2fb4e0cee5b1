//! Those who follow the changes of entities: answered from the shard's latest changes, or kept waiting until there are some.
//!
//! An answer is right whichever replica gives it: what is applied is committed, and says up to which place of the shard's history it
//! goes. That its leader is the leader is only asked (like for a read) so that no watcher waits at one that is not.
use std::collections::{BTreeMap, BTreeSet};

use super::news::{Documents, covered, news};
use crate::group::request::Requests;
use crate::group::shards::Shards;
use crate::replica::changes::Changes;
use crate::replica::{self, Read, Replica};
use crate::turn::Turn;
use crate::waiting::Waiting;
use crate::waits::Reasons;
use isx_protocol::change::{Changed, Since};
use isx_protocol::error::{Code, WireError};
use isx_protocol::id::ShardId;
use isx_protocol::key::{KeyRange, Position};
use isx_protocol::request::{Request, Response, RouteHint};
use isx_protocol::shard_map::ShardMap;
use isx_protocol::waits::{Object, WaitCode};
use isx_state::broken;
use isx_state::entity::write::context::Noted;
use isx_state::limits::{CHANGES_KEPT_BYTES_MAX, WATCHERS_MAX};
use isx_state::rows::{State, StateError};
use isx_state::time::{Span, Time};

/// Who follows changes on this node, and how many changes are kept for them.
#[derive(Debug)]
pub(crate) struct Watchers {
    /// Questions that wait, by the shard that they wait for.
    by_shard: BTreeMap<ShardId, Queue>,
    count: usize,
    /// Shards that remember changes, and perhaps some that do not any more.
    remembering: BTreeSet<ShardId>,
    /// What the latest changes of one shard may take. Unit: bytes.
    kept_bytes_max: usize,
    /// How often a question that waited was looked at in full.
    #[cfg(test)]
    looked_at: usize,
}

impl Default for Watchers {
    fn default() -> Self {
        Self {
            by_shard: BTreeMap::new(),
            count: 0,
            remembering: BTreeSet::new(),
            kept_bytes_max: CHANGES_KEPT_BYTES_MAX,
            #[cfg(test)]
            looked_at: 0,
        }
    }
}

/// Those who wait for one shard.
#[derive(Debug)]
struct Queue {
    watchers: Vec<Watcher>,
    /// Up to this place of the shard's history there is nothing for any of them, but for those who are due.
    passed: u64,
    /// Whether any of them is.
    has_due: bool,
}

#[derive(Debug)]
struct Watcher {
    read: Read,
    until: Time,
    /// There is something for it, which it gets in the next turn.
    is_due: bool,
}

impl Watcher {
    fn ranges(&self) -> &[Since] {
        match &self.read.request {
            Request::Changes { ranges, .. } => ranges,
            _ => &[],
        }
    }

    /// Nothing up to this place is for it, and need not be looked at again.
    fn pass(&mut self, place: u64) {
        if let Request::Changes { ranges, .. } = &mut self.read.request {
            ranges
                .iter_mut()
                .for_each(|since| since.after = since.after.max(Some(place)));
        }
    }

    /// Whether it goes on waiting after changes at these places, without a look at each of its ranges: they are adjacent.
    fn is_quiet(&self, shard: &KeyRange, places: &[&Position]) -> bool {
        let (Some(first), Some(last)) = (self.ranges().first(), self.ranges().last()) else {
            return false;
        };
        let (start, end) = (&first.range.start, &last.range.end);
        let next = places.partition_point(|place| *place < start);
        !self.is_due && shard.start <= *start && *end <= shard.end && places.get(next).is_none_or(|place| *place >= end)
    }

    /// Answers that nothing has changed in time.
    fn nothing_new(self, replica: &Replica, requests: &mut Requests, turn: &mut Turn) {
        let ranges = self.ranges();
        // Who is due has not got what there is for it: it goes on from where it stands.
        let stands_at = ranges
            .iter()
            .filter_map(|since| since.after)
            .min()
            .filter(|_| self.is_due);
        let changed = Changed {
            items: Vec::new(),
            range: covered(ranges, &replica.shard.range),
            at: stands_at.unwrap_or(replica.place()),
            is_all: !self.is_due,
            is_resync: false,
            shard: replica.shard.range.clone(),
        };
        let response = Response::Changed(Box::new(changed));
        requests.answer(self.read.waiting, response, None, None, turn);
    }
}

impl Watchers {
    /// The shards at which watches wait.
    pub(crate) fn shards(&self) -> impl Iterator<Item = ShardId> {
        self.by_shard.keys().copied()
    }

    /// Lists the watches that wait for a change.
    pub(crate) fn list_waits(&self, reasons: &mut Reasons) {
        for (&shard, queue) in self.by_shard.iter().filter(|(_, queue)| !queue.watchers.is_empty()) {
            let held = queue.watchers.iter().map(|watcher| &watcher.read.waiting);
            reasons.add(WaitCode::Watch, Object::Shard(shard)).holding(held);
        }
    }

    // --- what is kept ------------------------------------------------------------------------------------------

    /// Notes changes for those who follow the shard.
    pub(crate) fn note(&mut self, replica: &mut Replica, changes: Vec<Noted>) {
        if !changes.is_empty() && replica.changes.bytes() == 0 {
            self.remembering.insert(replica.shard.id);
        }
        for noted in changes {
            replica.changes.push(noted, self.kept_bytes_max);
        }
    }

    /// A shard was born with changes of its parent.
    pub(crate) fn inherited(&mut self, child: &mut Replica, changes: Changes) {
        self.remembering.insert(child.shard.id);
        child.changes = changes;
    }

    /// A shard takes in the changes of its right neighbour, whose keys begin at `boundary`.
    pub(crate) fn joined(&mut self, left: &mut Replica, right: Changes, boundary: &Position) {
        left.changes.join(right, boundary, self.kept_bytes_max);
        self.remembering.insert(left.shard.id);
    }

    /// Gives each shard that has any its share of the memory for latest changes.
    pub(crate) fn share(&mut self, bytes: usize, shards: &mut Shards) {
        let replicas = &mut shards.replicas;
        self.remembering
            .retain(|shard| replicas.get(shard).is_some_and(|replica| replica.changes.bytes() > 0));
        let share = bytes / self.remembering.len().max(1);
        let share = share.clamp(CHANGES_SHARE_MIN, CHANGES_KEPT_BYTES_MAX);
        if std::mem::replace(&mut self.kept_bytes_max, share) > share {
            for shard in &self.remembering {
                if let Some(replica) = replicas.get_mut(shard) {
                    replica.changes.trim(share);
                }
            }
        }
    }

    // --- who waits ---------------------------------------------------------------------------------------------

    /// Answers a question for changes at the shard's leader, or lets it wait.
    pub(crate) fn watch(
        &mut self,
        replica: &Replica,
        read: Read,
        map: &ShardMap,
        state: &dyn State,
        requests: &mut Requests,
        turn: &mut Turn,
    ) -> Result<(), StateError> {
        let Request::Changes { wait_ms, .. } = read.request else {
            return Ok(());
        };
        match news(replica, &read.request, map, state, &mut Documents::new()) {
            Ok(None) => {}
            Ok(Some((response, hint))) => {
                requests.answer(read.waiting, response, hint, None, turn);
                return Ok(());
            }
            Err(error) => return unread(replica, read.waiting, error, requests),
        }
        let now = turn.now();
        // The watcher must get an answer before its deadline.
        let until = (now + Span::millis(wait_ms.into())).min(read.waiting.deadline - Span::millis(20));
        let watcher = Watcher {
            read,
            until,
            is_due: false,
        };
        if until <= now {
            watcher.nothing_new(replica, requests, turn);
        } else if self.count >= isx_state::knobs::watchers_max() {
            let text = format!("{WATCHERS_MAX} questions for changes wait on this node; nothing was done");
            let mut error = WireError::new(Code::Busy, text);
            error.retry_after_ms = 500;
            requests.answer(watcher.read.waiting, Response::Error(error), None, None, turn);
        } else {
            self.add(replica, watcher);
        }
        Ok(())
    }

    /// Answers those for whom there is something, after entries were applied or because the last turn has left them; as many as
    /// one turn may.
    pub(crate) fn wake(
        &mut self,
        replica: &Replica,
        applied: bool,
        map: &ShardMap,
        state: &dyn State,
        requests: &mut Requests,
        turn: &mut Turn,
    ) -> Result<(), StateError> {
        let shard = replica.shard.id;
        let is_waking = |queue: &Queue| applied || queue.has_due;
        if !self.by_shard.get(&shard).is_some_and(is_waking) {
            return Ok(());
        }
        let Some(mut queue) = self.take(shard) else {
            return Ok(());
        };
        let places = replica.changes.places_behind(queue.passed);
        let is_known = replica.changes.floor() <= queue.passed && !replica.is_quarantined();
        let (mut documents, mut result) = (Documents::new(), Ok(()));
        queue.has_due = false;
        queue.watchers.retain_mut(|watcher| {
            if is_known && watcher.is_quiet(&replica.shard.range, &places) {
                return true;
            }
            if !std::mem::replace(&mut watcher.is_due, true) {
                watcher.pass(queue.passed);
            }
            if requests.answered.is_full() || result.is_err() {
                queue.has_due = true;
                return true;
            }
            #[cfg(test)]
            {
                self.looked_at += 1;
            }
            let before = turn.effects.len();
            match news(replica, &watcher.read.request, map, state, &mut documents) {
                Ok(None) => {
                    watcher.is_due = false;
                    watcher.pass(replica.place());
                    return true;
                }
                Ok(Some((response, hint))) => requests.answer(watcher.read.waiting, response, hint, None, turn),
                Err(error) => result = unread(replica, watcher.read.waiting, error, requests),
            }
            requests.answered.count(&turn.effects[before..]);
            false
        });
        queue.passed = replica.place();
        if queue.has_due {
            requests.answered.leave(shard);
        }
        self.put_back(shard, queue);
        result
    }

    /// Answers those whose time is up.
    pub(crate) fn expire(&mut self, shards: &Shards, requests: &mut Requests, turn: &mut Turn) {
        let now = turn.now();
        let is_late = |queue: &Queue| queue.watchers.iter().any(|watcher| watcher.until <= now);
        let late = self.by_shard.iter().filter(|(_, queue)| is_late(queue));
        let late: Vec<ShardId> = late.map(|(&shard, _)| shard).collect();
        for shard in late {
            let Some(replica) = shards.replicas.get(&shard) else {
                continue;
            };
            if let Some(mut queue) = self.take(shard) {
                for watcher in queue.watchers.extract_if(.., |watcher| watcher.until <= now) {
                    watcher.nothing_new(replica, requests, turn);
                }
                self.put_back(shard, queue);
            }
        }
    }

    /// Sends away those who wait at a copy that does not lead any more.
    pub(crate) fn dismiss(&mut self, replica: &Replica, map: &ShardMap, requests: &mut Requests, turn: &mut Turn) {
        let queue = self.take(replica.shard.id);
        for watcher in queue.into_iter().flat_map(|queue| queue.watchers) {
            let hint = RouteHint::find(map, &replica.shard.range.start);
            let response = Response::Error(replica::not_leader());
            requests.answer(watcher.read.waiting, response, hint, None, turn);
        }
    }

    /// Checks that all who wait are counted.
    ///
    /// # Errors
    /// The invariant that does not hold.
    pub(crate) fn check(&self) -> Result<(), String> {
        let (count, waiting) = (self.count, self.by_shard.values().map(|queue| queue.watchers.len()));
        let waiting: usize = waiting.sum();
        broken!(count != waiting, "{waiting} wait for changes, and {count} are counted");
        let idle = self.by_shard.iter().find(|(_, queue)| queue.watchers.is_empty());
        broken!(
            idle.is_some(),
            "{:?} is looked at for nobody",
            idle.map(|(shard, _)| shard)
        );
        Ok(())
    }

    /// How often a question that waited was looked at in full.
    #[cfg(test)]
    pub(crate) fn looked_at(&self) -> usize {
        self.looked_at
    }

    fn add(&mut self, replica: &Replica, mut watcher: Watcher) {
        watcher.pass(replica.place());
        let queue = self.by_shard.entry(replica.shard.id).or_insert_with(|| Queue {
            watchers: Vec::new(),
            passed: replica.place(),
            has_due: false,
        });
        queue.watchers.push(watcher);
        self.count += 1;
    }

    fn take(&mut self, shard: ShardId) -> Option<Queue> {
        let queue = self.by_shard.remove(&shard)?;
        self.count -= queue.watchers.len();
        Some(queue)
    }

    fn put_back(&mut self, shard: ShardId, queue: Queue) {
        if !queue.watchers.is_empty() {
            self.count += queue.watchers.len();
            self.by_shard.insert(shard, queue);
        }
    }
}

/// A damaged row: its copy is looked for when it is in its place again. Anything else stops the node.
fn unread(replica: &Replica, waiting: Waiting, error: StateError, requests: &mut Requests) -> Result<(), StateError> {
    if !matches!(error, StateError::Checksum { .. }) {
        return Err(error);
    }
    requests.unread.push((replica.shard.id, waiting, error));
    Ok(())
}

/// Least memory that a shard has for its latest changes, however many shards there are. Unit: bytes.
const CHANGES_SHARE_MIN: usize = 4 << 10;
