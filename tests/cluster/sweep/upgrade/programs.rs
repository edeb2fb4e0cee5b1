//! The commands and the compiled programs of the previous release work against a cluster that was upgraded and finalized.
use std::fs;

use super::PREVIOUS;
use crate::support::{Release, Sandbox, repository};

/// Three nodes that the previous release founded and that now run this build. Scripts have the functions of `finalized.sh`.
pub struct Finalized {
    home: Sandbox,
    preamble: String,
}

impl Finalized {
    /// `isxctl` is `old` or `new`.
    pub fn with_isxctl(isxctl: &str) -> Self {
        let (home, old) = (Sandbox::empty(), Release::named(PREVIOUS).path(""));
        let [a, b, c, spare] = [(); 4].map(|()| home.address());
        let preamble = format!(
            r#"OLD={old:?} ISXCTL={isxctl} FIRST={a} SPARE={spare}; . "$REPO"/tests/cluster/sweep/upgrade/finalized.sh"#
        );
        home.sh(&format!(
            "{preamble}; old isxctl cluster init --name dev --nodes n1={a}@a,n2={b}@b,n3={c}@c --out dev"
        ));
        home.open_gateway("dev/n1");
        let cluster = Self { home, preamble };
        cluster.sh("upgrade");
        cluster
    }

    #[track_caller]
    pub fn sh(&self, script: &str) -> String {
        self.home.sh(&format!("{}\n{script}", self.preamble))
    }
}

fn runs_every_command(isxctl: &str) {
    let script = fs::read_to_string(repository("tests/cluster/sweep/upgrade/programs.sh")).expect("the script");
    // These three nouns have the same verbs.
    let as_entity = |text: &str| {
        text.replace("isxctl campaign", "isxctl entity")
            .replace("isxctl profile", "isxctl entity")
    };
    let manual = fs::read_to_string(Release::named(PREVIOUS).path("source/docs/reference/cli.md")).expect("a manual");
    let headings = manual.lines().filter_map(|line| line.strip_prefix("##"));
    let mut missing = Vec::from_iter(headings.map(|heading| as_entity(heading.trim_start_matches(['#', ' ']))));
    missing.retain(|heading| heading.starts_with("isxctl "));
    assert!(missing.len() > 150, "the manual has a heading for each command");
    missing.retain(|command| !as_entity(&script).contains(command));
    assert_eq!(missing, [""; 0], "programs.sh lacks these commands");

    let cluster = Finalized::with_isxctl(isxctl);
    for line in script.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        cluster.sh(line);
    }
}

#[test]
#[ignore = "sweep"]
fn every_command_of_25c77517_works_with_its_isxctl() {
    runs_every_command("old");
}

#[test]
#[ignore = "sweep"]
fn every_command_of_25c77517_works_with_the_new_isxctl() {
    runs_every_command("new");
}

#[test]
#[ignore = "sweep"]
fn the_compiled_examples_of_25c77517_work() {
    Finalized::with_isxctl("old").sh("run_examples");
}

#[test]
#[ignore = "sweep"]
fn every_kind_of_state_survives_an_upgrade() {
    crate::survival::check_upgrade_from(Release::named(PREVIOUS));
}
