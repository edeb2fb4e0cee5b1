//! Follows what the directory says: its rows, where this node has them, and the cluster's feature level.

use crate::effect::Effects;
use crate::replica::Replica;
use isx_protocol::id::DIRECTORY_SHARD;
use isx_protocol::message::CopyRules;
use isx_state::directory::Directory;
use isx_state::marks::{Mark, reached};
use isx_state::rows::{State, StateError};

use super::ShardGroup;

impl ShardGroup {
    /// Learns what the directory's rows say, where they are here.
    pub(super) fn learn_directory(&mut self, directory: &Directory) {
        self.learn_level(directory.level());
        self.cluster.access.learn(&directory.access);
        self.cleanups.learn(&directory.retention);
        let news = self.cluster.registry.read(directory, &mut self.cluster.map);
        self.note_births(&news);
    }

    /// A replica of the directory that has had no leader for a while may have left its node with a partial map, on which nothing may be
    /// planned. This completes it from the rows.
    pub(crate) fn complete_map(&mut self) {
        let is_due =
            |directory: &mut Directory| self.cluster.registry.is_behind(directory) && self.shards.follow_directory();
        if let Some(directory) = self.cluster.directory.take_if(is_due) {
            self.learn_directory(&directory);
            self.cluster.directory = Some(directory);
        }
    }

    /// Reads the directory's rows, where a replica of it is here. One with a damaged row is written off.
    pub(crate) fn load_directory(&mut self, state: &dyn State, effects: &mut Effects) -> Result<(), StateError> {
        let is_whole = |replica: &Replica| !replica.is_written_off();
        if !self.shards.replicas.get(&DIRECTORY_SHARD).is_some_and(is_whole) {
            return Ok(());
        }
        match Directory::load(state) {
            Ok(directory) => {
                self.learn_directory(&directory);
                self.cluster.directory = Some(directory);
            }
            Err(StateError::Checksum { key }) => {
                if let Some(mut replica) = self.shards.replicas.remove(&DIRECTORY_SHARD) {
                    self.write_off(&mut replica, format!("row {key} fails its checksum"), effects);
                    self.shards.replicas.insert(DIRECTORY_SHARD, replica);
                }
                reached(Mark::DirectoryDamagedAtStart);
                self.cluster.directory = None;
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// What the operators want of copies, where this node leads the directory.
    pub(crate) fn wanted_copies(&self) -> Option<CopyRules> {
        let directory = self
            .cluster
            .directory
            .as_ref()
            .filter(|_| self.shards.lead_directory())?;
        Some(directory.ledger.copy_rules())
    }

    /// The directory, if this node leads it and it has reached the served feature level.
    pub(crate) fn serving_directory(&self) -> Option<&Directory> {
        let directory = self.cluster.directory.as_ref()?;
        (self.shards.lead_directory() && directory.level() >= self.cluster.levels.served()).then_some(directory)
    }

    /// The directory has recorded this level.
    pub(crate) fn learn_level(&mut self, level: u32) {
        if self.cluster.levels.activate(level) {
            self.shards.review_levels();
            self.cluster.clockwork.report_at_once();
        }
    }
}
