//! Answers those who wait, whether they are callers, peers or parts of this node.

use crate::effect::{Answer, Effects};
use crate::group::request::route;
use crate::group::shards::inbound::STASH_FOR;
use crate::replica::{Read, Replica};
use crate::shares::SHARE_RETRY_MS;
use crate::turn::turn;
use crate::waiting::{Waiter, Waiting};
use isx_protocol::change::CHANGES_WAIT_MS_MAX;
use isx_protocol::error::{Code, WireError};
use isx_protocol::id::RequestId;
use isx_protocol::message::Principal;
use isx_protocol::request::{Request, Response, RouteHint};
use isx_state::apply::outcome_unknown;
use isx_state::limits::{PEER_SILENT_AFTER, REPORT_EVERY, REQUEST_DEDUP};
use isx_state::rows::{State, StateError};
use isx_state::time::{Span, Time};

use super::ShardGroup;

impl ShardGroup {
    /// Who waits for an answer, and for how long at most.
    pub(crate) fn waits(&self, waiter: Waiter, timeout_ms: u32) -> Waiting {
        Waiting {
            waiter,
            deadline: self.clock.now + Span::millis(u64::from(timeout_ms.clamp(1, REQUEST_TIMEOUT_MS_MAX))),
            id: RequestId(0),
        }
    }

    /// Answers the waiter, which may be a part of this node.
    pub(crate) fn reply(
        &mut self,
        waiting: Waiting,
        response: Response,
        hint: Option<Box<RouteHint>>,
        valid_until: Option<Time>,
        effects: &mut Effects,
    ) {
        self.requests
            .answer(waiting, response, hint, valid_until, &mut turn!(self, effects));
        while let Some((waiter, response)) = self.requests.next_inside() {
            self.answered_inside(waiter, response, effects);
        }
    }

    /// What a part of this node asked for is answered.
    fn answered_inside(&mut self, waiter: Waiter, response: Response, effects: &mut Effects) {
        match waiter {
            Waiter::Conductor { token } => self.conductor_answers.push((token, response)),
            Waiter::Unseal { shard, token } => self.shards.seals.answered(shard, token, response),
            Waiter::Dispatch { shard, term } => {
                self.messages.leadership_confirmed(shard, term, false, self.clock.now);
            }
            Waiter::Batch { id, .. } => {
                let (receipts, failed) = match response {
                    Response::Receipts(receipts) => (receipts, false),
                    _ => (Vec::new(), true),
                };
                self.messages
                    .batch_back(id, receipts, failed, &mut self.cluster.map, self.clock.now);
            }
            Waiter::Audit { number } => self.requests.trail.reported(number, &response),
            Waiter::BackupBatch { number, slot } => {
                if let Some((waiting, response)) = self.backups.batches.answered(number, slot, response) {
                    self.reply(waiting, response, None, None, effects);
                }
            }
            Waiter::Client { .. } | Waiter::Peer { .. } | Waiter::Own => {}
        }
    }

    /// Where requests to this replica's shard should go.
    pub(super) fn hint_of(&self, replica: &Replica) -> Option<Box<RouteHint>> {
        route::hint_of(&self.cluster.map, replica)
    }

    /// The hint with an answer of this replica. A client whose request was forwarded learns where the next one belongs: it
    /// would ask in the wrong place for ever, at three times the cost.
    pub(super) fn hint_back(
        &self,
        replica: &Replica,
        waiter: Waiter,
        own: Option<Box<RouteHint>>,
    ) -> Option<Box<RouteHint>> {
        let was_handed_on = matches!(waiter, Waiter::Peer { .. });
        own.or_else(|| was_handed_on.then(|| self.hint_of(replica)).flatten())
    }

    pub(super) fn answer_to(&self, replica: &Replica, read: &Read, state: &dyn State) -> Result<Answer, StateError> {
        let (response, own) = self.serve_read(replica, &read.request, state)?;
        Ok((response, self.hint_back(replica, read.waiting.waiter, own)))
    }

    /// Answers requests that have waited for too long.
    pub(super) fn expire(&mut self, effects: &mut Effects) {
        let now = self.clock.now;
        let (mut harmless, mut unknown) = self.shards.take_expired(now);
        for forwarded in self.requests.unanswered(now) {
            if forwarded.may_change {
                unknown.push(forwarded.waiting)
            } else {
                let heard = self.cluster.peers.heard_at(forwarded.to);
                let is_alive = heard.is_some_and(|heard| now.since(heard) <= PEER_SILENT_AFTER);
                harmless.push((forwarded.waiting, is_alive));
            }
        }
        for (waiting, is_there) in harmless {
            // Who is there and did not get to it has too much to do; that is not for want of a leader.
            let mut error = match is_there {
                true => WireError::new(Code::Busy, "the shard's leader did not get to the request in time"),
                false => WireError::new(Code::NoLeader, "no leader confirmed the request in time"),
            };
            error.retry_after_ms = SHARE_RETRY_MS;
            self.reply(waiting, Response::Error(error), None, None, effects);
        }
        for waiting in unknown {
            self.reply(waiting, outcome_unknown(waiting.id), None, None, effects);
        }
        for (waiting, response) in self.backups.batches.take_overdue(now) {
            self.reply(waiting, response, None, None, effects);
        }
        self.shards.stash.retain(|(since, _, _)| now.since(*since) < STASH_FOR);
    }

    /// Tells the directory what belongs in the audit trail.
    pub(crate) fn report_audit(&mut self, state: &mut dyn State, effects: &mut Effects) {
        let entries = self.requests.trail.report(&mut turn!(self, effects));
        let Some(number) = entries.last().map(|last| last.number()) else {
            return;
        };
        let waiting = Waiting {
            waiter: Waiter::Audit { number },
            deadline: self.clock.now + REPORT_EVERY,
            id: RequestId(0),
        };
        // Entries are named by node, time and number: the same report twice changes nothing.
        let id = RequestId(u128::from(self.config.node.0) << 64 | u128::from(number));
        let request = Request::NoteAudit { entries, id };
        self.asked(waiting, Principal::isx(), request, 0, state, effects);
    }
}

const REQUEST_TIMEOUT_MS_MAX: u32 = 60_000;
// A copy of a request may arrive as late as that, and must find out what the first one did.
const _: () = assert!((REQUEST_TIMEOUT_MS_MAX as u64) < REQUEST_DEDUP.as_millis());
// A watcher that waits for changes is answered before its time is up.
const _: () = assert!(CHANGES_WAIT_MS_MAX < REQUEST_TIMEOUT_MS_MAX);
