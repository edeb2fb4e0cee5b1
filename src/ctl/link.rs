//! What commands ask a cluster: every node directly, so that whatever answers is shown.
pub(crate) mod access;
pub(crate) mod amount;
pub(crate) mod gateway;
pub(crate) mod handlers;
pub(crate) mod inspect;
#[cfg(test)]
pub(crate) mod sample;
pub(crate) mod shard;
mod statuses;
pub(crate) mod traffic;

use std::collections::BTreeMap;
use std::ops::Deref;
use std::sync::OnceLock;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use futures_util::future::join_all;
use serde_json::{Value, json};

pub(crate) use self::amount::{Amount, marked};
pub(crate) use self::shard::ShardHealth;
use crate::environment::Environment;
use crate::error::CtlError;
use crate::exit;
use crate::render::text::{span, timestamp};
use crate::roll_call;
use isx_client::{Client, ClientError};
use isx_protocol::id::{DIRECTORY_SHARD, NodeId, ShardId};
use isx_protocol::key::Position;
use isx_protocol::level::NodeLevels;
use isx_protocol::observation::Observation;
use isx_protocol::op::Intent;
use isx_protocol::operator::Policy;
use isx_protocol::request::{NodeStatus, Request, Response};
use isx_protocol::shard_map::{MapView, Membership, NodeInfo, ServiceInfo, ShardDescriptor, ShardMap};
use isx_protocol::waits::{Object, Wait, some_of};

/// What all nodes that answered know together.
pub(crate) struct Cluster {
    /// Members, and hosts that wait to be let in.
    pub(crate) nodes: Vec<NodeInfo>,
    pub(crate) answered: BTreeMap<NodeId, NodeStatus>,
    /// An index over `answered`, made at its first use.
    counters: OnceLock<BTreeMap<NodeId, isx_protocol::ShardCounters>>,
    /// Members that did not answer, with the reason.
    pub(crate) silent: BTreeMap<NodeId, String>,
    /// Members that answered only through a peer.
    pub(crate) relayed: BTreeMap<NodeId, statuses::Relay>,
    /// What this machine finds at the addresses of both, where a probe was possible.
    pub(crate) ports: BTreeMap<NodeId, isx_protocol::observation::Reach>,
    /// Silent members at whose address a container waits to enter the cluster.
    pub(crate) waiting_containers: Vec<NodeId>,
    /// The statuses have only what a user with a scope may see.
    pub(crate) is_scoped: bool,
    /// By id; each the newest descriptor any node told.
    pub(crate) shards: BTreeMap<ShardId, ShardDescriptor>,
    pub(crate) services: Services,
    /// What operators laid down.
    pub(crate) policy: Policy,
    pub(crate) name: String,
    /// When the answers were in. Unit: ms since 1970.
    pub(crate) as_of_ms: u64,
    /// How long asking took: the answers are of that time. Unit: ms.
    pub(crate) took_ms: u64,
    /// Whether a copy speaks for a shard that has no quorum.
    pub(crate) takes_stale: bool,
    /// Empty unless the command has asked for them.
    pub(crate) handlers: handlers::Handlers,
    /// The same.
    pub(crate) schemas: Vec<isx_protocol::schema::bundle::SchemaText>,
    pub(crate) settings: BTreeMap<NodeId, Vec<isx_protocol::inspection::Setting>>,
}

/// The newest descriptor of each shard that still exists. A node can report a replica for seconds after its service was dropped
/// or its shard was merged into another.
fn current_shards<'a>(
    mapped: &'a [ShardDescriptor],
    reported: impl Iterator<Item = &'a ShardDescriptor>,
    dropped: &[(String, isx_protocol::shard_map::Dropped)],
) -> BTreeMap<ShardId, ShardDescriptor> {
    let mut drops = ShardMap::default();
    drops.dropped.extend(dropped.iter().cloned());
    let mut shards: BTreeMap<ShardId, ShardDescriptor> = BTreeMap::new();
    for shard in mapped.iter().chain(reported.filter(|shard| !drops.is_dropped(shard))) {
        if shards.get(&shard.id).is_none_or(|known| known.epoch < shard.epoch) {
            shards.insert(shard.id, shard.clone());
        }
    }
    let absorbed: Vec<ShardId> = shards.values().flat_map(|shard| &shard.absorbed).copied().collect();
    for id in absorbed {
        shards.remove(&id);
    }
    shards
}

/// Messages between entities, as the leaders of their shards count them.
pub(crate) struct Messages {
    /// Not known to be applied.
    pub(crate) outstanding: Amount,
    /// How long the oldest of them has waited, as far as its present leader knows. Unit: ms.
    pub(crate) oldest_ms: Amount,
    /// Pairs whose sending an operator stopped.
    pub(crate) parked: Amount,
    /// Tentative operations that are open.
    pub(crate) tentative: Amount,
    /// Taken by receivers since the nodes started.
    pub(crate) applied: Amount,
    /// Those of them that were refused.
    pub(crate) refused: Amount,
    /// Taken by receivers each second, over the last seconds.
    pub(crate) per_s: Amount,
}

/// A node has this long to answer, or four times what connecting took where the link is slow: one that is down must not
/// hold up the picture of the others.
pub(crate) const NODE_LIMIT: Duration = Duration::from_millis(600);

/// What a command needs beside the nodes' statuses.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Extent {
    Statuses,
    /// The figures of handlers, the schemas and the nodes' settings.
    Findings,
    /// The same, or for a user with a scope the part that it may see.
    Scope,
}

impl Cluster {
    pub(crate) async fn ask(env: &Environment) -> Result<Self, CtlError> {
        Self::survey(env, Extent::Statuses).await
    }

    /// Also asks for the figures of the handlers, and for all else that findings need.
    pub(crate) async fn ask_with_handlers(env: &Environment) -> Result<Self, CtlError> {
        Self::survey(env, Extent::Findings).await
    }

    /// The same. A user with a scope is not refused, and gets the shards and handlers of its services.
    pub(crate) async fn ask_within_scope(env: &Environment) -> Result<Self, CtlError> {
        Self::survey(env, Extent::Scope).await
    }

    async fn survey(env: &Environment, extent: Extent) -> Result<Self, CtlError> {
        let began = Instant::now();
        let client = env.connect().await?;
        let limit = NODE_LIMIT.max(began.elapsed() * 4).min(env.global.timeout);
        let mut is_scoped = false;
        let statuses = async {
            let mut statuses = statuses::direct(env, &client, limit).await;
            is_scoped = extent == Extent::Scope && statuses::within_scope(&client, &mut statuses, limit).await;
            statuses
        };
        let mut cluster = Self::gather(env, &client, statuses, limit).await;
        if let Ok(cluster) = &mut cluster {
            cluster.is_scoped = is_scoped;
            if extent != Extent::Statuses {
                cluster.ask_handlers(env, &client).await;
            }
            if extent != Extent::Statuses && !is_scoped {
                (cluster.schemas, cluster.settings) =
                    tokio::join!(cluster.ask_schemas(env, &client), cluster.ask_settings(env, &client));
            }
        }
        client.close().await;
        let mut cluster = cluster?;
        if cluster.lacks_shards() {
            env.say("lists and totals are incomplete: no node that answers knows all shards");
        }
        let is_unreached =
            |node: &&NodeInfo| cluster.silent.contains_key(&node.id) || cluster.relayed.contains_key(&node.id);
        let probe = async |node: &NodeInfo| Some((node.id, isx_dial::probe::reach(&node.address).await?));
        let waits = async |node: &NodeInfo| roll_call::is_waiting(&node.address).await.then_some(node.id);
        let unreached = || cluster.nodes.iter().filter(is_unreached);
        let (probes, waiting) = tokio::join!(join_all(unreached().map(probe)), join_all(unreached().map(waits)));
        cluster.waiting_containers = waiting.into_iter().flatten().collect();
        cluster.ports = probes.into_iter().flatten().collect();
        Ok(cluster)
    }

    async fn ask_schemas(&self, env: &Environment, client: &Client) -> Vec<isx_protocol::schema::bundle::SchemaText> {
        if self.leads_directory().is_none() {
            return Vec::new();
        }
        let failure = match client
            .request_within(Request::ShowSchemas { service: None }, self.patience(env))
            .await
        {
            Ok(Response::Schemas(records)) => return records.into_iter().map(|record| record.schema).collect(),
            Ok(_) => unexpected().message,
            Err(error) => why(error),
        };
        env.say(&format!("the schemas were not checked: {failure}"));
        Vec::new()
    }

    /// Asks over an open connection, and gives each node the full timeout. For commands that act on the answer.
    pub(crate) async fn poll(env: &Environment, client: &Client) -> Result<Self, CtlError> {
        client.map().await?;
        Self::gather(
            env,
            client,
            client.statuses_within(env.global.timeout),
            env.global.timeout,
        )
        .await
    }

    async fn gather(
        env: &Environment,
        client: &Client,
        statuses: impl Future<Output = statuses::Statuses>,
        limit: Duration,
    ) -> Result<Self, CtlError> {
        let (mut nodes, mut answered, mut silent) = (Vec::new(), BTreeMap::new(), BTreeMap::new());
        let asked = Instant::now();
        for (node, status) in statuses.await {
            match status {
                Ok(status) => {
                    answered.insert(node.id, status);
                }
                Err(error)
                    if error
                        .wire()
                        .is_some_and(|error| error.code == isx_protocol::error::Code::Forbidden) =>
                {
                    return Err(error.into());
                }
                Err(error) => {
                    silent.insert(node.id, why(error));
                }
            }
            nodes.push(node);
        }
        if answered.is_empty() {
            let named = |node: &NodeInfo| format!("{} at {}", node.name, node.address);
            let tried = nodes.iter().zip(silent.into_values());
            let tried = tried.map(|(node, why)| (named(node), why)).collect();
            return Err(ClientError::Unreachable { tried }.into());
        }
        let relayed = statuses::relay(client, &mut answered, &mut silent, limit).await;
        let took_ms = asked.elapsed().as_millis() as u64;
        let map = client.cached_map();
        let is_waiting = |node: &&NodeInfo| node.membership == Membership::Pending;
        nodes.extend(map.nodes.iter().filter(is_waiting).cloned());
        nodes.sort_by_key(|node| node.id);
        let reported = answered.values().flat_map(|status| &status.replicas);
        let shards = current_shards(&map.shards, reported.map(|replica| &replica.shard), &map.dropped);
        let context = env.global.context.clone();
        let name = context
            .or_else(current_context)
            .unwrap_or_else(|| client.cluster().to_string());
        let as_of_ms = SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .unwrap_or_default()
            .as_millis() as u64;
        Ok(Self {
            as_of_ms,
            took_ms,
            takes_stale: env.global.stale,
            nodes,
            answered,
            counters: OnceLock::new(),
            silent,
            shards,
            relayed,
            ports: BTreeMap::new(),
            waiting_containers: Vec::new(),
            is_scoped: false,
            settings: BTreeMap::new(),
            handlers: Default::default(),
            schemas: Vec::new(),
            services: Services::of(&map),
            policy: *map.policy,
            name,
        })
    }

    /// How it stands with messages between entities. Each shard's are counted by its leader, so without one some are missing.
    pub(crate) fn messages(&self) -> Messages {
        let is_led = self.shards.values().all(|shard| self.health_of(shard).leader.is_some());
        let counted = |name: &str| {
            let of = move |status: &NodeStatus| {
                let mut counters = status.counters.iter();
                counters.find(|(known, _)| known == name).map_or(0, |(_, n)| *n)
            };
            self.answered.values().map(of).collect::<Vec<u64>>()
        };
        let amount = |n: u64, is_whole: bool| match is_whole {
            true => Amount::Exactly(n),
            false => Amount::at_least(n),
        };
        let sum = |name: &str| amount(counted(name).into_iter().sum(), is_led);
        // Counted by each node since it started.
        let total = |name: &str| amount(counted(name).into_iter().sum(), self.silent.is_empty());
        Messages {
            outstanding: sum("messages_outstanding"),
            oldest_ms: amount(counted("messages_oldest_ms").into_iter().max().unwrap_or(0), is_led),
            parked: sum("messages_parked_pairs"),
            tentative: sum("messages_tentative"),
            applied: total("messages_applied"),
            refused: total("messages_refused"),
            per_s: sum("messages_per_s"),
        }
    }

    /// Whether some shards are known only to nodes that do not answer. In a large cluster only the directory's nodes know them all.
    pub(crate) fn lacks_shards(&self) -> bool {
        if self.silent.is_empty() || self.is_scoped {
            return false;
        }
        let starts = std::collections::BTreeSet::from_iter(self.shards.values().map(|shard| &shard.range.start));
        let firsts = self.services.iter().map(|service| Position::new(&service.name, ""));
        let ends = self.shards.values().map(|shard| shard.range.end.clone());
        let mut wanted = firsts.chain(ends.filter(|end| end.parts().1.is_some()));
        !self.services.are_known || wanted.any(|start| !starts.contains(&start))
    }

    /// The directory, with how it is.
    pub(crate) fn directory(&self) -> Option<ShardHealth<'_>> {
        self.shards.get(&DIRECTORY_SHARD).map(|shard| self.health_of(shard))
    }

    /// The node that leads the directory, as it says itself.
    pub(crate) fn leads_directory(&self) -> Option<NodeId> {
        self.directory()?.leader.map(|(node, _)| node)
    }

    /// How many members there are.
    pub(crate) fn members(&self) -> usize {
        self.member_nodes().count()
    }

    pub(crate) fn member_nodes(&self) -> impl Iterator<Item = &NodeInfo> {
        self.nodes.iter().filter(|node| node.membership.is_member())
    }

    /// The version that a node runs or, if it is down, the one that it last registered.
    pub(crate) fn version_of<'a>(&'a self, node: &'a NodeInfo) -> Option<&'a str> {
        let version = self
            .answered
            .get(&node.id)
            .map_or(&node.version, |status| &status.version);
        (!version.is_empty()).then_some(version)
    }

    /// The feature levels of the nodes that answered.
    pub(crate) fn levels(&self) -> impl Iterator<Item = NodeLevels> {
        self.answered.values().map(NodeLevels::of)
    }

    /// Members that should answer and do not, with the reason. One that has only just been let in need not run yet.
    pub(crate) fn down(&self) -> impl Iterator<Item = (NodeId, &str)> {
        let is_new = |id: NodeId| {
            let mut nodes = self.nodes.iter();
            nodes.any(|node| node.id == id && node.membership == Membership::Joining)
        };
        let silent = self.silent.iter().map(|(&node, why)| (node, why.as_str()));
        silent.filter(move |&(node, _)| !is_new(node))
    }

    /// Since any node heard from a node that does not answer. Unit: ms.
    pub(crate) fn silent_for_ms(&self, node: NodeId) -> Option<u64> {
        if !self.silent.contains_key(&node) {
            return None;
        }
        let peers = self.answered.values().flat_map(|status| &status.peers);
        peers
            .filter(|peer| peer.node == node)
            .filter_map(|peer| peer.heard_ms_ago)
            .min()
    }

    /// Everything that the nodes have observed, with the node that reports it.
    pub(crate) fn observations(&self) -> impl Iterator<Item = (NodeId, Observation)> {
        let statuses = self.answered.iter();
        statuses.flat_map(|(&node, status)| Observation::all_of(status).map(move |observation| (node, observation)))
    }

    /// Everything that waits, with the node that reports it.
    pub(crate) fn waits(&self) -> impl Iterator<Item = (NodeId, &Wait)> {
        let statuses = self.answered.iter();
        statuses.flat_map(|(&node, status)| status.waits.iter().map(move |wait| (node, wait)))
    }

    /// The shard that holds a key.
    pub(crate) fn shard_of(&self, position: &Position) -> Option<&ShardDescriptor> {
        let holding = self.shards.values().filter(|shard| shard.range.contains(position));
        holding.max_by_key(|shard| shard.epoch)
    }

    /// Shards whose figures come from a copy without a quorum.
    fn stale(&self) -> Vec<String> {
        let shards = self.takes_stale.then(|| self.in_order()).into_iter().flatten();
        let stale = shards.filter(|health| health.tolerance() < 0);
        stale.map(|health| health.shard.id.to_string()).collect()
    }

    /// On standard error.
    pub(crate) fn say_what_is_stale(&self, env: &Environment) {
        if let stale @ [_, ..] = &self.stale()[..] {
            env.say(&format!(
                "stale: the figures of {} are those of copies without a quorum",
                some_of(stale)
            ));
        }
    }

    /// As operators type it.
    pub(crate) fn name_of(&self, object: &Object) -> String {
        match object {
            Object::Node(node) => self.node_name(*node),
            other => other.to_string(),
        }
    }

    pub(crate) fn node_name(&self, id: NodeId) -> String {
        self.nodes
            .iter()
            .find(|node| node.id == id)
            .map_or_else(|| id.to_string(), |node| node.name.clone())
    }
}

impl Cluster {
    /// On standard error, so that a list's readers know what it lacks.
    pub(crate) fn say_who_is_missing(&self, env: &Environment) {
        for (node, why) in self.down() {
            env.say(&format!("{} does not answer: {why}", self.node_name(node)));
        }
        self.say_what_is_stale(env);
    }

    /// What a JSON answer says of where it comes from.
    pub(crate) fn envelope(&self) -> Vec<(&'static str, Value)> {
        let names = |nodes: Vec<NodeId>| nodes.into_iter().map(|node| self.node_name(node)).collect::<Vec<_>>();
        let because: serde_json::Map<String, Value> = self
            .silent
            .iter()
            .map(|(node, why)| (self.node_name(*node), json!(why)))
            .collect();
        let mut envelope = vec![
            ("asOf", json!(timestamp(self.as_of_ms))),
            ("answeredBy", json!(names(self.answered.keys().copied().collect()))),
            ("missing", json!(names(self.silent.keys().copied().collect()))),
        ];
        if !because.is_empty() {
            envelope.push(("missingBecause", because.into()));
        }
        if self.lacks_shards() {
            envelope.push(("lacksShards", true.into()));
        }
        if !self.relayed.is_empty() {
            envelope.push((
                "answeredThroughPeers",
                json!(names(self.relayed.keys().copied().collect())),
            ));
        }
        if self.takes_stale {
            envelope.push(("stale", json!(self.stale())));
        }
        envelope
    }
}

/// Why a node did not answer, without naming it again.
pub(crate) fn why(error: ClientError) -> String {
    match error {
        ClientError::Unreachable { tried } if tried.len() == 1 => tried.into_iter().map(|(_, what)| what).collect(),
        ClientError::TimedOut { last, .. } => last,
        other => other.to_string(),
    }
}

fn current_context() -> Option<String> {
    use isx_client::context::Contexts;
    let path = Contexts::path(|variable| std::env::var(variable).ok()).ok()?;
    Contexts::read(&path).ok()?.current
}

/// Membership with what lies over it.
pub(crate) fn membership(cluster: &Cluster, node: &NodeInfo) -> String {
    let mut text = format!("{:?}", node.membership).to_lowercase();
    match node.overlay.intent {
        Intent::Stay => {}
        // Leaving says so already.
        _ if node.membership != Membership::Active => {}
        intent => {
            let left = cluster.answered.get(&node.id).map(|status| match intent {
                Intent::DrainAll => status.replicas.len(),
                _ => status
                    .replicas
                    .iter()
                    .filter(|replica| replica.state == "leader")
                    .count(),
            });
            text += match left {
                Some(0) => ", drained",
                Some(_) => ", draining",
                None => ", to be drained",
            };
        }
    }
    let until_ms = node.overlay.maintenance_until_ms;
    if until_ms > cluster.as_of_ms {
        text += &format!(", maintenance for {}", span(until_ms - cluster.as_of_ms));
    }
    text
}

/// The services of a cluster, as far as its nodes know them.
pub(crate) struct Services {
    all: Vec<ServiceInfo>,
    /// Nodes that have just started and do not reach the directory know of none.
    are_known: bool,
}

impl Services {
    pub(crate) fn of(map: &MapView) -> Self {
        Self {
            all: map.services.clone(),
            are_known: map.version > 0 || !map.services.is_empty(),
        }
    }

    /// Those of a made-up cluster.
    #[cfg(test)]
    pub(crate) fn sample(all: Vec<ServiceInfo>) -> Self {
        Self { all, are_known: true }
    }

    /// All of them, where they are known.
    pub(crate) fn all(&self) -> Result<&[ServiceInfo], CtlError> {
        if self.are_known {
            return Ok(&self.all);
        }
        let text = "the services are not known: the directory did not answer";
        Err(CtlError::new(exit::UNREACHABLE, text).next("isxctl status"))
    }

    /// One of them; "not found" only where that is known.
    pub(crate) fn find(&self, name: &str) -> Result<&ServiceInfo, CtlError> {
        let found = self.all()?.iter().find(|service| service.name == name);
        found.ok_or_else(|| {
            let text = format!("there is no service `{name}`");
            CtlError::new(exit::NOT_FOUND, text).next("isxctl service list")
        })
    }
}

impl Deref for Services {
    type Target = [ServiceInfo];

    fn deref(&self) -> &[ServiceInfo] {
        &self.all
    }
}

pub(crate) fn find_node<'a>(cluster: &'a Cluster, wanted: &str) -> Result<&'a NodeInfo, CtlError> {
    let id: Option<NodeId> = wanted.parse().ok();
    let found = cluster.nodes.iter().find(|node| node.name == wanted);
    found
        .or_else(|| cluster.nodes.iter().find(|node| Some(node.id) == id))
        .ok_or_else(|| {
            let text = match id.filter(|id| id.lane() > 0) {
                Some(lane) => format!("`{wanted}` is a lane; name its node, {}", lane.host()),
                None => format!("there is no node `{wanted}`"),
            };
            CtlError::new(exit::NOT_FOUND, text).next("isxctl node list")
        })
}

pub(crate) fn find_shard(cluster: &Cluster, id: ShardId) -> Result<&ShardDescriptor, CtlError> {
    cluster.shards.get(&id).ok_or_else(|| match cluster.lacks_shards() {
        true => CtlError::new(exit::UNREACHABLE, format!("no node that answers knows {id}")).next("isxctl status"),
        false => CtlError::new(exit::NOT_FOUND, format!("there is no shard {id}")).next("isxctl shard list"),
    })
}

pub(crate) async fn ask(client: &Client, request: Request) -> Result<Response, CtlError> {
    Ok(client.request(request).await?)
}

/// Asks for a change of moderate danger. It is tried first: what can't be done is said before the operator is asked for consent.
pub(crate) async fn change(
    env: &Environment,
    client: &Client,
    request: Request,
    what: &str,
) -> Result<Response, CtlError> {
    if env.only_tries() {
        let tried = ask(client, request.clone()).await?;
        env.consent(what)?;
        if env.global.dry_run {
            return Ok(tried);
        }
    }
    ask(client, request).await
}

pub(crate) fn unexpected() -> CtlError {
    CtlError::new(exit::UNEXPECTED, "a node gave an answer that does not fit the question")
}

#[cfg(test)]
mod tests {
    use super::*;
    use isx_protocol::id::Epoch;

    #[test]
    fn a_shard_that_only_silent_nodes_know_is_not_said_to_be_gone() {
        let mut cluster = sample::cluster();
        cluster.silent.insert(NodeId(3), "no answer".to_owned());
        let code = |cluster: &Cluster, id| find_shard(cluster, id).unwrap_err().exit;
        assert_eq!(code(&cluster, ShardId(999)), exit::NOT_FOUND);
        let last = *cluster.shards.keys().next_back().unwrap();
        cluster.shards.remove(&last);
        assert_eq!(code(&cluster, last), exit::UNREACHABLE);
    }

    #[test]
    fn a_shard_that_was_merged_away_is_not_listed_while_a_node_still_reports_it() {
        let unmerged = Vec::from_iter(sample::cluster().shards.into_values());
        let mut merged = unmerged.clone();
        let right = merged.remove(2);
        (merged[1].range.end, merged[1].epoch) = (right.range.end, Epoch(right.epoch.0 + 1));
        merged[1].absorbed = vec![right.id];
        for (mapped, reported) in [(&merged, &unmerged), (&unmerged, &merged)] {
            let current = current_shards(mapped, reported.iter(), &[]);
            assert_eq!(Vec::from_iter(current.into_values()), merged);
        }
    }
}
