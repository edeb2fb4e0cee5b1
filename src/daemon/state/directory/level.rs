//! The cluster's feature level, as the directory records it.
use super::Directory;
use super::rows::put;
use crate::rows::State;
use isx_protocol::error::{Code, WireError};
use isx_protocol::id::NodeId;
use isx_protocol::level;
use isx_protocol::released::ApplyLevel;
use isx_protocol::request::Response;
use isx_protocol::shard_map::{Membership, NodeInfo};

impl Directory {
    /// The cluster's level. The directory's own commands are applied by it.
    pub fn level(&self) -> u32 {
        self.level.unwrap_or(level::BASE)
    }

    /// The rules of that level.
    pub fn apply_level(&self) -> ApplyLevel {
        ApplyLevel::of(self.level())
    }

    /// Refuses what only feature level 4 can record.
    pub fn require_level_4(&self, what: &str) -> Result<(), WireError> {
        match self.level() >= 4 {
            true => Ok(()),
            false => Err(level::not_finalized(what)),
        }
    }

    /// The nodes that may connect and hold replicas.
    pub fn members(&self) -> impl Iterator<Item = &NodeInfo> {
        let nodes = self.map.nodes.values();
        nodes.filter(|node| !matches!(node.membership, Membership::Pending | Membership::Gone))
    }

    pub(super) fn raise_level(&mut self, level: u32, fenced: &[NodeId], state: &mut dyn State) -> Response {
        // A join can precede this entry in the log, although the leader had not applied it.
        if let Some(node) = self.members().find(|node| !fenced.contains(&node.id)) {
            let text = format!("{} is not fenced; nothing was changed", node.id);
            return Response::Error(WireError::new(Code::UnsafeOp, text));
        }
        if level > self.level() {
            let before = self.apply_level();
            self.level = Some(level);
            put(state, b'f', b"", &level);
            self.bar_removed_users(state);
            self.list_users(state);
            self.end_orphaned_tokens(state);
            if self.apply_level().expects_backups() {
                self.backup_health.begin(self.wall_ms, state);
            }
            if !before.rebuilds_derived_data() {
                self.begin_upgrade_rebuilds(state);
            } else if !before.indexes_missing_fields() && self.apply_level().indexes_missing_fields() {
                self.begin_indexing_missing_fields(state);
            }
        }
        Response::Asked
    }
}
