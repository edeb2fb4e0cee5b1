//! The folder of one release, and the comparison of its facts with this build's. A fact is one line of text.
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The starts of facts that no longer hold on purpose. The changelog has the upgrade step of each.
const BREAKS: [&str; 2] = [
    // It starts a job, which a viewer may not do.
    "index rebuild, situation 9: ",
    // The entity has messages in its inbox, so the erasure is refused.
    "45 DELETE /v1/desk/d-2/history ",
];

pub struct Release(PathBuf);

impl Release {
    /// Every release with a folder. be0e491 has none: its stores are converted, and are in `data/`.
    pub fn all() -> Vec<Self> {
        let folders = fs::read_dir(repository("tests/compat/releases")).expect("the releases");
        let all: Vec<Self> = folders.map(|entry| Self(entry.expect("a folder").path())).collect();
        assert!(!all.is_empty(), "no release is recorded");
        all
    }

    /// The one release whose nodes and clients this build talks to.
    pub fn previous() -> Self {
        Self(repository("tests/compat/releases/25c77517"))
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

    /// From 0.3.0 on, a release's documented interfaces are pinned. Of earlier releases, only the stored data is.
    pub fn is_since_0_3(&self) -> bool {
        !["bbddf4b", "6edffc8"].contains(&&*self.name())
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
        self.check_by(file, current, str::to_owned);
    }

    /// The same, but compares only the part of each fact that `pinned` returns.
    pub fn check_by(&self, file: &str, current: &[String], pinned: fn(&str) -> String) {
        let known: BTreeSet<String> = current.iter().map(|fact| pinned(fact)).collect();
        let mut lost = self.lines(file);
        lost.retain(|fact| !known.contains(&pinned(fact)) && !BREAKS.iter().any(|start| fact.starts_with(start)));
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

/// The stores of an unpacked `node.tar.gz`, one for each lane, with the prefix of their lines in `rows.txt`.
pub fn stores_of(home: &Path) -> Vec<(String, PathBuf)> {
    let data = home.join("c/n1/data");
    let lanes = (1..).map(|lane| (format!("lane {lane}: "), data.join(format!("lanes/{lane}"))));
    let lanes = lanes.take_while(|(_, store)| store.exists());
    [(String::new(), data.clone())].into_iter().chain(lanes).collect()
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
