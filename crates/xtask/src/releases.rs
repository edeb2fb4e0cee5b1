//! Builds the earlier releases from the repository's history, for the upgrade tests.
use std::fs;
use std::path::{Path, PathBuf};

use crate::Result;
use crate::cargo::{cargo, execute, export, repository};

/// The commit of each release.
const RELEASES: [&str; 4] = ["be0e491", "bbddf4b", "6edffc8", "25c77517"];

/// The examples that the tests run, in each release that has them.
const EXAMPLES: [&str; 3] = ["examples/quickstart", "examples/typed", "examples/worker"];

/// `isxd` is installed last, so its presence marks a complete release.
const PROGRAMS: [&str; 2] = ["isxctl", "isxd"];

/// Builds the releases that are missing, and returns the folder that holds them all.
pub fn build_all() -> Result<PathBuf> {
    let root = match std::env::var_os("ISX_RELEASES") {
        Some(root) => std::path::absolute(root)?,
        None => repository().join("target/releases"),
    };
    // The releases share most of their dependencies, and are built one after the other.
    let target = root.join("isx-release-build");
    for name in RELEASES {
        if !root.join(name).join("isxd").exists() {
            build(name, &root.join(name), &target)?;
        }
    }
    if target.exists() {
        fs::remove_dir_all(target)?;
    }
    Ok(root)
}

fn build(name: &str, folder: &Path, target: &Path) -> Result {
    let source = folder.join("source");
    export(name, &source).map_err(|error| format!("{error}; a shallow clone needs `git fetch --unshallow`"))?;
    let mut build = cargo("build --release --locked -p isx --bins --examples --target-dir");
    // The tests check what the old programs do, not how fast they are.
    let faster = [
        ("CARGO_PROFILE_RELEASE_OPT_LEVEL", "0"),
        ("CARGO_PROFILE_RELEASE_LTO", "off"),
        ("CARGO_PROFILE_RELEASE_DEBUG", "false"),
    ];
    execute(build.arg(target).current_dir(&source).envs(faster))?;
    fs::create_dir_all(folder.join("examples"))?;
    let is_released = |example: &&str| source.join(example).with_extension("rs").exists();
    for program in EXAMPLES.into_iter().filter(is_released).chain(PROGRAMS) {
        fs::rename(target.join("release").join(program), folder.join(program))?;
    }
    Ok(())
}
