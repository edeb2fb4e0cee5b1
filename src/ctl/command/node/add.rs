//! `node add`: a token for one host.
use std::time::Duration;

use serde_json::json;

use crate::command::token::line::{authority, join_line, say_how, unread, warn_without_signer};
use crate::environment::{Ended, Environment};
use crate::operation::losses;
use crate::render::shell::command;
use isx_client::Client;
use isx_protocol::id::NodeId;
use isx_protocol::member::{ZONE, id_in};
use isx_protocol::shard_map::NodeInfo;
use isx_protocol::token::Allowed;

/// `node add`: a token for one host, with the command that the host runs.
pub(crate) async fn add(
    env: &Environment,
    client: &Client,
    ttl: Duration,
    mut allowed: Allowed,
    replaces: Option<&NodeInfo>,
) -> Ended {
    if let Some(old) = replaces {
        let map = client.cached_map();
        // A name such as n3 is an id, and ids are never used again.
        let next_id = NodeId(map.nodes.iter().map(|node| node.id.0).max().unwrap_or(0) + 1);
        allowed
            .name
            .get_or_insert_with(|| id_in(&old.name).map_or_else(|| old.name.clone(), |_| next_id.to_string()));
        allowed.zone = allowed
            .zone
            .filter(|zone| zone != ZONE)
            .or_else(|| Some(old.zone.clone()));
        losses::of_node(&map, old.id)
            .iter()
            .for_each(|loss| env.say_even_if_quiet(&format!("warning: {loss}")));
    }
    let (line, token) = join_line(client, &authority(env)?, ttl, allowed, replaces.map(|old| old.id)).await?;
    warn_without_signer(env, client).await;
    let name = token.allowed.name.as_deref().unwrap_or("NAME");
    let zone = token.allowed.zone.as_deref().unwrap_or("default");
    let command = format!("isxd join --name {name} --zone {zone} --listen ADDRESS:PORT --dir /var/lib/isx");
    let then = match token.allowed.needs_approval {
        true => command!("isxctl node approve {}", name),
        false => "isxctl node list".to_owned(),
    };
    if env.wants_document() {
        return env
            .print_json(&json!({
                "schema": "isx.node.add/1", "token": token.id.to_string(), "line": line.to_string(), "command": command,
                "needsApproval": token.allowed.needs_approval, "validForSeconds": ttl.as_secs(), "next": [then],
            }))
            .map_err(|error| unread(error, token.id));
    }
    say_how(env, ttl, &token, None);
    if let Some(NodeInfo { name: old, address, .. }) = replaces {
        env.say(&format!("the host may use {address}; once it runs, it receives the replicas that {old} still has, and the old node is removed permanently"));
    }
    env.print(&format!("{line}\n")).map_err(|error| unread(error, token.id))
}
