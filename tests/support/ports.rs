//! Loopback ports that stay reserved while their node is down.
//!
//! They lie outside the ephemeral range, so the kernel never assigns one to a client. The lock is an abstract Unix socket, which
//! excludes other test processes and disappears with its owner.
use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{self, UnixDatagram};
use std::sync::atomic::{AtomicU16, Ordering};

/// A port for UDP or TCP, reserved until it is dropped.
pub struct Port {
    pub address: SocketAddr,
    _lock: UnixDatagram,
}

impl Port {
    pub fn reserve() -> Self {
        // Counting upwards keeps the late packets of one test away from the next.
        static NEXT: AtomicU16 = AtomicU16::new(20_000);
        let range = std::fs::read_to_string("/proc/sys/net/ipv4/ip_local_port_range").expect("the ephemeral range");
        let range: Vec<u16> = range.split_whitespace().flat_map(str::parse).collect();
        let candidates = || {
            (0..u16::MAX)
                .map(|_| NEXT.fetch_add(1, Ordering::Relaxed))
                .filter(|&port| port >= 1_024)
        };
        let outside = candidates().filter(|port| !(range[0]..=range[1]).contains(port));
        // Some hosts make every unprivileged port ephemeral.
        outside.chain(candidates()).find_map(Self::lock).expect("a free port")
    }

    fn lock(port: u16) -> Option<Self> {
        let name = net::SocketAddr::from_abstract_name(format!("isx-test-port-{port}")).ok()?;
        let _lock = UnixDatagram::bind_addr(&name).ok()?;
        let address = SocketAddr::from(([127, 0, 0, 1], port));
        (UdpSocket::bind(address).is_ok() && TcpListener::bind(address).is_ok()).then_some(Self { address, _lock })
    }
}
