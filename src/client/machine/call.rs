//! One request with all its attempts.
use std::time::Duration;

use crate::cluster::{Cluster, Link, doubt, fallback, leader_of, learn, unconnected};
use crate::{Cause, Clock, Effect, Input, Outcome};
use isx_protocol::error::{Class, Code, Knowledge, Proof, WireError};
use isx_protocol::id::NodeId;
use isx_protocol::request::{Request, Response};
use isx_protocol::target::Target;

/// First pause before a request is repeated.
const BACKOFF_MIN: Duration = Duration::from_millis(4);
/// Longest pause before a request is repeated.
const BACKOFF_MAX: Duration = Duration::from_millis(128);
/// Attempts of one request under way at once: the first, and its hedges.
const UNDER_WAY_MAX: usize = 4;
/// Times in a row that a request follows a correction without a pause.
const REDIRECTS_MAX: u32 = 4;

/// A write that was refused as busy is not sent again in the last quarter of its time, or in its last so many seconds.
const BUSY_MARGIN_MAX: Duration = Duration::from_secs(2);

/// One request with all its attempts. The driver keeps the request itself, so that it is never copied.
#[derive(Debug)]
pub struct Call {
    target: Target,
    may_change: bool,
    began: Clock,
    deadline: Duration,
    /// The age of the first attempt under this request id when the call began; `None`: unknown.
    age_before: Option<Duration>,
    rng: fastrand::Rng,
    under_way: Vec<Attempt>,
    next_attempt: u32,
    /// Attempts that have left, or may have.
    sent: u32,
    /// What the attempts that have ended prove together.
    known: Knowledge,
    /// A refusal that covers only its own attempt. No attempt is made after it.
    refused: Option<WireError>,
    /// The last error that a node answered.
    code: Option<Code>,
    /// The last failure, for the error message.
    last: Option<String>,
    /// What a node last answered. It explains more than the failures that follow it.
    answered: Option<(Code, String)>,
    redirects: u32,
    backoff: Duration,
    /// The timer of the last effect.
    wake_at: Duration,
}

#[derive(Debug)]
struct Attempt {
    number: u32,
    node: NodeId,
    /// The term in which the map had this node as leader, else 0.
    term: u64,
}

impl Call {
    /// A call for a request that was never sent. `deadline` is on the monotonic clock, and `seed` drives the jitter of pauses.
    pub fn new(now: Clock, request: &Request, deadline: Duration, seed: u64) -> Self {
        Self {
            target: request.target(),
            may_change: request.may_change(),
            began: now,
            deadline,
            age_before: Some(Duration::ZERO),
            rng: fastrand::Rng::with_seed(seed),
            under_way: Vec::new(),
            next_attempt: 0,
            sent: 0,
            known: Knowledge::default(),
            refused: None,
            code: None,
            last: None,
            answered: None,
            redirects: 0,
            backoff: BACKOFF_MIN,
            wake_at: now.monotonic,
        }
    }

    /// The request was sent before this call, with an unknown outcome. `first_sent` is on the wall clock; `None`: unknown.
    pub fn repeating(mut self, first_sent: Option<Duration>) -> Self {
        self.known.lost();
        // A clock that was set back since does not tell how long ago it was.
        self.age_before = first_sent.and_then(|first| self.began.wall.checked_sub(first));
        self
    }

    /// Takes in one input. `request` is the one that the call was made for.
    pub fn step(&mut self, now: Clock, request: &Request, input: Input, cluster: &mut impl Cluster) -> Effect {
        let effect = match input {
            Input::Wake => Some(self.wake(now, cluster)),
            Input::Answer {
                attempt,
                response,
                hint,
            } => {
                learn(cluster, &response, hint.as_deref());
                self.end_attempt(attempt).map(|node| match response {
                    Response::Error(error) => self.told(now, request, node, error, cluster),
                    answer => Effect::Done(Outcome::Answer(answer)),
                })
            }
            Input::Lost { attempt, reason } => self.end_attempt(attempt).map(|node| {
                self.known.lost();
                self.last = Some(format!("lost {node}: {reason}"));
                self.instead_of_retry().unwrap_or_else(|| self.send(now, cluster))
            }),
            Input::NotSent { attempt } => self.end_attempt(attempt).map(|_| {
                self.sent -= 1;
                self.instead_of_retry().unwrap_or_else(|| self.send(now, cluster))
            }),
            Input::Full { attempt } => self.end_attempt(attempt).map(|node| {
                self.sent -= 1;
                self.last = Some(format!("{node} does not take requests fast enough"));
                // The driver may miss the moment at which there is room again: hence the short wait.
                self.instead_of_retry().unwrap_or_else(|| self.pause(now, BACKOFF_MAX))
            }),
            Input::Silent => self.hedge(cluster),
            Input::Dialled { tried } => {
                self.last = Some(tried);
                Some(self.instead_of_retry().unwrap_or_else(|| self.pause(now, self.backoff)))
            }
        };
        effect.unwrap_or(Effect::Wait { until: self.wake_at })
    }

    fn wake(&mut self, now: Clock, cluster: &mut impl Cluster) -> Effect {
        let Some(attempt) = self.under_way.first() else {
            return self.send(now, cluster);
        };
        if now.monotonic < self.deadline {
            return Effect::Wait { until: self.deadline };
        }
        self.known.lost();
        let silence = format!("{} did not answer in time", attempt.node);
        // A retry may leave just before the deadline, and its silence must not hide why it was needed.
        self.last = Some(match self.last.take() {
            Some(earlier) => format!("{silence}; before that, {earlier}"),
            None => silence,
        });
        self.give_up()
    }

    /// Makes the next attempt. No other one is under way.
    fn send(&mut self, now: Clock, cluster: &mut impl Cluster) -> Effect {
        if now.monotonic >= self.deadline {
            return self.give_up();
        }
        let leader = leader_of(cluster.map(), &self.target);
        if let Some((term, node)) = leader
            && cluster.link(node) == Link::Up
        {
            return self.begin_attempt(node, term, None);
        }
        if let Some(node) = fallback(cluster, &self.target) {
            let dial = match leader {
                Some((_, leader)) => Some(leader),
                // The only connected node may be cut off from its peers, and would never learn of a leader.
                None if self.code == Some(Code::NoLeader) => {
                    unconnected(cluster, &self.target, self.next_attempt as usize)
                }
                None => None,
            };
            return self.begin_attempt(node, 0, dial);
        }
        // The driver may miss the end of a dial: hence the short wait.
        let until = self.set_timer(now, BACKOFF_MAX);
        Effect::Dial { until }
    }

    /// Sends the request to a leader that is newer than those of all attempts under way.
    fn hedge(&mut self, cluster: &mut impl Cluster) -> Option<Effect> {
        let tried = self.under_way.iter().map(|attempt| attempt.term).max()?;
        let (term, node) = leader_of(cluster.map(), &self.target)?;
        let may_hedge = self.refused.is_none() && self.under_way.len() < UNDER_WAY_MAX;
        (may_hedge && term > tried && cluster.link(node) == Link::Up).then(|| self.begin_attempt(node, term, None))
    }

    /// Takes in an error that `node` answered to one attempt.
    fn told(
        &mut self,
        now: Clock,
        request: &Request,
        node: NodeId,
        error: WireError,
        cluster: &mut impl Cluster,
    ) -> Effect {
        let speaks_for_all = request.speaks_for_all(self.age(now));
        self.known.told(error.code, speaks_for_all);
        let is_final = !matches!(error.class(), Class::Retry | Class::Unknown);
        let is_for_all = !self.may_change || speaks_for_all && error.code.proof() == Proof::Never;
        if is_final && is_for_all {
            return Effect::Done(Outcome::Refused(error));
        }
        self.last = Some(format!("{node} says: {error}"));
        // A retry that expired on the node must not hide why it was needed.
        let has_expired = error.code == Code::OutcomeUnknown || now.monotonic + BACKOFF_MIN >= self.deadline;
        if !has_expired || self.answered.as_ref().is_none_or(|(code, _)| *code == error.code) {
            self.answered = self.last.clone().map(|text| (error.code, text));
        }
        self.code = Some(error.code);
        let retry_after = Duration::from_millis(error.retry_after_ms.into());
        if is_final {
            self.refused.get_or_insert(error);
        } else if self.refused.is_none() && matches!(error.code, Code::NoLeader | Code::LeaderChanged) {
            doubt(cluster.map(), &self.target, node);
        }
        self.instead_of_retry()
            .unwrap_or_else(|| self.retry(now, node, retry_after, cluster))
    }

    /// Waits while attempts are under way, and ends a call that was refused. `None`: another attempt is needed.
    fn instead_of_retry(&mut self) -> Option<Effect> {
        if !self.under_way.is_empty() {
            return Some(Effect::Wait { until: self.deadline });
        }
        let error = self.refused.take()?;
        Some(match self.known.may_be_done() {
            true => self.give_up(),
            false => Effect::Done(Outcome::Refused(error)),
        })
    }

    /// Retries at once if the map has another leader than the node that `failed`, else after a pause.
    fn retry(&mut self, now: Clock, failed: NodeId, retry_after: Duration, cluster: &mut impl Cluster) -> Effect {
        let is_elsewhere = leader_of(cluster.map(), &self.target).is_some_and(|(_, leader)| leader != failed);
        if is_elsewhere && self.redirects < REDIRECTS_MAX {
            self.redirects += 1;
            return self.send(now, cluster);
        }
        self.redirects = 0;
        let pause = self.backoff.max(retry_after).mul_f64(0.75 + 0.5 * self.rng.f64());
        self.backoff = (self.backoff * 2).min(BACKOFF_MAX);
        // A busy leader would answer a late attempt after the deadline, which would turn a refusal into an unknown outcome.
        let margin = (self.deadline.saturating_sub(self.began.monotonic) / 4).min(BUSY_MARGIN_MAX);
        if self.may_change && self.code == Some(Code::Busy) && now.monotonic + pause + margin > self.deadline {
            return self.pause(now, pause + margin);
        }
        self.pause(now, pause)
    }

    fn give_up(&mut self) -> Effect {
        let mut last = self.last.take().unwrap_or_else(|| "no node is connected".to_owned());
        if let Some((_, answered)) = self.answered.take().filter(|(_, answered)| !last.ends_with(answered)) {
            last += &format!("; before that, {answered}");
        }
        Effect::Done(if self.may_change && self.known.may_be_done() {
            Outcome::Unknown { last }
        } else if self.sent == 0 {
            Outcome::Unreachable
        } else {
            Outcome::TimedOut { code: self.code, last }
        })
    }

    fn begin_attempt(&mut self, node: NodeId, term: u64, dial: Option<NodeId>) -> Effect {
        let cause = match (self.sent, self.under_way.is_empty()) {
            (0, _) => Cause::First,
            (_, true) => Cause::Retry,
            (_, false) => Cause::Hedge,
        };
        let number = self.next_attempt;
        self.next_attempt += 1;
        self.sent += 1;
        self.under_way.push(Attempt { number, node, term });
        self.wake_at = self.deadline;
        Effect::Send {
            attempt: number,
            to: node,
            cause,
            dial,
        }
    }

    /// Returns the attempt's node; `None` if it is not under way.
    fn end_attempt(&mut self, number: u32) -> Option<NodeId> {
        let at = self.under_way.iter().position(|attempt| attempt.number == number)?;
        Some(self.under_way.swap_remove(at).node)
    }

    fn pause(&mut self, now: Clock, pause: Duration) -> Effect {
        let until = self.set_timer(now, pause);
        Effect::Wait { until }
    }

    fn set_timer(&mut self, now: Clock, after: Duration) -> Duration {
        self.wake_at = self.deadline.min(now.monotonic + after);
        self.wake_at
    }

    /// The age of the first attempt under this request id, by the clock that has run further.
    fn age(&self, now: Clock) -> Option<Duration> {
        let monotonic = now.monotonic.saturating_sub(self.began.monotonic);
        let wall = now.wall.saturating_sub(self.began.wall);
        self.age_before.map(|before| before.saturating_add(monotonic.max(wall)))
    }
}
