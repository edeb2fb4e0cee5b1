//! Creates a cluster and its clients.
use std::collections::{BTreeMap, BTreeSet};

use super::options::{Counts, Options};
use super::sick::Sick;
use super::{Event, FREE_BYTES, HOUSEKEEPING, World, stream};
use crate::check::Judges;
use crate::client::{Client, HOT_KEYS, Mode, Stage, VISITORS, calls, schemas};
use crate::clock::{DRIFT_PPM_MAX, MachineClock};
use crate::disk::{Engine, Media};
use crate::fault::{Fault, Plan, Sickness};
use crate::machine::{DiskManner, Machine};
use crate::network::Network;
use crate::schedule::Schedule;
use crate::trace::Trace;
use isx_core::node::{Hibernation, NodeConfig, ServiceConfig};
use isx_protocol::id::{ClusterId, NodeId};
use isx_protocol::key::{KeyOrder, even_hashes};
use isx_protocol::shard_map::{Membership, NodeInfo};
use isx_state::limits::PENDING_REQUESTS_MAX;
use isx_state::memory::Memory;
use isx_state::stored::StoreIdentity;
use isx_state::time::{Span, Time};

/// Clients that send each write several times.
const HEDGERS: usize = 3;
/// Clients that run handlers.
const WORKERS: usize = 3;

impl World {
    /// A cluster whose nodes have just been started for the first time.
    pub fn new(options: &Options) -> Self {
        isx_state::marks::take();
        let mut rng = fastrand::Rng::with_seed(stream(options.seed, 0));
        let nodes = match options.nodes {
            0 => [3, 5, 5][rng.usize(..3)],
            n => n,
        };
        let drawn_engine = if options.seed % 10 == 9 {
            Engine::Redb
        } else {
            Engine::Model
        };
        let engine = options.engine.unwrap_or(drawn_engine);
        let mut rng_of_hedges = fastrand::Rng::with_seed(stream(options.seed, 7));
        let mut plan = options.faults();
        if options.hedges {
            plan.lost_replies = [0, 100, 500][rng_of_hedges.usize(..3)];
            plan.requests_max = [PENDING_REQUESTS_MAX, 4, 12][rng_of_hedges.usize(..3)];
            plan.kinds.push(Fault::FullDisk);
        }
        // Of fewer than three replicas no majority can tell which is right.
        plan.kinds.retain(|&kind| kind != Fault::Rot || nodes >= 3);
        // It is the conductor that closes the shards of what is dropped.
        plan.conducts |= options.jobs || options.visits || options.indexes || options.workflows;
        let usual_clients = rng.usize(match options.handlers {
            true => 7..9,
            false => 5..if options.reclaims { 7 } else { 10 },
        });
        let client_count = usual_clients + if options.orders { 2 } else { 0 };
        let operators = 1 + rng.usize(..2);
        let senders = 1 + rng.usize(..2);
        let trace = if options.print {
            Trace::printed()
        } else {
            Trace::hashed()
        };
        let services: Vec<&str> = HOT_KEYS.iter().map(|(service, _)| *service).collect();
        let quiet = client_count..client_count + 3;
        let watchers = quiet.end..quiet.end + if options.follows { services.len() } else { 0 };
        let visitors = watchers.end..watchers.end + if options.visits { VISITORS } else { 0 };
        let hedgers = visitors.end..visitors.end + if options.hedges { HEDGERS } else { 0 };
        let mut world = Self::bare(options, nodes, plan, hedgers.end, trace);
        world.janitor = quiet.start;
        world.visitors = visitors.clone();
        world.workers = operators..operators + if options.handlers { WORKERS } else { 0 };
        let cuts: &[&str] = [&[][..], &["h"], &["g", "p"]][rng.usize(..3)];
        let even: Vec<String> = (1..options.shards).map(|at| key_at(at, options.shards)).collect();
        let even: Vec<&str> = even.iter().map(String::as_str).collect();
        let cuts = if options.shards == 0 { cuts } else { &even };
        let hashes = even_hashes(cuts.len().max(1) as u32 + 1);
        let hashes: Vec<&str> = hashes.iter().map(String::as_str).collect();
        world.make_machines(
            nodes,
            engine,
            if options.hashed {
                (&hashes, KeyOrder::Hashed)
            } else {
                (cuts, KeyOrder::Ordered)
            },
            if nodes > 5 && options.seed.is_multiple_of(2) {
                5
            } else {
                3.min(nodes as u32)
            },
        );
        for number in 0..client_count {
            // Some runs show that operations end, the others that no node moves a leadership without need.
            let is_far = matches!(world.plan.sick, Some(Sickness::Far { .. }));
            let is_alone = world.plan.sick.is_some() && (options.seed % 2 == 1 || !is_far);
            let mode = if number < operators && !world.plan.has_operators {
                Mode::Quiet
            } else if number < operators && !is_alone {
                Mode::Operator
            } else if number >= usual_clients {
                Mode::Orders
            } else if world.workers.contains(&number) {
                Mode::Work
            } else if options.handlers {
                Mode::Calls
            } else if options.bank {
                Mode::Bank
            } else if options.families {
                Mode::Family
            } else if options.reclaims && number < operators + 3 {
                Mode::Churn
            } else if number < operators + senders {
                Mode::Messages
            } else if number == operators + senders {
                Mode::Budget
            } else {
                Mode::Entities
            };
            let seed = stream(options.seed, 100 + number as u64);
            world.clients.push(Client::new(number + 1, seed, mode));
        }
        // Three that are quiet until the end: one cleans up, one asks every shard, one reads everything.
        for number in quiet.clone() {
            let seed = stream(options.seed, 100 + number as u64);
            world.clients.push(Client::new(number + 1, seed, Mode::Quiet));
        }
        for number in watchers.clone() {
            let seed = stream(options.seed, 100 + number as u64);
            let service = services[number - quiet.end];
            let watcher = crate::check::Watcher::new(service).with_versions(options.retains.is_some());
            world.clients.push(Client::watching(number + 1, seed, watcher));
        }
        for number in visitors.clone() {
            let mode = match number + 1 == visitors.end {
                true => Mode::Drops,
                false => Mode::Visits,
            };
            let seed = stream(options.seed, 100 + number as u64);
            world.clients.push(Client::new(number + 1, seed, mode));
        }
        for number in hedgers.clone() {
            let seed = stream(options.seed, 100 + number as u64);
            world.clients.push(Client::new(number + 1, seed, Mode::Hedges));
        }
        // Half-broken machines are judged by clients that are patient.
        let writers = world
            .clients
            .iter_mut()
            .filter(|client| *client.mode() == Mode::Entities && world.plan.sick.is_none());
        writers.step_by(2).for_each(Client::use_library);
        for client in &mut world.clients[..client_count] {
            client.pause_for_up_to(world.plan.client_pause);
        }
        if options.hurries {
            world.clients.iter_mut().for_each(Client::hurry_operators);
        }
        for machine in 0..nodes {
            world
                .schedule
                .after(Span::millis(rng.u64(0..50)), Event::Start { machine });
        }
        for client in (0..client_count).chain(watchers).chain(visitors).chain(hedgers) {
            let token = world.clients[client].token();
            world
                .schedule
                .after(Span::millis(rng.u64(500..1500)), Event::ClientWake { client, token });
        }
        world.schedule.after(HOUSEKEEPING, Event::Housekeeping);
        if !world.plan.kinds.is_empty() {
            // The first scatter needs a directory that has kept its leader for some seconds.
            let calm = if world.plan.scatters { 3_500 } else { 1_500 };
            world.schedule.after(Span::millis(calm), Event::Strike);
        }
        if options.jobs {
            world.schedule.after(Span::millis(500), Event::Jobs);
        }
        world.await_sickness(options.span);
        world
    }

    pub(super) fn bare(options: &Options, nodes: usize, plan: Plan, clients: usize, trace: Trace) -> Self {
        isx_state::knobs::set(plan.knobs);
        let cold = (0..plan.cold_keys).map(|at| key_at(at, plan.cold_keys) + "c");
        let keys = HOT_KEYS
            .iter()
            .map(|(service, keys)| {
                (
                    String::from(*service),
                    keys.iter().map(|&key| key.to_owned()).chain(cold.clone()).collect(),
                )
            })
            .collect();
        Self {
            seed: options.seed,
            compares: options.compares,
            allows_damage: options.allows_damage,
            schedule: Schedule::new(),
            network: Network::new(
                nodes * options.lanes as usize + clients,
                stream(options.seed, 2),
                plan.weather,
            ),
            machines: Vec::new(),
            lanes: options.lanes,
            shrinks_at: options.seed.is_multiple_of(3).then_some(Time(options.span.0 / 5 * 3)),
            clients: Vec::new(),
            janitor: 0,
            visitors: 0..0,
            workers: 0..0,
            stage: Stage {
                nodes: (1..=nodes as u64).map(NodeId).collect(),
                keys,
                schemas: match options.families {
                    true => schemas::drawn(options.seed, options.indexes, options.parks),
                    false if options.workflows => [
                        (
                            calls::SERVICE,
                            [calls::SCHEMA, crate::client::runs::IDLE_HANDLER].concat(),
                        ),
                        (crate::client::runs::SERVICE, crate::client::runs::SCHEMA.to_owned()),
                    ]
                    .map(|(service, text)| (service.to_owned(), text))
                    .into(),
                    false if options.handlers => vec![(calls::SERVICE.to_owned(), calls::SCHEMA.to_owned())],
                    false if options.bank => vec![("campaign".to_owned(), crate::client::bank::SCHEMA.to_owned())],
                    false => Vec::new(),
                },
                is_in_effect: false,
                has_families: options.families,
                is_bank: options.bank,
                has_workflow: options.workflows,
                parks: options.parks,
                reclaims: options.reclaims,
                rots: plan.kinds.contains(&Fault::Rot),
            },
            plan,
            services: HOT_KEYS.iter().map(|(service, _)| String::from(*service)).collect(),
            trace,
            judges: Judges::default(),
            troubled_until: BTreeMap::new(),
            asked: BTreeMap::new(),
            moment: 0,
            fault_rng: fastrand::Rng::with_seed(stream(options.seed, 3)),
            machine_rng: fastrand::Rng::with_seed(stream(options.seed, 4)),
            is_healed: false,
            frames: 0,
            to_audit: BTreeSet::new(),
            old_mail: Vec::new(),
            mail_rng: fastrand::Rng::with_seed(stream(options.seed, 6)),
            hedge_rng: fastrand::Rng::with_seed(stream(options.seed, 8)),
            leapt: Span(0),
            is_manual: false,
            held: BTreeMap::new(),
            copies: BTreeMap::new(),
            next_copy: 0,
            counts: Counts::default(),
            losing: false,
            tails: Default::default(),
            upgrade: options.upgrades_from.map(super::upgrade::Upgrade::from_level),
            backs_up: options.backs_up,
            collects: options.collects,
            in_place: options.recovers.then(Default::default),
            retention_orders: 0,
            jobs: options.jobs.then(|| super::jobs::Jobs::new(options.seed)),
            retaining: options
                .retains
                .map(|how| super::retaining::Retaining::new(how, options.seed)),
            backups: Default::default(),
            lost: None,
            image: None,
            sick: Sick::default(),
            stragglers: Default::default(),
            audited: BTreeMap::new(),
            looked: (0, None),
        }
    }

    pub(super) fn make_machines(
        &mut self,
        nodes: usize,
        engine: Engine,
        (cuts, order): (&[&str], KeyOrder),
        copies: u32,
    ) {
        let mut rng = fastrand::Rng::with_seed(stream(self.seed, 5));
        let founders: Vec<NodeInfo> = (1..=nodes as u64)
            .map(|n| NodeInfo {
                id: NodeId(n),
                name: format!("n{n}"),
                address: format!("10.0.0.{n}:7401"),
                zone: format!("z{}", n % 3),
                membership: Membership::Active,
                store_id: 0,
                version: String::new(),
                overlay: Default::default(),
                key: None,
                signs: false,
            })
            .collect();
        let services: Vec<ServiceConfig> = self
            .services
            .iter()
            .map(|name| ServiceConfig {
                name: name.clone(),
                replicas: copies,
                cuts: cuts.iter().map(|key| order.cut(name, key)).collect(),
            })
            .collect();
        let (cluster, is_manual) = (self.cluster(), self.is_manual);
        let lanes = (0..self.lanes).flat_map(|lane| {
            founders.iter().map(move |host| NodeInfo {
                id: host.id.with_lane(lane),
                ..host.clone()
            })
        });
        for info in &Vec::from_iter(lanes) {
            let store_id = rng.u128(1..);
            let config = self.config_of(info, store_id, &founders, &services);
            let identity = StoreIdentity {
                cluster,
                node: info.id,
                store_id,
            };
            let drift = rng.i64(-DRIFT_PPM_MAX..=DRIFT_PPM_MAX);
            let mut disk = DiskManner {
                sync_min: Span::micros(100),
                sync_max: Span::micros(500),
                stalled_until: Time(0),
                fails: false,
                held: false,
            };
            if self.plan.slow_disks {
                (disk.sync_min, disk.sync_max) = (Span::millis(1), Span::millis(12));
            }
            let shown = Time(if is_manual { 0 } else { rng.u64(0..1_000_000_000_000) });
            self.machines.push(Machine {
                id: info.id,
                config,
                clock: MachineClock::new(Time(0), shown, if is_manual { 0 } else { drift }),
                media: Media::new(engine, identity),
                process: None,
                is_member: info.id.lane() == 0,
                boot: 0,
                held_down: 0,
                busy_until: Time(0),
                stopped_until: Time(0),
                was_stopped: false,
                round_max: if is_manual { Span(0) } else { Span::micros(60) },
                ns_per_work: u64::from(!is_manual),
                disk,
                dies: None,
                free_bytes: FREE_BYTES,
            });
        }
    }

    /// What a node is told when it is made.
    fn config_of(
        &self,
        info: &NodeInfo,
        store_id: u128,
        founders: &[NodeInfo],
        services: &[ServiceConfig],
    ) -> NodeConfig {
        NodeConfig {
            cluster: self.cluster(),
            node: info.id,
            name: info.name.clone(),
            address: info.address.clone(),
            zone: info.zone.clone(),
            store_id,
            version: String::from("sim"),
            seed: stream(self.seed, 1000 + info.id.0),
            founders: founders.to_vec(),
            services: services.to_vec(),
            conducts: self.plan.conducts && !self.is_manual,
            requests_max: self.plan.requests_max,
            memory: Memory::USUAL,
            turn_work: self.plan.turn_work,
            log_tail_entries: self.plan.log_tail,
            checkpoint_every: self.plan.checkpoint_every,
            hibernation: if self.is_manual {
                Hibernation::NEVER
            } else {
                self.plan.hibernation
            },
            close_sessions_after: self.plan.close_sessions_after,
            unseal_after: self.plan.unseal_after,
            tells_messages: true,
            key: None,
            signs: false,
            verify_every: if self.compares {
                Span::secs(3)
            } else {
                Span::secs(3_600)
            },
            scrub_every: if self.compares {
                Span::secs(6)
            } else {
                Span::secs(3_600)
            },
            skips: Default::default(),
        }
    }

    fn cluster(&self) -> ClusterId {
        ClusterId(u128::from(self.seed) + 1)
    }
}

/// One of `count` keys of two letters that are spread evenly.
fn key_at(at: usize, count: usize) -> String {
    let number = at * 26 * 26 / count;
    [number / 26, number % 26]
        .iter()
        .map(|&letter| char::from(b'a' + letter as u8))
        .collect()
}
