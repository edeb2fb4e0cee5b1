//! Whether the machine has too few processors for all that runs on it, and what is done about it.
//!
//! While no thread waits for a processor, a principal that floods the node costs others nothing but their turns (`queue`). Where the
//! node's thread itself has to wait, every millisecond of it that the flood takes is one in which no other principal is heard: the
//! thread is always busy, so the system gives it its time in slices, and each request waits for some of them, on each node that it
//! passes. So a flood then gets a part of the thread's time only, and the thread sleeps in between.
use std::fs::File;
use std::os::unix::fs::FileExt;

use isx_state::time::{Span, Time};

/// How often the system is asked.
const LOOK_EVERY: Span = Span::millis(1);
/// The thread waits for a processor for more than one part in so many of what it runs: there are too few.
const WAITS_PART: u64 = 8;
/// ... and for so long after it was last seen.
const STRAINED_FOR: Span = Span::secs(1);
/// A flood is served until the thread has run for so long ...
const FLOOD_RUNS: Span = Span::millis(1);
/// ... and then waits for so many times what it has run.
const FLOOD_WAITS: u64 = 3;
/// ... of which no more counts than this, however long ago the system was asked last.
const FLOOD_RUNS_MAX: Span = Span::millis(10);

/// What the system says of the node's thread.
#[derive(Debug)]
pub(in crate::shell) struct Strain {
    /// `None` where it does not tell.
    statistics: Option<File>,
    looked: Time,
    /// How long the thread has run and waited. Unit: ns.
    ran: u64,
    waited: u64,
    strained_until: Time,
    /// What the thread had run when floods were let in last. Unit: ns.
    let_in_at: u64,
    wait_until: Time,
}

impl Strain {
    /// To be called on the thread that it is about.
    pub(in crate::shell) fn new(now: Time) -> Self {
        let statistics = File::open("/proc/thread-self/schedstat").ok();
        // What the start took says nothing of what comes.
        let (ran, waited) = statistics.as_ref().and_then(read).unwrap_or_default();
        Self {
            statistics,
            looked: now,
            ran,
            waited,
            strained_until: Time(0),
            let_in_at: ran,
            wait_until: Time(0),
        }
    }

    /// How long the thread has run or waited for a CPU, if the system reports it. Unit: ns.
    pub(in crate::shell) fn busy_ns(&self) -> Option<u64> {
        self.statistics
            .as_ref()
            .and_then(read)
            .map(|(ran, waited)| ran + waited)
    }

    /// Whether a flood has to wait at this moment.
    pub(in crate::shell) fn holds_floods_back(&mut self, now: Time) -> bool {
        let since = now.since(self.looked);
        if since >= LOOK_EVERY
            && let Some((ran, waited)) = self.statistics.as_ref().and_then(read)
        {
            self.learn(now, since, ran, waited);
        }
        now < self.wait_until
    }

    fn learn(&mut self, now: Time, since: Span, ran: u64, waited: u64) {
        let (more_run, more_wait) = (ran.saturating_sub(self.ran), waited.saturating_sub(self.waited));
        (self.looked, self.ran, self.waited) = (now, ran, waited);
        if more_wait > more_run / WAITS_PART && more_wait > since.0 / WAITS_PART / 2 {
            self.strained_until = now + STRAINED_FOR;
        }
        if now >= self.strained_until || now < self.wait_until {
            self.let_in_at = ran;
            return;
        }
        let served = ran.saturating_sub(self.let_in_at).min(FLOOD_RUNS_MAX.0);
        if served >= FLOOD_RUNS.0 {
            self.wait_until = now + Span(served * FLOOD_WAITS);
        }
    }
}

/// How long the thread has run, and how long it has waited to. Unit: ns.
fn read(statistics: &File) -> Option<(u64, u64)> {
    let mut text = [0; 96];
    let length = statistics.read_at(&mut text, 0).ok()?;
    let mut numbers = std::str::from_utf8(&text[..length]).ok()?.split_whitespace();
    Some((numbers.next()?.parse().ok()?, numbers.next()?.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs and waits so much of each ms, for so long; says for how many of them floods had to wait.
    fn run(strain: &mut Strain, from_ms: u64, ms: u64, ran_us: u64, waited_us: u64) -> u64 {
        let mut held = 0;
        for at in from_ms..from_ms + ms {
            let now = Time(at * 1_000_000);
            let (ran, waited) = (strain.ran + ran_us * 1_000, strain.waited + waited_us * 1_000);
            strain.learn(now, LOOK_EVERY, ran, waited);
            held += u64::from(now < strain.wait_until);
        }
        held
    }

    #[test]
    fn floods_are_held_back_only_where_processors_are_short() {
        let mut strain = Strain::new(Time(0));
        assert_eq!(
            run(&mut strain, 0, 1_000, 1_000, 0),
            0,
            "busy, and it never has to wait"
        );
        let held = run(&mut strain, 1_000, 1_000, 500, 500);
        assert!((550..850).contains(&held), "a part of the time is theirs: {held}");
        assert_eq!(run(&mut strain, 4_000, 1_000, 1_000, 0), 0, "over");
    }

    #[test]
    fn a_flood_never_waits_long_however_long_nobody_looked() {
        let mut strain = Strain::new(Time(0));
        let (hour, now) = (Span::secs(3_600), Time(7_200_000_000_000));
        let (ran, waited) = (strain.ran + hour.0, strain.waited + hour.0);
        strain.learn(now, hour, ran, waited);
        assert!(strain.wait_until > now, "it is strained");
        assert!(strain.wait_until <= now + Span::millis(30), "{strain:?}");
    }

    #[test]
    fn the_system_tells() {
        let mut strain = Strain::new(Time(0));
        let before = strain.statistics.as_ref().and_then(read).expect("numbers");
        let until = std::time::Instant::now() + std::time::Duration::from_millis(20);
        while std::time::Instant::now() < until {}
        strain.holds_floods_back(Time(20_000_000));
        assert!(strain.ran > before.0, "{strain:?}");
    }
}
