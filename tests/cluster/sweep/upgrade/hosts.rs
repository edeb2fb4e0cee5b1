//! A cluster of an earlier release whose nodes a shell command can restart on either version.
use std::os::unix::fs::symlink;

use serde_json::Value;

use crate::support::{Cluster, Release};

/// Takes the restart command as its next word. The timeout allows for a busy machine.
pub const RUN: &str = "isxctl upgrade run --yes --timeout 20s --restart-with";

pub struct Hosts {
    pub cluster: Cluster,
    pub old: Release,
}

impl Hosts {
    pub fn start(release: &str, count: usize) -> Self {
        let old = Release::named(release);
        let hosts = Self {
            cluster: Cluster::prepare_release(&old, count),
            old,
        };
        let home = &hosts.cluster.home;
        std::fs::write(home.path("restart.sh"), include_str!("restart.sh")).expect("written");
        symlink(hosts.old.path("isxd"), home.path("isxd-old")).expect("a link");
        symlink(env!("CARGO_BIN_EXE_isxd"), home.path("isxd-new")).expect("a link");
        hosts.sh(&format!(
            "for n in $(seq {count}); do NODE_NAME=n$n sh restart.sh old; done"
        ));
        // All nodes share one disk with whatever else runs on the machine.
        hosts.sh("await serving; settle; isxctl health --mute DISK_SLOW --for 1h");
        hosts
    }

    #[track_caller]
    pub fn sh(&self, script: &str) -> String {
        self.cluster.home.sh(script)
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
