//! The cluster as the planner is told of it.
use std::collections::BTreeSet;

use super::{Conductor, DOWN_AFTER, Seen};
use isx_placement::plan::Goals;
use isx_placement::rulebook::Rulebook;
use isx_placement::view::{ClusterView, Health, NodeView, ReplicaView, ShardView};
use isx_protocol::id::{NodeId, ReplicaId, ShardId};
use isx_protocol::op::{Goal, Intent, Settings};
use isx_protocol::operator::Policy;
use isx_protocol::shard_map::{Membership, NodeInfo, ShardDescriptor};
use isx_state::time::{Span, Time};

/// What a view is made with instead of what is so.
#[derive(Default)]
pub(super) struct Assumed<'a> {
    /// A node that the question is about.
    pub emptied: Option<NodeId>,
    /// What operators laid down.
    pub policy: Option<&'a Policy>,
    /// A service and the copies of its shards.
    pub replicas: Option<(&'a str, u32)>,
    /// Quarantined voters count where a majority needs them. That holds for a repair, but not for stopping a node.
    pub plans_repairs: bool,
}

impl Conductor {
    /// Whether what a node holds is made again elsewhere: it is no member, or has been silent for long enough.
    pub(super) fn is_lost(&self, see: &Seen<'_>, node: NodeId) -> bool {
        let Some(info) = see.directory.map.nodes.get(&node) else {
            return true;
        };
        let heard = see.heard(node).or(self.since);
        let silent = heard.map_or(Span(0), |heard| see.now().since(heard));
        info.membership == Membership::Gone
            || info.is_given_up()
            || (node != see.config.node
                && info.overlay.maintenance_until_ms <= see.clock.wall_ms
                && silent.as_millis() >= see.directory.ledger.settings.heal_after_ms)
    }

    /// Whether a node is down and was told to leave. The planner then gives it no time to return.
    pub(super) fn is_abandoned(&self, see: &Seen<'_>, node: NodeId) -> bool {
        let info = see.directory.map.nodes.get(&node);
        info.is_some_and(|info| self.view_node(see, info).is_lost(&see.directory.ledger.settings))
    }

    /// The cluster as this node sees it; `emptied` is a node that the question is about.
    pub(super) fn cluster_view(&self, see: &Seen<'_>, emptied: Option<NodeId>) -> ClusterView {
        let assumed = Assumed {
            emptied,
            ..Assumed::default()
        };
        self.view_assuming(see, &assumed)
    }

    /// The cluster for the question which nodes may stop. A node without any free space, or without its files, stores nothing durably.
    pub(super) fn view_for_stopping(&self, see: &Seen<'_>) -> ClusterView {
        let mut view = self.cluster_view(see, None);
        let unable = view
            .nodes
            .iter()
            .filter(|node| node.disk_total > 0 && node.disk_used == node.disk_total);
        let unable: BTreeSet<NodeId> = unable.map(|node| node.id).collect();
        for replica in view.shards.iter_mut().flat_map(|shard| &mut shard.replicas) {
            replica.is_caught_up &= !unable.contains(&replica.node);
        }
        view
    }

    /// The cluster as this node sees it, but for what is assumed. Each host is one node.
    pub(super) fn view_assuming(&self, see: &Seen<'_>, assumed: &Assumed<'_>) -> ClusterView {
        isx_placement::lanes::hosts(self.view_of_lanes(see, assumed))
    }

    pub(super) fn view_of_lanes(&self, see: &Seen<'_>, assumed: &Assumed<'_>) -> ClusterView {
        let (mut view, rulebook) = self.view_without_shards(see, assumed);
        match &see.focus {
            Some(shards) => self.add_shards(&mut view, see, assumed, rulebook, shards.iter().copied()),
            None => self.add_shards(&mut view, see, assumed, rulebook, see.map.shards()),
        };
        view
    }

    pub(super) fn view_without_shards(
        &self,
        see: &Seen<'_>,
        assumed: &Assumed<'_>,
    ) -> (ClusterView, Rulebook<'static>) {
        let directory = see.directory;
        let settings = &directory.ledger.settings;
        let nodes = directory.map.nodes.values();
        let members = nodes.filter(|info| info.membership != Membership::Gone);
        let mut view = ClusterView {
            version: see.map.version,
            now_ms: see.now().since(Time(0)).as_millis(),
            recent: self.recent.iter().copied().collect(),
            settings: Settings {
                pace: see.pace(),
                ..settings.clone()
            },
            nodes: members.map(|info| self.view_node(see, info)).collect(),
            ..ClusterView::default()
        };
        let services = directory.map.services.values();
        let rulebook = Rulebook::begin(&mut view, services, assumed.emptied, assumed.replicas);
        (view, rulebook.detach())
    }

    fn view_node(&self, see: &Seen<'_>, info: &NodeInfo) -> NodeView {
        let now = see.now();
        let is_own = info.id == see.config.node;
        let heard = match is_own {
            true => now,
            false => see.heard(info.id).or(self.since).unwrap_or(now),
        };
        let silent = now.since(heard);
        let health = if silent <= see.silent_after(info.id) {
            Health::Up
        } else if silent <= DOWN_AFTER {
            Health::Suspect
        } else {
            Health::Down
        };
        let (disk_total, disk_free) = match is_own {
            true => see.disk,
            false => self.disks.get(&info.id).copied().unwrap_or_default(),
        };
        let replaces = |goal: &Goal| matches!(*goal, Goal::Replace { old, .. } if old == info.id.host());
        let is_replaced = see.directory.ledger.open().any(|op| replaces(&op.goal));
        NodeView {
            id: info.id,
            zone: info.zone.clone(),
            membership: info.membership,
            health,
            // A node that was given up gets no time to return.
            down_ms: if info.is_given_up() {
                u64::MAX
            } else {
                silent.as_millis()
            },
            intent: if is_replaced {
                Intent::DrainAll
            } else {
                info.overlay.intent
            },
            maintenance: info.overlay.maintenance_until_ms > see.clock.wall_ms,
            disk: see.disk_of(info.id),
            broken_links: Vec::from_iter(see.broken_links(info.id).iter().map(|node| node.host())),
            disk_total,
            disk_used: disk_total.saturating_sub(disk_free),
        }
    }

    pub(super) fn add_shards<'a>(
        &self,
        view: &mut ClusterView,
        see: &Seen<'a>,
        assumed: &Assumed<'a>,
        mut rulebook: Rulebook<'a>,
        shards: impl Iterator<Item = &'a ShardDescriptor>,
    ) -> Rulebook<'static> {
        let up = view.nodes.iter().filter(|node| node.health == Health::Up);
        let up: BTreeSet<NodeId> = up.map(|node| node.id).collect();
        let policy = assumed.policy.unwrap_or(&see.directory.map.policy);
        let right_of_merges = see.right_of_merges();
        for shard in shards {
            let marks = policy.marks.get(&shard.id).map(|marks| marks.at(see.clock.wall_ms));
            let marks = marks.unwrap_or_default();
            let (service, rule) = rulebook.find(view, policy, shard, &marks);
            let said = self.loads.get(&shard.id);
            let load = said.filter(|(node, _)| up.contains(node));
            let behind = |replica: &ReplicaId| load.is_some_and(|(_, load)| load.behind.contains(replica));
            // A new leader tells its term at once, and its load only when it knows how far its followers are.
            let leader = see
                .map
                .leader(shard.id)
                .map(|(_, node)| node)
                .filter(|&node| see.is_up(node));
            let leader = leader.or(load.map(|(node, _)| *node));
            view.shards.push(ShardView {
                id: shard.id,
                epoch: shard.epoch,
                bytes: load.map_or(0, |(_, load)| load.bytes),
                entities: load.map_or(0, |(_, load)| load.entities),
                load: self.smooth.get(&shard.id).map_or(0, |smooth| smooth / 32),
                replicas: shard
                    .replicas
                    .iter()
                    .map(|replica| ReplicaView {
                        node: replica.node,
                        id: replica.id,
                        role: replica.role,
                        is_caught_up: see.is_up(replica.node)
                            && !behind(&replica.id)
                            && (!shard.is_quarantined(replica.id)
                                || assumed.plans_repairs && see.needs_quarantined(shard)),
                    })
                    .collect(),
                leader,
                service,
                rule,
                is_pinned: marks.pin.is_some(),
                is_busy: self.is_busy(see, &right_of_merges, shard),
                is_sticky: marks.sticky_until_ms > 0 || shard.is_frozen(see.clock.wall_ms),
            });
        }
        rulebook.detach()
    }

    /// Whether a shard is being changed, or stands still.
    fn is_busy(&self, see: &Seen<'_>, right_of_merges: &BTreeSet<ShardId>, shard: &ShardDescriptor) -> bool {
        see.directory.ledger.tasks.contains_key(&shard.id)
            || right_of_merges.contains(&shard.id)
            || shard.is_joint()
            || shard.sealed.is_some()
            || self.splitting.contains_key(&shard.id)
    }
}

/// What the planner is asked for a scatter: the service's shards alone, evened out among themselves.
pub(super) fn scattered(view: &ClusterView, goal: &Goal) -> Option<(ClusterView, Goals)> {
    let Goal::Scatter {
        service,
        bytes,
        leaders,
        load,
    } = goal
    else {
        return None;
    };
    let number = view.services.iter().position(|known| known.name == *service)?;
    let view = ClusterView {
        shards: view
            .shards
            .iter()
            .filter(|shard| usize::from(shard.service) == number)
            .cloned()
            .collect(),
        ..view.clone()
    };
    let goals = Goals {
        replicas: *bytes,
        bytes: *bytes,
        leaders: *leaders,
        load: *load,
        ..Goals::none()
    };
    Some((view, goals))
}
