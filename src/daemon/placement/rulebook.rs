//! The services and rules of a view, made from what the directory holds.
use std::collections::BTreeMap;
use std::marker::PhantomData;

use super::rules::Rule;
use super::view::{ClusterView, Intent, NodeView, ServiceView};
use isx_protocol::id::{DIRECTORY_SHARD, NodeId};
use isx_protocol::operator::{Policy, ShardMarks};
use isx_protocol::shard_map::{Membership, ServiceInfo, ShardDescriptor};

/// The numbers of services and rules, while a view gets its shards.
#[derive(Debug)]
pub struct Rulebook<'a> {
    services: Services,
    laid_down: LaidDown,
    source: PhantomData<&'a Policy>,
}

impl<'a> Rulebook<'a> {
    /// Adds the services to a view that has its nodes. `emptied` is a node that is to lose its replicas, `replicas` a service's
    /// new number of them.
    pub fn begin(
        view: &mut ClusterView,
        services: impl Iterator<Item = &'a ServiceInfo>,
        emptied: Option<NodeId>,
        replicas: Option<(&str, u32)>,
    ) -> Self {
        add_directory(view, emptied);
        Self {
            services: add_services(view, services, replicas),
            laid_down: LaidDown::new(),
            source: PhantomData,
        }
    }

    /// For a view that gets its shards in several steps. Each must use the same policy.
    pub fn detach(self) -> Rulebook<'static> {
        Rulebook {
            services: self.services,
            laid_down: self.laid_down,
            source: PhantomData,
        }
    }

    /// The numbers of a shard's service and of its rule, which is added to the view if it is new.
    pub fn find(
        &mut self,
        view: &mut ClusterView,
        policy: &'a Policy,
        shard: &ShardDescriptor,
        marks: &ShardMarks,
    ) -> (u16, u16) {
        let service = match shard.id == DIRECTORY_SHARD {
            true => 0,
            false => self.services.get(shard.range.start.parts().0).copied().unwrap_or(0),
        };
        (
            service,
            rule_for(&mut view.rules, &mut self.laid_down, policy, shard, (service, marks)),
        )
    }
}

/// Each service's number in a view.
type Services = BTreeMap<String, u16>;

/// The numbers of rules that operators laid down, by their name, the service, and the replicas that the shard's marks ask for.
type LaidDown = BTreeMap<(Option<String>, u16, Option<u32>), u16>;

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
        node.id.lane() == 0
            && node.membership == Membership::Active
            && node.intent != Intent::DrainAll
            && Some(node.id) != emptied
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
fn add_services<'a>(
    view: &mut ClusterView,
    services: impl Iterator<Item = &'a ServiceInfo>,
    assumed: Option<(&str, u32)>,
) -> Services {
    let mut numbers = Services::new();
    for service in services {
        numbers.insert(service.name.clone(), view.services.len() as u16);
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
            replicas: match assumed {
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
fn rule_for(
    rules: &mut Vec<Rule>,
    laid_down: &mut LaidDown,
    policy: &Policy,
    shard: &ShardDescriptor,
    (service, marks): (u16, &ShardMarks),
) -> u16 {
    let ruled = policy.rule_of(shard).filter(|_| shard.id != DIRECTORY_SHARD);
    if ruled.is_none() && marks.replicas.is_none() {
        return service;
    }
    let key = (ruled.map(|rule| rule.name.clone()), service, marks.replicas);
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
