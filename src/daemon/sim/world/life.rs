//! Starting and losing nodes, and what they are told of their surroundings.
use std::collections::BTreeMap;
use std::fmt;

use super::{Event, World, stream};
use crate::check::{Property, Violation, replicas};
use crate::machine::{Process, StateJob};
use isx_core::effect::Effects;
use isx_core::input::Input;
use isx_core::node::Node;
use isx_protocol::hello::NodeHello;
use isx_state::local::{LocalRow, MissingVoters, Suspicion};
use isx_state::time::{Span, Time};
use isx_store::Merged;

/// Starting, stopping, looking at nodes.
impl World {
    pub(super) fn start(&mut self, machine: usize) -> Result<(), Violation> {
        let now = self.schedule.now();
        let is_gone = self.is_lost(machine) && self.lost.is_some_and(|loss| !loss.comes_back);
        let owner = &mut self.machines[machine];
        if owner.process.is_some() || owner.held_down > 0 || is_gone || !owner.is_member {
            return Ok(());
        }
        if let Some(loss) = self
            .lost
            .as_mut()
            .filter(|loss| loss.machine == machine && loss.has_image)
        {
            loss.comes_back = false;
        }
        owner.boot += 1;
        owner.dies = None;
        let id = owner.id;
        let bad = |what: &str, error: &dyn fmt::Display| {
            Violation::new(Property::Log, format!("{id} does not start again: {what}: {error}"))
        };
        let mut opened = owner.media.open().map_err(|error| bad("its store", &error))?;
        if self.tails.is_loss_accepted {
            if self.lost.is_none() && Suspicion::load(&opened.store) != Ok(None) {
                // The nodes that are down return later in the run, so they must not be given up.
                MissingVoters::store(Some(&MissingVoters::default()), &mut opened.store);
            }
            opened.accept_loss().map_err(|error| bad("its marker", &error))?;
        }
        let clock = owner.clock.read(now);
        let mut effects = Effects::new();
        let mut config = owner.config.clone();
        config.seed = stream(config.seed, owner.boot);
        if !self.is_manual {
            // As in an upgrade: the node registers again.
            config.version = format!("sim.{}", owner.boot);
        }
        let hello = NodeHello {
            node: id,
            store_id: opened.identity.store_id,
            life: opened.life,
            boot: owner.boot,
            persisted: opened.recovered.last_seq.0,
        };
        let persisted = opened.recovered.last_seq;
        self.judges.log.found(id, &opened.recovered.log);
        // A checkpoint that a crash interrupted may have stored the term of an empty replica, which is not loaded at the start.
        for meta in opened
            .recovered
            .replicas
            .iter()
            .filter(|meta| meta.shard.epoch.0 == 0 && !meta.destroyed)
        {
            self.judges.log.checkpointed(id, meta);
        }
        self.judges.restarted(id);
        let mut node = Node::new(config, opened.recovered, clock, &mut opened.store, &mut effects)
            .map_err(|error| bad("its rows", &error))?;
        match &mut self.upgrade {
            Some(upgrade) => upgrade.start(machine, &mut node)?,
            // Scenarios name log indexes, which must not shift with each new level.
            None if self.is_manual => node.limit_level(isx_protocol::level::BASE),
            None => {}
        }
        owner.process = Some(Process {
            node,
            store: opened.store,
            log: opened.log,
            writer: opened.writer,
            inbox: std::collections::VecDeque::new(),
            round_is_due: false,
            wake_at: Time(u64::MAX),
            log_queue: Vec::new(),
            log_writing: Vec::new(),
            state_jobs: std::collections::VecDeque::new(),
            connected: std::collections::BTreeSet::new(),
            hello,
            greeted: BTreeMap::new(),
            refused: std::collections::BTreeSet::new(),
            persisted,
            is_stopping: false,
            compared: BTreeMap::new(),
        });
        owner.busy_until = now;
        owner.stopped_until = now;
        self.trace.note(&[11, id.0, owner.boot]);
        self.trace.line(now, || format!("{id} starts"));
        let mut result = Ok(());
        let is_lost = self.is_lost(machine);
        if let Some(process) = self.machines[machine].process.as_ref().filter(|_| !is_lost) {
            let log = &mut self.judges.log;
            replicas(&process.node, |replica| {
                if result.is_ok() {
                    result = log.restarted(id, replica);
                }
            });
        }
        result?;
        self.carry_out(machine, clock, effects)?;
        self.inspect(machine)?;
        self.set_wake(machine);
        self.tell_space(machine);
        self.look_at_connections();
        Ok(())
    }

    /// The process is gone, with all its lanes and all that was not synced. With `power` the machine was off, too.
    pub(super) fn crash(&mut self, machine: usize, power: bool) {
        self.siblings(machine).for_each(|lane| self.crash_lane(lane, power));
    }

    pub(super) fn crash_lane(&mut self, machine: usize, power: bool) {
        let now = self.schedule.now();
        let chance = self.disk_chance();
        let good_syncs = (chance >> 63) as u32;
        let owner = &mut self.machines[machine];
        let id = owner.id;
        let Some(mut process) = owner.process.take() else {
            return;
        };
        owner.boot += 1;
        if let Some(upgrade) = &mut self.upgrade {
            upgrade.note("crash");
        }
        // The write that was under way: the sync never came back, the data may have made it.
        if !process.log_writing.is_empty() {
            owner.media.power_off_log();
            let _ = process.log.append(&process.log_writing);
        }
        match process.state_jobs.pop_front() {
            Some(StateJob::Checkpoint { job, .. }) => {
                owner.media.power_off_state(good_syncs);
                let _ = process.writer.checkpoint(job);
            }
            Some(StateJob::Install { mut job, meta, .. }) => {
                owner.media.power_off_state(good_syncs);
                let _ = process.writer.install(&mut job);
                self.judges.log.may_be_installed(id, &meta);
            }
            Some(StateJob::Merge) => {
                owner.media.power_off_state(good_syncs);
                while process
                    .writer
                    .merge()
                    .is_ok_and(|merged| !matches!(merged, Merged::Nothing | Merged::Waits))
                {}
            }
            None => {}
        }
        for (shard, synced) in self.judges.log.forget_unsynced_terms(id) {
            self.judges.commands.forget_terms(shard, synced);
        }
        self.judges.log.crashed(id, &process.log_writing);
        drop(process);
        owner.media.crash(chance);
        if power {
            owner.clock.reboot(now, Time(self.fault_rng.u64(0..30_000_000_000)));
        }
        self.trace.note(&[12, id.0]);
        self.trace.line(now, || format!("{id} is down"));
        // Clients with requests there learn of it at once, or by waiting.
        let asked: Vec<(usize, u64)> = self
            .asked
            .iter()
            .filter(|(_, at)| **at == machine)
            .map(|(key, _)| *key)
            .collect();
        for (client, tag) in asked {
            self.asked.remove(&(client, tag));
            if self.fault_rng.bool() {
                let pause = Span::millis(self.fault_rng.u64(1..30));
                self.schedule.after(
                    pause,
                    Event::Lost {
                        client,
                        tag,
                        sent: true,
                    },
                );
            }
        }
        if !power {
            self.look_at_connections();
        }
    }

    pub(super) fn tell_space(&mut self, machine: usize) {
        let owner = &self.machines[machine];
        let Some(process) = &owner.process else { return };
        let (free_bytes, store_bytes) = (owner.free_bytes, process.store.bytes());
        self.input(
            machine,
            Input::DiskSpace {
                total_bytes: 100 << 30,
                free_bytes,
                store_bytes,
            },
        );
    }

    /// Whether either node keeps a connection to the other. Frames need one.
    pub(super) fn is_link_wanted(&self, a: usize, b: usize) -> bool {
        let wants = |from: usize, to: usize| {
            let wanted = self.machines[from]
                .process
                .as_ref()
                .map(|process| process.node.wanted_peers());
            wanted.is_some_and(|wanted| wanted.is_none_or(|mut peers| peers.any(|peer| peer == self.machines[to].id)))
        };
        // A node that has just stopped still sends its last frames.
        self.machines[a].process.is_none() || wants(a, b) || wants(b, a)
    }

    /// Tells nodes which connections stand.
    pub(super) fn look_at_connections(&mut self) {
        let mut told = Vec::new();
        for a in 0..self.machines.len() {
            for b in 0..self.machines.len() {
                let peer = self.machines[b].id;
                let is_open = !self.network.is_cut(a, b) && !self.network.is_cut(b, a);
                let stands = self.machines[b].process.is_some() && is_open && self.is_link_wanted(a, b);
                let Some(process) = &mut self.machines[a].process else {
                    continue;
                };
                if a == b || process.connected.contains(&peer) == stands {
                    continue;
                }
                if stands {
                    process.connected.insert(peer);
                } else {
                    process.connected.remove(&peer);
                }
                told.push((a, peer, stands));
            }
        }
        for (machine, peer, up) in told {
            if let Some(other) = self.machines.iter().position(|other| up && other.id == peer) {
                self.greet(machine, other);
            }
            self.input(machine, Input::Connected { peer, up });
        }
    }

    /// A machine hears what another one says of itself, once for each of its lives.
    pub(super) fn greet(&mut self, machine: usize, other: usize) {
        let (boot, hello, level) = match &self.machines[other].process {
            Some(process) => (
                self.machines[other].boot,
                process.hello.clone(),
                process.node.levels().supported,
            ),
            None => return,
        };
        let Some(process) = &mut self.machines[machine].process else {
            return;
        };
        let known = process.greeted.entry(other).or_default();
        if *known < boot {
            *known = boot;
            let peer = hello.node;
            self.input(machine, Input::Greeted { hello });
            self.input(machine, Input::PeerLevel { peer, level });
        }
    }
}
