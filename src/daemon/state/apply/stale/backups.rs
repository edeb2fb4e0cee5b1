//! The directory's records of backups, of the collector, and of a standby.
use super::case::{Case, assert_no_effect, case};
use super::cluster::cluster;
use super::orders::ASSIGNMENT;
use super::replica::Replica;
use super::restores::{advance, begin_restore, restore_number, schema_record, step};
use isx_protocol::backup::{BackupCommand, BackupResponse, DirectoryStep, RestorePhase};
use isx_protocol::journal::{FollowStep, Follower};
use isx_protocol::request::Response;
use isx_protocol::standby::StandbyStep;

pub(super) fn records() -> Vec<Case> {
    let record = |cut_ms: u64| {
        let (backup, max_age_ms) = (cut_ms.to_string(), None);
        step(DirectoryStep::Record {
            backup,
            cut_ms,
            max_age_ms,
        })
    };
    let report = |command, destination, error: Option<&str>| {
        let error = error.map(Into::into);
        step(DirectoryStep::Report {
            command,
            destination,
            error,
        })
    };
    let follower_failed = |error: Option<&str>| {
        step(DirectoryStep::FollowerFailed {
            error: error.map(Into::into),
        })
    };
    let max_age = |max_age_ms| step(DirectoryStep::SetMaxAge { max_age_ms });
    let accept = step(DirectoryStep::AddDestination {
        destination: 1,
        id: "a".into(),
    });
    let start = cluster().with(record(1)).with(accept);
    let failures = |r: &Replica| r.directory().backup_failures().count();
    vec![
        case("read the catalog", &start, step(DirectoryStep::Catalog)).inert("it only reads"),
        case("record a backup", &start, record(2)).superseded_by("a newer backup", |r| r.run(record(3))),
        case("report a follower's error", &start, follower_failed(Some("no"))).last_wins(
            "the next report corrects it",
            |r| r.run(follower_failed(None)),
            |r| r.directory().answer_follower(),
        ),
        case("report a failure", &start, report(BackupCommand::Verify, 1, Some("no")))
            .repeats("each copy renews the failure's time", |first, second| {
                failures(first) == failures(second)
            })
            .superseded_by("its destination's removal", |r| {
                r.run(step(DirectoryStep::ForgetDestination { destination: 1 }))
            })
            .last_wins(
                "the next run corrects it",
                |r| r.run(report(BackupCommand::Verify, 1, None)),
                failures,
            ),
        case("backup's maximum age", &start, max_age(1_000)).last_wins(
            ASSIGNMENT,
            |r| r.run(max_age(2_000)),
            |r| r.directory().backup_finding(10_000),
        ),
    ]
}

fn follower(replica: &Replica) -> Follower {
    if let Response::Backup(answer) = replica.directory().answer_follower()
        && let BackupResponse::Follower { follower, .. } = *answer
    {
        return follower;
    }
    panic!("the answer has no collector")
}

pub(super) fn collector() -> Vec<Case> {
    let follow = |follow| step(DirectoryStep::Follow(follow));
    let claim = |r: &Replica, collector: &str| {
        let (collector, after) = (collector.into(), follower(r).reports);
        follow(FollowStep::Claim { collector, after })
    };
    let begin = |previous| {
        let collector = "a".into();
        follow(FollowStep::Begin { collector, previous })
    };
    let report = follow(FollowStep::Report {
        collector: "a".into(),
        lag_ms: None,
        error: Some("no".into()),
        is_leaving: false,
    });
    let (start, take_over) = (cluster(), |r: &mut Replica| r.run(claim(r, "b")));
    let (claimed, stop) = (start.with(claim(&start, "a")), follow(FollowStep::Stop));
    let only_counts = |first: &Replica, second: &Replica| {
        let mut expected = follower(first);
        expected.reports += 1;
        follower(second) == expected
    };
    vec![
        case("show the collector", &claimed, follow(FollowStep::Show)).inert("it only reads"),
        case("claim", &start, claim(&start, "a"))
            .repeats("each copy shows that the collector runs", only_counts)
            .superseded_by("another collector", take_over)
            .after("a stop", |r| r.run(stop.clone())),
        case("begin a recording", &claimed, begin(0))
            .after("a newer recording", |r| r.run(begin(1)))
            .behind("another collector", take_over),
        case("collector's report", &claimed, report)
            .repeats("each copy shows that the collector runs", only_counts)
            .superseded_by("another collector", take_over)
            .superseded_by("a stop", |r| r.run(stop.clone())),
        case("stop the collector", &claimed, stop).last_wins(ASSIGNMENT, take_over, |r| follower(r).collector),
    ]
}

pub(super) fn standby() -> Vec<Case> {
    let start = cluster().then(|r| r.run(begin_restore(r, "a")));
    let restore = restore_number(&start);
    let standby = |inner| {
        let inner = Box::new(inner);
        step(DirectoryStep::Standby { restore, step: inner })
    };
    let attach = standby(StandbyStep::Attach {
        cluster: "source".into(),
        journal: 1,
        ca: None,
        services: Vec::new(),
    });
    let aim = |round| {
        standby(StandbyStep::Aim {
            round,
            is_promotion: false,
        })
    };
    let reach = |round| standby(StandbyStep::Reach { round, time_ms: round });
    let catalog = |round, version| {
        standby(StandbyStep::Catalog {
            round,
            services: Vec::new(),
            schemas: vec![schema_record(version)],
            unbuilt: Vec::new(),
            recheck: false,
            ca: None,
        })
    };
    let (promote, open) = (|| standby(StandbyStep::Promote), || standby(StandbyStep::Open));
    let aimed = start.with(attach.clone()).with(aim(1));
    let whole = aimed.with(reach(1));
    let next_cut = |r: &mut Replica| {
        [aim(3), catalog(3, 2), reach(3)]
            .into_iter()
            .for_each(|step| r.run(step))
    };
    let promotion = |r: &mut Replica| [promote(), open()].into_iter().for_each(|step| r.run(step));
    let new_restore = |r: &mut Replica| r.run(begin_restore(r, "b"));
    let schemas = |r: &Replica| r.directory().schema_records(Some("shop"));
    vec![
        case("show the standby", &whole, standby(StandbyStep::Show)).inert("it only reads"),
        case("attach", &start, attach)
            .after("a cut", next_cut)
            .behind("the restore's end", |r| r.run(advance(restore, RestorePhase::Done)))
            .superseded_by("a new restore", new_restore),
        case("aim", &whole, aim(2))
            .superseded_by("a newer cut", next_cut)
            .behind("the start of a promotion", |r| r.run(promote()))
            .late("for a new restore without a standby", |start, _| {
                let newer = start.then(new_restore);
                let (restore, inner) = (restore_number(&newer), Box::new(StandbyStep::Promote));
                assert_no_effect(newer, &step(DirectoryStep::Standby { restore, step: inner }));
            }),
        case("standby's catalog", &whole, catalog(1, 1))
            .repeats("it always raises the map's version", |first, second| {
                schemas(first) == schemas(second)
            })
            .superseded_by("a newer cut", next_cut)
            .superseded_by("a promotion", promotion)
            .refused_behind("a newer schema in its round", |r| r.run(catalog(1, 2)), schemas),
        case("reach", &aimed, reach(1)).superseded_by("a newer cut", next_cut),
        case("promote a standby", &whole, promote()).after("its opening", |r| r.run(open())),
        case("open a standby", &whole.with(promote()), open())
            .after("the restore's end", |r| r.run(advance(restore, RestorePhase::Done)))
            .behind("a part of a newer cut", |r| {
                r.run(standby(StandbyStep::Aim {
                    round: 2,
                    is_promotion: true,
                }))
            }),
    ]
}
