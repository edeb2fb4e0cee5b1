//! Marks at rare branches. A long sweep counts them and fails for one that no run has reached: such a branch is not tested, or dead.
//! Without the feature `planted` they cost nothing.

/// Makes an enum with a list of all its variants.
macro_rules! marks {
    ($($(#[$doc:meta])+ $name:ident,)+) => {
        /// A rare branch.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Mark { $($(#[$doc])+ $name,)+ }

        impl Mark {
            /// All of them.
            pub const ALL: &[Mark] = &[$(Mark::$name,)+];
        }
    };
}

marks! {
    /// A turn ends with replicas left.
    TurnIsCut,
    /// A snapshot or another entry hides the outcome of a write.
    WaiterOutOfSight,
    /// A leader is deposed while reads wait.
    ReadOrphaned,
    /// A replica's end waits for the checkpoint of a split.
    BurialWaitsForBirth,
    /// A replica is destroyed while a write waits there.
    WriterAtDestroyedReplica,
    /// Another leader's entry takes the place of a proposed one.
    EntryLost,


    /// An entry needs a damaged row.
    DamageInApply,
    /// A write is applied behind a seal.
    WriteBehindSeal,
    /// A write is applied after its key has left the shard.
    WriteBehindSplit,
    /// A write is applied behind a freeze.
    WriteBehindFreeze,
    /// An entry has written as much as it may.
    EntryWritesTooMuch,
    /// A copy of an answered request is applied.
    LateCopy,
    /// A damaged replica splits.
    SplitOfDamaged,
    /// After a restart a merge brings its right shard up to the seal.
    SealProvedByMerge,
    /// A connection breaks while a request is handed on.
    ForwardLostWithPeer,
    /// A forwarded request arrives twice.
    ForwardDoubled,
    /// A message arrives for a destroyed replica.
    MessageForRemoved,
    /// A message arrives while a new replica is written.
    MessageBeforeBirth,
    /// A snapshot arrives before the checkpoint of a split.
    SnapshotBeforeBirthIsSaved,
    /// A snapshot replaces an absorbed replica.
    SnapshotOverMerge,
    /// The directory's rows are damaged when they are loaded.
    DirectoryDamagedAtStart,
    /// A leader has as much to write as it may.
    LeaderIsBusy,
    /// A request has waited too long for a merge.
    MergeOutlastsWait,
    /// A turn has answered as much as it may.
    AnswersAreCut,
    /// An operator's confirmed request is not judged.
    OperatorDismissed,
    /// A start finds the log of a shard that has no meta.
    OrphanLog,
    /// A start finds a replica that never got its snapshot.
    EmptyReplicaAtStart,
    /// A split makes a replica that a message has made already.
    SplitFillsEmptyReplica,
    /// A child's snapshot arrives before its parent has split.
    SnapshotOverParent,
    /// A shard is absorbed before its own merge is in a checkpoint.
    MergesInARow,
    /// Raft turns a snapshot down.
    SnapshotNotWanted,
    /// A leader is asked to give up its vote.
    LeaderRemovesItself,
    /// A change of replicas would leave too few healthy voters.
    ChangeWouldLoseQuorum,
    /// A request wakes a follower on which a lease may rest.
    SleeperKeepsPromise,
    /// A round of reads has had no majority for long.
    RoundAskedAgain,
    /// Raft drops a proposal.
    ProposalDropped,
    /// A leader or candidate applies the loss of its vote.
    LeaderLosesVote,
    /// A listing has looked at as many rows as it may.
    ListingIsCut,
    /// Messages are applied after their receiver has left the shard.
    ParcelBehindSplit,
    /// An operation is in the way of a new one.
    OperationsConflict,
    /// The conductor gives up a merge whose shard is sealed.
    MergeGivenUp,
    /// The conductor removes a learner that has no task.
    StrayLearner,
    /// A follower withdraws its pledge.
    PledgeWithdrawn,
    /// A node's heartbeats lapse, and the follower of a busy shard wakes.
    SupportLapsed,
    /// An expired request row is removed without a write.
    RequestRowExpired,
    /// A deleted entity is reclaimed.
    EntityReclaimed,
    /// A child gets a broadcast ahead of its page.
    ChildCatchesUp,
    /// A shard closes for a drop by its counts, without a full scan.
    ClosedByCounts,
    /// A declarative message waits in an inbox.
    DeclarativeQueued,
    /// An inbox is full.
    InboxFull,
    /// A write waits for a handler that other writes have starved.
    WriteYieldsToHandler,
    /// A worker's result is for a message that is no longer at the front.
    ResultIsLate,
    /// A worker's result is for an older version.
    ResultConflicts,
    /// A worker's lease expires.
    LeaseExpires,
    /// A leader adopts a lease that it has not granted.
    LeaseReclaimed,
    /// A pull goes to a peer that has offered work.
    PullForwarded,
    /// A ready inbox does not fit the leader's list.
    ReadyListOverflows,
    /// A request waits for the connection to a peer that is no neighbour.
    HeldForDial,
    /// A node with a partial map asks the directory for a route.
    RouteLookedUp,
    /// Its cache of routes is full.
    RoutesEvicted,
    /// A step of a plan is dropped, because the cluster changed while it was planned.
    PlannedStepOutdated,
}

/// How often each mark was reached.
pub type Reached = std::collections::BTreeMap<Mark, u64>;

#[cfg(feature = "planted")]
thread_local! {
    static REACHED: std::cell::RefCell<Reached> = const { std::cell::RefCell::new(Reached::new()) };
}

#[inline]
pub fn reached(mark: Mark) {
    #[cfg(feature = "planted")]
    REACHED.with_borrow_mut(|reached| *reached.entry(mark).or_default() += 1);
    let _ = mark;
}

/// What the nodes on this thread have reached since the last call.
pub fn take() -> Reached {
    #[cfg(feature = "planted")]
    return REACHED.take();
    #[cfg(not(feature = "planted"))]
    return Reached::new();
}
