//! S22 SHOWN for the cluster: maps, statuses, the audit trail, histories of shards, plans. News take a moment and the conductor goes on
//! working, so each view has a few seconds to agree with the checkers.
use std::collections::BTreeMap;

use super::World;
use super::ending::BACK;
use super::views::{Listing, shows};
use crate::check::{Property, Violation};
use crate::client::WHOLE_MAP;
use isx_protocol::audit::AUDIT_KEPT;
use isx_protocol::id::NodeId;
use isx_protocol::level;
use isx_protocol::op::Goal;
use isx_protocol::operator::{Question, ShardEventKind, Told};
use isx_protocol::request::{Request, Response};
use isx_protocol::shard_map::ShardDescriptor;
use isx_state::time::Span;

/// An attempt that belongs in the audit trail.
pub(super) struct Audited {
    pub machine: usize,
    pub boot: u64,
    pub who: String,
    pub call: &'static str,
    pub is_done: bool,
}

impl World {
    pub(super) fn judge_cluster_views(&mut self, listings: &BTreeMap<String, Listing>) -> Result<(), Violation> {
        // S21 FRESH judges these answers.
        self.look(&Request::ListOps { all: true })?;
        self.look(&Request::Question(Question::Users { name: None }))?;
        for machine in 0..self.machines.len() {
            // A drained lane can leave at any moment, and then has no views.
            let is_gone = |world: &World| world.is_lost(machine) || !world.machines[machine].is_member;
            self.soon(|world| {
                if is_gone(world) {
                    Ok(())
                } else {
                    world.judge_map(machine)
                }
            })?;
            self.soon(|world| {
                if is_gone(world) {
                    Ok(())
                } else {
                    world.judge_status(machine, listings)
                }
            })?;
        }
        self.soon(World::judge_audit)?;
        self.soon(World::judge_shard_histories)?;
        if self.plan.conducts {
            self.soon(World::judge_plan)?;
        }
        Ok(())
    }

    fn soon(&mut self, judge: impl Fn(&mut World) -> Result<(), Violation>) -> Result<(), Violation> {
        self.while_replicas_move(Property::Shown, |world| world.within_a_moment(&judge))
    }

    fn within_a_moment(&mut self, judge: impl Fn(&mut World) -> Result<(), Violation>) -> Result<(), Violation> {
        let until = self.schedule.now() + BACK;
        loop {
            match judge(self) {
                Err(violation) if violation.property == Property::Shown && self.schedule.now() < until => {
                    self.run_to(self.schedule.now() + Span::millis(230))?
                }
                judged => return judged,
            }
        }
    }

    fn question(&mut self, question: Question) -> Result<Option<Told>, Violation> {
        Ok(match self.look(&Request::Question(question))? {
            Response::Told(told) => Some(*told),
            _ => None,
        })
    }

    fn judge_map(&mut self, machine: usize) -> Result<(), Violation> {
        let Some(Response::Map(mut view)) = self.look_at(machine, &WHOLE_MAP)? else {
            return Err(self.unfit(&WHOLE_MAP));
        };
        view.shards.sort_by_key(|shard| shard.id);
        let (owner, cover) = (&self.machines[machine], &self.judges.cover);
        // A node with a partial map has forwarded the request. Its own map has at least the shards that concern it.
        if let Some(map) = owner.process.as_ref().map(|process| process.node.map()) {
            let concerns =
                |shard: &&ShardDescriptor| shard.is_known_everywhere() || shard.replica_on(owner.id).is_some();
            let lacking = cover
                .shards()
                .filter(concerns)
                .filter(|&shard| map.shard(shard.id) != Some(shard));
            shows(&(owner.id, "own shards"), lacking.collect(), Vec::new())?;
        }
        let wrong: Vec<_> = view
            .shards
            .iter()
            .filter(|&shard| cover.shard(shard.id) != Some(shard))
            .collect();
        shows(
            &(self.machines[machine].id, "map"),
            wrong,
            cover.shards().filter(|shard| !view.shards.contains(shard)).collect(),
        )
    }

    fn judge_status(&mut self, machine: usize, listings: &BTreeMap<String, Listing>) -> Result<(), Violation> {
        let Some(Response::Status(status)) = self.look_at(machine, &Request::Status)? else {
            return Err(self.unfit(&Request::Status));
        };
        let (id, cover) = (self.machines[machine].id, &self.judges.cover);
        let expected: Vec<_> = cover
            .shards()
            .filter(|shard| shard.replica_on(id).is_some())
            .map(|shard| (shard.id, shard.epoch))
            .collect();
        shows(
            &(id, "status"),
            status
                .replicas
                .iter()
                .map(|replica| (replica.shard.id, replica.shard.epoch))
                .collect(),
            expected,
        )?;
        for replica in &status.replicas {
            let (shard, service) = (&replica.shard, replica.shard.range.service());
            let leader = self.judges.lead.newest(shard.id).map(|(_, leader)| leader);
            shows(&(id, shard.id, "leads"), replica.state == "leader", leader == Some(id))?;
            let (levels, is_estimate) = (status.levels, replica.is_estimate);
            shows(&(id, "level"), levels.shards, levels.active)?;
            shows(
                &(id, shard.id, "recounts"),
                is_estimate && levels.active >= level::SERVED,
                false,
            )?;
            if let Some(listing) = listings.get(service).filter(|_| !is_estimate) {
                let own = listing
                    .iter()
                    .filter(|(key, ..)| shard.range.contains(&isx_protocol::key::Position::new(service, key)));
                shows(&(id, shard.id, "entities"), replica.entities, own.count() as u64)?;
            }
        }
        Ok(())
    }

    /// The trail has each order that a process which still runs has answered as done, and none that was not asked for.
    fn judge_audit(&mut self) -> Result<(), Violation> {
        let Some(Told::Audit(entries)) = self.question(Question::Audit { limit: u32::MAX })? else {
            return shows(&"audit", None, Some("entries"));
        };
        let mut counts: BTreeMap<(NodeId, &str, &str), [usize; 3]> = BTreeMap::new();
        for audited in self.audited.values() {
            let owner = &self.machines[audited.machine];
            let [least, _, most] = counts.entry((owner.id, &audited.who, audited.call)).or_default();
            // The answer to a repeated delete is not counted.
            *least += usize::from(
                audited.is_done
                    && audited.call != isx_protocol::audit::DELETES
                    // A restart loses unreported entries, and a full trail drops its oldest ones.
                    && owner.boot == audited.boot
                    && entries.len() < AUDIT_KEPT
                    && !self.is_lost(audited.machine),
            );
            *most += 1;
        }
        for entry in entries
            .iter()
            .filter(|entry| entry.error.is_none() && !["isx", "checker"].contains(&entry.who.as_str()))
        {
            counts.entry((entry.node, &entry.who, &entry.call)).or_default()[1] += entry.times as usize;
        }
        // After a burst the trail says itself how many entries are in a node's log only. Each of them excuses one that is missing.
        for gap in entries
            .iter()
            .filter(|entry| entry.who == "isx" && entry.call == "NoteAudit")
        {
            let mut left = gap.times as usize;
            for (_, [least, shown, _]) in counts.iter_mut().filter(|((node, ..), _)| *node == gap.node) {
                let excused = least.saturating_sub(*shown).min(left);
                *least -= excused;
                left -= excused;
            }
        }
        counts
            .into_iter()
            .try_for_each(|(what, [least, shown, most])| shows(&("audit", what), shown, shown.clamp(least, most)))
    }

    fn judge_shard_histories(&mut self) -> Result<(), Violation> {
        for shard in self.judges.cover.shards().map(|shard| shard.id).collect::<Vec<_>>() {
            let Some(Told::ShardHistory { events, .. }) = self.question(Question::ShardHistory(shard))? else {
                return shows(&shard, None, Some("a history"));
            };
            let births = events
                .iter()
                .filter(|event| event.kind == ShardEventKind::Create)
                .count();
            shows(
                &(shard, &events),
                (births, events.iter().all(|event| event.shard == shard)),
                (1, true),
            )?;
        }
        Ok(())
    }

    /// The plan to empty a node is refused, or has a step for each shard on that node.
    fn judge_plan(&mut self) -> Result<(), Violation> {
        let node = self.stage.nodes[self.seed as usize % self.stage.nodes.len()];
        let goal = Goal::Drain { node, everything: true };
        let Some(Told::Plan(plan)) = self.question(Question::Plan {
            goal,
            pace: None,
            at: None,
        })?
        else {
            return Ok(());
        };
        let is_named = |shard: String| {
            plan.steps
                .iter()
                .any(|step| step.split([' ', ':']).any(|word| word == shard))
        };
        let left: Vec<_> = self
            .judges
            .cover
            .shards()
            .filter(|shard| shard.replica_on_host(node).is_some() && !is_named(shard.id.to_string()))
            .collect();
        shows(&plan, (plan.steps.len() as u64, left), (plan.steps_total, Vec::new()))
    }
}
