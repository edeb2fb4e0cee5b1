//! `workflow start`, `signal`, `cancel` and `retry`.
use bytes::Bytes;
use serde_json::{Value, json};

use super::{Json, Run};
use crate::command::entity::document::{Document, read_document};
use crate::environment::{Ended, Environment};
use crate::error::CtlError;
use crate::link::unexpected;
use crate::render::shell::command;
use crate::{exit, journal};
use isx_client::Client;
use isx_protocol::ask;
use isx_protocol::error::Code;
use isx_protocol::id::RequestId;
use isx_protocol::inbox::{CallState, InboxWrite};
use isx_protocol::request::Write;
use isx_protocol::workflow::{CANCEL, RETRY, SIGNAL, START, check_value, message_data, signal_data};

impl Json {
    pub(super) fn read(&mut self, what: &str) -> Result<String, CtlError> {
        let json = match (self.file.take(), self.data.take()) {
            (None, None) => Bytes::from_static(b"null"),
            (file, data) => read_document(&Document { file, data })?,
        };
        check_value(what, json.trim_ascii())?;
        Ok(String::from_utf8_lossy(json.trim_ascii()).into_owned())
    }
}

/// Returns the reply, which is null if it has expired.
async fn send(
    env: &Environment,
    client: &Client,
    run: &Run,
    (action, data): (&str, Bytes),
    id: RequestId,
) -> Result<Value, CtlError> {
    let (Run { workflow, key }, action) = (run, action.to_owned());
    match env.global.named {
        _ if env.global.dry_run => {}
        Some(_) => _ = journal::note_again(workflow, key, id),
        None => journal::note(workflow, key, id),
    }
    let write = Write {
        id,
        ..Write::new(workflow, key, InboxWrite::ToRun { action, data }.into())
    };
    let response = client.request(ask::call(write, None)).await.map_err(|error| {
        let mut error = CtlError::from(error);
        if error.code == Some(Code::NotAccepted) {
            error.exit = exit::REFUSED;
        }
        if matches!(error.code, Some(Code::NotAccepted | Code::Exists)) {
            error.next = vec![command!("isxctl workflow show {} {}", workflow, key)];
        }
        error
    });
    match response? {
        CallState::Replied { reply: Some(reply), .. } => serde_json::from_slice(&reply).map_err(|_| unexpected()),
        _ => Ok(Value::Null),
    }
}

pub(super) async fn start(env: &Environment, client: &Client, run: &Run, input: &str) -> Ended {
    let data = message_data(&[("input", input)]);
    let reply = send(env, client, run, (START, data), RequestId::fresh()).await?;
    let (is_new, dry_run) = (reply["started"] == true, env.global.dry_run);
    let document = json!({
        "schema": "isx.workflow.start/1", "workflow": run.workflow, "key": run.key, "started": is_new, "dryRun": dry_run,
    });
    let verb = match (is_new, dry_run) {
        (false, _) => "was already started",
        (true, true) => "would be started",
        (true, false) => "started",
    };
    env.print_either(&document, &format!("{}   {verb}\n", run.name()))
}

pub(super) async fn signal(
    env: &Environment,
    client: &Client,
    run: &Run,
    (name, value, may_be_early): (&str, &str, bool),
    id: Option<RequestId>,
) -> Ended {
    let data = signal_data(name, value, may_be_early);
    let (id, dry_run) = (id.unwrap_or_else(RequestId::fresh), env.global.dry_run);
    let is_early = send(env, client, run, (SIGNAL, data), id).await?["started"] == false;
    let document = json!({
        "schema": "isx.workflow.signal/1", "workflow": run.workflow, "key": run.key, "signal": name, "started": !is_early,
        "requestId": id.to_string(), "dryRun": dry_run,
    });
    let verb = if dry_run { "would get" } else { "has" };
    let remark = if is_early {
        ", and keeps it until the run is started"
    } else {
        ""
    };
    env.print_either(
        &document,
        &format!("{}   {verb} the signal {name}{remark}\n", run.name()),
    )
}

pub(super) async fn cancel(
    env: &Environment,
    client: &Client,
    run: &Run,
    reason: Option<String>,
    (force, children): (bool, bool),
) -> Ended {
    let mut data = json!({"reason": reason, "force": force});
    if children {
        data["children"] = true.into();
    }
    let data = Bytes::from(data.to_string());
    let check = |reply: Value| match reply["accepted"] == false {
        true => Err(
            CtlError::new(exit::CONFLICT, format!("cannot cancel {}: it has ended", run.name())).next(command!(
                "isxctl workflow show {} {}",
                run.workflow,
                run.key
            )),
        ),
        false => Ok(reply["repeated"] == true),
    };
    if env.only_tries() && !env.global.dry_run {
        check(send(env, client, run, (CANCEL, data.clone()), RequestId::fresh()).await?)?;
    }
    match force {
        true if children => env.consent(&format!(
            "end {} and its children without their compensations",
            run.name()
        ))?,
        true => env.consent(&format!("end {} without its compensations", run.name()))?,
        false => env.agreed(),
    }
    let is_repeated = check(send(env, client, run, (CANCEL, data), RequestId::fresh()).await?)?;
    let dry_run = env.global.dry_run;
    let document = json!({
        "schema": "isx.workflow.cancel/1", "workflow": run.workflow, "key": run.key, "force": force, "dryRun": dry_run,
    });
    let text = match (force, dry_run) {
        _ if is_repeated => {
            "was already asked to stop, and is not asked again; --force ends it without its compensations"
        }
        (true, true) => "would be ended",
        (true, false) => "cancelled",
        (false, true) => "would be asked to stop",
        (false, false) => "is asked to stop",
    };
    env.print_either(&document, &format!("{}   {text}\n", run.name()))
}

pub(super) async fn retry(env: &Environment, client: &Client, run: &Run) -> Ended {
    let reply = send(env, client, run, (RETRY, Bytes::from_static(b"{}")), RequestId::fresh()).await?;
    let (is_retried, dry_run) = (reply["retried"] != false, env.global.dry_run);
    let document = json!({
        "schema": "isx.workflow.retry/1", "workflow": run.workflow, "key": run.key, "retried": is_retried, "dryRun": dry_run,
    });
    let verb = match (is_retried, dry_run) {
        (false, _) => "is running, and needs no retry",
        (true, true) => "would continue",
        (true, false) => "continues",
    };
    env.print_either(&document, &format!("{}   {verb}\n", run.name()))
}
