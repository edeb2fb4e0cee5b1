//! S3 ONCE and S4 WHOLE for handlers and timers. They break if a result may name any version or any message (mutants
//! `CommitsAnyVersion`, `CommitsAnyMessage`).
//!
//! Each call, direct write, message, callback and timer is a *job*, and each execution of a handler is a *run*. Both have numbers from one
//! sequence. A run that is committed adds its number to the list `log` of a document, and so does a job that needs no worker. At the end
//! these lists show what took effect, how often, and in which order.
use std::collections::{BTreeMap, BTreeSet};

use isx_protocol::id::RequestId;
use isx_protocol::inbox::{CallState, InboxMessage};
use isx_state::time::Time;
use serde_json::Value;

use super::{Property, Violation};

/// How a job reaches its entity.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Via {
    /// A client's call or direct write.
    Client,
    /// A message, for a handler or declarative.
    Message,
    /// The callback for the job with the previous number.
    Callback,
    /// A timer, which must not fire before this time.
    Timer(Time),
}

/// What consumed a job.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum End {
    /// This run, or the job itself if it needs no worker.
    Number(u64),
    Skipped,
    Absent,
}

/// Something that must take effect once.
#[derive(Debug, Clone)]
pub struct Job {
    /// The key of its entity.
    pub key: String,
    /// How it gets there.
    pub via: Via,
    /// How many messages follow it in a chain.
    pub hops: u32,
    /// Its handler fails until an operator retries it.
    pub is_poison: bool,
    /// How the reason of its refusal may start, because an operator has skipped it, or its caller has cancelled it or set a deadline.
    pub allowed_reasons: Vec<&'static str>,
    /// It was refused in the cluster that this one was restored from, because its entity did not exist.
    was_absent: bool,
    /// The run whose commit contains it.
    parent: Option<u64>,
    /// A node has acknowledged it, or shown it in an inbox.
    is_accepted: bool,
    id: Option<RequestId>,
    end: Option<End>,
}

/// What a run returns.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// A commit that adds the run to a log.
    Logged,
    /// A refusal or an empty commit.
    Silent,
    /// An error or an invalid result.
    Failed,
}

#[derive(Debug, Clone)]
struct Run {
    job: u64,
    verdict: Verdict,
    /// As its task had them.
    failures: u32,
}

/// All jobs and runs.
#[derive(Debug, Clone, Default)]
pub struct Work {
    jobs: BTreeMap<u64, Job>,
    runs: BTreeMap<u64, Run>,
    ids: BTreeMap<RequestId, u64>,
    /// Entities that exist and are never deleted.
    pub existing: BTreeSet<String>,
}

fn once(text: String) -> Result<(), Violation> {
    Err(Violation::new(Property::Once, text))
}

/// The number in a reason such as `run 7`.
fn run_in(reason: &str) -> Option<u64> {
    reason.strip_prefix("run ")?.parse().ok()
}

impl Work {
    fn next_number(&self) -> u64 {
        (self.jobs.len() + self.runs.len()) as u64
    }

    /// Registers a job, and returns its number.
    pub fn add_job(&mut self, key: &str, via: Via, parent: Option<u64>) -> u64 {
        let number = self.next_number();
        let job = Job {
            key: key.to_owned(),
            via,
            hops: 0,
            is_poison: false,
            allowed_reasons: Vec::new(),
            was_absent: false,
            parent,
            is_accepted: false,
            id: None,
            end: None,
        };
        self.jobs.insert(number, job);
        number
    }

    /// Registers a run for a message that [`Work::see`] has checked, and returns its number.
    pub fn add_run(&mut self, message: &InboxMessage, verdict: Verdict) -> u64 {
        let (number, job, failures) = (self.next_number(), self.ids[&message.id], message.failures);
        self.runs.insert(number, Run { job, verdict, failures });
        number
    }

    /// A job that was registered.
    pub fn job(&mut self, number: u64) -> &mut Job {
        self.jobs.get_mut(&number).expect("a registered job")
    }

    /// The job of a message that [`Work::see`] has checked.
    pub fn job_of(&mut self, message: &InboxMessage) -> &mut Job {
        self.job(self.ids[&message.id])
    }

    /// A node has acknowledged a client's job.
    pub fn accepted(&mut self, job: u64) {
        self.job(job).is_accepted = true;
    }

    /// Checks a message for a handler, from a task or a listing.
    pub fn see(&mut self, key: &str, message: &InboxMessage, now: Time) -> Result<(), Violation> {
        let data: Value = serde_json::from_slice(&message.data).unwrap_or_default();
        let answered = data["data"]["job"].as_u64();
        let number = answered.map(|job| job + 1).or(data["job"].as_u64());
        let found = number.and_then(|number| Some((number, self.jobs.get_mut(&number)?)));
        let Some((number, job)) = found.filter(|(_, job)| job.key == key) else {
            return once(format!("{key} has a message that was not sent to it: {message:?}"));
        };
        job.is_accepted = true;
        if *job.id.get_or_insert(message.id) != message.id {
            return once(format!("{job:?} is queued again with another id: {message:?}"));
        }
        if matches!(job.via, Via::Timer(earliest) if now < earliest) {
            return once(format!("a timer has fired early, at {now}: {job:?}"));
        }
        let first = *self.ids.entry(message.id).or_insert(number);
        if first != number {
            return once(format!("job {first} had the id of {message:?}"));
        }
        // An operator's retry resets the count and keeps the error.
        if let Some(run) = message.error.as_deref().and_then(run_in)
            && let Some(run) = self.runs.get(&run)
            && (run.job != number || ![0, run.failures + 1].contains(&message.failures))
        {
            return once(format!("{run:?} is not counted as one attempt of {message:?}"));
        }
        match (answered, data["reason"].as_str()) {
            (Some(job), Some(reason)) => self.refused(job, reason),
            (Some(job), None) => self.replied(job, &data["reply"]),
            (None, _) => Ok(()),
        }
    }

    /// Checks what a caller is told of a call that was accepted.
    pub fn told(&mut self, job: u64, state: &CallState) -> Result<(), Violation> {
        self.accepted(job);
        match state {
            CallState::Queued => Ok(()),
            CallState::Unknown => once(format!("job {job} was accepted, and is unknown")),
            CallState::Refused(reason) => self.refused(job, reason),
            CallState::Replied { reply, .. } => {
                let reply = serde_json::from_slice(reply.as_deref().unwrap_or_default());
                self.replied(job, &reply.unwrap_or_default())
            }
        }
    }

    fn replied(&mut self, job: u64, reply: &Value) -> Result<(), Violation> {
        match reply["run"].as_u64() {
            Some(run) => self.end(job, End::Number(run)),
            None => once(format!("job {job} has a reply that no run gave: {reply}")),
        }
    }

    fn refused(&mut self, job: u64, reason: &str) -> Result<(), Violation> {
        let known = &self.jobs[&job];
        match run_in(reason) {
            Some(run) => self.end(job, End::Number(run)),
            None if known.allowed_reasons.iter().any(|text| reason.starts_with(text)) => self.end(job, End::Skipped),
            None if reason.starts_with("there is no") && !self.existing.contains(&known.key) => {
                self.end(job, End::Absent)
            }
            None => once(format!("{known:?} is refused without a cause: {reason}")),
        }
    }

    /// A receipt or a log shows that this run was committed, or that this job took effect.
    pub fn committed(&mut self, number: u64) -> Result<(), Violation> {
        self.end(self.job_in(number), End::Number(number))
    }

    /// Whether this run must count as a failed attempt.
    pub fn has_failed(&self, run: u64) -> bool {
        self.runs.get(&run).is_some_and(|run| run.verdict == Verdict::Failed)
    }

    fn job_in(&self, number: u64) -> u64 {
        self.runs.get(&number).map_or(number, |run| run.job)
    }

    fn end(&mut self, job: u64, end: End) -> Result<(), Violation> {
        if matches!(end, End::Number(number) if self.job_in(number) != job || self.has_failed(number)) {
            return once(format!(
                "job {job} ends with {end:?}, which failed or is of another job"
            ));
        }
        let known = self.job(job);
        match *known.end.get_or_insert(end) == end {
            true => Ok(()),
            false => once(format!("job {job} ends again, with {end:?}: {known:?}")),
        }
    }

    /// What still holds in a cluster that was restored from a backup of unknown age.
    pub fn for_restore(&self) -> Self {
        let mut work = self.clone();
        work.existing.clear();
        for job in work.jobs.values_mut() {
            // Its callback may have run before the backup.
            job.was_absent |= job.end == Some(End::Absent);
            (job.is_accepted, job.id, job.end) = (false, None, None);
            if let Via::Timer(earliest) = &mut job.via {
                *earliest = Time(0);
            }
        }
        work
    }

    /// Checks each entity's log, once all inboxes are empty.
    pub fn judge(&mut self, logs: &BTreeMap<String, Vec<u64>>) -> Result<(), Violation> {
        let mut places = BTreeMap::new();
        for (key, log) in logs {
            for (at, &number) in log.iter().enumerate() {
                if places.insert(number, (key, at)).is_some() {
                    return once(format!("{number} has taken effect twice; {key} has {log:?}"));
                }
                self.committed(number)?;
            }
        }
        let silent = self.runs.values().filter(|run| run.verdict == Verdict::Silent);
        let silent: BTreeSet<u64> = silent.map(|run| run.job).collect();
        let is_silent = |number| self.runs.get(&number).is_some_and(|run| run.verdict == Verdict::Silent);
        let was_sent = |job: &Job| job.parent.map(|parent| places.contains_key(&parent));
        for (number, job) in &self.jobs {
            let is_lost = match job.end {
                Some(End::Number(number)) => !places.contains_key(&number) && !is_silent(number),
                Some(End::Skipped | End::Absent) => false,
                // A caller may not have fetched the outcome. A message's outcome is seen with its callback.
                None if silent.contains(number) || job.was_absent || !job.allowed_reasons.is_empty() => false,
                None => job.is_accepted || was_sent(job) == Some(true),
            };
            if is_lost {
                return once(format!("job {number} is in no log: {job:?}"));
            }
        }
        for (number, job) in &self.jobs {
            if was_sent(job) == Some(false) && (job.is_accepted || job.end.is_some()) {
                let text = format!("job {number} has arrived, and its run is not committed: {job:?}");
                return Err(Violation::new(Property::Whole, text));
            }
        }
        for (key, log) in logs {
            let mut last = BTreeMap::new();
            for number in log.iter().map(|&number| self.job_in(number)) {
                let job = &self.jobs[&number];
                if let Some(parent) = job.parent.filter(|_| job.via == Via::Message && job.key == *key)
                    && let (sender, at) = places[&parent]
                    && let Some((_, later)) = last.insert(sender, (at, number)).filter(|last| *last > (at, number))
                {
                    return once(format!(
                        "from {sender} to {key}, job {later} has overtaken job {number}"
                    ));
                }
            }
        }
        Ok(())
    }

    /// Committed runs, callbacks, timers, skipped messages, and chains of more than 16 messages.
    pub fn counts(&self) -> [u64; 5] {
        let count = |is_it: &dyn Fn(&Job) -> bool| {
            let ended = self.jobs.values().filter(|job| job.end.is_some());
            ended.filter(|job| is_it(job)).count() as u64
        };
        [
            count(&|job| matches!(job.end, Some(End::Number(number)) if self.runs.contains_key(&number))),
            count(&|job| job.via == Via::Callback),
            count(&|job| matches!(job.via, Via::Timer(_))),
            count(&|job| job.end == Some(End::Skipped)),
            count(&|job| {
                // Only a client's job has no parent.
                let first = (0..17).try_fold(job.parent, |run, _| Some(self.jobs[&self.job_in(run?)].parent));
                job.via == Via::Message && job.hops > 0 && first == Some(None)
            }),
        ]
    }
}
