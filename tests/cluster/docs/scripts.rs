//! The scripts of examples/ and the units of packaging/ call what exists.
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;

use super::shell;
use crate::support::repository;

/// All files under a folder whose names end so.
pub fn files(folder: &str, end: &str) -> Vec<PathBuf> {
    let mut folders = vec![repository(folder)];
    let mut found = Vec::new();
    while let Some(folder) = folders.pop() {
        for entry in std::fs::read_dir(folder).expect("a readable folder") {
            let path = entry.expect("a readable folder").path();
            if path.is_dir() {
                folders.push(path);
            } else if path.extension().is_some_and(|extension| extension == end) {
                found.push(path);
            }
        }
    }
    assert!(!found.is_empty(), "{folder} has no *.{end}");
    found
}

/// Names under which a script calls isxctl: the variable, and functions that pass on their arguments.
fn names(script: &str) -> Vec<String> {
    let passes_on = script
        .lines()
        .filter(|line| line.contains("\"$isxctl\"") && line.contains("\"$@\""));
    let functions = passes_on.filter_map(|line| line.split_once("() {"));
    let functions = functions.map(|(name, _)| name.trim().to_owned());
    functions.chain(["$isxctl".to_owned()]).collect()
}

/// The script with its arrays written out where they are used.
fn without_arrays(script: String) -> String {
    let arrays = script
        .lines()
        .filter_map(|line| line.strip_suffix(')')?.split_once("=("));
    let arrays = arrays.map(|(name, content)| (format!("\"${{{name}[@]}}\""), content.to_owned()));
    let arrays: Vec<(String, String)> = arrays.collect();
    arrays
        .iter()
        .fold(script, |script, (name, content)| script.replace(name, content))
}

#[test]
fn scripts_parse_and_call_what_exists() {
    for path in files("examples", "sh") {
        let parsed = Command::new("bash").arg("-n").arg(&path).output().expect("bash runs");
        let why = String::from_utf8_lossy(&parsed.stderr);
        assert!(parsed.status.success(), "{}: {why}", path.display());
        let script = without_arrays(std::fs::read_to_string(&path).expect("readable"));
        let calls = shell::check(&script, &names(&script)).unwrap_or_else(|why| panic!("{}: {why}", path.display()));
        println!("{}: {calls} calls", path.display());
        // The number that another reading finds: a call that is overlooked isn't checked.
        let least = script
            .lines()
            .filter(|line| line.trim_start().starts_with("\"$isxctl\" "))
            .count();
        assert!(
            calls > 0 && calls >= least,
            "{}: {calls} calls were found",
            path.display()
        );
    }
}

/// `tests/offline` holds mentions of isxctl to its command tree; that of isxd belongs to its program.
#[test]
fn mentions_of_isxd_are_commands_that_it_has() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut texts = files("src", "rs");
    texts.extend(files("docs", "md"));
    texts.extend(["README.md", "SECURITY.md"].map(|name| root.join(name)));
    let mut mentions = BTreeMap::new();
    for path in texts {
        let text = std::fs::read_to_string(&path).expect("readable");
        for quote in ['`', '"'] {
            let start = format!("{quote}isxd ");
            let starts = text.match_indices(&start).map(|(at, _)| at + 1);
            let commands = starts.filter_map(|at| text[at..].split([quote, '\n']).next());
            mentions.extend(commands.map(|command| (command.to_owned(), path.clone())));
        }
    }
    assert!(mentions.len() > 10, "{mentions:?}");
    for (command, path) in mentions {
        let result = shell::check(&command, &[]);
        // It may name a flag alone, or stand for any value.
        let is_wrong = |why: &String| {
            !["a value is required", "invalid value"]
                .iter()
                .any(|part| why.contains(part))
        };
        let why = result.err().filter(is_wrong);
        assert!(
            why.is_none(),
            "{}: `{command}`: {}",
            path.display(),
            why.unwrap_or_default()
        );
    }
}

#[test]
fn units_start_what_exists() {
    for path in files("packaging", "service") {
        let unit = std::fs::read_to_string(&path).expect("readable");
        // systemd splits these variables into words.
        let unit = unit
            .replace("$OPTIONS", "--key-file k")
            .replace("$RETENTION", "--keep 7");
        let lines = unit
            .lines()
            .filter_map(|line| line.strip_prefix("Exec")?.split_once('='));
        let calls = lines.map(|(_, line)| shell::check(line, &[]));
        let calls: Result<usize, String> = calls.sum();
        let calls = calls.unwrap_or_else(|why| panic!("{}: {why}", path.display()));
        assert_eq!(calls, unit.matches("\nExec").count().max(1), "{}", path.display());
    }
}
