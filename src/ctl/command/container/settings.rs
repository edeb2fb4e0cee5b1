//! Reads a container's place in its cluster from the environment.
use std::net::SocketAddr;
use std::path::PathBuf;

use crate::dev::{FIRST_PORT, NewNode};
use crate::error::CtlError;
use crate::exit;
use isx_protocol::member::{ZONE, check_label, id_in, is_same_address, listen_for};

const GATEWAY_PORT_OFFSET: u16 = 1_000;

#[derive(Debug)]
pub(super) struct Settings {
    pub(super) own: NewNode,
    pub(super) listen: SocketAddr,
    pub(super) http: SocketAddr,
    /// Sorted by name, so that the order in ISX_PEERS does not change the nodes' ids.
    pub(super) founders: Vec<NewNode>,
    /// `None` in a development cluster.
    pub(super) secret: Option<PathBuf>,
}

impl Settings {
    pub(super) fn read(variable: impl Fn(&str) -> Option<String>) -> Result<Self, CtlError> {
        let invalid = |name: &str, why: String| CtlError::new(exit::INVALID, format!("{name}: {why}"));
        let name = variable("ISX_NODE_NAME");
        let (name, mut founders, secret) = match (variable("ISX_PEERS"), variable("ISX_SECRET")) {
            (None, Some(_)) => return Err(invalid("ISX_PEERS", "it is not set, but ISX_SECRET is".to_owned())),
            (None, None) => {
                let name = name.unwrap_or_else(|| "dev".to_owned());
                (name.clone(), vec![peer(&format!("{name}=localhost"))], None)
            }
            (Some(peers), secret) => (
                name.unwrap_or_else(|| first_label(&rustix::system::uname().nodename().to_string_lossy())),
                peers
                    .split([',', ' ', '\n'])
                    .filter(|text| !text.is_empty())
                    .map(peer)
                    .collect(),
                Some(secret.unwrap_or_else(|| "/run/secrets/isx".to_owned()).into()),
            ),
        };
        founders.sort_by(|a, b| a.name.cmp(&b.name));
        for founder in &founders {
            check(founder).map_err(|why| invalid("ISX_PEERS", why))?;
        }
        for (at, founder) in founders.iter().enumerate() {
            let is_same =
                |other: &&NewNode| other.name == founder.name || is_same_address(&other.address, &founder.address);
            if let Some(other) = founders[..at].iter().find(is_same) {
                let shared = if other.name == founder.name {
                    &founder.name
                } else {
                    &founder.address
                };
                return Err(invalid("ISX_PEERS", format!("it has `{shared}` twice")));
            }
        }
        if founders.is_empty() {
            return Err(invalid("ISX_PEERS", "it names no node".to_owned()));
        }
        let own = match founders.iter().find(|founder| founder.name == name) {
            Some(founder) => founder.clone(),
            // Without this, a container with a random host name would add a node at each start.
            None => {
                let missing = format!(
                    "it has no node `{name}`; set ISX_NODE_NAME, or ISX_NODE_ADVERTISE to join as a further node"
                );
                let address = variable("ISX_NODE_ADVERTISE").ok_or_else(|| invalid("ISX_PEERS", missing))?;
                let zone = variable("ISX_NODE_ZONE").unwrap_or_else(|| ZONE.to_owned());
                NewNode { name, address, zone }
            }
        };
        let listen = check(&own).map_err(|why| invalid("this node", why))?;
        let http = match variable("ISX_HTTP_LISTEN") {
            Some(text) => text
                .parse()
                .map_err(|_| invalid("ISX_HTTP_LISTEN", format!("`{text}` is not ADDRESS:PORT")))?,
            None => SocketAddr::new(listen.ip(), listen.port().saturating_add(GATEWAY_PORT_OFFSET)),
        };
        Ok(Self {
            own,
            listen,
            http,
            founders,
            secret,
        })
    }

    pub(super) fn is_development(&self) -> bool {
        self.secret.is_none()
    }

    pub(super) fn is_founder(&self) -> bool {
        self.founders.iter().any(|founder| founder.name == self.own.name)
    }

    pub(super) fn peers(&self) -> impl Iterator<Item = &NewNode> {
        self.founders.iter().filter(|founder| founder.name != self.own.name)
    }

    /// The gateway as seen from inside the container, or through a published port of the same number.
    pub(super) fn local_url(&self) -> String {
        match self.http.ip().is_unspecified() {
            true => format!("https://localhost:{}", self.http.port()),
            false => format!("https://{}", self.http),
        }
    }
}

/// Completes `[NAME=]HOST[:PORT][@ZONE]`.
fn peer(text: &str) -> NewNode {
    let (place, zone) = text.split_once('@').unwrap_or((text, ZONE));
    let (name, address) = match place.split_once('=') {
        Some((name, address)) => (name.to_owned(), address),
        None => (first_label(place), place),
    };
    let address = match address.contains(':') && !address.ends_with(']') {
        true => address.to_owned(),
        false => format!("{address}:{FIRST_PORT}"),
    };
    NewNode {
        name,
        address,
        zone: zone.to_owned(),
    }
}

fn first_label(host: &str) -> String {
    host.split(['.', ':']).next().unwrap_or_default().to_ascii_lowercase()
}

fn check(node: &NewNode) -> Result<SocketAddr, String> {
    let name = &node.name;
    if name.bytes().all(|byte| byte.is_ascii_digit()) {
        return Err(format!("the node at {0} needs a name: NAME={0}", node.address));
    }
    if id_in(name).is_some() {
        return Err(format!(
            "`{name}` is a node id, which a node with a new volume cannot keep; use a name such as isx-a"
        ));
    }
    check_label(name)
        .and(check_label(&node.zone))
        .and(listen_for(&node.address))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(variables: &[(&str, &str)]) -> Result<Settings, String> {
        let variable = |name: &str| {
            variables
                .iter()
                .find(|pair| pair.0 == name)
                .map(|pair| pair.1.to_owned())
        };
        Settings::read(variable).map_err(|error| error.message)
    }

    #[test]
    fn two_spellings_of_one_address_are_refused() {
        let error = read(&[("ISX_PEERS", "a=db.example.org,b=DB.example.org.:7401")]).unwrap_err();
        assert!(error.ends_with("twice"), "{error}");
    }

    #[test]
    fn peers_get_default_names_and_ports() {
        let peers = "isx-b.db.example.org@z2, a=10.0.0.1:7500,c=[fd00::1]";
        let settings = read(&[("ISX_PEERS", peers), ("ISX_NODE_NAME", "isx-b")]).unwrap();
        let founders = settings
            .founders
            .iter()
            .map(|node| format!("{}={}@{}", node.name, node.address, node.zone));
        assert_eq!(
            Vec::from_iter(founders),
            [
                "a=10.0.0.1:7500@default",
                "c=[fd00::1]:7401@default",
                "isx-b=isx-b.db.example.org:7401@z2"
            ]
        );
        assert_eq!(settings.local_url(), "https://localhost:8401");
        assert!(read(&[]).unwrap().is_development());
    }

    #[test]
    fn mistakes_are_named() {
        for (peers, name, expected) in [
            ("n1,n2,n3", "n1", "is a node id"),
            ("10.0.0.1", "a", "needs a name"),
            ("a,b,c", "3f2a9c", "has no node `3f2a9c`"),
            (",", "a", "names no node"),
            ("a=10.0.0.1,b=10.0.0.1", "a", "`10.0.0.1:7401` twice"),
            ("a=10.0.0.1,a=10.0.0.2", "a", "`a` twice"),
        ] {
            let error = read(&[("ISX_PEERS", peers), ("ISX_NODE_NAME", name)]).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
        assert!(read(&[("ISX_SECRET", "/secret")]).unwrap_err().contains("not set"));
    }
}
