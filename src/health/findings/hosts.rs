//! Why a node cannot be reached, and what ends that. `health` and `why` share these diagnoses.
use super::network::{self, SMALL_MTU, dns_remedy, host_name, raise_mtu};
use crate::Survey;
use crate::command;
use crate::text::span;
use isx_protocol::id::NodeId;
use isx_protocol::member::{is_loopback, is_same_address};
use isx_protocol::observation::{ASKED_TO_STOP, Observation, Reach};
use isx_protocol::shard_map::{Membership, NodeInfo};
use isx_protocol::waits::{Object, WaitCode, some_of};

/// The codes of [`reported`], the most specific one first. The text of a node's finding with one of them starts with the id of the node
/// that it is about.
pub const CODES: [&str; 5] = [
    "DATA_MISSING",
    "ADDRESS_UNREACHABLE",
    "ADDRESS_CHANGED",
    "PATH_MTU",
    "PACKET_LOSS",
];

pub struct Diagnosis {
    /// Continues the node's name.
    pub what: String,
    pub remedy: String,
}

fn finding_about(cluster: &Survey, code: &str, node: NodeId) -> Option<String> {
    let start = format!("{code} {node} ");
    let mut findings = cluster.answered.values().flat_map(|status| &status.findings);
    findings.find_map(|text| Some(text.strip_prefix(&start)?.to_owned()))
}

/// What the nodes report about this one, with its code.
pub fn reported(cluster: &Survey, node: NodeId) -> Option<(&'static str, Diagnosis)> {
    let name = cluster.node_name(node);
    let Some((code, what)) = CODES
        .into_iter()
        .find_map(|code| Some((code, finding_about(cluster, code, node)?)))
    else {
        return network::between_nodes(cluster, node);
    };
    let remedy = match code {
        "DATA_MISSING" if cluster.answered.contains_key(&node) => return None,
        "DATA_MISSING" => match replacement(cluster, &name) {
            replace if replace.contains("--replaces") => {
                format!("mount the volume of {name} and start isxd; only if its data is lost, use `{replace}`")
            }
            other => other,
        },
        "ADDRESS_UNREACHABLE" => match what.rsplit(' ').next().and_then(host_name) {
            Some(host) => format!(
                "{}, or correct node.advertise on {name} and restart it",
                dns_remedy(host)
            ),
            None => format!("correct node.advertise on {name} and restart it"),
        },
        _ => "put the new addresses into bootstrap.nodes on every node and restart them".to_owned(),
    };
    Some((code, Diagnosis { what, remedy }))
}

fn is_refused(cluster: &Survey, node: NodeId) -> bool {
    let mut waits = cluster.waits();
    waits.any(|(_, wait)| wait.code == WaitCode::NodeRefused && wait.of == Object::Node(node))
}

fn is_given_up(cluster: &Survey, node: NodeId) -> bool {
    let mut nodes = cluster.nodes.iter();
    nodes.any(|info| info.id == node && info.is_given_up())
}

/// Whether the node itself has shown that it lacks its data, or an operator has given it up. Silence shows neither.
fn has_lost_data(cluster: &Survey, node: NodeId) -> bool {
    is_given_up(cluster, node) || is_refused(cluster, node) || finding_about(cluster, "DATA_MISSING", node).is_some()
}

/// What to do about a node whose data is lost.
pub fn replacement(cluster: &Survey, name: &str) -> String {
    let old = cluster.nodes.iter().find(|node| node.name == name);
    match old.and_then(|old| successor(cluster, old)) {
        _ if cluster.in_order().iter().any(|shard| shard.tolerance() < 0) => restore_quorum(cluster),
        Some(new) => next_for_newcomer(new),
        None => command!("isxctl node add --replaces {}", name),
    }
}

/// Names `isxctl recover` only if the nodes that have shown lost data leave some shard without a majority.
pub fn restore_quorum(cluster: &Survey) -> String {
    let lost = Vec::from_iter(cluster.silent.keys().filter(|&&node| has_lost_data(cluster, node)));
    let is_beyond_repair = cluster.shards.values().any(|shard| {
        let voters = || shard.replicas.iter().filter(|replica| replica.role.votes());
        let lost = voters().filter(|voter| lost.contains(&&voter.node)).count();
        lost > 0 && 2 * lost >= voters().count()
    });
    let has_lost_lane = cluster.answered.values().any(|status| status.has_lost_lane());
    match is_beyond_repair {
        false if has_lost_lane && cluster.silent.is_empty() => {
            "put the lost lane's files back and restart its node; only if they are gone, use `isxctl recover`"
                .to_owned()
        }
        true if lost.iter().all(|&&node| is_given_up(cluster, node)) => "finish `isxctl recover run`".to_owned(),
        true => "mount the missing volumes and start their nodes; only if those disks are lost, use `isxctl recover`"
            .to_owned(),
        false if cluster.silent.keys().all(|node| lost.contains(&node)) => {
            "repair the network between the nodes; `isxctl health` names the broken links".to_owned()
        }
        false => format!(
            "start or reconnect {}",
            some_of(
                cluster
                    .silent
                    .keys()
                    .filter(|node| !lost.contains(node))
                    .map(|&node| cluster.node_name(node))
            )
        ),
    }
}

/// Whether a host has been admitted or waits for that, and has never run as a member.
pub(super) fn is_newcomer(node: &NodeInfo) -> bool {
    matches!(node.membership, Membership::Pending | Membership::Joining) && node.store_id == 0
}

/// The newcomer that has taken this node's address.
fn successor<'c>(cluster: &'c Survey, old: &NodeInfo) -> Option<&'c NodeInfo> {
    let mut others = cluster.nodes.iter().filter(|new| new.id != old.id && is_newcomer(new));
    others.find(|new| is_same_address(&new.address, &old.address))
}

pub(super) fn next_for_newcomer(node: &NodeInfo) -> String {
    match node.membership {
        Membership::Pending => command!("isxctl node approve {}", node.name),
        _ => format!("start isxd on {}", node.name),
    }
}

/// For a node that has joined, and has never run as a member.
pub(super) fn of_newcomer(cluster: &Survey, node: &NodeInfo) -> Diagnosis {
    let (cause, remedy) = match network::probes(cluster, node.id).contains(&Reach::HostOnly) {
        true => (String::new(), next_for_newcomer(node)),
        false => by_probes(cluster, node),
    };
    stopped(cluster, node).unwrap_or(Diagnosis {
        what: format!("has joined, but has never connected{cause}"),
        remedy,
    })
}

/// The latest reason that a peer has heard from this node, and its age.
fn last_words(cluster: &Survey, node: NodeId) -> Option<(u64, String)> {
    let heard = cluster.observations().filter_map(|(_, seen)| match seen {
        Observation::PeerStopped {
            node: stopped,
            why,
            ago_ms,
        } if stopped == node => Some((ago_ms, why)),
        _ => None,
    });
    heard.min()
}

/// Whether the node's own words or its host show that it does not run. Otherwise it may be serving beyond a partition.
pub(super) fn is_known_to_be_down(cluster: &Survey, node: NodeId) -> bool {
    last_words(cluster, node).is_some()
        || has_lost_data(cluster, node)
        || network::probes(cluster, node).contains(&Reach::Closed)
}

/// For a node that has answered neither isxctl nor, through it, a peer.
pub fn silence(cluster: &Survey, node: NodeId, why: &str) -> Diagnosis {
    let name = cluster.node_name(node);
    let info = cluster.nodes.iter().find(|info| info.id == node);
    let findings = cluster.answered.values().flat_map(|status| &status.findings);
    let is_loss_accepted = findings
        .filter(|text| text.starts_with("LOSS_ACCEPTED"))
        .any(|text| text.split([' ', ',']).any(|word| word == node.to_string()));
    let plain = |remedy: String| (String::new(), remedy);
    let (cause, remedy) = match (reported(cluster, node), info) {
        _ if is_loss_accepted => plain("isxctl health LOSS_ACCEPTED".to_owned()),
        (_, Some(old)) if let Some(new) = successor(cluster, old) => (
            format!("; {} has joined in its place", new.name),
            next_for_newcomer(new),
        ),
        _ if is_given_up(cluster, node) => (
            "; it was given up, and the cluster refuses its data".to_owned(),
            replacement(cluster, &name),
        ),
        _ if cluster.waiting_containers.contains(&node) => (
            "; a container that has not started isxd answers at its address".to_owned(),
            format!("read the log of {name}; if its volume is empty and the old one exists, mount the old one"),
        ),
        (Some((_, diagnosis)), _) => plain(diagnosis.remedy),
        _ if is_refused(cluster, node) => plain(replacement(cluster, &name)),
        _ if has_wrong_clock(why) => (
            "; that node takes a valid certificate for expired or not yet valid, so its clock is probably wrong"
                .to_owned(),
            format!("set the clock of {name}"),
        ),
        _ if why.contains("certificate") && why.contains("expired") => {
            plain("isxctl cert issue-node --help".to_owned())
        }
        (_, Some(info)) if let Some(remedy) = other_occupant(cluster, info, why) => plain(remedy),
        (_, Some(info)) => match stopped(cluster, info) {
            Some(diagnosis) => return diagnosis,
            None => by_probes(cluster, info),
        },
        (_, None) => plain(format!("start isxd on {name}")),
    };
    Diagnosis {
        what: format!("does not answer: {why}{cause}"),
        remedy,
    }
}

/// The remedy, if another process answers at the node's address.
fn other_occupant(cluster: &Survey, node: &NodeInfo, why: &str) -> Option<String> {
    let NodeInfo { name, address, .. } = node;
    let is_foreign = ["another authority", "another cluster", "BadSignature"]
        .iter()
        .any(|sign| why.contains(sign));
    let has_successor = cluster
        .member_nodes()
        .any(|new| new.id != node.id && is_same_address(&new.address, address));
    let remedy = match why.contains("another node answers") {
        true if has_successor => return Some("isxctl op list".to_owned()),
        true => format!("give the node at {address} another address, and start isxd on {name}"),
        false if is_foreign => format!("stop the isxd of the other cluster at {address}, and start isxd on {name}"),
        false => return None,
    };
    Some(match host_name(address) {
        Some(host) => format!("{}, or {remedy}", dns_remedy(host)),
        None => remedy,
    })
}

/// For a node that has said why it stopped, unless it has been started since.
fn stopped(cluster: &Survey, node: &NodeInfo) -> Option<Diagnosis> {
    let is_running = matches!(cluster.ports.get(&node.id), Some(Reach::Answers | Reach::OnlySmall));
    let (ago_ms, why) = last_words(cluster, node.id).filter(|_| !is_running)?;
    Some(Diagnosis {
        remedy: match why == ASKED_TO_STOP {
            true => format!("start isxd on {}", node.name),
            false => format!("correct that on {}, and start isxd", node.name),
        },
        what: format!("stopped {} ago: {why}", span(ago_ms)),
    })
}

/// Whether a peer has just heard from a node that is silent to this machine.
fn is_heard(cluster: &Survey, node: NodeId) -> bool {
    let mut peers = cluster.answered.values().flat_map(|status| &status.peers);
    let is_recent = peers.any(|peer| peer.node == node && peer.heard_ms_ago.is_some_and(|ms| ms < 1_000));
    is_recent && cluster.ports.get(&node) == Some(&Reach::Silent)
}

fn by_probes(cluster: &Survey, node: &NodeInfo) -> (String, String) {
    let (NodeInfo { name, address, .. }, probes) = (node, network::probes(cluster, node.id));
    let (start, host) = (format!("start isxd on {name}"), host_name(address));
    let unresolved = network::unresolved_on(cluster, node.id);
    let is_dialling = cluster
        .observations()
        .any(|(_, seen)| seen == Observation::PeerDials { node: node.id });
    let (cause, remedy) = match host {
        _ if probes.contains(&Reach::OnlySmall) => (SMALL_MTU.to_owned(), raise_mtu(name)),
        _ if is_heard(cluster, node.id) => (
            "its peers have heard it within the last second, so it has only just failed, or its link is congested".to_owned(),
            format!("check the load and the network of {name}"),
        ),
        // A peer's probe may be seconds old.
        _ if cluster.ports.get(&node.id) == Some(&Reach::Answers) => (
            "its port answers probes, so it is overloaded or its packets are lost".to_owned(),
            format!("check the load and the network of {name}"),
        ),
        _ if is_dialling && probes.contains(&Reach::Closed) => (
            "it runs and dials its peers, but packets to its address reach a host without isxd, so another host probably has its IP address".to_owned(),
            format!("find the other host at {address} with `arping`, or the firewall rule that rejects UDP to it"),
        ),
        _ if is_dialling && !probes.contains(&Reach::Answers) => (
            "it runs and dials its peers, but no packet reaches it".to_owned(),
            format!("allow UDP to {address}, and check that no other host has that address"),
        ),
_ if probes.contains(&Reach::Closed) => (
            "no process has its port".to_owned(),
            host.map_or(start.clone(), |host| format!("{start}; if it runs, {}", dns_remedy(host))),
        ),
        Some(host) if probes.contains(&Reach::Unresolved) => (
            match unresolved.is_empty() {
                true => format!("{host} does not resolve here"),
                false => format!("{host} does not resolve on {}", some_of(unresolved)),
            },
            format!("{start}, or {}", dns_remedy(host)),
        ),
        _ if probes.is_empty() => return (String::new(), start),
        _ if probes.contains(&Reach::HostOnly) && is_loopback(address) => (
            "its port is open, so isxd is suspended or hung, or a firewall drops UDP".to_owned(),
            format!("restart isxd on {name}"),
        ),
        _ if node.store_id == 0 && probes.contains(&Reach::HostOnly) => ("it has never connected".to_owned(), start),
        _ if probes.contains(&Reach::HostOnly) => (
            "its host answers, but its UDP port is silent: isxd may be stopped or suspended, or a firewall may drop UDP".to_owned(),
            format!("allow UDP to {address}, and restart isxd on {name} if that does not help"),
        ),
        _ => (
            "its host is silent too, so it is down or cut off".to_owned(),
            format!("check the host and network of {name}, then start isxd"),
        ),
    };
    (format!("; {cause}"), remedy)
}

/// Whether the node has rejected isxctl's certificate for its dates. Other nodes have accepted it, or there would be no diagnosis.
pub fn has_wrong_clock(why: &str) -> bool {
    why.contains("the node was shown an expired certificate")
}
