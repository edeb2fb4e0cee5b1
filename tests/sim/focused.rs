//! Runs that make one rare situation frequent. The records in `tests/mutants` name them.
use crate::kinds::{EAGER, Kind, slow_disk};
use crate::runner::options;
use crate::windows::dying_in;
use isx_sim::fault::Fault::*;
use isx_sim::fault::{Plan, Sickness};
use isx_sim::{Engine, Options, Phase, Step, Window};
use isx_state::time::Span;

/// The run of a [`Kind`], or a focused one.
pub fn named(name: &str, seed: u64) -> Options {
    if let Some(kind) = Kind::ALL.iter().find(|kind| format!("{kind:?}") == name) {
        return kind.of(seed);
    }
    // Watchers and comparisons notice most bugs first, and would leave the other checkers untested.
    let mut run = Options {
        nodes: 3,
        engine: Some(Engine::Model),
        follows: false,
        compares: false,
        allows_damage: true,
        plan: plan(name),
        ..options(seed, 30)
    };
    match name {
        "Wipes" => run.nodes = 4,
        "FiveNodes" | "ShortLives" | "BrokenSnapshots" => run.nodes = 5,
        "ReorderedWrites" => run.engine = Some(Engine::Redb),
        "SlowVisits" => run.visits = true,
        "LeapingMerges" => run.hurries = true,
        "RottenRows" => run.compares = true,
        "CalmWatchers" => run.follows = true,
        "CalmFamilies" => run.families = true,
        "CalmParking" => (run.families, run.parks) = (true, true),
        "CalmIndexes" => (run.families, run.indexes) = (true, true),
        "HedgedFullDisks" | "HedgedSnapshots" | "HedgedCuts" => run.hedges = true,
        "HedgedDuplicates" => {
            let mut plan = run.faults();
            (plan.weather.duplication, plan.weather.ordered) = (300, false);
            (plan.weather.spikes, plan.weather.spike_max) = (50, Span::millis(300));
            (run.hedges, run.plan) = (true, Some(plan));
        }
        "DeepSleepers" => run = Kind::Sleepers.run(run),
        "RestartsBehindOrders" => (run.nodes, run.orders, run.hurries) = (4, true, true),
        "CrashInInstall" => (run.hurries, run.compares, run.allows_damage) = (true, true, false),
        "CrashInSplit" => {
            let (step, phase) = (Step::Split, [Phase::Synced, Phase::Told][seed as usize % 2]);
            run = dying_in(vec![Window { step, phase }], run);
        }
        "CrashInBirth" => {
            let mut windows: Vec<Window> = Step::Created.windows().chain(Step::Born.windows()).collect();
            fastrand::Rng::with_seed(seed).shuffle(&mut windows);
            run = dying_in(windows, run);
        }
        _ => assert!(run.plan.is_some(), "`{name}` is not a kind of run"),
    }
    run
}

fn plan(name: &str) -> Option<Plan> {
    let (only, ms) = (Plan::only, Span::millis);
    let far = |way, held_up| Plan::sick(Sickness::Far { way, loss: 0, held_up });
    Some(match name {
        "CalmWatchers" | "CalmFamilies" | "CalmParking" | "CalmIndexes" => only(&[]),
        "Crashes" => only(&[Crash]),
        "CrashesAndCuts" | "FiveNodes" => only(&[Crash, Isolate]),
        "SlowNodes" | "SlowVisits" => only(&[SlowNode]),
        "SlowNodesCrash" => only(&[SlowNode, Crash]),
        "CutClients" => only(&[ClientCut, Pause, SlowNode, Flap]),
        "ReorderedWrites" => only(&[ReorderedWrites]),
        "DeposedLeaders" => only(&[Pause, Isolate, SlowNode]),
        "LeapingMerges" => only(&[Leap]),
        "RottenRows" => only(&[Rot, Rot, Crash]),
        "Wipes" => only(&[Wipe, Isolate]),
        "HedgedFullDisks" => only(&[FullDisk]),
        "HedgedCuts" => only(&[Pair, OneWay]),
        "OneSlowDisk" => Plan::sick(slow_disk(5_000, false)),
        "ThreeSlowDisks" => Plan::sick(slow_disk(3_000, true)),
        "OneFullDisk" => Plan::sick(Sickness::NearlyFull { machines: 1 }),
        "TwoFullDisks" => Plan::sick(Sickness::NearlyFull { machines: 2 }),
        "Distant" => far(ms(100), 0),
        "VeryDistant" => far(ms(150), 50),
        // A leader sends but does not receive, so its followers commit the entries that it waits for.
        "HedgedSnapshots" => Plan {
            log_tail: 2,
            gap_max: ms(1_500),
            length_max: ms(3_000),
            ..only(&[OneWay])
        },
        "PowerCuts" => Plan {
            slow_disks: true,
            ..only(&[Crash, PowerCut, SlowDisk])
        },
        "SlowMerges" => Plan {
            slow_disks: true,
            ..only(&[Isolate, Pause, SlowDisk, StalledDisk])
        },
        "ForsakenMerges" => Plan {
            unseal_after: ms(200),
            forsaken: 700,
            ..plan("SlowMerges")?
        },
        "CutSleepers" => Plan {
            hibernation: EAGER,
            ..only(&[Isolate])
        },
        // An answer to one process reaches its successor.
        "ShortLives" => Plan {
            late_copies: 1_000,
            late_max: ms(2_000),
            gap_max: ms(250),
            length_max: ms(150),
            slow_disks: true,
            ..only(&[Crash, Restart, Pause])
        },
        "LateMessages" => Plan {
            late_copies: 500,
            ..only(&[SlowNode])
        },
        "AncientMessages" => Plan {
            late_copies: 1,
            close_sessions_after: ms(200),
            ..only(&[Leap])
        },
        // Rows change between two attempts at a snapshot.
        "BrokenSnapshots" => Plan {
            broken_snapshots: 800,
            log_tail: 20,
            ..only(&[Isolate, Crash])
        },
        // A split, a snapshot and a crash with no checkpoint between them. Each restart causes one, so cuts provide the lag.
        "CrashInInstall" => Plan {
            windows: vec![Window {
                step: Step::Install,
                phase: Phase::Told,
            }],
            checkpoint_every: ms(60_000),
            log_tail: 10,
            gap_max: ms(3_000),
            length_max: ms(1_500),
            ..only(&[Isolate])
        },
        "RestartsBehindOrders" => Plan {
            slow_disks: true,
            gap_max: ms(400),
            length_max: ms(450),
            aimed: 500,
            ..only(&[StalledDisk, Restart])
        },
        _ => return None,
    })
}
