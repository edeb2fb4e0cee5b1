//! What a node has heard of the leases that former leaders granted.
//!
//! A new leader keeps each inbox that it finds for [`RECLAIM_FOR`], so that a worker can reclaim it. A leader that steps down sends
//! its leases. Its successor then keeps only those inboxes, for as long as their leases last.
use std::collections::BTreeMap;

use isx_protocol::id::{RequestId, ShardId};
use isx_protocol::inbox::LeaseHandover;
use isx_protocol::key::Position;
use isx_state::time::{Span, Time};

/// Long enough for a worker to find the new leader. The libraries renew a lease at least every 1.7 seconds.
pub(crate) const RECLAIM_FOR: Span = Span::secs(3);

/// When a node began to lead a range.
#[derive(Debug, Clone, Copy)]
pub(super) struct Takeover {
    pub(super) shard: ShardId,
    pub(super) term: u64,
    pub(super) since: Time,
}

#[derive(Debug, Default)]
pub(super) struct Handovers {
    /// By the start of their ranges, which do not overlap.
    received: BTreeMap<Position, Received>,
}

#[derive(Debug)]
struct Received {
    from: Takeover,
    end: Position,
    is_complete: bool,
    leases: BTreeMap<Position, (RequestId, Time)>,
    useful_until: Time,
}

impl Handovers {
    pub(super) fn add(&mut self, handover: LeaseHandover, now: Time) {
        let LeaseHandover {
            shard,
            term,
            range,
            is_complete,
            leases,
        } = handover;
        self.received
            .retain(|start, known| known.end <= range.start || *start >= range.end);
        // A renewal may have failed during the change, so each worker gets the time for another.
        let end_of = |left_ms: u32| now + Span::millis(left_ms.into()).max(RECLAIM_FOR);
        let leases = BTreeMap::from_iter(
            leases
                .into_iter()
                .map(|(entity, id, left_ms)| (entity, (id, end_of(left_ms)))),
        );
        let last_end = leases.values().map(|&(_, until)| until).max();
        let received = Received {
            from: Takeover {
                shard,
                term,
                since: now,
            },
            end: range.end,
            is_complete,
            useful_until: last_end.unwrap_or(now) + RECLAIM_FOR + RECLAIM_FOR,
            leases,
        };
        self.received.insert(range.start, received);
    }

    pub(super) fn expire(&mut self, now: Time) {
        self.received.retain(|_, known| now < known.useful_until);
    }

    /// Until when a worker of a former leader may be running this message. `None` if none can be.
    pub(super) fn reserved_until(&self, takeover: Takeover, entity: &Position, id: RequestId) -> Option<Time> {
        let found = self.received.range(..=entity).next_back();
        let known = found.map(|(_, known)| known).filter(|known| *entity < known.end);
        if let Some(&(_, until)) = known
            .and_then(|known| known.leases.get(entity))
            .filter(|lease| lease.0 == id)
        {
            return Some(until);
        }
        // Another node may have led the range in between, and has then granted leases of its own.
        let is_latest = |known: &Received| {
            let is_next_term = known.from.shard != takeover.shard || takeover.term <= known.from.term + 1;
            known.is_complete && is_next_term && takeover.since < known.from.since + RECLAIM_FOR
        };
        (!known.is_some_and(is_latest)).then_some(takeover.since + RECLAIM_FOR)
    }
}
