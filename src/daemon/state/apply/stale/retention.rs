//! The commands that remove old rows: reclaiming, retained history, and the journal.
use bytes::Bytes;

use super::case::{Case, case};
use super::messages::letters;
use super::replica::Replica;
use super::shape::bump;
use super::shop::descriptor;
use super::shop::{FORGOTTEN_MS, at, command, empty, keep_history, numbered_ids, plain, request, shop};
use super::shop::{SCHEMA, schema};
use super::writes::send;
use crate::command::Command;
use crate::history::{HistoryCommand, HistoryTrim, row};
use crate::journal::JournalCommand;
use isx_protocol::activity::Body;
use isx_protocol::erasure::{self, Step};
use isx_protocol::history::EntryId;
use isx_protocol::id::RequestId;
use isx_protocol::journal::{Cursor, Stamp};
use isx_protocol::request::Change;
use isx_protocol::shard_clock::ShardClock;

/// Nominates all rows.
pub(super) fn reclaim(replica: &Replica) -> Command {
    Command::Reclaim {
        rows: replica.rows.0.keys().cloned().collect(),
        deleted_before_ms: replica.wall_ms,
    }
}

/// From level 4 on, a timer removes an entity's expired requests.
fn at_level_3() -> Replica {
    Replica::at_first_level(descriptor("shop")).with(Command::Level(3))
}

/// An unacknowledged update of an index would hold its entity.
fn unindexed() -> Replica {
    empty().with(schema(2, &SCHEMA.replace(", index = true", "")))
}

pub(super) fn reclaiming() -> Vec<Case> {
    let delete = |r: &mut Replica| {
        r.put("{}");
        r.write(Change::Delete);
        r.wait(FORGOTTEN_MS);
    };
    let overflow = |r: &mut Replica| (0..8).for_each(|_| r.put("{}"));
    let (deleted, expired) = (
        unindexed().then(delete),
        at_level_3().then(overflow).then(|r| r.wait(FORGOTTEN_MS)),
    );
    vec![
        case("reclaim an entity", &deleted, reclaim(&deleted))
            .superseded_by("a new entity", |r| r.put("{}"))
            .superseded_by("a new deletion", delete)
            .behind("a refused write", |r| drop(r.send(r.writing(Change::Delete))))
            .behind("a message", |r| r.run(letters(r, 1, 1, &[Body::Delete])))
            // A new leader's wall clock may be behind the time in the command.
            .behind("a deletion with a clock that lags and an open session", |r| {
                r.wall_ms = 1;
                r.put("{}");
                r.write(send());
                delete(r);
            })
            .behind("a deletion with a clock that lags and history", |r| {
                r.wall_ms = 1;
                r.run(keep_history(1, u64::MAX));
                delete(r);
            })
            .behind("a creation with a clock that lags", |r| {
                r.wall_ms = 1;
                r.put("{}");
                r.wait(FORGOTTEN_MS);
            }),
        case(
            "reclaim an entity with current request rows",
            &deleted,
            reclaim(&deleted),
        )
        .behind("pinned requests", |r| {
            for id in numbered_ids().take(2) {
                r.send(command(request(id, Change::Delete), None, true, None));
            }
            // The client reports both answers with a write to another entity.
            let mut other = request(numbered_ids().nth(2).unwrap(), Change::Delete);
            other.key = "y".into();
            r.send(plain(other));
        }),
        case("reclaim requests", &expired, reclaim(&expired))
            .after("new requests", overflow)
            .behind("a clock that went back", |r| r.state.clock = ShardClock::new(1_000)),
    ]
}

fn history_rows(replica: &Replica) -> Vec<Bytes> {
    let keys = replica.rows.0.keys().filter(|key| row::split(key).is_some());
    keys.cloned().collect()
}

pub(super) fn history() -> Vec<Case> {
    let start = shop().then(|r| r.put(r#"{"n":1}"#));
    let trim = Command::History(HistoryCommand::Trim(HistoryTrim {
        valid_for: (start.state.shard.epoch, start.state.retained().unwrap().revision),
        rows: history_rows(&start),
        bytes: 10,
        ..HistoryTrim::default()
    }));
    let erase = |resume| {
        Command::History(HistoryCommand::Erase {
            entity: at("x"),
            resume,
            id: RequestId(7),
            user: "admin".into(),
        })
    };
    // It began when the entity had its first versions.
    let erasure = |step, row| {
        let mut kept_entry = EntryId::of_version(start.head().version);
        kept_entry.place = start.state.history + 1;
        let cursor = erasure::Cursor {
            step,
            row,
            kept_entry,
            kept_from: kept_entry.version,
            issued_ms: start.wall_ms,
        };
        Command::History(HistoryCommand::Erasure {
            entity: at("x"),
            cursor: cursor.into(),
            id: RequestId(7),
            user: "admin".into(),
        })
    };
    let newer_rows = |r: &Replica| {
        let is_newer = |key: &Bytes| {
            row::split(key)
                .and_then(|(_, id)| id)
                .is_some_and(|id| id.place == 0 && id.version > start.head().version)
        };
        Vec::from_iter(history_rows(r).into_iter().filter(is_newer))
    };
    vec![
        case("erasure", &start, erasure(Step::Purge, row::start(&at("x"))))
            .repeats("each copy replaces the event of the erasure", |first, second| {
                history_rows(first) == history_rows(second) && first.head() == second.head()
            })
            .late("it keeps newer versions", |start, command| {
                let newer = start.then(Replica::recreate);
                assert!(!newer_rows(&newer).is_empty());
                assert_eq!(newer_rows(&newer.with(command.clone())), newer_rows(&newer));
            })
            .replayed_over("newer versions", Replica::recreate),
        case("history setting", &start, keep_history(2, 1_000))
            .superseded_by("a newer setting", |r| r.run(keep_history(3, 2_000))),
        case("history trim", &start, trim)
            .behind("a longer retention", |r| r.run(keep_history(2, u64::MAX)))
            .behind("an erasure", |r| r.run(erase(Bytes::new())))
            .behind("a new epoch", |r| r.run(bump(r)))
            .late("replayed over a half that kept the rows", |start, command| {
                let replay = start.then(|r| r.others.holds_rows = true).with(command.clone());
                assert_eq!(history_rows(&replay), history_rows(start));
            }),
        case("erase", &start, erase(row::start(&at("x"))))
            .repeats("each copy replaces the event of the erasure", |first, second| {
                history_rows(first).len() == history_rows(second).len() && first.head() == second.head()
            })
            .last_wins("it erases all that precedes it in the log", Replica::recreate, |r| {
                history_rows(r).len()
            })
            .replayed_over("newer versions", Replica::recreate),
    ]
}

pub(super) fn journal() -> Vec<Case> {
    let record = |r: &mut Replica, journal| {
        r.stamp = Some(Stamp {
            journal,
            round: 1,
            wall_ms: 0,
        });
        r.recreate();
    };
    let trim = |r: &Replica, uploaded| {
        let next = r.state.journal().unwrap().next;
        let cursors = vec![Cursor {
            start: at(""),
            uploaded: next,
            read: next,
        }];
        Command::Journal(JournalCommand::Trim {
            journal: 1,
            uploaded,
            cursors,
        })
    };
    let start = shop().then(|r| record(r, 1));
    vec![
        case(
            "journal start",
            &start,
            Command::Journal(JournalCommand::Start { journal: 1 }),
        )
        .superseded_by("a new recording", |r| record(r, 2)),
        case("journal trim", &start, trim(&start, 1))
            .after("new rows", Replica::recreate)
            .after("a new recording, with its old stamp", |r| {
                record(r, 2);
                r.stamp = start.stamp;
            })
            .superseded_by("a newer trim", |r| {
                r.recreate();
                r.run(trim(r, 2));
            })
            .superseded_by("a new recording", |r| record(r, 2)),
    ]
}
