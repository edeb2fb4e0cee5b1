//! In front of the endpoint: which first packets it sees, and where handshakes are computed.
//!
//! Everything that a stranger can send without proving anything costs as little as possible here, because the thread that
//! reads packets serves everybody:
//!
//! * Packets of connections that exist carry a connection id of ours, which nobody can make up: it is hashed with a key.
//!   They pass. Of the others only first packets (QUIC Initials) mean anything, and they pass at a bounded rate, per source
//!   and in all, before any key is derived or memory is taken for them. Addresses from which somebody has come in with a
//!   certificate have rates of their own, so that a flood from elsewhere does not keep peers and clients out.
//! * A [probe](isx_dial::probe) is echoed, at a bounded rate.
//! * While many handshakes are pending, a caller must come back with a token that was sent to its address. Beyond a bound
//!   first packets are ignored: their sender tries again by itself.
//! * Handshakes are computed on a thread of their own. When one is done, its connection moves to the threads that serve.
use std::collections::HashMap;
use std::fmt;
use std::future::Future;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::io::{self, IoSliceMut};
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, ready};
use std::time::Instant;

use quinn::udp::{RecvMeta, Transmit};
use quinn::{AsyncTimer, AsyncUdpSocket, Connection, ConnectionError, Incoming, TokioRuntime, UdpPoller};
use quinn_proto::{ConnectionId, ConnectionIdGenerator as _, HashedConnectionIdGenerator};
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::oneshot;

use crate::shell::telemetry::{Counters, count};

/// First packets that are looked at from one source (all of a /64 in IPv6). Unit: packets per second, and at once.
const FIRST_PER_SOURCE: f64 = 1_000.0;
/// First packets that are looked at from all sources that are not known. A token for each costs 4,000 times 15 us: 6 % of
/// the thread that reads. Unit: packets per second, and at once.
const FIRST_PER_NODE: f64 = 4_000.0;
/// First packets that carry a connection id of ours: they belong to a handshake under way, or answer to a token. Unit:
/// packets per second, and at once.
const FIRST_OF_OURS: f64 = 10_000.0;
/// Probes that are echoed. Unit: datagrams per second, and at once.
const ECHOES: f64 = 2_000.0;
/// Sources that are told apart; more share a place.
const SOURCES: usize = 256;
/// Addresses from which somebody has come in with a certificate.
const KNOWN_MAX: usize = 4_096;
/// While so many handshakes are pending a caller must prove its address.
const PENDING_UNPROVEN: usize = 64;
/// ... and while so many are nobody else's first packet is answered.
const PENDING_MAX: usize = 512;
/// How far handshakes step back behind the node's other work. Unit: steps of niceness, 19 is the furthest.
const HANDSHAKE_NICENESS: i32 = 5;
/// A first packet is no shorter: RFC 9000, 14.1. Unit: bytes.
const FIRST_BYTES_MIN: usize = 1_200;

/// Says which first packets may be looked at.
struct Gate {
    sources: Vec<Bucket>,
    node: Bucket,
    ours: Bucket,
    echoes: Bucket,
    known: HashMap<IpAddr, Bucket>,
    ids: HashedConnectionIdGenerator,
}

#[derive(Debug, Clone, Copy)]
struct Bucket {
    /// Unit: packets.
    level: f64,
    filled: Instant,
}

impl Bucket {
    fn new(rate: f64, now: Instant) -> Self {
        Self {
            level: rate,
            filled: now,
        }
    }

    /// What it holds at most is what comes in a second.
    fn take(&mut self, rate: f64, now: Instant) -> bool {
        let passed = now.saturating_duration_since(self.filled).as_secs_f64();
        self.filled = self.filled.max(now);
        self.level = (self.level + passed * rate).min(rate);
        let has = self.level >= 1.0;
        if has {
            self.level -= 1.0;
        }
        has
    }
}

impl Gate {
    fn new(ids: HashedConnectionIdGenerator, now: Instant) -> Self {
        Self {
            sources: vec![Bucket::new(FIRST_PER_SOURCE, now); SOURCES],
            node: Bucket::new(FIRST_PER_NODE, now),
            ours: Bucket::new(FIRST_OF_OURS, now),
            echoes: Bucket::new(ECHOES, now),
            known: HashMap::new(),
            ids,
        }
    }

    /// Whether a datagram that begins with a long header may pass.
    fn admits(&mut self, now: Instant, from: IpAddr, datagram: &[u8]) -> bool {
        // RFC 9000, 17.2: flags, version, length and bytes of the id that it is sent to.
        let Some((&[flags, _, _, _, _, length], rest)) = datagram.split_first_chunk::<6>() else {
            return false;
        };
        let Some(id) = rest.get(..usize::from(length)) else {
            return false;
        };
        let is_initial = flags & 0x30 == 0;
        let is_ours = id.len() == self.ids.cid_len() && self.ids.validate(&ConnectionId::new(id)).is_ok();
        if is_ours {
            return !is_initial || self.ours.take(FIRST_OF_OURS, now);
        }
        if !is_initial || datagram.len() < FIRST_BYTES_MIN {
            return false;
        }
        if let Some(bucket) = self.known.get_mut(&from) {
            return bucket.take(FIRST_PER_SOURCE, now);
        }
        // The source first: one that floods does not use up what is for all.
        self.sources[place_of(from)].take(FIRST_PER_SOURCE, now) && self.node.take(FIRST_PER_NODE, now)
    }

    fn learn(&mut self, from: IpAddr, now: Instant) {
        if self.known.len() < KNOWN_MAX {
            self.known
                .entry(from)
                .or_insert_with(|| Bucket::new(FIRST_PER_SOURCE, now));
        }
    }
}

fn place_of(from: IpAddr) -> usize {
    let mut hasher = DefaultHasher::new();
    match from.to_canonical() {
        IpAddr::V4(address) => address.hash(&mut hasher),
        // Who has one of these addresses has all of them.
        IpAddr::V6(address) => address.segments()[..4].hash(&mut hasher),
    }
    (hasher.finish() % SOURCES as u64) as usize
}

/// What the socket and the accepting task share.
pub(in crate::shell) struct Door {
    gate: Mutex<Gate>,
    counters: Arc<Counters>,
    pending: AtomicUsize,
    /// The thread for handshakes.
    workshop: Mutex<Option<Runtime>>,
    handshakes: Handle,
    /// Where everything else runs.
    main: Handle,
}

impl fmt::Debug for Door {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Door")
            .field("pending", &self.pending)
            .finish_non_exhaustive()
    }
}

/// What becomes of a first packet that was let through.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::shell) enum Welcome {
    /// A handshake begins.
    Handshake,
    /// The caller is sent a token, and comes back with it.
    Retry,
    /// Nothing is said.
    Ignore,
}

impl Door {
    /// `ids` makes and recognizes the endpoint's connection ids. To be called in the runtime that serves.
    pub(in crate::shell) fn new(ids: HashedConnectionIdGenerator, counters: Arc<Counters>) -> io::Result<Arc<Self>> {
        let workshop = Builder::new_multi_thread()
            .worker_threads(1)
            .thread_name("isx-handshake")
            .on_thread_start(|| {
                // A machine that does not let it loses nothing but a little fairness.
                let _ = rustix::process::nice(HANDSHAKE_NICENESS);
            })
            .enable_time()
            .build()?;
        Ok(Arc::new(Self {
            gate: Mutex::new(Gate::new(ids, Instant::now())),
            counters,
            pending: AtomicUsize::new(0),
            handshakes: workshop.handle().clone(),
            workshop: Mutex::new(Some(workshop)),
            main: Handle::current(),
        }))
    }

    /// What is to be done with a caller who has proven its address or not; `is_crowded`: it has to, for other reasons.
    pub(in crate::shell) fn welcome(&self, is_proven: bool, is_crowded: bool) -> Welcome {
        let pending = self.pending.load(Ordering::Relaxed);
        if pending >= PENDING_MAX {
            Welcome::Ignore
        } else if !is_proven && (is_crowded || pending >= PENDING_UNPROVEN) {
            Welcome::Retry
        } else {
            Welcome::Handshake
        }
    }

    /// Somebody has come in from there and shown a certificate.
    pub(in crate::shell) fn learn(&self, from: IpAddr) {
        self.gate
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .learn(from, Instant::now());
    }

    /// Counts a caller as pending until it is dropped.
    pub(in crate::shell) fn pending(self: &Arc<Self>) -> Pending {
        self.pending.fetch_add(1, Ordering::Relaxed);
        Pending(self.clone())
    }

    /// Computes a handshake on the thread for it, and gives up when nobody waits for it any more.
    pub(in crate::shell) async fn handshake(
        self: &Arc<Self>,
        incoming: Incoming,
    ) -> Result<Connection, ConnectionError> {
        let (mut done, result) = oneshot::channel();
        self.handshakes.spawn(async move {
            let is_done = Arc::new(AtomicBool::new(false));
            let accepted = HANDSHAKE.with(|handshake| {
                handshake.set(Some(is_done.clone()));
                let accepted = incoming.accept();
                handshake.set(None);
                accepted
            });
            let connection = match accepted {
                Err(error) => Err(error),
                Ok(connecting) => tokio::select! {
                    connection = connecting => connection,
                    () = done.closed() => return,
                },
            };
            is_done.store(true, Ordering::Release);
            let _ = done.send(connection);
        });
        match result.await {
            Ok(connection) => connection,
            // The thread is gone: the node stops.
            Err(_) => Err(ConnectionError::LocallyClosed),
        }
    }

    /// Computes something else than a QUIC handshake on that thread; `None`: it is gone, for the node stops.
    pub(in crate::shell) async fn at_work<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> Option<T> {
        let (mut done, result) = oneshot::channel();
        self.handshakes.spawn(async move {
            tokio::select! {
                made = work => drop(done.send(made)),
                () = done.closed() => {}
            }
        });
        result.await.ok()
    }

    /// Ends the thread.
    pub(in crate::shell) fn close(&self) {
        let workshop = self.workshop.lock().unwrap_or_else(PoisonError::into_inner).take();
        if let Some(workshop) = workshop {
            workshop.shutdown_background();
        }
    }
}

impl Drop for Door {
    /// A start that fails drops the door inside the main runtime, where another runtime must not be waited for.
    fn drop(&mut self) {
        self.close();
    }
}

/// One pending caller.
pub(in crate::shell) struct Pending(Arc<Door>);

impl Drop for Pending {
    fn drop(&mut self) {
        self.0.pending.fetch_sub(1, Ordering::Relaxed);
    }
}

thread_local! {
    /// The handshake whose connection is about to be made on this thread.
    static HANDSHAKE: std::cell::Cell<Option<Arc<AtomicBool>>> = const { std::cell::Cell::new(None) };
}

/// A connection's own task, on the thread for handshakes until its handshake is done.
struct Moving {
    task: Option<Pin<Box<dyn Future<Output = ()> + Send>>>,
    is_done: Arc<AtomicBool>,
    main: Handle,
}

impl Future for Moving {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let is_done = self.is_done.load(Ordering::Acquire);
        if let Some(task) = self.task.as_mut().filter(|_| !is_done) {
            return task.as_mut().poll(cx);
        }
        // Its next wake-ups are of its new place.
        let task = self.task.take();
        self.main.spawn(async move {
            if let Some(task) = task {
                task.await;
            }
        });
        Poll::Ready(())
    }
}

/// The endpoint's runtime: tokio, but for the two places named above.
#[derive(Debug)]
pub(in crate::shell) struct DoorRuntime(pub(in crate::shell) Arc<Door>);

impl DoorRuntime {
    /// Puts a socket behind the gate.
    pub(in crate::shell) fn guard(&self, socket: Arc<dyn AsyncUdpSocket>) -> Arc<dyn AsyncUdpSocket> {
        let door = self.0.clone();
        Arc::new(DoorSocket { socket, door })
    }
}

impl quinn::Runtime for DoorRuntime {
    fn new_timer(&self, at: Instant) -> Pin<Box<dyn AsyncTimer>> {
        // A connection keeps its timer when it moves.
        let _entered = self.0.main.enter();
        TokioRuntime.new_timer(at)
    }

    fn spawn(&self, future: Pin<Box<dyn Future<Output = ()> + Send>>) {
        match HANDSHAKE.take() {
            Some(is_done) => {
                let main = self.0.main.clone();
                self.0.handshakes.spawn(Moving {
                    task: Some(future),
                    is_done,
                    main,
                });
            }
            None => {
                self.0.main.spawn(future);
            }
        }
    }

    fn wrap_udp_socket(&self, socket: UdpSocket) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        Ok(self.guard(TokioRuntime.wrap_udp_socket(socket)?))
    }

    fn now(&self) -> Instant {
        TokioRuntime.now()
    }
}

/// The endpoint's socket, behind the gate.
#[derive(Debug)]
struct DoorSocket {
    socket: Arc<dyn AsyncUdpSocket>,
    door: Arc<Door>,
}

/// What one system call can send: the kernel cuts a batch out of a single UDP datagram. Unit: bytes.
const BATCH_BYTES_MAX: usize = 65_000;

/// Cuts a batch of datagrams into batches that the kernel takes. quinn batches ten of any size and ignores EMSGSIZE, so that with jumbo
/// frames each large burst would be lost, and its retransmission too.
fn sendable<'t>(transmit: &Transmit<'t>) -> impl Iterator<Item = Transmit<'t>> {
    let bytes = transmit
        .segment_size
        .map_or(usize::MAX, |each| (BATCH_BYTES_MAX / each).max(1) * each);
    transmit.contents.chunks(bytes).map(|contents| Transmit {
        contents,
        ..transmit.clone()
    })
}

impl AsyncUdpSocket for DoorSocket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        self.socket.clone().create_io_poller()
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        // If a later part would block, quinn sends all again, and the receiver drops the packets that it has.
        sendable(transmit).try_for_each(|part| self.socket.try_send(&part))
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        let received = ready!(self.socket.poll_recv(cx, buffers, meta))?;
        for (buffer, meta) in buffers.iter_mut().zip(meta.iter_mut()).take(received) {
            let (destination, src_ip) = (meta.addr, meta.dst_ip);
            self.door.sift(buffer, meta, &mut |contents| {
                // The prober repeats what is lost.
                let _ = self.socket.try_send(&Transmit {
                    destination,
                    ecn: None,
                    contents,
                    segment_size: None,
                    src_ip,
                });
            });
        }
        // Those of which nothing is left are empty, and the endpoint passes over them.
        Poll::Ready(Ok(received))
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.socket.local_addr()
    }

    fn max_transmit_segments(&self) -> usize {
        self.socket.max_transmit_segments()
    }

    fn max_receive_segments(&self) -> usize {
        self.socket.max_receive_segments()
    }

    fn may_fragment(&self) -> bool {
        self.socket.may_fragment()
    }
}

impl Door {
    /// Takes the datagrams out of a buffer that may not pass. The kernel puts several of one source into a buffer, each
    /// `stride` long but the last.
    fn sift(&self, buffer: &mut [u8], meta: &mut RecvMeta, send_echo: &mut dyn FnMut(&[u8])) {
        let is_long = |datagram: &[u8]| datagram.first().is_some_and(|flags| flags & 0x80 != 0);
        let (stride, all) = (meta.stride.max(1), meta.len.min(buffer.len()));
        if !buffer[..all].chunks(stride).any(is_long) {
            return;
        }
        let now = Instant::now();
        let mut gate = self.gate.lock().unwrap_or_else(PoisonError::into_inner);
        let (mut kept, mut from) = (0, 0);
        while from < all {
            let to = (from + stride).min(all);
            if !is_long(&buffer[from..to]) || gate.admits(now, meta.addr.ip(), &buffer[from..to]) {
                buffer.copy_within(from..to, kept);
                kept += to - from;
            } else if let Some(echo) =
                isx_dial::probe::echo(&buffer[from..to]).filter(|_| gate.echoes.take(ECHOES, now))
            {
                send_echo(&echo);
            } else {
                count(&self.counters.first_packets_dropped);
            }
            from = to;
        }
        meta.len = kept;
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const KEY: u64 = 7;

    /// The kernel itself judges each batch, for datagrams of all sizes that a configuration allows.
    #[test]
    fn the_kernel_takes_each_batch_of_datagrams() {
        let socket = UdpSocket::bind("127.0.0.1:0").expect("a port");
        let state = quinn::udp::UdpSocketState::new((&socket).into()).expect("its options");
        for each in [1_200, 1_452, 6_500, 6_551, 8_192, 8_972, 32_501, 65_000] {
            let contents = vec![0; each * state.max_gso_segments().min(10)];
            let batch = Transmit {
                destination: socket.local_addr().expect("bound"),
                ecn: None,
                contents: &contents,
                segment_size: Some(each),
                src_ip: None,
            };
            let mut sent = 0;
            for part in sendable(&batch) {
                state
                    .try_send((&socket).into(), &part)
                    .unwrap_or_else(|error| panic!("{each} bytes each: {error}"));
                assert_eq!(part.contents.len() % each, 0);
                sent += part.contents.len();
            }
            assert_eq!(sent, contents.len());
        }
    }

    fn gate(now: Instant) -> Gate {
        Gate::new(HashedConnectionIdGenerator::from_key(KEY), now)
    }

    /// A first packet as far as anybody looks at it here.
    fn first(id: &[u8]) -> Vec<u8> {
        let mut packet = vec![0xc0, 0, 0, 0, 1, id.len() as u8];
        packet.extend_from_slice(id);
        packet.resize(FIRST_BYTES_MIN, 0);
        packet
    }

    fn address(n: u32) -> IpAddr {
        IpAddr::V4(n.into())
    }

    /// How many of `count` packets pass within a second, sent evenly.
    fn passed(gate: &mut Gate, start: Instant, count: u32, mut packet: impl FnMut(u32) -> (IpAddr, Vec<u8>)) -> u32 {
        let every = Duration::from_secs(1) / count;
        let mut passed = 0;
        for n in 0..count {
            let (from, bytes) = packet(n);
            passed += u32::from(gate.admits(start + every * n, from, &bytes));
        }
        passed
    }

    #[test]
    fn a_flood_of_first_packets_passes_at_a_bounded_rate() {
        let now = Instant::now();
        let mut gate = gate(now);
        let id = |n: u32| first(&[&n.to_be_bytes()[..], &[9; 12]].concat());
        // From one source: what is there at once, and what comes in a second.
        let one = passed(&mut gate, now, 117_000, |n| (address(1), id(n)));
        assert!((1_900..=2_001).contains(&one), "{one}");
        // Another source is as well off as before.
        let start = now + Duration::from_secs(1);
        assert!(gate.admits(start, address(2), &id(1)));
        // From everywhere: what is for all of them.
        let all = passed(&mut gate, start, 117_000, |n| (address(n * 7_919), id(n)));
        assert!((4_000..=8_001).contains(&all), "{all}");
    }

    #[test]
    fn those_who_have_been_here_and_connections_that_exist_are_not_kept_out() {
        let now = Instant::now();
        let mut gate = gate(now);
        gate.learn(address(5), now);
        let stranger = first(&[9; 16]);
        for n in 0..100_000 {
            gate.admits(now, address(n * 7_919), &stranger);
        }
        assert!(
            !gate.admits(now, address(6), &stranger),
            "the flood has used up everything"
        );
        assert!(gate.admits(now, address(5), &stranger));
        let ours = HashedConnectionIdGenerator::from_key(KEY).generate_cid();
        let mut handshake = first(&ours);
        assert!(gate.admits(now, address(6), &handshake));
        handshake[0] = 0xe0;
        assert!(gate.admits(now, address(6), &handshake));
        // Later packets of connections that nobody has, short first packets, and no packets at all.
        let mut unknown = first(&[9; 16]);
        unknown[0] = 0xe0;
        assert!(!gate.admits(now, address(5), &unknown));
        assert!(!gate.admits(now, address(5), &stranger[..FIRST_BYTES_MIN - 1]));
        for length in 0..8 {
            assert!(!gate.admits(now, address(5), &stranger[..length]));
        }
    }

    /// Datagrams that the kernel has put into one buffer are judged one by one, and those that pass stay whole.
    #[test]
    fn a_buffer_keeps_what_may_pass() {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .build()
            .expect("a runtime");
        runtime.block_on(async {
            let ids = HashedConnectionIdGenerator::from_key(KEY);
            let door = Door::new(ids, Arc::new(Counters::default())).expect("a thread");
            let mut unknown = first(&[9; 16]);
            unknown[0] = 0xe0;
            let short: Vec<u8> = vec![0x40; FIRST_BYTES_MIN];
            let good = first(&[8; 16]);
            let end = vec![0x41; 100];
            let mut buffer = [&unknown[..], &short, &unknown, &good, &end].concat();
            let mut meta = RecvMeta {
                addr: ([127, 0, 0, 1], 4_000).into(),
                len: buffer.len(),
                stride: FIRST_BYTES_MIN,
                ecn: None,
                dst_ip: None,
            };
            door.sift(&mut buffer, &mut meta, &mut |_| {});
            assert_eq!(buffer[..meta.len], [&short[..], &good, &end].concat());
            assert_eq!(door.counters.first_packets_dropped.load(Ordering::Relaxed), 2);
            door.close();
        });
    }

    #[test]
    fn callers_prove_their_address_under_pressure_and_are_ignored_beyond_it() {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .build()
            .expect("a runtime");
        runtime.block_on(async {
            let ids = HashedConnectionIdGenerator::from_key(KEY);
            let door = Door::new(ids, Arc::new(Counters::default())).expect("a thread");
            assert_eq!(door.welcome(false, false), Welcome::Handshake);
            assert_eq!(door.welcome(false, true), Welcome::Retry);
            let mut pending: Vec<Pending> = (0..PENDING_UNPROVEN).map(|_| door.pending()).collect();
            assert_eq!(door.welcome(false, false), Welcome::Retry);
            assert_eq!(door.welcome(true, true), Welcome::Handshake);
            pending.extend((PENDING_UNPROVEN..PENDING_MAX).map(|_| door.pending()));
            assert_eq!(door.welcome(true, false), Welcome::Ignore);
            pending.clear();
            assert_eq!(door.welcome(false, false), Welcome::Handshake);
            door.close();
        });
    }
}
