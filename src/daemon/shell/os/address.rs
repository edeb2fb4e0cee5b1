//! Waits for an address that the host does not have yet. `network-online.target` does not wait for every interface, such as a VPN.
use std::io::{self, ErrorKind};
use std::net::{SocketAddr, UdpSocket};
use std::time::{Duration, Instant};

use super::notify::Notifier;

/// Long enough that systemd's limit on restarts is never reached.
const PATIENCE: Duration = Duration::from_secs(60);
const LOOK_EVERY: Duration = Duration::from_millis(250);

/// Leaves every other error to the socket that is bound next.
pub(in crate::shell) fn wait_for(mut address: SocketAddr, notifier: &Notifier) -> io::Result<()> {
    address.set_port(0);
    let is_missing = || UdpSocket::bind(address).is_err_and(|error| error.kind() == ErrorKind::AddrNotAvailable);
    let (began, ip) = (Instant::now(), address.ip());
    if is_missing() {
        tracing::warn!(
            "this host does not have the address {ip}; waiting up to {} s for it",
            PATIENCE.as_secs()
        );
        notifier.status(&format!("waiting for the address {ip}"));
        notifier.extend(2 * PATIENCE);
    }
    while is_missing() {
        if began.elapsed() >= PATIENCE {
            let text = format!("this host does not have {ip}; bring its interface up, or correct the configuration");
            return Err(io::Error::new(ErrorKind::AddrNotAvailable, text));
        }
        std::thread::sleep(LOOK_EVERY);
    }
    Ok(())
}
