//! Where requests wait before the core takes them: one queue per principal, served in turns of equal cost.
//!
//! The core takes everything that it is given, and a write that it has taken stands in the log before all later ones. So
//! what a caller waits for is decided here: how many requests of others are handed to the core before its own. Three rules:
//!
//! * **Turns.** The principal that has cost least so far is next (start-time fair queueing: what a request cost, in time of
//!   the core's thread and in bytes, is charged when it is known). One that comes back from a pause has not saved anything.
//!   Within a principal its streams, and on each its services, take turns.
//! * **A bounded number in the core.** A principal has at most so many requests in the core at a time, few when others are
//!   there. Requests that have been there for a while do not count: they wait for a shard that does not answer, and the
//!   others must not wait for it.
//! * **No answers for those who do not read.** The requests of a stream whose answers are not read stay here.
//!
//! Nothing here knows what a request is: items are opaque, time and cost are arguments.
use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::sync::Arc;

use isx_state::time::{Span, Time};

/// Most that a principal has in the core while it is the only one. Unit: weights; a usual request has weight 1. Beyond this
/// no batch gets larger: the rate of puts does not rise from 256 to 1,024 at a time.
pub(in crate::shell) const IN_CORE_ALONE: u32 = 1_024;
/// ... and while there are others: what every principal's write waits for at most, for each of them. Unit: weights.
pub(in crate::shell) const IN_CORE_SHARED: u32 = 64;
/// What has been in the core for this long (to twice this) is taken to be stuck, and counts no more.
pub(in crate::shell) const STUCK_AFTER: Span = Span::millis(20);
/// A principal with more than this waiting floods the node: no program has a use for so many at a time. Unit: requests.
const FLOOD: usize = 1_024;
/// A principal counts as there for this long after its last request.
const THERE_FOR: Span = Span::secs(1);
// Who is there is counted each time that what is in the core grows old.
const _: () = assert!(THERE_FOR.0 > 2 * STUCK_AFTER.0 && IN_CORE_SHARED <= IN_CORE_ALONE);

/// One stream's requests to one service.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::shell) struct Lane {
    /// The stream, or the peer that handed the requests on.
    pub(in crate::shell) stream: u64,
    /// A hash of the service's name: few values, whatever names a caller makes up.
    pub(in crate::shell) service: u8,
}

/// Names a principal while it is here.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(in crate::shell) struct Party(usize);

/// The queue of queues.
#[derive(Debug)]
pub(in crate::shell) struct FairQueue<T> {
    parties: Vec<Option<Queue<T>>>,
    by_name: HashMap<Arc<str>, Party>,
    /// Those that may be served, by what they have cost.
    ready: BTreeSet<(u64, Party)>,
    /// What the party had cost that was served last: the measure for those who come back.
    served_at: u64,
    waiting: usize,
    marked: Time,
    /// Parties that have asked lately.
    there: usize,
    /// ... of which so many don't flood the node.
    modest: usize,
    /// Whether those that flood the node have to wait.
    floods_wait: bool,
}

#[derive(Debug)]
struct Queue<T> {
    name: Arc<str>,
    cost: u64,
    is_ready: bool,
    lanes: BTreeMap<Lane, VecDeque<T>>,
    /// Requests in all lanes.
    waiting: usize,
    /// Lanes with requests that may be served, in turn.
    turns: VecDeque<Lane>,
    /// Lanes with requests that may not.
    stalled: BTreeSet<Lane>,
    in_core: u32,
    /// What was in the core at the last mark and at the one before it, without what was answered since.
    at_mark: [u32; 2],
    asked: Time,
}

impl<T> Queue<T> {
    /// What is in the core and not stuck.
    fn young(&self) -> u32 {
        self.in_core.saturating_sub(self.at_mark[1])
    }
}

impl<T> FairQueue<T> {
    pub(in crate::shell) fn new(now: Time) -> Self {
        Self {
            parties: Vec::new(),
            by_name: HashMap::new(),
            ready: BTreeSet::new(),
            served_at: 0,
            waiting: 0,
            marked: now,
            there: 0,
            modest: 0,
            floods_wait: false,
        }
    }

    /// Adds a request behind those of its lane.
    pub(in crate::shell) fn push(&mut self, now: Time, party: Party, lane: Lane, item: T) {
        let Some(queue) = self.parties[party.0].as_mut() else {
            return;
        };
        queue.asked = now;
        let items = queue.lanes.entry(lane).or_default();
        if items.is_empty() && !queue.stalled.contains(&lane) {
            queue.turns.push_back(lane);
        }
        items.push_back(item);
        queue.waiting += 1;
        self.waiting += 1;
        self.look_at(party);
    }

    /// The principal of this name, which is about to ask.
    pub(in crate::shell) fn party(&mut self, now: Time, who: &str) -> Party {
        if let Some(&party) = self.by_name.get(who) {
            return party;
        }
        let name: Arc<str> = who.into();
        let queue = Queue {
            name: name.clone(),
            cost: self.served_at,
            is_ready: false,
            lanes: BTreeMap::new(),
            waiting: 0,
            turns: VecDeque::new(),
            stalled: BTreeSet::new(),
            in_core: 0,
            at_mark: [0; 2],
            asked: now,
        };
        let free = self.parties.iter().position(Option::is_none);
        let index = free.unwrap_or(self.parties.len());
        match free {
            Some(index) => self.parties[index] = Some(queue),
            None => self.parties.push(Some(queue)),
        }
        self.by_name.insert(name, Party(index));
        self.there += 1;
        self.modest += 1;
        Party(index)
    }

    /// The next request and whose it is. `may` says whether a lane's answers are wanted; one that may not stands still
    /// until [`FairQueue::go_on`].
    pub(in crate::shell) fn next(&mut self, mut may: impl FnMut(&T) -> bool) -> Option<(Party, T)> {
        loop {
            let &(cost, party) = self.ready.first()?;
            let queue = self.parties[party.0].as_mut()?;
            let Some(lane) = queue.turns.pop_front() else {
                self.look_at(party);
                continue;
            };
            let items = queue.lanes.get_mut(&lane);
            let Some(item) = items.and_then(|items| if may(items.front()?) { items.pop_front() } else { None }) else {
                queue.stalled.insert(lane);
                self.look_at(party);
                continue;
            };
            self.served_at = self.served_at.max(cost);
            self.waiting -= 1;
            queue.waiting -= 1;
            if !queue.lanes.get(&lane).is_some_and(VecDeque::is_empty) {
                queue.turns.push_back(lane);
            }
            self.look_at(party);
            return Some((party, item));
        }
    }

    /// What a request has cost. Unit: ns of the core's thread, or what is taken to be as much.
    pub(in crate::shell) fn charge(&mut self, party: Party, cost: u64) {
        if let Some(queue) = self.parties[party.0].as_mut() {
            if queue.is_ready {
                self.ready.remove(&(queue.cost, party));
                queue.is_ready = false;
            }
            queue.cost += cost;
        }
        self.look_at(party);
    }

    /// A request of this weight is in the core from now on.
    pub(in crate::shell) fn entered(&mut self, party: Party, weight: u32) {
        if let Some(queue) = self.parties[party.0].as_mut() {
            queue.in_core += weight;
        }
        self.look_at(party);
    }

    /// ... and has left it.
    pub(in crate::shell) fn left(&mut self, party: Party, weight: u32) {
        if let Some(queue) = self.parties[party.0].as_mut() {
            queue.in_core = queue.in_core.saturating_sub(weight);
            for count in &mut queue.at_mark {
                // The oldest are taken to leave first.
                *count = count.saturating_sub(weight);
            }
        }
        self.look_at(party);
    }

    /// As `left`, by name: the party may be gone.
    pub(in crate::shell) fn left_of(&mut self, who: &str, weight: u32) {
        if let Some(&party) = self.by_name.get(who) {
            self.left(party, weight);
        }
    }

    /// The lanes of a stream may be served again.
    pub(in crate::shell) fn go_on(&mut self, who: &str, stream: u64) {
        let Some(&party) = self.by_name.get(who) else {
            return;
        };
        if let Some(queue) = self.parties[party.0].as_mut() {
            let (first, last) = (
                Lane { stream, service: 0 },
                Lane {
                    stream,
                    service: u8::MAX,
                },
            );
            let lanes: Vec<Lane> = queue.stalled.range(first..=last).copied().collect();
            for lane in lanes {
                queue.stalled.remove(&lane);
                if queue.lanes.get(&lane).is_some_and(|items| !items.is_empty()) {
                    queue.turns.push_back(lane);
                }
            }
        }
        self.look_at(party);
    }

    /// Takes out everything of a stream that is gone.
    pub(in crate::shell) fn forget(&mut self, who: &str, stream: u64) -> Vec<T> {
        let Some(&party) = self.by_name.get(who) else {
            return Vec::new();
        };
        let mut gone = Vec::new();
        if let Some(queue) = self.parties[party.0].as_mut() {
            let (first, last) = (
                Lane { stream, service: 0 },
                Lane {
                    stream,
                    service: u8::MAX,
                },
            );
            let lanes: Vec<Lane> = queue.lanes.range(first..=last).map(|(&lane, _)| lane).collect();
            for lane in lanes {
                gone.extend(queue.lanes.remove(&lane).into_iter().flatten());
                queue.stalled.remove(&lane);
            }
            queue.turns.retain(|lane| lane.stream != stream);
            queue.waiting -= gone.len();
        }
        self.waiting -= gone.len();
        self.look_at(party);
        gone
    }

    /// Takes out everything, when the driver stops.
    pub(in crate::shell) fn take_all(&mut self) -> impl Iterator<Item = T> + use<T> {
        let parties = std::mem::replace(self, Self::new(self.marked)).parties;
        parties
            .into_iter()
            .flatten()
            .flat_map(|queue| queue.lanes.into_values().flatten())
    }

    /// Call now and then: what is in the core grows old, and principals that have nothing here go.
    pub(in crate::shell) fn mark(&mut self, now: Time) {
        if now.since(self.marked) < STUCK_AFTER {
            return;
        }
        self.marked = now;
        let (mut there, mut modest) = (0, 0);
        for index in 0..self.parties.len() {
            let Some(queue) = self.parties[index].as_mut() else {
                continue;
            };
            queue.at_mark = [queue.in_core, queue.at_mark[0]];
            // Their memory goes, too.
            queue.lanes.retain(|_, items| !items.is_empty());
            queue.turns.shrink_to(16);
            let has_asked = now.since(queue.asked) < THERE_FOR;
            if has_asked || !queue.lanes.is_empty() {
                there += usize::from(has_asked || !queue.turns.is_empty());
                modest += usize::from(has_asked && queue.waiting <= FLOOD);
            } else if queue.in_core == 0 {
                self.by_name.remove(&queue.name);
                self.parties[index] = None;
            }
        }
        (self.there, self.modest) = (there, modest);
        while self.parties.last().is_some_and(Option::is_none) {
            self.parties.pop();
        }
        self.parties.shrink_to(16);
        for index in 0..self.parties.len() {
            self.look_at(Party(index));
        }
        debug_assert_eq!(self.check(), Ok(()));
    }

    /// Checks that all that waits will be served. Debug builds call it with each mark.
    fn check(&self) -> Result<(), String> {
        let mut waiting = 0;
        for (index, queue) in self.parties.iter().enumerate() {
            let Some(queue) = queue else { continue };
            let (name, in_lanes) = (&queue.name, queue.lanes.values().map(VecDeque::len).sum::<usize>());
            if in_lanes != queue.waiting {
                return Err(format!(
                    "{in_lanes} requests of `{name}` wait, and {} are counted",
                    queue.waiting
                ));
            }
            waiting += in_lanes;
            let turns: BTreeSet<&Lane> = queue.turns.iter().collect();
            let mut lanes = queue.lanes.iter().filter(|(_, items)| !items.is_empty());
            if let Some((lane, _)) = lanes.find(|(lane, _)| !turns.contains(lane) && !queue.stalled.contains(lane)) {
                return Err(format!("requests of `{name}` in {lane:?} wait for ever"));
            }
            if queue.is_ready != self.ready.contains(&(queue.cost, Party(index))) {
                return Err(format!(
                    "`{name}` is ready: {}, and is looked for elsewhere",
                    queue.is_ready
                ));
            }
        }
        match waiting == self.waiting {
            true => Ok(()),
            false => Err(format!("{waiting} requests wait, and {} are counted", self.waiting)),
        }
    }

    /// When `mark` may let something go on that is held back; `None` where nothing is.
    pub(in crate::shell) fn next_mark(&self) -> Option<Time> {
        (self.waiting > 0).then(|| self.marked + STUCK_AFTER)
    }

    /// Whether a principal may flood the node.
    pub(in crate::shell) fn may_be_flooded(&self) -> bool {
        self.waiting > FLOOD
    }

    /// Holds back principals that flood the node while another one does not, or releases them. Returns whether any waits for
    /// that.
    pub(in crate::shell) fn hold_floods(&mut self, is_strained: bool) -> bool {
        let wait = is_strained && self.modest > 0 && !self.is_alone();
        if wait != self.floods_wait {
            self.floods_wait = wait;
            for index in 0..self.parties.len() {
                self.look_at(Party(index));
            }
        }
        wait && self.waiting > 0
    }

    /// Whether only one principal has asked lately.
    pub(in crate::shell) fn is_alone(&self) -> bool {
        self.there <= 1
    }

    /// Whether `next` has something.
    pub(in crate::shell) fn is_ready(&self) -> bool {
        !self.ready.is_empty()
    }

    /// Puts a party among those that may be served, or takes it out.
    fn look_at(&mut self, party: Party) {
        let most = if self.there > 1 { IN_CORE_SHARED } else { IN_CORE_ALONE };
        let Some(queue) = self.parties[party.0].as_mut() else {
            return;
        };
        let waits = self.floods_wait && queue.waiting > FLOOD;
        let may = !queue.turns.is_empty() && queue.young() < most && !waits;
        if may == queue.is_ready {
            return;
        }
        queue.is_ready = may;
        if may {
            // A pause is no credit.
            queue.cost = queue.cost.max(self.served_at);
            self.ready.insert((queue.cost, party));
        } else {
            self.ready.remove(&(queue.cost, party));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LANE: Lane = Lane { stream: 1, service: 0 };

    fn at(ms: u64) -> Time {
        Time(ms * 1_000_000)
    }

    fn push(queue: &mut FairQueue<&'static str>, ms: u64, who: &str, lane: Lane, item: &'static str) {
        let party = queue.party(at(ms), who);
        queue.push(at(ms), party, lane, item);
    }

    /// Serves everything that may be served, each at a cost, all of it answered at once.
    fn serve(queue: &mut FairQueue<&'static str>, most: usize, cost: impl Fn(&str) -> u64) -> Vec<&'static str> {
        let mut served = Vec::new();
        while served.len() < most
            && let Some((party, item)) = queue.next(|_| true)
        {
            queue.charge(party, cost(item));
            served.push(item);
        }
        served
    }

    #[test]
    fn who_has_one_request_does_not_wait_for_thousands_of_another() {
        let mut queue = FairQueue::new(at(0));
        for _ in 0..50_000 {
            push(&mut queue, 0, "greedy", LANE, "greedy");
        }
        serve(&mut queue, 10_000, |_| 5);
        push(&mut queue, 1, "good", LANE, "good");
        let served = serve(&mut queue, 3, |_| 5);
        assert!(served.contains(&"good"), "{served:?}");
    }

    #[test]
    fn turns_are_of_equal_cost_and_not_of_equal_number() {
        let mut queue = FairQueue::new(at(0));
        for _ in 0..1_000 {
            push(&mut queue, 0, "dear", LANE, "dear");
            push(&mut queue, 0, "cheap", LANE, "cheap");
        }
        let served = serve(&mut queue, 550, |item| if item == "dear" { 100 } else { 10 });
        let dear = served.iter().filter(|&&item| item == "dear").count();
        assert!((45..=55).contains(&dear), "{dear} of {}", served.len());
    }

    #[test]
    fn a_pause_saves_nothing() {
        let mut queue = FairQueue::new(at(0));
        push(&mut queue, 0, "late", LANE, "late");
        for _ in 0..1_000 {
            push(&mut queue, 0, "early", LANE, "early");
        }
        serve(&mut queue, 500, |_| 10);
        for _ in 0..500 {
            push(&mut queue, 1, "late", LANE, "late");
        }
        let served = serve(&mut queue, 100, |_| 10);
        let late = served.iter().filter(|&&item| item == "late").count();
        assert!((49..=51).contains(&late), "{late}");
    }

    #[test]
    fn streams_and_services_of_one_principal_take_turns() {
        let mut queue = FairQueue::new(at(0));
        for _ in 0..8_192 {
            push(&mut queue, 0, "p", LANE, "first");
        }
        let (stream, service) = (Lane { stream: 2, ..LANE }, Lane { service: 1, ..LANE });
        push(&mut queue, 0, "p", stream, "stream");
        push(&mut queue, 0, "p", service, "service");
        assert_eq!(serve(&mut queue, 4, |_| 1), ["first", "stream", "service", "first"]);
    }

    #[test]
    fn few_are_in_the_core_when_others_are_there_and_stuck_ones_do_not_count() {
        let mut queue = FairQueue::new(at(0));
        push(&mut queue, 0, "other", LANE, "other");
        for _ in 0..1_000 {
            push(&mut queue, 0, "greedy", LANE, "greedy");
        }
        let enter = |queue: &mut FairQueue<&'static str>| {
            let mut entered = 0;
            while let Some((party, _)) = queue.next(|_| true) {
                queue.entered(party, 1);
                entered += 1;
            }
            entered
        };
        assert_eq!(enter(&mut queue), IN_CORE_SHARED + 1);
        assert!(!queue.is_ready());
        // An answer makes room for one.
        let greedy = queue.by_name["greedy"];
        queue.left(greedy, 1);
        assert_eq!(enter(&mut queue), 1);
        // No answers: after a while those that wait for them are not waited for.
        assert_eq!(queue.next_mark(), Some(at(20)));
        queue.mark(at(20));
        assert_eq!(enter(&mut queue), 0, "they are not old yet");
        queue.mark(at(40));
        assert_eq!(enter(&mut queue), IN_CORE_SHARED);
        // Alone again: more at a time.
        let other = queue.by_name["other"];
        queue.left(other, 1);
        queue.mark(at(2_000));
        push(&mut queue, 2_000, "greedy", LANE, "greedy");
        queue.mark(at(2_020));
        assert!(enter(&mut queue) > IN_CORE_SHARED * 4);
    }

    #[test]
    fn floods_are_held_back_and_nobody_else() {
        let mut queue = FairQueue::new(at(0));
        for _ in 0..=FLOOD + 9 {
            push(&mut queue, 0, "flood", LANE, "flood");
        }
        assert!(!queue.hold_floods(true), "it is alone");
        assert!(queue.is_ready());
        push(&mut queue, 0, "good", LANE, "good");
        assert!(queue.hold_floods(true));
        assert_eq!(serve(&mut queue, 9, |_| 1), ["good"]);
        assert!(!queue.hold_floods(false));
        assert_eq!(serve(&mut queue, 9, |_| 1), ["flood"; 9]);
        for _ in 0..=FLOOD + 9 {
            push(&mut queue, 20, "another", LANE, "flood");
        }
        queue.mark(at(3_000));
        assert!(
            !queue.hold_floods(true),
            "nobody else is there for whom they would wait"
        );
    }

    #[test]
    fn a_stream_that_does_not_read_stands_still_and_no_other_does() {
        let mut queue = FairQueue::new(at(0));
        let other = Lane { stream: 2, ..LANE };
        for _ in 0..3 {
            push(&mut queue, 0, "p", LANE, "unread");
            push(&mut queue, 0, "p", other, "read");
        }
        let mut served = Vec::new();
        while let Some((_, item)) = queue.next(|item| *item == "read") {
            served.push(item);
        }
        assert_eq!(served, ["read"; 3]);
        assert!(!queue.is_ready());
        push(&mut queue, 0, "p", LANE, "unread");
        assert!(!queue.is_ready(), "nor does what comes behind them");
        queue.go_on("p", 1);
        assert_eq!(serve(&mut queue, 9, |_| 1), ["unread"; 4]);
        push(&mut queue, 0, "p", LANE, "gone");
        assert_eq!(queue.forget("p", 1), ["gone"]);
        assert!(!queue.is_ready() && queue.next_mark().is_none());
    }

    #[test]
    fn nothing_is_kept_of_those_who_have_gone() {
        let mut queue = FairQueue::new(at(0));
        for n in 0..1_000u64 {
            push(&mut queue, n, &format!("p{n}"), LANE, "x");
        }
        serve(&mut queue, 1_000, |_| 1);
        queue.mark(at(5_000));
        assert!(queue.by_name.is_empty() && queue.parties.is_empty());
        assert!(queue.parties.capacity() <= 16);
    }
}
