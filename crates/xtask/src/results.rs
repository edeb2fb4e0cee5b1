//! The file that records which parts of the sweep passed, and on what content.
use std::collections::BTreeMap;

use crate::{Result, file};

pub const FILE: &str = "tests/sweep.txt";
const HEADER: &str = "\
# Written by `cargo xtask sweep`; docs/internals/testing.md explains it.
# AREA PROFILE RESULT COMMIT INPUTS SECONDS PART
";

/// An area, and the profile that it is built with.
pub type Suite<'a> = (&'a str, &'a str);

#[derive(Clone, Debug, PartialEq)]
pub struct Run {
    pub passed: bool,
    /// Ends with `-dirty` if the working tree differed from the commit.
    pub commit: String,
    pub inputs: u64,
    pub seconds: u64,
}

/// The last run of each part, by area, profile and part.
#[derive(Default, Debug, PartialEq)]
pub struct Results(BTreeMap<[String; 3], Option<Run>>);

impl Results {
    pub fn read() -> Result<Self> {
        Self::parse(&file::read(FILE)?)
    }

    pub fn update(change: impl FnOnce(&mut Self)) -> Result {
        file::update(FILE, |text| {
            let mut results = Self::parse(text)?;
            change(&mut results);
            Ok(results.text())
        })
    }

    fn parse(text: &str) -> Result<Self> {
        let mut results = Self::default();
        for (line, number) in text
            .lines()
            .zip(1..)
            .filter(|(line, _)| !line.is_empty() && !line.starts_with('#'))
        {
            if line.starts_with("<<<<<<<") {
                return Err(format!("{FILE}:{number}: a merge conflict; keep either side of it").into());
            }
            let damaged = |why| format!("{FILE}:{number}: {why}; delete the line, or the file to start over");
            let (key, run) = parse_line(line).ok_or_else(|| damaged("malformed line"))?;
            if results.0.insert(key, run).is_some() {
                return Err(damaged("the part is listed twice").into());
            }
        }
        Ok(results)
    }

    fn text(&self) -> String {
        let lines = self.0.iter().map(|([area, profile, part], run)| match run {
            Some(run) => {
                let result = if run.passed { "passed" } else { "failed" };
                let (commit, inputs, seconds) = (&run.commit, run.inputs, run.seconds);
                format!("{area} {profile} {result} {commit} {inputs:016x} {seconds} {part}\n")
            }
            None => format!("{area} {profile} never - - - {part}\n"),
        });
        HEADER.to_owned() + &String::from_iter(lines)
    }

    pub fn profiles<'a>(&'a self, area: &str) -> impl Iterator<Item = &'a str> {
        self.0
            .keys()
            .filter(move |key| key[0] == area)
            .map(|key| key[1].as_str())
    }

    pub fn parts(&self, (area, profile): Suite) -> Vec<String> {
        let keys = self.0.keys().filter(|key| key[0] == area && key[1] == profile);
        keys.map(|key| key[2].clone()).collect()
    }

    pub fn last_run(&self, suite: Suite, part: &str) -> Option<&Run> {
        self.0.get(&key(suite, part))?.as_ref()
    }

    /// Adds the parts that are new, and forgets those that no longer exist.
    pub fn set_parts(&mut self, suite: Suite, parts: &[String]) {
        self.0
            .retain(|[area, profile, part], _| (area.as_str(), profile.as_str()) != suite || parts.contains(part));
        for part in parts {
            self.0.entry(key(suite, part)).or_default();
        }
    }

    pub fn set_run(&mut self, suite: Suite, part: &str, run: Run) {
        self.0.insert(key(suite, part), Some(run));
    }
}

fn key((area, profile): Suite, part: &str) -> [String; 3] {
    [area, profile, part].map(String::from)
}

fn parse_line(line: &str) -> Option<([String; 3], Option<Run>)> {
    let [area, profile, result, commit, inputs, seconds, part] = Vec::from_iter(line.splitn(7, ' ')).try_into().ok()?;
    let run = match result {
        "never" => None,
        "passed" | "failed" => Some(Run {
            passed: result == "passed",
            commit: commit.to_owned(),
            inputs: u64::from_str_radix(inputs, 16).ok()?,
            seconds: seconds.parse().ok()?,
        }),
        _ => return None,
    };
    Some((key((area, profile), part), run))
}

#[cfg(test)]
mod tests {
    use super::*;

    const LINES: &str = "\
cluster fast passed 0123abcd 00000000000000ff 7 kills
cluster sweep failed 0123abcd-dirty 00000000000000ff 0 kills
cluster sweep never - - - a name with spaces
";

    #[test]
    fn the_text_is_sorted_and_reads_back() -> Result {
        let results = Results::parse(LINES)?;
        let lines = Vec::from_iter(LINES.lines());
        assert_eq!(
            results.text(),
            format!("{HEADER}{}\n{}\n{}\n", lines[0], lines[2], lines[1])
        );
        assert_eq!(Results::parse(&results.text())?, results);
        Ok(())
    }

    #[test]
    fn a_new_list_of_parts_changes_only_its_own_suite() -> Result {
        let (mut results, suite) = (Results::parse(LINES)?, ("cluster", "sweep"));
        let parts = ["kills", "new"].map(String::from);
        results.set_parts(suite, &parts);
        assert_eq!(results.parts(suite), parts);
        assert!(results.last_run(suite, "kills").is_some() && results.last_run(suite, "new").is_none());
        assert_eq!(results.parts(("cluster", "fast")), ["kills"]);
        Ok(())
    }

    #[test]
    fn a_damaged_line_is_named() {
        for line in [
            "<<<<<<< HEAD",
            "sim sweep passed 0123abcd 00ff",
            "sim sweep passed - - - part",
            "sim sweep good 0123abcd 00ff 1 part",
            "cluster fast never - - - kills",
        ] {
            let error = Results::parse(&format!("{LINES}{line}\n")).unwrap_err();
            assert!(error.to_string().starts_with("tests/sweep.txt:4: "), "{error}");
        }
    }
}
