//! Services as they are shown.
use serde_json::{Value, json};

use super::retention::ReclaimAfter;
use crate::command::quota;
use crate::command::schema;
use crate::environment::{Ended, Environment};
use crate::error::CtlError;
use crate::exit;
use crate::link::{Amount, Cluster, ShardHealth, marked};
use crate::render::shell::command;
use crate::render::table::{Format, Listing};
use crate::render::text::{copies, counted, size};
use isx_protocol::key::KeyOrder;
use isx_protocol::quota::QuotaStatus;
use isx_protocol::request::ReplicaStatus;
use isx_protocol::schema::bundle::SchemaRecord;
use isx_protocol::schema::{Schema, index};
use isx_protocol::shard_map::ServiceInfo;

/// What is known of one service.
struct Known<'a> {
    info: &'a ServiceInfo,
    shards: Vec<ShardHealth<'a>>,
    /// Its newest schema with the version; `None`: it has none, or no node can say.
    schema: Option<(u64, Schema)>,
}

impl Known<'_> {
    /// What its shards hold together.
    fn sum(&self, of: fn(&ReplicaStatus) -> u64) -> Amount {
        Amount::sum(self.shards.iter().map(|shard| shard.held(of)))
    }

    /// The deleted entities that it keeps and their bytes, if all shards have counted them.
    fn deleted(&self) -> Option<(u64, u64)> {
        self.shards.iter().try_fold((0, 0), |sum, shard| {
            shard.deleted.map(|(count, bytes)| (sum.0 + count, sum.1 + bytes))
        })
    }

    fn is_estimate(&self) -> bool {
        self.shards.iter().any(|shard| shard.is_estimate)
    }

    fn relations(&self, of: fn(&Schema) -> Vec<(&str, &str)>) -> Vec<(&str, &str)> {
        self.schema.as_ref().map_or_else(Vec::new, |(_, schema)| of(schema))
    }

    /// Field and service.
    fn parents(&self) -> Vec<(&str, &str)> {
        self.relations(|schema| schema.parents.iter().map(|r| (&*r.field, &*r.service)).collect())
    }

    /// Field and service.
    fn children(&self) -> Vec<(&str, &str)> {
        self.relations(|schema| schema.children.iter().map(|r| (&*r.field, &*r.service)).collect())
    }

    fn order(&self) -> KeyOrder {
        let first = self.shards.first();
        first.map(|health| health.shard.range.order()).unwrap_or_default()
    }

    fn version(&self) -> String {
        self.schema
            .as_ref()
            .map_or_else(|| "-".to_owned(), |(version, _)| format!("v{version}"))
    }

    fn split_at(&self) -> String {
        let sizes = &self.info.sizes;
        let load = match sizes.split_load {
            0 => String::new(),
            rate => format!(" or {rate}/s"),
        };
        size(sizes.split_bytes) + &load
    }
}

/// Whatever is known of a service is shown here: a line is a column, and a field of JSON.
fn listing<'a>() -> Listing<'a, Known<'a>> {
    let related = |pairs: Vec<(&str, &str)>| {
        let one = |(field, service): &(&str, &str)| json!({"field": field, "service": service});
        (names(&pairs), pairs.iter().map(one).collect::<Vec<Value>>())
    };
    Listing::new("isx.service.list/1")
        .column("SERVICE", "service", |known: &Known<'a>| known.info.name.clone())
        .column("SCHEMA", "schema", |known| {
            (known.version(), known.schema.as_ref().map(|(version, _)| *version))
        })
        .column("ENTITIES", "entities", |known| {
            let entities = known.sum(|r| r.entities);
            (entities.text(|n| marked(n, known.is_estimate())), entities)
        })
        .column("SHARDS", "shards", |known| known.shards.len())
        .column("REPLICAS", "replicas", |known| known.info.replicas)
        .column("SPLIT AT", "splitBytes", |known| {
            (known.split_at(), known.info.sizes.split_bytes)
        })
        .column("PARENTS", "parents", move |known| related(known.parents()))
        .column("CHILDREN", "children", move |known| related(known.children()))
        .wide("KEY ORDER", "keyOrder", |known| known.order().name())
        .wide("PRESPLIT", "presplit", |known| known.info.presplit)
        .wide("BYTES", "bytes", |known| {
            let bytes = known.sum(|r| r.bytes);
            (bytes.text(|n| marked(size(n), known.is_estimate())), bytes)
        })
        .json("complete", |known| known.sum(|r| r.entities).is_exact())
        .json("splitLoad", |known| known.info.sizes.split_load)
        .json("mergeBytes", |known| known.info.sizes.merge_bytes)
        .json("minShards", |known| known.info.sizes.min_shards)
        .json("deleted", |known| known.deleted().map(|(count, _)| count))
        .json("deletedBytes", |known| known.deleted().map(|(_, bytes)| bytes))
        .json("estimated", |known| known.is_estimate())
        .json_order(&[
            "service",
            "schema",
            "entities",
            "bytes",
            "complete",
            "shards",
            "replicas",
            "presplit",
            "splitBytes",
            "splitLoad",
            "mergeBytes",
            "minShards",
            "parents",
            "children",
        ])
}

/// Schemas are kept by the directory; what the nodes tell is shown without it.
async fn schemas(env: &Environment, service: Option<&str>) -> Option<Vec<SchemaRecord>> {
    let client = env.connect().await.ok()?;
    let records = schema::records(&client, service).await;
    client.close().await;
    records.ok()
}

/// The service's `--reclaim-after`, and the quotas. Warns of a failure, because a missing line would look like an unset value.
async fn limits(env: &Environment, service: &str) -> (Option<ReclaimAfter>, Option<QuotaStatus>) {
    let (mut after, mut quotas) = (None, None);
    if let Ok(client) = env.connect().await {
        let answers = tokio::join!(ReclaimAfter::of(&client, service), quota::status(&client));
        (after, quotas) = (answers.0.ok(), answers.1.ok());
        client.close().await;
    }
    if after.is_none() || quotas.is_none() {
        env.warn("warning: the service's quota, history and reclaim time could not be read, and may be left out");
    }
    (after, quotas)
}

/// A service's newest schema among the records.
fn newest(records: &[SchemaRecord], service: &str) -> Result<Option<(u64, Schema)>, CtlError> {
    let mine = records.iter().filter(|record| record.schema.service == service);
    let Some(record) = mine.max_by_key(|record| record.schema.version) else {
        return Ok(None);
    };
    let read = record.schema.parse();
    let schema = read.map_err(|error| CtlError::new(exit::SKEW, error.to_string()))?;
    Ok(Some((record.schema.version, schema)))
}

fn known<'a>(cluster: &'a Cluster, info: &'a ServiceInfo, records: &[SchemaRecord]) -> Result<Known<'a>, CtlError> {
    let mut shards = cluster.in_order();
    shards.retain(|health| health.shard.range.service() == info.name);
    Ok(Known {
        info,
        shards,
        schema: newest(records, &info.name)?,
    })
}

/// The services as JSON and as a table.
#[cfg(test)]
pub(crate) fn of(cluster: &Cluster) -> (Vec<Value>, String) {
    let known = |info| known(cluster, info, &[]).expect("no schema, none that can't be read");
    let listing = listing().with(cluster.services.iter().map(known));
    (listing.items().to_vec(), listing.text())
}

fn names(pairs: &[(&str, &str)]) -> String {
    let mut names: Vec<&str> = pairs.iter().map(|(_, service)| *service).collect();
    names.dedup();
    match names.as_slice() {
        [] => "-".to_owned(),
        names => names.join(", "),
    }
}

pub(crate) async fn list(env: &Environment) -> Ended {
    let cluster = Cluster::ask(env).await?;
    cluster.warn_of_old_settings(env);
    let records = schemas(env, None).await;
    let mut listing = listing();
    listing.about = cluster.envelope();
    // Indexes are listed by `index list`.
    let named = cluster
        .services
        .all()?
        .iter()
        .filter(|info| index::parts(&info.name).is_none());
    for info in named {
        listing.push(&known(&cluster, info, records.as_deref().unwrap_or_default())?);
    }
    cluster.say_who_is_missing(env);
    if records.is_none() {
        env.say("schemas are not known: the directory does not answer");
    }
    env.print_listing(&listing)
}

/// The counts that are not zero.
fn handlers_and_timers(schema: &Schema) -> impl Iterator<Item = (&'static str, usize)> {
    let counts = [
        ("handler", schema.handlers().count()),
        ("timer", schema.timers().count()),
    ];
    counts.into_iter().filter(|&(_, count)| count > 0)
}

pub(crate) async fn show(env: &Environment, name: &str) -> Ended {
    let cluster = Cluster::ask(env).await?;
    cluster.warn_of_old_settings(env);
    let info = cluster.services.find(name)?;
    let records = schemas(env, Some(name)).await;
    let known = known(&cluster, info, records.as_deref().unwrap_or_default())?;
    let (reclaim_after, quotas) = match records {
        Some(_) => limits(env, name).await,
        None => (None, None),
    };
    let quota = quotas.as_ref().and_then(|status| quota::describe(status, name));
    let history = quotas
        .as_ref()
        .and_then(|status| super::history::describe(status, name));
    if env.wants_document() {
        let mut object = json!({"schema": "isx.service.show/1"});
        for (name, part) in cluster.envelope() {
            object[name] = part;
        }
        object["item"] = listing().item(&known);
        let one = |health: &ShardHealth<'_>| json!({"shard": health.shard.id.to_string(), "state": health.state()});
        object["item"]["shardList"] = known.shards.iter().map(one).collect::<Vec<_>>().into();
        for (word, count) in known.schema.iter().flat_map(|(_, schema)| handlers_and_timers(schema)) {
            object["item"][format!("{word}s")] = count.into();
        }
        if let Some(ReclaimAfter(after_ms)) = reclaim_after {
            object["item"]["reclaimAfterMs"] = after_ms.into();
        }
        if let Some((_, quota)) = quota {
            object["item"]["quota"] = quota;
        }
        if let Some((_, history)) = history {
            object["item"]["history"] = history;
        }
        return env.print_json(&object);
    }
    if env.format() == Format::Name {
        return env.print_name(name);
    }
    let sizes = &info.sizes;
    let mut text = format!("service   {name}\n");
    text += &match (&known.schema, &records) {
        (Some((version, schema)), _) => format!(
            "schema    v{version}: {} fields, {} actions, {} accepted{}\n",
            schema.document_fields().count(),
            schema.actions.len(),
            schema.declarative_accepts().count(),
            String::from_iter(handlers_and_timers(schema).map(|(word, count)| format!(", {}", counted(count, word))))
        ),
        (None, Some(_)) => "schema    none: any JSON object is taken\n".to_owned(),
        (None, None) => "schema    not known: the directory does not answer\n".to_owned(),
    };
    for (word, pairs) in [("parent", known.parents()), ("child", known.children())] {
        for (field, service) in pairs {
            text += &format!("{word:9} {service}   by its field {field}\n");
        }
    }
    if let Some((_, schema)) = &known.schema {
        for pool in &schema.pools {
            text += &format!("pool      {}\n", pool.field);
        }
    }
    text += &format!(
        "data      {} entities, {}\n",
        known.sum(|r| r.entities).text(|n| marked(n, known.is_estimate())),
        known.sum(|r| r.bytes).text(|n| marked(size(n), known.is_estimate()))
    );
    if let Some((count @ 1.., bytes)) = known.deleted() {
        text += &format!(
            "deleted   {} kept, {}\n",
            marked(count, known.is_estimate()),
            marked(size(bytes), known.is_estimate())
        );
    }
    if let Some((quota, _)) = quota {
        text += &format!("quota     {quota}\n");
    }
    if let Some((history, _)) = history {
        text += &format!("history   {history}\n");
    }
    if let Some(after @ ReclaimAfter(Some(_))) = reclaim_after {
        text += &format!("reclaim   {after} after a delete\n");
    }
    let merged = match sizes.merge_bytes {
        0 => "never merged by themselves".to_owned(),
        bytes => format!(
            "merged below {} while there are more than {}",
            size(bytes),
            sizes.min_shards
        ),
    };
    text += &format!(
        "shards    {}, {} each; split at {}, {merged}\n",
        known.shards.len(),
        copies(info.replicas),
        known.split_at(),
    );
    if known.order() == KeyOrder::Hashed {
        text += "keys      hashed: listings go shard by shard, not in key order\n";
    }
    let ill: Vec<String> = known
        .shards
        .iter()
        .filter(|health| health.state() != "ok")
        .map(|health| format!("{} {}", health.shard.id, health.state()))
        .collect();
    if !ill.is_empty() {
        text += &format!("problem   {}\n", ill.join(", "));
    }
    if info.dropping.is_some() {
        text += "dropping  its shards are being closed\n";
    } else if !info.kept_because.is_empty() {
        text += &format!("kept      the last drop was given up: {}\n", info.kept_because);
    }
    let next = command!(
        "isxctl shard list --service {}        isxctl schema show {}",
        name,
        name
    );
    text += &env.here(&format!("next      {next}\n"));
    cluster.say_who_is_missing(env);
    env.print(&text)
}
