//! Turns the output of `inputs/log.sh` into log entries. Only the recorder uses it. The script's head describes the notation.
use isx_protocol::codec;
use isx_protocol::journal::Stamp;
use isx_protocol::key::{self, KeyOrder, Position, RowKind};
use isx_protocol::schema::rebuild::Cursor;
use isx_state::command::Payload;
use isx_state::entity::messages::message::Letter;
use isx_state::entity::timers::timer::Timer;
use isx_state::shard::ShardState;
use isx_state::stored::{ReplicaMeta, ShardWrite};
use raft::eraftpb::{Entry, EntryType};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::inbox_rows;
use super::log::{Replay, Step};
use super::release::{hex, output, read, repository, unhex};

pub fn steps() -> Vec<Step> {
    let script = output(std::process::Command::new("bash").arg(repository("tests/compat/inputs/log.sh")));
    let (mut replay, mut steps, mut wall_ms) = (Replay::default(), Vec::new(), 1_700_000_000_000);
    for line in String::from_utf8(script).expect("UTF-8").lines() {
        println!("{line:.200}");
        let value = expand(json!(line.parse::<toml::Value>().expect("TOML")), &replay);
        let step = match value["elapsed"].as_u64() {
            Some(elapsed_ms) => {
                wall_ms += elapsed_ms;
                let mut payload = Payload {
                    elapsed_ms,
                    wall_ms,
                    commands: typed(&value["commands"]),
                };
                for command in &mut payload.commands {
                    inbox_rows::resolve_message_ids(command, &replay.rows);
                }
                entry(
                    meta(&replay, &value["shard"].to_string()),
                    &payload,
                    typed(&value["stamp"]),
                )
            }
            None if value["begin"].is_string() => Step::Begin(
                typed(&value["begin"]),
                typed(&value["nodes"]),
                typed(&value["services"]),
            ),
            None if value["restoring"].is_u64() => Step::Restoring(typed(&value["restoring"])),
            None => Step::Rows(typed(&value["key"]), typed(&value["value"]), typed(&value["count"])),
        };
        replay.step::<isx_core::node::Node>(&step);
        steps.push(step);
    }
    steps
}

fn typed<T: DeserializeOwned>(value: &Value) -> T {
    T::deserialize(value).expect("the last printed line is valid")
}

fn meta<'a>(replay: &'a Replay, shard: &str) -> &'a ReplicaMeta {
    replay
        .metas
        .iter()
        .find(|meta| shard.parse() == Ok(meta.shard.id))
        .expect("the shard exists")
}

fn entry(meta: &ReplicaMeta, payload: &Payload, stamp: Option<Stamp>) -> Step {
    let mut hard_state = meta.hard_state.clone();
    hard_state.commit = meta.applied + 1;
    let mut entry = Entry {
        term: hard_state.term,
        index: hard_state.commit,
        data: payload.encode_stamped(stamp),
        ..Entry::default()
    };
    if let Some(change) = payload.commands[0].conf_change() {
        entry.entry_type = EntryType::EntryConfChangeV2;
        entry.context = std::mem::replace(&mut entry.data, isx_protocol::raft_codec::encode_conf_change(&change));
    }
    Step::Entry(ShardWrite {
        shard: meta.shard.id,
        hard_state: Some(hard_state),
        entries: vec![entry],
        complete: false,
    })
}

fn expand(value: Value, replay: &Replay) -> Value {
    match value {
        Value::String(text) => match text.strip_prefix('@') {
            Some(name) => placeholder(name, replay),
            None => text.into(),
        },
        Value::Array(items) => items.into_iter().map(|item| expand(item, replay)).collect(),
        Value::Object(fields) => {
            let mut fields: serde_json::Map<_, _> = fields
                .into_iter()
                .map(|(name, field)| (name, expand(field, replay)))
                .collect();
            if let Some(letter) = fields.get("letter") {
                return json!(codec::encode(&typed::<Letter>(letter)));
            }
            if let Some(Value::Object(base)) = fields.remove("like") {
                fields = base.into_iter().chain(fields).collect();
            }
            fields.into()
        }
        other => other,
    }
}

fn timers(replay: &Replay) -> Vec<Timer> {
    let timers = replay.rows.all.iter().filter_map(|(row, due)| {
        let (entity, _, what) = key::split_row_key(row).filter(|(_, kind, _)| *kind == RowKind::Timer as u8)?;
        let due_ms = codec::decode(due).ok()?;
        Some(Timer { entity, what, due_ms })
    });
    timers.collect()
}

fn placeholder(name: &str, replay: &Replay) -> Value {
    match name.split_once(' ').unwrap_or((name, "")) {
        ("null", _) => Value::Null,
        ("hex", digits) => json!(unhex(digits)),
        ("row", digits) => json!(replay.rows.all[&unhex(digits)[..]]),
        ("file", path) => read(path).into(),
        ("epoch", shard) => json!(meta(replay, shard).shard.epoch),
        ("shard", shard) => json!(meta(replay, shard).shard),
        ("half", service) => json!(KeyOrder::Hashed.cut(service, &key::even_hashes(2)[0])),
        ("timers", _) => json!(timers(replay)),
        ("ticks", plan) => {
            let (fires, next_ms) = plan.split_once(' ').expect("two words");
            let tick = |due: Timer| {
                let checksum = inbox_rows::timer_checksum(&due, &replay.rows)?;
                Some(
                    json!({"due": due, "checksum": checksum, "fires": fires == "true", "next_ms": next_ms.parse::<u64>().ok()}),
                )
            };
            timers(replay).into_iter().filter_map(tick).collect()
        }
        ("keys", service) => {
            let rows = Position::new(service, "").0..Position::end_of(service).0;
            replay.rows.all.range(rows).map(|(row, _)| json!(row)).collect()
        }
        ("history", shard) => {
            let state = ShardState::from_meta(meta(replay, shard));
            json!((state.shard.epoch, state.retained().expect("a history").revision))
        }
        ("past", entity) => {
            let (start, end) = isx_state::history::row::range_of(&position(entity));
            replay.rows.all.range(start..end).map(|(row, _)| json!(row)).collect()
        }
        ("cursor", run) => json!(inbox_rows::run(&position(run), &replay.rows).0),
        ("token", call) => {
            let (run, id) = call.split_once(' ').expect("two words");
            json!(format!(
                "{:032x}/{id}",
                inbox_rows::run(&position(run), &replay.rows).1.0
            ))
        }
        ("rebuild", name) => {
            let position = Position(format!("\0w{}", hex(name.as_bytes())).into());
            let row = &replay.rows.all[&key::row_key(&position, RowKind::Directory, &[])];
            let (_, number, ..): (String, u64, Cursor, bool) = codec::decode(row).expect("a rebuild");
            json!(number)
        }
        _ => json!(position(name)),
    }
}

fn position(name: &str) -> Position {
    name.split_once('/')
        .map_or_else(|| Position::end_of(name), |(service, key)| Position::new(service, key))
}
