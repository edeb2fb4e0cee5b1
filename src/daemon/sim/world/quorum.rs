//! L7 CORE: when a bare majority of the nodes is well, every shard takes reads and writes within 10 s, although the others stay dead
//! (after TigerBeetle's liveness mode). It breaks if a shard waits for a node that it does not need (mutant `DeafAsleep`).
use super::World;
use super::ending::BACK;
use crate::check::{Property, Violation};
use crate::client::Mode;
use isx_protocol::id::{NodeId, RequestId};
use isx_protocol::key::Position;
use isx_protocol::request::{Change, Condition, Request, Write};
use isx_protocol::shard_map::{ReplicaRole, ShardDescriptor};

/// Whether a shard has a majority without these nodes, of both configurations where it is between two.
pub(super) fn has_majority_without(shard: &ShardDescriptor, dead: &[NodeId]) -> bool {
    [ReplicaRole::Outgoing, ReplicaRole::Incoming].iter().all(|&role| {
        let voters = shard
            .replicas
            .iter()
            .filter(|replica| replica.role == ReplicaRole::Voter || replica.role == role);
        2 * voters.clone().filter(|replica| !dead.contains(&replica.node)).count() > voters.count()
    })
}

impl World {
    /// Ends all faults, and keeps as many nodes dead as the shards can do without.
    pub(super) fn serve_with_quorum(&mut self) -> Result<(), Violation> {
        for client in 0..self.janitor {
            if matches!(self.clients[client].mode(), Mode::Operator | Mode::Orders) {
                self.tell(client, Mode::Quiet);
            }
        }
        let last = self.heal();
        let hosts = self.machines.len() / self.lanes as usize;
        let ids = self.machines.iter().map(|machine| machine.id);
        let (mut order, mut dead) = (
            Vec::from_iter(0..hosts),
            Vec::from_iter(ids.filter(|&id| self.is_lost_node(id))),
        );
        self.fault_rng.shuffle(&mut order);
        for machine in order {
            let before = dead.len();
            dead.extend(self.siblings(machine).map(|lane| self.machines[lane].id));
            if !self
                .judges
                .cover
                .shards()
                .all(|shard| has_majority_without(shard, &dead))
            {
                dead.truncate(before);
                continue;
            }
            self.crash(machine, true);
            self.machines[machine].held_down += 1;
        }
        self.accept_losses();
        self.run_to(last)?;
        let mut until = self.schedule.now() + BACK;
        let shards = self
            .judges
            .cover
            .shards()
            .filter(|shard| self.services.iter().any(|service| service == shard.range.service()));
        for start in shards.map(|shard| shard.range.start.clone()).collect::<Vec<_>>() {
            let (service, key) = start.parts();
            let (service, key) = (service.to_owned(), format!("{}!", key.unwrap_or_default()));
            // The log refuses it, so it changes nothing that clients see.
            let write = Write {
                service: service.clone(),
                key: key.clone(),
                id: RequestId(self.fault_rng.u128(..)),
                condition: Condition::Always,
                change: Change::Delete,
            };
            for request in [Request::write(write, None), Request::Get { service, key }] {
                if self.look_until(&request, until)?.is_some() {
                    continue;
                }
                if self.needs_the_dead(&start, &dead) {
                    until = self.schedule.now() + BACK;
                    break;
                }
                let text = format!(
                    "no answer to {request:?} without {dead:?}: {:?}\n{}",
                    self.looked.1,
                    self.describe()
                );
                return Err(Violation::new(Property::Core, text));
            }
        }
        self.counts.quorums += u64::from(!dead.is_empty());
        Ok(())
    }

    /// Whether the nodes that run are no majority after all: a change was under way, or they have not heard that it is committed.
    fn needs_the_dead(&self, key: &Position, dead: &[NodeId]) -> bool {
        let replicas = self
            .machines
            .iter()
            .flat_map(|machine| &machine.process)
            .flat_map(|process| process.node.replicas());
        let mut known = replicas
            .filter(|replica| replica.is_initialized())
            // A replica that was removed has no say in its shard's elections.
            .filter(|replica| {
                self.judges
                    .cover
                    .shard(replica.shard.id)
                    .is_none_or(|newest| newest.replica(replica.id).is_some())
            })
            .map(|replica| &replica.shard)
            .chain(self.judges.cover.shards());
        known.any(|shard| shard.range.contains(key) && !has_majority_without(shard, dead))
    }
}
