//! Waits until a schema is in effect on all shards, and its indexes are built.
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use super::records;
use crate::error::CtlError;
use crate::exit;
use crate::render::shell::command;
use isx_client::{Client, ListQuery};
use isx_protocol::ask;
use isx_protocol::id::RequestId;
use isx_protocol::operator::Order;
use isx_protocol::request::Request;
use isx_protocol::schema::bundle::SchemaRecord;
use isx_protocol::schema::rebuild::Derived;
use isx_protocol::schema::{Schema, index};

/// Waits until all shards judge by the new schemas, or the time limit; gives the number of those that do not.
pub(super) async fn in_effect(client: &Client, done: &[SchemaRecord], limit: Duration) -> usize {
    let deadline = Instant::now() + limit;
    loop {
        let map = client.map().await.unwrap_or_default();
        let mut seen = BTreeMap::new();
        for (_, status) in client.statuses().await {
            for replica in status.map(|status| status.replicas).unwrap_or_default() {
                if replica.state == "leader" {
                    seen.insert(replica.shard.id, replica.schema_revision);
                }
            }
        }
        let wanted = |service: &str| {
            let record = done.iter().find(|record| record.schema.service == service);
            record.map_or(0, |record| record.schema.revision)
        };
        let is_behind = |shard: &&isx_protocol::shard_map::ShardDescriptor| {
            seen.get(&shard.id).copied().unwrap_or(0) < wanted(shard.range.service())
        };
        let behind = map.shards.iter().filter(is_behind).count();
        if behind == 0 || Instant::now() >= deadline {
            return behind;
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// An index can be built when every shard of its service enters what is written from now on.
pub(crate) async fn all_judge_by_it(client: &Client, service: &str, limit: Duration) -> Result<(), CtlError> {
    let records = records(client, Some(service)).await?;
    match in_effect(client, &records, limit).await {
        0 => Ok(()),
        behind => {
            let text = format!("{behind} shards of {service} have not heard of its schema yet");
            Err(CtlError::new(exit::UNREACHABLE, text).next("isxctl shard list --problem"))
        }
    }
}

/// Tells the directory that an index lacks no entity, where that is news.
pub(crate) async fn note_built(client: &Client, index: &str) -> Result<(), CtlError> {
    if client.is_unbuilt(index).await? {
        let (index, id) = (Derived::Index(index.to_owned()), RequestId::random());
        let order = Order::IndexBuilt { index };
        client
            .request(Request::Order {
                order,
                id,
                dry_run: false,
            })
            .await?;
    }
    Ok(())
}

/// Marks the indexes of a schema as built, if its service is empty.
pub(crate) async fn note_empty_indexes(client: &Client, text: &str) -> Result<(), CtlError> {
    match Schema::parse(text) {
        Ok(schema) => left_to_do(client, None, &schema, true).await.map(drop),
        Err(_) => Ok(()),
    }
}

/// Waits for the cluster to rebuild the indexes and aggregates of a service. Returns the rebuilds that outlast the limit.
pub(crate) async fn until_rebuilt(client: &Client, service: &str, limit: Duration) -> Result<Vec<Derived>, CtlError> {
    let deadline = Instant::now() + limit;
    loop {
        let state = client.index_state(service).await?;
        if state.unbuilt.is_empty() && all_see_it_built(client, service).await || Instant::now() >= deadline {
            return Ok(state.unbuilt);
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// Nodes report rebuilds from their own maps, which lag behind the directory. A node that does not answer promptly is ignored.
async fn all_see_it_built(client: &Client, service: &str) -> bool {
    for node in client
        .cached_map()
        .nodes
        .iter()
        .filter(|node| node.membership.is_member())
    {
        let answer = tokio::time::timeout(isx_client::SILENT_AFTER, client.ask(node.id, ask::map())).await;
        if let Ok(Ok(map)) = answer
            && map.policy.unbuilt.iter().any(|derived| derived.owner() == service)
        {
            return false;
        }
    }
    true
}

/// What new schemas leave to be done: entities that are older than an index, entries that are no longer needed. An index over nothing
/// is built, if it is `in_effect`.
pub(super) async fn left_to_do(
    client: &Client,
    before: Option<&Schema>,
    after: &Schema,
    in_effect: bool,
) -> Result<Vec<String>, CtlError> {
    let names = |schema: &Schema| -> BTreeSet<String> {
        let fields = schema.indexes().map(|field| field.name.as_str());
        fields.map(|field| index::service_of(&schema.service, field)).collect()
    };
    let (old, new) = (before.map(names).unwrap_or_default(), names(after));
    let unwanted = old.difference(&new);
    let commands: Vec<String> = unwanted.map(|name| command!("isxctl index drop {}", name)).collect();
    let query = ListQuery {
        service: after.service.clone(),
        limit: 1,
        ..ListQuery::default()
    };
    let state = client.index_state(&after.service).await?;
    let missing: Vec<&String> = new
        .iter()
        .filter(|name| state.unbuilt.contains(&Derived::Index((*name).clone())) || !old.contains(*name))
        .collect();
    let is_built = !missing.is_empty() && in_effect && client.list(&query).await?.items.is_empty();
    for name in missing {
        if is_built {
            note_built(client, name).await?;
        }
    }
    Ok(commands)
}
