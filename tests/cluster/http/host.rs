//! What a host may do to a node: names with several addresses, few file descriptors, a standard error that accepts nothing.
use std::io::Write as _;
use std::net::UdpSocket;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::process::Command;
use std::time::{Duration, Instant};

use isx::protocol::message::Role;
use rustix::process::{Pid, Resource, Rlimit, Signal, kill_process, prlimit};
use tokio::time::timeout;

use super::client_of;
use super::site::Site;
use super::web::{Web, ask_on};
use crate::support::{Cluster, PATIENCE, test, until};

/// One node with a gateway, not started yet.
fn single() -> Site {
    let cluster = Cluster::prepare_at("127.0.0.1", 1);
    let gateways = cluster.open_gateways();
    let web = Web::admin(&cluster, gateways[0]);
    Site { cluster, gateways, web }
}

/// Starts the node from a shell that runs `setup` first. Without `output` it writes to its log file.
fn start(site: &mut Site, setup: &str, output: Option<&UnixStream>) -> Pid {
    let home = site.cluster.home.path("c/n1");
    let output: OwnedFd = match output {
        Some(stream) => stream.try_clone().expect("cloned").into(),
        None => std::fs::File::create(home.join("log")).expect("a log").into(),
    };
    let child = Command::new("sh")
        .args(["-ec", &format!("{setup}\nexec \"$0\" run --config isxd.toml")])
        .arg(env!("CARGO_BIN_EXE_isxd"))
        .current_dir(home)
        .stdout(output.try_clone().expect("cloned"))
        .stderr(output)
        .spawn();
    Pid::from_child(site.cluster.nodes[0].insert(child.expect("isxd starts")))
}

/// Writes 45 MB, more than a new log file holds.
async fn grow_log(cluster: &Cluster) {
    let client = cluster.client().await;
    let document = format!(r#"{{"a":"{}"}}"#, "x".repeat(900_000));
    for n in 0..50 {
        client
            .put("campaign", &format!("large-{n}"), document.clone())
            .await
            .expect("written");
    }
}

fn open_files_check(site: &Site) -> String {
    site.sh("isxctl doctor -o jsonl | grep open-files")
}

/// In test builds `several.test` resolves to `::1`, 127.0.0.2 and 127.0.0.1.
#[test]
#[ignore = "slow"]
fn peers_clients_and_joining_hosts_try_every_address() {
    test(async {
        let mut cluster = Cluster::prepare_at("several.test", 3);
        let mut silent = Vec::new();
        for endpoint in &cluster.context.endpoints {
            let (_, port) = endpoint.rsplit_once(':').expect("a port");
            // A host may have no IPv6.
            silent.extend(UdpSocket::bind(format!("[::1]:{port}")));
            silent.push(UdpSocket::bind(format!("127.0.0.2:{port}")).expect("a socket"));
        }
        (0..3).for_each(|n| cluster.run(n));
        let client = cluster.client().await;
        client.put("campaign", "c-1", "{}").await.expect("a quorum");
        cluster.join(&client, "n4").await;
    });
}

#[test]
#[ignore = "slow"]
fn the_soft_limit_on_open_files_is_raised() {
    test(async {
        let mut site = single();
        start(
            &mut site,
            "ulimit -Sn 128; ulimit -Hn 1024; export ISX_HTTP_LISTEN=",
            None,
        );
        site.cluster.client().await;
        let check = open_files_check(&site);
        assert!(check.contains("of 1024") && check.contains("OK"), "{check}");

        site.cluster.kill(0);
        start(&mut site, "ulimit -n 1024", None);
        site.cluster.client().await;
        let check = open_files_check(&site);
        assert!(check.contains("needs 5120") && check.contains("FIX"), "{check}");
    });
}

#[test]
#[ignore = "slow"]
fn connections_leave_descriptors_for_the_store_and_for_probes() {
    test(async {
        let mut site = single();
        let pid = start(&mut site, "ulimit -n 128; export ISX_HTTP_PLAIN=$PWD/sock", None);
        let client = site.cluster.client().await;
        client.put("campaign", "c-1", "{}").await.expect("a leader");
        let mut held = Vec::new();
        for name in ["first", "second"] {
            let (web, before) = (client_of(&site.cluster, &site.web, name, Role::Viewer), held.len());
            let refusal = loop {
                assert!(held.len() < 96, "connections take the reserve");
                let mut sender = web.open().await;
                let answer = ask_on(&mut sender, "GET /v1/campaign/c-1", &[], "").await;
                if answer.status != 200 {
                    break answer;
                }
                held.push(sender);
            };
            assert!(held.len() > before, "{name} has no connection");
            assert_eq!(refusal.status, 429);
            assert!(refusal.json().to_string().contains("open files"), "{refusal:?}");
        }

        // Both listeners find a full backlog at once.
        kill_process(pid, Signal::STOP).expect("sent");
        let (tcp, unix) = (site.web.address, site.cluster.home.path("c/n1/sock"));
        let connect = |_| {
            (
                std::net::TcpStream::connect(tcp).expect("queued"),
                UnixStream::connect(&unix).expect("queued"),
            )
        };
        let _idle = Vec::from_iter((0..100).map(connect));
        kill_process(pid, Signal::CONT).expect("sent");

        grow_log(&site.cluster).await;
        assert_eq!(site.stranger(0).get("/livez").await.status, 200);
        site.sh("grep 'open files allows only' c/n1/log; ! grep 'Too many open files' c/n1/log");
    });
}

#[test]
#[ignore = "slow"]
fn a_node_without_descriptors_keeps_writing_and_does_not_spin() {
    test(async {
        let mut site = single();
        let pid = start(&mut site, "ulimit -n 256", None);
        site.cluster.client().await;
        let set_limit = |limit| {
            let (current, maximum) = (Some(limit), Some(256));
            prlimit(Some(pid), Resource::Nofile, Rlimit { current, maximum }).expect("set");
        };
        set_limit(3);
        let web = site.stranger(0);
        let probe = tokio::spawn(async move { web.get("/livez").await.status });
        let failures = || site.cluster.logs().matches("cannot accept connections").count();
        until("a failure to accept", async || failures() > 0).await;
        let (began, used) = (Instant::now(), site.cluster.cpu_time());
        let has_worked = async || site.cluster.cpu_time() >= used + Duration::from_millis(200);
        until("some CPU time", has_worked).await;
        assert!(
            began.elapsed() >= Duration::from_millis(400),
            "no pause between attempts"
        );
        assert_eq!(failures(), 1);
        grow_log(&site.cluster).await;
        assert!(open_files_check(&site).contains("3 of 3"));
        set_limit(256);
        assert_eq!(
            timeout(PATIENCE, probe).await.expect("accepted").expect("answered"),
            200
        );
    });
}

/// Both ends of a full stream, like that of a journal that hangs.
fn stalled() -> (UnixStream, UnixStream) {
    let (reader, mut writer) = UnixStream::pair().expect("a pair");
    writer.set_nonblocking(true).expect("set");
    while writer.write(&[b'\n'; 4_096]).is_ok() {}
    writer.set_nonblocking(false).expect("set");
    (reader, writer)
}

#[test]
#[ignore = "slow"]
fn a_node_with_stalled_output_serves_and_exits() {
    test(async {
        let (mut site, (_reader, writer)) = (single(), stalled());
        // The misspelt variable causes a warning before the log is set up.
        let pid = start(&mut site, "export ISX_LOG_LEVLE=info", Some(&writer));
        site.cluster.client().await;
        site.sh("isxctl service create advertiser --replicas 1");
        assert_eq!(site.web.get("/livez").await.status, 200);
        kill_process(pid, Signal::TERM).expect("sent");
        assert_eq!(site.cluster.ended(0).await, Some(0));

        start(&mut site, "rm node.pem", Some(&writer));
        assert_eq!(site.cluster.ended(0).await, Some(78));
    });
}

#[test]
#[ignore = "slow"]
fn a_node_with_closed_output_counts_its_lines() {
    test(async {
        let (mut site, (_, writer)) = (single(), stalled());
        let pid = start(&mut site, "", Some(&writer));
        site.cluster.client().await;
        until("the count", async || {
            String::from_utf8_lossy(&site.web.get("/metrics").await.body).contains("shell.log_lines_dropped")
        })
        .await;
        kill_process(pid, Signal::TERM).expect("sent");
        assert_eq!(site.cluster.ended(0).await, Some(0));
    });
}
