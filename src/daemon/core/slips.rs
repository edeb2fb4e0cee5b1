//! Slips of the hand, made on purpose: a condition that is left out, a bound that is off by one, a row that is not written.
//! Each is small, and each breaks a promise. `tests/simulation/slips.rs` demands that the simulation finds them.
//!
//! A [`PlantedBug`](crate::planted::PlantedBug) is a matter of a node's configuration. A slip is one of a thread, since most
//! places where hands slip know no configuration. A released program has neither: without the feature `planted` the compiler
//! leaves out what would come of one.

/// Makes an enum with a list of all its variants.
macro_rules! all_slips {
    ($($(#[$doc:meta])+ $name:ident,)+) => {
        /// One slip, and what comes of it.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Slip { $($(#[$doc])+ $name,)+ }

        impl Slip {
            /// All of them.
            pub const ALL: &[Slip] = &[$(Slip::$name,)+];
        }
    };
}

all_slips! {
    /// A lease lasts for three times as long as a leader can be sure to lead.
    LeaseTooLong,
    /// What waits for a log write leaves with the one before.
    SyncsCountEarly,
    /// The log behind a snapshot goes before its receiver has followed.
    FollowersAreForgotten,
    /// A copy that got a snapshot claims to know all changes since its own last one.
    SnapshotKeepsChanges,
    /// The right half begins without its schema.
    SplitForgetsSchema,
    /// A merged shard goes on with the epoch of its left part.
    MergeForgetsEpoch,
    /// The clock of a shard that stands still goes on.
    ClockRunsInSeal,
    /// A shard that stands still takes messages and timers.
    SealedTakesMessages,
    /// A shard that stands still takes writes that were on their way.
    SealedTakesWrites,
    /// A copy that was taken over is there again after a restart.
    AbsorbedNeverEnds,
    /// A copy goes because an older descriptor does not name it.
    BuriesByOldNews,
    /// A new session goes on from the mark of the one before.
    SessionsShareMarks,
    /// A session is closed and its tickets stay good.
    ClosesUncounted,
    /// Messages go into a session that is being closed.
    SendsWhileClosing,
    /// A node applies all that is committed in one turn, however much it is.
    TurnsNeverEnd,
    /// A node that has just started votes, although a lease may rest on what it said before.
    VotesAtOnce,
    /// A sleeping follower asks for votes as soon as its connection to the leader breaks, although a lease may rest on it.
    SleeperCampaignsAtOnce,
    /// A client that restarts keeps its client number, and counts its requests from 1 again.
    NumbersAreUsedAgain,
    /// A copy of a request that its client has called answered is applied like a new one.
    LateCopiesAreApplied,
    /// The right half of a split begins without client records.
    SplitForgetsClients,
    /// A merged shard has the client records of its left part only.
    MergeForgetsClients,
    /// A replica keeps its own client records when it installs a snapshot.
    SnapshotForgetsClients,
    /// A log record's checksum does not cover its segment and place: what a recycled segment held before counts.
    RecordsAreNotBound,
    /// The log is cut behind a checkpoint whose run is not synced.
    LogIsCutBeforeSync,
    /// A segment of the log goes although its last entries are in no checkpoint.
    LogIsCutTooFar,
    /// A run is removed when its merge begins, before the merged rows are synced.
    RunGoesBeforeItsMerge,
    /// A merge of small runs drops removals, so that older rows come back.
    MergeDropsRemovals,
    /// A run's filter leaves out one key in 64.
    FilterHidesARow,
    /// A read misses the rows that a checkpoint is writing.
    FrozenRowsAreNotRead,
    /// Rows that a snapshot does not have stay when it is installed.
    InstallKeepsOldRows,
}

#[cfg(any(test, feature = "planted"))]
thread_local! {
    static MADE: std::cell::Cell<Option<Slip>> = const { std::cell::Cell::new(None) };
}

/// From here on all nodes on this thread make this slip, or none; without the feature `planted` they never do.
pub fn make(slip: Option<Slip>) {
    #[cfg(any(test, feature = "planted"))]
    MADE.set(slip);
    let _ = slip;
}

/// Whether the nodes on this thread make this slip.
#[inline]
pub fn slips(slip: Slip) -> bool {
    #[cfg(any(test, feature = "planted"))]
    return MADE.get() == Some(slip);
    #[cfg(not(any(test, feature = "planted")))]
    return matches!(slip, _ if false);
}
