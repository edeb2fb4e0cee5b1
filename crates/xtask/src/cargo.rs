//! Calls cargo and other programs.
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::LazyLock;

use crate::Result;

/// Selects the optimized simulator. Every command uses this selection, so all share one build.
pub const SIM: &str = "--profile sweep --package isx-sim --test sim";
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

/// Builds test programs and returns their paths. Each tree has its own target folder, because cargo would confuse their crates.
pub fn build_tests(tree: &Path, selection: &str) -> Result<Vec<PathBuf>> {
    let mut build = cargo(&format!(
        "test --no-run --message-format json-render-diagnostics {selection}"
    ));
    let messages = output(build.current_dir(tree).env("CARGO_TARGET_DIR", tree.join("target")))?;
    let path = |line: &str| Some(line.split_once(r#""executable":""#)?.1.split_once('"')?.0.into());
    Ok(messages.lines().filter_map(path).collect())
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
