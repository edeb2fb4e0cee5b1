//! Exchanges reports and shard maps with peers.
use std::collections::BTreeSet;

use super::Node;
use crate::effect::Effects;
use crate::group::integrity::blocked;
use crate::replica::Replica;
use crate::turn::turn;
use isx_protocol::access_list::AccessList;
use isx_protocol::id::{DIRECTORY_SHARD, NodeId, ShardId};
use isx_protocol::message::{CopyRules, Message, Report};
use isx_protocol::reclaim::Retention;
use isx_protocol::shard_map::MapView;
use isx_state::directory::Directory;
use isx_state::marks::{Mark, reached};
use isx_state::rows::{State, StateError};

/// Shards that one report names in turn.
const LED_PER_REPORT: usize = 256;

impl Node {
    // --- reports -----------------------------------------------------------------------------------------------

    /// Tells the others how this node is. Of the shards that it leads a report names only some, in turn: there may be
    /// thousands, and hardly any has changed.
    pub(super) fn report(&mut self, effects: &mut Effects) {
        let named = self.shards.next_led(LED_PER_REPORT, &mut self.registry);
        self.plan_cleanups(&named);
        let report = self.own_report(&named);
        let directory = self.shards.replicas.get(&DIRECTORY_SHARD).and_then(Replica::leader);
        let directory = directory.or_else(|| self.map.leader(DIRECTORY_SHARD).map(|(_, node)| node));
        let tells_all = self.peers.tells_all_loads(directory);
        let (now, peers) = (self.clock.now, &self.peers);
        let voucher = self
            .registry
            .next_voucher(&self.map, self.shards.own_directory(), peers, now);
        for node in self.peers.audience(self.config.node, &self.map) {
            let loaded = if tells_all { &self.shards.watch.led } else { &named };
            let load = || self.shards.load_of(loaded, &self.peers, &self.disks, self.clock.now);
            let load = (directory == Some(node)).then(load);
            let mut report = Report { load, ..report.clone() };
            if voucher == Some(node) {
                // A node that knows nothing is told everything.
                report.map_version = 0;
            }
            let mut turn = turn!(self, effects);
            let progress = self.levels.progress();
            if progress.target.min(self.levels.of_peer(node)) > isx_protocol::level::BASE {
                turn.send(node, Message::Level(progress));
            }
            turn.send(node, Message::Report(report));
            turn.send(node, Message::Ping { at: turn.now().0 });
        }
    }

    /// A report that names these of the shards that are led here, without loads.
    fn own_report(&mut self, named: &BTreeSet<ShardId>) -> Report {
        let now = self.clock.now;
        let led = named.iter().filter_map(|shard| self.shards.replicas.get(shard));
        let leads = led.map(|replica| (replica.shard.id, replica.term())).collect();
        Report {
            node: self.config.node,
            store_id: self.config.store_id,
            address: self.config.address.clone(),
            version: self.config.version.clone(),
            map_version: self.map.version,
            schema_revision: self.map.schema_revision(),
            leads,
            led: self.shards.led(),
            news: self.shards.news(&self.registry, self.checkpoint.persisted()),
            sealed: self.shards.sealed_here(),
            blocked: blocked::here(&self.shards),
            writes: self.peers.copies.own_writes(now),
            copy_rate: self.peers.copies.rate(),
            copies: self.wanted_copies(),
            load: None,
            key: self.config.key,
            disk: self.disks.health(now),
            signs: self.config.signs,
        }
    }

    /// What the operators want of copies, where this node leads the directory.
    pub(crate) fn wanted_copies(&self) -> Option<CopyRules> {
        let directory = self.directory.as_ref().filter(|_| self.shards.lead_directory())?;
        Some(directory.ledger.copy_rules())
    }

    // --- the directory -----------------------------------------------------------------------------------------

    /// `Message::Report`: each part takes what it is for.
    pub(super) fn reported(&mut self, from: NodeId, report: &Report, effects: &mut Effects) {
        for &(shard, term) in &report.leads {
            self.map.learn_leader(shard, term, from);
        }
        for shard in &report.news {
            self.map.learn_shard(shard);
        }
        if self.peers.reported(from, report, self.clock.now) {
            self.requests.wake_waiting();
        }
        if self.disks.told(self.clock.now, from, report.disk) {
            self.conductor.disks_changed();
        }
        if let Some(load) = &report.load {
            self.conductor.load_reported(from, load.clone());
        }
        let turn = &mut turn!(self, effects);
        if !self.shards.lead_directory() {
            return self
                .registry
                .greet(report, &self.map, self.access.list(), &self.cleanups.retention, turn);
        }
        self.conductor.led_reported(from, report);
        if let Some(directory) = &self.directory {
            self.registrar.answer(report, directory, &mut self.shards, turn);
        }
    }

    /// `Message::Map`. Copies are destroyed and nodes are turned away for what the directory says, so only who holds it can
    /// say that. Of any other node's map it is taken where shards are: that is checked where it leads.
    pub(super) fn map_heard(
        &mut self,
        from: NodeId,
        view: &MapView,
        access: &AccessList,
        retention: &Retention,
        effects: &mut Effects,
    ) {
        let (shards, peers, turn) = (&self.shards, &self.peers, &turn!(self, effects));
        if view.version == 0
            || !self
                .registry
                .believes(from, shards.own_directory(), peers, &self.life, turn)
        {
            return self.map.learn_shards(view);
        }
        if self.registry.directory_shard(shards.own_directory()).is_none() {
            // Before this life ends it must be on disk who is believed in the next.
            self.checkpoint.hurry();
        }
        let has_rows = self.directory.is_some() && shards.follow_directory();
        self.access.learn(access);
        self.cleanups.learn(retention);
        self.registry.learn(view, has_rows, &mut self.map);
        self.note_births(&view.shards);
    }

    /// Learns what the directory's rows say, where they are here.
    pub(super) fn learn_directory(&mut self, directory: &Directory) {
        self.learn_level(directory.level());
        self.access.learn(&directory.access);
        self.cleanups.learn(&directory.retention);
        let news = self.registry.read(directory, &mut self.map);
        self.note_births(&news);
    }

    /// Reads the directory's rows, where a replica of it is here. One with a damaged row is written off.
    pub(super) fn load_directory(&mut self, state: &dyn State, effects: &mut Effects) -> Result<(), StateError> {
        let is_whole = |replica: &Replica| !replica.is_written_off();
        if !self.shards.replicas.get(&DIRECTORY_SHARD).is_some_and(is_whole) {
            return Ok(());
        }
        match Directory::load(state) {
            Ok(directory) => {
                self.learn_directory(&directory);
                self.directory = Some(directory);
            }
            Err(StateError::Checksum { key }) => {
                if let Some(mut replica) = self.shards.replicas.remove(&DIRECTORY_SHARD) {
                    self.write_off(&mut replica, format!("row {key} fails its checksum"), effects);
                    self.shards.replicas.insert(DIRECTORY_SHARD, replica);
                }
                reached(Mark::DirectoryDamagedAtStart);
                self.directory = None;
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }
}
