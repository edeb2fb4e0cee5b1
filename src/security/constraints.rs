//! The name constraints of a CA (RFC 5280, section 4.2.1.10). A browser that trusts the CA then trusts it for no other site.
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::str::FromStr;

use ipnet::IpNet;
use rcgen::{CidrSubnet, GeneralSubtree, NameConstraints};
use x509_parser::extensions::GeneralName;

use crate::certificate::CLUSTER_NAME;
use isx_protocol::member::check_address;

/// Every CA permits these.
const ALWAYS: [&str; 4] = [CLUSTER_NAME, "localhost", "127.0.0.0/8", "::1"];
const PRIVATE_NETWORKS: [&str; 5] = [
    "10.0.0.0/8",
    "172.16.0.0/12",
    "192.168.0.0/16",
    "100.64.0.0/10",
    "fc00::/7",
];

/// Hosts that a CA may name.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Permitted {
    /// A domain and all names below it.
    Domain(String),
    /// A range of addresses.
    Network(IpNet),
}

impl FromStr for Permitted {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if let Ok(network) = text
            .parse::<IpNet>()
            .or_else(|_| text.parse::<IpAddr>().map(IpNet::from))
        {
            return Ok(Self::Network(network.trunc()));
        }
        match check_address(&format!("{text}:1")) {
            Ok(()) if !text.contains('[') => Ok(Self::Domain(text.trim_end_matches('.').to_ascii_lowercase())),
            _ => Err("expected a domain such as db.example.org, or a network such as 10.1.0.0/16".to_owned()),
        }
    }
}

impl fmt::Display for Permitted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Domain(domain) => domain.fmt(f),
            Self::Network(network) => network.fmt(f),
        }
    }
}

impl Permitted {
    /// The host of a node at `HOST:PORT`. For a private address it is the whole private network, where later nodes are likely to be.
    pub fn for_node(address: &str) -> Option<Self> {
        let host = host_of(address);
        let mut private = PRIVATE_NETWORKS.into_iter().flat_map(Self::from_str);
        private
            .find(|network| network.covers(&host))
            .or_else(|| host.parse().ok())
    }

    fn covers(&self, host: &str) -> bool {
        match (self, host.parse::<IpAddr>()) {
            (Self::Network(network), Ok(address)) => network.contains(&address),
            (Self::Domain(domain), Err(_)) => is_within(host, domain),
            _ => false,
        }
    }
}

/// The host of `HOST:PORT`, as a certificate spells it.
pub fn host_of(address: &str) -> String {
    match address.parse::<SocketAddr>() {
        Ok(address) => address.ip().to_canonical().to_string(),
        Err(_) => address
            .rsplit_once(':')
            .unwrap_or_default()
            .0
            .trim_end_matches('.')
            .to_ascii_lowercase(),
    }
}

pub(crate) fn is_within(name: &str, domain: &str) -> bool {
    name.strip_suffix(domain)
        .is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
}

/// Whether a CA with these constraints may name the host in a node's certificate. Names below `isx.internal` are identities.
pub fn permits(constraints: &[Permitted], host: &str) -> bool {
    let is_host = host.parse::<IpAddr>().is_ok() || host.parse() == Ok(Permitted::Domain(host.to_owned()));
    is_host
        && !is_within(host, CLUSTER_NAME)
        && (constraints.is_empty() || constraints.iter().any(|permitted| permitted.covers(host)))
}

pub(crate) fn extension(more: &[Permitted]) -> NameConstraints {
    let mut all = Vec::from_iter(
        ALWAYS
            .into_iter()
            .flat_map(Permitted::from_str)
            .chain(more.iter().cloned()),
    );
    all.sort();
    all.dedup();
    let subtree = |permitted| match permitted {
        Permitted::Domain(domain) => GeneralSubtree::DnsName(domain),
        Permitted::Network(network) => {
            GeneralSubtree::IpAddress(CidrSubnet::from_addr_prefix(network.addr(), network.prefix_len()))
        }
    };
    NameConstraints {
        permitted_subtrees: all.into_iter().map(subtree).collect(),
        excluded_subtrees: Vec::new(),
    }
}

/// Empty for a CA without constraints.
pub(crate) fn of_certificate(der: &[u8]) -> Vec<Permitted> {
    let parsed = x509_parser::parse_x509_certificate(der).ok();
    let subtrees = parsed
        .as_ref()
        .and_then(|(_, certificate)| certificate.name_constraints().ok()??.value.permitted_subtrees.as_ref());
    let permitted = subtrees.into_iter().flatten().filter_map(|subtree| match subtree.base {
        GeneralName::DNSName(domain) => Some(Permitted::Domain(domain.to_owned())),
        GeneralName::IPAddress(bytes) => {
            let (address, mask) = bytes.split_at(bytes.len() / 2);
            IpNet::with_netmask(ip(address)?, ip(mask)?)
                .ok()
                .map(Permitted::Network)
        }
        _ => None,
    });
    permitted.collect()
}

fn ip(bytes: &[u8]) -> Option<IpAddr> {
    <[u8; 4]>::try_from(bytes)
        .map(IpAddr::from)
        .or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from))
        .ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bundle::names_host;
    use crate::ca::Authority;
    use crate::tls::PeerNames;
    use isx_protocol::id::NodeId;

    #[test]
    fn a_certificate_names_only_permitted_hosts_and_stays_valid() {
        let nodes = ["DB.example.org.:7401", "10.0.0.1:7401", "[2001:db8::1]:7401"];
        let authority = Authority::create_for("test", &nodes.map(|node| Permitted::for_node(node).unwrap())).unwrap();
        let names = PeerNames::new(authority.certificate_pem()).unwrap();
        let named = [
            "db.example.org",
            "n4.db.example.org",
            "10.200.0.9",
            "2001:db8::1",
            "localhost",
            "127.0.0.2",
        ];
        let others = [
            "example.org",
            "mydb.example.org",
            "11.0.0.1",
            "2001:db8::2",
            "ada.admin.isx.internal",
            "n2.NODE.isx.internal",
            "*.localhost",
        ];
        for host in named.into_iter().chain(others) {
            let pem = authority
                .issue_node_at(NodeId(1), "n1", &[host.to_owned()])
                .unwrap()
                .certificate_pem;
            assert_eq!(names_host(&pem, host), named.contains(&host), "{host}");
            assert!(names.is_node(&pem, NodeId(1)).unwrap(), "{host}");
        }
    }

    #[test]
    fn the_key_of_a_ca_cannot_vouch_for_another_site() {
        let authority = Authority::create("test").unwrap();
        let key = rcgen::KeyPair::from_pem(&authority.key_pem()).unwrap();
        let issuer = rcgen::Issuer::from_ca_cert_pem(authority.certificate_pem(), key).unwrap();
        for (host, is_valid) in [("localhost", true), ("bank.example", false), ("192.0.2.1", false)] {
            let params = rcgen::CertificateParams::new(["n1.node.isx.internal".to_owned(), host.to_owned()]).unwrap();
            let pem = params
                .signed_by(&rcgen::KeyPair::generate().unwrap(), &issuer)
                .unwrap()
                .pem();
            let names = PeerNames::new(authority.certificate_pem()).unwrap();
            assert_eq!(names.is_node(&pem, NodeId(1)).unwrap(), is_valid, "{host}");
        }
    }
}
