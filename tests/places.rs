//! Two clusters on one machine: `isxctl dev` and `isxctl bench` touch what is theirs, whatever context is current.
use std::net::UdpSocket;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use tempfile::TempDir;

/// A machine that runs all tests at once is slow; what happens at all happens well within this.
const PATIENCE: Duration = Duration::from_secs(60);

/// A user's home with a local cluster in it, and processes of another one.
struct Home {
    dir: TempDir,
    others: Vec<Child>,
}

impl Home {
    /// With a local cluster of so many nodes, which is the current context.
    fn with_nodes(count: u32) -> Self {
        let this = Self {
            dir: tempfile::tempdir().expect("a directory"),
            others: Vec::new(),
        };
        // Two that start at the same time find the same ports free.
        static STARTS: Mutex<()> = Mutex::new(());
        let starts = STARTS.lock().unwrap_or_else(PoisonError::into_inner);
        this.ok(&format!("isxctl dev up --nodes {count}"));
        drop(starts);
        this
    }

    /// Starts a cluster of one node that `dev` has not made, and makes it the current context.
    fn start_prod(&mut self) {
        let socket = UdpSocket::bind("127.0.0.1:0").expect("a port");
        let address = socket.local_addr().expect("bound");
        drop(socket);
        self.ok(&format!(
            "isxctl cluster init --name prod --nodes n1={address} --out prod"
        ));
        let node = Command::new(env!("CARGO_BIN_EXE_isxd"))
            .args(["run", "--config"])
            .arg(self.dir.path().join("prod/n1/isxd.toml"))
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn();
        self.others.push(node.expect("isxd starts"));
        self.until("isxctl --context prod status", |_| true);
    }

    /// Exit code and output of a command.
    fn run(&self, line: &str) -> (i32, String) {
        let programs = Path::new(env!("CARGO_BIN_EXE_isxctl")).parent().expect("a directory");
        let mut path = programs.as_os_str().to_owned();
        path.push(":");
        path.push(std::env::var_os("PATH").unwrap_or_default());
        let mut command = Command::new("sh");
        command
            .args(["-c", &format!("{line} 2>&1")])
            .current_dir(self.dir.path());
        for (name, _) in std::env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("ISX_")) {
            command.env_remove(name);
        }
        command
            .env("PATH", path)
            .env("HOME", self.dir.path())
            .env("ISX_DEV_DIR", self.dir.path().join("dev"))
            .env("ISX_CONFIG", self.dir.path().join("contexts.toml"))
            .stdin(Stdio::null());
        let output = command.output().expect("sh runs");
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        (output.status.code().unwrap_or(-1), text)
    }

    fn ok(&self, line: &str) -> String {
        let (code, text) = self.run(line);
        assert_eq!(code, 0, "{line}\n{text}");
        text
    }

    /// Repeats a command until it succeeds and its output is as wanted.
    fn until(&self, line: &str, is_wanted: impl Fn(&str) -> bool) {
        let began = Instant::now();
        loop {
            let (code, text) = self.run(line);
            if code == 0 && is_wanted(&text) {
                return;
            }
            assert!(began.elapsed() < PATIENCE, "{line}\n{text}");
            std::thread::sleep(Duration::from_millis(50));
        }
    }

    /// One column of a list.
    fn column(&self, list: &str, column: &str) -> Vec<String> {
        let text = self.ok(&format!("isxctl {list} -o plain --columns {column}"));
        text.lines().map(str::to_owned).collect()
    }
}

impl Drop for Home {
    fn drop(&mut self) {
        let (code, text) = self.run("isxctl dev down --wipe --yes");
        for node in &mut self.others {
            let _ = node.kill();
            let _ = node.wait();
        }
        if !std::thread::panicking() {
            assert_eq!(code, 0, "{text}");
        }
    }
}

#[test]
fn dev_and_bench_touch_what_is_theirs() {
    let mut home = Home::with_nodes(1);
    home.start_prod();
    let services = home.column("--context prod service list", "SERVICE");

    // The other cluster is current.
    assert_eq!(home.column("node list", "NODE"), ["n1"]);
    home.ok("isxctl dev add");
    assert_eq!(
        home.column("node list", "NODE"),
        ["n1"],
        "it joined the current cluster"
    );
    assert_eq!(home.column("--context dev node list", "NODE"), ["n1", "n2"]);

    let load = "bench --clients 4 --keys 50 --duration 1 --warmup 0";
    let (code, text) = home.run(&format!("isxctl {load}"));
    assert_eq!(
        code, 13,
        "it writes to a cluster that is not dev's without asking\n{text}"
    );
    home.ok(&format!("isxctl --context dev {load} --verify"));
    home.ok(&format!("isxctl --yes {load} --workload activity --fan-out 2"));
    for context in ["prod", "dev"] {
        let list = format!("--context {context} service list");
        assert_eq!(
            home.column(&list, "SERVICE"),
            services,
            "{context} has services of a load"
        );
        assert!(
            home.column(&format!("--context {context} campaign list"), "KEY")
                .is_empty()
        );
    }

    home.ok("isxctl dev down");
    home.ok("isxctl --context prod campaign put c-1 --data '{}'");
    let (code, text) = home.run("isxctl dev up --fresh --dir prod");
    assert!(code == 5 && text.contains("holds the cluster `prod`"), "{text}");
    home.ok("isxctl --context prod campaign get c-1");
    // A user who starts the local cluster works with it.
    home.ok("isxctl dev up");
    assert_eq!(home.column("node list", "NODE"), ["n1", "n2"]);
}

#[test]
fn a_node_that_has_left_is_not_started_again() {
    let home = Home::with_nodes(1);
    home.ok("isxctl dev add");
    home.ok("isxctl dev add");
    // One hears that it is no member any more, the other does not live to hear it. The dead one goes first: while it is a member, its
    // room counts, and the other's copies would have to wait for it.
    home.ok("isxctl dev kill n3");
    for node in ["n3", "n2"] {
        home.ok(&format!("isxctl node leave {node} --confirm {node} --yes"));
        let is_gone = |text: &str| !text.lines().any(|line| line == node);
        home.until("isxctl node list -o plain --columns NODE", is_gone);
    }
    home.ok("isxctl dev down");
    let up = home.ok("isxctl dev up");
    assert!(up.contains("1 node is up") && up.contains("n3 has left"), "{up}");
    let members = home.column("dev status", "NODE,MEMBER");
    assert_eq!(members.len(), 3, "{members:?}");
    for line in &members[1..] {
        assert!(line.contains("no, it has left"), "{members:?}");
    }
    assert_eq!(home.run("isxctl dev start n2").0, 5);
    home.ok("isxctl dev add");
    assert_eq!(
        home.column("node list", "NODE"),
        ["n1", "n4"],
        "ids and names are not used again"
    );
}

#[test]
fn the_local_cluster_starts_without_a_host_that_joined_it() {
    let home = Home::with_nodes(1);
    home.ok("isxctl token create --no-approval --out line");
    let socket = UdpSocket::bind("127.0.0.1:0").expect("a port");
    let address = socket.local_addr().expect("bound");
    home.ok(&format!(
        "isxd join --token-file line --name host --listen {address} --dir host"
    ));
    home.ok("isxctl dev down");
    let up = home.ok("isxctl dev up");
    assert!(up.contains("1 node is up"), "{up}");
    // Two commands that start a node at once leave it without a pid file. It is found, and stopped, all the same.
    std::fs::remove_file(home.dir.path().join("dev/n1/pid")).expect("it was there");
    let down = home.ok("isxctl dev down");
    assert!(down.contains("1 node stopped"), "{down}");
}
