//! Jobs on one node: pages, controls, rights, and what a split or a drop does to them.
use super::handlers::commit;
use super::*;
use isx_protocol::id::OpId;
use isx_protocol::job::Edit;
use isx_protocol::job::{Job, JobAction, JobRequest, JobResponse, Listed, Selection, Verdict, Work};
use isx_protocol::op::OpState;
use isx_protocol::operator::Order;
use isx_protocol::quota::{HistoryLimit, QuotaChange};
use isx_protocol::request::ListContent;
use serde_json::{Value, json};

impl Cluster {
    pub(super) fn ask_as_admin(&mut self, user: &str, request: Request) -> Response {
        self.ask_of(
            Principal {
                from: None,
                name: user.into(),
                role: Role::Admin,
            },
            1,
            request,
        )
    }

    pub(super) fn keep_history(&mut self, service: &str) {
        let (service, limit) = (service.to_owned(), Some(HistoryLimit::new(86_400_000, None)));
        let (order, id) = (
            Order::SetQuota(QuotaChange::History { service, limit }),
            self.fresh_id(0),
        );
        assert_eq!(
            self.ask(
                1,
                Request::Order {
                    order,
                    id,
                    dry_run: false
                }
            ),
            Response::Asked
        );
        self.run(60);
    }

    fn about_job(&mut self, request: JobRequest) -> Result<(Job, Vec<Listed>), Code> {
        match &self.ask(1, Request::Job(Box::new(request))) {
            Response::Job(response) if let JobResponse::Job(job, listed) = &**response => {
                Ok((job.clone(), listed.clone()))
            }
            Response::Error(error) => Err(error.code),
            other => panic!("{other:?}"),
        }
    }

    pub(super) fn start_job(&mut self, work: Work, rate: u32) -> OpId {
        let id = self.fresh_id(0);
        self.about_job(JobRequest::Start {
            work,
            rate,
            expected: 0,
            id,
        })
        .unwrap()
        .0
        .id
    }

    fn control(&mut self, job: OpId, action: JobAction) -> Result<(), Code> {
        let id = self.fresh_id(0);
        self.about_job(JobRequest::Control {
            job,
            action,
            is_admin: false,
            id,
        })
        .map(drop)
    }

    fn job(&self, job: OpId) -> &Job {
        self.directory().jobs.get(job).unwrap().0
    }

    pub(super) fn finish_job(&mut self, job: OpId) -> (Job, Vec<Listed>) {
        self.wait_for(|cluster| cluster.job(job).state.is_over());
        self.about_job(JobRequest::Show { job, skip: Some(0) }).unwrap()
    }

    /// The field `n` of each campaign, in the order of their keys.
    fn numbers(&mut self) -> Vec<i64> {
        let (mut from, mut all) = (Some(Position::new("campaign", "")), Vec::new());
        while let Some(start) = from {
            let list = Request::List {
                from: start,
                to: Position::end_of("campaign"),
                limit: 1_000,
                content: ListContent::Documents,
            };
            let Response::Listed { items, next } = self.ask(1, list) else {
                panic!()
            };
            all.extend(items.iter().map(|item| {
                serde_json::from_slice::<Value>(&item.document).unwrap()["n"]
                    .as_i64()
                    .unwrap()
            }));
            from = next;
        }
        all
    }
}

fn counters(count: i64) -> Cluster {
    let mut cluster = Cluster::conducted(1);
    cluster.keep_history("campaign");
    cluster.write_all("campaign", (0..count).map(|n| (format!("c-{n:02}"), json!({"n": n}))));
    cluster
}

fn add_100(selection: Selection) -> Work {
    Work::Change(
        selection,
        Edit::Commit(commit(json!({"ops": [{"op": "inc", "path": "n", "value": 100}]}))),
    )
}

#[test]
fn each_match_changes_once_through_a_pause_and_a_split_and_one_undo_takes_it_back() {
    let mut cluster = counters(40);
    let job = cluster.start_job(add_100(Selection::new("campaign").filter("n >= 10")), 40);
    cluster.wait_for(|cluster| cluster.job(job).tally.count(Verdict::is_write) > 4);
    cluster.control(job, JobAction::Pause).unwrap();
    cluster.wait_for(|cluster| cluster.job(job).state == OpState::Paused);
    let paused = cluster.numbers();
    assert_eq!(paused[39], 39);
    cluster.split_service("campaign", "c-30");
    assert_eq!(cluster.numbers(), paused);
    cluster.control(job, JobAction::Resume).unwrap();
    let (ended, listed) = cluster.finish_job(job);
    assert_eq!(
        (
            ended.state,
            ended.tally.scanned,
            ended.tally.count(Verdict::is_write),
            listed
        ),
        (OpState::Done, 40, 30, vec![])
    );
    assert_eq!(cluster.numbers(), Vec::from_iter((0..10).chain(110..140)));
    assert_eq!(cluster.control(job, JobAction::Pause), Err(Code::OpIsOver));

    let later = cluster.start_job(add_100(Selection::new("campaign").prefix("c-0")), 0);
    cluster.finish_job(later);
    let undo = cluster.start_job(Work::UndoJob(job), 0);
    assert_eq!(cluster.finish_job(undo).0.tally.count(Verdict::is_write), 30);
    assert_eq!(cluster.numbers(), Vec::from_iter((100..110).chain(10..40)));
}

#[test]
fn a_cancelled_job_counts_exactly_what_it_has_changed() {
    let mut cluster = counters(40);
    let job = cluster.start_job(add_100(Selection::new("campaign")), 40);
    cluster.wait_for(|cluster| cluster.job(job).pages > 2);
    cluster.control(job, JobAction::Cancel).unwrap();
    let (ended, _) = cluster.finish_job(job);
    cluster.run(100);
    let changed = cluster.numbers().iter().filter(|n| **n >= 100).count() as u64;
    assert_eq!(
        (ended.state, ended.tally.count(Verdict::is_write)),
        (OpState::Cancelled, changed)
    );
    assert!(changed < 40);
}

#[test]
fn a_job_keeps_its_rate_and_obeys_a_later_schema() {
    let mut cluster = counters(40);
    let job = cluster.start_job(add_100(Selection::new("campaign")), 4);
    cluster.apply_schemas(&["service = 'campaign'\nfields.n = { type = 'integer', max = 137 }"]);
    let (ended, listed) = cluster.finish_job(job);
    assert!(ended.ended_ms - ended.started_ms >= 9_000, "{ended:?}");
    let listed = Vec::from_iter(listed.iter().map(|listed| (listed.entity.to_string(), listed.verdict)));
    assert_eq!(
        listed,
        ["campaign/c-38", "campaign/c-39"].map(|name| (name.to_owned(), Verdict::Refused))
    );
}

#[test]
fn a_retried_start_finds_its_job() {
    let mut cluster = counters(3);
    let start = |prefix: &str| JobRequest::Start {
        work: add_100(Selection::new("campaign").prefix(prefix)),
        rate: 0,
        expected: 0,
        id: RequestId(1 << 8),
    };
    let job = cluster.about_job(start("c")).unwrap().0.id;
    cluster.finish_job(job);
    assert_eq!(cluster.about_job(start("c")).unwrap().0.id, job);
    assert_eq!(cluster.about_job(start("d")), Err(Code::RequestIdReused));
    assert_eq!(cluster.numbers(), [100, 101, 102]);
}
