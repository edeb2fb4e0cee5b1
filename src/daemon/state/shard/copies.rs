//! Converts a shard's state to and from a checkpoint, a snapshot, a backup and a save point.
use super::ShardState;
use crate::backup::load;
use crate::stored::{ReplicaMeta, first_meta};
use isx_protocol::backup;
use isx_protocol::extension::ShardExtension;
use isx_protocol::id::NodeId;
use isx_protocol::message::SnapshotManifest;
use isx_protocol::shard_clock::ShardClock;

/// The values that commands on rows can change, from before an entry.
pub(crate) struct SavePoint {
    clock: ShardClock,
    extension: ShardExtension,
    entities: u64,
    bytes: u64,
    history: u64,
}

impl ShardState {
    pub fn from_meta(meta: &ReplicaMeta) -> Self {
        Self {
            shard: meta.shard.clone(),
            clock: meta.clock.clone(),
            clients: meta.clients.clone(),
            extension: meta.extension.clone(),
            schema: meta.schema.clone(),
            rules: None,
            entities: meta.entities,
            bytes: meta.bytes,
            history: meta.history,
            recount: None,
            noted: Vec::new(),
        }
    }

    /// Takes the fields that describe the replica and its log from `replica`.
    pub fn to_meta(&self, replica: ReplicaMeta) -> ReplicaMeta {
        let SnapshotManifest {
            shard,
            clock,
            clients,
            extension,
            entities,
            bytes,
            schema,
            history,
        } = self.to_manifest();
        ReplicaMeta {
            shard,
            clock,
            clients,
            extension,
            entities,
            bytes,
            schema,
            history,
            ..replica
        }
    }

    /// The meta with which the replicas of a split's right half begin.
    pub fn to_first_meta(&self) -> ReplicaMeta {
        self.to_meta(first_meta(self.shard.clone(), ShardClock::default()))
    }

    pub fn from_manifest(manifest: SnapshotManifest) -> Self {
        let SnapshotManifest {
            shard,
            clock,
            clients,
            extension,
            entities,
            bytes,
            schema,
            history,
        } = manifest;
        Self {
            shard,
            clock,
            clients,
            extension,
            schema,
            rules: None,
            entities,
            bytes,
            history,
            recount: None,
            noted: Vec::new(),
        }
    }

    /// All fields that are stored and sent. A restart or a snapshot begins a recount again.
    pub fn to_manifest(&self) -> SnapshotManifest {
        let Self {
            shard,
            clock,
            clients,
            extension,
            schema,
            rules: _,
            entities,
            bytes,
            history,
            recount: _,
            noted: _,
        } = self;
        SnapshotManifest {
            shard: shard.clone(),
            clock: clock.clone(),
            clients: clients.clone(),
            extension: extension.clone(),
            entities: *entities,
            bytes: *bytes,
            schema: schema.clone(),
            history: *history,
        }
    }

    /// What a backup keeps, and how far a restore has come. `position` is the term and index that the replica on `node` has applied.
    ///
    /// A restore takes schemas from the catalog, recomputes the totals, and starts new client records and a new change history.
    pub fn to_backup(&self, node: NodeId, position: (u64, u64)) -> backup::ShardState {
        let Self {
            shard,
            clock,
            clients: _,
            extension,
            schema: _,
            rules: _,
            entities,
            bytes: _,
            history: _,
            recount: _,
            noted: _,
        } = self;
        backup::ShardState {
            id: shard.id,
            node,
            range: shard.range.clone(),
            epoch: shard.epoch,
            position,
            clock: clock.clone(),
            floors: extension.floors,
            entities: *entities,
            loaded: load::loaded(self),
            paused_ms: 0,
        }
    }

    /// Prepares to undo an entry. Only entries that leave the descriptor and the schema alone can be undone.
    pub(crate) fn save(&mut self) -> SavePoint {
        let Self {
            shard: _,
            clock,
            clients: _,
            extension,
            schema: _,
            rules: _,
            entities,
            bytes,
            history,
            recount: _,
            noted,
        } = self;
        noted.clear();
        SavePoint {
            clock: clock.clone(),
            extension: extension.clone(),
            entities: *entities,
            bytes: *bytes,
            history: *history,
        }
    }

    pub(crate) fn roll_back(&mut self, saved: SavePoint) {
        let SavePoint {
            clock,
            extension,
            entities,
            bytes,
            history,
        } = saved;
        self.clock = clock;
        self.extension = extension;
        self.clients.restore(std::mem::take(&mut self.noted));
        (self.entities, self.bytes, self.history) = (entities, bytes, history);
        self.recount = None;
    }
}
