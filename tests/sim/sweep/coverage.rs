//! Checks that each kind of run reaches the situations that it exists for.
//!
//! Where seeds are split into parts, each part must exceed the bounds for its own runs. The total then exceeds them too.
use super::parts::{Part, in_parts};
use crate::kinds::Kind;
use crate::runner::{assert_all_pass, seeds};
use isx_sim::Report;
use isx_sim::fault::Fault;
use isx_state::marks::Mark;

/// What is counted, its sum over the runs, and the number that the sum must exceed.
fn counts(kind: Kind, reports: &[Report]) -> Vec<(&'static str, u64, u64)> {
    let runs = reports.len() as u64;
    let sum = |count: fn(&Report) -> u64| reports.iter().map(count).sum::<u64>();
    let merges = sum(|run| run.operations[2] as u64);
    match kind {
        Kind::OneFault => vec![("runs with a fault", sum(|run| run.faults.min(1)), runs - 1)],
        Kind::Hedging => vec![
            ("writes done", sum(|run| run.hedged[0]), 0),
            ("writes not done", sum(|run| run.hedged[1]), 0),
            ("unknown outcomes", sum(|run| run.hedged[2]), 0),
        ],
        Kind::Backups | Kind::OtherBackups => vec![
            ("backups under faults", sum(|run| run.backups[0]), runs),
            ("pending messages in backups", sum(|run| run.backups[1]), runs),
            ("failed cuts", sum(|run| run.backups[2]), 0),
            ("moves", sum(|run| run.operations[0] as u64), 0),
        ],
        Kind::Continuous => vec![
            ("checked cuts", sum(|run| run.cuts[0]), 3 * runs),
            ("pending messages in cuts", sum(|run| run.cuts[1]), runs),
            ("resumed collectors", sum(|run| run.cuts[2]), runs / 2),
            ("moves", sum(|run| run.operations[0] as u64), 0),
            ("merges", merges, 0),
        ],
        Kind::History => vec![
            ("checks of retained versions", sum(|run| run.retained[0]), 100 * runs),
            ("checks of expired versions", sum(|run| run.retained[1]), 10 * runs),
            ("streamed versions", sum(|run| run.followed), 20 * runs),
            ("reported gaps", sum(|run| run.resynced), 0),
            ("snapshots", sum(|run| run.snapshots), 0),
            ("merges", merges, 0),
        ],
        Kind::InPlace => vec![
            ("replaced shards", sum(|run| run.recovered[0]), runs / 2),
            ("lost writes", sum(|run| run.recovered[1]), 0),
            ("pairs with lost effects", sum(|run| run.recovered[3]), 0),
            ("pairs with lost causes", sum(|run| run.recovered[4]), 0),
        ],
        Kind::Workflows => vec![
            ("completed runs", sum(|run| run.runs[0]), 3 * runs),
            ("restarts", sum(|run| run.runs[1]), runs),
            ("results of children", sum(|run| run.runs[2]), runs),
            ("signals", sum(|run| run.runs[3]), runs),
            ("backups", sum(|run| run.backups[0]), 0),
            ("merges", merges, 0),
        ],
        Kind::Handlers => {
            let mut counts = vec![
                ("committed runs", sum(|run| run.handled[0]), 20 * runs),
                ("callbacks", sum(|run| run.handled[1]), 5 * runs),
                ("timers", sum(|run| run.handled[2]), runs),
                ("skipped messages", sum(|run| run.handled[3]), 0),
                ("long chains", sum(|run| run.handled[4]), 0),
                ("backups", sum(|run| run.backups[0]), 0),
                ("moves", sum(|run| run.operations[0] as u64), 0),
                ("merges", merges, 0),
            ];
            for (what, mark) in [
                ("runs with queued declarative messages", Mark::DeclarativeQueued),
                ("runs with full inboxes", Mark::InboxFull),
                ("runs with writes that yield", Mark::WriteYieldsToHandler),
                ("runs with late results", Mark::ResultIsLate),
                ("runs with conflicts", Mark::ResultConflicts),
                ("runs with expired leases", Mark::LeaseExpires),
                ("runs with forwarded pulls", Mark::PullForwarded),
                ("runs with full ready lists", Mark::ReadyListOverflows),
                ("runs with reclaimed entities", Mark::EntityReclaimed),
            ] {
                let reached = reports.iter().filter(|run| run.marks.contains_key(&mark));
                counts.push((what, reached.count() as u64, 0));
            }
            counts
        }
        Kind::Large => {
            let held = sum(|run| run.marks.contains_key(&Mark::HeldForDial).into());
            vec![("runs with a request that waits for its connection", held, runs / 4)]
        }
        Kind::PartialMaps => {
            let looked_up = sum(|run| run.marks.contains_key(&Mark::RouteLookedUp).into());
            let evicted = sum(|run| run.marks.contains_key(&Mark::RoutesEvicted).into());
            vec![
                ("runs that look up a route", looked_up, runs / 2),
                ("runs that evict routes", evicted, runs / 4),
            ]
        }
        Kind::Lanes => vec![
            ("replicas outside lane 0", sum(|run| run.lanes[0] as u64), runs),
            ("runs that lose a lane or a host", sum(|run| run.lost.into()), 0),
            ("lanes that have left", sum(|run| run.lanes[1] as u64), 0),
        ],
        Kind::FilledLanes => {
            let struck = |faults: &[Fault]| -> u64 {
                let all = reports.iter().flat_map(|run| &run.lane_faults);
                all.filter(|(fault, _)| faults.contains(fault))
                    .map(|(_, count)| count)
                    .sum()
            };
            let cuts = [Fault::Isolate, Fault::Pair, Fault::OneWay, Fault::Flap];
            vec![
                (
                    "crashed hosts with filled lanes",
                    struck(&[Fault::Crash, Fault::PowerCut]),
                    runs / 5,
                ),
                ("cut hosts with filled lanes", struck(&cuts), runs / 5),
                (
                    "slowed hosts with filled lanes",
                    struck(&[Fault::SlowNode, Fault::SlowDisk, Fault::Pause]),
                    runs / 5,
                ),
                ("lost lanes with replicas", sum(|run| run.lanes[2] as u64), runs / 50),
                ("lanes that have left", sum(|run| run.lanes[1] as u64), runs / 5),
            ]
        }
        Kind::LateParcels => vec![
            ("messages", sum(|run| run.messages), 20 * runs),
            ("ended reservations", sum(|run| run.tentative.iter().sum()), runs),
            (
                "years",
                sum(|run| run.leapt.as_millis() / (365 * 86_400_000)),
                runs / 20,
            ),
            ("moves", sum(|run| run.operations[0] as u64), runs / 10),
            ("merges", merges, runs / 10),
            ("backups", sum(|run| run.backups[0]), runs / 10),
            (
                "runs that reclaim",
                sum(|run| run.marks.contains_key(&Mark::EntityReclaimed).into()),
                runs / 20,
            ),
            (
                "runs that finalize under changes",
                sum(|run| (!run.while_finalizing.is_empty()).into()),
                runs / 50,
            ),
        ],
        Kind::Hashed => vec![("merges", merges, 0)],
        Kind::Stragglers => {
            let complete = sum(|run| {
                let [moves, _, merges, ..] = run.operations;
                u64::from(run.marks.contains_key(&Mark::LateCopy) && moves > 0 && merges > 0 && run.snapshots > 0)
            });
            vec![("runs with late requests, moves, merges and snapshots", complete, 0)]
        }
        Kind::Tails => {
            let damaged = sum(|run| run.struck.contains_key(&Fault::DamagedTail).into());
            vec![("runs with a damaged record", damaged, 0)]
        }
        Kind::Years => vec![
            ("years", sum(|run| run.leapt.as_millis() / (365 * 86_400_000)), runs),
            ("messages", sum(|run| run.messages), 20 * runs),
            ("ended reservations", sum(|run| run.tentative.iter().sum()), runs),
        ],
        Kind::Visits => vec![("dropped services", sum(|run| run.dropped), runs)],
        Kind::Rot => vec![("quarantined replicas", sum(|run| run.quarantined as u64), 0)],
        Kind::Loss => vec![
            ("lost machines", sum(|run| run.lost.into()), runs / 2),
            ("rejected empty disks", sum(|run| run.turned_away), 0),
        ],
        Kind::LossAndRot => {
            let both = sum(|run| u64::from(run.lost && run.quarantined > 0));
            vec![("runs with a lost machine and a quarantined replica", both, runs / 4)]
        }
        Kind::Families => vec![("combined objects", sum(|run| run.combined), 20 * runs)],
        Kind::Parking => vec![
            ("parked messages", sum(|run| run.parked[0]), 5 * runs),
            ("resent messages", sum(|run| run.parked[1]), runs),
        ],
        Kind::Indexes => vec![("index entries", sum(|run| run.entries), 4 * runs)],
        Kind::Forsaken => vec![
            ("merges", merges, 0),
            ("unseals", sum(|run| run.operations[3] as u64), merges / 4),
        ],
        // Only even seeds have operators.
        Kind::Far => vec![
            ("moves", sum(|run| run.operations[0] as u64 * (1 - run.seed % 2)), 0),
            ("merges", sum(|run| run.operations[2] as u64 * (1 - run.seed % 2)), 0),
        ],
        _ => Vec::new(),
    }
}

in_parts!(each_kind_reaches_its_subject: part_1 part_2 part_3 part_4 part_5 part_6 part_7 part_8);
fn each_kind_reaches_its_subject(part: Part) {
    let mut rare = Vec::new();
    for &kind in part.of_slice(Kind::ALL) {
        // A write yields to a handler in only one run of thirty.
        let runs = if kind == Kind::Handlers { 250 } else { 3 * kind.seeds() };
        let reports = assert_all_pass(seeds(runs).map(|seed| (kind, kind.of(seed))));
        for (what, count, bound) in counts(kind, &reports) {
            println!(
                "{kind:?}: {count} {what} in {} runs (must exceed {bound})",
                reports.len()
            );
            rare.extend((count <= bound).then_some((kind, what)));
        }
    }
    assert!(rare.is_empty(), "too rare: {rare:?}");
}

fn run_part(part: Part, kind: Kind, count: u64) -> Vec<Report> {
    assert_all_pass(part.of_range(seeds(count)).map(|seed| (kind, kind.of(seed))))
}

in_parts!(finalizing_overlaps_splits_merges_snapshots_and_crashes: part_1 part_2 part_3 part_4);
fn finalizing_overlaps_splits_merges_snapshots_and_crashes(part: Part) {
    let reports = run_part(part, Kind::Upgrade, 1_000);
    let counts = ["split", "merge", "snapshot", "crash"].map(|what| {
        (
            what,
            reports.iter().filter(|run| run.while_finalizing.contains(what)).count(),
        )
    });
    println!("of {} runs, while finalizing: {counts:?}", reports.len());
    assert!(counts.iter().all(|&(_, count)| count > reports.len() / 20));
}

in_parts!(backups_under_faults_restore_exactly: part_1 part_2 part_3 part_4 part_5 part_6 part_7 part_8);
fn backups_under_faults_restore_exactly(part: Part) {
    let reports = run_part(part, Kind::Backups, 2_000);
    let counts = counts(Kind::Backups, &reports);
    println!("in {} runs: {counts:?}", reports.len());
    assert!(counts.iter().all(|(_, count, bound)| count > bound));
}

in_parts!(continuous_backups_have_consistent_cuts: part_1 part_2 part_3 part_4 part_5 part_6 part_7 part_8);
fn continuous_backups_have_consistent_cuts(part: Part) {
    let reports = run_part(part, Kind::Continuous, 2_000);
    let counts = counts(Kind::Continuous, &reports);
    println!("in {} runs: {counts:?}", reports.len());
    assert!(counts.iter().all(|(_, count, bound)| count > bound));
}

in_parts!(retained_versions_are_those_that_were_written: part_1 part_2 part_3 part_4 part_5 part_6 part_7 part_8);
fn retained_versions_are_those_that_were_written(part: Part) {
    let reports = run_part(part, Kind::History, 2_000);
    let counts = counts(Kind::History, &reports);
    println!("in {} runs: {counts:?}", reports.len());
    assert!(counts.iter().all(|(_, count, bound)| count > bound));
}

in_parts!(shards_are_recovered_in_place: part_1 part_2 part_3 part_4);
fn shards_are_recovered_in_place(part: Part) {
    let reports = run_part(part, Kind::InPlace, 2_000);
    let mut counts = counts(Kind::InPlace, &reports);
    let sum = |at: usize| reports.iter().map(|run| run.recovered[at]).sum();
    counts.extend([
        ("pairs in doubt", sum(2), 0),
        ("pairs with lost reservations", sum(5), 0),
    ]);
    println!("in {} runs: {counts:?}", reports.len());
    assert!(counts.iter().all(|(_, count, bound)| count > bound));
}

in_parts!(handlers_under_faults_commit_once: part_1 part_2 part_3 part_4 part_5 part_6 part_7 part_8);
fn handlers_under_faults_commit_once(part: Part) {
    let reports = run_part(part, Kind::Handlers, 2_000);
    let counts = counts(Kind::Handlers, &reports);
    println!("in {} runs: {counts:?}", reports.len());
    assert!(counts.iter().all(|(_, count, bound)| count > bound));
}

in_parts!(workflows_under_faults_record_each_step_once: part_1 part_2 part_3 part_4);
fn workflows_under_faults_record_each_step_once(part: Part) {
    let reports = run_part(part, Kind::Workflows, 1_000);
    let counts = counts(Kind::Workflows, &reports);
    println!("in {} runs: {counts:?}", reports.len());
    assert!(counts.iter().all(|(_, count, bound)| count > bound));
}

in_parts!(hosts_with_lanes_outlive_faults: part_1 part_2 part_3 part_4 part_5 part_6 part_7 part_8);
fn hosts_with_lanes_outlive_faults(part: Part) {
    let reports = run_part(part, Kind::FilledLanes, 2_000);
    let counts = counts(Kind::FilledLanes, &reports);
    println!("in {} runs: {counts:?}", reports.len());
    assert!(counts.iter().all(|(_, count, bound)| count > bound));
}

in_parts!(late_parcels_apply_once: part_1 part_2 part_3 part_4 part_5 part_6 part_7 part_8);
fn late_parcels_apply_once(part: Part) {
    let reports = run_part(part, Kind::LateParcels, 2_000);
    let counts = counts(Kind::LateParcels, &reports);
    println!("in {} runs: {counts:?}", reports.len());
    assert!(counts.iter().all(|(_, count, bound)| count > bound));
}
