//! Slips of the hand in the core (`core::slips`): what the simulation does anyway finds each of them.
use super::*;
use isx_core::slips::Slip;

/// What a run is about.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    /// All faults, as they are drawn.
    Faults,
    /// Writes that are sent several times.
    Hedging,
    /// Combined objects with indexes, whose refused messages are parked.
    Families,
    /// Processes die in one moment of one step.
    Windows,
    /// Months pass, and old messages arrive.
    Years,
    /// Faults with weights, and tiny or huge bounds.
    Swarm,
    /// Quick restarts while two nodes are cut off from each other.
    Blinks,
    /// Many checkpoints and merges, and the power goes off in them.
    Store,
    /// Writes arrive seconds or months late, and twice.
    Stragglers,
}

/// In which run each slip shows itself, by kind and seed, and what it breaks there; `None` for an assertion. A search begins with
/// that run.
const SHOWN_IN: &[(Slip, Kind, u64, Option<Property>)] = &[
    (Slip::LeaseTooLong, Kind::Years, 1, Some(Property::Lease)),
    (Slip::SyncsCountEarly, Kind::Faults, 1, Some(Property::Told)),
    (Slip::FollowersAreForgotten, Kind::Faults, 1, None),
    (Slip::SnapshotKeepsChanges, Kind::Faults, 15, Some(Property::Watch)),
    (Slip::SplitForgetsSchema, Kind::Families, 1, Some(Property::Still)),
    (Slip::MergeForgetsEpoch, Kind::Faults, 1, Some(Property::Still)),
    (Slip::ClockRunsInFreeze, Kind::Faults, 1, Some(Property::Still)),
    (Slip::FrozenTakesMessages, Kind::Faults, 1, Some(Property::Still)),
    (Slip::FrozenTakesWrites, Kind::Faults, 1, Some(Property::Still)),
    (Slip::AbsorbedNeverEnds, Kind::Hedging, 1, Some(Property::CatchUp)),
    (Slip::BuriesByOldNews, Kind::Faults, 1, Some(Property::Repl)),
    (Slip::SessionsShareMarks, Kind::Faults, 1, Some(Property::Back)),
    (Slip::ClosesUncounted, Kind::Windows, 1, Some(Property::Once)),
    (Slip::SendsWhileClosing, Kind::Faults, 1, Some(Property::Drain)),
    (Slip::TurnsNeverEnd, Kind::Swarm, 1, Some(Property::Turn)),
    (Slip::VotesAtOnce, Kind::Blinks, 1, Some(Property::Lease)),
    (Slip::NumbersAreUsedAgain, Kind::Stragglers, 1, Some(Property::Calm)),
    (Slip::LateCopiesAreApplied, Kind::Stragglers, 1, Some(Property::Once)),
    (Slip::SplitForgetsClients, Kind::Stragglers, 1, Some(Property::Once)),
    (Slip::MergeForgetsClients, Kind::Stragglers, 1, Some(Property::Once)),
    (Slip::SnapshotForgetsClients, Kind::Stragglers, 1, Some(Property::Same)),
    (Slip::RecordsAreNotBound, Kind::Store, 1, Some(Property::Log)),
    (Slip::LogIsCutBeforeSync, Kind::Store, 1, Some(Property::Log)),
    (Slip::LogIsCutTooFar, Kind::Store, 1, Some(Property::Log)),
    (Slip::RunGoesBeforeItsMerge, Kind::Store, 1, Some(Property::True)),
    (Slip::MergeDropsRemovals, Kind::Store, 1, Some(Property::Same)),
    (Slip::FilterHidesARow, Kind::Store, 1, Some(Property::Same)),
    (Slip::FrozenRowsAreNotRead, Kind::Store, 1, Some(Property::Same)),
    (Slip::InstallKeepsOldRows, Kind::Store, 1, Some(Property::Same)),
];

impl Kind {
    fn run(self, slip: Slip, seed: u64) -> Options {
        let usual = Options {
            engine: Some(Engine::Model),
            ..options(seed, 20)
        };
        let run = match self {
            Kind::Faults => usual,
            Kind::Hedging => Options { hedges: true, ..usual },
            Kind::Families => Options {
                families: true,
                parks: true,
                indexes: true,
                ..usual
            },
            Kind::Windows => {
                let windows: Vec<Window> = Window::all().collect();
                windows::dying_in(windows[seed as usize * 7 % windows.len()], seed, 12)
            }
            Kind::Swarm => Options {
                plan: Some(Plan::swarm(seed)),
                ..usual
            },
            Kind::Blinks => Options {
                nodes: 3,
                plan: Some(Plan::only(&[Fault::Blink])),
                ..usual
            },
            Kind::Stragglers => straggling(usual),
            Kind::Store => Options {
                nodes: 3,
                plan: Some(Plan {
                    checkpoint_every: Span::millis(300),
                    slow_disks: true,
                    log_tail: 60,
                    length_max: Span::secs(1),
                    ..Plan::only(&[Fault::Crash, Fault::ReorderedWrites, Fault::Isolate])
                }),
                ..usual
            },
            Kind::Years => Options {
                plan: Some(Plan {
                    late_copies: 300,
                    close_sessions_after: Span::millis(200),
                    ..Plan::only(&[Fault::Leap, Fault::Crash, Fault::Isolate])
                }),
                ..usual
            },
        };
        Options {
            slip: Some(slip),
            ..run
        }
    }
}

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
                        let (broken, text) = outcome(&kind.run(slip, seed)).err()?;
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
