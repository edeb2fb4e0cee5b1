//! `isxctl why`: a chain of causes that ends in a person, a node, a rule or a resource.
//!
//! Nodes report what waits and for what (`isx_protocol::waits`). This follows those reports from object to object, and adds what only
//! the directory or an entity knows. Nothing here needs a quorum: what can't be asked is left out, and the chain says why.
mod chain;
mod entity;
mod finder;
pub(crate) mod handlers;
#[cfg(test)]
mod tests;

use std::time::Duration;

use clap::Args;
use serde_json::json;

use crate::command::health::findings::findings;
use crate::command::health::handlers::PARKED;
use crate::command::quota;
use crate::environment::{Ended, Environment};
use crate::error::CtlError;
use crate::exit;
use crate::link::handlers::require_whole_service;
use crate::link::traffic::Load;
use crate::link::{Cluster, NODE_LIMIT, find_node, find_shard, inspect};
use crate::operation::watch::{find_op, under_way};
use crate::render::advice::codes;
use crate::render::text::timestamp;
use chain::{Cause, Chain};
use finder::Finder;
use isx_client::Client;
use isx_protocol::error::Code;
use isx_protocol::events::{ClusterEvent, EVENTS_TOLD_MAX, EventFilter, EventKind};
use isx_protocol::id::{NodeId, OpId, RequestId, ShardId};
use isx_protocol::inbox::HandlerName;
use isx_protocol::key::Position;
use isx_protocol::request::Request;
use isx_protocol::waits::WaitCode;

/// What is asked about.
#[derive(Debug, Clone, Args)]
pub struct WhyArgs {
    /// Node, shard, operation, SERVICE/KEY, service, index, SERVICE.HANDLER, caller/NAME, request id or finding code; defaults to all findings
    object: Option<String>,
    /// After an entity, the other entity of the pair; after a request id, the entity it wrote
    #[arg(value_name = "SERVICE/KEY")]
    partner: Option<String>,
    /// Maximum depth of the chain of causes
    #[arg(long, value_name = "LEVELS", default_value_t = 6, value_parser = clap::value_parser!(u8).range(1..=20))]
    depth: u8,
}

enum Subject {
    Cluster,
    Node(NodeId),
    Shard(ShardId),
    Op(OpId),
    Service(String),
    Handler(HandlerName),
    Caller(String),
    Code(&'static str),
    Entity(Position, Option<Position>),
    Request(RequestId, Option<Position>),
}

impl Subject {
    fn service(&self) -> Option<&str> {
        match self {
            Subject::Service(name) => Some(name),
            Subject::Handler(name) => Some(&name.service),
            Subject::Entity(entity, _) => Some(entity.parts().0),
            _ => None,
        }
    }

    /// Whether the state of this handler is among its causes.
    fn includes(&self, handler: &HandlerName) -> bool {
        match self {
            Subject::Cluster => true,
            Subject::Code(code) => *code == PARKED,
            Subject::Service(name) => *name == handler.service,
            Subject::Handler(name) => name == handler,
            _ => false,
        }
    }
}

/// Traffic of this time decides what is hot.
const HOT_OVER: Duration = Duration::from_secs(30);
/// Events about the object that are shown below its causes.
const LATELY: usize = 3;

pub(crate) async fn run(env: &Environment, args: WhyArgs) -> Ended {
    let (cluster, ops, client) = tokio::join!(Cluster::ask_within_scope(env), under_way(env), env.connect());
    let (mut cluster, client) = (cluster?, client?);
    let scope_check = match service_named(&cluster, &args).filter(|_| cluster.is_scoped) {
        Some(service) => match require_whole_service(&client, service).await {
            Err(error) if error.exit == exit::NOT_ALLOWED => return Err(error),
            result => Some(result),
        },
        None => None,
    };
    let subject = subject(&cluster, &args)?;
    if cluster.is_scoped {
        check_scope(&client, &subject).await?;
    }
    let (patience, has_directory) = (cluster.patience(env), cluster.leads_directory().is_some());
    let (load, events) = match cluster.is_scoped {
        true => Default::default(),
        false => {
            let (load, events) = tokio::join!(
                tokio::time::timeout(patience, Load::ask(&mut cluster, &client, HOT_OVER)),
                tokio::time::timeout(patience, orders(&client, has_directory)),
            );
            (load.unwrap_or_default(), events.unwrap_or_default())
        }
    };
    let found = findings(&env.global.typed, &cluster, ops.as_deref());
    let quotas = match has_directory && (subject.service().is_some() || matches!(subject, Subject::Request(..))) {
        true => tokio::time::timeout(patience, quota::status(&client))
            .await
            .ok()
            .and_then(Result::ok),
        false => None,
    };
    let mut finder = Finder::new(&cluster, ops.as_deref().unwrap_or_default(), &load, &events, args.depth);
    finder.quotas = quotas.as_ref();
    let failures = handlers::of_failures(&cluster, &client, |name| subject.includes(name), patience).await;
    let mut chain = match &subject {
        Subject::Cluster => finder.of_findings(&cluster.name, found.iter()),
        Subject::Code(code) => finder.of_code(code, &found),
        Subject::Handler(name) => finder.chain(name, format!("{name} is a handler"), Vec::new()),
        Subject::Node(node) => finder.of_node(*node),
        Subject::Shard(shard) => finder.of_shard(*shard),
        Subject::Service(name) => finder.of_service(name),
        Subject::Caller(name) => finder.of_caller(name),
        Subject::Op(op) if has_directory => finder.of_op(&find_op(&client, *op).await?),
        Subject::Op(op) => finder.of_unknown_op(*op),
        Subject::Entity(entity, partner) => {
            entity::explain(&mut finder, &client, entity, partner.as_ref(), patience).await
        }
        Subject::Request(id, of) => entity::request(env, &mut finder, &client, *id, of.clone()).await?,
    };
    if let (Some(quotas), Some(service)) = (&quotas, subject.service()) {
        chain.causes.splice(..0, entity::quota_cause(quotas, service));
    }
    if let Some(service) = subject.service().filter(|_| cluster.is_scoped)
        && let Err(error) = match scope_check {
            Some(result) => result,
            None => require_whole_service(&client, service).await,
        }
    {
        let text = match error.exit {
            exit::NOT_ALLOWED => "may be over its quota: your scope has only a part of it",
            _ => "may have other causes: your scope could not be checked",
        };
        chain.causes.push(Cause::new("NOT_ALL_ASKED", service, text));
    }
    client.close().await;
    match subject {
        Subject::Cluster | Subject::Code(_) => {
            handlers::add_to_findings(&mut chain.causes, failures, matches!(subject, Subject::Cluster))
        }
        _ => chain.causes.extend(
            failures
                .into_iter()
                .flat_map(|failure| handlers::of_handler(&cluster, failure)),
        ),
    }
    let name = match subject {
        Subject::Node(node) => node.to_string(),
        _ => chain.object.clone(),
    };
    let about: Vec<&ClusterEvent> = events.iter().filter(|event| event.names(&name)).collect();
    print(env, &cluster, &chain, &about[about.len().saturating_sub(LATELY)..])
}

/// The service of an argument `SERVICE` or `SERVICE.HANDLER`.
fn service_named<'a>(cluster: &Cluster, args: &'a WhyArgs) -> Option<&'a str> {
    let text = args.object.as_deref().filter(|text| !text.contains('/'))?;
    let name = text.split('.').next()?;
    cluster
        .services
        .iter()
        .any(|service| service.name == name)
        .then_some(name)
}

/// A user with a scope sees only a part of the cluster, so "nothing waits" would be no answer for anything outside it.
async fn check_scope(client: &Client, subject: &Subject) -> Result<(), CtlError> {
    match subject {
        Subject::Entity(entity, partner) => {
            for (service, key) in [Some(entity), partner.as_ref()]
                .into_iter()
                .flatten()
                .map(Position::parts)
            {
                // Any other failure is what the chain explains.
                let read = client.request_within(
                    Request::History {
                        service: service.to_owned(),
                        key: key.unwrap_or_default().to_owned(),
                    },
                    NODE_LIMIT,
                );
                if let Err(error) = read.await
                    && error.wire().is_some_and(|error| error.code == Code::Forbidden)
                {
                    return Err(error.into());
                }
            }
            Ok(())
        }
        Subject::Service(_) | Subject::Handler(_) | Subject::Request(..) => Ok(()),
        _ => Err(CtlError::new(
            exit::NOT_ALLOWED,
            "a user with a scope can ask only about its own services, handlers, entities and requests",
        )),
    }
}

/// What people and the cluster have done lately; nothing where the directory does not say.
async fn orders(client: &Client, has_directory: bool) -> Vec<ClusterEvent> {
    use EventKind::{Node, Op, Order, Setting, Shard};
    if !has_directory {
        return Vec::new();
    }
    let kinds = vec![Order, Op, Node, Shard, Setting];
    let filter = EventFilter {
        kinds,
        limit: EVENTS_TOLD_MAX,
        ..EventFilter::default()
    };
    inspect::events(client, filter).await.unwrap_or_default()
}

fn subject(cluster: &Cluster, args: &WhyArgs) -> Result<Subject, CtlError> {
    let Some(text) = args.object.as_deref() else {
        return Ok(Subject::Cluster);
    };
    let partner = args
        .partner
        .as_deref()
        .map(|text| entity::position(cluster, text))
        .transpose()?;
    let is_service = |name: &str| cluster.services.iter().any(|service| service.name == name);
    // A service may have the name of a kind: its entities come first.
    let (kind, name) = match text.split_once('/') {
        Some((kind @ ("node" | "shard" | "op" | "index" | "caller"), name)) if !is_service(kind) => (kind, name),
        // Events and plans name lanes in this way.
        Some((node, _)) if !is_service(node) && text.parse::<NodeId>().is_ok() => ("node", node),
        Some(_) => return Ok(Subject::Entity(entity::position(cluster, text)?, partner)),
        None => ("", text),
    };
    if let Some(id) = name.parse().ok().filter(|_| name.starts_with("r-")) {
        return Ok(Subject::Request(id, partner));
    }
    if partner.is_some() {
        return Err(CtlError::new(
            exit::USAGE,
            "a second argument goes with an entity or a request id",
        ));
    }
    let mut words = codes()
        .iter()
        .map(|(code, _)| *code)
        .chain(WaitCode::ALL.iter().map(|code| code.word()));
    let is = |wanted: &str, prefix: &str| (kind == wanted || kind.is_empty()) && name.starts_with(prefix);
    Ok(match (find_node(cluster, name), name.parse(), name.parse()) {
        _ if kind == "caller" => Subject::Caller(name.to_owned()),
        (Ok(node), ..) if is("node", "") => Subject::Node(node.id),
        (_, Ok(shard), _) if is("shard", "s-") => Subject::Shard(find_shard(cluster, shard)?.id),
        (_, _, Ok(op)) if is("op", "op-") => Subject::Op(op),
        _ if is_service(name) => Subject::Service(name.to_owned()),
        _ if let Some(stats) = cluster
            .handlers
            .merged()
            .into_iter()
            .find(|stats| stats.name.to_string() == name) =>
        {
            Subject::Handler(stats.name)
        }
        _ => Subject::Code(words.find(|code| code.eq_ignore_ascii_case(name)).ok_or_else(|| {
            let text =
                format!("`{text}` is no node, shard, operation, service, index, request or finding of this cluster");
            CtlError::new(exit::NOT_FOUND, text).next("isxctl why --help")
        })?),
    })
}

fn print(env: &Environment, cluster: &Cluster, chain: &Chain, lately: &[&ClusterEvent]) -> Ended {
    let told = |event: &&ClusterEvent| {
        let who = if event.who.is_empty() {
            String::new()
        } else {
            format!("{}: ", event.who)
        };
        format!("{}  {who}{}", timestamp(event.wall_ms), event.what)
    };
    if env.format().is_table() {
        let lately: String = lately
            .iter()
            .map(|event| format!("lately  {}\n", told(event)))
            .collect();
        let next: String = chain.next().iter().map(|next| format!("next    {next}\n")).collect();
        let ended = env.print(&format!("{}{lately}{next}", chain.text()))?;
        cluster.say_who_is_missing(env);
        return Ok(ended);
    }
    let mut listing = chain.listing(env);
    listing.about = cluster.envelope();
    listing.about.extend([
        ("object", json!(chain.object)),
        ("summary", json!(chain.summary)),
        ("lately", lately.iter().map(told).collect()),
    ]);
    listing.next = chain.next();
    env.print_listing(&listing)
}
