//! Starts, stops and removes the lanes other than lane 0. It has its own thread, because it creates and deletes stores.
use std::collections::BTreeMap;
use std::io;
use std::net::UdpSocket;
use std::sync::mpsc::Receiver;
use std::sync::{Arc, PoisonError};
use std::thread::JoinHandle;

use super::plan::{Plan, refuse};
use super::thread::LaneThread;
use crate::config::Config;
use crate::lane_files::{self, LaneError, LaneFiles, LaneState};
use crate::shell::inbox::{Inbox, Report};
use crate::shell::launch::{Lane, open_store};
use crate::shell::machine::RealMachine;
use crate::shell::os::notify::Notifier;
use crate::shell::{Shared, StartError, StopReason, chain};
use isx_durable::first_start::write_mark;
use isx_protocol::id::NodeId;
use isx_protocol::shard_map::{Membership, NodeInfo};
use isx_store::{OpenError, Opened};

pub(in crate::shell) enum Event {
    /// This host's lanes and all hosts, from the map of lane 0.
    Members {
        own: Vec<NodeInfo>,
        hosts: Vec<NodeInfo>,
    },
    Ended(NodeId, StopReason),
    /// The lanes are to hand over and stop.
    Stop,
    /// Lane 0 has ended.
    Exit,
}

/// Opens the stores of the listed lanes in parallel, because each may need a repair after a crash.
pub(in crate::shell) fn open_stores(
    config: &Config,
    plan: Plan,
    files: &mut LaneFiles,
    notifier: &Arc<Notifier>,
) -> Result<Vec<Opened>, StartError> {
    for lane in files.with_state(LaneState::Removing) {
        files.remove(lane).map_err(unwritable(config))?;
    }
    // The cluster takes a lane back as long as it has not replaced all its replicas.
    for lane in files.with_state(LaneState::Lost) {
        if lane_files::has_store(&config.data_dir, lane.lane()) {
            tracing::info!("the files of lane {} are back, and it starts with them", lane.lane());
            files.set(lane, LaneState::Present).map_err(unwritable(config))?;
        }
    }
    let stores: Vec<Opened> = std::thread::scope(|scope| {
        let open = |lane| scope.spawn(move || open_store(config, lane, plan, notifier, &RealMachine));
        let threads = Vec::from_iter(files.with_state(LaneState::Present).into_iter().map(open));
        let joined = threads
            .into_iter()
            .map(|thread| thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)));
        joined.collect::<Result<_, _>>()
    })?;
    let in_use = stores
        .iter()
        .filter(|store| store.recovered.replicas.iter().any(|replica| !replica.destroyed));
    // A store that the list has lost is opened later, so it counts as in use.
    let mut unlisted = lane_files::stored(&config.data_dir);
    unlisted.retain(|&lane| stores.iter().all(|store| store.identity.node.lane() != lane));
    // Files that were put back after their lane's removal would stop the node when that lane's successor starts.
    for removed in files.with_state(LaneState::Removed) {
        if let Some(successor) = removed.next_generation().filter(|_| unlisted.contains(&removed.lane()))
            && let Err(StartError::Store { path, source }) = open_store(config, successor, plan, notifier, &RealMachine)
            && matches!(&*source, OpenError::Foreign { found, .. } if files.state(found.node) == Some(LaneState::Removed))
        {
            return Err(StartError::Store { path, source });
        }
    }
    match in_use.map(|store| store.identity.node.lane()).chain(unlisted).max() {
        Some(lane) if lane >= plan.count && !config.drains_lanes => Err(refuse(
            config,
            LaneError::TooFew {
                count: plan.count,
                lane,
                needed: lane + 1,
            },
        )),
        _ => Ok(stores),
    }
}

fn unwritable(config: &Config) -> impl Fn(io::Error) -> StartError {
    |source| {
        isx_security::ca::FileError::Write {
            path: config.data_dir.clone(),
            source,
        }
        .into()
    }
}

pub(in crate::shell) struct Supervisor {
    first: Arc<Shared>,
    events: Receiver<Event>,
    files: LaneFiles,
    /// That of lane 1 comes first.
    threads: Vec<LaneThread>,
    running: BTreeMap<NodeId, Arc<Inbox>>,
    own: Vec<NodeInfo>,
    hosts: Vec<NodeInfo>,
    is_stopping: bool,
}

impl Supervisor {
    /// `first` is lane 0.
    pub(in crate::shell) fn new(
        first: Arc<Shared>,
        events: Receiver<Event>,
        files: LaneFiles,
        hosts: Vec<NodeInfo>,
    ) -> Self {
        *first.lanes.lost.lock().unwrap_or_else(PoisonError::into_inner) = files.with_state(LaneState::Lost);
        Self {
            first,
            events,
            files,
            threads: Vec::new(),
            running: BTreeMap::new(),
            own: Vec::new(),
            hosts,
            is_stopping: false,
        }
    }

    /// Gives each socket a thread, and starts the lanes of these stores.
    pub(in crate::shell) fn start(&mut self, sockets: Vec<UdpSocket>, stores: Vec<Opened>) -> Result<(), StartError> {
        for (socket, number) in sockets.into_iter().zip(1..) {
            let thread = LaneThread::spawn(self.first.clone(), number, socket);
            self.threads.push(thread.map_err(|source| StartError::System {
                what: "a lane's thread",
                source,
            })?);
        }
        stores.into_iter().try_for_each(|store| self.run_lane(store))
    }

    /// Returns a future that stops all other lanes at once, and ends when their threads have.
    pub(in crate::shell) fn spawn(mut self) -> io::Result<impl Future<Output = ()>> {
        let events = self.first.lanes.supervisor.clone();
        let thread = std::thread::Builder::new()
            .name("isx-supervisor".to_owned())
            .spawn(move || {
                let _entered = tracing::info_span!("node", name = self.first.config.name).entered();
                while self.events.recv().is_ok_and(|event| self.handle(event)) {}
            })?;
        Ok(async move {
            let _ = events.send(Event::Exit);
            let _ = tokio::task::spawn_blocking(|| thread.join()).await;
        })
    }

    /// Returns false after the last event.
    fn handle(&mut self, event: Event) -> bool {
        match event {
            Event::Members { own, hosts } => (self.own, self.hosts) = (own, hosts),
            Event::Ended(lane, reason) => {
                self.running.remove(&lane);
                if !matches!(reason, StopReason::Asked | StopReason::Removed) {
                    self.fail(reason.in_lane(lane));
                }
            }
            Event::Stop => {
                self.is_stopping = true;
                self.running
                    .values()
                    .for_each(|inbox| inbox.push(Report::Stop { at_once: false }));
            }
            Event::Exit => return false,
        }
        if self.is_stopping {
            if self.running.is_empty() {
                self.first.inbox.push(Report::LanesStopped);
            }
        } else if let Err(error) = self.reconcile() {
            self.fail(StopReason::Disk(chain(&error)));
        }
        true
    }

    fn fail(&mut self, reason: StopReason) {
        self.is_stopping = true;
        self.first.inbox.push(Report::LaneFailed(reason));
    }

    fn reconcile(&mut self) -> Result<(), StartError> {
        let (first, mut lanes) = (self.first.clone(), self.own.clone());
        // A lane's successor needs its directory.
        lanes.sort_by_key(|lane| lane.membership != Membership::Gone);
        for lane in lanes {
            match (self.files.state(lane.id), lane.membership == Membership::Gone) {
                (Some(LaneState::Present), true) => match self.running.get(&lane.id) {
                    Some(inbox) => inbox.push(Report::Stop { at_once: true }),
                    None => {
                        self.files.remove(lane.id).map_err(unwritable(&first.config))?;
                        tracing::info!("lane {} is empty and has been removed", lane.id.lane());
                    }
                },
                (Some(LaneState::Lost), true) => {
                    self.files
                        .set(lane.id, LaneState::Removed)
                        .map_err(unwritable(&first.config))?;
                    first
                        .lanes
                        .lost
                        .lock()
                        .unwrap_or_else(PoisonError::into_inner)
                        .retain(|lost| *lost != lane.id);
                }
                (None, false) => self.add(&lane)?,
                _ => {}
            }
        }
        Ok(())
    }

    /// Starts a member that is not listed. It is new, unless a crash or an operator has cost the list its entry.
    fn add(&mut self, lane: &NodeInfo) -> Result<(), StartError> {
        let first = self.first.clone();
        let (config, plan, number) = (&first.config, first.lanes.plan, lane.id.lane());
        if self
            .files
            .with_state(LaneState::Present)
            .iter()
            .any(|other| other.lane() == number)
        {
            return Ok(());
        }
        match lane_files::has_store(&config.data_dir, number) {
            true if number < plan.threads => {}
            false if lane.store_id != 0 => {
                // The entry lets `isxd forget-lane` find it.
                self.files
                    .set(lane.id, LaneState::Present)
                    .map_err(unwritable(config))?;
                return self.files.check().map_err(|error| refuse(config, error));
            }
            false if number < plan.count => {
                let dir = lane_files::dir(&config.data_dir, number);
                write_mark(&dir, config.cluster, lane.id).map_err(unwritable(config))?;
            }
            _ => return Ok(()),
        }
        let store = open_store(config, lane.id, plan, &Arc::default(), &RealMachine)?;
        self.files
            .set(lane.id, LaneState::Present)
            .map_err(unwritable(config))?;
        self.run_lane(store)?;
        tracing::info!("lane {number} has started");
        Ok(())
    }

    fn run_lane(&mut self, store: Opened) -> Result<(), StartError> {
        let id = store.identity.node;
        let inbox = self.threads[id.lane() as usize - 1].run(Lane {
            store,
            seeds: self.hosts.clone(),
        })?;
        self.running.insert(id, inbox);
        Ok(())
    }
}

impl Drop for Supervisor {
    fn drop(&mut self) {
        self.running
            .values()
            .for_each(|inbox| inbox.push(Report::Stop { at_once: true }));
        let closing: Vec<JoinHandle<()>> = self.threads.drain(..).map(LaneThread::close).collect();
        for thread in closing {
            // A panic has been reported as the lane's end.
            let _ = thread.join();
        }
    }
}

impl StopReason {
    fn in_lane(mut self, lane: NodeId) -> Self {
        if let Self::Disk(why) | Self::DiskFull(why) | Self::Halted(why) | Self::Refused(why) | Self::Died(why) =
            &mut self
        {
            *why = format!("lane {}: {why}", lane.lane());
        }
        self
    }
}
