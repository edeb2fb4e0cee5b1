//! What other nodes say, each message handed to the part that it is for, and what this node reports to them; messages between
//! entities; what follows for the node where a replica is damaged or can't apply an entry.
//!
//! Long: one function for each thing that a message means for more than one part.
use std::collections::{BTreeMap, BTreeSet};

use super::inbound::{Missing, asks_for_vote};
use super::{Node, Orphan, PlantedBug, outcome_unknown};
use crate::command::Command;
use crate::directory::Directory;
use crate::effect::{Effect, Effects};
use crate::entity::machine::Delta;
use crate::event::Event;
use crate::integrity::{blocked, quarantine};
use crate::limits::PENDING_REQUESTS_MAX;
use crate::marks::{Mark, reached};
use crate::messages::deliver::{self, Applying};
use crate::messages::{BATCH_TIMEOUT, planted, timers};
use crate::recovery::Probe;
use crate::replica::{self, Committed, Incoming, Replica, Waiter, Waiting};
use crate::shards::freeze;
use crate::shards::hibernation::is_deaf;
use crate::shards::snapshots::manifest_of;
use crate::slips::{Slip, slips};
use crate::state::{StagedCopy, State, StateError};
use crate::time::Time;
use crate::turn::turn;
use isx_protocol::calls::Kind;
use isx_protocol::error::{Code, WireError};
use isx_protocol::id::{DIRECTORY_SHARD, NodeId, ReplicaId, RequestId, ShardId};
use isx_protocol::key::Position;
use isx_protocol::message::{CopyRules, Message, RaftMessage, Report, SliceSum};
use isx_protocol::parcel::Parcel;
use isx_protocol::request::{Request, Response, RouteHint};
use isx_protocol::shard_map::{MapView, ReplicaDescriptor, ReplicaRole};

impl Node {
    pub(super) fn heard_from(&mut self, from: NodeId, effects: &mut Effects) {
        if self.peers.heard_from(from, &mut turn!(self, effects)) {
            self.shards.wake_leaders_of(from, false);
        }
    }

    pub(super) fn connection(&mut self, peer: NodeId, up: bool, effects: &mut Effects) {
        self.peers.connection(peer, up);
        if up {
            self.clockwork.report_with_tick();
            self.shards.wake_leaders_of(peer, true);
            return;
        }
        for replica in self.shards.replicas.values_mut() {
            replica.unreachable(peer);
        }
        for forwarded in self.requests.lost_with(peer) {
            reached(Mark::ForwardLostWithPeer);
            let response = if forwarded.may_change && self.config.planted != PlantedBug::ForgetsForwards {
                outcome_unknown(forwarded.waiting.id)
            } else {
                Response::Error(WireError::new(Code::NoLeader, format!("{peer} went away")))
            };
            self.reply(forwarded.waiting, response, None, None, effects);
        }
    }

    // --- reports -----------------------------------------------------------------------------------------------

    /// Tells the others how this node is. Of the shards that it leads a report names only some, in turn: there may be
    /// thousands, and hardly any has changed.
    pub(super) fn report(&mut self, effects: &mut Effects) {
        let named = self.shards.next_led(LED_PER_REPORT, &mut self.registry);
        let report = self.own_report(&named);
        let directory = self.shards.replicas.get(&DIRECTORY_SHARD).and_then(Replica::leader);
        let directory = directory.or_else(|| self.map.leader(DIRECTORY_SHARD).map(|(_, node)| node));
        let tells_all = self.peers.tells_all_loads(directory);
        let (now, peers) = (self.clock.now, &self.peers);
        let voucher = self.registry.next_voucher(&self.map, &self.shards, peers, now);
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

    // --- messages ----------------------------------------------------------------------------------------------

    pub(super) fn received(&mut self, from: NodeId, message: Message, state: &mut dyn State, effects: &mut Effects) {
        match message {
            Message::Raft(raft) => self.raft_received(from, raft, effects),
            Message::Forward {
                id,
                hops,
                timeout_ms,
                principal,
                request,
            } => {
                // Each node that hands it on counts one more, and answers by itself what needs no shard.
                let is_local = request.call().kind == Kind::Local && request != Request::StatusOf(self.config.node);
                if hops == 0 || is_local {
                    return self.drop_message(from, "a request that no node hands on like that", effects);
                }
                if !self.requests.is_new_from(from, id) {
                    reached(Mark::ForwardDoubled);
                    return self.drop_message(from, "a request that was handed on before", effects);
                }
                let waiting = self.waits(Waiter::Peer { node: from, id }, timeout_ms);
                if !self.knows_members() {
                    return self.reply(waiting, Response::Error(self.too_early()), None, None, effects);
                }
                self.asked(waiting, principal, request, hops, state, effects);
            }
            Message::ForwardReply { id, response, hint } => self.forward_answered(from, id, response, hint, effects),
            Message::Deliver { id, .. } if !self.knows_members() => {
                let (receipts, failed) = (Vec::new(), true);
                turn!(self, effects).send(from, Message::Delivered { id, receipts, failed });
            }
            Message::Deliver { id, shard, parcels } => {
                if let Err(error) = self.delivered_here(from, id, shard, parcels, state, effects) {
                    self.halt(format!("a message's receiver in {shard}: {error}"), effects);
                }
            }
            Message::Delivered { id, .. } if !self.messages.is_batch_for(id, from) => {
                self.drop_message(from, "receipts for what another node was sent", effects);
            }
            Message::Delivered { id, receipts, failed } => {
                self.messages
                    .batch_back(id, receipts, failed, &mut self.map, self.clock.now);
            }
            Message::Summed {
                shard,
                replica,
                index,
                sum,
            } => self.summed(from, shard, replica, index, sum, effects),
            // The shell takes these out before they come here.
            Message::Certificate(_) => {}
            Message::Damaged { shard, replica, .. } => {
                quarantine::reported(&mut self.shards, from, shard, replica, self.clock.now);
            }
            Message::Report(report) if report.node != from => {
                self.drop_message(from, "a report in the name of another node", effects);
            }
            Message::Report(report) => self.reported(from, &report, effects),
            Message::Sleep(offer) => self.shards.sleep_heard(from, offer, false),
            Message::SleepAccepted(answer) => self.shards.sleep_heard(from, answer, true),
            Message::Ping { at } => turn!(self, effects).send(from, Message::Pong { at }),
            Message::Pong { at } => {
                let (started, now) = (self.life.started(), self.clock.now);
                self.peers.distances.ponged(from, Time(at), started, now);
            }
            Message::Map(view) => self.map_heard(from, &view, effects),
        }
    }

    /// What a request came to that was handed on.
    fn forward_answered(
        &mut self,
        from: NodeId,
        id: u64,
        response: Response,
        hint: Option<Box<RouteHint>>,
        effects: &mut Effects,
    ) {
        // Only the node that was asked can know the answer.
        if self.requests.was_for_another(id, from) {
            return self.drop_message(from, "an answer to what another node was asked", effects);
        }
        if let Some(hint) = &hint {
            hint.correct(&mut self.map);
        }
        if let Some(waiting) = self.requests.came_back(id) {
            if let Response::Error(error) = &response
                && matches!(error.code, Code::LeaderChanged | Code::NoLeader)
            {
                self.counters.add("forward_retry", 1);
            }
            self.reply(waiting, response, hint, None, effects);
        }
    }

    /// Whether the directory has told this life of the node who is a member. Before that a node that has left may look like one
    /// that has just joined, and nothing is done for others in the name of clients or entities.
    fn knows_members(&self) -> bool {
        self.map.version > 0 || self.directory.is_some()
    }

    fn too_early(&self) -> WireError {
        let text = format!(
            "{} has just started and does not know yet who is a member; nothing was done",
            self.config.node
        );
        let mut error = WireError::new(Code::NotServing, text);
        error.retry_after_ms = TOO_EARLY_RETRY_MS;
        error
    }

    /// Counts and tells that a message is dropped.
    pub(super) fn drop_message(&mut self, from: NodeId, why: &'static str, effects: &mut Effects) {
        turn!(self, effects).drop_message(from, why);
    }

    // --- Raft's messages ---------------------------------------------------------------------------------------

    pub(super) fn raft_received(&mut self, from: NodeId, raft: RaftMessage, effects: &mut Effects) {
        let shard = raft.shard;
        if let Some(probe) = Probe::decode(&raft).filter(|_| !self.is_unproven(from)) {
            let turn = &mut turn!(self, effects);
            return self.recovery.probed(from, shard, probe, &self.shards, turn);
        }
        if let Some(why) = self
            .turns_down(from, &raft)
            .or_else(|| self.screen(from, &raft, effects).err())
        {
            return self.drop_message(from, why, effects);
        }
        if self.shards.replicas.contains_key(&shard) {
            let (may_send, is_deaf) = (self.shards.may_send_snapshots(), is_deaf(&self.config));
            let heard = self
                .shards
                .raft_received(from, raft, self.peers.silent(), may_send, is_deaf);
            if let Err(why) = heard {
                self.drop_message(from, why, effects);
            }
            return;
        }
        if self.shards.floors.get(&shard).is_some_and(|&floor| raft.to <= floor) {
            reached(Mark::MessageForRemoved);
            return self.drop_message(from, "for a replica that was removed", effects);
        }
        if self.shards.is_to_be_born(shard) {
            reached(Mark::MessageBeforeBirth);
            return self.drop_message(from, "for a copy that is about to begin", effects);
        }
        let now = self.clock.now;
        let missing = self.shards.missing(now, &raft);
        if missing == Missing::MayCome {
            return self.shards.keep_for_later(now, from, raft);
        }
        if self.shards.has_promised(shard, raft.to) {
            if missing == Missing::Overdue {
                self.shards.unknown_since.remove(&shard);
                self.shards
                    .birth_is_overdue(shard, raft.to, from, &mut turn!(self, effects));
            }
            return self.drop_message(
                from,
                "for a copy that another shard's log has yet to make again",
                effects,
            );
        }
        self.make_for_snapshot(&raft, effects);
        self.raft_received(from, raft, effects);
    }

    /// Guards a Raft message or snapshot against lost writes on either side. The error says why it is dropped.
    fn screen(&mut self, from: NodeId, raft: &RaftMessage, effects: &mut Effects) -> Result<(), &'static str> {
        if self.peers.standings.is_unsaved(from) {
            return Err("from a node whose restart is not on disk here yet");
        }
        match self.shards.replicas.get(&raft.shard) {
            Some(replica) => self.recovery.screen(replica, raft, &mut turn!(self, effects)),
            None => Ok(()),
        }
    }

    /// Why a Raft message is not listened to, whichever replica it is for.
    fn turns_down(&self, from: NodeId, raft: &RaftMessage) -> Option<&'static str> {
        if self.is_unproven(from) {
            Some("from a node whose store is not known here yet")
        } else if asks_for_vote(raft) && !self.life.may_vote(self.clock.now) {
            Some("a vote was asked for just after the start")
        } else if raft.message.from != raft.from.0 || raft.message.to != raft.to.0 {
            Some("names inside and outside differ")
        } else if self.shards.condemned.contains_key(&raft.shard) || self.shards.burying.contains(&raft.shard) {
            Some("for a replica that is being destroyed")
        } else {
            None
        }
    }

    /// Whether a peer could be one whose disk was wiped without this node being able to tell: this node has promised things
    /// in an earlier life, and has not heard yet which store the peer has. Nothing that counts is taken from it until the
    /// directory has said. Where a copy of the directory is, it has said all there is.
    pub(super) fn is_unproven(&self, peer: NodeId) -> bool {
        let is_known = self.map.nodes.get(&peer).is_some_and(|info| info.store_id != 0);
        !self.life.is_first() && !is_known && self.directory.is_none()
    }

    /// No split makes the replica that this message is for: it begins empty here, and gets the shard by snapshot.
    fn make_for_snapshot(&mut self, raft: &RaftMessage, effects: &mut Effects) {
        let shard = raft.shard;
        self.shards.unknown_since.remove(&shard);
        let mut meta = replica::empty_meta(shard);
        // What the log has of an earlier copy does not count for this one.
        meta.log_from = self.checkpoint.last_write();
        meta.shard.replicas = vec![ReplicaDescriptor {
            node: self.config.node,
            id: raft.to,
            role: ReplicaRole::Learner,
        }];
        let orphan = self.shards.orphans.remove(&shard).unwrap_or_default();
        let hard_state = orphan.hard_state;
        let entries = Vec::new();
        self.add_replica(meta, raft.to, Orphan { hard_state, entries });
        if let Some(replica) = self.shards.replicas.get_mut(&shard) {
            replica.set_made_at(raft.epoch);
        }
        turn!(self, effects).tell(Event::ReplicaCreated {
            shard,
            replica: raft.to,
        });
    }

    // --- snapshots ---------------------------------------------------------------------------------------------

    /// A snapshot lies whole on the disk: it is installed, or let go.
    pub(super) fn snapshot_received(
        &mut self,
        from: NodeId,
        raft: RaftMessage,
        copy: StagedCopy,
        state: &mut dyn State,
        effects: &mut Effects,
    ) {
        let shard = raft.shard;
        if let Err(why) = self.offer_snapshot(from, raft, copy.clone(), state, effects) {
            self.drop_message(from, why, effects);
        }
        let is_wanted =
            |effect: &Effect| matches!(effect, Effect::Install(install) if install.rows.as_ref() == Some(&copy));
        assert!(
            self.shards
                .replicas
                .get(&shard)
                .is_none_or(|replica| !replica.has_offer())
        );
        if !effects.iter().any(is_wanted) {
            effects.push(Effect::Unstage(copy));
        }
    }

    /// A turn that begins with this shard, so that its bound can't leave the shard out.
    fn settle_first(&mut self, shard: ShardId, state: &mut dyn State, effects: &mut Effects) {
        (self.shards.applied_bytes, self.shards.left_at) = (0, shard);
        self.settle_replicas(state, effects);
    }

    /// Asks Raft about a snapshot: see [`crate::shards::snapshots`]. The error says why it is dropped.
    fn offer_snapshot(
        &mut self,
        from: NodeId,
        raft: RaftMessage,
        rows: StagedCopy,
        state: &mut dyn State,
        effects: &mut Effects,
    ) -> Result<(), &'static str> {
        let manifest = manifest_of(&raft, self.config.node)?;
        self.screen(from, &raft, effects)?;
        let start = self.shards.expect_snapshot(&raft)?;
        // What is ready is taken first: Raft must have nothing else in hand when it takes a snapshot.
        let shard = raft.shard;
        self.settle_first(shard, state, effects);
        if self.shards.replicas.get(&shard).is_some_and(Replica::has_work) {
            return Err("a snapshot while the log is still being applied");
        }
        if !self.shards.unsaved_births.is_empty() && !slips(Slip::SnapshotBeforeSplitIsSaved) {
            reached(Mark::SnapshotBeforeBirthIsSaved);
            // This may be their parent: its snapshot takes the place of the log entries that make them. Or one of them: its
            // rows would be on disk before the parent has let go of them, and what the parent's log says of the time before
            // the split would be written over them at the next start.
            self.checkpoint.hurry();
            return Err("a snapshot before a split is checkpointed");
        }
        let taken_over = match self.shards.has_log_of(&raft)? {
            true => Vec::new(),
            false => self.shards.taken_over_by(&manifest.shard)?,
        };
        if taken_over.iter().any(|&shard| self.recovery.is_diverged(shard)) {
            return Err("a snapshot that would replace a diverged replica");
        }
        if self.shards.has_seal_already(&manifest.shard) {
            return Err("a snapshot of a freeze that the log has");
        }
        let taken = taken_over.iter().filter_map(|id| self.shards.replicas.get(id));
        let end = &raft.message.get_snapshot().metadata;
        let incoming = Incoming {
            snapshot: (end.index, end.term),
            manifest,
            rows,
            log_from: self.checkpoint.last_write(),
            also: taken.map(|replica| self.destroyed_meta(replica)).collect(),
            clear: Vec::new(),
        };
        let offer = self.shards.offer_snapshot(from, raft, incoming, &taken_over, start);
        let Some(offer) = offer else { return Ok(()) };
        self.settle_first(shard, state, effects);
        if let Some((shard, dead)) = self.shards.end_offer(offer) {
            for dead in dead {
                reached(Mark::SnapshotOverMerge);
                self.forget(dead, "a snapshot of the shard that took over its keys", effects);
            }
            self.map.learn_shard(&shard);
        }
        Ok(())
    }

    // --- the directory -----------------------------------------------------------------------------------------

    /// `Message::Report`: each part takes what it is for.
    fn reported(&mut self, from: NodeId, report: &Report, effects: &mut Effects) {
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
            return self.registry.greet(report, &self.map, turn);
        }
        self.conductor.led_reported(from, report);
        if let Some(directory) = &self.directory {
            self.registry.answer(report, directory, &mut self.shards, turn);
        }
    }

    /// `Message::Map`. Copies are destroyed and nodes are turned away for what the directory says, so only who holds it can
    /// say that. Of any other node's map it is taken where shards are: that is checked where it leads.
    fn map_heard(&mut self, from: NodeId, view: &MapView, effects: &mut Effects) {
        let (shards, peers, turn) = (&self.shards, &self.peers, &turn!(self, effects));
        if view.version == 0 || !self.registry.believes(from, shards, peers, &self.life, turn) {
            return self.map.learn_shards(view);
        }
        if self.registry.directory_shard(shards).is_none() {
            // Before this life ends it must be on disk who is believed in the next.
            self.checkpoint.hurry();
        }
        let has_rows = self.directory.is_some() && shards.follow_directory();
        self.registry.learn(view, has_rows, &mut self.map);
        self.note_births(&view.shards);
    }

    /// Learns what the directory's rows say, where they are here.
    pub(super) fn learn_directory(&mut self, directory: &Directory) {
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

    // --- messages between entities -----------------------------------------------------------------------------

    /// Sends what is ready and proposes what is known. True if this node's own replicas have something to settle.
    pub(super) fn dispatch(&mut self, state: &dyn State, effects: &mut Effects) -> Result<bool, StateError> {
        if self.life.is_over() {
            return Ok(false);
        }
        let mut has_proposed = false;
        for shard in self.messages.take_active() {
            if !self.shards.replicas.get(&shard).is_some_and(Replica::is_leader) {
                // It was absorbed, or removed, or leads no more: the current leader has a list of its own.
                self.messages.forget(shard);
                continue;
            }
            let sent = self.send_messages(shard, state, effects);
            has_proposed |= self.messages.propose(shard, &mut self.shards, self.clock.now);
            match sent {
                Err(StateError::Checksum { key }) => {
                    self.messages.give_up(shard);
                    self.row_damaged(shard, &key, effects);
                }
                other => other?,
            }
        }
        for (id, target, parcels) in self.messages.send_all(&mut turn!(self, effects)) {
            has_proposed = true;
            self.delivered_here(self.config.node, id, target, parcels, state, effects)?;
        }
        Ok(has_proposed)
    }

    fn send_messages(&mut self, shard: ShardId, state: &dyn State, effects: &mut Effects) -> Result<(), StateError> {
        let ready = self.messages.ready(shard, &mut self.shards, state, self.clock.now)?;
        let router = self.router();
        let placed = ready.into_iter().map(|pair| {
            let place = router.whereabouts(&pair.1);
            (pair, place)
        });
        let placed = placed.collect();
        self.messages.send(shard, placed, state, &mut turn!(self, effects))
    }

    /// A batch for entities of a shard that this node is believed to lead.
    pub(super) fn delivered_here(
        &mut self,
        from: NodeId,
        id: u64,
        shard: ShardId,
        parcels: Vec<Parcel>,
        state: &dyn State,
        effects: &mut Effects,
    ) -> Result<(), StateError> {
        let now = self.clock.now;
        let waiting = Waiting {
            waiter: Waiter::Batch { node: from, id },
            deadline: now + BATCH_TIMEOUT,
            id: RequestId(0),
        };
        let takes = |replica: &&Replica| {
            let stands = replica.shard.sealed.is_some() || freeze::refusal_now(replica, now).is_some();
            let leads = replica.is_leader() && !stands && !self.disks.is_refusing() && replica.blocked().is_none();
            leads && replica.waiting() < PENDING_REQUESTS_MAX
        };
        let router = self.router();
        let elsewhere = |to: &Position| router.elsewhere(to, shard);
        let Some(replica) = self.shards.replicas.get(&shard).filter(takes) else {
            // It is told where to go instead, if this node knows.
            let receipts = parcels.iter().map(|parcel| (parcel.slot, elsewhere(&parcel.to)));
            let receipts = Response::Receipts(receipts.collect());
            self.reply(waiting, receipts, None, None, effects);
            return Ok(());
        };
        let planted = self.config.planted.bug();
        let arrived = deliver::look_at(parcels, &replica.shard.range, &elsewhere, planted, state)?;
        if !arrived.receipts.is_empty() {
            self.reply(waiting, Response::Receipts(arrived.receipts), None, None, effects);
        }
        if let Some(key) = arrived.damaged {
            self.row_damaged(shard, &key, effects);
        }
        if arrived.proposed.is_empty() {
            return Ok(());
        }
        if arrived.is_finish {
            self.messages.finish_later(shard, waiting, arrived.proposed);
            return Ok(());
        }
        if planted == PlantedBug::AcknowledgesEarly {
            let receipts = Response::Receipts(planted::early_receipts(&arrived.proposed));
            self.reply(waiting, receipts, None, None, effects);
        }
        self.shards.propose(shard, Command::Deliver(arrived.proposed), waiting);
        Ok(())
    }

    /// Messages, what became of messages, timers.
    pub(super) fn apply_messages(
        &mut self,
        replica: &mut Replica,
        entry: &Committed,
        command: &Command,
        wall_ms: u64,
        state: &mut dyn State,
        effects: &mut Effects,
    ) -> Result<Response, StateError> {
        if let Command::Acknowledge(all) = command {
            let delta = deliver::acknowledge(all, &replica.shard.range, state)?;
            self.take_delta(replica, entry, delta, effects);
            return Ok(Response::Receipts(Vec::new()));
        }
        let applying = Applying {
            index: entry.index,
            wall_ms,
            rules: &self.schemas.judge(replica, &self.config)?,
        };
        let mut receipts = Vec::new();
        match command {
            Command::Deliver(parcels) => {
                let mut turn = turn!(self, effects);
                let (told, delta) = deliver::deliver(parcels, &applying, replica, &self.map, state, &mut turn)?;
                self.take_delta(replica, entry, delta, effects);
                receipts = told;
            }
            Command::Due(due) => {
                let delta = timers::fire(due, &applying, replica, self.config.planted.bug(), state)?;
                self.take_delta(replica, entry, delta, effects);
                self.messages.timers_applied(replica.shard.id);
            }
            _ => return Err(StateError::Malformed("applied elsewhere".to_owned())),
        }
        Ok(Response::Receipts(receipts))
    }

    /// Takes in what a write or messages did besides.
    pub(super) fn take_delta(
        &mut self,
        replica: &mut Replica,
        entry: &Committed,
        mut delta: Delta,
        effects: &mut Effects,
    ) {
        if delta.entities > 0 || !slips(Slip::StatusCountsDeleted) {
            replica.entities = replica.entities.saturating_add_signed(delta.entities);
        }
        replica.bytes = replica.bytes.saturating_add_signed(delta.bytes);
        self.watchers.note(replica, std::mem::take(&mut delta.changes));
        // A later leader may apply the entry again after a restart.
        if replica.is_leader() && entry.term == replica.term() {
            effects.extend(
                delta
                    .spans
                    .take()
                    .map(|span| Effect::Event(Event::Traced(Box::new(span)))),
            );
        }
        self.messages
            .learn(replica, entry.index, delta, &mut turn!(self, effects));
    }

    // --- damage, and entries that can't be applied -------------------------------------------------------------

    /// A row of a shard's copy on this node fails its checksum; nothing was read from it or done to it.
    pub(super) fn row_damaged(&mut self, shard: ShardId, row: &str, effects: &mut Effects) {
        let alive = self.peers.alive(self.clock.now);
        let (map, shards) = (&self.map, &mut self.shards);
        self.integrity
            .row_damaged(shard, row, &alive, map, shards, &mut turn!(self, effects));
    }

    /// Hands over what damaged copies lead, and has them replaced.
    pub(super) fn tend_ailing(&mut self, effects: &mut Effects) {
        let alive = self.peers.alive(self.clock.now);
        self.integrity
            .tend_ailing(&alive, &self.map, &mut self.shards, &mut turn!(self, effects));
    }

    /// An entry can't be applied because a row that it needs is damaged: the rows stay as they are, and count no more. What the
    /// log says of the shard's shape is applied all the same.
    pub(super) fn write_off(&mut self, replica: &mut Replica, why: String, effects: &mut Effects) {
        self.integrity.damaged(replica, why, &mut turn!(self, effects));
        self.counters.add("damaged_rows", 1);
        self.rows_in_doubt(replica, effects);
    }

    /// Nothing is applied to the rows any more; waiting callers are notified.
    pub(super) fn rows_in_doubt(&mut self, replica: &mut Replica, effects: &mut Effects) {
        if self.integrity.write_off(replica) {
            self.checkpoint.hurry();
            self.send_away(replica, Vec::new(), &replica::not_leader(), effects);
        }
    }

    /// No caller that waits at this copy gets what was asked for. `taken`: those of an entry that was being applied.
    fn send_away(&mut self, replica: &mut Replica, taken: Vec<Waiting>, refusal: &WireError, effects: &mut Effects) {
        let (harmless, unknown) = replica.take_waiting();
        for waiting in harmless {
            self.reply(waiting, Response::Error(refusal.clone()), None, None, effects);
        }
        for waiting in taken.into_iter().chain(unknown) {
            self.reply(waiting, outcome_unknown(waiting.id), None, None, effects);
        }
    }

    /// Applies `Command::Quarantine`.
    pub(super) fn apply_quarantine(&mut self, replica: &mut Replica, id: ReplicaId, effects: &mut Effects) -> Response {
        match quarantine::set_aside(replica, id, &mut turn!(self, effects)) {
            Ok(true) => {}
            Ok(false) => return Response::Asked,
            Err(error) => return Response::Error(error),
        }
        self.map.learn_shard(&replica.shard);
        self.clockwork.report_with_tick();
        if replica.id == id {
            self.rows_in_doubt(replica, effects);
        }
        Response::Asked
    }

    /// `Input::Hashed`.
    pub(super) fn hashed(&mut self, shard: ShardId, index: u64, sum: SliceSum, effects: &mut Effects) {
        let Some((replica, by)) = self.integrity.take_summing(shard, index) else {
            return;
        };
        let here = self.shards.replicas.get(&shard);
        if let SliceSum::Damaged { row } = &sum
            && here.is_some_and(|here| here.id == replica)
        {
            self.row_damaged(shard, row, effects);
        }
        if by == self.config.node {
            return self.summed(by, shard, replica, index, sum, effects);
        }
        let message = Message::Summed {
            shard,
            replica,
            index,
            sum,
        };
        effects.push(Effect::Send { to: by, message });
    }

    /// `Message::Summed`.
    pub(super) fn summed(
        &mut self,
        from: NodeId,
        shard: ShardId,
        replica: ReplicaId,
        index: u64,
        sum: SliceSum,
        effects: &mut Effects,
    ) {
        let here = self.shards.replicas.get(&shard);
        if let Some(leader) = here.filter(|here| here.is_leader())
            && self.integrity.summed(leader, (from, replica), index, sum)
        {
            let (shards, requests) = (&mut self.shards, &mut self.requests);
            self.integrity
                .compare(shard, shards, requests, &mut turn!(self, effects));
        }
    }

    /// An entry can't be applied, and all that it did was taken back: the copy stops there.
    pub(super) fn block(
        &mut self,
        replica: &mut Replica,
        entry: &Committed,
        why: String,
        waiters: Vec<Waiting>,
        state: &dyn State,
        effects: &mut Effects,
    ) -> Result<(), StateError> {
        // These have been told of what was taken back. The replica that leads when the shard resumes reads the rows anew.
        self.messages.forget(replica.shard.id);
        if replica.shard.id == DIRECTORY_SHARD {
            self.directory = Some(Directory::load(state)?);
        }
        blocked::stop(replica, entry, why, &mut turn!(self, effects));
        let refusal = blocked::refusal(replica).unwrap_or_else(replica::not_leader);
        self.send_away(replica, waiters, &refusal, effects);
        self.watchers
            .dismiss(replica, &self.map, &mut self.requests, &mut turn!(self, effects));
        self.clockwork.report_at_once();
        Ok(())
    }

    /// An operator had this entry skipped: it takes no effect, on any copy.
    pub(super) fn skip_entry(
        &mut self,
        replica: &mut Replica,
        entry: &Committed,
        waiters: Vec<Waiting>,
        state: &mut dyn State,
        effects: &mut Effects,
    ) {
        for waiting in waiters {
            // The request may be in another entry, too.
            self.reply(waiting, outcome_unknown(waiting.id), None, None, effects);
        }
        blocked::skip(replica, entry, state, &mut turn!(self, effects));
        self.checkpoint.hurry();
    }

    /// Copies that stand at an entry which is to be skipped go on; a copy that has applied it is written off. Called when the map
    /// has news, and when there are copies of which that is not known.
    pub(super) fn heed_skips(&mut self, state: &dyn State, effects: &mut Effects) -> Result<(), StateError> {
        let mut overtaken = BTreeMap::new();
        let (map, config, shards) = (&self.map, &self.config, &mut self.shards);
        let heeded = self.integrity.heed_skips(map, config, shards, state, &mut overtaken);
        for (shard, why) in overtaken {
            if let Some(mut replica) = self.shards.replicas.remove(&shard) {
                self.write_off(&mut replica, why, effects);
                self.put_back(replica);
            }
        }
        heeded
    }
}

/// Shards that one report names in turn.
const LED_PER_REPORT: usize = 256;
/// A node that starts hears of the members with the first answers to its reports. Unit: ms.
const TOO_EARLY_RETRY_MS: u32 = 100;
