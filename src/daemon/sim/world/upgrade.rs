//! A rolling upgrade among the other faults: nodes start as binaries of a released level, are upgraded and sometimes rolled back, and an
//! operator finalizes while a split, a merge or a snapshot is running.
//!
//! S23 LEVEL: a node sends and stores nothing of a higher level before the order to finalize, and no log gets such an entry before every
//! store is durably fenced.
use std::collections::{BTreeMap, BTreeSet};

use super::access::AccessHistory;
use super::ending::BACK;
use super::looking::LOOKER;
use super::{Event, World};
use crate::check::{Property, Violation};
use isx_core::command::{Command, Payload};
use isx_core::directory::DirectoryCommand;
use isx_core::effect::Effect;
use isx_core::event::Event as CoreEvent;
use isx_core::input::Input;
use isx_core::node::Node;
use isx_core::time::Span;
use isx_protocol::extension::ShardExtension;
use isx_protocol::id::RequestId;
use isx_protocol::inbox::{HandlerName, InboxWrite, Pull};
use isx_protocol::level::{BASE, HANDLERS, NEWEST};
use isx_protocol::message::{Message, Principal, Role};
use isx_protocol::operator::Order;
use isx_protocol::request::{Change, Condition, Request, Write};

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

/// The level that every node must support before a log may get this command.
fn level_of_command(command: &Command) -> u32 {
    match command {
        Command::Level(level) | Command::Directory(DirectoryCommand::Level { level, .. }) => (*level).max(2),
        Command::Write(write) | Command::TracedWrite(write, _) | Command::ChosenIdWrite(write, _)
            if Request::Write(write.clone()).recent_feature().is_some() =>
        {
            3
        }
        Command::Journal(_) | Command::ApplyCut(_) | Command::UserWrite(_) | Command::History(_) => 3,
        Command::ChosenIdWrite(..)
        | Command::Reclaim { .. }
        | Command::Close { .. }
        | Command::Tick(_)
        | Command::Write(Write {
            change: Change::Inbox(_),
            ..
        })
        | Command::Directory(DirectoryCommand::Rebuilt { .. }) => 2,
        _ => BASE,
    }
}

/// The level that every node must support before one may send this message.
fn level_of_message(message: &Message) -> u32 {
    match message {
        Message::MapWithAccess(_)
        | Message::Heartbeat(_)
        | Message::Support(_)
        | Message::Pledge(..)
        | Message::WorkWanted(_)
        | Message::WorkOffered(_) => 2,
        Message::GiveUp(_)
        | Message::Leases(_)
        | Message::Quotas(_)
        | Message::Usage(_)
        | Message::Lanes(_)
        | Message::MapUpdate(_)
        | Message::Lookup(_)
        | Message::StampedDeliver(..)
        | Message::StampedDelivered(..)
        | Message::WorkersAt(_) => 3,
        _ => BASE,
    }
}

fn level_of_extension(extension: &ShardExtension) -> u32 {
    match *extension == ShardExtension::default() {
        true => BASE,
        false => extension.level.max(2),
    }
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
        let machine = match old {
            None if self.is_healed || upgrade.orders > 0 => return self.order_finalize(),
            None => return,
            Some(old) if old > 0 && !self.is_healed && self.fault_rng.u32(..5) == 0 => {
                upgrade.installed.remove(&(old - 1));
                old - 1
            }
            Some(old) => {
                upgrade.installed.insert(old);
                old
            }
        };
        if upgrade.old_level < HANDLERS {
            self.try_handlers((machine + 1) % self.machines.len());
        }
        self.crash(machine, false);
        let down = Span::millis(self.fault_rng.u64(10..400));
        self.troubled_until
            .entry(machine)
            .and_modify(|until| *until = (*until).max(self.schedule.now() + BACK))
            .or_insert(self.schedule.now() + BACK);
        self.schedule.after(down, Event::Start { machine });
    }

    /// Sends a pull and a call, which need the new level.
    fn try_handlers(&mut self, machine: usize) {
        let pull = Request::Pull(Box::new(Pull {
            handlers: vec![HandlerName::new("campaign", "start")],
            max_tasks: 1,
            max_messages: 1,
            lease_ms: 100,
            wait_ms: 100,
        }));
        let call = Request::Write(Write {
            service: "campaign".to_owned(),
            key: "m~early".to_owned(),
            id: RequestId(1),
            condition: Condition::Always,
            change: Change::from(InboxWrite::Call {
                handler: "start".to_owned(),
                data: "{}".into(),
                wait_ms: 0,
            }),
        });
        self.ask_as_admin(machine, pull);
        self.ask_as_admin(machine, call);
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
        self.send_as_admin(machine, number, Request::Order { order, id });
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
        let (old_level, mut is_moment) = (upgrade.old_level, false);
        for effect in effects {
            let is_early = match effect {
                Effect::Send {
                    message: Message::Level(progress),
                    ..
                } => upgrade.orders == 0 && progress.target.max(2) > old_level,
                Effect::Send { message, .. } => !is_fenced && level_of_message(message) > old_level,
                Effect::Persist { batch, .. } if !is_fenced => {
                    let entries = batch.shards.iter().flat_map(|write| &write.entries);
                    let mut payloads = entries.filter_map(|entry| Payload::decode(&entry.data).ok());
                    payloads.any(|payload| payload.commands.iter().map(level_of_command).max() > Some(old_level))
                }
                Effect::Checkpoint { replicas } if !is_fenced => replicas
                    .iter()
                    .any(|meta| level_of_extension(&meta.clients.extension) > old_level),
                _ => false,
            };
            if is_early {
                return broken(format!(
                    "machine {machine} leaves level {old_level} too early: {effect:?}"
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
