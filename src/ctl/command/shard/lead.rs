//! `shard lead`: which copy leads.
use std::time::{Duration, Instant};

use serde_json::json;

use crate::environment::{Ended, Environment};
use crate::error::{Committed, CtlError};
use crate::exit;
use crate::link::why;
use crate::render::shell::command;
use crate::render::text::{now_ms, timestamp};
use isx_protocol::ask;
use isx_protocol::id::{NodeId, RequestId, ShardId};
use isx_protocol::op::Intent;
use isx_protocol::operator;
use isx_protocol::operator::{MarkChange, Order};
use isx_protocol::request::Request;

/// A leader abandons a handover if the target does not catch up within an election timeout.
const ASK_AGAIN_AFTER: Duration = Duration::from_secs(2);

pub(crate) async fn unpin(env: &Environment, shard: ShardId) -> Ended {
    let client = env.connect().await?;
    let change = MarkChange::Unpin;
    let order = Order::Mark { shard, change };
    let id = RequestId::random();
    client
        .request(Request::Order {
            order,
            id,
            dry_run: false,
        })
        .await?;
    let document =
        json!({"schema": "isx.shard.lead/1", "shard": shard.to_string(), "leader": null, "pinnedUntil": null});
    env.print_either(&document, &format!("{shard} is pinned to no node\n"))
}

pub(crate) async fn lead(env: &Environment, shard: ShardId, on: &str, pin: Option<Duration>) -> Ended {
    let client = env.connect().await?;
    let map = client.map().await?;
    let id: Option<NodeId> = on.parse().ok();
    let found = map
        .nodes
        .iter()
        .find(|node| node.name == on)
        .or_else(|| map.nodes.iter().find(|n| Some(n.id) == id));
    let Some(node) = found else {
        return Err(CtlError::new(exit::NOT_FOUND, format!("there is no node `{on}`")).next("isxctl node list"));
    };
    // The shard's leader would begin to hand over to a node that is down, and give it up later.
    if let Err(error) = client.ask(node.id, Request::Status).await {
        let mut silent = CtlError::new(
            exit::UNREACHABLE,
            format!("{} can't lead {shard}: it does not answer", node.name),
        );
        silent.causes.push(why(error));
        return Err(silent.next(command!("isxctl shard show {}", shard)));
    }
    let until_ms = pin.map(|pin| now_ms() + pin.as_millis() as u64);
    if let Some(until_ms) = until_ms {
        let node = node.id;
        let change = MarkChange::Pin(operator::Pin { node, until_ms });
        let order = Order::Mark { shard, change };
        let id = RequestId::random();
        client
            .request(Request::Order {
                order,
                id,
                dry_run: false,
            })
            .await?;
    }
    let transfer = Request::TransferLeader {
        shard,
        to: node.id,
        dry_run: false,
    };
    client
        .request(transfer.clone())
        .await
        .map_err(|error| match pin.filter(|_| !env.global.dry_run) {
            Some(_) => CtlError::from(error).after_what_was_done(),
            None => error.into(),
        })?;
    let pinned = map.policy.marks.get(&shard).and_then(|marks| marks.at(now_ms()).pin);
    match pinned {
        _ if node.overlay.intent != Intent::Stay => {
            env.say(&format!(
                "warning: {} is drained: isx moves the leadership away again",
                node.name
            ));
        }
        _ if pin.is_some() => {}
        Some(pinned) if pinned.node == node.id => {}
        Some(pinned) => env.say(&format!(
            "warning: {shard} is pinned to {}: isx moves the leadership back",
            pinned.node
        )),
        None => env.say("warning: without --pin, rebalancing may move the leadership again"),
    }
    if env.global.dry_run {
        let document = json!({"schema": "isx.shard.lead/1", "shard": shard.to_string(), "leader": node.name,
                              "pinnedUntil": until_ms.map(timestamp), "dryRun": true});
        return env.print_either(&document, &format!("{shard} would be led by {}\n", node.name));
    }
    // Asked is not done: wait until the node itself says that it leads.
    let (deadline, mut asked) = (Instant::now() + env.global.timeout, Instant::now());
    loop {
        if let Ok(status) = client.ask(node.id, ask::status()).await {
            let leads = |replica: &&isx_protocol::request::ReplicaStatus| {
                replica.shard.id == shard && replica.state == "leader"
            };
            if status.replicas.iter().any(|replica| leads(&replica)) {
                if env.wants_document() {
                    let value = json!({"schema": "isx.shard.lead/1", "shard": shard.to_string(), "leader": node.name,
                                       "pinnedUntil": until_ms.map(timestamp)});
                    return env.print_json(&value);
                }
                let pinned = until_ms.map_or_else(String::new, |until| format!(", pinned until {}", timestamp(until)));
                return env.print(&format!("{shard} is led by {}{pinned}\n", node.name));
            }
        }
        if Instant::now() > deadline {
            let message = format!("{} was asked to lead {shard} and does not yet", node.name);
            let error = CtlError::new(exit::TIME_LIMIT, message).with_committed(Committed::Unknown);
            return Err(error.next(command!("isxctl shard show {}", shard)));
        }
        if asked.elapsed() >= ASK_AGAIN_AFTER {
            // After a failure the loop asks again, until the deadline.
            _ = client.request_within(transfer.clone(), ASK_AGAIN_AFTER).await;
            asked = Instant::now();
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}
