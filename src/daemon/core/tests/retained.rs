//! Retained history: reads of earlier versions, timelines, streams of versions, and what removes rows.
use super::handlers::{App, commit, done, send};
use super::*;
use crate::replica::Replica;
use isx_protocol::change::Cursor;
use isx_protocol::history::json::{kind_of, outcome_of};
use isx_protocol::history::wire::{HistoryQuery, HistoryResponse, KEY_SPACE};
use isx_protocol::history::{At, EventSource, FAILURES_MAX, SENT_MAX, TimelineEntry, VersionChange};
use isx_protocol::inbox::Outcome;
use isx_protocol::operator::Order;
use isx_protocol::quota::{HistoryLimit, QuotaChange, is_refusal};
use isx_state::knobs;
use serde_json::{Value, json};

const DAY_MS: u64 = 86_400_000;
const SCHEMA: &str = r#"
service = "campaign"
fields.n = { type = "integer", default = 0 }
fields.text.type = "string"
fields.budget = { type = "integer", default = 10 }
pool.budget = {}
accept = [{ call = "count", from = "campaign", ops = [{ op = "inc", path = "n", value = 1 }] }]
handler.add = { attempts = 9, backoff = "1ms" }
handler.ask = {}
handler.ring = {}
handler.declined.on_refusal = "campaign.ask"
"#;

impl App {
    pub(super) fn keep(&mut self, limit: Option<HistoryLimit>) {
        let service = "campaign".to_owned();
        let answer = self.order(Order::SetQuota(QuotaChange::History { service, limit }));
        assert_eq!(answer, Response::Asked);
    }

    fn wait(&mut self, secs: u64) {
        self.cluster.now = self.cluster.now + Span::secs(secs);
        self.cluster.run(120);
    }

    fn set(&mut self, key: &str, n: u64) -> Written {
        self.commit(key, json!({"put": {"n": n}}))
    }

    fn retained(&mut self, key: &str, query: HistoryQuery) -> Result<HistoryResponse, WireError> {
        let (service, key) = ("campaign".to_owned(), key.to_owned());
        match self.cluster.ask(1, Request::Retained { service, key, query }) {
            Response::Retained(response) => Ok(*response),
            Response::Error(error) => Err(error),
            other => panic!("{other:?}"),
        }
    }

    /// The field `n` of an earlier version, or `None` if the entity did not exist.
    fn n_at(&mut self, key: &str, at: At) -> Result<Option<u64>, Code> {
        match self.retained(key, HistoryQuery::Revision(at)) {
            Ok(HistoryResponse::Revision(revision)) => Ok(revision.document.as_ref().map(n_of)),
            other => Err(other.unwrap_err().code),
        }
    }

    /// Oldest first, read in pages of three.
    fn timeline(&mut self, key: &str) -> Vec<TimelineEntry> {
        let (mut before, mut entries) = (None, Vec::new());
        loop {
            let (limit, documents) = (3, true);
            let query = HistoryQuery::Timeline {
                before,
                limit,
                documents,
            };
            let Ok(HistoryResponse::Timeline(page)) = self.retained(key, query) else {
                panic!()
            };
            entries.extend(page.entries);
            before = page.next;
            if before.is_none() {
                return entries.into_iter().rev().collect();
            }
        }
    }

    fn story(&mut self, key: &str) -> Vec<String> {
        let line = |entry: TimelineEntry| {
            let (outcome, why) = outcome_of(&entry.event);
            let version = entry.before.as_ref().map_or("-".to_owned(), |_| entry.id.to_string());
            let (kind, action) = (kind_of(&entry.event), &entry.event.action);
            format!("{version} {kind} {action} {outcome} {}", why.unwrap_or_default())
                .trim()
                .to_owned()
        };
        self.timeline(key).into_iter().map(line).collect()
    }

    /// Reads on until nothing is left.
    fn stream(&mut self, cursor: &mut Cursor, limit: u32) -> Vec<Vec<VersionChange>> {
        let mut batches = Vec::new();
        loop {
            let (ranges, wait_ms) = (cursor.since(cursor.scope()), 0);
            let answer = self.cluster.ask(
                1,
                Request::Changes {
                    ranges,
                    limit,
                    content: isx_protocol::request::ChangeContent::Versions,
                    wait_ms,
                },
            );
            assert!(codec::length(&answer) < codec::FRAME_BYTES_MAX);
            let (changed, items) = answer.into_changes().unwrap();
            cursor.took(&changed);
            if items.is_empty() && !changed.is_resync {
                return batches;
            }
            batches.push(items);
        }
    }

    pub(super) fn erase(&mut self, key: &str) -> u64 {
        let (mut next, mut total) = (Some(Bytes::new()), 0);
        while let Some(resume) = next {
            let (service, key, id) = ("campaign".to_owned(), key.to_owned(), RequestId(3));
            let request = Request::EraseHistory {
                service,
                key,
                resume,
                id,
            };
            let answer = match self.cluster.ask(1, request) {
                Response::Retained(answer) => answer,
                other => panic!("{other:?}"),
            };
            let HistoryResponse::Erased { entries, resume } = *answer else {
                panic!()
            };
            (next, total) = (resume, total + entries);
        }
        total
    }

    fn shard(&mut self) -> &mut Replica {
        let (node, _) = self.cluster.nodes.get_mut(&NodeId(1)).unwrap();
        node.group.shards.replicas.get_mut(&ShardId(1)).unwrap()
    }

    /// The size of the history rows, which must be what the shard has counted.
    #[track_caller]
    fn history_bytes(&mut self) -> u64 {
        let rows = self.cluster.nodes[&NodeId(1)].1.0.iter();
        let bytes = rows
            .filter(|(key, _)| key[0] == KEY_SPACE)
            .map(|(key, value)| key.len() + value.len());
        let bytes = bytes.sum::<usize>() as u64;
        assert_eq!(self.shard().history_bytes(), bytes);
        bytes
    }

    /// As after a restart.
    fn forget_recent_changes(&mut self) {
        self.shard().changes.trim(0);
    }
}

fn n_of(document: &Bytes) -> u64 {
    serde_json::from_slice::<Value>(document).unwrap()["n"]
        .as_u64()
        .unwrap()
}

fn with_history(keep_ms: u64) -> App {
    let mut app = App::with(Cluster::with(1, true), SCHEMA);
    app.keep(Some(HistoryLimit::new(keep_ms, None)));
    app
}

fn from_start() -> Cursor {
    Cursor::new(KeyRange::all_of("campaign"), Some(0))
}

/// Key, version, `n` of the old document, and whether it follows a gap.
fn brief(batches: Vec<Vec<VersionChange>>) -> Vec<(String, u64, Option<u64>, bool)> {
    let brief = |item: VersionChange| {
        assert_eq!(item.change.deleted, item.change.document.is_none());
        let old = item.previous.and_then(|old| old.document).as_ref().map(n_of);
        (item.change.key, item.change.version, old, item.after_gap)
    };
    batches.into_iter().flatten().map(brief).collect()
}

#[test]
fn a_service_without_history_writes_no_row_and_says_so() {
    let mut app = App::with(Cluster::with(1, true), SCHEMA);
    app.set("a", 1);
    assert_eq!((app.history_bytes(), app.shard().retained().is_some()), (0, false));
    assert_eq!(app.n_at("a", At::Version(2)), Err(Code::NotRetained));
}

#[test]
fn each_version_is_found_by_its_number_and_its_time() {
    let mut app = with_history(DAY_MS);
    let before_ms = app.cluster.clock().wall_ms - 1;
    let times = Vec::from_iter((1..=70).map(|n| app.set("c", n).updated_ms));
    let deleted = app.commit("c", json!({"delete": true}));
    for (n, time_ms) in (1..).zip(times) {
        for at in [At::Version(n), At::Time(time_ms), At::Time(time_ms + 1)] {
            assert_eq!(app.n_at("c", at), Ok(Some(n)), "{at}");
        }
    }
    for at in [At::Time(before_ms), At::Version(deleted.version), At::Ago(0)] {
        assert_eq!(app.n_at("c", at), Ok(None), "{at}");
    }
    assert_eq!(app.n_at("c", At::Version(72)), Err(Code::NotFound));
    assert_eq!(app.n_at("c", At::Time(u64::MAX)), Err(Code::BadRequest));
    app.set("a", 5);
    assert_eq!(
        app.n_at("a", At::Version(1)),
        Ok(Some(0)),
        "it was written without history"
    );
}

#[test]
fn rows_expire_and_the_error_says_how_far_history_reaches() {
    let mut app = with_history(100_000);
    let first = app.set("a", 1);
    app.wait(60);
    app.set("a", 2);
    app.wait(30);
    assert_eq!(app.n_at("a", At::Version(1)), Ok(Some(0)));
    app.wait(30);
    assert_eq!(app.n_at("a", At::Version(2)), Ok(Some(1)), "it was replaced 60 s ago");
    for at in [At::Version(1), At::Time(first.updated_ms)] {
        let error = app.retained("a", HistoryQuery::Revision(at)).unwrap_err();
        assert_eq!(error.code, Code::NotRetained);
        assert!(error.text.contains("reaches back to"), "{error}");
    }
    app.wait(60);
    assert_eq!(app.history_bytes(), 0);
    assert_eq!(
        app.n_at("a", At::Ago(90_000)),
        Ok(Some(2)),
        "an unchanged entity needs no row"
    );
}

#[test]
fn an_idle_shard_logs_its_time_so_that_a_restart_cannot_extend_the_retention() {
    let mut app = with_history(30 * DAY_MS);
    app.set("a", 1);
    for _day in 0..3 {
        let logged_ms = app.shard().clock.now_ms();
        app.wait(86_400);
        assert!(app.shard().clock.now_ms() >= logged_ms + DAY_MS);
    }
}

#[test]
fn a_full_disk_refuses_deletes_until_history_is_off() {
    let mut app = App::with(
        Cluster::with(1, true),
        &SCHEMA.replace("accept = [", "accept = [{ on = 'delete', from = 'campaign' }, "),
    );
    app.keep(Some(HistoryLimit::new(DAY_MS, None)));
    app.set("a", 1);
    app.set("child", 1);
    app.set("parent", 1);
    // The freeze delays the message until the disk is full.
    app.cluster.split_position(Position::new("campaign", "m"), 1);
    app.cluster.run(200);
    let (shard, for_ms, id) = (ShardId(1), 5_000, RequestId(50));
    app.cluster.ask(
        1,
        Request::HoldShard {
            shard,
            for_ms,
            id,
            dry_run: false,
        },
    );
    app.commit(
        "parent",
        json!({"send": [{"to": "campaign/child", "action": "delete"}]}),
    );
    let space = Input::DiskSpace {
        total_bytes: 1 << 40,
        free_bytes: 1 << 20,
        store_bytes: 0,
    };
    app.cluster.inbox.push_back((NodeId(1), space));
    app.wait(10);
    app.wait(10);
    assert!(app.get("child").is_some());
    let answer = app.write("a", Change::Delete);
    assert!(
        matches!(&answer, Response::Error(error) if error.code == Code::DiskFull && error.text.contains("--keep-history off")),
        "{answer:?}"
    );
    app.keep(None);
    app.wait(10);
    assert!(matches!(app.write("a", Change::Delete), Response::Written(_)));
    app.wait(10);
    assert_eq!((app.get("child"), app.history_bytes()), (None, 0));
}

#[test]
fn a_wall_clock_that_jumps_ahead_removes_nothing() {
    let mut app = with_history(DAY_MS);
    app.set("a", 1);
    app.cluster.wall_offset_ms = 400 * DAY_MS;
    app.wait(4 * 3_600);
    assert_eq!(app.n_at("a", At::Version(1)), Ok(Some(0)));
}

#[test]
fn turning_history_off_removes_its_rows() {
    let mut app = with_history(DAY_MS);
    app.set("a", 1);
    app.keep(None);
    app.set("a", 2);
    app.wait(0);
    assert_eq!(app.history_bytes(), 0);
    app.keep(Some(HistoryLimit::new(DAY_MS, None)));
    app.set("a", 3);
    assert_eq!(app.n_at("a", At::Version(3)), Ok(Some(2)));
    assert_eq!(app.n_at("a", At::Version(2)), Err(Code::NotRetained));
}

#[test]
fn the_size_limit_removes_the_oldest_history_and_is_reported() {
    let mut app = with_history(30 * DAY_MS);
    app.wait(86_400);
    for n in 1..=100 {
        app.set(&format!("k{}", n % 7), n);
    }
    // The writes are a burst, compared with their age.
    app.wait(86_400);
    let (whole, findings) = (app.history_bytes(), |app: &mut App| {
        app.cluster.nodes[&NodeId(1)].0.group.status().findings.join(" ")
    });
    assert!(!findings(&mut app).contains("HISTORY_SHORT"));
    app.keep(Some(HistoryLimit::new(30 * DAY_MS, Some(whole / 2))));
    app.cluster.run(1_000);
    let left = app.history_bytes();
    assert!((whole * 2 / 5..=whole / 2).contains(&left), "{left} of {whole} bytes");
    assert_eq!(app.n_at("k2", At::Version(14)), Ok(Some(93)));
    assert_eq!(app.n_at("k2", At::Version(1)), Err(Code::NotRetained));
    assert!(findings(&mut app).contains("HISTORY_SHORT campaign"));
    app.keep(Some(HistoryLimit::new(30 * DAY_MS, None)));
    assert!(!findings(&mut app).contains("HISTORY_SHORT"));
}

#[test]
fn history_counts_towards_the_quota_and_the_size_of_its_shard() {
    let mut app = with_history(DAY_MS);
    let (service, bytes) = ("campaign".to_owned(), Some(5_000));
    app.order(Order::SetQuota(QuotaChange::Bytes { service, bytes }));
    for _ in 0..6 {
        app.commit("a", json!({"put": {"text": "x".repeat(1_000)}}));
    }
    app.wait(0);
    let answer = app.write("b", Change::Put("{}".into()));
    assert!(matches!(&answer, Response::Error(error) if is_refusal(error) && error.text.contains("history")));
    let now = app.cluster.now;
    assert!(app.shard().load(&Default::default(), now).unwrap().bytes > 6_000);
    app.erase("a");
    app.wait(0);
    app.set("b", 1);
}

#[test]
fn an_erasure_takes_several_steps_and_leaves_only_its_own_entry() {
    knobs::set(knobs::tiny(&["LOOK_ROWS_MAX"]));
    let mut app = with_history(DAY_MS);
    for key in ["a", "a1"] {
        for _ in 0..20 {
            app.commit(key, json!({"put": {"text": format!("secret of {key}.")}}));
        }
        app.set(key, 1);
    }
    assert_eq!(app.erase("a"), 21);
    let rows = app.cluster.nodes[&NodeId(1)].1.0.values();
    assert!(
        !rows
            .into_iter()
            .any(|value| value.windows(12).any(|text| text == b"secret of a."))
    );
    assert_eq!(app.story("a"), ["- write erase history applied"]);
    assert_eq!((app.story("a1").len(), app.n("a")), (21, 1));
    assert!(app.history_bytes() > 0);
}

#[test]
fn a_deleted_entity_is_reclaimed_only_after_its_history() {
    let mut app = with_history(3 * DAY_MS);
    let (service, after_ms) = ("campaign".to_owned(), Some(1_000));
    app.order(Order::SetRetention { service, after_ms });
    app.commit("a", json!({"delete": true}));
    // The remembered request keeps the entity for a day.
    app.wait(2 * 86_400);
    app.wait(10);
    let logged = app.shard().last_index();
    app.wait(10);
    assert_eq!(app.shard().last_index(), logged, "it is nominated in vain");
    // Apply must not rely on the leader's choice, which can be out of date.
    let head = isx_protocol::key::row_key(&Position::new("campaign", "a"), isx_protocol::key::RowKind::Head, &[]);
    let reclaim = isx_state::command::Command::Reclaim {
        rows: vec![head.clone()],
        deleted_before_ms: u64::MAX,
    };
    let waiting = crate::waiting::Waiting {
        waiter: crate::waiting::Waiter::Own,
        deadline: app.cluster.now + Span::secs(30),
        id: RequestId(0),
    };
    app.shard().propose(reclaim, waiting);
    app.cluster.nodes.get_mut(&NodeId(1)).unwrap().0.group.touch(ShardId(1));
    app.wait(10);
    assert!(app.shard().last_index() > logged);
    assert_eq!(app.n_at("a", At::Version(1)), Ok(Some(0)));
    app.wait(2 * 86_400);
    app.wait(10);
    assert!(!app.cluster.nodes[&NodeId(1)].1.0.contains_key(&head));
    assert_eq!(app.n_at("a", At::Version(1)), Err(Code::NotRetained));
    let again = app.set("a", 7);
    assert_eq!(app.n_at("a", At::Time(again.updated_ms - 1)), Ok(None));
    assert_eq!(app.n_at("a", At::Version(1)), Err(Code::NotRetained));
}

#[test]
fn a_delete_keeps_the_spent_amounts_and_the_timers() {
    let mut app = with_history(DAY_MS);
    app.commit(
        "b",
        json!({"reserve": [{"holder": "campaign/a", "resource": "budget", "amount": 4}]}),
    );
    app.commit("b", json!({"confirm": [{"reservation": 1}]}));
    app.commit("a", json!({"timers": [{"name": "ring", "afterSeconds": 900}]}));
    app.wait(0);
    let version = app.commit("a", json!({"delete": true})).version;
    let Ok(HistoryResponse::Removed(removed)) = app.retained("a", HistoryQuery::Removed { version }) else {
        panic!()
    };
    assert_eq!(
        (removed.spent, removed.timers.is_some()),
        (vec![("budget".to_owned(), 4)], true)
    );
    assert!(app.timeline("b")[0].event.side_effects.reservations);
}

#[test]
fn a_timeline_has_calls_failures_refusals_timers_and_the_expiry() {
    let mut app = with_history(DAY_MS);
    let request = app.call("a", "add");
    for attempt in 1..=7 {
        let task = app.task();
        app.submit(&task, vec![Outcome::Failed(format!("error {attempt}"))]);
        app.wait(1);
    }
    let mut result = send("b", &["ask"]);
    (result["patch"], result["timers"]) = (json!({"n": 1}), json!([{"name": "ring", "afterSeconds": 60}]));
    result["ttlSeconds"] = 600.into();
    let (commit, reply) = (commit(result), Some(Bytes::from(format!("\"{}\"", "r".repeat(5_000)))));
    app.handle(Outcome::Done { commit, reply });
    app.handle(Outcome::Refused("no stock".into()));
    app.handle(done(json!({"patch": {"n": 0}})));
    app.wait(60);
    app.handle(done(json!({})));
    app.wait(600);
    let mut expected = Vec::from_iter((1..=FAILURES_MAX).map(|n| format!("- handler add failed error {n}")));
    let rest = [
        "2 handler add applied",
        "- message refused applied",
        "3 handler declined applied",
        "- handler ring applied",
        "4 expiry expire applied",
    ];
    expected.extend(rest.map(str::to_owned));
    assert_eq!(app.story("a"), expected);
    assert_eq!(app.story("b"), ["- handler ask refused no stock"]);

    let timeline = app.timeline("a");
    let [.., handled, _, _, rung, _] = &Vec::from_iter(timeline.iter().map(|entry| &entry.event))[..] else {
        panic!()
    };
    assert!(matches!(&handled.source, EventSource::Request { id, user: Some(_) } if *id == request));
    assert_eq!((handled.failures, handled.last_error.as_deref()), (7, Some("error 7")));
    assert!(
        handled
            .reply
            .as_ref()
            .is_some_and(|reply| reply.bytes == 5_002 && !reply.is_complete())
    );
    assert!(matches!(&rung.source, EventSource::Timer { name, .. } if name == "ring"));
    let (from, session, number) = (
        Position::new("campaign", "a"),
        handled.sent[0].session,
        handled.sent[0].number,
    );
    assert_eq!(
        app.timeline("b")[0].event.source,
        EventSource::Message { from, session, number }
    );
}

#[test]
fn an_event_lists_a_bounded_number_of_its_messages() {
    let mut app = with_history(DAY_MS);
    app.commit("a", send("b", &["count"; 40]));
    let event = app.timeline("a").remove(0).event;
    assert_eq!((event.sent.len(), event.sent_total), (SENT_MAX, 40));
    assert!(event.side_effects.messages);
}

#[test]
fn a_stream_has_every_version_from_memory_and_from_rows() {
    for is_behind in [false, true] {
        let mut app = with_history(DAY_MS);
        (1..=20).for_each(|n| drop(app.set("a", n)));
        app.commit("a", send("b", &["count"; 5]));
        app.wait(0);
        if is_behind {
            app.forget_recent_changes();
        }
        let batches = app.stream(&mut from_start(), 2);
        let has_delivery = |batch: &Vec<VersionChange>| batch.iter().filter(|item| item.change.key == "b").count() >= 5;
        assert!(
            batches.iter().any(has_delivery),
            "the versions of one place stay together"
        );
        let mut found = brief(batches);
        found.sort_by(|a, b| a.0.cmp(&b.0));
        let all = |key: &'static str, last: u64| (1..=last).map(move |v| (key.to_owned(), v, v.checked_sub(2), false));
        assert_eq!(found, Vec::from_iter(all("a", 22).chain(all("b", 6))));
    }
}

#[test]
fn a_reader_is_told_of_each_gap_with_or_without_history() {
    for (keeps, is_behind) in [(false, false), (false, true), (true, false), (true, true)] {
        let (mut app, mut cursor) = (App::with(Cluster::with(1, true), SCHEMA), from_start());
        if keeps {
            app.keep(Some(HistoryLimit::new(DAY_MS, None)));
        }
        app.stream(&mut cursor, 1);
        app.set("a", 1);
        let old = keeps.then_some(0);
        assert_eq!(brief(app.stream(&mut cursor, 1)), [("a".to_owned(), 2, old, false)]);
        (2..=4).for_each(|n| drop(app.set("a", n)));
        app.erase("a");
        app.set("a", 5);
        if is_behind {
            app.forget_recent_changes();
        }
        let mut found = brief(app.stream(&mut cursor, 1));
        found.dedup_by_key(|(_, version, ..)| *version);
        let expected = match keeps {
            true => vec![("a".to_owned(), 5, None, true), ("a".to_owned(), 6, Some(4), false)],
            false => vec![("a".to_owned(), 6, None, true)],
        };
        assert_eq!(found, expected, "{keeps} {is_behind}");
    }
}

#[test]
fn many_messages_for_a_large_document_fit_the_answers_of_a_stream() {
    let mut app = with_history(DAY_MS);
    app.commit("b", json!({"put": {"text": "x".repeat(900_000)}}));
    app.commit("a", send("b", &["count"; 8]));
    app.cluster.run(400);
    assert_eq!(app.n("b"), 8);
    let versions = brief(app.stream(&mut from_start(), 512)).into_iter();
    assert_eq!(versions.filter(|(key, .., is_gap)| key == "b" && !is_gap).count(), 10);
}
