//! The sweep that runs by itself, `cargo xtask sweep --hours 8`: all kinds of runs in turn. Each seed that fails gets a file in
//! `target/tmp/sweep`, with the smallest run that was found to break the same property and the faults of that run.
use std::time::{Duration, Instant};

use super::kinds::Kind;
use super::*;
use isx_core::marks::{Mark, Reached};
use isx_core::slips::Slip;

/// Any change makes another run of a seed, so a smaller world gets this many seeds to show the failure.
const SEEDS_PER_STEP: u64 = 4;

/// The kind is drawn: taken in turn, it would always meet the same residues of the seed, which choose other things.
fn run_of(seed: u64) -> (Kind, Options) {
    let kind = Kind::ALL[fastrand::Rng::with_seed(!seed.rotate_left(17)).usize(..Kind::ALL.len())];
    (kind, kind.run(options(seed, variable("ISX_SIM_SECS", 20))))
}

/// A sweep of so many runs must have met every mark, window and fault.
const COVERS_FROM: u64 = 10_000;

/// What the runs that passed have met.
#[derive(Default)]
struct Coverage {
    sums: BTreeMap<&'static str, u64>,
    kinds: BTreeMap<Kind, u64>,
    faults: BTreeMap<Fault, u64>,
    windows: BTreeMap<Window, u64>,
    pairs: BTreeSet<(Step, Step)>,
    marks: Reached,
}

fn add<K: Ord>(sums: &mut BTreeMap<K, u64>, more: impl IntoIterator<Item = (K, u64)>) {
    for (key, count) in more {
        *sums.entry(key).or_default() += count;
    }
}

impl Coverage {
    fn add(&mut self, report: Report) {
        add(
            &mut self.sums,
            [
                ("runs", 1),
                ("simulated ms", report.busy().as_millis()),
                ("frames", report.frames),
                ("messages of entities", report.messages),
                ("bare majorities", report.quorums),
            ],
        );
        add(&mut self.kinds, [(run_of(report.seed).0, 1)]);
        add(&mut self.faults, report.struck);
        add(&mut self.windows, report.windows);
        add(&mut self.marks, report.marks);
        self.pairs.extend(report.pairs);
    }

    /// Prints the counts, and returns what was never met.
    fn tell(&self) -> Vec<String> {
        println!("kinds of runs: {:?}", self.kinds);
        println!("faults that took effect: {:?}\nmarks: {:?}", self.faults, self.marks);
        println!(
            "{} crashes in {} of {} windows; two nodes down in {} pairs of steps",
            self.windows.values().sum::<u64>(),
            self.windows.len(),
            Window::all().count(),
            self.pairs.len()
        );
        let faults = Fault::ALL
            .iter()
            .filter(|fault| !self.faults.contains_key(fault))
            .map(|fault| format!("{fault:?}"));
        let marks = Mark::ALL
            .iter()
            .filter(|mark| !self.marks.contains_key(mark))
            .map(|mark| format!("{mark:?}"));
        let windows = Window::all()
            .filter(|window| !self.windows.contains_key(window))
            .map(|window| window.to_string());
        faults.chain(marks).chain(windows).collect()
    }
}

/// `ISX_SIM_SEEDS` runs, and more until `ISX_SWEEP_MINUTES` are over.
#[test]
fn all_kinds_in_turn() {
    let (began, limit) = (
        Instant::now(),
        Duration::from_secs(60 * variable("ISX_SWEEP_MINUTES", 0)),
    );
    let (first, count) = seeds(40);
    let (mut next, mut coverage, mut failed) = (first, Coverage::default(), Vec::new());
    while next < first + count || began.elapsed() < limit {
        let batch = count.min(250);
        let (reports, failures) = sweep("all_kinds_in_turn", (next, batch), |seed| run_of(seed).1);
        reports.into_iter().for_each(|report| coverage.add(report));
        if !limit.is_zero() {
            failures.iter().copied().for_each(keep);
        }
        failed.extend(failures.into_iter().map(|seed| (seed, run_of(seed).0)));
        next += batch;
        println!(
            "{} s, next seed {next}: {:?}; failed: {failed:?}",
            began.elapsed().as_secs(),
            coverage.sums
        );
    }
    let unmet = coverage.tell();
    assert!(failed.is_empty(), "{failed:?} failed");
    assert!(unmet.is_empty() || next - first < COVERS_FROM, "never met: {unmet:?}");
}

fn keep(seed: u64) {
    let (kind, run) = run_of(seed);
    let (broken, text) = outcome(&run).expect_err("a seed is one run");
    let folder = std::path::Path::new(env!("CARGO_TARGET_TMPDIR")).join("sweep");
    std::fs::create_dir_all(&folder).expect("a folder for failed seeds");
    let path = folder.join(format!("{seed}.txt"));
    let small = shrink(run, broken);
    let (_, end) = outcome(&small).expect_err("a seed is one run");
    let story = isx_sim::story(&small).join("\n");
    let again =
        format!("ISX_SEED={seed} ISX_SIM_TRACE=1 cargo test --test simulation -- all_kinds_in_turn --nocapture");
    let text = format!(
        "{kind:?}: {text}\nrepeat it: {again}\n\nThe smallest run that breaks the same:\n{small:#?}\n\n{story}\n{end}\n"
    );
    std::fs::write(&path, text).expect("a file for the seed");
    println!("kept {}", path.display());
}

/// Takes away time, nodes and kinds of faults for as long as some seed still breaks the same property.
fn shrink(mut run: Options, broken: Option<Property>) -> Options {
    let fails = |smaller: Options| {
        let mut runs = (smaller.seed..smaller.seed + SEEDS_PER_STEP).map(|seed| Options {
            seed,
            ..smaller.clone()
        });
        runs.find(|run| outcome(run).is_err_and(|(property, _)| property == broken))
    };
    while let Some(found) = smaller(&run).into_iter().find_map(fails) {
        run = found;
    }
    run
}

/// Runs that each lack one thing.
fn smaller(run: &Options) -> Vec<Options> {
    let plan = run.faults();
    let same = || Options {
        plan: Some(plan.clone()),
        ..run.clone()
    };
    let mut runs = Vec::new();
    if run.span > Span::secs(3) {
        runs.push(Options {
            span: Span(run.span.0 / 2),
            ..same()
        });
    }
    if run.nodes != 3 && !plan.kinds.contains(&Fault::Wipe) {
        runs.push(Options { nodes: 3, ..same() });
    }
    for kind in Fault::ALL.iter().filter(|kind| plan.kinds.contains(kind)) {
        let mut plan = plan.clone();
        plan.kinds.retain(|other| other != kind);
        runs.push(Options {
            plan: Some(plan),
            ..same()
        });
    }
    runs
}

#[test]
fn a_failure_shrinks_to_the_fault_that_shows_it() {
    let run = Options {
        slip: Some(Slip::LogIsCutBeforeSync),
        nodes: 5,
        plan: Some(Plan {
            checkpoint_every: Span::millis(300),
            ..Plan::only(&[Fault::Crash, Fault::Crash, Fault::WallClock, Fault::Drift])
        }),
        ..options(1, 20)
    };
    let (broken, _) = outcome(&run).expect_err("the slip is found");
    let small = shrink(run, broken);
    assert_eq!((small.nodes, &small.faults().kinds[..]), (3, &[Fault::Crash; 2][..]));
    assert!(small.span <= Span::secs(10), "{}", small.span);
    assert!(isx_sim::story(&small).iter().any(|line| line.contains("Crash")));
}
