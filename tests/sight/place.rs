//! A local cluster in a home of its own, driven by shell lines as an operator would type them.
use std::net::UdpSocket;
use std::path::Path;
use std::process::{Command, Output, Stdio};
use std::time::{Duration, Instant};

use serde_json::Value;
use tempfile::TempDir;

/// What happens at all happens well within this, also on a busy machine.
const PATIENCE: Duration = Duration::from_secs(60);

/// Shell functions of every line.
const PRELUDE: &str = r#"set -e
leader() { isxctl shard list -o plain --columns LEADER --filter SHARD=$1; }
newest_op() { isxctl op list --all -o name --filter KIND=$1 | tail -1; }
# `puts COUNT KEY`: so many writes, where & in the key is their number.
puts() { seq $1 | sed "s|.*|{\"op\":\"put\",\"service\":\"campaign\",\"key\":\"$2\",\"document\":{\"name\":\"x\"}}|" | isxctl batch -f - -q; }
again() { for try in $(seq 100); do "$@" && return; sleep 0.3; done; false; }
"#;

pub struct Place(TempDir);

impl Place {
    pub fn empty() -> Self {
        Self(tempfile::tempdir().expect("a directory"))
    }

    /// Three nodes, after `setup`. `campaign` is `s-1` below `m` and `s-2` from there on; `profile` is `s-3` and `s-4`.
    pub fn up(setup: &str) -> Self {
        let sockets = ["n1=@a", "n2=@b", "n3=@c"].map(|node| (node, UdpSocket::bind("127.0.0.1:0").expect("a port")));
        let nodes = sockets
            .each_ref()
            .map(|(node, socket)| node.replace('=', &format!("={}", socket.local_addr().expect("bound"))))
            .join(",");
        let this = Self::empty();
        this.sh(&format!(
            "isxctl cluster init --name dev --nodes {nodes} --out dev --cuts campaign=m --cuts profile=m"
        ));
        drop(sockets);
        this.sh(&format!("isxctl dev up; {setup}"));
        this
    }

    pub fn run(&self, line: &str) -> Output {
        let programs = Path::new(env!("CARGO_BIN_EXE_isxctl")).parent().expect("a directory");
        let path = format!("{}:{}", programs.display(), std::env::var("PATH").unwrap_or_default());
        let (home, mut command) = (self.0.path(), Command::new("sh"));
        for (name, _) in std::env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("ISX_")) {
            command.env_remove(name);
        }
        command
            .args(["-c", &format!("{PRELUDE}{line}")])
            .current_dir(home)
            .stdin(Stdio::null())
            .env("PATH", path);
        command
            .env("XDG_STATE_HOME", home)
            .env("TMPDIR", home)
            .env("ISX_DEV_DIR", home.join("dev"))
            .env("ISX_CONFIG", home.join("contexts.toml"));
        command.output().expect("sh runs")
    }

    /// The output of a line that must succeed.
    pub fn sh(&self, line: &str) -> String {
        let output = self.run(line);
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        assert!(
            output.status.success(),
            "`{line}`: {}\n{text}{}",
            output.status,
            String::from_utf8_lossy(&output.stderr)
        );
        text
    }

    /// Runs a line until its JSON is as wanted, and returns that.
    pub fn until(&self, line: &str, wanted: &str, is_right: impl Fn(&Value) -> bool) -> Value {
        let began = Instant::now();
        loop {
            let output = self.run(&format!("{line} -o json"));
            let document = serde_json::from_slice(&output.stdout).unwrap_or_default();
            if is_right(&document) {
                return document;
            }
            let errors = String::from_utf8_lossy(&output.stderr);
            assert!(
                began.elapsed() < PATIENCE,
                "`{line}` does not show {wanted}: {document:#}{errors}"
            );
            std::thread::sleep(Duration::from_millis(300));
        }
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        self.run("for node in $(isxctl dev status -o name); do isxctl dev kill $node; done");
    }
}

pub fn items(document: &Value) -> &[Value] {
    document["items"].as_array().map_or(&[], Vec::as_slice)
}
