//! The scratch copy of the source in `target/mutants`. It has all mutants, and `ISX_MUTANT` switches one of them on.
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use crate::cargo::{SIM, UNIFIED, build_tests, command, repository};
use crate::mutants::SIMULATOR;
use crate::records::{self, Mutant};
use crate::{Result, git};

pub struct Tree {
    folder: PathBuf,
    programs: Vec<PathBuf>,
    /// Another run would replace the programs with those of other content.
    _lock: File,
}

impl Tree {
    pub fn write(mutants: &[Mutant]) -> Result<Self> {
        let folder = repository().join("target/mutants");
        fs::create_dir_all(&folder)?;
        let lock = File::open(&folder)?;
        lock.try_lock()
            .map_err(|error| format!("cannot lock target/mutants; is another run using it? {error}"))?;
        write_files(&folder, mutants)?;
        Ok(Self {
            folder,
            programs: Vec::new(),
            _lock: lock,
        })
    }

    /// Builds the optimized simulator and the other packages' unit tests at the same time. The first keeps only one core busy.
    pub fn build<'a>(mut self, packages: impl Iterator<Item = &'a str>) -> Result<Arc<Self>> {
        let mut packages = BTreeSet::from_iter(packages);
        let mut selections = Vec::from_iter(packages.remove(SIMULATOR).then(|| SIM.to_owned()));
        if !packages.is_empty() {
            selections.push(format!("{UNIFIED} --lib -p {}", Vec::from_iter(packages).join(" -p ")));
        }
        std::thread::scope(|scope| -> Result {
            let builds = (selections.iter()).map(|selection| scope.spawn(|| build_tests(&self.folder, selection)));
            for build in Vec::from_iter(builds) {
                self.programs.extend(build.join().expect("no thread panics")?);
            }
            Ok(())
        })?;
        Ok(Arc::new(self))
    }

    /// Runs a package's test program with one mutant, or with none if the name is empty. After `limit`, it exits with 124.
    pub fn command(&self, package: &str, mutant: &str, limit: Duration) -> Result<Command> {
        let prefix = package.replace(SIMULATOR, "sim").replace('-', "_") + "-";
        let is_its = |path: &&PathBuf| {
            path.file_name()
                .is_some_and(|name| name.to_string_lossy().starts_with(&prefix))
        };
        let program = self.programs.iter().find(is_its).ok_or("cargo built no test program")?;
        // To `timeout`, zero means no limit.
        let mut command = command("timeout", &format!("--foreground {}", limit.as_secs() + 1));
        command.arg(program).env("ISX_MUTANT", mutant);
        Ok(command)
    }
}

/// Writes only the files that differ, so that cargo can reuse its last build.
fn write_files(tree: &Path, mutants: &[Mutant]) -> Result {
    let mut mutated = records::apply(mutants)?;
    let mut files = git::files()?;
    files.retain(|file| repository().join(file).is_file());
    let index = tree.join(".files");
    for file in fs::read_to_string(&index).unwrap_or_default().split('\0') {
        if !files.contains(file) && tree.join(file).is_file() {
            fs::remove_file(tree.join(file))?;
        }
    }
    fs::write(index, Vec::from_iter(files.iter().cloned()).join("\0"))?;
    for file in &files {
        let content = match mutated.remove(file.as_str()) {
            Some(text) => text.into_bytes(),
            None => fs::read(repository().join(file))?,
        };
        let path = tree.join(file);
        if !fs::read(&path).is_ok_and(|old| old == content) {
            fs::create_dir_all(path.parent().expect("a file is in a folder"))?;
            fs::write(path, content)?;
        }
    }
    Ok(())
}
