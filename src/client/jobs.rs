//! Counts entities, and starts and follows the jobs that change many of them.
use std::time::{Duration, Instant};

use super::{Client, ClientError};
use isx_protocol::ask;
use isx_protocol::error::Code;
use isx_protocol::id::{OpId, RequestId};
use isx_protocol::job::Edit;
use isx_protocol::job::{Cursor, ITEMS_MAX, Job, JobAction, Listed, Plan, Report, Selection, Task, Walk, Work};
use isx_protocol::request::{LIST_ITEMS_MAX, Response};

const POLL_MIN: Duration = Duration::from_millis(10);
const POLL_MAX: Duration = Duration::from_millis(400);

impl Client {
    /// Counts the selected entities. It needs no index, and reads every entity that has the prefix.
    pub async fn count(&self, selection: Selection) -> Result<u64, ClientError> {
        let plan = self.request(ask::plan_job(Work::Count(selection))).await?;
        Ok(self.try_plan(&plan, |_| true).await?.tally.count(|_| true))
    }

    /// Starts a job that applies a patch, a commit or a delete to each selected entity once.
    pub async fn change_where(&self, selection: Selection, change: Edit) -> Result<Job, ClientError> {
        self.request(ask::start_job(
            Work::Change(selection, change),
            0,
            0,
            RequestId::random(),
        ))
        .await
    }

    /// Starts a job that takes back the changes of an ended one. The services must keep history.
    pub async fn undo_job(&self, job: OpId) -> Result<Job, ClientError> {
        self.request(ask::start_job(Work::UndoJob(job), 0, 0, RequestId::random()))
            .await
    }

    /// A job as it is now.
    pub async fn job(&self, job: OpId) -> Result<Job, ClientError> {
        Ok(self.request(ask::job(job, None)).await?.0)
    }

    /// Waits until a job is over. Its `state` says how it ended.
    pub async fn wait_for_job(&self, job: OpId) -> Result<Job, ClientError> {
        self.watch_job(job, |job| !job.state.is_over()).await
    }

    /// Reads a job again and again, for as long as `waits` returns true.
    pub async fn watch_job(&self, job: OpId, mut waits: impl FnMut(&Job) -> bool) -> Result<Job, ClientError> {
        let mut pause = POLL_MIN;
        loop {
            let found = self.job(job).await?;
            if !waits(&found) {
                return Ok(found);
            }
            tokio::time::sleep(pause).await;
            pause = (pause * 3 / 2).min(POLL_MAX);
        }
    }

    /// Pauses, resumes or cancels a job, or sets its rate. A running job first finishes its page.
    pub async fn control_job(&self, job: OpId, action: JobAction) -> Result<Job, ClientError> {
        self.request(ask::control_job(job, action, RequestId::random())).await
    }

    /// The first 10,000 entities that a job has skipped, each with its reason.
    pub async fn skipped_by_job(&self, job: OpId) -> Result<Vec<Listed>, ClientError> {
        let mut all = Vec::new();
        loop {
            let (_, page) = self.request(ask::job(job, Some(all.len() as u32))).await?;
            if page.is_empty() {
                return Ok(all);
            }
            all.extend(page);
        }
    }

    /// What a job would do now. It stops early if `continues` returns false after a page.
    #[doc(hidden)]
    pub async fn try_plan(
        &self,
        plan: &Plan,
        mut continues: impl FnMut(&Report) -> bool,
    ) -> Result<Report, ClientError> {
        let mut sum = Report {
            next: Some(Cursor::default()),
            ..Report::default()
        };
        let limit = if matches!(plan.task, Task::Count(_)) {
            LIST_ITEMS_MAX
        } else {
            4 * ITEMS_MAX as u32
        };
        while let Some(cursor) = sum.next.take() {
            let (mut walk, mut progressed) = (Walk::new(cursor, limit, 0), Instant::now());
            while let Some(request) = walk.request(plan, None) {
                let response = match self.request(request).await {
                    Err(ClientError::Refused(error)) => Response::Error(error),
                    other => other?,
                };
                match walk.answered(plan, response) {
                    Ok(()) => progressed = Instant::now(),
                    Err(error) if error.code == Code::Busy && progressed.elapsed() < self.timeout() => {
                        tokio::time::sleep(10 * POLL_MIN).await
                    }
                    Err(error) => return Err(ClientError::Refused(error)),
                }
            }
            sum.add(walk.report());
            if !continues(&sum) {
                break;
            }
        }
        Ok(sum)
    }
}
