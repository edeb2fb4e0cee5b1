//! The kinds of runs that slips are searched in, and that a long sweep takes in turn.
use super::*;

/// What a run is about.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// All faults, as they are drawn.
    Faults,
    /// Writes that are sent several times.
    Hedging,
    /// Many shards sleep eagerly, and connections break.
    Sleepers,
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
    /// Leaders of the directory are left behind while operators order and ask, and requests are forged.
    Laggards,
    /// The conductor dies behind a seal.
    Forsaken,
    /// Rows of one disk go bad all the time.
    Rot,
    /// A disk is slow or nearly full, or all are far apart.
    Sick,
    /// The keys of both services are hashed.
    Hashed,
    /// The last log record is damaged or torn while other nodes lag or crash.
    Tails,
}

impl Kind {
    pub const ALL: [Kind; 18] = [
        Kind::Sleepers,
        Kind::Laggards,
        Kind::Forsaken,
        Kind::Rot,
        Kind::Sick,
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
        Kind::Hashed,
        Kind::Tails,
    ];

    /// The usual run of a seed, made one of this kind.
    pub fn run(self, usual: Options) -> Options {
        let seed = usual.seed;
        match self {
            Kind::Visits => Options { visits: true, ..usual },
            Kind::Loss => Options {
                nodes: 4 + (seed % 2) as usize,
                plan: Some(with_a_loss(seed)),
                ..usual
            },
            Kind::Sleepers => {
                let mut plan = Plan {
                    hibernation: EAGER,
                    ends_with_quorum: true,
                    ..Plan::only(&[Fault::Pair, Fault::OneWay, Fault::Flap, Fault::Crash])
                };
                plan.weather.loss = 100;
                Options {
                    nodes: 3,
                    shards: 5,
                    plan: Some(plan),
                    ..usual
                }
            }
            Kind::Laggards => Options {
                nodes: 4,
                orders: true,
                hurries: true,
                plan: Some(Plan {
                    slow_disks: true,
                    gap_max: Span::secs(3),
                    ..Plan::only(&[Fault::Laggard, Fault::StalledDisk, Fault::Restart, Fault::Forgery])
                }),
                ..usual
            },
            Kind::Forsaken => Options {
                hurries: true,
                plan: Some(Plan {
                    conducts: true,
                    forsaken: 500,
                    ..Plan::drawn(seed)
                }),
                ..usual
            },
            Kind::Rot => Options {
                engine: Some(Engine::Model),
                plan: Some(Plan {
                    aimed: 300,
                    checkpoint_every: Span::secs(1),
                    ..Plan::only(&[Fault::Rot, Fault::Rot, Fault::Rot, Fault::Crash, Fault::Isolate])
                }),
                ..usual
            },
            Kind::Sick => {
                let all = [
                    Sickness::SlowDisk {
                        sync: Span::secs(1),
                        everywhere: false,
                    },
                    Sickness::NearlyFull { machines: 1 },
                    Sickness::Far {
                        way: Span::millis(100),
                        loss: 0,
                        held_up: 50,
                    },
                ];
                // The cluster has some seconds to adapt, before it is judged.
                Options {
                    nodes: 3,
                    span: usual.span.max(Span::secs(25)),
                    plan: Some(Plan::sick(all[seed as usize % 3])),
                    ..usual
                }
            }
            Kind::Tails => Options {
                nodes: [3, 3, 4, 5][seed as usize % 4],
                hurries: seed.is_multiple_of(3),
                plan: Some(Plan {
                    gap_max: Span::secs(3),
                    length_max: Span::millis(1_500),
                    kinds: [
                        [Fault::DamagedTail; 4],
                        [Fault::PowerCut, Fault::Crash, Fault::Isolate, Fault::SlowDisk],
                    ]
                    .concat(),
                    ..Plan::drawn(seed)
                }),
                ..usual
            },
            Kind::Faults => usual,
            Kind::Hashed => Options {
                hashed: true,
                hurries: true,
                families: seed % 2 == 1,
                parks: seed % 2 == 1,
                indexes: seed % 2 == 1,
                ..usual
            },
            Kind::Hedging => Options { hedges: true, ..usual },
            Kind::Families => Options {
                families: true,
                parks: true,
                indexes: true,
                ..usual
            },
            Kind::Windows => windows::dying_in(windows::of_two_steps(seed), usual),
            Kind::Swarm => {
                let mut rng = fastrand::Rng::with_seed(seed.rotate_left(32));
                Options {
                    nodes: rng.usize(1..=7),
                    shards: [1, 1, 2, 2, 3, 3, 8, 30][rng.usize(..8)],
                    orders: rng.u32(..4) == 0,
                    families: rng.u32(..4) == 0,
                    hurries: rng.bool(),
                    plan: Some(Plan::swarm(seed)),
                    ..usual
                }
            }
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
