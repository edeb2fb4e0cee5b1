//! A login link to the console of one node.
use serde_json::json;

use crate::environment::{Ended, Environment};
use crate::error::CtlError;
use crate::exit;
use crate::link::gateway;
use crate::render::text::timestamp;

pub(crate) async fn run(env: &Environment, name: Option<&str>) -> Ended {
    let client = env.connect().await?;
    let mut nodes = client.cached_map().nodes;
    if let Some(name) = name {
        nodes.retain(|node| node.name == name || node.id.to_string() == name);
        if nodes.is_empty() {
            let text = format!("there is no node `{name}` in this cluster");
            return Err(CtlError::new(exit::NOT_FOUND, text).next("isxctl node list"));
        }
    }
    let Some(found) = gateway::find(&client, nodes).await? else {
        let text =
            "no node that answered has an HTTP gateway; set `http.listen` in the configuration of one, and restart it";
        return Err(CtlError::new(exit::NOT_FOUND, text));
    };
    let links: Vec<String> = found
        .urls
        .iter()
        .map(|url| format!("{url}/console?login={}", found.login))
        .collect();
    let (node, ends) = (found.node, timestamp(found.login_ends_ms));
    if env.wants_document() {
        return env.print_json(&json!({"schema": "isx.console/1", "node": node, "links": links, "ends": ends}));
    }
    env.say(&format!(
        "Open this before {ends}. It is secret: it lets a browser read all data at {node} for up to 8 hours."
    ));
    env.print_document(&(links.join("\n") + "\n"))
}
