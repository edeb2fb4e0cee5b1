//! One checker per property, named after it. They watch what the drivers see of the cores (views of replicas, log
//! writes, rows) and what clients were told; none of them trusts a core's own opinion of whether all is well.
//!
//! | property | checked in |
//! |---|---|
//! | S1 LIN | `lin.rs`, `hedged.rs` |
//! | S2 NOFAIL | `no_fail.rs`, `hedged.rs` |
//! | S3 ONCE | `once.rs` (requests), `mail.rs` (messages), `work.rs` (handlers and timers), `runs.rs` (workflows) |
//! | S3 LEDGER | `ledger.rs`, `bank.rs` |
//! | S4 WHOLE | `mail.rs`, `parking.rs`, `family.rs`, `indexes.rs`, `work.rs` |
//! | S5 COVER | `cover.rs` |
//! | S6 LEAD | `lead.rs` |
//! | S7 LOG | `log.rs` |
//! | S8 SAME | `same.rs` |
//! | S9 VER | `versions.rs` |
//! | S11 CMD | `operators.rs`, `commands.rs` |
//! | S12 REPL | `voters.rs` |
//! | S13 STOP | `world/storage.rs`, where disks fail |
//! | S14 TRUE | `rot.rs` |
//! | S15 AUTH | `world/forgery.rs` |
//! | S16 CALM | `client/`: an answer does not fit its request |
//! | S17 WATCH | `watch.rs` |
//! | S18 LEASE | `lease.rs` |
//! | S19 TOLD | `told.rs` |
//! | S20 STILL | `still.rs` |
//! | S21 FRESH | `operators.rs` |
//! | S22 SHOWN | `world/views.rs`, `world/cluster_views.rs`, `world/inboxes.rs` |
//! | S24 PAST | `past.rs` |
//! | S25 JOB | `../world/jobs.rs` |
//! | L1 BACK | `world/ending.rs` |
//! | L2 DRAIN | `drain.rs` |
//! | L3 DONE | `done.rs`, `dropped.rs` |
//! | L4 SERVE | `serve.rs` |
//! | L6 TURN | `turn.rs` |
//! | L7 CORE | `world/quorum.rs` |
//! | L8 WHY | `why.rs` |
use std::fmt;

use isx_core::node::Node;
use isx_protocol::id::ReplicaId;
use isx_protocol::shard_map::ShardDescriptor;

mod bank;
mod commands;
mod cover;
mod done;
mod drain;
mod dropped;
mod family;
mod hedged;
mod history;
mod indexes;
mod judges;
mod lead;
mod lease;
mod ledger;
mod lin;
mod log;
mod mail;
mod no_fail;
mod once;
mod operators;
mod parking;
mod past;
mod recovered;
mod rot;
mod runs;
mod same;
mod serve;
mod stamps;
mod still;
#[cfg(test)]
mod tests;
mod told;
mod turn;
mod versions;
mod voters;
mod watch;
mod why;
mod work;

pub(crate) use bank::judge_bank;
pub use commands::Commands;
pub use cover::Cover;
pub(crate) use done::{half_done, laggard};
pub(crate) use drain::rows_left;
pub(crate) use dropped::remains;
pub use family::Family;
pub use hedged::judge_hedged;
pub use history::{Asked, Outcome, Record, judge_history};
pub(crate) use indexes::{index_entries, settled_schemas};
pub use judges::Judges;
pub use lead::Lead;
pub use lease::{Promises, judge_answer, judge_leases};
pub use ledger::Ledger;
pub use lin::{Moment, What};
pub use log::Log;
pub use mail::Mail;
pub use once::Once;
pub use operators::Operators;
pub use parking::{Name, Parking};
pub use past::{Past, Tapped};
pub(crate) use recovered::Recovered;
pub(crate) use rot::{ailing, scan_error};
pub use runs::Runs;
pub use same::Same;
pub(crate) use serve::judge_findings;
pub use serve::{Judged, SickReport};
pub use stamps::judge_stamps;
pub use still::Still;
pub use turn::judge_turn;
pub use voters::Voters;
pub use watch::Watcher;
pub use why::Why;
pub use work::{Job, Verdict, Via, Work};

/// What isx promises, by the short names of its fault list.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Property {
    /// Every entity is linearizable.
    Lin,
    /// What was answered `fail` is never seen, nor what no client wrote.
    NoFail,
    /// A request id has one effect and one answer.
    Once,
    /// A holder never gives more than it has, its sums are right, nothing ends before its time, and both sides agree.
    Ledger,
    /// What belongs together happens together: a change and its messages, a message's effect and its mark.
    Whole,
    /// The shards partition the key space.
    Cover,
    /// One leader per shard and term.
    Lead,
    /// Nothing durable is forgotten, nothing committed replaced.
    Log,
    /// Replicas of a shard at one applied index hold the same rows.
    Same,
    /// Versions of an entity never repeat or go back.
    Ver,
    /// No command leaves a shard without a live, caught-up quorum, and no member's copy is destroyed.
    Repl,
    /// A node stops when its disk fails, and only then.
    Stop,
    /// Damaged rows are never returned, and are made good again.
    True,
    /// Nothing that arrives makes a node panic or answer nonsense.
    Calm,
    /// A watcher that follows changes misses none without being told, and sees none go back.
    Watch,
    /// While a leader may answer reads by its lease, its shard has no later leader.
    Lease,
    /// What a node tells others of its disk is there.
    Told,
    /// What has been stopped does not change, and what becomes of it knows that.
    Still,
    /// An answer of the directory shows all that was acknowledged before its request arrived.
    Fresh,
    /// Freezes, plans and commands take effect as they were ordered, or not at all.
    Order,
    /// A request that its sender may not make is refused, and has no effect.
    Rights,
    /// Each view of the product shows what the checkers have recorded.
    Shown,
    /// Nothing of a higher feature level is used before it is safe.
    Level,
    /// Retained versions equal what was written, and none goes before its time.
    Past,
    /// A job changes each entity once, and an undo takes that back.
    Job,
    /// A bare majority of the nodes serves within a bound, while the others stay dead.
    Core,
    /// Every shard serves within a bound once the faults end.
    Back,
    /// Every message is applied within a bound once the faults end, and no row of a finished pair is left.
    Drain,
    /// Every replica catches up once the faults end, and nothing is left half done.
    CatchUp,
    /// While a machine is half broken, or all are far apart, every shard serves reads and writes within a bound.
    Serve,
    /// A node applies a bounded part of its logs in one round.
    Turn,
    /// Whatever waits has a registered reason.
    Why,
}

impl fmt::Display for Property {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Property::Lin => "S1 LIN",
            Property::NoFail => "S2 NOFAIL",
            Property::Once => "S3 ONCE",
            Property::Ledger => "S3 LEDGER",
            Property::Whole => "S4 WHOLE",
            Property::Cover => "S5 COVER",
            Property::Lead => "S6 LEAD",
            Property::Log => "S7 LOG",
            Property::Level => "S23 LEVEL",
            Property::Past => "S24 PAST",
            Property::Job => "S25 JOB",
            Property::Same => "S8 SAME",
            Property::Ver => "S9 VER",
            Property::Repl => "S12 REPL",
            Property::Stop => "S13 STOP",
            Property::True => "S14 TRUE",
            Property::Calm => "S16 CALM",
            Property::Watch => "S17 WATCH",
            Property::Lease => "S18 LEASE",
            Property::Told => "S19 TOLD",
            Property::Still => "S20 STILL",
            Property::Fresh => "S21 FRESH",
            Property::Order => "S11 CMD",
            Property::Rights => "S15 AUTH",
            Property::Shown => "S22 SHOWN",
            Property::Core => "L7 CORE",
            Property::Back => "L1 BACK",
            Property::Drain => "L2 DRAIN",
            Property::CatchUp => "L3 DONE",
            Property::Serve => "L4 SERVE",
            Property::Turn => "L6 TURN",
            Property::Why => "L8 WHY",
        })
    }
}

/// A promise that was broken.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    /// Which.
    pub property: Property,
    /// How.
    pub text: String,
}

impl Violation {
    /// A violation with its story.
    pub fn new(property: Property, text: impl Into<String>) -> Self {
        Self {
            property,
            text: text.into(),
        }
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.property, self.text)
    }
}

/// A replica as the checkers see it.
pub struct Replica<'a> {
    /// Range, epoch, members, as applied.
    pub shard: &'a ShardDescriptor,
    /// Which copy.
    pub id: ReplicaId,
    /// Raft term.
    pub term: u64,
    /// Whom it voted for in that term; 0 if it has not voted.
    pub vote: u64,
    /// Whether it leads.
    pub is_leader: bool,
    /// Committed index.
    pub committed: u64,
    /// Applied index.
    pub applied: u64,
    /// First index still in the log.
    pub first_index: u64,
    /// Last index in the log.
    pub last_index: u64,
    /// Term of the entry at an index, where the log still has it.
    pub term_at: &'a dyn Fn(u64) -> Option<u64>,
}

impl Replica<'_> {
    /// Whatever a replica does changes one of these.
    fn figures(&self) -> [u64; 9] {
        [
            self.shard.id.0,
            self.shard.epoch.0,
            self.id.0,
            self.term,
            self.vote,
            self.is_leader.into(),
            self.committed,
            self.applied,
            self.last_index,
        ]
    }
}

/// Shows each replica of a node to a checker.
pub(crate) fn replicas(node: &Node, mut see: impl FnMut(&Replica<'_>)) {
    for replica in node.replicas() {
        see(&Replica {
            shard: &replica.shard,
            id: replica.id,
            term: replica.term(),
            vote: replica.vote(),
            is_leader: replica.is_leader(),
            committed: replica.committed(),
            applied: replica.applied(),
            first_index: replica.log().first(),
            last_index: replica.last_index(),
            term_at: &|index| replica.term_at(index),
        });
    }
}
