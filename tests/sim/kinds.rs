//! The kinds of runs. All properties must hold in each kind, for every seed.
use crate::runner::{options, variable};
use crate::windows;
use isx_core::node::Hibernation;
use isx_sim::fault::{Fault, Plan, Sickness};
use isx_sim::{Engine, Options, Retains};
use isx_state::time::Span;

/// Shards sleep after three idle ticks.
pub const EAGER: Hibernation = Hibernation {
    after_ticks: Some(3),
    wakes_per_tick: 3,
};

macro_rules! kinds {
    ($($(#[$doc:meta])+ $name:ident: $seeds:expr, $secs:expr;)+) => {
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Kind { $($(#[$doc])+ $name,)+ }

        impl Kind {
            pub const ALL: &[Kind] = &[$(Kind::$name,)+];

            /// The kind's weight. A round of full runs has an eighth as many seeds, and the sweep three times as many.
            pub fn seeds(self) -> u64 {
                match self { $(Kind::$name => $seeds,)+ }
            }

            /// The run of a seed, at its full length.
            pub fn of(self, seed: u64) -> Options {
                let secs = match self { $(Kind::$name => $secs,)+ };
                self.run(options(seed, variable("ISX_SIM_SECS", secs)))
            }
        }
    };
}

// Name: weight in seeds, virtual seconds of faults.
kinds! {
    /// All faults, as they are drawn.
    Faults: 16, 60;
    /// Each kind of fault by itself.
    OneFault: Fault::ALL.len() as u64, 8;
    /// Writes that are sent several times.
    Hedging: 16, 60;
    /// Faults with weights, and tiny or huge bounds.
    Swarm: 24, 20;
    /// Many shards sleep eagerly, and connections break.
    Sleepers: 6, 20;
    /// Combined objects, actions, aggregates and deletes.
    Families: 12, 30;
    /// Families whose refused messages are parked.
    Parking: 10, 30;
    /// Families with indexes.
    Indexes: 8, 30;
    /// Processes die in one moment of one step.
    Windows: 16, 15;
    /// Months pass, and old messages arrive.
    Years: 12, 30;
    /// Quick restarts while two nodes are cut off from each other.
    Blinks: 6, 20;
    /// Many checkpoints and merges, and the power goes off in them.
    Store: 6, 20;
    /// Writes arrive seconds or months late, and twice.
    Stragglers: 12, 20;
    /// A service is created and dropped over and over.
    Visits: 20, 30;
    /// A machine is lost for good.
    Loss: 24, 20;
    /// One machine is lost for good, and rows go bad on another or the same one.
    LossAndRot: 12, 20;
    /// Leaders of the directory are left behind while operators order and ask, and requests are forged.
    Laggards: 6, 20;
    /// One link is broken for good, and a heal, a move or a drain must finish.
    BrokenLink: 12, 8;
    /// The conductor dies behind a seal.
    Forsaken: 20, 40;
    /// Rows of one disk go bad all the time.
    Rot: 6, 40;
    /// The keys of both services are hashed.
    Hashed: 12, 20;
    /// Nodes are upgraded and rolled back, and the upgrade is finalized during splits, merges, snapshots and crashes.
    Upgrade: 12, 20;
    /// The last log record is damaged or torn while other nodes lag or crash.
    Tails: 12, 20;
    /// Nodes and clients are 100 to 150 ms apart, and one frame in twenty is lost or delayed.
    Far: 4, 45;
    /// One disk takes 0.7 to 5 s per sync.
    SlowDisk: 6, 25;
    /// All disks take 1 or 3 s per sync.
    SlowDisks: 3, 45;
    /// One or two disks are nearly full, and later have free space again.
    FullDisks: 4, 30;
    /// Commits transfer money between accounts, and confirm and refund parts of a budget.
    Bank: 10, 20;
    /// The bank is backed up again and again, and restored on another number of nodes.
    Backups: 6, 6;
    /// The same with families, indexes and parked messages, or with plain messages and expiries.
    OtherBackups: 4, 8;
    /// A collector follows the bank or another load under wrong clocks, and is killed. A random time is restored.
    Continuous: 4, 8;
    /// Two of five nodes are lost under the bank or another load, and the shards without a majority are recovered in place.
    InPlace: 4, 4;
    /// Deleted entities are reclaimed while months pass, and old messages and writes arrive.
    Reclaiming: 12, 12;
    /// Families whose actions and cascades go to one child at a time.
    Paging: 6, 12;
    /// Leases rest on the heartbeats between nodes, whose clocks drift and whose links fail in one direction.
    Leases: 6, 12;
    /// Workers that are slow, doubled and crashing run handlers, which send messages and set timers.
    Handlers: 6, 6;
    /// One pair of faults, by the seed.
    Pairs: 6, 8;
    /// Another kind on 9 to 12 nodes, which connect to each other on demand.
    Large: 6, 10;
    /// Another kind on 7 to 10 nodes, which know only their own shards and plan in slices.
    PartialMaps: 6, 10;
    /// Another kind on three or four hosts with two to four lanes each.
    Lanes: 6, 25;
    /// The same with a light load that is scattered over the lanes at once, and with frequent faults of whole hosts.
    FilledLanes: 6, 11;
    /// Another kind in which sessions close quickly, and many parcels arrive again after that.
    LateParcels: 9, 10;
    /// Another kind whose services keep history, and whose streams carry every version.
    History: 6, 8;
    /// Beside the handlers, runs of a workflow are started, signalled, cancelled and deleted, and their workers overlap.
    Workflows: 6, 6;
    /// Jobs increment counters and are undone, while shards split and merge and the directory changes its leader.
    Jobs: 6, 15;
}

impl Kind {
    /// The usual run of a seed, made one of this kind.
    pub fn run(self, usual: Options) -> Options {
        let seed = usual.seed;
        match self {
            Kind::LateParcels => with_late_parcels(usual),
            Kind::Visits => Options { visits: true, ..usual },
            Kind::Loss => Options {
                nodes: 4 + (seed % 2) as usize,
                plan: Some(with_a_loss(seed)),
                ..usual
            },
            Kind::LossAndRot => Options {
                nodes: 4 + (seed % 2) as usize,
                engine: Some(Engine::Model),
                plan: Some(Plan {
                    aimed: 300,
                    checkpoint_every: Span::secs(1),
                    // Short tails fill the backlog of a quarantined replica.
                    log_tail: [20, 60, 20_000][seed as usize % 3],
                    ..Plan::only(&[
                        Fault::Rot,
                        Fault::Rot,
                        Fault::Rot,
                        Fault::Wipe,
                        Fault::Wipe,
                        Fault::Crash,
                    ])
                }),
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
                hurries: seed % 2 == 1,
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
                    checkpoint_every: Span::secs([5, 1][seed as usize % 2]),
                    ..Plan::only(&[Fault::Rot, Fault::Rot, Fault::Rot, Fault::Crash, Fault::Isolate])
                }),
                ..usual
            },
            Kind::Far => {
                let [loss, held_up] = [[50, 0], [0, 50]][seed as usize / 2 % 2];
                let way = Span::millis([150, 100, 150][seed as usize % 3]);
                // Even seeds have operators, and a node that replicas can move to.
                sick(4 - seed % 2, Sickness::Far { way, loss, held_up }, usual)
            }
            Kind::SlowDisk => sick(
                3 + 2 * (seed % 2),
                slow_disk([1_000, 5_000, 2_000, 700][seed as usize % 4], false),
                usual,
            ),
            Kind::SlowDisks => sick(3, slow_disk([1_000, 3_000][seed as usize % 2], true), usual),
            Kind::FullDisks => {
                let machines = 1 + seed as usize / 3 % 2;
                sick(3 + seed % 3, Sickness::NearlyFull { machines }, usual)
            }
            Kind::OneFault => Options {
                nodes: 4,
                plan: Some(Plan::only(&[Fault::ALL[seed as usize % Fault::ALL.len()]])),
                ..usual
            },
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
            Kind::Large => {
                use Kind::*;
                let kinds = [
                    Faults, Handlers, Loss, Indexes, Bank, Visits, Hedging, Tails, Upgrade, Leases, Sleepers,
                ];
                Options {
                    nodes: 9 + seed as usize % 4,
                    ..kinds[seed as usize % kinds.len()].run(usual)
                }
            }
            Kind::PartialMaps => {
                use Kind::*;
                let kinds = [
                    Faults, Handlers, Loss, Indexes, Bank, Visits, Hashed, Forsaken, Upgrade, Backups, Laggards,
                ];
                let run = kinds[seed as usize % kinds.len()].run(usual);
                let mut plan = run.faults();
                let bounds = ["WHOLE_MAP_SHARDS_MAX", "CACHED_SHARDS_MAX", "NODE_CHANGES_MAX"];
                plan.knobs |= isx_state::knobs::tiny(&bounds[..2 + seed as usize % 2]);
                plan.kinds.extend([Fault::Split, Fault::Merge, Fault::Move]);
                Options {
                    nodes: 7 + seed as usize % 4,
                    shards: 6,
                    plan: Some(plan),
                    ..run
                }
            }
            Kind::Lanes => {
                let kinds = [Kind::Faults, Kind::Handlers, Kind::Indexes, Kind::Bank, Kind::Hedging];
                let run = kinds[seed as usize % kinds.len()].run(usual);
                let mut plan = Plan {
                    conducts: true,
                    ..run.faults()
                };
                // These runs lose the files of one lane, or of a whole host. As in `Loss`, a fourth host takes its place.
                let has_loss = seed.is_multiple_of(5);
                if has_loss {
                    plan = with_a_loss(seed);
                }
                plan.kinds
                    .extend([Fault::Split, Fault::Merge, Fault::Move, Fault::Drain]);
                if seed % 7 < 2 {
                    plan.knobs |= isx_state::knobs::tiny(&["WHOLE_MAP_SHARDS_MAX", "CACHED_SHARDS_MAX"]);
                }
                Options {
                    nodes: if has_loss { 4 } else { 3 + seed as usize % 2 },
                    lanes: 2 + (seed / 3 % 3) as u32,
                    plan: Some(plan),
                    ..run
                }
            }
            Kind::BrokenLink => Options {
                nodes: 4 + (seed / 3 % 2) as usize,
                plan: Some(Plan {
                    breaks_link: true,
                    conducts: true,
                    ..Plan::none()
                }),
                ..usual
            },
            Kind::FilledLanes => filled(Kind::Lanes.run(usual)),
            Kind::Pairs => crate::pairs::run(usual),
            Kind::Reclaiming => reclaiming(usual),
            Kind::History => with_history(usual),
            Kind::Jobs => with_jobs(usual),
            Kind::Handlers => handling(usual),
            Kind::Workflows => with_a_workflow(handling(usual)),
            Kind::Paging => Options {
                families: true,
                parks: seed % 3 == 1,
                backs_up: seed.is_multiple_of(7),
                plan: Some(Plan {
                    knobs: isx_state::knobs::tiny(&["UNPAGED_SENDS_MAX", "BROADCAST_PAGE"]),
                    ..Plan::drawn(seed)
                }),
                ..usual
            },
            Kind::Leases => {
                let mut plan = Plan {
                    gap_max: Span::millis(1_200),
                    length_max: Span::millis(1_500),
                    knobs: seed % 2 * isx_state::knobs::tiny(&["WITHDRAWALS_MAX"]),
                    ..Plan::only(&[Fault::OneWay, Fault::OneWay, Fault::Pair, Fault::Isolate, Fault::Blink])
                };
                plan.weather = Plan::drawn(seed).weather;
                Options {
                    shards: 5,
                    // Comparisons keep shards awake, and these runs are about the leases of sleeping ones.
                    compares: false,
                    plan: Some(plan),
                    ..usual
                }
            }
            Kind::Bank => Options {
                bank: true,
                hurries: seed % 2 == 1,
                hashed: seed.is_multiple_of(5),
                ..usual
            },
            Kind::Backups => Options {
                backs_up: true,
                follows: false,
                ..Kind::Bank.run(usual)
            },
            Kind::OtherBackups => Options {
                backs_up: true,
                ..[Kind::Parking, Kind::Indexes, Kind::Faults, Kind::Visits][seed as usize % 4].run(usual)
            },
            Kind::Continuous => continuous(usual),
            Kind::InPlace => in_place(usual),
            Kind::Upgrade => upgrading(usual),
            Kind::Hashed => Options {
                hashed: true,
                hurries: true,
                families: seed % 2 == 1,
                parks: seed % 2 == 1,
                indexes: seed % 2 == 1,
                ..usual
            },
            Kind::Hedging => Options { hedges: true, ..usual },
            Kind::Families | Kind::Parking | Kind::Indexes => Options {
                families: true,
                parks: self == Kind::Parking || self == Kind::Indexes && seed % 2 == 1,
                indexes: self == Kind::Indexes,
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
                engine: seed.is_multiple_of(3).then_some(Engine::Redb),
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
                    late_copies: [1, 300][seed as usize % 2],
                    close_sessions_after: Span::millis([200, 2_000][seed as usize / 2 % 2]),
                    ..Plan::only(&[Fault::Leap, Fault::Leap, Fault::Crash, Fault::Isolate])
                }),
                families: seed.is_multiple_of(3),
                ..usual
            },
        }
    }
}

fn with_late_parcels(usual: Options) -> Options {
    let kinds = [
        Kind::Years,
        Kind::Reclaiming,
        Kind::Upgrade,
        Kind::Backups,
        Kind::OtherBackups,
        Kind::Forsaken,
        Kind::Indexes,
    ];
    // The kinds vary by the remainders of the seed, so the choice must not.
    let run = kinds[fastrand::Rng::with_seed(usual.seed).usize(..kinds.len())].run(usual);
    let plan = Plan {
        late_copies: 300,
        late_max: Span::secs(5),
        close_sessions_after: Span::millis(200),
        ..run.faults()
    };
    Options {
        plan: Some(plan),
        ..run
    }
}

fn with_history(usual: Options) -> Options {
    let mut rng = fastrand::Rng::with_seed(usual.seed);
    let kinds = [
        Kind::Faults,
        Kind::Faults,
        Kind::Forsaken,
        Kind::Handlers,
        Kind::Reclaiming,
        Kind::Paging,
        Kind::Continuous,
        Kind::OtherBackups,
        Kind::Upgrade,
        Kind::Rot,
    ];
    let run = kinds[rng.usize(..kinds.len())].run(usual);
    let mut plan = run.faults();
    // Readers fall behind the list of recent changes, and replicas need snapshots.
    plan.knobs |= isx_state::knobs::tiny(
        [&[][..], &["CHANGES_KEPT_MAX"], &["CHANGES_KEPT_MAX", "LOOK_ROWS_MAX"]][rng.usize(..3)],
    );
    plan.gap_max = plan.gap_max.min(Span::secs(2));
    Options {
        retains: Some([Retains::Everything, Retains::Briefly, Retains::Erratically][rng.usize(..3)]),
        follows: true,
        plan: Some(plan),
        ..run
    }
}

fn with_jobs(usual: Options) -> Options {
    let mut plan = Plan::drawn(usual.seed);
    plan.kinds
        .extend([Fault::Laggard, Fault::Crash, Fault::Split, Fault::Merge]);
    plan.gap_max = plan.gap_max.min(Span::secs(2));
    plan.length_max = plan.length_max.min(Span::secs(2));
    plan.client_pause = Span::millis(400);
    Options {
        jobs: true,
        hurries: true,
        plan: Some(plan),
        ..usual
    }
}

fn filled(run: Options) -> Options {
    let mut plan = Plan {
        scatters: true,
        client_pause: Span::millis(400),
        ..run.faults()
    };
    plan.kinds
        .extend([Fault::Crash, Fault::Isolate, Fault::SlowNode, Fault::SlowDisk]);
    if run.seed % 4 == 1 {
        add_loss(&mut plan);
    }
    plan.gap_max = plan.gap_max.min(Span::millis(1_500));
    plan.length_max = plan.length_max.min(Span::millis(2_500));
    Options {
        shards: 2 + run.seed as usize / 2 % 2,
        follows: run.seed.is_multiple_of(11),
        // Only scrubbing finds a damaged row that no request reads.
        compares: plan.kinds.contains(&Fault::Rot),
        plan: Some(plan),
        ..run
    }
}

fn reclaiming(usual: Options) -> Options {
    let seed = usual.seed;
    let plan = Plan {
        late_copies: 300,
        late_max: Span::secs(10),
        late_requests: 100,
        close_sessions_after: Span::millis(200),
        log_tail: 60,
        gap_max: Span::secs(3),
        length_max: Span::secs(1),
        cold_keys: 10,
        ..Plan::only(&[Fault::Leap, Fault::Leap, Fault::Crash, Fault::Isolate])
    };
    let has_families = seed % 10 == 4;
    Options {
        reclaims: true,
        nodes: 3 + usize::from(seed.is_multiple_of(4)),
        families: has_families,
        indexes: has_families,
        hashed: seed.is_multiple_of(7),
        follows: seed.is_multiple_of(3),
        plan: Some(plan),
        ..usual
    }
}

fn handling(usual: Options) -> Options {
    let seed = usual.seed;
    let mut plan = if seed % 7 == 3 {
        Plan::swarm(seed)
    } else {
        Plan::drawn(seed)
    };
    let [full_inboxes, short_lists] = ["INBOX_MESSAGES_MAX", "READY_INBOXES_MAX"];
    plan.knobs |= isx_state::knobs::tiny(
        [
            &[][..],
            &[full_inboxes],
            &[short_lists],
            &[full_inboxes, short_lists],
            &[],
        ][seed as usize % 5],
    );
    // The run is short, so faults come often and end soon.
    plan.gap_max = plan.gap_max.min(Span::secs(2));
    plan.length_max = plan.length_max.min(Span::millis(2_500));
    plan.close_sessions_after = Span::millis(200);
    Options {
        handlers: true,
        reclaims: true,
        nodes: [3, 4, 3, 4, 3, 4, 3, 5][seed as usize % 8],
        hurries: seed % 3 == 1,
        // Only scrubbing finds a damaged row that no request reads.
        compares: plan.kinds.contains(&Fault::Rot),
        hashed: seed.is_multiple_of(11),
        follows: seed.is_multiple_of(13),
        backs_up: seed % 9 == 2,
        plan: Some(plan),
        ..usual
    }
}

fn with_a_workflow(run: Options) -> Options {
    let mut plan = run.faults();
    plan.knobs |= isx_state::knobs::tiny(&["RUN_SWEEP_ROWS"]);
    // A sleep follows the wall clock, so one that is years off would keep a run open. `Handlers` has timers with such clocks.
    plan.kinds.retain(|&kind| kind != Fault::WallClock);
    Options {
        workflows: true,
        retains: (run.seed % 6 == 1).then_some(Retains::Everything),
        plan: Some(plan),
        ..run
    }
}

fn upgrading(usual: Options) -> Options {
    let mut plan = Plan {
        conducts: true,
        log_tail: 60,
        ..Plan::drawn(usual.seed)
    };
    // A lost member blocks finalizing, and a damaged row can be the fence.
    plan.kinds.retain(|kind| !matches!(kind, Fault::Wipe | Fault::Rot));
    plan.kinds.push(Fault::Crash);
    Options {
        // Level 1 differs most from the newest, and the previous release upgrades node by node.
        upgrades_from: Some([1, 3, 1, 3, 2][usual.seed as usize % 5]),
        hurries: true,
        families: usual.seed.is_multiple_of(4),
        plan: Some(plan),
        ..usual
    }
}

pub fn slow_disk(sync_ms: u64, everywhere: bool) -> Sickness {
    let sync = Span::millis(sync_ms);
    Sickness::SlowDisk { sync, everywhere }
}

fn sick(nodes: u64, sickness: Sickness, usual: Options) -> Options {
    Options {
        nodes: nodes as usize,
        engine: Some(Engine::Model),
        // The cluster has some seconds to adapt before it is judged.
        span: usual.span.max(Span::secs(25)),
        plan: Some(Plan::sick(sickness)),
        ..usual
    }
}

/// Writes are held up for seconds, and answered ones come again; with every third seed after months. Clients restart meanwhile.
fn straggling(usual: Options) -> Options {
    let mut plan = Plan {
        late_requests: 700,
        gap_max: Span::secs(4),
        log_tail: 60,
        ..Plan::only(&[Fault::Crash, Fault::Isolate, Fault::ClientCut])
    };
    plan.kinds.extend(usual.seed.is_multiple_of(3).then_some(Fault::Leap));
    Options {
        plan: Some(plan),
        ..usual
    }
}

/// The faults of a seed, and one machine that is lost for good.
fn with_a_loss(seed: u64) -> Plan {
    let mut plan = Plan::drawn(seed);
    add_loss(&mut plan);
    plan
}

fn add_loss(plan: &mut Plan) {
    // `LossAndRot` and `Pairs` combine a loss with damaged rows.
    plan.kinds.retain(|&kind| kind != Fault::Rot);
    // Now and then it would have to be a machine that others can't do without: so it is tried more often than once.
    let more = plan.kinds.len() / 3 + 1;
    plan.kinds.extend(std::iter::repeat_n(Fault::Wipe, more));
    plan.conducts = true;
}

fn in_place(usual: Options) -> Options {
    use Kind::*;
    let kinds = [Bank, Bank, Bank, Bank, Parking, Indexes, Paging, Faults];
    let run = kinds[fastrand::Rng::with_seed(usual.seed).usize(..kinds.len())].run(usual);
    let mut plan = Plan {
        conducts: true,
        ..run.faults()
    };
    // The plan dates a loss by the leaders' clocks.
    plan.kinds.retain(|&fault| fault != Fault::WallClock);
    Options {
        recovers: true,
        nodes: 5,
        shards: 3,
        plan: Some(plan),
        ..run
    }
}

fn continuous(usual: Options) -> Options {
    use Kind::*;
    let kinds = [Bank, Bank, Bank, Bank, Parking, Indexes, Visits, Faults];
    // The kinds vary by the remainders of the seed, so the choice must not.
    let run = kinds[fastrand::Rng::with_seed(usual.seed).usize(..kinds.len())].run(usual);
    let mut plan = run.faults();
    plan.kinds.extend([Fault::WallClock, Fault::Split, Fault::Merge]);
    Options {
        collects: true,
        follows: run.follows && !run.bank,
        plan: Some(plan),
        ..run
    }
}
