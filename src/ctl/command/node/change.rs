//! Verbs that change nodes.
use std::collections::BTreeMap;
use std::time::Duration;

use clap::{Subcommand, ValueEnum};
use serde_json::{Value, json};

use crate::args::{Switch, within};
use crate::command::node::add;
use crate::command::node::restart::{check_configurations, check_links, restart_order};
use crate::environment::{Ended, Environment};
use crate::error::CtlError;
use crate::exit;
use crate::link::{self, Cluster, ask, find_node, unexpected};
use crate::operation::losses;
use crate::operation::run_op;
use crate::operation::start::OpStart;
use crate::render::shell::command;
use crate::render::text::{now_ms, timestamp};
use isx_client::Client;
use isx_protocol::id::{NodeId, RequestId};
use isx_protocol::op::{Goal, Intent, NodeChange};
use isx_protocol::operator::Order;
use isx_protocol::request::{Request, Response};
use isx_protocol::shard_map::{Membership, NodeInfo};
use isx_protocol::token::Allowed;
use isx_protocol::units::{MAINTENANCE, TOKEN_TTL};
use isx_protocol::waits::some_of;

/// What a drain is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum DrainFor {
    /// Move leaders away and keep replicas
    Restart,
    /// Move leaders and replicas away
    Leave,
}

/// Verbs that change nodes.
#[derive(Debug, Clone, Subcommand)]
pub enum NodeVerb {
    /// Move leaders, or also replicas, off a node until `undrain`
    Drain {
        /// Node name or id
        node: String,
        /// Purpose of the drain
        #[arg(long = "for", value_enum, default_value = "restart", value_name = "WHAT")]
        purpose: DrainFor,
        #[command(flatten)]
        start: OpStart,
    },
    /// Return a drained node to service
    Undrain {
        /// Node name or id
        node: String,
    },
    /// Drain a node and remove it from the cluster permanently
    Leave {
        /// Node name or id
        node: String,
        /// Make all other nodes refuse it at once, as after a theft, and rebuild its replicas from theirs
        #[arg(long)]
        now: bool,
        #[command(flatten)]
        start: OpStart,
    },
    /// Cancel a `node leave` in progress
    Stay {
        /// Node name or id
        node: String,
    },
    /// Move a node's replicas to another node, then remove it from the cluster
    Replace {
        /// Node to remove; it may be down
        old: String,
        /// Replacement node
        #[arg(long, value_name = "NODE")]
        with: String,
        #[command(flatten)]
        start: OpStart,
    },
    /// Remove a dead node that holds no replicas
    Forget {
        /// Node name or id
        node: String,
    },
    /// Set node labels; `zone=...` sets the failure domain
    Label {
        /// Node name or id
        node: String,
        /// Labels, as NAME=VALUE; NAME= removes a label
        #[arg(required = true, value_name = "NAME=VALUE")]
        labels: Vec<String>,
    },
    /// Suspend automatic replacement of a node's replicas during maintenance
    Maintenance {
        /// Maintenance mode
        #[arg(value_enum)]
        switch: Switch,
        /// Node name or id
        node: String,
        /// Length of the maintenance window; required with `on`
        #[arg(long = "for", value_parser = within(MAINTENANCE), value_name = "SPAN")]
        duration: Option<Duration>,
    },
    /// Print a join token for one new node
    #[command(before_help = "Examples:\n  isxctl node add --zone b\n  isxctl node add --name n4 --no-approval")]
    Add {
        /// Token lifetime
        #[arg(long, value_parser = within(TOKEN_TTL), default_value = "1h", value_name = "SPAN")]
        token_ttl: Duration,
        /// Zone (failure domain) of the node
        #[arg(long, default_value = "default")]
        zone: String,
        /// Require the new node to use this name
        #[arg(long)]
        name: Option<String>,
        /// Let the new node take the address, zone and replicas of this lost node
        #[arg(long, value_name = "NODE")]
        replaces: Option<String>,
        /// Admit the node without `isxctl node approve`
        #[arg(long)]
        no_approval: bool,
    },
    /// Approve a pending join request
    Approve {
        /// Node name or id
        node: String,
    },
    /// Reject a pending join request
    Reject {
        /// Node name or id
        node: String,
    },
    /// Plan a rolling restart in which every shard keeps its quorum
    RestartOrder {
        /// Maximum number of nodes to restart at once
        #[arg(long, default_value_t = 1, value_name = "COUNT", value_parser = clap::value_parser!(u32).range(1..))]
        max_parallel: u32,
    },
    /// Check that stopping these nodes keeps every shard writable; exit with 5 if not
    OkToStop {
        /// Node names or ids
        #[arg(required = true)]
        nodes: Vec<String>,
    },
}

pub(crate) async fn run(env: &Environment, verb: NodeVerb) -> Ended {
    let cluster = Cluster::ask(env).await?;
    let find = |name: &str| find_node(&cluster, name).map(|info| (info.id, info.name.clone()));
    let client = env.connect().await?;
    match verb {
        NodeVerb::Drain { node, purpose, start } => {
            let (node, name) = find(&node)?;
            let everything = purpose == DrainFor::Leave;
            let undo = command!("isxctl node undrain {}", name);
            run_op(env, &client, Goal::Drain { node, everything }, &start, Some(undo)).await
        }
        NodeVerb::Leave { node, now: true, start } => {
            let (node, name) = find(&node)?;
            let expel = || Request::Order {
                order: Order::Expel { node },
                id: RequestId::random(),
                dry_run: false,
            };
            client.request(expel()).await?;
            if env.global.dry_run {
                return env.print(&format!(
                    "{name} can be expelled: every shard keeps a majority without it\n"
                ));
            }
            env.type_name(&format!("expel {name} at once and for good"), &name)?;
            client.request(expel()).await?;
            env.say_in_any_format(&format!("{name} is expelled: the other nodes refuse it"));
            run_op(env, &client, Goal::Leave { node }, &start, None)
                .await
                .map_err(|error| {
                    let text = format!("{name} is expelled, but its replicas are not rebuilt: {}", error.text());
                    let next = [
                        command!("isxctl node add --replaces {}", name),
                        command!("isxctl node leave {}", name),
                    ];
                    next.into_iter().fold(CtlError::new(exit::PARTLY, text), CtlError::next)
                })
        }
        NodeVerb::Leave { node, start, .. } => {
            let (node, name) = find(&node)?;
            let undo = command!("isxctl node stay {}", name);
            run_op(env, &client, Goal::Leave { node }, &start, Some(undo)).await
        }
        NodeVerb::Replace { old, with, start } => {
            let ((old, name), (new, _)) = (find(&old)?, find(&with)?);
            let undo = command!("isxctl node stay {}", name);
            run_op(env, &client, Goal::Replace { old, new }, &start, Some(undo)).await
        }
        NodeVerb::Undrain { node } => {
            let answer = ask(&client, changed(find(&node)?.0, NodeChange::Undrain)).await?;
            print_node(env, unless_leaving(answer)?)
        }
        NodeVerb::Stay { node } => change(env, &client, find(&node)?, NodeChange::Stay).await,
        NodeVerb::Forget { node } => {
            let found = find(&node)?;
            for loss in losses::of_node(&client.cached_map(), found.0) {
                env.say_even_if_quiet(&format!("warning: {loss}"));
            }
            let request = changed(found.0, NodeChange::Forget);
            let answer = link::change(env, &client, request, &format!("forget {}", found.1)).await?;
            print_node(env, answer)
        }
        NodeVerb::Label { node, labels } => {
            let mut set = BTreeMap::new();
            for label in &labels {
                let Some((name, value)) = label.split_once('=') else {
                    return Err(CtlError::new(exit::USAGE, format!("`{label}` is not NAME=VALUE")));
                };
                set.insert(name.to_owned(), (!value.is_empty()).then(|| value.to_owned()));
            }
            let labels = NodeChange::Label(set);
            labels.check().map_err(|why| CtlError::new(exit::USAGE, why))?;
            change(env, &client, find(&node)?, labels).await
        }
        NodeVerb::Maintenance { switch, node, duration } => {
            let found = find(&node)?;
            let until = match (switch, duration) {
                (Switch::On, Some(duration)) => now_ms() + duration.as_millis() as u64,
                (Switch::On, None) => {
                    let text = "maintenance needs an end, so that it is not forgotten: --for 30m";
                    return Err(CtlError::new(exit::USAGE, text));
                }
                (Switch::Off, _) => 0,
                (Switch::Show, _) => {
                    let info = find_node(&cluster, &node)?;
                    let until = info.overlay.maintenance_until_ms;
                    let text = if until > now_ms() {
                        format!("{} is in maintenance until {}\n", found.1, timestamp(until))
                    } else {
                        format!("{} is not in maintenance\n", found.1)
                    };
                    return env.print_either(&node_json(info), &text);
                }
            };
            change(env, &client, found, NodeChange::Maintenance(until)).await
        }
        NodeVerb::Add {
            token_ttl,
            zone,
            name,
            no_approval,
            replaces,
        } => {
            let allowed = Allowed {
                uses: 1,
                name,
                zone: Some(zone),
                needs_approval: !no_approval,
            };
            let replaces = replaces.map(|name| find_node(&cluster, &name)).transpose()?;
            add::add(env, &client, token_ttl, allowed, replaces).await
        }
        NodeVerb::Approve { node } => admit(env, &client, find(&node)?, true).await,
        NodeVerb::Reject { node } => admit(env, &client, find(&node)?, false).await,
        NodeVerb::RestartOrder { max_parallel } => restart_order(env, &cluster, &client, max_parallel).await,
        NodeVerb::OkToStop { nodes } => {
            let found: Result<Vec<(NodeId, String)>, CtlError> = nodes.iter().map(|name| find(name)).collect();
            let found = found?;
            let names: Vec<&str> = found.iter().map(|(_, name)| name.as_str()).collect();
            let nodes = Vec::from_iter(found.iter().map(|(id, _)| *id));
            ask(&client, Request::MayStop { nodes: nodes.clone() }).await?;
            check_links(&cluster, &nodes)?;
            check_configurations(&cluster, &nodes)?;
            let document = json!({"schema": "isx.node.ok-to-stop/1", "ok": true, "nodes": names});
            env.print_either(&document, &safe_to_stop(&cluster, &names.join(", ")))
        }
    }
}

/// The directory checks only the shards that have a replica on those nodes.
fn safe_to_stop(cluster: &Cluster, names: &str) -> String {
    let down = cluster.in_order().into_iter().filter(|health| health.tolerance() < 0);
    match &Vec::from_iter(down.map(|health| health.shard.id.to_string()))[..] {
        [] => format!("yes: every shard goes on without {names}\n"),
        down => format!(
            "yes: no further shard stops without {names}; already without a quorum: {}\n",
            some_of(down)
        ),
    }
}

async fn admit(env: &Environment, client: &Client, node: (NodeId, String), yes: bool) -> Ended {
    let verb = if yes { "let in" } else { "send away" };
    let order = Order::Admit { node: node.0, yes };
    let id = RequestId::random();
    match link::change(
        env,
        client,
        Request::Order {
            order,
            id,
            dry_run: false,
        },
        &format!("{verb} {}", node.1),
    )
    .await?
    {
        Response::Registered(info) => {
            let membership = format!("{:?}", info.membership).to_lowercase();
            env.print_either(&node_json(&info), &format!("{}  {membership}\n", info.name))
        }
        _ => Err(unexpected()),
    }
}

/// The directory accepts an undrain of a leaving node, but the node still leaves.
fn unless_leaving(answer: Response) -> Result<Response, CtlError> {
    match answer {
        Response::Registered(info) if info.membership == Membership::Leaving => {
            let text = format!(
                "{} is leaving the cluster, and `node undrain` does not stop that",
                info.name
            );
            Err(CtlError::new(exit::REFUSED, text).next(command!("isxctl node stay {}", info.name)))
        }
        answer => Ok(answer),
    }
}

async fn change(env: &Environment, client: &Client, node: (NodeId, String), change: NodeChange) -> Ended {
    print_node(env, ask(client, changed(node.0, change)).await?)
}

fn changed(node: NodeId, change: NodeChange) -> Request {
    let id = RequestId::random();
    Request::ChangeNode {
        node,
        change,
        id,
        dry_run: false,
    }
}

/// What the directory has of a node after a change.
fn node_json(info: &NodeInfo) -> Value {
    let overlay = &info.overlay;
    let drained = match overlay.intent {
        Intent::Stay => Value::Null,
        Intent::DrainLeaders => "leaders".into(),
        Intent::DrainAll => "everything".into(),
    };
    let until = Some(overlay.maintenance_until_ms).filter(|&ms| ms > now_ms());
    json!({
        "schema": "isx.node.change/1", "node": info.name, "id": info.id.to_string(), "zone": info.zone,
        "membership": format!("{:?}", info.membership).to_lowercase(), "drained": drained,
        "maintenanceUntil": until.map(timestamp), "labels": overlay.labels,
    })
}

fn print_node(env: &Environment, answer: Response) -> Ended {
    match answer {
        Response::Registered(info) => {
            let mut text = format!("{}  {}", info.name, format!("{:?}", info.membership).to_lowercase());
            match info.overlay.intent {
                Intent::Stay => {}
                Intent::DrainLeaders => text += "  drained of leaderships",
                Intent::DrainAll => text += "  drained",
            }
            if info.overlay.maintenance_until_ms > now_ms() {
                text += &format!("  maintenance until {}", timestamp(info.overlay.maintenance_until_ms));
            }
            text += &format!("  zone {}", if info.zone.is_empty() { "-" } else { &info.zone });
            for (name, value) in &info.overlay.labels {
                text += &format!("  {name}={value}");
            }
            env.print_either(&node_json(&info), &(text + "\n"))
        }
        _ => Err(unexpected()),
    }
}

#[test]
fn an_undrain_of_a_leaving_node_is_refused() {
    let mut info = link::sample::cluster().nodes[0].clone();
    assert!(unless_leaving(Response::Registered(info.clone())).is_ok());
    info.membership = Membership::Leaving;
    let error = unless_leaving(Response::Registered(info)).unwrap_err();
    assert_eq!(error.exit, exit::REFUSED);
    assert_eq!(error.next, ["isxctl node stay n1"]);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::link::sample;

    #[test]
    fn a_safe_stop_names_the_shards_that_are_down_already() {
        assert_eq!(
            safe_to_stop(&sample::cluster(), "n4"),
            "yes: every shard goes on without n4\n"
        );
        let text = safe_to_stop(&sample::cluster().without(&[NodeId(2), NodeId(3)]), "n4");
        assert!(
            text.starts_with("yes: no further shard stops without n4; already without a quorum: s-"),
            "{text}"
        );
    }
}
