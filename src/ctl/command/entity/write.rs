//! Commands that write an entity, and their output.
use serde_json::{Value, json};

use crate::command::entity::children;
use crate::command::entity::children::{State, Waiting};
use crate::environment::{Ended, Environment};
use crate::error::CtlError;
use crate::render::json;
use crate::render::table::Format;
use isx_client::Client;
use isx_protocol::activity::Body;
use isx_protocol::commit::{Committed, Part};
use isx_protocol::id::RequestId;
use isx_protocol::outcome;
use isx_protocol::predicate::{Operator, Predicate};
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
    let id = request_id.unwrap_or_else(RequestId::fresh);
    let word = match (change.deletes(), env.global.dry_run) {
        (true, false) => "deleted",
        (false, false) => "committed",
        (true, true) => "would be deleted",
        (false, true) => "would be committed",
    };
    warn_of_null_tests(env, &change);
    let client = env.connect().await?;
    let write = Write {
        service: service.to_owned(),
        key,
        id,
        condition,
        change,
    };
    let change = write.change.clone();
    let ended = match env.write_returning(&client, write).await {
        Ok(done) => {
            let outcomes = outcomes(env, &client, service, &change, &done, waiting).await;
            print_written(env, service, id, &done.written, word, &outcomes)
                .map(|_| children::ended(&outcomes.states, waiting))
        }
        Err(error) => Err(error),
    };
    client.close().await;
    ended
}

/// Unlike in SQL, `!= null` holds for a missing field. Released programs may rely on that, so it is not refused.
fn warn_of_null_tests(env: &Environment, change: &Change) {
    let Change::Commit(commit) = change else { return };
    for part in commit.parts() {
        if let Part::If(Predicate {
            path,
            op: Operator::Ne,
            value,
            ..
        }) = part
            && value == "null"
        {
            env.say_even_if_quiet(&format!(
                "warning: `{path} != null` also holds if `{path}` is missing; `{path} exists` requires the field"
            ));
        }
    }
}

/// What is printed beside a write's version.
#[derive(Default)]
pub(crate) struct Outcomes {
    states: Vec<State>,
    reservations: Option<Value>,
    document: Option<String>,
}

async fn outcomes(
    env: &Environment,
    client: &Client,
    service: &str,
    change: &Change,
    done: &Committed,
    waiting: &Waiting,
) -> Outcomes {
    let document = done
        .document
        .as_ref()
        .map(|document| String::from_utf8_lossy(&json::compact(document)).into_owned());
    let mut outcomes = Outcomes {
        document,
        ..Outcomes::default()
    };
    if env.global.dry_run {
        return outcomes;
    }
    let (written, limit) = (&done.written, env.global.timeout);
    outcomes.states = children::states(client, service, written, waiting, limit).await;
    let numbers = outcome::reservations_of(change, written);
    if !numbers.is_empty() {
        let found = match waiting.is_wanted() && !outcomes.states.contains(&State::Pending) {
            true => client.wait_for_decisions(service, &written.key, &numbers, limit).await,
            false => {
                client
                    .reservations(service, &written.key, &numbers)
                    .await
                    .unwrap_or_default()
                    .items
            }
        };
        outcomes.reservations = Some(outcome::reservations_json(&numbers, &found));
    }
    outcomes
}

fn reservation_line(item: &Value) -> String {
    let mut line = format!(
        "reservation {}   {}",
        item["reservation"],
        item["state"].as_str().unwrap_or_default()
    );
    for (label, name) in [("amount", "amount"), ("taken", "confirmed"), ("refunded", "refunded")] {
        if item[name].as_i64() > Some(0) {
            line += &format!("   {label} {}", item[name]);
        }
    }
    line + "\n"
}

/// The message for `send --action`. A call that the receiver declares wins over the built-in action of the same name.
pub(super) async fn message(env: &Environment, receiver: &str, action: &str, data: String) -> Result<Body, CtlError> {
    let body = Body::named(action, data.clone().into());
    if matches!(body, Body::Call { .. }) {
        return Ok(body);
    }
    let client = env.connect().await?;
    let schema = children::schema_of(&client, receiver).await;
    client.close().await;
    if schema?.is_some_and(|schema| schema.accepts.iter().any(|accept| accept.call_name() == Some(action))) {
        return Ok(Body::Call {
            action: action.to_owned(),
            params: data.into(),
        });
    }
    Ok(body)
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
        id: RequestId::fresh(),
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
    outcomes: &Outcomes,
) -> Ended {
    let Outcomes {
        states,
        reservations,
        document,
    } = outcomes;
    let Written {
        key,
        version,
        repeated,
        updated_ms,
        shard,
        sent,
    } = written;
    match env.format() {
        Format::Json | Format::Yaml | Format::Jsonl | Format::Plain => {
            let mut answer = json!({
                "schema": "isx.written/1", "service": service, "key": key, "version": version, "repeated": repeated,
                "committed": crate::render::text::event_time(*updated_ms), "shard": shard.to_string(), "requestId": id.to_string(),
                "sent": children::sent_json(sent, states), "dryRun": env.global.dry_run,
            });
            if let Some(reservations) = reservations {
                answer["reservations"] = reservations.clone();
            }
            let Some(document) = document else {
                return env.print_json(&answer);
            };
            // Spliced in as text, so that its numbers stay exact.
            let head = answer.to_string();
            let whole = format!(r#"{},"document":{document}}}"#, &head[..head.len() - 1]);
            env.print_document(&match env.format() {
                Format::Plain => format!("{document}\n"),
                Format::Jsonl => whole + "\n",
                _ => json::indent(&whole),
            })
        }
        Format::Name => env.print_name(key),
        _ => {
            let repeated = if *repeated {
                "   (by an earlier arrival of this request)"
            } else {
                ""
            };
            let text = format!("{service}/{key}   v{version} {word}   shard {shard}   request {id}{repeated}\n");
            let lines = reservations
                .iter()
                .filter_map(Value::as_array)
                .flatten()
                .map(reservation_line);
            let printed = env.print(&(text + &children::sent_text(sent, states) + &lines.collect::<String>()))?;
            if let Some(document) = document {
                env.print_document(&json::indent(document))?;
            }
            if states.contains(&State::Pending) {
                env.say("the parent is committed; pending messages arrive by themselves");
            }
            Ok(printed)
        }
    }
}
