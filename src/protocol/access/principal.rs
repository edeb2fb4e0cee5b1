//! Who asks: a name and a role, as the caller's certificate says, and from where.
use std::fmt;

use serde::{Deserialize, Serialize};

/// Who asks, proven by certificate.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Principal {
    /// The name in the certificate.
    pub name: String,
    /// What it may do.
    pub role: Role,
    /// Where it asks from, as the node that it asked saw it; `None` for a node itself.
    pub from: Option<CallerAddress>,
}

impl Principal {
    /// A node that asks something for itself.
    pub fn isx() -> Self {
        Self {
            name: "isx".to_owned(),
            role: Role::Node,
            from: None,
        }
    }
}

/// What a caller may do; each includes those before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// No certificate: may only ask to join, with a token.
    Nobody,
    /// Reads.
    Viewer,
    /// Writes entities.
    Writer,
    /// Changes the cluster.
    Admin,
    /// A node of the cluster.
    Node,
}

impl Role {
    /// All roles, the least first.
    pub const ALL: [Role; 5] = [Role::Nobody, Role::Viewer, Role::Writer, Role::Admin, Role::Node];
}

/// An address and port, as 16 bytes of IPv6 (IPv4 in its mapped form).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct CallerAddress([u8; 16], u16);

impl CallerAddress {
    /// From the octets of an IPv6 address (an IPv4 address in its mapped form) and a port.
    pub fn new(octets: [u8; 16], port: u16) -> Self {
        Self(octets, port)
    }

    /// The address without its port.
    pub fn ip(self) -> [u8; 16] {
        self.0
    }
}

impl fmt::Display for CallerAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (octets, port) = (&self.0, self.1);
        let text = match octets {
            [0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0xff, 0xff, a, b, c, d] => format!("{a}.{b}.{c}.{d}:{port}"),
            _ => {
                let parts = octets
                    .chunks(2)
                    .map(|pair| format!("{:x}", u16::from_be_bytes([pair[0], pair[1]])));
                format!("[{}]:{port}", parts.collect::<Vec<_>>().join(":"))
            }
        };
        f.pad(&text)
    }
}
