//! What goes wrong in a run, drawn from its seed: first which kinds of fault it has (some runs have one kind only, so
//! that none hides another), then when, where and for how long. Most are aimed at nodes that lead something.
use isx_core::node::Hibernation;
use isx_state::limits::{LOG_TAIL_ENTRIES_MAX, PENDING_REQUESTS_MAX, TURN_WORK_MAX, UNSEAL_AFTER};
use isx_state::time::Span;

use super::network::Weather;
use super::window::Window;

/// Makes [`Fault`] of two lists, so that no kind can be left out of `ALL`.
macro_rules! faults {
    (
        drawn { $($(#[$drawn_doc:meta])* $drawn:ident,)+ }
        named { $($(#[$named_doc:meta])* $named:ident,)+ }
    ) => {
        /// A kind of fault. `World::inflict` says how it begins and ends.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Fault {
            $($(#[$drawn_doc])* $drawn,)+
            $($(#[$named_doc])* $named,)+
        }

        impl Fault {
            /// All kinds.
            pub const ALL: &[Fault] = &[$(Fault::$drawn,)+ $(Fault::$named,)+];
            /// Those that any run may have.
            pub const DRAWN: &[Fault] = &[$(Fault::$drawn,)+];
        }
    };
}

faults! {
    // Any run may have these.
    drawn {
        /// A process dies; what it had not synced is lost.
        Crash,
        /// All machines lose power at once.
        PowerCut,
        /// An operator stops a node and starts it again.
        Restart,
        /// A process stands still and goes on, with everything that arrived meanwhile.
        Pause,
        /// A machine has hardly any processor time.
        SlowNode,
        /// A disk takes long to sync.
        SlowDisk,
        /// A disk takes no write until the fault ends.
        StalledDisk,
        /// A write fails. The node must stop.
        FailedSync,
        /// A disk is nearly full.
        FullDisk,
        /// One node is cut off, clients on its side included.
        Isolate,
        /// The cluster is cut in two, clients on both sides.
        Partition,
        /// One direction between two nodes is cut.
        OneWay,
        /// Two nodes do not reach each other; both reach the others.
        Pair,
        /// A link comes and goes.
        Flap,
        /// An operator sets a wall clock.
        WallClock,
        /// A monotonic clock changes its rate, within the stated bound.
        Drift,
        /// A client loses its way to some nodes.
        ClientCut,
    }
    // Only plans that name them have these.
    named {
        /// Bits of rows go bad on a disk, always on the same one: what a majority can make good again. Only where the
        /// conductor is there to do it.
        Rot,
        /// A machine is lost for good, once in a run, where every shard has a majority without it: its disk is gone, and it
        /// never comes back, or comes back with an empty one under its old name. Needs four machines and the conductor.
        Wipe,
        /// Everything is switched off, or sleeps, for hours or most of a year; messages from before come again after it.
        Leap,
        /// A disk writes in an order of its own, and its power goes off in the middle of a commit of the state file: of the sectors
        /// written since the last sync any may be there and any may be missing. Files without redb have no sectors: there the
        /// commit is there or not.
        ReorderedWrites,
        /// Two nodes do not reach each other. When one of them is about to ask for votes, all others restart within 20 to 250 ms: they
        /// have promised a lease, and do not remember it.
        Blink,
        /// The directory's leader stands still until the others have gone on without it. Then its clients reach it before its peers do.
        Laggard,
        /// A node gets requests from clients and peers that have no right to them.
        Forgery,
        /// One node falls behind, all others crash, and the last synced log record of one of them is damaged. The two with incomplete
        /// logs return first.
        DamagedTail,
        /// A machine restarts, and later comes back once with an image of its disk from before that. Like `Wipe`, it is lost for good.
        OldImage,
        /// A link delivers nothing until the fault ends, and then everything in order.
        StalledLink,
        /// An operator splits a shard.
        Split,
        /// An operator merges two shards.
        Merge,
        /// An operator moves a replica.
        Move,
        /// An operator drains a node, and later ends the drain.
        Drain,
    }
}

/// What is half broken for most of a run: nothing stops, and nothing works as it should. Unlike a [`Fault`], which is judged by what
/// is left when it is over, the cluster is judged by how it serves meanwhile.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Sickness {
    /// All places are far from each other.
    Far {
        /// From one to another.
        way: Span,
        /// Frames between nodes that are lost. Unit: per mille.
        loss: u32,
        /// Frames that come a round trip later, and all behind them: what a lost packet does to a stream. Unit: per mille.
        held_up: u32,
    },
    /// Every sync takes so long: on one machine that leads something, or on all.
    SlowDisk {
        /// A sync.
        sync: Span,
        /// On all machines.
        everywhere: bool,
    },
    /// The disks of some machines, one of which leads something, are nearly full. In the last third of the time they have room again.
    NearlyFull {
        /// How many.
        machines: usize,
    },
}

/// The faults of one run.
#[derive(Debug, Clone)]
pub struct Plan {
    /// What is half broken all the time.
    pub sick: Option<Sickness>,
    /// Kinds that this run has; empty for none.
    pub kinds: Vec<Fault>,
    /// Longest pause between two faults.
    pub gap_max: Span,
    /// Longest fault.
    pub length_max: Span,
    /// Faults aimed at a leader. Unit: per mille.
    pub aimed: u32,
    /// The network when nothing is cut.
    pub weather: Weather,
    /// Disks that take milliseconds instead of tenths of them.
    pub slow_disks: bool,
    /// Snapshots that break off. Unit: per mille.
    pub broken_snapshots: u32,
    /// Log entries kept for followers that are behind: few make many snapshots.
    pub log_tail: usize,
    /// Whether the directory's leader carries out operations and spreads copies by itself.
    pub conducts: bool,
    /// How eagerly groups sleep.
    pub hibernation: Hibernation,
    /// Sessions between entities end after they had nothing to say for so long.
    pub close_sessions_after: Span,
    /// A shard that stands still for a merge ends that by itself after so long.
    pub unseal_after: Span,
    /// A node dies when a shard was sealed, most often the directory's leader, whose conductor abandons the merge. Unit: per mille.
    pub forsaken: u32,
    /// Messages between entities that come again long after they were sent. Unit: per mille.
    pub late_copies: u32,
    /// How late they come at most.
    pub late_max: Span,
    /// Answers that are lost between the node that gives one and the node that was asked for it. Unit: per mille.
    pub lost_replies: u32,
    /// Requests that a node has in hand at once; it says that it is busy beyond that.
    pub requests_max: usize,
    /// Processes die in these, in turn, whenever they come there.
    pub windows: Vec<Window>,
    /// The work of one turn. With little, a start takes many turns.
    pub turn_work: u64,
    /// How often a node makes a checkpoint: often makes many runs and merges, seldom makes long logs.
    pub checkpoint_every: Span,
    /// Writes that are held up for seconds, and answered writes that come again. Unit: per mille.
    pub late_requests: u32,
    /// Which bounds are tiny or huge: see [`isx_state::knobs`].
    pub knobs: u64,
    /// Keys of each service beside the hot ones.
    pub cold_keys: usize,
    /// Faults after which none strikes for some seconds. Unit: per mille.
    pub quiet_spells: u32,
    /// Before all nodes are healed, a bare majority of them must serve.
    pub ends_with_quorum: bool,
    /// One link stays broken while a heal, a move or a drain must finish.
    pub breaks_link: bool,
    /// Clients reshape shards at random. Without them, every shard must end with all its voters.
    pub has_operators: bool,
    /// In the end one more machine is lost, whatever majorities that costs.
    pub ends_with_second_loss: bool,
    /// An operator scatters the services over the lanes again and again.
    pub scatters: bool,
    /// Clients pause for up to this long between requests, or longer if that is their habit.
    pub client_pause: Span,
}

impl Plan {
    /// Nothing goes wrong.
    pub fn none() -> Self {
        Self {
            sick: None,
            kinds: Vec::new(),
            gap_max: Span::secs(1),
            length_max: Span::secs(1),
            aimed: 0,
            weather: Weather::CALM,
            slow_disks: false,
            broken_snapshots: 0,
            log_tail: LOG_TAIL_ENTRIES_MAX,
            conducts: true,
            hibernation: Hibernation::USUAL,
            close_sessions_after: Span::millis(500),
            unseal_after: UNSEAL_AFTER,
            forsaken: 0,
            late_copies: 100,
            late_max: Span::secs(60),
            lost_replies: 0,
            requests_max: PENDING_REQUESTS_MAX,
            windows: Vec::new(),
            turn_work: TURN_WORK_MAX,
            checkpoint_every: Span::secs(5),
            late_requests: 0,
            knobs: 0,
            cold_keys: 0,
            quiet_spells: 0,
            ends_with_quorum: false,
            breaks_link: false,
            has_operators: true,
            ends_with_second_loss: false,
            scatters: false,
            client_pause: Span(0),
        }
    }

    /// The faults of a run with this seed.
    pub fn drawn(seed: u64) -> Self {
        let mut rng = fastrand::Rng::with_seed(seed);
        let share = [150, 300, 500, 800][rng.usize(..4)];
        let mut kinds: Vec<Fault> = Fault::DRAWN.to_vec();
        kinds.retain(|_| rng.u32(..1000) < share);
        if kinds.is_empty() {
            kinds.push(Fault::DRAWN[rng.usize(..Fault::DRAWN.len())]);
        }
        let mut plan = Self {
            sick: None,
            kinds,
            gap_max: Span::millis([800, 2_000, 5_000][rng.usize(..3)]),
            length_max: Span::millis([600, 2_500, 6_000][rng.usize(..3)]),
            aimed: [300, 700, 1000][rng.usize(..3)],
            weather: Weather::drawn(&mut rng),
            slow_disks: rng.u32(..4) == 0,
            broken_snapshots: [0, 0, 100, 400][rng.usize(..4)],
            log_tail: [LOG_TAIL_ENTRIES_MAX, 300, 60][rng.usize(..3)],
            conducts: rng.u32(..3) > 0,
            hibernation: Hibernation {
                after_ticks: [None, Some(3), Some(8), Some(20), Some(40)][rng.usize(..5)],
                wakes_per_tick: [1, 3, 50][rng.usize(..3)],
            },
            close_sessions_after: Span::millis([200, 1_000, 5_000][rng.usize(..3)]),
            unseal_after: UNSEAL_AFTER,
            forsaken: 0,
            late_copies: [0, 50, 300][rng.usize(..3)],
            ..Self::none()
        };
        if plan.conducts && rng.u32(..4) == 0 {
            plan.kinds.push(Fault::Rot);
        }
        plan.unseal_after = [Span::millis(200), Span::secs(1), UNSEAL_AFTER][rng.usize(..3)];
        plan.forsaken = [0, 0, 300][rng.usize(..3)];
        plan
    }

    /// The faults of [`Plan::drawn`], each with a weight of its own, and bounds that are tiny or huge (swarm testing: Groce et al., 2012).
    pub fn swarm(seed: u64) -> Self {
        let mut plan = Self::drawn(seed);
        let mut rng = fastrand::Rng::with_seed(!seed);
        plan.kinds.push(Fault::Crash);
        plan.kinds.extend(
            [Fault::Blink, Fault::ReorderedWrites, Fault::Laggard, Fault::Forgery]
                .into_iter()
                .filter(|_| rng.bool()),
        );
        let weighted = plan
            .kinds
            .iter()
            .flat_map(|&kind| std::iter::repeat_n(kind, [1, 1, 2, 5][rng.usize(..4)]));
        Self {
            kinds: weighted.collect(),
            turn_work: [25_000, 160_000, TURN_WORK_MAX][rng.usize(..3)],
            checkpoint_every: Span::millis([300, 1_000, 5_000, 60_000][rng.usize(..4)]),
            late_requests: [0, 30, 200][rng.usize(..3)],
            knobs: [0, rng.u64(..), rng.u64(..), isx_state::knobs::TINY][rng.usize(..4)],
            cold_keys: [0, 20, 200][rng.usize(..3)],
            quiet_spells: [0, 200][rng.usize(..2)],
            // Damaged rows may be whole on a dead node only.
            ends_with_quorum: !plan.kinds.contains(&Fault::Rot),
            ..plan
        }
    }

    /// Nothing goes wrong but this.
    pub fn sick(sickness: Sickness) -> Self {
        Self {
            sick: Some(sickness),
            ..Self::none()
        }
    }

    /// Only these kinds, often, aimed at leaders.
    pub fn only(kinds: &[Fault]) -> Self {
        Self {
            kinds: kinds.to_vec(),
            gap_max: Span::millis(1_000),
            length_max: Span::millis(2_500),
            aimed: 900,
            ..Self::none()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_kind_is_drawn_alone_and_with_others() {
        let plans: Vec<Plan> = (0..500).map(Plan::drawn).collect();
        for kind in Fault::DRAWN {
            assert!(
                plans.iter().filter(|plan| plan.kinds.contains(kind)).count() > 100,
                "{kind:?}"
            );
        }
        assert!(plans.iter().any(|plan| plan.kinds.len() == 1));
        assert!(plans.iter().any(|plan| plan.kinds.len() > 12));
        assert!(plans.iter().all(|plan| !plan.kinds.is_empty()));
    }
}
