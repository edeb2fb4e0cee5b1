//! Asks git for files, commits and differences.
use std::collections::BTreeSet;

use crate::Result;
use crate::cargo::{command, output};

fn paths(arguments: &str) -> Result<BTreeSet<String>> {
    let listing = output(&mut command("git", arguments))?;
    Ok(listing.split_terminator('\0').map(String::from).collect())
}

/// The files that are tracked or not ignored. A deleted file stays listed until its deletion is staged.
pub fn files() -> Result<BTreeSet<String>> {
    paths("ls-files -z --cached --others --exclude-standard")
}

/// The abbreviated id of a revision's commit.
pub fn commit(revision: &str) -> Result<String> {
    let mut parse = command("git", "rev-parse --verify --quiet --short=8 --end-of-options");
    match output(parse.arg(format!("{revision}^{{commit}}"))) {
        Ok(id) => Ok(id.trim().to_owned()),
        Err(error) => Err(format!("cannot find the commit `{revision}`: {error}").into()),
    }
}

/// The commit at which the current branch left `origin/main`, or else `main`. Without either, it is `HEAD`.
pub fn branch_point() -> Result<String> {
    match ["origin/main", "main"]
        .into_iter()
        .find_map(|branch| commit(branch).ok())
    {
        Some(branch) => commit(output(command("git", "merge-base HEAD").arg(branch))?.trim()),
        None => commit("HEAD"),
    }
}

/// The paths that differ between a revision and the working tree, including untracked files and both names of a moved file.
pub fn changed(revision: &str) -> Result<BTreeSet<String>> {
    let mut changed = paths(&format!("diff -z --name-only --no-renames {} --", commit(revision)?))?;
    changed.extend(paths("ls-files -z --others --exclude-standard")?);
    Ok(changed)
}

/// The text of a file in a revision. It is empty if the file did not exist.
pub fn text(revision: &str, path: &str) -> Result<String> {
    let commit = commit(revision)?;
    if output(command("git", "ls-tree").args([&commit, "--", path]))?.is_empty() {
        return Ok(String::new());
    }
    output(command("git", "cat-file blob").arg(format!("{commit}:{path}")))
}
