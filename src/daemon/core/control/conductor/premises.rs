//! What a plan has assumed about everything but its shards, and which of its steps a later change invalidates.
use std::collections::{BTreeMap, BTreeSet};

use super::Seen;
use isx_protocol::id::{NodeId, ShardId};
use isx_protocol::op::Settings;
use isx_protocol::operator::Policy;
use isx_protocol::shard_map::{NodeInfo, ServiceInfo, ShardDescriptor};

#[derive(Debug, Default)]
pub(super) struct Premises {
    /// With whether each is up, and whether its disk is nearly full.
    nodes: BTreeMap<NodeId, (NodeInfo, bool, bool)>,
    pub services: BTreeMap<String, ServiceInfo>,
    /// Has only the rules and the marks.
    pub policy: Policy,
    settings: Settings,
}

/// What differs between two [`Premises`].
pub(super) struct Changes {
    pub hosts: BTreeSet<NodeId>,
    services: BTreeSet<String>,
    marks: BTreeSet<ShardId>,
}

impl Premises {
    pub(super) fn of(see: &Seen<'_>) -> Self {
        let map = &see.directory.map;
        let node = |info: &NodeInfo| {
            (
                info.id,
                (info.clone(), see.is_up(info.id), see.disk_of(info.id).is_short),
            )
        };
        Self {
            nodes: map.nodes.values().map(node).collect(),
            services: map.services.clone(),
            policy: Policy {
                rules: map.policy.rules.clone(),
                marks: map.policy.marks.clone(),
                ..Policy::default()
            },
            settings: see.directory.ledger.settings.clone(),
        }
    }

    /// `None` if a rule or a setting differs, which can invalidate any step.
    pub(super) fn changes_to(&self, later: &Self) -> Option<Changes> {
        (self.policy.rules == later.policy.rules && self.settings == later.settings).then(|| Changes {
            hosts: differing(&self.nodes, &later.nodes).map(|node| node.host()).collect(),
            services: differing(&self.services, &later.services).cloned().collect(),
            marks: differing(&self.policy.marks, &later.policy.marks).copied().collect(),
        })
    }
}

impl Changes {
    /// Whether the shard's marks or its service have changed.
    pub(super) fn concern(&self, shard: &ShardDescriptor) -> bool {
        self.marks.contains(&shard.id) || self.services.contains(shard.range.service())
    }
}

fn differing<'a, K: Ord, V: PartialEq>(a: &'a BTreeMap<K, V>, b: &'a BTreeMap<K, V>) -> impl Iterator<Item = &'a K> {
    // They are usually equal, which one pass shows.
    let keys = (a != b).then(|| a.keys().chain(b.keys())).into_iter().flatten();
    keys.filter(|key| a.get(key) != b.get(key))
}
