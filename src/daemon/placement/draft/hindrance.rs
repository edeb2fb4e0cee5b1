//! What keeps a replica or a leadership from moving for evenness. The passes and the report of the spread use the same checks.
use std::collections::BTreeMap;

use super::{Draft, NONE};
use crate::view::Moved;
use isx_protocol::id::DIRECTORY_SHARD;

/// After so many moves for one request a shard's cooldown applies again, so that the operation ends even if moves keep failing.
const WAIVED_MOVES_MAX: u32 = 5;

/// Why a shard stays where it is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Hindrance {
    Pinned,
    LeaderZone,
    Zones,
    DiskLimit,
    Cooldown,
    Changing,
    Degraded,
    NoReplica,
    HasReplica,
    /// A new directory leader loses the measured loads and the recent moves, and plans nothing for seconds.
    Directory,
}

impl Draft<'_> {
    /// Plans for an operator's request, made at `since_ms` on the view's clock.
    pub fn set_requested(&mut self, since_ms: u64) {
        let moves = || self.view.recent.iter().filter(|moved| moved.at_ms >= since_ms);
        // A replica's move can displace a leader, so only the transfers after the last one count.
        let replicas = moves().filter(|moved| moved.what == Moved::Replica);
        let settled_ms = replicas.map(|moved| moved.at_ms).max().unwrap_or(0);
        let mut counts = BTreeMap::new();
        for moved in moves().filter(|moved| moved.what == Moved::Replica || moved.at_ms >= settled_ms) {
            *counts.entry((moved.shard, moved.what)).or_default() += 1;
        }
        self.requested_moves = Some(counts);
        self.notes.retain(|note| note.code != "BACK_AND_FORTH");
    }

    /// Lets the passes that follow ignore recent moves, if an operator requested the plan. Returns whether they do. Only passes that
    /// compare exact counts may, because they cannot oscillate.
    pub fn waive_cooldown(&mut self, waive: bool) -> bool {
        self.waives_cooldown = waive && self.requested_moves.is_some();
        self.waives_cooldown
    }

    fn is_waived(&self, shard: usize, what: Moved) -> bool {
        let moves = self
            .requested_moves
            .as_ref()
            .and_then(|moves| moves.get(&(self.view.shards[shard].id, what)));
        self.waives_cooldown && moves.is_none_or(|&moves| moves < WAIVED_MOVES_MAX)
    }

    /// Why the replica on `from` may not move to `to`.
    pub fn move_hindrance(&self, shard: usize, from: u32, to: u32) -> Option<Hindrance> {
        let (seen, leads) = (&self.view.shards[shard], self.lead[shard] == from);
        let (here, there) = (self.node[from as usize].zone, self.node[to as usize].zone);
        Some(if self.copies[shard].has(to) {
            Hindrance::HasReplica
        } else if here != there && self.in_zone(shard, there, from) >= self.in_zone(shard, here, NONE) {
            Hindrance::Zones
        } else if leads && seen.is_pinned {
            Hindrance::Pinned
        } else if leads && seen.id == DIRECTORY_SHARD {
            Hindrance::Directory
        } else if !self.fits(to, seen.bytes) {
            Hindrance::DiskLimit
        } else if self.locked[shard] {
            Hindrance::Changing
        } else if !self.is_whole(shard) {
            Hindrance::Degraded
        } else if (self.cooling.contains(&(shard as u32)) || self.came_from(shard, to))
            && !self.is_waived(shard, Moved::Replica)
        {
            Hindrance::Cooldown
        } else {
            return None;
        })
    }

    /// Why the leadership may not go to the replica on `to`.
    pub fn transfer_hindrance(&self, shard: usize, to: u32) -> Option<Hindrance> {
        let copies = &self.copies[shard];
        if !copies.has(to) {
            return Some(Hindrance::NoReplica);
        }
        self.lead_hindrance(shard, to)
            .or((!copies.is_good(to)).then_some(Hindrance::Degraded))
    }

    /// Why `to` may not lead the shard, even with a healthy replica.
    pub fn lead_hindrance(&self, shard: usize, to: u32) -> Option<Hindrance> {
        let seen = &self.view.shards[shard];
        let leaves = |zone: &str| {
            let is_in = |at: u32| self.zones[self.node[at as usize].zone as usize] == zone;
            is_in(self.lead[shard]) && !is_in(to)
        };
        Some(if seen.is_pinned {
            Hindrance::Pinned
        } else if seen.id == DIRECTORY_SHARD {
            Hindrance::Directory
        } else if self.rule(shard).leader_zone.as_deref().is_some_and(leaves) {
            Hindrance::LeaderZone
        } else if self.locked[shard] {
            Hindrance::Changing
        } else if self.lead_cooling.contains(&(shard as u32)) && !self.is_waived(shard, Moved::Leader) {
            Hindrance::Cooldown
        } else {
            return None;
        })
    }
}
