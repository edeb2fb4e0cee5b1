//! Finds out why a node does not answer. QUIC reports silence for a stopped node, a hung one, a lost host and a small MTU alike.
//!
//! A node echoes a probe with a datagram of the same size, so a probe tests both directions and amplifies nothing.
use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use isx_protocol::observation::Reach;
use tokio::io::Interest;
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::{interval, timeout};

/// To QUIC these are long headers of no known version. An echo is never echoed.
const PROBE: &[u8] = b"\xffisx?\0";
const ECHO: &[u8] = b"\xffisx!\0";
/// QUIC's smallest datagram (RFC 9000, section 14).
const LARGE_BYTES: usize = 1_200;
const TIMEOUT: Duration = Duration::from_millis(300);
/// With 15 tries of each size, packet loss rarely looks like a small MTU.
const REPEAT_EVERY: Duration = Duration::from_millis(20);
const SMALL_ECHOES_MIN: u32 = 5;

/// The answer to a datagram, if it is a probe.
pub fn echo(datagram: &[u8]) -> Option<Vec<u8>> {
    let padding = datagram.strip_prefix(PROBE).filter(|_| datagram.len() <= LARGE_BYTES)?;
    Some([ECHO, padding].concat())
}

/// Probes `HOST:PORT` for under a second. `None` if the resolver is too slow.
pub async fn reach(address: &str) -> Option<Reach> {
    // A node with a host name listens on IPv4 unless it is configured otherwise.
    let address = match timeout(TIMEOUT, crate::resolve(address)).await.ok()? {
        Ok(addresses) => addresses.iter().min()?,
        Err(_) => return Some(Reach::Unresolved),
    };
    let is_refused = |error: &io::Error| error.kind() == ErrorKind::ConnectionRefused;
    let mut small_echoes = 0;
    let probed = tokio::join!(
        timeout(TIMEOUT, await_large_echo(address, &mut small_echoes)),
        timeout(TIMEOUT, TcpStream::connect(address))
    );
    Some(match probed {
        (Ok(Ok(())), _) => Reach::Answers,
        _ if small_echoes >= SMALL_ECHOES_MIN => Reach::OnlySmall,
        _ if small_echoes > 0 => Reach::Answers,
        (Ok(Err(error)), _) if is_refused(&error) => Reach::Closed,
        (_, Ok(stream)) if stream.as_ref().err().is_none_or(is_refused) => Reach::HostOnly,
        _ => Reach::Silent,
    })
}

/// A socket from which `address` can be reached, connected to it.
pub async fn socket_for(address: SocketAddr) -> io::Result<UdpSocket> {
    let any: IpAddr = match address {
        SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    let socket = UdpSocket::bind((any, 0)).await?;
    socket.connect(address).await?;
    Ok(socket)
}

async fn await_large_echo(address: SocketAddr, small_echoes: &mut u32) -> io::Result<()> {
    let (socket, mut ticks) = (socket_for(address).await?, interval(REPEAT_EVERY));
    let (mut probe, mut answer) = ([0; LARGE_BYTES], [0; LARGE_BYTES]);
    probe[..PROBE.len()].copy_from_slice(PROBE);
    loop {
        let step = tokio::select! {
            _ = ticks.tick() => socket.send(&probe).await.and(socket.send(PROBE).await).map(drop),
            _ = socket.ready(Interest::ERROR) => take_error(&socket),
            received = socket.recv(&mut answer) => match received {
                Ok(LARGE_BYTES) if answer.starts_with(ECHO) => return Ok(()),
                other => other.map(|_| *small_echoes += u32::from(answer.starts_with(ECHO))),
            },
        };
        // Other errors may concern only the large datagrams.
        if let Err(error) = step
            && error.kind() == ErrorKind::ConnectionRefused
        {
            return Err(error);
        }
    }
}

/// Clears the socket's readiness for errors once it has none.
fn take_error(socket: &UdpSocket) -> io::Result<()> {
    socket.try_io(Interest::ERROR, || {
        Err(socket.take_error()?.unwrap_or(ErrorKind::WouldBlock.into()))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A node behind a path that drops datagrams above `mtu`.
    async fn reach_with(mtu: usize) -> Option<Reach> {
        let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let address = socket.local_addr().unwrap().to_string();
        let node = tokio::spawn(async move {
            let mut buffer = [0; 2_000];
            loop {
                let (length, from) = socket.recv_from(&mut buffer).await.unwrap();
                if length <= mtu {
                    socket.send_to(&echo(&buffer[..length]).unwrap(), from).await.unwrap();
                }
            }
        });
        let found = reach(&address).await;
        node.abort();
        assert!(node.await.unwrap_err().is_cancelled());
        assert_eq!(reach(&address).await, Some(Reach::Closed));
        found
    }

    #[tokio::test]
    async fn a_probe_tells_the_states_of_a_port_apart() {
        assert_eq!(reach_with(1_500).await, Some(Reach::Answers));
        assert_eq!(reach_with(1_100).await, Some(Reach::OnlySmall));
        assert_eq!(reach_with(0).await, Some(Reach::HostOnly));
    }

    #[test]
    fn only_a_probe_is_echoed_and_never_with_more_bytes() {
        let answer = echo(PROBE).unwrap();
        assert_eq!((answer.len(), echo(&answer)), (PROBE.len(), None));
        assert_eq!(echo(&[PROBE, &[0; LARGE_BYTES]].concat()), None);
    }
}
