//! One-line bugs that tests switch on, to show that they find them. Without the feature `planted` the compiler leaves them out.

/// One bug, and what comes of it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Slip {
    /// An attempt whose connection broke counts as not done.
    LossIsNotCounted,
    /// An attempt that is under way at the deadline counts as not done.
    TimeoutIsNotCounted,
    /// An attempt that was answered with an error of class `Unknown` counts as not done.
    UnknownIsNotCounted,
    /// The refusal of one attempt is the outcome, although another one is under way or was lost.
    RefusalSpeaksForAll,
    /// A request waits for a silent node until its deadline, although the shard has a new leader.
    NeverHedges,
}

impl Slip {
    /// All of them.
    pub const ALL: &[Slip] = &[
        Slip::LossIsNotCounted,
        Slip::TimeoutIsNotCounted,
        Slip::UnknownIsNotCounted,
        Slip::RefusalSpeaksForAll,
        Slip::NeverHedges,
    ];
}

#[cfg(any(test, feature = "planted"))]
thread_local! {
    static MADE: std::cell::Cell<Option<Slip>> = const { std::cell::Cell::new(None) };
}

/// From here on all calls on this thread make this slip, or none; without the feature `planted` they never do.
pub fn make(slip: Option<Slip>) {
    #[cfg(any(test, feature = "planted"))]
    MADE.set(slip);
    let _ = slip;
}

/// Whether the calls on this thread make this slip.
#[inline]
pub(crate) fn slips(slip: Slip) -> bool {
    #[cfg(any(test, feature = "planted"))]
    return MADE.get() == Some(slip);
    #[cfg(not(any(test, feature = "planted")))]
    return matches!(slip, _ if false);
}
