//! Reconfigurations as faults: an operator starts one at a random moment, and does not wait for it.
use super::trouble::Relief;
use super::{Event, World};
use crate::fault::Fault;
use isx_core::event::Event as CoreEvent;
use isx_protocol::id::{DIRECTORY_SHARD, RequestId};
use isx_protocol::op::{Goal, NodeChange};
use isx_protocol::request::Request;
use isx_state::time::Span;

impl World {
    pub(super) fn reconfigure(&mut self, kind: Fault, machine: usize, length: Span) {
        let (Some(goal), Some(leader)) = (self.draw_goal(kind, machine), self.directory_leader()) else {
            return;
        };
        if kind == Fault::Drain {
            self.schedule.after(length, Event::Relief(Relief::Undrain(machine)));
        }
        self.start_op(leader, goal);
    }

    pub(super) fn start_op(&mut self, leader: usize, goal: Goal) {
        let request = Request::StartOp {
            goal,
            pace: None,
            protect_p99_us: None,
            because: String::new(),
            at: None,
            undoes: None,
            id: RequestId(self.fault_rng.u128(1..)),
            dry_run: false,
        };
        self.send_as_checker(leader, &request);
    }

    fn draw_goal(&mut self, kind: Fault, machine: usize) -> Option<Goal> {
        let shards = Vec::from_iter(self.judges.cover.shards());
        let shard = self.fault_rng.choice(&shards)?;
        let is_data = shard.id != DIRECTORY_SHARD;
        match kind {
            Fault::Split if is_data => {
                let key = format!(
                    "{}{}",
                    shard.range.start.parts().1.unwrap_or_default(),
                    self.fault_rng.lowercase()
                );
                Some(Goal::Split {
                    shard: shard.id,
                    at: vec![key],
                })
            }
            Fault::Merge if is_data => {
                let mut neighbours = shards
                    .iter()
                    .filter(|other| other.range.service() == shard.range.service());
                let right = neighbours.find(|right| right.range.start == shard.range.end)?;
                Some(Goal::Merge {
                    left: shard.id,
                    right: right.id,
                })
            }
            Fault::Move => {
                let nodes = self.stage.nodes.iter().copied();
                let free = Vec::from_iter(nodes.filter(|&node| shard.replica_on_host(node).is_none()));
                let from = self.fault_rng.choice(&shard.replicas)?.node.host();
                Some(Goal::Move {
                    shard: shard.id,
                    from,
                    to: self.fault_rng.choice(free)?,
                })
            }
            Fault::Drain => Some(Goal::Drain {
                node: self.machines[machine].id.host(),
                everything: self.fault_rng.u8(..4) > 0,
            }),
            _ => None,
        }
    }

    /// Without a leader of the directory, it tries again a second later.
    pub(super) fn undrain(&mut self, machine: usize) {
        let Some(leader) = self.directory_leader() else {
            return self
                .schedule
                .after(Span::secs(1), Event::Relief(Relief::Undrain(machine)));
        };
        let (node, change) = (self.machines[machine].id.host(), NodeChange::Undrain);
        self.send_as_checker(
            leader,
            &Request::ChangeNode {
                node,
                change,
                id: RequestId(0),
                dry_run: false,
            },
        );
    }

    /// Counts a reconfiguration of the plan when a shard has changed accordingly.
    pub(super) fn count_reconfiguration(&mut self, event: &CoreEvent) {
        let kinds: &[Fault] = match event {
            CoreEvent::Split { .. } => &[Fault::Split],
            CoreEvent::Merged { .. } => &[Fault::Merge],
            CoreEvent::Changed { .. } => &[Fault::Move, Fault::Drain],
            _ => &[],
        };
        for &kind in kinds
            .iter()
            .filter(|kind| self.plan.kinds.contains(kind) && !self.is_healed)
        {
            self.counts.took_effect(kind);
        }
    }
}
