//! Packaging, and the test commands that `docs/internals/testing.md` describes.
mod areas;
mod book;
mod cargo;
mod check;
mod dist;
mod file;
mod git;
mod image;
mod mutants;
mod parts;
mod processes;
mod progress;
mod quick;
mod records;
mod releases;
mod sweep;
mod traces;
mod tree;
mod workspace;

use std::process::ExitCode;

type Result<T = ()> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

const USAGE: &str = "\
usage: cargo xtask COMMAND

  dist [--from DIR]   Build the Debian package and the tarball into target/dist. --from packs built programs.
  quick [FILTER]      Run the unit tests of the edited packages, and the scenarios
    -p PACKAGE          Test this package instead; can be repeated
  check [FILTER...]   Check a change: run the tests in tests/cluster that match a filter, simulations on new seeds, the mutants
                      of the changed files, and the model if it changed. Exits with 3 if the time ran out.
    --since REV         Compare the working tree with this commit (default: where the branch left origin/main or main)
    --seed N            Start the simulations at this seed (default: random)
    --minutes N         The time limit, a third of which is for simulations (default: 30)
    --profile NAME      Build the tests in tests/cluster with this profile (default: dev)
  sweep [AREA]        Run the long searches, or resume them: sim, windows, fleet, model, mutants, cluster, backup, upgrade,
                      deploy, fuzz, http, package, or all
    --again             Start over instead of resuming
    --part TEXT         Run only the parts of the area whose names contain the text
    --hours N           Let sim, fuzz and http each search for that long
    --profile NAME      Build cluster, backup, upgrade, fuzz and http with this profile (default: sweep)
  mutants [NAME...]   Check that the tests find every bug in tests/mutants, or the named ones
  same-traces REV     Check that the working tree and a commit simulate the same events";

#[derive(Default)]
struct Options<'a> {
    from: Option<&'a str>,
    since: Option<&'a str>,
    seed: Option<&'a str>,
    minutes: Option<&'a str>,
    part: Option<&'a str>,
    hours: Option<&'a str>,
    profile: Option<&'a str>,
    again: bool,
}

fn main() -> ExitCode {
    let words: Vec<String> = std::env::args().skip(1).collect();
    if words.iter().any(|word| ["--help", "-h"].contains(&word.as_str())) {
        println!("{USAGE}");
        return ExitCode::SUCCESS;
    }
    match run(&words.iter().map(String::as_str).collect::<Vec<_>>()) {
        Some(Ok(())) => ExitCode::SUCCESS,
        Some(Err(error)) => {
            eprintln!("error: {error}");
            ExitCode::from(if error.is::<check::Incomplete>() { 3 } else { 1 })
        }
        None => {
            eprintln!(
                "error: `cargo xtask {}` is not a valid command\n\n{USAGE}",
                words.join(" ")
            );
            ExitCode::from(2)
        }
    }
}

/// Returns `None` if the words are not a valid command line.
fn run(words: &[&str]) -> Option<Result> {
    let (command, mut rest) = words.split_first()?;
    let (mut options, mut packages, mut arguments) = (Options::default(), Vec::new(), Vec::new());
    let mut next = || rest.split_off_first().copied();
    while let Some(word) = next() {
        let slot = match (*command, word) {
            ("dist", "--from") => &mut options.from,
            ("check", "--since") => &mut options.since,
            ("check", "--seed") => &mut options.seed,
            ("check", "--minutes") => &mut options.minutes,
            ("check" | "sweep", "--profile") => &mut options.profile,
            ("sweep", "--part") => &mut options.part,
            ("sweep", "--hours") => &mut options.hours,
            ("sweep", "--again") => {
                options.again = true;
                continue;
            }
            ("quick", "-p" | "--package") => {
                packages.push(next()?);
                continue;
            }
            _ if word.starts_with('-') => return None,
            _ => {
                arguments.push(word);
                continue;
            }
        };
        if slot.replace(next()?).is_some() {
            return None;
        }
    }
    Some(match (*command, &arguments[..]) {
        ("dist", []) => dist::run(options.from),
        ("quick", [] | [_]) => quick::run(&packages, arguments.pop()),
        ("check", filters) => check::run(filters, &options),
        ("sweep", [] | ["all"]) if options.part.is_some() => return None,
        ("sweep", [] | ["all"]) => sweep::run(None, &options),
        ("sweep", [area]) => sweep::run(Some(area), &options),
        ("mutants", names) => mutants::run(names),
        ("same-traces", [revision]) => traces::compare(revision),
        _ => return None,
    })
}

fn positive(option: &str, text: &str) -> Result<f64> {
    match text.parse() {
        Ok(number) if number > 0.0 && number <= 1_000.0 => Ok(number),
        _ => Err(format!("{option} takes a positive number up to 1000, not `{text}`").into()),
    }
}
