//! Drives the directory's [jobs](isx_protocol::job), one page at a time.
//!
//! The directory records each page before the next one starts. So a new leader repeats at most one page, and the entities of that page
//! recognize the job.
use super::{ASK_TIMEOUT, Asks, Conductor, RETRY_AFTER, Seen};
use crate::waiting::Waiter;
use isx_protocol::error::{Class, Code, WireError};
use isx_protocol::job::{ITEMS_MAX, Job, Plan, Report, Walk};
use isx_protocol::op::OpState;
use isx_protocol::request::Response;
use isx_state::directory::DirectoryCommand;
use isx_state::directory::jobs::JobCommand;
use isx_state::time::{Span, Time};

/// A page is no larger than the job's rate divided by this.
const PAGES_PER_SECOND: u32 = 20;
/// Passing over this many entities counts towards the rate like changing one.
const SCANNED_PER_CHANGE: u64 = 16;
/// A job that was slower than its rate catches up on this much time.
const BURST: Span = Span::millis(100);
/// A page that the directory has not recorded after this time is proposed again.
const RECORD_WITHIN: Span = Span::secs(1);

#[derive(Debug, Default)]
pub(super) struct Run {
    /// The number of pages before the current one.
    pages: u64,
    walk: Option<Walk>,
    /// The token of the unanswered request, its deadline and its answer.
    open: Option<(u64, Time, Option<Response>)>,
    /// The page's result, and when it was last proposed.
    ended: Option<(JobCommand, Time)>,
    next_page: Time,
    next_attempt: Time,
    /// The last refusal, until a request succeeds.
    trouble: Option<WireError>,
}

impl Conductor {
    /// Returns the answer if it is for no job.
    pub(super) fn job_answered(&mut self, token: u64, response: Response) -> Option<Response> {
        match self
            .jobs
            .values_mut()
            .find_map(|run| run.open.as_mut().filter(|open| open.0 == token))
        {
            Some((.., answer)) => answer.replace(response),
            None => Some(response),
        }
    }

    /// Whether a job can continue as soon as the directory has recorded its page.
    pub(crate) fn awaits_job_record(&self) -> bool {
        self.jobs.values().any(|run| run.ended.is_some())
    }

    /// Adds what a running job waits for.
    pub(super) fn explain_job(&self, job: &mut Job) {
        if let Some(error) = self.jobs.get(&job.id).and_then(|run| run.trouble.as_ref()) {
            job.detail = format!("{:.1000}", error.text);
        }
    }

    pub(crate) fn tend_jobs(&mut self, see: &Seen<'_>, out: &mut Asks) {
        let jobs = &see.directory.jobs;
        self.jobs
            .retain(|id, _| jobs.get(*id).is_some_and(|(job, _)| job.state == OpState::Running));
        for (job, plan) in jobs
            .all()
            .filter(|job| job.state == OpState::Running)
            .filter_map(|job| jobs.get(job.id))
        {
            self.jobs
                .entry(job.id)
                .or_default()
                .tend(job, plan, &mut self.next_token, see, out);
        }
    }
}

impl Run {
    fn tend(&mut self, job: &Job, plan: &Plan, next_token: &mut u64, see: &Seen<'_>, out: &mut Asks) {
        let now = see.now();
        if self.pages != job.pages {
            *self = Self {
                pages: job.pages,
                next_page: self.next_page,
                ..Self::default()
            };
        }
        if let Some((command, proposed)) = &mut self.ended {
            if now.since(*proposed) >= RECORD_WITHIN {
                *proposed = now;
                out.propose(DirectoryCommand::Job(command.clone()));
            }
            return;
        }
        let quota = see.directory.quotas.rates.get(&job.by);
        let rate = quota.map_or(job.rate, |quota| job.rate.min(*quota)).max(1);
        let is_new = self.walk.is_none();
        if is_new && now < self.next_page && job.stopping.is_none() {
            return;
        }
        let limit = (rate / PAGES_PER_SECOND).clamp(1, ITEMS_MAX as u32);
        let walk = self
            .walk
            .get_or_insert_with(|| Walk::new(job.cursor.clone(), limit, see.clock.wall_ms));
        let mut result = if is_new { check(job, plan, see) } else { Ok(()) };
        match self.open.take() {
            Some((.., Some(response))) => result = walk.answered(plan, response).inspect(|()| self.trouble = None),
            Some((_, deadline, None)) if deadline <= now => {
                result = Err(WireError::new(Code::NoLeader, "a shard does not answer"))
            }
            open @ Some(_) => return self.open = open,
            None if now < self.next_attempt => return,
            None => {}
        }
        let (report, failure) = match result.and_then(|()| {
            if self.trouble.is_some() {
                check(job, plan, see)
            } else {
                Ok(())
            }
        }) {
            Ok(()) => match walk.request(plan, Some(job)) {
                Some(request) => {
                    self.open = Some((*next_token, now + ASK_TIMEOUT, None));
                    out.request(Waiter::Conductor { token: *next_token }, request);
                    return *next_token += 1;
                }
                None => (walk.report().clone(), None),
            },
            Err(error) if is_final(&error) => (walk.report().clone(), Some(format!("{:.1000}", error.text))),
            // A job that resumes takes the whole page again, and counts it then.
            Err(_) if let Some(wanted) = job.stopping => {
                let report = if wanted == OpState::Paused {
                    Report::default()
                } else {
                    walk.report().clone()
                };
                (
                    Report {
                        next: Some(job.cursor.clone()),
                        ..report
                    },
                    None,
                )
            }
            Err(error) => return (self.trouble, self.next_attempt) = (Some(error), now + RETRY_AFTER),
        };
        let tally = &report.tally;
        let cost = tally
            .count(|_| true)
            .max((tally.scanned + tally.entries) / SCANNED_PER_CHANGE);
        let start = if now.since(self.next_page) > BURST {
            now
        } else {
            self.next_page
        };
        self.next_page = start + Span(cost * 1_000_000_000 / u64::from(rate));
        let command = JobCommand::Advance {
            job: job.id,
            pages: job.pages,
            report: Box::new(report),
            failure,
        };
        out.propose(DirectoryCommand::Job(command.clone()));
        self.ended = Some((command, now));
    }
}

/// The job's user must keep its rights, and its service must not be dropped.
fn check(job: &Job, plan: &Plan, see: &Seen<'_>) -> Result<(), WireError> {
    see.directory.check_job_rights(plan, &job.by)?;
    let Some(pass) = plan.passes.get(job.cursor.pass as usize) else {
        return Ok(());
    };
    let service = pass.range.service();
    match see
        .directory
        .map
        .services
        .get(service)
        .is_some_and(|known| known.number == pass.service_number)
    {
        true => Ok(()),
        false => Err(WireError::new(
            Code::NoService,
            format!("the service {service} was dropped"),
        )),
    }
}

/// A full disk, quota or outbox makes a job wait.
fn is_final(error: &WireError) -> bool {
    error.class() == Class::Bug
        || matches!(
            error.code,
            Code::Forbidden | Code::NoService | Code::NotRetained | Code::BadRequest | Code::TooLarge
        )
}
