//! The options of a run, and its report.
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use crate::check::{SickReport, Violation};
use crate::disk::Engine;
use crate::fault::{Fault, Plan};
use crate::window::{Step, Window};
use isx_protocol::id::{ReplicaId, ShardId};
use isx_state::marks::Reached;
use isx_state::time::{Span, Time};

/// What a run is like.
#[derive(Debug, Clone)]
pub struct Options {
    /// Everything that is drawn follows from it.
    pub seed: u64,
    /// Nodes; drawn from 3 and 5 where 0.
    pub nodes: usize,
    /// Lanes of each node. In every third seed, the hosts later give up the last one.
    pub lanes: u32,
    /// First shards of each of the two services; drawn from 1 to 3 where 0.
    pub shards: usize,
    /// What the files are made of; drawn where `None`.
    pub engine: Option<Engine>,
    /// Faults; drawn where `None`.
    pub plan: Option<Plan>,
    /// How long things go wrong.
    pub span: Span,
    /// Two clients follow all changes.
    pub follows: bool,
    /// Nodes compare and scrub their replicas every few seconds, which keeps shards awake.
    pub compares: bool,
    /// A damaged or diverged replica does not fail the run by itself.
    pub allows_damage: bool,
    /// Entities have schemas, and clients put combined objects.
    pub families: bool,
    /// What is refused in them is parked, and clients do something about it.
    pub parks: bool,
    /// Some of their fields have indexes.
    pub indexes: bool,
    /// Clients transfer money between accounts.
    pub bank: bool,
    /// Clients call handlers, and workers run them.
    pub handlers: bool,
    /// Beside the handlers, the other service is a workflow.
    pub workflows: bool,
    /// A service comes and goes.
    pub visits: bool,
    /// Some clients send each write several times, through any nodes, and lose answers; nodes take few requests at a time, and
    /// lose answers that they hand back to one another.
    pub hedges: bool,
    /// Two more operators order small things and ask for them back.
    pub orders: bool,
    /// Operators hardly pause, and other clients do: many operations in a cheap run.
    pub hurries: bool,
    /// The services that the cluster begins with are hashed.
    pub hashed: bool,
    /// The cluster starts at this feature level and is upgraded.
    pub upgrades_from: Option<u32>,
    /// Backups are taken during the run, and the last one is restored into another cluster.
    pub backs_up: bool,
    /// A collector follows the run, and the cut of a random time is restored into another cluster.
    pub collects: bool,
    /// The run ends with the loss of two of its five nodes, and a recovery in place.
    pub recovers: bool,
    /// Services reclaim their deleted entities after a second.
    pub reclaims: bool,
    /// An operator changes the entities of another service with jobs.
    pub jobs: bool,
    /// Services keep history, and those who follow changes ask for every version.
    pub retains: Option<super::Retains>,
    /// Print every line to standard error.
    pub print: bool,
}

impl Options {
    /// The usual run of a seed.
    pub fn new(seed: u64) -> Self {
        Self {
            seed,
            nodes: 0,
            lanes: 1,
            shards: 0,
            engine: None,
            plan: None,
            span: Span::secs(60),
            follows: true,
            compares: true,
            allows_damage: false,
            families: false,
            parks: false,
            indexes: false,
            bank: false,
            handlers: false,
            workflows: false,
            visits: false,
            hedges: false,
            orders: false,
            hurries: false,
            hashed: false,
            upgrades_from: None,
            backs_up: false,
            collects: false,
            recovers: false,
            reclaims: false,
            jobs: false,
            retains: None,
            print: false,
        }
    }

    /// The plan that is given, or the one that the seed draws.
    pub fn faults(&self) -> Plan {
        self.plan
            .clone()
            .unwrap_or_else(|| Plan::drawn(super::stream(self.seed, 1)))
    }
}

/// What a run came to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Report {
    /// Its seed.
    pub seed: u64,
    /// Hash over all that happened.
    pub hash: u64,
    /// Things that happened.
    pub events: u64,
    /// Virtual time at the end.
    pub ended: Time,
    /// How much of it everything stood still.
    pub leapt: Span,
    /// Requests by outcome: answered, refused or failed, unknown.
    pub outcomes: [usize; 3],
    /// Faults that struck.
    pub faults: u64,
    /// Shards at the end, the directory included.
    pub shards: usize,
    /// Snapshots that were installed.
    pub snapshots: u64,
    /// Chunks of snapshots that were sent, and that the receiver had from before.
    pub chunks: [u64; 2],
    /// Elections won.
    pub elections: u64,
    /// Changes of replicas, seals, merges, unseals, destroyed copies.
    pub operations: [usize; 5],
    /// Messages between entities.
    pub messages: u64,
    /// Combined objects with children.
    pub combined: u64,
    /// Messages that were parked, sent again, given up.
    pub parked: [u64; 3],
    /// Entries of indexes at the end.
    pub entries: u64,
    /// Copies that were quarantined.
    pub quarantined: usize,
    /// Comparisons of a shard's copies from end to end.
    pub verified: u64,
    /// Changes that those who follow them were told.
    pub followed: u64,
    /// Of these, how many stood for several that the shard did not remember.
    pub resynced: u64,
    /// Tentative operations: confirmed, declined, cancelled, expired.
    pub tentative: [u64; 4],
    /// What was served while something was half broken.
    pub sick: SickReport,
    /// Whether a machine was lost for good.
    pub lost: bool,
    /// How often one with an empty disk was turned away.
    pub turned_away: u64,
    /// How often a bare majority served while the other nodes were dead.
    pub quorums: u64,
    /// Recoveries that an operator had to end with `isxd accept-loss`, because they waited for the lost machine.
    pub accepted_losses: u64,
    /// Shards that a second loss left without a majority.
    pub stopped_shards: u64,
    /// How often a service was dropped.
    pub dropped: u64,
    /// Writes that were asked for several times: done, not done, not known.
    pub hedged: [u64; 3],
    /// Rare branches that nodes reached.
    pub marks: Reached,
    /// Replicas outside lane 0 at the end, lanes that have left, and lanes that were lost with replicas.
    pub lanes: [usize; 3],
    /// The faults that struck a host with replicas outside lane 0.
    pub lane_faults: BTreeMap<Fault, u64>,
    /// Frames that nodes sent each other.
    pub frames: u64,
    /// Complete backups, the pending messages in them, and cuts that failed.
    pub backups: [u64; 3],
    /// Checked cuts of a continuous backup, the pending messages in them, and resumed collectors.
    pub cuts: [u64; 3],
    /// Of a recovery in place: replaced shards, lost writes, and pairs in doubt, with lost effects, lost causes and lost reservations.
    pub recovered: [u64; 6],
    /// Checks of a retained version that found it, and those that found it expired.
    pub retained: [u64; 2],
    /// Committed runs of handlers, callbacks, timers, skipped messages, and chains of more than 16 messages.
    pub handled: [u64; 5],
    /// Completed runs of the workflow, restarts, results of children, and signals.
    pub runs: [u64; 4],
    /// What happened while an upgrade was being finalized.
    pub while_finalizing: BTreeSet<&'static str>,
    /// How often a process died in each crash window.
    pub windows: BTreeMap<Window, u64>,
    /// Steps in which two processes died, the second while the first was down.
    pub pairs: BTreeSet<(Step, Step)>,
    /// Faults that took effect: they met a running process, a row or a commit.
    pub struck: BTreeMap<Fault, u64>,
}

impl Report {
    /// Virtual time without leaps, and without the hour for which some runs switch all machines off at their end.
    pub fn busy(&self) -> Span {
        Span((self.ended.0 - self.leapt.0) % Span::secs(3_600).0)
    }
}

/// A run that broke a promise.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Failure {
    /// Its seed.
    pub seed: u64,
    /// When, in virtual time.
    pub at: Time,
    /// Which promise, and how.
    pub violation: Violation,
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "seed {} broke {} at {} s\n{}",
            self.seed, self.violation.property, self.at, self.violation.text
        )
    }
}

/// What is counted while a run lasts.
#[derive(Debug, Default)]
pub(super) struct Counts {
    pub lane_faults: BTreeMap<Fault, u64>,
    pub lost_lanes: usize,
    pub faults: u64,
    pub accepted_losses: u64,
    pub stopped_shards: u64,
    pub snapshots: u64,
    /// Chunks that were sent, and that the receiver had.
    pub chunks: [u64; 2],
    pub elections: u64,
    /// Changes of replicas, seals, merges, unseals, destroyed copies.
    pub operations: [BTreeSet<(ShardId, u64)>; 5],
    pub quarantined: BTreeSet<(ShardId, ReplicaId)>,

    /// How often one with an empty disk was turned away.
    pub turned_away: u64,
    /// How often a bare majority served while the other nodes were dead.
    pub quorums: u64,
    /// How often a process died in each crash window.
    pub windows: BTreeMap<Window, u64>,
    /// Steps in which two processes died, the second while the first was down.
    pub pairs: BTreeSet<(Step, Step)>,
    /// Faults that took effect: they met a running process, a row or a commit.
    pub struck: BTreeMap<Fault, u64>,
}

impl Counts {
    pub fn took_effect(&mut self, fault: Fault) {
        *self.struck.entry(fault).or_default() += 1;
    }
}
