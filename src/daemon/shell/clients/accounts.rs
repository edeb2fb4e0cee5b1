//! What callers hold of this node's memory, counted by principal: the shell's side of [`isx_core::shares`].
//!
//! Readers, writers and the driver count at the same time and several times for each request, so an account is a row of
//! atomic numbers that a session keeps at hand. Two that take at the same moment may together go a little over a share.
use std::collections::HashMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use super::turns::{Spent, Turns, fill_up};
use crate::shell::sync::AtomicUsize;
use isx_core::shares::{Held, KINDS, over, share_left};
use isx_protocol::error::{Code, WireError};

/// All principals of a node.
#[derive(Debug, Default)]
pub(in crate::shell) struct Accounts {
    total: Arc<Counts>,
    by_name: Mutex<HashMap<String, Arc<Account>>>,
    /// Whose readers have taken turns since the core's last round.
    spent: Spent,
}

type Counts = [AtomicUsize; KINDS];

/// One principal's.
#[derive(Debug)]
pub(in crate::shell) struct Account {
    /// Held while one of its streams waits for a thread of `read_ahead`.
    pub(in crate::shell) reading: tokio::sync::Mutex<()>,
    pub(in crate::shell) who: Arc<str>,
    held: Counts,
    total: Arc<Counts>,
    /// When its readers may go on.
    pub(in crate::shell) turns: Arc<Turns>,
    /// When all refusals so far are paid for.
    refused_until: Mutex<Option<Instant>>,
    /// When all requests so far are paid for, at the rate that a caller may have.
    rate_until: Mutex<Option<Instant>>,
    /// Its latest refusal for a limit of its own, and the text.
    throttled: Mutex<Option<(Instant, String)>>,
}

/// What a refusal costs its principal: it is read no further for so long. Unit: refusals per second.
const REFUSALS_PER_S: u32 = 10_000;
/// ... and at most for so long, however many it was.
const REFUSED_MAX: Duration = Duration::from_secs(2);
/// A caller that has rested may ask at once what its rate allows in this time.
const BURST: Duration = Duration::from_secs(1);
/// A caller counts as throttled for so long after a refusal.
const THROTTLED_FOR: Duration = Duration::from_secs(10);

impl Accounts {
    /// The account under this name.
    pub(in crate::shell) fn of(&self, who: &str) -> Arc<Account> {
        let mut by_name = self.by_name.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(account) = by_name.get(who) {
            return account.clone();
        }
        // New principals are rare, so this is the time to drop the accounts that hold nothing.
        by_name.retain(|_, account| {
            Arc::strong_count(account) > 1 || !account.is_empty() || account.is_throttled().is_some()
        });
        let account = Arc::new(Account {
            reading: tokio::sync::Mutex::default(),
            who: who.into(),
            held: Counts::default(),
            total: self.total.clone(),
            turns: Turns::new(&self.spent),
            refused_until: Mutex::new(None),
            rate_until: Mutex::new(None),
            throttled: Mutex::new(None),
        });
        by_name.insert(who.to_owned(), account.clone());
        account
    }

    /// The principals that were refused lately for a limit of their own, and what they were told.
    pub(in crate::shell) fn throttled(&self) -> Vec<(String, String)> {
        let by_name = self.by_name.lock().unwrap_or_else(PoisonError::into_inner);
        let told = by_name
            .values()
            .filter_map(|account| Some((account.name()?.to_owned(), account.is_throttled()?)));
        told.collect()
    }

    /// What all of them hold.
    pub(in crate::shell) fn total(&self, what: Held) -> usize {
        self.total[what as usize].load(Ordering::Relaxed)
    }

    /// The core's round is over: every principal's readers go on.
    pub(in crate::shell) fn next_turns(&self, is_alone: bool) {
        fill_up(&self.spent, is_alone);
    }
}

impl Account {
    /// Takes so much, or nothing where it is more than the principal's share.
    pub(in crate::shell) fn take(&self, what: Held, amount: usize) -> Result<(), WireError> {
        let (own, total) = (self.held(what), self.total[what as usize].load(Ordering::Relaxed));
        if amount > share_left(what, own, total) {
            return Err(over(&self.who, what, own));
        }
        self.add(what, amount);
        Ok(())
    }

    /// Counts one request against a rate, or refuses it (the generic cell rate algorithm). Unit: requests per second, above 0.
    pub(in crate::shell) fn take_at(&self, rate: u32, now: Instant) -> Result<(), WireError> {
        let mut until = self.rate_until.lock().unwrap_or_else(PoisonError::into_inner);
        let paid = until.map_or(now, |until| until.max(now)) + Duration::from_secs(1) / rate;
        if paid <= now + BURST {
            *until = Some(paid);
            return Ok(());
        }
        let name = self.name().unwrap_or_default();
        let text = format!(
            "`{name}` asks this node more than {rate} times a second (network.caller_rate); the request was not begun"
        );
        let mut error = WireError::new(Code::Busy, text);
        error.retry_after_ms = (paid - now - BURST).as_millis() as u32 + 1;
        Err(error)
    }

    /// It was refused for a limit of its own.
    pub(in crate::shell) fn note_throttled(&self, error: &WireError) {
        *self.throttled.lock().unwrap_or_else(PoisonError::into_inner) = Some((Instant::now(), error.text.clone()));
    }

    fn is_throttled(&self) -> Option<String> {
        let throttled = self.throttled.lock().unwrap_or_else(PoisonError::into_inner);
        let (_, text) = throttled.as_ref().filter(|(at, _)| at.elapsed() < THROTTLED_FOR)?;
        Some(text.clone())
    }

    /// `None` for callers without a certificate.
    fn name(&self) -> Option<&str> {
        self.who.split_once('/').map(|(_, name)| name)
    }

    /// Takes so much, however much it is: for what is there already and can't be refused any more.
    pub(in crate::shell) fn add(&self, what: Held, amount: usize) {
        self.held[what as usize].fetch_add(amount, Ordering::Relaxed);
        self.total[what as usize].fetch_add(amount, Ordering::Relaxed);
    }

    /// Gives so much back, which was taken.
    pub(in crate::shell) fn give(&self, what: Held, amount: usize) {
        let before = self.held[what as usize].fetch_sub(amount, Ordering::Relaxed);
        debug_assert!(
            before >= amount,
            "`{}` gives back {amount} {}, and holds {before}",
            self.who,
            what.what()
        );
        self.total[what as usize].fetch_sub(amount, Ordering::Relaxed);
    }

    /// What it holds.
    pub(in crate::shell) fn held(&self, what: Held) -> usize {
        self.held[what as usize].load(Ordering::Relaxed)
    }

    /// Whether it holds more than its share.
    pub(in crate::shell) fn is_over(&self, what: Held) -> bool {
        let total = self.total[what as usize].load(Ordering::Relaxed);
        self.held(what) > what.node_max().saturating_sub(total)
    }

    /// How long a stream is not read on which so many requests were refused: who asks again at once, on however many
    /// streams, does not take the thread's time with refusals.
    pub(in crate::shell) fn pause_for(&self, refusals: usize, now: Instant) -> Duration {
        let mut until = self.refused_until.lock().unwrap_or_else(PoisonError::into_inner);
        let cost =
            (Duration::from_secs(1) / REFUSALS_PER_S).saturating_mul(u32::try_from(refusals).unwrap_or(u32::MAX));
        let paid = until.map_or(now, |until| until.max(now)) + cost.min(REFUSED_MAX);
        let paid = paid.min(now + REFUSED_MAX);
        *until = Some(paid);
        paid - now
    }

    fn is_empty(&self) -> bool {
        self.held.iter().all(|count| count.load(Ordering::Relaxed) == 0)
    }
}

/// What one connection or stream holds of one kind, until it is dropped.
#[derive(Debug)]
pub(in crate::shell) struct Holding {
    account: Arc<Account>,
    what: Held,
    amount: usize,
}

impl Holding {
    /// Nothing yet.
    pub(in crate::shell) fn new(account: &Arc<Account>, what: Held) -> Self {
        Self {
            account: account.clone(),
            what,
            amount: 0,
        }
    }

    /// Holds so much from now on, less or more than before. Where more is over the share nothing changes.
    pub(in crate::shell) fn set(&mut self, amount: usize) -> Result<(), WireError> {
        if amount > self.amount {
            self.account.take(self.what, amount - self.amount)?;
        } else {
            self.account.give(self.what, self.amount - amount);
        }
        self.amount = amount;
        Ok(())
    }
}

impl Drop for Holding {
    fn drop(&mut self) {
        self.account.give(self.what, self.amount);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_caller_gets_its_rate_and_one_burst() {
        let (account, began) = (Accounts::default().of("Writer/ada"), Instant::now());
        let taken = (0..10_000).filter(|&ms| account.take_at(50, began + Duration::from_millis(ms)).is_ok());
        assert_eq!(taken.count(), 50 + 499);
        let refused = account
            .take_at(50, began + Duration::from_millis(9_999))
            .expect_err("over its rate");
        assert!(
            account
                .take_at(
                    50,
                    began + Duration::from_millis(9_999 + u64::from(refused.retry_after_ms))
                )
                .is_ok()
        );
    }

    /// The same as in the core, over the same table: one takes all it can get, another still gets its share.
    #[test]
    #[ignore = "slow"]
    fn a_greedy_principal_leaves_others_their_share() {
        for &what in Held::ALL {
            let accounts = Accounts::default();
            let (greedy, good) = (accounts.of("Viewer/greedy"), accounts.of("Viewer/good"));
            let mut got = 0;
            while greedy.take(what, 1).is_ok() {
                got += 1;
                assert!(got <= what.node_max(), "{what:?} has no bound");
            }
            for _ in 0..what.node_max() / 4 {
                good.take(what, 1).expect("its share");
            }
            greedy.give(what, got);
            good.give(what, good.held(what));
            drop((greedy, good));
            accounts.of("Viewer/new");
            assert_eq!(
                accounts.by_name.lock().expect("held by nobody").len(),
                1,
                "empty ones are forgotten"
            );
        }
    }

    #[test]
    fn what_is_dropped_is_given_back() {
        let accounts = Accounts::default();
        let account = accounts.of("Writer/a");
        let mut holding = Holding::new(&account, Held::Frames);
        holding.set(1_000).expect("a little");
        holding
            .set(Held::Frames.node_max() + 1)
            .expect_err("more than there is");
        assert_eq!(account.held(Held::Frames), 1_000);
        holding.set(10).expect("less");
        assert_eq!(account.held(Held::Frames), 10);
        drop(holding);
        assert!(account.is_empty());
    }

    #[test]
    fn refusals_are_paid_for_by_all_streams_of_a_principal_together() {
        let accounts = Accounts::default();
        let (account, now) = (accounts.of("Writer/a"), Instant::now());
        let second = Duration::from_secs(1);
        assert_eq!(account.pause_for(5_000, now), second / 2);
        assert_eq!(account.pause_for(5_000, now), second);
        assert_eq!(account.pause_for(1, now + second * 9), second / REFUSALS_PER_S);
        assert_eq!(account.pause_for(usize::MAX, now + second * 9), REFUSED_MAX);
    }
}
