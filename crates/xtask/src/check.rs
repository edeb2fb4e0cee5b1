//! Checks a change within a time limit: named process tests, simulations on new seeds, and the mutants of the changed files.
use std::collections::BTreeSet;
use std::fmt;
use std::hash::{BuildHasher, RandomState};
use std::time::{Duration, Instant};

use crate::cargo::{self, must_pass};
use crate::mutants::{self, SIMULATOR};
use crate::parts::{Tally, run_unrecorded};
use crate::progress::unusual_variable;
use crate::tree::Tree;
use crate::{Options, Result, areas, git, positive, processes, records};

const MINUTES: &str = "30";
const SIMULATION: &str = "seeds::sweep::full_runs_of_each_kind_pass";

/// Nothing failed, but the time ran out.
#[derive(Debug)]
pub struct Incomplete;

impl fmt::Display for Incomplete {
    fn fmt(&self, formatter: &mut fmt::Formatter) -> fmt::Result {
        formatter.write_str("the check is incomplete: nothing failed, but the time ran out")
    }
}

impl std::error::Error for Incomplete {}

pub fn run(filters: &[&str], options: &Options) -> Result {
    let limit = Duration::from_secs_f64(60.0 * positive("--minutes", options.minutes.unwrap_or(MINUTES))?);
    let began = Instant::now();
    let deadline = began + limit;
    let seed = first_seed(options.seed)?;
    let profile = cargo::profile(options.profile.unwrap_or("dev"))?;
    let since = options.since.map_or_else(git::branch_point, git::commit)?;
    let changes = git::changed(&since)?;
    println!(
        "checking {} files that differ from {since}; the first seed is {seed}",
        changes.len()
    );

    // A record that no longer applies and a wrong filter are reported before anything long runs.
    let all = records::read()?;
    let picked = mutants::changed(&all, &since, &changes)?;
    let tree = Tree::write(&all)?;
    let tests = processes::named(profile, filters)?;

    let mut summary = Summary::default();
    if filters.is_empty() {
        summary.note("left out", "the process tests, because none is named");
    } else {
        println!("== process tests");
        let tally = run_unrecorded(tests, Some(deadline))?;
        summary.add("process tests", &tally, |names| {
            format!("cargo xtask check --since HEAD --profile {profile} {}", names.join(" "))
        });
    }

    let mut tally = Tally::default();
    if Instant::now() < deadline {
        println!("== build");
        let tree = tree.build(mutants::packages(&picked).chain([SIMULATOR]))?;
        println!("== simulation");
        simulate(&tree, seed, limit / 3, deadline, &mut summary)?;
        println!("== mutants");
        tally = run_unrecorded(mutants::parts(&tree, &picked, Some(deadline)), Some(deadline))?;
    } else {
        summary.not_run("the simulation");
        tally.left = picked.iter().flat_map(mutants::part_names).collect();
    }
    if picked.is_empty() {
        summary.note("left out", "the mutants, because no changed file has one");
    }
    summary.add("checks of mutants", &tally, |parts| {
        let names = BTreeSet::from_iter(parts.iter().filter_map(|part| part.split(' ').next()));
        format!("cargo xtask mutants {}", Vec::from_iter(names).join(" "))
    });

    if changes.iter().any(|path| path.starts_with("tests/model/")) {
        println!("== model, which the time limit does not cover");
        let tally = run_unrecorded(vec![areas::model()], None)?;
        summary.add("model", &tally, |_| "cargo xtask sweep model".into());
    } else {
        summary.note("left out", "the model, because tests/model is unchanged");
    }
    if let Some(name) = unusual_variable() {
        summary.note(
            "warning",
            &format!("{name} is set, which may shrink a test or change its build"),
        );
    }
    println!("== {} s in all", began.elapsed().as_secs());
    summary.finish()
}

/// A random seed lies above those of the sweep.
fn first_seed(given: Option<&str>) -> Result<u32> {
    match given {
        Some(text) => Ok(text
            .parse()
            .map_err(|_| format!("--seed takes a number below 2^32, not `{text}`"))?),
        None => Ok(1_000_000 + RandomState::new().hash_one(0) as u32 % 1_000_000_000),
    }
}

/// With no mutant switched on, the mutants' simulator behaves like the real one. That saves a second optimized build.
fn simulate(tree: &Tree, seed: u32, wanted: Duration, deadline: Instant, summary: &mut Summary) -> Result {
    let time = wanted.min(deadline.saturating_duration_since(Instant::now()));
    if time.is_zero() {
        summary.not_run("the simulation");
        return Ok(());
    }
    let mut test = tree.command(SIMULATOR, "", time + mutants::TIMEOUT)?;
    test.args(["--ignored", "--nocapture", "--exact", SIMULATION]);
    test.env("ISX_SIM_FIRST", seed.to_string());
    test.env("ISX_CHECK_SECS", time.as_secs().to_string());
    test.env_remove("ISX_SEED");
    let what = format!("{} s of simulation from seed {seed}", time.as_secs());
    match must_pass(&mut test) {
        Ok(()) => summary.note("passed", &what),
        Err(error) => {
            println!("FAILED  {SIMULATION}: {error}");
            summary.failed(&format!(
                "{what}; each failed run is shown above with its own command. To repeat all: cargo xtask check --since HEAD --seed {seed}"
            ));
        }
    }
    if time < wanted {
        summary.not_run(&format!("{:.0?} of the simulation", wanted - time));
    }
    Ok(())
}

#[derive(Default)]
struct Summary {
    lines: Vec<String>,
    has_failed: bool,
    is_incomplete: bool,
}

impl Summary {
    fn note(&mut self, label: &str, text: &str) {
        self.lines.push(format!("{label}: {text}"));
    }

    fn failed(&mut self, text: &str) {
        self.has_failed = true;
        self.note("FAILED", text);
    }

    fn not_run(&mut self, text: &str) {
        self.is_incomplete = true;
        self.note("NOT RUN", text);
    }

    /// `command` returns the command line that runs the named parts.
    fn add(&mut self, what: &str, tally: &Tally, command: impl Fn(&[String]) -> String) {
        let all = tally.passed + tally.failed.len() + tally.left.len();
        let line = |parts: &[String]| format!("{} of {all} {what}: {}", parts.len(), command(parts));
        if tally.passed > 0 {
            self.note("passed", &format!("{} of {all} {what}", tally.passed));
        }
        if !tally.failed.is_empty() {
            self.failed(&line(&tally.failed));
        }
        if !tally.left.is_empty() {
            self.not_run(&line(&tally.left));
        }
    }

    fn finish(self) -> Result {
        println!("{}", self.lines.join("\n"));
        match (self.has_failed, self.is_incomplete) {
            (true, _) => Err("the check failed".into()),
            (false, true) => Err(Incomplete.into()),
            (false, false) => Ok(()),
        }
    }
}
