//! Nodes that run as children of the test, which can signal them and read their exit codes.
use std::net::SocketAddr;
use std::process::{Child, Stdio};
use std::time::Duration;

use isx::client::context::{Context, Contexts};
use isx::client::{Client, ConnectOptions};
use isx::protocol::endpoint::Endpoint;
use isx::protocol::id::{NodeId, RequestId};
use isx::protocol::operator::Order;
use isx::protocol::request::{Request, Response};
use isx::protocol::shard_map::{Membership, NodeInfo};
use isx::protocol::token::{Allowed, NewToken};
use isx_ctl::dev::{NewNode, init};
use isx_security::ca::{JoinLine, Pin};
use isx_security::token::{new_token, token_hash};
use rustix::process::{Pid, Signal, kill_process};

use super::{PATIENCE, Release, Sandbox, Wait};

/// Node `n` has the name `n{n + 1}` and its files in the sandbox's folder `c`. Dropping the cluster kills the nodes.
pub struct Cluster {
    pub home: Sandbox,
    pub context: Context,
    pub nodes: Vec<Option<Child>>,
}

impl Cluster {
    /// Three nodes that serve.
    pub fn start() -> Self {
        let mut cluster = Self::prepare();
        cluster.serve();
        cluster
    }

    /// The files of three nodes, none of which runs.
    pub fn prepare() -> Self {
        Self::prepare_at("127.0.0.1", 3)
    }

    /// The files of nodes that are reached at `host` and listen on 127.0.0.1 only.
    pub fn prepare_at(host: &str, count: u32) -> Self {
        let home = Sandbox::empty();
        let nodes = Vec::from_iter((1..=count).map(|n| NewNode {
            name: format!("n{n}"),
            address: format!("{host}:{}", home.address().port()),
            zone: format!("z{n}"),
        }));
        let context = init(&home.path("c"), "test", &nodes, count).expect("files");
        home.sh(r"sed -i 's/0\.0\.0\.0/127.0.0.1/' c/n?/isxd.toml");
        home.use_context("", &context);
        let nodes = nodes.iter().map(|_| None).collect();
        Self { home, context, nodes }
    }

    /// The files of nodes as an earlier release's `cluster init` writes them. None of the nodes runs.
    pub fn prepare_release(release: &Release, count: usize) -> Self {
        let home = Sandbox::empty();
        let nodes = Vec::from_iter((1..=count).map(|n| format!("n{n}={}@z{n}", home.address()))).join(",");
        home.sh(&release.script(&format!("isxctl cluster init --name test --nodes {nodes} --out c")));
        let path = home.path("contexts.toml");
        let contexts = Contexts::read(&path).expect("a contexts file");
        let (_, context) = contexts.find(None, &path).expect("a current context");
        let nodes = (0..count).map(|_| None).collect();
        Self { home, context, nodes }
    }

    /// Creates a user unless it exists.
    pub fn add_user(&self, name: &str, role: isx::protocol::message::Role) {
        let role = format!("{role:?}").to_lowercase();
        self.home.sh(&format!("isxctl user list -o name --timeout 60s | grep -x {name} || isxctl user create {name} --role {role} --timeout 60s"));
    }

    /// Gives each node an HTTP gateway when it starts, and says where.
    pub fn open_gateways(&self) -> Vec<SocketAddr> {
        (1..=self.nodes.len())
            .map(|n| self.home.open_gateway(&format!("c/n{n}")))
            .collect()
    }

    /// Starts all nodes and waits until every shard serves.
    pub fn serve(&mut self) {
        (0..self.nodes.len()).for_each(|n| self.run(n));
        self.home.sh("await serving");
    }

    pub fn address(&self, n: usize) -> SocketAddr {
        Endpoint::from(&*self.context.endpoints[n])
            .address
            .parse()
            .expect("an address")
    }

    /// The user and system time of the running nodes.
    pub fn cpu_time(&self) -> Duration {
        let ticks = |node: &Child| -> u64 {
            let stat = std::fs::read_to_string(format!("/proc/{}/stat", node.id())).unwrap();
            stat.split(' ')
                .skip(13)
                .take(2)
                .map(|ticks| ticks.parse::<u64>().unwrap())
                .sum()
        };
        Duration::from_millis(10 * self.nodes.iter().flatten().map(ticks).sum::<u64>())
    }

    pub fn signal(&self, n: usize, signal: Signal) {
        kill_process(Pid::from_child(self.nodes[n].as_ref().expect("it runs")), signal).expect("sent");
    }

    pub fn run(&mut self, n: usize) {
        let home = self.home.path(format!("c/n{}", n + 1));
        let log = std::fs::OpenOptions::new()
            .create(true)
            .append(true)
            .open(home.join("log"));
        let child = self
            .home
            .command("", "isxd")
            .arg("run")
            .arg("--config")
            .arg(home.join("isxd.toml"))
            // Whatever this machine has: one node as on a small machine, the others as on larger ones.
            .env("ISX_RUNTIME_IO_THREADS", (n % 3 + 1).to_string())
            .stdout(Stdio::null())
            .stderr(log.expect("a log"))
            .spawn()
            .expect("isxd starts");
        self.nodes[n] = Some(child);
    }

    /// SIGKILL: the process gets no chance to say or write anything.
    pub fn kill(&mut self, n: usize) {
        let mut child = self.nodes[n].take().expect("it runs");
        child.kill().expect("killed");
        child.wait().expect("reaped");
    }

    pub async fn client(&self) -> Client {
        self.client_within(PATIENCE).await
    }

    /// A client with this time limit for its requests.
    pub async fn client_within(&self, limit: Duration) -> Client {
        let mut options = ConnectOptions::from(self.context.clone());
        options.timeout = limit;
        options.connect_timeout = PATIENCE;
        Client::connect(options).await.expect("a node answers")
    }

    pub fn logs(&self) -> String {
        let mut text = String::new();
        for n in 1..=self.nodes.len() {
            let log = std::fs::read_to_string(self.home.path(format!("c/n{n}/log"))).unwrap_or_default();
            let lines: Vec<&str> = log.lines().collect();
            text += &format!("n{n}:\n{}\n", lines[lines.len().saturating_sub(15)..].join("\n"));
        }
        text
    }

    /// Lets one more node join, as a host would: with a token and a key of its own.
    pub async fn join(&mut self, client: &Client, name: &str) -> NodeId {
        let token = new_token();
        let new = NewToken {
            hash: token_hash(&token).expect("a token"),
            ttl_s: 60,
            allowed: Allowed {
                uses: 1,
                name: Some(name.to_owned()),
                zone: None,
                needs_approval: false,
            },
        };
        let (order, id) = (Order::CreateToken(new), RequestId::random());
        let made = client
            .request(Request::Order {
                order,
                id,
                dry_run: false,
            })
            .await
            .expect("a token");
        assert!(matches!(made, Response::Told(_)), "{made:?}");
        let ca = std::fs::read_to_string(&self.context.ca).expect("the authority");
        let line = JoinLine {
            endpoints: self.context.endpoints.clone(),
            pin: Pin::of_pem(&ca).expect("a certificate"),
            token,
        };
        let address = self.home.address();
        self.home.sh(&format!(
            "isxd join --token-file - --name {name} --zone z --listen {address} --dir c/{name} <<< '{line}'"
        ));
        self.nodes.push(None);
        self.run(self.nodes.len() - 1);
        let wait = Wait::start();
        loop {
            let map = client.map().await.expect("a map");
            let active = |info: &&NodeInfo| info.name == name && info.membership == Membership::Active;
            if let Some(info) = map.nodes.iter().find(active) {
                return info.id;
            }
            wait.pause(format!("{name} is no active member")).await;
        }
    }

    /// Waits until a node has ended by itself; its exit code.
    pub async fn ended(&mut self, n: usize) -> Option<i32> {
        let wait = Wait::start();
        loop {
            let child = self.nodes[n].as_mut().expect("it was started");
            if let Some(status) = child.try_wait().expect("ours") {
                self.nodes[n] = None;
                return status.code();
            }
            wait.pause(format!("n{} does not exit", n + 1)).await;
        }
    }

    pub fn data(&self, n: usize) -> std::path::PathBuf {
        self.home.path(format!("c/n{}/data", n + 1))
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for child in self.nodes.iter_mut().flatten() {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}
