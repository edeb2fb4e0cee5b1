//! Names that released builds export. They switch nothing on: the bugs that they name are in `tests/mutants`.
use crate::changes::Changes;
use crate::effect::Effects;
use crate::replica::{Committed, Read, Replica};
use isx_protocol::id::ReplicaId;
use isx_state::stored::{LogSeq, ShardWrite};
use isx_state::time::Time;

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

#[doc(hidden)]
impl Replica {
    pub fn committed_now(
        &mut self,
        seq: LogSeq,
        write: &mut Option<ShardWrite>,
        _: PlantedBug,
        out: &mut Effects,
    ) -> Vec<Committed> {
        self.take_committed(seq, write, out)
    }

    pub fn collect(
        &mut self,
        seq: LogSeq,
        write: &mut Option<ShardWrite>,
        _: PlantedBug,
        out: &mut Effects,
    ) -> Vec<Committed> {
        self.take_ready(seq, write, out)
    }

    pub fn transfer_asked(&mut self, to: ReplicaId, now: Time, _: PlantedBug) {
        self.transfer(to, now);
    }

    pub fn take_reads(&mut self, _: bool) -> Vec<Read> {
        self.finish_round()
    }

    pub fn give_up_round(&mut self, _: Time) {}
}

#[doc(hidden)]
impl Changes {
    pub fn lose(&mut self) {}
}
