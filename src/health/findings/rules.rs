//! Placement rules that the cluster cannot meet. Nodes that are merely down count as available: they have findings of their own.
use std::collections::BTreeSet;

use super::{Found, Severity};
use crate::Survey;
use crate::command;
use isx_protocol::id::DIRECTORY_SHARD;
use isx_protocol::operator::PlacementRule;
use isx_protocol::shard_map::ShardDescriptor;

pub struct Unmet<'a> {
    pub rule: &'a PlacementRule,
    /// Continues `rule NAME`.
    pub what: String,
    pub remedy: String,
}

/// The rules of these shards that cannot be met, each once.
pub fn unmet<'a>(cluster: &'a Survey, shards: impl Iterator<Item = &'a ShardDescriptor>) -> Vec<Unmet<'a>> {
    let nodes = Vec::from_iter(cluster.nodes.iter().filter(|node| node.stays()));
    let zones = BTreeSet::from_iter(nodes.iter().map(|node| &node.zone));
    let mut all: Vec<Unmet<'_>> = Vec::new();
    for shard in shards.filter(|shard| shard.id != DIRECTORY_SHARD) {
        let Some(rule) = cluster
            .policy
            .rule_of(shard)
            .filter(|rule| all.iter().all(|known| known.rule != *rule))
        else {
            continue;
        };
        let of_service = || {
            cluster
                .services
                .find(shard.range.service())
                .ok()
                .map(|service| service.replicas)
        };
        let mut reasons = Vec::new();
        if let Some(wanted) = rule.replicas.filter(|&wanted| wanted as usize > nodes.len()) {
            reasons.push(format!("it needs {wanted} nodes, and the cluster has {}", nodes.len()));
        }
        if rule.zones as usize > zones.len() {
            reasons.push(format!(
                "it needs {} zones, and the cluster has {}",
                rule.zones,
                zones.len()
            ));
        } else if let Some(replicas) = rule
            .replicas
            .or_else(of_service)
            .filter(|&replicas| replicas < rule.zones)
        {
            reasons.push(format!(
                "it needs {} zones with a replica count of {replicas}",
                rule.zones
            ));
        }
        if let Some(zone) = rule.leader_zone.as_ref().filter(|zone| !zones.contains(zone)) {
            reasons.push(format!("its leader zone {zone} has no node"));
        }
        if !reasons.is_empty() {
            all.push(Unmet {
                rule,
                what: format!("cannot be met: {}", reasons.join("; ")),
                remedy: command!("isxctl rule rm {}", rule.name),
            });
        }
    }
    all
}

pub(super) fn look(cluster: &Survey, found: &mut Found) {
    for Unmet { rule, what, remedy } in unmet(cluster, cluster.shards.values()) {
        found.add(
            "RULE_UNMET",
            Severity::Warn,
            None,
            format!("rule {} {what}", rule.name),
            remedy,
        );
    }
}
