//! Jobs. An entity remembers the jobs that have changed it, and the directory numbers their pages.
use super::case::{Case, case};
use super::cluster::cluster;
use super::replica::Replica;
use super::shop::{FORGOTTEN_MS, at, shop};
use crate::command::Command;
use crate::directory::DirectoryCommand;
use crate::directory::jobs::JobCommand;
use isx_protocol::commit::Commit;
use isx_protocol::id::{OpId, RequestId};
use isx_protocol::job::Edit;
use isx_protocol::job::{Batch, Cursor, Item, Job, JobAction, Plan, Report, Task};
use isx_protocol::op::OpState;

fn increment() -> Task {
    Task::Change(Vec::new(), Edit::Commit(Commit::new().inc("n", 1)))
}

pub(super) fn batches() -> Vec<Case> {
    let start = shop();
    let batch = |started_ms| {
        Command::Job(Box::new(Batch {
            task: increment(),
            items: vec![Item::new(at("x"))],
            id: RequestId::of_job(OpId(1), started_ms),
            user: "admin".into(),
            started_ms,
            is_dry_run: false,
        }))
    };
    let started_ms = start.wall_ms;
    vec![
        case("a batch of a job", &start, batch(started_ms))
            .after("a new entity", Replica::recreate)
            .after("a long time and many newer writes", |r| {
                r.wait(FORGOTTEN_MS);
                r.displace_requests();
            })
            .after("many later jobs", |r| {
                (1..40).for_each(|later| r.run(batch(started_ms + later)))
            }),
    ]
}

pub(super) fn directory() -> Vec<Case> {
    let command = |command| Command::Directory(DirectoryCommand::Job(command));
    let job = Job {
        id: OpId(0),
        kind: "commit".into(),
        object: "shop/*".into(),
        by: "admin".into(),
        request: RequestId(7),
        started_ms: 0,
        ended_ms: 0,
        state: OpState::Running,
        stopping: None,
        rate: 1,
        expected: 0,
        cursor: Cursor::default(),
        pages: 0,
        tally: Default::default(),
        detail: String::new(),
    };
    let plan = Plan {
        task: increment(),
        passes: Vec::new(),
        without_history: Vec::new(),
    };
    let starting = command(JobCommand::Start {
        job: Box::new(job),
        plan: Box::new(plan),
    });
    let start = cluster();
    let running = start.with(starting.clone());
    let job = running.directory().jobs.all().next().unwrap().id;
    let control = |action| command(JobCommand::Control { job, action });
    let advance = |pages, next| {
        command(JobCommand::Advance {
            job,
            pages,
            report: Box::new(Report {
                next,
                ..Report::default()
            }),
            failure: None,
        })
    };
    let page = || advance(0, Some(Cursor::default()));
    let finish = |r: &mut Replica| r.run(advance(r.directory().jobs.get(job).unwrap().0.pages, None));
    vec![
        case("start a job", &start, starting).after("its end", finish),
        case("pause a job", &running, control(JobAction::Pause))
            .superseded_by("its end", finish)
            .superseded_by("its cancellation", |r| r.run(control(JobAction::Cancel))),
        case("a page of a job", &running, page())
            .superseded_by("its end", finish)
            .after("the next page", |r| r.run(advance(1, Some(Cursor::default())))),
    ]
}
