//! The archive of `doctor --bundle`. Nodes report paths of keys and never a key, so nothing is filtered here.
use std::io;
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _};
use std::path::Path;

use serde_json::Value;

use crate::command::{events, status};
use crate::environment::Environment;
use crate::error::CtlError;
use crate::exit;
use crate::link::{Cluster, inspect};
use crate::operation::watch::under_way;
use crate::render::json::pretty;
use isx_client::Client;
use isx_protocol::events::{EVENTS_TOLD_MAX, EventFilter};
use isx_protocol::id::NodeId;
use isx_protocol::inspection::{Inspected, Topic};
use isx_protocol::request::{Request, Response};

pub(super) async fn write(
    env: &Environment,
    cluster: &Cluster,
    client: &Client,
    nodes: &[NodeId],
    report: &Value,
    path: &Path,
) -> Result<(), CtlError> {
    let work = under_way(env).await;
    let (document, screen) = status::both(&env.global.typed, cluster, work.as_deref());
    let mut files = vec![
        ("doctor.json".to_owned(), pretty(report)),
        ("status.json".to_owned(), pretty(&document)),
        ("status.txt".to_owned(), screen),
    ];
    let mut missing: Vec<String> = cluster
        .silent
        .iter()
        .map(|(node, why)| format!("{node}: {why}\n"))
        .collect();
    let filter = EventFilter {
        limit: EVENTS_TOLD_MAX,
        ..EventFilter::default()
    };
    match cluster.leads_directory() {
        None => missing.push("events.txt: the directory has no leader\n".to_owned()),
        Some(_) => match inspect::events(client, filter).await {
            Ok(all) => files.push(("events.txt".to_owned(), events::text(&all))),
            Err(error) => missing.push(format!("events.txt: {}\n", error.message)),
        },
    }
    // Folders are named by ids: a name is text from the network.
    let nodes: Vec<NodeId> = nodes
        .iter()
        .copied()
        .filter(|node| cluster.answered.contains_key(node))
        .collect();
    // Not through a `Value`, which has no room for the cluster's id.
    let whole = |node| serde_json::to_string_pretty(&cluster.answered[node]).unwrap_or_default();
    files.extend(nodes.iter().map(|node| (format!("{node}/status.json"), whole(node))));
    for (name, request) in [
        ("log.txt", Request::Inspect(Topic::Log)),
        ("config.txt", Request::Inspect(Topic::Config)),
        ("metrics.txt", Request::Metrics { protobuf: false }),
    ] {
        for (node, answer) in inspect::each(client, nodes.iter().copied(), &request).await {
            match answer.and_then(text_of) {
                Ok(text) => files.push((format!("{node}/{name}"), text)),
                Err(why) => missing.push(format!("{node}/{name}: {why}\n")),
            }
        }
    }
    files.push(("missing.txt".to_owned(), missing.concat()));
    let written = archive(path, &files, cluster.as_of_ms / 1_000);
    written.map_err(|error| CtlError::new(exit::UNEXPECTED, format!("cannot write `{}`: {error}", path.display())))?;
    env.say(&format!(
        "{} has {} files; {} parts are missing",
        path.display(),
        files.len(),
        missing.len()
    ));
    Ok(())
}

fn text_of(answer: Response) -> Result<String, String> {
    let inspected = match answer {
        Response::Metrics(text) => return Ok(String::from_utf8_lossy(&text).into_owned()),
        Response::Inspected(inspected) => Some(*inspected),
        _ => None,
    };
    match inspected {
        Some(Inspected::Log(text)) => Ok(text),
        Some(Inspected::Config(all)) => Ok(all
            .iter()
            .map(|one| format!("{} = {}   # {}\n", one.key, one.value, one.source))
            .collect()),
        _ => Err("another answer".to_owned()),
    }
}

/// Logs name keys of entities and addresses, so only its owner may read it.
fn archive(path: &Path, files: &[(String, String)], now_s: u64) -> io::Result<()> {
    let file = std::fs::OpenOptions::new()
        .write(true)
        .create(true)
        .truncate(true)
        .mode(0o600)
        .open(path)?;
    if file.metadata()?.is_file() {
        // One that was there keeps its mode otherwise.
        file.set_permissions(std::fs::Permissions::from_mode(0o600))?;
    }
    let mut archive = tar::Builder::new(io::BufWriter::new(file));
    for (name, text) in files {
        let mut header = tar::Header::new_ustar();
        header.set_size(text.len() as u64);
        header.set_mode(0o600);
        header.set_mtime(now_s);
        archive.append_data(&mut header, format!("isx-bundle/{name}"), text.as_bytes())?;
    }
    io::Write::flush(&mut archive.into_inner()?)
}
