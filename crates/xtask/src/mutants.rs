//! Builds a scratch copy with all mutants, and checks that the tests find each one.
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicUsize, Ordering};

use crate::areas::DEFAULT_PROFILE;
use crate::cargo::{OUTCOMES, SIM, UNIFIED, build_tests, command, repository};
use crate::inputs::{Inputs, Reader, hash};
use crate::progress::{Hashes, Progress, changes, select, unusual_variable};
use crate::records::{self, Check, Mutant, SEEDS_MAX};
use crate::workspace::Workspace;
use crate::{Result, git};

/// Stops a test program that a mutant has sent into an endless loop.
const TIMEOUT: &str = "20m";

/// Checks the chosen mutants, even those that passed earlier.
pub fn run(only: Option<&str>, changed: Option<&str>) -> Result {
    let workspace = Workspace::read()?;
    let mutants = Mutants::read(&workspace)?;
    let mut chosen = Vec::from_iter(&mutants.records);
    chosen.retain(|mutant| only.is_none_or(|name| name == mutant.name));
    if chosen.is_empty() {
        return Err("tests/mutants has no such mutant".into());
    }
    if let Some(revision) = changed {
        chosen = changed_since(revision, chosen)?;
    }
    if let Some(name) = unusual_variable() {
        println!("{name} is set, so no result is recorded");
    }
    mutants.check(
        |mutant| chosen.iter().any(|other| other.name == mutant.name),
        None,
        true,
    )?;
    mutants.check_unchanged()
}

fn changed_since<'a>(revision: &str, mut mutants: Vec<&'a Mutant>) -> Result<Vec<&'a Mutant>> {
    let (changes, mut old_records, count) = (changes(revision)?, Vec::new(), mutants.len());
    for path in changes.iter().filter(|path| path.starts_with(records::FOLDER)) {
        old_records.extend(records::texts(&git::text(revision, path)?));
    }
    mutants.retain(|mutant| {
        let is_new = changes.contains(&mutant.path) && !old_records.contains(&mutant.text);
        let file = mutant.files().find(|file| changes.iter().any(|path| path == file));
        let reason = file.or(is_new.then_some("its record"));
        reason
            .inspect(|reason| println!("picked {}: {reason} changed", mutant.name))
            .is_some()
    });
    println!("picked {} of {count} mutants", mutants.len());
    Ok(mutants)
}

/// All records, and the inputs of the tests that they name.
pub struct Mutants<'a> {
    records: Vec<Mutant>,
    /// By package.
    inputs: BTreeMap<String, Inputs<'a>>,
}

impl<'a> Mutants<'a> {
    pub fn read(workspace: &'a Workspace) -> Result<Self> {
        let (records, mut inputs) = (records::read()?, BTreeMap::new());
        for package in BTreeSet::from_iter(records.iter().flat_map(|mutant| &mutant.checks).map(package_of)) {
            let reader = if package == "isx-sim" {
                Reader::Simulator
            } else {
                Reader::UnitTests
            };
            inputs.insert(package.to_owned(), Inputs::read(workspace, &[package], reader)?);
        }
        Ok(Self { records, inputs })
    }

    pub fn depend_on(&self, path: &str) -> bool {
        self.inputs.values().any(|inputs| inputs.contains(path))
    }

    pub fn check_unchanged(&self) -> Result {
        let now = records::read()?;
        if !now
            .iter()
            .map(|mutant| &mutant.text)
            .eq(self.records.iter().map(|mutant| &mutant.text))
        {
            return Err("a mutant's record changed during the sweep; run the command again".into());
        }
        self.inputs.values().try_for_each(Inputs::check_unchanged)
    }

    /// Each check is a part of the sweep.
    fn parts(&self) -> impl Iterator<Item = (String, &Mutant, &Check)> {
        self.records.iter().flat_map(|mutant| {
            mutant.checks.iter().map(move |check| {
                let name = match check {
                    Check::Run { kind, property, .. } => format!("{} {kind} {property}", mutant.name),
                    Check::Test { package, test, .. } => format!("{} {package} {test}", mutant.name),
                };
                (name, mutant, check)
            })
        })
    }

    pub fn hashes(&self) -> Hashes {
        let hashed = |(name, mutant, check): (_, &Mutant, _)| {
            (
                name,
                hash(self.inputs[package_of(check)].hash, [mutant.text.as_bytes()]),
            )
        };
        self.parts().map(hashed).collect()
    }

    pub fn check(&self, is_chosen: impl Fn(&Mutant) -> bool, part: Option<&str>, again: bool) -> Result {
        let hashes = self.hashes();
        if hashes.is_empty() || hashes.len() != self.parts().count() {
            return Err("tests/mutants is empty, or a record has the same check twice".into());
        }
        let progress = Progress::start(("mutants", DEFAULT_PROFILE), hashes)?;
        let mut parts = Vec::from_iter(self.parts().filter(|(_, mutant, _)| is_chosen(mutant)));
        select(&mut parts, |(name, ..)| name, part)?;
        let count = parts.len();
        parts.retain(|(name, ..)| again || !progress.has_passed(name));
        if parts.is_empty() {
            return progress.finish(0, count);
        }
        let tree = repository().join("target/mutants");
        fs::create_dir_all(&tree)?;
        // Another run would replace the programs with those of other content.
        let lock = fs::File::open(&tree)?;
        lock.try_lock()
            .map_err(|error| format!("cannot lock target/mutants; is another run using it? {error}"))?;
        write_tree(&tree, &self.records)?;
        let programs = build(&tree, parts.iter().map(|(_, _, check)| package_of(check)).collect())?;

        let next = AtomicUsize::new(0);
        let work = || -> Result {
            while let Some((name, mutant, check)) = parts.get(next.fetch_add(1, Ordering::Relaxed)) {
                progress.run(name, &self.inputs[package_of(check)], || {
                    verify(mutant, check, &programs)
                })?;
            }
            Ok(())
        };
        std::thread::scope(|scope| {
            let cores = std::thread::available_parallelism().map_or(1, usize::from);
            let threads = Vec::from_iter((0..cores).map(|_| scope.spawn(work)));
            threads
                .into_iter()
                .try_for_each(|thread| thread.join().expect("no thread panics"))
        })?;
        progress.finish(parts.len(), count - parts.len())
    }
}

fn build(tree: &Path, mut packages: BTreeSet<&str>) -> Result<Vec<PathBuf>> {
    let mut programs = Vec::new();
    if packages.remove("isx-sim") {
        programs.extend(build_tests(tree, SIM)?);
    }
    if !packages.is_empty() {
        let selection = format!("{UNIFIED} --lib -p {}", Vec::from_iter(packages).join(" -p "));
        programs.extend(build_tests(tree, &selection)?);
    }
    Ok(programs)
}

/// Writes only the files that differ, so that cargo can reuse its last build.
fn write_tree(tree: &Path, mutants: &[Mutant]) -> Result {
    let mut mutated = records::apply(mutants)?;
    let mut files = git::files()?;
    files.retain(|file| repository().join(file).is_file());
    let index = tree.join(".files");
    for file in fs::read_to_string(&index).unwrap_or_default().split('\0') {
        if !files.contains(file) && tree.join(file).is_file() {
            fs::remove_file(tree.join(file))?;
        }
    }
    fs::write(index, Vec::from_iter(files.iter().cloned()).join("\0"))?;
    for file in &files {
        let content = match mutated.remove(file.as_str()) {
            Some(text) => text.into_bytes(),
            None => fs::read(repository().join(file))?,
        };
        let path = tree.join(file);
        if !fs::read(&path).is_ok_and(|old| old == content) {
            fs::create_dir_all(path.parent().expect("a file is in a folder"))?;
            fs::write(path, content)?;
        }
    }
    Ok(())
}

fn package_of(check: &Check) -> &str {
    match check {
        Check::Run { .. } => "isx-sim",
        Check::Test { package, .. } => package,
    }
}

fn verify(mutant: &Mutant, check: &Check, programs: &[PathBuf]) -> Result<String> {
    let name = mutant.name.as_str();
    let prefix = package_of(check).replace("isx-sim", "sim").replace('-', "_") + "-";
    let is_its = |path: &&PathBuf| {
        path.file_name()
            .is_some_and(|name| name.to_string_lossy().starts_with(&prefix))
    };
    let program = programs.iter().find(is_its).ok_or("cargo built no test program")?;
    match check {
        Check::Run { kind, property, seed } => {
            let (found, runs) = search(program, name, kind, property, *seed)?;
            if Some(found) != *seed {
                mutant.store_seed(kind, property, found)?;
            }
            Ok(format!(": found by seed {found} in run {runs}"))
        }
        Check::Test { test, symptom, .. } => {
            let run = |mutant| capture(with_mutant(program, mutant).args(["--include-ignored", test]));
            let (passed, text) = run("")?;
            if !passed || text.contains("running 0 tests") {
                return Err(format!("{test} does not pass without the mutant\n{text}").into());
            }
            match (run(name)?, symptom) {
                ((true, _), None) => Ok(": still passes".into()),
                ((false, text), Some(symptom)) if text.contains(symptom) => Ok(": found".into()),
                ((_, text), _) => Err(format!("{test} has an unexpected result\n{text}").into()),
            }
        }
    }
}

/// Tries the `stored` seed first. Returns the seed that finds the mutant, and the number of runs.
fn search(program: &Path, name: &str, kind: &str, property: &str, stored: Option<u64>) -> Result<(u64, u64)> {
    let mut others = BTreeSet::new();
    let rest = (1..=SEEDS_MAX).filter(|seed| Some(*seed) != stored);
    for (seed, runs) in stored.into_iter().chain(rest).zip(1..) {
        let run = |mutant| {
            let variables = [
                ("ISX_KIND", kind),
                ("ISX_SEED", &seed.to_string()),
                ("ISX_SIM_SECS", "20"),
            ];
            capture(with_mutant(program, mutant).args(OUTCOMES).envs(variables))
        };
        let (passed, text) = run(name)?;
        let prefix = format!("outcome {kind} {seed}: ");
        let outcome = text.lines().find_map(|line| line.strip_prefix(&prefix));
        let outcome = outcome.ok_or_else(|| format!("seed {seed} of {kind} did not finish\n{text}"))?;
        if outcome == property {
            return match run("")? {
                (true, _) => Ok((seed, runs)),
                (false, text) => Err(format!("seed {seed} of {kind} also fails without the mutant\n{text}").into()),
            };
        }
        others.extend((!passed).then(|| outcome.to_owned()));
    }
    Err(format!("{SEEDS_MAX} runs of {kind} did not break {property}; they broke {others:?}").into())
}

fn with_mutant(program: &Path, mutant: &str) -> Command {
    let mut command = command("timeout", "--foreground");
    command.arg(TIMEOUT).arg(program).env("ISX_MUTANT", mutant);
    command
}

/// Returns whether the command succeeded, and all that it printed.
fn capture(command: &mut Command) -> Result<(bool, String)> {
    let output = command
        .output()
        .map_err(|error| format!("cannot start {command:?}: {error}"))?;
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    Ok((output.status.success(), text))
}
