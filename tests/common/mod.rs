//! Real `isxd` processes on loopback for the tests that need them: a cluster in a directory of its own, and what is done to it.
#![allow(dead_code, reason = "each test that includes this uses its part of it")]
use std::collections::BTreeMap;
use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use isx::client::context::Context;
use isx::client::{Client, ClientError, ConnectOptions};
use isx::ctl::dev::{NewNode, init};
use isx::protocol::id::{NodeId, RequestId, ShardId};
use isx::protocol::op::{Goal, OpState};
use isx::protocol::operator::Order;
use isx::protocol::request::{NodeStatus, ReplicaStatus, Request, Response};
use isx::protocol::shard_map::{Membership, NodeInfo};
use isx::protocol::token::{Allowed, NewToken};
use isx::security::ca::{JoinLine, Pin};
use isx::security::token::{new_token, token_hash};
use tempfile::TempDir;
use tokio::time::sleep;

/// A machine that runs all tests at once is slow; what happens at all happens well within this.
pub const PATIENCE: Duration = Duration::from_secs(60);

/// Three nodes in a directory of their own; killed when dropped. With `ISX_KEEP` set the files of a test that failed stay.
pub struct Cluster {
    pub dir: TempDir,
    pub context: Context,
    pub nodes: Vec<Option<Child>>,
}

impl Cluster {
    pub fn start() -> Self {
        let mut cluster = Self::prepare();
        (0..3).for_each(|n| cluster.run(n));
        cluster
    }

    /// The files of three nodes, none of which runs.
    pub fn prepare() -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        // Kept until all are known, so that none is given out twice.
        let sockets: Vec<UdpSocket> = (0..3)
            .map(|_| UdpSocket::bind("127.0.0.1:0").expect("a port"))
            .collect();
        let nodes: Vec<NewNode> = sockets
            .iter()
            .zip(1..)
            .map(|(socket, n)| NewNode {
                name: format!("n{n}"),
                address: socket.local_addr().expect("bound").to_string(),
                zone: format!("z{n}"),
            })
            .collect();
        drop(sockets);
        let context = init(&dir.path().join("c"), "test", &nodes, 3).expect("files");
        Self {
            dir,
            context,
            nodes: vec![None, None, None],
        }
    }

    /// Gives each node an HTTP gateway when it starts, and says where.
    pub fn open_gateways(&self) -> Vec<SocketAddr> {
        let sockets = (1..=self.nodes.len()).map(|n| (n, TcpListener::bind("127.0.0.1:0").expect("a port")));
        // Kept until all are known, so that none is given out twice.
        let sockets: Vec<_> = sockets.collect();
        let open = |(n, socket): &(usize, TcpListener)| {
            let address = socket.local_addr().expect("bound");
            let path = self.dir.path().join(format!("c/n{n}/isxd.toml"));
            let text = std::fs::read_to_string(&path).expect("a configuration");
            std::fs::write(&path, format!("{text}\n[http]\nlisten = \"{address}\"\n")).expect("written");
            address
        };
        sockets.iter().map(open).collect()
    }

    pub fn run(&mut self, n: usize) {
        let home = self.dir.path().join(format!("c/n{}", n + 1));
        let log = std::fs::OpenOptions::new()
            .create(true)
            .append(true)
            .open(home.join("log"));
        let child = Command::new(env!("CARGO_BIN_EXE_isxd"))
            .arg("run")
            .arg("--config")
            .arg(home.join("isxd.toml"))
            // Whatever this machine has: one node as on a small machine, the others as on larger ones.
            .env("ISX_RUNTIME_IO_THREADS", (n % 3 + 1).to_string())
            .stdin(Stdio::null())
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
            let log = std::fs::read_to_string(self.dir.path().join(format!("c/n{n}/log"))).unwrap_or_default();
            let lines: Vec<&str> = log.lines().collect();
            text += &format!("n{n}:\n{}\n", lines[lines.len().saturating_sub(15)..].join("\n"));
        }
        text
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}", self.logs());
            if std::env::var_os("ISX_KEEP").is_some() {
                self.dir.disable_cleanup(true);
                eprintln!("kept: {}", self.dir.path().display());
            }
        }
        for child in self.nodes.iter_mut().flatten() {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

impl Cluster {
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
        let made = client.request(Request::Order { order, id }).await.expect("a token");
        assert!(matches!(made, Response::Told(_)), "{made:?}");
        let ca = std::fs::read_to_string(&self.context.ca).expect("the authority");
        let line = JoinLine {
            endpoints: self.context.endpoints.clone(),
            pin: Pin::of_pem(&ca).expect("a certificate"),
            token,
        };
        let socket = UdpSocket::bind("127.0.0.1:0").expect("a port");
        let address = socket.local_addr().expect("bound").to_string();
        drop(socket);
        let mut joining = Command::new(env!("CARGO_BIN_EXE_isxd"))
            .args([
                "join",
                "--token-file",
                "-",
                "--name",
                name,
                "--zone",
                "z",
                "--listen",
                &address,
                "--dir",
            ])
            .arg(self.dir.path().join("c").join(name))
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .spawn()
            .expect("isxd starts");
        let mut input = joining.stdin.take().expect("piped");
        std::io::Write::write_all(&mut input, line.to_string().as_bytes()).expect("told");
        drop(input);
        assert!(joining.wait().expect("it ends").success(), "{name} joins");
        self.nodes.push(None);
        self.run(self.nodes.len() - 1);
        let began = Instant::now();
        loop {
            let map = client.map().await.expect("a map");
            let active = |info: &&NodeInfo| info.name == name && info.membership == Membership::Active;
            if let Some(info) = map.nodes.iter().find(active) {
                return info.id;
            }
            assert!(began.elapsed() < PATIENCE, "{name} is no active member");
            sleep(Duration::from_millis(50)).await;
        }
    }
}

impl Cluster {
    /// Waits until a node has ended by itself; its exit code.
    pub async fn ended(&mut self, n: usize) -> Option<i32> {
        let deadline = Instant::now() + PATIENCE;
        loop {
            let child = self.nodes[n].as_mut().expect("it was started");
            if let Some(status) = child.try_wait().expect("ours") {
                self.nodes[n] = None;
                return status.code();
            }
            assert!(Instant::now() < deadline, "n{} goes on\n{}", n + 1, self.logs());
            sleep(Duration::from_millis(20)).await;
        }
    }

    pub fn data(&self, n: usize) -> std::path::PathBuf {
        self.dir.path().join(format!("c/n{}/data", n + 1))
    }
}

/// Waits until a node answers and each of its copies has all that its leader had committed when it was asked first: the load goes
/// on, and on a busy machine a follower may always be some entries behind.
pub async fn caught_up(client: &Client, node: NodeId) {
    let began = Instant::now();
    let mut wanted: BTreeMap<ShardId, u64> = BTreeMap::new();
    loop {
        let (mut statuses, mut silent): (BTreeMap<NodeId, NodeStatus>, Vec<_>) = Default::default();
        for (info, status) in client.statuses().await {
            match status {
                Ok(status) => drop(statuses.insert(info.id, status)),
                Err(error) => silent.push((info.id, error)),
            }
        }
        let leaders = statuses.values().flat_map(|status| &status.replicas);
        for leader in leaders.filter(|copy| copy.state == "leader") {
            wanted.entry(leader.shard.id).or_insert(leader.committed);
        }
        let behind = statuses.get(&node).map(|own| {
            let is_behind =
                |copy: &&ReplicaStatus| wanted.get(&copy.shard.id).is_none_or(|&index| copy.applied < index);
            let behind: Vec<_> = own.replicas.iter().filter(is_behind).cloned().collect();
            (own.replicas.len(), behind)
        });
        if behind
            .as_ref()
            .is_some_and(|(copies, behind)| *copies > 0 && behind.is_empty())
        {
            return;
        }
        assert!(
            began.elapsed() < PATIENCE,
            "{node} did not catch up with {wanted:?}: {behind:?}, as {:?} say; no answer: {silent:?}",
            statuses.keys()
        );
        sleep(Duration::from_millis(50)).await;
    }
}

/// A number from the environment.
pub fn variable(name: &str, otherwise: u64) -> u64 {
    let set = std::env::var(name).ok();
    set.map_or(otherwise, |text| {
        text.parse().unwrap_or_else(|_| panic!("{name} is `{text}`"))
    })
}

pub fn test(body: impl Future<Output = ()>) {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .expect("a runtime");
    runtime.block_on(body);
}

/// Starts an operation and waits until it is done.
pub async fn operate(client: &Client, goal: Goal) {
    try_operate(client, goal).await.expect("done");
}

/// The same, again where it is refused or given up, as it may be on a busy machine beside what the cluster does by itself.
pub async fn operate_in_the_end(client: &Client, goal: Goal) {
    let began = Instant::now();
    while let Err(why) = try_operate(client, goal.clone()).await {
        assert!(began.elapsed() < 2 * PATIENCE, "{why}");
        sleep(Duration::from_millis(200)).await;
    }
}

/// The same; why it was refused at the start, or failed.
pub async fn try_operate(client: &Client, goal: Goal) -> Result<(), String> {
    let request = Request::StartOp {
        protect_p99_us: None,
        goal: goal.clone(),
        pace: None,
        because: String::new(),
        at: None,
        undoes: None,
        id: RequestId::random(),
    };
    let op = match client.request(request).await {
        Ok(Response::Op(op)) => op,
        Err(ClientError::Refused(error)) => return Err(error.to_string()),
        other => panic!("{goal} was not started: {other:?}"),
    };
    let began = Instant::now();
    loop {
        // The directory may be electing a leader: the operation does not mind.
        let last = match client.request(Request::ListOps { all: true }).await {
            Ok(Response::Ops(ops)) => {
                if let Some(shown) = ops.iter().find(|shown| shown.op.id == op.id)
                    && shown.op.state.is_over()
                {
                    let failed = || format!("{goal}: {:?}, {}", shown.op.state, shown.op.result);
                    return (shown.op.state == OpState::Done).then_some(()).ok_or_else(failed);
                }
                format!("{ops:?}")
            }
            other => format!("{other:?}"),
        };
        assert!(began.elapsed() < PATIENCE, "{goal} does not end: {last}");
        sleep(Duration::from_millis(50)).await;
    }
}
