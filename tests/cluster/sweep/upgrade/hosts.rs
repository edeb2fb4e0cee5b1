//! A cluster of an earlier release whose nodes a shell command can restart on either version.
use std::os::unix::fs::symlink;

use serde_json::Value;

use super::PREVIOUS;
use crate::support::{Cluster, Release};

/// Takes the restart command as its next word. The timeout allows for a busy machine.
pub const RUN: &str = "isxctl upgrade run --yes --timeout 20s --restart-with";

pub struct Hosts {
    pub cluster: Cluster,
    /// Loads the functions of each script.
    preamble: String,
}

impl Hosts {
    /// The files of nodes, none of which runs. Scripts have the functions of `hosts.sh`, and of the files beside it that `steps` names.
    pub fn prepare(release: &str, count: usize, steps: &[&str]) -> Self {
        let old = Release::named(release);
        let cluster = Cluster::prepare_release(&old, count);
        let (home, folder) = (&cluster.home, r#""$REPO"/tests/cluster/sweep/upgrade"#);
        symlink(old.path(""), home.path("old")).expect("a link");
        home.sh(&format!(
            r#"cp {folder}/restart.sh .; ln -s old/isxd isxd-old; ln -s "$(command -v isxd)" isxd-new"#
        ));
        let spare = home.address();
        let steps = String::from_iter(steps.iter().map(|name| format!("; . {folder}/{name}.sh")));
        let preamble = format!("SPARE={spare}; . {folder}/hosts.sh{steps}");
        Self { cluster, preamble }
    }

    /// Nodes of the previous release that serve, each with a gateway.
    pub fn start(count: usize, steps: &[&str]) -> Self {
        let hosts = Self::prepare(PREVIOUS, count, steps);
        hosts.cluster.open_gateways();
        hosts.sh(&format!("restart old $(seq -f n%g {count})"));
        // All nodes share one disk with whatever else runs on the machine.
        hosts.sh("await serving; settle; isxctl health --mute DISK_SLOW --for 1h");
        hosts
    }

    #[track_caller]
    pub fn sh(&self, script: &str) -> String {
        self.cluster.home.sh(&format!("{}\n{script}", self.preamble))
    }

    #[track_caller]
    pub fn fails(&self, script: &str, code: i32, text: &str) {
        let (found, output) = self.cluster.home.run(script).merged();
        println!("$ {script}\n{output}");
        assert!(
            found == code && output.contains(text),
            "exit {found}, expected {code} and `{text}`"
        );
    }

    /// Waits until `upgrade status` shows this phase, and each node as in `new drained`, `old` or `old down`.
    pub fn expect(&self, phase: &str, nodes: &[&str]) {
        let describe = |node: &Value| {
            let age = if node["version"] == env!("CARGO_PKG_VERSION") {
                "new"
            } else {
                "old"
            };
            let drained = if node["membership"] == "active" { "" } else { " drained" };
            let down = if node["health"] == "up" { "" } else { " down" };
            format!("{age}{drained}{down}")
        };
        self.cluster
            .home
            .until("isxctl upgrade status", &format!("{phase} {nodes:?}"), |status| {
                status["phase"] == phase && Vec::from_iter(crate::support::items(status).iter().map(describe)) == nodes
            });
    }
}

impl Drop for Hosts {
    fn drop(&mut self) {
        self.cluster.home.run("kill -9 $(cat c/*/pid)");
    }
}
