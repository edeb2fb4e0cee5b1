//! Who has a port that a node of the local cluster needs.
use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::path::{Path, PathBuf};

/// Binds a port, and keeps other runs of isxctl from choosing it until this one exits. By then its node has bound it.
pub(super) fn reserve(address: &SocketAddr) -> io::Result<UdpSocket> {
    use std::os::linux::net::SocketAddrExt as _;
    use std::os::unix::net;
    if address.port() != 0 {
        std::mem::forget(net::UnixDatagram::bind_addr(&net::SocketAddr::from_abstract_name(
            format!("isx-dev-{address}"),
        )?)?);
    }
    UdpSocket::bind(address)
}

/// A process that has a port.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Holder {
    /// Its id.
    pub pid: i32,
    /// Its command line.
    pub arguments: Vec<String>,
}

impl Holder {
    /// The configuration of a node that it runs, if it is an `isxd`.
    pub fn config(&self) -> Option<PathBuf> {
        let program = Path::new(self.arguments.first()?).file_name()?;
        let at = self.arguments.iter().position(|argument| argument == "--config")?;
        (program == "isxd").then(|| self.arguments.get(at + 1).map(PathBuf::from))?
    }
}

/// Whether another process has the port, so that no node can listen there.
pub fn is_taken(address: SocketAddr) -> bool {
    UdpSocket::bind(address).is_err_and(|error| error.kind() == io::ErrorKind::AddrInUse)
}

/// The process with a socket on this UDP port. `None` where the system does not tell, as of other users' processes.
pub fn holder(port: u16) -> Option<Holder> {
    let tables = ["/proc/net/udp", "/proc/net/udp6"].map(|table| std::fs::read_to_string(table).unwrap_or_default());
    let sockets: Vec<String> = tables
        .iter()
        .flat_map(|table| table.lines())
        .filter_map(|line| socket_on(line, port))
        .collect();
    if sockets.is_empty() {
        return None;
    }
    let processes = std::fs::read_dir("/proc").ok()?.flatten();
    processes
        .filter_map(|process| process.file_name().to_str()?.parse().ok())
        .find(|&pid| has_one_of(pid, &sockets))
        .map(|pid| Holder {
            pid,
            arguments: arguments(pid),
        })
}

/// The name of the socket in a line of the kernel's table, if it is on this port: `sl address:port remote st ... inode`.
fn socket_on(line: &str, port: u16) -> Option<String> {
    let mut words = line.split_whitespace().skip(1);
    let (_, hex) = words.next()?.rsplit_once(':')?;
    let inode = words.nth(7)?;
    (u16::from_str_radix(hex, 16).ok()? == port).then(|| format!("socket:[{inode}]"))
}

fn has_one_of(pid: i32, sockets: &[String]) -> bool {
    let files = std::fs::read_dir(format!("/proc/{pid}/fd"));
    let files = files.into_iter().flatten().flatten();
    let mut targets = files.filter_map(|file| std::fs::read_link(file.path()).ok());
    targets.any(|target| sockets.iter().any(|socket| target.as_os_str() == &**socket))
}

fn arguments(pid: i32) -> Vec<String> {
    let line = std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    let line = String::from_utf8_lossy(&line);
    line.split_terminator('\0').map(str::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_the_process_with_a_port() {
        for any in ["127.0.0.1:0", "0.0.0.0:0"] {
            let socket = UdpSocket::bind(any).expect("a port");
            let address = socket.local_addr().expect("bound");
            assert!(is_taken(address));
            let holder = holder(address.port()).expect("this process");
            assert_eq!(holder.pid, std::process::id() as i32);
            assert!(!holder.arguments.is_empty() && holder.config().is_none());
            drop(socket);
            assert!(!is_taken(address));
        }
    }

    #[test]
    fn a_node_is_known_by_its_command_line() {
        let holder = |line: &str| Holder {
            pid: 1,
            arguments: line.split(' ').map(str::to_owned).collect(),
        };
        let config = Some(PathBuf::from("/x/n1/isxd.toml"));
        assert_eq!(holder("/bin/isxd run --config /x/n1/isxd.toml").config(), config);
        assert_eq!(holder("/bin/vi --config /x/n1/isxd.toml").config(), None);
        assert_eq!(holder("isxd run --config").config(), None);
    }
}
