//! Tells a stopped node from a hung one and from a lost host. QUIC reports silence for all three.
use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::time::Duration;

use tokio::io::Interest;
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::timeout;

const TIMEOUT: Duration = Duration::from_millis(250);

/// What the host of a silent node reports about the node's port.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Port {
    /// No process has bound it.
    Closed,
    /// The host answers, and does not reject a datagram for the port.
    Open,
    /// The host does not answer.
    Unreachable,
}

pub(super) async fn port(address: &str) -> Option<Port> {
    // A node with a host name listens on IPv4 unless it is configured otherwise.
    let address = timeout(TIMEOUT, isx_dial::resolve(address))
        .await
        .ok()?
        .ok()?
        .iter()
        .min()?;
    let datagram = async {
        let any: IpAddr = if address.is_ipv4() {
            Ipv4Addr::UNSPECIFIED.into()
        } else {
            Ipv6Addr::UNSPECIFIED.into()
        };
        let socket = UdpSocket::bind((any, 0)).await?;
        socket.connect(address).await?;
        socket.send(&[0]).await?;
        socket.ready(Interest::ERROR).await?;
        socket.take_error()?.map_or(Ok(()), Err)
    };
    let is_refused = |error: &std::io::Error| error.kind() == ErrorKind::ConnectionRefused;
    Some(
        match tokio::join!(
            timeout(TIMEOUT, datagram),
            timeout(TIMEOUT, TcpStream::connect(address))
        ) {
            (Ok(Err(error)), _) if is_refused(&error) => Port::Closed,
            (_, Ok(stream)) if stream.as_ref().err().is_none_or(is_refused) => Port::Open,
            _ => Port::Unreachable,
        },
    )
}
