//! Reads the records in `tests/mutants` and applies them to source text. `docs/internals/testing.md` has the format.
use std::collections::BTreeMap;
use std::fs;
use std::ops::Range;

use crate::cargo::repository;
use crate::{Result, file};

pub const FOLDER: &str = "tests/mutants/";
/// A search misses a mutant that shows in one run of fifty less than once in 20,000 times.
pub const SEEDS_MAX: u64 = 500;

#[derive(Clone, Default)]
pub struct Mutant {
    pub name: String,
    /// The file that holds the record.
    pub path: String,
    /// The record without its seeds.
    pub text: String,
    pub checks: Vec<Check>,
    edits: Vec<Edit>,
}

#[derive(Clone)]
pub enum Check {
    /// Some seed of this kind of run breaks the property. `seed` did so last.
    Run {
        kind: String,
        property: String,
        seed: Option<u64>,
    },
    /// The test fails and prints the symptom. Without a symptom, it must pass.
    Test {
        package: String,
        test: String,
        symptom: Option<String>,
    },
}

#[derive(Clone)]
struct Edit {
    file: String,
    text: String,
    replacement: String,
}

impl Mutant {
    pub fn files(&self) -> impl Iterator<Item = &str> {
        self.edits.iter().map(|edit| edit.file.as_str())
    }

    /// Writes a seed below the record's line `run KIND: PROPERTY`.
    pub fn store_seed(&self, kind: &str, property: &str, seed: u64) -> Result {
        file::update(&self.path, |text| {
            Ok(with_seed(text, &self.name, &format!("run {kind}: {property}"), seed))
        })
    }
}

pub fn read() -> Result<Vec<Mutant>> {
    let mut mutants = Vec::new();
    for entry in fs::read_dir(repository().join(FOLDER))? {
        let path = format!("{FOLDER}{}", entry?.file_name().display());
        if file::is_temporary(&path) {
            continue;
        }
        for record in file::read(&path)?.split("\n\n") {
            let mutant = parse(record).ok_or_else(|| format!("malformed record in {path}:\n{record}"))?;
            let (path, text) = (path.clone(), without_seeds(record));
            mutants.push(Mutant { path, text, ..mutant });
        }
    }
    mutants.sort_by(|a, b| a.name.cmp(&b.name));
    match mutants.windows(2).find(|pair| pair[0].name == pair[1].name) {
        Some(pair) => Err(format!("two mutants have the name {}", pair[0].name).into()),
        None if mutants.is_empty() => Err(format!("{FOLDER} is empty").into()),
        None => Ok(mutants),
    }
}

/// The records of a file, without their seeds.
pub fn texts(file: &str) -> Vec<String> {
    file.split("\n\n").map(without_seeds).collect()
}

fn without_seeds(record: &str) -> String {
    Vec::from_iter(record.lines().filter(|line| !line.starts_with("seed "))).join("\n")
}

fn with_seed(file: &str, name: &str, check: &str, seed: u64) -> String {
    let (mut text, mut current) = (String::new(), "");
    let mut lines = file.lines().peekable();
    while let Some(line) = lines.next() {
        text.extend([line, "\n"]);
        if let Some((other, _)) = line.strip_prefix("mutant ").and_then(|rest| rest.split_once(": ")) {
            current = other;
        } else if current == name && line == check {
            lines.next_if(|next| next.starts_with("seed "));
            text += &format!("seed {seed}\n");
        }
    }
    text
}

fn parse(record: &str) -> Option<Mutant> {
    let (mut mutant, mut file) = (Mutant::default(), None);
    let split = |text: &str, at: &str| text.split_once(at).map(|(a, b)| (a.to_owned(), b.to_owned()));
    for line in record.lines() {
        match line.split_once(' ')? {
            ("mutant", rest) if mutant.name.is_empty() => mutant.name = split(rest, ": ")?.0,
            ("run", rest) => {
                let (kind, property) = split(rest, ": ")?;
                mutant.checks.push(Check::Run {
                    kind,
                    property,
                    seed: None,
                });
            }
            ("seed", number) => match mutant.checks.last_mut()? {
                Check::Run { seed: seed @ None, .. } if mutant.edits.is_empty() => {
                    *seed = Some(number.parse().ok().filter(|seed| (1..=SEEDS_MAX).contains(seed))?);
                }
                _ => return None,
            },
            (verb @ ("fails" | "passes"), rest) => {
                let (package, rest) = split(rest, " ")?;
                let (test, symptom) = match verb {
                    "fails" => split(&rest, ": ").map(|(test, symptom)| (test, Some(symptom)))?,
                    _ => (rest, None),
                };
                mutant.checks.push(Check::Test { package, test, symptom });
            }
            ("file", path) => file = Some(path),
            ("-", text) => mutant.edits.push(Edit {
                file: file?.to_owned(),
                text: text.to_owned(),
                replacement: String::new(),
            }),
            ("+", text) => mutant.edits.last_mut()?.replacement.extend([text, "\n"]),
            _ => return None,
        }
    }
    (!mutant.name.is_empty() && !mutant.checks.is_empty() && !mutant.edits.is_empty()).then_some(mutant)
}

/// Returns the changed files by path. In them, the variable `ISX_MUTANT` switches one mutant on.
pub fn apply(mutants: &[Mutant]) -> Result<BTreeMap<&str, String>> {
    let mut files = BTreeMap::new();
    for Mutant { name, edits, .. } in mutants {
        let is_on = format!("|| std::env::var(\"ISX_MUTANT\").is_ok_and(|name| name == {name:?})");
        let switch = format!("({{ static ON: std::sync::LazyLock<bool> = std::sync::LazyLock::new({is_on}); *ON }})");
        for Edit {
            file,
            text,
            replacement,
        } in edits
        {
            let original = fs::read_to_string(repository().join(file))
                .map_err(|error| format!("mutant {name}: {file}: {error}"))?;
            let source = files.entry(file.as_str()).or_insert(original);
            let found = matches(source, text);
            let [range] = &found[..] else {
                return Err(format!("mutant {name}: `{text}` occurs {} times in {file}", found.len()).into());
            };
            source.replace_range(
                range.clone(),
                &replacement.trim_end().replace("$on", &switch).replace("$text", text),
            );
        }
    }
    Ok(files)
}

/// Ignores white space, so that a record survives a change of indentation or line breaks.
fn matches(source: &str, text: &str) -> Vec<Range<usize>> {
    let dense = |text: &str| text.split_ascii_whitespace().collect::<String>();
    let offsets: Vec<usize> = (0..source.len())
        .filter(|&at| !source.as_bytes()[at].is_ascii_whitespace())
        .collect();
    dense(source)
        .match_indices(&dense(text))
        .map(|(at, found)| offsets[at]..offsets[at + found.len() - 1] + 1)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_text_matches_exactly_once() -> Result {
        apply(&read()?).map(drop)
    }

    const RECORD: &str = "mutant A: a\nrun Faults: S1 LIN\nrun Rot: panic\nfile a.rs\n- a\n+ $on\n";

    #[test]
    fn a_seed_is_stored_for_one_check_and_replaces_the_last() {
        let other = RECORD.replace("mutant A", "mutant AB");
        let file = format!("{other}\n{RECORD}");
        let stored = with_seed(&with_seed(&file, "A", "run Rot: panic", 3), "A", "run Rot: panic", 41);
        let record = RECORD.replace("panic\n", "panic\nseed 41\n");
        assert_eq!(stored, format!("{other}\n{record}"));
        assert_eq!(texts(&stored), texts(&file));
        let checks = parse(&record).unwrap().checks;
        assert!(matches!(
            checks[..],
            [Check::Run { seed: None, .. }, Check::Run { seed: Some(41), .. }]
        ));
    }

    #[test]
    fn a_seed_that_no_search_would_try_is_rejected() {
        for lines in [
            "seed 0",
            "seed 501",
            "seed x",
            "seed 1\nseed 2",
            "passes isx-sim a\nseed 1",
        ] {
            assert!(
                parse(&RECORD.replace("file", &format!("{lines}\nfile"))).is_none(),
                "{lines}"
            );
        }
    }

    #[test]
    fn a_text_that_is_missing_or_ambiguous_is_rejected() {
        for text in ["no such text", "workspace"] {
            let record = format!("mutant A: a\nrun Faults: S1 LIN\nfile Cargo.toml\n- {text}\n+ $on");
            let error = apply(&[parse(&record).unwrap()]).unwrap_err();
            assert!(error.to_string().contains("times in Cargo.toml"), "{error}");
        }
    }
}
