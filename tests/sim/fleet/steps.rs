//! What a fleet lives through. Each step checks its outcome, and prints what it took.
use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use bytes::Bytes;

use super::Costs;
use super::driver::Fleet;
use isx_protocol::codec;
use isx_protocol::id::{DIRECTORY_SHARD, NodeId, RequestId};
use isx_protocol::key::Position;
use isx_protocol::op::{Goal, Settings};
use isx_protocol::operator::{Question, Told};
use isx_protocol::request::{Change, Condition, Request, Response, Write};
use isx_protocol::shard_map::{ReplicaRole, ShardDescriptor, ShardMap};
use isx_state::backup::cut;
use isx_state::time::{Span, Time};

/// The most that a service can begin with.
const SHARDS_PER_SERVICE: u64 = 256;
const WRITES: u64 = 1_000;
const SPLITS: usize = 20;
/// A node's connections once the others have taken over a third of all replicas.
const PEERS_MAX: usize = 64;

pub struct Run {
    pub fleet: Fleet,
    step: Box<dyn FnMut(&mut Fleet)>,
    services: u64,
    /// The last document of each service and key.
    written: BTreeMap<(String, String), Bytes>,
    lost: Vec<NodeId>,
    last_id: u128,
    chance: fastrand::Rng,
    last_report: (Instant, Time),
}

fn service(number: u64) -> String {
    format!("s{number:04}")
}

impl Run {
    pub fn new(fleet: Fleet, step: Box<dyn FnMut(&mut Fleet)>) -> Self {
        let mut run = Self {
            last_report: (Instant::now(), fleet.now),
            fleet,
            step,
            services: 0,
            written: BTreeMap::new(),
            lost: Vec::new(),
            last_id: 1 << 100,
            chance: fastrand::Rng::with_seed(1),
        };
        run.wait("all nodes register", Span::secs(30), |run| {
            let map = run.fleet.hosts[&NodeId(1)].node.map();
            map.nodes.values().filter(|node| node.store_id == 0).count()
        });
        run.set_auto_rebalance(true);
        run
    }

    fn set_auto_rebalance(&mut self, auto_rebalance: bool) {
        let settings = Settings {
            heal_after_ms: 10_000,
            auto_rebalance,
            ..Settings::default()
        };
        let id = self.id();
        self.ask(vec![Request::SetSettings {
            settings,
            id,
            dry_run: false,
        }]);
    }

    fn id(&mut self) -> RequestId {
        self.last_id += 1 << 64;
        RequestId(self.last_id)
    }

    pub fn ask(&mut self, requests: Vec<Request>) -> Vec<Response> {
        let results = self.fleet.ask_all(&requests, Span::secs(20), &mut self.step);
        let answer = |(request, result): (&Request, Result<_, _>)| {
            result.unwrap_or_else(|error| panic!("{:.200}: {error}", format!("{request:?}")))
        };
        requests.iter().zip(results).map(answer).collect()
    }

    /// The map of the directory's leader.
    pub fn map(&self) -> &ShardMap {
        let map = self.fleet.hosts.values().next().unwrap().node.map();
        let leader = map
            .leader(DIRECTORY_SHARD)
            .and_then(|(_, leader)| self.fleet.hosts.get(&leader));
        leader.map_or(map, |leader| leader.node.map())
    }

    pub fn pass(&mut self, span: Span) {
        let until = self.fleet.now + span;
        while self.fleet.now < until {
            (self.step)(&mut self.fleet);
        }
    }

    /// Waits until nothing is `left`. Fails if that number stands still for `patience`.
    pub fn wait(&mut self, what: &str, patience: Span, left: impl Fn(&Self) -> usize) {
        let mut least = (usize::MAX, self.fleet.now);
        while let count @ 1.. = left(self) {
            least = least.min((count, self.fleet.now));
            assert!(self.fleet.now.since(least.1) < patience, "{what}: {count} are left");
            if self.last_report.0.elapsed().as_secs() >= 30 {
                self.report(&format!("{what}: {count} left"));
            }
            self.pass(Span::millis(500));
        }
        self.report(what);
    }

    pub fn report(&mut self, what: &str) {
        let (began, then) = std::mem::replace(&mut self.last_report, (Instant::now(), self.fleet.now));
        let (mut rounds, mut plan) = ([0; 2], 0);
        for host in self.fleet.hosts.values_mut() {
            let longest = &mut rounds[usize::from(host.node.has_partial_map())];
            *longest = std::mem::take(&mut host.longest_round).as_millis().max(*longest);
            plan = std::mem::take(&mut host.longest_plan).as_millis().max(plan);
        }
        let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
        let memory = status
            .lines()
            .find_map(|line| line.strip_prefix("VmRSS:"))
            .unwrap_or("?")
            .trim();
        println!(
            "{what}: {} simulated in {} s; longest round {} ms with a whole map and {} ms with a partial one, plan {plan} ms; {memory}",
            self.fleet.now.since(then),
            began.elapsed().as_secs(),
            rounds[0],
            rounds[1]
        );
    }

    pub fn create_services(&mut self, shards: u64) {
        self.services = shards.div_ceil(SHARDS_PER_SERVICE);
        // Services that are created together do not know of each other, so they get the same nodes.
        let together = 1 + self.services as usize / 500;
        for numbers in Vec::from_iter(0..self.services).chunks(together) {
            let create = |&number: &u64| {
                let (name, count) = (
                    service(number),
                    (shards - number * SHARDS_PER_SERVICE).min(SHARDS_PER_SERVICE),
                );
                Request::CreateService {
                    cuts: (1..count).map(|at| Position::new(&name, &format!("{at:03}"))).collect(),
                    name,
                    replicas: 3,
                    dry_run: false,
                    id: self.id(),
                }
            };
            let requests = numbers.iter().map(create).collect();
            self.ask(requests);
            if self.last_report.0.elapsed().as_secs() >= 30 {
                self.report(&format!("{} services", numbers[0]));
            }
        }
        self.wait("create the shards", Span::secs(10), |run| {
            (shards as usize + 1).abs_diff(run.map().shard_count())
        });
    }

    pub fn await_leaders(&mut self) {
        self.wait("every shard has a leader", Span::secs(30), |run| {
            let is_alive = |(_, node)| run.fleet.hosts.contains_key(&node) || run.fleet.scripted.contains_key(&node);
            let map = run.map();
            map.shards()
                .filter(|shard| !map.leader(shard.id).is_some_and(is_alive))
                .count()
        });
    }

    fn has_operations(&self) -> bool {
        let mut hosts = self.fleet.hosts.values();
        hosts.any(|host| !host.node.undertakings().is_empty())
    }

    pub fn measure_rest(&mut self) -> Costs {
        // The pause between plans grows with the shards, so a rebalancing could begin after any quiet time.
        self.set_auto_rebalance(false);
        // The shards of the last operation need time to hibernate.
        let busy_at = std::cell::Cell::new(self.fleet.now);
        self.wait("all operations end", Span::secs(120), |run| {
            if run.has_operations() {
                busy_at.set(run.fleet.now);
            }
            usize::from(run.fleet.now.since(busy_at.get()) < Span::secs(6))
        });
        self.fleet.traffic = Some(BTreeMap::new());
        self.pass(Span::secs(2));
        let traffic = self.fleet.traffic.take().unwrap();
        assert!(!self.has_operations(), "the cluster was not idle");
        let directory = self.map().shard(DIRECTORY_SHARD).unwrap();
        let others = Vec::from_iter(
            self.fleet
                .hosts
                .iter()
                .filter(|(id, _)| directory.replica_on(**id).is_none()),
        );
        let mean =
            |of: &dyn Fn(NodeId) -> u64| others.iter().map(|(id, _)| of(**id)).sum::<u64>() / others.len() as u64;
        let map_bytes = mean(&|id| {
            let mut view = self.fleet.hosts[&id].node.map().view();
            view.shards.retain(|shard| shard.replica_on(id).is_none());
            codec::length(&view) as u64
        });
        let (messages, bytes) = (mean(&|id| traffic[&id][0]), mean(&|id| traffic[&id][1]));
        let costs = Costs {
            messages_per_s: messages / 2,
            bytes_per_s: bytes / 2,
            map_bytes,
            bytes_before_first_get: codec::length(&self.ask(vec![Request::Map])) as u64,
        };
        self.report(&format!("at rest, {costs:?}"));
        self.set_auto_rebalance(true);
        costs
    }

    /// Puts documents through any nodes, and reads all that were ever put.
    pub fn write(&mut self) {
        let mut keys = BTreeSet::new();
        for _ in 0..WRITES {
            let key = format!(
                "{:03}{}",
                self.chance.u64(..SHARDS_PER_SERVICE),
                self.chance.lowercase()
            );
            keys.insert((service(self.chance.u64(..self.services)), key));
        }
        let mut writes = Vec::new();
        for (service, key) in keys {
            let id = self.id();
            let document = Bytes::from(format!(r#"{{"id":"{}"}}"#, id.0));
            self.written.insert((service.clone(), key.clone()), document.clone());
            let (condition, change) = (Condition::Always, Change::Put(document));
            writes.push(Request::write(
                Write {
                    service,
                    key,
                    id,
                    condition,
                    change,
                },
                None,
            ));
        }
        self.ask(writes);
        self.read();
    }

    pub fn read(&mut self) {
        let gets = self
            .written
            .keys()
            .cloned()
            .map(|(service, key)| Request::Get { service, key });
        let answers = self.ask(gets.collect());
        for (answer, (name, document)) in answers.into_iter().zip(&self.written) {
            assert!(
                matches!(&answer, Response::Entity(Some(entity)) if entity.document == document),
                "{name:?}: {answer:?}"
            );
        }
        self.report(&format!("read {} documents", self.written.len()));
    }

    pub fn split(&mut self) {
        let before = self.map().shard_count();
        let shards = self.map().shards().skip(1).step_by(before / SPLITS - 1).take(SPLITS);
        let goals = Vec::from_iter(shards.map(|shard| Goal::Split {
            shard: shard.id,
            at: vec![format!("{:0>3}m", shard.range.start.parts().1.unwrap())],
        }));
        let start = |goal| Request::StartOp {
            goal,
            pace: None,
            protect_p99_us: None,
            because: String::new(),
            at: None,
            undoes: None,
            id: self.id(),
            dry_run: false,
        };
        let requests = goals.into_iter().map(start).collect();
        self.ask(requests);
        self.wait("split", Span::secs(20), |run| {
            (before + SPLITS).abs_diff(run.map().shard_count())
        });
    }

    /// Kills the nodes with these numbers for good.
    pub fn lose(&mut self, is_lost: impl Fn(u64) -> bool) {
        self.lost = self
            .fleet
            .founders
            .iter()
            .map(|info| info.id)
            .filter(|id| is_lost(id.0))
            .collect();
        self.lost.iter().for_each(|&node| self.fleet.kill(node));
        println!("{} nodes are lost", self.lost.len());
    }

    /// Waits until this share of the lost nodes' replicas has been replaced.
    pub fn await_healing(&mut self, percent: usize) {
        let left = |run: &Self| {
            run.lost
                .iter()
                .map(|&node| run.map().replicas_on_host(node))
                .sum::<usize>()
        };
        let allowed = left(self) * (100 - percent) / 100;
        self.wait("heal", Span::secs(120), |run| left(run).saturating_sub(allowed));
    }

    /// The nodes hold exactly the replicas that the directory lists, and each has few peers.
    pub fn await_replicas(&mut self) {
        self.wait("all replicas are in place", Span::secs(60), |run| {
            let is_whole = |shard: &ShardDescriptor| {
                shard.replicas.len() >= 3 && shard.replicas.iter().all(|replica| replica.role == ReplicaRole::Voter)
            };
            let mut wrong = run.map().shards().filter(|shard| !is_whole(shard)).count();
            for (&id, host) in &run.fleet.hosts {
                let held = BTreeSet::from_iter(
                    host.node
                        .replicas()
                        .map(|replica| (replica.shard.id, replica.shard.epoch)),
                );
                let listed = BTreeSet::from_iter(run.map().shards_on(id).map(|shard| (shard.id, shard.epoch)));
                wrong += held.symmetric_difference(&listed).count();
            }
            wrong
        });
        let raft_peers = |&node: &NodeId| {
            let replicas = self.map().shards_on(node).flat_map(|shard| &shard.replicas);
            BTreeSet::from_iter(replicas.map(|replica| replica.node)).len() - 1
        };
        let mut counts = Vec::from_iter(self.fleet.hosts.keys().map(raft_peers));
        counts.sort_unstable();
        let (median, most) = (counts[counts.len() / 2], counts[counts.len() - 1]);
        println!("a node has {median} Raft peers in the median, and at most {most}");
        assert!(most <= PEERS_MAX);
    }

    /// Asks the directory what `op list` and `node leave` do.
    pub fn inspect(&mut self) {
        let listed = self.ask(vec![Request::ListOps { all: true }]);
        assert!(
            matches!(&listed[0], Response::Ops(ops) if !ops.is_empty()),
            "{listed:?}"
        );
        self.report("list the operations");
        let node = self.fleet.founders.last().unwrap().id;
        let (goal, pace, at) = (Goal::Leave { node }, None, None);
        let plan = self.ask(vec![Request::Question(Question::Plan { goal, pace, at })]);
        let held = self.map().replicas_on_host(node) as u64;
        assert!(
            matches!(&plan[0], Response::Told(told) if matches!(&**told, Told::Plan(plan) if plan.steps_total >= held))
        );
        self.report("plan to empty a node");
    }

    pub fn take_cut(&mut self) {
        let (manifest, _) = self
            .fleet
            .run_tool(&mut self.step, async |tool| cut::take(tool, 1, 1).await)
            .unwrap();
        let shards = BTreeSet::from_iter(self.map().shards().skip(1).map(|shard| shard.id));
        assert_eq!(manifest.catalog.services.len() as u64, self.services);
        assert!(self.fleet.views == shards && manifest.shards.len() == shards.len());
        self.report(&format!("cut, which paused messages for {} ms", manifest.paused_ms));
    }
}
