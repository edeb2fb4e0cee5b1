//! In which order nodes can be restarted.
use std::collections::BTreeSet;

use crate::environment::{Ended, Environment};
use crate::error::CtlError;
use crate::exit;
use crate::link::Cluster;
use crate::render::table::Listing;
use isx_client::Client;
use isx_protocol::ask;
use isx_protocol::id::NodeId;

pub(crate) async fn restart_order(env: &Environment, cluster: &Cluster, client: &Client, max_parallel: u32) -> Ended {
    let batches = client.request(ask::restart_order(max_parallel)).await?;
    let names = |batch: &[NodeId]| batch.iter().map(|&node| cluster.node_name(node)).collect::<Vec<_>>();
    let zones = |batch: &[NodeId]| {
        let nodes = cluster.nodes.iter().filter(|info| batch.contains(&info.id));
        let zones: BTreeSet<&str> = nodes.map(|info| info.zone.as_str()).collect();
        zones.into_iter().collect::<Vec<_>>()
    };
    let listing = Listing::new("isx.node.restart-order/1")
        .column("BATCH", "batch", |(number, _): &(usize, Vec<NodeId>)| *number)
        .column("NODES", "nodes", |(_, batch)| (names(batch).join(","), names(batch)))
        .column("ZONES", "zones", |(_, batch)| (zones(batch).join(","), zones(batch)))
        .with((1..).zip(batches));
    let ended = env.print_listing(&listing)?;
    env.say("each batch once the one before is back and caught up: isxctl node ok-to-stop NODE...");
    Ok(ended)
}

/// Refuses to stop a node that would not start again.
pub(crate) fn check_configurations(cluster: &Cluster, stopped: &[NodeId]) -> Result<(), CtlError> {
    for &node in stopped {
        let mut findings = cluster
            .answered
            .get(&node)
            .into_iter()
            .flat_map(|status| &status.findings);
        let of_certificates = findings.find_map(|text| text.strip_prefix("CERTIFICATE_FILES "));
        if let Some(error) = cluster
            .last_error(node, isx_protocol::failures::LOAD_CONFIGURATION)
            .or(of_certificates)
        {
            let name = cluster.node_name(node);
            let text = format!("{name} can't be stopped now, because it would not start again: {error}");
            return Err(CtlError::new(exit::REFUSED, text)
                .next(format!("correct the files on {name}; `isxd check-config` tests them")));
        }
    }
    Ok(())
}

/// Refuses to stop nodes if a shard's other voters cannot reach each other, or have stalled disks. The directory knows only the links of each leader.
pub(super) fn check_links(cluster: &Cluster, stopped: &[NodeId]) -> Result<(), CtlError> {
    for shard in cluster.shards.values() {
        let voters = shard.replicas.iter().filter(|replica| replica.role.votes());
        let voters = BTreeSet::from_iter(voters.map(|replica| replica.node.host()));
        let stays = |node: &NodeId| !stopped.contains(node) && cluster.answered.contains_key(node);
        let remaining = Vec::from_iter(voters.iter().copied().filter(stays));
        let is_affected = stopped.iter().any(|node| voters.contains(node));
        let stalled = Vec::from_iter(remaining.iter().filter(|&&node| cluster.has_stalled_disk(node)));
        if let Some(&&node) = stalled.first()
            && is_affected
            && 2 * (remaining.len() - stalled.len()) <= voters.len()
        {
            let name = cluster.node_name(node);
            let text = format!(
                "these nodes can't be stopped now: {} would depend on {name}, whose disk takes seconds for a sync",
                shard.id
            );
            return Err(CtlError::new(exit::REFUSED, text).next("isxctl health"));
        }
        let cut_off = cluster.cut_off(remaining.clone());
        if let Some(&node) = cut_off.first()
            && is_affected
            && 2 * (remaining.len() - cut_off.len()) <= voters.len()
        {
            let text = format!(
                "these nodes can't be stopped now: {} would have no majority, because {} has a broken link to another of its voters",
                shard.id,
                cluster.node_name(node)
            );
            return Err(CtlError::new(exit::REFUSED, text).next("isxctl health"));
        }
    }
    Ok(())
}

#[test]
fn the_only_node_that_reaches_both_others_must_not_stop() {
    let cluster = crate::link::sample::cluster();
    let may_stop = |cluster: &Cluster| [1, 2, 3].map(|node| check_links(cluster, &[NodeId(node)]).is_ok());
    assert_eq!(may_stop(&cluster), [true; 3]);
    assert_eq!(may_stop(&cluster.cut(1, 3, 8_000)), [true, false, true]);
}

#[test]
fn no_majority_may_depend_on_a_stalled_disk() {
    let mut cluster = crate::link::sample::cluster();
    cluster.answered.get_mut(&NodeId(3)).unwrap().log_sync_us = 10_000_000;
    let may_stop = [1, 2, 3].map(|node| check_links(&cluster, &[NodeId(node)]).is_ok());
    assert_eq!(may_stop, [false, false, true]);
}
