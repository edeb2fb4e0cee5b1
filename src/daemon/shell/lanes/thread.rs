//! The thread of a lane other than lane 0. It serves its socket from the node's start to its end, with or without a lane.
use std::io;
use std::net::UdpSocket;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::sync::{Arc, PoisonError, Weak};
use std::thread::JoinHandle;

use tokio::runtime::Handle;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

use super::THIS_LANE;
use super::supervisor::Event;
use crate::shell::inbox::{Inbox, Report};
use crate::shell::launch::{Lane, Sockets, launch};
use crate::shell::machine::{RealMachine, register};
use crate::shell::net::quic::{self, Port};
use crate::shell::net::wire::Close;
use crate::shell::{CLOSE_TIMEOUT, Shared, StartError, StopReason, peers, runtime};
use isx_protocol::id::NodeId;
use isx_protocol::observation::ASKED_TO_STOP;
use isx_protocol::shard_map::ShardMap;

/// A lane to run, and where to report that it has started.
type Order = (Lane, SyncSender<Result<Arc<Inbox>, StartError>>);

pub(super) struct LaneThread {
    orders: UnboundedSender<Order>,
    handle: JoinHandle<()>,
}

impl LaneThread {
    /// `first` is lane 0. Returns when the socket is served.
    pub(super) fn spawn(first: Arc<Shared>, number: u32, socket: UdpSocket) -> io::Result<Self> {
        let ((orders, queue), (sender, ready)) = (unbounded_channel(), sync_channel(1));
        let runtime = runtime(1)?;
        let handle = std::thread::Builder::new()
            .name(format!("isx-lane-{number}"))
            .spawn(move || {
                let _entered = tracing::info_span!("node", name = first.config.name, lane = number).entered();
                THIS_LANE.set(number);
                runtime.block_on(async {
                    let loaded = first.credentials.current();
                    match register(socket)
                        .and_then(|socket| Port::new(socket, &loaded, first.config.mtu_max, first.counters.clone()))
                    {
                        Ok(port) => {
                            first.lanes.slots[number as usize]
                                .io
                                .get_or_init(|| (port.clone(), Handle::current()));
                            let _ = sender.send(Ok(()));
                            serve(&first, port, queue).await;
                        }
                        Err(error) => drop(sender.send(Err(error))),
                    }
                });
                runtime.shutdown_timeout(CLOSE_TIMEOUT);
            })?;
        ready.recv().map_err(io::Error::other)??;
        Ok(Self { orders, handle })
    }

    /// Starts a lane. `Event::Ended` follows when it stops.
    pub(super) fn run(&self, lane: Lane) -> Result<Arc<Inbox>, StartError> {
        let (sender, started) = sync_channel(1);
        let _ = self.orders.send((lane, sender));
        started.recv().map_err(|error| StartError::System {
            what: "a lane's thread",
            source: io::Error::other(error),
        })?
    }

    /// The thread ends once its lane has.
    pub(super) fn close(self) -> JoinHandle<()> {
        self.handle
    }
}

async fn serve(first: &Arc<Shared>, port: Port, mut orders: UnboundedReceiver<Order>) {
    tokio::spawn(quic::accept(first.clone(), port.clone()));
    while let Some((lane, started)) = orders.recv().await {
        let dialer = quic::dialer(&first.config).map_err(|source| StartError::System {
            what: "a lane's socket",
            source,
        });
        let launched = dialer.and_then(|dialer| {
            let sockets = Sockets {
                port: port.clone(),
                dialer,
            };
            launch(&first.host, lane, sockets, Arc::default(), Arc::default(), &RealMachine)
        });
        let (shared, driver) = match launched {
            Ok(launched) => launched,
            Err(error) => {
                let _ = started.send(Err(error));
                continue;
            }
        };
        let mut running = Running::new(first, &shared);
        let _ = started.send(Ok(shared.inbox.clone()));
        let observer = tokio::spawn(peers::observer::observe(shared.clone()));
        running.reason = driver.run().await;
        observer.abort();
        shared
            .peers
            .say_goodbye(running.reason.fault().unwrap_or(ASKED_TO_STOP));
        shared.dialer.close(Close::Stopping.code(), b"the lane stops");
        tokio::spawn(pass_on(shared.inbox.clone(), first.inbox.clone()));
    }
    port.close().await;
}

/// Lists a lane as running until it is dropped, which a panic does too.
struct Running<'a> {
    first: &'a Shared,
    lane: NodeId,
    reason: StopReason,
}

impl<'a> Running<'a> {
    fn new(first: &'a Shared, lane: &Arc<Shared>) -> Self {
        let running = Self {
            first,
            lane: lane.node,
            reason: StopReason::Died("its thread panicked".to_owned()),
        };
        running.list(Arc::downgrade(lane));
        running
    }

    fn list(&self, lane: Weak<Shared>) {
        let (lanes, number) = (&self.first.lanes, self.lane.lane());
        *lanes.slots[number as usize]
            .running
            .write()
            .unwrap_or_else(PoisonError::into_inner) = lane;
        lanes.set_progress(self.lane, &ShardMap::default(), false);
        lanes.set_utilization(number, 0);
    }
}

impl Drop for Running<'_> {
    fn drop(&mut self) {
        self.list(Weak::new());
        let _ = self
            .first
            .lanes
            .supervisor
            .send(Event::Ended(self.lane, self.reason.clone()));
    }
}

/// Gives lane 0 the requests that were routed to a lane just before it stopped.
async fn pass_on(inbox: Arc<Inbox>, first: Arc<Inbox>) {
    let mut reports = Vec::new();
    loop {
        inbox.filled().await;
        inbox.take(&mut reports);
        for report in reports.drain(..) {
            match report {
                Report::Asked { .. } => first.push(report),
                Report::SessionOpened(session) => session.release(),
                _ => {}
            }
        }
    }
}
