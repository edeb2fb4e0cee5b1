//! The versions of an entity, and the messages beside them.
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use serde_json::{Value, json};

use crate::command::entity::watch::cause_json;
use crate::environment::{Ended, Environment};
use crate::error::CtlError;
use crate::exit;
use crate::render::shell::command;
use crate::render::table::Listing;
use crate::render::text::{named, size, timestamp};
use isx_protocol::change::{History, How, Trace, TraceState};
use isx_protocol::generation;

pub(crate) async fn history(env: &Environment, service: &str, key: &str, since: Option<Duration>) -> Ended {
    let client = env.connect().await?;
    let history = client.history_with_messages(service, key).await;
    client.close().await;
    let History {
        versions,
        messages,
        has_more,
    } = history?;
    let Some(oldest) = versions.last() else {
        let error = CtlError::new(
            exit::NOT_FOUND,
            format!("there never was a {service}/{key}, or it was deleted and reclaimed"),
        );
        return Err(error.next(command!("isxctl entity {} list", service)));
    };
    let first = generation::first_version(oldest.version);
    // A shorter history is complete: its key started above reclaimed versions.
    if oldest.version > first && versions.len() >= isx_state::limits::HEAD_VERSIONS_MAX {
        env.say(&format!(
            "{service}/{key}: {} versions are remembered, v{first} to v{} are not",
            versions.len(),
            oldest.version - 1
        ));
    }
    if has_more {
        let (count, more) = (messages.len(), command!("isxctl activity show {}/{}", service, key));
        env.say(&format!(
            "{service}/{key}: {count} messages are shown, more are remembered: {more}"
        ));
    }
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let from_ms = since.map_or(0, |since| now.saturating_sub(since).as_millis() as u64);
    let mut listing = Listing::new("isx.version.list/1")
        .column("VERSION", "version", |line: &Line| line.row[0].clone())
        .column("TIME", "updated", |line| line.row[1].clone())
        .column("HOW", "how", |line| line.row[2].clone())
        .column("SIZE", "bytes", |line| line.row[3].clone())
        .column("CAUSE", "cause", |line| line.row[4].clone())
        .whole(|line| line.item.clone());
    for version in versions.iter().filter(|version| version.updated_ms >= from_ms) {
        let (cause, time) = (version.cause(), crate::render::text::event_time(version.updated_ms));
        let is_deleted = version.how == How::Delete;
        let row = [
            version.version.to_string(),
            time.clone(),
            how_text(&version.how),
            if is_deleted {
                "-".to_owned()
            } else {
                size(version.bytes.into())
            },
            cause.as_ref().map_or_else(|| "-".to_owned(), ToString::to_string),
        ];
        let beside = messages.iter().filter(|trace| trace.version == Some(version.version));
        let item = json!({
            "version": version.version, "updated": time, "how": version.how.to_string(), "bytes": version.bytes,
            "cause": cause.as_ref().map(cause_json),
        });
        listing.push(&Line { row, item });
        // The message that made it is its cause; of others there is a line each.
        for trace in beside.filter(|trace| trace.sent) {
            listing.push(&line_of(trace));
        }
    }
    let is_known = |trace: &&Trace| versions.iter().any(|version| trace.version == Some(version.version));
    let others = messages.iter().filter(|trace| !is_known(trace));
    for trace in others.filter(|trace| trace.wall_ms.is_none_or(|ms| ms >= from_ms)) {
        listing.push(&line_of(trace));
    }
    listing.about.push(("of", json!(format!("{service}/{key}"))));
    env.print_listing(&listing)
}

/// A message with the number 0 comes from `handler:NAME` or `timer:NAME`.
fn how_text(how: &How) -> String {
    match how {
        How::Message { from, number: 0 } if let Some((kind, _)) = from.split_once(':') => kind.to_owned(),
        _ => how.to_string(),
    }
}

/// A version or a message: what programs are told of the two is not alike.
struct Line {
    row: [String; 5],
    item: Value,
}

fn line_of(trace: &Trace) -> Line {
    Line {
        row: trace_row(trace),
        item: trace_json(trace),
    }
}

fn trace_row(trace: &Trace) -> [String; 5] {
    let or_dash = |text: Option<String>| text.unwrap_or_else(|| "-".to_owned());
    let name = match trace.session {
        0 => trace.number.to_string(),
        session => format!("{session}.{}", trace.number),
    };
    let with = named(&trace.with);
    let text = match (trace.sent, trace.action.as_str()) {
        (true, "") => format!("msg {name} to {with}, {}", trace.state),
        (true, action) => format!("{action} to {with}, msg {name}, {}", trace.state),
        (false, _) => format!("the last from {with}, msg {name}"),
    };
    [
        or_dash(trace.version.map(|version| version.to_string())),
        or_dash(trace.wall_ms.map(timestamp)),
        if trace.sent { "sent" } else { "had" }.to_owned(),
        "-".to_owned(),
        text,
    ]
}

fn trace_json(trace: &Trace) -> Value {
    let (state, reason) = match &trace.state {
        TraceState::Pending => ("pending", None),
        TraceState::Applied => ("applied", None),
        TraceState::Refused(why) => ("rejected", Some(why)),
        TraceState::Parked(why) => ("parked", Some(why)),
    };
    json!({
        "version": trace.version, "how": if trace.sent { "sent" } else { "had" }, "with": named(&trace.with),
        "session": (trace.session > 0).then_some(trace.session), "number": trace.number,
        "action": Some(&trace.action).filter(|action| !action.is_empty()), "state": state, "reason": reason,
        "updated": trace.wall_ms.map(timestamp),
    })
}
