//! Attacks by callers without a certificate, and by lengths that are not true.
use std::sync::Arc;
use std::time::{Duration, Instant};

use isx::protocol::error::Code;
use isx::protocol::request::{Request, Response};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::rig::{Caller, Target, lasting, measure, sized};
use crate::support::wire::endpoint;
use crate::support::{caught_up, test};

/// What log lines an attack may cause, at most. Unit: bytes.
const LOG_BYTES_MAX: u64 = 256 << 10;

/// Callers without a certificate, all at once; those that got in.
async fn strangers(target: &Arc<Target>, endpoint: &quinn::Endpoint, count: u64) -> Vec<Caller> {
    let mut dials = JoinSet::new();
    let mut callers = Vec::new();
    for _ in 0..count {
        let (target, endpoint) = (target.clone(), endpoint.clone());
        dials.spawn(async move { Caller::greet(target.dial_stranger(&endpoint).await?).await });
        // Handshakes cost this process as much as the node.
        if dials.len() >= 64 {
            callers.extend(dials.join_next().await.and_then(Result::ok).flatten());
        }
    }
    while let Some(dialled) = dials.join_next().await {
        callers.extend(dialled.ok().flatten());
    }
    callers
}

fn join(token: &str, name: String) -> Request {
    Request::Join {
        token: token.to_owned(),
        csr_pem: "-----BEGIN CERTIFICATE REQUEST-----".to_owned(),
        name,
        address: "192.0.2.1:7400".to_owned(),
        zone: "default".to_owned(),
    }
}

#[test]
#[ignore = "sweep"]
fn idle_strangers() {
    test(async {
        let attack = async |target: Arc<Target>| {
            let endpoint = endpoint();
            let held = strangers(&target, &endpoint, sized(300)).await;
            sleep(lasting()).await;
            let live = held
                .iter()
                .filter(|caller| caller.connection.close_reason().is_none())
                .count();
            assert!(live <= 32, "{live} callers without a certificate are there");
            drop(held);
        };
        let (mut cluster, _) = measure("idle-strangers", attack).await;
        // And a member comes back while they are there.
        let client = cluster.client().await;
        let node = client.cached_map().nodes[1].id;
        cluster.kill(1);
        cluster.run(1);
        caught_up(&client, node).await;
    });
}

#[test]
#[ignore = "sweep"]
fn stalled_frames() {
    test(async {
        let attack = async |target: Arc<Target>| {
            let endpoint = endpoint();
            let mut sending = JoinSet::new();
            for mut caller in strangers(&target, &endpoint, sized(60)).await {
                sending.spawn(async move {
                    // As long as a frame may be at all, for a caller with a certificate, and never its end.
                    let length = (8u32 << 20).to_le_bytes();
                    let _ = caller.frames.send.write_all(&length).await;
                    let piece = vec![1; 64 << 10];
                    for _ in 0..127 {
                        let written = timeout(lasting(), caller.frames.send.write_all(&piece)).await;
                        if !matches!(written, Ok(Ok(()))) {
                            break;
                        }
                    }
                    caller
                });
            }
            let held = sending.join_all().await;
            sleep(lasting()).await;
            drop(held);
        };
        measure("stalled-frames", attack).await;
    });
}

#[test]
#[ignore = "sweep"]
fn claimed_lengths() {
    test(async {
        // With a certificate: what a frame's first bytes say is only a claim, whichever caller says it.
        let attack = async |target: Arc<Target>| {
            let endpoint = endpoint();
            let mut held = Vec::new();
            for _ in 0..sized(20) {
                let Some(connection) = target.dial_client(&endpoint).await else {
                    continue;
                };
                let Some(caller) = Caller::greet(connection).await else {
                    continue;
                };
                for _ in 0..12 {
                    let opened = timeout(Duration::from_secs(1), caller.connection.open_bi()).await;
                    let Ok(Ok((mut send, recv))) = opened else { break };
                    let _ = send.write_all(&(8u32 << 20).to_le_bytes()).await;
                    held.push((None, Some((send, recv))));
                }
                held.push((Some(caller), None));
            }
            sleep(lasting()).await;
            drop(held);
        };
        let (_, measured) = measure("claimed-lengths", attack).await;
        assert!(measured.peak < measured.rest + (100 << 20), "{measured:?}");
    });
}

#[test]
#[ignore = "sweep"]
fn refused_joins() {
    test(async {
        let attack = async |target: Arc<Target>| {
            let until = Instant::now() + lasting();
            let mut attackers = JoinSet::new();
            for _ in 0..sized(8) {
                let target = target.clone();
                attackers.spawn(async move {
                    let (endpoint, mut refused) = (endpoint(), 0u64);
                    while Instant::now() < until {
                        let Some(connection) = target.dial_stranger(&endpoint).await else {
                            continue;
                        };
                        let Some(mut caller) = Caller::greet(connection).await else {
                            continue;
                        };
                        while Instant::now() < until {
                            match caller.ask(join("no-token", "x".to_owned())).await {
                                Some(_) => refused += 1,
                                None => break,
                            }
                        }
                    }
                    refused
                });
            }
            let refused: u64 = attackers.join_all().await.into_iter().sum();
            println!("refused-joins: {refused} were refused");
        };
        let (_, measured) = measure("refused-joins", attack).await;
        assert!(measured.log_bytes < LOG_BYTES_MAX, "{measured:?}");
    });
}

#[test]
#[ignore = "sweep"]
fn long_names() {
    test(async {
        let attack = async |target: Arc<Target>| {
            let endpoint = endpoint();
            for n in 0..sized(72) {
                for name in [format!("{n}{}", "x".repeat(60_000)), format!("{n}\u{1b}[2J")] {
                    let Some(connection) = target.dial_stranger(&endpoint).await else {
                        continue;
                    };
                    let Some(mut caller) = Caller::greet(connection).await else {
                        continue;
                    };
                    let answer = caller.ask(join("no-token", name)).await.map(|frame| frame.response);
                    let is_refused = matches!(&answer, Some(Response::Error(error)) if error.code == Code::BadRequest);
                    assert!(is_refused, "{answer:?}");
                }
            }
        };
        measure("long-names", attack).await;
    });
}

#[test]
#[ignore = "sweep"]
fn deep_frame() {
    test(async {
        let attack = async |target: Arc<Target>| {
            let endpoint = endpoint();
            // A write that sends a refusal, which brings a refusal back, which brings a refusal back ...
            let mut frame = vec![1, 1, 1, 1, b'a', 1, b'a', 0, 0, 4, 1, 1, b'a'];
            for _ in 0..8_000 {
                frame.extend([11, 0, 0, 0, 0, 0, 1]);
            }
            let until = Instant::now() + lasting();
            for certified in [false, true].into_iter().cycle() {
                // Both at least once, and for as long as it takes to see what it costs.
                if !certified && Instant::now() >= until {
                    break;
                }
                for _ in 0..sized(4) {
                    let connection = match certified {
                        false => target.dial_stranger(&endpoint).await,
                        true => target.dial_client(&endpoint).await,
                    };
                    let mut caller = Caller::greet(connection.expect("dialled")).await.expect("let in");
                    let _ = caller.write_frame(&frame).await;
                    let _: Option<Option<isx::protocol::request::ResponseFrame>> =
                        timeout(Duration::from_secs(5), caller.frames.read()).await.ok();
                }
            }
        };
        // The node lives: its memory is read to the end, and it serves.
        measure("deep-frame", attack).await;
    });
}
