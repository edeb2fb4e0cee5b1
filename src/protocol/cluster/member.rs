//! What a node may be called and where it may be reached.
//!
//! Each rule stands here once. The configuration of `isxd`, `isxd join`, `isxctl cluster init`, join tokens, labels and the
//! directory all ask these functions, so that what one accepts none of the others refuses.
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use crate::id::NodeId;
use crate::shard_map::NodeInfo;

/// The port of a node unless it is told otherwise.
pub const PORT: u16 = 7401;
/// The failure domain of a node whose operator names none.
pub const ZONE: &str = "default";
/// Longest name of a node or a zone. Unit: bytes.
pub const LABEL_BYTES_MAX: usize = 63;
/// Largest id of a node. There is room behind it: the next id is made by adding one.
const NODE_ID_MAX: u64 = u32::MAX as u64;
/// Longest host name, as in DNS. Unit: bytes.
const HOST_BYTES_MAX: usize = 253;

/// Names and zones stand in tables and commands: short, no spaces, and not like a flag or a directory.
pub fn check_label(text: &str) -> Result<(), String> {
    let fine = |b: u8| b.is_ascii_alphanumeric() || b"-_.".contains(&b);
    let begins = text.starts_with(|c: char| c.is_ascii_alphanumeric());
    match begins && text.len() <= LABEL_BYTES_MAX && text.bytes().all(fine) {
        true => Ok(()),
        false => Err(format!(
            "`{text}` is not a name: 1 to {LABEL_BYTES_MAX} letters, digits, `-`, `_` or `.`, the first a letter or a digit"
        )),
    }
}

/// Ids are given from 1 on.
pub fn check_id(node: NodeId) -> Result<(), String> {
    match (1..=NODE_ID_MAX).contains(&node.0) {
        true => Ok(()),
        false => Err(format!("{node} is not an id: node ids are 1 to {NODE_ID_MAX}")),
    }
}

/// The id that a name is spelt like. Commands take names and ids, so only the node with that id may have the name.
pub fn id_in(name: &str) -> Option<NodeId> {
    name.parse().ok()
}

/// The name of the node with this id.
pub fn check_name(name: &str, node: NodeId) -> Result<(), String> {
    check_label(name)?;
    match id_in(name).filter(|&id| id != node) {
        Some(id) => Err(format!(
            "`{name}` names the node with the id {id}, and this one is {node}: choose `{node}`, or a name that is no id"
        )),
        None => Ok(()),
    }
}

/// Where peers and clients reach a node: `HOST:PORT`, an IPv6 address in brackets.
pub fn check_address(text: &str) -> Result<(), String> {
    let (host, _) = split(text)?;
    let is_one = |ip: IpAddr| !(ip.is_unspecified() || ip.is_multicast() || ip == IpAddr::V4(Ipv4Addr::BROADCAST));
    match host {
        Host::Ip(ip) if !is_one(ip.to_canonical()) => Err(format!(
            "`{text}` is not the address of one host: name the host or address at which peers and clients reach this node"
        )),
        Host::Ip(_) | Host::Name(_) => Ok(()),
    }
}

/// Where a node listens: an address of its host, or all of them (`0.0.0.0`, `[::]`).
pub fn check_listen(text: &str) -> Result<SocketAddr, String> {
    match split(text)? {
        (Host::Ip(ip), _) if ip.is_multicast() || ip == IpAddr::V4(Ipv4Addr::BROADCAST) => {
            Err(format!("`{text}` is not an address of this host"))
        }
        // The text has more than the two: an IPv6 address may have a scope.
        (Host::Ip(_), _) => text.parse().map_err(|_| not_an_address(text)),
        (Host::Name(_), port) => Err(format!(
            "`{text}` has a name, and a node listens on an address of its host or on all: `0.0.0.0:{port}`; the name is \
             where it is reached (`advertise`)"
        )),
    }
}

/// Where a node listens that is reached at `address`: there, or on all addresses where that is a name.
pub fn listen_for(address: &str) -> Result<SocketAddr, String> {
    check_address(address)?;
    match split(address)? {
        (Host::Ip(_), _) => check_listen(address),
        (Host::Name(_), port) => Ok((Ipv4Addr::UNSPECIFIED, port).into()),
    }
}

/// Whether two nodes would be reached at the same place. Names are not looked up, but for those that mean the same on every host.
pub fn is_same_address(one: &str, other: &str) -> bool {
    match (split(one), split(other)) {
        (Ok((one, port)), Ok((other, others))) => port == others && one.is_same(&other),
        _ => one == other,
    }
}

/// Whether an address leads to the host on which it is looked up, whichever that is.
pub fn is_loopback(address: &str) -> bool {
    match split(address) {
        Ok((Host::Ip(ip), _)) => ip.is_loopback(),
        Ok((Host::Name(name), _)) => is_loopback_name(&name),
        Err(_) => false,
    }
}

/// What tells a node from the others of its cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Identity<'a> {
    /// Given once, never reused.
    pub id: NodeId,
    /// Its name.
    pub name: &'a str,
    /// `host:port`.
    pub address: &'a str,
}

impl<'a> Identity<'a> {
    /// A node's.
    pub fn of(node: &'a NodeInfo) -> Self {
        Self {
            id: node.id,
            name: &node.name,
            address: &node.address,
        }
    }

    /// What two nodes have in common although it must tell them apart: `id`, `name` or `address`.
    pub fn shared_with(&self, other: &Self) -> Option<&'static str> {
        if self.id == other.id {
            Some("id")
        } else if self.name == other.name {
            Some("name")
        } else if is_same_address(self.address, other.address) {
            Some("address")
        } else {
            None
        }
    }
}

#[derive(Debug, PartialEq, Eq)]
enum Host {
    Ip(IpAddr),
    /// In lower case, without the dot of the root.
    Name(String),
}

impl Host {
    fn is_same(&self, other: &Self) -> bool {
        match (self, other) {
            (Host::Name(name), Host::Ip(ip)) | (Host::Ip(ip), Host::Name(name)) => {
                is_loopback_name(name) && [IpAddr::from(Ipv4Addr::LOCALHOST), Ipv6Addr::LOCALHOST.into()].contains(ip)
            }
            (Host::Name(one), Host::Name(other)) => one == other || is_loopback_name(one) && is_loopback_name(other),
            (Host::Ip(one), Host::Ip(other)) => one == other,
        }
    }
}

/// Names that lead to the host itself, wherever they are looked up (RFC 6761, section 6.3).
fn is_loopback_name(name: &str) -> bool {
    name == "localhost" || name.ends_with(".localhost")
}

fn split(text: &str) -> Result<(Host, u16), String> {
    if let Ok(address) = text.parse::<SocketAddr>() {
        let port = check_port(text, address.port())?;
        return Ok((Host::Ip(address.ip().to_canonical()), port));
    }
    if text.contains("://") {
        return Err(format!(
            "`{text}` is a URL, and HOST:PORT is wanted, such as `n1.example.org:{PORT}`"
        ));
    }
    let parts = text.rsplit_once(':');
    if let Some((host, port)) = parts
        && let Ok(ip) = host.parse::<Ipv6Addr>()
    {
        return Err(format!(
            "`{text}` is an IPv6 address, which stands in brackets: `[{ip}]:{port}`"
        ));
    }
    if let Ok(ip) = text.trim_matches(['[', ']']).parse::<IpAddr>() {
        return Err(format!("`{text}` has no port: `{}`", SocketAddr::new(ip, PORT)));
    }
    let Some((host, port)) = parts else {
        return Err(match check_host(text) {
            true => format!("`{text}` has no port: `{text}:{PORT}`"),
            false => not_an_address(text),
        });
    };
    if !check_host(host) || !port.bytes().all(|b| b.is_ascii_digit()) {
        return Err(not_an_address(text));
    }
    let port = port.parse().map_err(|_| bad_port(text))?;
    let name = host.trim_end_matches('.').to_ascii_lowercase();
    Ok((Host::Name(name), check_port(text, port)?))
}

fn check_port(text: &str, port: u16) -> Result<u16, String> {
    (port > 0).then_some(port).ok_or_else(|| bad_port(text))
}

fn bad_port(text: &str) -> String {
    format!("`{text}` has a port that is not within 1 to 65535")
}

fn not_an_address(text: &str) -> String {
    format!("`{text}` is not HOST:PORT, such as `n1.example.org:{PORT}` or `[2001:db8::1]:{PORT}`")
}

/// A host's name (RFC 1123, section 2.1). One that ends in a number would be read as an IPv4 address, and is none.
fn check_host(host: &str) -> bool {
    let host = host.strip_suffix('.').unwrap_or(host);
    let is_part = |part: &str| {
        let fine = |b: u8| b.is_ascii_alphanumeric() || b == b'-';
        let has_ends = !part.starts_with('-') && !part.ends_with('-');
        (1..=LABEL_BYTES_MAX).contains(&part.len()) && has_ends && part.bytes().all(fine)
    };
    let last = host.rsplit('.').next().unwrap_or_default();
    host.len() <= HOST_BYTES_MAX && host.split('.').all(is_part) && !last.bytes().all(|b| b.is_ascii_digit())
}

/// Forms of addresses, each with whether a node can be reached there and whether it can listen there. Tests of whatever takes
/// addresses range over them.
pub const ADDRESS_FORMS: &[(&str, bool, bool)] = &[
    ("10.0.0.1:7401", true, true),
    ("127.0.0.1:1", true, true),
    ("[2001:db8::1]:7401", true, true),
    ("[::1]:65535", true, true),
    ("[fe80::1%2]:7401", true, true),
    ("host.example:7401", true, false),
    ("host.example.:7401", true, false),
    ("localhost:7401", true, false),
    ("n1:7401", true, false),
    ("my-host-2:7401", true, false),
    ("3com.example:7401", true, false),
    ("my_host:7401", false, false),
    ("-x:1", false, false),
    ("x-:1", false, false),
    ("host.-x.example:7401", false, false),
    ("0.0.0.0:7401", false, true),
    ("[::]:7401", false, true),
    ("[::ffff:0.0.0.0]:7401", false, true),
    ("255.255.255.255:7401", false, false),
    ("224.0.0.1:7401", false, false),
    ("[ff02::1]:7401", false, false),
    ("10.0.0.1:0", false, false),
    ("host.example:0", false, false),
    ("[::1]:0", false, false),
    ("0.0.0.0:0", false, false),
    ("10.0.0.1:65536", false, false),
    ("host.example:65536", false, false),
    ("10.0.0.1:+80", false, false),
    ("host.example:+80", false, false),
    ("10.0.0.1", false, false),
    ("host.example", false, false),
    ("::1", false, false),
    ("[::1]", false, false),
    ("::1:7401", false, false),
    ("2001:db8::1:7401", false, false),
    ("[host.example]:7401", false, false),
    ("[10.0.0.1]:7401", false, false),
    ("10.0.0.256:7401", false, false),
    ("10.0.1:7401", false, false),
    ("7401", false, false),
    (":7401", false, false),
    ("host..example:7401", false, false),
    ("host.example:", false, false),
    ("host.example:http", false, false),
    ("host example:7401", false, false),
    ("hôst:7401", false, false),
    ("http://10.0.0.1:7401", false, false),
    ("n1@10.0.0.1:7401", false, false),
    ("10.0.0.1:7401 ", false, false),
    ("", false, false),
];

/// Replaces the store id of a node that `isxd accept-loss` or `isxctl recover` gave up. No store has it, so every peer refuses the node.
#[doc(hidden)]
pub const GIVEN_UP_STORE: u128 = u128::MAX;

impl crate::shard_map::NodeInfo {
    /// Whether `isxd accept-loss` or `isxctl recover` has given the node up.
    pub fn is_given_up(&self) -> bool {
        self.store_id == GIVEN_UP_STORE
    }
}

/// What such a node is told when it connects.
#[doc(hidden)]
pub fn given_up(node: crate::id::NodeId) -> crate::error::WireError {
    let text = format!(
        "{node} was given up by `isxd accept-loss`, `isxctl recover` or `isxctl node leave --now`, and may hold acknowledged writes that the cluster lacks. \
         Export them with `isxd inspect --export SERVICE --assume-committed` before you replace it"
    );
    crate::error::WireError::new(crate::error::Code::OtherLife, text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_form_of_an_address_has_its_answer() {
        for &(text, is_reached, is_listened) in ADDRESS_FORMS {
            assert_eq!(
                check_address(text).is_ok(),
                is_reached,
                "{text}: {:?}",
                check_address(text)
            );
            assert_eq!(
                check_listen(text).is_ok(),
                is_listened,
                "{text}: {:?}",
                check_listen(text)
            );
            // A node can listen for every address at which it can be reached.
            assert_eq!(listen_for(text).is_ok(), is_reached, "{text}: {:?}", listen_for(text));
            for why in [check_address(text).err(), check_listen(text).err()]
                .into_iter()
                .flatten()
            {
                assert!(why.contains(&format!("`{text}`")), "{why}");
            }
        }
    }

    #[test]
    fn the_same_place_is_known_in_every_spelling() {
        for (one, other, is_same) in [
            ("10.0.0.1:7401", "10.0.0.1:7401", true),
            ("10.0.0.1:7401", "[::ffff:10.0.0.1]:7401", true),
            ("[2001:db8::1]:7401", "[2001:0db8:0::1]:7401", true),
            ("Host.example:7401", "host.EXAMPLE.:7401", true),
            ("localhost:7401", "127.0.0.1:7401", true),
            ("LocalHost.:7401", "[::1]:7401", true),
            ("localhost:7401", "[::ffff:127.0.0.1]:7401", true),
            ("n1.localhost:7401", "localhost:7401", true),
            ("localhost:7401", "127.0.0.1:7402", false),
            ("localhost:7401", "127.0.0.2:7401", false),
            ("localhost:7401", "localhost.example:7401", false),
            ("10.0.0.1:7401", "10.0.0.1:7402", false),
            ("10.0.0.1:7401", "10.0.0.2:7401", false),
            ("", "10.0.0.2:7401", false),
        ] {
            assert_eq!(is_same_address(one, other), is_same, "{one} {other}");
            assert_eq!(is_same_address(other, one), is_same, "{other} {one}");
        }
    }

    #[test]
    fn a_name_is_not_another_nodes_id() {
        for (name, is_fine) in [
            ("n4", true),
            ("4", true),
            ("n04", true),
            ("n5", false),
            ("5", false),
            ("n-5", true),
            ("N5", true),
            ("db5", true),
            ("", false),
            ("a b", false),
            ("a:b", false),
        ] {
            assert_eq!(check_name(name, NodeId(4)).is_ok(), is_fine, "{name}");
        }
    }
}
