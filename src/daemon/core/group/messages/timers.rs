//! Timers of the entities of shards that this node leads: found in the rows, proposed when they are due.
//!
//! A timer is due by its shard's clock for the entity, and that moves with entries only. The leader knows how much time has
//! passed since the last one, so it knows when the next entry will bring the clock to the first timer; that entry carries
//! the timers, too.
//! A shard in which nothing happens gets an entry now and then all the same: time that no entry has booked is lost when all
//! replicas restart, and the timers would come that much later.
use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use crate::group::shards::Shards;
use crate::replica::Replica;
use isx_protocol::id::ShardId;
use isx_protocol::key::{KeyRange, Position};
use isx_protocol::shard_clock::ShardClock;
use isx_protocol::text::POSITION_BYTES_MAX;
use isx_state::broken;
use isx_state::command::Command;
use isx_state::entity::timers::schedule::{self, Tick};
use isx_state::entity::timers::timer::{self, Timer};
use isx_state::entity::write::context::TimerNews;
use isx_state::limits::{ENTRY_BYTES_MAX, TICK};
use isx_state::rows::{State, StateError};
use isx_state::time::{Clock, Span, Time};

/// One shard's timers of one clock, the first of them if there are many.
#[derive(Debug)]
struct TimerList {
    /// By the shard's own clock: timers of entities whose clocks differ compare by it.
    by_due: BTreeSet<(u64, Position, Bytes)>,
    due_of: BTreeMap<(Position, Bytes), Due>,
    /// Timers due at this time of the shard's clock and later are not kept here. Unit: ms.
    horizon: u64,
}

/// When a timer is due. Unit: ms.
#[derive(Debug, Clone, Copy)]
struct Due {
    by_shard: u64,
    /// As its row says.
    by_entity: u64,
}

impl Default for TimerList {
    fn default() -> Self {
        Self {
            by_due: BTreeSet::new(),
            due_of: BTreeMap::new(),
            horizon: u64::MAX,
        }
    }
}

impl TimerList {
    /// A timer's row is now like this.
    pub(super) fn learn(&mut self, news: TimerNews, clock: &ShardClock) {
        let key = (news.entity, news.what);
        if let Some(due) = self.due_of.remove(&key) {
            self.by_due.remove(&(due.by_shard, key.0.clone(), key.1.clone()));
        }
        let due = |by_entity| Due {
            by_shard: clock.when_due(&key.0, by_entity),
            by_entity,
        };
        if let Some(due) = news.due_ms.map(due).filter(|due| due.by_shard < self.horizon) {
            self.by_due.insert((due.by_shard, key.0.clone(), key.1.clone()));
            self.due_of.insert(key, due);
        }
        while self.due_of.len() > TIMERS_KEPT_MAX
            && let Some((due, entity, what)) = self.by_due.pop_last()
        {
            self.due_of.remove(&(entity, what));
            self.horizon = due;
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.due_of.is_empty() && self.horizon == u64::MAX
    }

    fn first(&self) -> Option<u64> {
        self.by_due.first().map(|(due, ..)| *due)
    }

    /// Only this range is left.
    pub(super) fn keep(&mut self, range: &KeyRange) {
        self.by_due.retain(|(_, entity, _)| range.contains(entity));
        self.due_of.retain(|(entity, _), _| range.contains(entity));
    }

    /// The clock is another one. Whatever is not kept is not due any earlier by it.
    pub(super) fn go_by(&mut self, clock: &ShardClock) {
        self.by_due.clear();
        for ((entity, what), due) in &mut self.due_of {
            due.by_shard = clock.when_due(entity, due.by_entity);
            self.by_due.insert((due.by_shard, entity.clone(), what.clone()));
        }
    }

    /// All that is kept has gone, and there is more in the rows: they are to be read again.
    pub(super) fn is_used_up(&mut self) -> bool {
        let is_used_up = self.due_of.is_empty() && self.horizon < u64::MAX;
        if is_used_up {
            self.horizon = u64::MAX;
        }
        is_used_up
    }

    /// Checks that each timer is found by when it is due.
    ///
    /// # Errors
    /// The invariant that does not hold.
    pub(super) fn check(&self) -> Result<(), String> {
        let (by_due, due_of) = (self.by_due.len(), self.due_of.len());
        broken!(
            by_due != due_of,
            "{due_of} timers are kept, and {by_due} found by when they are due"
        );
        if let Some((due, entity, what)) = self.by_due.first() {
            let known = self.due_of.get(&(entity.clone(), what.clone()));
            let known = known.map(|known| known.by_shard);
            broken!(
                known != Some(*due),
                "a timer of {entity} is found at {due}, and is due at {known:?}"
            );
        }
        Ok(())
    }

    fn due(&self, clock_ms: u64, limit: usize) -> Vec<Timer> {
        let due = self.by_due.iter().take_while(|(due, ..)| *due <= clock_ms);
        let timer = |(_, entity, what): &(u64, Position, Bytes)| {
            let key = (entity.clone(), what.clone());
            let due_ms = self.due_of.get(&key)?.by_entity;
            let (entity, what) = key;
            Some(Timer { entity, what, due_ms })
        };
        due.filter_map(timer).take(limit).collect()
    }
}

/// One shard's timers, by the clock that they follow.
#[derive(Debug, Default)]
pub(super) struct Timers {
    by_shard: TimerList,
    by_wall: TimerList,
    /// Due by the wall clock, and about to be proposed.
    planned: Vec<Tick>,
    /// When timers were last proposed that are not known to be applied.
    proposed: Option<Time>,
    /// When to look again.
    alarm: Option<Time>,
    must_book: bool,
}

impl Timers {
    /// A timer's row is now like this.
    pub(super) fn learn(&mut self, news: TimerNews, clock: &ShardClock) {
        match timer::name(&news.what) {
            Some((_, true)) => self.by_wall.learn(news, &ShardClock::default()),
            _ => self.by_shard.learn(news, clock),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.by_shard.is_empty() && self.by_wall.is_empty()
    }

    /// What was proposed has been applied.
    pub(super) fn applied(&mut self) {
        self.proposed = None;
    }

    pub(super) fn keep(&mut self, range: &KeyRange) {
        self.by_shard.keep(range);
        self.by_wall.keep(range);
    }

    pub(super) fn go_by(&mut self, clock: &ShardClock) {
        self.by_shard.go_by(clock);
    }

    pub(super) fn is_used_up(&mut self) -> bool {
        self.by_shard.is_used_up() | self.by_wall.is_used_up()
    }

    pub(super) fn check(&self) -> Result<(), String> {
        self.by_shard.check().and_then(|()| self.by_wall.check())
    }

    /// Moves the shard's clock soon, if a timer follows it. Returns whether one does.
    pub(super) fn book_soon(&mut self) -> bool {
        self.must_book = !self.by_shard.is_empty();
        self.must_book
    }

    /// How long it is until the first timer is due.
    pub(super) fn first_due_in(&self, replica: &Replica, clock: Clock) -> Option<Span> {
        let lists = [
            (&self.by_shard, replica.clock_now(clock.now).0),
            (&self.by_wall, clock.wall_ms),
        ];
        let left = lists
            .iter()
            .filter_map(|(list, now_ms)| Some(list.first()?.saturating_sub(*now_ms)));
        left.min().map(|ms| Span::millis(ms.min(TIMER_FAR_MS)))
    }

    /// When to look again.
    pub(super) fn alarm(&self) -> Option<Time> {
        self.alarm
    }

    pub(super) fn take_alarm(&mut self) -> Option<Time> {
        self.alarm.take()
    }

    /// Until when the leader proposes nothing.
    fn paused_until(&self, replica: &Replica, now: Time) -> Option<Time> {
        let waits_for = self
            .proposed
            .map(|at| at + PROPOSE_TIMERS_AGAIN_AFTER)
            .filter(|&until| until > now);
        waits_for.or(replica.shard.sealed.as_ref().map(|_| now + PROPOSE_TIMERS_AGAIN_AFTER))
    }

    /// Computes the ticks that are due by the wall clock.
    pub(super) fn plan(&mut self, replica: &Replica, clock: Clock, state: &dyn State) -> Result<(), StateError> {
        if self.paused_until(replica, clock.now).is_none() {
            let (due, mut last) = (self.by_wall.due(clock.wall_ms, batch_for(replica)), None);
            let ticks = due
                .into_iter()
                .map(|due| schedule::plan(due, clock.wall_ms, &mut last, state));
            self.planned = ticks.collect::<Result<_, _>>()?;
        }
        Ok(())
    }

    /// Proposes what is due in a shard that this node leads, and sets the alarm. True if something was proposed in this turn.
    pub(super) fn tend(&mut self, shard: ShardId, shards: &mut Shards, Clock { now, wall_ms }: Clock) -> bool {
        let ticks = std::mem::take(&mut self.planned);
        let replica = shards.replicas.get_mut(&shard);
        let Some(replica) =
            replica.filter(|replica| replica.is_leader() && self.by_shard.first().or(self.by_wall.first()).is_some())
        else {
            return false;
        };
        self.alarm = self.paused_until(replica, now);
        if self.alarm.is_some() {
            return false;
        }
        let (clock, unbooked) = replica.clock_now(now);
        let by_shard = self.by_shard.first().map(|first| {
            let left = Span::millis(first.saturating_sub(clock).min(TIMER_FAR_MS));
            let book_after = match self.must_book {
                true => BOOK_SOON_AFTER,
                false => Span((left.0 / BOOK_PART).clamp(BOOK_AFTER_MIN.0, BOOK_AFTER_MAX.0)),
            };
            left.min(Span(book_after.0.saturating_sub(unbooked.0)))
        });
        let due = (by_shard == Some(Span(0))).then(|| Command::Due(self.by_shard.due(clock, batch_for(replica))));
        self.must_book &= due.is_none();
        let mut has_proposed = false;
        for command in due
            .into_iter()
            .chain((!ticks.is_empty()).then_some(Command::Tick(ticks)))
        {
            replica.propose(command, super::own_waiting(now));
            has_proposed = true;
        }
        if has_proposed {
            (self.proposed, self.alarm) = (Some(now), Some(now + PROPOSE_TIMERS_AGAIN_AFTER));
            shards.touch(shard);
        } else {
            let by_wall = self
                .by_wall
                .first()
                .map(|first| Span::millis(first.saturating_sub(wall_ms).min(WALL_CLOCK_READ_EVERY_MS)));
            self.alarm = by_shard
                .into_iter()
                .chain(by_wall)
                .min()
                .map(|left| now + left.max(TICK));
        }
        has_proposed
    }
}

/// How many timers go into the next entry. While other requests wait for the shard, timers take only a small part of it.
fn batch_for(replica: &Replica) -> usize {
    if replica.waiting() > 0 {
        TIMERS_BESIDE_REQUESTS
    } else {
        TIMERS_AT_ONCE_MAX
    }
}

/// Timers of one shard that its leader has in memory; behind the last of them it reads the rows again. Unit: timers.
const TIMERS_KEPT_MAX: usize = 100_000;
/// Timers in one entry.
const TIMERS_AT_ONCE_MAX: usize = 1_000;
const _: () = assert!(TIMERS_AT_ONCE_MAX * (2 * POSITION_BYTES_MAX + 32) <= ENTRY_BYTES_MAX);
const TIMERS_BESIDE_REQUESTS: usize = 100;
/// The wall clock can be set, so a leader does not sleep for longer before a timer of that clock. Unit: ms.
const WALL_CLOCK_READ_EVERY_MS: u64 = 10_000;
/// After a peer has connected, the clock is moved once it has stood for this long.
const BOOK_SOON_AFTER: Span = Span::secs(1);
/// Timers whose entry got lost are proposed again.
const PROPOSE_TIMERS_AGAIN_AFTER: Span = Span::secs(2);
/// A clock that waits for a timer is moved when this part of the time that is left has passed,
const BOOK_PART: u64 = 8;
/// but not more often than that,
const BOOK_AFTER_MIN: Span = Span::secs(10);
/// nor less often.
const BOOK_AFTER_MAX: Span = Span::secs(3_600);
/// Farther away is as good as this. Unit: ms.
const TIMER_FAR_MS: u64 = 1 << 40;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timers_of_clocks_far_apart_are_due_in_the_order_of_the_shards_own() {
        let mut timers = TimerList::default();
        let mut clock = ShardClock::new(1_000);
        let at = |key: &str| Position::new("campaign", key);
        let news = |key: &str, due_ms| TimerNews {
            entity: at(key),
            what: Bytes::new(),
            due_ms: Some(due_ms),
        };
        clock.take_over(&ShardClock::new(900_000), &at("m"));
        timers.learn(news("z", 900_500), &clock);
        timers.learn(news("a", 1_600), &clock);
        let due = |timers: &TimerList, clock_ms| -> Vec<(String, u64)> {
            let due = timers.due(clock_ms, TIMERS_AT_ONCE_MAX).into_iter();
            due.map(|timer| (timer.entity.parts().1.unwrap_or_default().to_owned(), timer.due_ms))
                .collect()
        };
        assert_eq!(due(&timers, 1_499), []);
        assert_eq!(due(&timers, 1_500), [("z".to_owned(), 900_500)]);
        // By another clock, `z` has more time.
        let mut turned_back = ShardClock::new(1_000);
        turned_back.take_over(&ShardClock::new(800_000), &at("m"));
        timers.go_by(&turned_back);
        assert_eq!(due(&timers, 2_000), [("a".to_owned(), 1_600)]);
        assert_eq!(due(&timers, 101_500).len(), 2);
        timers.learn(news("z", 800_100), &turned_back);
        assert_eq!(due(&timers, 1_100), [("z".to_owned(), 800_100)], "set again");
        timers.learn(
            TimerNews {
                due_ms: None,
                ..news("z", 0)
            },
            &turned_back,
        );
        assert_eq!(due(&timers, u64::MAX).len(), 1);
    }
}
