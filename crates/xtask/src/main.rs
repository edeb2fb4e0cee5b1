//! Packaging, and the long tests that `docs/internals/testing.md` describes.
mod cargo;
mod dist;
mod git;
mod mutants;
mod quick;
mod records;
mod releases;
mod sweep;
mod traces;
mod workspace;

use std::process::ExitCode;

type Result<T = ()> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

const USAGE: &str = "\
usage: cargo xtask COMMAND

  dist [--from DIR]         Build the Debian package and the tarball into target/dist. --from packs built programs.
  quick [FILTER]            Run the unit tests of the edited packages, and the scenarios
  sweep [AREA] [--hours N]  Run the long searches: sim, windows, mutants, cluster, backup, upgrade, deploy, fuzz, http, or all.
                            With --hours, sim, fuzz and http each search for that long.
  mutants [NAME]            Check that the tests find every bug in tests/mutants, or one
  same-traces REV           Check that the working tree and a commit simulate the same events";

fn main() -> ExitCode {
    let words: Vec<String> = std::env::args().skip(1).collect();
    let result = match words.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["dist"] => dist::run(None),
        ["dist", "--from", programs] => dist::run(Some(programs)),
        ["quick"] => quick::run(&[], None),
        ["quick", filter] => quick::run(&[], Some(filter)),
        ["quick", "-p", package] => quick::run(&[package], None),
        ["sweep"] => sweep::run(None, None),
        ["sweep", area] => sweep::run(Some(area), None),
        ["sweep", "--hours", hours] => sweep::run(None, Some(hours)),
        ["sweep", area, "--hours", hours] => sweep::run(Some(area), Some(hours)),
        ["mutants"] => mutants::run(None),
        ["mutants", name] => mutants::run(Some(name)),
        ["same-traces", revision] => traces::compare(revision),
        _ => {
            eprintln!("{USAGE}");
            return ExitCode::from(2);
        }
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error}");
            ExitCode::FAILURE
        }
    }
}
