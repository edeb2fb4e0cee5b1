//! Measures what the shards that this node leads count towards quotas, and refuses writes to a full service.
use super::ShardGroup;
use crate::replica::Replica;
use isx_protocol::commit::Part;
use isx_protocol::error::WireError;
use isx_protocol::id::ShardId;
use isx_protocol::inbox::InboxWrite;
use isx_protocol::request::{Change, Write};
use isx_protocol::schema::index;
use isx_protocol::shard_map::ShardDescriptor;

/// The service whose quota a shard counts towards. An index counts towards that of its service.
pub(crate) fn owner(shard: &ShardDescriptor) -> &str {
    let service = shard.range.service();
    index::parts(service).map_or(service, |(owner, _)| owner)
}

impl ShardGroup {
    /// The bytes of keys, documents, history and inboxes. `None` while a new leader counts the inboxes.
    pub(crate) fn stored_bytes(&self, replica: &Replica) -> Option<u64> {
        Some(replica.bytes + replica.history_bytes() + self.handlers.index.bytes(replica.shard.id)?)
    }

    /// The sizes of the shards that this node leads and that have a quota.
    pub(crate) fn quota_usage(&self) -> Vec<(ShardId, u64)> {
        let quotas = &self.cluster.quotas.status().quotas.bytes;
        if quotas.is_empty() {
            return Vec::new();
        }
        let limited = self
            .shards
            .leaders()
            .filter(|replica| quotas.contains_key(owner(&replica.shard)));
        limited
            .filter_map(|replica| Some((replica.shard.id, self.stored_bytes(replica)?)))
            .collect()
    }

    pub(super) fn quota_refusal(&self, write: &Write) -> Option<WireError> {
        let refusal = self.cluster.quotas.status().refusal(&write.service)?;
        adds_data(&write.change).then_some(refusal)
    }
}

/// Whatever finishes or removes work that was admitted must go on, or a full service could not get below its quota.
fn adds_data(change: &Change) -> bool {
    match change {
        Change::Put(_)
        | Change::PutFor { .. }
        | Change::PutUntil { .. }
        | Change::Post(_)
        | Change::Patch(_)
        | Change::Reinstate(_)
        | Change::Send { .. } => true,
        Change::Commit(commit) => !commit.deletes() && !commit.parts().iter().all(adds_nothing),
        Change::Inbox(write) => match &**write {
            InboxWrite::ToRun { action, data } => isx_protocol::workflow::adds_run(action, data),
            write => matches!(write, InboxWrite::Call { .. } | InboxWrite::CallWithDeadline { .. }),
        },
        Change::Delete | Change::Tentative(_) | Change::Activity { .. } | Change::Reindex { .. } => false,
    }
}

fn adds_nothing(part: &Part) -> bool {
    use Part::{Cancel, CancelTimer, Confirm, Forget, If, IfExists, Refund, Require, Return};
    matches!(
        part,
        Require(_)
            | IfExists
            | If(_)
            | Return
            | CancelTimer(_)
            | Confirm { .. }
            | Cancel { .. }
            | Refund { .. }
            | Forget { .. }
    )
}
