//! A seal ends by the shard's own clock: a shard that stands still for a merge serves again where the merge does not come
//! about, whether or not the conductor that asked for it is still there.
//!
//! ```text
//! right's leader   5 s after the seal   BUMP(left, planned epoch) -> left's leader
//! left's log       ... BUMP               a merge for the planned epoch can take effect no more
//! right's log      ... SEAL ... UNSEAL    with the left shard's descriptor behind BUMP as proof
//! ```
//! Time alone is no reason to serve again. The left shard may have the merge in its log and no leader: it would take over
//! keys that the right one has gone on to change. So the left shard is asked first, and while no replica answers for it the right
//! one stands still, says so (`SHARD_STANDS_STILL`) and asks again.
//!
//! `HoldShard` for 0 ms (`isxctl shard thaw`) begins the same without waiting for the clock, and is answered when the shard
//! serves again or the first attempt has failed.
//!
//! Not here: shards that are closed because their service is dropped. The directory opens them when it gives the drop up.
use std::collections::BTreeMap;

use super::Shards;
use crate::config::NodeConfig;
use crate::replica;
use crate::waiting::step_id;
use crate::waiting::{Waiter, Waiting};
use crate::waits::Reasons;
use isx_protocol::error::{Code, WireError};
use isx_protocol::id::{Epoch, OpId, ShardId};
use isx_protocol::key::KeyRange;
use isx_protocol::request::{Request, Response};
use isx_protocol::shard_map::{Sealed, ShardDescriptor, ShardMap};
use isx_protocol::waits::{Object, WaitCode};
use isx_state::directory::dropping::closed_for;
use isx_state::shape::unseal::check;
use isx_state::time::{Span, Time};

/// Seals that copies on this node have applied, and what was done to end them.
#[derive(Debug, Default)]
pub(crate) struct Seals {
    by_shard: BTreeMap<ShardId, Seal>,
    /// Each question has a number, so that a late answer is not taken for that to another one.
    last_token: u64,
}

/// What comes of tending a seal: answers to operators, and what is to be asked for next.
#[derive(Debug, Default)]
pub(crate) struct Tended {
    pub(crate) answers: Vec<(Waiting, Response)>,
    pub(crate) next: Option<(Waiting, Request)>,
}

/// What this node knows of a seal that one of its copies has applied.
#[derive(Debug)]
struct Seal {
    sealed: Sealed,
    /// Since when this node has seen it.
    since: Time,
    /// Attempts to end it that failed, and what came of the last one.
    failed: u32,
    trouble: Option<WireError>,
    /// Not before this is the next attempt.
    next: Time,
    asked: Option<Asked>,
    answer: Option<Response>,
    /// Operators who wait for the end.
    waiters: Vec<Waiting>,
}

#[derive(Debug)]
struct Asked {
    token: u64,
    step: Step,
    until: Time,
}

/// What is asked for on the way out of a seal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    /// The left shard leaves the planned epoch behind, or tells how far it has come.
    LeaveBehind,
    /// The directory gives out an id: ids above it were never given out.
    Id,
    /// The shard itself serves again.
    Unseal,
}

impl Seal {
    fn new(sealed: Sealed, now: Time) -> Self {
        Self {
            sealed,
            since: now,
            failed: 0,
            trouble: None,
            next: now,
            asked: None,
            answer: None,
            waiters: Vec::new(),
        }
    }

    /// Another node leads, and sees to it. Since when the seal lasts is kept: the next leader may be this node.
    fn leave_to_others(&mut self, now: Time) -> Vec<Waiting> {
        (self.asked, self.answer, self.trouble) = (None, None, None);
        (self.failed, self.next) = (0, now);
        std::mem::take(&mut self.waiters)
    }

    /// An attempt has failed. A caller that waits is told, and the next one comes after a pause.
    fn attempt_failed(&mut self, shard: ShardId, error: &WireError, now: Time) -> Vec<(Waiting, Response)> {
        let longest = match error.code {
            // Each of these attempts is an entry of the directory's log.
            Code::NoSuchShard => TRY_UNKNOWN_AGAIN_AFTER_MAX,
            _ => TRY_AGAIN_AFTER_MAX,
        };
        let pause = Span((TRY_AGAIN_AFTER.0 << self.failed.min(8)).min(longest.0));
        self.failed += 1;
        self.next = now + pause;
        self.trouble = Some(error.clone());
        let response = self.stands_still(shard, error);
        let waiters = std::mem::take(&mut self.waiters).into_iter();
        waiters.map(|waiting| (waiting, response.clone())).collect()
    }

    /// The answer to operators who waited for the end of the seal, while it lasts.
    fn stands_still(&self, shard: ShardId, error: &WireError) -> Response {
        let text = format!(
            "{shard} still stands still: {} could not be made to give the merge up ({}); it is asked again by itself",
            self.sealed.into, error.text
        );
        Response::Error(WireError::new(error.code, text))
    }
}

impl Seals {
    /// Shards that stand still.
    pub(crate) fn shards(&self) -> Vec<ShardId> {
        self.by_shard.keys().copied().collect()
    }

    /// An answer to what was asked for last.
    pub(crate) fn answered(&mut self, shard: ShardId, token: u64, response: Response) {
        if let Some(seal) = self.by_shard.get_mut(&shard)
            && seal.asked.as_ref().is_some_and(|asked| asked.token == token)
        {
            seal.answer = Some(response);
        }
    }

    /// Goes on with ending a seal that has lasted too long, or that an operator wants to end, where this node leads the shard.
    fn tend(
        &mut self,
        right: &ShardDescriptor,
        leads: bool,
        map: &mut ShardMap,
        config: &NodeConfig,
        now: Time,
    ) -> Tended {
        let Some(seal) = self.by_shard.get_mut(&right.id) else {
            return Tended::default();
        };
        if !leads {
            let sent_away = seal.leave_to_others(now).into_iter();
            let answers = sent_away.map(|waiting| (waiting, Response::Error(replica::not_leader())));
            return Tended {
                answers: answers.collect(),
                next: None,
            };
        }
        let (late, waiters): (Vec<Waiting>, _) = std::mem::take(&mut seal.waiters)
            .into_iter()
            .partition(|waiting| waiting.deadline <= now + ANSWERED_BEFORE);
        seal.waiters = waiters;
        let due = closed_for(right).is_none()
            && now >= seal.next
            && (!seal.waiters.is_empty() || now.since(seal.since) >= config.unseal_after);
        let next = match (&seal.asked, seal.answer.take()) {
            (Some(asked), Some(answer)) => {
                let step = asked.step;
                seal.asked = None;
                after_step(right, step, answer, map)
            }
            (Some(asked), None) if asked.until <= now => {
                seal.asked = None;
                Err(unanswered(right))
            }
            (None, _) if due => first_step(right, map).map(Some),
            _ => Ok(None),
        };
        let so_far = |waiting| {
            let trouble = seal.trouble.clone().unwrap_or_else(|| unanswered(right));
            (waiting, seal.stands_still(right.id, &trouble))
        };
        let mut answers: Vec<(Waiting, Response)> = late.into_iter().map(so_far).collect();
        let next = match next {
            Ok(Some((step, request))) => {
                self.last_token += 1;
                let (shard, token, until) = (right.id, self.last_token, now + ASK_TIMEOUT);
                seal.asked = Some(Asked { token, step, until });
                let waiting = Waiting {
                    waiter: Waiter::Unseal { shard, token },
                    deadline: until,
                    id: request.id().unwrap_or_default(),
                };
                Some((waiting, request))
            }
            Ok(None) => None,
            Err(error) => {
                answers.extend(seal.attempt_failed(right.id, &error, now));
                None
            }
        };
        Tended { answers, next }
    }
}

impl Shards {
    /// Notes which shards stand still here. Returns the answers to operators who waited for the end of a seal that is over.
    pub(crate) fn note_seals(&mut self, map: &ShardMap, now: Time) -> Vec<(Waiting, Response)> {
        let sealed = self.watch.sealed.iter();
        let seen: BTreeMap<ShardId, Sealed> = sealed
            .filter_map(|shard| Some((*shard, self.replicas.get(shard)?.shard.sealed?)))
            .collect();
        let mut answers = Vec::new();
        for (shard, seal) in std::mem::take(&mut self.seals.by_shard) {
            if seen.get(&shard) == Some(&seal.sealed) {
                self.seals.by_shard.insert(shard, seal);
                continue;
            }
            let here = self.replicas.get(&shard).map(|replica| &replica.shard);
            let response = match here.or_else(|| map.shard(shard)) {
                Some(now_is) if now_is.sealed.is_none() => Response::Shard(Box::new(now_is.clone())),
                _ => {
                    let text = format!("{shard} is no more: {} has taken it over", seal.sealed.into);
                    Response::Error(WireError::new(Code::NoSuchShard, text))
                }
            };
            let waiters = seal.waiters.into_iter();
            answers.extend(waiters.map(|waiting| (waiting, response.clone())));
        }
        for (shard, sealed) in seen {
            let noted = self.seals.by_shard.entry(shard);
            noted.or_insert_with(|| Seal::new(sealed, now));
        }
        answers
    }

    /// Goes on with ending the seal of a shard, where that is due.
    pub(crate) fn tend_seal(&mut self, shard: ShardId, map: &mut ShardMap, config: &NodeConfig, now: Time) -> Tended {
        let Some(right) = self.replicas.get(&shard) else {
            return Tended::default();
        };
        self.seals.tend(&right.shard, right.is_leader(), map, config, now)
    }

    /// An operator wants a shard that stands still for a merge to serve again, and is answered when it does. `Err` is the
    /// refusal.
    pub(crate) fn thaw_asked(&mut self, shard: ShardId, waiting: Waiting, now: Time) -> Result<(), WireError> {
        let right = self.replicas.get(&shard).map(|replica| &replica.shard);
        let Some((right, sealed)) = right.and_then(|right| Some((right, right.sealed?))) else {
            return Err(replica::not_leader());
        };
        if closed_for(right).is_some() {
            let text = format!(
                "{shard} is closed because its service is dropped: it opens by itself if the drop is given up; nothing was changed"
            );
            return Err(WireError::new(Code::UnsafeOp, text));
        }
        let noted = self.seals.by_shard.entry(shard);
        let seal = noted.or_insert_with(|| Seal::new(sealed, now));
        if seal.waiters.len() >= WAITERS_MAX {
            let text = format!("{WAITERS_MAX} wait for the end of this already; nothing was changed");
            return Err(WireError::new(Code::Busy, text));
        }
        seal.waiters.push(waiting);
        seal.next = now;
        Ok(())
    }

    /// Shards led here that have stood still for long, for people.
    pub(crate) fn seal_findings(&self, now: Time) -> impl Iterator<Item = String> {
        self.seals.by_shard.iter().filter_map(move |(shard, seal)| {
            let replica = self.replicas.get(shard).filter(|replica| replica.is_leader())?;
            let lasts = now.since(seal.since);
            if lasts <= TOLD_AFTER || replica.shard.sealed != Some(seal.sealed) {
                return None;
            }
            let lasts = lasts.as_millis() / 1_000;
            let (what, why) = match (closed_for(&replica.shard), &seal.trouble) {
                (Some(_), _) => ("because its service is dropped".to_owned(), String::new()),
                (None, trouble) => {
                    let why = trouble.as_ref().map(|trouble| format!(": {}", trouble.text));
                    (
                        format!("for a merge into {}", seal.sealed.into),
                        why.unwrap_or_default(),
                    )
                }
            };
            Some(format!(
                "SHARD_STANDS_STILL {shard} has stood still for {lasts} s {what}{why}"
            ))
        })
    }

    /// Lists the shards that stand still, with the operators who wait for their end.
    pub(crate) fn list_seals(&self, reasons: &mut Reasons) {
        for (&shard, seal) in &self.seals.by_shard {
            let is_led = self.replicas.get(&shard).is_some_and(|replica| replica.is_leader());
            if (is_led && self.is_sealed(shard)) || !seal.waiters.is_empty() {
                let trouble = seal.trouble.as_ref().map(|trouble| trouble.text.clone());
                let reason = reasons.add(WaitCode::Sealed, Object::Shard(shard)).since(seal.since);
                reason
                    .on([Object::Shard(seal.sealed.into)])
                    .holding(&seal.waiters)
                    .detail(trouble.unwrap_or_default());
            }
        }
    }
}

/// How to begin.
fn first_step(right: &ShardDescriptor, map: &ShardMap) -> Result<(Step, Request), WireError> {
    let Some(sealed) = right.sealed else {
        return Err(unanswered(right));
    };
    let id = step_id(OpId(0), right.id, right.epoch);
    let mut left = sealed.into;
    while let Some(absorber) = map.absorber(left) {
        left = absorber;
    }
    if left == right.id {
        // It says so itself: its copies have only not come that far.
        return Err(unanswered(right));
    }
    match map.shard(left) {
        Some(known) if check(right, known).is_ok() => Ok(unseal(right, known.clone())),
        Some(_) => {
            let epoch = match left == sealed.into {
                true => sealed.left_epoch,
                // An absorber need not move: what it has absorbed never comes back. It is only asked how it is.
                false => Epoch(0),
            };
            let shard = left;
            Ok((Step::LeaveBehind, Request::BumpEpoch { shard, epoch, id }))
        }
        None => Ok((Step::Id, Request::AllocateIds { count: 1, id })),
    }
}

/// How to go on after an answer; `None` where all is done.
fn after_step(
    right: &ShardDescriptor,
    step: Step,
    answer: Response,
    map: &mut ShardMap,
) -> Result<Option<(Step, Request)>, WireError> {
    let Some(sealed) = right.sealed else { return Ok(None) };
    match (step, answer) {
        (Step::LeaveBehind, Response::Shard(left)) => {
            map.learn_shard(&left);
            check(right, &left)?;
            Ok(Some(unseal(right, *left)))
        }
        (Step::Id, Response::Ids { first }) if sealed.into.0 > first => {
            Ok(Some(unseal(right, never_was(right, sealed))))
        }
        (Step::Id, Response::Ids { .. }) => {
            let text = format!("{} is not known here, and there may be such a shard", sealed.into);
            Err(WireError::new(Code::NoSuchShard, text))
        }
        (Step::Unseal, Response::Shard(_)) => Ok(None),
        (_, Response::Error(error)) => Err(error),
        _ => Err(unanswered(right)),
    }
}

fn unseal(right: &ShardDescriptor, proof: ShardDescriptor) -> (Step, Request) {
    let request = Request::ThawShard {
        shard: right.id,
        proof: Box::new(proof),
        id: step_id(OpId(0), right.id, right.epoch),
    };
    (Step::Unseal, request)
}

/// What stands for a left shard that never was: it holds nothing, and is past the planned epoch.
fn never_was(right: &ShardDescriptor, sealed: Sealed) -> ShardDescriptor {
    ShardDescriptor {
        id: sealed.into,
        range: KeyRange {
            start: right.range.start.clone(),
            end: right.range.start.clone(),
        },
        epoch: Epoch(sealed.left_epoch.0.saturating_add(1)),
        replicas: Vec::new(),
        sealed: None,
        frozen: None,
        absorbed: Vec::new(),
        newest_replica: Default::default(),
        quarantined: Vec::new(),
    }
}

fn unanswered(right: &ShardDescriptor) -> WireError {
    let text = match right.sealed {
        Some(sealed) => format!("nobody answered for {} in time", sealed.into),
        None => format!("{} does not stand still", right.id),
    };
    WireError::new(Code::NoLeader, text)
}

/// Longest wait for one step's answer.
const ASK_TIMEOUT: Span = Span::secs(2);
/// Operators get an answer this long before their deadline. At the deadline a node in between may already have answered that the outcome is
/// unknown.
const ANSWERED_BEFORE: Span = Span::millis(500);
/// First pause after a failed attempt; it doubles.
const TRY_AGAIN_AFTER: Span = Span::millis(250);
/// Longest pause: asking costs one message.
const TRY_AGAIN_AFTER_MAX: Span = Span::secs(2);
/// Longest pause where it is not known whether the left shard ever was.
const TRY_UNKNOWN_AGAIN_AFTER_MAX: Span = Span::secs(30);
/// Operators who wait for one shard at a time.
const WAITERS_MAX: usize = 16;
/// A merge takes milliseconds. Whatever stands still for longer than this is told.
const TOLD_AFTER: Span = Span::secs(5);
