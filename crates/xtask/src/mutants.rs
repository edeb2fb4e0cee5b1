//! Builds a scratch copy with all mutants, and checks that the tests find each one.
use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicUsize, Ordering};

use crate::Result;
use crate::cargo::{OUTCOMES, SIM, build_tests, command, output, repository};
use crate::records::{self, Check, Mutant};

/// A search misses a mutant that shows in one run of fifty less than once in 20,000 times.
const SEEDS_MAX: u64 = 500;
/// Stops a test program that a mutant has sent into an endless loop.
const TIMEOUT: &str = "20m";

pub fn run(only: Option<&str>) -> Result {
    let mutants = records::read()?;
    let chosen = mutants
        .iter()
        .filter(|mutant| only.is_none_or(|name| name == mutant.name));
    let checks: Vec<(&str, &Check)> = chosen
        .flat_map(|mutant| mutant.checks.iter().map(|check| (mutant.name.as_str(), check)))
        .collect();
    if checks.is_empty() {
        return Err("tests/mutants has no such mutant".into());
    }
    let tree = repository().join("target/mutants");
    write_tree(&tree, &mutants)?;
    let mut packages: BTreeSet<&str> = checks.iter().map(|(_, check)| package_of(check)).collect();
    let mut programs = Vec::new();
    if packages.remove("isx-sim") {
        programs.extend(build_tests(&tree, SIM)?);
    }
    if !packages.is_empty() {
        let selection = format!("--lib -p {}", Vec::from_iter(packages).join(" -p "));
        programs.extend(build_tests(&tree, &selection)?);
    }

    let (next, failed) = (AtomicUsize::new(0), AtomicUsize::new(0));
    std::thread::scope(|scope| {
        for _ in 0..std::thread::available_parallelism().map_or(1, usize::from) {
            scope.spawn(|| {
                while let Some((name, check)) = checks.get(next.fetch_add(1, Ordering::Relaxed)) {
                    match verify(name, check, &programs) {
                        Ok(how) => println!("ok      {name}: {how}"),
                        Err(error) => {
                            println!("FAILED  {name}: {error}");
                            failed.fetch_add(1, Ordering::Relaxed);
                        }
                    }
                }
            });
        }
    });
    match failed.into_inner() {
        0 => println!("all {} checks passed", checks.len()),
        failed => return Err(format!("{failed} of {} checks failed", checks.len()).into()),
    }
    Ok(())
}

/// Writes only the files that differ, so that cargo can reuse its last build.
fn write_tree(tree: &Path, mutants: &[Mutant]) -> Result {
    let mut mutated = records::apply(mutants)?;
    let listing = output(&mut command("git", "ls-files -z --cached --others --exclude-standard"))?;
    let files: BTreeSet<&str> = listing
        .split('\0')
        .filter(|file| repository().join(file).is_file())
        .collect();
    let index = tree.join(".files");
    for file in fs::read_to_string(&index).unwrap_or_default().split('\0') {
        if !files.contains(file) && tree.join(file).is_file() {
            fs::remove_file(tree.join(file))?;
        }
    }
    for file in files {
        let content = match mutated.remove(file) {
            Some(text) => text.into_bytes(),
            None => fs::read(repository().join(file))?,
        };
        let path = tree.join(file);
        if !fs::read(&path).is_ok_and(|old| old == content) {
            fs::create_dir_all(path.parent().expect("a file is in a folder"))?;
            fs::write(path, content)?;
        }
    }
    Ok(fs::write(index, listing)?)
}

fn package_of(check: &Check) -> &str {
    match check {
        Check::Run { .. } => "isx-sim",
        Check::Test { package, .. } => package,
    }
}

fn verify(name: &str, check: &Check, programs: &[PathBuf]) -> Result<String> {
    let prefix = package_of(check).replace("isx-sim", "sim").replace('-', "_") + "-";
    let is_its = |path: &&PathBuf| {
        path.file_name()
            .is_some_and(|name| name.to_string_lossy().starts_with(&prefix))
    };
    let program = programs.iter().find(is_its).ok_or("cargo built no test program")?;
    match check {
        Check::Run { kind, property } => search(program, name, kind, property),
        Check::Test { test, symptom, .. } => {
            let run = |mutant| capture(with_mutant(program, mutant).args(["--include-ignored", test]));
            let (passed, text) = run("")?;
            if !passed || text.contains("running 0 tests") {
                return Err(format!("{test} does not pass without the mutant\n{text}").into());
            }
            match (run(name)?, symptom) {
                ((true, _), None) => Ok(format!("{test} passes")),
                ((false, text), Some(symptom)) if text.contains(symptom) => Ok(format!("found by {test}")),
                ((_, text), _) => Err(format!("{test} has an unexpected result\n{text}").into()),
            }
        }
    }
}

fn search(program: &Path, name: &str, kind: &str, property: &str) -> Result<String> {
    let mut others = BTreeSet::new();
    for seed in 1..=SEEDS_MAX {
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
                (true, _) => Ok(format!("found by {property} in run {seed} of {kind}")),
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
