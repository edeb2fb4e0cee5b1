//! Bugs that are put in on purpose, to see that a checker finds them: each has a test in `tests/simulation.rs` that demands it.
//!
//! A released program has none of them. Without the feature `planted` no node ever has a bug, and the compiler leaves out what would
//! come of one. Only tests turn it on: the simulator's, by its dev-dependencies, and those of this crate.

/// One bug, and what is wrong with it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum PlantedBug {
    /// The code as it is.
    #[default]
    None,
    /// Leaders answer reads without asking whether they still lead.
    ReadsWithoutQuorum,
    /// Now and then a committed entry takes effect twice.
    ApplyTwice,
    /// After a split the parent goes on serving the child's keys for a while.
    ParentLingers,
    /// A replica that has not heard from a leader for a while is destroyed without proof.
    DestroysUnheard,
    /// A merge does not wait until all replicas have applied the seal.
    MergesEarly,
    /// A shard that stands still for a merge serves again when its time is up, without a proof that the merge can't happen.
    UnsealsUnproven,
    /// A sleeping leader answers reads by itself, as if its lease never ended.
    ReadsAsleep,
    /// A sleeping replica hears neither who asks for its vote nor that its leader is gone.
    DeafAsleep,
    /// Messages take effect in one entry, the mark that says so follows in another.
    MarksLater,
    /// Messages are acknowledged when they are proposed.
    AcknowledgesEarly,
    /// A split's right half forgets what its entities have had.
    SplitForgetsSources,
    /// A holder confirms what it has given back already.
    ConfirmsExpired,
    /// A split's right half forgets its timers.
    SplitForgetsTimers,
    /// A split's right half forgets whose parents its entities are.
    SplitForgetsChildren,
    /// A split's right half forgets the messages that were refused and parked.
    SplitForgetsParked,
    /// What a child feeds is counted twice.
    FeedsTwice,
    /// What follows from a client's change is judged as if there had been nothing before.
    ForgetsBefore,
    /// The entry that an entity had in an index is not taken back.
    KeepsEntries,
    /// Tickets are taken whatever they say.
    TakesAnyTicket,
    /// The second node's copies leave out one write each, once.
    SkipsAWrite,
    /// The right half of a split does not know its latest changes, and claims that there were none.
    SplitForgetsChanges,
    /// A peer whose store is another one than it registered with is let in.
    AdmitsTheWiped,
    /// Copies on nodes that are not heard from count as good: both for healing and for removing voters.
    CountsTheLost,
    /// Batches of messages are numbered from one on in each life of a node.
    NamesBatchesAgain,
    /// A shard whose service is dropped is closed without a look at what is in it by then.
    ClosesUnseen,
    /// All entities of a merged shard go on with the clock that was ahead.
    MergeForgetsClock,
    /// A leader refuses writes for its own reasons before it looks whether it has done them already.
    RefusesBeforeMemory,
    /// A caller that waits for an entry that a snapshot stands for is told that nothing was done.
    SnapshotsForgetWaiters,
    /// A request that was handed on and not answered is told as not done.
    ForgetsForwards,
    /// A round of reads is given up and begun anew after 150 ms.
    GivesUpRounds,
    /// Raft's clock goes at the same pace however far the others are.
    KeepsItsPace,
    /// A leader whose disk is slow or full goes on leading.
    KeepsLeading,
    /// A leader whose disk is slow or full hands over to any voter, healthy or not.
    HandsToTheSick,
    /// A leader that has asked another copy to take over goes on answering reads under its lease.
    TransfersUnderLease,
    /// A leader answers reads only when all that is committed is on its own disk.
    ReadsWaitForDisk,
    /// A split is not on disk as committed when what it made begins to write.
    SplitIsNotPinned,
    /// Entities forget requests before their callers have the answers.
    ForgetsUnanswered,
    /// A vote is told before it is on disk.
    VotesBeforeSync,
    /// Entries are acknowledged before they are on disk.
    AcksBeforeSync,
    /// Of the driver: the log thread says that a write is synced when it has only begun.
    AckBeforeSync,
    /// Of the driver: checksums of rows are not looked at.
    TrustsTheDisk,
    /// Of the driver: a commit of the state file makes its pages valid without having synced them.
    SkipsASync,
    /// Of the driver: chunks from a snapshot that broke off are kept although their content has changed.
    KeepsStaleChunks,
    /// Not a bug of ours: a write whose document holds `poison` can't be applied, on any copy.
    MeetsPoison,
    /// The same, on the second node alone.
    MeetsPoisonAlone,
}

/// The bug that a node has.
#[derive(Debug, Clone, Copy, Default)]
pub struct Planted(PlantedBug);

impl Planted {
    /// Which it is: none, unless this is built for tests.
    pub fn bug(self) -> PlantedBug {
        match cfg!(any(test, feature = "planted")) {
            true => self.0,
            false => PlantedBug::None,
        }
    }
}

impl From<PlantedBug> for Planted {
    fn from(bug: PlantedBug) -> Self {
        Self(bug)
    }
}

impl PartialEq<PlantedBug> for Planted {
    fn eq(&self, bug: &PlantedBug) -> bool {
        self.bug() == *bug
    }
}
