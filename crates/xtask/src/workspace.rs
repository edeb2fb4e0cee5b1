//! The packages of the workspace and their dependencies on each other, as the manifests declare them.
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use serde_json::Value;

use crate::Result;
use crate::cargo::{cargo, output};

pub struct Workspace(BTreeMap<String, Package>);

struct Package {
    /// Relative to the repository.
    folder: String,
    dependencies: Vec<String>,
    dev_dependencies: Vec<String>,
    has_unit_tests: bool,
}

impl Workspace {
    pub fn read() -> Result<Self> {
        let metadata = output(&mut cargo("metadata --format-version 1 --no-deps"))?;
        Ok(Self::parse(&serde_json::from_str(&metadata)?).ok_or("cargo printed metadata of an unknown form")?)
    }

    fn parse(metadata: &Value) -> Option<Self> {
        let mut packages = BTreeMap::new();
        for package in metadata["packages"].as_array()? {
            let folder = Path::new(package["manifest_path"].as_str()?).parent()?;
            let folder = folder.strip_prefix(metadata["workspace_root"].as_str()?).ok()?;
            let all = package["dependencies"].as_array()?;
            let names = |dev| {
                let chosen = all.iter().filter(|other| (other["kind"] == "dev") == dev);
                Vec::from_iter(chosen.filter_map(|other| other["name"].as_str().map(String::from)))
            };
            let is_tested_library = |target: &Value| {
                target["test"] == true && matches!(target["kind"][0].as_str(), Some("lib" | "proc-macro"))
            };
            let parsed = Package {
                // The package at the root shares its folder with everything else.
                folder: Some(folder.to_str()?)
                    .filter(|folder| !folder.is_empty())
                    .unwrap_or("src")
                    .into(),
                dependencies: names(false),
                dev_dependencies: names(true),
                has_unit_tests: package["targets"].as_array()?.iter().any(is_tested_library),
            };
            packages.insert(package["name"].as_str()?.to_owned(), parsed);
        }
        Some(Self(packages))
    }

    fn package(&self, name: &str) -> Result<&Package> {
        let unknown = || {
            let names = Vec::from_iter(self.0.keys().map(String::as_str));
            format!("`{name}` is not a package; choose from {}", names.join(", ")).into()
        };
        self.0.get(name).ok_or_else(unknown)
    }

    /// Whether `cargo test --lib` has anything to build.
    pub fn has_unit_tests(&self, name: &str) -> Result<bool> {
        Ok(self.package(name)?.has_unit_tests)
    }

    /// The package with the innermost folder around a path.
    pub fn owner(&self, path: &str) -> Option<&str> {
        let around = self
            .0
            .iter()
            .filter(|(_, package)| Path::new(path).starts_with(&package.folder));
        Some(around.max_by_key(|(_, package)| package.folder.len())?.0)
    }

    /// The packages of the workspace that are compiled for the tests of `names`.
    pub fn needed_by(&self, names: &[&str]) -> Result<BTreeSet<&str>> {
        let mut open = names.to_vec();
        for name in names {
            open.extend(self.package(name)?.dev_dependencies.iter().map(String::as_str));
        }
        let mut needed = BTreeSet::new();
        while let Some(name) = open.pop() {
            if let Some((name, package)) = self.0.get_key_value(name)
                && needed.insert(name.as_str())
            {
                open.extend(package.dependencies.iter().map(String::as_str));
            }
        }
        Ok(needed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_innermost_package_owns_a_path() -> Result {
        let workspace = Workspace::read()?;
        for (path, owner) in [
            ("src/daemon/store/lib.rs", Some("isx-store")),
            ("src/daemon/storefront.rs", Some("isx-daemon")),
            ("src/lib.rs", Some("isx")),
            ("README.md", None),
        ] {
            assert_eq!(workspace.owner(path), owner, "{path}");
        }
        Ok(())
    }

    #[test]
    fn only_the_tested_package_needs_its_dev_dependencies() -> Result {
        let workspace = Workspace::read()?;
        assert!(workspace.needed_by(&["isx-protocol"])?.contains("isx-property"));
        let needed = workspace.needed_by(&["isx-client-machine"])?;
        assert!(needed.contains("isx-protocol") && !needed.contains("isx-property"));
        Ok(())
    }
}
