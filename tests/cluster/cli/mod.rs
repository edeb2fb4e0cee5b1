//! `isxctl` as its users see it: tests/cli/*.txt hold command lines and what they print, run against real clusters.
//!
//! In a file, `$ ` begins a command for bash; what follows is its standard output, then its standard error with `! ` before
//! each line, then its exit code unless that is 0. What differs from run to run (ids, times, sizes) is written `<...>`.
//! `ISX_UPDATE=1 cargo test --workspace --test cluster cli::` writes the files anew; the difference is reviewed like code.
//! Commands may call the functions of `tests/support/prelude.sh`.
//! The same commands are run once more for JSON, which docs/reference/schemas describes.

mod documents;
mod schema;
mod steady;

use steady::steady;

use crate::support::{Sandbox, is_update, repository};

/// The state in which a script starts.
fn sandbox_for(name: &str) -> Sandbox {
    if name == "alone.txt" {
        return Sandbox::empty();
    }
    let home = Sandbox::with_nodes(3, "");
    home.sh(r#"cp "$REPO"/examples/schemas/*.toml .; settle"#);
    home
}

/// Runs a file's commands and compares what they print.
fn check(name: &str) {
    let home = sandbox_for(name);
    let file = repository("tests/cli").join(name);
    let wanted = std::fs::read_to_string(&file).expect("the file");
    let mut found = String::new();
    for line in wanted.lines() {
        if let Some(command) = line.strip_prefix("$ ") {
            found += &format!("{line}\n{}", transcript(&home, command));
        } else if line.starts_with('#') {
            found += &format!("\n{line}\n");
        }
    }
    let found = found.trim_start().to_owned();
    if is_update() {
        std::fs::write(&file, found).expect("writable");
        return;
    }
    let difference = wanted.lines().zip(found.lines()).position(|(a, b)| a != b);
    let context = |text: &str, at: usize| {
        text.lines()
            .skip(at.saturating_sub(4))
            .take(9)
            .collect::<Vec<_>>()
            .join("\n")
    };
    if let Some(at) = difference {
        let (wanted, found) = (context(&wanted, at), context(&found, at));
        panic!("wanted\n{wanted}\n\nfound\n{found}\nat {name}:{}", at + 1);
    }
    assert_eq!(wanted, found, "{name}");
}

fn transcript(home: &Sandbox, command: &str) -> String {
    let output = home.run(command);
    let mut text = steady(home, &output.out);
    for line in steady(home, &output.err).lines() {
        text += &format!("! {line}\n");
    }
    if output.code != 0 {
        text += &format!("[exit {}]\n", output.code);
    }
    text
}

#[test]
fn a_command_line_without_a_cluster() {
    check("alone.txt");
}

#[test]
fn entities_and_lists() {
    check("entities.txt");
}

#[test]
fn changes_and_history() {
    check("watch.txt");
}

#[test]
fn commits_and_pools() {
    check("commits.txt");
}

#[test]
fn handlers_and_timers() {
    check("handlers.txt");
}

#[test]
fn workflows() {
    check("workflows.txt");
}

#[test]
fn hashed_keys() {
    check("hashed.txt");
}

#[test]
fn queries() {
    check("queries.txt");
}

#[test]
fn schemas_and_children() {
    check("schemas.txt");
}

#[test]
fn what_entities_have_with_one_another() {
    check("activities.txt");
}

#[test]
fn plans_rules_and_settings() {
    check("operator.txt");
}

#[test]
#[ignore = "slow"]
fn rebalancing_and_manual_placement() {
    check("placement.txt");
}

#[test]
fn a_cluster_in_trouble() {
    check("trouble.txt");
}

#[test]
fn upgrades_chosen_ids_and_exact_totals() {
    check("upgrade.txt");
}
