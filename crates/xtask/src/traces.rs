//! Compares the simulator's traces in two trees. A refactoring leaves them all unchanged.
use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;

use crate::Result;
use crate::cargo::{OUTCOMES, SIM, build_tests, export, repository};

pub fn compare(revision: &str) -> Result {
    let tree = repository().join("target/same-traces");
    export(revision, &tree)?;
    if !tree.join("tests/sim").exists() {
        return Err(format!("{revision} has no test program `sim`").into());
    }
    let (theirs, ours) = (traces(&tree)?, traces(repository())?);
    theirs.difference(&ours).for_each(|line| println!("- {line}"));
    ours.difference(&theirs).for_each(|line| println!("+ {line}"));
    if ours != theirs {
        return Err(format!("the traces differ from those of {revision}").into());
    }
    println!("all {} traces equal those of {revision}", ours.len());
    Ok(())
}

fn traces(tree: &Path) -> Result<BTreeSet<String>> {
    let program = build_tests(tree, SIM)?.pop().ok_or("cargo built no test program")?;
    let output = Command::new(program).args(OUTCOMES).env("ISX_SIM_SECS", "8").output()?;
    let text = String::from_utf8(output.stdout)?;
    let lines: BTreeSet<String> = text
        .lines()
        .filter_map(|line| line.strip_prefix("outcome "))
        .map(String::from)
        .collect();
    if lines.is_empty() {
        return Err(format!("the simulator ran nothing\n{}", String::from_utf8_lossy(&output.stderr)).into());
    }
    Ok(lines)
}
