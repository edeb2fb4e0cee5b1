//! Reads the body of `POST /v1/_work`. A member that is null counts as absent.
use std::borrow::Cow;
use std::str::FromStr;
use std::time::Duration;

use bytes::Bytes;

use crate::http::batch::{ITEMS_MAX, Name, entity_name};
use crate::http::inbox::{WAIT, WAIT_MAX};
use isx_protocol::commit::Commit;
use isx_protocol::error::WireError;
use isx_protocol::id::RequestId;
use isx_protocol::inbox::InboxWrite;
use isx_protocol::inbox::{HandlerResult, Outcome, PULL_HANDLERS_MAX, Pull, invalid_result};
use isx_protocol::schema::document::{self, Document};
use isx_protocol::syntax::parse_object;

pub(super) type Parsed<T> = Result<T, String>;

pub(super) struct Work {
    pub(super) results: Vec<Results>,
    pub(super) turns: Vec<(Name, InboxWrite)>,
    pub(super) extend: Vec<Extension>,
    pub(super) pull: Option<Pull>,
}

/// The results of one task.
pub(super) struct Results {
    pub(super) entity: Name,
    pub(super) version: u64,
    pub(super) results: Vec<HandlerResult>,
    /// The worker is running the task's next message.
    pub(super) keeps_lease: bool,
}

pub(super) struct Extension {
    pub(super) entity: Name,
    pub(super) id: RequestId,
    pub(super) lease_ms: u32,
}

impl Work {
    pub(super) fn parse(body: &[u8]) -> Parsed<Self> {
        const MEMBERS: [&str; 8] = [
            "handlers",
            "maxTasks",
            "maxMessages",
            "leaseSeconds",
            "waitSeconds",
            "results",
            "turns",
            "extend",
        ];
        let body = str::from_utf8(body).map_err(|why| format!("the body is not UTF-8: {why}"))?;
        let body = Object::parse(body, &MEMBERS)?;
        let wait_ms = body.optional("waitSeconds", millis)?;
        let pull = Pull {
            handlers: body.list("handlers", |json| text(json)?.parse())?,
            max_tasks: body.optional("maxTasks", positive)?.unwrap_or(1),
            max_messages: body.optional("maxMessages", positive)?.unwrap_or(1),
            lease_ms: body.optional("leaseSeconds", millis)?.unwrap_or(u32::MAX),
            wait_ms: wait_ms
                .map_or(WAIT, |ms| Duration::from_millis(ms.into()))
                .min(WAIT_MAX)
                .as_millis() as u32,
        };
        let pulls = body.get("handlers").is_some();
        if pulls && !(1..=PULL_HANDLERS_MAX).contains(&pull.handlers.len()) {
            return Err(format!("handlers: name 1 to {PULL_HANDLERS_MAX} handlers"));
        }
        Ok(Self {
            results: body.list("results", results)?,
            turns: body.list("turns", super::turn::parse)?,
            extend: body.list("extend", extension)?,
            pull: pulls.then_some(pull),
        })
    }
}

fn results(json: &str) -> Parsed<Results> {
    let object = Object::parse(json, &["entity", "version", "messages", "keepLease"])?;
    object.required("messages", |_| Ok(()))?;
    Ok(Results {
        entity: object.required("entity", entity_name)?,
        version: object.required("version", integer)?,
        results: object.list("messages", result)?,
        keeps_lease: object.optional("keepLease", boolean)?.unwrap_or(false),
    })
}

fn result(json: &str) -> Parsed<HandlerResult> {
    let object = Object::parse(json, &["id", "attempt", "commit", "reply", "refuse", "error"])?;
    let (commit, reply) = (object.get("commit"), object.get("reply"));
    let outcome = match (object.optional("refuse", text)?, object.optional("error", text)?) {
        (None, None) => match commit.map(parse_commit).transpose() {
            Ok(commit) => Outcome::Done {
                commit: commit.unwrap_or_default(),
                reply: reply.map(|json| Bytes::copy_from_slice(json.as_bytes())),
            },
            Err(error) => Outcome::Failed(invalid_result(&error)),
        },
        (Some(reason), None) if commit.or(reply).is_none() => Outcome::Refused(reason.into_owned()),
        (None, Some(reason)) if commit.or(reply).is_none() => Outcome::Failed(reason.into_owned()),
        _ => return Err("give either `commit` and `reply`, or `refuse`, or `error`".to_owned()),
    };
    Ok(HandlerResult {
        id: object.required("id", id)?,
        failures: object.required("attempt", positive)? - 1,
        outcome,
    })
}

/// A document at the limit of size or depth exceeds that limit inside a commit's text, so it is read apart. The node checks it.
fn parse_commit(json: &str) -> Result<Commit, WireError> {
    let apart = || {
        let mut members = parse_object(json).ok()?;
        let (put, patch) = (members.remove("put"), members.remove("patch"));
        let rest = Commit::from_json(&members.encode()).ok()?;
        match (put, patch) {
            (Some(document), None) => Some(rest.put(document.into_owned())),
            (None, Some(patch)) => Some(rest.patch(patch.into_owned())),
            _ => None,
        }
    };
    Commit::from_json(json.as_bytes()).or_else(|error| apart().ok_or(error))
}

fn extension(json: &str) -> Parsed<Extension> {
    let object = Object::parse(json, &["entity", "id", "seconds"])?;
    Ok(Extension {
        entity: object.required("entity", entity_name)?,
        id: object.required("id", id)?,
        lease_ms: object.required("seconds", millis)?,
    })
}

/// A text with a lone surrogate keeps its escapes, so that a handler's error cannot fail the whole request.
pub(super) fn text(json: &str) -> Parsed<Cow<'_, str>> {
    let escaped = || Some(json.strip_prefix('"')?.strip_suffix('"')?.into());
    let text = document::text(json).or_else(escaped);
    text.ok_or_else(|| format!("{json:.60} is not a string"))
}

fn id(json: &str) -> Parsed<RequestId> {
    text(json)?
        .parse()
        .map_err(|_| format!("{json:.60} is not a message id"))
}

pub(super) fn integer<T: FromStr>(json: &str) -> Parsed<T> {
    json.parse()
        .map_err(|_| format!("{json:.60} is not a whole number in range"))
}

fn boolean(json: &str) -> Parsed<bool> {
    json.parse().map_err(|_| format!("{json:.60} is not true or false"))
}

fn positive(json: &str) -> Parsed<u32> {
    match integer(json)? {
        0 => Err("it must be at least 1".to_owned()),
        number => Ok(number),
    }
}

/// Reads seconds, and rounds them up.
fn millis(json: &str) -> Parsed<u32> {
    let seconds = json.parse::<f64>().ok().filter(|seconds| *seconds >= 0.0);
    let seconds = seconds.ok_or_else(|| format!("{json:.60} is not a number of 0 or more"))?;
    Ok((seconds * 1e3).ceil() as u32)
}

/// An object whose errors name their member.
pub(super) struct Object<'a>(Document<'a>);

impl<'a> Object<'a> {
    pub(super) fn parse(json: &'a str, known: &[&str]) -> Parsed<Self> {
        let members = parse_object(json)?;
        if let Some((name, _)) = members.fields().find(|(name, _)| !known.contains(name)) {
            let known = known.join(", ");
            return Err(format!("`{name:.100}` is unknown; the members are {known}"));
        }
        Ok(Self(members))
    }

    pub(super) fn get(&self, name: &str) -> Option<&str> {
        self.0.field(name).filter(|json| *json != "null")
    }

    pub(super) fn optional<'s, T>(&'s self, name: &str, read: impl Fn(&'s str) -> Parsed<T>) -> Parsed<Option<T>> {
        let value = self.get(name).map(read).transpose();
        value.map_err(|why| format!("{name}: {why}"))
    }

    pub(super) fn required<'s, T>(&'s self, name: &str, read: impl Fn(&'s str) -> Parsed<T>) -> Parsed<T> {
        self.optional(name, read)?.ok_or_else(|| format!("`{name}` is missing"))
    }

    pub(super) fn list<T>(&self, name: &str, read: impl Fn(&str) -> Parsed<T>) -> Parsed<Vec<T>> {
        let items = self.optional(name, document::items)?.unwrap_or_default();
        if items.len() > ITEMS_MAX {
            return Err(format!("{name}: at most {ITEMS_MAX} items are allowed"));
        }
        let items = items.into_iter().enumerate();
        items
            .map(|(at, json)| read(json).map_err(|why| format!("{name}[{at}]: {why}")))
            .collect()
    }
}
