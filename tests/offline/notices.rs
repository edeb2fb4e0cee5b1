//! THIRD-PARTY-NOTICES.md names every crate that is built into the two programs, with its version and licence.
//! `ISX_UPDATE=1 cargo test --workspace --test offline` writes it anew.
use std::collections::{BTreeMap, BTreeSet};
use std::process::Command;

use serde_json::Value;

/// What cargo knows of all packages, and which of them the programs depend on.
fn metadata() -> Value {
    let output = Command::new(env!("CARGO"))
        .args(["metadata", "--format-version", "1", "--locked", "--offline"])
        .args(["--filter-platform", "x86_64-unknown-linux-gnu"])
        .current_dir(env!("CARGO_MANIFEST_DIR"))
        .output()
        .expect("cargo runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    serde_json::from_slice(&output.stdout).expect("JSON")
}

fn text<'v>(value: &'v Value, field: &str) -> &'v str {
    value[field].as_str().unwrap_or_default()
}

/// Packages that the programs are built with, without those that only tests need.
fn built(metadata: &Value) -> BTreeSet<String> {
    let nodes: BTreeMap<&str, &Value> = metadata["resolve"]["nodes"]
        .as_array()
        .expect("nodes")
        .iter()
        .map(|node| (text(node, "id"), node))
        .collect();
    let root = metadata["resolve"]["root"].as_str().expect("a root package");
    let mut found = BTreeSet::new();
    let mut open = vec![root];
    while let Some(id) = open.pop() {
        if !found.insert(id.to_owned()) {
            continue;
        }
        for dependency in nodes[id]["deps"].as_array().expect("dependencies") {
            let kinds = dependency["dep_kinds"].as_array().expect("kinds");
            if kinds.iter().any(|kind| kind["kind"] != "dev") {
                open.push(text(dependency, "pkg"));
            }
        }
    }
    found
}

fn notices() -> String {
    let metadata = metadata();
    let built = built(&metadata);
    let mut rows = BTreeSet::new();
    for package in metadata["packages"].as_array().expect("packages") {
        if !built.contains(text(package, "id")) || package["source"].is_null() {
            continue;
        }
        let (name, version) = (text(package, "name"), text(package, "version"));
        let license = text(package, "license");
        assert!(!license.is_empty(), "{name} {version} states no licence");
        rows.insert(format!(
            "| {name} | {version} | {license} | {} |\n",
            text(package, "repository")
        ));
    }
    format!(
        "# Third-party notices\n\n\
         The crates that `isxd` and `isxctl` are built with on Linux, their licences, and where their sources and full\n\
         licence texts are. Made by `ISX_UPDATE=1 cargo test --workspace --test offline`; a test compares it with Cargo.lock.\n\n\
         | crate | version | licence | repository |\n|---|---|---|---|\n{}",
        rows.into_iter().collect::<String>()
    )
}

#[test]
fn the_notices_name_what_is_built_in() {
    crate::check_generated("THIRD-PARTY-NOTICES.md", &notices());
}
