//! Tests an edit: runs the unit tests of the edited packages, and the scenarios.
use std::collections::BTreeSet;

use crate::cargo::{UNIFIED, cargo, execute, run_tests};
use crate::workspace::Workspace;
use crate::{Result, git};

const SIMULATOR: &str = "isx-sim";
const SCENARIO_FILES: [&str; 2] = ["tests/scenarios/", "tests/sim/"];

/// `named` replaces the edited packages. `filter` selects among their unit tests.
pub fn run(named: &[&str], filter: Option<&str>) -> Result {
    let workspace = Workspace::read()?;
    let edited = if named.is_empty() {
        git::changed("HEAD")?
    } else {
        BTreeSet::new()
    };
    let is_scenario = |path: &str| SCENARIO_FILES.iter().any(|folder| path.starts_with(folder));
    let mut packages = BTreeSet::from_iter(named.iter().copied());
    let mut untested = Vec::new();
    for path in &edited {
        match workspace.owner(path) {
            Some(package) => drop(packages.insert(package)),
            None if is_scenario(path) => {}
            None => untested.push(path.as_str()),
        }
    }
    let mut libraries = Vec::new();
    for &package in packages.iter().filter(|package| **package != "xtask") {
        match workspace.has_unit_tests(package)? {
            true => libraries.push(package),
            false => untested.push(package),
        }
    }
    let mut suites = Vec::new();
    let unit_tests = format!("--lib --package {}", libraries.join(" --package "));
    if !libraries.is_empty() {
        suites.push((libraries.join(", "), format!("{UNIFIED} {unit_tests}")));
    }
    if packages.contains("xtask") {
        suites.push(("xtask".into(), "--package xtask".into()));
    }
    if let (Some(filter), []) = (filter, &suites[..]) {
        return Err(format!("no package with unit tests is edited; name the one that has `{filter}` with -p").into());
    }
    let simulated = workspace.needed_by(&[SIMULATOR])?;
    let runs_scenarios = suites.is_empty()
        || packages.iter().any(|package| simulated.contains(package))
        || edited.iter().any(|path| is_scenario(path));
    let scenarios = format!("--package {SIMULATOR} --test sim");
    if runs_scenarios && !libraries.is_empty() {
        // In one build, the unit tests compile while the simulator waits for its dependencies.
        execute(&mut cargo(&format!("test --no-run {UNIFIED} {unit_tests} {scenarios}")))?;
    }

    let (mut ran, mut total) = (Vec::new(), 0);
    for (names, selection) in suites {
        let count = run_tests(cargo(&format!("test {selection} -- --quiet")).args(filter))?;
        ran.push(format!("{count} tests of {names}"));
        total += count;
    }
    if let (Some(filter), 0) = (filter, total) {
        return Err(format!("no quick test matches `{filter}`: ran {}", ran.join(" and ")).into());
    }
    if runs_scenarios {
        if run_tests(&mut cargo(&format!(
            "test {UNIFIED} {scenarios} -- --quiet scenarios::"
        )))? == 0
        {
            return Err("the simulator has no test of scenarios".into());
        }
        ran.push("the scenarios".into());
    }
    println!("passed: {}", ran.join(" and "));
    println!("left out: other unit tests, simulated seeds, and the programs `offline` and `cluster`");
    if !runs_scenarios {
        println!("left out: the scenarios, because the simulator uses none of these packages");
    }
    match untested[..] {
        [] => {}
        [name] => println!("left out: the tests of {name}"),
        [name, ..] => println!("left out: the tests of {name} and {} more", untested.len() - 1),
    }
    Ok(())
}
