//! One node. It routes each input to the shard group or the control plane, and fixes the order of their work in a round.
//!
//! `step` takes in what happened and only notes it: a command is queued, a Raft message is stepped. `settle` then does for
//! all replicas that have work the expensive steps, once per round: entries, log write, applying, messages, answers.
mod peer_messages;
mod queries;

use crate::cluster::disk::Room;
pub use crate::config::{Hibernation, NodeConfig};
use crate::control::Control;
pub use crate::control::conductor::{PlanJob, Planned};
use crate::effect::Effects;
use crate::group::ShardGroup;
use crate::input::Input;
use crate::turn::turn;
use crate::waiting::Waiter;
use isx_protocol::id::DIRECTORY_SHARD;
pub use isx_state::founding::ServiceConfig;
use isx_state::rows::{State, StateError};
use isx_state::stored::Recovered;
use isx_state::time::Clock;

/// One node as a pure function over time.
pub struct Node {
    pub(crate) group: ShardGroup,
    pub(crate) control: Control,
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
        let mut group = ShardGroup::new(config, recovered, clock, state, effects)?;
        group.renew_links();
        Ok(Self {
            group,
            control: Control::default(),
        })
    }

    /// Records whether the store's open files have left the data directory. It takes effect with the next `Input::DiskSpace`.
    pub fn set_files_lost(&mut self, are_lost: bool) {
        self.group.cluster.disks.has_lost_files = are_lost;
    }

    /// Takes in one thing that happened. Follow one or more steps with one `settle`.
    ///
    /// Read `clock` after the input has arrived. With an earlier reading, an expired lease could count as valid.
    pub fn step(&mut self, clock: Clock, input: Input, state: &mut dyn State, effects: &mut Effects) {
        let group = &mut self.group;
        if group.cluster.life.is_over() {
            return;
        }
        group.clock = clock;
        match input {
            Input::Ticked => {
                if clock.now >= group.cluster.clockwork.next_tick() {
                    group.recount(state, effects);
                    group.clean_up(state, effects);
                    group.tend_handlers(state, effects);
                }
                self.ticked(effects);
                let group = &mut self.group;
                self.control.conduct(group, state, effects);
                group.tend_seals(state, effects);
            }
            Input::Greeted { hello } => {
                let turn = &mut turn!(group, effects);
                group.cluster.peers.standings.greeted(&hello, &group.cluster.map, turn);
                if group.cluster.peers.standings.is_unsaved(hello.node) {
                    group.checkpoint.hurry();
                }
            }
            Input::PeerLevel { peer, level } => group.cluster.levels.greeted(peer, level),
            Input::PeerPersisted { peer, seq } => group.cluster.peers.standings.persisted(peer, seq),
            Input::Received { from, .. } | Input::SnapshotReceived { from, .. }
                if let Some(why) = group.cluster.peers.standings.turned_away(from, &group.cluster.map) =>
            {
                group.drop_message(from, why, effects);
            }
            Input::Received { from, messages } => {
                group.heard_from(from, effects);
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
                let waiting = group.waits(Waiter::Client { session, tag, bytes }, timeout_ms);
                group.asked(waiting, principal, request, 0, state, effects);
            }
            Input::Persisted { seq } => {
                group.checkpoint.synced(seq);
                group.cluster.disks.synced(group.clock.now, seq);
                group.shards.synced(seq, &mut turn!(group, effects));
            }
            Input::Checkpointed => {
                group.shards.checkpointed(group.checkpoint.ended());
                group.cluster.peers.standings.checkpointed();
                if group.cluster.levels.checkpointed() {
                    group.cluster.clockwork.report_with_tick();
                }
            }
            Input::Installed { shard } => {
                group.shards.installed(shard, &mut turn!(group, effects));
                if shard == DIRECTORY_SHARD
                    && let Err(error) = group.load_directory(state, effects)
                {
                    group.halt(format!("reading the directory: {error}"), effects);
                }
            }
            Input::SnapshotReceived { from, .. } if group.is_unproven(from) => {
                group.drop_message(from, "from a node whose store is not known here yet", effects);
            }
            Input::SnapshotReceived { from, raft, copy } => {
                group.heard_from(from, effects);
                group.snapshot_received(from, *raft, copy, state, effects);
            }
            Input::SnapshotProgress {
                to,
                shard,
                attempt,
                bytes,
            } => {
                group
                    .shards
                    .snapshot_progress(shard, to, attempt, bytes, group.clock.now);
            }
            Input::SnapshotSent {
                to,
                shard,
                attempt,
                delivered,
            } => {
                group
                    .shards
                    .snapshot_sent(shard, to, attempt, delivered, group.clock.now);
            }
            Input::Connected { peer, up: true }
                if group.cluster.peers.standings.is_refused(peer, &group.cluster.map) => {}
            Input::Connected { peer, up } => group.connection(peer, up, effects),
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
                if group.cluster.disks.room_told(room, &mut turn!(group, effects)) {
                    self.control.conductor.fitness_changed();
                    group.cluster.clockwork.report_at_once();
                }
            }
            Input::Noted {
                principal,
                call,
                about,
                error,
            } => group
                .requests
                .trail
                .note(&principal, call, about, error, &mut turn!(group, effects)),
            Input::Finding { code, what } => group.requests.trail.note_finding(code, what, &turn!(group, effects)),
            Input::Hashed { shard, index, sum } => group.hashed(shard, index, sum, effects),
            Input::Damaged { shard, row } => group.row_damaged(shard, &row, effects),
            Input::StopAsked => {
                group.cluster.life.stop(clock.now);
                group
                    .shards
                    .hand_over_all(&group.cluster.peers.alive(clock.now), clock.now);
            }
        }
    }

    /// Turns what the steps since the last call left to do into effects: proposals into log entries, Raft's readies
    /// into writes and messages, committed entries into rows and answers. The driver then takes all effects, in
    /// order, before it steps again.
    pub fn settle(&mut self, clock: Clock, state: &mut dyn State, effects: &mut Effects) {
        let group = &mut self.group;
        group.clock = clock;
        (group.shards.spent, group.shards.spent_before_last) = (0, 0);
        group.shards.count_replays();
        group.shards.touched.append(&mut group.requests.begin_turn());
        if let Err(error) = group.heed_skips(state, effects) {
            return group.halt(error.to_string(), effects);
        }
        group.report_audit(state, effects);
        group.limit_journals(state, effects);
        group.settle_replicas(state, effects);
        if self.control.hurry_merges(group, state, effects) {
            group.settle_replicas(state, effects);
        }
        if self.control.hurry_rebuilds(group, state, effects) {
            group.settle_replicas(state, effects);
        }
        if group.ask_waiting(state, effects) {
            group.settle_replicas(state, effects);
        }
        if group.requests.has_confirmed() && !group.cluster.life.is_over() {
            self.control.ask_confirmed(group, state, effects);
        }
        // What this node sends itself is applied in the same turn, where that can be.
        for _ in 0..DISPATCH_ROUNDS_MAX {
            match group.dispatch(state, effects) {
                Ok(true) => group.settle_replicas(state, effects),
                Ok(false) => break,
                Err(error) => return group.halt(format!("messages to be sent: {error}"), effects),
            }
            if group.shards.is_turn_over(group.config.turn_work) {
                break;
            }
        }
        group.shards.behind = group.shards.touched.len();
        if group.cluster.life.is_over() {
            return;
        }
        group.serve_workers(state, effects);
        group.bury_condemned(effects);
        if group.cluster.clockwork.is_report_wanted() {
            self.control.report(group, effects);
        }
        // Last, and only here: snapshots and checkpoints speak of the rows as they are when the driver takes the effects,
        // so nothing may be applied behind them.
        group.take_cuts(state, effects);
        group
            .shards
            .start_snapshots(&group.cluster.registry, &mut turn!(group, effects));
        let turn = &mut turn!(group, effects);
        group.shards.put_to_sleep(
            &|shard| group.messages.are_pending(shard),
            &group.cluster.peers,
            &group.cluster.registry,
            turn,
        );
        group.maybe_checkpoint(state, effects);
        group.send_lookups(effects);
        group.stamp_messages(effects);
        group.cluster.peers.hold_unconnected(clock.now, effects);
        let is_done = || group.shards.are_handed_over(&group.cluster.peers.alive(clock.now));
        group.cluster.life.end(is_done, &mut turn!(group, effects));
        // A check looks at all that the node knows: behind one log write in eight, which is a fifth of the time of a simulation less.
        if cfg!(debug_assertions) && group.checkpoint.next_write().0.is_multiple_of(8) {
            assert_eq!(group.check(), Ok(()), "on {}", group.config.node);
        }
    }

    /// `Input::Ticked`: what every part does when time has passed, one after another.
    fn ticked(&mut self, effects: &mut Effects) {
        let group = &mut self.group;
        let now = group.clock.now;
        let ticks = group.cluster.clockwork.take_ticks(now);
        if ticks == 0 {
            return;
        }
        group
            .shards
            .tick_liveness(ticks, &group.cluster.peers, &mut turn!(group, effects));
        group.shards.tick(
            ticks,
            &group.cluster.disks,
            &group.cluster.peers,
            &turn!(group, effects),
        );
        if group.cluster.disks.tend(&mut turn!(group, effects)) {
            self.control.conductor.fitness_changed();
            group.cluster.clockwork.report_at_once();
        }
        group.tend_disk(effects);
        group.tend_peers(effects);
        if group.cluster.peers.copies.follow(group.wanted_copies()) {
            group.cluster.clockwork.report_at_once();
        }
        if group.cluster.clockwork.begins_report(now) {
            group.measure_writes();
            if group.find_broken_links() {
                self.control.conductor.fitness_changed();
            }
            group.announce_workers(effects);
            group.relay_workers(effects);
            self.control.report(group, effects);
            self.control.tend_directory(group, effects);
            group.tend_replicas(effects);
        }
        self.control.tend_levels(group);
        group.tend_work(effects);
        self.control.registrar.expire(now);
    }
}

/// Times in one turn that messages are sent and what comes of it on this node is settled.
const DISPATCH_ROUNDS_MAX: usize = 3;
