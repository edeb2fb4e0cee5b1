//! `call`, `reply` and `cancel`: calls a handler, and waits for its outcome or ends the call.
use std::path::PathBuf;
use std::time::{Duration, Instant};

use bytes::Bytes;
use clap::Args;
use serde_json::json;

use super::document::{Document, read_document};
use crate::command::why::handlers::why_queued;
use crate::environment::{Ended, Environment};
use crate::error::CtlError;
use crate::link::handlers::inbox;
use crate::render::shell::command;
use crate::render::table::Format;
use crate::render::{json, visible};
use crate::screen::{tell, waiting};
use crate::{exit, journal};
use isx_client::Client;
use isx_protocol::ask;
use isx_protocol::error::Code;
use isx_protocol::id::RequestId;
use isx_protocol::inbox::{CANCELLED, CallState, DEADLINE, InboxWrite, LIST_MAX, Origin};
use isx_protocol::request::{Condition, Write};
use isx_protocol::units::millis;

/// One request waits at most this long, so that a dead leader does not use up a long wait.
const POLL_WAIT: Duration = Duration::from_secs(5);

/// A call of a handler.
#[derive(Debug, Clone, Args)]
pub struct CallArgs {
    /// Entity key
    key: String,
    /// Name of the handler
    name: String,
    /// Read the data from this file, or - for standard input
    #[arg(short, long, value_name = "FILE", conflicts_with = "data")]
    file: Option<PathBuf>,
    /// Pass the data as an inline JSON object; defaults to {}
    #[arg(long, value_name = "JSON")]
    data: Option<String>,
    /// Return as soon as the call is queued
    #[arg(long)]
    no_wait: bool,
    /// Retry an earlier call under its id, without queuing it twice
    #[arg(long, value_name = "ID")]
    request_id: Option<RequestId>,
    /// Have the cluster refuse the call if it has no outcome after this time
    #[arg(long, value_name = "SPAN", value_parser = super::within(DEADLINE))]
    deadline: Option<Duration>,
}

struct Call<'a> {
    env: &'a Environment,
    client: Client,
    service: &'a str,
    key: &'a str,
    id: RequestId,
}

pub(super) async fn call(env: &Environment, service: &str, args: CallArgs) -> Ended {
    let data = match (args.file, args.data) {
        (None, None) => Bytes::from_static(b"{}"),
        (file, data) => read_document(&Document { file, data })?,
    };
    let id = args.request_id.unwrap_or_else(RequestId::fresh);
    let call = Call {
        env,
        client: env.connect().await?,
        service,
        key: &args.key,
        id,
    };
    let ended = match call.queue(args.name, data, args.deadline).await {
        Ok(state) if args.no_wait || env.global.dry_run => call.print(&state, None, exit::OK),
        Ok(state) => call.finish(state, env.global.timeout).await,
        Err(error) => Err(error),
    };
    call.client.close().await;
    ended
}

pub(super) async fn reply(env: &Environment, service: &str, key: &str, id: RequestId, no_wait: bool) -> Ended {
    let call = Call {
        env,
        client: env.connect().await?,
        service,
        key,
        id,
    };
    let limit = if no_wait { Duration::ZERO } else { env.global.timeout };
    let ended = async { call.finish(call.poll(Duration::ZERO).await?, limit).await }.await;
    call.client.close().await;
    ended
}

/// Cancels the call with this request id or message id, and returns its request id and its state.
async fn cancel_queued(
    client: &Client,
    service: &str,
    key: &str,
    id: RequestId,
) -> Result<(RequestId, CallState), CtlError> {
    let listed = inbox(client, service, key, LIST_MAX).await?.messages;
    let request = match listed
        .iter()
        .find(|message| message.id == id)
        .map(|message| &message.origin)
    {
        Some(&Origin::Call(request)) => request,
        Some(_) => {
            let text =
                format!("message {id} comes from a timer or an entity, and only a client's call can be cancelled");
            return Err(CtlError::new(exit::CONFLICT, text).next("isxctl handler skip --help"));
        }
        None => id,
    };
    let lookup = ask::reply(service, key, request, 0);
    let write = Write {
        id: RequestId::fresh(),
        ..Write::new(service, key, InboxWrite::Cancel { request }.into())
    };
    // A write that finds nothing to cancel would count as a change.
    match client.request(lookup).await? {
        CallState::Queued => Ok((request, client.request(ask::call(write, None)).await?)),
        ended => Ok((request, ended)),
    }
}

pub(super) async fn cancel(env: &Environment, service: &str, key: &str, request: RequestId) -> Ended {
    let client = env.connect().await?;
    let state = cancel_queued(&client, service, key, request).await;
    client.close().await;
    let (name, dry_run) = (format!("{service}/{}", visible::cell(key)), env.global.dry_run);
    let (request, state) = state?;
    match state {
        CallState::Refused(reason) if reason == CANCELLED => {}
        CallState::Unknown => {
            let text = format!(
                "{name} has no call {request}: it was never queued, its reply has expired, or this is the inbox id of a call \
                 that has ended"
            );
            return Err(CtlError::new(exit::NOT_FOUND, text));
        }
        _ => {
            let error = CtlError::new(
                exit::CONFLICT,
                format!("cannot cancel call {request}: it already has an outcome"),
            );
            return Err(error.next(command!("isxctl entity {} reply {} {}", service, key, request)));
        }
    }
    let document = json!({
        "schema": "isx.call.cancel/1", "service": service, "key": key, "requestId": request.to_string(), "dryRun": dry_run,
    });
    let verb = if dry_run { "would be cancelled" } else { "cancelled" };
    env.print_either(&document, &format!("{name}   {verb}   request {request}\n"))
}

impl Call<'_> {
    /// The write does not wait for the handler, so a time limit or Ctrl-C during the wait leaves no doubt that the call is queued.
    async fn queue(&self, handler: String, data: Bytes, deadline: Option<Duration>) -> Result<CallState, CtlError> {
        let &Self {
            env, service, key, id, ..
        } = self;
        match env.global.named {
            _ if env.global.dry_run => {}
            Some(_) => _ = journal::note_again(service, key, id),
            None => journal::note(service, key, id),
        }
        let change = InboxWrite::call(handler, data, 0, deadline.map(millis)).into();
        let write = Write {
            service: service.to_owned(),
            key: key.to_owned(),
            id,
            condition: Condition::Always,
            change,
        };
        self.client.request(ask::call(write, None)).await.map_err(|error| {
            let mut error = CtlError::from(error);
            if error.code == Some(Code::NotAccepted) {
                error.exit = exit::REFUSED;
                error.next = vec![command!("isxctl schema show {}", service)];
            }
            error
        })
    }

    async fn poll(&self, wait: Duration) -> Result<CallState, CtlError> {
        let reply = ask::reply(self.service, self.key, self.id, wait.as_millis() as u32);
        Ok(self
            .client
            .request_within(reply, wait + self.env.global.timeout)
            .await?)
    }

    async fn wait(&self, mut state: CallState, limit: Duration) -> Result<CallState, CtlError> {
        let began = Instant::now();
        while state == CallState::Queued
            && let Some(left) = limit.checked_sub(began.elapsed()).filter(|left| left.as_millis() > 0)
        {
            waiting::wait_for("waiting for the reply");
            state = self.poll(left.min(POLL_WAIT)).await?;
        }
        Ok(state)
    }

    async fn finish(&self, state: CallState, limit: Duration) -> Ended {
        let state = tokio::select! {
            state = self.wait(state, limit) => state.map_err(|error| error.next(self.fetch_command()))?,
            _ = tokio::signal::ctrl_c() => return self.print(&CallState::Queued, None, exit::INTERRUPTED),
        };
        let cause = match state {
            CallState::Queued => why_queued(self.env, &self.client, self.service, self.key).await,
            _ => None,
        };
        self.print(&state, cause, exit::TIME_LIMIT)
    }

    fn fetch_command(&self) -> String {
        command!("isxctl entity {} reply {} {}", self.service, self.key, self.id)
    }

    /// `if_queued` is the exit code for a call that has no outcome yet. The handler's texts bypass `say`, which rewrites commands in them.
    fn print(&self, state: &CallState, cause: Option<String>, if_queued: u8) -> Ended {
        let &Self {
            env, service, key, id, ..
        } = self;
        let (name, dry_run) = (format!("{service}/{}", visible::cell(key)), env.global.dry_run);
        let mut document = json!({
            "schema": "isx.call/1", "service": service, "key": key, "requestId": id.to_string(), "state": null,
            "version": null, "reason": null, "cause": cause, "next": [], "dryRun": dry_run,
        });
        let mut reply_text = None;
        let (word, code, remark) = match state {
            CallState::Unknown => {
                let text = format!("{name} has no call {id}: it was never queued, or its reply has expired");
                let mut error = CtlError::new(exit::NOT_FOUND, text);
                let hint = "the id must be the call's request id, which `inbox -o wide` shows as REQUEST";
                error.causes.push(hint.to_owned());
                return Err(error);
            }
            CallState::Replied { version, reply } => {
                document["version"] = json!(version);
                reply_text =
                    Some(String::from_utf8_lossy(&json::compact(reply.as_deref().unwrap_or(b"null"))).into_owned());
                (
                    "replied",
                    exit::OK,
                    format!("{name}   replied   v{version}   request {id}\n"),
                )
            }
            CallState::Refused(reason) => {
                document["reason"] = json!(reason);
                (
                    "refused",
                    exit::REFUSED,
                    format!("refused: {name}: {}   {}\n", visible::cell(reason), Code::NotAccepted),
                )
            }
            CallState::Queued if dry_run => ("queued", exit::OK, format!("{name}   would be queued\n")),
            CallState::Queued => {
                let next = env.here(&self.fetch_command());
                document["next"] = json!([next]);
                let cause = cause
                    .map(|cause| format!("  cause  {}\n", visible::cell(&cause)))
                    .unwrap_or_default();
                let head = match if_queued {
                    exit::OK => format!("{name}   queued   request {id}"),
                    exit::INTERRUPTED => format!("interrupted: the call of {name} stays queued"),
                    _ => format!("time limit: the call of {name} has no reply yet, and stays queued"),
                };
                ("queued", if_queued, format!("{head}\n{cause}next   {next}\n"))
            }
        };
        document["state"] = json!(word);
        if !env.format().is_json() && (code != exit::OK || !env.global.quiet) {
            tell(&remark);
        }
        // The reply is spliced in as text, so that its numbers stay exact.
        let head = document.to_string();
        let whole = format!(
            r#"{},"reply":{}}}"#,
            &head[..head.len() - 1],
            reply_text.as_deref().unwrap_or("null")
        );
        match (env.format(), reply_text) {
            (Format::Json | Format::Yaml, _) => env.print_document(&json::indent(&whole))?,
            (Format::Jsonl, _) => env.print_document(&(whole + "\n"))?,
            (Format::Name, _) => env.print_name(&id.to_string())?,
            (Format::Plain, Some(reply)) => env.print_document(&(reply + "\n"))?,
            (_, Some(reply)) => env.print_document(&json::indent(&reply))?,
            (_, None) => exit::OK,
        };
        Ok(code)
    }
}
