//! Children of combined objects: what became of the messages to them, reading a parent with them, deleting it.
use std::time::Duration;

use clap::{Args, ValueEnum};
use serde_json::{Value, json};

use crate::command::schema;
use crate::environment::{Ended, Environment};
use crate::error::CtlError;
use crate::exit;
use crate::render::json;
use crate::render::shell::command;
use crate::render::table::Format;
use crate::render::text::timestamp;
use crate::render::visible;
use isx_client::Client;
use isx_protocol::activity::Sent;
use isx_protocol::outcome::BROADCAST_SESSION;
use isx_protocol::outcome::MessageState;
use isx_protocol::request::{Child, Entity, Written};
use isx_protocol::schema::{OnDelete, Schema};

/// What is read along with an entity.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum With {
    /// Include child entities.
    Children,
}

/// What to do about an entity's children when it is deleted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Cascade {
    /// Show the effect on the children without deleting anything
    Plan,
    /// Delete the entity and apply the schema's delete rules to its children
    Apply,
}

/// How long a write waits for its messages.
#[derive(Debug, Clone, Default, Args)]
pub struct Waiting {
    /// What to wait for after the commit, up to --timeout
    #[arg(
        long,
        value_enum,
        value_name = "FOR",
        default_value = "none",
        hide_possible_values = false
    )]
    wait: WaitFor,
    /// Like --wait children, but exit with 10 if a message is still pending or was refused
    #[arg(long)]
    fail_on_pending: bool,
}

impl Waiting {
    /// Whether the command waits for its messages. Only then does it know which are pending.
    pub(super) fn is_wanted(&self) -> bool {
        self.fail_on_pending || self.wait == WaitFor::Children
    }
}

/// Whom a write waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, ValueEnum)]
pub enum WaitFor {
    /// Return as soon as the write commits
    #[default]
    None,
    /// Wait until every receiver has processed its message
    Children,
}

/// What became of a message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum State {
    /// Delivery was not checked.
    Recorded,
    /// Not applied yet.
    Pending,
    /// Applied; the receiver's version now, if it is there.
    Applied(Option<u64>),
    /// Refused, and why.
    Rejected(String),
    /// Cancelled by an operator.
    Cancelled(String),
    /// Arrived; the outcome is no longer kept.
    Delivered,
    /// Arrived at all children of a large family, and no refusal is known.
    DeliveredToAll,
}

impl State {
    fn word(&self) -> &'static str {
        match self {
            State::Recorded => "recorded",
            State::Pending => "pending",
            State::Applied(_) => "applied",
            State::Rejected(_) => "rejected",
            State::Cancelled(_) => "cancelled",
            State::Delivered | State::DeliveredToAll => "delivered",
        }
    }

    fn detail(&self) -> String {
        match self {
            State::Applied(Some(version)) => format!("v{version}"),
            State::Cancelled(reason) | State::Rejected(reason) => reason.clone(),
            _ => String::new(),
        }
    }
}

/// What became of the messages of a write, after waiting for as long as is wanted.
pub(crate) async fn states(
    client: &Client,
    service: &str,
    written: &Written,
    waiting: &Waiting,
    limit: Duration,
) -> Vec<State> {
    if !waiting.is_wanted() {
        return vec![State::Recorded; written.sent.len()];
    }
    let mut states = Vec::new();
    for (state, sent) in client
        .wait_for_messages(service, written, limit)
        .await
        .into_iter()
        .zip(&written.sent)
    {
        states.push(match state {
            MessageState::Pending => State::Pending,
            MessageState::Applied => {
                let (service, key) = sent.to.parts();
                let entity = client.get(service, key.unwrap_or("")).await.ok().flatten();
                State::Applied(entity.map(|entity| entity.version))
            }
            MessageState::Rejected(reason) => State::Rejected(reason),
            MessageState::Cancelled(reason) => State::Cancelled(reason),
            _ if sent.session == BROADCAST_SESSION => State::DeliveredToAll,
            _ => State::Delivered,
        });
    }
    states
}

/// The exit code that the states mean.
pub(crate) fn ended(states: &[State], waiting: &Waiting) -> u8 {
    let is_open = |state: &State| !matches!(state, State::Recorded | State::Applied(_) | State::DeliveredToAll);
    if waiting.fail_on_pending && states.iter().any(is_open) {
        exit::PARTLY
    } else {
        exit::OK
    }
}

/// The messages of a write, for a program.
pub(crate) fn sent_json(sent: &[Sent], states: &[State]) -> Vec<Value> {
    let recorded = State::Recorded;
    let one = |(at, sent): (usize, &Sent)| {
        let state = states.get(at).unwrap_or(&recorded);
        let (service, key) = sent.to.parts();
        let message = format!("{}.{}", sent.session, sent.number);
        let mut item = json!({"service": service, "key": key, "message": message, "action": sent.action,
                              "state": state.word()});
        match state {
            State::Applied(Some(version)) => item["version"] = json!(version),
            State::Cancelled(reason) | State::Rejected(reason) => item["reason"] = json!(reason),
            _ => {}
        }
        item
    };
    sent.iter().enumerate().map(one).collect()
}

/// The messages of a write, for a person: children first.
pub(crate) fn sent_text(sent: &[Sent], states: &[State]) -> String {
    let recorded = State::Recorded;
    let mut text = String::new();
    let width = sent.iter().map(|sent| name(sent).chars().count()).max().unwrap_or(0);
    let mut part = |heading: String, of: &dyn Fn(&Sent) -> bool, shows_action: bool| {
        if !sent.iter().any(of) {
            return;
        }
        text += &format!("{heading}\n");
        for (at, sent) in sent.iter().enumerate().filter(|(_, sent)| of(sent)) {
            let state = states.get(at).unwrap_or(&recorded);
            let message = format!("{}.{}", sent.session, sent.number);
            let action = if shows_action {
                format!("{}   ", sent.action)
            } else {
                String::new()
            };
            let line = format!(
                "  {:width$}   msg {message}   {action}{}   {}",
                name(sent),
                state.word(),
                state.detail()
            );
            text += line.trim_end();
            text.push('\n');
        }
    };
    let is_child = |sent: &Sent| sent.action == "put";
    let mut services: Vec<&str> = sent.iter().filter(|s| is_child(s)).map(|s| s.to.parts().0).collect();
    services.dedup();
    for service in services {
        let is_its = |sent: &Sent| is_child(sent) && sent.to.parts().0 == service;
        let count = sent.iter().filter(|sent| is_its(sent)).count();
        part(format!("children {count} sent to {service}"), &is_its, false);
    }
    let others = sent.iter().filter(|sent| !is_child(sent)).count();
    part(format!("messages {others} sent"), &|sent| !is_child(sent), true);
    text
}

fn name(sent: &Sent) -> String {
    let (service, key) = sent.to.parts();
    format!("{service}/{}", key.unwrap_or(""))
}

/// `{"reach": 13}`.
pub(crate) fn aggregates_json(entity: &Entity) -> Value {
    let sums = entity.aggregates.iter().map(|(name, sum)| (name.clone(), json!(sum)));
    Value::Object(sums.collect())
}

/// `   reach 13   profiles_active 3`.
pub(crate) fn aggregates_text(entity: &Entity) -> String {
    entity
        .aggregates
        .iter()
        .map(|(name, sum)| format!("   {name} {sum}"))
        .collect()
}

/// The newest schema of a service, if it has one.
pub(crate) async fn schema_of(client: &Client, service: &str) -> Result<Option<Schema>, CtlError> {
    let records = schema::records(client, None).await?;
    let text = records.into_iter().find(|record| record.schema.service == service);
    let parsed = text.map(|record| record.schema.parse()).transpose();
    parsed.map_err(|error| CtlError::new(exit::SKEW, error.to_string()))
}

/// Entities with their children, each as one object such as one puts.
pub(crate) async fn get(env: &Environment, service: &str, keys: &[String]) -> Ended {
    let client = env.connect().await?;
    let Some(schema) = schema_of(&client, service)
        .await?
        .filter(|schema| !schema.children.is_empty())
    else {
        let text = format!("the schema of {service} has no children");
        return Err(CtlError::new(exit::USAGE, text).next(command!("isxctl schema show {}", service)));
    };
    super::read::say_if_relinking(env, &client, service);
    let (mut items, mut missing) = (Vec::new(), Vec::new());
    for key in keys {
        let Some(entity) = client.get(service, key).await? else {
            missing.push(format!("{service}/{key}"));
            continue;
        };
        let mut document = String::from_utf8_lossy(&json::compact(&entity.document)).into_owned();
        let (mut told, mut pending) = (Vec::new(), Vec::new());
        for relation in &schema.children {
            let mut objects = Vec::new();
            let children = client.children(service, key, &relation.field).await?;
            let found = client
                .get_many(children.iter().map(|child| (&relation.service, &child.key)))
                .await;
            for (
                Child {
                    key: child, attached, ..
                },
                found,
            ) in children.into_iter().zip(found)
            {
                let Some(found) = found?.filter(|_| attached) else {
                    pending.push(format!("{}/{child}", relation.service));
                    continue;
                };
                let text = json::compact(&found.document);
                let text = String::from_utf8_lossy(&text).into_owned();
                objects.push(join(&format!("{{{}:{}", json!(relation.key), json!(child)), &text));
            }
            told.push(format!("{} {}", relation.field, objects.len()));
            let inner = format!("{{{}:[{}]}}", json!(relation.field), objects.join(","));
            document = join(&document[..document.len() - 1], &inner);
        }
        if !pending.is_empty() {
            told.push(format!("not there yet {}", pending.join(" ")));
        }
        env.say(&format!(
            "{service}/{key}   v{}   updated {}   {}{}",
            entity.version,
            timestamp(entity.updated_ms),
            told.join("   "),
            aggregates_text(&entity)
        ));
        let head = json!({"service": service, "key": key, "version": entity.version, "pending": pending,
                          "aggregates": aggregates_json(&entity)})
        .to_string();
        items.push((
            join(&head[..head.len() - 1], &format!("{{\"document\":{document}}}")),
            document,
        ));
    }
    client.close().await;
    let text = match env.format() {
        Format::Json | Format::Yaml => {
            let items: Vec<&str> = items.iter().map(|(item, _)| item.as_str()).collect();
            json::indent(&format!(
                r#"{{"schema":"isx.entity.combined/1","items":[{}],"absent":{}}}"#,
                items.join(","),
                json!(missing)
            ))
        }
        Format::Jsonl => items.iter().map(|(item, _)| format!("{item}\n")).collect(),
        Format::Plain => items.iter().map(|(_, document)| format!("{document}\n")).collect(),
        Format::Name => {
            let found = keys.iter().filter(|key| !missing.contains(&format!("{service}/{key}")));
            found.map(|key| format!("{}\n", visible::plain(key))).collect()
        }
        _ => items.iter().map(|(_, document)| json::indent(document)).collect(),
    };
    env.print_document(&text)?;
    if missing.is_empty() {
        return Ok(exit::OK);
    }
    Err(CtlError::new(
        exit::NOT_FOUND,
        format!("there is no {}", missing.join(", ")),
    ))
}

/// An object without its last brace, and the fields of another.
fn join(open: &str, other: &str) -> String {
    let inner = other.trim_start_matches('{').trim_end();
    let comma = if open.ends_with('{') || inner.starts_with('}') {
        ""
    } else {
        ","
    };
    format!("{open}{comma}{inner}")
}

/// Shows what a delete means for children, and gets consent. `Some`: nothing more is to be done.
pub(crate) async fn before_delete(
    env: &Environment,
    service: &str,
    key: &str,
    cascade: Option<Cascade>,
) -> Result<Option<u8>, CtlError> {
    let Some(step) = cascade else {
        env.consent(&format!("delete {service}/{key}"))?;
        return Ok(None);
    };
    let client = env.connect().await?;
    let schema = schema_of(&client, service).await?;
    let relations = schema.map(|schema| schema.children).unwrap_or_default();
    let mut text = String::new();
    let (mut count, mut items) = (0, Vec::new());
    for relation in &relations {
        let children = client.children(service, key, &relation.field).await?;
        let what = match relation.on_delete {
            OnDelete::Cascade => "deleted",
            OnDelete::Detach => "left without a parent",
            OnDelete::Refuse => "in the way: it is not deleted while it has them",
        };
        count += children.len();
        text += &format!(
            "  {} {} of {}   {what}\n",
            children.len(),
            relation.field,
            relation.service
        );
        let keys: Vec<&String> = children.iter().map(|child| &child.key).collect();
        items.push(
            json!({"relation": relation.field, "service": relation.service, "children": keys,
                          "onDelete": relation.on_delete}),
        );
        for child in keys.iter().take(SHOWN) {
            text += &format!("    {}/{child}\n", relation.service);
        }
        if children.len() > SHOWN {
            text += &format!("    and {} more\n", children.len() - SHOWN);
        }
    }
    client.close().await;
    if step == Cascade::Apply {
        env.consent(&format!("delete {service}/{key}, which has {count} children"))?;
        return Ok(None);
    }
    if env.wants_document() {
        let plan = json!({"schema": "isx.delete.plan/1", "service": service, "key": key, "relations": items});
        return env.print_json(&plan).map(Some);
    }
    env.print(&format!("{service}/{key}   would be deleted\n{text}"))?;
    env.say(&command!(
        "nothing was changed.  to do it: isxctl entity {} delete {} --cascade apply",
        service,
        key
    ));
    Ok(Some(exit::OK))
}

/// Children named in a plan.
const SHOWN: usize = 10;
