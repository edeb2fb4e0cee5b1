//! Plays the nodes of a cluster whose replicas do not fit into memory. They report to the directory as real ones do, and carry out its
//! splits, its changes of replicas and a backup's cut at once.
use std::collections::{BTreeMap, BTreeSet};

use super::driver::Fleet;
use isx_protocol::backup::{BackupResponse, ShardState, ShardStep};
use isx_protocol::id::{DIRECTORY_SHARD, Epoch, NodeId, ShardId};
use isx_protocol::key::Position;
use isx_protocol::message::{Load, Message, Report, ShardLoad};
use isx_protocol::request::{ReplicaChange, Request, Response};
use isx_protocol::shard_map::{MapView, ReplicaDescriptor, ReplicaRole, ShardDescriptor};
use isx_state::limits::REPORT_EVERY;
use isx_state::time::Time;

/// As in the reports of a real cluster of this size.
const LED_PER_REPORT: usize = 32;
const NEWS_PER_REPORT: usize = 256;

#[derive(Default)]
pub struct Script {
    /// Each shard with its term.
    shards: BTreeMap<ShardId, (ShardDescriptor, u64)>,
    starts: BTreeMap<Position, ShardId>,
    nodes: BTreeMap<NodeId, Scripted>,
}

#[derive(Default)]
struct Scripted {
    map_version: u64,
    led: BTreeSet<ShardId>,
    /// The shards that the next report names first, and those whose descriptors it has.
    newly_led: BTreeSet<ShardId>,
    changed: BTreeSet<ShardId>,
    told_up_to: ShardId,
    next_report: Time,
}

impl Script {
    pub fn step(&mut self, fleet: &mut Fleet) {
        fleet.step();
        let dead = self.nodes.extract_if(.., |id, _| !fleet.scripted.contains_key(id));
        for shard in Vec::from_iter(dead.flat_map(|(_, node)| node.led)) {
            self.elect(shard, fleet);
        }
        let is_leader = |node: &isx_core::node::Node| {
            node.replicas()
                .next()
                .is_some_and(|replica| replica.shard.id == DIRECTORY_SHARD && replica.is_leader())
        };
        let leader = fleet
            .hosts
            .iter()
            .find(|(_, host)| is_leader(&host.node))
            .map(|(&id, _)| id);
        for id in Vec::from_iter(fleet.scripted.keys().copied()) {
            for (from, message) in std::mem::take(fleet.scripted.get_mut(&id).unwrap()) {
                let answer = self.take(id, message, fleet);
                answer.into_iter().for_each(|answer| fleet.send(id, from, vec![answer]));
            }
            let node = self.nodes.entry(id).or_insert_with(|| Scripted {
                next_report: Time(id.0 * 7_000_000 % REPORT_EVERY.0),
                ..Scripted::default()
            });
            if fleet.now >= node.next_report {
                node.next_report = node.next_report + REPORT_EVERY;
                let report = self.report(id, fleet);
                for peer in fleet.peers_of(id) {
                    let load = report.load.clone().filter(|_| Some(peer) == leader);
                    fleet.send(id, peer, vec![Message::Report(Report { load, ..report.clone() })]);
                }
            }
        }
    }

    fn take(&mut self, id: NodeId, message: Message, fleet: &mut Fleet) -> Option<Message> {
        match message {
            Message::Ping { at } => return Some(Message::Pong { at }),
            Message::MapUpdate(update) => self.learn(id, update.view, fleet),
            Message::Forward {
                id: number, request, ..
            } => {
                let response = self.serve(id, request, fleet);
                return Some(Message::ForwardReply {
                    id: number,
                    response,
                    hint: None,
                });
            }
            _ => {}
        }
        None
    }

    fn learn(&mut self, id: NodeId, view: MapView, fleet: &Fleet) {
        if view.next.is_none() {
            self.nodes.entry(id).or_default().map_version = view.version;
        }
        for shard in view.shards {
            match self.shards.get(&shard.id) {
                // A node repeats its news until the directory has them.
                Some((known, _)) if known.epoch == shard.epoch => {
                    _ = self.nodes.entry(id).or_default().changed.remove(&shard.id)
                }
                None if shard.replica_on(id).is_some() => self.add(shard, fleet),
                _ => {}
            }
        }
    }

    fn add(&mut self, shard: ShardDescriptor, fleet: &Fleet) {
        let id = shard.id;
        self.starts.insert(shard.range.start.clone(), id);
        self.shards.insert(id, (shard, 1));
        self.elect(id, fleet);
    }

    fn elect(&mut self, id: ShardId, fleet: &Fleet) {
        let (shard, term) = self.shards.get_mut(&id).unwrap();
        let voters = shard.replicas.iter().filter(|replica| replica.role.votes());
        let voters = Vec::from_iter(
            voters
                .map(|replica| replica.node)
                .filter(|node| fleet.scripted.contains_key(node)),
        );
        *term += 1;
        let leader = self
            .nodes
            .entry(voters[fastrand::Rng::with_seed(id.0).usize(..voters.len())])
            .or_default();
        leader.led.insert(id);
        leader.newly_led.insert(id);
    }

    fn serve(&mut self, node: NodeId, request: Request, fleet: &mut Fleet) -> Response {
        match request {
            Request::ChangeReplicas {
                shard, epoch, changes, ..
            } => {
                let (known, _) = self.shards.get_mut(&shard).unwrap();
                if known.epoch == epoch {
                    known.epoch = Epoch(epoch.0 + 1);
                    changes.into_iter().for_each(|change| apply(known, change));
                    self.nodes.entry(node).or_default().changed.insert(shard);
                }
                Response::Shard(Box::new(known.clone()))
            }
            Request::SplitShard { shard, at, child, .. } => {
                if !self.shards.contains_key(&child) {
                    let (left, _) = self.shards.get_mut(&shard).unwrap();
                    left.epoch.0 += 1;
                    let mut right = ShardDescriptor {
                        id: child,
                        ..left.clone()
                    };
                    (left.range.end, right.range.start) = (at.clone(), at);
                    self.add(right, fleet);
                    self.nodes.entry(node).or_default().changed.extend([shard, child]);
                }
                let [left, right] = [shard, child].map(|id| Box::new(self.shards[&id].0.clone()));
                Response::Split { left, right }
            }
            Request::TransferLeader { shard, to, .. } => {
                if self.nodes.contains_key(&to) && self.nodes.entry(node).or_default().led.remove(&shard) {
                    self.shards.get_mut(&shard).unwrap().1 += 1;
                    let successor = self.nodes.entry(to).or_default();
                    successor.led.insert(shard);
                    successor.newly_led.insert(shard);
                }
                Response::Asked
            }
            Request::BackupShard { at, step, .. } => Response::Backup(Box::new(self.back_up(node, &at, step, fleet))),
            other => panic!("the script has no answer to {other:?}"),
        }
    }

    fn back_up(&self, node: NodeId, at: &Position, step: ShardStep, fleet: &mut Fleet) -> BackupResponse {
        let state = |at: &Position| {
            let (shard, term) = &self.shards[&self.starts[at]];
            ShardState {
                id: shard.id,
                node,
                range: shard.range.clone(),
                epoch: shard.epoch,
                position: (*term, *term),
                clock: Default::default(),
                floors: Default::default(),
                entities: 0,
                loaded: None,
                paused_ms: 0,
            }
        };
        let mut cut = |at: &Position| {
            fleet.views.insert(self.starts[at]);
            state(at)
        };
        match step {
            ShardStep::Probe => BackupResponse::Shard(state(at)),
            ShardStep::Hold { .. } => BackupResponse::Held((1, 1)),
            ShardStep::HoldAll { shards, .. } => BackupResponse::AllHeld(vec![Some((1, 1)); shards.len()]),
            ShardStep::Cut { .. } => BackupResponse::Shard(cut(at)),
            ShardStep::CutAll { shards, .. } => {
                BackupResponse::AllCut(shards.iter().map(|(at, ..)| Some(cut(at))).collect())
            }
            other => panic!("the script has no answer to {other:?}"),
        }
    }

    fn report(&mut self, id: NodeId, fleet: &Fleet) -> Report {
        let (node, info) = (self.nodes.get_mut(&id).unwrap(), &fleet.founders[id.0 as usize - 1]);
        let in_turn = node
            .led
            .range(node.told_up_to..)
            .chain(node.led.range(..node.told_up_to));
        let in_turn = Vec::from_iter(in_turn.take(LED_PER_REPORT).copied());
        node.told_up_to = in_turn.last().copied().unwrap_or_default();
        let mut named = &std::mem::take(&mut node.newly_led) & &node.led;
        named.extend(in_turn);
        let load = |&shard: &ShardId| ShardLoad {
            shard,
            bytes: 0,
            entities: 0,
            requests_per_s: 0,
            behind: Vec::new(),
        };
        let news = node
            .changed
            .iter()
            .map(|shard| self.shards[shard].0.clone())
            .take(NEWS_PER_REPORT);
        Report {
            node: id,
            store_id: id.0.into(),
            address: info.address.clone(),
            map_version: node.map_version,
            leads: named.iter().map(|shard| (*shard, self.shards[shard].1)).collect(),
            led: node.led.len() as u64,
            news: news.collect(),
            load: Some(Load {
                disk_total: 1 << 40,
                disk_free: 1 << 39,
                shards: named.iter().map(load).collect(),
                copies: Vec::new(),
            }),
            ..Report::default()
        }
    }
}

fn apply(shard: &mut ShardDescriptor, change: ReplicaChange) {
    let mut set = |id, role| {
        shard
            .replicas
            .iter_mut()
            .filter(|replica| replica.id == id)
            .for_each(|replica| replica.role = role)
    };
    match change {
        ReplicaChange::Promote { replica } => set(replica, ReplicaRole::Voter),
        ReplicaChange::Demote { replica } => set(replica, ReplicaRole::Learner),
        ReplicaChange::Remove { replica } => shard.replicas.retain(|other| other.id != replica),
        ReplicaChange::AddLearner { node, replica } => {
            shard.newest_replica = replica;
            shard.replicas.push(ReplicaDescriptor {
                node,
                id: replica,
                role: ReplicaRole::Learner,
            });
        }
    }
}
