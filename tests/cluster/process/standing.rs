//! Shards that stand still for merges which do not come about, on real nodes. Only nodes may freeze for a merge, so a node that
//! has died is spoken for: with its certificate and as what it was.
use isx::client::Client;
use isx::protocol::hello::{Hello, HelloReply, NodeHello};
use isx::protocol::id::{ClusterId, Epoch, NodeId, RequestId};
use isx::protocol::key::Position;
use isx::protocol::message::{Message, PeerFrame, Principal, Role};
use isx::protocol::request::{Request, Response};
use isx::protocol::shard_map::{ShardDescriptor, ShardMap};
use isx_security::tls;
use std::time::Instant;

use super::snapshot::map_of;
use crate::support::wire::{Frames, endpoint, hello};
use crate::support::{Cluster, PATIENCE, test};

/// An identity that a caller can prove.
struct Identity {
    cluster: Option<ClusterId>,
    /// An authority's certificate, an own one, and the key to it.
    files: [std::path::PathBuf; 3],
}

/// A connection with a given certificate.
struct Speaker {
    frames: Frames,
    /// What the other side is.
    other: NodeHello,
    _connection: quinn::Connection,
}

impl Speaker {
    /// Connects to node `to`, as a client or as the node that is claimed.
    async fn connect(identity: &Identity, to: (NodeId, &str), claim: Option<NodeHello>) -> Option<Self> {
        let [ca, certificate, key] = identity
            .files
            .each_ref()
            .map(|path| std::fs::read_to_string(path).expect("a file"));
        let config = tls::client_config(&ca, &certificate, &key);
        let mut endpoint = endpoint();
        endpoint.set_default_client_config(config.expect("usable"));
        let connecting = endpoint.connect(to.1.parse().expect("an address"), &tls::node_name(to.0));
        let connection = connecting.expect("dialling").await.ok()?;
        let mut frames = Frames::new(connection.open_bi().await.ok()?);
        let hello = Hello {
            cluster: identity.cluster,
            node: claim,
            ..hello()
        };
        frames.write(&hello).await.expect("sent");
        match frames.read().await? {
            HelloReply::Welcome { node, .. } => Some(Self {
                frames,
                other: node,
                _connection: connection,
            }),
            HelloReply::Refused(error) => panic!("refused: {error}"),
        }
    }

    /// A step of an operation, with a node's rights.
    async fn step(&mut self, persisted: u64, request: Request) -> Response {
        let asked = u64::from(rand_id());
        let principal = Principal {
            name: "isx".to_owned(),
            role: Role::Node,
            from: None,
        };
        let messages = vec![Message::Forward {
            id: asked,
            hops: 1,
            timeout_ms: 5_000,
            principal,
            request,
        }];
        self.frames
            .write(&PeerFrame { persisted, messages })
            .await
            .expect("sent");
        loop {
            let frame: PeerFrame = self.frames.read().await.expect("it answers");
            for message in frame.messages {
                if let Message::ForwardReply { id, response, .. } = message
                    && id == asked
                {
                    return response;
                }
            }
        }
    }
}

/// A name that no earlier question of that node had.
fn rand_id() -> u32 {
    RequestId::random().0 as u32
}

async fn map(client: &Client) -> ShardMap {
    let mut map = ShardMap::default();
    map.learn(&map_of(client.request(Request::Map).await.expect("a map")));
    map
}

#[test]
#[ignore = "slow"]
fn a_shard_that_stands_still_is_told_and_thawed() {
    test(async {
        let mut cluster = Cluster::start();
        let client = cluster.client().await;
        // The only copy of the last one is on the node that is to die.
        for (name, replicas) in [("advertiser", 3), ("click", 1)] {
            let create = Request::CreateService {
                name: name.to_owned(),
                replicas,
                cuts: Vec::new(),
                dry_run: false,
                id: RequestId::random(),
            };
            client.request(create).await.expect("created");
        }
        for service in ["campaign", "advertiser", "click"] {
            client.put(service, "k", "{}").await.expect("it serves");
        }
        let known = map(&client).await;
        let shard = |service: &str| known.find(&Position::new(service, "k")).expect("known").clone();
        let (campaign, advertiser, click) = (shard("campaign"), shard("advertiser"), shard("click"));
        let dying = click.replicas[0].node;
        let living = known.nodes.values().find(|node| node.id != dying).expect("two others");
        let address = |node: NodeId| known.nodes[&node].address.clone();

        // What it says of itself, to a known caller.
        let context = cluster.context.clone();
        let operator = Identity {
            cluster: context.cluster,
            files: [context.ca, context.certificate, context.key],
        };
        let its_address = address(dying);
        let its = Speaker::connect(&operator, (dying, &its_address), None);
        let its = its.await.expect("welcome").other;
        let home = cluster.home.path(format!("c/{dying}"));
        let identity = Identity {
            cluster: context.cluster,
            files: ["ca.pem", "node.pem", "node.key"].map(|name| home.join(name)),
        };
        cluster.kill(dying.0 as usize - 1);
        // A freeze that is forwarded to the dead leader has an unknown outcome. After a write, both living nodes know its successor.
        client.put("advertiser", "k", "{}").await.expect("a new leader");
        let to = (living.id, living.address.as_str());
        let connect = async || {
            let began = Instant::now();
            loop {
                if let Some(speaker) = Speaker::connect(&identity, to, Some(its.clone())).await {
                    break speaker;
                }
                assert!(began.elapsed() < PATIENCE, "it is not let in");
            }
        };
        let mut speaker = connect().await;
        let freeze = |right: &ShardDescriptor, into: &ShardDescriptor| Request::FreezeShard {
            shard: right.id,
            epoch: right.epoch,
            into: into.id,
            left_epoch: Epoch(into.epoch.0 + 10),
            id: RequestId::random(),
        };

        // One whose left shard answers: an operator need not wait for the shard's own clock.
        let answer = speaker.step(its.persisted, freeze(&advertiser, &campaign)).await;
        assert!(matches!(answer, Response::Shard(_)), "{answer:?}");
        let (right, left) = (advertiser.id, campaign.id);
        let marks = "isxctl shard list --columns SHARD,MARKS";
        cluster.home.until_text(marks, &format!("frozen for {left}"));
        let (code, said) = cluster
            .home
            .run(&format!("isxctl shard thaw {right} --dry-run"))
            .merged();
        assert_eq!(code, 0, "{said}");
        assert!(
            said.contains(&format!("stands still for a merge into {left}")) && said.contains("nothing was changed"),
            "{said}"
        );
        let (code, said) = cluster.home.run(&format!("isxctl shard thaw {right}")).merged();
        assert_eq!(code, 0, "{said}");
        let expected = format!("{right} serves again; this attempt to merge it into {left} was given up");
        assert_eq!(said.lines().next(), Some(expected.as_str()));
        client
            .put("advertiser", "k", r#"{"n":1}"#)
            .await
            .expect("it serves again");

        // The commands above block this thread, possibly for longer than the connection's idle timeout.
        speaker = connect().await;

        // One whose left shard has no replica that could answer: it might have the merge in its log.
        let began = Instant::now();
        loop {
            let campaign = map(&client).await.shard(campaign.id).expect("known").clone();
            match speaker.step(its.persisted, freeze(&campaign, &click)).await {
                Response::Shard(_) => break,
                // The node that was asked has not heard yet that the other merge was given up.
                answer => assert!(began.elapsed() < PATIENCE, "{answer:?}"),
            }
        }
        let (right, left) = (campaign.id, click.id);
        let said = cluster.home.until_text("isxctl health", "SHARD_STANDS_STILL");
        let line = said
            .lines()
            .find(|line| line.starts_with("SHARD_STANDS_STILL"))
            .expect("a line");
        for part in [
            "CRITICAL",
            &format!("{right} has stood still for"),
            &format!("for a merge into {left}"),
            &format!("isxctl shard thaw {right}"),
        ] {
            assert!(line.contains(part), "no `{part}` in {line}");
        }
        let (code, said) = cluster
            .home
            .run(&format!("isxctl shard thaw {right} --timeout 4s"))
            .merged();
        assert_ne!(code, 0, "{said}");
        assert!(said.contains(&format!("{right} still stands still")), "{said}");
        let (_, said) = cluster.home.run("isxctl health SHARD_STANDS_STILL").merged();
        assert!(said.contains("thaws automatically"), "{said}");

        // When it is back it is asked, and the shard serves again by itself.
        drop(speaker);
        cluster.run(dying.0 as usize - 1);
        let put = client.put("campaign", "k", r#"{"n":2}"#).await;
        put.expect("it serves again");
        cluster
            .home
            .until_text("isxctl health SHARD_STANDS_STILL", "no SHARD_STANDS_STILL");
    });
}
