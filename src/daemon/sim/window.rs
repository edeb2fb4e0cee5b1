//! Crash windows, one by one: a process dies at one moment of one step of a protocol, whenever a node comes there. Crashes that are
//! drawn by the clock hardly ever meet a window that lasts for microseconds.
use std::fmt;

use isx_core::effect::{Effect, Effects};
use isx_core::event::Event as CoreEvent;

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
        /// A replica leads newly.
        Elected,
        /// A shard is split.
        Split,
        /// A shard has other replicas.
        Changed,
        /// A shard stands still for a merge.
        Frozen,
        /// That ends without a merge.
        Thawed,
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

listed! {
    /// When a process dies in such a step.
    Phase {
        /// Before anything of it leaves the process.
        Unseen,
        /// When frames have left, and nothing is on disk.
        Sent,
        /// When the next write is on disk, and the node has not heard of it.
        Synced,
        /// When the node has heard of it, and others have heard what it says then.
        Told,
    }
}

/// Where processes die.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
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
        let of = |&step: &Step| Phase::ALL.iter().map(move |&phase| Window { step, phase });
        Step::ALL.iter().flat_map(of)
    }
}

impl Step {
    pub(crate) fn is_in(self, effects: &Effects) -> bool {
        effects.iter().any(|effect| match (self, effect) {
            (Step::Install, Effect::Install(_)) | (Step::Checkpoint, Effect::Checkpoint { .. }) => true,
            (_, Effect::Event(event)) => self.is(event),
            _ => false,
        })
    }

    fn is(self, event: &CoreEvent) -> bool {
        match event {
            CoreEvent::Role { role, .. } => self == Step::Elected && *role == "leader",
            CoreEvent::Split { .. } => self == Step::Split,
            CoreEvent::Changed { .. } => self == Step::Changed,
            CoreEvent::Sealed { .. } => self == Step::Frozen,
            CoreEvent::Unsealed { .. } => self == Step::Thawed,
            CoreEvent::Merged { .. } => self == Step::Merged,
            CoreEvent::ReplicaCreated { .. } => self == Step::Created,
            CoreEvent::Destroyed { .. } => self == Step::Destroyed,
            CoreEvent::SnapshotStarted { .. } => self == Step::SnapshotSent,
            _ => false,
        }
    }
}
