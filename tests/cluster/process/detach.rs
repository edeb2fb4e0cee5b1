//! An operation outlives the command that started it.
use isx::protocol::id::NodeId;
use rustix::process::{Pid, Signal, kill_process};
use std::process::{Child, Stdio};

use super::load::{Load, check};
use crate::support::{Cluster, Sandbox, test};

/// An `isxctl` that drains n3, told from its standard error.
struct Ctl {
    child: Child,
    lines: std::io::Lines<std::io::BufReader<std::process::ChildStderr>>,
}

impl Ctl {
    fn drain(home: &Sandbox) -> Self {
        let mut child = home
            .command("", "isxctl")
            .args(["node", "drain", "n3", "--for", "leave", "--pace", "gentle", "--yes"])
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .expect("isxctl starts");
        let lines = std::io::BufRead::lines(std::io::BufReader::new(child.stderr.take().expect("piped")));
        Self { child, lines }
    }

    /// The operation that it watches.
    fn watched(&mut self) -> String {
        let mut said = String::new();
        for line in self.lines.by_ref().map_while(Result::ok) {
            if line.starts_with("op-") {
                return line.split(' ').next().unwrap_or_default().to_owned();
            }
            said += &line;
            said.push('\n');
        }
        panic!("it does not say what it watches: {said}")
    }

    /// Its exit code, standard output, and what else it said.
    fn end(self) -> (Option<i32>, String, String) {
        let said: Vec<String> = self.lines.map_while(Result::ok).collect();
        let output = self.child.wait_with_output().expect("it ends");
        let out = String::from_utf8_lossy(&output.stdout).into_owned();
        (output.status.code(), out, said.join("\n"))
    }
}

#[test]
#[ignore = "slow"]
fn a_drain_goes_on_without_whoever_asked_for_it() {
    test(async {
        let mut cluster = Cluster::start();
        cluster.home.sh("settle");
        let client = cluster.client().await;
        let load = Load::start(&client, true);
        load.progress("first writes", 200).await;
        cluster.join(&client, "n4").await;
        cluster.home.sh("drainable n3 --for leave");

        // Ctrl-C detaches, and says so.
        let mut first = Ctl::drain(&cluster.home);
        let op = first.watched();
        let pid = Pid::from_child(&first.child);
        kill_process(pid, Signal::INT).expect("interrupted");
        let (code, _, said) = tokio::task::spawn_blocking(|| first.end()).await.expect("ended");
        assert_eq!(code, Some(130), "{said}");
        assert!(
            said.contains("detached; the operation goes on.") && said.contains(&format!("isxctl op watch {op}")),
            "{said}"
        );

        // The same command attaches; its death is nothing to the operation.
        let mut second = Ctl::drain(&cluster.home);
        assert_eq!(second.watched(), op);
        second.child.kill().expect("killed");
        second.child.wait().expect("reaped");

        // Nor is the death of the node that carries it out.
        let leader = client
            .statuses()
            .await
            .into_iter()
            .find_map(|(_, status)| status.ok()?.directory_leader);
        let leader = leader.expect("somebody leads the directory");
        let at = leader.0 as usize - 1;
        cluster.kill(at);
        cluster.run(at);

        let third = Ctl::drain(&cluster.home);
        let (code, out, said) = tokio::task::spawn_blocking(|| third.end()).await.expect("ended");
        assert_eq!(code, Some(0), "{out}{said}");
        assert!(out.starts_with(&format!("{op}  drain n3  done")), "{out}{said}");
        let map = client.map().await.expect("a map");
        assert!(map.shards.iter().all(|shard| shard.replica_on(NodeId(3)).is_none()));
        let known = load.finish().await;
        check(&client, &known).await;
    });
}
