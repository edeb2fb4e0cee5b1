//! Real `isxd` processes that are far apart: every datagram to a node, from peers and clients, goes through a proxy that holds it
//! up and loses some.
use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex};
use std::time::{Duration, Instant};

use tokio::time::sleep;

use crate::support::{Cluster, test};

/// What the lines are like; may be changed while they are used.
#[derive(Default)]
struct Line {
    /// One way. Unit: us.
    delay_us: AtomicU64,
    /// Datagrams lost. Unit: per mille.
    loss: AtomicU64,
    is_closed: AtomicBool,
    on_the_way: Mutex<BinaryHeap<Reverse<Flight>>>,
    more: Condvar,
}

/// A datagram on its way.
struct Flight {
    due: Instant,
    number: u64,
    from: Arc<UdpSocket>,
    to: SocketAddr,
    bytes: Vec<u8>,
}

impl PartialEq for Flight {
    fn eq(&self, other: &Self) -> bool {
        self.number == other.number
    }
}

impl Eq for Flight {}

impl PartialOrd for Flight {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Flight {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        (self.due, self.number).cmp(&(other.due, other.number))
    }
}

impl Line {
    fn take(&self, rng: &mut fastrand::Rng, from: &Arc<UdpSocket>, to: SocketAddr, bytes: &[u8]) {
        if rng.u64(..1_000) < self.loss.load(Ordering::Relaxed) {
            return;
        }
        static NUMBER: AtomicU64 = AtomicU64::new(0);
        let delay = Duration::from_micros(self.delay_us.load(Ordering::Relaxed));
        let flight = Flight {
            due: Instant::now() + delay,
            number: NUMBER.fetch_add(1, Ordering::Relaxed),
            from: from.clone(),
            to,
            bytes: bytes.to_vec(),
        };
        self.on_the_way.lock().expect("no panic").push(Reverse(flight));
        self.more.notify_one();
    }

    /// Delivers what is due, until the line is closed.
    fn deliver(&self) {
        let mut on_the_way = self.on_the_way.lock().expect("no panic");
        while !self.is_closed.load(Ordering::Relaxed) {
            let now = Instant::now();
            let pause = match on_the_way.peek() {
                Some(Reverse(flight)) if flight.due <= now => {
                    if let Some(Reverse(flight)) = on_the_way.pop() {
                        let _ = flight.from.send_to(&flight.bytes, flight.to);
                    }
                    continue;
                }
                Some(Reverse(flight)) => flight.due - now,
                None => Duration::from_millis(100),
            };
            on_the_way = self.more.wait_timeout(on_the_way, pause).expect("no panic").0;
        }
    }

    /// Everything that arrives at `public` goes on to `real`, from a socket for each sender; answers go back the same way.
    fn forward(self: &Arc<Self>, public: UdpSocket, real: SocketAddr) -> io::Result<()> {
        let public = Arc::new(public);
        public.set_read_timeout(Some(Duration::from_millis(200)))?;
        let line = self.clone();
        std::thread::spawn(move || {
            let mut rng = fastrand::Rng::with_seed(real.port().into());
            let mut senders: BTreeMap<SocketAddr, Arc<UdpSocket>> = BTreeMap::new();
            let mut buffer = vec![0; 65_536];
            while !line.is_closed.load(Ordering::Relaxed) {
                let Ok((length, sender)) = public.recv_from(&mut buffer) else {
                    continue;
                };
                let own = senders.entry(sender).or_insert_with(|| {
                    let own = Arc::new(UdpSocket::bind("127.0.0.1:0").expect("a port"));
                    line.return_to(own.clone(), public.clone(), sender);
                    own
                });
                line.take(&mut rng, own, real, &buffer[..length]);
            }
        });
        Ok(())
    }

    fn return_to(self: &Arc<Self>, own: Arc<UdpSocket>, public: Arc<UdpSocket>, sender: SocketAddr) {
        let line = self.clone();
        own.set_read_timeout(Some(Duration::from_millis(200)))
            .expect("a timeout");
        std::thread::spawn(move || {
            let mut rng = fastrand::Rng::with_seed(sender.port().into());
            let mut buffer = vec![0; 65_536];
            while !line.is_closed.load(Ordering::Relaxed) {
                if let Ok(length) = own.recv(&mut buffer) {
                    line.take(&mut rng, &public, sender, &buffer[..length]);
                }
            }
        });
    }
}

/// Three nodes, each reached through a proxy only.
struct Far {
    line: Arc<Line>,
    cluster: Cluster,
}

impl Far {
    fn start() -> Self {
        let mut cluster = Cluster::prepare();
        let line = Arc::new(Line::default());
        for n in 0..3 {
            let path = cluster.data(n).with_file_name("isxd.toml");
            let text = std::fs::read_to_string(&path).expect("made by init");
            let (public_at, real_at) = (cluster.address(n), cluster.home.address());
            let listen = format!("listen = \"{public_at}\"");
            assert!(text.contains(&listen), "{text}");
            let other = format!("listen = \"{real_at}\"\nadvertise = \"{public_at}\"");
            std::fs::write(&path, text.replace(&listen, &other)).expect("written");
            let public = UdpSocket::bind(public_at).expect("a reserved port");
            line.forward(public, real_at).expect("forwarded");
        }
        let delivering = line.clone();
        std::thread::spawn(move || delivering.deliver());
        (0..3).for_each(|n| cluster.run(n));
        Self { line, cluster }
    }
}

impl Drop for Far {
    fn drop(&mut self) {
        self.line.is_closed.store(true, Ordering::Relaxed);
    }
}

/// 100 ms each way, one datagram in fifty lost: reads and writes through `isxctl` succeed, and `health` has nothing against it.
#[test]
#[ignore = "sweep"]
fn reads_and_writes_succeed_at_100_ms_each_way() {
    test(async {
        let far = Far::start();
        // Together first, as machines are that were installed in one place; then far apart, for good.
        let client = far.cluster.client().await;
        client.put("campaign", "c-0", r#"{"n":0}"#).await.expect("a write");
        client.close().await;
        far.line.delay_us.store(100_000, Ordering::Relaxed);
        far.line.loss.store(20, Ordering::Relaxed);
        sleep(Duration::from_secs(6)).await;
        for n in 0..5 {
            far.cluster.home.sh(&format!(
                r#"isxctl campaign put c-{n} --data '{{"n":7}}' --timeout 10s; isxctl campaign get c-{n} --timeout 10s"#
            ));
        }
        // All nodes are in sight and every shard is led.
        far.cluster.home.sh("await 'isxctl health --exit-code --timeout 10s'");
    });
}
