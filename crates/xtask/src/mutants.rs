//! Chooses mutants, and checks that the tests find each one.
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::cargo::OUTCOMES;
use crate::parts::{Part, Step, run_unrecorded};
use crate::records::{self, Check, Mutant, SEEDS_MAX};
use crate::tree::Tree;
use crate::{Result, git};

pub const SIMULATOR: &str = "isx-sim";
/// Stops a test program that is in an endless loop.
pub const TIMEOUT: Duration = Duration::from_secs(20 * 60);
/// After this many runs a search lets the other checks go first, so that a few rare mutants cannot use up a time limit.
const RUNS_PER_STEP: usize = 5;

pub fn run(names: &[&str]) -> Result {
    let tally = run_unrecorded(build(names)?, None)?;
    tally.check()?;
    println!("mutants: {} checks passed", tally.passed);
    Ok(())
}

/// Returns the checks of the named mutants, or of all if none is named.
pub fn build(names: &[&str]) -> Result<Vec<Part>> {
    let all = records::read()?;
    if let Some(name) = (names.iter()).find(|name| all.iter().all(|mutant| mutant.name != **name)) {
        return Err(format!("tests/mutants has no mutant `{name}`").into());
    }
    let mut chosen = all.clone();
    chosen.retain(|mutant| names.is_empty() || names.contains(&mutant.name.as_str()));
    Ok(parts(&Tree::write(&all)?.build(packages(&chosen))?, &chosen, None))
}

/// The mutants that edit one of the changed files, or whose record differs from the revision in more than its seeds.
pub fn changed(all: &[Mutant], revision: &str, changes: &BTreeSet<String>) -> Result<Vec<Mutant>> {
    let mut old_records = Vec::new();
    for path in changes.iter().filter(|path| path.starts_with(records::FOLDER)) {
        old_records.extend(records::texts(&git::text(revision, path)?));
    }
    let mut picked = all.to_vec();
    picked.retain(|mutant| {
        let is_new = changes.contains(&mutant.path) && !old_records.contains(&mutant.text);
        let file = mutant.files().find(|file| changes.contains(*file));
        let reason = file.or(is_new.then_some("its record"));
        reason
            .inspect(|reason| println!("picked {}: {reason} changed", mutant.name))
            .is_some()
    });
    println!("picked {} of {} mutants", picked.len(), all.len());
    Ok(picked)
}

pub fn packages(mutants: &[Mutant]) -> impl Iterator<Item = &str> {
    mutants.iter().flat_map(|mutant| &mutant.checks).map(package_of)
}

fn package_of(check: &Check) -> &str {
    match check {
        Check::Run { .. } => SIMULATOR,
        Check::Test { package, .. } => package,
    }
}

/// One name for each check. Its first word is the mutant's name.
pub fn part_names(mutant: &Mutant) -> impl Iterator<Item = String> {
    mutant.checks.iter().map(|check| match check {
        Check::Run { kind, property, .. } => format!("{} {kind} {property}", mutant.name),
        Check::Test { package, test, .. } => format!("{} {package} {test}", mutant.name),
    })
}

/// At the deadline, the running checks are stopped and stay unfinished.
pub fn parts(tree: &Arc<Tree>, mutants: &[Mutant], deadline: Option<Instant>) -> Vec<Part> {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let mut parts = Vec::new();
    for mutant in mutants {
        for (name, check) in part_names(mutant).zip(mutant.checks.clone()) {
            let mut trial = Trial {
                tree: tree.clone(),
                mutant: mutant.clone(),
                deadline,
                runs: 0,
                others: BTreeSet::new(),
            };
            parts.push(Part::in_steps(&name, cores, move || match &check {
                Check::Run { kind, property, seed } => trial.search(kind, property, *seed),
                Check::Test { package, test, symptom } => trial.test(package, test, symptom.as_deref()),
            }));
        }
    }
    parts
}

/// The state of one check.
struct Trial {
    tree: Arc<Tree>,
    mutant: Mutant,
    deadline: Option<Instant>,
    /// How many seeds the search has tried.
    runs: usize,
    /// The other properties that those seeds broke.
    others: BTreeSet<String>,
}

impl Trial {
    fn test(&self, package: &str, test: &str, symptom: Option<&str>) -> Result<Step> {
        let run = |mutant| self.capture(package, mutant, &["--include-ignored", test], &[]);
        let Some((passed, text)) = run("")? else {
            return Ok(Step::Unfinished);
        };
        if !passed || text.contains("running 0 tests") {
            return Err(format!("{test} does not pass without the mutant\n{text}").into());
        }
        match (run(&self.mutant.name)?, symptom) {
            (None, _) => Ok(Step::Unfinished),
            (Some((true, _)), None) => Ok(Step::Passed(": still passes".into())),
            (Some((false, text)), Some(symptom)) if text.contains(symptom) => Ok(Step::Passed(": found".into())),
            (Some((_, text)), _) => Err(format!("{test} has an unexpected result\n{text}").into()),
        }
    }

    /// Tries the `stored` seed first, and stores the seed that finds the mutant.
    fn search(&mut self, kind: &str, property: &str, stored: Option<u64>) -> Result<Step> {
        let rest = (1..=SEEDS_MAX).filter(|seed| Some(*seed) != stored);
        for seed in stored.into_iter().chain(rest).skip(self.runs).take(RUNS_PER_STEP) {
            self.runs += 1;
            let number = seed.to_string();
            let variables = [("ISX_KIND", kind), ("ISX_SEED", &number), ("ISX_SIM_SECS", "20")];
            let run = |mutant| self.capture(SIMULATOR, mutant, &OUTCOMES, &variables);
            let Some((passed, text)) = run(&self.mutant.name)? else {
                return Ok(Step::Unfinished);
            };
            let prefix = format!("outcome {kind} {seed}: ");
            let outcome = text.lines().find_map(|line| line.strip_prefix(&prefix));
            let outcome = outcome.ok_or_else(|| format!("seed {seed} of {kind} did not finish\n{text}"))?;
            if outcome != property {
                self.others.extend((!passed).then(|| outcome.to_owned()));
                continue;
            }
            return match run("")? {
                None => Ok(Step::Unfinished),
                Some((false, text)) => {
                    Err(format!("seed {seed} of {kind} also fails without the mutant\n{text}").into())
                }
                Some((true, _)) => {
                    if Some(seed) != stored {
                        self.mutant.store_seed(kind, property, seed)?;
                    }
                    Ok(Step::Passed(format!(": found by seed {seed} in run {}", self.runs)))
                }
            };
        }
        match self.runs < SEEDS_MAX as usize {
            true => Ok(Step::Unfinished),
            false => Err(format!(
                "{SEEDS_MAX} runs of {kind} did not break {property}; they broke {:?}",
                self.others
            )
            .into()),
        }
    }

    /// Returns whether a test program succeeded and all that it printed, or `None` if the deadline stopped it.
    fn capture(
        &self,
        package: &str,
        mutant: &str,
        arguments: &[&str],
        variables: &[(&str, &str)],
    ) -> Result<Option<(bool, String)>> {
        let left = || (self.deadline).map_or(TIMEOUT, |end| end.saturating_duration_since(Instant::now()));
        let mut command = self.tree.command(package, mutant, left().min(TIMEOUT))?;
        let output = command.args(arguments).envs(variables.iter().copied()).output();
        let output = output.map_err(|error| format!("cannot start {command:?}: {error}"))?;
        let is_stopped = output.status.code() == Some(124) && left().is_zero();
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        Ok((!is_stopped).then_some((output.status.success(), text)))
    }
}
