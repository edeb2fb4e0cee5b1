//! Destroying copies: only with a proof that they are not needed, and never while another copy's birth depends on
//! their log.
//!
//! A copy is not needed when a descriptor of its shard that the directory has heard of does not name it, or when its
//! shard was absorbed, or dropped with its service. The directory hears of a descriptor when a leader has it on disk that the change is committed, and
//! answers every report that is out of date with its map.
//!
//! That a copy has applied its own removal is *not* enough: the others may not know yet that the change is committed, and
//! need this copy's vote to elect a leader who finds out.
use super::{Shards, closing};
use crate::effect::Effect;
use crate::replica::{self, Replica};
use crate::turn::Turn;
use isx_protocol::generation::recovery_of;
use isx_protocol::id::{DIRECTORY_SHARD, Epoch, ReplicaId, ShardId};
use isx_protocol::shard_map::{ShardDescriptor, ShardMap};
use isx_state::stored::{Install, LogSeq, ReplicaMeta};

impl Shards {
    /// Looks for copies that the map proves not to be needed. `told`: shards as the directory told them.
    pub(crate) fn find_condemned(&mut self, told: &ShardMap, map: &ShardMap) {
        // A copy is proven superfluous by what the map, the directory and the copies beside it say: the same says the same.
        let seen = (told.changes(), map.changes(), self.watch.changes);
        if self.condemned_scan.is_at_start() && std::mem::replace(&mut self.condemned_at, seen) == seen {
            return;
        }
        let mut found = Vec::new();
        for shard in self
            .condemned_scan
            .next(|from| self.replicas.range(from..).map(|(&shard, _)| shard))
        {
            let Some(replica) = self
                .replicas
                .get(&shard)
                .filter(|_| !self.condemned.contains_key(&shard))
            else {
                continue;
            };
            if replica.is_behind_its_log() && !replica.is_installing() {
                // After a restart other copies may yet have to be born of it.
                self.condemned_at = (0, 0, 0);
                continue;
            }
            if let Some(why) = self.proof_against(replica, told) {
                found.push((shard, why));
            }
        }
        self.condemned.extend(found);
    }

    /// Unloads abandoned replicas of shards that the directory does not name. Such a shard may have come and gone while this node was cut
    /// off, and then no proof ever comes. Term and vote stay, as after a restart, so a later message can make the replica again.
    pub(crate) fn unload_abandoned(&mut self, told: &ShardMap) {
        let is_due = |shard: &ShardId| {
            self.replicas.get(shard).is_some_and(Replica::is_abandoned)
                && told.shard(*shard).is_none()
                && !self.condemned.contains_key(shard)
        };
        for shard in self.watch.awake.iter().copied().filter(is_due).collect::<Vec<_>>() {
            let Some(replica) = self.replicas.remove(&shard) else {
                continue;
            };
            self.watch.forget(shard);
            self.floors.insert(shard, ReplicaId(replica.id.0.saturating_sub(1)));
            self.orphans.entry(shard).or_default().hard_state = Some(replica.log().hard_state.clone());
        }
    }

    fn proof_against(&self, replica: &Replica, told: &ShardMap) -> Option<&'static str> {
        let shard = &replica.shard;
        let since = if replica.is_initialized() {
            shard.epoch
        } else {
            replica.made_at()
        };
        if since == Epoch(0) {
            return None;
        }
        if replica.is_initialized() && told.is_dropped(shard) {
            return Some(closing::DROPPED);
        }
        if let Some(known) = told.shard(shard.id) {
            let removed = known.epoch >= since && known.replica(replica.id).is_none();
            return removed.then_some("a newer descriptor does not name it");
        }
        if !replica.is_initialized() {
            let gone = told.absorber(shard.id).is_some();
            return gone.then_some("its shard is no more");
        }
        let holder = told.find(&shard.range.start)?;
        // No neighbour can absorb a replica that a recovery has replaced, unless it is sealed for a merge.
        let is_replaced = recovery_of(holder.epoch) > recovery_of(shard.epoch) && !holder.absorbed.contains(&shard.id);
        if is_replaced && holder.has_taken(shard) && shard.sealed.is_none_or(|sealed| sealed.into == DIRECTORY_SHARD) {
            return Some("a recovery has replaced its shard");
        }
        let is_here = |id: ShardId| self.replicas.get(&id).is_some_and(Replica::is_initialized);
        // A copy of the absorber on this node takes the rows over when its log or a snapshot says so.
        let taken = holder.has_taken(shard) && !is_here(holder.id) && !self.may_be_absorbed(shard, &|_| false);
        taken.then_some("its shard was absorbed")
    }

    /// Whether a copy on this node may still have to take over this one's rows: its left neighbour, unless that one is
    /// past the merge, or past the epoch for which it was planned, or `leaps` over it.
    pub(crate) fn may_be_absorbed(&self, shard: &ShardDescriptor, leaps: &dyn Fn(&ShardDescriptor) -> bool) -> bool {
        self.replicas
            .values()
            .filter(|other| other.is_initialized())
            .map(|other| &other.shard)
            .any(|left| {
                // The copy itself may have forgotten its seal in a restart.
                let is_past = left.absorbed.contains(&shard.id)
                    || shard.sealed.is_some_and(|sealed| {
                        // Merges and splits may have put another shard in the absorber's place. Epochs grow at every key, so that one is later than both.
                        let is_successor = sealed.into != DIRECTORY_SHARD && left.epoch > shard.epoch;
                        (sealed.into == left.id || is_successor) && left.epoch > sealed.left_epoch
                    });
                left.range.end == shard.range.start && !is_past && !leaps(left)
            })
    }

    /// Begins to destroy a condemned copy, unless something stands in the way. What is returned is out of `replicas`, and the
    /// rest of the node is to let go of it. `last_write`: the last log write given out.
    pub(crate) fn bury(&mut self, shard: ShardId, last_write: LogSeq, turn: &mut Turn) -> Option<Box<Replica>> {
        if self.replicas.get(&shard).is_some_and(Replica::is_installing) {
            return None;
        }
        // They are made again by their parent's log only, which may be this one.
        let births = &self.unsaved_births;
        assert!(
            births.is_empty(),
            "{shard} is destroyed before {births:?} are in a checkpoint"
        );
        self.condemned.remove(&shard);
        let replica = self.replicas.remove(&shard)?;
        let (mine, rest): (Vec<_>, _) = std::mem::take(&mut self.absorbed_metas)
            .into_iter()
            .partition(|(absorber, _)| *absorber == shard);
        self.absorbed_metas = rest;
        let also: Vec<ReplicaMeta> = mine.into_iter().map(|(_, meta)| meta).collect();
        let mut dead: Vec<ShardId> = also.iter().map(|meta| meta.shard.id).collect();
        dead.push(shard);
        self.install_begins(shard, dead);
        let range = replica.is_initialized().then(|| replica.shard.range.clone());
        turn.effects.push(Effect::Install(Box::new(Install {
            meta: destroyed_meta(&replica, last_write),
            also,
            clear: range.into_iter().collect(),
            rows: None,
        })));
        Some(replica)
    }

    /// A copy that is out of `replicas` already is no more, and never comes back.
    pub(crate) fn forget(&mut self, replica: &Replica) {
        let shard = replica.shard.id;
        let start = &replica.shard.range.start;
        if self.by_start.get(start) == Some(&shard) {
            self.by_start.remove(start);
        }
        self.watch.forget(shard);
        let floor = self.floors.insert(shard, replica.id);
        // A copy between the two could come back.
        assert!(
            floor.is_none_or(|floor| floor < replica.id),
            "{} of {shard} is destroyed behind {floor:?}",
            replica.id
        );
        self.burying.insert(shard);
        self.orphans.remove(&shard);
        self.condemned.remove(&shard);
        self.unknown_since.remove(&shard);
    }
}

/// What is kept of a copy that is destroyed: its id, so that it never comes back.
pub(crate) fn destroyed_meta(replica: &Replica, last_write: LogSeq) -> ReplicaMeta {
    ReplicaMeta {
        replica: replica.id,
        log_from: last_write,
        destroyed: true,
        ..replica::empty_meta(replica.shard.id)
    }
}
