//! The cluster as the planner is told of it.
use std::collections::{BTreeMap, BTreeSet};

use super::{Conductor, DOWN_AFTER, Seen};
use crate::placement::plan::Goals;
use crate::placement::rules::Rule;
use crate::placement::view::{ClusterView, Health, NodeView, ReplicaView, ServiceView, ShardView};
use crate::planted::PlantedBug;
use crate::time::{Span, Time};
use isx_protocol::id::{DIRECTORY_SHARD, NodeId, ReplicaId, ShardId};
use isx_protocol::op::{Goal, Intent, Settings};
use isx_protocol::operator::{Policy, ShardMarks};
use isx_protocol::shard_map::{Membership, NodeInfo, ShardDescriptor};

/// What a view is made with instead of what is so.
#[derive(Default)]
pub(super) struct Assumed<'a> {
    /// A node that the question is about.
    pub emptied: Option<NodeId>,
    /// What operators laid down.
    pub policy: Option<&'a Policy>,
    /// A service and the copies of its shards.
    pub replicas: Option<(&'a str, u32)>,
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
            || (node != see.config.node
                && info.overlay.maintenance_until_ms <= see.clock.wall_ms
                && silent.as_millis() >= see.directory.ledger.settings.heal_after_ms)
    }

    /// The cluster as this node sees it; `emptied` is a node that the question is about.
    pub(super) fn cluster_view(&self, see: &Seen<'_>, emptied: Option<NodeId>) -> ClusterView {
        let assumed = Assumed {
            emptied,
            ..Assumed::default()
        };
        self.view_assuming(see, &assumed)
    }

    /// The cluster as this node sees it, but for what is assumed.
    pub(super) fn view_assuming(&self, see: &Seen<'_>, assumed: &Assumed<'_>) -> ClusterView {
        let directory = see.directory;
        let settings = &directory.ledger.settings;
        let pace = directory.ledger.open().map(|op| op.pace).max();
        let nodes = directory.map.nodes.values();
        let members = nodes.filter(|info| info.membership != Membership::Gone);
        let mut view = ClusterView {
            version: see.map.version,
            now_ms: see.now().since(Time(0)).as_millis(),
            recent: self.recent.iter().copied().collect(),
            settings: Settings {
                pace: pace.unwrap_or(settings.pace),
                ..settings.clone()
            },
            nodes: members.map(|info| self.view_node(see, info)).collect(),
            ..ClusterView::default()
        };
        add_directory(&mut view, assumed.emptied);
        let services = add_services(&mut view, see, assumed);
        self.add_shards(&mut view, see, assumed, &services);
        view
    }

    fn view_node(&self, see: &Seen<'_>, info: &NodeInfo) -> NodeView {
        let now = see.now();
        let is_own = info.id == see.config.node;
        let heard = match is_own {
            true => now,
            false => see.heard(info.id).or(self.since).unwrap_or(now),
        };
        let silent = match see.config.planted.bug() {
            PlantedBug::CountsTheLost => Span(0),
            _ => now.since(heard),
        };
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
        let replaces = |goal: &Goal| matches!(*goal, Goal::Replace { old, .. } if old == info.id);
        let is_replaced = see.directory.ledger.open().any(|op| replaces(&op.goal));
        NodeView {
            id: info.id,
            zone: info.zone.clone(),
            membership: info.membership,
            health,
            down_ms: silent.as_millis(),
            intent: if is_replaced {
                Intent::DrainAll
            } else {
                info.overlay.intent
            },
            maintenance: info.overlay.maintenance_until_ms > see.clock.wall_ms,
            disk: see.disk_of(info.id),
            disk_total,
            disk_used: disk_total.saturating_sub(disk_free),
        }
    }

    fn add_shards(&self, view: &mut ClusterView, see: &Seen<'_>, assumed: &Assumed<'_>, services: &Services<'_>) {
        let up = view.nodes.iter().filter(|node| node.health == Health::Up);
        let up: BTreeSet<NodeId> = up.map(|node| node.id).collect();
        let policy = assumed.policy.unwrap_or(&see.directory.map.policy);
        let mut laid_down = LaidDown::new();
        let right_of_merges = see.right_of_merges();
        for shard in see.map.shards() {
            let service = match shard.id == DIRECTORY_SHARD {
                true => 0,
                false => services.get(shard.range.start.parts().0).copied().unwrap_or(0),
            };
            let marks = policy.marks.get(&shard.id).map(|marks| marks.at(see.clock.wall_ms));
            let marks = marks.unwrap_or_default();
            let rule = rule_for(&mut view.rules, &mut laid_down, policy, shard, (service, &marks));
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
                            && !shard.is_quarantined(replica.id),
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

/// Each service's number in a view.
type Services<'a> = BTreeMap<&'a str, u16>;

/// The numbers of rules that operators laid down, by their name, the service, and the replicas that the shard's marks ask for.
type LaidDown<'a> = BTreeMap<(Option<&'a str>, u16, Option<u32>), u16>;

/// The directory is the first service, with a rule of its own.
fn add_directory(view: &mut ClusterView, emptied: Option<NodeId>) {
    view.services.push(ServiceView {
        name: "directory".to_owned(),
        split_bytes: u64::MAX,
        split_load: 0,
        merge_bytes: 0,
        min_shards: 1,
    });
    // Five copies of the directory where there are five nodes that stay, and three while one of the five is lost: there
    // is no other node for its copy.
    let stays = |node: &&NodeView| {
        // A node that is drained for a restart keeps its copies.
        node.membership == Membership::Active && node.intent != Intent::DrainAll && Some(node.id) != emptied
    };
    let members = view.nodes.iter().filter(stays).count();
    let is_there = |node: &&NodeView| stays(node) && !node.is_lost(&view.settings);
    let has_five = view.nodes.iter().filter(is_there).count() >= 5;
    view.rules.push(Rule {
        name: "directory".to_owned(),
        replicas: if has_five { 5 } else { 3.min(members.max(1) as u32) },
        ..Rule::default()
    });
}

/// The services, each with the rule that it has by itself.
fn add_services<'a>(view: &mut ClusterView, see: &Seen<'a>, assumed: &Assumed<'_>) -> Services<'a> {
    let mut numbers = Services::new();
    for service in see.directory.map.services.values() {
        numbers.insert(service.name.as_str(), view.services.len() as u16);
        view.services.push(ServiceView {
            name: service.name.clone(),
            split_bytes: service.sizes.split_bytes,
            split_load: service.sizes.split_load,
            merge_bytes: service.sizes.merge_bytes,
            min_shards: service.sizes.min_shards.max(1),
        });
        view.rules.push(Rule {
            name: service.name.clone(),
            service: Some(service.name.clone()),
            replicas: match assumed.replicas {
                Some((name, replicas)) if name == service.name => replicas,
                _ => service.replicas,
            },
            ..Rule::default()
        });
    }
    numbers
}

/// The number of the rule that a shard follows. What operators laid down comes before what a service says; each of its own
/// where it differs by service.
fn rule_for<'a>(
    rules: &mut Vec<Rule>,
    laid_down: &mut LaidDown<'a>,
    policy: &'a Policy,
    shard: &ShardDescriptor,
    (service, marks): (u16, &ShardMarks),
) -> u16 {
    let ruled = policy.rule_of(shard).filter(|_| shard.id != DIRECTORY_SHARD);
    if ruled.is_none() && marks.replicas.is_none() {
        return service;
    }
    let key = (ruled.map(|rule| rule.name.as_str()), service, marks.replicas);
    *laid_down.entry(key).or_insert_with(|| {
        let base = &rules[usize::from(service)];
        let rule = Rule {
            name: ruled.map_or_else(|| base.name.clone(), |rule| rule.name.clone()),
            service: match ruled {
                Some(rule) => rule.service.clone(),
                None => base.service.clone(),
            },
            prefix: ruled.and_then(|rule| rule.prefix.clone()),
            replicas: marks.replicas.or_else(|| ruled?.replicas).unwrap_or(base.replicas),
            zones: ruled.map_or(1, |rule| rule.zones.max(1)),
            leader_zone: ruled.and_then(|rule| rule.leader_zone.clone()),
        };
        rules.push(rule);
        (rules.len() - 1) as u16
    })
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
