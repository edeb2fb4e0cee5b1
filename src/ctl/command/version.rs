//! Versions: of this program, and of every node.
use serde_json::json;

use crate::environment::{Ended, Environment};
use crate::link::Cluster;
use crate::render::table::Listing;
use isx_protocol::hello::PROTOCOL_NEWEST;
use isx_protocol::level;
use isx_protocol::shard_map::NodeInfo;

pub(crate) async fn run(env: &Environment, all: bool) -> Ended {
    let own = env!("CARGO_PKG_VERSION");
    if !all && env.wants_document() {
        return env.print_json(&json!({
            "schema": "isx.version/1", "isxctl": own,
            "featureLevels": {"oldest": level::SERVED, "newest": level::NEWEST}, "protocol": PROTOCOL_NEWEST,
            "stateFormat": level::STATE_FORMAT, "logFormat": level::LOG_FORMAT,
        }));
    }
    if !all {
        return env.print(&format!("isxctl {}\n", level::version_text()));
    }
    let cluster = Cluster::ask(env).await?;
    let told = |node: &NodeInfo| {
        let status = cluster.answered.get(&node.id);
        (
            node.name.clone(),
            status.map_or_else(|| "no answer".to_owned(), |status| status.version.clone()),
        )
    };
    let listing = Listing::new("isx.version.list/1")
        .column("WHAT", "what", |(what, _): &(String, String)| what.clone())
        .column("VERSION", "version", |(_, version)| version.clone())
        .with([("isxctl".to_owned(), own.to_owned())])
        .with(cluster.nodes.iter().map(told));
    env.print_listing(&listing)
}
