//! `service drop`.
use std::time::{Duration, Instant};

use serde_json::json;

use crate::environment::{Ended, Environment};
use crate::error::{Committed, CtlError};
use crate::exit;
use crate::link::Services;
use crate::render::shell::command;
use isx_client::Client;
use isx_protocol::error::Code;
use isx_protocol::id::RequestId;
use isx_protocol::request::Request;
use isx_protocol::schema::index;
use isx_protocol::shard_map::{MapView, ServiceInfo};
use isx_protocol::trial::ShardTrial;

pub(crate) async fn drop(env: &Environment, name: &str, dry_run: bool) -> Ended {
    if index::parts(name).is_some() {
        let text = format!("{name} is an index and goes another way");
        return Err(CtlError::new(exit::USAGE, text).next(command!("isxctl index drop {}", name)));
    }
    let client = env.connect().await?;
    let ended = drop_with(env, &client, name, dry_run).await;
    client.close().await;
    ended
}

async fn drop_with(env: &Environment, client: &Client, name: &str, dry_run: bool) -> Ended {
    let map = client.map().await?;
    let services = Services::of(&map);
    let service = services.find(name)?;
    // Do not ask for consent to a drop that would be refused.
    ask_drop(client, service, true).await?;
    if dry_run {
        try_closing(client, &map, name).await?;
    } else {
        env.type_name(&format!("drop service {name} for good"), name)?;
        ask_drop(client, service, false).await?;
        until_dropped(client, service, env.global.timeout).await?;
    }
    if env.wants_document() {
        return env.print_json(&json!({"schema": "isx.service.drop/1", "service": name, "dryRun": dry_run}));
    }
    if dry_run {
        return env.print(&format!("{name}   can be dropped\n"));
    }
    env.print(&format!("{name}   dropped, with its schema and its shards\n"))
}

/// The directory sees only live entities. A shard also refuses for what deleted ones have left behind.
async fn try_closing(client: &Client, map: &MapView, name: &str) -> Result<(), CtlError> {
    for shard in map.shards.iter().filter(|shard| shard.range.service() == name) {
        match client
            .request(Request::TryShard {
                shard: shard.id,
                trial: ShardTrial::Close,
            })
            .await
        {
            Err(error) if error.wire().is_some_and(|error| error.code == Code::ProtocolVersion) => break,
            result => result?,
        };
    }
    Ok(())
}

pub(crate) async fn ask_drop(client: &Client, service: &ServiceInfo, dry_run: bool) -> Result<(), CtlError> {
    let request = Request::DropService {
        name: service.name.clone(),
        number: service.number,
        dry_run,
        id: RequestId::random(),
    };
    client.request(request).await?;
    Ok(())
}

fn again(name: &str) -> String {
    match index::parts(name) {
        Some(_) => command!("isxctl index drop {}", name),
        None => command!("isxctl service drop {} --dry-run", name),
    }
}

/// Waits for the end of a drop that has begun.
pub(crate) async fn until_dropped(client: &Client, service: &ServiceInfo, limit: Duration) -> Result<(), CtlError> {
    let deadline = Instant::now() + limit;
    let name = &service.name;
    while Instant::now() < deadline {
        let map = client.map().await?;
        match map.services.iter().find(|known| known.name == *name) {
            Some(known) if known.number == service.number => {}
            Some(known) if !known.kept_because.is_empty() => {
                let mut error = CtlError::new(exit::REFUSED, format!("service {name} was not dropped"));
                error.causes.push(known.kept_because.clone());
                return Err(error.next(again(name)));
            }
            // Its name is in use again.
            Some(_) | None => return Ok(()),
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    let error = CtlError::new(exit::PARTLY, format!("service {name} is still being dropped"));
    Err(error
        .with_committed(Committed::Unknown)
        .next(command!("isxctl service show {}", name)))
}
