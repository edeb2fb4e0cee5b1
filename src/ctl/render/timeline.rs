//! An entity's timeline as text. Everything that users wrote is shown as text, whatever it holds.
use std::collections::{BTreeMap, BTreeSet};

use isx_protocol::history::json::{document_of, name_of, outcome_of};
use isx_protocol::history::{Event, EventOutcome, EventSource, Excerpt, TimelineEntry, diff};
use isx_protocol::key::Position;

use super::text::{counted, span, timestamp};
use super::{json, visible};

/// A value in a diff is cut here, unless the output is wide. Unit: characters.
const VALUE_CHARS: usize = 120;

/// What an event was, and who caused it.
pub(crate) fn cause(event: &Event) -> String {
    let source = match &event.source {
        EventSource::Request { user, id } => {
            let verb = if event.is_handler { "called by" } else { "by" };
            let job = id.job().map(|job| format!(" in {job}")).unwrap_or_default();
            format!(" {verb} {}{job}", user.clone().unwrap_or_else(|| id.to_string()))
        }
        EventSource::Message { from, session, number } => {
            format!(" from {} (message {session}.{number})", name_of(from))
        }
        EventSource::Timer { name, .. } => format!(" by timer {name}"),
        _ => String::new(),
    };
    format!(
        "{}{}{source}",
        if event.is_handler { "handler " } else { "" },
        event.action
    )
}

fn compact(value: &str) -> String {
    String::from_utf8_lossy(&json::compact(value.as_bytes())).into_owned()
}

fn excerpt(excerpt: &Excerpt) -> String {
    match excerpt.is_complete() {
        true => compact(&excerpt.text),
        false => format!("{}... ({} bytes)", excerpt.text, excerpt.bytes),
    }
}

/// One line for each field that differs.
pub(crate) fn changes(old: Option<&[u8]>, new: Option<&[u8]>, is_wide: bool) -> Vec<String> {
    let value = |value: Option<String>| {
        let text = value.map_or_else(|| "(none)".to_owned(), |value| compact(&value));
        match text.char_indices().nth(VALUE_CHARS).filter(|_| !is_wide) {
            Some((at, _)) => format!("{}...", &text[..at]),
            None => text,
        }
    };
    let changes = diff(old, new).into_iter();
    Vec::from_iter(changes.map(|change| format!("{} {} -> {}", change.path, value(change.old), value(change.new))))
}

/// What went wrong with a sent message at its receiver, by receiver, session and number.
pub(crate) type Troubles = BTreeMap<(Position, u64, u64), String>;

/// Describes the newest event of a message at its receiver, unless it took effect at the first attempt.
pub(crate) fn trouble(event: &Event) -> Option<String> {
    let attempt = event.failures + 1;
    match (&event.outcome, &event.last_error) {
        (EventOutcome::Failed(error), _) => Some(format!("attempt {attempt} failed there: {error}")),
        (EventOutcome::Parked(error), _) => Some(format!("parked there after attempt {attempt}: {error}")),
        (EventOutcome::Refused(reason), _) => Some(format!("refused there: {reason}")),
        (_, Some(error)) => Some(format!("applied there at attempt {attempt}, after: {error}")),
        _ => None,
    }
}

/// Oldest first, from entries that are newest first. A message's arrival is left out if its handler's entry says the same.
pub(crate) fn story(entries: &[TimelineEntry], troubles: &Troubles, with_diff: bool, is_wide: bool) -> String {
    let (mut handled, mut texts) = (BTreeSet::new(), Vec::new());
    for item in entries {
        if let EventSource::Message { from, session, number } = &item.event.source {
            let is_quiet =
                item.before.is_none() && item.event.sent.is_empty() && item.event.outcome == EventOutcome::Applied;
            if item.event.is_handler {
                handled.insert((from, session, number));
            } else if is_quiet && !is_wide && handled.contains(&(from, session, number)) {
                continue;
            }
        }
        texts.push(entry(item, troubles, with_diff, is_wide));
    }
    texts.into_iter().rev().collect()
}

/// A heading, and below it a line for each detail. The entry must have its documents if `with_diff` is set.
fn entry(entry: &TimelineEntry, troubles: &Troubles, with_diff: bool, is_wide: bool) -> String {
    let (event, (outcome, error)) = (&entry.event, outcome_of(&entry.event));
    let version = entry
        .before
        .as_ref()
        .map_or_else(|| "-".to_owned(), |_| format!("v{}", entry.id.version));
    let is_deleted = entry.after.as_ref().is_some_and(|after| !after.exists) && event.action != "delete";
    let mut heading = cause(event) + if is_deleted { ", deleted the entity" } else { "" };
    // The refusal that follows a last attempt is no attempt itself.
    if event.is_handler && outcome != "refused" && (event.failures > 0 || outcome != "applied") {
        heading += &format!(", attempt {}", event.failures + 1);
    }
    if let Some(waited_ms @ 1_000..) = event.queued_ms.map(|queued_ms| entry.time_ms.saturating_sub(queued_ms)) {
        heading += &format!(", after {}", span(waited_ms));
    }
    let mut details = Vec::new();
    details.extend(
        event
            .data
            .as_ref()
            .map(excerpt)
            .filter(|data| data != "{}")
            .map(|data| ("data", data)),
    );
    details.extend(error.map(|error| (outcome, error.to_owned())));
    if let Some(last) = event
        .last_error
        .as_ref()
        .filter(|_| !["failed", "parked"].contains(&outcome))
    {
        details.push(("earlier", last.clone()));
    }
    if with_diff && entry.after.is_some() {
        let lines = changes(document_of(&entry.before), document_of(&entry.after), is_wide);
        details.extend(lines.into_iter().map(|line| ("changed", line)));
    }
    for sent in &event.sent {
        let data = sent.data.as_ref().map(excerpt).unwrap_or_default();
        let (to, action) = (name_of(&sent.to), &sent.action);
        details.push((
            "sent",
            format!("{action} to {to} (message {}.{}) {data}", sent.session, sent.number),
        ));
        let trouble = troubles.get(&(sent.to.clone(), sent.session, sent.number));
        details.extend(trouble.map(|trouble| ("", format!("  {trouble}"))));
    }
    if let more @ 1.. = (event.sent_total as usize).saturating_sub(event.sent.len()) {
        details.push(("sent", counted(more, "more message")));
    }
    details.extend(event.timers.iter().map(|timer| {
        let when = timer.schedule_text().map(|when| format!("set {when}"));
        (
            "timer",
            format!("{} {}", timer.name, when.as_deref().unwrap_or("cancelled")),
        )
    }));
    if let Some((before, after)) = entry.before.as_ref().zip(entry.after.as_ref())
        && after.exists
        && before.expires_ms != after.expires_ms
    {
        details.push((
            "expires",
            after.expires_ms.map_or_else(|| "never".to_owned(), timestamp),
        ));
    }
    details.extend(event.reply.as_ref().map(|reply| ("reply", excerpt(reply))));
    if let (EventSource::Request { id, .. }, true) = (&event.source, is_wide) {
        details.push(("request", id.to_string()));
    }
    details.extend(event.trace.map(|trace| ("trace", format!("{trace:032x}"))));
    let line = |(label, text): (&str, String)| format!("{:7}{label:8} {}\n", "", visible::cell(text.trim_end()));
    let heading = format!(
        "{version:5}  {}  {}\n",
        crate::render::text::event_time(entry.time_ms),
        visible::cell(&heading)
    );
    heading + &String::from_iter(details.into_iter().map(line))
}
