//! `POST /v1/_get` and `POST /v1/_batch`: many reads or writes in one request, each with its own outcome.
//!
//! Each item is an ordinary request to the node, so rights, rates and fair turns apply to it.
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use hyper::StatusCode;
use tokio::task::JoinSet;

use super::call::{Call, Subcall, json};
use super::condition::Precondition;
use super::entity::{self, Answer};
use super::options::WriteOptions;
use super::problem::Problem;
use super::target::Target;
use super::{Node, list};
use isx_protocol::commit::Commit;
use isx_protocol::error::{Code, WireError};
use isx_protocol::key::{check_entity_key, check_service};
use isx_protocol::request::{Change, Condition, Write};
use isx_protocol::schema::document::{self, Document};

pub(super) const ITEMS_MAX: usize = 1_000;
/// The list is read again for each item. Unit: bytes.
const FIELDS_BYTES_MAX: usize = 8 << 10;
/// No further item starts once the answer has this size. Unit: bytes.
const ANSWER_BYTES: usize = 8 << 20;
/// Concurrent items that may each return 1 MiB. A session with 16 MiB of unread answers is closed.
const READS_AT_ONCE: usize = 12;
/// Concurrent items with small answers. Those of one shard share a log entry.
const WRITES_AT_ONCE: usize = 128;

/// A service and a key.
pub(super) type Name = (String, String);

enum Action {
    /// With the fields to keep.
    Get(Option<Arc<[String]>>),
    Write {
        change: Change,
        is_dry_run: bool,
    },
}

struct Item {
    index: usize,
    name: Name,
    action: Action,
}

pub(super) async fn get(call: &mut Call<'_, impl Node>, target: &Target, body: &[u8]) -> Answer {
    call.expects("application/json")?;
    if let Some((name, _)) = target.query.first() {
        return Err(Problem::bad_request(format!(
            "there is no parameter `{name}` here; the body has `keys` and `fields`"
        )));
    }
    let body = object("the body", body, &["keys", "fields"])?;
    let fields = body
        .field("fields")
        .map(serde_json::from_str::<Vec<String>>)
        .transpose();
    let fields = fields.map_err(|_| invalid("fields", "expected a list of field names"))?;
    if body
        .field("fields")
        .is_some_and(|fields| fields.len() > FIELDS_BYTES_MAX)
    {
        return Err(invalid(
            "fields",
            format!("at most {FIELDS_BYTES_MAX} bytes are allowed"),
        ));
    }
    let (fields, mut queues) = (fields.map(Arc::from), VecDeque::new());
    for (index, raw) in items(&body, "keys")?.into_iter().enumerate() {
        let name = name(&format!("keys[{index}]"), Some(raw))?;
        queues.push_back(
            [Item {
                index,
                name,
                action: Action::Get(fields.clone()),
            }]
            .into(),
        );
    }
    run(call, queues, READS_AT_ONCE).await
}

pub(super) async fn write(call: &mut Call<'_, impl Node>, body: &[u8]) -> Answer {
    call.expects("application/json")?;
    let WriteOptions {
        is_dry_run,
        precondition,
        ttl_seconds,
    } = WriteOptions::of(call)?;
    if precondition != Precondition::NONE || ttl_seconds.is_some() {
        return Err(Problem::bad_request(
            "in a batch, conditions and ttlSeconds belong in the commit of each item",
        ));
    }
    let body = object("the body", body, &["items"])?;
    let (mut queues, mut at_once) = (BTreeMap::<Name, VecDeque<Item>>::new(), WRITES_AT_ONCE);
    for (index, raw) in items(&body, "items")?.into_iter().enumerate() {
        let item = object(&format!("items[{index}]"), raw.as_bytes(), &["entity", "commit"])?;
        let name = name(&format!("items[{index}].entity"), item.field("entity"))?;
        let place = format!("items[{index}].commit");
        let commit = item.field("commit").ok_or_else(|| invalid(&place, "it is missing"))?;
        let commit = Commit::from_json(commit.as_bytes()).map_err(|error| invalid(&place, error.text))?;
        if commit.returns() {
            at_once = READS_AT_ONCE;
        }
        let action = Action::Write {
            change: Change::Commit(commit),
            is_dry_run,
        };
        queues
            .entry(name.clone())
            .or_default()
            .push_back(Item { index, name, action });
    }
    run(call, queues.into_values().collect(), at_once).await
}

fn invalid(place: &str, why: impl std::fmt::Display) -> Problem {
    Problem::bad_request(format!("{place}: {why}"))
}

pub(super) fn object<'a>(place: &str, text: &'a [u8], known: &[&str]) -> Result<Document<'a>, Problem> {
    let text = str::from_utf8(text).map_err(|why| invalid(place, why.to_string()))?;
    let object = isx_protocol::syntax::parse_object(text).map_err(|why| invalid(place, why))?;
    for (name, _) in object.fields() {
        if !known.contains(&name) {
            return Err(invalid(
                place,
                format!("`{name:.100}` is unknown; the members are {}", known.join(", ")),
            ));
        }
    }
    Ok(object)
}

fn items<'a>(body: &'a Document<'_>, member: &str) -> Result<Vec<&'a str>, Problem> {
    let list = body.field(member).ok_or_else(|| invalid(member, "it is missing"))?;
    let items = document::items(list).map_err(|why| invalid(member, why))?;
    match items.len() {
        ..=ITEMS_MAX => Ok(items),
        count => Err(invalid(
            member,
            format!("there are {count}, and at most {ITEMS_MAX} are allowed"),
        )),
    }
}

fn name(place: &str, raw: Option<&str>) -> Result<Name, Problem> {
    entity_name(raw.unwrap_or_default()).map_err(|why| invalid(place, why))
}

/// Reads `"SERVICE/KEY"`.
pub(super) fn entity_name(json: &str) -> Result<Name, String> {
    let text = document::text(json).unwrap_or_default();
    let (service, key) = text.split_once('/').ok_or("expected \"SERVICE/KEY\"")?;
    check_service(service)
        .and_then(|()| check_entity_key(key))
        .map_err(|error| error.to_string())?;
    Ok((service.to_owned(), key.to_owned()))
}

/// Runs the queues concurrently, and the items of each queue in order.
async fn run(call: &mut Call<'_, impl Node>, mut queues: VecDeque<VecDeque<Item>>, at_once: usize) -> Answer {
    let mut answers = vec![String::new(); queues.iter().map(VecDeque::len).sum()];
    let (mut running, mut bytes, mut stop) = (JoinSet::new(), 0, None);
    loop {
        while running.len() < at_once
            && let Some(mut queue) = queues.pop_front()
        {
            if let Some(reason) = stop.clone().or_else(|| limit_reached(call, bytes)) {
                skip(call, queue, &reason, &mut answers);
            } else if let Some(item) = queue.pop_front() {
                let subcall = call.subcall(item.index);
                running.spawn(async move { (item.index, item.run(subcall).await, queue) });
            }
        }
        let Some(ended) = running.join_next().await else { break };
        let (index, (answer, is_settled), queue) =
            ended.map_err(|error| Problem::refused(WireError::new(Code::Internal, error.to_string())).may_be_done())?;
        bytes += answer.len();
        stop = stop.or(call.hold(answer.len()).err());
        answers[index] = answer;
        if is_settled {
            queues.push_back(queue);
        } else {
            // A retry of the batch must not apply this item after those that follow it.
            let text = format!("not started: items[{index}] of the same entity has to be retried first");
            skip(call, queue, &WireError::new(Code::NotServing, text), &mut answers);
        }
    }
    Ok(json(
        StatusCode::OK,
        format!("{{\"items\":[\n{}\n]}}\n", answers.join(",\n")),
    ))
}

fn limit_reached(call: &Call<'_, impl Node>, bytes: usize) -> Option<WireError> {
    if bytes >= ANSWER_BYTES {
        let text =
            format!("not started: the answer has reached {ANSWER_BYTES} bytes; send this item in another request");
        return Some(WireError::new(Code::TooLarge, text));
    }
    call.is_over()
        .then(|| WireError::new(Code::NotServing, "not started: the request has reached its time limit"))
}

fn skip(call: &Call<'_, impl Node>, queue: VecDeque<Item>, reason: &WireError, answers: &mut [String]) {
    for item in queue {
        let mut problem = Problem::refused(reason.clone());
        // An earlier attempt may have started it.
        if call.is_given && matches!(item.action, Action::Write { .. }) {
            problem = problem.may_be_done();
        }
        answers[item.index] = problem.document(Some(call.subcall(item.index).id)).to_string();
    }
}

impl Item {
    /// Its part of the answer, and whether that is final.
    async fn run(self, subcall: Subcall<impl Node>) -> (String, bool) {
        let (mut call, id, (service, key)) = (subcall.call(), subcall.id, self.name);
        let members = match self.action {
            Action::Get(fields) => entity::read(&mut call, &service, &key).await.map(|mut found| {
                if let Some(fields) = fields {
                    found.document = list::only(&fields.iter().map(String::as_str).collect(), &found.document);
                }
                entity::members(&service, &key, &found)
            }),
            Action::Write { change, is_dry_run } => {
                let write = Write {
                    service,
                    key,
                    id,
                    condition: Condition::Always,
                    change,
                };
                let applied = entity::apply(&mut call, write, is_dry_run).await;
                applied.map(|(_, members)| format!("\"requestId\":\"{id}\",{members}"))
            }
        };
        match members {
            Ok(members) => (format!("{{\"status\":200,{members}}}"), true),
            Err(problem) => (problem.document(Some(id)).to_string(), !problem.is_transient()),
        }
    }
}
