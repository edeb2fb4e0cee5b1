//! An upgrade among the other faults. Nodes start as binaries of a released level. Those of the previous release are upgraded one by one and
//! sometimes rolled back; older ones are all stopped and upgraded at once. An operator finalizes while a split, a merge or a snapshot runs.
//!
//! S23 LEVEL: a node sends nothing of the newest level before the order to finalize, and no log or checkpoint gets it before every store is
//! durably fenced.
use std::collections::{BTreeMap, BTreeSet};

use super::access::AccessHistory;
use super::ending::BACK;
use super::looking::LOOKER;
use super::{Event, World};
use crate::check::{Property, Violation};
use isx_core::effect::Effect;
use isx_core::event::Event as CoreEvent;
use isx_core::input::Input;
use isx_core::node::Node;
use isx_protocol::id::RequestId;
use isx_protocol::level::{NEWEST, SERVED};
use isx_protocol::message::{Message, Principal, Role};
use isx_protocol::operator::Order;
use isx_protocol::request::Request;
use isx_state::command::{Command, Payload};
use isx_state::directory::DirectoryCommand;
use isx_state::time::Span;

/// The state of an upgrade.
#[derive(Default)]
pub(super) struct Upgrade {
    /// The highest level of the old binary.
    old_level: u32,
    /// Machines on which the new binary is installed.
    installed: BTreeSet<usize>,
    /// Machines whose latest process had the new binary.
    started: BTreeSet<usize>,
    /// Machines that have reported a durable fence.
    fenced: BTreeSet<usize>,
    /// Orders to finalize that were sent when they could succeed.
    orders: u64,
    is_complete: bool,
    pub(super) access: AccessHistory,
    /// Whether a request id is declared as chosen. All attempts of one write agree.
    chosen: BTreeMap<RequestId, bool>,
    /// What happened between the first fence and the last replica's new level.
    pub(super) overlaps: BTreeSet<&'static str>,
}

fn broken(text: String) -> Result<(), Violation> {
    Err(Violation::new(Property::Level, text))
}

/// Whether a log may get this command only once every node supports the newest level.
fn needs_newest(command: &Command) -> bool {
    matches!(
        command,
        Command::Level(NEWEST)
            | Command::Requested(..)
            | Command::Directory(DirectoryCommand::Level { level: NEWEST, .. })
    )
}

impl Upgrade {
    pub(super) fn from_level(old_level: u32) -> Self {
        Self {
            old_level,
            ..Self::default()
        }
    }

    /// Gives a starting node its binary.
    pub(super) fn start(&mut self, machine: usize, node: &mut Node) -> Result<(), Violation> {
        if self.installed.contains(&machine) {
            self.started.insert(machine);
        } else {
            self.started.remove(&machine);
            node.limit_level(self.old_level);
        }
        match self.fenced.contains(&machine) && node.levels().fenced < NEWEST {
            true => broken(format!("machine {machine} has lost the fence that it reported")),
            false => Ok(()),
        }
    }

    pub(super) fn note(&mut self, what: &'static str) {
        if !self.fenced.is_empty() && !self.is_complete {
            self.overlaps.insert(what);
        }
    }

    /// Declares half of the ids as chosen, once no shard treats them as numbered.
    pub(super) fn declare(&mut self, request: Request) -> Request {
        let is_chosen = |id: RequestId| *self.chosen.entry(id).or_insert(self.is_complete && id.0 >> 32 & 1 == 1);
        match request.id().is_some_and(is_chosen) {
            true => request.with_chosen_id(),
            false => request,
        }
    }
}

impl World {
    /// The operator's next step.
    pub(super) fn advance_upgrade(&mut self) {
        // Until the directory has its first entries, an upgraded leader would found a new cluster.
        let is_founded = self
            .machines
            .iter()
            .flat_map(|machine| &machine.process)
            .any(|process| process.node.map().version > 1);
        let Some(upgrade) = self.upgrade.as_mut().filter(|_| is_founded) else {
            return;
        };
        let old = (0..self.machines.len()).find(|machine| !upgrade.installed.contains(machine));
        let machines = match old {
            None if self.is_healed || upgrade.orders > 0 => return self.order_finalize(),
            None => return,
            // The first steps leave the old release time to store something.
            Some(_) if upgrade.old_level < SERVED && !self.is_healed && self.fault_rng.u32(..3) > 0 => return,
            Some(_) if upgrade.old_level < SERVED => {
                upgrade.installed.extend(0..self.machines.len());
                0..self.machines.len()
            }
            Some(old) if old > 0 && !self.is_healed && self.fault_rng.u32(..5) == 0 => {
                upgrade.installed.remove(&(old - 1));
                old - 1..old
            }
            Some(old) => {
                upgrade.installed.insert(old);
                old..old + 1
            }
        };
        machines.for_each(|machine| self.restart_for_upgrade(machine));
    }

    fn restart_for_upgrade(&mut self, machine: usize) {
        self.crash(machine, false);
        let down = Span::millis(self.fault_rng.u64(10..400));
        self.troubled_until
            .entry(machine)
            .and_modify(|until| *until = (*until).max(self.schedule.now() + BACK))
            .or_insert(self.schedule.now() + BACK);
        self.schedule.after(down, Event::Start { machine });
    }

    fn order_finalize(&mut self) {
        let all = self.machines.len();
        let is_due = |upgrade: &&mut Upgrade| upgrade.started.len() == all && upgrade.fenced.is_empty();
        let Some(upgrade) = self.upgrade.as_mut().filter(is_due) else {
            return;
        };
        upgrade.orders += 1;
        let (number, machine) = (upgrade.orders, self.fault_rng.usize(..all));
        self.send_order(machine, number, Order::Finalize { level: NEWEST });
    }

    pub(super) fn send_order(&mut self, machine: usize, number: u64, order: Order) {
        let id = RequestId(number.into());
        self.send_as_admin(
            machine,
            number,
            Request::Order {
                order,
                id,
                dry_run: false,
            },
        );
    }

    pub(super) fn send_as_admin(&mut self, machine: usize, number: u64, request: Request) {
        let asked = Input::Asked {
            session: LOOKER,
            // Nobody waits for the answer: the operator watches the nodes.
            tag: u64::MAX - number,
            timeout_ms: 1_000,
            principal: Principal {
                role: Role::Admin,
                ..Principal::isx()
            },
            request,
            bytes: 0,
        };
        self.input(machine, asked);
    }

    /// Checks S23 on the effects of one round, and aims the order and some crashes.
    pub(super) fn watch_upgrade(&mut self, machine: usize, effects: &[Effect]) -> Result<(), Violation> {
        self.watch_access(machine)?;
        let Some(upgrade) = self.upgrade.as_mut().filter(|upgrade| !upgrade.is_complete) else {
            return Ok(());
        };
        let levels = |machine: usize| Some(self.machines[machine].process.as_ref()?.node.levels());
        if levels(machine).is_some_and(|levels| levels.fenced == NEWEST)
            && upgrade.fenced.insert(machine)
            && self.fault_rng.u32(..3) == 0
        {
            let pause = Span::millis(self.fault_rng.u64(..120));
            self.schedule.after(pause, Event::Forsake);
        }
        let is_fenced = upgrade.fenced.len() == self.machines.len();
        let mut is_moment = false;
        for effect in effects {
            let is_early = match effect {
                Effect::Send {
                    message: Message::Level(progress),
                    ..
                } => upgrade.orders == 0 && progress.target == NEWEST,
                Effect::Persist { batch, .. } if !is_fenced => {
                    let entries = batch.shards.iter().flat_map(|write| &write.entries);
                    let mut payloads = entries.filter_map(|entry| Payload::decode(&entry.data).ok());
                    payloads.any(|payload| payload.commands.iter().any(needs_newest))
                }
                Effect::Checkpoint { replicas } if !is_fenced => {
                    replicas.iter().any(|meta| meta.extension.level == NEWEST)
                }
                _ => false,
            };
            if is_early {
                return broken(format!(
                    "machine {machine} reaches level {NEWEST} too early: {effect:?}"
                ));
            }
            let what = match effect {
                Effect::Event(CoreEvent::Split { .. }) => "split",
                Effect::Event(CoreEvent::Sealed { .. } | CoreEvent::Merged { .. }) => "merge",
                Effect::Event(CoreEvent::SnapshotStarted { .. } | CoreEvent::SnapshotInstalled { .. }) => "snapshot",
                _ => continue,
            };
            upgrade.note(what);
            is_moment |= what == ["split", "merge", "snapshot"][self.seed as usize % 3];
        }
        let has_level = |machine| levels(machine).is_some_and(|levels| levels.shards == NEWEST);
        upgrade.is_complete = is_fenced && (0..self.machines.len()).all(has_level);
        if is_moment {
            self.order_finalize();
        }
        Ok(())
    }

    /// L3 DONE: after the last fault, every replica reaches the new level.
    pub(super) fn complete_upgrade(&mut self) -> Result<(), Violation> {
        self.run_until(Property::CatchUp, Span::secs(30), |world| {
            let upgrade = world.upgrade.as_ref().filter(|upgrade| !upgrade.is_complete)?;
            Some(format!("the upgrade is not finalized; fenced: {:?}", upgrade.fenced))
        })?;
        self.await_access_list()
    }
}
