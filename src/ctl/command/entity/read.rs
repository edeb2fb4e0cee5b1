//! Reading entities by their keys, and the columns of a list.
use serde_json::json;

use crate::command::entity::children;
use crate::environment::{Ended, Environment};
use crate::error::CtlError;
use crate::exit;
use crate::render::json;
use crate::render::shell::command;
use crate::render::table::{Format, Listing};
use crate::render::text::{span, timestamp};
use crate::render::visible;
use isx_client::{Client, ClientError};
use isx_protocol::grammar;
use isx_protocol::history::At;
use isx_protocol::request::{Entity, ListItem};
use isx_protocol::schema::document::Document;

/// An earlier version, or else why the entity had no document then.
async fn get_at(client: &Client, service: &str, key: &str, at: At) -> Result<Result<Entity, String>, ClientError> {
    let revision = client.get_at(service, key, at).await?;
    let Some(document) = revision.document.clone() else {
        return Ok(Err(revision.absence(&format!("{service}/{key}"), at)));
    };
    Ok(Ok(Entity {
        version: revision.version,
        updated_ms: revision.updated_ms,
        expires_ms: revision.expires_ms,
        document,
        ..Entity::default()
    }))
}

pub(crate) async fn get(env: &Environment, service: &str, keys: &[String], at: Option<At>) -> Ended {
    let client = env.connect().await?;
    let (mut missing, mut items, mut text) = (Vec::new(), Vec::new(), String::new());
    let (mut found, mut absences) = (Vec::new(), Vec::new());
    match at {
        None => found = client.get_many(keys.iter().map(|key| (service, key))).await,
        Some(at) => {
            for key in keys {
                let earlier = get_at(&client, service, key, at).await?;
                found.push(Ok(earlier.map_err(|why| absences.push(why)).ok()));
            }
        }
    }
    for (key, found) in keys.iter().zip(found) {
        let Some(entity) = found? else {
            missing.push(format!("{service}/{key}"));
            continue;
        };
        let document = String::from_utf8_lossy(&entity.document);
        match env.format() {
            // Put together as text: numbers of the document stay spelt as they were put.
            Format::Json | Format::Yaml | Format::Jsonl => {
                let mut head = json!({"service": service, "key": key, "version": entity.version,
                                      "updated": timestamp(entity.updated_ms)});
                if entity.schema > 0 {
                    head["schemaVersion"] = json!(entity.schema);
                }
                if !entity.aggregates.is_empty() {
                    head["aggregates"] = children::aggregates_json(&entity);
                }
                if client.is_relinking(service) {
                    head["rebuilding"] = json!(true);
                }
                if let Some(expires) = entity.expires_ms {
                    head["expires"] = json!(timestamp(expires));
                }
                if let Some(lasts_ms) = entity.lasts_ms.filter(|_| entity.expires_ms.is_some()) {
                    head["expiresInMs"] = json!(lasts_ms);
                }
                let head = head.to_string();
                items.push(format!("{},\"document\":{document}}}", &head[..head.len() - 1]));
            }
            Format::Name => text += &format!("{}\n", visible::plain(key)),
            Format::Plain => {
                let line = json::compact(&entity.document);
                text += &format!("{}\n", String::from_utf8_lossy(&line));
            }
            Format::Table | Format::Wide => {
                let left = entity.lasts_ms.map_or_else(|| "unknown".to_owned(), span);
                let expires = entity.expires_ms.map(timestamp).map(|time| match at {
                    Some(_) => format!("   was to expire {time}"),
                    None => {
                        format!("   expires {time} at the earliest: {left} left, not counting time without a leader")
                    }
                });
                env.say(&format!(
                    "{service}/{key}   v{}   updated {}{}{}",
                    entity.version,
                    timestamp(entity.updated_ms),
                    expires.unwrap_or_default(),
                    children::aggregates_text(&entity)
                ));
                text += &json::indent(&document);
            }
        }
    }
    say_if_relinking(env, &client, service);
    client.close().await;
    match env.format() {
        Format::Json | Format::Yaml if keys.len() == 1 && items.len() == 1 => {
            text = json::indent(&items[0].replacen('{', r#"{"schema":"isx.entity/1","#, 1));
        }
        Format::Json | Format::Yaml => {
            text = json::indent(&format!(
                r#"{{"schema":"isx.entity.list/1","items":[{}],"absent":{}}}"#,
                items.join(","),
                json!(missing)
            ));
        }
        Format::Jsonl => {
            let lines = items.iter().map(|item| json::compact(item.as_bytes()));
            text = lines
                .map(|line| String::from_utf8_lossy(&line).into_owned() + "\n")
                .collect();
        }
        _ => {}
    }
    env.print_document(&text)?;
    if missing.is_empty() {
        return Ok(exit::OK);
    }
    if at.is_some() {
        return Err(CtlError::new(exit::NOT_FOUND, absences.join("; ")));
    }
    Err(
        CtlError::new(exit::NOT_FOUND, format!("there is no {}", missing.join(", ")))
            .next(command!("isxctl entity {} list", service)),
    )
}

pub(super) fn say_if_relinking(env: &Environment, client: &isx_client::Client, service: &str) {
    if client.is_relinking(service) {
        env.say(&format!(
            "the aggregates and children of {service} are being rebuilt and may be incomplete"
        ));
    }
}

pub(super) fn listing(fields: &[String]) -> Listing<'_, ListItem> {
    Listing::new("isx.entity.list/1")
        .column("KEY", "key", |item: &ListItem| item.key.clone())
        .column("VERSION", "version", |item| item.version)
        .column("UPDATED", "updated", |item| timestamp(item.updated_ms))
        .documents(fields, |item, path| field_of(&item.document, path))
}

/// A field of a document by its path, as it is spelt there.
pub(super) fn field_of(document: &[u8], path: &str) -> Option<String> {
    let by_path = || {
        grammar::loose_path(path)
            .ok()?
            .get(str::from_utf8(document).ok()?)
            .map(str::to_owned)
    };
    let value = by_path().or_else(|| Document::parse(document).ok()?.field(path).map(str::to_owned))?;
    Some(String::from_utf8_lossy(&json::compact(value.as_bytes())).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::render::table::Shape;

    #[test]
    fn fields_of_a_document_are_spelt_as_there_and_apart_from_those_of_the_entity() {
        let document = r#"{"version":12345678901234567890123,"n":1.50,"key":"\u0061\n","a":{"b":[1e3, 2]},"N":true}"#;
        let item = ListItem {
            key: "c-1".to_owned(),
            version: 7,
            updated_ms: 0,
            bytes: document.len() as u32,
            document: document.into(),
            expires_ms: None,
            extras: None,
        };
        let fields = ["version", "n", "key", "a.b", "N", "no", ".n"].map(str::to_owned);
        let listing = listing(&fields).with([item]);
        let shape = |columns: &str| Shape {
            columns: columns.split_whitespace().map(str::to_owned).collect(),
            headers: true,
            ..Shape::default()
        };
        let render = |format, columns| listing.render(format, &shape(columns)).expect("columns exist");
        assert_eq!(
            render(Format::Table, "key version .version n .key a.b .N no"),
            "KEY  VERSION                 .version     N  .key  A.B      .N    NO\n\
             c-1        7  12345678901234567890123  1.50  a\\n   [1e3,2]  true  -\n"
        );
        assert_eq!(
            render(Format::Plain, "version .version .n"),
            "7\t12345678901234567890123\t1.50\n"
        );
        assert_eq!(
            render(Format::Jsonl, ""),
            "{\"key\":\"c-1\",\"version\":7,\"updated\":\"1970-01-01T00:00:00Z\",\"fields\":{\"version\":12345678901234567890123,\
             \"n\":1.50,\"key\":\"\\u0061\\n\",\"a.b\":[1e3,2],\"N\":true,\"no\":null}}\n"
        );
    }
}
