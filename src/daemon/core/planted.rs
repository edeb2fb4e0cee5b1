//! Names that released builds export. They switch nothing on: the bugs that they name are in `tests/mutants`.

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum PlantedBug {
    #[default]
    None,
    ReadsWithoutQuorum,
    ApplyTwice,
    ParentLingers,
    DestroysUnheard,
    MergesEarly,
    UnsealsUnproven,
    ReadsAsleep,
    DeafAsleep,
    MarksLater,
    AcknowledgesEarly,
    SplitForgetsSources,
    ConfirmsExpired,
    SplitForgetsTimers,
    SplitForgetsChildren,
    SplitForgetsParked,
    FeedsTwice,
    ForgetsBefore,
    KeepsEntries,
    TakesAnyTicket,
    SkipsAWrite,
    SplitForgetsChanges,
    AdmitsTheWiped,
    CountsTheLost,
    NamesBatchesAgain,
    ClosesUnseen,
    MergeForgetsClock,
    RefusesBeforeMemory,
    SnapshotsForgetWaiters,
    ForgetsForwards,
    GivesUpRounds,
    KeepsItsPace,
    KeepsLeading,
    HandsToTheSick,
    TransfersUnderLease,
    ReadsWaitForDisk,
    SplitIsNotPinned,
    ForgetsUnanswered,
    VotesBeforeSync,
    AcksBeforeSync,
    AckBeforeSync,
    TrustsTheDisk,
    SkipsASync,
    KeepsStaleChunks,
    MeetsPoison,
    MeetsPoisonAlone,
}

#[derive(Debug, Clone, Copy, Default)]
pub struct Planted(());

impl Planted {
    pub fn bug(self) -> PlantedBug {
        PlantedBug::None
    }
}

impl From<PlantedBug> for Planted {
    fn from(_: PlantedBug) -> Self {
        Self(())
    }
}

impl PartialEq<PlantedBug> for Planted {
    fn eq(&self, bug: &PlantedBug) -> bool {
        self.bug() == *bug
    }
}
