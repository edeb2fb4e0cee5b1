//! Asks git for files, commits and differences.
use std::collections::BTreeSet;

use crate::Result;
use crate::cargo::{command, output};

fn paths(arguments: &str) -> Result<BTreeSet<String>> {
    let listing = output(&mut command("git", arguments))?;
    Ok(listing.split_terminator('\0').map(String::from).collect())
}

/// The abbreviated id of a revision's commit.
pub fn commit(revision: &str) -> Result<String> {
    let mut parse = command("git", "rev-parse --verify --quiet --short=8 --end-of-options");
    match output(parse.arg(format!("{revision}^{{commit}}"))) {
        Ok(id) => Ok(id.trim().to_owned()),
        Err(error) => Err(format!("cannot find the commit `{revision}`: {error}").into()),
    }
}

/// The paths that differ between a revision and the working tree, including untracked files and both names of a moved file.
pub fn changed(revision: &str) -> Result<BTreeSet<String>> {
    let mut changed = paths(&format!("diff -z --name-only --no-renames {} --", commit(revision)?))?;
    changed.extend(paths("ls-files -z --others --exclude-standard")?);
    Ok(changed)
}
