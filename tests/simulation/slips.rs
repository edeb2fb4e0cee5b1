//! Slips of the hand in the core, the store and the client library: what the simulation does anyway finds each of them. `ISX_BUG=Name`
//! searches for one.
use super::kinds::Kind;
use super::*;
use isx_client_machine::slips::Slip as ClientSlip;
use isx_core::slips::Slip;

/// The runs in which a slip is searched for.
fn kind_of(slip: Slip) -> Option<Kind> {
    use Slip::*;
    Some(match slip {
        // The model has no pages: the store's `rot_tests` find it.
        PagesAreNotChecked => return None,
        LeaseTooLong => Kind::Years,
        SyncsCountEarly
        | FollowersAreForgotten
        | SnapshotKeepsChanges
        | MergeForgetsEpoch
        | ClockRunsInSeal
        | SealedTakesMessages
        | SealedTakesWrites
        | BuriesByOldNews
        | SessionsShareMarks
        | SendsWhileClosing
        | AnswersOutliveLease
        | DeletedForgetRequests
        | PromotesLaggards
        | HistoryLosesAVersion
        | HistoryNamesAnotherRequest
        | PageSkipsAnEntity
        | LedgerHidesWhatWasTaken
        | ActivitiesSwapCounts
        | StatusCountsDeleted
        | PlanHidesAStep
        | ShardHistoryLacksBirth
        | MergeForgetsPlace
        | SnapshotForgetsClock
        | RoundsWaitUnlisted
        | ForwardsWaitUnlisted
        | JointNeverEnds => Kind::Faults,
        SplitForgetsSchema | ChildrenLackOne => Kind::Families,
        AbsorbedNeverEnds | DoubledForwardsAreServed | LateWritesAreCalledRefused => Kind::Hedging,
        ClosesUncounted
        | OrphanLogsAreDropped
        | VotesAreNotRecovered
        | SnapshotBeforeSplitIsSaved
        | MergeDoesNotProveSeal
        | BirthForgetsTerm => Kind::Windows,
        TurnsNeverEnd | FullEntryAcknowledges => Kind::Swarm,
        SleeperCampaignsAtOnce => Kind::Sleepers,
        VotesAtOnce => Kind::Blinks,
        NumbersAreUsedAgain
        | LateCopiesAreApplied
        | SplitForgetsClients
        | MergeForgetsClients
        | SnapshotForgetsClients => Kind::Stragglers,
        RecordsAreNotBound
        | LogIsCutBeforeSync
        | LogIsCutTooFar
        | RunGoesBeforeItsMerge
        | MergeDropsRemovals
        | FilterHidesARow
        | FrozenRowsAreNotRead
        | InstallKeepsOldRows
        | NewsLeaveUnsynced => Kind::Store,
        NewLeaderReadsEarly
        | TrustsLaterHops
        | NodesMayAskAll
        | FreezeEndsEarly
        | SplitForgetsFreeze
        | SplitIgnoresEpoch
        | ChangeIgnoresEpoch
        | StalePlansBegin
        | OperationsNeverConflict
        | OperatorsAskUnconfirmed
        | RegistersOverOrders
        | UsersStayAfterRemoval
        | EndedOperationsVanish
        | AuditForgetsUnreported
        | ParcelsIgnoreSplit => Kind::Laggards,
    })
}

fn plant(slip: Slip, run: &mut Options) {
    run.slip = Some(slip);
    if slip == Slip::DoubledForwardsAreServed {
        // It takes a second copy that comes when the first has been refused. Most usual runs double no frame.
        let mut plan = run.faults();
        (plan.weather.duplication, plan.weather.ordered) = (300, false);
        (plan.weather.spikes, plan.weather.spike_max) = (50, Span::millis(300));
        run.plan = Some(plan);
    }
    if slip == Slip::BirthForgetsTerm {
        // It takes a crash while a replica begins, which few runs draw.
        let mut windows: Vec<Window> = Step::Created.windows().chain(Step::Born.windows()).collect();
        fastrand::Rng::with_seed(run.seed).shuffle(&mut windows);
        *run = windows::dying_in(windows, run.clone());
    }
    if slip == Slip::SnapshotBeforeSplitIsSaved {
        // It takes a split, a snapshot and a crash with no checkpoint between them. Each restart causes one, so cuts provide the lag.
        let (step, phase) = (Step::Install, Phase::Told);
        run.nodes = 3;
        run.plan = Some(Plan {
            windows: vec![Window { step, phase }],
            checkpoint_every: Span::secs(60),
            log_tail: 10,
            gap_max: Span::secs(3),
            length_max: Span::millis(1_500),
            ..Plan::only(&[Fault::Isolate])
        });
    }
    if slip == Slip::RegistersOverOrders {
        // It takes a restart just behind an order for that node, which one usual run in a hundred has.
        run.plan = Some(Plan {
            slow_disks: true,
            gap_max: Span::millis(400),
            length_max: Span::millis(450),
            aimed: 500,
            ..Plan::only(&[Fault::StalledDisk, Fault::Restart])
        });
    }
}

/// Whether 40 runs of this kind all pass with the slip.
fn is_missed(name: &str, kind: Kind, plant: impl Fn(&mut Options)) -> bool {
    let run = |seed| {
        let mut run = Options {
            engine: Some(Engine::Model),
            ..kind.run(options(seed, 20))
        };
        plant(&mut run);
        run
    };
    let is_wanted = std::env::var("ISX_BUG").ok().is_none_or(|wanted| wanted.contains(name));
    is_wanted && bugs::search(name, &format!("{kind:?}"), 40, run).is_none()
}

#[test]
fn finds_every_slip() {
    let mut missed = Slip::ALL.to_vec();
    missed.retain(|&slip| {
        kind_of(slip).is_some_and(|kind| is_missed(&format!("{slip:?}"), kind, |run| plant(slip, run)))
    });
    assert!(missed.is_empty(), "{missed:?} were not found");
}

#[test]
fn finds_every_false_verdict_of_the_client_library() {
    let mut missed = ClientSlip::ALL.to_vec();
    // It makes requests slow, not wrong; the machine's own tests find it.
    missed.retain(|&slip| slip != ClientSlip::NeverHedges);
    missed.retain(|&slip| is_missed(&format!("{slip:?}"), Kind::Hedging, |run| run.client_slip = Some(slip)));
    assert!(missed.is_empty(), "{missed:?} were not found");
}
