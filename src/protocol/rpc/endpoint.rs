//! Where a caller that has no map yet reaches a node: in contexts, join lines and on the command line.
use std::fmt;
use std::str::FromStr;

use crate::id::NodeId;
use crate::member::check_address;

/// `n1@host:port`, or `host:port` where any node of the cluster may answer.
///
/// A certificate proves a node's id for years, whether or not the node is still a member. A caller without a map cannot tell
/// a member from a node that has left, unless it is told which node it must find at an address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Endpoint {
    /// The node that must answer there, where that is known.
    pub node: Option<NodeId>,
    /// `host:port`.
    pub address: String,
}

/// Reads what a user has typed, by the rules for addresses of nodes.
impl FromStr for Endpoint {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let this = Self::from(text);
        check_address(&this.address)?;
        Ok(this)
    }
}

impl Endpoint {
    /// Where this node is reached, and no other.
    pub fn of(node: NodeId, address: &str) -> Self {
        Self {
            node: Some(node),
            address: address.to_owned(),
        }
    }
}

/// Text without a node's id before an `@` is an address, right or wrong: the lookup reports a wrong one.
impl From<&str> for Endpoint {
    fn from(text: &str) -> Self {
        let named = text.split_once('@').and_then(|(node, address)| {
            let node = node.starts_with('n').then(|| node.parse().ok())??;
            Some(Self::of(node, address))
        });
        named.unwrap_or_else(|| Self {
            node: None,
            address: text.to_owned(),
        })
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.node {
            Some(node) => write!(f, "{node}@{}", self.address),
            None => f.write_str(&self.address),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::member::ADDRESS_FORMS;

    #[test]
    fn an_endpoint_is_refused_where_an_address_is() {
        for &(address, is_reached, _) in ADDRESS_FORMS {
            let text = format!("n1@{address}");
            assert_eq!(text.parse::<Endpoint>().is_ok(), is_reached, "{text}");
        }
    }

    #[test]
    fn an_endpoint_names_its_node_or_none() {
        for (text, node, address) in [
            ("n1@10.0.0.1:7401", Some(NodeId(1)), "10.0.0.1:7401"),
            ("n12@[::1]:7401", Some(NodeId(12)), "[::1]:7401"),
            ("n1.example:7401", None, "n1.example:7401"),
            ("[::1]:7401", None, "[::1]:7401"),
            ("other@host:1", None, "other@host:1"),
            ("1@host:1", None, "1@host:1"),
            ("", None, ""),
        ] {
            let endpoint = Endpoint::from(text);
            assert_eq!((endpoint.node, &*endpoint.address), (node, address), "{text}");
            assert_eq!(endpoint.to_string(), text);
        }
    }
}
