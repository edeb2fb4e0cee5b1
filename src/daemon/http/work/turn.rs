//! The `turns` of `POST /v1/_work`, with which a worker writes to the runs of workflows.
use bytes::Bytes;
use serde_json::json;

use super::body::{Object, Parsed, integer, text};
use crate::http::Node;
use crate::http::batch::{Name, entity_name};
use crate::http::call::Subcall;
use isx_protocol::ask;
use isx_protocol::inbox::InboxWrite;
use isx_protocol::request::Write;
use isx_protocol::workflow::{Then, Turn, TurnEntry};

/// The receipts in one answer have so many bytes of events. Workers read the others from the journals.
const EVENTS_BYTES_MAX: usize = 2 << 20;

pub(super) fn parse(json: &str) -> Parsed<(Name, Turn)> {
    const MEMBERS: [&str; 10] = [
        "entity", "after", "entries", "waiting", "then", "until", "result", "error", "input", "signals",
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
    Ok((object.required("entity", entity_name)?, turn))
}

/// Returns the receipt's first member, and its events.
pub(super) async fn commit(
    subcall: Subcall<impl Node>,
    ((service, key), turn): (Name, Turn),
) -> (String, Option<String>) {
    let write = Write {
        id: subcall.id,
        ..Write::new(&service, &key, InboxWrite::Turn(Box::new(turn)).into())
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
