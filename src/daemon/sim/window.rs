//! Crash windows, one by one: a process dies at one moment of one step of a protocol, whenever a node comes there. Crashes that are
//! drawn by the clock hardly ever meet a window that lasts for microseconds.
use std::fmt;

use isx_core::effect::{Effect, Effects};
use isx_core::event::Event as CoreEvent;
use isx_protocol::id::DIRECTORY_SHARD;
use isx_protocol::message::Message;
use raft::eraftpb::MessageType;

/// Makes an enum with a list of all its variants.
macro_rules! listed {
    ($(#[$doc:meta])* $name:ident { $($(#[$each:meta])* $variant:ident,)+ }) => {
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        pub enum $name { $($(#[$each])* $variant,)+ }

        impl $name {
            /// All of them.
            pub const ALL: &[$name] = &[$($name::$variant,)+];
        }
    };
}

listed! {
    /// A step of a protocol, as the driver of a node sees it.
    Step {
        /// The first replica of a new service is to be written.
        Born,
        /// A shard is closed, because its service is dropped.
        Closed,
        /// A replica of a dropped service is destroyed.
        Dropped,
        /// The directory takes in a node's registration.
        Registered,
        /// A replica leads newly.
        Elected,
        /// A shard is split.
        Split,
        /// A shard has other replicas.
        Changed,
        /// A shard stands still for a merge.
        Sealed,
        /// That ends without a merge.
        Unsealed,
        /// A shard takes over its neighbour.
        Merged,
        /// A replica is made since others speak to it.
        Created,
        /// A replica is destroyed.
        Destroyed,
        /// A snapshot leaves.
        SnapshotSent,
        /// A snapshot, or a replica's end, is to be written to the state file.
        Install,
        /// What is in memory is to be written to the state file; then the log is cut.
        Checkpoint,
    }
}

/// When a process dies in such a step.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Phase {
    /// Before anything of it leaves the process.
    Unseen,
    /// When frames have left, and nothing is on disk.
    Sent,
    /// When the next write is on disk, and the node has not heard of it.
    Synced,
    /// When the node has heard of it, and others have heard what it says then.
    Told,
    /// Behind so many effects from the beginning of the step. Heartbeats and reports do not count.
    Effect(u8),
    /// Behind so many disk operations: log writes, checkpoints, cuts of the log, pieces of installs and of merges.
    Write(u8),
}

/// A step's own effects and writes come within these; what follows is the next step, or other work.
const EFFECTS_MAX: u8 = 12;
const WRITES_MAX: u8 = 6;

/// Where processes die.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Window {
    /// In which step.
    pub step: Step,
    /// When in it.
    pub phase: Phase,
}

impl fmt::Display for Window {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} {:?}", self.step, self.phase)
    }
}

impl Window {
    /// Every phase of every step.
    pub fn all() -> impl Iterator<Item = Window> {
        Step::ALL.iter().flat_map(|step| step.windows())
    }
}

/// Whether [`Phase::Effect`] counts this one.
pub(crate) fn counts(effect: &Effect) -> bool {
    match effect {
        Effect::Send {
            message: Message::Raft(raft),
            ..
        } => !matches!(
            raft.message.msg_type,
            MessageType::MsgHeartbeat | MessageType::MsgHeartbeatResponse
        ),
        Effect::Send {
            message: Message::Report(_) | Message::Ping { .. } | Message::Pong { .. } | Message::Level(_),
            ..
        }
        | Effect::Event(_) => false,
        _ => true,
    }
}

impl Step {
    /// Every phase of this step.
    pub fn windows(self) -> impl Iterator<Item = Window> {
        let counted = (1..=EFFECTS_MAX)
            .map(Phase::Effect)
            .chain((1..=WRITES_MAX).map(Phase::Write));
        let phases = [Phase::Unseen, Phase::Sent, Phase::Synced, Phase::Told]
            .into_iter()
            .chain(counted);
        phases.map(move |phase| Window { step: self, phase })
    }

    pub(crate) fn is_in(self, effects: &Effects) -> bool {
        effects.iter().any(|effect| match (self, effect) {
            (Step::Install, Effect::Install(_)) | (Step::Checkpoint, Effect::Checkpoint { .. }) => true,
            (Step::Born, Effect::Install(install)) => install.rows.is_none() && !install.meta.destroyed,
            (_, Effect::Event(event)) => self.is(event),
            _ => false,
        })
    }

    fn is(self, event: &CoreEvent) -> bool {
        match event {
            CoreEvent::Role { role, .. } => self == Step::Elected && *role == "leader",
            CoreEvent::Split { .. } => self == Step::Split,
            CoreEvent::Changed { .. } => self == Step::Changed,
            CoreEvent::Registered { .. } => self == Step::Registered,
            CoreEvent::Sealed {
                into: DIRECTORY_SHARD, ..
            } => self == Step::Closed,
            CoreEvent::Destroyed { why, .. } if why.ends_with("dropped") => self == Step::Dropped,
            CoreEvent::Sealed { .. } => self == Step::Sealed,
            CoreEvent::Unsealed { .. } => self == Step::Unsealed,
            CoreEvent::Merged { .. } => self == Step::Merged,
            CoreEvent::ReplicaCreated { .. } => self == Step::Created,
            CoreEvent::Destroyed { .. } => self == Step::Destroyed,
            CoreEvent::SnapshotStarted { .. } => self == Step::SnapshotSent,
            _ => false,
        }
    }
}
