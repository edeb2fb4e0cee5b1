//! The kinds of runs that slips are searched in, and that a long sweep takes in turn.
use super::*;

/// What a run is about.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// All faults, as they are drawn.
    Faults,
    /// Writes that are sent several times.
    Hedging,
    /// The same for a minute; not part of a sweep.
    LongHedging,
    /// Combined objects with indexes, whose refused messages are parked.
    Families,
    /// Processes die in one moment of one step.
    Windows,
    /// Months pass, and old messages arrive.
    Years,
    /// Faults with weights, and tiny or huge bounds.
    Swarm,
    /// Quick restarts while two nodes are cut off from each other.
    Blinks,
    /// Many checkpoints and merges, and the power goes off in them.
    Store,
    /// Writes arrive seconds or months late, and twice.
    Stragglers,
    /// A service is created and dropped over and over.
    Visits,
    /// A machine is lost for good.
    Loss,
}

impl Kind {
    pub const ALL: [Kind; 11] = [
        Kind::Faults,
        Kind::Hedging,
        Kind::Families,
        Kind::Windows,
        Kind::Years,
        Kind::Swarm,
        Kind::Blinks,
        Kind::Store,
        Kind::Stragglers,
        Kind::Visits,
        Kind::Loss,
    ];

    pub fn run(self, seed: u64) -> Options {
        let usual = options(seed, 20);
        match self {
            Kind::Visits => Options { visits: true, ..usual },
            Kind::Loss => Options {
                nodes: 4 + (seed % 2) as usize,
                plan: Some(with_a_loss(seed)),
                ..usual
            },
            Kind::LongHedging => hedging(seed, 60),
            Kind::Faults => usual,
            Kind::Hedging => Options { hedges: true, ..usual },
            Kind::Families => Options {
                families: true,
                parks: true,
                indexes: true,
                ..usual
            },
            Kind::Windows => windows::dying_in(windows::of_two_steps(seed), usual),
            Kind::Swarm => Options {
                plan: Some(Plan::swarm(seed)),
                ..usual
            },
            Kind::Blinks => Options {
                nodes: 3,
                plan: Some(Plan::only(&[Fault::Blink])),
                ..usual
            },
            Kind::Stragglers => straggling(usual),
            Kind::Store => Options {
                nodes: 3,
                plan: Some(Plan {
                    checkpoint_every: Span::millis(300),
                    slow_disks: true,
                    log_tail: 60,
                    length_max: Span::secs(1),
                    ..Plan::only(&[Fault::Crash, Fault::ReorderedWrites, Fault::Isolate])
                }),
                ..usual
            },
            Kind::Years => Options {
                plan: Some(Plan {
                    late_copies: 300,
                    close_sessions_after: Span::millis(200),
                    ..Plan::only(&[Fault::Leap, Fault::Crash, Fault::Isolate])
                }),
                ..usual
            },
        }
    }
}
