//! Slips of the hand in the core (`core::slips`): what the simulation does anyway finds each of them.
use super::kinds::Kind;
use super::*;
use isx_core::slips::Slip;

/// In which run each slip shows itself, by kind and seed, and what it breaks there; `None` for an assertion. A search begins with
/// that run.
const SHOWN_IN: &[(Slip, Kind, u64, Option<Property>)] = &[
    (Slip::LeaseTooLong, Kind::Years, 1, Some(Property::Lease)),
    (Slip::SyncsCountEarly, Kind::Faults, 1, Some(Property::Told)),
    (Slip::FollowersAreForgotten, Kind::Faults, 1, None),
    (Slip::SnapshotKeepsChanges, Kind::Faults, 1, Some(Property::Watch)),
    (Slip::SplitForgetsSchema, Kind::Families, 3, Some(Property::Still)),
    (Slip::MergeForgetsEpoch, Kind::Faults, 1, Some(Property::Still)),
    (Slip::ClockRunsInSeal, Kind::Faults, 5, Some(Property::Still)),
    (Slip::SealedTakesMessages, Kind::Faults, 8, Some(Property::Still)),
    (Slip::SealedTakesWrites, Kind::Faults, 8, Some(Property::Still)),
    (Slip::AbsorbedNeverEnds, Kind::Hedging, 4, Some(Property::Same)),
    (Slip::BuriesByOldNews, Kind::Faults, 1, Some(Property::Repl)),
    (Slip::SessionsShareMarks, Kind::Faults, 1, Some(Property::Back)),
    (Slip::ClosesUncounted, Kind::Windows, 1, Some(Property::Once)),
    (Slip::SendsWhileClosing, Kind::Faults, 1, Some(Property::Drain)),
    (Slip::TurnsNeverEnd, Kind::Swarm, 1, Some(Property::Turn)),
    (
        Slip::SleeperCampaignsAtOnce,
        Kind::LongHedging,
        4,
        Some(Property::Lease),
    ),
    (Slip::VotesAtOnce, Kind::Blinks, 1, Some(Property::Lease)),
    (Slip::NumbersAreUsedAgain, Kind::Stragglers, 2, Some(Property::Once)),
    (Slip::LateCopiesAreApplied, Kind::Stragglers, 1, Some(Property::Once)),
    (Slip::SplitForgetsClients, Kind::Stragglers, 4, Some(Property::Once)),
    (Slip::MergeForgetsClients, Kind::Stragglers, 9, Some(Property::Once)),
    (Slip::SnapshotForgetsClients, Kind::Stragglers, 1, Some(Property::True)),
    (Slip::RecordsAreNotBound, Kind::Store, 1, Some(Property::Log)),
    (Slip::LogIsCutBeforeSync, Kind::Store, 1, Some(Property::Log)),
    (Slip::LogIsCutTooFar, Kind::Store, 1, Some(Property::Log)),
    (Slip::RunGoesBeforeItsMerge, Kind::Store, 1, Some(Property::True)),
    (Slip::MergeDropsRemovals, Kind::Store, 1, Some(Property::Same)),
    (Slip::FilterHidesARow, Kind::Store, 1, Some(Property::Same)),
    (Slip::FrozenRowsAreNotRead, Kind::Store, 1, Some(Property::Same)),
    (Slip::InstallKeepsOldRows, Kind::Store, 1, Some(Property::Same)),
];

/// Each slip is found within 40 runs of the kind that has shown it.
#[test]
fn every_slip_is_found() {
    assert_eq!(SHOWN_IN.len(), Slip::ALL.len(), "each slip has a row in SHOWN_IN");
    let (next, missed) = (AtomicUsize::new(0), Mutex::new(Vec::new()));
    std::thread::scope(|scope| {
        for _ in 0..jobs() {
            scope.spawn(|| {
                while let Some(&(slip, kind, first, usual)) = SHOWN_IN.get(next.fetch_add(1, Ordering::Relaxed)) {
                    let tries = [first].into_iter().chain(1..=variable("ISX_SIM_BUG_SEEDS", 40));
                    let found = tries.into_iter().find_map(|seed| {
                        let run = Options {
                            slip: Some(slip),
                            engine: Some(Engine::Model),
                            ..kind.run(seed)
                        };
                        let (broken, text) = outcome(&run).err()?;
                        Some((seed, broken, text))
                    });
                    match found {
                        Some((seed, broken, text)) => {
                            let text = text.lines().nth(1).unwrap_or(&text);
                            println!("{slip:?}: {kind:?} {seed}: {broken:?} (known for {usual:?}): {text}");
                        }
                        None => missed.lock().unwrap().push(slip),
                    }
                }
            });
        }
    });
    let missed = missed.into_inner().unwrap();
    assert!(missed.is_empty(), "{missed:?} were not found");
}
