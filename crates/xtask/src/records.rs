//! Reads the records in `tests/mutants` and applies them to source text. `docs/internals/testing.md` has the format.
use std::collections::BTreeMap;
use std::fs;
use std::ops::Range;

use crate::Result;
use crate::cargo::repository;

#[derive(Default)]
pub struct Mutant {
    pub name: String,
    pub checks: Vec<Check>,
    edits: Vec<Edit>,
}

pub enum Check {
    /// Some seed of this kind of run breaks the property.
    Run { kind: String, property: String },
    /// The test fails and prints the symptom. Without a symptom, it must pass.
    Test {
        package: String,
        test: String,
        symptom: Option<String>,
    },
}

struct Edit {
    file: String,
    text: String,
    replacement: String,
}

pub fn read() -> Result<Vec<Mutant>> {
    let mut mutants = Vec::new();
    for entry in fs::read_dir(repository().join("tests/mutants"))? {
        let path = entry?.path();
        for record in fs::read_to_string(&path)?.split("\n\n") {
            mutants.push(parse(record).ok_or_else(|| format!("malformed record in {}:\n{record}", path.display()))?);
        }
    }
    mutants.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(mutants)
}

fn parse(record: &str) -> Option<Mutant> {
    let (mut mutant, mut file) = (Mutant::default(), None);
    let split = |text: &str, at: &str| text.split_once(at).map(|(a, b)| (a.to_owned(), b.to_owned()));
    for line in record.lines() {
        match line.split_once(' ')? {
            ("mutant", rest) if mutant.name.is_empty() => mutant.name = split(rest, ": ")?.0,
            ("run", rest) => {
                let (kind, property) = split(rest, ": ")?;
                mutant.checks.push(Check::Run { kind, property });
            }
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

    #[test]
    fn a_text_that_is_missing_or_ambiguous_is_rejected() {
        for text in ["no such text", "workspace"] {
            let record = format!("mutant A: a\nrun Faults: S1 LIN\nfile Cargo.toml\n- {text}\n+ $on");
            let error = apply(&[parse(&record).unwrap()]).unwrap_err();
            assert!(error.to_string().contains("times in Cargo.toml"), "{error}");
        }
    }
}
