//! Timers that a leader has found due.
use super::case::{Case, case};
use super::handlers::{call_with_deadline, started, turn};
use super::messages::letters;
use super::replica::Replica;
use super::shop::{SCHEMA, schema, shop};
use crate::command::Command;
use crate::entity::timers::{schedule, timer};
use isx_protocol::activity::Body;
use isx_protocol::codec;
use isx_protocol::commit::Commit;
use isx_protocol::key::{RowKind, split_row_key};
use isx_protocol::request::Change;
use isx_protocol::shard_clock::ShardClock;
use isx_protocol::timer::{Schedule, Timer};
use isx_protocol::workflow::Then;

/// The command for the shard's only timer, apart from that of expired requests.
pub(super) fn due(replica: &Replica) -> Command {
    let timers = replica.rows.0.iter().filter_map(|(row, value)| {
        let (entity, _, what) = split_row_key(row).filter(|(_, kind, _)| *kind == RowKind::Timer as u8)?;
        let due_ms = codec::decode(value).unwrap();
        Some(timer::Timer { entity, what, due_ms })
    });
    let [timer] = Vec::from_iter(timers.filter(|timer| timer.what != timer::of_requests()))
        .try_into()
        .unwrap();
    match timer::name(&timer.what) {
        Some((_, true)) => Command::Tick(vec![
            schedule::plan(timer, replica.wall_ms, &mut None, &replica.rows).unwrap(),
        ]),
        _ => Command::Due(vec![timer]),
    }
}

fn set(replica: &mut Replica, schedule: Schedule, action: &str) {
    let timer = Timer::new("t", schedule).sending(action, "{}");
    replica.write(Change::Commit(Commit::new().set_timer(timer)));
}

/// A timer that `set` makes due in a second, and that a second `set` replaces.
fn one_shot(name: &str, set: impl Fn(&mut Replica)) -> Case {
    let set_and_wait = |r: &mut Replica| {
        set(r);
        r.wait(1_000);
    };
    let start = shop().then(set_and_wait);
    case(name, &start, due(&start))
        .superseded_by("a new timer that is due", set_and_wait)
        .behind("a clock that went back", |r| {
            (r.state.clock, r.wall_ms) = (ShardClock::new(1_000), r.wall_ms - 1_000);
        })
}

pub(super) fn shard_clock() -> Vec<Case> {
    let (document, ttl_ms) = (|| "{}".into(), 1_000);
    let put_for = |r: &mut Replica| {
        let document = document();
        r.write(Change::PutFor { document, ttl_ms });
    };
    let reserve = Body::Reserve {
        operation: 1,
        resource: "stock".into(),
        amount: 1,
        ttl_ms,
    };
    let mut reserved = shop().then(|r| r.run(letters(r, 1, 1, &[reserve])));
    let mut called = shop().then(|r| r.write(call_with_deadline(ttl_ms)));
    reserved.wait(ttl_ms);
    called.wait(ttl_ms);
    vec![
        one_shot("expiry", put_for).superseded_by("a new entity", Replica::recreate),
        one_shot("delay", |r| set(r, Schedule::After(1_000), "count")).superseded_by("a new entity", Replica::recreate),
        case("reservation's expiry", &reserved, due(&reserved)).superseded_by("its confirmation", |r| {
            r.run(letters(r, 1, 2, &[Body::Confirm { operation: 1 }]));
        }),
        case("call's deadline", &called, due(&called)).after("another call", |r| r.write(call_with_deadline(1))),
    ]
}

pub(super) fn wall_clock() -> Vec<Case> {
    let alarm_ms = shop().wall_ms + 1_000;
    let hourly = || Schedule::cron("0 * * * *", "UTC");
    let unscheduled = shop().then(|r| set(r, hourly(), "count"));
    let scheduled = unscheduled.with(due(&unscheduled)).then(|r| r.wait(3_600_000));
    let declared = shop().then(|r| {
        r.run(schema(
            2,
            &format!("{SCHEMA}timer.t = {{ cron = '0 * * * *', call = 'count' }}"),
        ));
        r.put(r#"{"n":1}"#);
        r.run(due(r));
        r.wait(3_600_000);
    });
    let asleep = started().then(|r| {
        r.write(turn(r, None, Then::Suspend(Some(r.wall_ms + 1_000))));
        r.wait(1_000);
    });
    vec![
        one_shot("alarm", |r| set(r, Schedule::At(r.wall_ms + 1_000), "count"))
            .superseded_by("a new entity", Replica::recreate)
            .superseded_by("another action at the same time", |r| {
                set(r, Schedule::At(alarm_ms), "work")
            }),
        case("declared timer", &declared, due(&declared)).refused_behind(
            "a schema without it",
            |r| r.run(schema(3, SCHEMA)),
            Replica::document,
        ),
        case("first tick", &unscheduled, due(&unscheduled)).superseded_by("another schedule", |r| {
            set(r, Schedule::cron("30 0 * * *", "UTC"), "count")
        }),
        case("tick", &scheduled, due(&scheduled)).after("the next tick", |r| {
            r.wait(3_600_000);
            r.run(due(r));
        }),
        case("end of a run's sleep", &asleep, due(&asleep)).after("the next sleep", |r| {
            r.write(turn(r, Some("slept"), Then::Suspend(Some(r.wall_ms + 1_000))));
            r.wait(1_000);
        }),
    ]
}
