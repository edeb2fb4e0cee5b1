//! Calls cargo and other programs.
use std::fs;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::{LazyLock, mpsc};
use std::time::Duration;

use crate::{Result, file};

/// Selects the optimized simulator. Every command uses this selection, so all share one build.
pub const SIM: &str = "--profile sweep --package isx-sim --test sim";
/// Resolves features as `--workspace` does, whichever packages follow. Add `--lib` or `--test`, or xtask's own tests are built.
pub const UNIFIED: &str = "--package xtask --features xtask/unify";
/// Makes the simulator print one line per run: `outcome KIND SEED: RESULT`.
pub const OUTCOMES: [&str; 3] = ["--ignored", "--nocapture", "sweep::outcomes"];

pub fn repository() -> &'static Path {
    // The compiled path is wrong in a checkout that was copied with its target folder.
    static XTASK: LazyLock<PathBuf> = LazyLock::new(|| {
        std::env::var_os("CARGO_MANIFEST_DIR")
            .unwrap_or(env!("CARGO_MANIFEST_DIR").into())
            .into()
    });
    XTASK.ancestors().nth(2).expect("xtask is in crates/")
}

/// A command that runs in the repository.
pub fn command(program: &str, arguments: &str) -> Command {
    let mut command = Command::new(program);
    command.args(arguments.split_whitespace()).current_dir(repository());
    // `cargo run` sets these for xtask. The build script of ring watches them, so cargo would compile ring and its users again.
    for (name, _) in std::env::vars_os() {
        if (name.to_str()).is_some_and(|name| name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_")) {
            command.env_remove(name);
        }
    }
    command
}

pub fn cargo(arguments: &str) -> Command {
    command(&std::env::var("CARGO").unwrap_or_else(|_| "cargo".into()), arguments)
}

fn line(command: &Command) -> String {
    let words = [command.get_program()].into_iter().chain(command.get_args());
    Vec::from_iter(words.map(|word| word.to_string_lossy())).join(" ")
}

/// Returns the standard output of a command that must succeed.
pub fn output(command: &mut Command) -> Result<String> {
    match command.stderr(Stdio::inherit()).output() {
        Ok(output) if output.status.success() => Ok(String::from_utf8(output.stdout)?),
        Ok(output) => Err(format!("`{}` failed: {}", line(command), output.status).into()),
        Err(error) => Err(format!("cannot start {:?}: {error}", command.get_program()).into()),
    }
}

pub fn execute(command: &mut Command) -> Result {
    output(command.stdout(Stdio::inherit())).map(drop)
}

/// Runs tests that must succeed, and returns how many passed. Cargo also succeeds if a filter matches no test.
pub fn run_tests(command: &mut Command) -> Result<u64> {
    let child = command.stdout(Stdio::piped()).spawn();
    let mut child = child.map_err(|error| format!("cannot start {:?}: {error}", command.get_program()))?;
    let printed = BufReader::new(child.stdout.take().expect("the output is piped"));
    let (sender, counts) = mpsc::channel();
    std::thread::spawn(move || {
        for line in printed.split(b'\n').map_while(std::io::Result::ok) {
            let line = String::from_utf8_lossy(&line);
            println!("{line}");
            let summary = line.strip_prefix("test result: ok. ");
            if let Some(count) = summary.and_then(|rest| rest.split(' ').next()?.parse::<u64>().ok()) {
                sender.send(count).ok();
            }
        }
    });
    let status = child.wait()?;
    // A process that a test left behind can keep the pipe open.
    let passed = std::iter::from_fn(|| counts.recv_timeout(Duration::from_secs(30)).ok()).sum();
    match status.success() {
        true => Ok(passed),
        false => Err(format!("`{}` failed: {status}", line(command)).into()),
    }
}

pub fn must_pass(tests: &mut Command) -> Result {
    match run_tests(tests)? {
        0 => Err("no test ran".into()),
        _ => Ok(()),
    }
}

/// Builds a test program, and lists the tests that its arguments select. There must be one.
pub fn list_tests(selection: &str, arguments: &str) -> Result<Vec<String>> {
    let listing = output(&mut cargo(&format!("test {selection} -- --list {arguments}")))?;
    let names = listing.lines().filter_map(|line| line.strip_suffix(": test"));
    let names = Vec::from_iter(names.map(String::from));
    match names.is_empty() {
        true => Err(format!("no test of `{selection}` matches `{arguments}`").into()),
        false => Ok(names),
    }
}

/// Returns the name if the workspace has such a profile.
pub fn profile(name: &str) -> Result<&str> {
    let is_defined = file::read("Cargo.toml")?.contains(&format!("\n[profile.{name}]"));
    match is_defined || ["dev", "test", "release", "bench"].contains(&name) {
        true => Ok(name),
        false => Err(format!("`{name}` is not the name of a profile").into()),
    }
}

/// Builds test programs and returns their paths. Each tree has its own target folder, because cargo would confuse their crates.
pub fn build_tests(tree: &Path, selection: &str) -> Result<Vec<PathBuf>> {
    if tree != repository() {
        copy_dependencies(tree, if selection == SIM { "sweep" } else { "debug" })?;
    }
    let mut build = cargo(&format!(
        "test --no-run --message-format json-render-diagnostics {selection}"
    ));
    let messages = output(build.current_dir(tree).env("CARGO_TARGET_DIR", tree.join("target")))?;
    let path = |line: &str| Some(line.split_once(r#""executable":""#)?.1.split_once('"')?.0.into());
    Ok(messages.lines().filter_map(path).collect())
}

/// Starts a tree's first build with the third-party crates that the repository has compiled. Cargo checks which of them fit.
fn copy_dependencies(tree: &Path, profile: &str) -> Result {
    let [from, to] = [repository(), tree].map(|root| root.join("target").join(profile));
    if to.exists() || !from.join("deps").exists() {
        return Ok(());
    }
    let partial = to.with_extension("partial");
    if partial.exists() {
        fs::remove_dir_all(&partial)?;
    }
    let lock = fs::read_to_string(repository().join("Cargo.lock"))?;
    let third_party = lock.split("[[package]]").filter(|entry| entry.contains("\nsource = "));
    let names = Vec::from_iter(third_party.filter_map(|entry| Some(entry.split('"').nth(1)?.replace('-', "_"))));
    let is_third_party = |path: &PathBuf| {
        let file = path.file_name().unwrap_or_default().to_string_lossy();
        let name = file.rsplit_once('-').unwrap_or_default().0.replace('-', "_");
        names
            .iter()
            .any(|known| *known == name || Some(known.as_str()) == name.strip_prefix("lib"))
    };
    // A fingerprint is copied before the files that it vouches for, in case a build is running.
    for folder in [".fingerprint", "build", "deps"] {
        fs::create_dir_all(partial.join(folder))?;
        let entries = fs::read_dir(from.join(folder))?.map(|entry| Ok(entry?.path()));
        let mut paths = entries.collect::<Result<Vec<_>>>()?;
        paths.retain(is_third_party);
        for paths in paths.chunks(500) {
            execute(
                command("cp", "-a --reflink=auto -t")
                    .arg(partial.join(folder))
                    .args(paths),
            )?;
        }
    }
    Ok(fs::rename(partial, to)?)
}

/// Checks out a commit in `tree`, replacing everything except its built dependencies.
pub fn export(revision: &str, tree: &Path) -> Result {
    fs::create_dir_all(tree)?;
    for entry in fs::read_dir(tree)? {
        match entry?.path() {
            path if path.ends_with("target") => {}
            path if path.is_dir() => fs::remove_dir_all(path)?,
            path => fs::remove_file(path)?,
        }
    }
    execute(
        command("git", "archive --output")
            .arg(tree.join("tree.tar"))
            .arg(revision),
    )?;
    // With the commit's timestamps, cargo could take the last build for current.
    execute(command("tar", "-xmf tree.tar").current_dir(tree))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn a_unified_build_has_the_features_of_the_workspace() -> Result {
        let crates = |selection| -> Result<BTreeSet<String>> {
            let mut tree = cargo(&format!("tree --locked --prefix none {selection} --format"));
            let text = output(tree.arg("{p} {f}"))?;
            let lines = text.lines().filter(|line| !line.starts_with("xtask "));
            Ok(lines
                .map(|line| line.trim_end_matches("(*)").trim().to_owned())
                .collect())
        };
        let (unified, all) = (crates(UNIFIED)?, crates("--workspace")?);
        let different = Vec::from_iter(unified.difference(&all));
        assert!(
            different.is_empty(),
            "`--workspace` gives these crates other features: {different:#?}\n\
             Add what enables them to `unify` in crates/xtask/Cargo.toml; `cargo tree --workspace -e features -i CRATE` shows it."
        );
        Ok(())
    }
}
