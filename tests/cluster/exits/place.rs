//! A cluster with something of everything in it, and a user's home for each command.
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};

use isx::client::context::Context;
use isx::protocol::id::NodeId;
use isx::protocol::message::Role;
use isx_security::ca::{Authority, Identity, write_key};

use super::silent;
use super::table::{Situation, file};
use crate::support::{Cluster, Ran, Wait};

/// How long commands wait for answers that do not come.
const LIMIT: &str = "--timeout 4s";

/// See the module.
pub struct Place {
    cluster: Cluster,
    contexts: BTreeMap<&'static str, Context>,
    /// What the setup made: ids for the lines of the table.
    variables: BTreeMap<String, String>,
    homes: AtomicUsize,
    /// The silent node lives in it.
    _runtime: tokio::runtime::Runtime,
}

impl Place {
    pub fn new() -> Self {
        let mut cluster = Cluster::prepare();
        cluster.open_gateways();
        cluster.serve();
        cluster.home.sh("settle");
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()
            .expect("a runtime");
        let mut place = Self {
            contexts: BTreeMap::from([("admin", cluster.context.clone())]),
            cluster,
            variables: BTreeMap::new(),
            homes: AtomicUsize::new(0),
            _runtime: runtime,
        };
        place.make_identities();
        place.fill();
        place.start_silent();
        place
    }

    fn make_identities(&mut self) {
        let admin = self.contexts["admin"].clone();
        let read = |path: &Path| std::fs::read_to_string(path).expect("a file of the cluster");
        let key = admin.ca.with_file_name("ca.key");
        let ca = read(&admin.ca);
        let authority = Authority::load(&ca, &read(&key)).expect("usable");
        self.cluster.add_user("vera", Role::Viewer);
        let viewer = authority.issue_client("vera", Role::Viewer).expect("made");
        let stranger = Authority::create("other").expect("made");
        let strangers = stranger.issue_client("operator", Role::Admin).expect("made");
        let ended = identity_of(&admin.ca, &key, (2020, 2021));
        for (name, identity, ca) in [
            ("viewer", viewer, &*ca),
            ("ended", ended, &*ca),
            ("stranger", strangers, stranger.certificate_pem()),
        ] {
            let dir = self.path(name);
            std::fs::create_dir(&dir).expect("a directory");
            let write = |name: &str, text: &str| {
                std::fs::write(dir.join(name), text).expect("written");
                dir.join(name)
            };
            let context = Context {
                ca: write("ca.pem", ca),
                certificate: write("client.pem", &identity.certificate_pem),
                key: dir.join("client.key"),
                ..admin.clone()
            };
            write_key(&context.key, &identity.key_pem).expect("written");
            self.contexts.insert(name, context);
        }
        let mut nobody = admin;
        nobody.endpoints = vec![self.cluster.home.address().to_string()];
        self.contexts.insert("nobody", nobody);
    }

    fn start_silent(&mut self) {
        let (context, home) = (self.contexts["admin"].clone(), self.path("c/n1"));
        let address = self._runtime.block_on(async {
            let client = self.cluster.client().await;
            let map = client.map().await.expect("a map");
            let dead = &self.contexts["nobody"].endpoints[0];
            silent::start(&context, client.cluster(), map, NodeId(1), &home, dead)
        });
        let endpoints = vec![address];
        self.contexts.insert("silent", Context { endpoints, ..context });
    }

    /// Something of everything for the commands to find.
    fn fill(&mut self) {
        self.cluster
            .home
            .sh(r#"mkdir in; cp contexts.toml "$REPO"/examples/schemas/*.toml in"#);
        let script = file("setup.sh");
        let ended = self.shell("in", &format!("set -e\n{script}"));
        assert_eq!(ended.code, 0, "{}", ended.out);
        let variables = std::fs::read_to_string(self.path("in/variables")).expect("written by the script");
        let pairs = variables.lines().filter_map(|line| line.split_once('='));
        self.variables = pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
    }

    fn path(&self, name: &str) -> PathBuf {
        self.cluster.home.path(name)
    }

    /// Makes the situation one in which commands can be run.
    pub fn enter(&mut self, situation: Situation) {
        if situation != Situation::NoQuorum {
            return;
        }
        self.cluster.kill(1);
        self.cluster.kill(2);
        // The last node leads until it has missed the others for an election timeout.
        let wait = Wait::start();
        loop {
            let shown = self.shell("in", "isxctl shard list -o plain --columns LEADER 2> /dev/null");
            if shown.code == 0 && shown.out.lines().all(|leader| !leader.starts_with('n')) {
                return;
            }
            wait.block(format!("it goes on leading: {}", shown.out));
        }
    }

    /// Runs a line in a home of its own.
    pub fn run(&self, situation: Situation, line: &str) -> Ran {
        let home = format!("home-{}", self.homes.fetch_add(1, Ordering::Relaxed));
        std::fs::create_dir(self.path(&home)).expect("a directory");
        let context = match situation {
            Situation::NoContext => None,
            Situation::NoNode => Some("nobody"),
            Situation::Certificate => Some("ended"),
            Situation::Authority => Some("stranger"),
            Situation::Viewer => Some("viewer"),
            Situation::Silent => Some("silent"),
            _ => Some("admin"),
        };
        if let Some(name) = context {
            self.cluster.home.use_context(&home, &self.contexts[name]);
        }
        let limit = match (line.contains("--timeout"), situation.times_out()) {
            (true, _) => "",
            (false, true) => LIMIT,
            (false, false) => "--timeout 30s",
        };
        let own = &self.contexts[context.unwrap_or("admin")];
        let script = format!(
            "ENDPOINT={} CA={} CERTIFICATE={} KEY={}\nisxctl {line} --yes {limit}",
            own.endpoints[0],
            own.ca.display(),
            own.certificate.display(),
            own.key.display()
        );
        self.shell(&home, &script)
    }

    fn shell(&self, folder: &str, script: &str) -> Ran {
        let mut shell = self.cluster.home.shell(folder, &format!("exec 2>&1\n{script}"));
        Ran::of(shell.envs(&self.variables))
    }
}

/// An identity of the authority in these files, valid from the first day of one year to that of another.
pub fn identity_of(ca: &Path, ca_key: &Path, years: (i32, i32)) -> Identity {
    let read = |path| std::fs::read_to_string(path).expect("a file of the authority");
    let issuer = rcgen::KeyPair::from_pem(&read(ca_key)).expect("a key");
    let issuer = rcgen::Issuer::from_ca_cert_pem(&read(ca), issuer).expect("an authority");
    let key = rcgen::KeyPair::generate().expect("a key");
    let mut params = rcgen::CertificateParams::new(vec!["operator".to_owned()]).expect("a name");
    params.not_before = rcgen::date_time_ymd(years.0, 1, 1);
    params.not_after = rcgen::date_time_ymd(years.1, 1, 1);
    params.extended_key_usages = vec![rcgen::ExtendedKeyUsagePurpose::ClientAuth];
    Identity {
        certificate_pem: params.signed_by(&key, &issuer).expect("signed").pem(),
        key_pem: key.serialize_pem(),
    }
}
