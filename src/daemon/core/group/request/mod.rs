//! Requests that this node has in hand: who waits, what they hold, and the way back of each answer.
mod activities;
pub(crate) mod admit;
mod answered;
mod audit;
pub(crate) mod confirmed;
mod deletes;
mod failover;
pub(crate) mod forward;
mod inboxes;
pub(crate) mod intake;
mod jobs;
mod rebuild;
pub(crate) mod route;
mod scan;
pub(crate) mod serve;
pub(crate) mod status;
mod wait;

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, VecDeque};

use crate::effect::Effect;
use crate::shares::{Held, KINDS, Shares, share_of};
use crate::turn::Turn;
use crate::waiting::{Waiter, Waiting};
use crate::waits::Reasons;
use isx_protocol::error::{Code, WireError};
use isx_protocol::id::{DIRECTORY_SHARD, ShardId};
use isx_protocol::message::{Message, Principal, Role};
use isx_protocol::request::{Request, Response, RouteHint};
use isx_protocol::waits::{Object, WaitCode};
use isx_state::broken;
use isx_state::rows::StateError;
use isx_state::time::Time;

/// A request on its way through this node.
#[derive(Debug)]
pub(crate) struct Asked {
    pub(crate) waiting: Waiting,
    pub(crate) principal: Principal,
    pub(crate) request: Request,
    /// How often it was handed on from node to node.
    pub(crate) hops: u8,
}

/// Requests that this node has in hand.
#[derive(Debug, Default)]
pub(crate) struct Requests {
    /// What callers make this node hold.
    shares: Shares,
    /// Whose, by who waits. Several where a caller gave requests the same tag.
    holding: BTreeMap<Waiter, Vec<(String, Held)>>,
    forwards: forward::Forwards,
    waits: wait::Waits,
    confirmed: confirmed::Confirmed,
    pub(crate) answered: answered::Answered,
    /// Reads that met a damaged row in this step.
    pub(crate) unread: Vec<(ShardId, Waiting, StateError)>,
    /// What callers of this node did that belongs in the audit trail.
    pub(crate) trail: audit::Trail,
    /// Answers to parts of this node, which are handed to them before anything else happens.
    inside: VecDeque<(Waiter, Response)>,
}

impl Requests {
    /// Requests that are handed on are numbered from `next_forward`.
    pub(crate) fn new(next_forward: u64) -> Self {
        Self {
            forwards: forward::Forwards::new(next_forward),
            ..Self::default()
        }
    }

    /// A caller asks something: its outcome may belong in the audit trail.
    pub(crate) fn asked(&mut self, waiter: Waiter, principal: &Principal, request: &Request, turn: &mut Turn) {
        self.trail.asked(waiter, principal, request, turn);
    }

    /// A caller was refused for want of rights, or for what its certificate or token is.
    pub(crate) fn refused(
        &mut self,
        waiter: Waiter,
        principal: &Principal,
        request: &Request,
        code: Code,
        turn: &mut Turn,
    ) {
        turn.counters.add("refused", 1);
        self.trail.refused(waiter, principal, request, code, turn);
    }

    /// Takes of a principal's share what its request is about to hold; the answer gives it back. What the cluster itself
    /// asks has no bound here: the conductor and nodes have their own.
    pub(crate) fn hold(&mut self, waiter: Waiter, principal: &Principal, what: Held) -> Result<(), WireError> {
        if principal.role == Role::Node || !matches!(waiter, Waiter::Client { .. } | Waiter::Peer { .. }) {
            return Ok(());
        }
        let who = share_of(principal);
        self.shares.take(&who, what, 1)?;
        self.holding.entry(waiter).or_default().push((who, what));
        Ok(())
    }

    /// The same for what a request holds while it waits at the leader of its shard.
    pub(crate) fn hold_here(&mut self, asked: &Asked) -> Result<(), WireError> {
        let what = match asked.request {
            Request::Changes { .. } => Held::Watches,
            Request::VerifyShard { .. } => Held::Comparisons,
            _ if asked.request.wait_ms() > 0 => Held::Watches,
            _ => return Ok(()),
        };
        self.hold(asked.waiting.waiter, &asked.principal, what)
    }

    /// Gives back what a request holds.
    pub(crate) fn let_go(&mut self, waiter: Waiter) {
        if self.holding.is_empty() {
            return;
        }
        if let Entry::Occupied(mut holding) = self.holding.entry(waiter) {
            if let Some((who, what)) = holding.get_mut().pop() {
                self.shares.give(&who, what, 1);
            }
            if holding.get().is_empty() {
                holding.remove();
            }
        }
    }

    /// Answers the waiter. What a part of this node asked is put aside for [`Requests::next_inside`].
    pub(crate) fn answer(
        &mut self,
        waiting: Waiting,
        response: Response,
        hint: Option<Box<RouteHint>>,
        valid_until: Option<Time>,
        turn: &mut Turn,
    ) {
        self.let_go(waiting.waiter);
        match waiting.waiter {
            Waiter::Client { session, tag, bytes } => {
                self.trail.answered(session, tag, &response, turn);
                turn.effects.push(Effect::Reply {
                    session,
                    tag,
                    response,
                    hint,
                    valid_until,
                    bytes,
                });
            }
            Waiter::Peer { node, id } => turn.send(node, Message::ForwardReply { id, response, hint }),
            Waiter::Batch { node, id } if node != turn.config.node => {
                let (receipts, failed) = match response {
                    Response::Receipts(receipts) => (receipts, false),
                    _ => (Vec::new(), true),
                };
                turn.send(node, Message::Delivered { id, receipts, failed });
            }
            Waiter::Own => {}
            Waiter::Conductor { .. }
            | Waiter::Unseal { .. }
            | Waiter::Dispatch { .. }
            | Waiter::Batch { .. }
            | Waiter::BackupBatch { .. }
            | Waiter::Audit { .. } => self.inside.push_back((waiting.waiter, response)),
        }
    }

    /// Checks that what callers hold is what their requests hold: what is not given back is lost to them until the node starts
    /// again.
    ///
    /// # Errors
    /// The invariant that does not hold.
    pub(crate) fn check(&self) -> Result<(), String> {
        if self.holding.len() > CHECKED_MAX {
            return Ok(());
        }
        self.shares.check()?;
        let mut held = [0; KINDS];
        for (_, what) in self.holding.values().flatten() {
            held[*what as usize] += 1;
        }
        for &what in Held::ALL {
            let (by_requests, by_callers) = (held[what as usize], self.shares.total(what));
            broken!(
                by_requests != by_callers,
                "callers hold {by_callers} {}, and their requests {by_requests}",
                what.what()
            );
        }
        Ok(())
    }

    /// Lists the requests that wait here, and not at a replica.
    pub(crate) fn list_waits(&self, router: &route::Router<'_>, reasons: &mut Reasons) {
        for ((code, to), held) in self.forwards.by_node() {
            let oldest = held.first().map_or(0, |waiting| waiting.deadline.0);
            reasons.add_own(code).on_nodes([to]).progress(oldest).holding(held);
        }
        let mut postponed: BTreeMap<(ShardId, bool), Vec<&Waiting>> = BTreeMap::new();
        for asked in self.waits.asked() {
            let Some(shard) = router.replica_for(&asked.request) else {
                // It waits for a lookup, or its shard has gone and it is routed anew in the next turn.
                let holders = router
                    .map
                    .shard(DIRECTORY_SHARD)
                    .into_iter()
                    .flat_map(|shard| &shard.replicas);
                let reason = reasons
                    .add_own(WaitCode::Forward)
                    .on_nodes(holders.map(|replica| replica.node));
                reason.progress(asked.waiting.deadline.0).holding([&asked.waiting]);
                continue;
            };
            let is_election = router.awaited_election(&asked.request).is_some();
            postponed.entry((shard, is_election)).or_default().push(&asked.waiting);
        }
        for ((shard, is_election), held) in postponed {
            let code = if is_election {
                WaitCode::Election
            } else {
                WaitCode::Sealed
            };
            let oldest = held[0].deadline.0;
            reasons.add(code, Object::Shard(shard)).progress(oldest).holding(held);
        }
        if let Some(oldest) = self.confirmed.waiting().map(|waiting| waiting.deadline.0).min() {
            let reason = reasons.add(WaitCode::Order, Object::Shard(DIRECTORY_SHARD));
            reason.progress(oldest).holding(self.confirmed.waiting());
        }
    }

    /// The next answer to a part of this node.
    pub(crate) fn next_inside(&mut self) -> Option<(Waiter, Response)> {
        self.inside.pop_front()
    }
}

/// With more requests than this `check` counts nothing: it looks at all of them after each step. Unit: requests.
const CHECKED_MAX: usize = 500;
