//! Warnings about a change: what the cluster loses with a node, and which shards ignore a new number of replicas.
use isx_protocol::id::NodeId;
use isx_protocol::op::Goal;
use isx_protocol::shard_map::MapView;

/// Warnings for the permanent removal of a node.
pub(crate) fn of_node(map: &MapView, node: NodeId) -> Vec<String> {
    let Some(leaving) = map.nodes.iter().find(|known| known.id == node) else {
        return Vec::new();
    };
    let others = || {
        map.nodes
            .iter()
            .filter(|other| other.id != node && other.membership == isx_protocol::shard_map::Membership::Active)
    };
    let (name, mut warnings) = (&leaving.name, Vec::new());
    let left = match Vec::from_iter(others().filter(|other| other.signs && !other.is_given_up()))[..] {
        [] => Some("no node".to_owned()),
        [only] => Some(format!("only {}", only.name)),
        _ => None,
    };
    if let Some(left) = left.filter(|_| leaving.signs) {
        warnings.push(format!(
            "{name} holds the CA key: without it, {left} can sign joins and renewals; see `isxctl health SIGNERS_FEW`"
        ));
    }
    if others().all(|other| other.zone != leaving.zone) {
        let rules = map
            .policy
            .rules
            .values()
            .filter(|rule| rule.leader_zone.as_ref() == Some(&leaving.zone));
        warnings.extend(rules.map(|rule| {
            format!(
                "{name} is the last node of zone {}, where rule {} places leaders",
                leaving.zone, rule.name
            )
        }));
    }
    warnings
}

pub(super) fn of_goal(map: &MapView, goal: &Goal) -> Vec<String> {
    match goal {
        Goal::Leave { node } | Goal::Replace { old: node, .. } => of_node(map, *node),
        _ => Vec::new(),
    }
}

/// A warning if a rule, or a shard's own setting, overrides this number of replicas for some of a service's shards.
pub(crate) fn overridden_replicas(map: &MapView, service: &str, replicas: u32) -> Option<String> {
    let shards = || map.shards.iter().filter(|shard| shard.range.service() == service);
    let overridden = shards()
        .filter(|shard| map.policy.replicas_of(shard).is_some_and(|own| own != replicas))
        .count();
    (overridden > 0).then(|| {
        format!(
            "warning: a rule or a shard's own setting overrides this number of replicas for {overridden} of {} shards of {service}; \
             see `isxctl rule list` and `isxctl shard list`",
            shards().count()
        )
    })
}
