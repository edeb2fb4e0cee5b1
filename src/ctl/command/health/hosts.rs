//! Why a node cannot be reached, and what ends that. `health` and `why` share these diagnoses.
use crate::link::Cluster;
use crate::link::probe::Port;
use crate::render::shell::command;
use isx_protocol::id::NodeId;
use isx_protocol::waits::{Object, WaitCode};

/// Findings whose text starts with the id of a node, which may be another than the reporter. The most specific one comes first.
pub(crate) const CODES: [&str; 3] = ["DATA_MISSING", "ADDRESS_UNREACHABLE", "ADDRESS_CHANGED"];

pub(crate) struct Diagnosis {
    /// Continues the node's name.
    pub(crate) what: String,
    pub(crate) remedy: String,
}

/// What the nodes report about this one, with its code.
pub(crate) fn reported(cluster: &Cluster, node: NodeId) -> Option<(&'static str, Diagnosis)> {
    let name = cluster.node_name(node);
    let (code, what) = CODES.into_iter().find_map(|code| {
        let start = format!("{code} {node} ");
        let mut findings = cluster.answered.values().flat_map(|status| &status.findings);
        findings.find_map(|text| Some((code, text.strip_prefix(&start)?.to_owned())))
    })?;
    let remedy = match code {
        "DATA_MISSING" if cluster.answered.contains_key(&node) => return None,
        "DATA_MISSING" => replacement(cluster, &name),
        "ADDRESS_UNREACHABLE" => format!("correct node.advertise on {name} and restart it"),
        _ => "put the new addresses into bootstrap.nodes on every node and restart them".to_owned(),
    };
    Some((code, Diagnosis { what, remedy }))
}

/// What to do about a node whose data is lost.
pub(crate) fn replacement(cluster: &Cluster, name: &str) -> String {
    match cluster.in_order().iter().any(|shard| shard.tolerance() < 0) {
        true => "start the nodes that have their data; if they are no majority, use `isxctl recover`".to_owned(),
        false => command!("isxctl node add --replaces {}", name),
    }
}

/// For a node that has not answered isxctl.
pub(crate) fn silence(cluster: &Cluster, node: NodeId, why: &str) -> Diagnosis {
    let name = cluster.node_name(node);
    let mut peers = cluster.answered.values().flat_map(|status| &status.peers);
    let is_connected = peers.any(|peer| peer.node == node && peer.connected);
    let is_refused = cluster
        .waits()
        .any(|(_, wait)| wait.code == WaitCode::NodeRefused && wait.of == Object::Node(node));
    let findings = cluster.answered.values().flat_map(|status| &status.findings);
    let is_given_up = findings
        .filter(|text| text.starts_with("LOSS_ACCEPTED"))
        .any(|text| text.split([' ', ',']).any(|word| word == node.to_string()));
    let (cause, remedy) = match (reported(cluster, node), cluster.ports.get(&node)) {
        _ if is_given_up => ("", "isxctl health LOSS_ACCEPTED".to_owned()),
        (Some((_, diagnosis)), _) => ("", diagnosis.remedy),
        _ if is_refused => ("", replacement(cluster, &name)),
        _ if has_wrong_clock(why) => (
            "; that node takes a valid certificate for expired or not yet valid, so its clock is probably wrong",
            format!("set the clock of {name}"),
        ),
        _ if why.contains("certificate") && why.contains("expired") => ("", "isxctl cert issue-node --help".to_owned()),
        _ if why.contains("another node answers") => ("", "isxctl op list".to_owned()),
        (_, Some(Port::Closed) | None) => ("", format!("start isxd on {name}")),
        _ if is_connected => (
            "; other nodes are connected to it",
            format!("check the load of {name}, and allow UDP from this machine"),
        ),
        (_, Some(Port::Open)) => (
            "; its port is open, so isxd is suspended or hung, or a firewall drops UDP",
            format!("restart isxd on {name}"),
        ),
        (_, Some(Port::Unreachable)) => (
            "; its host is silent too",
            format!("check the host and network of {name}, then start isxd"),
        ),
    };
    Diagnosis {
        what: format!("does not answer: {why}{cause}"),
        remedy,
    }
}

/// Whether the node has rejected isxctl's certificate for its dates. Other nodes have accepted it, or there would be no diagnosis.
pub(crate) fn has_wrong_clock(why: &str) -> bool {
    why.contains("the node was shown an expired certificate")
}
