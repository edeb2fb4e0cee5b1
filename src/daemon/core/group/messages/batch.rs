//! Parcels of many pairs on their way to one shard together, and what became of them.
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::pair::Pair;
use crate::turn::Turn;
use isx_protocol::id::{NodeId, ShardId};
use isx_protocol::message::Message;
use isx_protocol::parcel::{Parcel, Receipt};
use isx_protocol::request::DOCUMENT_BYTES_MAX;
use isx_state::broken;
use isx_state::limits::ENTRY_BYTES_MAX;
use isx_state::time::{Span, Time};

/// The batches that this node has sent, and those that it is filling.
#[derive(Debug, Default)]
pub(super) struct Batches {
    /// By the number that this node gave it.
    sent: BTreeMap<u64, Batch>,
    last: u64,
    /// By receiving shard, and whether they end sessions. Empty between turns.
    filling: BTreeMap<(ShardId, bool), Filling>,
    /// Those for shards that this node leads itself.
    own: Vec<OwnBatch>,
    /// Batches with messages under way, by receiving shard.
    under_way: BTreeMap<ShardId, usize>,
    /// Pairs that wait until a batch for this shard is back.
    blocked: BTreeMap<ShardId, VecDeque<(ShardId, Pair)>>,
    /// The shards whose pairs were not all unblocked at once.
    backlogged: BTreeSet<ShardId>,
}

/// A batch for this node itself: its number, the receiving shard, what it brings.
pub(crate) type OwnBatch = (u64, ShardId, Vec<Parcel>);

/// Whose a parcel is.
#[derive(Debug)]
pub(super) struct Origin {
    /// The sending shard.
    pub(super) shard: ShardId,
    /// The term in which its leader sent the parcel.
    pub(super) term: u64,
    pub(super) pair: Pair,
}

/// Parcels under way to one shard.
#[derive(Debug)]
struct Batch {
    /// By slot.
    parcels: Vec<Option<Origin>>,
    left: usize,
    /// The node that it was sent to: only that one can know what became of it.
    to: NodeId,
    target: ShardId,
    /// Whether it counts in `under_way`.
    counts: bool,
    until: Time,
}

/// A batch that is being filled.
#[derive(Debug)]
struct Filling {
    id: u64,
    node: NodeId,
    parcels: Vec<Parcel>,
    pairs: Vec<Option<Origin>>,
    bytes: usize,
}

/// What a batch that has come back leads to.
#[derive(Debug, Default)]
pub(super) struct Back {
    pub(super) receipts: Vec<(Origin, Receipt)>,
    /// Pairs that may go on, and their shards.
    pub(super) unblocked: Vec<(ShardId, Pair)>,
}

impl Batches {
    /// Batches are named from `first` on.
    pub(super) fn new(first: u64) -> Self {
        Self {
            last: first,
            ..Self::default()
        }
    }

    /// Whether so much is under way to a shard that others have to wait.
    pub(super) fn are_enough(&self, target: ShardId) -> bool {
        self.under_way.get(&target).copied().unwrap_or(0) >= BATCHES_UNDER_WAY_MAX
    }

    /// A pair waits until a batch for `target` is back.
    pub(super) fn wait(&mut self, target: ShardId, shard: ShardId, pair: Pair) {
        self.blocked.entry(target).or_default().push_back((shard, pair));
    }

    /// Takes the pairs that have waited longest. Taking all would make each batch cost as much as the whole backlog.
    fn unblock(&mut self, target: ShardId) -> Vec<(ShardId, Pair)> {
        if let Some(pairs) = self
            .blocked
            .get_mut(&target)
            .filter(|pairs| pairs.len() > UNBLOCKED_PAIRS_MAX)
        {
            self.backlogged.insert(target);
            return pairs.drain(..UNBLOCKED_PAIRS_MAX).collect();
        }
        self.backlogged.remove(&target);
        self.blocked.remove(&target).unwrap_or_default().into()
    }

    /// Continues the backlogs that no batch will continue, as when their receivers have moved to another shard.
    pub(super) fn unblock_idle(&mut self) -> Vec<(ShardId, Pair)> {
        let mut idle = self.backlogged.clone();
        idle.retain(|target| !self.under_way.contains_key(target));
        idle.into_iter().flat_map(|target| self.unblock(target)).collect()
    }

    /// Puts a parcel into the batch for a shard that `node` leads, and sends the batch when it is full. Gives its number.
    pub(super) fn add(
        &mut self,
        (target, node): (ShardId, NodeId),
        from: Origin,
        mut parcel: Parcel,
        turn: &mut Turn<'_>,
    ) -> u64 {
        let is_finish = parcel.content.is_closing();
        let last = &mut self.last;
        let batch = self.filling.entry((target, is_finish)).or_insert_with(|| {
            *last += 1;
            Filling {
                id: *last,
                node,
                parcels: Vec::new(),
                pairs: Vec::new(),
                bytes: 0,
            }
        });
        let id = batch.id;
        parcel.slot = batch.parcels.len() as u32;
        batch.bytes += parcel.size();
        batch.parcels.push(parcel);
        batch.pairs.push(Some(from));
        if (batch.bytes >= BATCH_BYTES_MAX || batch.parcels.len() >= BATCH_PARCELS_MAX)
            && let Some(full) = self.filling.remove(&(target, is_finish))
        {
            self.send(target, is_finish, full, turn);
        }
        id
    }

    /// Sends all that are not full either. Gives those for this node itself.
    pub(super) fn send_all(&mut self, turn: &mut Turn<'_>) -> Vec<OwnBatch> {
        for ((target, is_finish), batch) in std::mem::take(&mut self.filling) {
            self.send(target, is_finish, batch, turn);
        }
        std::mem::take(&mut self.own)
    }

    fn send(&mut self, target: ShardId, is_finish: bool, batch: Filling, turn: &mut Turn<'_>) {
        if !is_finish {
            *self.under_way.entry(target).or_default() += 1;
        }
        let known = Batch {
            left: batch.pairs.len(),
            parcels: batch.pairs,
            to: batch.node,
            target,
            counts: !is_finish,
            until: turn.now() + BATCH_TIMEOUT,
        };
        let other = self.sent.insert(batch.id, known);
        // Receipts of one would call messages of the other applied, which may never have arrived.
        assert!(
            other.is_none(),
            "two batches for {target} are named {}: {other:?}",
            batch.id
        );
        if batch.node == turn.config.node {
            self.own.push((batch.id, target, batch.parcels));
            return;
        }
        let message = Message::Deliver {
            id: batch.id,
            shard: target,
            parcels: batch.parcels,
        };
        turn.send(batch.node, message);
    }

    /// Whether a batch went to this node. One that is over is no reason to say more about its receipts.
    pub(super) fn is_for(&self, id: u64, node: NodeId) -> bool {
        self.sent.get(&id).is_none_or(|batch| batch.to == node)
    }

    /// Batches that never came back.
    pub(super) fn late(&self, now: Time) -> Vec<u64> {
        let late = self.sent.iter().filter(|(_, batch)| batch.until <= now);
        late.map(|(&id, _)| id).collect()
    }

    /// Checks that every pair that waits for a batch waits for one that is under way.
    ///
    /// # Errors
    /// The invariant that does not hold.
    pub(super) fn check(&self) -> Result<(), String> {
        let filling = self.filling.keys().next();
        broken!(filling.is_some(), "a batch for {filling:?} is left from the last turn");
        let mut under_way: BTreeMap<ShardId, usize> = BTreeMap::new();
        for (id, batch) in &self.sent {
            let left = batch.parcels.iter().flatten().count();
            broken!(
                left != batch.left,
                "{left} parcels of batch {id} are left, and {} counted",
                batch.left
            );
            *under_way.entry(batch.target).or_default() += usize::from(batch.counts);
        }
        under_way.retain(|_, count| *count > 0);
        let counted = &self.under_way;
        broken!(
            under_way != *counted,
            "{under_way:?} are under way, and {counted:?} counted"
        );
        // The next tick continues a backlog.
        let mut blocked = self.blocked.keys().filter(|target| !self.backlogged.contains(target));
        let forgotten = blocked.find(|&target| !counted.contains_key(target));
        broken!(
            forgotten.is_some(),
            "pairs wait for a batch to {forgotten:?}, and none is under way"
        );
        Ok(())
    }

    /// Whether a batch is under way.
    pub(super) fn is_under_way(&self, id: u64) -> bool {
        self.sent.contains_key(&id)
    }

    /// Whether a pair waits until a batch is back.
    pub(super) fn is_blocked(&self, shard: ShardId, pair: &Pair) -> bool {
        let mut blocked = self.blocked.values().flatten();
        blocked.any(|(of, blocked)| *of == shard && blocked == pair)
    }

    /// What became of parcels of a batch, or (`failed`) that nothing became of the rest of it.
    pub(super) fn back(&mut self, id: u64, receipts: Vec<(u32, Receipt)>, failed: bool) -> Back {
        let mut back = Back::default();
        let Some(mut batch) = self.sent.remove(&id) else {
            return back;
        };
        for (slot, receipt) in receipts {
            if let Some(parcel) = batch.parcels.get_mut(slot as usize).and_then(Option::take) {
                batch.left -= 1;
                back.receipts.push((parcel, receipt));
            }
        }
        if !failed && batch.left > 0 {
            self.sent.insert(id, batch);
            return back;
        }
        let rest = batch.parcels.into_iter().flatten();
        back.receipts.extend(rest.map(|parcel| (parcel, Receipt::Later)));
        if !batch.counts {
            return back;
        }
        if let Some(count) = self.under_way.get_mut(&batch.target) {
            *count -= 1;
            if *count == 0 {
                self.under_way.remove(&batch.target);
            }
        }
        back.unblocked = self.unblock(batch.target);
        back
    }
}

/// Batches under way from this node to one receiving shard.
const BATCHES_UNDER_WAY_MAX: usize = 8;
/// Its receiver looks at all of them in one step.
const BATCH_PARCELS_MAX: usize = 256;
const UNBLOCKED_PAIRS_MAX: usize = BATCH_PARCELS_MAX;
/// A batch is full behind this. Unit: bytes.
const BATCH_BYTES_MAX: usize = 512 << 10;
// At its receivers it is one entry, with the largest letter behind all that still fitted.
const _: () = assert!(BATCH_BYTES_MAX + DOCUMENT_BYTES_MAX + (64 << 10) <= ENTRY_BYTES_MAX);
/// What has not come back by then is sent again.
pub(crate) const BATCH_TIMEOUT: Span = Span::millis(2_000);

#[cfg(test)]
mod tests {
    use super::*;
    use isx_protocol::key::Position;

    #[test]
    fn a_backlog_is_unblocked_in_bounded_steps_and_in_order() {
        let (mut batches, target) = (Batches::new(0), ShardId(1));
        let (parcels, to, until) = (Vec::new(), NodeId(1), Time(0));
        batches.sent.insert(
            1,
            Batch {
                parcels,
                left: 0,
                to,
                target,
                counts: true,
                until,
            },
        );
        batches.under_way.insert(target, 1);
        let pair = |n: usize| {
            (
                ShardId(2),
                (Position::new("a", &n.to_string()), Position::new("b", "b")),
            )
        };
        let pairs = Vec::from_iter((0..=2 * UNBLOCKED_PAIRS_MAX).map(pair));
        for (shard, pair) in pairs.clone() {
            batches.wait(target, shard, pair);
        }
        assert_eq!(batches.unblock_idle(), []);
        let mut unblocked = batches.back(1, Vec::new(), false).unblocked;
        for expected in pairs.chunks(UNBLOCKED_PAIRS_MAX) {
            assert_eq!(unblocked, expected);
            batches.check().unwrap();
            unblocked = batches.unblock_idle();
        }
        assert!(unblocked.is_empty() && batches.backlogged.is_empty());
    }
}
