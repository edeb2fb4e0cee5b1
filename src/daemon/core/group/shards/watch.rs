//! Which replicas have something that would otherwise have to be looked for among all of them: a node may hold ten thousand,
//! nearly all of them idle, and whatever happens many times a second must not go through them.
//!
//! Each replica remembers what was noted of it last (`replica::standing`), so that noting costs nothing while nothing changes. All
//! that changes a replica's standing touches it, and what is touched is noted when the step settles.
use std::collections::BTreeSet;

use super::Shards;
use crate::cluster::disk::Disks;
use crate::cluster::peers::Peers;
use crate::cluster::registry::Registry;
use crate::replica::Replica;
use isx_protocol::id::{NodeId, ShardId};
use isx_protocol::message::{CopyProgress, Load};
use isx_protocol::shard_map::ShardDescriptor;
use isx_state::stored::LogSeq;
use isx_state::time::Time;

/// Where a periodic scan continues. It takes several calls on a node with many replicas, so that no call holds up requests.
#[derive(Debug, Default)]
pub(crate) struct Cursor(ShardId);

impl Cursor {
    /// Whether the last scan is complete.
    pub(crate) fn is_at_start(&self) -> bool {
        self.0 == ShardId::default()
    }

    /// The next shards. `from` lists them in order, from an id on.
    pub(crate) fn next<I: Iterator<Item = ShardId>>(&mut self, from: impl FnOnce(ShardId) -> I) -> Vec<ShardId> {
        let mut rest = from(self.0);
        let next = rest.by_ref().take(SCANNED_AT_ONCE).collect();
        self.0 = rest.next().unwrap_or_default();
        next
    }
}

/// Replicas by what they are noted for.
#[derive(Debug, Default)]
pub(crate) struct Watch {
    /// Raft's clock moves for these.
    pub(crate) awake: BTreeSet<ShardId>,
    /// Have had requests lately, whether or not they sleep between them.
    pub(crate) busy: BTreeSet<ShardId>,
    /// Led here.
    pub(crate) led: BTreeSet<ShardId>,
    /// Wait for the disk.
    pub(crate) unsynced: BTreeSet<ShardId>,
    /// Snapshots are asked for or under way.
    pub(crate) sending: BTreeSet<ShardId>,
    /// Stand still for a merge.
    pub(crate) sealed: BTreeSet<ShardId>,
    /// Stand before an entry that they cannot apply.
    pub(crate) blocked: BTreeSet<ShardId>,
    /// Led here, and perhaps at an epoch that the directory has not heard of.
    untold: BTreeSet<ShardId>,
    /// Newly led here: those that no report has named yet, and those that only the last one has.
    elected: [BTreeSet<ShardId>; 2],
    /// Grows when a copy comes, goes, or its shard changes.
    pub(super) changes: u64,
}

impl Watch {
    /// Notes how a replica stands.
    fn note(&mut self, replica: &mut Replica) {
        let shard = replica.shard.id;
        self.busy.extend(replica.has_requests().then_some(shard));
        match replica.blocked() {
            Some(_) => self.blocked.insert(shard),
            None => self.blocked.remove(&shard),
        };
        let (now, before) = replica.note_standing();
        if before == now {
            return;
        }
        self.changes += u64::from(before.epoch != now.epoch);
        self.elected[0].extend((now.is_leader && !before.is_leader).then_some(shard));
        let mut set = |set: fn(&mut Self) -> &mut BTreeSet<ShardId>, was: bool, is: bool| match (was, is) {
            (false, true) => drop(set(self).insert(shard)),
            (true, false) => drop(set(self).remove(&shard)),
            _ => {}
        };
        set(|w| &mut w.awake, before.is_awake, now.is_awake);
        set(|w| &mut w.led, before.is_leader, now.is_leader);
        set(|w| &mut w.unsynced, before.is_unsynced, now.is_unsynced);
        set(|w| &mut w.sending, before.is_sending, now.is_sending);
        set(|w| &mut w.sealed, before.is_sealed, now.is_sealed);
    }

    /// Shards that are awake or busy.
    pub(crate) fn active(&self) -> impl Iterator<Item = &ShardId> {
        self.awake.union(&self.busy)
    }

    /// A copy is gone.
    pub(super) fn forget(&mut self, shard: ShardId) {
        self.changes += 1;
        for set in [
            &mut self.awake,
            &mut self.busy,
            &mut self.led,
            &mut self.unsynced,
            &mut self.sending,
            &mut self.sealed,
            &mut self.blocked,
            &mut self.untold,
        ] {
            set.remove(&shard);
        }
    }
}

impl Shards {
    /// Asks those of these shards' leaders here that have a fit successor on one of the nodes to hand over to it, so many at a time.
    pub(crate) fn hand_over(&mut self, led: Vec<ShardId>, to: &BTreeSet<NodeId>, now: Time) {
        let mut asked = 0;
        for shard in led {
            let Some(replica) = self.replicas.get_mut(&shard) else {
                continue;
            };
            if asked == HAND_OVERS_AT_ONCE || replica.is_handing_over() {
                continue;
            }
            if let Some(successor) = replica.successor(to) {
                replica.transfer(successor.id, now);
                self.touched.insert(shard);
                asked += 1;
            }
        }
    }

    /// The same for all that is led here.
    pub(crate) fn hand_over_all(&mut self, to: &BTreeSet<NodeId>, now: Time) {
        self.hand_over(self.watch.led.iter().copied().collect(), to, now);
    }

    /// Replicas on this node that lead their shards.
    pub(crate) fn leaders(&self) -> impl Iterator<Item = &Replica> {
        let noted = self.watch.led.iter().filter_map(|shard| self.replicas.get(shard));
        noted.filter(|replica| replica.is_leader())
    }

    /// How many shards are led here.
    pub(crate) fn led(&self) -> u64 {
        self.watch.led.len() as u64
    }

    /// Shards whose leaders here are asked for snapshots, or send some.
    pub(crate) fn senders(&self) -> impl Iterator<Item = ShardId> {
        self.watch.sending.iter().copied()
    }

    /// Whether a replica here waits for the disk.
    pub(crate) fn are_writing(&self) -> bool {
        let mut noted = self.watch.unsynced.iter().filter_map(|shard| self.replicas.get(shard));
        noted.any(|replica| !replica.is_idle())
    }

    /// Shards led here of which the directory has not heard as they are. Only what is on this disk for good is told.
    pub(crate) fn news(&mut self, registry: &Registry, persisted: LogSeq) -> Vec<ShardDescriptor> {
        let mut news = Vec::new();
        let mut known = Vec::new();
        for shard in &self.watch.untold {
            match self.replicas.get(shard) {
                Some(replica) if replica.is_leader() && registry.is_untold(&replica.shard) => {
                    if replica.is_kept(persisted) && news.len() < NEWS_MAX {
                        news.push(replica.shard.clone());
                    }
                }
                _ => known.push(*shard),
            }
        }
        for shard in known {
            self.watch.untold.remove(&shard);
        }
        news
    }

    /// Copies that this node is sending.
    fn copies_under_way(&self) -> Vec<CopyProgress> {
        let progress = |replica: &Replica| {
            let shard = replica.shard.clone();
            let sending = replica.sending().clone().into_iter();
            sending.filter_map(move |(id, sending)| {
                Some(CopyProgress {
                    shard: shard.id,
                    to: shard.replica(id)?.node,
                    bytes: sending.bytes,
                })
            })
        };
        let awake = self.watch.awake.iter().filter_map(|shard| self.replicas.get(shard));
        awake.flat_map(progress).collect()
    }

    /// What was offered to a copy whose disk has become slow since, before it had what it needs to take over, is off: it would
    /// take over in several of its syncs, and the shard would have no leader until then. A caller that still needs the transfer asks again.
    pub(crate) fn take_back_offers(&mut self, disks: &Disks) {
        for &shard in self.watch.led.intersection(&self.watch.awake) {
            let Some(replica) = self.replicas.get_mut(&shard) else {
                continue;
            };
            let Some((node, since)) = replica.open_offer() else {
                continue;
            };
            if disks.became_slow(node, since) {
                replica.take_back_offer();
                self.touched.insert(shard);
            }
        }
    }

    /// Puts a replica that was worked on back in its place.
    pub(crate) fn put_back(&mut self, mut replica: Box<Replica>, registry: &Registry) {
        let shard = replica.shard.id;
        replica.review_pledge(&mut self.liveness);
        self.watch.note(&mut replica);
        self.recounts.extend(replica.needs_recount().then_some(shard));
        if replica.is_leader() && registry.is_untold(&replica.shard) {
            self.watch.untold.insert(shard);
        }
        self.replicas.insert(shard, replica);
    }

    /// The shards that the next report names: `count` of those that are led here, going round, the urgent awake ones, and those with a new leader. That is
    /// named twice, because it knows its load only when its followers have answered.
    pub(crate) fn next_led(
        &mut self,
        count: usize,
        is_urgent: impl Fn(&Replica) -> bool,
        registry: &mut Registry,
    ) -> BTreeSet<ShardId> {
        let elected = std::iter::from_fn(|| self.watch.elected[0].pop_first());
        let elected = BTreeSet::from_iter(elected.take(NEWS_MAX));
        let elected = &std::mem::replace(&mut self.watch.elected[1], elected) | &self.watch.elected[1];
        let led = &self.watch.led;
        if led.len() <= count {
            return led.clone();
        }
        let awake = self.watch.active().filter(|shard| led.contains(shard));
        let mut next = &elected & led;
        let urgent = awake.filter(|shard| self.replicas.get(shard).is_some_and(&is_urgent));
        next.extend(urgent.take(AWAKE_TOLD_MAX));
        next.extend(registry.next_round(led, count));
        next
    }

    /// What this node tells the directory's leader of shards that it leads.
    pub(crate) fn load_of(&self, shards: &BTreeSet<ShardId>, peers: &Peers, disks: &Disks, now: Time) -> Load {
        let alive = peers.alive(now);
        let led = shards.iter().filter_map(|shard| self.replicas.get(shard));
        let room = disks.room();
        Load {
            disk_total: room.total,
            disk_free: if room.total == 0 { 0 } else { room.free },
            shards: led
                .filter(|replica| replica.is_leader())
                .filter_map(|replica| replica.load(&alive, now))
                .collect(),
            copies: self.copies_under_way(),
        }
    }

    /// What this node would tell the directory's leader, were it another: of all that it leads, or of what is awake.
    pub(crate) fn own_load(&self, all: bool, peers: &Peers, disks: &Disks, now: Time) -> Load {
        let shards = if all {
            &self.watch.led
        } else {
            &self.watch.active().copied().collect()
        };
        self.load_of(shards, peers, disks, now)
    }
}

/// Each replica costs a scan about a microsecond.
const SCANNED_AT_ONCE: usize = 2_048;
/// Shards that one report tells news of.
const NEWS_MAX: usize = 256;
/// Leaderships handed over at a time.
const HAND_OVERS_AT_ONCE: usize = 200;
/// Awake shards that one report names at most.
const AWAKE_TOLD_MAX: usize = 1_024;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cursor_visits_each_shard_once_per_scan() {
        let all = BTreeSet::from_iter((0..2 * SCANNED_AT_ONCE as u64 + 1).map(|id| ShardId(3 * id)));
        let mut cursor = Cursor::default();
        for _ in 0..2 {
            let calls = [false, false, true].map(|is_last| {
                let next = cursor.next(|from| all.range(from..).copied());
                assert_eq!(cursor.is_at_start(), is_last);
                next
            });
            assert!(calls.iter().flatten().eq(&all));
        }
    }
}
