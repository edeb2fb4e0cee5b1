//! Callers with bad certificates, frames or requests.
use isx::client::context::Context;
use isx::client::{Client, ClientError, ConnectError, ConnectOptions};
use isx::protocol::endpoint::Endpoint;
use isx::protocol::error::Code;
use isx::protocol::id::{NodeId, RequestId, ShardId};
use isx::protocol::key::Position;
use isx::protocol::message::Role;
use isx::protocol::request::{Change, Condition, Request, Response, Write};
use isx_ctl::dev::{NewNode, init};
use isx_security::{ca, lives, tls};
use std::net::UdpSocket;
use std::time::Duration;
use tokio::time::sleep;

use crate::support::wire::endpoint;
use crate::support::{Cluster, test};

/// A connection to the first node with the operator's certificate, and no hello yet.
async fn raw_connection(context: &Context) -> quinn::Connection {
    let read = |path: &std::path::Path| std::fs::read_to_string(path).expect("a file");
    let config = tls::client_config(&read(&context.ca), &read(&context.certificate), &read(&context.key));
    let mut endpoint = endpoint();
    endpoint.set_default_client_config(config.expect("a client's settings"));
    let address = Endpoint::from(&*context.endpoints[0])
        .address
        .parse()
        .expect("an address");
    let connecting = endpoint.connect(address, &tls::node_name(NodeId(1))).expect("dialling");
    connecting.await.expect("let in")
}

#[test]
fn bad_callers_and_bad_requests_get_their_errors_and_the_cluster_goes_on() {
    test(async {
        let cluster = Cluster::start();
        let client = cluster.client().await;
        client.put("campaign", "c-1", &br#"{"n":1}"#[..]).await.expect("put");

        // A certificate of another cluster's authority.
        let node = NewNode {
            name: "n1".into(),
            address: Endpoint::from(&*cluster.context.endpoints[0]).address,
            zone: "a".into(),
        };
        let stranger = init(&cluster.home.path("other"), "other", &[node], 1).expect("files");
        let mut options = ConnectOptions::from(Context {
            ca: cluster.context.ca.clone(),
            cluster: None,
            ..stranger
        });
        options.connect_timeout = Duration::from_secs(5);
        let error = Client::connect(options).await.err().expect("not let in");
        assert!(matches!(error, ConnectError::Certificate { .. }), "{error}");

        // Datagrams that are no QUIC.
        let socket = UdpSocket::bind("127.0.0.1:0").expect("a port");
        for round in 0..100u8 {
            for endpoint in &cluster.context.endpoints {
                let address = Endpoint::from(&**endpoint).address;
                socket.send_to(&[round.wrapping_mul(37); 900], address).expect("sent");
            }
        }

        // Frames that are too long, or no frames at all, from a caller with a certificate.
        let too_long = u32::MAX.to_le_bytes();
        let nonsense = [9, 0, 0, 0, 1, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff];
        for (frame, counter) in [(&too_long[..], "frames_oversize"), (&nonsense[..], "garbage")] {
            let connection = raw_connection(&cluster.context).await;
            let (mut send, mut recv) = connection.open_bi().await.expect("a stream");
            send.write_all(frame).await.expect("sent");
            assert!(matches!(recv.read(&mut [0; 64]).await, Err(_) | Ok(None)), "{counter}");
            let why = connection.closed().await;
            assert!(matches!(why, quinn::ConnectionError::ApplicationClosed(_)), "{why}");
            let name = format!("shell.{counter}");
            let status = client.ask(NodeId(1), Request::Status).await.expect("an answer");
            let Response::Status(status) = status else {
                panic!("no status: {status:?}")
            };
            let counted = status.counters.iter().find(|(known, _)| *known == name);
            assert!(counted.is_some_and(|(_, n)| *n > 0), "{name}: {:?}", status.counters);
        }

        let code = |result: Result<_, ClientError>| match result {
            Err(ClientError::Refused(error)) => error.code,
            other => panic!("expected a refusal: {:?}", other.map(drop)),
        };
        assert_eq!(
            code(client.put("campaign", "c-1", &b"[1]"[..]).await),
            Code::BadDocument
        );
        let huge = format!(r#"{{"text":"{}"}}"#, "x".repeat(1 << 20));
        assert_eq!(code(client.put("campaign", "c-1", huge).await), Code::TooLarge);
        assert_eq!(code(client.put("nonsense", "c-1", &b"{}"[..]).await), Code::NoService);
        assert_eq!(code(client.patch("campaign", "c-2", &b"{}"[..]).await), Code::NotFound);
        let mut write = Write {
            service: "campaign".into(),
            key: "c-1".into(),
            id: RequestId::random(),
            condition: Condition::IfVersion(99),
            change: Change::Put((&br#"{"n":2}"#[..]).into()),
        };
        assert_eq!(code(client.write(write.clone()).await), Code::VersionConflict);

        // The same id again: one effect, the first answer; with other content: refused.
        write.id = RequestId::random();
        write.condition = Condition::Always;
        let first = client.write(write.clone()).await.expect("written");
        let again = client.write(write.clone()).await.expect("answered");
        assert!(!first.repeated && again.repeated);
        assert_eq!(first.version, again.version);
        let shown = client
            .show_request("campaign", "c-1", write.id)
            .await
            .expect("an answer");
        assert_eq!(shown.map(|written| written.version), Some(first.version));
        write.change = Change::Delete;
        assert_eq!(code(client.write(write).await), Code::RequestIdReused);

        let entity = client.get("campaign", "c-1").await.expect("an answer").expect("there");
        assert_eq!(
            (entity.version, &entity.document[..]),
            (first.version, &br#"{"n":2}"#[..])
        );
        // A step of an operation, by an operator: it is for nodes only, whatever it says.
        let map = client.map().await.expect("a map");
        let shard = map
            .shards
            .iter()
            .find(|shard| shard.range.contains(&Position::new("profile", "p")));
        let shard = shard.expect("some shard holds it");
        let step = Request::SplitShard {
            shard: shard.id,
            epoch: shard.epoch,
            at: Position::new("profile", "pp"),
            child: ShardId(77_777),
            id: RequestId::random(),
        };
        match client.request(step).await {
            Err(ClientError::Refused(error)) | Ok(Response::Error(error)) => assert_eq!(error.code, Code::Forbidden),
            other => panic!("expected a refusal: {other:?}"),
        }

        let posted = client.post("campaign", &br#"{"n":3}"#[..]).await.expect("posted");
        assert!(client.get("campaign", &posted.key).await.expect("an answer").is_some());
        assert!(client.statuses().await.iter().all(|(_, status)| status.is_ok()));
    });
}

/// With the authority's key there is a way back to a cluster whose only admin's certificate has ended.
#[test]
#[ignore = "slow"]
fn an_admin_whose_certificate_has_ended_gets_a_new_one_without_the_cluster() {
    test(async {
        let mut cluster = Cluster::start();
        drop(cluster.client().await);
        let home = cluster.home.root().to_owned();
        let read = |path: &std::path::Path| std::fs::read_to_string(path).expect("readable");
        let (ca_pem, ca_key) = (home.join("c/ca.pem"), home.join("c/ca.key"));
        let short = lives::Lives {
            client: Duration::from_secs(lives::LIFE_S_MIN),
            ..lives::Lives::default()
        };
        let authority = ca::Authority::load(&read(&ca_pem), &read(&ca_key)).expect("read");
        let admin = authority.with_lives(short).issue_client("operator", Role::Admin);
        let admin = admin.expect("issued");
        std::fs::write(&cluster.context.certificate, &admin.certificate_pem).expect("replaced");
        std::fs::write(&cluster.context.key, &admin.key_pem).expect("replaced");
        let ended = tls::facts(&admin.certificate_pem).expect("read").validity;
        let now_ms = || {
            let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
            since.expect("after 1970").as_millis() as u64
        };
        while ended.left_ms(now_ms()) > 0 {
            sleep(Duration::from_millis(50)).await;
        }

        let ctl = |line: &str| cluster.home.run(&format!("isxctl {line}")).merged();
        let (code, said) = ctl("user list");
        assert_eq!(code, 6, "{said}");
        assert!(said.contains("isxctl cert issue-admin operator --ca"), "{said}");

        let way_back = "cert issue-admin operator --ca c/ca.pem --ca-key c/ca.key --out new";
        let (code, said) = ctl(way_back);
        assert_eq!(code, 0, "{said}");
        let new = |name: &str| home.join("new").join(name);
        let mode =
            std::os::unix::fs::PermissionsExt::mode(&new("operator.key").metadata().expect("there").permissions());
        assert_eq!(mode & 0o777, 0o600);
        cluster.context = Context {
            ca: new("ca.pem"),
            certificate: new("operator.pem"),
            key: new("operator.key"),
            ..cluster.context.clone()
        };
        cluster.home.use_context("", &cluster.context);
        let (code, said) = ctl("user list");
        assert_eq!(code, 0, "{said}");
        let (code, said) = ctl("user create ada --role viewer");
        assert_eq!(code, 0, "{said}");
    });
}
