//! `declarations.txt`: the formats that no pinned bytes reach, so that they are pinned by their Rust names.
use std::collections::BTreeSet;
use std::path::Path;

use isx_protocol::text::{RULES, Rule};
use isx_protocol::walk::walk;
use isx_state::directory::DirectoryCommand;

use super::release::{input, read, repository};

const CRATES: [(&str, &str); 4] = [
    ("isx_protocol", "src/protocol"),
    ("isx_state", "src/daemon/state"),
    ("isx_core", "src/daemon/core"),
    ("isx_store", "src/daemon/store"),
];

/// The path and the code of each module, without indentation, comments and tests.
pub fn modules() -> Vec<(String, String)> {
    let mut found = Vec::new();
    for (name, folder) in CRATES {
        collect(name, &repository(folder), &mut found);
    }
    found
}

fn collect(module: &str, folder: &Path, found: &mut Vec<(String, String)>) {
    for entry in folder.read_dir().expect("a folder") {
        let path = entry.expect("a file").path();
        let inner = match &*path.file_stem().expect("a name").to_string_lossy() {
            "mod" | "lib" => module.to_owned(),
            name if name.ends_with("tests") || name == "testing" => continue,
            name => format!("{module}::{name}"),
        };
        if path.is_dir() {
            collect(&inner, &path, found);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let text = read(&path);
            let code = text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
            let lines = code.lines().map(str::trim).filter(|line| !line.starts_with("//"));
            found.push((inner, Vec::from_iter(lines).join("\n")));
        }
    }
}

/// The path of each type that derives `Serialize`, and its declaration on one line.
fn serialized() -> Vec<(String, String)> {
    let mut found = Vec::new();
    for (module, code) in modules() {
        for (derived, rest) in code.split("#[derive(").skip(1).filter_map(|rest| rest.split_once(")]")) {
            let start = ["struct ", "enum "]
                .iter()
                .filter_map(|keyword| rest.find(keyword))
                .min();
            let Some(start) = start.filter(|_| derived.contains("Serialize")) else {
                continue;
            };
            let mut depth = 0;
            let is_last = |letter| {
                depth += i32::from(letter == '{') - i32::from(letter == '}');
                depth == 0 && "};".contains(letter)
            };
            let declaration = rest[start..].split_inclusive(is_last).next().unwrap_or_default();
            let words = declaration.split_whitespace();
            let words: Vec<&str> = words
                .filter(|word| *word != "pub" && !word.starts_with("pub("))
                .collect();
            let name = words[1].split(['(', '<', ';']).next().unwrap_or_default();
            found.push((format!("{module}::{name}"), words.join(" ").replace(", }", " }")));
        }
    }
    found
}

/// The bounds that the directory checks while it applies a command.
fn bounds() -> Vec<String> {
    let texts = walk::<DirectoryCommand>().texts;
    let is_logged = |rule: &&Rule| texts.contains(&(rule.of.to_owned(), rule.field.to_owned()));
    let bound = |rule: &Rule| {
        format!(
            "text {}.{} {}..={} {:?}",
            rule.of, rule.field, rule.min, rule.max, rule.alphabet
        )
    };
    RULES.iter().filter(is_logged).map(bound).collect()
}

fn pinned() -> BTreeSet<String> {
    let text = read("tests/compat/declarations.txt");
    let lines = text.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    lines.map(str::to_owned).collect()
}

/// Panics if a serialized type or a bound has no pin. The arguments are the Rust types in `types.txt` and `wire.txt`.
pub fn assert_complete(stored: &BTreeSet<&str>, sent: &BTreeSet<&str>) {
    let (pinned, exempt) = (pinned(), input("unpinned-types.txt"));
    let mut missed = bounds();
    missed.retain(|bound| !pinned.contains(bound));
    for (path, declaration) in serialized() {
        let is_exempt = exempt.iter().any(|prefix| path.starts_with(prefix));
        if !(stored.contains(&*path) || sent.contains(&*path) || pinned.contains(&declaration) || is_exempt) {
            missed.push(format!("# {path}\n{declaration}"));
        }
    }
    assert!(
        missed.is_empty(),
        "add these to the roots in types.rs, to declarations.txt, or to inputs/unpinned-types.txt:\n{}",
        missed.join("\n")
    );
}

#[test]
fn private_types_and_bounds_keep_their_declarations() {
    let declarations = serialized().into_iter().map(|(_, declaration)| declaration);
    let (pinned, current) = (pinned(), declarations.chain(bounds()).collect());
    let lost = Vec::from_iter(pinned.difference(&current));
    assert!(
        !pinned.is_empty() && lost.is_empty(),
        "see the head of declarations.txt: {lost:#?}"
    );
}
