//! A machine that is lost for good, and what must come of it: the others hear nothing of what it says any more, and make
//! again what it held.
use super::quorum::has_majority_without;
use super::trouble::Relief;
use super::{Event, World};
use crate::check::{Property, Violation, replicas};
use crate::fault::Fault;
use crate::machine::Machine;
use isx_core::replica::{LOG_BASE, Replica};
use isx_protocol::id::{DIRECTORY_SHARD, NodeId, RequestId};
use isx_protocol::op::{Goal, NodeChange, Settings};
use isx_protocol::request::Request;
use isx_protocol::shard_map::{Membership, ReplicaRole, ShardDescriptor};
use isx_state::time::{Span, Time};

/// The machine that is lost.
#[derive(Debug, Clone, Copy)]
pub(super) struct Loss {
    pub machine: usize,
    /// With an empty disk, under its old name.
    pub comes_back: bool,
    /// The operator has it leave; otherwise the others heal by themselves and it stays a member.
    pub leaves: bool,
    /// With an older image of its disk, which it starts only once: each start makes an image look newer.
    pub has_image: bool,
    pub at: Time,
}

/// Down for so long before its disk goes, the others know that it is.
const DOWN_FIRST: Span = Span::millis(2_500);
/// Copies of the directory, and of shards with no configured number.
const COPIES: usize = 3;

/// A host that loses lane 0 loses all its lanes.
fn is_lost_with(lost: NodeId, node: NodeId) -> bool {
    node == lost || node.host() == lost
}

impl World {
    /// `Fault::Wipe`: a machine goes down. Whether it is lost is seen when its peers know.
    pub(super) fn begin_loss(&mut self, machine: usize) {
        if self.losing || self.lost.is_some() {
            return;
        }
        // A run has one loss, which these runs save for a lane with data.
        let filled = self.siblings(machine).skip(1).find(|&lane| self.holds_replicas(lane));
        let Some(machine) = (if self.plan.scatters { filled } else { Some(machine) }) else {
            return;
        };
        self.losing = true;
        self.take_down(machine);
    }

    /// `Fault::OldImage`.
    pub(super) fn take_image(&mut self, machine: usize) {
        if !self.losing && self.lost.is_none() {
            let owner = &self.machines[machine];
            (self.losing, self.image) = (true, Some((owner.boot, owner.media.image())));
            self.schedule
                .after(Span::millis(300), Event::Relief(Relief::OutdateImage(machine)));
        }
    }

    pub(super) fn outdate_image(&mut self, machine: usize) {
        self.crash(machine, false);
        self.schedule.after(Span(0), Event::Start { machine });
        self.schedule
            .after(Span::millis(700), Event::Relief(Relief::LoseToImage(machine)));
    }

    pub(super) fn take_down(&mut self, machine: usize) {
        self.crash(machine, true);
        self.machines[machine].held_down += 1;
        self.schedule.after(DOWN_FIRST, Event::Relief(Relief::Lose(machine)));
    }

    /// Its disk is gone, unless something needs it.
    pub(super) fn lose(&mut self, machine: usize) {
        let now = self.schedule.now();
        let pause = Span::millis(self.fault_rng.u64(10..4_000));
        let (comes_back, leaves) = (self.fault_rng.u32(..3) > 0, self.fault_rng.u32(..3) == 0);
        // No host starts a lane without its files. An operator can remove only a whole host.
        let (comes_back, leaves) = (
            comes_back && self.lanes == 1,
            leaves && self.machines[machine].id.lane() == 0,
        );
        self.losing = false;
        let image = self.image.take();
        // Promise 13 covers an image only with peers that have seen a later start.
        let is_outdated = |imaged: u64| {
            let mut peers = self.machines.iter().flat_map(|peer| &peer.process);
            peers.all(|peer| peer.greeted.get(&machine).is_some_and(|&boot| boot > imaged))
        };
        let can_go = !self.is_healed
            && image.as_ref().is_none_or(|&(boot, _)| is_outdated(boot))
            && self.can_be_lost(machine)
            && self.leaves_sound_copies(machine)
            && self.recovering().is_empty();
        let store_id = self.fault_rng.u128(1..);
        let owner = &mut self.machines[machine];
        owner.held_down = owner.held_down.saturating_sub(1);
        self.schedule.after(pause, Event::Start { machine });
        if !can_go {
            return;
        }
        let has_image = image.is_some();
        match image {
            Some((_, media)) => owner.media = media,
            None => (owner.media, owner.config.store_id) = (owner.media.wiped(store_id), store_id),
        }
        self.counts
            .took_effect(if has_image { Fault::OldImage } else { Fault::Wipe });
        let comes_back = comes_back || has_image;
        let id = owner.id;
        self.counts.lost_lanes += usize::from(id.lane() > 0 && self.holds_replicas(machine));
        self.lost = Some(Loss {
            machine,
            comes_back,
            leaves,
            has_image,
            at: now,
        });
        self.trace.line(now, || {
            format!("{id} has lost its disk, comes back: {comes_back}, is to leave: {leaves}")
        });
    }

    /// Whether every shard has a majority without it, all others are there to be that majority, and know its store.
    fn can_be_lost(&self, machine: usize) -> bool {
        let id = self.machines[machine].id;
        let dead = Vec::from_iter(
            self.machines
                .iter()
                .map(|other| other.id)
                .filter(|&other| is_lost_with(id, other)),
        );
        // The other lanes of its host are down with it.
        let others = self
            .machines
            .iter()
            .filter(|other| other.is_member && other.id.host() != id.host());
        let know = others.into_iter().all(|other| {
            let nodes = other.process.as_ref().map(|process| &process.node.map().nodes);
            nodes
                .and_then(|nodes| nodes.get(&id))
                .is_some_and(|info| info.store_id != 0)
        });
        know && self.machines[machine].is_member
            && self
                .judges
                .cover
                .shards()
                .all(|shard| has_majority_without(shard, &dead))
    }

    /// Whether each shard keeps its committed entries on a disk that does not rot. Otherwise they may be only in damaged rows, from
    /// which no snapshot can be made. docs/reference/guarantees.md states that this needs an operator.
    fn leaves_sound_copies(&self, lost: usize) -> bool {
        let victim = self.rot_victim();
        if victim == lost || !self.plan.kinds.contains(&Fault::Rot) {
            return true;
        }
        let replicas_on = |machine: usize| {
            self.machines[machine]
                .process
                .iter()
                .flat_map(|process| process.node.replicas())
        };
        let is_at_stake = |replica: &&Replica| replica.shard.replica_on(self.machines[lost].id).is_some();
        replicas_on(victim).filter(is_at_stake).all(|rotting| {
            let (shard, committed) = (&rotting.shard, rotting.committed());
            let others = (0..self.machines.len()).filter(|&machine| machine != victim);
            others.flat_map(replicas_on).any(|other| {
                let has_entries = other.committed() >= committed
                    || other
                        .term_at(committed)
                        .is_some_and(|term| rotting.term_at(committed) == Some(term));
                other.shard.id == shard.id && other.is_initialized() && other.descriptor().role.votes() && has_entries
            })
        })
    }

    /// Whether a machine is the lost one, or a lane of the lost host.
    pub(super) fn is_lost(&self, machine: usize) -> bool {
        self.machines
            .get(machine)
            .is_some_and(|machine| self.is_lost_node(machine.id))
    }

    /// Whether a node is the lost one.
    pub(super) fn is_lost_node(&self, node: NodeId) -> bool {
        self.lost
            .is_some_and(|loss| is_lost_with(self.machines[loss.machine].id, node))
            || self.in_place.as_ref().is_some_and(|own| own.lost.contains(&node))
    }

    /// All machines but the lost one.
    pub(super) fn living(&self) -> impl Iterator<Item = &Machine> {
        let machines = self.machines.iter().enumerate();
        machines
            .filter(|(place, machine)| !self.is_lost(*place) && machine.is_member)
            .map(|(_, machine)| machine)
    }

    fn living_hosts(&self) -> impl Iterator<Item = &Machine> {
        self.living().filter(|machine| machine.id.lane() == 0)
    }

    /// Whether a frame between two machines arrives. To and from the lost one only over a connection that was made since, and that
    /// was not ended.
    pub(super) fn hears(&self, to: usize, from: usize) -> bool {
        let (here, lost) = match (self.is_lost(to), self.is_lost(from)) {
            (false, false) => return true,
            (true, _) => (from, to),
            (_, true) => (to, from),
        };
        self.machines[here].process.as_ref().is_some_and(|process| {
            process.greeted.get(&lost) == Some(&self.machines[lost].boot) && !process.refused.contains(&lost)
        })
    }

    /// A machine refuses the lost one, which hears of that.
    pub(super) fn turn_away(&mut self, by: usize) {
        let Some(loss) = self.lost else { return };
        if let Some(process) = &mut self.machines[by].process {
            process.refused.insert(loss.machine);
        }
        let (machine, boot) = (loss.machine, self.machines[loss.machine].boot);
        let pause = Span::millis(self.fault_rng.u64(1..400));
        self.schedule.after(pause, Event::TurnedAway { machine, boot });
    }

    /// The lost one hears that it is refused, and ends. Now and then an operator starts it again.
    pub(super) fn turned_away(&mut self, machine: usize, boot: u64) {
        if self.process_of(machine, boot).is_none() {
            return;
        }
        self.counts.turned_away += 1;
        self.crash(machine, false);
        if !self.is_healed && self.counts.turned_away < 4 {
            let pause = Span::millis(self.fault_rng.u64(100..8_000));
            self.schedule.after(pause, Event::Start { machine });
        }
    }

    /// Nothing that a wiped node says counts: it gets nothing committed, so it never leads either.
    pub(super) fn judge_wiped(&self, machine: usize) -> Result<(), Violation> {
        let owner = &self.machines[machine];
        let Some(process) = &owner.process else { return Ok(()) };
        let (mut result, has_image) = (Ok(()), self.lost.is_some_and(|loss| loss.has_image));
        replicas(&process.node, |replica| {
            // An image has committed entries of its own.
            if replica.is_leader || replica.committed > LOG_BASE.0 && !has_image {
                let part = if replica.is_leader { "leads" } else { "has committed" };
                let text = format!(
                    "{} was wiped, and its {} of {} {part} up to {}",
                    owner.id, replica.id, replica.shard.id, replica.committed
                );
                result = Err(Violation::new(Property::Log, text));
            }
        });
        result
    }

    /// What an operator asks for who knows that a node is lost.
    pub(super) fn what_settles(&self, loss: Loss) -> std::collections::VecDeque<Request> {
        let id = RequestId(0);
        let lost = self.machines[loss.machine].id;
        let settings = Settings {
            heal_after_ms: 2_000,
            cooldown_ms: 600_000,
            ..Settings::default()
        };
        let undrained = self.living_hosts().map(|machine| Request::ChangeNode {
            node: machine.id,
            change: NodeChange::Undrain,
            id,
            dry_run: false,
        });
        let mut asks: std::collections::VecDeque<Request> = undrained.collect();
        asks.push_front(Request::SetSettings {
            settings,
            id,
            dry_run: false,
        });
        if loss.leaves {
            asks.push_front(Request::StartOp {
                goal: Goal::Leave { node: lost },
                protect_p99_us: None,
                pace: None,
                because: String::new(),
                at: None,
                undoes: None,
                id,
                dry_run: false,
            });
        }
        asks
    }

    /// Copies that a shard is to have, as the directory says.
    fn copies_wanted(&self, shard: &ShardDescriptor) -> usize {
        if shard.id == DIRECTORY_SHARD {
            return COPIES;
        }
        let maps = self
            .living()
            .filter_map(|machine| Some(machine.process.as_ref()?.node.map()));
        let newest = maps.max_by_key(|map| map.version);
        let wanted = newest.and_then(|map| {
            let service = map.services.get(shard.range.service());
            map.policy.replicas_of(shard).or_else(|| Some(service?.replicas))
        });
        wanted.map_or(COPIES, |wanted| wanted as usize)
    }

    /// A shard with fewer voters than it is to have.
    pub(super) fn short_of_voters(&self) -> Option<String> {
        let voters = |shard: &ShardDescriptor| {
            shard
                .replicas
                .iter()
                .filter(|replica| replica.role == ReplicaRole::Voter)
                .count()
        };
        let mut shards = self.judges.cover.shards();
        let short = shards.find(|shard| voters(shard) < self.copies_wanted(shard).min(self.living_hosts().count()))?;
        Some(format!("{} has {} voters: {short:?}", short.id, voters(short)))
    }

    /// A shard that has not all its copies, or still one on the lost machine.
    pub(super) fn unhealed(&self) -> Option<String> {
        let loss = self.lost?;
        let lost = self.machines[loss.machine].id;
        let living = self.living_hosts().count();
        let is_too_many = |shard: &ShardDescriptor| self.copies_wanted(shard) > living;
        for shard in self.judges.cover.shards() {
            let voters = shard
                .replicas
                .iter()
                .filter(|replica| !self.is_lost_node(replica.node) && replica.role == ReplicaRole::Voter)
                .count();
            if voters < self.copies_wanted(shard).min(living) {
                return Some(format!("{} has {voters} voters on living nodes: {shard:?}", shard.id));
            }
            if shard.replicas.iter().any(|replica| self.is_lost_node(replica.node)) && !is_too_many(shard) {
                return Some(format!("{} has a copy on {lost}, which is lost: {shard:?}", shard.id));
            }
        }
        let is_gone = |machine: &Machine| {
            let process = machine.process.as_ref()?;
            Some(process.node.map().nodes.get(&lost)?.membership == Membership::Gone)
        };
        // No node leaves as long as some shard wants more copies than there would be nodes.
        let can_leave = !self.judges.cover.shards().any(is_too_many);
        if loss.leaves && can_leave && !self.living().all(|machine| is_gone(machine) == Some(true)) {
            return Some(format!("{lost} is still a member"));
        }
        self.laggard()
    }
}
