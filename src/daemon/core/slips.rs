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
    /// The first replica of a new service forgets the term that it had before a restart.
    BirthForgetsTerm,
    /// An answer may leave a second after the lease under which it was read.
    AnswersOutliveLease,
    /// A leader answers reads before it has applied a split, or what earlier leaders committed.
    NewLeaderReadsEarly,
    /// The directory is told of new replicas before their commit is on disk.
    NewsLeaveUnsynced,
    /// A request to an entity that is deleted by now is shown as unknown.
    DeletedForgetRequests,
    /// Rights are not checked once a request was handed on twice.
    TrustsLaterHops,
    /// A node may ask anything in its own name.
    NodesMayAskAll,
    /// A freeze lasts half as long as it says.
    FreezeEndsEarly,
    /// The right half of a frozen shard takes writes.
    SplitForgetsFreeze,
    /// A split is applied at another epoch than it names.
    SplitIgnoresEpoch,
    /// A change of replicas is applied at another epoch than it names.
    ChangeIgnoresEpoch,
    /// A learner that has nothing yet counts as caught up.
    PromotesLaggards,
    /// A plan is applied at a later configuration than it was made for.
    StalePlansBegin,
    /// Two operations about one node or shard run side by side.
    OperationsNeverConflict,
    /// The directory's leader answers without asking whether it still leads.
    OperatorsAskUnconfirmed,
    /// A node that registers again undoes an operator's change that its leader had not applied.
    RegistersOverOrders,
    /// The removal of a user is answered and not done.
    UsersStayAfterRemoval,
    /// The list of all operations leaves out cancelled ones.
    EndedOperationsVanish,
    /// A history forgets one version too many.
    HistoryLosesAVersion,
    /// A history names the oldest remembered request as the maker of a version.
    HistoryNamesAnotherRequest,
    /// A listing goes on behind the entity that did not fit its page.
    PageSkipsAnEntity,
    /// A ledger shows what is reserved as what was confirmed.
    LedgerHidesWhatWasTaken,
    /// An entity's activities show closed sessions as opened ones.
    ActivitiesSwapCounts,
    /// The list of children leaves out the first one.
    ChildrenLackOne,
    /// A status goes on counting deleted entities.
    StatusCountsDeleted,
    /// A node forgets entries of the audit trail that it made while a report was under way.
    AuditForgetsUnreported,
    /// A plan does not show its first step.
    PlanHidesAStep,
    /// The history of a split's right half does not show its beginning.
    ShardHistoryLacksBirth,
    /// The second copy of a forwarded request is served.
    DoubledForwardsAreServed,
    /// A proposed write whose time is up is told as not done.
    LateWritesAreCalledRefused,
    /// A start drops the log of a split's right half that is in no checkpoint.
    OrphanLogsAreDropped,
    /// A start finds the term in the log, and not the vote.
    VotesAreNotRecovered,
    /// A snapshot is installed before the checkpoint of a split.
    SnapshotBeforeSplitIsSaved,
    /// After a restart a merge does not bring its right shard up to the seal.
    MergeDoesNotProveSeal,
    /// A merged shard counts its changes on from those of its left part.
    MergeForgetsPlace,
    /// A replica keeps its own clock when it installs a snapshot.
    SnapshotForgetsClock,
    /// A shard stays between two configurations.
    JointNeverEnds,
    /// Messages take effect in a shard that their receiver has left.
    ParcelsIgnoreSplit,
    /// Messages that no longer fit their entry are acknowledged.
    FullEntryAcknowledges,
    /// redb gets the pages of the state file unchecked.
    PagesAreNotChecked,
    /// Reads that wait for a majority have no registered reason.
    RoundsWaitUnlisted,
    /// Forwarded requests have none.
    ForwardsWaitUnlisted,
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
