//! The open-ended search, `cargo xtask sweep sim --hours 8`: all kinds of runs in turn. Each seed that fails gets a file in
//! `target/tmp/sweep`, with the smallest run that was found to break the same property and the faults of that run.
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use crate::kinds::Kind;
use crate::runner::{check, in_parallel, outcome, seeds, variable};
use crate::shrink::shrink;
use isx_sim::fault::Fault;
use isx_sim::{Options, Report, Step, Window};
use isx_state::marks::{Mark, Reached};

/// The kind is drawn: taken in turn, it would always meet the same residues of the seed, which choose other things.
fn run_of(seed: u64) -> (Kind, Options) {
    let kind = Kind::ALL[fastrand::Rng::with_seed(!seed.rotate_left(17)).usize(..Kind::ALL.len())];
    (kind, kind.of(seed))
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
#[ignore = "sweep"]
fn all_kinds_in_turn() {
    let (began, limit) = (
        Instant::now(),
        Duration::from_secs(60 * variable("ISX_SWEEP_MINUTES", 0)),
    );
    let seeds = seeds(250);
    let (first, count) = (seeds.start, seeds.end - seeds.start);
    let (mut next, mut coverage, mut failed) = (first, Coverage::default(), Vec::new());
    while next < first + count || began.elapsed() < limit {
        let batch = count.min(250);
        let runs: Vec<_> = (next..next + batch).map(run_of).collect();
        let results = in_parallel(&runs, |(kind, run)| check(*kind, run));
        for ((kind, run), result) in runs.into_iter().zip(results) {
            match result {
                Ok(report) => coverage.add(report),
                Err(text) => {
                    eprintln!("{text}");
                    failed.push((run.seed, kind));
                    keep(run, &text);
                }
            }
        }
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

fn keep(run: Options, text: &str) {
    let seed = run.seed;
    let (broken, _) = outcome(&run).expect_err("a seed is one run");
    let folder = std::path::Path::new(env!("CARGO_TARGET_TMPDIR")).join("sweep");
    std::fs::create_dir_all(&folder).expect("a folder for failed seeds");
    let path = folder.join(format!("{seed}.txt"));
    let small = shrink(run, |run| outcome(run).is_err_and(|(property, _)| property == broken));
    let (_, end) = outcome(&small).expect_err("a seed is one run");
    let story = isx_sim::story(&small).join("\n");
    let text = format!("{text}\nThe smallest run that breaks the same:\n{small:#?}\n\n{story}\n{end}\n");
    std::fs::write(&path, text).expect("a file for the seed");
    println!("kept {}", path.display());
}
