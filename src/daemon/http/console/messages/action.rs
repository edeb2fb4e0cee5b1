//! `POST /console/act`: retries or discards a message. The body is one of the actions that a list has offered.
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::http::Node;
use crate::http::activity::{position, read};
use crate::http::call::Call;
use crate::http::console::answer;
use crate::http::entity::{Answer, unexpected};
use crate::http::problem::Problem;
use crate::http::target::Target;
use isx_protocol::activity::ActivityAction;
use isx_protocol::id::RequestId;
use isx_protocol::inbox::{CANCELLED, CallState, InboxResponse, InboxWrite, Selection};
use isx_protocol::request::{Change, Request, Response, Write};
use isx_protocol::workflow::{CANCEL, RETRY};

#[derive(Serialize, Deserialize)]
pub(super) struct Action {
    service: String,
    key: String,
    #[serde(flatten)]
    verb: Verb,
}

/// Ids are strings, because a browser rounds large numbers.
#[derive(Serialize, Deserialize)]
#[serde(tag = "verb", rename_all = "lowercase", deny_unknown_fields)]
pub(super) enum Verb {
    /// Without an id, it retries the inbox's parked messages.
    Retry {
        id: Option<String>,
    },
    Skip {
        id: String,
    },
    Cancel {
        request: String,
    },
    /// Cancels a run, which then compensates.
    Stop {},
    /// Continues a failed run.
    Rerun {},
    /// Sends a refused message again. `message` is `SESSION.NUMBER`.
    Resend {
        to: String,
        message: String,
    },
    Drop {
        to: String,
        message: String,
        because: String,
    },
    Resume {
        to: String,
    },
}

impl Action {
    pub(super) fn new((service, key): (&str, &str), verb: Verb) -> Self {
        let (service, key) = (service.to_owned(), key.to_owned());
        Self { service, key, verb }
    }

    pub(super) fn stop_instead_of_skipping(&mut self) {
        if let Verb::Skip { .. } = self.verb {
            self.verb = Verb::Stop {};
        }
    }

    /// Whether to offer it to a caller that has read the message. The core checks the request itself.
    pub(super) fn is_allowed(&self, node: &impl Node) -> bool {
        self.write().is_ok_and(|write| {
            let is_in_scope = match &write.change {
                Change::Activity { with, .. } => node.is_in_scope(with),
                _ => true,
            };
            is_in_scope && Request::write(write, None).role() <= node.principal().role
        })
    }

    /// The node fills in the caller's name.
    fn write(&self) -> Result<Write, Problem> {
        let selection = |id: Option<&String>| {
            let id = id.map(|id| request_id(id)).transpose()?;
            Ok::<_, Problem>(Selection { handler: None, id })
        };
        let activity = |to: &str, action, because: &str| {
            position(to).map(|with| Change::Activity {
                with,
                action,
                by: String::new(),
                because: because.to_owned(),
            })
        };
        let to_run = |action: &str| {
            InboxWrite::ToRun {
                action: action.to_owned(),
                data: "{}".into(),
            }
            .into()
        };
        let change = match &self.verb {
            Verb::Retry { id } => InboxWrite::Retry(selection(id.as_ref())?).into(),
            Verb::Skip { id } => InboxWrite::Skip {
                selection: selection(Some(id))?,
                by: String::new(),
            }
            .into(),
            Verb::Cancel { request } => InboxWrite::Cancel {
                request: request_id(request)?,
            }
            .into(),
            Verb::Stop {} => to_run(CANCEL),
            Verb::Rerun {} => to_run(RETRY),
            Verb::Resend { to, message } => {
                let (session, number) = message_name(message)?;
                activity(to, ActivityAction::SendAgain { session, number }, "")?
            }
            Verb::Drop { to, message, because } => {
                let (session, number) = message_name(message)?;
                activity(to, ActivityAction::Drop { session, number }, because)?
            }
            Verb::Resume { to } => activity(to, ActivityAction::Unpark, "")?,
        };
        Ok(Write::new(&self.service, &self.key, change))
    }
}

fn request_id(text: &str) -> Result<RequestId, Problem> {
    text.parse()
        .map_err(|_| Problem::bad_request(format!("`{text:.60}` is not the id of a message")))
}

fn message_name(text: &str) -> Result<(u64, u64), Problem> {
    let parts = text.split_once('.');
    parts
        .and_then(|(session, number)| session.parse().ok().zip(number.parse().ok()))
        .ok_or_else(|| Problem::bad_request(format!("`{text:.60}` is not SESSION.NUMBER")))
}

pub(in crate::http) async fn act(call: &mut Call<'_, impl Node>, target: &Target, body: &[u8]) -> Answer {
    // A page of another origin can send this type only after a preflight request, which the gateway never grants.
    call.expects("application/json")?;
    if let Some((name, _)) = target.query.first() {
        return Err(Problem::bad_request(format!("an action has no parameter `{name}`")));
    }
    let action: Action = read(body)?;
    if action.key.is_empty() {
        return Err(Problem::bad_request("an action needs a key"));
    }
    if matches!(&action.verb, Verb::Drop { because, .. } if because.trim().is_empty()) {
        return Err(Problem::bad_request("dropping a message needs a reason"));
    }
    let write = Write {
        id: call.id,
        ..action.write()?
    };
    let outcome = match call.ask(Request::write(write, call.span()).with_chosen_id()).await? {
        Response::Written(_) => json!({"outcome": "done"}),
        Response::Inbox(response) => match *response {
            InboxResponse::Call(CallState::Replied { .. }) if matches!(action.verb, Verb::Stop {} | Verb::Rerun {}) => {
                json!({"outcome": "done"})
            }
            InboxResponse::Call(CallState::Refused(reason)) if reason == CANCELLED => json!({"outcome": "done"}),
            InboxResponse::Call(CallState::Refused(reason)) => json!({"outcome": "refused", "reason": reason}),
            InboxResponse::Call(CallState::Replied { .. }) => json!({"outcome": "replied"}),
            InboxResponse::Call(CallState::Queued) => json!({"outcome": "queued"}),
            InboxResponse::Call(CallState::Unknown) => json!({"outcome": "unknown"}),
            other => return Err(unexpected(&other.into()).may_be_done()),
        },
        other => return Err(unexpected(&other).may_be_done()),
    };
    Ok(answer("application/json", outcome.to_string().into()))
}
