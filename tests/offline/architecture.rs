//! Who may import whom. A node is a pure function with two drivers; it stays one because nothing in the core can reach
//! a clock, a thread, a file or a socket, and because the drivers do not know each other.
use std::path::{Path, PathBuf};

use isx::protocol::error::{Code, Proof};

/// A crate, which of our crates it may use, and what else it must not: cargo keeps it from what it does not depend on, this test
/// keeps its `Cargo.toml`, and a `clippy.toml` beside that keeps out clocks, files and chance.
struct Layer {
    folder: &'static str,
    uses: &'static [&'static str],
    never: &'static [&'static str],
}

/// What runs tasks, moves packets and writes files.
const OUTSIDE: &[&str] = &[
    "tokio",
    "quinn",
    "quinn-proto",
    "rustls",
    "redb",
    "rustix",
    "getrandom",
    "tracing",
];

const LAYERS: &[Layer] = &[
    Layer {
        folder: "src/protocol",
        uses: &[],
        never: &["tokio", "quinn", "quinn-proto", "rustls", "redb", "rustix", "tracing"],
    },
    Layer {
        folder: "crates/isx-durable",
        uses: &["isx-protocol"],
        never: OUTSIDE,
    },
    Layer {
        folder: "src/security",
        uses: &["isx-protocol", "isx-durable", "isx-text"],
        never: &["tokio", "redb"],
    },
    Layer {
        folder: "src/client/machine",
        uses: &["isx-protocol"],
        never: OUTSIDE,
    },
    Layer {
        folder: "src/client",
        uses: &[
            "isx-protocol",
            "isx-security",
            "isx-client-machine",
            "isx-derive",
            "isx-dial",
        ],
        never: &["redb", "raft"],
    },
    Layer {
        folder: "src/daemon/state",
        uses: &["isx-protocol"],
        never: &[
            "raft",
            "tokio",
            "quinn",
            "rustls",
            "redb",
            "rustix",
            "getrandom",
            "tracing",
        ],
    },
    Layer {
        folder: "src/daemon/placement",
        uses: &["isx-protocol"],
        never: OUTSIDE,
    },
    Layer {
        folder: "src/health",
        uses: &["isx-protocol", "isx-state"],
        never: OUTSIDE,
    },
    Layer {
        folder: "src/daemon/core",
        uses: &["isx-protocol", "isx-state", "isx-placement"],
        never: OUTSIDE,
    },
    Layer {
        folder: "src/daemon/store",
        uses: &["isx-protocol", "isx-durable", "isx-state"],
        never: &["tokio", "quinn"],
    },
    Layer {
        folder: "src/daemon/sim",
        uses: &[
            "isx-protocol",
            "isx-client-machine",
            "isx-state",
            "isx-core",
            "isx-store",
        ],
        never: OUTSIDE,
    },
    Layer {
        folder: "src/daemon",
        uses: &[
            "isx-protocol",
            "isx-security",
            "isx-state",
            "isx-core",
            "isx-health",
            "isx-store",
            "isx-dial",
            "isx-text",
            "isx-durable",
        ],
        never: &["clap"],
    },
    // `isxctl simulate` answers with the planner that the daemon runs, or it would predict something else.
    Layer {
        folder: "src/ctl",
        uses: &[
            "isx-protocol",
            "isx-security",
            "isx-client",
            "isx-state",
            "isx-placement",
            "isx-health",
            "isx-dial",
            "isx-durable",
            "isx-text",
            "isx-formats",
        ],
        never: &["redb", "quinn", "raft"],
    },
    Layer {
        folder: ".",
        uses: &["isx-protocol", "isx-security", "isx-client", "isx-daemon", "isx-ctl"],
        never: &[],
    },
];

/// What a crate depends on, tests aside.
fn dependencies(manifest: &str) -> Vec<String> {
    let manifest: toml::Table = manifest.parse().expect("a manifest");
    let names = manifest["dependencies"].as_table().expect("a table").keys();
    names.cloned().collect()
}

fn broken(layer: &Layer, manifest: &str) -> Vec<String> {
    let is_wrong = |name: &String| match name.starts_with("isx-") {
        true => !layer.uses.contains(&name.as_str()),
        false => layer.never.contains(&name.as_str()),
    };
    let wrong = dependencies(manifest).into_iter().filter(is_wrong);
    wrong
        .map(|name| format!("{}/Cargo.toml: `{name}` is not for this layer", layer.folder))
        .collect()
}

pub fn sources(under: &Path, found: &mut Vec<PathBuf>) {
    let Ok(folder) = std::fs::read_dir(under) else { return };
    let mut paths: Vec<PathBuf> = folder.map(|entry| entry.expect("a readable folder").path()).collect();
    paths.sort();
    for path in paths {
        if path.is_dir() {
            sources(&path, found);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            found.push(path);
        }
    }
}

/// Whether `line` has `word` in code, as a whole path and not as part of a longer name.
fn has(line: &str, word: &str) -> bool {
    let code = line.split("//").next().unwrap_or_default();
    code.match_indices(word).any(|(at, _)| {
        let is_name = |c: char| c.is_alphanumeric() || c == '_';
        let before = code[..at].chars().next_back();
        let after = code[at + word.len()..].chars().next();
        let goes_on = word.ends_with(is_name) && after.is_some_and(is_name);
        !before.is_some_and(is_name) && !goes_on
    })
}

#[test]
fn no_layer_uses_what_is_not_for_it() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let workspace = std::fs::read_to_string(root.join("Cargo.toml")).expect("readable");
    let workspace: toml::Table = workspace.parse().expect("a manifest");
    let members = workspace["workspace"]["members"].as_array().expect("a list");
    for member in members.iter().filter_map(|member| member.as_str()) {
        let is_known = member == "crates/*" || LAYERS.iter().any(|layer| layer.folder == member);
        assert!(is_known, "{member} is in no layer: add it to this table");
    }
    let mut found = Vec::new();
    for layer in LAYERS {
        let manifest = std::fs::read_to_string(root.join(layer.folder).join("Cargo.toml")).expect("readable");
        found.extend(broken(layer, &manifest));
    }
    assert!(found.is_empty(), "{}", found.join("\n"));
}

/// The modules of the core, lowest first. Each may import only from those before it.
const CORE: &str =
    "small_map config input event effect waiting waits turn latency shares cluster replica group control node";
/// The parts of `group`, in the same way. None of them may use the `ShardGroup` that owns them.
const GROUP: &str = "shards checkpoint recovery schemas handlers messages request changes integrity";

/// The lines in which a module of `folder` names, after `prefix`, anything but itself and the modules before it.
fn upward_imports(folder: &Path, prefix: &str, order: &str) -> Vec<String> {
    let (order, mut found): (Vec<&str>, _) = (order.split(' ').collect(), Vec::new());
    for (rank, module) in order.iter().enumerate() {
        let mut files = Vec::from_iter(Some(folder.join(format!("{module}.rs"))).filter(|file| file.exists()));
        sources(&folder.join(module), &mut files);
        assert!(!files.is_empty(), "{module} does not exist");
        // A unit test may use any layer.
        for file in files.iter().filter(|file| !file.ends_with("tests.rs")) {
            let text = std::fs::read_to_string(file).expect("a readable source");
            // `super` must not leave the module, or it would hide an import.
            let depth = file.strip_prefix(folder).expect("below it").components().count()
                - usize::from(file.ends_with("mod.rs"));
            let escape = "super::".repeat(depth);
            for line in text.lines().take_while(|line| *line != "mod tests {") {
                let code = line.split("//").next().unwrap_or_default();
                let is_upward = |rest: &str| {
                    !order[..=rank]
                        .iter()
                        .any(|lower| has(rest, lower) && rest.starts_with(lower))
                };
                if code.split(prefix).skip(1).any(is_upward) || code.contains(&escape) {
                    found.push(format!("{}: {line}", file.display()));
                }
            }
        }
    }
    found
}

#[test]
fn imports_in_the_core_run_one_way() {
    let core = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/daemon/core");
    for entry in std::fs::read_dir(&core).expect("a folder") {
        let path = entry.expect("a readable folder").path();
        let name = path.file_stem().expect("a name").to_string_lossy();
        assert!(
            has(CORE, &name) || has("lib tests Cargo clippy", &name),
            "{name} is in no layer"
        );
    }
    let mut found = upward_imports(&core, "crate::", CORE);
    found.extend(upward_imports(&core.join("group"), "crate::group::", GROUP));
    assert!(found.is_empty(), "{}", found.join("\n"));
    assert!(
        !upward_imports(&core, "crate::", "node group").is_empty(),
        "the check finds a wrong order"
    );
}

/// Cargo leaves out a feature that only dev-dependencies name when it builds programs.
#[test]
fn no_program_is_built_with_test_features() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    for layer in LAYERS {
        let manifest = std::fs::read_to_string(root.join(layer.folder).join("Cargo.toml")).expect("readable");
        let manifest: toml::Table = manifest.parse().expect("a manifest");
        let shared = manifest.get("workspace").and_then(|all| all.get("dependencies"));
        let default = manifest.get("features").and_then(|all| all.get("default"));
        for asked in [manifest.get("dependencies"), shared, default].into_iter().flatten() {
            let is_asked = ["\"planted\"", "\"test-host\"", "\"test-crashes\""]
                .iter()
                .any(|feature| asked.to_string().contains(feature));
            assert!(
                !is_asked,
                "{}/Cargo.toml: only tests may have planted bugs, the test host or test crashes",
                layer.folder
            );
        }
    }
}

/// The store parses redb's pages, so `cargo update` must not choose another version.
#[test]
fn the_version_of_redb_is_exact() {
    let manifest: toml::Table = include_str!("../../Cargo.toml").parse().expect("a manifest");
    let version = manifest["workspace"]["dependencies"]["redb"]["version"].as_str();
    assert!(version.is_some_and(|version| version.starts_with('=') && version.split('.').count() == 3));
}

/// A direct lookup tends to use one address only, and a direct write to standard error can block a node.
#[test]
fn names_and_standard_error_have_one_way_each() {
    let (src, mut found) = (Path::new(env!("CARGO_MANIFEST_DIR")).join("src"), Vec::new());
    sources(&src, &mut found);
    for path in found {
        let name = path.strip_prefix(&src).expect("below it").display().to_string();
        if name.contains("tests") || name.starts_with("daemon/sim") {
            continue;
        }
        let mut banned = vec!["lookup_host", "to_socket_addrs"];
        if !name.starts_with("ctl") {
            banned.extend(["print!", "println!", "eprint!", "eprintln!", "dbg!"]);
        }
        let text = std::fs::read_to_string(&path).expect("a readable source");
        for line in text.lines().take_while(|line| *line != "mod tests {") {
            assert!(!banned.iter().any(|word| has(line, word)), "{name}: {line}");
        }
    }
}

#[test]
fn a_wall_that_is_broken_is_found() {
    let core = LAYERS.iter().find(|layer| layer.folder == "src/daemon/core");
    let manifest = "[dependencies]\ntokio.workspace = true\nisx-store.workspace = true\nbytes.workspace = true\n";
    assert_eq!(broken(core.expect("a layer"), manifest).len(), 2);
}

/// Where else than in an entity's log codes are made that speak for all attempts at a write ([`Proof::Never`]), and why that is true.
const NEVER: &[(&str, &str)] = &[
    ("protocol/entity/activity.rs", "judges the content of a message alone"),
    (
        "protocol/entity/commit/check.rs",
        "judges the content of a commit alone",
    ),
    ("protocol/entity/timer.rs", "judges the content of a timer alone"),
    ("protocol/rpc/inbox.rs", "judges the content of a call or a reply alone"),
    ("protocol/syntax.rs", "rewords a refusal of a document's content"),
    ("core/group/request/admit.rs", "judges the content of a write alone"),
    ("core/control/conductor/orders.rs", OPERATORS),
    ("state/directory/access.rs", OPERATORS),
    ("state/directory/birth.rs", OPERATORS),
    ("state/directory/catalog.rs", OPERATORS),
    ("state/directory/mod.rs", OPERATORS),
    ("state/directory/dropping.rs", OPERATORS),
    ("state/directory/nodes.rs", OPERATORS),
    ("state/directory/tokens.rs", OPERATORS),
    ("state/directory/users.rs", OPERATORS),
    (
        "state/backup/in_place/mod.rs",
        "reads the answer to an operator's request, and creates no refusal",
    ),
    ("state/history/read.rs", "answers a read, which changes nothing"),
    ("daemon/http/entity.rs", "answers a read, which changes nothing"),
    (
        "protocol/entity/outcome.rs",
        "names a code of messages, not of requests",
    ),
    ("core/group/request/rebuild.rs", "answers a read, which changes nothing"),
    (
        "daemon/http/batch.rs",
        "marks the outcome unknown if the caller gave the key",
    ),
    (
        "daemon/http/condition.rs",
        "answers a read, or judges a header that no version can match",
    ),
    (
        "daemon/http/details.rs",
        "answers a read, and marks the write's outcome unknown",
    ),
    ("daemon/http/history.rs", "answers a read, which changes nothing"),
    ("protocol/rpc/workflow.rs", "judges the length of a value alone"),
    (
        "daemon/http/workflow.rs",
        "answers a read, and marks a start's outcome unknown",
    ),
    (
        "daemon/shell/driver/surroundings.rs",
        "refuses to skip time, which is not remembered",
    ),
    (
        "cluster/access/redact.rs",
        "changes only the text of the entity's own refusal",
    ),
    ("conductor/jobs.rs", "reads a refusal, and makes none"),
    ("state/job/mod.rs", "lists the entity's own refusal"),
    ("state/job/undo.rs", "lists the entity's own refusal"),
    ("daemon/http/inbox.rs", "reports an outcome from the entity's log"),
    ("daemon/http/problem.rs", "gives each code its status"),
    ("daemon/shell/gateway/caller.rs", "judges the length of a body alone"),
];
const OPERATORS: &str =
    "answers operators, whose requests are not remembered: a refusal counts for its own attempt only";

/// Only the entity's log knows what became of other attempts at a write.
#[test]
fn who_speaks_for_all_attempts_can_know_of_them() {
    let mut found = Vec::new();
    for part in [
        "protocol",
        "daemon/state",
        "daemon/core",
        "daemon/http",
        "daemon/shell",
        "security",
    ] {
        let part = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("src").join(part);
        sources(&part, &mut found);
    }
    let never = Code::ALL.iter().filter(|code| code.proof() == Proof::Never);
    let never: Vec<String> = never.map(|code| format!("Code::{code:?}")).collect();
    let mut made = std::collections::BTreeSet::new();
    for path in found {
        let name = path.display().to_string();
        if name.contains("/state/entity/")
            || name.contains("/state/testing/")
            || name.contains("/state/apply/stale/")
            || name.contains("/tests")
            || name.ends_with("_tests.rs")
        {
            continue;
        }
        let text = std::fs::read_to_string(&path).expect("a readable source");
        let code = text.split("\nmod tests {").next().unwrap_or_default();
        for line in code.lines().filter(|line| never.iter().any(|code| has(line, code))) {
            let known = NEVER.iter().find(|(file, _)| name.ends_with(file));
            let (file, _) = known.unwrap_or_else(|| panic!("{name} can't know of other attempts: {}", line.trim()));
            made.insert(file);
        }
    }
    assert_eq!(made.len(), NEVER.len(), "some make none any more: {made:?} are left");
}

/// A change that no program for people asks for is a step that nodes take. It is for nodes only, or an operator who makes it by
/// hand leaves out what the operation around it checks.
#[test]
fn every_change_that_no_program_asks_for_is_for_nodes_only() {
    use isx::protocol::message::Role;
    use isx::protocol::request::Request;
    use isx::protocol::sample::Sampler;

    let src = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("src");
    let mut files = Vec::new();
    // isxctl shares its backup procedures with the simulator.
    for of in ["ctl", "client", "typed", "daemon/state/backup"] {
        sources(&src.join(of), &mut files);
    }
    files.extend(["protocol/rpc/ask.rs", "protocol/cluster/edit.rs"].map(|file| src.join(file)));
    let texts: Vec<String> = files
        .iter()
        .map(|path| std::fs::read_to_string(path).expect("readable"))
        .collect();
    let requests = Sampler::new(1).variants::<Request>();
    assert_eq!(requests.len(), Request::CALLS.len());
    let mut steps = 0;
    for mut sample in requests {
        // A program only tries a job's batch.
        if let Request::JobBatch(batch) = &mut sample.value {
            batch.is_dry_run = true;
        }
        let needle = format!("Request::{}", sample.variant);
        let asks = |line: &str| has(line, &needle) && !line.contains("matches!");
        let is_asked = texts.iter().any(|text| text.lines().any(asks));
        let role = sample.value.role();
        match role {
            Role::Node => {
                steps += 1;
                assert!(
                    !is_asked,
                    "{}: a program asks for it, and only nodes may",
                    sample.variant
                );
            }
            Role::Writer | Role::Admin => {
                assert!(is_asked, "{}: {role:?} may ask it and no program does", sample.variant)
            }
            Role::Nobody | Role::Viewer => {}
        }
    }
    assert!(steps > 0);
}
