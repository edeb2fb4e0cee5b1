//! Named timers, schedules, and the shard's clock across leaders.
use super::handlers::{App, commit, done};
use super::*;
use isx_protocol::inbox::Origin;
use isx_protocol::key::RowKind;
use isx_protocol::units::{instant_text, parse_instant};
use serde_json::{Value, json};

const SCHEMA: &str = r#"
service = "campaign"
fields.n = { type = "integer", default = 0 }
fields.budget = { type = "integer", default = 10 }
fields.ends.type = "timestamp"
pool.budget = {}
accept = [{ call = "count", from = "campaign", ops = [{ op = "inc", path = "n", value = 1 }], reset = ["budget"] }]
handler.ring = {}
timer.end = { at = "ends", call = "count" }
"#;
const DAY_MS: u64 = 86_400_000;

fn counting(mut timer: Value) -> Value {
    (timer["name"], timer["action"]) = (json!("t"), json!("count"));
    json!({"timers": [timer]})
}

impl App {
    fn one_node() -> Self {
        Self::with(Cluster::with(1, true), SCHEMA)
    }

    fn wall_ms(&self) -> u64 {
        self.cluster.clock().wall_ms
    }

    /// The node does nothing until then.
    fn skip_to(&mut self, wall_ms: u64) {
        self.cluster.now = self.cluster.now.max(Time(wall_ms * 1_000_000));
        self.cluster.run(4);
    }

    fn next_ticks(&mut self, key: &str) -> Vec<(String, Option<u64>)> {
        self.view(key)
            .timers
            .into_iter()
            .map(|view| (view.timer.name, view.next_ms))
            .collect()
    }
}

#[test]
fn a_timer_fires_once_and_never_early() {
    for is_delay in [true, false] {
        let mut app = App::one_node();
        let due_ms = app.wall_ms() + 60_000;
        app.commit(
            "a",
            counting(if is_delay {
                json!({"afterSeconds": 60})
            } else {
                json!({"at": instant_text(due_ms)})
            }),
        );
        assert!(app.next_ticks("a")[0].1.unwrap().abs_diff(due_ms) < 5);
        app.check_backup();
        app.skip_to(due_ms - 200);
        assert_eq!(app.n("a"), 0, "a timer fired early");
        app.cluster.run(8);
        assert_eq!(app.n("a"), 1);
        app.skip_to(due_ms + DAY_MS);
        assert_eq!(
            (app.n("a"), app.rows_of(&[RowKind::Timer, RowKind::Queued])),
            (1, 0),
            "a timer fired twice"
        );
    }
}

#[test]
fn timers_are_replaced_cancelled_and_deleted_with_their_entity() {
    let mut app = App::one_node();
    let start_ms = app.wall_ms();
    app.commit("c", json!({"put": {}}));
    for key in ["a", "b", "c"] {
        app.commit(key, counting(json!({"afterSeconds": 10})));
    }
    app.commit("a", counting(json!({"at": instant_text(start_ms + 100_000)})));
    app.commit("b", json!({"cancelTimers": ["t", "unknown"]}));
    app.commit("c", json!({"delete": true}));
    app.commit("c", json!({"put": {}}));
    app.skip_to(start_ms + 50_000);
    assert_eq!(["a", "b", "c"].map(|key| app.n(key)), [0, 0, 0]);
    app.skip_to(start_ms + 100_000);
    assert_eq!(["a", "b", "c"].map(|key| app.n(key)), [1, 0, 0]);
}

#[test]
fn a_timer_that_cannot_work_is_refused() {
    let mut app = App::one_node();
    let many = Value::from_iter((0..33).map(|n| json!({"name": format!("t{n}"), "action": "ring", "afterSeconds": 9})));
    for (timers, problem) in [
        (json!([{"name": "unknown", "afterSeconds": 1}]), "neither a handler"),
        (
            json!([{"name": "end", "action": "ring", "afterSeconds": 1}]),
            "the schema sets",
        ),
        (
            json!([{"name": "ring", "cron": "@daily", "zone": "Berlin"}]),
            "not a time zone",
        ),
        (many, "32 timers"),
    ] {
        let answer = app.write("a", Change::Commit(commit(json!({"timers": timers}))));
        assert!(
            matches!(&answer, Response::Error(error) if error.text.contains(problem)),
            "{answer:?}"
        );
    }
    let answer = app.try_schema(&format!("{SCHEMA}timer.ring.cron = '61 * * * *'"), 1);
    assert!(
        matches!(&answer, Response::Error(error) if error.text.contains("timer.ring")),
        "{answer:?}"
    );
}

#[test]
fn a_restored_schedule_keeps_its_spelling_and_must_have_a_tick() {
    let mut app = App::one_node();
    let mut restore = |cron: &str| {
        let new = commit(json!({"timers": [{"name": "ring", "cron": cron}]}));
        let timer = new.timers().next().unwrap().clone();
        let restoring = commit(json!({"put": {}})).restore_timer(timer, false);
        app.write("a", Change::Commit(restoring))
    };
    let answer = restore("0 0 30 2 *");
    assert!(
        matches!(&answer, Response::Error(error) if error.text.contains("never fires")),
        "{answer:?}"
    );
    let answer = restore("*/90 * * * *");
    assert!(matches!(answer, Response::Written(_)), "{answer:?}");
}

#[test]
fn a_declared_timer_follows_its_field_and_resets_a_pool() {
    let mut app = App::one_node();
    let reserve = json!({"reserve": [{"holder": "campaign/a", "resource": "budget", "amount": 10}]});
    let start_ms = app.wall_ms();
    app.commit("b", reserve.clone());
    app.commit("b", json!({"confirm": [{"reservation": 1}]}));
    for after_ms in [10_000, 100_000] {
        app.commit("a", json!({"patch": {"ends": instant_text(start_ms + after_ms)}}));
    }
    app.skip_to(start_ms + 50_000);
    assert_eq!(
        (app.n("a"), app.next_ticks("a")),
        (0, vec![("end".into(), Some(start_ms + 100_000))])
    );
    app.skip_to(start_ms + 100_000);
    app.set_schema(&format!("{SCHEMA}# another revision"), 1);
    app.commit("a", json!({"patch": {}}));
    app.cluster.run(10);
    assert_eq!((app.n("a"), app.next_ticks("a")), (1, vec![]));
    app.commit("b", reserve);
    let Response::Reservations(found) = app.cluster.ask(
        1,
        Request::Reservations {
            service: "campaign".into(),
            key: "b".into(),
            numbers: vec![2],
        },
    ) else {
        panic!()
    };
    assert_eq!(found.items[0].to_json()["state"], "tentative");
}

#[test]
fn a_declared_schedule_follows_the_schema() {
    let hourly = |minute: u32| format!("{SCHEMA}timer.count.cron = '{minute} * * * *'");
    let mut app = App::with(Cluster::with(1, true), &hourly(10));
    app.set_schema(&hourly(20), 1);
    app.skip_to(600_000);
    assert_eq!(
        (app.n("a"), app.next_ticks("a")),
        (0, vec![("count".into(), Some(1_200_000))])
    );
    app.skip_to(1_200_000);
    app.set_schema(SCHEMA, 2);
    app.skip_to(DAY_MS);
    assert_eq!((app.n("a"), app.rows_of(&[RowKind::Timer, RowKind::Queued])), (1, 0));
}

/// 02:30 in Berlin on each day of 2027, in UTC. Summer time lasts from day 86 to day 303.
fn ticks_of_2027() -> Vec<u64> {
    let start_ms = parse_instant("2027-01-01T00:00:00Z").unwrap();
    let minutes = |day| match day {
        // 02:30 does not exist, so it fires at 03:00.
        86 => 60,
        // On day 303 it fires the first time that the clock shows 02:30.
        87..=303 => 30,
        _ => 90,
    };
    (0..365)
        .map(|day| start_ms + day * DAY_MS + minutes(day) * 60_000)
        .collect()
}

#[test]
fn schedules_are_right_over_a_year_with_outages_and_daylight_saving() {
    let ticks = ticks_of_2027();
    // The node is down at these ticks, and for five hours after the last of each range.
    let outages = [10..=10, 84..=88, 200..=230, 302..=302];
    let is_down = |day: usize| outages.iter().any(|days| days.contains(&day));
    for missed in ["once", "all", "skip"] {
        let mut app = App::one_node();
        app.skip_to(ticks[0] - 3_600_000);
        app.commit(
            "a",
            json!({"timers": [{"name": "ring", "cron": "30 2 * * *", "zone": "Europe/Berlin", "missed": missed}]}),
        );
        let (mut fired, mut expected) = (Vec::new(), Vec::new());
        for (day, &tick_ms) in ticks.iter().enumerate() {
            let starts_outage = outages.iter().any(|days| *days.start() == day);
            expected.extend((!is_down(day) || missed == "all" || missed == "once" && starts_outage).then_some(tick_ms));
            if is_down(day) && is_down(day + 1) {
                continue;
            }
            if is_down(day) {
                app.skip_to(tick_ms + 5 * 3_600_000);
                app.cluster.run(40);
            } else {
                app.skip_to(tick_ms - 200);
                app.cluster.run(8);
            }
            for task in app.tasks() {
                for message in &task.messages {
                    let Origin::Timer { due_ms, .. } = message.origin else {
                        panic!()
                    };
                    assert!(
                        message.queued_ms >= due_ms && (is_down(day) || message.queued_ms < due_ms + 100),
                        "day {day}"
                    );
                    fired.push(due_ms);
                }
                app.submit(&task, vec![done(json!({})); task.messages.len()]);
            }
            if day == 303 {
                app.skip_to(tick_ms + 3_600_000);
            }
        }
        assert_eq!(fired, expected, "{missed}");
    }
}

#[test]
fn a_timer_keeps_its_time_while_leaders_change() {
    let mut app = App::with(Cluster::with(3, true), SCHEMA);
    let due_ms = app.wall_ms() + 30_000;
    app.commit("a", counting(json!({"afterSeconds": 30})));
    app.commit("b", json!({"ttlSeconds": 30}));
    for round in 0..5 {
        app.cluster.run(200);
        let (_, leader) = app.cluster.map_of(1).leader(ShardId(1)).unwrap();
        let answer = app.cluster.ask(
            1,
            Request::TransferLeader {
                shard: ShardId(1),
                to: NodeId(leader.0 % 3 + 1),
                dry_run: false,
            },
        );
        assert_eq!(answer, Response::Asked, "{round}");
    }
    app.cluster.run((due_ms - 200 - app.wall_ms()) / 25);
    assert_eq!((app.n("a"), app.get("b").is_some()), (0, true), "the clock ran ahead");
    app.cluster.run(20);
    assert_eq!((app.n("a"), app.get("b")), (1, None), "the clock fell behind");
}

const PAST: &str = "1970-01-01T00:00:01Z";

#[test]
fn a_timer_that_has_fired_stays_fired_through_schema_changes() {
    let mut app = App::one_node();
    app.commit("a", json!({"patch": {"ends": PAST}}));
    app.cluster.run(4);
    assert_eq!(app.n("a"), 1);
    let rule = r#"timer.end = { at = "ends", call = "count" }"#;
    for (version, changed) in (1..).zip([
        r#"timer.end = { at = "ends", call = "count", params.x = 1 }"#,
        r#"timer.other = { cron = "@yearly", call = "count" }"#,
        rule,
        r#"timer.renamed = { at = "ends", call = "count" }"#,
        "",
        rule,
    ]) {
        app.set_schema(&SCHEMA.replace(rule, changed), version);
        app.commit("a", json!({"patch": {"budget": version}}));
        app.cluster.run(4);
        assert_eq!(app.n("a"), 1, "{changed}");
    }
    app.commit("a", json!({"patch": {"ends": "1970-01-01T00:00:02Z"}}));
    app.cluster.run(4);
    assert_eq!(app.n("a"), 2);
}

#[test]
fn a_removed_timer_stands_in_for_one_new_timer_with_its_message() {
    let mut app = App::one_node();
    app.commit("a", json!({"patch": {"ends": PAST}}));
    app.cluster.run(4);
    let rule = |name: &str, params: &str| format!("timer.{name} = {{ at = 'ends', call = 'ring'{params} }}\n");
    let steps = [
        (rule("end", ", params.x = 1"), 1),
        (rule("renamed", ", params.x = 1"), 1),
        (rule("first", ", params.x = 1") + &rule("second", ", params.x = 1"), 2),
        (rule("other", ", params.x = 2"), 3),
        (rule("end", ""), 3),
    ];
    for (version, (rules, fired)) in (1..).zip(steps) {
        app.set_schema(
            &SCHEMA.replace(r#"timer.end = { at = "ends", call = "count" }"#, &rules),
            version,
        );
        app.cluster.run(200);
        assert_eq!(app.n("a") + app.queued("a").len() as i64, fired, "{rules}");
    }
}

#[test]
fn a_pending_timer_keeps_its_time_and_takes_the_new_settings() {
    let mut app = App::one_node();
    let due_ms = app.wall_ms() + 60_000;
    app.commit("a", json!({"patch": {"ends": instant_text(due_ms)}}));
    app.set_schema(
        &SCHEMA.replace(r#"at = "ends", call = "count""#, r#"at = "ends", call = "ring""#),
        1,
    );
    assert_eq!(app.next_ticks("a"), [("end".to_owned(), Some(due_ms))]);
    app.skip_to(due_ms);
    assert_eq!((app.n("a"), app.queued("a")), (0, vec!["ring".to_owned()]));
}

#[test]
fn a_new_timer_reaches_entities_that_are_not_written() {
    let mut app = App::with(Cluster::with(3, true), &SCHEMA.replace("timer.end", "# timer.end"));
    let keys = ["a", "b", "k", "z"];
    let versions = keys.map(|key| app.commit(key, json!({"put": {"ends": PAST}})).version);
    app.cluster.split("k", 9_000);
    app.set_schema(
        &format!("{SCHEMA}timer.daily = {{ cron = '@yearly', call = 'ring' }}"),
        1,
    );
    app.cluster.run(200);
    assert!(app.cluster.nodes[&NodeId(1)].0.map().policy.unbuilt.is_empty());
    for (key, version) in keys.into_iter().zip(versions) {
        assert_eq!((app.n(key), app.next_ticks(key).len()), (1, 1), "{key}");
        assert_eq!(app.commit(key, json!({"patch": {}})).version, version + 2);
    }
}

#[test]
fn a_restore_sets_the_stage_of_a_declared_timer() {
    let mut app = App::one_node();
    let timer = isx_protocol::timer::Timer::new("end", isx_protocol::timer::Schedule::At(1_000)).sending("count", "{}");
    for (has_fired, n) in [(true, 0), (false, 1)] {
        let restored = commit(json!({"put": {"ends": PAST}})).restore_timer(timer.clone(), has_fired);
        assert!(matches!(app.write("c", Change::Commit(restored)), Response::Written(_)));
        app.cluster.run(4);
        assert_eq!(app.n("c"), n);
    }
}

#[test]
fn a_message_that_puts_the_same_document_removes_the_time_to_live_from_level_3() {
    let schema = "service = 'campaign'\nfields.n.type = 'integer'\naccept = [{ on = 'put', from = 'campaign' }]";
    for (cluster, is_kept) in [(Cluster::at_level(2), false), (Cluster::with(1, true), true)] {
        let mut app = App::with(cluster, schema);
        app.commit("child", json!({"put": {"n": 1}, "ttlSeconds": 60}));
        let puts =
            ["child", "other"].map(|key| json!({"to": format!("campaign/{key}"), "action": "put", "data": {"n": 1}}));
        app.commit("parent", json!({"put": {}, "send": puts}));
        app.cluster.run(100);
        assert_eq!(app.n("other"), 1);
        app.cluster.run(3_000);
        assert_eq!(app.get("child").is_some(), is_kept);
    }
}
