//! A temporary home folder in which scripts run the programs of this build.
use std::cell::RefCell;
use std::io::Write as _;
use std::net::{SocketAddr, UdpSocket};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::{Mutex, Once, OnceLock};

use isx::client::context::{Context, Contexts};
use serde_json::Value;
use tempfile::TempDir;

use super::ports::Port;
use super::slots::Slot;
use super::{PATIENCE, Wait};

/// The result of a command. `code` is -1 after a signal, and 124 after a script's time limit.
pub struct Ran {
    pub code: i32,
    pub out: String,
    pub err: String,
}

impl Ran {
    pub fn of(command: &mut Command) -> Self {
        let output = command.output().expect("the program starts");
        let [out, err] = [output.stdout, output.stderr].map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
        Self {
            code: output.status.code().unwrap_or(-1),
            out,
            err,
        }
    }

    /// The exit code, and both streams as one text.
    pub fn merged(self) -> (i32, String) {
        (self.code, self.out + &self.err)
    }
}

thread_local!(static PANIC: RefCell<String> = const { RefCell::new(String::new()) });

/// Keeps each panic's message, so that it can be repeated after the nodes' logs. A CI service may show only the end of the output.
fn remember_panics() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        let print = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |info| {
            PANIC.set(info.to_string());
            print(info);
        }));
    });
}

/// Dropping it kills the nodes that `isxctl dev` started in it. With `ISX_KEEP` set, a failed test keeps its files.
pub struct Sandbox {
    dir: TempDir,
    ports: Mutex<Vec<Port>>,
    _slot: Slot,
}

impl Sandbox {
    pub fn empty() -> Self {
        remember_panics();
        // `isxctl dev` prefers these ports for new nodes. If they were free, two tests could choose the same one.
        static PREFERRED: OnceLock<Vec<UdpSocket>> = OnceLock::new();
        PREFERRED.get_or_init(|| {
            (7401..7410)
                .flat_map(|port| UdpSocket::bind(("127.0.0.1", port)))
                .collect()
        });
        Self {
            _slot: Slot::take(),
            dir: tempfile::tempdir().expect("a directory"),
            ports: Mutex::default(),
        }
    }

    /// Starts a cluster that `isxctl dev` manages, on reserved ports. `flags` go to `isxctl cluster init`.
    pub fn with_nodes(count: usize, flags: &str) -> Self {
        let home = Self::empty();
        let nodes = (1..=count)
            .zip('a'..)
            .map(|(n, zone)| format!("n{n}={}@{zone}", home.address()));
        let nodes = Vec::from_iter(nodes).join(",");
        home.sh(&format!(
            "isxctl cluster init --name dev --nodes {nodes} --out dev {flags}"
        ));
        for n in 1..=count {
            home.open_gateway(&format!("dev/n{n}"));
        }
        // Exit 7 means that the nodes run but are still electing after 20 seconds.
        home.sh("isxctl dev up || [ $? = 7 ]; await serving");
        home
    }

    pub fn root(&self) -> &Path {
        self.dir.path()
    }

    pub fn path(&self, name: impl AsRef<Path>) -> PathBuf {
        self.root().join(name)
    }

    /// Reserves a loopback address for the life of the sandbox.
    pub fn address(&self) -> SocketAddr {
        let port = Port::reserve();
        let address = port.address;
        self.ports.lock().expect("no panic").push(port);
        address
    }

    /// Appends lines to the configuration in a node's folder.
    pub fn configure(&self, folder: &str, lines: &str) {
        let file = std::fs::File::options()
            .append(true)
            .open(self.path(folder).join("isxd.toml"));
        writeln!(file.expect("a configuration"), "\n{lines}").expect("written");
    }

    pub fn open_gateway(&self, folder: &str) -> SocketAddr {
        let address = self.address();
        self.configure(folder, &format!("[http]\nlisten = \"{address}\""));
        address
    }

    /// Makes `context` current, under the name `test`, for commands that run in `folder`.
    pub fn use_context(&self, folder: &str, context: &Context) {
        Contexts::update(&self.path(folder).join("contexts.toml"), |all| {
            all.current = Some("test".to_owned());
            all.contexts.insert("test".to_owned(), context.clone());
        })
        .expect("written");
    }

    /// A program that has `folder` as its home and inherits no isx settings.
    pub fn command(&self, folder: &str, program: &str) -> Command {
        let programs = Path::new(env!("CARGO_BIN_EXE_isxctl")).parent().expect("a directory");
        let path = format!("{}:{}", programs.display(), std::env::var("PATH").unwrap_or_default());
        let home: PathBuf = self.path(folder).components().collect();
        let mut command = Command::new(program);
        for (name, _) in std::env::vars_os() {
            if ["ISX_", "XDG_"]
                .iter()
                .any(|prefix| name.to_string_lossy().starts_with(prefix))
            {
                command.env_remove(name);
            }
        }
        command
            .current_dir(&home)
            .stdin(Stdio::null())
            .env("PATH", path)
            .env("LC_ALL", "C")
            .env("no_proxy", "*")
            .env("COLUMNS", "100")
            .env("REPO", env!("CARGO_MANIFEST_DIR"))
            .env("HOME", &home)
            .env("TMPDIR", &home)
            .env("XDG_STATE_HOME", home.join("state"))
            .env("ISX_DEV_DIR", home.join("dev"))
            .env("ISX_CONFIG", home.join("contexts.toml"));
        command
    }

    /// A bash script with the functions of `prelude.sh` and a time limit.
    pub fn shell(&self, folder: &str, script: &str) -> Command {
        let mut command = self.command(folder, "timeout");
        let script = format!("{}{script}", include_str!("prelude.sh"));
        command.args([&(2 * PATIENCE.as_secs()).to_string(), "bash", "-c", &script]);
        command
    }

    pub fn run(&self, script: &str) -> Ran {
        Ran::of(&mut self.shell("", script))
    }

    /// Returns the output of a script in which every command must succeed.
    #[track_caller]
    pub fn sh(&self, script: &str) -> String {
        let Ran { code, out, err } = self.run(&format!("set -e\n{script}"));
        assert!(code == 0, "`{script}` exits with {code}\n{out}{err}");
        out
    }

    /// Polls a command until it prints `text`, and returns its output.
    pub fn until_text(&self, line: &str, text: &str) -> String {
        let wait = Wait::start();
        loop {
            let (_, found) = self.run(line).merged();
            if found.contains(text) {
                return found;
            }
            wait.block(format!("`{line}` does not print `{text}`: {found}"));
        }
    }

    /// Polls a command until its JSON output is right, and returns that.
    pub fn until(&self, line: &str, wanted: &str, is_right: impl Fn(&Value) -> bool) -> Value {
        let wait = Wait::start();
        loop {
            let Ran { out, err, .. } = self.run(&format!("{line} -o json"));
            let document = serde_json::from_str(&out).unwrap_or_default();
            if is_right(&document) {
                return document;
            }
            wait.block(format!("`{line}` does not show {wanted}: {out}{err}"));
        }
    }
}

impl Drop for Sandbox {
    fn drop(&mut self) {
        self.run(
            r#"find ~ -name isxd.toml -path '*/dev/*' -printf '%h\n' |
                    while read -r node; do isxctl dev kill "${node##*/}" --dir "${node%/*}"; done"#,
        );
        if std::thread::panicking() {
            eprintln!("{}", self.run("find . -name log -type f -exec tail -vn 15 {} +").out);
            eprintln!("{}", PANIC.take());
            if std::env::var_os("ISX_KEEP").is_some() {
                self.dir.disable_cleanup(true);
                eprintln!("kept: {}", self.root().display());
            }
        }
    }
}

/// The rows of a list that `isxctl` printed as JSON.
pub fn items(document: &Value) -> &[Value] {
    document["items"].as_array().map_or(&[], Vec::as_slice)
}
