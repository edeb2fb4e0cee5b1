//! The programs of an earlier release, as `cargo xtask sweep upgrade` builds them.
use std::path::PathBuf;

use super::repository;

pub struct Release {
    folder: PathBuf,
}

impl Release {
    /// `name` is the release's commit. Panics if the release has not been built.
    pub fn named(name: &str) -> Self {
        let root = std::env::var_os("ISX_RELEASES").map_or_else(|| repository("target/releases"), PathBuf::from);
        let folder = std::path::absolute(root.join(name)).expect("a path");
        assert!(
            folder.join("isxd").exists(),
            "{} has no isxd; run `cargo xtask sweep upgrade`",
            folder.display()
        );
        Self { folder }
    }

    /// The path of `isxd`, `isxctl`, `examples/PROGRAM`, or a file of the checkout in `source/`.
    pub fn path(&self, name: &str) -> PathBuf {
        self.folder.join(name)
    }

    /// Makes a sandbox's script use this release's `isxd` and `isxctl`.
    pub fn script(&self, script: &str) -> String {
        let folder = self.folder.display().to_string().replace('\'', r"'\''");
        format!("PATH='{folder}':$PATH\n{script}")
    }
}
