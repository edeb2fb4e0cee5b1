//! The parts that have passed in an unfinished sweep. Each area and profile has a file in `target/`, with one name on each line.
use std::fs;

use crate::cargo::repository;
use crate::{Result, file};

const FOLDER: &str = "target/sweep-progress";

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

/// A variable that makes this run differ from a regular one.
pub fn unusual_variable() -> Option<String> {
    let mut names = std::env::vars_os().map(|(name, _)| name.to_string_lossy().into_owned());
    names.find(|name| {
        VARIABLES.iter().any(|prefix| name.starts_with(prefix)) && !HARMLESS_VARIABLES.contains(&name.as_str())
    })
}

pub struct Progress(String);

impl Progress {
    pub fn open(area: &str, profile: &str) -> Result<Self> {
        fs::create_dir_all(repository().join(FOLDER))?;
        Ok(Self(format!("{FOLDER}/{area}-{profile}")))
    }

    pub fn passed(&self) -> Result<Vec<String>> {
        Ok(file::read(&self.0)?.lines().map(String::from).collect())
    }

    pub fn record(&self, part: &str, has_passed: bool) -> Result {
        file::update(&self.0, |text| {
            let parts = text.lines().filter(|other| *other != part);
            let parts = parts.chain(has_passed.then_some(part));
            Ok(parts.flat_map(|part| [part, "\n"]).collect())
        })
    }

    pub fn clear(&self) -> Result {
        file::update(&self.0, |_| Ok(String::new()))
    }
}
