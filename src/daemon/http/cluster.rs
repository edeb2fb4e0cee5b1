//! `GET /v1/_cluster`: the gateways, and the leader of each key range.
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use hyper::StatusCode;
use serde_json::{Map, Value, json};
use tokio::sync::Mutex;

use super::call::json;
use super::entity::Answer;
use super::problem::Problem;
use super::target::Target;
use super::{Node, console};
use isx_protocol::error::{Code, WireError};
use isx_protocol::id::{DIRECTORY_SHARD, NodeId};
use isx_protocol::request::{Request, Response};
use isx_protocol::schema::index;
use isx_protocol::shard_map::{MapView, NodeInfo};

/// An address changes only with a restart, and a status is large.
const FRESH_FOR: Duration = Duration::from_secs(30);
/// A node that did not answer is asked again after this.
const RETRY_AFTER: Duration = Duration::from_secs(3);

/// The address that each node last reported, and when to ask it again.
#[derive(Default)]
pub(crate) struct Gateways(Mutex<BTreeMap<NodeId, Known>>);

type Known = (Option<String>, Option<Instant>);

pub(super) async fn describe(node: &impl Node, target: &Target) -> Answer {
    let [service] = target.parameters(["service"])?;
    let map = console::map(node).await?;
    let services = services(&map, service);
    if let Some(service) = service.filter(|_| services.is_empty()) {
        if map.version == 0 {
            let text = format!("{} has not received the list of services from the directory", node.id());
            return Err(Problem::refused(WireError::new(Code::NotServing, text)));
        }
        let text = format!("there is no service `{service}`");
        return Err(Problem::refused(WireError::new(Code::NoService, text)));
    }
    let nodes = nodes(node, &map).await;
    let body = json!({"cluster": node.cluster().to_string(), "node": node.id(), "nodes": nodes, "services": services});
    Ok(json(StatusCode::OK, format!("{body}\n")))
}

async fn nodes(node: &impl Node, map: &MapView) -> Value {
    let members: Vec<&NodeInfo> = map.nodes.iter().filter(|each| each.membership.is_member()).collect();
    let mut known = node.gateways().0.lock().await;
    let (now, mut questions) = (Instant::now(), Vec::new());
    for member in &members {
        let (_, due) = known.entry(member.id).or_default();
        if due.is_none_or(|due| due <= now) {
            *due = Some(now + RETRY_AFTER);
            questions.push(Request::StatusOf(member.id));
        }
    }
    for answer in console::ask_all(node, &questions).await {
        if let Response::Status(status) = answer {
            known.insert(status.node, (status.gateway.clone(), Some(now + FRESH_FOR)));
        }
    }
    let describe =
        |each: &NodeInfo| json!({"id": each.id, "name": each.name, "zone": each.zone, "url": known[&each.id].0});
    members.into_iter().map(describe).collect()
}

fn services(map: &MapView, wanted: Option<&str>) -> Map<String, Value> {
    let leaders: BTreeMap<_, _> = map.leaders.iter().map(|&(shard, _, node)| (shard, node)).collect();
    let mut services = Map::new();
    for shards in map.shards.chunk_by(|a, b| a.range.service() == b.range.service()) {
        let (first, name) = (&shards[0], shards[0].range.service());
        if first.id == DIRECTORY_SHARD || index::parts(name).is_some() || wanted.is_some_and(|wanted| wanted != name) {
            continue;
        }
        let shards = shards
            .iter()
            .map(|shard| json!({"from": shard.range.start.parts().1, "leader": leaders.get(&shard.id)}));
        services.insert(
            name.to_owned(),
            json!({"order": first.range.order().name(), "shards": shards.collect::<Value>()}),
        );
    }
    services
}
