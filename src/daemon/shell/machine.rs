//! The socket and the disk of a node. The conformance tests replace them; calls are dispatched statically.
use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use quinn::{AsyncUdpSocket, Runtime as _, TokioRuntime};
use socket2::{Domain, SockRef, Socket, Type};

use super::read_ahead::cold_wait;
use isx_state::limits::LOG_TAIL_ENTRIES_MAX;
use isx_state::memory::Memory;
use isx_state::stored::{LogBatch, LogSeq};
use isx_store::{
    CheckpointJob, InstallJob, LogWriter, OpenError, Opened, StateWriter, StoreIdentityCheck, Trim, WriteError,
};

/// Socket buffers asked for; the kernel may give less. Unit: bytes.
const SOCKET_BUFFER: usize = 4 << 20;

/// Hands a socket to the current runtime.
pub(super) fn register(socket: UdpSocket) -> io::Result<Arc<dyn AsyncUdpSocket>> {
    let buffers = quinn::udp::UdpSockRef::from(&socket);
    if let Ok(state) = quinn::udp::UdpSocketState::new(buffers) {
        // Less than asked for is fine: the default is.
        let _ = state.set_recv_buffer_size((&socket).into(), SOCKET_BUFFER);
        let _ = state.set_send_buffer_size((&socket).into(), SOCKET_BUFFER);
    }
    TokioRuntime.wrap_udp_socket(socket)
}

/// Binds several sockets to one port. The kernel spreads connections over them by their addresses.
pub(super) fn bind_shared(listen: SocketAddr, count: usize) -> io::Result<Vec<UdpSocket>> {
    // Without the option, this fails if another process has the port.
    let first = UdpSocket::bind(listen)?;
    SockRef::from(&first).set_reuse_port(true)?;
    let address = first.local_addr()?;
    let others = (1..count).map(|_| {
        let socket = Socket::new(Domain::for_address(address), Type::DGRAM, None)?;
        socket.set_reuse_port(true)?;
        socket.bind(&address.into())?;
        Ok(socket.into())
    });
    std::iter::once(Ok(first)).chain(others).collect()
}

/// UDP and files.
#[derive(Clone)]
pub(super) struct RealMachine;

impl Machine for RealMachine {}

/// What a node runs on. The provided methods are those of [`RealMachine`].
pub(super) trait Machine: Clone + Send + 'static {
    fn bind(&self, listen: SocketAddr) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        register(UdpSocket::bind(listen)?)
    }

    fn open(
        &self,
        dir: &Path,
        check: StoreIdentityCheck,
        memory: Memory,
        progress: impl Fn(&'static str, f64) + 'static,
    ) -> Result<Opened, OpenError> {
        isx_store::open_telling(dir, check, memory, progress)
    }

    fn append(&self, log: &mut LogWriter, batches: &[(LogSeq, LogBatch)]) -> Result<LogSeq, WriteError> {
        log.append(batches)
    }

    fn checkpoint(&self, state: &mut StateWriter, job: CheckpointJob) -> Result<Trim, WriteError> {
        state.checkpoint(job)
    }

    fn install(&self, state: &mut StateWriter, job: &mut InstallJob) -> Result<Option<Trim>, WriteError> {
        state.install(job)
    }

    /// A follower that is further behind gets a snapshot.
    fn log_tail_entries(&self) -> usize {
        LOG_TAIL_ENTRIES_MAX
    }

    /// Reads that wait so long for the device turn read-ahead on.
    fn cold_wait(&self) -> Duration {
        cold_wait()
    }
}
