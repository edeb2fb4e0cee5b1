//! The folder of one release, and the comparison of its facts with this build's. A fact is one line of text.
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;

pub struct Release(PathBuf);

impl Release {
    /// be0e491. Its stored and peer formats are not the current ones, so only its interfaces for programs are recorded.
    pub fn first() -> Self {
        Self(repository("tests/compat/releases/be0e491"))
    }

    /// The fully recorded releases: all but the first.
    pub fn all() -> Vec<Self> {
        let folders = fs::read_dir(repository("tests/compat/releases")).expect("the releases");
        let mut all: Vec<Self> = folders.map(|entry| Self(entry.expect("a folder").path())).collect();
        // The checks of signatures and private types need files that 25c77517 does not have.
        all.retain(|release| release.0 != Self::first().0 && release.name() != "25c77517");
        assert!(!all.is_empty(), "no release is recorded");
        all
    }

    pub fn to_record() -> Self {
        let name = std::env::var("ISX_RELEASE").expect("ISX_RELEASE names the release to record");
        let folder = repository("tests/compat/releases").join(name);
        fs::create_dir_all(&folder).expect("a folder");
        Self(folder)
    }

    pub fn name(&self) -> String {
        self.0.file_name().expect("a name").display().to_string()
    }

    /// Workers came after bbddf4b.
    pub fn has_workers(&self) -> bool {
        self.name() != "bbddf4b"
    }

    pub fn path(&self, file: &str) -> PathBuf {
        self.0.join(file)
    }

    pub fn lines(&self, file: &str) -> Vec<String> {
        let lines: Vec<String> = read(self.path(file)).lines().map(str::to_owned).collect();
        assert!(!lines.is_empty(), "{}/{file} is empty", self.name());
        lines
    }

    /// The only function that writes to a release's folder. Panics if the file exists.
    pub fn create(&self, file: &str, content: &[u8]) {
        let written = File::create_new(self.path(file)).and_then(|mut new| new.write_all(content));
        written.unwrap_or_else(|error| panic!("cannot record {}/{file}: {error}", self.name()));
    }

    pub fn record(&self, file: &str, facts: &[String]) {
        self.create(file, (facts.join("\n") + "\n").as_bytes());
    }

    /// Panics unless each fact in the file is among the current ones.
    pub fn check(&self, file: &str, current: &[String]) {
        let known: BTreeSet<&String> = current.iter().collect();
        let mut lost = self.lines(file);
        lost.retain(|fact| !known.contains(fact));
        let show = |fact: &String| {
            let shared = |other: &&String| other.bytes().zip(fact.bytes()).take_while(|(a, b)| a == b).count();
            let closest = current.iter().max_by_key(shared).map_or("", String::as_str);
            format!("released: {fact}\n closest: {closest}\n")
        };
        assert!(
            lost.is_empty(),
            "{} lines of {}/{file} no longer hold. Change the code, not the file: see docs/internals/formats.md.\n{}",
            lost.len(),
            self.name(),
            lost.iter().take(5).map(show).collect::<String>()
        );
    }
}

pub fn repository(path: impl AsRef<Path>) -> PathBuf {
    let mut folders = Path::new(env!("CARGO_MANIFEST_DIR")).ancestors();
    folders
        .find(|folder| folder.join("Cargo.lock").exists())
        .expect("the workspace")
        .join(path)
}

/// Reads a file. A relative path starts at the repository's root.
pub fn read(path: impl AsRef<Path>) -> String {
    let path = repository(path);
    fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// The lines of a file in `inputs/`, without comments and empty lines.
pub fn input(file: &str) -> Vec<String> {
    let text = read(format!("tests/compat/inputs/{file}"));
    let lines = text.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    lines.map(str::to_owned).collect()
}

/// The standard output of a command that must succeed.
pub fn output(command: &mut Command) -> Vec<u8> {
    let output = command.output().unwrap_or_else(|error| panic!("{command:?}: {error}"));
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{command:?}: {}\n{errors}", output.status);
    output.stdout
}

pub fn hex(bytes: &[u8]) -> String {
    bytes
        .iter()
        .flat_map(|byte| [byte >> 4, byte & 15])
        .filter_map(|digit| char::from_digit(digit.into(), 16))
        .collect()
}

pub fn unhex(text: &str) -> Vec<u8> {
    let byte = |at| u8::from_str_radix(&text[at..at + 2], 16).expect("hexadecimal");
    (0..text.len()).step_by(2).map(byte).collect()
}

#[test]
fn additions_pass_and_nothing_else_does() {
    let folder = tempfile::tempdir().expect("a folder");
    let release = Release(folder.path().to_owned());
    let facts = |text: &str| text.split(' ').map(str::to_owned).collect::<Vec<_>>();
    release.record("facts", &facts("a=1 b=2"));
    assert!(std::panic::catch_unwind(|| release.record("facts", &facts("a=1"))).is_err());
    let passes = |text| std::panic::catch_unwind(|| release.check("facts", &facts(text))).is_ok();
    assert!(passes("a=1 c=3 b=2"));
    assert!(!passes("a=1"));
    assert!(!passes("a=1 b=3"));
}
