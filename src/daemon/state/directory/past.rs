//! What happened to shards, one that is gone too: what their leaders report, who leads them, and what was asked of them.
use std::collections::{BTreeMap, BTreeSet};

use super::DirectoryCommand;
use super::ledger::{Ledger, LedgerCommand};
use super::rows::{put, remove};
use crate::rows::State;
use isx_protocol::about::about;
use isx_protocol::audit::{Outcome, Report};
use isx_protocol::codec;
use isx_protocol::error::{Code, WireError};
use isx_protocol::id::{DIRECTORY_SHARD, NodeId, RequestId, ShardId};
use isx_protocol::op::{Goal, Op, TaskStep};
use isx_protocol::operator::{Order, ShardEvent, ShardEventKind, SkippedEntry, Told};
use isx_protocol::request::{Request, Response};
use isx_protocol::shard_map::{ReplicaRole, ShardDescriptor, ShardMap};

/// Events of shards are remembered up to this many. Unit: events.
const EVENTS_KEPT: usize = 4_000;
/// Of these, changes of leaders: one restart of a node makes thousands, which must not push out anything else. Unit: events.
const LEADS_KEPT: usize = 1_000;
/// Events in one answer: each has at most about 3 kB. Unit: events.
const EVENTS_TOLD: usize = 500;
/// The directory hears of a change some seconds after the operation that made it is over. Unit: ms.
const HEARD_WITHIN_MS: u64 = 30_000;

/// What the directory remembers of shards.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Past {
    /// In the order in which they were heard.
    events: BTreeMap<u64, ShardEvent>,
    /// The numbers of the events that are changes of leaders.
    leads: BTreeSet<u64>,
    /// The numbers of each shard's events.
    by_shard: BTreeSet<(ShardId, u64)>,
    /// Who leads each shard, and in which term.
    leaders: BTreeMap<ShardId, (u64, NodeId)>,
}

impl Past {
    /// Takes in a row as it is read at the start.
    pub(super) fn load(&mut self, table: u8, value: &[u8]) -> Result<(), codec::CodecError> {
        if table == b'l' {
            let (shard, leader) = codec::decode(value)?;
            self.leaders.insert(shard, leader);
        } else {
            let (number, event) = codec::decode(value)?;
            self.insert(number, event);
        }
        Ok(())
    }

    fn insert(&mut self, number: u64, event: ShardEvent) {
        self.leads
            .extend((event.kind == ShardEventKind::Lead).then_some(number));
        self.by_shard.insert((event.shard, number));
        self.events.insert(number, event);
    }

    fn events_of(&self, shard: ShardId) -> impl DoubleEndedIterator<Item = &ShardEvent> {
        let numbers = self.by_shard.range((shard, 0)..=(shard, u64::MAX));
        numbers.map(|(_, number)| &self.events[number])
    }

    /// All events, in the order in which they were heard.
    pub(super) fn events(&self) -> impl Iterator<Item = &ShardEvent> {
        self.events.values()
    }

    /// What is remembered of a shard.
    pub fn of_shard(&self, shard: ShardId, map: &ShardMap) -> Result<Told, WireError> {
        let found = self.events.iter().filter(|(_, event)| event.shard == shard);
        let mut events: Vec<ShardEvent> = found.clone().map(|(_, event)| event.clone()).collect();
        if events.is_empty() && map.shard(shard).is_none() {
            let text = format!("nothing is remembered of {shard}: it never was, or was gone long ago");
            return Err(WireError::new(Code::NoSuchShard, text));
        }
        // Changes of leaders are forgotten sooner than the shard's beginning.
        let leads_since = self.leads.iter().copied().nth_back(LEADS_KEPT - 1).unwrap_or(0);
        let mut begins = found.filter(|(_, event)| event.kind == ShardEventKind::Create);
        let is_whole = events.len() <= EVENTS_TOLD && begins.any(|(&number, _)| number >= leads_since);
        // What was asked of a shard itself is heard after what came of it.
        events.sort_by_key(|event| event.wall_ms);
        events.drain(..events.len().saturating_sub(EVENTS_TOLD));
        Ok(Told::ShardHistory { events, is_whole })
    }

    /// Notes what is new of a shard, for those that it has taken over too.
    pub(super) fn learn_shard(&mut self, news: &News<'_>, ledger: &Ledger, wall_ms: u64, state: &mut dyn State) {
        // An order about a new shard may come before the news of its birth.
        let is_known = self.events_of(news.now.id).any(|event| !event.is_order);
        for (mut kind, mut text) in facts(news, wall_ms) {
            // The map forgets a shard when it hears of a part of it first.
            if kind == ShardEventKind::Create && is_known {
                kind = ShardEventKind::Split;
                text = format!("{} was split at {}", news.now.id, news.now.range.end);
            }
            let taken = news.taken.iter().filter(|_| kind == ShardEventKind::Merge);
            for &shard in taken.chain([&news.now.id]) {
                let parent = news.parent.filter(|_| kind == ShardEventKind::Create);
                let cause = self.cause(shard, kind, parent, ledger, wall_ms);
                let event = cause.unwrap_or(event(shard, kind, wall_ms));
                let text = text.clone();
                self.note(ShardEvent { text, ..event }, state);
            }
        }
    }

    /// The event with those who asked for it: an operation that is under way or was a moment ago.
    fn cause(
        &self,
        shard: ShardId,
        kind: ShardEventKind,
        parent: Option<ShardId>,
        ledger: &Ledger,
        wall_ms: u64,
    ) -> Option<ShardEvent> {
        let asked = match parent {
            Some(parent) => self.latest(parent, ShardEventKind::Split)?,
            None => self.latest(shard, kind).filter(|latest| latest.is_order)?,
        };
        let op = ledger.ops.get(&asked.op?)?;
        let is_heard = !op.state.is_over() || wall_ms.saturating_sub(op.ended_ms) < HEARD_WITHIN_MS;
        is_heard.then(|| of_op(op, event(shard, kind, wall_ms)))
    }

    fn latest(&self, shard: ShardId, kind: ShardEventKind) -> Option<&ShardEvent> {
        self.events_of(shard).rfind(|event| event.kind == kind)
    }

    /// Whether the directory has not heard that this node leads the shard.
    pub fn is_new_leader(&self, shard: ShardId, term: u64, node: NodeId) -> bool {
        let known = self.leaders.get(&shard);
        known.is_none_or(|&(known, leader)| known < term && leader != node)
    }

    /// Forgets the leaders of those `candidates` that the map lacks. `None` stands for all shards.
    pub(super) fn forget_leaders(
        &mut self,
        candidates: Option<BTreeSet<ShardId>>,
        map: &ShardMap,
        state: &mut dyn State,
    ) {
        for shard in candidates.unwrap_or_else(|| self.leaders.keys().copied().collect()) {
            if map.shard(shard).is_none() && self.leaders.remove(&shard).is_some() {
                remove(state, b'l', &shard.0.to_be_bytes());
            }
        }
    }

    /// Notes who leads what.
    pub(super) fn learn_leaders(
        &mut self,
        leaders: &[(ShardId, u64, NodeId)],
        map: &ShardMap,
        wall_ms: u64,
        state: &mut dyn State,
    ) {
        for &(shard, term, node) in leaders {
            if map.shard(shard).is_none() || !self.is_new_leader(shard, term, node) {
                continue;
            }
            let text = match self.leaders.insert(shard, (term, node)) {
                Some((_, before)) => format!("{node} leads {shard} instead of {before}"),
                None => format!("{node} leads {shard}"),
            };
            put(state, b'l', &shard.0.to_be_bytes(), &(shard, (term, node)));
            let event = event(shard, ShardEventKind::Lead, wall_ms);
            self.note(ShardEvent { text, ..event }, state);
        }
    }

    /// Notes what operators and operations want of shards. What comes of it is heard later.
    pub(super) fn note_orders(
        &mut self,
        command: &DirectoryCommand,
        response: &Response,
        ledger: &Ledger,
        wall_ms: u64,
        state: &mut dyn State,
    ) {
        let orders = match (command, response) {
            (_, Response::Error(_)) => return,
            (DirectoryCommand::Ledger(LedgerCommand::Start { .. }), Response::Op(op)) => {
                let kind = match op.goal {
                    Goal::Split { .. } => ShardEventKind::Split,
                    Goal::Merge { .. } => ShardEventKind::Merge,
                    _ => ShardEventKind::Move,
                };
                let shards = op.goal.shards().into_iter();
                shards.map(|shard| of_op(op, event(shard, kind, wall_ms))).collect()
            }
            (DirectoryCommand::Ledger(LedgerCommand::Begin(task)), _) => {
                let has_begun = ledger.tasks.get(&task.shard).is_some_and(|begun| begun.op == task.op);
                let Some(op) = ledger.ops.get(&task.op).filter(|_| has_begun) else {
                    return;
                };
                let (kind, right) = match task.step {
                    TaskStep::Merge { right } => (ShardEventKind::Merge, Some(right)),
                    TaskStep::Swap { .. } => (ShardEventKind::Move, None),
                };
                let shards = right.into_iter().chain([task.shard]);
                shards.map(|shard| of_op(op, event(shard, kind, wall_ms))).collect()
            }
            (DirectoryCommand::Order { order, by }, _) => {
                let (Order::Mark { shard, .. } | Order::SkipEntry(SkippedEntry { shard, .. })) = order else {
                    return;
                };
                let (order, id) = (order.clone(), RequestId(0));
                vec![ShardEvent {
                    text: about(&Request::Order {
                        order,
                        id,
                        dry_run: false,
                    }),
                    by: by.clone(),
                    ..event(*shard, ShardEventKind::Mark, wall_ms)
                }]
            }
            (DirectoryCommand::Audit(entries), _) => entries.iter().filter_map(asked_of_shard).collect(),
            _ => return,
        };
        for mut order in orders {
            order.is_order = true;
            // An operation's task follows its start, and a node may report the same twice.
            let is_known = match order.op {
                Some(_) => self
                    .latest(order.shard, order.kind)
                    .is_some_and(|latest| latest.is_order && latest.op == order.op),
                None => self.events_of(order.shard).any(|event| *event == order),
            };
            if !is_known {
                self.note(order, state);
            }
        }
    }

    fn note(&mut self, event: ShardEvent, state: &mut dyn State) {
        let number = self.events.last_key_value().map_or(0, |(last, _)| last + 1);
        put(state, b'x', &number.to_be_bytes(), &(number, &event));
        self.insert(number, event);
        let oldest = match self.leads.len() > LEADS_KEPT {
            true => self.leads.first().copied(),
            false if self.events.len() > EVENTS_KEPT => self.events.keys().next().copied(),
            false => None,
        };
        if let Some((oldest, event)) = oldest.and_then(|oldest| self.events.remove_entry(&oldest)) {
            self.by_shard.remove(&(event.shard, oldest));
            self.leads.remove(&oldest);
            remove(state, b'x', &oldest.to_be_bytes());
        }
    }
}

/// A shard as the directory hears of it, and what it knew until then.
pub(super) struct News<'a> {
    /// The same shard before; `None`: it is new.
    pub(super) before: Option<&'a ShardDescriptor>,
    /// The shard that a new one was a part of.
    pub(super) parent: Option<ShardId>,
    /// Shards that it has taken over since.
    pub(super) taken: Vec<ShardId>,
    /// The shard now.
    pub(super) now: &'a ShardDescriptor,
}

fn event(shard: ShardId, kind: ShardEventKind, wall_ms: u64) -> ShardEvent {
    ShardEvent {
        shard,
        wall_ms,
        kind,
        is_order: false,
        text: String::new(),
        by: String::new(),
        because: String::new(),
        op: None,
    }
}

fn of_op(op: &Op, event: ShardEvent) -> ShardEvent {
    ShardEvent {
        text: op.goal.to_string(),
        by: op.by.clone(),
        because: op.because.clone(),
        op: Some(op.id),
        ..event
    }
}

/// What an entry of the audit trail asked of a shard's leader; nothing where it was refused. Operations and marks are known without
/// the trail.
fn asked_of_shard(report: &Report) -> Option<ShardEvent> {
    let Report::Audit(entry) = report else { return None };
    let (kind, what) = match entry.call.as_str() {
        "HoldShard" => (ShardEventKind::Freeze, "freeze or thaw"),
        "TransferLeader" => (ShardEventKind::Lead, "move the lead of"),
        _ => return None,
    };
    let shard: ShardId = entry.about.parse().ok()?;
    (entry.outcome() != Outcome::Refused).then(|| ShardEvent {
        text: format!("{what} {shard}"),
        by: entry.who.clone(),
        ..event(shard, kind, entry.wall_ms)
    })
}

/// What is new of a shard, if it is anything that a plan is about.
pub(super) fn planned(news: &News<'_>, wall_ms: u64) -> Option<String> {
    use ShardEventKind::{Create, Merge, Move, Split};
    let facts = facts(news, wall_ms).into_iter();
    let planned = facts.filter(|(kind, _)| matches!(kind, Create | Split | Merge | Move));
    let told: Vec<String> = planned.map(|(_, text)| text).collect();
    (!told.is_empty()).then(|| told.join("; "))
}

/// All that is new of a shard, each with its kind.
fn facts(news: &News<'_>, wall_ms: u64) -> Vec<(ShardEventKind, String)> {
    let (now, id) = (news.now, news.now.id);
    let Some(before) = news.before else {
        let text = match news.parent {
            Some(parent) => format!("{id} is new, a part of {parent}: {}", now.range),
            None => format!("{id} is new: {}", now.range),
        };
        return vec![(ShardEventKind::Create, text)];
    };
    let mut facts = Vec::new();
    if before.range.end > now.range.end {
        facts.push((ShardEventKind::Split, format!("{id} was split at {}", now.range.end)));
    } else if before.range.end < now.range.end {
        let taken: Vec<String> = news.taken.iter().map(ToString::to_string).collect();
        let taken = match taken.is_empty() {
            true => "its neighbour".to_owned(),
            false => taken.join(", "),
        };
        facts.push((ShardEventKind::Merge, format!("{id} took over {taken}")));
    }
    let (old, new) = (voters(before), voters(now));
    let list = |nodes: Vec<NodeId>| nodes.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
    let gone: Vec<NodeId> = old.iter().copied().filter(|node| !new.contains(node)).collect();
    let came: Vec<NodeId> = new.iter().copied().filter(|node| !old.contains(node)).collect();
    let moved = match (gone.is_empty(), came.is_empty()) {
        (true, true) => None,
        (false, false) => Some(format!("{id} moved from {} to {}", list(gone), list(came))),
        (false, true) => Some(format!("{id} lost its copy on {}", list(gone))),
        (true, false) => Some(format!("{id} got a copy on {}", list(came))),
    };
    facts.extend(moved.map(|text| (ShardEventKind::Move, text)));
    let stands = |shard: &ShardDescriptor| (shard.sealed.map(|sealed| sealed.into), shard.is_frozen(wall_ms));
    if stands(before) != stands(now) {
        let text = match stands(now) {
            (Some(DIRECTORY_SHARD), _) => format!("{id} is closed: its service is dropped"),
            (Some(into), _) => format!("{id} stands still until {into} takes it over"),
            (None, true) => format!("{id} takes no writes: an operator froze it"),
            (None, false) => format!("{id} takes writes again"),
        };
        facts.push((ShardEventKind::Freeze, text));
    }
    for copy in &now.replicas {
        if now.is_quarantined(copy.id) && !before.is_quarantined(copy.id) {
            let text = format!("the copy of {id} on {} is damaged or differs", copy.node);
            facts.push((ShardEventKind::Quarantine, text));
        }
    }
    facts
}

/// Who votes, or will once the change under way is over.
fn voters(shard: &ShardDescriptor) -> Vec<NodeId> {
    let votes = |role| matches!(role, ReplicaRole::Voter | ReplicaRole::Incoming);
    let mut nodes: Vec<NodeId> = shard
        .replicas
        .iter()
        .filter(|r| votes(r.role))
        .map(|r| r.node)
        .collect();
    nodes.sort_unstable();
    nodes
}

#[cfg(test)]
mod tests {
    use super::*;
    use isx_protocol::id::{Epoch, ReplicaId};
    use isx_protocol::key::{KeyRange, Position};
    use isx_protocol::shard_map::ReplicaDescriptor;

    fn shard(end: &str, replicas: &[(u64, ReplicaRole)]) -> ShardDescriptor {
        let replica = |&(node, role): &(u64, ReplicaRole)| ReplicaDescriptor {
            node: NodeId(node),
            id: ReplicaId(node),
            role,
        };
        ShardDescriptor {
            id: ShardId(17),
            range: KeyRange {
                start: Position::new("campaign", "a"),
                end: Position::new("campaign", end),
            },
            epoch: Epoch(1),
            replicas: replicas.iter().map(replica).collect(),
            sealed: None,
            frozen: None,
            absorbed: Vec::new(),
            newest_replica: ReplicaId(9),
            quarantined: Default::default(),
        }
    }

    /// What a plan is about among what is new.
    fn told(before: &ShardDescriptor, now: &ShardDescriptor) -> Option<String> {
        let news = News {
            before: Some(before),
            parent: None,
            taken: Vec::new(),
            now,
        };
        planned(&news, 0)
    }

    #[test]
    fn what_a_plan_is_about_counts_and_nothing_else() {
        use ReplicaRole::{Incoming, Learner, Outgoing, Voter};
        let before = shard("z", &[(1, Voter), (2, Voter)]);
        let told_now = |now: &ShardDescriptor| told(&before, now);
        assert_eq!(told_now(&shard("z", &[(1, Voter), (2, Voter), (3, Learner)])), None);
        let joint = shard("z", &[(1, Voter), (2, Outgoing), (3, Incoming)]);
        assert_eq!(told_now(&joint).as_deref(), Some("s-17 moved from n2 to n3"));
        // The end of the same change is no second one.
        let done = shard("z", &[(1, Voter), (3, Voter), (2, Learner)]);
        assert_eq!(told(&joint, &done), None);
        let cut = shard("m", &[(1, Voter), (2, Voter)]);
        assert_eq!(told_now(&cut).as_deref(), Some("s-17 was split at campaign/m"));
    }
}
