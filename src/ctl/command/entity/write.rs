//! Commands that write an entity, and their output.
use serde_json::json;

use crate::command::entity::children;
use crate::command::entity::children::{State, Waiting};
use crate::environment::{Ended, Environment};
use crate::error::CtlError;
use crate::render::table::Format;
use crate::render::text::timestamp;
use isx_protocol::id::RequestId;
use isx_protocol::request::{Change, Condition, Write, Written};

pub(crate) async fn change_entity(
    env: &Environment,
    service: &str,
    key: String,
    condition: Condition,
    change: Change,
    request_id: Option<RequestId>,
    waiting: &Waiting,
) -> Ended {
    let id = request_id.unwrap_or_else(RequestId::random);
    let word = match (change == Change::Delete, env.global.dry_run) {
        (true, false) => "deleted",
        (false, false) => "committed",
        (true, true) => "would be deleted",
        (false, true) => "would be committed",
    };
    let client = env.connect().await?;
    let write = Write {
        service: service.to_owned(),
        key,
        id,
        condition,
        change,
    };
    let ended = match env.write(&client, write).await {
        Ok(written) if env.global.dry_run => print_written(env, service, id, &written, word, &[]),
        Ok(written) => {
            let states = children::states(&client, service, &written, waiting, env.global.timeout).await;
            let printed = print_written(env, service, id, &written, word, &states);
            printed.map(|_| children::ended(&states, waiting))
        }
        Err(error) => Err(error),
    };
    client.close().await;
    ended
}

/// What a change would be answered, or its refusal. It is not made, whatever the operator has agreed to.
pub(crate) async fn try_change(
    env: &Environment,
    service: &str,
    key: &str,
    condition: Condition,
    change: Change,
) -> Result<Written, CtlError> {
    let client = env.connect().await?;
    client.set_dry_run(true);
    let write = Write {
        service: service.to_owned(),
        key: key.to_owned(),
        id: RequestId::random(),
        condition,
        change,
    };
    let tried = client.write(write).await;
    client.close().await;
    Ok(tried?)
}

pub(crate) fn print_written(
    env: &Environment,
    service: &str,
    id: RequestId,
    written: &Written,
    word: &str,
    states: &[State],
) -> Ended {
    let Written {
        key,
        version,
        repeated,
        updated_ms,
        shard,
        sent,
    } = written;
    match env.format() {
        Format::Json | Format::Yaml | Format::Jsonl | Format::Plain => env.print_json(&json!({
            "schema": "isx.written/1", "service": service, "key": key, "version": version, "repeated": repeated,
            "committed": timestamp(*updated_ms), "shard": shard.to_string(), "requestId": id.to_string(),
            "sent": children::sent_json(sent, states), "dryRun": env.global.dry_run,
        })),
        Format::Name => env.print_name(key),
        _ => {
            let repeated = if *repeated {
                "   (by an earlier arrival of this request)"
            } else {
                ""
            };
            let text = format!("{service}/{key}   v{version} {word}   shard {shard}   request {id}{repeated}\n");
            let printed = env.print(&(text + &children::sent_text(sent, states)))?;
            if states.contains(&State::Pending) {
                env.say("the parent is committed; pending messages arrive by themselves");
            }
            Ok(printed)
        }
    }
}
