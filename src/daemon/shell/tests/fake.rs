//! A machine in memory: a disk whose writes a test holds, releases and fails, and a network without sockets.
use std::collections::HashMap;
use std::io::{self, IoSliceMut};
use std::net::SocketAddr;
use std::path::Path;
use std::pin::Pin;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use quinn::udp::{RecvMeta, Transmit};
use quinn::{AsyncUdpSocket, UdpPoller};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

use super::PATIENCE;
use crate::shell::machine::Machine;
use isx_state::memory::Memory;
use isx_state::stored::{LogBatch, LogSeq, Recovered};
use isx_store::{
    CheckpointJob, InstallJob, LogWriter, OpenError, Opened, SimDisk, SimFile, StateWriter, StoreIdentityCheck, Trim,
    WriteError,
};

/// Short, so that a few writes make a follower need a snapshot. Unit: entries.
pub(super) const LOG_TAIL: usize = 8;

#[derive(Clone)]
pub(super) struct FakeMachine {
    pub(super) network: Network,
    pub(super) disk: Arc<FakeDisk>,
    /// Whether read-ahead is on.
    pub(super) is_cold: bool,
}

impl Machine for FakeMachine {
    fn bind(&self, listen: SocketAddr) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        Ok(self.network.bind(listen))
    }

    fn open(
        &self,
        _: &Path,
        check: StoreIdentityCheck,
        _: Memory,
        _: impl Fn(&'static str, f64) + 'static,
    ) -> Result<Opened, OpenError> {
        lock(&self.disk.state).owner = Some(check);
        self.disk.files.open(check)
    }

    fn append(&self, log: &mut LogWriter, batches: &[(LogSeq, LogBatch)]) -> Result<LogSeq, WriteError> {
        let _state = self.disk.pass(Job::Append);
        log.append(batches)
    }

    fn checkpoint(&self, writer: &mut StateWriter, job: CheckpointJob) -> Result<Trim, WriteError> {
        let mut state = self.disk.pass(Job::Checkpoint);
        writer.checkpoint(job).inspect(|_| state.done.push(Job::Checkpoint))
    }

    fn install(&self, writer: &mut StateWriter, job: &mut InstallJob) -> Result<Option<Trim>, WriteError> {
        let mut state = self.disk.pass(Job::Install);
        Ok(writer.install(job)?.inspect(|_| state.done.push(Job::Install)))
    }

    fn log_tail_entries(&self) -> usize {
        LOG_TAIL
    }

    fn cold_wait(&self) -> Duration {
        if self.is_cold { Duration::ZERO } else { Duration::MAX }
    }
}

/// A kind of write that ends with a sync.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Job {
    Append,
    Checkpoint,
    Install,
}

/// The real store on the simulator's disk, with a gate before each write.
pub(super) struct FakeDisk {
    files: SimDisk,
    state: Mutex<DiskState>,
    released: Condvar,
}

#[derive(Default)]
struct DiskState {
    owner: Option<StoreIdentityCheck>,
    held: Option<Job>,
    /// The job that waits at the gate.
    blocked: Option<Job>,
    /// Finished checkpoints and installs that the core has not been told of.
    done: Vec<Job>,
    /// Cached until the next write.
    durable: Option<Arc<Recovered>>,
}

impl FakeDisk {
    pub(super) fn new() -> Arc<Self> {
        Arc::new(Self {
            files: SimDisk::modelled(),
            state: Mutex::default(),
            released: Condvar::new(),
        })
    }

    pub(super) fn hold(&self, job: Job) {
        lock(&self.state).held = Some(job);
    }

    pub(super) fn blocked(&self) -> Option<Job> {
        lock(&self.state).blocked
    }

    pub(super) fn release(&self) {
        let mut state = lock(&self.state);
        (state.held, state.blocked) = (None, None);
        self.released.notify_all();
    }

    /// Releases the blocked job, and makes its sync fail.
    pub(super) fn fail(&self) {
        self.files.fail_sync(match self.blocked().expect("a blocked job") {
            Job::Append => SimFile::Log,
            Job::Checkpoint | Job::Install => SimFile::State,
        });
        self.release();
    }

    /// Whether such a job has finished. Each job counts once.
    pub(super) fn take_done(&self, job: Job) -> bool {
        let done = &mut lock(&self.state).done;
        done.extract_if(.., |done| *done == job).next().is_some()
    }

    /// What a restart would find if the power failed now.
    pub(super) fn durable(&self) -> Arc<Recovered> {
        let mut state = lock(&self.state);
        let owner = state.owner.expect("the store was opened");
        let recover = || Arc::new(self.files.image().open(owner).expect("a whole store").recovered);
        state.durable.get_or_insert_with(recover).clone()
    }

    /// Waits at the gate. The guard keeps `durable` from copying the two files at different moments.
    fn pass(&self, job: Job) -> MutexGuard<'_, DiskState> {
        let mut state = lock(&self.state);
        while state.held == Some(job) {
            state.blocked = Some(job);
            // A driver that stops joins this thread, and so blocks the test that would release it.
            let (next, wait) = self.released.wait_timeout(state, PATIENCE * 2).expect("no panic");
            assert!(!wait.timed_out(), "{job:?} was never released");
            state = next;
        }
        state.durable = None;
        state
    }
}

/// The sender's address and the content.
type Datagram = (SocketAddr, Vec<u8>);

/// Delivers datagrams at once and in order. Only the lower of two addresses can dial: nodes that start together dial each other, and the
/// second connection would replace the first in the middle of a test.
#[derive(Debug, Clone, Default)]
pub(super) struct Network(Arc<Mutex<HashMap<SocketAddr, UnboundedSender<Datagram>>>>);

impl Network {
    pub(super) fn bind(&self, address: SocketAddr) -> Arc<dyn AsyncUdpSocket> {
        let (sender, arrived) = unbounded_channel();
        lock(&self.0).insert(address, sender);
        Arc::new(Port {
            network: self.clone(),
            address,
            arrived: Mutex::new(arrived),
        })
    }
}

#[derive(Debug)]
struct Port {
    network: Network,
    address: SocketAddr,
    arrived: Mutex<UnboundedReceiver<Datagram>>,
}

impl AsyncUdpSocket for Port {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Box::pin(AlwaysWritable)
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        if is_dial(transmit.contents) && self.address > transmit.destination {
            return Ok(());
        }
        if let Some(port) = lock(&self.network.0).get(&transmit.destination) {
            let _ = port.send((self.address, transmit.contents.to_vec()));
        }
        Ok(())
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        let (from, bytes) = ready!(lock(&self.arrived).poll_recv(cx)).expect("the network keeps the sender");
        buffers[0][..bytes.len()].copy_from_slice(&bytes);
        (meta[0].addr, meta[0].len, meta[0].stride) = (from, bytes.len(), bytes.len());
        Poll::Ready(Ok(1))
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.address)
    }
}

/// A long header (RFC 9000, 17.2) with the 20-byte connection id that quinn invents for a server that has not answered yet.
fn is_dial(datagram: &[u8]) -> bool {
    matches!(datagram, [0x80..=0xff, _, _, _, _, 20, ..])
}

#[derive(Debug)]
struct AlwaysWritable;

impl UdpPoller for AlwaysWritable {
    fn poll_writable(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
