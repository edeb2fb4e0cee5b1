//! An operator removes users during an upgrade.
//!
//! S23 LEVEL also covers the access list: a node whose map has the version of a change has that change, and in the end every node has it.
use std::collections::BTreeMap;

use super::World;
use crate::check::{Property, Violation};
use isx_protocol::access_list::AccessList;
use isx_protocol::message::Role;
use isx_protocol::operator::Order;
use isx_state::time::Span;

/// Keeps the number of users well below the directory's limit.
const ORDERS_MAX: u64 = 200;

#[derive(Default)]
pub(super) struct AccessHistory {
    orders: u64,
    /// Every list that a node has had, by version.
    lists: BTreeMap<u64, AccessList>,
}

impl World {
    /// Creates a user, or removes the last one.
    pub(super) fn change_users(&mut self) {
        let Some(upgrade) = self
            .upgrade
            .as_mut()
            .filter(|upgrade| !self.is_healed && upgrade.access.orders < ORDERS_MAX)
        else {
            return;
        };
        let number = upgrade.access.orders;
        upgrade.access.orders += 1;
        let name = format!("user-{}", number / 2);
        let order = match number % 2 {
            0 => Order::CreateUser {
                name,
                role: Role::Writer,
            },
            _ => Order::RemoveUser { name },
        };
        self.send_order(number as usize % self.machines.len(), (number + 1) << 32, order);
    }

    pub(super) fn watch_access(&mut self, machine: usize) -> Result<(), Violation> {
        let (Some(upgrade), Some(process)) = (&mut self.upgrade, &self.machines[machine].process) else {
            return Ok(());
        };
        let (lists, list, map) = (
            &mut upgrade.access.lists,
            &**process.node.access_list(),
            process.node.map().version,
        );
        let due = lists.range(..=map).next_back().map_or(0, |(&version, _)| version);
        if list.version < due || lists.entry(list.version).or_insert_with(|| list.clone()) != list {
            let text = format!("machine {machine} has map {map} without access list {due}: {list:?}");
            return Err(Violation::new(Property::Level, text));
        }
        Ok(())
    }

    pub(super) fn await_access_list(&mut self) -> Result<(), Violation> {
        self.run_until(Property::CatchUp, Span::secs(10), |world| {
            let (&latest, _) = world.upgrade.as_ref()?.access.lists.last_key_value()?;
            let mut processes = world.machines.iter().flat_map(|machine| &machine.process);
            processes
                .any(|process| process.node.access_list().version < latest)
                .then(|| format!("a node lacks access list {latest}"))
        })
    }
}
