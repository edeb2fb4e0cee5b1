//! Chooses the HTTP gateway of a node that joins. By default it follows the member that let it in.
use std::net::{SocketAddr, TcpListener};

use crate::config::INHERITED;
use isx_protocol::request::Joined;
use isx_protocol::shard_map::NodeInfo;
use isx_security::constraints::host_of;

/// Where nodes share a host, as in `isxctl dev`, each gateway's port is so much above its node's.
const PORT_OFFSET: u16 = 1_000;

/// The gateway of a node that joins.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Gateway {
    /// One like that of the member that lets it in, if that has one.
    Inherit,
    /// One on this TCP port.
    Port(u16),
    /// None.
    Off,
}

impl Gateway {
    /// The section for the new node's configuration. The error says why it has no gateway although the cluster has one.
    pub(super) fn section(self, listen: SocketAddr, joined: &Joined) -> Result<String, String> {
        let member = joined.gateway.map(|gateway| (gateway.listen, gateway.node_port));
        let (http, port) = match (self, member) {
            (Self::Port(port), _) => {
                return Ok(format!("[http]\nlisten = \"{}\"\n", SocketAddr::new(listen.ip(), port)));
            }
            (Self::Inherit, Some(member)) => member,
            _ => return Ok(String::new()),
        };
        let host = host_of(&joined.node.address);
        let is_neighbour = |seed: &NodeInfo| seed.address != joined.node.address && host_of(&seed.address) == host;
        let port = match joined.seeds.iter().any(is_neighbour) {
            false => Some(http.port()),
            true if http.port().checked_sub(port) == Some(PORT_OFFSET) => listen.port().checked_add(PORT_OFFSET),
            true => None,
        };
        // A gateway that the member keeps on loopback must not become public here.
        let ip = if (http.ip().is_loopback() && !listen.ip().is_loopback()) || http.ip().is_unspecified() {
            http.ip()
        } else {
            listen.ip()
        };
        let is_taken =
            |address| TcpListener::bind(address).is_err_and(|error| error.kind() == std::io::ErrorKind::AddrInUse);
        match port
            .map(|port| SocketAddr::new(ip, port))
            .filter(|&address| !is_taken(address))
        {
            Some(address) => Ok(format!("{INHERITED}listen = \"{address}\"\n")),
            None => Err(format!(
                "warning: the cluster has HTTP gateways, but port {} is not free for this node; set `http.listen` in its configuration",
                port.unwrap_or(http.port())
            )),
        }
    }
}
