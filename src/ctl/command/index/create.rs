//! `index create`: an index is a word in a schema, so this edits the schema's text, with its comments.
use toml::de::DeTable;

use super::{Wish, compare_with};
use crate::command::schema::{apply_text, check_text, records, until_rebuilt};
use crate::environment::{Ended, Environment};
use crate::error::CtlError;
use crate::exit;
use crate::link::Services;
use crate::render::shell::command;
use isx_protocol::schema::bundle::NewSchema;
use isx_protocol::schema::{Field, Schema, index};

pub(super) async fn run(env: &Environment, service: &str, field: &str) -> Ended {
    let client = env.connect().await?;
    Services::of(&client.map().await?).find(service)?;
    let known = records(&client, Some(service)).await?;
    let (field, columns) = field
        .split_once('=')
        .map_or((field, None), |(name, columns)| (name, Some(columns)));
    if field.contains([',', '.']) {
        let text = "an index over several fields or a nested field needs a name";
        return Err(CtlError::new(exit::USAGE, text).next(command!(
            "isxctl index create {} {}",
            service,
            format!("NAME={field}")
        )));
    }
    let edit = |text: &str| match columns {
        Some(columns) => with_compound_index(text, field, columns),
        None => with_index(text, field),
    };
    let edited = known
        .first()
        .and_then(|record| Some((&record.schema, edit(&record.schema.text)?)));
    let Some((old, text)) = edited else {
        let text = format!("no schema of {service} has a field `{field}`");
        return Err(CtlError::new(exit::NOT_FOUND, text).next(command!("isxctl schema show {}", service)));
    };
    let name = index::service_of(service, field);
    if text != old.text {
        check_text(&client, service, &text).await?;
        let new = NewSchema {
            service: service.to_owned(),
            text,
            expected: old.version,
        };
        apply_text(env, &client, new, format!("create the index {name}")).await?;
        if env.global.dry_run {
            return env.print(&format!("{name} would be created\n"));
        }
    } else if !client.is_unbuilt(&name).await? {
        return env.print(&format!("nothing to change: {name} is there\n"));
    }
    if !env.global.dry_run {
        // Comparing would race with the cluster's own build, and send the entries twice.
        until_rebuilt(&client, service, env.global.timeout).await?;
    }
    let ended = compare_with(
        env,
        &client,
        (&name, service, field),
        String::new(),
        Wish::Rebuild,
        env.global.dry_run,
    )
    .await;
    client.close().await;
    ended
}

/// The text with `[index.NAME]`. Another index of that name makes the result invalid, which the schema's check reports.
fn with_compound_index(text: &str, name: &str, columns: &str) -> Option<String> {
    let columns: Vec<&str> = columns.split(',').map(str::trim).collect();
    let known = Schema::parse(text).ok()?.index(name).map(Field::columns);
    if known.is_some_and(|known| known.iter().map(ToString::to_string).eq(columns.iter().copied())) {
        return Some(text.to_owned());
    }
    let (name, columns) = (toml::Value::from(name), toml::Value::from(columns));
    Some(format!("{}\n\n[index.{name}]\nfields = {columns}\n", text.trim_end()))
}

/// The text with `index = true` for a field; `None` where it has no such field.
fn with_index(text: &str, field: &str) -> Option<String> {
    let root = DeTable::parse(text).ok()?;
    let declared = |table: &str| Some(root.get_ref().get(table)?.get_ref().get(field)?.get_ref());
    let Some(own) = declared("fields") else {
        let is_indexed = declared("parent_relation")?
            .get("index")
            .and_then(|index| index.get_ref().as_bool());
        return Some(match is_indexed {
            Some(true) => text.to_owned(),
            _ => format!(
                "{}\n\n[fields.{field}]\ntype = \"string\"\nindex = true\n",
                text.trim_end()
            ),
        });
    };
    let (range, new) = match (own.get("index"), own.get("type")) {
        (Some(index), _) => (index.span(), "true".to_owned()),
        (None, kind) => {
            let end = kind?.span().end;
            let line = &text[text[..end].rfind('\n').map_or(0, |at| at + 1)..end];
            let is_inline = line.contains('{') || text[end..].trim_start().starts_with([',', '}']);
            // Outside braces it gets a line of its own, with the same dotted beginning.
            let own_line = || Some(format!("\n{}index = true", &line[..line.rfind("type")?]));
            (
                end..end,
                if is_inline {
                    ", index = true".to_owned()
                } else {
                    own_line()?
                },
            )
        }
    };
    let mut edited = text.to_owned();
    edited.replace_range(range, &new);
    Some(edited)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_field_gets_its_index_however_it_is_written() {
        for fields in [
            "[fields]\na = { type = \"string\" } # kept",
            "[fields]\na = { max_length = 3, type = \"string\", index = false } # kept",
            "[fields.a]\ntype = \"string\" # kept\nmax_length = 3",
            "[fields]\na.type = \"string\" # kept",
            "[fields]\nc.type = \"string\"\n[parent_relation.a]\nservice = \"p\" # kept",
        ] {
            let text = format!("service = \"s\"\n{fields}\n");
            let edited = with_index(&text, "a").expect("it has the field");
            let schema = Schema::parse(&edited).unwrap_or_else(|error| panic!("{edited}: {error}"));
            assert!(
                schema.field("a").is_some_and(|field| field.index) && edited.contains("# kept"),
                "{edited}"
            );
            assert_eq!((with_index(&edited, "a"), with_index(&text, "b")), (Some(edited), None));
        }
    }
}
