//! What an operator asks of the directory's leader beyond operations: plans, rules, marks of shards, the router's settings.
//!
//! What is kept of it ([`Policy`]) travels with the map, so that every node and client follows it within seconds.
use serde::{Deserialize, Serialize};

use crate::id::{NodeId, OpId, ShardId};
use crate::op::{Goal, OpBlocker, Pace};
use crate::schema::rebuild::Derived;
use crate::token::{HttpToken, NewToken, TokenHash, TokenId, TokenView};

pub use crate::policy::{
    MUTES_MAX, Mute, Pin, PlacementRule, Policy, RouterSettings, SKIPS_MAX, ShardMarks, SkippedEntry, scope,
};

/// A change of a shard's marks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum MarkChange {
    /// This node leads it.
    Pin(Pin),
    /// Any voter may lead the shard.
    Unpin,
    /// Not merged until then; 0: may be merged. Unit: ms since 1970.
    Sticky(u64),
}

/// What is asked and changes nothing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Question {
    /// What an operation would do; answered with [`PlanView`].
    Plan {
        /// What it is to reach.
        goal: Goal,
        /// How fast.
        pace: Option<Pace>,
        /// The configuration that an earlier plan was made for: refused if it is another one now.
        at: Option<u64>,
    },
    /// All rules, and whether they hold.
    Rules,
    /// Whether a rule could be met.
    CheckRule(PlacementRule),
    /// In which order nodes can be restarted, some at a time.
    RestartOrder {
        /// Most nodes at a time.
        max_parallel: u32,
    },
    /// The audit trail: its latest entries, oldest first.
    Audit {
        /// At most this many.
        limit: u32,
    },
    /// All users, or the one with this name; answered with [`Told::Users`].
    Users {
        /// The name.
        name: Option<String>,
    },
    /// All join tokens; answered with [`Told::Tokens`].
    Tokens,
    /// What happened to a shard, one that is gone too; answered with [`Told::ShardHistory`].
    ShardHistory(ShardId),
    /// All bearer tokens; answered with [`Told::HttpTokens`].
    HttpTokens,
    /// What happened; answered with [`Told::Events`].
    Events(crate::events::EventFilter),
    /// The access list; answered with [`Told::Access`].
    Access,
    /// Which services reclaim deleted entities; answered with [`Told::Retention`].
    Retention,
    /// All quotas and their usage; answered with [`Told::Quotas`].
    Quotas,
}

/// What is told and changes the directory.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Order {
    /// A rule, new or instead of the one with its name.
    SetRule {
        /// The rule.
        rule: PlacementRule,
        /// Although it can't be met now.
        unmet: bool,
    },
    /// No such rule any more.
    RemoveRule(String),
    /// Something about one shard.
    Mark {
        /// Which.
        shard: ShardId,
        /// What.
        change: MarkChange,
    },
    /// How requests are routed.
    SetRouter(RouterSettings),
    /// A node that waits to be let in: in, or away.
    Admit {
        /// Which.
        node: NodeId,
        /// In.
        yes: bool,
    },
    /// An entry that no copy of a shard can apply takes no effect.
    SkipEntry(SkippedEntry),
    /// A principal, whose certificates give it this role at most.
    CreateUser {
        /// Its name, never given twice.
        name: String,
        /// Its role.
        role: crate::principal::Role,
    },
    /// Refuses this name from now on.
    RemoveUser {
        /// The name.
        name: String,
    },
    /// A token with which hosts may join; answered with [`Told::Tokens`].
    CreateToken(NewToken),
    /// No such token any more.
    RevokeToken(TokenId),
    /// An index has an entry for every entity that should have one.
    IndexBuilt {
        /// Its name, as in `campaign.by-channel`.
        index: Derived,
    },
    /// A bearer token for HTTP; answered with [`Told::HttpTokens`].
    CreateHttpToken {
        /// Of the secret.
        hash: TokenHash,
        /// What its holder may do.
        role: crate::principal::Role,
        /// How long it is valid. Unit: s.
        ttl_s: u64,
    },
    /// A finding does not count for the cluster's health for a while.
    Mute {
        /// Its code.
        code: String,
        /// For how long; 0 ends it. Unit: ms.
        for_ms: u64,
    },
    /// Starts to raise the cluster's feature level. The nodes finish by themselves: see [`crate::level::NodeLevels`].
    Finalize {
        /// The new level.
        level: u32,
    },
    /// A bearer token that acts as a user; answered with [`Told::HttpTokens`].
    CreateUserToken {
        /// The hash of the secret.
        hash: TokenHash,
        /// The user's name.
        user: String,
        /// At most the user's role, which is the default.
        role: Option<crate::principal::Role>,
        /// How long it is valid. Unit: s.
        ttl_s: u64,
    },
    /// Changes the access list. A change of a user is answered with [`Told::Users`].
    Access(crate::access_list::AccessChange),
    /// A join token whose host replaces a lost node; answered with [`Told::Tokens`].
    CreateReplacementToken {
        /// The lost node.
        old: NodeId,
        /// The token.
        token: NewToken,
    },
    /// Sets when a service reclaims its deleted entities.
    SetRetention {
        /// The service.
        service: String,
        /// The time after the delete; `None` keeps them. Unit: ms.
        after_ms: Option<u64>,
    },
    /// Sets or removes a quota.
    SetQuota(crate::quota::QuotaChange),
    /// Changes single settings, all or none. It needs feature level 4.
    Set(Vec<crate::edit::Edit>),
    /// Makes every peer refuse this node and its lanes at once. It needs feature level 4.
    Expel {
        /// The node.
        node: NodeId,
    },
}

/// A rule against the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RuleView {
    /// Its name.
    pub name: String,
    /// What it is about.
    pub scope: String,
    /// Copies.
    pub replicas: u32,
    /// Zones.
    pub zones: u32,
    /// Zone of leaders.
    pub leader_zone: Option<String>,
    /// Shards that follow it.
    pub shards: u64,
    /// Whether it was set by an operator, and does not come from the service.
    pub is_set: bool,
    /// Whether it holds, and why not.
    pub now: (bool, String),
    /// After losing the worst node.
    pub after_node: (bool, String),
    /// After losing the worst zone.
    pub after_zone: (bool, String),
}

/// A disk, as a plan changes it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlanDisk {
    /// The node.
    pub node: NodeId,
    /// Most that is used on the way. Unit: bytes.
    pub peak: u64,
    /// Used afterwards. Unit: bytes.
    pub after: u64,
    /// Its size. Unit: bytes.
    pub total: u64,
}

/// How many nodes and zones may be lost without a shard that refuses writes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlanTolerance {
    /// Nodes.
    pub nodes: u32,
    /// Zones.
    pub zones: u32,
}

/// A plan: what an operation would do, at one configuration of the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PlanView {
    /// The configuration it was made for: it is applied at this one or refused.
    pub config_epoch: u64,
    /// When it was made, by the directory's wall clock. Unit: ms since 1970.
    pub made_ms: u64,
    /// What it is to reach.
    pub goal: Goal,
    /// How fast.
    pub pace: Pace,
    /// What is done, in order; the first [`PLAN_STEPS_MAX`].
    pub steps: Vec<String>,
    /// How many steps there are.
    pub steps_total: u64,
    /// Copied over the network. Unit: bytes.
    pub bytes: u64,
    /// The disks.
    pub disks: Vec<PlanDisk>,
    /// What may be lost before the first step, at the lowest on the way, and after the last step.
    pub tolerance: (PlanTolerance, PlanTolerance, PlanTolerance),
    /// How long it takes, least and most. Unit: s.
    pub time_s: (u64, u64),
    /// From where on there is no way back.
    pub no_return: String,
    /// The operation that takes it back.
    pub inverse: Option<Goal>,
    /// How to take it back, as a command or a sentence.
    pub undo: String,
    /// What else there is to know.
    pub notes: Vec<String>,
}

/// Steps that a plan names. Unit: steps.
pub const PLAN_STEPS_MAX: usize = 10_000;

/// A change of the configuration.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConfigChange {
    /// The configuration that it made.
    pub epoch: u64,
    /// When, by the directory's wall clock. Unit: ms since 1970.
    pub wall_ms: u64,
    /// What, in a sentence.
    pub text: String,
}

/// What kind of thing happened to a shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ShardEventKind {
    /// It began.
    Create,
    /// It gave a part of its range away.
    Split,
    /// It took its neighbour over, or was taken over.
    Merge,
    /// Nodes got voters of it, or lost them.
    Move,
    /// Another node leads it.
    Lead,
    /// It stopped serving writes, or serves them again.
    Freeze,
    /// One of its replicas is damaged or differs from the others.
    Quarantine,
    /// An operator marked it, or had it skip an entry.
    Mark,
}

/// Something that happened to a shard, or that was asked for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardEvent {
    /// The shard.
    pub shard: ShardId,
    /// When the directory heard of it, or when it was asked for, by a node's wall clock. Unit: ms since 1970.
    pub wall_ms: u64,
    /// What kind of thing.
    pub kind: ShardEventKind,
    /// Whether it was only asked for: what came of it is another event.
    pub is_order: bool,
    /// What, in a sentence.
    pub text: String,
    /// Who asked for it: the name in a certificate, or `isx` by itself. Empty: no known requester.
    pub by: String,
    /// Why, in that person's words.
    pub because: String,
    /// The operation that it belongs to.
    pub op: Option<OpId>,
}

/// The answer to a [`Question`] or an [`Order`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Told {
    /// To `Plan`.
    Plan(Box<PlanView>),
    /// To `Rules`, to `CheckRule` (the rule as it would be), and to an order about a rule.
    Rules {
        /// Rules.
        rules: Vec<RuleView>,
        /// Why the rule that was asked about can't be met.
        blockers: Vec<OpBlocker>,
    },
    /// To `RestartOrder`: groups of nodes that may be down together, one group after another.
    Batches(Vec<Vec<NodeId>>),
    /// To `Mark`.
    Marks(ShardMarks),
    /// To `Audit`.
    Audit(Vec<crate::audit::AuditEntry>),
    /// To `Users`, `CreateUser` and `RemoveUser`.
    Users(Vec<crate::user::User>),
    /// To `Tokens` and `CreateToken`.
    Tokens(Vec<TokenView>),
    /// To `ShardHistory`.
    ShardHistory {
        /// The latest events, oldest first.
        events: Vec<ShardEvent>,
        /// Whether they go back to the shard's beginning.
        is_whole: bool,
    },
    /// To `HttpTokens` and `CreateHttpToken`.
    HttpTokens(Vec<(TokenId, HttpToken)>),
    /// To `Events`: oldest first.
    Events(Vec<crate::events::ClusterEvent>),
    /// To `Access`.
    Access(crate::access_list::AccessList),
    /// To `Retention`.
    Retention(crate::reclaim::Retention),
    /// To `Quotas`.
    Quotas(crate::quota::QuotaStatus),
}
