//! Nodes as they will be, and how they compare: the fuller one takes less.
use super::Draft;
use crate::spread::BYTES_FLOOR;
use crate::view::{ClusterView, Health, Intent, NodeView};
use isx_protocol::id::NodeId;
use isx_protocol::shard_map::Membership;

/// One node, as it will be.
#[derive(Debug, Clone)]
pub(crate) struct NodeDraft {
    pub id: NodeId,
    pub zone: u32,
    /// Its share of copies and bytes; a thousand is the mean of those that take part.
    pub weight: u64,
    pub is_target: bool,
    pub may_lead: bool,
    /// Counts towards majorities.
    pub is_there: bool,
    pub is_lost: bool,
    /// To be emptied, or to lead nothing.
    pub intent: Intent,
    pub replicas: u64,
    pub leaders: u64,
    pub bytes: u64,
    pub load: u64,
    pub used: u64,
    pub peak: u64,
    pub limit: u64,
    pub total: u64,
    pub(super) sent: u64,
    pub(super) received: u64,
    /// The size of its steps, by [`copy_units`](crate::price::copy_units).
    pub(super) units: u64,
}

/// In what nodes are compared.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Metric {
    /// Copies and bytes together: where something new goes.
    Fill,
    /// Copies.
    Replicas,
    /// Bytes.
    Bytes,
}

impl NodeDraft {
    pub(super) fn new(member: &NodeView, zone: u32, view: &ClusterView) -> Self {
        let settings = &view.settings;
        Self {
            id: member.id,
            zone,
            weight: 1000,
            is_target: member.is_target(),
            may_lead: member.may_lead(),
            is_there: member.health == Health::Up && member.membership != Membership::Gone,
            is_lost: member.is_lost(settings),
            intent: member.sheds(),
            replicas: 0,
            leaders: 0,
            bytes: 0,
            load: 0,
            used: member.disk_used,
            peak: member.disk_used,
            limit: member.disk_limit(settings),
            total: member.disk_total,
            sent: 0,
            received: 0,
            units: 0,
        }
    }
}

impl Draft<'_> {
    /// Nodes that may take replicas.
    pub fn targets(&self) -> impl Iterator<Item = u32> {
        (0..self.node.len() as u32).filter(|&at| self.node[at as usize].is_target)
    }

    /// Nodes that may take leaderships.
    pub fn electable(&self) -> impl Iterator<Item = u32> {
        (0..self.node.len() as u32).filter(|&at| self.node[at as usize].may_lead)
    }

    /// A node's share follows the size of its disk, within bounds: a disk of twice the size holds twice as much.
    pub(super) fn weigh(&mut self) {
        let disks: Vec<u64> = self.node.iter().filter(|n| n.is_target).map(|n| n.total).collect();
        let mean = (disks.iter().map(|&d| u128::from(d)).sum::<u128>() / disks.len().max(1) as u128).max(1);
        for node in &mut self.node {
            node.weight = (u128::from(node.total) * 1000 / mean).clamp(250, 4000) as u64;
        }
        let targets = || self.node.iter().filter(|n| n.is_target);
        let count = targets().count().max(1) as u64;
        // A few bytes in a nearly empty cluster would decide where replicas go, and each change of target makes new peers.
        let bytes_floor = if self.has_sets() { BYTES_FLOOR } else { 1 };
        self.mean = (
            (self.node.iter().map(|n| n.replicas).sum::<u64>() / count).max(1),
            (self.node.iter().map(|n| u128::from(n.bytes)).sum::<u128>() / u128::from(count)).max(bytes_floor) as u64,
        );
    }

    /// What a node has of it, by its weight. Comparable between nodes only.
    pub fn score(&self, metric: Metric, node: u32) -> u64 {
        let node = &self.node[node as usize];
        match metric {
            Metric::Replicas => node.replicas * 1_000_000 / node.weight,
            Metric::Bytes => (u128::from(node.bytes) * 1000 / u128::from(node.weight)) as u64,
            Metric::Fill => {
                let replicas = u128::from(node.replicas) * 1_000_000 / u128::from(self.mean.0);
                let bytes = u128::from(node.bytes) * 1_000_000 / u128::from(self.mean.1);
                ((replicas + bytes) * 1000 / u128::from(node.weight)) as u64
            }
        }
    }

    /// Orders the nodes that may take copies by `metric`.
    pub fn compare_by(&mut self, metric: Metric) {
        self.metric = metric;
        for rungs in &mut self.ladder {
            rungs.clear();
        }
        for at in 0..self.node.len() as u32 {
            if self.node[at as usize].is_target {
                let score = self.score(metric, at);
                self.ladder[self.node[at as usize].zone as usize].insert((score, at));
            }
        }
    }

    /// Changes a node and keeps the ladder in order.
    pub(super) fn change(&mut self, at: u32, change: impl FnOnce(&mut NodeDraft)) {
        let old = self.score(self.metric, at);
        change(&mut self.node[at as usize]);
        if self.node[at as usize].is_target {
            let new = self.score(self.metric, at);
            let rungs = &mut self.ladder[self.node[at as usize].zone as usize];
            rungs.remove(&(old, at));
            rungs.insert((new, at));
        }
    }
}
