//! Decides which parts of one area still have to run, and records their results.
use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Instant;

use crate::inputs::Inputs;
use crate::results::{self, Results, Run, Suite};
use crate::{Result, git, records};

/// Variables with these prefixes can shrink a test, or change how it is built.
const VARIABLES: [&str; 7] = [
    "ISX_",
    "RUSTFLAGS",
    "CARGO_BUILD_RUSTFLAGS",
    "CARGO_ENCODED_RUSTFLAGS",
    "CARGO_PROFILE_",
    "PYTEST_",
    "PYTHONOPTIMIZE",
];
const HARMLESS_VARIABLES: [&str; 5] = [
    "ISX_CLUSTERS",
    "ISX_KEEP",
    "ISX_RELEASES",
    "ISX_SIM_JOBS",
    "ISX_TEST_LOG",
];

/// A variable that makes this run differ from a regular sweep. Such a run neither uses nor changes the record.
pub fn unusual_variable() -> Option<String> {
    let mut names = std::env::vars_os().map(|(name, _)| name.to_string_lossy().into_owned());
    names.find(|name| {
        VARIABLES.iter().any(|prefix| name.starts_with(prefix)) && !HARMLESS_VARIABLES.contains(&name.as_str())
    })
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum State {
    Passed,
    /// It passed on other content.
    Stale,
    Failed,
    Never,
}

impl State {
    pub fn of(last_run: Option<&Run>, inputs: u64) -> Self {
        match last_run {
            None => State::Never,
            Some(run) if !run.passed => State::Failed,
            Some(run) if run.inputs == inputs => State::Passed,
            Some(_) => State::Stale,
        }
    }
}

/// The hash of each part's inputs, by the part's name.
pub type Hashes = BTreeMap<String, u64>;

pub struct Progress<'a> {
    suite: Suite<'a>,
    hashes: Hashes,
    /// `None` if the run is not recorded.
    earlier: Option<Results>,
    commit: String,
    failed: Mutex<Vec<String>>,
}

impl<'a> Progress<'a> {
    /// Records the list of parts, so that `--status` can show it without a build.
    pub fn start(suite: Suite<'a>, hashes: Hashes) -> Result<Self> {
        let mut earlier = None;
        if unusual_variable().is_none() {
            Results::update(|results| results.set_parts(suite, &Vec::from_iter(hashes.keys().cloned())))?;
            earlier = Some(Results::read()?);
        }
        let is_dirty = changes("HEAD")?.iter().any(|path| path != results::FILE);
        Ok(Self {
            suite,
            hashes,
            earlier,
            commit: git::commit("HEAD")? + if is_dirty { "-dirty" } else { "" },
            failed: Mutex::default(),
        })
    }

    pub fn has_passed(&self, part: &str) -> bool {
        let last_run = self
            .earlier
            .as_ref()
            .and_then(|earlier| earlier.last_run(self.suite, part));
        State::of(last_run, self.hashes[part]) == State::Passed
    }

    /// Runs a part, which returns a remark. An error means that the area cannot continue; `finish` reports a failed part.
    pub fn run(&self, part: &str, inputs: &Inputs, run: impl FnOnce() -> Result<String>) -> Result {
        inputs.check_unchanged()?;
        let began = Instant::now();
        let outcome = run();
        let seconds = began.elapsed().as_secs();
        if let Err(error) = &outcome {
            println!("FAILED  {part}: {error}");
            self.failed.lock().expect("no thread panics").push(part.to_owned());
        }
        inputs.check_unchanged()?;
        if self.earlier.is_some() {
            let run = Run {
                passed: outcome.is_ok(),
                commit: self.commit.clone(),
                inputs: self.hashes[part],
                seconds,
            };
            Results::update(|results| results.set_run(self.suite, part, run))?;
        }
        if let Ok(remark) = outcome {
            println!("ok      {part} ({seconds} s){remark}");
        }
        Ok(())
    }

    pub fn finish(self, ran: usize, skipped: usize) -> Result {
        let failed = self.failed.into_inner().expect("no thread panics");
        if !failed.is_empty() {
            return Err(format!("{} of {ran} parts failed: {}", failed.len(), failed.join(", ")).into());
        }
        println!("{}: {ran} passed now, {skipped} passed earlier", self.suite.0);
        Ok(())
    }
}

/// Keeps the parts whose names contain the text of `--part`. A text that matches nothing must not pass for a success.
pub fn select<T>(parts: &mut Vec<T>, name: fn(&T) -> &String, text: Option<&str>) -> Result {
    let Some(text) = text else { return Ok(()) };
    parts.retain(|part| name(part).contains(text));
    match parts.is_empty() {
        true => Err(format!("no part's name contains `{text}`; `--status` lists them").into()),
        false => Ok(()),
    }
}

/// The paths that differ from a revision in more than the seeds of mutants.
pub fn changes(revision: &str) -> Result<Vec<String>> {
    let mut changes = Vec::new();
    for path in git::changed(revision)? {
        let only_seeds = path.starts_with(records::FOLDER)
            && records::texts(&git::text(revision, &path)?) == records::texts(&crate::file::read(&path)?);
        changes.extend((!only_seeds).then_some(path));
    }
    Ok(changes)
}
