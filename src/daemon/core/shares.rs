//! Fair shares: how much of what a node can hold for its callers one of them may take.
//!
//! A node holds things for callers: requests that wait, answers that are not read, questions that wait for changes. Each of
//! these has a bound for the node, and no caller may use all of it. The rule is the same for everything in the table: **a
//! principal may hold as much as is still free.** One greedy principal gets half of the bound and stops there, a second one
//! a third, and the next one finds as much free as the greediest holds. No number per principal has to be chosen, and
//! a principal that is alone is not held to a small one.
//!
//! A principal that is over its share is told [`Code::Busy`] with a time to wait, and nothing is kept of what it asked.
use std::collections::BTreeMap;

use isx_protocol::error::{Code, WireError};
use isx_protocol::message::{Principal, Role};
use isx_state::broken;
use isx_state::limits::{PENDING_REQUESTS_MAX, WATCHERS_MAX};

macro_rules! held {
    ($($(#[$doc:meta])* $name:ident = $max:expr, $what:literal;)*) => {
        /// What a node holds for its callers.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Held { $($(#[$doc])* $name,)* }

        impl Held {
            /// Everything that a caller can make a node hold.
            pub const ALL: &'static [Held] = &[$(Held::$name,)*];

            /// What all principals of a node together may hold.
            pub const fn node_max(self) -> usize { match self { $(Held::$name => $max,)* } }

            /// What it is, for people.
            pub const fn what(self) -> &'static str { match self { $(Held::$name => $what,)* } }
        }
    };
}

held! {
    /// Requests that were read and are not answered yet, whatever they wait for. Unit: requests.
    Requests = 65_536, "requests without an answer";
    /// What these take, from their arrival to their answer. Unit: bytes of frames.
    RequestBytes = 64 << 20, "bytes of requests without an answer";
    /// Answers that the caller has not read yet. Unit: bytes of frames.
    AnswerBytes = 64 << 20, "bytes of answers that are not read";
    /// Parts of frames whose ends have not arrived yet. Unit: bytes.
    Frames = 64 << 20, "bytes of unfinished frames";
    /// What connections may have under way without being read. Unit: bytes.
    Windows = 64 << 20, "bytes of windows";
    /// Streams that are open, each with its buffers. Unit: streams.
    Streams = 8_192, "open streams";
    /// Questions for changes that wait until there are some. Unit: questions.
    Watches = WATCHERS_MAX, "questions for changes that wait";
    /// Requests that another node was asked to answer. Unit: requests.
    Forwards = PENDING_REQUESTS_MAX, "requests handed on to other nodes";
    /// Requests that wait until a shard is merged or unsealed. Unit: requests.
    Waits = 16_384, "requests to shards that stand still";
    /// Comparisons of a shard's replicas that a caller waits for. Unit: requests.
    Comparisons = 256, "comparisons of replicas that are waited for";
}

/// How many kinds there are.
pub const KINDS: usize = Held::ALL.len();

/// When to try again what is over a share. Unit: ms.
pub const SHARE_RETRY_MS: u32 = 100;

/// The name under which a principal's share is kept: its certificates share one share. Callers without a certificate are
/// all one principal.
pub fn share_of(principal: &Principal) -> String {
    match principal.role {
        Role::Nobody => String::new(),
        role => format!("{role:?}/{}", principal.name),
    }
}

/// What each principal holds.
#[derive(Debug, Default)]
pub struct Shares {
    by_principal: BTreeMap<String, [usize; KINDS]>,
    total: [usize; KINDS],
}

impl Shares {
    /// Takes so much, or nothing where it is more than the principal's share.
    pub fn take(&mut self, who: &str, what: Held, amount: usize) -> Result<(), WireError> {
        let own = self.held(who, what);
        if amount > share_left(what, own, self.total(what)) {
            return Err(over(who, what, own));
        }
        self.add(who, what, amount);
        Ok(())
    }

    /// Takes so much, however much it is: for what is there already and can't be refused any more.
    pub fn add(&mut self, who: &str, what: Held, amount: usize) {
        self.total[what as usize] += amount;
        match self.by_principal.get_mut(who) {
            Some(held) => held[what as usize] += amount,
            None => {
                let mut held = [0; KINDS];
                held[what as usize] = amount;
                self.by_principal.insert(who.to_owned(), held);
            }
        }
    }

    /// Gives so much back.
    pub fn give(&mut self, who: &str, what: Held, amount: usize) {
        let Some(held) = self.by_principal.get_mut(who) else {
            debug_assert!(amount == 0, "`{who}` gives back {} that it does not hold", what.what());
            return;
        };
        debug_assert!(held[what as usize] >= amount, "`{who}` gives back more than it holds");
        let amount = amount.min(held[what as usize]);
        held[what as usize] -= amount;
        self.total[what as usize] -= amount;
        if *held == [0; KINDS] {
            self.by_principal.remove(who);
        }
    }

    /// What a principal holds.
    pub fn held(&self, who: &str, what: Held) -> usize {
        self.by_principal.get(who).map_or(0, |held| held[what as usize])
    }

    /// What all hold.
    pub fn total(&self, what: Held) -> usize {
        self.total[what as usize]
    }

    /// Whether a principal holds more than its share: what it holds may have come without being asked for.
    pub fn is_over(&self, who: &str, what: Held) -> bool {
        self.held(who, what) > what.node_max().saturating_sub(self.total(what))
    }

    /// Checks that the parts are the whole.
    ///
    /// # Errors
    /// The invariant that does not hold.
    pub fn check(&self) -> Result<(), String> {
        for &kind in Held::ALL {
            let (total, what) = (self.total(kind), kind.what());
            let held: usize = self.by_principal.values().map(|held| held[kind as usize]).sum();
            broken!(held != total, "principals hold {held} {what}, and {total} are counted");
        }
        Ok(())
    }

    /// Whether no principal holds anything.
    pub fn is_empty(&self) -> bool {
        self.by_principal.is_empty()
    }
}

/// How much more a principal may take that holds `own` of the `total` that all hold.
pub fn share_left(what: Held, own: usize, total: usize) -> usize {
    let free = what.node_max().saturating_sub(total);
    // Who holds nothing may take all that is free: one request may be larger than a fair part of a full node.
    if own == 0 { free } else { free.saturating_sub(own) }
}

/// The error for a principal whose share is full.
pub fn over(who: &str, what: Held, own: usize) -> WireError {
    let name = who
        .split_once('/')
        .map_or("callers without a certificate", |(_, name)| name);
    let mut error = WireError::new(
        Code::Busy,
        format!(
            "`{name}` has {own} {} on this node, which is its share; the request was not begun. Wait for answers before asking for more",
            what.what()
        ),
    );
    error.retry_after_ms = SHARE_RETRY_MS;
    error
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One principal takes all that it can get of each resource in the table; another one still gets its share, and
    /// everything is given back.
    #[test]
    fn a_greedy_principal_leaves_others_their_share() {
        for &what in Held::ALL {
            let max = what.node_max();
            let mut shares = Shares::default();
            let mut names: Vec<String> = Vec::new();
            for n in 0..10 {
                let who = format!("Viewer/p{n}");
                let step = (max / 1_000).max(1);
                let mut got = 0;
                let refusal = loop {
                    match shares.take(&who, what, step) {
                        Ok(()) => got += step,
                        Err(error) => break error,
                    }
                    assert!(got <= max, "{what:?} has no bound");
                };
                assert_eq!(refusal.code, Code::Busy);
                assert!(refusal.retry_after_ms > 0, "{what:?}: nobody is told when to try again");
                assert!(refusal.text.contains(what.what()));
                // At least half of an equal part, but for what is lost to steps.
                assert!(
                    (got + 2 * step) * 2 * (n + 2) >= max,
                    "{what:?}: principal {n} got {got} of {max}"
                );
                assert!(shares.total(what) <= max);
                names.push(who);
                // The first one has to give some back when there are more.
                for who in &names {
                    let over = shares.held(who, what).saturating_sub(max / (names.len() + 1));
                    shares.give(who, what, over);
                }
            }
            for who in &names {
                shares.give(who, what, shares.held(who, what));
            }
            assert!(shares.is_empty() && shares.total(what) == 0);
        }
    }

    /// Something larger than a fair part is let in where nothing else is in the way.
    #[test]
    fn one_large_thing_fits_into_an_empty_node() {
        let mut shares = Shares::default();
        let max = Held::RequestBytes.node_max();
        shares.take("Writer/a", Held::RequestBytes, max * 3 / 4).expect("fits");
        shares
            .take("Writer/a", Held::RequestBytes, 1)
            .expect_err("more than is free");
        shares
            .take("Writer/b", Held::RequestBytes, max / 5)
            .expect("as much as is free");
        assert!(shares.is_over("Writer/a", Held::RequestBytes));
        assert!(!shares.is_over("Writer/c", Held::RequestBytes));
    }
}
