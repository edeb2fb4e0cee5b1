//! Changed requests of every role to a live cluster; afterwards every shard serves. `ISX_FUZZ_SEED` (default 1) chooses them.
//!
//! What an admin may rightly do to a cluster and what would leave less of it is taken out and named in
//! [`is_an_admins_to_do`]; all else is sent, valid or not, to any node.
use std::time::{Duration, Instant};

use bytes::BytesMut;
use isx::client::Client;
use isx::protocol::codec;
use isx::protocol::id::{NodeId, RequestId, ShardId};
use isx::protocol::key::Position;
use isx::protocol::message::Role;
use isx::protocol::op::{Goal, OpAction};
use isx::protocol::request::{Request, RequestFrame, Response};
use isx::protocol::sample::Sampler;
use isx_security::ca::Authority;
use isx_security::tls;

use crate::support::wire::{endpoint, hello};
use crate::support::{Cluster, Wait, test, variable};

/// A caller's TLS settings; `None`: one without a certificate.
fn settings(cluster: &Cluster, role: Role) -> quinn::ClientConfig {
    let read = |path: &std::path::Path| std::fs::read_to_string(path).expect("a file");
    let ca = read(&cluster.context.ca);
    if role == Role::Nobody {
        let pin = isx_security::ca::Pin::of_pem(&ca).expect("a certificate");
        return tls::joining_config(pin).expect("settings");
    }
    let key = read(&cluster.home.path("c/ca.key"));
    let authority = Authority::load(&ca, &key).expect("the authority");
    let name = format!("fuzz-{role:?}").to_lowercase();
    cluster.add_user(&name, role);
    let identity = authority.issue_client(&name, role).expect("a certificate");
    tls::client_config(&ca, &identity.certificate_pem, &identity.key_pem).expect("settings")
}

async fn connection(cluster: &Cluster, settings: &quinn::ClientConfig, node: usize) -> Option<quinn::Connection> {
    let mut endpoint = endpoint();
    endpoint.set_default_client_config(settings.clone());
    let connecting = endpoint
        .connect(cluster.address(node), tls::CLUSTER_NAME)
        .expect("dialling");
    connecting.await.ok()
}

/// What an operator may do, and what is no fault if it takes something away: it is not sent.
fn is_an_admins_to_do(request: &Request) -> bool {
    match request {
        Request::DropService { .. } => true,
        Request::StartOp { goal, .. } => matches!(
            goal,
            Goal::Leave { .. }
                | Goal::Replace { .. }
                | Goal::Drain { .. }
                | Goal::RemoveReplica { .. }
                | Goal::SetReplicas { .. }
        ),
        _ => false,
    }
}

/// Requests as bytes: well-formed ones with names and numbers that exist, and ones with changed bytes.
fn frame(rng: &mut fastrand::Rng, role: Role) -> Option<Vec<u8>> {
    let mut sampler = Sampler::new(rng.u64(..));
    sampler.items = rng.usize(..3);
    sampler.text = (*rng
        .choice(&["campaign", "profile", "c-1", "n1", "", "\u{1b}[31m", "x\0y"])
        .expect("some"))
    .to_owned();
    sampler.bytes = match rng.u8(..3) {
        0 => b"{\"n\":1}".to_vec(),
        1 => Position::new("campaign", "c-1").0.to_vec(),
        _ => vec![0xff; rng.usize(..2_000)],
    };
    let request = sampler.value::<Request>().ok()?;
    if role == Role::Admin && is_an_admins_to_do(&request) {
        return None;
    }
    let mut bytes = BytesMut::new();
    let timeout_ms = 200;
    codec::encode_frame(
        &RequestFrame {
            tag: 1,
            timeout_ms,
            request,
        },
        &mut bytes,
    )
    .ok()?;
    let mut bytes = bytes.to_vec();
    if rng.u8(..3) == 0 {
        for _ in 0..rng.usize(1..4) {
            let at = rng.usize(5..bytes.len());
            bytes[at] ^= 1 << rng.u8(..8);
        }
        // What the changed bytes say is judged like any other request.
        let changed = codec::decode::<RequestFrame>(&bytes[5..]);
        if role == Role::Admin && changed.is_ok_and(|frame| is_an_admins_to_do(&frame.request)) {
            return None;
        }
    }
    Some(bytes)
}

/// Sends requests as one role until the time is over; how many were sent.
async fn attack(cluster: &Cluster, role: Role, seed: u64, until: Instant) -> u64 {
    let settings = settings(cluster, role);
    let mut rng = fastrand::Rng::with_seed(seed ^ role as u64);
    let mut sent = 0;
    while Instant::now() < until {
        let Some(connection) = connection(cluster, &settings, rng.usize(..3)).await else {
            continue;
        };
        let Ok((mut send, mut recv)) = connection.open_bi().await else {
            continue;
        };
        let mut bytes = BytesMut::new();
        codec::encode_frame(&hello(), &mut bytes).expect("small");
        if send.write_all(&bytes).await.is_err() {
            continue;
        }
        let reader = async {
            let mut buffer = vec![0; 64 << 10];
            while matches!(recv.read(&mut buffer).await, Ok(Some(_))) {}
        };
        let writer = async {
            for _ in 0..200 {
                if let Some(frame) = frame(&mut rng, role) {
                    sent += 1;
                    if send.write_all(&frame).await.is_err() {
                        break;
                    }
                }
                if rng.u8(..16) == 0 {
                    tokio::time::sleep(Duration::from_millis(2)).await;
                }
            }
            let _ = send.finish();
        };
        // A node ends a connection that sends garbage.
        let _ = tokio::time::timeout(Duration::from_secs(2), async { tokio::join!(reader, writer) }).await;
        connection.close(0u32.into(), b"");
    }
    sent
}

/// Ends what an admin's requests have rightly begun: freezes, operations, maintenance.
async fn tidy(client: &Client) {
    let map = client.map().await.expect("a map");
    for shard in map.shards.iter().filter(|shard| shard.id != ShardId(0)) {
        let hold = Request::HoldShard {
            shard: shard.id,
            for_ms: 0,
            id: RequestId::random(),
            dry_run: false,
        };
        let _ = client.request(hold).await;
    }
    if let Ok(Response::Ops(ops)) = client.request(Request::ListOps { all: false }).await {
        for view in ops {
            let cancel = Request::ControlOp {
                op: view.op.id,
                action: OpAction::Cancel,
                id: RequestId::random(),
                dry_run: false,
            };
            let _ = client.request(cancel).await;
        }
    }
    let settings = Request::SetSettings {
        settings: Default::default(),
        id: RequestId::random(),
        dry_run: false,
    };
    client.request(settings).await.expect("the directory takes orders");
}

#[test]
#[ignore = "sweep"]
fn every_shard_serves_after_changed_requests_of_every_role() {
    let (seed, time) = (variable("ISX_FUZZ_SEED", 1), Duration::from_secs(5));
    test(async {
        let mut cluster = Cluster::start();
        let client = cluster.client().await;
        client.put("campaign", "c-1", &b"{}"[..]).await.expect("it serves");
        let until = Instant::now() + time;
        let sent = tokio::join!(
            attack(&cluster, Role::Nobody, seed, until),
            attack(&cluster, Role::Viewer, seed, until),
            attack(&cluster, Role::Writer, seed, until),
            attack(&cluster, Role::Admin, seed, until),
        );
        println!("sent as nobody, viewer, writer, admin: {sent:?}");
        for n in 0..3 {
            let ended = cluster.nodes[n]
                .as_mut()
                .and_then(|child| child.try_wait().expect("ours"));
            assert_eq!(ended, None, "n{} ended", n + 1);
        }
        tidy(&client).await;
        let map = client.map().await.expect("a map");
        for shard in map.shards.iter().filter(|shard| shard.id != ShardId(0)) {
            let (service, start) = shard.range.start.parts();
            let key = format!("{}0", start.unwrap_or_default());
            let wait = Wait::start();
            // A merge or a move that was begun rightly may still be under way.
            while let Err(error) = client.put(service, &key, &b"{\"n\":2}"[..]).await {
                if let Some(wire) = error.wire()
                    && matches!(wire.code.number(), 1301 | 1303 | 1312)
                {
                    // Judged by the shard: a schema, or a key rule.
                    break;
                }
                wait.pause(format!("{} does not serve: {error}", shard.id)).await;
            }
        }
        for node in 1..=3 {
            client
                .ask(NodeId(node), Request::Status)
                .await
                .expect("each node answers");
        }
    });
}
