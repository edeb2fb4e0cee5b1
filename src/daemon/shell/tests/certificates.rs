//! Certificates that live for seconds, on real connections.
use super::*;
use isx_security::ca::certificate_request_for;
use isx_security::lives::Lives;
use isx_security::tls::facts;

/// Shortest lives: the tests wait for several of them.
const LIVES: Lives = Lives {
    node: Duration::from_secs(6),
    client: Duration::from_secs(5),
};

impl Cluster {
    /// If other programs stall the disk, a node transfers its leaderships, which fails the requests in flight.
    fn in_memory(nodes: u64) -> Self {
        const MEMORY: &str = "/dev/shm";
        // A container's default is so small that a node would refuse writes.
        match rustix::fs::statvfs(MEMORY).is_ok_and(|found| found.f_bavail * found.f_frsize > 2 << 30) {
            true => Self::within(tempfile::tempdir_in(MEMORY).expect("temp dir"), free_addresses(nodes)),
            false => Self::of(nodes),
        }
    }

    fn short_lived(&self) -> Authority {
        let (pem, key) = (self.authority.certificate_pem(), self.authority.key_pem());
        Authority::load(pem, &key).expect("read").with_lives(LIVES)
    }

    /// Gives a node a certificate that lives for seconds. Must be started soon.
    fn shorten(&self, n: u64) {
        let identity = self
            .short_lived()
            .issue_node(NodeId(n), &format!("n{n}"))
            .expect("issued");
        for suffix in ["pem", "key"] {
            std::fs::remove_file(self.dir.path().join(format!("n{n}.{suffix}"))).expect("there");
        }
        write_identity(self.dir.path(), &format!("n{n}"), &identity);
    }

    fn start_short_lived(&self, n: u64, is_signer: bool) -> RunningNode {
        let mut config = self.config(n);
        config.lives = LIVES;
        config.ca_key = config.ca_key.filter(|_| is_signer);
        RunningNode::start(config, Surroundings::default()).expect("started")
    }

    fn certificate_on_disk(&self, n: u64) -> String {
        std::fs::read_to_string(self.dir.path().join(format!("n{n}.pem"))).expect("readable")
    }
}

/// Three lives of all nodes' certificates, one signer, and a request after the other: none fails, no connection between the
/// nodes is made anew, and what is on disk is what is in use.
#[test]
#[ignore = "slow"]
fn node_certificates_are_renewed_under_load_without_a_failed_request() {
    test(async {
        let cluster = Cluster::in_memory(3);
        (1..=3).for_each(|n| cluster.shorten(n));
        let first: Vec<String> = (1..=3).map(|n| cluster.certificate_on_disk(n)).collect();
        let _nodes: Vec<RunningNode> = (1..=3).map(|n| cluster.start_short_lived(n, n == 1)).collect();
        let mut callers = Vec::new();
        for n in 1..=3 {
            let caller = Caller::dial(cluster.address(n), cluster.admin(), &cluster.hello()).await;
            callers.push(caller.expect("welcome"));
        }
        for caller in &mut callers {
            caller.ask_until("a put", put("c-1", r#"{"a":0}"#), is_written).await;
            let connected = |response: &Response| match response {
                Response::Status(status) => status.peers.iter().filter(|peer| peer.connected).count() == 2,
                _ => false,
            };
            caller.ask_until("all connected", Request::Status, connected).await;
        }
        // Nodes that start together dial each other at once, and one connection of two is given up then.
        let mut connections = (Vec::new(), Instant::now());
        while connections.1.elapsed() < Duration::from_secs(1) {
            let mut now = Vec::new();
            for caller in &mut callers {
                now.push(caller.counter("shell.connections").await);
            }
            if now != connections.0 {
                connections = (now, Instant::now());
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        let connections = connections.0;
        let began = Instant::now();
        let mut written = 0;
        while began.elapsed() < LIVES.node * 3 {
            for caller in &mut callers {
                let response = caller.ask(put("c-1", r#"{"a":1}"#)).await;
                assert!(is_written(&response), "after {written} puts: {response:?}");
                written += 1;
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        for (n, caller) in (1..).zip(&mut callers) {
            let status = caller.status().await;
            assert_eq!(status.findings, Vec::<String>::new(), "n{n}");
            assert!(caller.counter("shell.certificates_renewed").await >= 3, "n{n}");
            assert_eq!(caller.counter("shell.connections").await, connections[n - 1], "n{n}");
            assert_eq!(caller.counter("shell.connections_ended").await, 0, "n{n}");
            let on_disk = cluster.certificate_on_disk(n as u64);
            assert_ne!(on_disk, first[n - 1]);
            // The file may be one renewal ahead of the status.
            let ends_ms = facts(&on_disk).expect("readable").validity.ends_ms;
            assert!(
                ends_ms >= status.certificate_ends_ms && status.certificate_ends_ms > super::super::os::clock::now_ms()
            );
        }
        assert!(written > 300, "{written} puts");
    });
}

/// Who has a certificate has a connection, and no longer.
#[test]
#[ignore = "slow"]
fn a_connection_ends_with_the_certificate_it_was_made_with() {
    test(async {
        let cluster = Cluster::of(1);
        let _node = cluster.start(1);
        let identity = cluster.short_lived().issue_client("ada", Role::Admin).expect("issued");
        let ends_ms = facts(&identity.certificate_pem).expect("readable").validity.ends_ms;
        let ada = Caller::dial(cluster.address(1), cluster.dialler(&identity), &cluster.hello()).await;
        let ada = ada.expect("welcome");
        let closed = ada.wire.connection.closed().await;
        let now_ms = super::super::os::clock::now_ms();
        let quinn::ConnectionError::ApplicationClosed(close) = closed else {
            panic!("{closed}");
        };
        assert_eq!(close.error_code, Close::CertificateEnded.code());
        assert!(now_ms >= ends_ms, "closed {} ms too early", ends_ms - now_ms);
        assert!(now_ms - ends_ms < 3_000, "closed {} ms after its end", now_ms - ends_ms);
        let again = Caller::dial(cluster.address(1), cluster.dialler(&identity), &cluster.hello()).await;
        assert!(matches!(again, Err(CallError::Connection(_))));
    });
}

/// The node goes on with what it has, tries again, and tells; with an end, not for ever.
#[test]
#[ignore = "slow"]
fn where_nobody_signs_a_finding_says_so() {
    test(async {
        let cluster = Cluster::of(1);
        cluster.shorten(1);
        let _node = cluster.start_short_lived(1, false);
        let client = cluster.admin();
        let mut ada = Caller::dial(cluster.address(1), client, &cluster.hello())
            .await
            .expect("welcome");
        let told = |response: &Response| match response {
            Response::Status(status) => status.findings.iter().any(|finding| {
                finding.starts_with("CERTIFICATE_ENDS") && finding.contains("no other node is connected")
            }),
            _ => false,
        };
        ada.ask_until("a finding", Request::Status, told).await;
        assert!(ada.counter("shell.renewals_failed").await >= 2);
    });
}

/// Files are read again when they change; a bad one is told and the old one stays in use.
#[test]
#[ignore = "slow"]
fn changed_files_are_used_and_bad_ones_are_told() {
    test(async {
        let cluster = Cluster::of(1);
        let _node = cluster.start(1);
        let (at, path) = (cluster.address(1), cluster.dir.path().join("n1.pem"));
        let client = || cluster.admin();
        let mut ada = Caller::dial(at, client(), &cluster.hello()).await.expect("welcome");
        let old = std::fs::read_to_string(&path).expect("readable");

        std::fs::write(&path, "no certificate").expect("written");
        let told = |response: &Response| match response {
            Response::Status(status) => status.findings.iter().any(|f| f.starts_with("CERTIFICATE_FILES")),
            _ => false,
        };
        ada.ask_until("a finding", Request::Status, told).await;
        Caller::dial(at, client(), &cluster.hello())
            .await
            .expect("served with the old one");

        // For another key, one file after the other: peers would not know it.
        let other = cluster.authority.issue_node(NodeId(1), "n1").expect("issued");
        let key = cluster.dir.path().join("n1.key");
        let old_key = std::fs::read_to_string(&key).expect("readable");
        std::fs::write(&path, &other.certificate_pem).expect("written");
        std::fs::write(&key, &other.key_pem).expect("written");
        let told = |response: &Response| match response {
            Response::Status(status) => status.findings.iter().any(|f| f.contains("the key is another one")),
            _ => false,
        };
        ada.ask_until("another finding", Request::Status, told).await;

        // A later certificate for the key that it has.
        let request = certificate_request_for("n1", &old_key).expect("made").csr_pem;
        let new = cluster
            .authority
            .sign_node_request(&request, NodeId(1), "n1")
            .expect("signed");
        std::fs::write(&path, &new).expect("written");
        std::fs::write(&key, &old_key).expect("written");
        let reread = |response: &Response| match response {
            Response::Status(status) => {
                status.findings.is_empty() && status.counters.iter().any(|(n, _)| n == "shell.certificates_reread")
            }
            _ => false,
        };
        ada.ask_until("the new files", Request::Status, reread).await;
        let again = Caller::dial(at, client(), &cluster.hello()).await.expect("welcome");
        let shown = isx_security::tls::facts_of_peer(&again.wire.connection).expect("a certificate");
        let facts = |pem: &str| facts(pem).expect("readable");
        assert_eq!(shown, facts(&new));
        assert_ne!(shown.validity, facts(&old).validity);
    });
}

/// No node would talk with it: it says so, and what to do.
#[test]
#[ignore = "slow"]
fn a_node_with_an_ended_certificate_does_not_start() {
    test(async {
        let cluster = Cluster::of(1);
        cluster.shorten(1);
        let path = cluster.dir.path().join("n1.pem");
        let ends_ms = facts(&std::fs::read_to_string(path).expect("readable"))
            .expect("read")
            .validity
            .ends_ms;
        while super::super::os::clock::now_ms() <= ends_ms {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        let error = RunningNode::start(cluster.config(1), Surroundings::default()).expect_err("ended");
        assert!(matches!(error, StartError::Ended { .. }), "{error}");
        assert!(error.to_string().contains("isxctl cert issue-node n1"), "{error}");
    });
}

/// An admin makes a user and a certificate for it; the user renews it and stays what it is; a removed one gets nothing.
#[test]
fn users_get_certificates_as_the_directory_says() {
    use isx_protocol::operator::{Order, Told};
    use isx_security::ca::certificate_request;

    test(async {
        let cluster = Cluster::of(1);
        let _node = cluster.start(1);
        let at = cluster.address(1);
        let dial = async |identity: &Identity| {
            let caller = Caller::dial(at, cluster.dialler(identity), &cluster.hello()).await;
            caller.expect("welcome")
        };
        let request = certificate_request("bob").expect("made");
        let signing = |user: Option<&str>| Request::SignCertificate {
            csr_pem: request.csr_pem.clone(),
            user: user.map(str::to_owned),
            ttl_s: 60,
        };
        let code = |response: Response| match response {
            Response::Error(error) => error.code,
            other => panic!("{other:?}"),
        };
        let identity = |response: Response| match response {
            Response::Signed { certificate_pem, .. } => Identity {
                certificate_pem,
                key_pem: request.key_pem.clone(),
            },
            other => panic!("{other:?}"),
        };
        let order = |order| Request::Order {
            order,
            id: RequestId::random(),
            dry_run: false,
        };
        let mut root = dial(&cluster.authority.issue_client("root", Role::Admin).expect("issued")).await;
        let create = order(Order::CreateUser {
            name: "bob".to_owned(),
            role: Role::Writer,
        });
        let made = |response: &Response| matches!(response, Response::Told(told) if matches!(**told, Told::Users(_)));
        root.ask_until("a user", create, made).await;
        assert_eq!(code(root.ask(signing(Some("eve"))).await), Code::NoSuchUser);
        let bob = identity(root.ask(signing(Some("bob"))).await);
        let life = facts(&bob.certificate_pem).expect("readable").validity.life_ms();
        assert!((50_000..62_000).contains(&life), "{life} ms");

        let mut writer = dial(&bob).await;
        assert!(is_written(&writer.ask(put("c-1", r#"{"a":1}"#)).await));
        assert_eq!(code(writer.ask(signing(Some("bob"))).await), Code::Forbidden);
        // A renewal without a wish gives what there was, for the key that there was.
        let renewing = |csr_pem: &str, ttl_s| Request::SignCertificate {
            csr_pem: csr_pem.to_owned(),
            user: None,
            ttl_s,
        };
        let mut renewed = bob;
        for ttl_s in [0, 3_600, 0] {
            let mut holder = dial(&renewed).await;
            let other = certificate_request("bob").expect("made");
            assert_eq!(
                code(holder.ask(renewing(&other.csr_pem, ttl_s)).await),
                Code::Forbidden,
                "another key"
            );
            renewed = identity(holder.ask(renewing(&request.csr_pem, ttl_s)).await);
            let now = facts(&renewed.certificate_pem).expect("readable").validity.life_ms();
            assert_eq!(now, life, "asked for {ttl_s} s");
        }
        let mut again = dial(&renewed).await;
        assert!(is_written(&again.ask(put("c-1", r#"{"a":2}"#)).await));
        // One that was made with more than the record says gets what the record says.
        let admin = cluster.authority.issue_client("bob", Role::Admin).expect("issued");
        let mut more = dial(&admin).await;
        let own = certificate_request_for("bob", &admin.key_pem).expect("made");
        let Response::Signed { certificate_pem, .. } = more.ask(renewing(&own.csr_pem, 60)).await else {
            panic!("a certificate");
        };
        let least = facts(&certificate_pem).expect("readable").validity.life_ms();
        assert!((59_000..62_000).contains(&least), "{least} ms");
        let mut less = dial(&Identity {
            certificate_pem,
            key_pem: admin.key_pem,
        })
        .await;
        let remove = || order(Order::RemoveUser { name: "bob".to_owned() });
        assert_eq!(code(less.ask(remove()).await), Code::Forbidden);

        assert!(made(&root.ask(remove()).await));
        let closed = again.wire.connection.closed().await;
        assert!(closed.to_string().contains("user bob was removed"), "{closed}");
        assert_eq!(code(root.ask(signing(Some("bob"))).await), Code::Forbidden);
        let Response::Certificates(views) = root.ask(Request::Certificates).await else {
            panic!("certificates");
        };
        assert!(
            views.iter().filter(|view| view.subject == "bob").count() >= 1,
            "{views:?}"
        );
    });
}
