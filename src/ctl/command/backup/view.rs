//! `isxctl backup list` and `show`.
use serde_json::{Value, json};

use isx_protocol::shard_map::ServiceInfo;
use isx_state::backup::manifest::Manifest;

use crate::backup::{Repository, Span, misdated};
use crate::environment::{Ended, Environment};
use crate::error::CtlError;
use crate::exit;
use crate::render::table::Listing;
use crate::render::text::{counted, now_ms, rfc3339, size, span, timestamp};

fn bytes(manifest: &Manifest) -> u64 {
    manifest.chunks().map(|chunk| chunk.bytes).sum()
}

pub(crate) fn heading(manifest: &Manifest) -> String {
    let kind = if manifest.is_recovery { "recovered from" } else { "of" };
    let (id, time, cluster) = (&manifest.id, timestamp(manifest.cut_ms), &manifest.cluster);
    let entities = match manifest.entities() {
        1 => "1 entity".to_owned(),
        count => format!("{count} entities"),
    };
    format!(
        "backup    {id}   {time}   {kind} cluster {cluster}\ncontent   {entities} in {}, {}\n",
        counted(manifest.shards.len(), "shard"),
        size(bytes(manifest))
    )
}

pub(crate) fn warn_if_misdated(env: &Environment, manifest: &Manifest) {
    if let Some(warning) = misdated(manifest, now_ms()) {
        env.say_even_if_quiet(&warning);
    }
}

pub(super) fn summary(schema: &str, manifest: &Manifest) -> Value {
    json!({
        "schema": schema, "id": manifest.id, "time": timestamp(manifest.cut_ms), "cluster": manifest.cluster, "format": manifest.format,
        "entities": manifest.entities(), "shards": manifest.shards.len(), "bytes": bytes(manifest), "pausedMs": manifest.paused_ms,
    })
}

pub(super) async fn list(env: &Environment, repository: &Repository) -> Ended {
    let mut listing = Listing::new("isx.backup.list/1")
        .column("ID", "id", |manifest: &Manifest| manifest.id.clone())
        .column("TIME", "time", |manifest| timestamp(manifest.cut_ms))
        .column("ENTITIES", "entities", Manifest::entities)
        .column("SIZE", "bytes", |manifest| (size(bytes(manifest)), bytes(manifest)))
        .column("CLUSTER", "cluster", |manifest| manifest.cluster.clone())
        .wide("RECOVERED", "recovered", |manifest| {
            (manifest.is_recovery.to_string(), manifest.is_recovery)
        });
    let mut code = exit::OK;
    for id in repository.ids().await? {
        match repository.manifest(&id).await {
            Ok(manifest) => {
                warn_if_misdated(env, &manifest);
                listing.push(&manifest);
            }
            // One bad manifest must not hide the good ones.
            Err(error) => {
                env.say_even_if_quiet(&format!("warning: {}", error.message));
                code = exit::PARTLY;
            }
        }
    }
    let (spans, damaged) = repository.spans().await?;
    for path in &damaged {
        env.say_even_if_quiet(&format!(
            "warning: {path} is missing or altered, which ends a restorable span"
        ));
        code = exit::PARTLY;
    }
    let span_json =
        |span: &Span| json!({"from": rfc3339(span.from_ms), "to": rfc3339(span.to_ms), "cluster": span.cluster});
    listing
        .about
        .push(("restorable", spans.iter().map(span_json).collect()));
    env.print_listing(&listing)?;
    if env.format().is_table() && !spans.is_empty() {
        env.print(&span_lines(&spans))?;
    }
    Ok(code)
}

/// The times are in the form that `restore --at` takes.
fn span_lines(spans: &[Span]) -> String {
    let has_several_clusters = spans.iter().any(|other| other.cluster != spans[0].cluster);
    let mut text = "\n".to_owned();
    for (at, own) in spans.iter().enumerate() {
        let (from, to) = (rfc3339(own.from_ms), rfc3339(own.to_ms));
        if let Some(before) = spans[..at].iter().rfind(|before| before.cluster == own.cluster) {
            text += &format!("gap         {} to {from}\n", rfc3339(before.to_ms));
        }
        text += &format!(
            "restorable  {from} to {to} ({} ago)",
            span(now_ms().saturating_sub(own.to_ms))
        );
        if has_several_clusters {
            text += &format!(" of cluster {}", own.cluster);
        }
        text.push('\n');
    }
    text
}

pub(super) fn show(env: &Environment, manifest: &Manifest) -> Ended {
    let schemas = || manifest.catalog.schemas.iter().map(|record| &record.schema);
    let services = Listing::new("isx.backup.show/1")
        .column("SERVICE", "name", |service: &ServiceInfo| service.name.clone())
        .column("ENTITIES", "entities", |service| {
            manifest
                .shards_of(&service.name)
                .map(|shard| shard.entities)
                .sum::<u64>()
        })
        .column("SHARDS", "shards", |service| manifest.shards_of(&service.name).count())
        .column("REPLICAS", "replicas", |service| service.replicas)
        .column("SCHEMA", "schemaVersion", |service| {
            schemas()
                .find(|schema| schema.service == service.name)
                .map(|schema| schema.version)
        })
        .with(&manifest.catalog.services);
    if !env.wants_document() {
        return env.print_above(&format!("{}\n", heading(manifest)), &services);
    }
    let mut document = summary("isx.backup.show/1", manifest);
    document["services"] = services.items().into();
    env.print_json(&document)
}

pub(super) fn schema(env: &Environment, manifest: &Manifest, service: &str) -> Ended {
    let mut schemas = manifest.catalog.schemas.iter().map(|record| &record.schema);
    let Some(schema) = schemas.find(|schema| schema.service == service) else {
        return Err(CtlError::new(
            exit::NOT_FOUND,
            format!("backup {} has no schema of `{service}`", manifest.id),
        ));
    };
    let document =
        json!({"schema": "isx.backup.schema/1", "service": service, "version": schema.version, "text": schema.text});
    match env.wants_document() {
        true => env.print_json(&document),
        false => env.print_document(&schema.text),
    }
}
