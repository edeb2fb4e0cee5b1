//! `L3 DONE` with one link broken for good: a heal, a move or a drain finishes without an operator, and every shard keeps serving.
use super::World;
use crate::check::{Property, Violation};
use crate::client::Mode;
use isx_protocol::id::{DIRECTORY_SHARD, NodeId, RequestId};
use isx_protocol::op::{Goal, Settings};
use isx_protocol::request::Request;
use isx_protocol::shard_map::ShardDescriptor;
use isx_state::time::Span;

const FINISHES_WITHIN: Span = Span::secs(90);
/// An order that is refused, or lost with its leader, is given again after this.
const ORDER_EVERY: Span = Span::secs(3);
/// The cluster soon takes back a move that has put two replicas into one zone.
const LOOK_EVERY: Span = Span::millis(50);

impl World {
    pub(super) fn operate_with_broken_link(&mut self) -> Result<(), Violation> {
        for client in 0..self.janitor {
            if matches!(self.clients[client].mode(), Mode::Operator | Mode::Orders) {
                self.tell(client, Mode::Quiet);
            }
        }
        self.run_to(self.schedule.now() + Span::secs(4))?;
        let settings = Settings {
            heal_after_ms: 2_000,
            auto_rebalance: false,
            ..Settings::default()
        };
        if let Some(leader) = self.directory_leader() {
            self.send_as_checker(
                leader,
                &Request::SetSettings {
                    settings,
                    id: RequestId(1),
                    dry_run: false,
                },
            );
        }
        self.run_to(self.schedule.now() + Span::secs(1))?;

        self.plan.aimed = 700;
        let (one, count) = (self.choose_victim(), self.machines.len());
        let other = (one + self.fault_rng.usize(1..count)) % count;
        let directions = [vec![(one, other)], vec![(other, one)], vec![(one, other), (other, one)]];
        let cuts = self.fault_rng.choice(directions).expect("there are three");
        self.trace
            .line(self.schedule.now(), || format!("--- the link {cuts:?} breaks for good"));
        self.cut(cuts, Span::secs(3_600));
        // The link may be known to be broken by the time that the operation begins.
        let known_for = Span::millis([0, 8_000][self.fault_rng.usize(..2)]);
        self.run_to(self.schedule.now() + known_for)?;

        let shards = Vec::from_iter(self.judges.cover.shards().cloned());
        let is_data = |shard: &&ShardDescriptor| shard.id != DIRECTORY_SHARD;
        let moved = self
            .fault_rng
            .choice(Vec::from_iter(shards.iter().filter(is_data)))
            .expect("a service has a shard");
        let from = self
            .fault_rng
            .choice(&moved.replicas)
            .expect("a shard has a replica")
            .node;
        let ends = [self.machines[one].id, self.machines[other].id];
        let is_needed = |shard: &ShardDescriptor| {
            shard.replicas.len() == 3 && ends.iter().chain([&from]).all(|&node| shard.replica_on(node).is_some())
        };
        // No majority is left without the only voter that reaches both ends.
        let may_go = ends.contains(&from) || !shards.iter().any(is_needed);
        let free = Vec::from_iter(
            self.stage
                .nodes
                .iter()
                .copied()
                .filter(|&node| moved.replica_on(node).is_none()),
        );
        let to = self.fault_rng.choice(free).expect("there are more nodes than replicas");
        let (goal, only) = match self.seed % 3 {
            0 if may_go => (None, None),
            1 => (
                Some(Goal::Drain {
                    node: from,
                    everything: true,
                }),
                None,
            ),
            _ => (
                Some(Goal::Move {
                    shard: moved.id,
                    from,
                    to,
                }),
                Some(moved.id),
            ),
        };
        self.trace.line(self.schedule.now(), || {
            format!("--- {from} must be emptied, by {goal:?}")
        });
        if goal.is_none() {
            self.crash(self.machine_of(from)?, true);
        }
        let lacks = |world: &World| {
            let mut shards = world.judges.cover.shards().filter(is_data);
            let left =
                shards.find(|shard| only.is_none_or(|only| only == shard.id) && shard.replica_on(from).is_some())?;
            Some(format!(
                "{} is still on {from}, with the link between {ends:?} broken, for {goal:?}",
                left.id
            ))
        };
        let until = self.schedule.now() + FINISHES_WITHIN;
        while lacks(self).is_some() && self.schedule.now() < until {
            if let (Some(goal), Some(leader)) = (goal.clone(), self.directory_leader()) {
                self.start_op(leader, goal);
            }
            let next_order = self.schedule.now() + ORDER_EVERY;
            while lacks(self).is_some() && self.schedule.now() < next_order {
                self.run_to(self.schedule.now() + LOOK_EVERY)?;
            }
        }
        self.run_until(Property::CatchUp, Span(0), lacks)?;
        self.check_leaders_avoid(ends)
    }

    /// Senders and workers at either end reach every leader only if neither end leads.
    fn check_leaders_avoid(&mut self, ends: [NodeId; 2]) -> Result<(), Violation> {
        self.run_until(Property::Serve, Span::secs(20), |world| {
            let running = || {
                world
                    .machines
                    .iter()
                    .filter_map(|machine| Some((machine.id, &machine.process.as_ref()?.node)))
            };
            // A node that is down or drained has no link that matters.
            let holds = |end: &NodeId| running().any(|(id, node)| id == *end && node.replicas().count() > 1);
            let (id, node) = running().find(|(id, node)| {
                ends.iter().all(holds) && ends.contains(id) && node.replicas().any(|replica| replica.is_leader())
            })?;
            let led = node.replicas().find(|replica| replica.is_leader())?;
            Some(format!(
                "{id} still leads {}, at an end of the broken link",
                led.shard.id
            ))
        })
    }
}
