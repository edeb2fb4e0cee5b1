//! Faults of the paths between nodes, and between this machine and the nodes.
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use super::hosts::{self, Diagnosis};
use super::{Found, Severity, nodes};
use crate::Survey;
use crate::text::span;
use isx_protocol::failures::connect_to;
use isx_protocol::id::NodeId;
use isx_protocol::observation::{Observation, Reach};
use isx_protocol::waits::some_of;

/// So many silences of a running node are no accident.
const FLAPS: usize = 3;
/// A silence that ends so soon after a node's start was its restart. Unit: ms.
const START_MS: u64 = 10_000;

pub(super) const SMALL_MTU: &str = "the path drops datagrams of 1,200 bytes, and passes small ones";

pub(super) fn raise_mtu(name: &str) -> String {
    format!("raise the MTU of the network of {name} to at least 1,280")
}

/// The host of an address, unless it is an IP address.
pub(super) fn host_name(address: &str) -> Option<&str> {
    let (host, _) = address.rsplit_once(':')?;
    address.parse::<SocketAddr>().is_err().then_some(host)
}

/// The faulty paths that are put down to this node, each with its figure. A path counts for the end that has more faulty paths.
fn blamed(
    cluster: &Survey,
    node: NodeId,
    faulty: impl Fn(Observation) -> Option<(NodeId, u64)>,
) -> BTreeMap<NodeId, u64> {
    blame(
        node,
        cluster
            .observations()
            .filter_map(|(from, seen)| Some((from, faulty(seen)?))),
    )
}

fn blame(node: NodeId, faulty: impl Iterator<Item = (NodeId, (NodeId, u64))>) -> BTreeMap<NodeId, u64> {
    let mut paths: BTreeMap<NodeId, BTreeMap<NodeId, u64>> = BTreeMap::new();
    for (from, (to, figure)) in faulty {
        for (one, other) in [(from, to), (to, from)] {
            let worst = paths.entry(one).or_default().entry(other).or_default();
            *worst = figure.max(*worst);
        }
    }
    let rank = |node: NodeId| (paths.get(&node).map_or(0, BTreeMap::len), node);
    let mut own = paths.get(&node).cloned().unwrap_or_default();
    own.retain(|&other, _| rank(node) > rank(other));
    own
}

/// A fault of the paths between this node and its peers, with its code.
pub(super) fn between_nodes(cluster: &Survey, node: NodeId) -> Option<(&'static str, Diagnosis)> {
    let name = cluster.node_name(node);
    let names = |paths: &BTreeMap<NodeId, u64>| some_of(paths.keys().map(|&other| cluster.node_name(other)));
    let narrow = blamed(cluster, node, |seen| match seen {
        Observation::PeerProbed {
            node,
            reach: Reach::OnlySmall,
        } => Some((node, 0)),
        _ => None,
    });
    if !narrow.is_empty() {
        let what = format!("cannot exchange messages with {}: {SMALL_MTU}", names(&narrow));
        return Some((
            "PATH_MTU",
            Diagnosis {
                what,
                remedy: raise_mtu(&name),
            },
        ));
    }
    let lossy = blamed(cluster, node, |seen| match seen {
        Observation::PacketLoss { node, percent } => Some((node, percent)),
        _ => None,
    });
    let what = format!(
        "loses up to {} % of the packets to and from {}",
        lossy.values().max()?,
        names(&lossy)
    );
    let remedy = format!(
        "repair the network of {name}; `ip -s link` and `netstat -su` show drops, and `ping -M do -s 1400` a small MTU"
    );
    Some(("PACKET_LOSS", Diagnosis { what, remedy }))
}

/// For a node whose round trips have become much longer. A stall of either end explains that better.
pub(super) fn congested(cluster: &Survey, node: NodeId) -> Option<(&'static str, Severity, Diagnosis)> {
    let is_stalled = |node| {
        cluster
            .observations()
            .any(|(of, seen)| of == node && matches!(seen, Observation::Stalled { .. }))
    };
    let mut paths = blamed(cluster, node, |seen| match seen {
        Observation::Delayed { node, by_ms } => Some((node, by_ms)),
        _ => None,
    });
    paths.retain(|&other, _| !is_stalled(node) && !is_stalled(other));
    let what = format!(
        "has round trips to {} that take up to {} longer than before",
        some_of(paths.keys().map(|&other| cluster.node_name(other))),
        span(*paths.values().max()?)
    );
    let remedy = format!("find what congests the network of {}", cluster.node_name(node));
    Some(("LINK_SLOW", Severity::Warn, Diagnosis { what, remedy }))
}

/// For a node that has fallen silent and returned several times, without a restart.
pub(super) fn flapping(cluster: &Survey, node: NodeId) -> Option<(&'static str, Severity, Diagnosis)> {
    let ran_ms = |node| cluster.answered.get(&node).map_or(u64::MAX, |status| status.uptime_ms);
    let mut silences: BTreeMap<(NodeId, NodeId), Vec<u64>> = BTreeMap::new();
    for (from, seen) in cluster.observations() {
        if let Observation::WasSilent { node: to, ago_ms } = seen
            && ago_ms + START_MS < ran_ms(from).min(ran_ms(to))
        {
            silences.entry((from, to)).or_default().push(ago_ms);
        }
    }
    silences.retain(|_, ages| ages.len() >= FLAPS);
    let paths = blame(
        node,
        silences
            .iter()
            .map(|(&(from, to), ages)| (from, (to, ages.len() as u64))),
    );
    let own = silences.iter().filter(|((from, to), _)| [*from, *to].contains(&node));
    let (name, ago_ms) = (cluster.node_name(node), *own.flat_map(|(_, ages)| ages).min()?);
    let what = format!(
        "lost contact with {} at least {} times in ten minutes, last {} ago",
        some_of(paths.keys().map(|&other| cluster.node_name(other))),
        paths.values().max()?,
        span(ago_ms)
    );
    let remedy = format!(
        "repair the network of {name}, or find what suspends it; `ip -s link` and `dmesg` show a link that flaps"
    );
    Some(("LINK_FLAPS", nodes::severity_after(ago_ms), Diagnosis { what, remedy }))
}

/// Whether two running nodes do not hear each other, and no fault of either explains that.
pub(super) fn is_broken(cluster: &Survey, one: NodeId, other: NodeId) -> bool {
    cluster.is_link_down(one, other)
        && [one, other]
            .iter()
            .all(|&node| hosts::reported(cluster, node).is_none())
}

/// One finding for each node whose absence would leave no broken link.
pub(super) fn links(cluster: &Survey, found: &mut Found) {
    let mut rest = Vec::from_iter(cluster.answered.keys().copied());
    for node in isx_protocol::links::cut_off(rest.clone(), |one, other| is_broken(cluster, one, other)) {
        rest.retain(|&other| other != node);
        let lost = || rest.iter().copied().filter(|&other| is_broken(cluster, node, other));
        let (name, others) = (
            cluster.node_name(node),
            some_of(lost().map(|other| cluster.node_name(other))),
        );
        let error = lost().find_map(|other| {
            let own = cluster.last_error(node, &connect_to(other));
            own.or(cluster.last_error(other, &connect_to(node)))
        });
        let error = error
            .map(|error| format!("; the last attempt failed: {error}"))
            .unwrap_or_default();
        found.add(
            "LINK_DOWN",
            Severity::Warn,
            lost()
                .filter_map(|other| cluster.unheard_ms(node, other).max(cluster.unheard_ms(other, node)))
                .max(),
            format!("{name} has no connection to {others}{error}"),
            format!("allow UDP between {name} and {others}"),
        );
    }
}

/// For a node that answers its peers, but not this machine.
pub(super) fn from_this_machine(cluster: &Survey, node: NodeId) -> Option<Diagnosis> {
    let (relay, name) = (cluster.relayed.get(&node)?, cluster.node_name(node));
    let address = &cluster.nodes.iter().find(|info| info.id == node)?.address;
    let is_other = relay.why.contains("another ");
    let (cause, remedy) = match (cluster.ports.get(&node), host_name(address)) {
        (Some(Reach::OnlySmall), _) => (SMALL_MTU.to_owned(), raise_mtu("this machine")),
        (Some(Reach::Unresolved), Some(host)) => (format!("{host} does not resolve here"), dns_remedy(host)),
        (reach, Some(host)) if is_other || reach == Some(&Reach::Closed) => {
            (format!("{host} leads to another host"), dns_remedy(host))
        }
        (Some(Reach::Answers), _) if !is_other => (
            format!("it answers probes, so it is busy or packets are lost ({})", relay.why),
            format!("check the load of {name} and the network of this machine"),
        ),
        (_, host) => (
            relay.why.clone(),
            format!(
                "allow UDP from this machine to {address}{}",
                host.map_or("", |_| ", and check that name's DNS record")
            ),
        ),
    };
    let what = format!(
        "answers through {}, but not this machine: {cause}",
        cluster.node_name(relay.via)
    );
    Some(Diagnosis { what, remedy })
}

pub(super) fn dns_remedy(host: &str) -> String {
    format!("correct the DNS record of {host}")
}

/// What this machine and the peers find at the address of a node.
pub(super) fn probes(cluster: &Survey, node: NodeId) -> Vec<Reach> {
    let of_peers = cluster.observations().filter_map(|(_, seen)| match seen {
        Observation::PeerProbed { node: probed, reach } if probed == node => Some(reach),
        _ => None,
    });
    of_peers.chain(cluster.ports.get(&node).copied()).collect()
}

/// The peers that cannot resolve the name of this node.
pub(super) fn unresolved_on(cluster: &Survey, node: NodeId) -> BTreeSet<String> {
    let unresolved = Observation::PeerProbed {
        node,
        reach: Reach::Unresolved,
    };
    let peers = cluster.observations().filter(|(_, seen)| *seen == unresolved);
    peers.map(|(peer, _)| cluster.node_name(peer)).collect()
}
