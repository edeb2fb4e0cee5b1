//! A tiny workspace in its own git repository, in which xtask calls `cargo.sh` instead of cargo.
use std::fs;
use std::path::PathBuf;
use std::process::Command;

pub struct Project(tempfile::TempDir);

pub struct Outcome {
    pub code: Option<i32>,
    pub text: String,
    /// The log of `cargo.sh`.
    pub ran: Vec<String>,
}

/// Name, folder and dependency.
const PACKAGES: [(&str, &str, &str); 5] = [
    ("isx", "", r#"isx-ctl.path = "src/ctl""#),
    ("isx-ctl", "src/ctl/", r#"isx-state.path = "../state""#),
    ("isx-sim", "src/sim/", r#"isx-state.path = "../state""#),
    ("isx-state", "src/state/", ""),
    ("isx-store", "src/store/", ""),
];

impl Project {
    pub fn new() -> Self {
        let project = Self(tempfile::tempdir().unwrap());
        for (name, folder, dependency) in PACKAGES {
            let rest = if folder.is_empty() {
                "[workspace]\nmembers = ['src/*']\nexclude = ['src/src']\n\
                 [profile.fast]\ninherits = 'release'\n[profile.sweep]\ninherits = 'fast'"
            } else {
                ""
            };
            let manifest =
                format!("[package]\nname = '{name}'\nedition = '2024'\n[dependencies]\n{dependency}\n{rest}");
            project.write(&format!("{folder}Cargo.toml"), &manifest);
            project.write(&format!("{folder}src/lib.rs"), "first second");
        }
        let mutant = |name, package| {
            format!("mutant {name}: a bug\nrun Faults: S1 LIN\nfile src/{package}/src/lib.rs\n- first\n+ $on\n")
        };
        project.write(
            "tests/mutants/all.txt",
            &[mutant("A", "state"), mutant("B", "sim")].join("\n"),
        );
        project.write(".gitignore", "/target\n");
        project.git("init --quiet --initial-branch main");
        project.commit();
        project
    }

    pub fn path(&self, path: &str) -> PathBuf {
        self.0.path().join("project").join(path)
    }

    pub fn read(&self, path: &str) -> String {
        fs::read_to_string(self.path(path)).unwrap()
    }

    pub fn write(&self, path: &str, text: &str) {
        fs::create_dir_all(self.path(path).parent().unwrap()).unwrap();
        fs::write(self.path(path), text).unwrap();
    }

    pub fn replace(&self, path: &str, old: &str, new: &str) {
        assert!(self.read(path).contains(old), "{path} lacks {old}");
        self.write(path, &self.read(path).replace(old, new));
    }

    pub fn commit(&self) {
        self.git("add --all");
        self.git("-c user.name=test -c user.email=test@example.org commit --quiet --message change");
    }

    pub fn git(&self, arguments: &str) {
        assert!(self.command("git", arguments).status().unwrap().success());
    }

    /// The caller's variables would reach xtask and git.
    fn command(&self, program: &str, arguments: &str) -> Command {
        let mut command = Command::new(program);
        command
            .args(arguments.split_whitespace())
            .current_dir(self.path(""))
            .env_clear();
        let kept = ["PATH", "CARGO_HOME", "RUSTUP_HOME", "RUSTUP_TOOLCHAIN"];
        command.envs(
            kept.into_iter()
                .filter_map(|name| Some((name, std::env::var_os(name)?))),
        );
        command.env("GIT_CEILING_DIRECTORIES", self.0.path());
        command
    }

    pub fn xtask(&self, arguments: &str, variables: &[(&str, &str)]) -> Outcome {
        let log = self.0.path().join("log");
        fs::write(&log, "").unwrap();
        let mut xtask = self.command(env!("CARGO_BIN_EXE_xtask"), arguments);
        xtask.env("CARGO", concat!(env!("CARGO_MANIFEST_DIR"), "/tests/commands/cargo.sh"));
        xtask.env("CARGO_MANIFEST_DIR", self.path("crates/xtask"));
        xtask.env("REAL_CARGO", env!("CARGO")).env("LOG", &log);
        let output = xtask.envs(variables.iter().copied()).output().unwrap();
        Outcome {
            code: output.status.code(),
            text: String::from_utf8([output.stdout, output.stderr].concat()).unwrap(),
            ran: fs::read_to_string(log).unwrap().lines().map(String::from).collect(),
        }
    }

    #[track_caller]
    pub fn passes(&self, arguments: &str) -> Outcome {
        self.xtask(arguments, &[]).shows(0, "")
    }
}

impl Outcome {
    /// Asserts the exit code and a part of the output.
    #[track_caller]
    pub fn shows(self, code: i32, text: &str) -> Self {
        assert!(
            self.code == Some(code) && self.text.contains(text),
            "{:?}\n{}",
            self.code,
            self.text
        );
        self
    }
}
