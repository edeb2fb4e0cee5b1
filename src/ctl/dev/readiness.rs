//! Waits for a node's `sd_notify(3)` message that it serves, as systemd does.
use std::io;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::time::{Duration, Instant};

use super::{DevError, LocalNode, file, start_with};

const POLL_INTERVAL: Duration = Duration::from_millis(5);
const TIME_LIMIT: Duration = Duration::from_secs(60);

pub(crate) enum Readiness {
    Serving,
    /// The node waits for something, such as disk space, or has reached the time limit. This is its latest status.
    Starting(String),
    /// The node is no longer a member.
    Left,
}

/// Starts a node. It is an error if the node stops before it serves.
pub(crate) fn start_and_wait(node: &LocalNode) -> Result<Readiness, DevError> {
    let name = format!("isx-dev-{:032x}", fastrand::u128(..));
    let socket = listen(&name).map_err(|source| file("wait for", &node.directory, source))?;
    let Some(mut started) = start_with(&[node], Some(&format!("@{name}")))?.pop() else {
        return Ok(Readiness::Left);
    };
    let (deadline, mut status, mut buffer) = (Instant::now() + TIME_LIMIT, "no status".to_owned(), [0; 1024]);
    while !started.has_left()? {
        let length = socket.recv(&mut buffer).unwrap_or(0);
        let message = String::from_utf8_lossy(&buffer[..length]);
        if let Some((_, latest)) = message.split_once("STATUS=") {
            latest.clone_into(&mut status);
        }
        if status.starts_with("serving") {
            return Ok(Readiness::Serving);
        }
        if status.starts_with("waiting") || Instant::now() > deadline {
            return Ok(Readiness::Starting(status));
        }
    }
    Ok(Readiness::Left)
}

fn listen(name: &str) -> io::Result<UnixDatagram> {
    let socket = UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(name)?)?;
    socket.set_read_timeout(Some(POLL_INTERVAL))?;
    Ok(socket)
}
