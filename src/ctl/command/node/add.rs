//! `node add`: a token for one host.
use std::time::Duration;

use serde_json::json;

use crate::command::token::line::{authority, join_line, say_how, unread};
use crate::environment::{Ended, Environment};
use crate::render::shell::command;
use isx_client::Client;
use isx_protocol::token::Allowed;

/// `node add`: a token for one host, with the command that the host runs.
pub(crate) async fn add(env: &Environment, client: &Client, ttl: Duration, allowed: Allowed) -> Ended {
    let (line, token) = join_line(client, &authority(env)?, ttl, allowed).await?;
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
    env.print(&format!("{line}\n")).map_err(|error| unread(error, token.id))
}
