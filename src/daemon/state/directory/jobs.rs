//! The [jobs](isx_protocol::job) that are open or have ended lately, each with its plan, its cursor and its list.
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::Directory;
use super::rows::{put, remove};
use crate::rows::State;
use isx_protocol::codec::{self, CodecError};
use isx_protocol::error::{Code, WireError};
use isx_protocol::id::{OpId, RequestId};
use isx_protocol::job::{
    Job, JobAction, JobRequest, JobResponse, LISTED_MAX, LISTED_PAGE, Listed, Plan, RATE, Report, Work,
};
use isx_protocol::op::{OP_BYTES_MAX, OpState};
use isx_protocol::request::Response;

pub(super) const TABLE: u8 = b'J';
const OPEN_MAX: usize = 16;
const OPEN_PER_USER_MAX: usize = 8;
const ENDED_MAX: usize = 100;
/// The lists of all ended jobs together. Unit: entities.
const LISTED_TOTAL_MAX: usize = 5 * LISTED_MAX;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum JobCommand {
    /// The directory sets the job's id and start time.
    Start {
        job: Box<Job>,
        plan: Box<Plan>,
    },
    Control {
        job: OpId,
        action: JobAction,
    },
    /// Records the page that follows `pages` others. With a `failure` the job ends.
    Advance {
        job: OpId,
        pages: u64,
        report: Box<Report>,
        failure: Option<String>,
    },
}

/// A row. Those of one job sort in this order, so that a page rewrites only the small first one.
#[derive(Serialize, Deserialize)]
enum Row {
    Job(Box<Job>),
    Plan(OpId, Box<Plan>),
    Listed(OpId, Vec<Listed>),
}

#[derive(Debug, Default, PartialEq, Eq)]
pub struct Jobs {
    jobs: BTreeMap<OpId, Job>,
    plans: BTreeMap<OpId, Plan>,
    /// One list for each row.
    listed: BTreeMap<OpId, Vec<Vec<Listed>>>,
}

fn key(job: OpId, part: usize) -> Vec<u8> {
    [job.0.to_be_bytes(), (part as u64).to_be_bytes()].concat()
}

fn unknown(job: OpId) -> WireError {
    WireError::new(
        Code::NoSuchOp,
        format!("there is no job {job}; the last {ENDED_MAX} are remembered"),
    )
}

impl Jobs {
    pub(super) fn load(&mut self, row: &[u8]) -> Result<(), CodecError> {
        match codec::decode(row)? {
            Row::Job(job) => drop(self.jobs.insert(job.id, *job)),
            Row::Plan(job, plan) => drop(self.plans.insert(job, *plan)),
            Row::Listed(job, listed) => self.listed.entry(job).or_default().push(listed),
        }
        Ok(())
    }

    pub fn all(&self) -> impl Iterator<Item = &Job> {
        self.jobs.values()
    }

    pub fn get(&self, job: OpId) -> Option<(&Job, &Plan)> {
        self.jobs.get(&job).zip(self.plans.get(&job))
    }

    fn listed(&self, job: OpId) -> impl Iterator<Item = &Listed> {
        self.listed.get(&job).into_iter().flatten().flatten()
    }

    fn count_listed(&self, job: OpId) -> usize {
        self.listed.get(&job).into_iter().flatten().map(Vec::len).sum()
    }

    fn store(&mut self, job: Job, state: &mut dyn State) -> Response {
        put(state, TABLE, &key(job.id, 0), &Row::Job(Box::new(job.clone())));
        self.jobs.insert(job.id, job.clone());
        JobResponse::Job(job, Vec::new()).into()
    }

    fn forget_oldest(&mut self, state: &mut dyn State) {
        let (mut ended, mut listed) = (0, 0);
        let mut old = Vec::from_iter(
            self.jobs
                .values()
                .rev()
                .filter(|job| job.state.is_over())
                .map(|job| job.id),
        );
        old.retain(|&job| {
            (ended, listed) = (ended + 1, listed + self.count_listed(job));
            ended > ENDED_MAX || listed > LISTED_TOTAL_MAX
        });
        for job in old {
            _ = (self.jobs.remove(&job), self.plans.remove(&job));
            let rows = 2 + self.listed.remove(&job).map_or(0, |lists| lists.len());
            (0..rows).for_each(|part| remove(state, TABLE, &key(job, part)));
        }
    }
}

impl Directory {
    /// A user with a scope sees only its own jobs.
    fn visible_job(&self, job: OpId, user: &str) -> Result<(&Job, &Plan), WireError> {
        let is_visible = |(job, _): &(&Job, &Plan)| job.by == user || !self.access.scopes.contains_key(user);
        self.jobs.get(job).filter(is_visible).ok_or_else(|| unknown(job))
    }

    /// Why this user's job may not run, or not any more.
    pub fn check_job_rights(&self, plan: &Plan, user: &str) -> Result<(), WireError> {
        self.access.admit(user, None)?;
        match self
            .access
            .scopes
            .get(user)
            .and_then(|scope| Some((scope, plan.outside(scope)?)))
        {
            Some((scope, range)) => Err(WireError::new(
                Code::Forbidden,
                format!("`{user}` is limited to {scope:.300}: {range} is outside that scope"),
            )),
            None => Ok(()),
        }
    }

    fn plan_job(&self, work: &Work, user: &str, now_ms: u64) -> Result<Plan, WireError> {
        let keeps_history = |service: &str| self.quotas.history.contains_key(service);
        let plan = Plan::new(work, &self.map, now_ms, &keeps_history, &|job| {
            self.visible_job(job, user)
        })?;
        self.check_job_rights(&plan, user).map(|()| plan)
    }

    /// The answer to a question about jobs, or the command for a change.
    pub fn judge_job_request(
        &self,
        request: JobRequest,
        user: &str,
        now_ms: u64,
    ) -> Result<Result<JobResponse, JobCommand>, WireError> {
        Ok(match request {
            JobRequest::Plan(work) => Ok(JobResponse::Plan(self.plan_job(&work, user, now_ms)?)),
            JobRequest::List => Ok(JobResponse::Jobs(
                self.jobs
                    .all()
                    .filter(|job| self.visible_job(job.id, user).is_ok())
                    .cloned()
                    .collect(),
            )),
            JobRequest::Show { job, skip } => {
                let listed = skip
                    .into_iter()
                    .flat_map(|skip| self.jobs.listed(job).skip(skip as usize).take(LISTED_PAGE));
                Ok(JobResponse::Job(
                    self.visible_job(job, user)?.0.clone(),
                    listed.cloned().collect(),
                ))
            }
            JobRequest::Control {
                job, action, is_admin, ..
            } => match self.visible_job(job, user)? {
                (known, _) if is_admin || known.by == user => Err(JobCommand::Control { job, action }),
                (known, _) => {
                    return Err(WireError::new(
                        Code::Forbidden,
                        format!("only an admin or `{}` can control {job}", known.by),
                    ));
                }
            },
            JobRequest::Start {
                work: Work::Count(_), ..
            } => return Err(WireError::new(Code::BadRequest, "a count is no job")),
            JobRequest::Start {
                work,
                rate,
                expected,
                id,
            } => {
                self.require_level_4("a job")?;
                let plan = Box::new(self.plan_job(&work, user, now_ms)?);
                let job = Box::new(Job {
                    id: OpId(0),
                    kind: work.kind().to_owned(),
                    object: work.object(),
                    by: user.to_owned(),
                    request: id,
                    started_ms: 0,
                    ended_ms: 0,
                    state: OpState::Running,
                    stopping: None,
                    rate: if rate == 0 { RATE } else { rate },
                    expected,
                    cursor: Default::default(),
                    pages: 0,
                    tally: Default::default(),
                    detail: String::new(),
                });
                Err(JobCommand::Start { job, plan })
            }
        })
    }

    pub(super) fn change_jobs(&mut self, command: &JobCommand, state: &mut dyn State) -> Result<Response, WireError> {
        self.require_level_4("a job")?;
        let id = match command {
            JobCommand::Start { job, plan } => return self.start_job(job, plan, state),
            JobCommand::Control { job, .. } | JobCommand::Advance { job, .. } => *job,
        };
        let mut job = self.jobs.jobs.get(&id).ok_or_else(|| unknown(id))?.clone();
        match *command {
            JobCommand::Control {
                action: JobAction::Cancel,
                ..
            } if job.state == OpState::Cancelled => {}
            JobCommand::Control { .. } if job.state.is_over() => {
                return Err(WireError::new(Code::OpIsOver, format!("{id} is {}", job.state)));
            }
            JobCommand::Control { action, .. } => match (action, job.state) {
                (JobAction::SetRate(rate), _) => job.rate = if rate == 0 { RATE } else { rate },
                _ if job.stopping == Some(OpState::Cancelled) && action != JobAction::Cancel => {
                    return Err(WireError::new(Code::OpIsOver, format!("{id} is being cancelled")));
                }
                (JobAction::Resume, _) => (job.state, job.stopping) = (OpState::Running, None),
                (JobAction::Pause, OpState::Paused) => {}
                (JobAction::Cancel, OpState::Paused) => job.state = OpState::Cancelled,
                (JobAction::Pause, _) => job.stopping = Some(OpState::Paused),
                (JobAction::Cancel, _) => job.stopping = Some(OpState::Cancelled),
            },
            JobCommand::Advance {
                pages,
                ref report,
                ref failure,
                ..
            } if pages == job.pages && job.state == OpState::Running => {
                job.pages += 1;
                job.tally.add(&report.tally);
                job.cursor = report.next.clone().unwrap_or_default();
                job.state = match (failure, &report.next, job.stopping.take()) {
                    (Some(_), ..) => OpState::Failed,
                    (None, None, _) => OpState::Done,
                    (None, Some(_), wanted) => wanted.unwrap_or(OpState::Running),
                };
                job.detail = failure.clone().unwrap_or_default();
                let room = LISTED_MAX.saturating_sub(self.jobs.count_listed(id));
                let listed = Vec::from_iter(report.listed.iter().take(room).cloned());
                if !listed.is_empty() {
                    let lists = self.jobs.listed.entry(id).or_default();
                    put(
                        state,
                        TABLE,
                        &key(id, 2 + lists.len()),
                        &Row::Listed(id, listed.clone()),
                    );
                    lists.push(listed);
                }
            }
            JobCommand::Advance { .. } | JobCommand::Start { .. } => return Ok(Response::Asked),
        }
        if job.state.is_over() && job.ended_ms == 0 {
            job.ended_ms = self.wall_ms.max(job.started_ms);
        }
        Ok(self.jobs.store(job, state))
    }

    fn start_job(&mut self, job: &Job, plan: &Plan, state: &mut dyn State) -> Result<Response, WireError> {
        if let Some(known) = self
            .jobs
            .all()
            .find(|known| known.request == job.request && known.by == job.by && job.request != RequestId(0))
        {
            return match (&known.kind, &known.object) == (&job.kind, &job.object)
                && self.jobs.plans.get(&known.id).is_some_and(|own| own.is_like(plan))
            {
                true => Ok(JobResponse::Job(known.clone(), Vec::new()).into()),
                false => Err(WireError::new(
                    Code::RequestIdReused,
                    format!("request id {} has started another job, {}", job.request, known.id),
                )),
            };
        }
        let open = || self.jobs.all().filter(|known| !known.state.is_over());
        if open().count() >= OPEN_MAX || open().filter(|known| known.by == job.by).count() >= OPEN_PER_USER_MAX {
            let text = format!(
                "at most {OPEN_MAX} jobs can be open, and {OPEN_PER_USER_MAX} of one user; `isxctl op list` shows them"
            );
            return Err(WireError::new(Code::OpConflict, text));
        } else if codec::length(&plan.task) > OP_BYTES_MAX {
            return Err(super::too_large(
                "the job's change and conditions",
                codec::length(&plan.task),
                OP_BYTES_MAX,
            ));
        }
        let latest_ms = self.jobs.all().map(|known| known.started_ms).max().unwrap_or(0);
        let job = Job {
            id: OpId(self.next_id),
            started_ms: self.wall_ms.max(latest_ms + 1),
            ..job.clone()
        };
        self.next_id += 1;
        self.save_counters(state);
        self.jobs.forget_oldest(state);
        put(
            state,
            TABLE,
            &key(job.id, 1),
            &Row::Plan(job.id, Box::new(plan.clone())),
        );
        self.jobs.plans.insert(job.id, plan.clone());
        Ok(self.jobs.store(job, state))
    }
}
