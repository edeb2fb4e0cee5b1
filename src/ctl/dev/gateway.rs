//! The HTTP gateways of local nodes: each has one, on a port of this machine.
use std::io::Write as _;
use std::net::{SocketAddr, TcpListener};
use std::path::Path;

use super::founding::quoted;
use super::{DevError, FIRST_PORT, LocalNode, file, write_file};
use crate::render::shell::command;
use isx_client::context::Contexts;
use isx_security::tls::CLUSTER_NAME;

/// Where a node listens on its usual port, its gateway's is so much higher. Other local clusters have neither, or one of them would take
/// the port of a node that is down for a moment.
const ABOVE_NODES: u16 = 1_000;

/// Gives each node a gateway whose configuration does not say whether it has one.
pub(super) fn open(nodes: &[&LocalNode]) -> Result<(), DevError> {
    let mut taken = Vec::new();
    for node in nodes {
        let path = node.directory.join("isxd.toml");
        let text = std::fs::read_to_string(&path).map_err(|source| file("read", &path, source))?;
        if text.contains("[http]") {
            continue;
        }
        let usual = (node.address.parse::<SocketAddr>().ok())
            .map(|address| address.port())
            .filter(|&port| u64::from(port) + 1 == u64::from(FIRST_PORT) + node.id.0)
            .map(|port| port + ABOVE_NODES);
        let bind = |port: u16| TcpListener::bind(SocketAddr::from(([127, 0, 0, 1], port)));
        let socket = usual.and_then(|port| bind(port).ok()).map_or_else(|| bind(0), Ok);
        let address = socket.and_then(|socket| {
            let address = socket.local_addr();
            // Kept until all are known, so that none is given out twice.
            taken.push(socket);
            address
        });
        let address = address.map_err(|source| file("find a free port on", Path::new("127.0.0.1"), source))?;
        let section = format!("\n[http]\nlisten = \"{address}\"\n");
        let mut options = std::fs::OpenOptions::new();
        let written = options
            .append(true)
            .open(&path)
            .and_then(|mut file| file.write_all(section.as_bytes()));
        written.map_err(|source| file("write", &path, source))?;
    }
    Ok(())
}

impl LocalNode {
    pub(crate) fn gateway(&self) -> Option<String> {
        self.http.as_ref().map(|address| format!("https://{address}"))
    }
}

/// Updates the files in which HTTP clients and `curl` find the local gateways. Returns what [`curl`] does.
pub(crate) fn publish_gateways(directory: &Path) -> Result<Option<String>, DevError> {
    let mut nodes = super::nodes(directory)?;
    nodes.retain(|node| !node.has_left);
    if let Some((name, _)) = super::context_to(directory)? {
        let path = Contexts::path(|variable| std::env::var(variable).ok())?;
        Contexts::set_gateways(&path, &name, nodes.iter().filter_map(LocalNode::gateway).collect())?;
    }
    curl(directory, &nodes)
}

/// The file with which `curl` reaches the first running node that has a gateway, as the local cluster's operator.
const CURL: &str = "curl";

/// Writes the settings of `curl` for the local cluster; returns a command that uses them, or `None` where no node has a gateway.
pub fn curl(directory: &Path, nodes: &[LocalNode]) -> Result<Option<String>, DevError> {
    let running = nodes.iter().filter(|node| node.pid.is_some());
    let Some(address) = running.chain(nodes).find_map(|node| node.http.as_ref()) else {
        return Ok(None);
    };
    let of = |name: &str| quoted(&directory.join(name).display().to_string());
    let text = format!(
        "# For curl -K, made by isxctl dev up\n\
         connect-to = \"{CLUSTER_NAME}:443:{address}\"\nnoproxy = \"*\"\ncacert = {}\ncert = {}\nkey = {}\n",
        of("ca.pem"),
        of("admin.pem"),
        of("admin.key")
    );
    let path = directory.join(CURL);
    write_file(&path, &text)?;
    let url = format!("https://{CLUSTER_NAME}/v1/campaign");
    Ok(Some(command!("curl -K {} {}", path.display(), url)))
}
