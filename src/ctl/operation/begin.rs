//! How every operation begins: tried first, then agreed to, then started. A dry run is the first of the three.
use crate::environment::Environment;
use crate::error::CtlError;
use crate::operation::plan::make;
use crate::operation::spread;
use crate::operation::start::{Begin, OpStart, start_op};
use crate::operation::watch::ops;
use isx_client::Client;
use isx_protocol::id::{NodeId, OpId, RequestId, ShardId};
use isx_protocol::op::{Goal, Intent, Scope};
use isx_protocol::operator::PlanView;
use isx_protocol::shard_map::{MapView, ShardDescriptor};

/// What came of an operation that was wanted.
pub(crate) enum Begun {
    /// It is under way, perhaps since before.
    Op(OpId),
    /// Only its plan was wanted.
    Planned(Box<PlanView>),
    /// Everything is as it would be afterwards; in a sentence.
    Nothing(String),
    /// A rebalancing or scatter has nothing to move; the plan's notes describe the spread.
    Spread(Box<PlanView>),
}

/// Starts an operation, or attaches to the one with the same goal.
pub(crate) async fn begin(
    env: &Environment,
    client: &Client,
    goal: Goal,
    start: &OpStart,
    how: Begin,
) -> Result<Begun, CtlError> {
    let pace = start.pace.map(Into::into).or(how.pace);
    if env.only_tries() {
        // The connection only tries what it is asked for: these are the checks of the real request.
        let tried = start_op(client, goal.clone(), pace, &start.because, how).await?;
        let open = ops(client, false).await?;
        let same = open.iter().find(|shown| shown.op.id == tried);
        let is_under_way = same.is_some();
        if let Some(same) = same.filter(|_| start.is_meant() && !env.global.dry_run) {
            // The planner's own rebalancing obeys the cooldown until it receives an operator's request.
            if goal == Goal::Rebalance && same.op.request == RequestId(0) {
                env.consent(&goal.to_string())?;
                return start_op(client, goal, pace, &start.because, how).await.map(Begun::Op);
            }
            return Ok(Begun::Op(tried));
        }
        if is_under_way {
            return Ok(Begun::Nothing(format!("{tried} is at it already: {goal}")));
        }
        let plan = make(client, goal.clone(), pace, how.at).await?;
        if let Goal::SetReplicas {
            of: Scope::Service(service),
            replicas: Some(replicas),
        } = &goal
            && let Some(warning) =
                super::losses::overridden_replicas(&crate::link::current_map(env, client).await?, service, *replicas)
        {
            env.say_even_if_quiet(&warning);
        }
        if !start.is_meant() || env.global.dry_run {
            return Ok(Begun::Planned(Box::new(plan)));
        }
        if spread::is_goal(&goal) && plan.steps_total == 0 {
            return Ok(Begun::Spread(Box::new(plan)));
        }
        let map = client.map().await?;
        if let Some(why) = needless(&map, &goal, &plan) {
            return Ok(Begun::Nothing(why));
        }
        if !goal.shards().is_empty() {
            for note in &plan.notes {
                env.say(&format!("warning: {note}"));
            }
        }
        for loss in super::losses::of_goal(&map, &goal) {
            env.say_even_if_quiet(&format!("warning: {loss}"));
        }
        agree(env, &map, &goal, &plan)?;
    }
    start_op(client, goal, pace, &start.because, how).await.map(Begun::Op)
}

/// Why there is nothing to do for a goal.
fn needless(map: &MapView, goal: &Goal, plan: &PlanView) -> Option<String> {
    if plan.steps_total > 0 {
        return None;
    }
    match goal {
        // The setting matters even without a step, because it decides what a later change of the service or a rule does.
        Goal::SetReplicas { of, replicas } if stored_replicas(map, of) == *replicas => {
            let copies = wanted(map, of, *replicas);
            let has_so_many = |shard: &ShardDescriptor| Some(shard.replicas.len() as u32) == copies;
            let copies = copies.filter(|_| within(map, of).all(has_so_many))?;
            Some(format!("{of} has {copies} copies"))
        }
        Goal::Drain { node, everything } => {
            let known = map.nodes.iter().find(|known| known.id == *node)?;
            let is_drained = match known.overlay.intent {
                Intent::Stay => false,
                Intent::DrainLeaders => !everything,
                Intent::DrainAll => true,
            };
            is_drained.then(|| format!("{} is drained", known.name))
        }
        _ => None,
    }
}

fn stored_replicas(map: &MapView, of: &Scope) -> Option<u32> {
    match of {
        Scope::Shard(id) => map.policy.marks.get(id)?.replicas,
        Scope::Service(name) => Some(map.services.iter().find(|known| known.name == *name)?.replicas),
    }
}

fn within<'a>(map: &'a MapView, of: &'a Scope) -> impl Iterator<Item = &'a ShardDescriptor> {
    map.shards.iter().filter(move |shard| match of {
        Scope::Shard(id) => shard.id == *id,
        Scope::Service(name) => shard.range.service() == name,
    })
}

/// How many copies a scope is to have. Without a number a shard follows its service, or the most that a rule of it asks for.
fn wanted(map: &MapView, of: &Scope, replicas: Option<u32>) -> Option<u32> {
    if replicas.is_some() {
        return replicas;
    }
    let service = within(map, of).next()?.range.service();
    let rules = map
        .policy
        .rules
        .values()
        .filter(|rule| rule.service.as_deref() == Some(service));
    let by_rule = rules.filter_map(|rule| rule.replicas).max();
    let own = map.services.iter().find(|known| known.name == service);
    by_rule.or(own.map(|service| service.replicas))
}

/// Whether shards would have fewer copies than they have.
pub(crate) fn takes_copies(map: &MapView, goal: &Goal) -> bool {
    match goal {
        Goal::RemoveReplica { .. } => true,
        Goal::SetReplicas { of, replicas } => {
            let copies = wanted(map, of, *replicas);
            let has_more = |shard: &ShardDescriptor| copies.is_none_or(|copies| shard.replicas.len() as u32 > copies);
            within(map, of).any(has_more)
        }
        _ => false,
    }
}

/// What may be lost once a plan is carried out, as `isxctl status` says it.
pub(crate) fn loss(plan: &PlanView) -> String {
    match plan.tolerance.2.nodes {
        0 => "afterwards the cluster can lose no node without refusing writes".to_owned(),
        1 => "afterwards the cluster can lose 1 node without refusing writes".to_owned(),
        nodes => format!("afterwards the cluster can lose {nodes} nodes without refusing writes"),
    }
}

/// Asks for consent, by what the operation can do.
fn agree(env: &Environment, map: &MapView, goal: &Goal, plan: &PlanView) -> Result<(), CtlError> {
    let name = |node: &NodeId| {
        let known = map.nodes.iter().find(|known| known.id == *node);
        known.map_or_else(|| node.to_string(), |known| known.name.clone())
    };
    let of_shard = |shard: &ShardId| env.type_name(&format!("{goal}; {}", loss(plan)), &shard.to_string());
    match goal {
        Goal::Leave { node } => env.type_name(&format!("send {} away for good", name(node)), &name(node)),
        Goal::Replace { old, new } => {
            let what = format!("replace {} with {} for good", name(old), name(new));
            env.type_name(&what, &name(old))
        }
        Goal::AddReplica { shard, .. } | Goal::RemoveReplica { shard, .. } => of_shard(shard),
        Goal::SetReplicas { of, .. } if takes_copies(map, goal) => {
            env.type_name(&format!("{goal}; {}", loss(plan)), &of.to_string())
        }
        // More copies cost room, and nothing is lost by them.
        Goal::SetReplicas { .. } => {
            env.agreed();
            Ok(())
        }
        Goal::Drain { node, .. } => env.consent(&format!("drain {}", name(node))),
        goal => env.consent(&goal.to_string()),
    }
}
