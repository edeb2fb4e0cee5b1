//! Shows nodes to the checkers.
use std::collections::BTreeMap;
use std::ops::ControlFlow;

use bytes::Bytes;

use super::{HOUSEKEEPING, World};
use crate::check::{Property, Violation, Voters, judge_leases, replicas};
use isx_protocol::extension;
use isx_protocol::id::{NodeId, ShardId};
use isx_state::limits::CAUGHT_UP_WITHIN;
use isx_state::rows::{State, StateError};
use isx_state::time::Span;

impl World {
    /// Every checker looks at a node.
    pub(super) fn inspect(&mut self, machine: usize) -> Result<(), Violation> {
        let owner = &self.machines[machine];
        let Some(process) = &owner.process else { return Ok(()) };
        if self.is_lost(machine) {
            return self.judge_wiped(machine);
        }
        let id = owner.id;
        let news = self.judges.see(id, &process.node)?;
        self.counts.elections += news.elections;
        match news.elections {
            0 => self.judge_leases_of(machine)?,
            // A leader that does nothing meanwhile may have a lease all the same.
            _ => (0..self.machines.len()).try_for_each(|machine| self.judge_leases_of(machine))?,
        }
        for (shard, committed) in news.voters {
            Voters::judge_hosts(&shard)?;
            Voters::judge(&shard, |replica| self.is_fit(shard.id, replica, committed))?;
        }
        self.judges.judge_destroyed(id)?;
        // Before every founder has started, some first shards have not been seen anywhere.
        if self
            .machines
            .iter()
            .all(|machine| machine.boot > 0 || machine.id.lane() > 0)
        {
            self.judges.cover.judge(&self.services)?;
        }
        Ok(())
    }

    fn judge_leases_of(&self, machine: usize) -> Result<(), Violation> {
        // A scenario lets one clock go on while others stand still, which no lease outlives.
        if self.is_manual {
            return Ok(());
        }
        let owner = &self.machines[machine];
        let now = owner.clock.read(self.schedule.now()).now;
        match &owner.process {
            Some(process) => judge_leases(&self.judges.lead, &self.judges.cover, owner.id, &process.node, now),
            None => Ok(()),
        }
    }

    /// Whether a voter has nearly the whole log, or something keeps it from it that its leader can't know yet.
    fn is_fit(&self, shard: ShardId, replica: &isx_protocol::shard_map::ReplicaDescriptor, committed: u64) -> bool {
        let Some(place) = self.machines.iter().position(|machine| machine.id == replica.node) else {
            return false;
        };
        let now = self.schedule.now();
        // Leaders have had time to notice the loss, so no other fault excuses counting on that node.
        if self
            .lost
            .is_some_and(|loss| self.is_lost(place) && now.since(loss.at) > Span::secs(10))
        {
            return false;
        }
        if self.troubled_until.get(&place).is_some_and(|&until| until > now) {
            return true;
        }
        if self.is_lost(place) {
            return false;
        }
        let Some(process) = &self.machines[place].process else {
            return true;
        };
        let mut copies = process.node.replicas();
        let copy = copies.find(|copy| copy.shard.id == shard && copy.id == replica.id);
        copy.is_some_and(|copy| copy.is_initialized() && copy.last_index() + 2 * CAUGHT_UP_WITHIN >= committed)
    }

    pub(super) fn housekeeping(&mut self) -> Result<(), Violation> {
        self.look_at_connections();
        self.keep_reading();
        if !self.stage.schemas.is_empty() && !self.stage.is_in_effect {
            self.stage.is_in_effect = self.schemas_are_in_effect();
        }
        if (self.schedule.now().0 / HOUSEKEEPING.0).is_multiple_of(4) {
            for machine in 0..self.machines.len() {
                self.tell_space(machine);
            }
        }
        for machine in &self.machines {
            if let Some(process) = &machine.process {
                self.judges.why.judge(machine.id, &process.node)?;
            }
        }
        self.compare_rows()?;
        self.compare_logs()
    }

    /// S14 TRUE: a cluster replaces a replica that is damaged or differs, and so hides the bug that made it so. Only the node whose rows
    /// are damaged on purpose may have one.
    pub(super) fn judge_damage(&self, node: NodeId, what: &dyn std::fmt::Display) -> Result<(), Violation> {
        if self.stage.rots && node == self.machines[self.rot_victim()].id || self.is_manual || self.allows_damage {
            return Ok(());
        }
        Err(Violation::new(
            Property::True,
            format!("no disk was damaged, and on {node}: {what}"),
        ))
    }

    /// S8 over all replicas.
    pub(super) fn compare_rows(&mut self) -> Result<(), Violation> {
        for machine in 0..self.machines.len() {
            let owner = &self.machines[machine];
            let Some(process) = owner.process.as_ref().filter(|_| !self.is_lost(machine)) else {
                continue;
            };
            // While a snapshot is written the rows are neither the old ones nor the new ones.
            let whole = process
                .node
                .replicas()
                .filter(|replica| replica.is_initialized() && !replica.is_installing() && !replica.is_quarantined());
            let seen: Vec<_> = whole
                .filter(|replica| process.compared.get(&replica.shard.id) != Some(&replica.applied()))
                .map(|replica| (replica.shard.clone(), replica.applied(), replica.level()))
                .collect();
            for &(ref shard, applied, level) in &seen {
                let mut hash = 0xcbf2_9ce4_8422_2325 ^ u64::from(level);
                let mut eat = |bytes: &[u8]| {
                    hash = (hash ^ bytes.len() as u64).wrapping_mul(0x0000_0100_0000_01b3);
                    hash ^= u64::from(crc32c::crc32c(bytes)) << 16;
                    hash = hash.wrapping_mul(0x0000_0100_0000_01b3).rotate_left(31);
                };
                let scanned = extension::row_ranges(&shard.range, true)
                    .iter()
                    .try_for_each(|(start, end)| {
                        process.store.scan(start, end, &mut |key, value| {
                            eat(key);
                            eat(value);
                            ControlFlow::Continue(())
                        })
                    });
                if let Err(error @ StateError::Checksum { .. }) = &scanned {
                    self.judge_damage(owner.id, error)?;
                    // Nothing that was read; whether it is made good again is for S14.
                    continue;
                }
                if let Err(error) = scanned {
                    return Err(Violation::new(
                        Property::Stop,
                        format!("{} cannot read its rows: {error}", owner.id),
                    ));
                }
                if let Err((other, mut violation)) = self.judges.same.see(owner.id, shard.id, applied, hash) {
                    violation
                        .text
                        .push_str(&self.differing_rows(owner.id, other, &shard.range));
                    return Err(violation);
                }
            }
            if let Some(process) = &mut self.machines[machine].process {
                process
                    .compared
                    .extend(seen.iter().map(|(shard, applied, _)| (shard.id, *applied)));
            }
        }
        Ok(())
    }

    pub(super) fn differing_rows(&self, a: NodeId, b: NodeId, range: &isx_protocol::key::KeyRange) -> String {
        let rows = |id: NodeId| {
            let mut rows: BTreeMap<Bytes, Bytes> = BTreeMap::new();
            let process = self
                .machines
                .iter()
                .find(|machine| machine.id == id)
                .and_then(|m| m.process.as_ref());
            if let Some(process) = process {
                for (start, end) in extension::row_ranges(range, true) {
                    let _ = process.store.scan(&start, &end, &mut |key, value| {
                        rows.insert(key.clone(), value.clone());
                        ControlFlow::Continue(())
                    });
                }
            }
            rows
        };
        let (rows_a, rows_b) = (rows(a), rows(b));
        let mut text = String::from("\n  (rows as they are now; the other node may have gone on)");
        for key in rows_a
            .keys()
            .chain(rows_b.keys().filter(|key| !rows_a.contains_key(*key)))
            .take(2_000)
        {
            if rows_a.get(key) != rows_b.get(key) {
                let show =
                    |value: Option<&Bytes>| value.map_or(String::from("-"), |value| value.escape_ascii().to_string());
                text.push_str(&format!(
                    "\n  {}\n    {a}: {}\n    {b}: {}",
                    key.escape_ascii(),
                    show(rows_a.get(key)),
                    show(rows_b.get(key))
                ));
            }
        }
        text
    }

    /// Log matching over all pairs of replicas.
    pub(super) fn compare_logs(&self) -> Result<(), Violation> {
        for a in 0..self.machines.len() {
            for b in a + 1..self.machines.len() {
                let (x, y) = (&self.machines[a], &self.machines[b]);
                let (Some(first), Some(second)) = (&x.process, &y.process) else {
                    continue;
                };
                if self.is_lost(a) || self.is_lost(b) {
                    continue;
                }
                let mut result = Ok(());
                replicas(&first.node, |one| {
                    replicas(&second.node, |other| {
                        if one.shard.id == other.shard.id && result.is_ok() {
                            result = self.judges.log.matching((x.id, one), (y.id, other));
                        }
                    });
                });
                result?;
            }
        }
        Ok(())
    }
}
