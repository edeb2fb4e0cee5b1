//! What a pass does to the cluster as it will be. Each change is a step of the plan.
use super::{Draft, NONE};
use crate::price::copy_units;
use crate::steps::{Step, StepKind, Why};

impl Draft<'_> {
    fn step(&mut self, shard: usize, kind: StepKind, why: Why, bytes: u64) {
        let seen = &self.view.shards[shard];
        self.bytes += bytes;
        self.steps.push(Step {
            shard: seen.id,
            epoch: seen.epoch,
            kind,
            why,
            bytes,
        });
        self.lowest = self.lowest.with(self.spare(shard));
    }

    fn arrive(&mut self, shard: usize, node: u32) {
        let bytes = self.bytes_of(shard);
        let lead = self.lead[shard];
        let source = if lead != NONE && lead != node {
            Some(lead)
        } else {
            let copies = &self.copies[shard];
            copies
                .nodes()
                .iter()
                .copied()
                .find(|&at| at != node && copies.is_good(at))
        };
        if let Some(source) = source {
            let source = &mut self.node[source as usize];
            source.sent += bytes;
            source.units += u64::from(copy_units(bytes));
        }
        let is_new = self.copies[shard].put(node, true, true);
        debug_assert!(is_new, "room for one more copy was checked");
        self.held[node as usize].push(shard as u32);
        self.change(node, |node| {
            node.replicas += 1;
            node.bytes += bytes;
            node.used = node.used.saturating_add(bytes);
            node.peak = node.peak.max(node.used);
            node.received += bytes;
            node.units += u64::from(copy_units(bytes));
        });
    }

    fn depart(&mut self, shard: usize, node: u32) {
        let bytes = self.bytes_of(shard);
        self.copies[shard].take(node);
        self.change(node, |node| {
            node.replicas -= 1;
            node.bytes -= bytes;
            node.used = node.used.saturating_sub(bytes);
        });
    }

    fn let_lead(&mut self, shard: usize, to: u32) {
        let load = self.view.shards[shard].load;
        let from = std::mem::replace(&mut self.lead[shard], to);
        if from != NONE {
            let from = &mut self.node[from as usize];
            from.leaders = from.leaders.saturating_sub(1);
            from.load = from.load.saturating_sub(load);
        }
        if to != NONE {
            self.node[to as usize].leaders += 1;
            self.node[to as usize].load += load;
        }
    }

    /// One more copy. One that is there as a learner is promoted.
    pub fn add(&mut self, shard: usize, node: u32, why: Why) {
        let id = self.node[node as usize].id;
        let bytes = if self.copies[shard].has(node) {
            let is_up = self.node[node as usize].is_there;
            self.copies[shard].put(node, true, is_up);
            0
        } else {
            self.arrive(shard, node);
            self.peers.connect(self.copies[shard].nodes());
            self.bytes_of(shard)
        };
        self.step(shard, StepKind::AddReplica { node: id }, why, bytes);
    }

    /// One copy elsewhere; `lead` says who leads then, if the one that goes led.
    pub fn swap(&mut self, shard: usize, from: u32, to: u32, lead: Option<u32>, why: Why) {
        self.arrive(shard, to);
        let was_lead = self.lead[shard] == from;
        self.depart(shard, from);
        self.peers.connect(self.copies[shard].nodes());
        let lead = if was_lead {
            let next = lead.or_else(|| self.follower(shard, from));
            self.let_lead(shard, next.unwrap_or(NONE));
            next
        } else {
            None
        };
        let kind = StepKind::SwapReplica {
            from: self.node[from as usize].id,
            to: self.node[to as usize].id,
            lead: lead.map(|at| self.node[at as usize].id),
        };
        if matches!(why, Why::Replicas | Why::Bytes | Why::Load) {
            self.left.entry(shard as u32).or_default().push(from);
        }
        if matches!(why, Why::Bytes | Why::Load) {
            self.cooling.insert(shard as u32);
        }
        self.step(shard, kind, why, self.bytes_of(shard));
    }

    /// One copy less, led by another before if need be.
    pub fn remove(&mut self, shard: usize, node: u32, why: Why) {
        if self.lead[shard] == node {
            match self.follower(shard, node) {
                Some(to) => self.transfer(shard, to, why),
                None => self.let_lead(shard, NONE),
            }
        }
        self.depart(shard, node);
        self.node[node as usize].units += u64::from(copy_units(self.bytes_of(shard)));
        let id = self.node[node as usize].id;
        self.step(shard, StepKind::RemoveReplica { node: id }, why, 0);
    }

    /// Another leader.
    pub fn transfer(&mut self, shard: usize, to: u32, why: Why) {
        let from = self.lead[shard];
        if from == NONE || from == to {
            return;
        }
        self.let_lead(shard, to);
        let kind = StepKind::TransferLeader {
            from: self.node[from as usize].id,
            to: self.node[to as usize].id,
        };
        self.step(shard, kind, why, 0);
    }

    /// One copy less in number; its bytes stay, in the shard that took it over.
    pub fn drop_count(&mut self, node: u32) {
        self.change(node, |node| node.replicas -= 1);
    }

    /// The shard's load falls to `to`; it is led no more.
    pub fn lead_absorbed(&mut self, shard: usize, to: u32) {
        self.let_lead(shard, to);
        self.node[to as usize].leaders -= 1;
    }

    /// Splits or merges: what comes of it, the next plan sees.
    pub fn reshape(&mut self, shard: usize, kind: StepKind, why: Why) {
        self.step(shard, kind, why, 0);
        self.locked[shard] = true;
    }
}
