//! One node: its replicas, its router, its share of the directory.
//!
//! `step` takes in what happened and only notes it: a command is queued, a Raft message is stepped. `settle` then does for
//! all replicas that have work the expensive steps, once per round: entries, log write, applying, messages, answers.
//!
//! Long: the order in which the parts have their turns is read here from top to bottom.
use super::effect::{Answer, Effect, Effects};
use super::event::Event;
use super::input::Input;
use super::replica::{self, Read, Replica};
use super::shares::SHARE_RETRY_MS;
use super::turn::{Counters, turn};
use crate::cluster::disk::{Disks, Room};
use crate::cluster::life::Life;
use crate::cluster::peers::Peers;
use crate::cluster::registry::Registry;
use crate::control::conductor::Conductor;
use crate::control::registrar::Registrar;
use crate::group::changes::Watchers;
use crate::group::checkpoint::Checkpoint;
use crate::group::integrity::{Integrity, blocked};
use crate::group::messages::Messages;
use crate::group::recovery::Recovery;
use crate::group::request::{Requests, route};
use crate::group::schemas::Schemas;
use crate::group::shards::inbound::STASH_FOR;
use crate::waiting::{Waiter, Waiting};
use isx_protocol::change::CHANGES_WAIT_MS_MAX;
use isx_protocol::error::{Code, WireError};
use isx_protocol::id::{DIRECTORY_SHARD, Epoch, ReplicaId, RequestId, ShardId};
use isx_protocol::message::Principal;
use isx_protocol::request::{Request, Response, RouteHint};
use isx_protocol::shard_map::{ShardDescriptor, ShardMap};
use isx_state::apply::outcome_unknown;
use isx_state::directory::{Directory, DirectoryCommand};
use isx_state::limits::*;
use isx_state::marks::{Mark, reached};
use isx_state::rows::{State, StateError};
use isx_state::stored::{LogBatch, LogSeq, Recovered, ReplicaMeta, ShardWrite};
use isx_state::time::{Clock, Span, Time};

mod apply;
mod backup;
mod cleanup;
mod consequences;
mod damage;
mod delivery;
mod handlers;
mod levels;
mod operations;
mod peer_messages;
mod reads;
mod recount;
mod replication;
mod reports;
mod requests;
mod status;
mod trying;

use crate::cluster::clockwork::{COUNT_EVERY, Clockwork, EXPIRE_EVERY, is_due};
pub use crate::config::{Hibernation, NodeConfig};
use crate::group::shards::Shards;
use crate::group::shards::{Orphan, closing, merge, removal};
#[doc(hidden)]
pub use crate::planted::{Planted, PlantedBug};
pub use isx_state::founding::ServiceConfig;

/// One node as a pure function over time.
pub struct Node {
    pub(super) config: NodeConfig,
    pub(super) clock: Clock,
    pub(super) counters: Counters,
    /// What this node knows of shards, nodes and services.
    pub(super) map: ShardMap,
    /// The directory, where this node has a copy of it.
    pub(super) directory: Option<Directory>,
    pub(super) registry: Registry,
    pub(super) registrar: Registrar,
    pub(super) shards: Shards,
    pub(super) peers: Peers,
    pub(super) requests: Requests,
    pub(super) integrity: Integrity,
    recovery: Recovery,
    levels: crate::cluster::levels::Levels,
    access: crate::cluster::access::AccessControl,
    pub(super) watchers: Watchers,
    clockwork: Clockwork,
    pub(super) checkpoint: Checkpoint,
    pub(super) life: Life,
    pub(super) disks: Disks,
    /// What this node does while it leads the directory.
    pub(super) conductor: Conductor,
    /// Messages between entities under way.
    pub(super) messages: Messages,
    /// Schemas as read, and on their way into logs.
    schemas: Schemas,
    backups: backup::Backups,
    cleanups: cleanup::Cleanups,
    handlers: crate::group::handlers::Handlers,
}

impl Node {
    /// A node from what its store holds. An empty store of a founder makes the founders' first shards.
    pub fn new(
        config: NodeConfig,
        recovered: Recovered,
        clock: Clock,
        state: &mut dyn State,
        effects: &mut Effects,
    ) -> Result<Self, StateError> {
        let now = clock.now;
        let fresh = recovered.replicas.is_empty() && recovered.log.is_empty();
        // Answers to what this node asked before it went down may still be on their way: their names must not be given out
        // again.
        let mut names = fastrand::Rng::with_seed(
            config.seed ^ clock.wall_ms.rotate_left(20) ^ recovered.last_seq.0.rotate_left(42) ^ now.0,
        );
        let (next_forward, first_batch) = (names.u64(1..1 << 62), names.u64(1..1 << 62));
        let mut node = Self {
            clock,
            counters: Counters::default(),
            map: ShardMap::default(),
            directory: None,
            registry: Registry::default(),
            registrar: Registrar::default(),
            shards: Shards::default(),
            peers: Peers::new(now),
            requests: Requests::new(next_forward),
            integrity: Integrity::new(now),
            recovery: Recovery::load(names.u64(..), state)?,
            levels: crate::cluster::levels::Levels::load(state)?,
            access: crate::cluster::access::AccessControl::load(state)?,
            watchers: Watchers::default(),
            clockwork: Clockwork::new(now),
            checkpoint: Checkpoint::new(recovered.last_seq, now),
            life: Life::new(now, fresh),
            disks: Disks::new(now, config.node),
            conductor: Conductor::default(),
            messages: Messages::new(first_batch),
            schemas: Schemas::default(),
            backups: Default::default(),
            cleanups: Default::default(),
            handlers: Default::default(),
            config,
        };
        node.shards.liveness.incarnation = names.u64(..);
        for founder in &node.config.founders {
            node.map.nodes.insert(founder.id, founder.clone());
        }
        if fresh {
            node.shards.found(&node.config);
        } else {
            node.shards.recover(recovered, &mut turn!(node, effects))?;
        }
        // What every node knew at the beginning. Whatever is known better has a higher epoch and stays.
        if node.config.is_founder() {
            let (_, shards) = node.config.founding();
            for shard in &shards {
                node.map.learn_shard(shard);
            }
            for shard in shards.iter().filter(|shard| shard.id == DIRECTORY_SHARD) {
                node.registry.remember(shard);
            }
        }
        if let Some(directory) = node.peers.standings.load(&mut node.map, state)? {
            node.registry.remember(&directory);
        }
        node.load_directory(state, effects)?;
        if let Some(level) = node.replicas().map(Replica::level).max() {
            node.learn_level(level);
        }
        for (&shard, replica) in node.shards.replicas.iter() {
            if replica.is_quarantined() {
                node.integrity.suspect(shard);
            }
        }
        if node.config.hibernation.after_ticks.is_some() {
            node.shards
                .sleep_at_first(&|shard| node.messages.are_pending(shard), &node.config);
        }
        let shards: Vec<ShardDescriptor> = node
            .shards
            .replicas
            .values()
            .map(|replica| replica.shard.clone())
            .collect();
        for shard in shards.iter().filter(|shard| shard.epoch > Epoch(0)) {
            node.map.learn_shard(shard);
        }
        Ok(node)
    }

    /// Takes in one thing that happened. Follow one or more steps with one `settle`.
    pub fn step(&mut self, clock: Clock, input: Input, state: &mut dyn State, effects: &mut Effects) {
        if self.life.is_over() {
            return;
        }
        self.clock = clock;
        match input {
            Input::Ticked => {
                if clock.now >= self.clockwork.next_tick() {
                    self.recount(state, effects);
                    self.clean_up(state, effects);
                    self.tend_handlers(state, effects);
                }
                self.ticked(effects);
                self.conduct(state, effects);
                self.tend_seals(state, effects);
            }
            Input::Greeted { hello } => {
                let turn = &mut turn!(self, effects);
                self.peers.standings.greeted(&hello, &self.map, turn);
                if self.peers.standings.is_unsaved(hello.node) {
                    self.checkpoint.hurry();
                }
            }
            Input::PeerLevel { peer, level } => self.levels.greeted(peer, level),
            Input::PeerPersisted { peer, seq } => self.peers.standings.persisted(peer, seq),
            Input::Received { from, .. } | Input::SnapshotReceived { from, .. }
                if let Some(why) = self.peers.standings.turned_away(from, &self.map) =>
            {
                self.drop_message(from, why, effects);
            }
            Input::Received { from, messages } => {
                self.heard_from(from, effects);
                for message in messages {
                    self.received(from, message, state, effects);
                }
            }
            Input::Asked {
                session,
                tag,
                timeout_ms,
                principal,
                request,
                bytes,
            } => {
                let waiting = self.waits(Waiter::Client { session, tag, bytes }, timeout_ms);
                self.asked(waiting, principal, request, 0, state, effects);
            }
            Input::Persisted { seq } => {
                self.checkpoint.synced(seq);
                self.disks.synced(self.clock.now, seq);
                self.shards.synced(seq, &mut turn!(self, effects));
            }
            Input::Checkpointed => {
                self.shards.checkpointed(self.checkpoint.ended());
                self.peers.standings.checkpointed();
                if self.levels.checkpointed() {
                    self.clockwork.report_with_tick();
                }
            }
            Input::Installed { shard } => {
                self.shards.installed(shard, &mut turn!(self, effects));
                if shard == DIRECTORY_SHARD
                    && let Err(error) = self.load_directory(state, effects)
                {
                    self.halt(format!("reading the directory: {error}"), effects);
                }
            }
            Input::SnapshotReceived { from, .. } if self.is_unproven(from) => {
                self.drop_message(from, "from a node whose store is not known here yet", effects);
            }
            Input::SnapshotReceived { from, raft, copy } => {
                self.heard_from(from, effects);
                self.snapshot_received(from, *raft, copy, state, effects);
            }
            Input::SnapshotProgress {
                to,
                shard,
                attempt,
                bytes,
            } => {
                self.shards.snapshot_progress(shard, to, attempt, bytes, self.clock.now);
            }
            Input::SnapshotSent {
                to,
                shard,
                attempt,
                delivered,
            } => {
                self.shards.snapshot_sent(shard, to, attempt, delivered, self.clock.now);
            }
            Input::Connected { peer, up: true } if self.peers.standings.is_refused(peer, &self.map) => {}
            Input::Connected { peer, up } => self.connection(peer, up, effects),
            Input::DiskSpace {
                total_bytes,
                free_bytes,
                store_bytes,
            } => {
                let room = Room {
                    total: total_bytes,
                    free: free_bytes,
                    store: store_bytes,
                };
                if self.disks.room_told(room, &mut turn!(self, effects)) {
                    self.conductor.disks_changed();
                    self.clockwork.report_at_once();
                }
            }
            Input::Noted {
                principal,
                call,
                about,
                error,
            } => self
                .requests
                .trail
                .note(&principal, call, about, error, &mut turn!(self, effects)),
            Input::Hashed { shard, index, sum } => self.hashed(shard, index, sum, effects),
            Input::Damaged { shard, row } => self.row_damaged(shard, &row, effects),
            Input::StopAsked => {
                self.life.stop(clock.now);
                self.shards.hand_over_all(&self.peers.alive(clock.now), clock.now);
            }
        }
    }

    /// Turns what the steps since the last call left to do into effects: proposals into log entries, Raft's readies
    /// into writes and messages, committed entries into rows and answers. The driver then takes all effects, in
    /// order, before it steps again.
    pub fn settle(&mut self, clock: Clock, state: &mut dyn State, effects: &mut Effects) {
        self.clock = clock;
        self.shards.applied_bytes = 0;
        self.shards.count_replays();
        self.shards.touched.append(&mut self.requests.begin_turn());
        if let Err(error) = self.heed_skips(state, effects) {
            return self.halt(error.to_string(), effects);
        }
        self.report_audit(state, effects);
        self.settle_replicas(state, effects);
        if self.hurry_merges(state, effects) {
            self.settle_replicas(state, effects);
        }
        if self.hurry_rebuilds(state, effects) {
            self.settle_replicas(state, effects);
        }
        if self.ask_waiting(state, effects) {
            self.settle_replicas(state, effects);
        }
        if self.requests.has_confirmed() && !self.life.is_over() {
            self.ask_confirmed(state, effects);
        }
        // What this node sends itself is applied in the same turn, where that can be.
        for _ in 0..DISPATCH_ROUNDS_MAX {
            match self.dispatch(state, effects) {
                Ok(true) => self.settle_replicas(state, effects),
                Ok(false) => break,
                Err(error) => return self.halt(format!("messages to be sent: {error}"), effects),
            }
        }
        if self.life.is_over() {
            return;
        }
        self.serve_workers(state, effects);
        self.bury_condemned(effects);
        if self.clockwork.is_report_wanted() {
            self.report(effects);
        }
        // Last, and only here: snapshots and checkpoints speak of the rows as they are when the driver takes the effects,
        // so nothing may be applied behind them.
        self.take_cuts(effects);
        self.shards.start_snapshots(&self.registry, &mut turn!(self, effects));
        let turn = &mut turn!(self, effects);
        self.shards.put_to_sleep(
            &|shard| self.messages.are_pending(shard),
            &self.peers,
            &self.registry,
            turn,
        );
        self.maybe_checkpoint(state, effects);
        let is_done = || self.shards.are_handed_over(&self.peers.alive(clock.now));
        self.life.end(is_done, &mut turn!(self, effects));
        // A check looks at all that the node knows: behind one log write in eight, which is a fifth of the time of a simulation less.
        if cfg!(debug_assertions) && self.checkpoint.next_write().0.is_multiple_of(8) {
            assert_eq!(self.check(), Ok(()), "on {}", self.config.node);
        }
    }

    /// Checks that the parts of the node agree, each with itself and with what it is about. A node that ends leaves all as it is.
    fn check(&self) -> Result<(), String> {
        if self.life.is_over() {
            return Ok(());
        }
        self.shards.check()?;
        self.checkpoint.check()?;
        self.messages.check()?;
        self.requests.check()?;
        self.watchers.check()
    }

    fn settle_replicas(&mut self, state: &mut dyn State, effects: &mut Effects) {
        if self.life.is_over() {
            return;
        }
        let seq = self.checkpoint.next_write();
        let mut batch = LogBatch::default();
        let mut before = std::mem::take(&mut self.shards.touched);
        let mut next = std::mem::take(&mut self.shards.left_at);
        let (mut work, mut later) = (before.split_off(&next), Vec::new());
        while let Some(shard) = work.pop_first().or_else(|| before.pop_first()) {
            if self.shards.is_turn_over(self.config.turn_bytes) {
                reached(Mark::TurnIsCut);
                self.shards.left_at = next;
                self.shards.touched.insert(shard);
                self.shards.touched.append(&mut work);
                self.shards.touched.append(&mut before);
                break;
            }
            // Taken out while it is worked on, so that applying may change the rest of the node.
            if self.shards.condemned.contains_key(&shard) {
                continue;
            }
            let Some(mut replica) = self.shards.replicas.remove(&shard) else {
                continue;
            };
            replica.allow_snapshots(self.shards.may_send_snapshots());
            let result = self.settle_replica(&mut replica, seq, &mut batch, state, effects);
            // A replica with a long log must not keep those behind it from voting and answering.
            next = ShardId(shard.0.saturating_add(1));
            if replica.is_replaying() && shard != DIRECTORY_SHARD && self.shards.touched.remove(&shard) {
                later.push(shard);
            }
            if cfg!(debug_assertions) || seq.0.is_multiple_of(REPLICAS_CHECKED_EVERY) {
                assert_eq!(replica.check(), Ok(()));
            }
            self.put_back(replica);
            if let Err(error) = result {
                self.halt(format!("applying to {shard}: {error}"), effects);
                return;
            }
            work.append(&mut self.shards.touched);
        }
        self.shards.touched.extend(later);
        for (shard, waiting, error) in std::mem::take(&mut self.requests.unread) {
            self.unreadable(shard, waiting, &error, effects);
        }
        // What an absorbed copy still had to say is no longer needed.
        batch
            .shards
            .retain(|write| self.shards.replicas.contains_key(&write.shard));
        if !batch.shards.is_empty() {
            let turn = &mut turn!(self, effects);
            self.checkpoint.write_entries(batch, &mut self.disks, turn);
        }
    }

    /// When `Input::Ticked` is due next.
    pub fn next_deadline(&self) -> Time {
        let is_active = self.messages.are_active() || self.handlers.has_changed || self.handlers.index.is_counting();
        if self.shards.touched.is_empty() && !self.requests.answered.has_left() && !is_active {
            self.clockwork.next_tick()
        } else {
            self.clock.now
        }
    }

    /// How long after [`Node::next_deadline`] the driver may wake, if nothing else wakes it. With no shard awake but the directory, and
    /// that at rest, only its heartbeats have to be on time.
    pub fn slack(&self) -> Span {
        let awake = &self.shards.watch.awake;
        let is_idle = self.next_deadline() > self.clock.now && awake.iter().all(|&shard| shard == DIRECTORY_SHARD);
        let is_idle = is_idle && self.shards.liveness.is_idle(self.clock.now);
        let directory = self.shards.replicas.get(&DIRECTORY_SHARD).filter(|_| is_idle);
        Span(isx_state::limits::TICK.0 * directory.map_or(0, |replica| replica.idle_ticks()))
    }

    /// What this node knows of shards, nodes and services.
    pub fn map(&self) -> &ShardMap {
        &self.map
    }

    /// The node's copies of shards, for status and for checks.
    pub fn replicas(&self) -> impl Iterator<Item = &Replica> {
        self.shards.replicas.values()
    }

    /// Sets [`NodeConfig::turn_bytes`]. The core has no clock within a turn, so only the driver knows when turns take too long.
    pub fn set_turn_bytes(&mut self, bytes: usize) {
        self.config.turn_bytes = bytes;
    }

    /// Committed entries that the last turn had no time to apply.
    pub fn entries_left(&self) -> u64 {
        let waiting = self
            .shards
            .touched
            .iter()
            .filter_map(|shard| self.shards.replicas.get(shard));
        waiting
            .map(|replica| replica.committed().saturating_sub(replica.reached()))
            .sum()
    }

    /// How often this node has compared the copies of a shard from end to end.
    pub fn shards_verified(&self) -> u64 {
        self.counters.get("shards_verified")
    }

    /// How fast copies may leave this node now. Unit: bytes per second.
    pub fn copy_rate(&self) -> u64 {
        self.peers.copies.rate()
    }

    /// What is to be said about this node's disk.
    pub fn disk_findings(&self) -> Vec<String> {
        self.disks.findings(self.shards.led(), &self.peers, self.clock.now)
    }

    /// Whether the log may still lack writes that this node acknowledged: see [`crate::group::recovery`].
    pub fn is_recovering(&self) -> bool {
        self.recovery.is_running()
    }

    /// Findings about an incomplete log and diverged replicas.
    pub fn recovery_findings(&self) -> Vec<String> {
        self.recovery.findings(&self.shards, self.config.node, self.clock.now)
    }

    /// The last log write given out.
    pub fn last_seq(&self) -> LogSeq {
        self.checkpoint.last_write()
    }

    // --- settling ----------------------------------------------------------------------------------------------

    fn settle_replica(
        &mut self,
        replica: &mut Replica,
        seq: LogSeq,
        batch: &mut LogBatch,
        state: &mut dyn State,
        effects: &mut Effects,
    ) -> Result<(), StateError> {
        let mut write = None;
        let result = self.settle_rounds(replica, seq, &mut write, batch, state, effects);
        replica.keep_commit(seq, &mut write);
        batch.shards.extend(write);
        result
    }

    fn settle_rounds(
        &mut self,
        replica: &mut Replica,
        seq: LogSeq,
        write: &mut Option<ShardWrite>,
        batch: &mut LogBatch,
        state: &mut dyn State,
        effects: &mut Effects,
    ) -> Result<(), StateError> {
        let (now, bytes) = (self.clock.now, self.config.turn_bytes / 2);
        let share = self.shards.replay_share(replica, bytes);
        replica.set_apply_bytes(share.unwrap_or(bytes) as u64);
        for round in 0.. {
            let mut failed = Vec::new();
            replica.propose_queued(now, self.clock.wall_ms, &mut failed);
            for (waiting, error) in failed {
                let hint = self.hint_of(replica);
                self.reply(waiting, Response::Error(error), hint, None, effects);
            }
            let committed = replica.take_committed(seq, write, effects);
            replica.note_log_time(now);
            self.answer_out_of_sight(replica, effects);
            let applied = !committed.is_empty();
            for entry in committed {
                self.shards.applied_bytes += entry.data.len().max(1);
                self.apply(replica, &entry, seq, batch, state, effects)?;
                if replica.is_stalled()
                    || replica.blocked().is_some()
                    || self.shards.condemned.contains_key(&replica.shard.id)
                {
                    break;
                }
            }
            if applied {
                self.answer_out_of_sight(replica, effects);
                replica.finish_applying();
            }
            let (map, requests) = (&self.map, &mut self.requests);
            self.watchers
                .wake(replica, applied, map, state, requests, &mut turn!(self, effects))?;
            self.answer_reads(replica, state, effects)?;
            if !replica.has_work() {
                break;
            }
            if round == SETTLE_ROUNDS_MAX || share.is_some() || self.shards.is_turn_over(self.config.turn_bytes) {
                self.shards.touched.insert(replica.shard.id);
                break;
            }
        }
        if let Some(event) = replica.role_change() {
            self.role_changed(replica, event, effects);
        }
        Ok(())
    }

    /// What follows where a replica has another role, or another leader.
    fn role_changed(&mut self, replica: &mut Replica, event: Event, effects: &mut Effects) {
        replica.lead_from(self.clock.now);
        replica.note_leader(self.clock.now);
        self.messages
            .watch_leadership(replica, self.config.close_sessions_after);
        self.review_inboxes(replica, false, effects);
        if let Event::Role {
            shard,
            term,
            leader: Some(leader),
            ..
        } = event
        {
            self.map.learn_leader(shard, term, leader);
        }
        effects.push(Effect::Event(event));
        for read in replica.take_orphaned_reads() {
            reached(Mark::ReadOrphaned);
            let hint = self.hint_of(replica);
            self.reply(
                read.waiting,
                Response::Error(replica::not_leader()),
                hint,
                None,
                effects,
            );
        }
        if replica.is_leader() {
            self.schemas.check(replica.shard.id);
            self.shards.review_level_of(replica.shard.id);
        } else {
            self.watchers
                .dismiss(replica, &self.map, &mut self.requests, &mut turn!(self, effects));
        }
        if replica.is_leader() && replica.shard.id == DIRECTORY_SHARD {
            self.clockwork.report_with_tick();
        }
    }

    /// Answers "outcome unknown" to callers that wait for an entry that a snapshot replaced.
    fn answer_out_of_sight(&mut self, replica: &mut Replica, effects: &mut Effects) {
        for waiting in replica.take_out_of_sight() {
            reached(Mark::WaiterOutOfSight);
            self.reply(waiting, outcome_unknown(waiting.id), None, None, effects);
        }
    }

    // --- answering ---------------------------------------------------------------------------------------------

    /// Answers the waiter, which may be a part of this node.
    pub(super) fn reply(
        &mut self,
        waiting: Waiting,
        response: Response,
        hint: Option<Box<RouteHint>>,
        valid_until: Option<Time>,
        effects: &mut Effects,
    ) {
        self.requests
            .answer(waiting, response, hint, valid_until, &mut turn!(self, effects));
        while let Some((waiter, response)) = self.requests.next_inside() {
            self.answered_inside(waiter, response);
        }
    }

    /// What a part of this node asked for is answered.
    fn answered_inside(&mut self, waiter: Waiter, response: Response) {
        match waiter {
            Waiter::Conductor { token } => self.conductor.answered(token, response),
            Waiter::Unseal { shard, token } => self.shards.seals.answered(shard, token, response),
            Waiter::Dispatch { shard, term } => {
                self.messages.leadership_confirmed(shard, term, false, self.clock.now);
            }
            Waiter::Batch { id, .. } => {
                let (receipts, failed) = match response {
                    Response::Receipts(receipts) => (receipts, false),
                    _ => (Vec::new(), true),
                };
                self.messages
                    .batch_back(id, receipts, failed, &mut self.map, self.clock.now);
            }
            Waiter::Audit { number } => self.requests.trail.reported(number, &response),
            Waiter::Client { .. } | Waiter::Peer { .. } | Waiter::Own => {}
        }
    }

    /// Tells the directory what belongs in the audit trail.
    fn report_audit(&mut self, state: &mut dyn State, effects: &mut Effects) {
        self.requests.trail.counts_deletes = self.levels.progress().active >= isx_protocol::level::BACKUPS;
        let entries = self.requests.trail.report(&mut turn!(self, effects));
        let Some(number) = entries.last().map(|last| last.number) else {
            return;
        };
        let waiting = Waiting {
            waiter: Waiter::Audit { number },
            deadline: self.clock.now + REPORT_EVERY,
            id: RequestId(0),
        };
        // Entries are named by node, time and number: the same report twice changes nothing.
        let id = RequestId(u128::from(self.config.node.0) << 64 | u128::from(number));
        let request = Request::NoteAudit { entries, id };
        self.asked(waiting, Principal::isx(), request, 0, state, effects);
    }

    // --- replicas ----------------------------------------------------------------------------------------------

    /// Puts a replica that was worked on back in its place.
    pub(super) fn put_back(&mut self, replica: Box<Replica>) {
        self.shards.put_back(replica, &self.registry);
    }

    pub(super) fn add_replica(&mut self, meta: ReplicaMeta, id: ReplicaId, orphan: Orphan) {
        self.shards.add_replica(meta, id, orphan, &self.config);
    }

    /// Looks for shards at their first epoch that name this node.
    pub(super) fn note_births(&mut self, shards: &[ShardDescriptor]) {
        self.shards.note_births(shards, &self.map, self.config.node);
    }

    /// A request finds no leader for its shard: a copy that sleeps here does something about it.
    pub(super) fn rouse_for(&mut self, request: &Request) {
        let shard = self.router().replica_for(request);
        if let Some(shard) = shard.filter(|_| self.life.may_vote(self.clock.now)) {
            self.shards.rouse_for(shard, &self.peers, self.clock.now);
        }
    }

    /// Destroys condemned copies where nothing stands in the way.
    pub(super) fn bury_condemned(&mut self, effects: &mut Effects) {
        self.shards
            .condemned
            .retain(|&shard, _| !self.recovery.is_diverged(shard));
        if self.shards.condemned.is_empty() {
            return;
        }
        if !self.shards.unsaved_births.is_empty() {
            reached(Mark::BurialWaitsForBirth);
            // Their parent's log may be one that goes.
            self.checkpoint.hurry();
            return;
        }
        let last_write = self.last_seq();
        for (shard, why) in self.shards.condemned.clone() {
            if let Some(replica) = self.shards.bury(shard, last_write, &mut turn!(self, effects)) {
                self.forget(replica, why, effects);
            }
        }
    }

    /// What is kept of a copy that is destroyed.
    pub(super) fn destroyed_meta(&self, replica: &Replica) -> ReplicaMeta {
        removal::destroyed_meta(replica, self.last_seq())
    }

    /// A copy that is out of `replicas` already: the rest of the node lets go of it.
    pub(super) fn forget(&mut self, mut replica: Box<Replica>, why: &'static str, effects: &mut Effects) {
        let shard = replica.shard.id;
        self.shards.forget(&replica);
        self.review_inboxes(&replica, true, effects);
        // A checkpoint under way has it alive.
        self.checkpoint.leave_out(shard);
        self.watchers
            .dismiss(&replica, &self.map, &mut self.requests, &mut turn!(self, effects));
        // Behind a seal no entry takes effect.
        let is_absorbed = replica.shard.sealed.is_some() && (why == merge::ABSORBED || why == closing::DROPPED);
        let hint = RouteHint::find(&self.map, &replica.shard.range.start);
        let (harmless, unknown) = replica.take_waiting();
        for waiting in harmless {
            let response = Response::Error(replica::not_leader());
            self.reply(waiting, response, hint.clone(), None, effects);
        }
        for waiting in unknown {
            reached(Mark::WriterAtDestroyedReplica);
            let response = match is_absorbed {
                true => Response::Error(replica::not_leader()),
                false => outcome_unknown(waiting.id),
            };
            self.reply(waiting, response, hint.clone(), None, effects);
        }
        let replica = replica.id;
        effects.push(Effect::Event(Event::Destroyed { shard, replica, why }));
    }

    /// Marks a replica as having work for `settle`.
    pub(super) fn touch(&mut self, shard: ShardId) {
        self.shards.touched.insert(shard);
    }

    /// Where requests to this replica's shard should go.
    pub(super) fn hint_of(&self, replica: &Replica) -> Option<Box<RouteHint>> {
        route::hint_of(&self.map, replica)
    }

    /// The hint with an answer of this replica. A client whose request was forwarded learns where the next one belongs: it
    /// would ask in the wrong place for ever, at three times the cost.
    pub(super) fn hint_back(
        &self,
        replica: &Replica,
        waiter: Waiter,
        own: Option<Box<RouteHint>>,
    ) -> Option<Box<RouteHint>> {
        let was_handed_on = matches!(waiter, Waiter::Peer { .. });
        own.or_else(|| was_handed_on.then(|| self.hint_of(replica)).flatten())
    }

    fn answer_to(&self, replica: &Replica, read: &Read, state: &dyn State) -> Result<Answer, StateError> {
        let (response, own) = self.serve_read(replica, &read.request, state)?;
        Ok((response, self.hint_back(replica, read.waiting.waiter, own)))
    }

    /// Who waits for an answer, and for how long at most.
    fn waits(&self, waiter: Waiter, timeout_ms: u32) -> Waiting {
        Waiting {
            waiter,
            deadline: self.clock.now + Span::millis(u64::from(timeout_ms.clamp(1, REQUEST_TIMEOUT_MS_MAX))),
            id: RequestId(0),
        }
    }

    // --- time --------------------------------------------------------------------------------------------------

    /// `Input::Ticked`: what every part does when time has passed, one after another.
    pub(super) fn ticked(&mut self, effects: &mut Effects) {
        let now = self.clock.now;
        let ticks = self.clockwork.take_ticks(now);
        if ticks == 0 {
            return;
        }
        self.shards.tick_liveness(ticks, &self.peers, &mut turn!(self, effects));
        self.shards.tick(ticks, &self.disks, &self.peers, &turn!(self, effects));
        self.tend_disk(effects);
        let turn = &mut turn!(self, effects);
        for peer in self.peers.tend(self.life.started(), &self.map, turn) {
            self.shards.wake_followers_of(peer, &self.peers, turn);
            // A leader that has lost its quorum must send its watchers away.
            self.shards.wake_in_turn(self.watchers.shards());
        }
        self.recovery.tick(&mut self.shards, &self.map, &self.peers, turn);
        self.shards.tend_sleep_queue(&self.peers, self.life.may_vote(now), turn);
        if self.clockwork.begins_report(now) {
            self.tend_with_report(effects);
        }
        self.tend_levels();
        self.end_holds(None);
        self.shards.tend_births(&self.map, &mut turn!(self, effects));
        self.messages.tick(&mut self.shards, &mut self.map, now);
        let (shards, requests) = (&mut self.shards, &mut self.requests);
        self.integrity
            .tend_passes(self.peers.silent(), shards, requests, &mut turn!(self, effects));
        self.requests.tick();
        if is_due(&mut self.clockwork.last_expiry, EXPIRE_EVERY, now) {
            self.expire(effects);
            self.watchers
                .expire(&self.shards, &mut self.requests, &mut turn!(self, effects));
        }
        let counted = now.since(self.clockwork.last_count);
        if is_due(&mut self.clockwork.last_count, COUNT_EVERY, now) {
            self.shards.count_requests(counted);
            self.messages.count(&self.counters, counted.as_millis(), now);
        }
        if self.life.is_stopping() {
            self.shards.hand_over_all(&self.peers.alive(now), now);
        }
    }

    /// What is done as often as the others hear how this node is.
    fn tend_with_report(&mut self, effects: &mut Effects) {
        let now = self.clock.now;
        self.peers.copies.tend(self.wanted_copies(), now);
        self.announce_workers(effects);
        self.report(effects);
        self.tend_directory(effects);
        self.schemas.tend(&self.map, &mut self.shards, now);
        let told = self.registry.told();
        self.shards.find_condemned(told, &self.map);
        self.shards.unload_abandoned(told);
        self.bury_condemned(effects);
        self.integrity
            .begin_passes(self.peers.silent(), &self.shards, &turn!(self, effects));
        self.tend_ailing(effects);
        let alive = self.peers.alive(now);
        blocked::hand_over(&mut self.shards, &alive, &self.peers, now);
        self.watchers.share(self.config.memory.changes(), &mut self.shards);
        let is_alive = |node| node == self.config.node || alive.contains(&node);
        self.shards.trim_tails(self.config.memory.log_tails(), is_alive);
        self.requests.trail.is_due = true;
    }

    /// What the directory's leader does by itself: founds the cluster, and says how this node is.
    fn tend_directory(&mut self, effects: &mut Effects) {
        let Some(directory) = self.directory.as_ref().filter(|_| self.shards.lead_directory()) else {
            return;
        };
        if !directory.map.nodes.is_empty() {
            let news = self.shards.news(&self.registry, self.checkpoint.persisted());
            return self
                .registrar
                .report_own(directory, news, &mut self.shards, &mut turn!(self, effects));
        }
        // A directory that is replaying its log also looks empty, and its cluster must keep its level.
        if self.levels.for_new_cluster() > isx_protocol::level::BASE && !self.knows_whole_directory() {
            return self.clockwork.report_with_tick();
        }
        let (services, shards) = self.config.founding();
        let found = DirectoryCommand::Found {
            nodes: self.config.founders.clone(),
            services,
            shards,
        };
        self.registrar.propose(0, found, &mut self.shards, self.clock.now);
        self.propose_first_level();
    }

    /// Looks at this node's disk, and hands over what others can lead better.
    fn tend_disk(&mut self, effects: &mut Effects) {
        let now = self.clock.now;
        if self.disks.tend(&mut turn!(self, effects)) {
            self.conductor.disks_changed();
            self.clockwork.report_at_once();
        }
        if self.disks.wants_probe(now) {
            let turn = &mut turn!(self, effects);
            self.checkpoint.write(LogBatch::default(), &mut self.disks, turn);
        }
        if self.life.is_stopping() || !self.disks.is_hand_over_due(now) {
            return;
        }
        self.shards.take_back_offers(&self.disks);
        if !self.disks.health(now).is_well() {
            let successors = self.disks.successors(&self.peers, now);
            // Idle shards stay: no request waits for them, and they wake as leaders that are looked at here.
            let led = self
                .shards
                .watch
                .active()
                .filter(|shard| self.shards.watch.led.contains(shard));
            let led = led.copied().collect();
            self.shards.hand_over(led, &successors, now);
        }
    }

    /// Answers requests that have waited for too long.
    fn expire(&mut self, effects: &mut Effects) {
        let now = self.clock.now;
        let (mut harmless, mut unknown) = self.shards.take_expired(now);
        for forwarded in self.requests.unanswered(now) {
            if forwarded.may_change {
                unknown.push(forwarded.waiting)
            } else {
                let heard = self.peers.heard_at(forwarded.to);
                let is_alive = heard.is_some_and(|heard| now.since(heard) <= PEER_SILENT_AFTER);
                harmless.push((forwarded.waiting, is_alive));
            }
        }
        for (waiting, is_there) in harmless {
            // Who is there and did not get to it has too much to do; that is not for want of a leader.
            let mut error = match is_there {
                true => WireError::new(Code::Busy, "the shard's leader did not get to the request in time"),
                false => WireError::new(Code::NoLeader, "no leader confirmed the request in time"),
            };
            error.retry_after_ms = SHARE_RETRY_MS;
            self.reply(waiting, Response::Error(error), None, None, effects);
        }
        for waiting in unknown {
            self.reply(waiting, outcome_unknown(waiting.id), None, None, effects);
        }
        self.shards.stash.retain(|(since, _, _)| now.since(*since) < STASH_FOR);
        self.registrar.expire(now);
    }

    /// Begins a checkpoint if one is due. What is kept of the other nodes goes with it.
    pub(super) fn maybe_checkpoint(&mut self, state: &mut dyn State, effects: &mut Effects) {
        let turn = &mut turn!(self, effects);
        if self.recovery.is_unsaved() || self.levels.is_unsaved() || self.access.is_unsaved() {
            self.checkpoint.hurry();
        }
        if self.checkpoint.begins(turn) {
            let directory = self.registry.directory_shard(self.shards.own_directory()).cloned();
            let has_kept = self.peers.standings.keep(&self.map, directory, state)
                | self.recovery.save(state)
                | self.levels.save(state)
                | self.access.save(state);
            self.checkpoint.run(has_kept, &mut self.shards, &mut self.disks, turn);
            // In release builds too: a checkpoint looks at every replica anyway, and must not save a state that is broken.
            assert_eq!(self.check(), Ok(()), "on {}", self.config.node);
            assert_eq!(self.directory.as_ref().map_or(Ok(()), Directory::check_tables), Ok(()));
        }
    }

    /// Stops the node at once.
    pub(super) fn halt(&mut self, reason: String, effects: &mut Effects) {
        self.life.halt(reason, &mut turn!(self, effects));
    }
}

/// Times in one turn that messages are sent and what comes of it on this node is settled.
const DISPATCH_ROUNDS_MAX: usize = 3;
const SETTLE_ROUNDS_MAX: u32 = 16;
/// How often a release build checks the replicas that have work. Unit: log writes.
const REPLICAS_CHECKED_EVERY: u64 = 8;
const REQUEST_TIMEOUT_MS_MAX: u32 = 60_000;
// A copy of a request may arrive as late as that, and must find out what the first one did.
const _: () = assert!((REQUEST_TIMEOUT_MS_MAX as u64) < REQUEST_DEDUP.as_millis());
// A watcher that waits for changes is answered before its time is up.
const _: () = assert!(CHANGES_WAIT_MS_MAX < REQUEST_TIMEOUT_MS_MAX);
