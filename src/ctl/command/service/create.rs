//! `service create`.
use std::path::Path;
use std::time::{Duration, Instant};

use serde_json::json;

use crate::command::reserved::check_service;
use crate::command::schema::{apply_text, check_text, note_empty_indexes, records};
use crate::command::schema_text;
use crate::environment::{Ended, Environment};
use crate::error::{Committed, CtlError};
use crate::exit;
use crate::render::text::copies;
use isx_client::{Client, ClientError};
use isx_protocol::error::Code;
use isx_protocol::id::{RequestId, base32};
use isx_protocol::key::{KeyOrder, Position, even_hashes};
use isx_protocol::request::{ListContent, Request};
use isx_protocol::schema::bundle::NewSchema;
use isx_protocol::shard_map::ShardSizes;

/// The values of `--key-order`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Order {
    /// Shards hold ranges of keys
    Ordered,
    /// Shards hold ranges of key hashes
    Hashed,
}

/// Where a new hashed service is cut. It has two shards at least.
pub(crate) fn hashed_cuts(service: &str, shards: u32) -> Vec<Position> {
    let names = even_hashes(shards.max(2));
    names.iter().map(|name| KeyOrder::Hashed.cut(service, name)).collect()
}

/// Shards that so many bytes fill to half of the size at which they are split.
pub(crate) fn shards_for(bytes: u64) -> u32 {
    bytes.div_ceil(ShardSizes::default().split_bytes / 2).clamp(1, 256) as u32
}

/// Where a new service is cut: at these keys, or evenly over the keys that posts get.
pub(crate) fn cuts(service: &str, presplit: u32, keys: Vec<String>) -> Vec<Position> {
    if !keys.is_empty() {
        return keys.iter().map(|key| Position::new(service, key)).collect();
    }
    let even = |n: u32| {
        let point = (u64::from(n) << 20) / u64::from(presplit);
        // Four characters of five bits.
        let bytes = (point << 44).to_be_bytes();
        let mut key = base32().encode(&bytes);
        key.truncate(4);
        Position::new(service, &key)
    };
    (1..presplit).map(even).collect()
}

pub(crate) async fn create(
    env: &Environment,
    name: String,
    replicas: u32,
    cuts: Vec<Position>,
    schema: Option<&Path>,
    dry_run: bool,
) -> Ended {
    let schema = schema.map(schema_text::read).transpose()?;
    let client = env.connect().await?;
    // A schema that does not fit is refused before there is a service.
    if let Some(text) = &schema {
        check_text(&client, &name, text).await?;
    }
    let (shards, order) = (cuts.len() + 1, KeyOrder::of(&cuts));
    let is_up = make(&client, &name, replicas, cuts, dry_run).await.map_err(|error| {
        let nodes = client.cached_map().nodes.iter().filter(|node| node.stays()).count();
        match error.code == Some(Code::UnsafeOp) && nodes < replicas as usize {
            true => error.next(env.again(
                &["--replicas="],
                &["--replicas", &isx_protocol::shard_map::usual_copies(nodes).to_string()],
            )),
            false => error,
        }
    })?;
    if let Some(text) = schema.filter(|_| !dry_run) {
        let new = NewSchema {
            service: name.clone(),
            text: text.clone(),
            expected: 0,
        };
        if let Err(mut error) = apply_text(env, &client, new, "its first schema".to_owned()).await {
            // The error can also come from the wait that follows a stored schema.
            let is_refusal = error.code.is_some() && error.committed() == Committed::No;
            if is_refusal && records(&client, Some(&name)).await.is_ok_and(|known| known.is_empty()) {
                error.causes.push(format!(
                    "{name} was created without a schema; `isxctl schema apply` adds one"
                ));
            }
            return Err(error);
        }
        note_empty_indexes(&client, &text).await?;
    }
    client.close().await;
    if env.wants_document() {
        return env.print_json(
            &json!({"schema": "isx.service.create/1", "service": name, "shards": shards,
                                      "replicas": replicas, "keyOrder": order.name(), "dryRun": dry_run, "up": is_up}),
        );
    }
    let hashed = if order == KeyOrder::Hashed { ", keys hashed" } else { "" };
    let noun = if shards == 1 { "shard" } else { "shards" };
    env.print(&format!(
        "{name}   {shards} {noun}, {} each{hashed}\n",
        copies(replicas)
    ))?;
    if !is_up {
        env.say("its shards have not all elected leaders yet: isxctl shard list");
    }
    Ok(exit::OK)
}

/// Makes a service. Says whether all its shards answer already.
pub(crate) async fn make(
    client: &Client,
    name: &str,
    replicas: u32,
    cuts: Vec<Position>,
    dry_run: bool,
) -> Result<bool, CtlError> {
    check_service(name)?;
    let request = Request::CreateService {
        name: name.to_owned(),
        replicas,
        cuts: cuts.clone(),
        dry_run,
        id: RequestId::random(),
    };
    let is_new = client.cached_map().services.iter().all(|known| known.name != name);
    match client.request(request).await {
        // If the answer is slow, the client asks again, and is told that the service exists.
        Err(error @ ClientError::Undecided { .. }) if is_new => {
            let services = client.map().await.map(|map| map.services).unwrap_or_default();
            let made = services.iter().find(|known| known.name == name);
            if made.is_none_or(|made| (made.replicas, made.presplit as usize) != (replicas, cuts.len() + 1)) {
                return Err(error.into());
            }
        }
        answer => drop(answer?),
    }
    Ok(dry_run || wait(client, name, &cuts, client.timeout()).await)
}

/// Waits until all shards answer.
async fn wait(client: &Client, name: &str, cuts: &[Position], limit: Duration) -> bool {
    let deadline = Instant::now() + limit;
    let first = Position::new(name, "");
    let starts = std::iter::once(&first).chain(cuts);
    for start in starts {
        let request = Request::List {
            from: start.clone(),
            to: Position::end_of(name),
            limit: 1,
            content: ListContent::Keys,
        };
        loop {
            match client.request(request.clone()).await {
                Ok(_) => break,
                // The node that was asked has not heard of it.
                Err(ClientError::Refused(error)) if error.code == Code::NoService && Instant::now() < deadline => {
                    tokio::time::sleep(Duration::from_millis(50)).await;
                }
                Err(_) => return false,
            }
        }
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cuts_are_even_and_in_order() {
        assert_eq!(cuts("a", 1, Vec::new()), []);
        let four: Vec<String> = cuts("a", 4, Vec::new()).iter().map(ToString::to_string).collect();
        assert_eq!(four, ["a/8000", "a/g000", "a/r000"]);
        assert!(cuts("a", 256, Vec::new()).is_sorted_by(|a, b| a < b));
        assert_eq!(cuts("a", 1, vec!["m".to_owned()]), [Position::new("a", "m")]);
    }
}
