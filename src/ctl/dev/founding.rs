//! The files of a new cluster: its authority, a directory for each node, the operator's identity.
use std::net::SocketAddr;
use std::path::Path;

use super::{DevError, file, make_directory, write_file};
use isx_client::context::Context;
use isx_durable::first_start;
use isx_protocol::endpoint::Endpoint;
use isx_protocol::id::{ClusterId, NodeId};
use isx_protocol::member::{Identity, ZONE, check_id, check_label, check_name, id_in, listen_for};
use isx_protocol::message::Role;
use isx_security::ca;
use isx_security::constraints::{Permitted, host_of};
use isx_security::lives::{LIFE_S_MAX, LIFE_S_MIN, Lives};

/// A node of a cluster to be.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NewNode {
    /// Its name.
    pub name: String,
    /// `host:port` at which it is reached. It listens there, or on all addresses where that is a name.
    pub address: String,
    /// Its failure domain.
    pub zone: String,
}

/// Services that a cluster begins with unless told otherwise, and the shards of each.
pub const SERVICES: [(&str, u32); 2] = [("campaign", 3), ("profile", 3)];

/// How a service's key space is cut when the cluster is founded.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Cuts {
    /// Into this many parts, even over the keys that the router makes for posts.
    Even(u32),
    /// At these keys, which rise.
    At(Vec<String>),
}

/// A service of a new cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NewService {
    /// Its name.
    pub name: String,
    /// Its shards.
    pub cuts: Cuts,
}

impl NewService {
    /// How many shards it begins with.
    pub fn shards(&self) -> u64 {
        match &self.cuts {
            Cuts::Even(parts) => u64::from(*parts),
            Cuts::At(keys) => keys.len() as u64 + 1,
        }
    }
}

/// The usual services of a new cluster.
pub fn usual_services() -> Vec<NewService> {
    let service = |(name, presplit): (&str, u32)| NewService {
        name: name.to_owned(),
        cuts: Cuts::Even(presplit),
    };
    SERVICES.into_iter().map(service).collect()
}

/// Makes the files of a new cluster with the usual services: authority, a directory for each node, the operator's
/// identity. Returns the context with which the operator reaches it.
pub fn init(directory: &Path, cluster: &str, nodes: &[NewNode], replicas: u32) -> Result<Context, DevError> {
    init_with(
        directory,
        cluster,
        nodes,
        replicas,
        &usual_services(),
        &usual_signers(nodes),
        Lives::default(),
    )
}

/// The nodes that hold the authority's key unless an operator says otherwise: the first two, so that one may be lost.
pub fn usual_signers(nodes: &[NewNode]) -> Vec<String> {
    nodes.iter().take(2).map(|node| node.name.clone()).collect()
}

impl NewNode {
    /// Reads `NAME=HOST:PORT[@ZONE]`. The parts are checked when the cluster is made.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let (name, rest) = text.split_once('=')?;
        let (address, zone) = rest.split_once('@').unwrap_or((rest, ZONE));
        Some(Self {
            name: name.to_owned(),
            address: address.to_owned(),
            zone: zone.to_owned(),
        })
    }
}

/// A node of a cluster to be, with what the rules of `isxd` make of it.
struct Founder<'a> {
    id: NodeId,
    node: &'a NewNode,
    listen: SocketAddr,
}

/// Gives each node its id, and refuses what `isxd` would refuse in its configuration. A name that is spelt like an id gets that id.
fn founders(nodes: &[NewNode]) -> Result<Vec<Founder<'_>>, DevError> {
    let named: Vec<Option<NodeId>> = nodes.iter().map(|node| id_in(&node.name)).collect();
    let mut free = (1..).map(NodeId).filter(|id| !named.contains(&Some(*id)));
    let mut founders: Vec<Founder<'_>> = Vec::new();
    for (node, named) in nodes.iter().zip(&named) {
        let unfit = |why: String| DevError::Unfit {
            what: node.name.clone(),
            why,
        };
        let id = named.or_else(|| free.next()).unwrap_or_default();
        check_id(id).map_err(unfit)?;
        check_name(&node.name, id).map_err(unfit)?;
        check_label(&node.zone).map_err(unfit)?;
        let listen = listen_for(&node.address).map_err(unfit)?;
        if FILES.contains(&&*node.name) {
            return Err(unfit(
                "its directory would have the name of a file of the cluster".to_owned(),
            ));
        }
        let founder = Founder { id, node, listen };
        for other in &founders {
            if node.name == other.node.name {
                return Err(unfit("two nodes have this name".to_owned()));
            }
            if let Some(field) = founder.identity().shared_with(&other.identity()) {
                return Err(unfit(format!("{} has the same {field}", other.node.name)));
            }
        }
        founders.push(founder);
    }
    Ok(founders)
}

impl Founder<'_> {
    fn identity(&self) -> Identity<'_> {
        Identity {
            id: self.id,
            name: &self.node.name,
            address: &self.node.address,
        }
    }

    /// Its part of its own configuration.
    fn section(&self) -> String {
        let (id, name, zone) = (self.id.0, quoted(&self.node.name), quoted(&self.node.zone));
        let address = quoted(&self.node.address);
        let place = match self.node.address.parse::<SocketAddr>() {
            Ok(_) => format!("listen = {address}\n"),
            Err(_) => format!("listen = \"{}\"\nadvertise = {address}\n", self.listen),
        };
        format!("[node]\nid = {id}\nname = {name}\nzone = {zone}\n{place}data_dir = \"data\"\n")
    }

    /// What all founders' configurations say of it.
    fn entry(&self) -> String {
        let (id, name, zone) = (self.id.0, quoted(&self.node.name), quoted(&self.node.zone));
        let address = quoted(&self.node.address);
        format!("\n[[bootstrap.nodes]]\nid = {id}\nname = {name}\naddress = {address}\nzone = {zone}\n")
    }
}

/// Looks whether a cluster can be made, and changes nothing.
pub fn check(directory: &Path, nodes: &[NewNode], lives: Lives) -> Result<(), DevError> {
    founders(nodes)?;
    for (what, life) in [("--node-validity", lives.node), ("--client-validity", lives.client)] {
        if !(LIFE_S_MIN..=LIFE_S_MAX).contains(&life.as_secs()) {
            let why = format!("a certificate lives for {LIFE_S_MIN} s to {} days", LIFE_S_MAX / 86_400);
            let what = what.to_owned();
            return Err(DevError::Unfit { what, why });
        }
    }
    if directory.join("ca.pem").exists() {
        return Err(DevError::Exists(directory.to_owned()));
    }
    match directory.exists() && !directory.is_dir() {
        true => Err(DevError::Unfit {
            what: directory.display().to_string(),
            why: "it is a file, and a directory is needed".to_owned(),
        }),
        false => Ok(()),
    }
}

/// Files that lie beside the directories of nodes.
const FILES: [&str; 5] = ["ca.pem", "ca.key", "admin.pem", "admin.key", "curl"];

/// A TOML basic string is a JSON string: what a key or a name may hold needs escapes in both.
pub(super) fn quoted(text: &str) -> String {
    serde_json::Value::from(text).to_string()
}

/// Like [`init`], with other services, and with the authority's key on the nodes that are named.
pub fn init_with(
    directory: &Path,
    cluster: &str,
    nodes: &[NewNode],
    replicas: u32,
    services: &[NewService],
    signers: &[String],
    lives: Lives,
) -> Result<Context, DevError> {
    let new = NewCluster {
        id: ClusterId::random(),
        name: cluster,
        nodes,
        replicas,
        services,
        signers,
        http_port: None,
    };
    init_under(&new_authority(cluster, nodes, &[])?.with_lives(lives), directory, &new)
}

/// A CA that may name the founders' hosts, and `more`.
pub(crate) fn new_authority(cluster: &str, nodes: &[NewNode], more: &[Permitted]) -> Result<ca::Authority, DevError> {
    let hosts = nodes.iter().filter_map(|node| Permitted::for_node(&node.address));
    Ok(ca::Authority::create_for(
        cluster,
        &Vec::from_iter(hosts.chain(more.iter().cloned())),
    )?)
}

/// What the configurations of all founders share.
#[derive(Clone, Copy)]
pub(crate) struct NewCluster<'a> {
    pub(crate) id: ClusterId,
    pub(crate) name: &'a str,
    pub(crate) nodes: &'a [NewNode],
    pub(crate) replicas: u32,
    pub(crate) services: &'a [NewService],
    pub(crate) signers: &'a [String],
    /// The gateway's port on the first founder of each host. Further founders on a host get the next ports.
    pub(crate) http_port: Option<u16>,
}

/// Like [`init_with`], under this CA.
pub(crate) fn init_under(
    authority: &ca::Authority,
    directory: &Path,
    new: &NewCluster<'_>,
) -> Result<Context, DevError> {
    let NewCluster {
        id,
        name: cluster,
        nodes,
        replicas,
        services,
        signers,
        http_port,
    } = *new;
    let lives = authority.lives();
    check(directory, nodes, lives)?;
    let founders = founders(nodes)?;
    make_directory(directory)?;

    let services = services.iter().fold(String::new(), |text, service| {
        let cuts = match &service.cuts {
            Cuts::Even(presplit) => format!("presplit = {presplit}"),
            Cuts::At(keys) => {
                let keys: Vec<String> = keys.iter().map(|key| quoted(key)).collect();
                format!("cuts = [{}]", keys.join(", "))
            }
        };
        let name = quoted(&service.name);
        text + &format!("\n[[bootstrap.services]]\nname = {name}\nreplicas = {replicas}\n{cuts}\n")
    });
    let validities = match lives == Lives::default() {
        true => String::new(),
        false => format!(
            "node_validity_s = {}\nclient_validity_s = {}\n",
            lives.node.as_secs(),
            lives.client.as_secs()
        ),
    };
    let entries: String = founders.iter().map(Founder::entry).collect();
    for (index, founder) in founders.iter().enumerate() {
        let name = &founder.node.name;
        let shares_host = |other: &&Founder<'_>| host_of(&other.node.address) == host_of(&founder.node.address);
        let offset = founders[..index].iter().filter(shares_host).count() as u16;
        let http = http_port.map(|port| SocketAddr::new(founder.listen.ip(), port.saturating_add(offset)));
        let http = http.map_or(String::new(), |listen| format!("\n[http]\nlisten = \"{listen}\"\n"));
        let home = directory.join(name);
        make_directory(&home)?;
        let identity = authority.issue_node_at(
            founder.id,
            name,
            &[host_of(&founder.node.address), "localhost".to_owned()],
        )?;
        ca::write_certificate(&home.join("node.pem"), &identity.certificate_pem)?;
        ca::write_key(&home.join("node.key"), &identity.key_pem)?;
        ca::write_certificate(&home.join("ca.pem"), authority.certificate_pem())?;
        let signs = signers.contains(name);
        let ca_key = if signs { "ca_key = \"ca.key\"\n" } else { "" };
        if signs {
            ca::write_key(&home.join("ca.key"), &authority.key_pem())?;
        }
        let text = format!(
            "# Made by isxctl. `isxd check-config --config isxd.toml` checks it; docs/reference/configuration.md lists the settings.\n\
             [cluster]\nid = \"{id}\"\nname = {}\n\n{}\n\
             [tls]\nca = \"ca.pem\"\ncertificate = \"node.pem\"\nkey = \"node.key\"\n{ca_key}{validities}{http}{entries}{services}",
            quoted(cluster),
            founder.section(),
        );
        let data = home.join("data");
        first_start::write_mark(&data, id, founder.id).map_err(|source| file("make", &data, source))?;
        write_file(&home.join("isxd.toml"), &text)?;
    }
    let admin = authority.issue_client("operator", Role::Admin)?;
    ca::write_certificate(&directory.join("admin.pem"), &admin.certificate_pem)?;
    ca::write_key(&directory.join("admin.key"), &admin.key_pem)?;
    ca::write_key(&directory.join("ca.key"), &authority.key_pem())?;
    // Last: its presence says that the rest is whole.
    ca::write_certificate(&directory.join("ca.pem"), authority.certificate_pem())?;
    let endpoints = founders.iter().map(|founder| (founder.id, &*founder.node.address));
    context_of(directory, id, endpoints)
}

/// The context with which the operator reaches the cluster whose files are in `directory`.
pub(super) fn context_of<'a>(
    directory: &Path,
    cluster: ClusterId,
    nodes: impl Iterator<Item = (NodeId, &'a str)>,
) -> Result<Context, DevError> {
    let absolute = std::path::absolute(directory).map_err(|source| file("find", directory, source))?;
    Ok(Context {
        cluster: Some(cluster),
        endpoints: nodes
            .map(|(id, address)| Endpoint::of(id, address).to_string())
            .collect(),
        ca: absolute.join("ca.pem"),
        certificate: absolute.join("admin.pem"),
        key: absolute.join("admin.key"),
    })
}
