//! Events that no other row of the directory records: findings, nodes, and settings with their old values. Also the one list of
//! all events.
use std::collections::BTreeMap;

use super::rows::{put, remove};
use crate::rows::State;
use isx_protocol::audit::{AuditEntry, FindingChange, Outcome};
use isx_protocol::codec;
use isx_protocol::events::{ClusterEvent, EVENTS_TOLD_MAX, EventFilter, EventKind};
use isx_protocol::op::Op;
use isx_protocol::operator::{ShardEvent, ShardEventKind};
use isx_protocol::released::ApplyLevel;
use isx_protocol::waits::some_of;

/// Of each kind, so that findings that flap push out nothing else. Unit: events.
const KEPT: usize = 500;

/// Time, node, and a count: the same report twice is one event.
type Name = (u64, u64, u64);

/// Settings by name.
type Rows<const N: usize> = [(&'static str, String); N];

/// The latest of them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Journal {
    events: BTreeMap<Name, ClusterEvent>,
}

impl Journal {
    /// Takes in a row as it is read at the start.
    pub(super) fn load(&mut self, value: &[u8]) -> Result<(), codec::CodecError> {
        let (name, event) = codec::decode(value)?;
        self.events.insert(name, event);
        Ok(())
    }

    /// A node reports that a finding began or ended. Its text begins with the code.
    pub(super) fn note_finding(&mut self, entry: &FindingChange, level: ApplyLevel, state: &mut dyn State) {
        let event = ClusterEvent::new(entry.wall_ms, EventKind::Finding, &entry.code, &entry.what);
        self.note((entry.wall_ms, entry.node.0, entry.number), event, level, state);
    }

    /// Notes each of these settings whose value has changed.
    pub(super) fn note_settings<const N: usize>(
        &mut self,
        (old, new): (Rows<N>, Rows<N>),
        (of, by, wall_ms): (&str, &str, u64),
        level: ApplyLevel,
        state: &mut dyn State,
    ) {
        for ((name, old), (_, new)) in old.into_iter().zip(new).filter(|(old, new)| old != new) {
            let event = ClusterEvent {
                who: by.to_owned(),
                ..ClusterEvent::new(wall_ms, EventKind::Setting, of, format!("{name}: {old} -> {new}"))
            };
            self.note_own(event, level, state);
        }
    }

    /// Notes what the directory has done itself.
    pub(super) fn note_own(&mut self, event: ClusterEvent, level: ApplyLevel, state: &mut dyn State) {
        let wall_ms = event.wall_ms;
        let same_time = self.events.range((wall_ms, 0, 0)..(wall_ms, 1, 0)).next_back();
        let number = same_time.map_or(0, |((_, _, number), _)| number + 1);
        self.note((wall_ms, 0, number), event, level, state);
    }

    fn note(&mut self, name: Name, event: ClusterEvent, level: ApplyLevel, state: &mut dyn State) {
        if !level.records_events() {
            return;
        }
        let kind = event.kind;
        put(state, b'y', &key(name), &(name, &event));
        self.events.insert(name, event);
        let of_kind = self.events.iter().filter(|(_, event)| event.kind == kind);
        if let Some((&oldest, _)) = of_kind.rev().nth(KEPT) {
            self.events.remove(&oldest);
            remove(state, b'y', &key(oldest));
        }
    }
}

fn key((wall_ms, node, number): Name) -> Vec<u8> {
    [wall_ms, node, number].map(u64::to_be_bytes).concat()
}

impl Journal {
    /// The latest events that pass the filter, oldest first: its own, and those of the other records. Each of them has a bound.
    pub(super) fn with<'a>(
        &self,
        audit: impl Iterator<Item = &'a AuditEntry>,
        ops: impl Iterator<Item = &'a Op>,
        shards: impl Iterator<Item = &'a ShardEvent>,
        filter: &EventFilter,
    ) -> Vec<ClusterEvent> {
        let since = filter.since_ms;
        let audit = audit.filter(|entry| entry.wall_ms >= since);
        let shards = shards.filter(|event| event.wall_ms >= since);
        let all = (audit.map(of_audit))
            .chain(ops.flat_map(of_op))
            .chain(shards.filter_map(of_shard))
            .chain(self.events.values().cloned());
        let is_wanted = |event: &ClusterEvent| {
            event.wall_ms >= since
                && (filter.kinds.is_empty() || filter.kinds.contains(&event.kind))
                && filter.about.as_deref().is_none_or(|name| event.names(name))
        };
        let mut events: Vec<ClusterEvent> = all.filter(is_wanted).collect();
        events.sort_by_key(|event| (event.wall_ms, event.kind));
        let is_bulk = |a: &ClusterEvent, b: &ClusterEvent| {
            (a.wall_ms, a.kind, b.kind) == (b.wall_ms, EventKind::Leader, EventKind::Leader)
        };
        let mut events: Vec<ClusterEvent> = events.chunk_by(is_bulk).map(in_bulk).collect();
        events.drain(..events.len().saturating_sub(filter.limit.min(EVENTS_TOLD_MAX) as usize));
        events
    }
}

fn of_audit(entry: &AuditEntry) -> ClusterEvent {
    let mut what = format!("{} {}", entry.call, entry.about).trim_end().to_owned();
    let kind = match entry.outcome() {
        Outcome::Refused => EventKind::Refusal,
        Outcome::Done | Outcome::Unknown => EventKind::Order,
    };
    if let Some(code) = entry.error {
        what += &format!(": {entry}, {}", code.title());
    }
    if entry.times > 1 {
        what += &format!(" ({} times)", entry.times);
    }
    ClusterEvent {
        who: entry.who.clone(),
        ..ClusterEvent::new(entry.wall_ms, kind, "", what)
    }
}

fn of_op(op: &Op) -> impl Iterator<Item = ClusterEvent> {
    let began = (op.created_ms, format!("{} began", op.goal.kind()));
    let ended = || {
        (
            op.ended_ms,
            format!("{} is {}: {:.300}", op.goal.kind(), op.state, op.result),
        )
    };
    let told = [Some(began), op.state.is_over().then(ended)];
    told.into_iter().flatten().map(|(wall_ms, what)| ClusterEvent {
        who: op.by.clone(),
        op: Some(op.id),
        because: op.because.clone(),
        ..ClusterEvent::new(wall_ms, EventKind::Op, op.goal.object(), what)
    })
}

fn of_shard(event: &ShardEvent) -> Option<ClusterEvent> {
    let kind = match event.kind {
        // The audit trail or the operation says so already.
        _ if event.is_order => return None,
        ShardEventKind::Lead => EventKind::Leader,
        _ => EventKind::Shard,
    };
    Some(ClusterEvent {
        who: event.by.clone(),
        op: event.op,
        because: event.because.clone(),
        ..ClusterEvent::new(event.wall_ms, kind, event.shard, &event.text)
    })
}

/// Leaderships that moved together, as one event. The text of each begins with its new leader.
fn in_bulk(events: &[ClusterEvent]) -> ClusterEvent {
    if let [one] = events {
        return one.clone();
    }
    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    for event in events {
        *counts
            .entry(event.what.split(' ').next().unwrap_or_default())
            .or_default() += 1;
    }
    let leaders = some_of(counts.iter().map(|(node, count)| format!("{count} to {node}")));
    let shards = some_of(events.iter().map(|event| &event.object));
    let what = format!("{} leaderships moved: {leaders}", events.len());
    ClusterEvent::new(events[0].wall_ms, EventKind::Leader, shards, what)
}
