//! The configuration's epoch, and what made it: changes of nodes, of shards' ranges and members, of rules and services.
//!
//! A plan is made for one epoch and applied at no other. Heartbeats, addresses, leaderships and learners do not count:
//! they change nothing that a plan is about, and would make every plan stale.
use std::collections::BTreeMap;

use super::rows::{put, remove};
use crate::rows::State;
use isx_protocol::codec;
use isx_protocol::op::Intent;
use isx_protocol::operator::ConfigChange;
use isx_protocol::shard_map::{Membership, NodeInfo};

/// Changes are remembered up to this many. Unit: changes.
const CHANGES_KEPT: usize = 256;

/// The epoch and the latest changes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct History {
    changes: BTreeMap<u64, ConfigChange>,
}

impl History {
    /// Takes in a row as it is read at the start.
    pub(super) fn load(&mut self, value: &[u8]) -> Result<(), codec::CodecError> {
        let change: ConfigChange = codec::decode(value)?;
        self.changes.insert(change.epoch, change);
        Ok(())
    }

    /// How many changes there have been.
    pub fn epoch(&self) -> u64 {
        self.changes.keys().next_back().copied().unwrap_or(0)
    }

    /// What has changed since `epoch`, as far as it is remembered.
    pub fn since(&self, epoch: u64) -> impl DoubleEndedIterator<Item = &ConfigChange> {
        self.changes.range(epoch.saturating_add(1)..).map(|(_, change)| change)
    }

    pub(super) fn add(&mut self, text: String, wall_ms: u64, state: &mut dyn State) {
        let epoch = self.epoch() + 1;
        let change = ConfigChange { epoch, wall_ms, text };
        put(state, b'e', &epoch.to_be_bytes(), &change);
        self.changes.insert(epoch, change);
        while self.changes.len() > CHANGES_KEPT {
            if let Some((oldest, _)) = self.changes.pop_first() {
                remove(state, b'e', &oldest.to_be_bytes());
            }
        }
    }
}

/// What a new record of a node changes, if it is anything that a plan is about.
pub(super) fn told_of_node(before: Option<&NodeInfo>, now: &NodeInfo) -> Option<String> {
    let name = match now.id.lane() {
        0 => now.name.clone(),
        lane => format!("lane {lane} of {}", now.name),
    };
    let Some(before) = before else {
        let waits = match now.membership {
            Membership::Pending => "asks to be let in",
            _ => "joined",
        };
        return Some(format!("{name} {waits}"));
    };
    if before.membership != now.membership {
        let membership = match now.membership {
            Membership::Pending => "is pending",
            Membership::Joining => "was let in",
            Membership::Active if before.membership == Membership::Leaving => "stays",
            Membership::Active => "is active",
            Membership::Leaving => "is leaving",
            Membership::Gone => "is no member any more",
        };
        return Some(format!("{name} {membership}"));
    }
    if before.overlay.intent != now.overlay.intent {
        let intent = match now.overlay.intent {
            Intent::Stay => "takes part again",
            Intent::DrainLeaders => "is drained of leaderships",
            Intent::DrainAll => "is drained",
        };
        return Some(format!("{name} {intent}"));
    }
    if before.zone != now.zone {
        return Some(format!("{name} is in zone {}", now.zone));
    }
    (before.overlay.maintenance_until_ms != now.overlay.maintenance_until_ms).then(|| {
        let maintenance = match now.overlay.maintenance_until_ms {
            0 => "is not in maintenance any more",
            _ => "is in maintenance",
        };
        format!("{name} {maintenance}")
    })
}
