//! What commands ask a cluster: every node directly, so that whatever answers is shown.
pub(crate) mod access;
pub(crate) mod gateway;
pub(crate) mod handlers;
pub(crate) mod hosts;
pub(crate) mod inspect;
#[cfg(test)]
pub(crate) mod sample;
mod settings;
mod statuses;
pub(crate) mod traffic;

use std::collections::BTreeMap;
use std::ops::{Deref, DerefMut};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use futures_util::future::join_all;
use serde_json::{Value, json};

pub(crate) use self::settings::current_map;
pub(crate) use isx_health::amount::{self, Amount, marked};
pub(crate) use isx_health::{Messages, Services, ShardHealth};

use crate::environment::Environment;
use crate::error::CtlError;
use crate::exit;
use crate::render::text::{span, timestamp};
use crate::roll_call;
use isx_client::{Client, ClientError};
use isx_health::{ServiceError, Survey};
use isx_protocol::ask;
use isx_protocol::error::Code;
use isx_protocol::id::{NodeId, ShardId};
use isx_protocol::key::Position;
use isx_protocol::op::Intent;
use isx_protocol::request::{Request, Response};
use isx_protocol::shard_map::{Membership, NodeInfo, ShardDescriptor};
use isx_protocol::waits::some_of;

/// A [`Survey`], with the methods that request and print it.
pub(crate) struct Cluster {
    survey: Survey,
    pub(crate) name: String,
    /// Whether the services and the policy come from the directory's leader.
    has_current_settings: bool,
}

impl Deref for Cluster {
    type Target = Survey;

    fn deref(&self) -> &Survey {
        &self.survey
    }
}

impl DerefMut for Cluster {
    fn deref_mut(&mut self) -> &mut Survey {
        &mut self.survey
    }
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
                cluster.schemas = cluster.ask_schemas(env, &client).await;
                let patience = cluster.patience(env);
                cluster.examine_hosts(&client, patience).await;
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
        let failure = match client.request_within(ask::schemas(None), self.patience(env)).await {
            Ok(records) => return records.into_iter().map(|record| record.schema).collect(),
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
        let statuses = statuses.await;
        check_releases(&statuses)?;
        for (node, status) in statuses {
            match status {
                Ok(status) => {
                    answered.insert(node.id, status);
                }
                Err(error) if handlers::has_code(&error, Code::Forbidden) => return Err(error.into()),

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
        let context = env.global.context.clone();
        let name = context
            .or_else(current_context)
            .unwrap_or_else(|| client.cluster().to_string());
        let as_of_ms = SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .unwrap_or_default()
            .as_millis() as u64;
        let mut map = client.cached_map();
        let mut survey = Survey {
            as_of_ms,
            took_ms,
            takes_stale: env.global.stale,
            relayed,
            timestamp,
            size: crate::render::text::size,
            ..Survey::new(&map, nodes, answered, silent)
        };
        let has_current_settings = settings::update(client, &mut map, &survey, limit).await;
        (survey.services, survey.policy) = (Services::of(&map), *map.policy);
        Ok(Self {
            survey,
            name,
            has_current_settings,
        })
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

    /// For commands that print settings.
    pub(crate) fn warn_of_old_settings(&self, env: &Environment) {
        if !self.has_current_settings {
            env.warn(settings::WARNING);
        }
    }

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

/// A node of a release that this program cannot talk to is not down, so a report without it would be wrong.
pub(crate) fn check_releases(statuses: &statuses::Statuses) -> Result<(), CtlError> {
    for (node, status) in statuses {
        if let Err(ClientError::Refused(refusal)) = status
            && refusal.code == Code::ProtocolVersion
        {
            let mut error = CtlError::from(refusal.clone());
            error
                .causes
                .push(format!("{} at {} runs another release", node.name, node.address));
            return Err(error);
        }
    }
    Ok(())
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

impl From<ServiceError> for CtlError {
    fn from(error: ServiceError) -> Self {
        match error {
            ServiceError::Unknown => {
                let text = "the services are not known: the directory did not answer";
                Self::new(exit::UNREACHABLE, text).next("isxctl status")
            }
            ServiceError::NotFound(name) => {
                Self::new(exit::NOT_FOUND, format!("there is no service `{name}`")).next("isxctl service list")
            }
        }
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

/// Whether an entity has existed and is missing now. Unlike a key that was never used, such a parent deletes or detaches a new child.
pub(crate) async fn is_deleted(client: &Client, service: &str, key: &str) -> Result<bool, ClientError> {
    Ok(client.get(service, key).await?.is_none() && !client.history(service, key).await?.is_empty())
}

/// The confirmed amount of each pool of one entity.
pub(crate) async fn confirmed_amounts(
    client: &Client,
    service: &str,
    key: &str,
) -> Result<BTreeMap<String, i64>, ClientError> {
    let from = Position::new(service, key);
    // The first page has all pools of the entity.
    let page = client
        .request(ask::ledger(from.clone(), from.successor(), Default::default(), 1))
        .await?;
    Ok(page
        .pools
        .into_iter()
        .map(|pool| (pool.resource, pool.confirmed))
        .collect())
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
        let unmerged = Vec::from_iter(sample::cluster().survey.shards.into_values());
        let mut merged = unmerged.clone();
        let right = merged.remove(2);
        (merged[1].range.end, merged[1].epoch) = (right.range.end, isx_protocol::id::Epoch(right.epoch.0 + 1));
        merged[1].absorbed = vec![right.id];
        for (mapped, reported) in [(&merged, &unmerged), (&unmerged, &merged)] {
            let current = isx_health::current_shards(mapped, reported.iter(), &[]);
            assert_eq!(Vec::from_iter(current.into_values()), merged);
        }
    }
}
