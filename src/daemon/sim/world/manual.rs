//! Driving a cluster by hand, for scenario files: nothing is delivered, no time passes and no disk is slow unless it
//! is asked for. What the nodes did is told in lines.
use super::options::Options;
use super::{FREE_BYTES, World};
use crate::check::{Property, Violation, replicas};
use crate::disk::Engine;
use crate::fault::Plan;
use crate::network::Weather;
use crate::trace::{Trace, speaks_of_another};
use isx_core::input::{Input, SessionId};
use isx_core::node::Hibernation;
use isx_protocol::id::{NodeId, ShardId};
use isx_protocol::message::{Principal, Role};
use isx_protocol::request::Request;
use isx_state::limits::DISK_RESERVE_BYTES;
use isx_state::time::{Span, Time};

impl World {
    /// A cluster for a scenario, with one service and no node started.
    pub fn manual(nodes: usize, service: &str, cuts: &[&str]) -> Self {
        let options = Options {
            nodes,
            compares: false,
            ..Options::new(1)
        };
        let mut world = Self::bare(&options, nodes, Plan::none(), 1, Trace::kept());
        world.is_manual = true;
        world.network.set_weather(Weather {
            delay_min: Span(0),
            delay_max: Span(0),
            ..Weather::CALM
        });
        world.services = vec![service.to_owned()];
        world.make_machines(nodes, Engine::Model, (cuts, Default::default()), nodes.min(3) as u32);
        world
    }

    /// Starts a node that is down, with whatever its disk has.
    pub fn start_by_hand(&mut self, node: NodeId) -> Result<(), Violation> {
        let machine = self.machine_of(node)?;
        self.start(machine)?;
        self.pump()
    }

    /// From their next start on, all nodes let idle shards sleep.
    pub fn allow_sleep(&mut self) {
        for machine in &mut self.machines {
            machine.config.hibernation = Hibernation::USUAL;
        }
    }

    /// From their next start on, all nodes carry out operations while they lead the directory.
    pub fn allow_conductor(&mut self) {
        for machine in &mut self.machines {
            machine.config.conducts = true;
        }
    }

    /// From their next start on, one entry fills a turn of any node.
    pub fn shorten_turns(&mut self) {
        for machine in &mut self.machines {
            machine.config.turn_work = 1;
        }
    }

    /// From its next start on, a node has another version.
    pub fn upgrade(&mut self, node: NodeId) -> Result<(), Violation> {
        let machine = self.machine_of(node)?;
        self.machines[machine].config.version.push('+');
        Ok(())
    }

    /// A node hears that its connection to a peer has broken.
    pub fn disconnect(&mut self, node: NodeId, peer: NodeId) -> Result<(), Violation> {
        self.input(self.machine_of(node)?, Input::Connected { peer, up: false });
        self.pump()
    }

    /// A node dies. What it had not synced is lost; what others sent it and was not delivered, too.
    pub fn crash_by_hand(&mut self, node: NodeId) -> Result<(), Violation> {
        let machine = self.machine_of(node)?;
        self.crash(machine, false);
        self.machines[machine].disk.held = false;
        self.held.retain(|&(_, to), _| to != machine);
        self.pump()
    }

    /// Flips a bit in the last log record of a node that is down.
    pub fn damage_by_hand(&mut self, node: NodeId) -> Result<(), Violation> {
        match self.damage_log(self.machine_of(node)?) {
            true => Ok(()),
            false => Err(Violation::new(Property::Calm, "a checkpoint has recorded that write")),
        }
    }

    /// What the running nodes report about their recovery.
    pub fn recovery_findings(&self) -> Vec<String> {
        let of = |machine: &crate::machine::Machine| {
            let findings = machine
                .process
                .iter()
                .flat_map(|process| process.node.recovery_findings());
            findings
                .map(|finding| format!("{} {finding}", machine.id))
                .collect::<Vec<_>>()
        };
        self.machines.iter().flat_map(of).collect()
    }

    /// A node's disk takes writes and does not do them, or does all it has taken.
    pub fn hold_disk(&mut self, node: NodeId, held: bool) -> Result<(), Violation> {
        let machine = self.machine_of(node)?;
        self.machines[machine].disk.held = held;
        if !held {
            self.write_log(machine);
            self.write_state(machine);
        }
        self.pump()
    }

    /// A held disk does its oldest log write.
    pub fn step_disk(&mut self, node: NodeId) -> Result<(), Violation> {
        let machine = self.machine_of(node)?;
        if let Some(process) = self.machines[machine]
            .process
            .as_mut()
            .filter(|process| !process.log_queue.is_empty())
        {
            process.log_writing = vec![process.log_queue.remove(0)];
            self.log_done(machine)?;
        }
        self.pump()
    }

    /// A node's disk is nearly full, or has room again.
    pub fn fill_disk(&mut self, node: NodeId, is_full: bool) -> Result<(), Violation> {
        let machine = self.machine_of(node)?;
        self.machines[machine].free_bytes = if is_full { DISK_RESERVE_BYTES / 2 } else { FREE_BYTES };
        self.tell_space(machine);
        self.pump()
    }

    /// A node's clock goes on by a number of milliseconds, the others' stand still.
    pub fn elapse(&mut self, node: NodeId, span: Span) -> Result<(), Violation> {
        let machine = self.machine_of(node)?;
        let from = self.machines[machine].clock.read(Time(0)).now;
        let until = from + span;
        loop {
            let deadline = match &self.machines[machine].process {
                Some(process) => process.node.next_deadline().clamp(from, until),
                None => until,
            };
            self.machines[machine].clock.reboot(Time(0), deadline);
            self.input(machine, Input::Ticked);
            self.pump()?;
            if deadline == until {
                return Ok(());
            }
        }
    }

    /// A node's process stands still for so long.
    pub fn pause(&mut self, node: NodeId, span: Span) -> Result<(), Violation> {
        let machine = self.machine_of(node)?;
        let clock = &mut self.machines[machine].clock;
        clock.reboot(Time(0), clock.read(Time(0)).now + span);
        Ok(())
    }

    /// A node's clock goes on until it says something about the shard that contains `text`; false if not in 3 s.
    pub fn elapse_until(
        &mut self,
        node: NodeId,
        shard: ShardId,
        text: &str,
        told: &mut Vec<String>,
    ) -> Result<bool, Violation> {
        for _ in 0..120 {
            self.elapse(node, Span::millis(25))?;
            let lines = self.told(shard);
            let is_said = lines
                .iter()
                .any(|line| line.starts_with(&format!("{node} ")) && line.contains(text));
            told.extend(lines);
            if is_said {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Time passes for these nodes as if they were connected to each other and to no other node.
    pub fn run_among(&mut self, among: &[NodeId], span: Span) -> Result<(), Violation> {
        for _ in 0..span.0.div_ceil(Span::millis(25).0) {
            for &node in among {
                self.elapse(node, Span::millis(25))?;
            }
            self.deliver_all(among)?;
        }
        Ok(())
    }

    /// Delivers what one node has sent another so far; says how many frames that were.
    pub fn deliver(&mut self, from: NodeId, to: NodeId) -> Result<usize, Violation> {
        let (from, to) = (self.machine_of(from)?, self.machine_of(to)?);
        let frames = self.held.remove(&(from, to)).unwrap_or_default();
        let count = frames.len();
        for messages in frames {
            let from = self.machines[from].id;
            self.input(to, Input::Received { from, messages });
            self.pump()?;
        }
        Ok(count)
    }

    /// Delivers among these nodes until none of them has anything more to say.
    pub fn deliver_all(&mut self, among: &[NodeId]) -> Result<(), Violation> {
        for _ in 0..200 {
            let mut count = 0;
            for &from in among {
                for &to in among {
                    count += self.deliver(from, to)?;
                }
            }
            if count == 0 {
                return Ok(());
            }
        }
        Err(Violation::new(
            Property::Calm,
            "200 rounds of messages did not come to an end",
        ))
    }

    /// Forgets what one node has sent another so far.
    pub fn drop_frames(&mut self, from: NodeId, to: NodeId) -> Result<(), Violation> {
        let key = (self.machine_of(from)?, self.machine_of(to)?);
        self.held.remove(&key);
        Ok(())
    }

    /// Lets everything happen that is due: rounds, writes, snapshots.
    fn pump(&mut self) -> Result<(), Violation> {
        while self.schedule.next_at().is_some_and(|at| at <= self.schedule.now()) {
            self.step()?;
        }
        Ok(())
    }

    /// Asks a node something as an administrator, or as the conductor where it is a step of an operation; the answer is a
    /// line.
    pub fn ask(&mut self, node: NodeId, tag: u64, request: Request) -> Result<(), Violation> {
        let machine = self.machine_of(node)?;
        let principal = Principal {
            from: None,
            name: String::from("scenario"),
            role: request.role().max(Role::Admin),
        };
        let asked = Input::Asked {
            session: SessionId(1),
            tag,
            timeout_ms: 10_000,
            principal,
            request,
            bytes: 0,
        };
        self.input(machine, asked);
        self.pump()
    }

    /// What happened since it was last asked, as far as it is about this shard: no heartbeats, no reports.
    pub fn told(&mut self, shard: ShardId) -> Vec<String> {
        let lines = self.trace.take_lines();
        Self::about(shard, lines)
    }

    /// Of these lines, those about this shard.
    pub fn about(shard: ShardId, lines: Vec<String>) -> Vec<String> {
        let is_noise = |line: &str| {
            ["heartbeat", "report:", " map v", " checkpoint of", " registered"]
                .iter()
                .any(|noise| line.contains(noise))
        };
        let only = |line: String| -> Option<String> {
            // Log writes hold all shards' parts: one is of interest.
            let Some((head, parts)) = line.split_once("persist #").and_then(|(head, rest)| {
                let (number, parts) = rest.split_once(": ")?;
                Some((format!("{head}persist #{number}: "), parts))
            }) else {
                return Some(line);
            };
            let mine: Vec<&str> = parts
                .split(", ")
                .filter(|part| part.split(' ').next() == Some(shard.to_string().as_str()))
                .collect();
            if mine.is_empty() {
                None
            } else {
                Some(head + &mine.join(", "))
            }
        };
        let lines = lines
            .into_iter()
            .filter(|line| !is_noise(line) && !speaks_of_another(line, shard));
        lines.filter_map(only).collect()
    }

    /// One line for each copy of a shard.
    pub fn copies(&self, shard: ShardId) -> Vec<String> {
        let mut lines = Vec::new();
        for machine in &self.machines {
            let Some(process) = &machine.process else {
                lines.push(format!("{} is down", machine.id));
                continue;
            };
            replicas(&process.node, |replica| {
                if replica.shard.id == shard {
                    let part = if replica.is_leader { "leads" } else { "follows" };
                    lines.push(format!(
                        "{} t{} {part}, vote r{}, {} {}, log {}..={}, committed {}, applied {}",
                        machine.id,
                        replica.term,
                        replica.vote,
                        replica.shard.epoch,
                        replica.shard.range,
                        replica.first_index,
                        replica.last_index,
                        replica.committed,
                        replica.applied
                    ));
                }
            });
        }
        lines
    }

    /// The directory's and clients' view of where a shard is, for a request to split it.
    pub fn shard(&self, shard: ShardId) -> Option<&isx_protocol::shard_map::ShardDescriptor> {
        self.judges.cover.shards().find(|known| known.id == shard)
    }

    /// All nodes.
    pub fn nodes(&self) -> &[NodeId] {
        &self.stage.nodes
    }

    pub(super) fn machine_of(&self, node: NodeId) -> Result<usize, Violation> {
        let known = self.machines.iter().position(|machine| machine.id == node);
        known.ok_or_else(|| Violation::new(Property::Calm, format!("there is no {node} in this scenario")))
    }
}
