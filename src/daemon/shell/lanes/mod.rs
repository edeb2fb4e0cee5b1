//! Several nodes in one process, which clients see as one. docs/internals/scaling.md has the reasons.
//!
//! Each lane has a thread, and each thread has a socket on the node's port. Any thread can serve any connection: it passes requests
//! and peers' messages to the inbox of the lane that they are for.
pub(super) mod fold;
pub(super) mod merge;
pub(super) mod plan;
pub(super) mod supervisor;
mod thread;

use std::cell::Cell;
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex, OnceLock, PoisonError, RwLock, Weak};

use tokio::net::TcpStream;
use tokio::runtime::Handle;

use self::plan::Plan;
use self::supervisor::Event;
use super::Shared;
use super::net::quic::Port;
use isx_protocol::id::NodeId;
use isx_protocol::lanes::HostLanes;
use isx_protocol::request::{Request, RequestFrame};
use isx_protocol::shard_map::{NodeInfo, ShardDescriptor, ShardMap};
use isx_protocol::target::Target;

thread_local! {
    /// The lane whose thread this is.
    static THIS_LANE: Cell<u32> = const { Cell::new(0) };
}

/// Requests, each with its size in bytes.
type Requests = Vec<(RequestFrame, u32)>;

/// The lanes of this host, as all threads see them.
pub(super) struct Lanes {
    pub(super) plan: Plan,
    host: NodeId,
    address: SocketAddr,
    /// By lane number.
    slots: Vec<Slot>,
    /// The shards that have or had a replica here. A wrong entry only makes a lane forward the request.
    shards: RwLock<ShardMap>,
    lost: Mutex<Vec<NodeId>>,
    supervisor: Sender<Event>,
    connections: AtomicUsize,
}

/// A thread, and the lane that runs on it.
#[derive(Default)]
struct Slot {
    io: OnceLock<(Port, Handle)>,
    /// Empty for lane 0, which every caller has at hand.
    running: RwLock<Weak<Shared>>,
    /// In thousandths.
    utilization: AtomicU32,
    map_version: AtomicU64,
    has_replicas: AtomicBool,
    /// The directory has accepted its store.
    is_admitted: AtomicBool,
    /// Its open files were deleted or moved.
    has_lost_files: AtomicBool,
}

impl Lanes {
    /// Call it on the runtime of lane 0.
    pub(super) fn new(plan: Plan, host: NodeId, port: &Port) -> io::Result<(Self, Receiver<Event>)> {
        let (supervisor, events) = channel();
        let lanes = Self {
            plan,
            host,
            address: port.endpoint.local_addr()?,
            slots: (0..plan.threads).map(|_| Slot::default()).collect(),
            shards: RwLock::default(),
            lost: Mutex::default(),
            supervisor,
            connections: 0.into(),
        };
        lanes.slots[0].io.get_or_init(|| (port.clone(), Handle::current()));
        Ok((lanes, events))
    }

    pub(super) fn threads(&self) -> usize {
        self.slots.len()
    }

    pub(super) fn ports(&self) -> impl Iterator<Item = &Port> {
        self.slots.iter().filter_map(|slot| Some(&slot.io.get()?.0))
    }

    /// Where the lanes reach each other.
    pub(super) fn local_address(&self) -> SocketAddr {
        match self.address {
            address if !address.ip().is_unspecified() => address,
            SocketAddr::V4(address) => (Ipv4Addr::LOCALHOST, address.port()).into(),
            SocketAddr::V6(address) => (Ipv6Addr::LOCALHOST, address.port()).into(),
        }
    }

    /// Always `None` for lane 0.
    pub(super) fn running(&self, lane: u32) -> Option<Arc<Shared>> {
        self.slots
            .get(lane as usize)?
            .running
            .read()
            .unwrap_or_else(PoisonError::into_inner)
            .upgrade()
    }

    /// The lanes that run beside lane 0.
    pub(super) fn others(&self) -> impl Iterator<Item = Arc<Shared>> {
        (1..self.plan.threads).filter_map(|lane| self.running(lane))
    }

    /// Moves a new connection to the next thread in turn.
    pub(super) fn adopt(&self, stream: TcpStream) -> io::Result<(Handle, TcpStream)> {
        let lane = self.connections.fetch_add(1, Relaxed) % self.slots.len();
        let Some((_, runtime)) = self.slots[lane].io.get().filter(|_| lane > 0) else {
            return Ok((Handle::current(), stream));
        };
        let _entered = runtime.enter();
        Ok((runtime.clone(), TcpStream::from_std(stream.into_std()?)?))
    }

    /// The lane for a request. `None` stands for lane 0.
    pub(super) fn route(&self, request: &Request) -> Option<Arc<Shared>> {
        if self.threads() == 1 {
            return None;
        }
        self.running(self.lane_for(&self.shards.read().unwrap_or_else(PoisonError::into_inner), request))
    }

    /// Groups requests by their lanes, and keeps their order within each. `None` stands for lane 0.
    pub(super) fn partition(
        &self,
        requests: Requests,
    ) -> impl Iterator<Item = (Option<Arc<Shared>>, Requests)> + use<> {
        if self.threads() == 1 {
            return Some((None, requests)).into_iter().chain(Vec::new());
        }
        let mut batches: Vec<(u32, Requests)> = Vec::new();
        let shards = self.shards.read().unwrap_or_else(PoisonError::into_inner);
        for request in requests {
            let lane = self.lane_for(&shards, &request.0.request);
            match batches.iter_mut().find(|(known, _)| *known == lane) {
                Some((_, batch)) => batch.push(request),
                None => batches.push((lane, vec![request])),
            }
        }
        let batches = batches.into_iter().map(|(lane, batch)| (self.running(lane), batch));
        None.into_iter().chain(Vec::from_iter(batches))
    }

    /// A host has one voter of a shard, so the table does not depend on who leads.
    fn lane_for(&self, shards: &ShardMap, request: &Request) -> u32 {
        let shard = match request.target() {
            Target::Position(position) => shards.find(&position),
            Target::Shard(shard) => shards.shard(shard),
            Target::Any => return 0,
        };
        let holder = shard
            .and_then(|shard| shard.replica_on_host(self.host))
            .map(|replica| replica.node.lane());
        let holds = |&lane: &u32| {
            self.slots
                .get(lane as usize)
                .is_some_and(|slot| slot.has_replicas.load(Relaxed))
        };
        // Any lane can forward, unless it lacks a service or a right that the caller may have seen at lane 0.
        let version = |lane: u32| self.slots[lane as usize].map_version.load(Relaxed);
        let may_forward = |&lane: &u32| lane < self.plan.count && version(lane) >= version(0).max(1);
        holder
            .filter(holds)
            .or_else(|| Some(THIS_LANE.get()).filter(may_forward))
            .unwrap_or(0)
    }

    /// Takes in the shards of one lane's replicas.
    pub(super) fn learn_shards<'a>(&self, held: impl Iterator<Item = &'a ShardDescriptor>) {
        let known = self.shards.read().unwrap_or_else(PoisonError::into_inner);
        let news =
            Vec::from_iter(held.filter(|shard| known.shard(shard.id).is_none_or(|known| known.epoch < shard.epoch)));
        drop(known);
        for shard in news {
            self.shards
                .write()
                .unwrap_or_else(PoisonError::into_inner)
                .learn_shard(shard);
        }
    }

    pub(super) fn set_progress(&self, lane: NodeId, map: &ShardMap, has_replicas: bool) {
        let slot = &self.slots[lane.lane() as usize];
        slot.map_version.store(map.version, Relaxed);
        let is_admitted = map.nodes.get(&lane).is_some_and(|info| info.store_id != 0);
        slot.is_admitted.store(is_admitted, Relaxed);
        slot.has_replicas.store(has_replicas, Relaxed);
    }

    pub(super) fn set_utilization(&self, lane: u32, thousandths: u32) {
        self.slots[lane as usize].utilization.store(thousandths, Relaxed);
    }

    pub(super) fn set_files_lost(&self, lane: u32, are_lost: bool) {
        self.slots[lane as usize].has_lost_files.store(are_lost, Relaxed);
    }

    /// Whether any lane has lost its files. Every lane then acts as if it had, because the directory judges a host by lane 0.
    pub(super) fn has_lost_files(&self) -> bool {
        self.slots.iter().any(|slot| slot.has_lost_files.load(Relaxed))
    }

    /// What lane 0 tells the directory.
    pub(super) fn report(&self) -> HostLanes {
        let wanted = self.slots.iter().take(self.plan.count as usize);
        HostLanes {
            utilization: wanted.map(|slot| slot.utilization.load(Relaxed)).collect(),
            lost: self.lost.lock().unwrap_or_else(PoisonError::into_inner).clone(),
        }
    }

    /// Lets the supervisor start and remove lanes as the map of lane 0 says.
    pub(super) fn learn_members(&self, map: &ShardMap) {
        let own = Vec::from_iter(
            map.nodes
                .values()
                .filter(|node| node.id.host() == self.host && node.id.lane() > 0)
                .cloned(),
        );
        if !own.is_empty() {
            let _ = self.supervisor.send(Event::Members { own, hosts: hosts(map) });
        }
    }

    /// Asks the other lanes to hand over and stop. Returns whether `Report::LanesStopped` will follow.
    pub(super) fn stop(&self) -> bool {
        self.threads() > 1 && self.supervisor.send(Event::Stop).is_ok()
    }
}

/// The members that a new lane dials first.
pub(super) fn hosts(map: &ShardMap) -> Vec<NodeInfo> {
    map.nodes
        .values()
        .filter(|node| node.id.lane() == 0 && node.membership.is_member())
        .cloned()
        .collect()
}
