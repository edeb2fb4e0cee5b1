//! Snapshots between nodes, as far as they concern more than the replica that sends or gets one (`replica/snapshot.rs`): how
//! many leave this node at a time, and which replicas here one that has arrived takes the place of.
//!
//! `Node::snapshot_received` joins the steps of one that has arrived: [`manifest_of`], [`Shards::expect_snapshot`],
//! [`Shards::offer_snapshot`], [`Shards::end_offer`]. Before and after the offer all that is ready is settled.
use super::Shards;
use crate::cluster::registry::Registry;
use crate::replica::{Incoming, Replica};
use crate::turn::Turn;
use isx_state::marks::{Mark, reached};

use isx_protocol::id::{NodeId, ShardId};
use isx_protocol::key::Position;
use isx_protocol::message::{RaftMessage, SnapshotManifest};
use isx_protocol::shard_map::ShardDescriptor;

/// Replicas that are out of the map, and may go back.
pub(crate) type Taken = Vec<Box<Replica>>;

/// A snapshot about which a replica's Raft is being asked.
pub(crate) struct Offer {
    shard: ShardId,
    /// Where the replica's range began before.
    start: Position,
    /// Replicas that the snapshot takes the place of: out of the way until Raft has answered.
    aside: Taken,
    /// Their shards, and those that they or the replica had absorbed.
    dead: Vec<ShardId>,
}

/// What a snapshot says of itself. The error says why it is dropped.
pub(crate) fn manifest_of(raft: &RaftMessage, node: NodeId) -> Result<SnapshotManifest, &'static str> {
    if raft.message.msg_type != raft::eraftpb::MessageType::MsgSnapshot {
        return Err("another message on a snapshot's stream");
    }
    let Ok(manifest) = SnapshotManifest::decode(&raft.message.get_snapshot().data) else {
        return Err("a snapshot without a manifest");
    };
    let receiver = manifest.shard.replica(raft.to);
    if manifest.shard.id != raft.shard || receiver.is_none_or(|receiver| receiver.node != node) {
        return Err("a snapshot for somebody else");
    }
    Ok(manifest)
}

impl Shards {
    // --- out ---------------------------------------------------------------------------------------------------

    /// Whether fewer snapshots are under way than may be.
    pub(crate) fn may_send_snapshots(&self) -> bool {
        let senders = self.senders().filter_map(|shard| self.replicas.get(&shard));
        senders.map(|replica| replica.sending().len()).sum::<usize>() < SNAPSHOTS_AT_ONCE
    }

    /// Sends the snapshots that are due, of the rows as they are now.
    pub(crate) fn start_snapshots(&mut self, registry: &Registry, turn: &mut Turn) {
        for shard in self.senders().collect::<Vec<_>>() {
            if let Some(mut replica) = self.replicas.remove(&shard) {
                replica.take_snapshots(turn.now(), turn.effects);
                self.put_back(replica, registry);
            }
        }
    }

    // --- in ----------------------------------------------------------------------------------------------------

    /// Whether a replica here can take the snapshot; then all that it has ready is to be settled first. Returns where its range
    /// begins, or why the snapshot is dropped.
    pub(crate) fn expect_snapshot(&mut self, raft: &RaftMessage) -> Result<Position, &'static str> {
        if self.condemned.contains_key(&raft.shard) {
            return Err("for a replica that is being destroyed");
        }
        let replica = self.replicas.get(&raft.shard);
        let Some(replica) = replica.filter(|replica| replica.id == raft.to) else {
            return Err("a snapshot for a replica that is not here");
        };
        if replica.is_installing() {
            return Err("a snapshot while another one is installed");
        }
        let start = replica.shard.range.start.clone();
        self.touch(raft.shard);
        Ok(start)
    }

    /// Whether the replica's log reaches as far as the snapshot. Such a replica is only told what of its log is committed: a
    /// merge in it may need the replicas that are here. The error says why the snapshot is dropped.
    pub(crate) fn has_log_of(&self, raft: &RaftMessage) -> Result<bool, &'static str> {
        let Some(replica) = self.replicas.get(&raft.shard) else {
            return Ok(false);
        };
        let end = raft.message.get_snapshot().get_metadata();
        let is_known = replica.has_all_of(end.index, end.term);
        let has_orphans = self.orphans.values().any(|log| !log.entries.is_empty());
        if replica.is_behind_its_log() && !is_known && has_orphans {
            return Err("a snapshot before the log is applied again");
        }
        Ok(is_known)
    }

    /// Asks a replica's Raft about a snapshot that takes the place of the replicas `taken_over` as well, whose last metas are in
    /// `incoming`. `start`: from [`Shards::expect_snapshot`]. `None` where the replica is gone.
    pub(crate) fn offer_snapshot(
        &mut self,
        from: NodeId,
        raft: RaftMessage,
        mut incoming: Incoming,
        taken_over: &[ShardId],
        start: Position,
    ) -> Option<Offer> {
        let shard = raft.shard;
        let mut replica = self.replicas.remove(&shard)?;
        let absorbed = self.absorbed_metas.iter();
        let absorbed = absorbed.filter(|(absorber, _)| *absorber == shard || taken_over.contains(absorber));
        incoming.also.extend(absorbed.map(|(_, meta)| meta.clone()));
        let dead = incoming.also.iter().map(|meta| meta.shard.id).collect();
        let aside: Taken = taken_over.iter().filter_map(|id| self.replicas.remove(id)).collect();
        let ranges = aside.iter().map(|replica| replica.shard.range.clone());
        incoming.clear.extend(ranges);
        replica.offer_snapshot(from, raft.message, incoming);
        self.replicas.insert(shard, replica);
        self.touch(shard);
        Some(Offer {
            shard,
            start,
            aside,
            dead,
        })
    }

    /// Raft has been asked. Returns the shard as it is by the snapshot, and the replicas that are no more; `None` where Raft did
    /// not want it.
    pub(crate) fn end_offer(&mut self, offer: Offer) -> Option<(ShardDescriptor, Taken)> {
        let replica = self.replicas.get_mut(&offer.shard)?;
        if !replica.end_offer() {
            reached(Mark::SnapshotNotWanted);
            let aside = offer.aside.into_iter();
            self.replicas.extend(aside.map(|replica| (replica.shard.id, replica)));
            return None;
        }
        let shard = replica.shard.clone();
        self.absorbed_metas
            .retain(|(_, meta)| !offer.dead.contains(&meta.shard.id));
        self.install_begins(shard.id, offer.dead);
        if self.by_start.get(&offer.start) == Some(&shard.id) {
            self.by_start.remove(&offer.start);
        }
        self.by_start.insert(shard.range.start.clone(), shard.id);
        Some((shard, offer.aside))
    }
}

/// Snapshots under way at the same time.
const SNAPSHOTS_AT_ONCE: usize = 4;
