//! The `turns` of `POST /v1/_work`, with which a worker writes to the runs of workflows.
use bytes::Bytes;
use serde_json::json;

use super::body::{Object, Parsed, integer, text};
use crate::http::Node;
use crate::http::batch::{Name, entity_name};
use crate::http::call::Subcall;
use isx_protocol::activity::check_document;
use isx_protocol::ask;
use isx_protocol::inbox::InboxWrite;
use isx_protocol::request::Write;
use isx_protocol::schema::Document;
use isx_protocol::timer::check_name;
use isx_protocol::workflow::{TURN_ENTRIES_MAX, Then, Turn, TurnEntry, TurnReport};

/// The receipts in one answer have so many bytes of events. Workers read the others from the journals.
const EVENTS_BYTES_MAX: usize = 2 << 20;

pub(super) fn parse(json: &str) -> Parsed<(Name, InboxWrite)> {
    const MEMBERS: [&str; 12] = [
        "entity", "after", "entries", "waiting", "then", "until", "result", "error", "input", "signals", "fields",
        "untaken",
    ];
    let object = Object::parse(json, &MEMBERS)?;
    let bytes = |json: &str| Bytes::copy_from_slice(json.as_bytes());
    let value = |name| bytes(object.get(name).unwrap_or("null"));
    let error = || object.required("error", text).map(Into::into);
    let then = match &*object.required("then", text)? {
        "continue" => Then::Continue,
        "suspend" => Then::Suspend(object.optional("until", integer)?),
        "complete" => Then::Complete(value("result")),
        "fail" => Then::Fail(error()?),
        "cancelled" => Then::Cancelled(error()?),
        "park" => Then::Park(error()?),
        "restart" => Then::Restart {
            input: value("input"),
            signals: object.list("signals", |json| Ok(bytes(json)))?,
        },
        other => {
            return Err(format!(
                "then: `{other:.60}` is not continue, suspend, complete, fail, cancelled, restart or park"
            ));
        }
    };
    let mut turn = Turn {
        after: object.required("after", |json| text(json)?.parse())?,
        entries: Vec::new(),
        waiting: object.optional("waiting", text)?.unwrap_or_default().into_owned(),
        then,
    };
    let read = |json: &str| Ok(TurnEntry::parse(json).map_err(|error| (TurnEntry::label(json.as_bytes()), error)));
    for entry in object.list("entries", read)? {
        match entry {
            Ok(entry) => turn.entries.push(entry),
            Err((label, error)) => {
                turn.park_at(turn.entries.len(), &label, &error);
                break;
            }
        }
    }
    let report = TurnReport {
        fields: object.optional("fields", fields)?.unwrap_or_default(),
        untaken: object.optional("untaken", counts)?.unwrap_or_default(),
    };
    let write = match report == TurnReport::default() {
        true => InboxWrite::Turn(Box::new(turn)),
        false => InboxWrite::ReportingTurn(Box::new(turn), Box::new(report)),
    };
    Ok((object.required("entity", entity_name)?, write))
}

fn fields(json: &str) -> Parsed<Bytes> {
    check_document(json.as_bytes()).map_err(|error| error.text)?;
    Ok(Bytes::copy_from_slice(json.as_bytes()))
}

fn counts(json: &str) -> Parsed<Vec<(String, u64)>> {
    let count = |(name, number): (&str, &str)| {
        check_name(name).map_err(|error| error.text)?;
        Ok((name.to_owned(), integer(number)?))
    };
    Document::parse(json.as_bytes())?
        .fields()
        .take(TURN_ENTRIES_MAX)
        .map(count)
        .collect()
}

/// Returns the receipt's first member, and its events.
pub(super) async fn commit(
    subcall: Subcall<impl Node>,
    ((service, key), turn): (Name, InboxWrite),
) -> (String, Option<String>) {
    let write = Write {
        id: subcall.id,
        ..Write::new(&service, &key, turn.into())
    };
    let problem = match subcall.call().ask(ask::turn(write)).await {
        Ok(receipt) => {
            let state = format!(r#""state":"{}""#, receipt.state.name());
            return (state, receipt.events.map(|page| page.to_json()));
        }
        Err(problem) => problem,
    };
    (
        format!(r#""problem":{}"#, json!(problem.document(Some(subcall.id)))),
        None,
    )
}

/// The items of the answer's list.
pub(super) fn receipts(all: Vec<(String, Option<String>)>) -> String {
    let mut bytes = 0;
    let receipt = |(member, events): (String, Option<String>)| {
        bytes += events.as_ref().map_or(0, String::len);
        match events.filter(|_| bytes <= EVENTS_BYTES_MAX) {
            Some(events) => format!(r#"{{{member},"events":{events}}}"#),
            None => format!("{{{member}}}"),
        }
    };
    Vec::from_iter(all.into_iter().map(receipt)).join(",")
}
