//! Clients and workers of a workflow. `check/runs.rs` judges the result.
//!
//! A run takes two steps, waits for a child, a refused call and a withdrawn one, waits for a signal or a timeout, and then
//! completes or restarts.
use isx_protocol::error::Code;
use isx_protocol::inbox::{CallState, InboxQuery, InboxResponse, InboxWrite, Selection, Task};
use isx_protocol::message::Role;
use isx_protocol::request::{Change, Request, Response, Write};
use isx_protocol::workflow::{self, JournalCursor, JournalPage, Then, TurnEntry, TurnState};
use isx_state::time::Span;
use serde_json::{Value, json};

use super::task::Kind;
use super::{Client, Turn, unexpected};
use crate::check::Violation;

pub const SERVICE: &str = "profile";
pub const SCHEMA: &str = "service = 'profile'\nworkflow.keep = '700ms'";
/// What a run needs in the schema of the service that it calls.
pub const IDLE_HANDLER: &str = "[handler.idle]\ncreate = true\nclients = false";
/// Clients start the first four, and each of those starts one of the others as its child.
const KEYS: [&str; 8] = [
    "b~run", "i~run", "q~run", "w~run", "t~child", "z~child", "c~child", "k~child",
];

fn query(key: &str, query: InboxQuery) -> Request {
    Request::Inbox {
        service: SERVICE.to_owned(),
        key: key.to_owned(),
        query,
    }
}

fn entries_of(page: &JournalPage) -> Vec<Value> {
    let parse = |json: &bytes::Bytes| serde_json::from_slice(json).expect("entries are JSON");
    page.entries.iter().map(parse).collect()
}

/// Whether the request concerns a run.
pub(super) fn is_for_run(request: &Request) -> bool {
    matches!(request, Request::Write { write: Write { service, .. }, dry_run: false, .. } | Request::Inbox { service, .. } if service == SERVICE)
}

/// The entries and the end of the next turn. `value` tells one execution of a step from all others.
fn next_turn(key: &str, known: &[Value], now_ms: u64, value: u64) -> (Vec<Value>, Then) {
    let find = |kind: &str, id: &str| {
        known
            .iter()
            .find(|entry| entry["kind"] == kind && (id.is_empty() || entry["id"] == id))
    };
    let rounds = find("start", "").and_then(|start| start["input"].as_u64()).unwrap_or(0);
    let (first, second) = match (find("step", "1"), find("step", "2")) {
        (Some(first), Some(second)) => (&first["value"], &second["value"]),
        (first, _) => {
            let id = if first.is_some() { "2" } else { "1" };
            return (vec![json!({"kind": "step", "id": id, "value": value})], Then::Continue);
        }
    };
    if let Some(at) = KEYS[..4].iter().position(|parent| *parent == key) {
        if find("child", "3").is_none() {
            let child = json!({"kind": "child", "id": "3", "to": format!("{SERVICE}/{}", KEYS[at + 4]), "data": {"input": rounds % 2}});
            let call = json!({"kind": "call", "id": "4", "to": "campaign/b~work", "name": "unknown"});
            // Only the withdrawal ends this call, because no worker has its handler.
            let unwanted = json!({"kind": "call", "id": "6", "to": "campaign/i~idle", "name": "idle"});
            let withdrawal = json!({"kind": "withdraw", "id": "6", "to": "campaign/i~idle", "reason": "it is late"});
            return (vec![child, call, unwanted, withdrawal], Then::Suspend(None));
        } else if ["3", "4", "6"].into_iter().any(|id| find("reply", id).is_none()) {
            return (Vec::new(), Then::Suspend(None));
        }
    }
    let Some(wait) = find("wait", "5") else {
        let until = now_ms + value % 400;
        return (
            vec![json!({"kind": "wait", "id": "5", "until": until})],
            Then::Suspend(Some(until)),
        );
    };
    let until = wait["until"].as_u64().filter(|&until| until > now_ms);
    let then = match (find("cancel", ""), find("signal", ""), until) {
        (Some(_), ..) => Then::Cancelled(format!("{first} {second}")),
        (None, None, Some(until)) => Then::Suspend(Some(until)),
        _ if rounds > 0 => Then::Restart {
            input: (rounds - 1).to_string().into(),
            signals: Vec::new(),
        },
        _ => Then::Complete(json!([first, second, value]).to_string().into()),
    };
    (Vec::new(), then)
}

impl Client {
    fn write_to_run(&mut self, key: &str, change: Change) -> Request {
        Request::write(
            Write {
                id: self.request_id(),
                ..Write::new(SERVICE, key, change)
            },
            None,
        )
    }

    /// Starts, signals, cancels, deletes or awaits a run.
    pub(super) fn start_run_request(&mut self, turn: &mut Turn<'_>) {
        let draw = self.rng.u32(..100);
        let key = KEYS[self.rng.usize(..if draw < 50 { 4 } else { KEYS.len() })];
        let to_run = |action: &str, data: Value| InboxWrite::ToRun {
            action: action.to_owned(),
            data: data.to_string().into(),
        };
        let request = match draw {
            0..50 => {
                let input = self.rng.u64(..3) / 2;
                self.write_to_run(key, to_run(workflow::START, json!({"input": input})).into())
            }
            50..72 => {
                let data = json!({"name": "go", "value": turn.runs.next_number(), "early": draw < 60});
                self.write_to_run(key, to_run(workflow::SIGNAL, data).into())
            }
            72..77 => {
                let data = json!({"force": draw < 74, "children": draw == 73});
                self.write_to_run(key, to_run(workflow::CANCEL, data).into())
            }
            77 => self.write_to_run(key, Change::Delete),
            _ => {
                let (request, wait_ms) = (workflow::outcome_id(key), self.rng.u32(..300));
                query(key, InboxQuery::Reply { request, wait_ms })
            }
        };
        self.begin(turn, Kind::Work(Vec::new()), request, Role::Writer);
    }

    /// An idle worker resumes a run that may be parked.
    pub(super) fn retry_a_run(&mut self, turn: &Turn<'_>) {
        let key = KEYS[self.rng.usize(..KEYS.len())];
        let retry = self.write_to_run(key, InboxWrite::Retry(Selection::default()).into());
        self.agenda.ask(turn.now, retry);
    }

    pub(super) fn plan_run(&mut self, task: &Task, turn: &Turn<'_>) {
        // The worker crashes.
        if !self.errs(30) {
            let after = JournalCursor::default();
            self.agenda
                .ask(turn.now, query(&task.key, InboxQuery::Journal { after }));
        }
    }

    /// Plans the next turn. A mistaken worker is late, runs a step twice, or sends its turn twice.
    fn plan_turn(&mut self, key: &str, known: &[Value], page: &JournalPage, turn: &mut Turn<'_>) {
        for copy in 0..1 + usize::from(self.errs(6)) {
            let (entries, mut then) = next_turn(key, known, page.now_ms, turn.runs.next_number());
            if self.errs(60) {
                then = Then::Park("a bug".to_owned());
            }
            let parse = |entry: &Value| TurnEntry::parse(&entry.to_string()).expect("a valid entry");
            let write = workflow::Turn {
                after: page.end,
                entries: entries.iter().map(parse).collect(),
                waiting: String::new(),
                then,
            };
            let request = self.write_to_run(key, InboxWrite::Turn(Box::new(write)).into());
            if let Request::Write {
                write, dry_run: false, ..
            } = &request
            {
                self.agenda.journals.insert(write.id, [known, &entries].concat());
            }
            let is_late = copy > 0 || self.errs(12);
            let delay = if is_late {
                [0, 30, 400, 2_000][self.rng.usize(..4)]
            } else {
                0
            };
            if self.errs(8) {
                self.agenda
                    .ask(turn.now + Span::millis(delay + self.rng.u64(..500)), request.clone());
            }
            self.agenda.ask(turn.now + Span::millis(delay), request);
        }
    }

    pub(super) fn take_run(
        &mut self,
        request: &Request,
        response: &Response,
        turn: &mut Turn<'_>,
    ) -> Result<(), Violation> {
        use Code::*;
        let answer = match response {
            Response::Inbox(answer) => &**answer,
            Response::Written(_) => return Ok(()),
            Response::Error(error)
                if matches!(
                    error.code,
                    NotFound | Exists | NotAccepted | NoSuchMessage | NoService | DiskFull
                ) =>
            {
                return Ok(());
            }
            _ => return Err(unexpected(request, response)),
        };
        match (answer, request) {
            (InboxResponse::Journal(Some(page)), Request::Inbox { key, .. }) => {
                let known = entries_of(page);
                turn.runs.read(&known)?;
                if page.is_awake {
                    self.plan_turn(key, &known, page, turn);
                }
            }
            (
                InboxResponse::Turn(receipt),
                Request::Write {
                    write:
                        Write {
                            key,
                            id,
                            change: Change::Inbox(write),
                            ..
                        },
                    dry_run: false,
                    ..
                },
            ) => {
                // A copy of the turn finds nothing here, and does not continue.
                let Some(mut known) = self
                    .agenda
                    .journals
                    .remove(id)
                    .filter(|_| receipt.state != TurnState::Stale)
                else {
                    return Ok(());
                };
                let then = write
                    .as_turn()
                    .map(|turn| &turn.then)
                    .filter(|_| receipt.state == TurnState::Closed);
                turn.runs.written(&known, then)?;
                if let Some(page) = receipt.events.as_ref().filter(|_| receipt.state == TurnState::Leased) {
                    known.extend(entries_of(page));
                    self.plan_turn(key, &known, page, turn);
                }
            }
            (
                InboxResponse::Call(CallState::Replied {
                    reply: Some(document), ..
                }),
                Request::Inbox { .. },
            ) => {
                turn.runs
                    .ended(&serde_json::from_slice(document).expect("a document"))?;
            }
            (InboxResponse::Call(_) | InboxResponse::Journal(None), _) => {}
            _ => return Err(unexpected(request, response)),
        }
        Ok(())
    }
}
