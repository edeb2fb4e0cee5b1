//! Settings as they are shown: beside their defaults.

use serde_json::json;

use crate::environment::{Ended, Environment};
use crate::error::CtlError;
use crate::render::table::Listing;
use isx_client::Client;
use isx_protocol::ask;
use isx_protocol::edit::Edit;
use isx_protocol::error::Code;
use isx_protocol::id::RequestId;
use isx_protocol::op::Settings;
use isx_protocol::operator::Order;
use isx_protocol::request::Request;

/// Settings beside their defaults.
pub(crate) fn list(
    env: &Environment,
    schema: &'static str,
    now: Vec<(&'static str, String)>,
    usual: Vec<(&'static str, String)>,
) -> Ended {
    type Row = (&'static str, String);
    let listing = Listing::new(schema)
        .column("KEY", "key", |(now, _): &(Row, Row)| now.0)
        .column("VALUE", "value", |(now, _)| now.1.clone())
        .column("DEFAULT", "default", |(_, usual)| usual.1.clone())
        .column("SOURCE", "source", |(now, usual)| {
            if now.1 == usual.1 { "default" } else { "operator" }
        })
        .with(now.into_iter().zip(usual));
    env.print_listing(&listing)
}

pub(crate) fn changed(
    env: &Environment,
    before: Vec<(&'static str, String)>,
    after: Vec<(&'static str, String)>,
) -> Ended {
    print_changes(env, "", &before, &after)
}

/// What became of settings, and of whose: a line each.
pub(crate) fn print_changes<K: std::fmt::Display + PartialEq>(
    env: &Environment,
    of: &str,
    before: &[(K, String)],
    after: &[(K, String)],
) -> Ended {
    let lead = if of.is_empty() { String::new() } else { format!("{of} ") };
    let (mut items, mut text) = (Vec::new(), String::new());
    for ((key, old), (_, new)) in before.iter().zip(after).filter(|(old, new)| old != new) {
        items.push(json!({"key": key.to_string(), "before": old, "after": new}));
        text += &format!("{lead}{key}  {old} -> {new}\n");
    }
    if text.is_empty() {
        "nothing to change\n".clone_into(&mut text);
    }
    let document = json!({"schema": "isx.settings.change/1", "of": Some(of).filter(|of| !of.is_empty()), "items": items, "dryRun": env.global.dry_run});
    env.print_either(&document, &text)
}

pub(crate) async fn settings(client: &Client) -> Result<Settings, CtlError> {
    Ok(client.request(ask::settings()).await?)
}

/// Sends edits to the directory. Until the operator has agreed, they are only tried.
pub(crate) async fn send_edits(client: &Client, edits: &[Edit]) -> Result<(), CtlError> {
    let (order, id) = (Order::Set(edits.to_vec()), RequestId::random());
    match crate::link::ask(
        client,
        Request::Order {
            order,
            id,
            dry_run: false,
        },
    )
    .await
    {
        // A cluster of the previous release takes only whole values.
        Err(error) if error.code == Some(Code::ProtocolVersion) => {
            for edit in edits {
                crate::link::ask(client, edit.clone().overwriting(RequestId::random())).await?;
            }
            Ok(())
        }
        other => other.map(drop),
    }
}

/// Tries edits of moderate danger, asks for consent, and makes them.
pub(crate) async fn edit(env: &Environment, client: &Client, edits: &[Edit], what: &str) -> Result<(), CtlError> {
    if env.only_tries() {
        send_edits(client, edits).await?;
        env.consent(what)?;
    }
    match env.global.dry_run {
        true => Ok(()),
        false => send_edits(client, edits).await,
    }
}
