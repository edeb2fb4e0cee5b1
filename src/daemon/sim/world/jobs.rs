//! S25 JOB: an operator increments the counters of one service with jobs, pauses them and undoes them. Each job changes each counter once.
//!
//! Each request is repeated until it has an answer, so the directory sees duplicates too.
use std::collections::BTreeMap;

use super::World;
use crate::check::{Property, Violation};
use isx_protocol::commit::Commit;
use isx_protocol::error::Code;
use isx_protocol::id::{OpId, RequestId};
use isx_protocol::job::Edit;
use isx_protocol::job::{Job, JobAction, JobRequest, JobResponse, Listed, Selection, Verdict, Work};
use isx_protocol::key::Position;
use isx_protocol::op::OpState;
use isx_protocol::operator::Order;
use isx_protocol::quota::{HistoryLimit, QuotaChange};
use isx_protocol::request::{Change, Condition, ListContent, Request, Response, Write};
use isx_state::time::{Span, Time};

pub(super) const SERVICE: &str = "counter";
const COUNTERS: u8 = 13;
/// The requests of this file have numbers from this one on.
const NUMBERS: u64 = 59 << 40;
const ATTEMPT: Span = Span::millis(400);
const PAUSE: Span = Span::millis(40);

#[derive(Debug, Clone, PartialEq)]
enum Step {
    Create,
    KeepHistory,
    Put(u8),
    Start(Work),
    Follow(OpId),
    Control(OpId, JobAction),
    /// Reads the counters from this position on.
    Check(Position),
    Done,
}

pub(super) struct Jobs {
    step: Step,
    /// Counts the steps. It makes the id and the tag of each request.
    number: u64,
    next_attempt: Time,
    counters: BTreeMap<String, i64>,
    /// The counters before the last job, which an undo brings back.
    before: BTreeMap<String, i64>,
    last: Option<OpId>,
    /// How many counters the present check has seen.
    seen: usize,
    finished: u64,
    violation: Option<Violation>,
    rng: fastrand::Rng,
}

fn key(at: u8) -> String {
    char::from(b'a' + 2 * at).to_string()
}

fn job_request(request: JobRequest) -> Request {
    Request::Job(Box::new(request))
}

impl Jobs {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            step: Step::Create,
            number: NUMBERS,
            next_attempt: Time(0),
            counters: BTreeMap::new(),
            before: BTreeMap::new(),
            last: None,
            seen: 0,
            finished: 0,
            violation: None,
            rng: fastrand::Rng::with_seed(super::stream(seed, 59)),
        }
    }

    fn request(&mut self, replicas: u32) -> Option<Request> {
        let (id, service) = (RequestId(u128::from(self.number) << 8), SERVICE.to_owned());
        Some(match self.step.clone() {
            Step::Create => Request::CreateService {
                name: service,
                replicas,
                cuts: vec![Position::new(SERVICE, "l")],
                dry_run: false,
                id,
            },
            Step::KeepHistory => {
                let limit = Some(HistoryLimit::new(3_000 * 86_400_000, None));
                Request::Order {
                    order: Order::SetQuota(QuotaChange::History { service, limit }),
                    id,
                    dry_run: false,
                }
            }
            Step::Put(at) => Request::write(
                Write {
                    service,
                    key: key(at),
                    id,
                    condition: Condition::IfAbsent,
                    change: Change::Put(r#"{"n":0}"#.into()),
                },
                None,
            ),
            Step::Start(work) => job_request(JobRequest::Start {
                work,
                rate: [10, 20, 60][self.number as usize % 3],
                expected: 0,
                id,
            }),
            Step::Follow(job) => job_request(JobRequest::Show { job, skip: Some(0) }),
            Step::Control(job, action) => job_request(JobRequest::Control {
                job,
                action,
                is_admin: true,
                id,
            }),
            Step::Check(from) => Request::List {
                from,
                to: Position::end_of(SERVICE),
                limit: 100,
                content: ListContent::Documents,
            },
            Step::Done => return None,
        })
    }

    /// The next step, or `None` to repeat this one.
    fn answered(&mut self, response: &Response, is_healed: bool) -> Result<Option<Step>, String> {
        let code = match response {
            Response::Error(error) => Some(error.code),
            _ => None,
        };
        Ok(Some(match (self.step.clone(), response) {
            (Step::Create, _) if matches!(code, None | Some(Code::Exists)) => Step::KeepHistory,
            (Step::KeepHistory, Response::Asked) => Step::Put(0),
            (Step::Put(at), _) if matches!(code, None | Some(Code::Exists)) => {
                self.counters.insert(key(at), 0);
                if at + 1 < COUNTERS {
                    Step::Put(at + 1)
                } else {
                    self.next_job()
                }
            }
            (Step::Control(job, _), _) if matches!(code, None | Some(Code::OpIsOver)) => Step::Follow(job),
            (_, Response::Job(answer)) if let JobResponse::Job(job, listed) = &**answer => match job.state {
                OpState::Done if matches!(self.step, Step::Follow(_)) => self.ended(job, listed)?,
                OpState::Paused => Step::Control(job.id, JobAction::Resume),
                OpState::Running if self.rng.u32(..30) == 0 => Step::Control(job.id, JobAction::Pause),
                OpState::Running | OpState::Done => Step::Follow(job.id),
                _ => return Err(format!("{job:?}")),
            },
            (Step::Check(_), Response::Listed { items, next }) => {
                for item in items {
                    let (found, wanted) = (
                        String::from_utf8_lossy(&item.document),
                        format!(r#"{{"n":{}}}"#, self.counters[&item.key]),
                    );
                    if found != wanted {
                        return Err(format!(
                            "{SERVICE}/{} is {found} after job {}, and not {wanted}",
                            item.key, self.finished
                        ));
                    }
                }
                self.seen += items.len();
                match next {
                    Some(next) => Step::Check(next.clone()),
                    None if self.seen != self.counters.len() => return Err(format!("{} counters are left", self.seen)),
                    None if is_healed => Step::Done,
                    None => self.next_job(),
                }
            }
            _ => return Ok(None),
        }))
    }

    fn next_job(&mut self) -> Step {
        Step::Start(match self.last.filter(|_| self.rng.u32(..3) == 0) {
            Some(job) => Work::UndoJob(job),
            None => Work::Change(
                Selection::new(SERVICE).filter("n >= 0"),
                Edit::Commit(Commit::new().inc("n", 1)),
            ),
        })
    }

    fn ended(&mut self, job: &Job, listed: &[Listed]) -> Result<Step, String> {
        let before = std::mem::replace(&mut self.before, self.counters.clone());
        // A shard that has not heard of the setting yet keeps no history of the first job.
        let is_excused = |listed: &Listed| job.kind == "undo" && listed.verdict == Verdict::Incomplete;
        for (key, count) in &mut self.counters {
            if listed.iter().all(|listed| listed.entity != Position::new(SERVICE, key)) {
                *count = if job.kind == "undo" { before[key] } else { *count + 1 };
            }
        }
        let changed = self
            .counters
            .iter()
            .filter(|(key, count)| self.before[*key] != **count)
            .count() as u64;
        if job.tally.count(Verdict::is_write) != changed || !listed.iter().all(is_excused) {
            return Err(format!("{changed} counters should have changed: {job:?} {listed:?}"));
        }
        (self.last, self.seen, self.finished) = (Some(job.id), 0, self.finished + 1);
        Ok(Step::Check(Position::new(SERVICE, "")))
    }
}

impl World {
    /// Sends the present request if it is due.
    pub(super) fn tend_jobs(&mut self) -> Result<(), Violation> {
        let (now, machines) = (self.schedule.now(), self.machines.len());
        let Some(jobs) = self.jobs.as_mut().filter(|jobs| jobs.step != Step::Done) else {
            return Ok(());
        };
        jobs.violation.take().map_or(Ok(()), Err)?;
        self.schedule.after(PAUSE, super::Event::Jobs);
        if now >= jobs.next_attempt
            && let Some(request) = jobs.request(3.min(machines as u32))
        {
            jobs.next_attempt = now + ATTEMPT;
            let (machine, number) = (jobs.rng.usize(..machines), jobs.number);
            self.send_as_admin(machine, number, request);
        }
        Ok(())
    }

    pub(super) fn continue_jobs(&mut self, tag: u64, response: &Response) {
        let Some(jobs) = self.jobs.as_mut().filter(|jobs| u64::MAX - tag == jobs.number) else {
            return;
        };
        match jobs.answered(response, self.is_healed) {
            Ok(Some(step)) => (jobs.step, jobs.number, jobs.next_attempt) = (step, jobs.number + 1, Time(0)),
            Ok(None) => {}
            Err(text) => jobs.violation = Some(Violation::new(Property::Job, text)),
        }
    }

    /// The job that runs when the faults end must end too.
    pub(super) fn end_jobs(&mut self) -> Result<(), Violation> {
        self.run_until(Property::Job, Span::secs(120), |world| {
            let jobs = world.jobs.as_ref().filter(|jobs| jobs.step != Step::Done)?;
            Some(format!("the operator is still at {:?}", jobs.step))
        })
    }
}
