//! Seed sweeps. Each seed is a cluster with its own faults; a failure prints the line that repeats it.
//!
//! | variable | what it sets |
//! |---|---|
//! | `ISX_SEED` | this one seed, with its trace on standard error where `ISX_SIM_TRACE=1` |
//! | `ISX_SIM_SEEDS`, `ISX_SIM_FIRST` | how many seeds, from which on |
//! | `ISX_SIM_SECS` | virtual seconds of faults in each |
//! | `ISX_SIM_BUG_SEEDS` | how many seeds a planted bug is searched in |
//! | `ISX_SIM_JOBS` | seeds at a time |
#![allow(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "a test stands in the real world, around the simulated one"
)]
use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use isx_core::node::Hibernation;
use isx_core::planted::PlantedBug;
use isx_core::time::Span;
use isx_sim::check::Property;
use isx_sim::fault::{Fault, Plan, Sickness};
use isx_sim::{Engine, Options, Phase, Report, Step, Window};

#[path = "simulation/bugs.rs"]
mod bugs;
#[path = "simulation/freezes.rs"]
mod freezes;
#[path = "simulation/kinds.rs"]
mod kinds;
#[path = "simulation/night.rs"]
mod night;
#[path = "simulation/slips.rs"]
mod slips;
#[path = "simulation/windows.rs"]
mod windows;

/// A run spends an eighth of its time in the system's allocator.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn variable(name: &str, otherwise: u64) -> u64 {
    match std::env::var(name) {
        Ok(text) => text
            .parse()
            .unwrap_or_else(|_| panic!("{name} is `{text}`, which is no number")),
        Err(_) => otherwise,
    }
}

fn options(seed: u64, secs: u64) -> Options {
    Options {
        span: Span::secs(secs),
        print: variable("ISX_SIM_TRACE", 0) == 1,
        ..Options::new(seed)
    }
}

/// What a run came to; a panic inside a node counts as a failure like another.
fn outcome(options: &Options) -> Result<Report, (Option<Property>, String)> {
    match catch_unwind(AssertUnwindSafe(|| isx_sim::run(options))) {
        Ok(Ok(report)) => Ok(report),
        Ok(Err(failure)) => Err((Some(failure.violation.property), failure.to_string())),
        Err(panic) => {
            let text = panic.downcast_ref::<String>().cloned();
            let text = text.or_else(|| panic.downcast_ref::<&str>().map(|text| text.to_string()));
            Err((
                None,
                format!("seed {} panicked: {}", options.seed, text.unwrap_or_default()),
            ))
        }
    }
}

/// The seeds that were asked for, or so many from 1 on.
fn seeds(otherwise: u64) -> (u64, u64) {
    match std::env::var("ISX_SEED") {
        Ok(_) => (variable("ISX_SEED", 0), 1),
        Err(_) => (variable("ISX_SIM_FIRST", 1), variable("ISX_SIM_SEEDS", otherwise)),
    }
}

/// How many seeds run at a time.
fn jobs() -> u64 {
    let cores = std::thread::available_parallelism().map_or(1, |cores| cores.get() as u64);
    variable("ISX_SIM_JOBS", cores)
}

/// Runs so many seeds from `first` on, several at a time, and tells of each that fails; what the others came to, and which
/// failed.
fn sweep(test: &str, (first, count): (u64, u64), options: impl Fn(u64) -> Options + Sync) -> (Vec<Report>, Vec<u64>) {
    let next = AtomicU64::new(first);
    let failures = Mutex::new(Vec::new());
    let reports = Mutex::new(Vec::new());
    std::thread::scope(|scope| {
        for _ in 0..jobs().min(count) {
            scope.spawn(|| {
                loop {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= first + count {
                        return;
                    }
                    let options = options(seed);
                    match outcome(&options) {
                        Ok(report) => {
                            if count == 1 {
                                println!("{report:?}");
                            }
                            reports.lock().unwrap().push(report);
                        }
                        Err((_, text)) => {
                            let secs = options.span.as_millis() / 1_000;
                            let again = format!(
                                "repeat it: ISX_SEED={seed} ISX_SIM_SECS={secs} ISX_SIM_TRACE=1 cargo test --test simulation -- {test} --nocapture"
                            );
                            eprintln!("{text}\n{again}\n");
                            failures.lock().unwrap().push(seed);
                        }
                    }
                }
            });
        }
    });
    let mut failures = failures.into_inner().unwrap();
    failures.sort_unstable();
    (reports.into_inner().unwrap(), failures)
}

/// Nodes that lose messages, power and unsynced writes never disagree, and answer within 10 s of the last fault.
#[test]
fn agrees_under_faults_then_recovers() {
    let secs = variable("ISX_SIM_SECS", 60);
    let (first, count) = seeds(16);
    let (reports, failures) = sweep("agrees_under_faults_then_recovers", (first, count), |seed| {
        options(seed, secs)
    });
    let sum = |f: fn(&Report) -> u64| reports.iter().map(f).sum::<u64>();
    println!(
        "{} seeds of {secs} s: {} events, {} faults, {} elections, {} snapshots ({} chunks sent, {} kept), {} shards; {} changes of replicas, {} freezes, {} merges, {} thaws, {} copies destroyed; {} messages between entities; {} operations confirmed, {} declined, {} cancelled, {} expired; requests answered {}, failed {}, unknown {}; {} changes followed, {} of them after a gap",
        reports.len(),
        sum(|r| r.events),
        sum(|r| r.faults),
        sum(|r| r.elections),
        sum(|r| r.snapshots),
        sum(|r| r.chunks[0]),
        sum(|r| r.chunks[1]),
        sum(|r| r.shards as u64),
        sum(|r| r.operations[0] as u64),
        sum(|r| r.operations[1] as u64),
        sum(|r| r.operations[2] as u64),
        sum(|r| r.operations[3] as u64),
        sum(|r| r.operations[4] as u64),
        sum(|r| r.messages),
        sum(|r| r.tentative[0]),
        sum(|r| r.tentative[1]),
        sum(|r| r.tentative[2]),
        sum(|r| r.tentative[3]),
        sum(|r| r.outcomes[0] as u64),
        sum(|r| r.outcomes[1] as u64),
        sum(|r| r.outcomes[2] as u64),
        sum(|r| r.followed),
        sum(|r| r.resynced),
    );
    assert!(
        failures.is_empty(),
        "{} of {count} seeds failed: {failures:?}",
        failures.len()
    );
}

/// Writes that are sent several times under one id, through any nodes, while answers get lost, disks fill, nodes are busy and leaders
/// change: what was answered as not done is never seen, and what was answered as done is there.
///
/// Before a leader looked for what it had done, seeds 1, 2, 4 to 9 and 13 to 16 broke it within 40 s, and 131 of the 150 behind
/// them: the repeat of a committed write was refused because the disk was nearly full. The sweep begins with them.
#[test]
fn nothing_that_was_answered_as_not_done_happens() {
    let secs = variable("ISX_SIM_SECS", 60);
    let (first, count) = seeds(16);
    let (reports, failures) = sweep(
        "nothing_that_was_answered_as_not_done_happens",
        (first, count),
        |seed| hedging(seed, secs),
    );
    let sum = |at: usize| reports.iter().map(|report| report.hedged[at]).sum::<u64>();
    let [done, not_done, unknown] = [sum(0), sum(1), sum(2)];
    println!(
        "{count} seeds of {secs} s: of writes that were sent several times {done} were done, {not_done} not done, {unknown} are not known"
    );
    assert!(
        failures.is_empty(),
        "{} of {count} seeds failed: {failures:?}",
        failures.len()
    );
    assert!(count < 5 || (done > 0 && not_done > 0 && unknown > 0));
}

/// Demands that clients that send a write several times find the bug.
fn finds_hedging(bug: PlantedBug, plan: Plan, properties: &[Property]) {
    search(bug, 40, properties, |seed| Options {
        nodes: 3,
        engine: Some(Engine::Model),
        plan: Some(plan.clone()),
        ..hedging(seed, 30)
    });
}

/// A planted bug: a leader whose disk is nearly full refuses a write before it looks whether it has done it already.
#[test]
fn finds_a_refusal_before_the_memory_of_requests() {
    finds_hedging(
        PlantedBug::RefusesBeforeMemory,
        Plan::only(&[Fault::FullDisk]),
        &[Property::Once],
    );
}

/// A planted bug: a leader that was cut off and deposed, and comes back by a snapshot, tells those who wait that nothing was done.
#[test]
fn finds_waiters_that_a_snapshot_forgets() {
    // A leader that is heard and hears nothing: its followers have what it waits for.
    let plan = Plan {
        log_tail: 2,
        gap_max: Span::millis(1_500),
        length_max: Span::millis(3_000),
        aimed: 900,
        ..Plan::only(&[Fault::OneWay])
    };
    finds_hedging(PlantedBug::SnapshotsForgetWaiters, plan, &[Property::NoFail]);
}

/// A planted bug: what was handed on to another node and not answered is told as not done.
#[test]
fn finds_a_forwarded_write_that_is_told_as_not_done() {
    finds_hedging(
        PlantedBug::ForgetsForwards,
        Plan::only(&[Fault::Pair, Fault::OneWay]),
        &[Property::NoFail],
    );
}

fn hedging(seed: u64, secs: u64) -> Options {
    Options {
        hedges: true,
        ..options(seed, secs)
    }
}

/// Faults with weights of their own, one to seven nodes, and bounds that are tiny or huge.
#[test]
fn a_swarm_is_survived() {
    let (_, failures) = sweep("a_swarm_is_survived", seeds(24), |seed| {
        kinds::Kind::Swarm.run(options(seed, variable("ISX_SIM_SECS", 20)))
    });
    assert!(failures.is_empty(), "{failures:?} failed");
}

/// All properties hold for hashed services too: with plain messages, and with schemas, parked messages and indexes.
#[test]
fn hashed_services_survive() {
    let (reports, failures) = sweep("hashed_services_survive", seeds(12), |seed| {
        kinds::Kind::Hashed.run(options(seed, variable("ISX_SIM_SECS", 20)))
    });
    assert!(failures.is_empty(), "{failures:?} failed");
    let done = |kind: usize| reports.iter().map(|report| report.operations[kind]).sum::<usize>();
    assert!(done(2) > 0, "no shards were merged");
}

/// Writes are held up for seconds, and answered ones come again; with every third seed after months. Clients restart meanwhile.
fn straggling(usual: Options) -> Options {
    let mut plan = Plan {
        late_requests: 700,
        gap_max: Span::secs(4),
        log_tail: 60,
        ..Plan::only(&[Fault::Crash, Fault::Isolate, Fault::ClientCut])
    };
    plan.kinds.extend(usual.seed.is_multiple_of(3).then_some(Fault::Leap));
    Options {
        plan: Some(plan),
        ..usual
    }
}

/// S2 and S3 with clients that restart, and requests that are doubled or months late, over splits, merges and moves. Records that end and
/// come back are in the core's `tests::client_records`.
#[test]
fn late_and_doubled_requests_take_effect_once() {
    let (reports, failures) = sweep("late_and_doubled_requests_take_effect_once", seeds(12), |seed| {
        straggling(options(seed, variable("ISX_SIM_SECS", 20)))
    });
    assert!(failures.is_empty(), "{failures:?} failed");
    let has_all = |report: &Report| {
        let [moves, _, merges, ..] = report.operations;
        report.marks.contains_key(&isx_core::marks::Mark::LateCopy) && moves > 0 && merges > 0 && report.snapshots > 0
    };
    assert!(
        reports.len() < 12 || reports.iter().any(has_all),
        "no run had late copies, moves and merges"
    );
}

/// The same seed gives the same run, event by event.
#[test]
fn a_seed_is_one_run() {
    for seed in [variable("ISX_SEED", 3), 19] {
        let run = || outcome(&options(seed, 15)).map(|report| report.hash);
        assert_eq!(run(), run(), "seed {seed} had two traces");
    }
}

/// Every kind of fault strikes by itself, and all serve again after it.
#[test]
fn each_kind_of_fault_is_survived() {
    let (reports, failures) = sweep(
        "each_kind_of_fault_is_survived",
        seeds(Fault::ALL.len() as u64),
        |seed| Options {
            nodes: 4,
            plan: Some(Plan::only(&[Fault::ALL[seed as usize % Fault::ALL.len()]])),
            ..options(seed, variable("ISX_SIM_SECS", 8))
        },
    );
    assert!(failures.is_empty(), "{failures:?} failed");
    assert!(reports.iter().all(|report| report.faults > 0));
}

/// A node that has lost a synced record forms a majority with one that lags. No committed entry is replaced, and no operator is needed.
#[test]
fn a_damaged_last_record_loses_no_write() {
    let (reports, failures) = sweep("a_damaged_last_record_loses_no_write", seeds(12), |seed| {
        kinds::Kind::Tails.run(options(seed, variable("ISX_SIM_SECS", 20)))
    });
    let damaged: u64 = reports
        .iter()
        .filter_map(|report| report.struck.get(&Fault::DamagedTail))
        .sum();
    println!("{damaged} damaged records in {} runs", reports.len());
    assert!(failures.is_empty(), "{failures:?} failed");
    assert!(reports.len() == 1 || damaged > 0);
}

/// Demands that some seed finds the bug, and that what it breaks is one of `properties`.
fn finds(bug: PlantedBug, plan: Plan, properties: &[Property]) {
    finds_among(bug, plan, 3, properties);
}

fn finds_among(bug: PlantedBug, plan: Plan, nodes: usize, properties: &[Property]) {
    finds_within(40, bug, plan, nodes, properties);
}

fn finds_within(seeds: u64, bug: PlantedBug, plan: Plan, nodes: usize, properties: &[Property]) {
    finds_on(Engine::Model, seeds, bug, plan, nodes, properties);
}

fn finds_on(engine: Engine, seeds: u64, bug: PlantedBug, plan: Plan, nodes: usize, properties: &[Property]) {
    search(bug, seeds, properties, |seed| Options {
        nodes,
        engine: Some(engine),
        plan: Some(plan.clone()),
        ..options(seed, 30)
    });
}

/// Runs seeds with the bug until one fails, and demands that it breaks one of `properties`, or an assertion.
fn search(bug: PlantedBug, count: u64, properties: &[Property], options: impl Fn(u64) -> Options) {
    let thread = std::thread::current();
    let test = thread.name().expect("a test's thread has its name");
    let passed: &[Property] = match bug {
        // These may notice a forgotten request first. That does not show that a doubled write would be noticed.
        PlantedBug::ForgetsUnanswered => &[Property::Shown, Property::NoFail],
        _ => &[],
    };
    let found = bugs::search_past(passed, &format!("{bug:?}"), test, count, |seed| Options {
        bug,
        ..options(seed)
    });
    let (broken, text) = found.unwrap_or_else(|| panic!("{count} seeds did not notice {bug:?}"));
    assert!(
        broken.is_none_or(|property| properties.contains(&property)),
        "{bug:?} broke something else: {text}"
    );
}

/// A planted bug: the log thread reports a write as synced when it has only begun.
#[test]
fn finds_an_acknowledgement_before_the_sync() {
    let plan = Plan {
        slow_disks: true,
        ..Plan::only(&[Fault::Crash, Fault::PowerCut, Fault::SlowDisk])
    };
    finds(
        PlantedBug::AckBeforeSync,
        plan,
        &[Property::Told, Property::Log, Property::Lin, Property::Lead],
    );
}

/// A planted bug: entities forget requests whose callers may still ask again. A copy that is late is then done once more.
#[test]
fn finds_requests_that_are_forgotten_too_early() {
    finds(
        PlantedBug::ForgetsUnanswered,
        Plan::only(&[Fault::ClientCut, Fault::Pause, Fault::SlowNode, Fault::Flap]),
        &[Property::Once, Property::Lin, Property::Ver, Property::True],
    );
}

/// Planted bugs: a vote, or an acknowledgement, leaves before its sync. Nothing has to die in that moment.
#[test]
fn finds_what_is_told_before_it_is_on_disk() {
    for bug in [PlantedBug::VotesBeforeSync, PlantedBug::AcksBeforeSync] {
        finds_within(3, bug, Plan::only(&[Fault::Crash]), 3, &[Property::Told]);
    }
}

/// A planted bug: a commit of the state file makes its pages valid before they are synced. A disk that keeps the order of writes
/// never shows it. Without the bug the same runs end well.
#[test]
fn finds_a_sync_that_is_left_out_of_a_commit() {
    let plan = Plan::only(&[Fault::ReorderedWrites]);
    let (_, failures) = sweep("finds_a_sync_that_is_left_out_of_a_commit", (1, 2), |seed| Options {
        nodes: 3,
        engine: Some(Engine::Redb),
        plan: Some(plan.clone()),
        ..options(seed, 30)
    });
    assert!(failures.is_empty(), "{failures:?} failed without the bug");
    finds_on(Engine::Redb, 4, PlantedBug::SkipsASync, plan, 3, &[Property::Log]);
}

/// A planted bug: a leader that was deposed without knowing it still answers reads.
#[test]
fn finds_reads_without_a_quorum() {
    finds(
        PlantedBug::ReadsWithoutQuorum,
        Plan::only(&[Fault::Pause, Fault::Isolate, Fault::SlowNode]),
        &[Property::Lin, Property::Lease],
    );
}

/// A planted bug: a leader that has asked another copy to take over goes on answering reads under its lease. Clients notice only
/// if they read within a fifth of a second.
#[test]
fn finds_a_lease_that_outlives_a_transfer() {
    finds(
        PlantedBug::TransfersUnderLease,
        Plan::only(&[Fault::SlowNode]),
        &[Property::Lease],
    );
}

/// A planted bug: some entries are applied twice.
#[test]
fn finds_an_entry_applied_twice() {
    let plan = Plan::only(&[Fault::Crash]);
    finds(
        PlantedBug::ApplyTwice,
        plan,
        &[Property::Once, Property::Lin, Property::Same, Property::Ver],
    );
}

/// A planted bug: after a split the parent goes on serving the child's keys for half a second.
#[test]
fn finds_a_parent_that_serves_beside_its_child() {
    finds(
        PlantedBug::ParentLingers,
        Plan::only(&[Fault::Crash, Fault::SlowNode]),
        &[
            Property::Lin,
            Property::Same,
            Property::Once,
            Property::Ver,
            Property::NoFail,
        ],
    );
}

/// A planted bug: a replica that hears of no leader for a while is destroyed without a proof.
#[test]
fn finds_a_destroyed_member() {
    finds_among(
        PlantedBug::DestroysUnheard,
        Plan::only(&[Fault::Isolate, Fault::Crash]),
        5,
        &[Property::Repl],
    );
}

/// A planted bug: the left shard takes over before all replicas of the right one have applied the seal.
#[test]
fn finds_a_merge_before_all_have_frozen() {
    let plan = Plan {
        slow_disks: true,
        ..Plan::only(&[Fault::Isolate, Fault::Pause, Fault::SlowDisk, Fault::StalledDisk])
    };
    finds(
        PlantedBug::MergesEarly,
        plan,
        &[
            Property::CatchUp,
            Property::Back,
            Property::Lin,
            Property::Cover,
            Property::Same,
        ],
    );
}

/// A planted bug: a sleeping leader answers reads by itself, as if its lease had no end.
#[test]
fn finds_reads_under_a_lease_that_slept_on() {
    let plan = Plan {
        hibernation: EAGER,
        ..Plan::only(&[Fault::Isolate])
    };
    finds(PlantedBug::ReadsAsleep, plan, &[Property::Lease]);
}

/// A planted bug: a sleeping replica hears neither who asks for its vote nor that its leader is gone.
#[test]
fn finds_a_sleeper_that_does_not_vote() {
    search(
        PlantedBug::DeafAsleep,
        40,
        &[Property::Core, Property::Back, Property::CatchUp],
        |seed| kinds::Kind::Sleepers.run(options(seed, 10)),
    );
}

/// Sleep after the shortest quiet.
const EAGER: Hibernation = Hibernation {
    after_ticks: Some(3),
    wakes_per_tick: 3,
};

/// A planted bug: a message takes effect in one entry, and the mark that says so follows in another.
#[test]
fn finds_a_mark_that_comes_later() {
    // A lost mark shows as a second effect, or as a session that its receiver does not know.
    let properties = [Property::Once, Property::Drain, Property::Same];
    finds(PlantedBug::MarksLater, Plan::only(&[Fault::Crash]), &properties);
}

/// A planted bug: the receiver's leader says that messages are applied when it has only proposed them.
#[test]
fn finds_an_acknowledgement_before_the_message_is_applied() {
    finds(
        PlantedBug::AcknowledgesEarly,
        Plan::only(&[Fault::Crash, Fault::Isolate]),
        &[Property::Drain],
    );
}

/// A planted bug: batches of messages are numbered anew when a node starts, and a late answer is taken for that of another one.
#[test]
fn finds_a_batch_that_is_named_again() {
    // Short lives, and copies that come soon, so that an answer of one life meets the same number in the next.
    let plan = Plan {
        late_copies: 1_000,
        late_max: Span::secs(2),
        gap_max: Span::millis(250),
        length_max: Span::millis(150),
        slow_disks: true,
        ..Plan::only(&[Fault::Crash, Fault::Restart, Fault::Pause])
    };
    finds_among(
        PlantedBug::NamesBatchesAgain,
        plan,
        5,
        &[Property::Drain, Property::Once],
    );
}

/// Messages come again hours, months and years after they were sent, when sessions are long closed and shards were split,
/// merged and moved; and nothing that waits for a time is lost, or comes early.
#[test]
fn years_pass_and_late_messages_change_nothing() {
    let secs = variable("ISX_SIM_SECS", 30);
    let (reports, failures) = sweep("years_pass_and_late_messages_change_nothing", seeds(12), |seed| {
        Options {
            plan: Some(Plan {
                late_copies: [1, 300][seed as usize % 2],
                close_sessions_after: Span::millis([200, 2_000][seed as usize / 2 % 2]),
                ..Plan::only(&[Fault::Leap, Fault::Leap, Fault::Crash, Fault::Isolate])
            }),
            families: seed.is_multiple_of(3),
            ..options(seed, secs)
        }
    });
    assert!(failures.is_empty(), "{failures:?}");
    let years = reports
        .iter()
        .map(|report| report.leapt.0 / 1_000_000_000 / (365 * 86_400))
        .sum::<u64>();
    let messages = reports.iter().map(|report| report.messages).sum::<u64>();
    let ended: [u64; 4] = std::array::from_fn(|state| reports.iter().map(|report| report.tentative[state]).sum());
    println!(
        "{years} years in {} runs, {messages} messages, tentative operations {ended:?}",
        reports.len()
    );
    let runs = reports.len() as u64;
    assert!(years > runs && messages > 20 * runs && ended.iter().sum::<u64>() > runs);
}

/// A planted bug: a receiver that has forgotten a pair believes what is said to be its first message, though it is from a
/// session of years ago.
#[test]
fn finds_a_ticket_of_years_ago() {
    let plan = Plan {
        late_copies: 1,
        close_sessions_after: Span::millis(200),
        ..Plan::only(&[Fault::Leap])
    };
    finds(PlantedBug::TakesAnyTicket, plan, &[Property::Once]);
}

/// A service is created, written, emptied and dropped over and over, under faults, splits and moves. What was acknowledged stays
/// until it is deleted, whatever is ordered; what was dropped leaves nothing behind, and its name may be used again.
#[test]
fn services_come_and_go() {
    let secs = variable("ISX_SIM_SECS", 30);
    let (reports, failures) = sweep("services_come_and_go", seeds(20), |seed| Options {
        visits: true,
        ..options(seed, secs)
    });
    assert!(failures.is_empty(), "{failures:?}");
    let dropped = reports.iter().map(|report| report.dropped).sum::<u64>();
    println!("{dropped} drops in {} runs", reports.len());
    assert!(dropped > reports.len() as u64, "{dropped}");
}

/// A planted bug: a service goes when nothing was found in it, whatever was written after that.
#[test]
fn finds_a_drop_of_what_was_written_meanwhile() {
    let properties = [Property::Lin, Property::Ver, Property::Drain, Property::Whole];
    search(PlantedBug::ClosesUnseen, 30, &properties, |seed| Options {
        nodes: 3,
        engine: Some(Engine::Model),
        visits: true,
        plan: Some(Plan::only(&[Fault::SlowNode])),
        ..options(seed, 30)
    });
}

/// A planted bug: all entities of a merged shard go on with the clock that was ahead, which months were booked in that the
/// others had lost.
#[test]
fn finds_a_clock_that_a_merge_sets_forward() {
    // What is set aside is given back early, or a write that is repeated is done again.
    let properties = [Property::Ledger, Property::Once];
    // Few runs have a merge of such clocks while something is set aside.
    search(PlantedBug::MergeForgetsClock, 40, &properties, |seed| Options {
        nodes: 3,
        hurries: true,
        plan: Some(Plan::only(&[Fault::Leap])),
        ..options(seed, 30)
    });
}

/// A planted bug: after a split the right half does not know any more what its entities have had.
#[test]
fn finds_marks_that_do_not_follow_a_split() {
    finds(
        PlantedBug::SplitForgetsSources,
        Plan::only(&[Fault::SlowNode]),
        &[Property::Once, Property::Drain],
    );
}

/// A planted bug: a receiver that has forgotten a pair believes any message that claims to be the first.
#[test]
fn finds_a_ticket_that_is_not_checked() {
    let plan = Plan {
        late_copies: 500,
        ..Plan::only(&[Fault::SlowNode])
    };
    finds(PlantedBug::TakesAnyTicket, plan, &[Property::Once]);
}

/// A planted bug that no caller notices: the copies on one node leave out a write each. The comparison of copies finds
/// them, and they are replaced, so that in the end all copies are the same.
#[test]
fn silent_divergence_is_found_and_repaired() {
    let mut found = 0;
    for seed in 1..=variable("ISX_SIM_BUG_SEEDS", 6) {
        let options = Options {
            bug: PlantedBug::SkipsAWrite,
            // Of two copies that differ none can be told to be right, and with one of three nodes drained there may be no more.
            nodes: 4,
            engine: Some(Engine::Model),
            plan: Some(Plan {
                conducts: true,
                ..Plan::none()
            }),
            ..options(seed, 30)
        };
        match outcome(&options) {
            Ok(report) => found += report.quarantined,
            // A copy that leads before it is found shows callers what it has: that can't be undone.
            Err((Some(Property::Once | Property::Lin | Property::Ver | Property::NoFail | Property::Drain), _)) => {}
            Err((_, text)) => panic!("{text}"),
        }
    }
    assert!(found > 5, "{found} copies that differ were found");
}

/// Bits go bad on one node's disk all the time, under load and crashes: nothing wrong is ever read, and in the end every
/// copy is whole again.
#[test]
fn rotten_rows_are_never_read_and_made_good() {
    let mut found = 0;
    for seed in 1..=variable("ISX_SIM_BUG_SEEDS", 6) {
        let options = Options {
            engine: Some(Engine::Model),
            plan: Some(Plan {
                aimed: 300,
                ..Plan::only(&[Fault::Rot, Fault::Rot, Fault::Rot, Fault::Crash, Fault::Isolate])
            }),
            ..options(seed, 40)
        };
        match outcome(&options) {
            Ok(report) => found += report.quarantined,
            Err((_, text)) => panic!("{text}"),
        }
    }
    assert!(found > 0, "no damage was found");
}

/// A planted bug: rows are believed without their checksums.
#[test]
fn finds_rows_that_are_not_checked() {
    finds(
        PlantedBug::TrustsTheDisk,
        Plan::only(&[Fault::Rot, Fault::Rot, Fault::Crash]),
        &[
            Property::Same,
            Property::Lin,
            Property::NoFail,
            Property::Once,
            Property::Ver,
            Property::Stop,
            Property::Log,
            Property::True,
        ],
    );
}

/// A planted bug: chunks of a snapshot that broke off are kept for the next one, whatever has been written since. Only where
/// most snapshots break off, and most of what is behind needs one, does a second attempt meet rows that have changed.
#[test]
fn finds_a_stale_chunk_that_is_kept() {
    let plan = Plan {
        broken_snapshots: 800,
        log_tail: 20,
        ..Plan::only(&[Fault::Isolate, Fault::Crash])
    };
    let properties = [
        Property::Same,
        Property::Lin,
        Property::Once,
        Property::Ver,
        Property::CatchUp,
        // A row that is no longer true may be one of a message.
        Property::Drain,
    ];
    finds_among(PlantedBug::KeepsStaleChunks, plan, 5, &properties);
}

/// A planted bug: after a split the right half does not know what changed before, and says that nothing did.
#[test]
fn finds_a_split_that_forgets_changes() {
    finds(PlantedBug::SplitForgetsChanges, Plan::only(&[]), &[Property::Watch]);
}

/// A planted bug: a holder whose deadline has passed gives back what it set aside, and still confirms it later.
#[test]
fn finds_a_confirmation_after_the_end() {
    let plan = Plan::only(&[Fault::SlowNode, Fault::Crash]);
    finds(PlantedBug::ConfirmsExpired, plan, &[Property::Ledger]);
}

/// A planted bug: after a split the right half does not know any more what is due at its entities.
#[test]
fn finds_timers_that_do_not_follow_a_split() {
    finds(
        PlantedBug::SplitForgetsTimers,
        Plan::only(&[Fault::SlowNode]),
        &[Property::Drain],
    );
}

/// The faults of a seed, and one machine that is lost for good.
fn with_a_loss(seed: u64) -> Plan {
    let mut plan = Plan::drawn(seed);
    plan.kinds.retain(|&kind| kind != Fault::Rot);
    // Now and then it would have to be a machine that others can't do without: so it is tried more often than once.
    let more = plan.kinds.len() / 3 + 1;
    plan.kinds.extend(std::iter::repeat_n(Fault::Wipe, more));
    plan.conducts = true;
    plan
}

/// A machine is lost, and stays away or comes back with an empty disk: nothing it says counts, and the others make again
/// what it held, by themselves or because the operator has it leave, within two minutes.
#[test]
fn what_a_lost_machine_held_is_made_again() {
    let (first, count) = seeds(24);
    let secs = variable("ISX_SIM_SECS", 20);
    let (reports, failed) = sweep("what_a_lost_machine_held_is_made_again", (first, count), |seed| {
        Options {
            nodes: 4 + (seed % 2) as usize,
            plan: Some(with_a_loss(seed)),
            ..options(seed, secs)
        }
    });
    let lost = reports.iter().filter(|report| report.lost).count() as u64;
    let turned_away: u64 = reports.iter().map(|report| report.turned_away).sum();
    println!("{count} seeds: {lost} machines lost, empty disks turned away {turned_away} times");
    assert!(failed.is_empty(), "{failed:?} failed");
    assert!(
        count < 8 || (lost > count / 2 && turned_away > 0),
        "{lost} lost, {turned_away} turned away"
    );
}

/// A planted bug: a node whose disk was wiped is let in under its old name.
#[test]
fn finds_a_wiped_node_that_is_let_in() {
    let plan = Plan {
        conducts: true,
        ..Plan::only(&[Fault::Wipe, Fault::Isolate])
    };
    finds_among(PlantedBug::AdmitsTheWiped, plan, 4, &[Property::Log]);
}

/// A planted bug: copies on nodes that are not heard from count as good, so that the last good ones may go, and no node makes
/// the others again.
#[test]
fn finds_a_lost_copy_that_counts_as_good() {
    let plan = Plan {
        conducts: true,
        ..Plan::only(&[Fault::Wipe, Fault::Isolate])
    };
    let properties = [Property::Repl, Property::CatchUp, Property::Back];
    finds_among(PlantedBug::CountsTheLost, plan, 4, &properties);
}

/// Runs of families under all faults, none of which may fail.
fn families(seeds: u64, indexes: bool) -> Vec<Report> {
    let (first, count) = match std::env::var("ISX_SEED") {
        Ok(_) => (variable("ISX_SEED", 0), 1),
        Err(_) => (variable("ISX_SIM_FIRST", 1), variable("ISX_SIM_BUG_SEEDS", seeds)),
    };
    let (mut reports, mut failed) = (Vec::new(), Vec::new());
    for seed in first..first + count {
        let options = Options {
            families: true,
            indexes,
            ..options(seed, variable("ISX_SIM_SECS", 30))
        };
        match outcome(&options) {
            Ok(report) => reports.push(report),
            Err((_, text)) => {
                eprintln!("{text}\n");
                failed.push(seed);
            }
        }
    }
    assert!(failed.is_empty(), "{failed:?} failed");
    reports
}

/// Something counted in each run, and the messages, over all of them.
fn sums(reports: &[Report], counted: impl Fn(&Report) -> u64) -> (u64, u64) {
    (
        reports.iter().map(counted).sum(),
        reports.iter().map(|report| report.messages).sum(),
    )
}

/// Combined objects, actions, aggregates and deletes under all faults: a parent and its children are one entry, a child is what
/// its messages have made of it, and what parents know of their children is what a look at all of them finds.
#[test]
fn families_stay_whole() {
    let reports = families(12, false);
    let count = reports.len() as u64;
    let (combined, messages) = sums(&reports, |report| report.combined);
    println!("{count} seeds: {combined} combined objects, {messages} messages");
    assert!(combined > 20 * count, "only {combined} combined objects");
}

/// Families in which what is refused is parked, under all faults: each such message is parked once, with what it brought, and is
/// there until an operator sends it again or gives it up; nothing is left of it then.
#[test]
fn what_is_refused_is_parked_once() {
    let (first, count) = seeds(10);
    let (reports, failures) = sweep("what_is_refused_is_parked_once", (first, count), |seed| Options {
        families: true,
        parks: true,
        ..options(seed, variable("ISX_SIM_SECS", 30))
    });
    assert!(failures.is_empty(), "{failures:?} failed");
    let sum = |at: usize| reports.iter().map(|report| report.parked[at]).sum::<u64>();
    let (parked, again, given_up) = (sum(0), sum(1), sum(2));
    println!("{count} seeds: {parked} messages parked, {again} sent again, {given_up} given up");
    assert!(parked > 5 * count && again > count, "too little to tell");
}

/// A planted bug: after a split the right half does not know any more what its entities have parked.
#[test]
fn finds_parked_messages_that_do_not_follow_a_split() {
    finds_in_families(PlantedBug::SplitForgetsParked);
}

/// A planted bug: what a child feeds is counted twice.
#[test]
fn finds_an_aggregate_that_is_fed_twice() {
    finds_in_families(PlantedBug::FeedsTwice);
}

/// A planted bug: after a split the right half does not know the children of its entities any more, so that some are left
/// behind by a delete, and sums are wrong.
#[test]
fn finds_children_that_do_not_follow_a_split() {
    finds_in_families(PlantedBug::SplitForgetsChildren);
}

/// A planted bug: what follows from a change is judged as if there had been nothing before, so that actions on a change are set off
/// without one, and a child that moves does not leave.
#[test]
fn finds_consequences_that_forget_what_was_before() {
    finds_in_families(PlantedBug::ForgetsBefore);
}

fn finds_in_families(bug: PlantedBug) {
    search(bug, 30, &[Property::Whole], |seed| Options {
        families: true,
        parks: bug == PlantedBug::SplitForgetsParked,
        indexes: bug == PlantedBug::KeepsEntries,
        nodes: 3,
        engine: Some(Engine::Model),
        plan: Some(Plan::only(&[])),
        ..options(seed, 30)
    });
}

/// Indexes over fields of families, under all faults: when all is quiet, the entries are what a scan of the entities gives.
#[test]
fn indexes_are_exact_when_all_is_quiet() {
    let reports = families(8, true);
    let count = reports.len() as u64;
    let (entries, messages) = sums(&reports, |report| report.entries);
    println!("{count} seeds: {entries} entries at the end, {messages} messages");
    assert!(entries > 4 * count, "only {entries} entries");
}

/// A planted bug: an entity that changes a field with an index does not take its old entry back.
#[test]
fn finds_entries_that_are_not_taken_back() {
    finds_in_families(PlantedBug::KeepsEntries);
}

/// Runs of seeds while something is half broken, none of which may fail: odd ones without operators.
fn sick(test: &str, otherwise: (u64, u64), sickness: impl Fn(u64) -> (usize, Sickness) + Sync) -> Vec<Report> {
    let (count, secs) = (otherwise.0, variable("ISX_SIM_SECS", otherwise.1));
    let (reports, failures) = sweep(test, seeds(count), |seed| {
        let (nodes, sickness) = sickness(seed);
        Options {
            nodes,
            engine: Some(Engine::Model),
            plan: Some(Plan::sick(sickness)),
            ..options(seed, secs)
        }
    });
    for report in &reports {
        let Report {
            seed, sick, operations, ..
        } = report;
        println!("seed {seed}: {sick:?}, operations {operations:?}");
    }
    assert!(failures.is_empty(), "{failures:?} failed");
    reports
}

/// Demands that some seed finds the bug by what is not served.
fn finds_unserved(bug: PlantedBug, plan: Plan) {
    finds_within(10, bug, plan, 3, &[Property::Serve]);
}

/// Nodes and clients that are 100 to 150 ms from each other, over lines that lose one frame in twenty or hold it up: everything is
/// served, slower; operations end; leaders stay.
#[test]
fn far_apart_everything_is_served() {
    let reports = sick("far_apart_everything_is_served", (4, 45), |seed| {
        let [loss, held_up] = [[50, 0], [0, 50]][seed as usize / 2 % 2];
        let way = Span::millis([150, 100, 150][seed as usize % 3]);
        // Those with operators have a node that copies can move to.
        (4 - seed as usize % 2, Sickness::Far { way, loss, held_up })
    });
    let with: Vec<&Report> = reports.iter().filter(|report| report.seed % 2 == 0).collect();
    let sum = |what: usize| with.iter().map(|report| report.operations[what]).sum::<usize>();
    let (changes, merges) = (sum(0), sum(2));
    let many = with.len() < 2 || (changes > 0 && merges > 0);
    assert!(
        many,
        "{changes} changes of replicas and {merges} merges in {} runs",
        with.len()
    );
}

/// A disk whose syncs take seconds: others lead meanwhile, and the node says so.
#[test]
fn a_slow_disk_loses_its_leaderships() {
    sick("a_slow_disk_loses_its_leaderships", (6, 25), |seed| {
        let sync = Span::millis([1_000, 5_000, 2_000, 700][seed as usize % 4]);
        (
            3 + 2 * (seed as usize % 2),
            Sickness::SlowDisk {
                sync,
                everywhere: false,
            },
        )
    });
}

/// All disks are slow: no node hands over, writes take as long as the disks, and reads do not wait for them.
#[test]
fn where_all_disks_are_slow_leaders_stay_and_reads_are_fast() {
    sick(
        "where_all_disks_are_slow_leaders_stay_and_reads_are_fast",
        (3, 45),
        |seed| {
            let sync = Span::millis([1_000, 3_000][seed as usize % 2]);
            (3, Sickness::SlowDisk { sync, everywhere: true })
        },
    );
}

/// A nearly full disk: leaderships leave it before a write is refused, and its copies follow where there is a node for them; when
/// it has room again it takes part again.
#[test]
fn a_nearly_full_disk_is_led_and_filled_no_more() {
    sick("a_nearly_full_disk_is_led_and_filled_no_more", (4, 30), |seed| {
        let machines = 1 + seed as usize / 3 % 2;
        (3 + seed as usize % 3, Sickness::NearlyFull { machines })
    });
}

/// A planted bug: a leader whose disk is slow goes on leading.
#[test]
fn finds_a_sick_leader_that_stays() {
    let sync = Span::secs(5);
    let everywhere = false;
    finds_unserved(
        PlantedBug::KeepsLeading,
        Plan::sick(Sickness::SlowDisk { sync, everywhere }),
    );
}

/// The same with a full disk.
#[test]
fn finds_a_full_leader_that_stays() {
    let machines = 1;
    finds_unserved(PlantedBug::KeepsLeading, Plan::sick(Sickness::NearlyFull { machines }));
}

/// A planted bug: a leader whose disk is full hands over to another one whose disk is.
#[test]
fn finds_a_sick_leader_that_hands_over_to_another() {
    let machines = 2;
    finds_unserved(
        PlantedBug::HandsToTheSick,
        Plan::sick(Sickness::NearlyFull { machines }),
    );
}

/// A planted bug: a leader answers reads only when everything committed is on its own disk.
#[test]
fn finds_reads_that_wait_for_the_disk() {
    let sync = Span::secs(3);
    let everywhere = true;
    finds_unserved(
        PlantedBug::ReadsWaitForDisk,
        Plan::sick(Sickness::SlowDisk { sync, everywhere }),
    );
}

/// A planted bug: a round of reads is begun anew when it has taken for as long as one among near copies does.
#[test]
fn finds_rounds_that_are_given_up() {
    let (way, loss, held_up) = (Span::millis(100), 0, 0);
    finds_unserved(
        PlantedBug::GivesUpRounds,
        Plan::sick(Sickness::Far { way, loss, held_up }),
    );
}

/// A planted bug: elections and quorum checks take as long among far copies as among near ones.
#[test]
fn finds_elections_too_short_for_the_distance() {
    let (way, loss, held_up) = (Span::millis(150), 0, 50);
    finds_unserved(
        PlantedBug::KeepsItsPace,
        Plan::sick(Sickness::Far { way, loss, held_up }),
    );
}
