//! What operators are told, judged from requests and answers alone.
//!
//! S21 FRESH: an answer of the directory shows all that was acknowledged before its request arrived. It breaks if a leader answers that is
//! deposed or behind (mutant `OperatorsAskUnconfirmed`), or proposes from what it has not applied (`RegistersOverOrders`).
//!
//! S11 CMD: no write is acknowledged during a freeze (`FreezeEndsEarly`), a plan begins only at its configuration (`StalePlansBegin`),
//! and of two operations in conflict one is refused (`OperationsNeverConflict`).
use std::collections::BTreeMap;

use super::{Property, Violation};
use isx_protocol::calls::Kind;
use isx_protocol::error::Proof;
use isx_protocol::id::{NodeId, OpId, ShardId};
use isx_protocol::op::{Goal, NodeChange, Op, OpView};
use isx_protocol::operator::{Question, Told};
use isx_protocol::request::{Request, Response, Written};
use isx_state::time::{Span, Time};

/// Session and tag.
type Attempt = (u64, u64);

/// A list of so many operations may have lost its oldest ones.
const OPS_KEPT: usize = 200;

/// What stays true once an answer has shown it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Fact {
    User(String),
    Removed(String),
    /// Simulated operators never remove a label.
    Label(NodeId, String),
    Begun(OpId, String),
    Over(OpId),
    Configuration(u64),
}

#[derive(Debug)]
struct Freeze {
    shard: ShardId,
    asked: Time,
    length: Span,
    /// When it was answered as done.
    answered: Option<Time>,
}

/// What operators have asked and were told.
#[derive(Debug, Default)]
pub struct Operators {
    /// When each attempt arrived, and its request if it is one to the directory.
    open: BTreeMap<Attempt, (Time, Option<Box<Request>>)>,
    /// Since when each fact is known.
    facts: BTreeMap<Fact, Time>,
    freezes: BTreeMap<Attempt, Freeze>,
}

impl Operators {
    /// A request arrives at a node.
    pub fn asked(&mut self, attempt: Attempt, request: &Request, now: Time) {
        if let &Request::HoldShard { shard, for_ms, .. } = request {
            self.freezes.insert(
                attempt,
                Freeze {
                    shard,
                    asked: now,
                    length: Span::millis(for_ms),
                    answered: None,
                },
            );
        }
        match request.call().kind {
            Kind::Operator => self.open.insert(attempt, (now, Some(Box::new(request.clone())))),
            Kind::Write => self.open.insert(attempt, (now, None)),
            _ => None,
        };
    }

    /// An answer leaves a node.
    pub fn answered(&mut self, attempt: Attempt, response: &Response, now: Time) -> Result<(), Violation> {
        match (self.freezes.get_mut(&attempt), response) {
            (Some(freeze), Response::Shard(_)) => freeze.answered = Some(now),
            (Some(_), Response::Error(error)) if error.code.proof() != Proof::None => _ = self.freezes.remove(&attempt),
            _ => {}
        }
        match (self.open.remove(&attempt), response) {
            (Some((asked, None)), Response::Written(written)) if !written.repeated => {
                self.judge_write(written, asked, now)
            }
            (Some((asked, Some(request))), _) => {
                judge_operations(&request, response).map_err(|text| Violation::new(Property::Order, text))?;
                self.judge_freshness(&request, response, asked, now)
            }
            _ => Ok(()),
        }
    }

    fn judge_write(&self, written: &Written, asked: Time, now: Time) -> Result<(), Violation> {
        let freezes = self.freezes.values().filter(|freeze| freeze.shard == written.shard);
        let Some(last) = freezes.clone().max_by_key(|freeze| freeze.asked) else {
            return Ok(());
        };
        // An attempt that was still open may have come behind it in the log, and ended it.
        let is_alone = freezes
            .filter(|other| other.answered.is_none_or(|at| at >= last.asked))
            .count()
            == 1;
        // A tenth is the bound on the drift of clocks, and the shard's clock counts whole milliseconds.
        let lasts = now + Span::millis(1) < last.asked + Span(last.length.0 / 10 * 9);
        if is_alone && lasts && last.answered.is_some_and(|at| at < asked) {
            return Err(Violation::new(
                Property::Order,
                format!("{written:?} was asked at {asked} and done at {now}, during {last:?}"),
            ));
        }
        Ok(())
    }

    fn judge_freshness(
        &mut self,
        request: &Request,
        response: &Response,
        asked: Time,
        now: Time,
    ) -> Result<(), Violation> {
        let shown = facts_of(response);
        let is_due = |fact: &Fact| match (fact, request, response) {
            (
                Fact::User(_) | Fact::Removed(_),
                Request::Question(Question::Users { name: None }),
                Response::Told(_),
            ) => true,
            (Fact::Begun(..) | Fact::Over(_), Request::ListOps { all: true }, Response::Ops(ops)) => {
                ops.len() < OPS_KEPT
            }
            (Fact::Label(node, _), _, Response::Registered(info)) => *node == info.id,
            (Fact::Configuration(known), ..) => matches!(shown[..], [Fact::Configuration(told)] if told < *known),
            _ => false,
        };
        if let Some((fact, since)) = self
            .facts
            .iter()
            .find(|&(fact, &since)| since < asked && is_due(fact) && !shown.contains(fact))
        {
            let text =
                format!("{fact:?} was told at {since}, and the answer to {request:?} of {asked} does not show it");
            return Err(Violation::new(Property::Fresh, text));
        }
        let ordered = ordered_by(request).filter(|_| !matches!(response, Response::Error(_)));
        for fact in shown.into_iter().chain(ordered) {
            self.facts.entry(fact).or_insert(now);
        }
        Ok(())
    }
}

/// What is true if this order was acknowledged, whatever its answer shows.
fn ordered_by(request: &Request) -> Option<Fact> {
    use isx_protocol::operator::Order::{CreateUser, RemoveUser};
    match request {
        Request::Order {
            order: CreateUser { name, .. },
            ..
        } => Some(Fact::User(name.clone())),
        Request::Order {
            order: RemoveUser { name },
            ..
        } => Some(Fact::Removed(name.clone())),
        Request::ChangeNode {
            node,
            change: NodeChange::Label(labels),
            ..
        } => Some(Fact::Label(*node, labels.keys().next()?.clone())),
        _ => None,
    }
}

fn facts_of(response: &Response) -> Vec<Fact> {
    let of_op = |op: &Op| {
        op.state
            .is_over()
            .then_some(Fact::Over(op.id))
            .into_iter()
            .chain([Fact::Begun(op.id, op.goal.to_string())])
    };
    match response {
        Response::Op(op) => of_op(op).collect(),
        Response::Ops(views) => views.iter().flat_map(|view| of_op(&view.op)).collect(),
        Response::Registered(info) => info
            .overlay
            .labels
            .keys()
            .map(|name| Fact::Label(info.id, name.clone()))
            .collect(),
        Response::Told(told) => match &**told {
            Told::Plan(plan) => vec![Fact::Configuration(plan.config_epoch)],
            Told::Users(users) => {
                let removed = users
                    .iter()
                    .filter(|user| user.removed_ms.is_some())
                    .map(|user| Fact::Removed(user.name.clone()));
                users
                    .iter()
                    .map(|user| Fact::User(user.name.clone()))
                    .chain(removed)
                    .collect()
            }
            _ => Vec::new(),
        },
        _ => Vec::new(),
    }
}

fn judge_operations(request: &Request, response: &Response) -> Result<(), String> {
    match (request, response) {
        (Request::StartOp { goal, at, id, .. }, Response::Op(op)) => {
            let is_stale = op.request == *id && at.is_some_and(|at| at != op.config_epoch);
            if is_stale || op.goal != *goal {
                return Err(format!("{request:?} began {op:?}"));
            }
            Ok(())
        }
        (_, Response::Ops(views)) => judge_conflicts(views),
        _ => Ok(()),
    }
}

/// No node and no shard is the object of two open operations. Healing goes on beside any other.
fn judge_conflicts(views: &[OpView]) -> Result<(), String> {
    let mut objects = BTreeMap::new();
    for OpView { op, .. } in views
        .iter()
        .filter(|view| !view.op.state.is_over() && !matches!(view.op.goal, Goal::Heal { .. }))
    {
        let shards = op.goal.shards().into_iter().map(|shard| shard.to_string());
        for object in shards.chain(op.goal.node().map(|node| node.to_string())) {
            if let Some(other) = objects.insert(object, &op.goal) {
                return Err(format!("`{other}` and `{}` run side by side", op.goal));
            }
        }
    }
    Ok(())
}
