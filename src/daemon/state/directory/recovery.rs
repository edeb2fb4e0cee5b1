//! The directory's part in a recovery in place: it gives up the lost nodes, and replaces the shards that needed them.
use super::birth::{NewService, copies_by_node};
use super::rows::put;
use super::{Directory, DirectoryCommand};
use crate::rows::State;
use isx_protocol::backup::{BackupResponse, DirectoryStep};
use isx_protocol::error::{Code, WireError};
use isx_protocol::generation::{RECOVERIES_MAX, recovery_epoch};
use isx_protocol::id::{Epoch, NodeId};
use isx_protocol::key::KeyRange;
use isx_protocol::recovery::{Overview, RecoveryState, RecoveryStep};
use isx_protocol::request::Response;
use isx_protocol::shard_map::{Frozen, ShardDescriptor, restored_copies};

pub(super) const TABLE: u8 = b'V';

fn conflict<T>(text: &str) -> Result<T, WireError> {
    Err(WireError::new(Code::OpConflict, format!("{text}; nothing was changed")))
}

impl Directory {
    pub fn answer_recovery(&self) -> Response {
        let first_epoch = |name: &String| (name.clone(), self.map.first_epoch(name));
        let overview = Overview {
            latest: self.recovery.clone(),
            nodes: self.members().cloned().collect(),
            epochs: self.map.services.keys().map(first_epoch).collect(),
        };
        BackupResponse::Recovery(overview).into()
    }

    /// The leader chooses the nodes of the new shards.
    pub(super) fn draft_recovery_step(&self, step: RecoveryStep) -> DirectoryCommand {
        let RecoveryStep::Replace { number, backup, ranges } = step else {
            return DirectoryCommand::Backup(Box::new(DirectoryStep::Recovery(step)));
        };
        let mut copies = copies_by_node(&self.map, 3);
        let place = |(range, epoch): (KeyRange, Epoch)| {
            let service = self.map.services.get(range.service());
            let replicas = service.map_or(0, |service| restored_copies(service.replicas, copies.len()));
            let mut new = NewService::spread(String::new(), replicas, Vec::new(), &mut copies);
            (range, epoch, new.nodes.swap_remove(0))
        };
        let shards = ranges.into_iter().map(place).collect();
        let recovery = RecoveryState {
            number,
            backup,
            is_loading: true,
        };
        DirectoryCommand::ReplaceShards { recovery, shards }
    }

    pub(super) fn apply_recovery_step(&mut self, step: &RecoveryStep, state: &mut dyn State) -> Response {
        match step {
            RecoveryStep::Show | RecoveryStep::Replace { .. } => {}
            RecoveryStep::Fence { nodes } => {
                // The shards of an unfinished recovery may have needed these nodes, so the next one replaces them too.
                if self.refuse(nodes, "isxctl recover", state) {
                    self.recovery.is_loading = false;
                }
            }
            RecoveryStep::Finish { number } => {
                if self.recovery.number == *number && std::mem::take(&mut self.recovery.is_loading) {
                    self.begin_rechecks(state);
                    self.configured("the recovered shards are serving".to_owned(), state);
                }
            }
        }
        put(state, TABLE, b"", &self.recovery);
        self.answer_recovery()
    }

    pub(super) fn replace_shards(
        &mut self,
        recovery: &RecoveryState,
        shards: &[(KeyRange, Epoch, Vec<NodeId>)],
        state: &mut dyn State,
    ) -> Result<Response, WireError> {
        if (recovery.number, &recovery.backup) == (self.recovery.number, &self.recovery.backup) {
            return Ok(self.answer_recovery());
        }
        if recovery.number != self.recovery.number + 1 || recovery.number > RECOVERIES_MAX {
            return conflict("another recovery has replaced shards meanwhile");
        }
        let is_current = |(range, epoch, nodes): &(KeyRange, Epoch, Vec<NodeId>)| {
            let service = range.service();
            self.map.services.contains_key(service)
                && range.start < range.end
                && range.end <= KeyRange::all_of(service).end
                && *epoch == recovery_epoch(self.map.first_epoch(service), recovery.number)
                && !nodes.is_empty()
                && nodes.iter().all(|&node| self.members().any(|member| member.id == node))
        };
        let are_in_order = shards.is_sorted_by(|a, b| a.0.end <= b.0.start);
        if self.unfinished_restore().is_some() || !are_in_order || !shards.iter().all(is_current) {
            return conflict("the cluster's services or nodes have changed during the recovery");
        }
        for (range, epoch, nodes) in shards {
            let new = ShardDescriptor {
                frozen: Some(Frozen::Restoring),
                ..self.new_shard(range.clone(), *epoch, nodes)
            };
            let overlapping = self.map.overlapping(&new);
            let old = overlapping.iter().filter_map(|&id| self.map.shard(id));
            let old = Vec::from_iter(old.filter(|old| new.has_taken(old)).cloned());
            self.end_work_on(&old, "a recovery has replaced the shard", state);
            self.learn_shards(&[new], state);
        }
        self.recovery = recovery.clone();
        put(state, TABLE, b"", &self.recovery);
        let text = format!(
            "a recovery replaced {} shards from backup {}",
            shards.len(),
            recovery.backup
        );
        self.configured(text, state);
        Ok(self.answer_recovery())
    }
}
