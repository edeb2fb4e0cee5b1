//! A one-node cluster of real processes in a temporary folder.
use std::ffi::OsStr;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::{Duration, Instant};

use isx_protocol::id::NodeId;
use isx_protocol::message::Role;
use isx_security::ca::{Authority, certificate_request_for};
use tempfile::TempDir;

use super::release::{Release, output, read, repository};

pub struct Node {
    pub home: TempDir,
    programs: PathBuf,
    port: crate::ports::Port,
    process: Option<Child>,
}

impl Node {
    /// `programs` is the folder of `isxd` and `isxctl`.
    pub fn new(programs: &Path) -> Self {
        Self {
            home: tempfile::tempdir().expect("a folder"),
            programs: programs.to_owned(),
            port: crate::ports::Port::reserve(),
            process: None,
        }
    }

    /// Unpacks a release's node. Certificates expire, so a new CA issues new ones. The node keeps its key, which the
    /// directory has registered.
    pub fn unpack(release: &Release, programs: &Path) -> Self {
        let node = Self::new(programs);
        output(
            node.shell("tar -xzf \"$0\"; sed -i s/ADDRESS/$ISX_ENDPOINT/ contexts.toml c/n1/isxd.toml")
                .arg(release.path("node.tar.gz")),
        );
        let ca = Authority::create("compat").expect("a CA");
        let request = certificate_request_for("n1", &read(node.path("c/n1/node.key"))).expect("a request");
        let admin = ca.issue_client("admin", Role::Admin).expect("a certificate");
        for (file, pem) in [
            ("c/n1/ca.pem", ca.certificate_pem().to_owned()),
            ("c/n1/ca.key", ca.key_pem()),
            (
                "c/n1/node.pem",
                ca.sign_node_request(&request.csr_pem, NodeId(1), "n1")
                    .expect("a certificate"),
            ),
            ("c/ca.pem", ca.certificate_pem().to_owned()),
            ("c/admin.pem", admin.certificate_pem),
            ("c/admin.key", admin.key_pem),
        ] {
            // The archive has these as empty files with the right permissions.
            fs::write(node.path(file), pem).expect(file);
        }
        // Each key in `clients` gets a writer's certificate in the name of its file.
        for entry in fs::read_dir(node.path("clients"))
            .into_iter()
            .flatten()
            .collect::<Vec<_>>()
        {
            let key = entry.expect("a file").path();
            let name = key.file_stem().expect("a name").to_string_lossy();
            let request = certificate_request_for(&name, &read(&key)).expect("a request");
            let pem = ca.sign_client_request(&request.csr_pem, &name, Role::Writer, None);
            fs::write(key.with_extension("pem"), pem.expect("a certificate")).expect("written");
        }
        node
    }

    pub fn path(&self, file: &str) -> PathBuf {
        self.home.path().join(file)
    }

    /// A script that runs in the node's folder, with only its own environment.
    pub fn shell(&self, script: &str) -> Command {
        let path = format!("{}:{}", self.programs.display(), std::env::var("PATH").expect("PATH"));
        let mut command = Command::new("bash");
        command
            .args(["-ec", script])
            .current_dir(&self.home)
            .env_clear()
            .env("PATH", path)
            .env("HOME", self.home.path())
            .env("REPO", repository(""))
            .env("ISX_CONFIG", self.path("contexts.toml"))
            .env("ISX_ENDPOINT", self.port.address.to_string())
            .env("ISX_OUTPUT", "json");
        command
    }

    /// Starts the node, and waits until it has registered its new address. No client must dial the recorded one.
    pub fn start(&mut self) {
        self.start_with_gateway(self.path("http.sock").as_os_str());
    }

    /// The same for the packages, which need TCP: the gateway listens at `$ISX_ENDPOINT`.
    pub fn start_on_tcp(&mut self) {
        self.start_with_gateway(self.port.address.to_string().as_ref());
    }

    fn start_with_gateway(&mut self, listener: &OsStr) {
        let mut command = self.shell("exec isxd run --config c/n1/isxd.toml");
        command.env("ISX_HTTP_PLAIN", listener);
        let log = self.path("log");
        let process = self.process.insert(
            command
                .stderr(File::create(&log).expect("a log"))
                .spawn()
                .expect("isxd starts"),
        );
        let deadline = Instant::now() + Duration::from_secs(60);
        while !read(&log).contains("n1 registered") {
            let is_running = process.try_wait().expect("a child").is_none();
            assert!(
                is_running && Instant::now() < deadline,
                "the node does not start:\n{}",
                read(&log)
            );
            std::thread::sleep(Duration::from_millis(20));
        }
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if let Some(process) = &mut self.process {
            let _ = process.kill();
            let _ = process.wait();
        }
    }
}
