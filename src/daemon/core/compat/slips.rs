//! Names that released builds export. They switch nothing on: the bugs that they name are in `tests/mutants`.

macro_rules! all_slips {
    ($($name:ident)+) => {
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Slip { $($name,)+ }

        impl Slip {
            pub const ALL: &[Slip] = &[$(Slip::$name,)+];
        }
    };
}

all_slips! {
    LeaseTooLong SyncsCountEarly FollowersAreForgotten SnapshotKeepsChanges SplitForgetsSchema MergeForgetsEpoch
    ClockRunsInSeal SealedTakesMessages SealedTakesWrites AbsorbedNeverEnds BuriesByOldNews SessionsShareMarks
    ClosesUncounted SendsWhileClosing TurnsNeverEnd VotesAtOnce SleeperCampaignsAtOnce NumbersAreUsedAgain
    LateCopiesAreApplied SplitForgetsClients MergeForgetsClients SnapshotForgetsClients RecordsAreNotBound
    LogIsCutBeforeSync LogIsCutTooFar RunGoesBeforeItsMerge MergeDropsRemovals FilterHidesARow FrozenRowsAreNotRead
    InstallKeepsOldRows BirthForgetsTerm AnswersOutliveLease NewLeaderReadsEarly NewsLeaveUnsynced DeletedForgetRequests
    TrustsLaterHops NodesMayAskAll FreezeEndsEarly SplitForgetsFreeze SplitIgnoresEpoch ChangeIgnoresEpoch
    PromotesLaggards StalePlansBegin OperationsNeverConflict OperatorsAskUnconfirmed RegistersOverOrders
    UsersStayAfterRemoval EndedOperationsVanish HistoryLosesAVersion HistoryNamesAnotherRequest PageSkipsAnEntity
    LedgerHidesWhatWasTaken ActivitiesSwapCounts ChildrenLackOne StatusCountsDeleted AuditForgetsUnreported
    PlanHidesAStep ShardHistoryLacksBirth DoubledForwardsAreServed LateWritesAreCalledRefused OrphanLogsAreDropped
    VotesAreNotRecovered SnapshotBeforeSplitIsSaved MergeDoesNotProveSeal MergeForgetsPlace SnapshotForgetsClock
    JointNeverEnds ParcelsIgnoreSplit FullEntryAcknowledges PagesAreNotChecked RoundsWaitUnlisted ForwardsWaitUnlisted
}

pub fn make(_: Option<Slip>) {}

pub fn slips(_: Slip) -> bool {
    false
}
