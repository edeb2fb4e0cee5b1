//! Raises the cluster's [feature level](isx_protocol::level).
//!
//! 1. An operator orders it. The directory's leader checks that every member is up and supports the level.
//! 2. The target spreads with the reports. Each node fences its store with a checkpoint, and refuses older binaries.
//! 3. Whichever node leads the directory records the level once every member is fenced.
//! 4. The level spreads with the reports. Each shard's leader appends it to its log. Apply reads only the shard's own level, because
//!    replicas hear of the cluster's level at different log indexes.
//!
//! Up to [`level::SERVED`] the first three steps are unnecessary. Opening a store fences it at that level, and a node accepts no older
//! peer, so every reader of a log can decode the level's entry.

use super::peers::Peers;
use crate::small_map::SmallMap;
use isx_protocol::codec;
use isx_protocol::error::{Code, WireError};
use isx_protocol::id::NodeId;
use isx_protocol::level::{self, Progress};
use isx_state::directory::{Directory, DirectoryCommand};
use isx_state::rows::{State, StateError};
use isx_state::time::Time;

use isx_state::local::fence_row;

/// What a node knows about feature levels.
#[derive(Debug)]
pub(crate) struct Levels {
    /// The highest level of this binary.
    pub(crate) supported: u32,
    own: Progress,
    /// The fence in the latest checkpoint, which may still be running.
    saved: u32,
    /// The highest level of each peer's binary, from its latest hello.
    binaries: SmallMap<NodeId, u32>,
    /// The durable fence of each peer.
    fences: SmallMap<NodeId, u32>,
}

impl Levels {
    pub(crate) fn load(state: &dyn State) -> Result<Self, StateError> {
        let fence: u32 = match state.get(&fence_row(level::BASE).0) {
            Ok(Some(row)) => codec::decode(&row).map_err(|error| StateError::Malformed(format!("fence: {error}")))?,
            // The store keeps its format, and the peers repeat the level.
            Ok(None) | Err(StateError::Checksum { .. }) => level::BASE,
            Err(error) => return Err(error),
        };
        let fence = fence.max(level::SERVED);
        let mut own = Progress::at(fence);
        own.active = level::SERVED;
        Ok(Self {
            supported: level::NEWEST,
            own,
            saved: fence,
            binaries: SmallMap::default(),
            fences: SmallMap::default(),
        })
    }

    pub(crate) fn progress(&self) -> Progress {
        self.own
    }

    /// Stands in for a binary whose highest level is this one. Simulations and tests produce the data of older releases that way.
    pub(crate) fn limit(&mut self, level: u32) {
        self.supported = level.min(level::NEWEST);
        let (served, own) = (self.served(), &mut self.own);
        for level in [&mut own.target, &mut own.fenced, &mut own.active, &mut self.saved] {
            *level = (*level).clamp(served, self.supported);
        }
    }

    /// The level that the directory and each shard reach without an operator.
    pub(crate) fn served(&self) -> u32 {
        level::SERVED.min(self.supported)
    }

    pub(crate) fn greeted(&mut self, peer: NodeId, level: u32) {
        self.binaries.insert(peer, level);
    }

    /// The highest level that this peer can decode.
    fn of_peer(&self, peer: NodeId) -> u32 {
        self.binaries.get(&peer).copied().unwrap_or(self.own.target)
    }

    /// A new cluster starts at the highest level that all founders support, as far as they have connected.
    pub(crate) fn for_new_cluster(&self) -> u32 {
        self.binaries.values().copied().fold(self.supported, u32::min)
    }

    /// Checks that finalizing can succeed, so that a refusal leaves every node free to roll back.
    pub(crate) fn check_finalize(
        &self,
        level: u32,
        directory: &Directory,
        peers: &Peers,
        (me, now): (NodeId, Time),
    ) -> Result<(), WireError> {
        if !(level::BASE..=self.supported).contains(&level) {
            let text = format!("{me} does not support feature level {level}; nothing was changed");
            return Err(WireError::new(Code::BadRequest, text));
        }
        let mut blockers = Vec::new();
        for member in directory.members().filter(|member| member.id != me) {
            if !peers.is_connected(member.id) || !peers.is_alive(member.id, now) {
                blockers.push(format!("{} is down (start it or remove it)", member.name));
            } else if self.of_peer(member.id) < level {
                blockers.push(format!("{} runs an older isxd (upgrade it)", member.name));
            }
        }
        if blockers.is_empty() || level <= self.own.active {
            return Ok(());
        }
        let text = format!("cannot finalize: {}; nothing was changed", blockers.join(", "));
        Err(WireError::new(Code::UnsafeOp, text))
    }

    /// Starts to fence this node's store.
    pub(crate) fn fence(&mut self, level: u32) {
        self.own.target = self.own.target.max(level.min(self.supported));
    }

    /// The directory has recorded this level. Returns whether that is news.
    pub(crate) fn activate(&mut self, level: u32) -> bool {
        let is_news = level > self.own.active && level <= self.supported;
        if is_news {
            self.fence(level);
            self.own.active = level;
        }
        is_news
    }

    /// Takes in a peer's progress. Returns whether it has activated a level here.
    pub(crate) fn reported(&mut self, peer: NodeId, progress: Progress) -> bool {
        let known = self.fences.entry(peer).or_default();
        *known = progress.fenced.max(*known);
        self.fence(progress.target);
        self.activate(progress.active)
    }

    pub(crate) fn is_unsaved(&self) -> bool {
        self.saved < self.own.target
    }

    /// Adds the fence to the checkpoint that begins now. Returns whether it wrote a row.
    pub(crate) fn save(&mut self, state: &mut dyn State) -> bool {
        let is_unsaved = self.is_unsaved();
        if is_unsaved {
            self.saved = self.own.target;
            let (key, value) = fence_row(self.saved);
            state.put(key, Some(value));
        }
        is_unsaved
    }

    /// The checkpoint is durable. Returns whether it raised the fence.
    pub(crate) fn checkpointed(&mut self) -> bool {
        std::mem::replace(&mut self.own.fenced, self.saved) < self.saved
    }

    /// The command that records a higher level. Above the served level every member must be fenced, or it could not decode the command.
    pub(crate) fn to_record(&self, directory: &Directory, me: NodeId) -> Option<DirectoryCommand> {
        let is_automatic = directory.level() < self.served();
        let level = if is_automatic { self.served() } else { self.own.fenced };
        if level <= directory.level() {
            return None;
        }
        let fenced: Vec<NodeId> = directory.members().map(|member| member.id).collect();
        let is_fenced = |node: &NodeId| *node == me || self.fences.get(node).is_some_and(|&fence| fence >= level);
        (!fenced.is_empty() && (is_automatic || fenced.iter().all(is_fenced)))
            .then_some(DirectoryCommand::Level { level, fenced })
    }
}
