//! Answers an operator of a very large cluster from the shards that the question is about.
//!
//! The directory's leader builds a view on its core thread. For a million shards that takes seconds, in which it would lose its
//! leadership, and with it the order.
use super::Seen;
use isx_protocol::id::DIRECTORY_SHARD;
use isx_protocol::key::KeyRange;
use isx_protocol::op::{Goal, Scope};
use isx_protocol::operator::Question;
use isx_protocol::request::Request;
use isx_protocol::shard_map::{ShardDescriptor, ShardMap};
use isx_state::knobs;
use isx_state::limits::WHOLE_MAP_SHARDS_MAX;

/// While the shards fit into this many of the planner's slices, every view has all of them.
const WHOLE_VIEW_SLICES_MAX: usize = 4;

type Shards<'a> = Vec<&'a ShardDescriptor>;

impl<'a> Seen<'a> {
    /// `None` if the answer needs all shards, or the cluster is small enough.
    pub(super) fn focus_on(&self, request: &Request) -> Option<Seen<'a>> {
        self.focused(|| match request {
            Request::StartOp { goal, .. } | Request::Question(Question::Plan { goal, .. }) => self.shards_of(goal),
            Request::MayStop { nodes } => Some(
                nodes
                    .iter()
                    .flat_map(|node| self.map.shards_on_host(node.host()))
                    .collect(),
            ),
            // A list of operations decides nothing, so a sample will do.
            Request::ListOps { .. } => {
                let ledger = &self.directory.ledger;
                let changing = ledger.tasks.keys().filter_map(|&shard| self.map.shard(shard));
                let named = ledger
                    .open()
                    .flat_map(|op| self.shards_of(&op.goal).unwrap_or_default());
                let sample = self.map.shards().take(WHOLE_MAP_SHARDS_MAX);
                Some(
                    sample
                        .chain(changing)
                        .chain(named)
                        .take(2 * WHOLE_MAP_SHARDS_MAX)
                        .collect(),
                )
            }
            _ => None,
        })
    }

    pub(super) fn focus_on_goal(&self, goal: &Goal) -> Option<Seen<'a>> {
        self.focused(|| self.shards_of(goal))
    }

    fn focused(&self, shards: impl FnOnce() -> Option<Shards<'a>>) -> Option<Seen<'a>> {
        let is_too_large = self.map.shard_count() > WHOLE_VIEW_SLICES_MAX * knobs::whole_map_shards_max();
        let mut shards = is_too_large.then(shards)??;
        shards.extend(self.map.shard(DIRECTORY_SHARD));
        shards.sort_unstable_by_key(|shard| &shard.range.start);
        shards.dedup_by_key(|shard| shard.id);
        Some(Seen {
            nodes: self.nodes.clone(),
            focus: Some(shards),
            ..*self
        })
    }

    /// The shards of a goal's node or service, or those that it names with their neighbours. `None` for a goal about many more.
    fn shards_of(&self, goal: &Goal) -> Option<Shards<'a>> {
        if let Goal::Scatter { service, .. }
        | Goal::SetReplicas {
            of: Scope::Service(service),
            ..
        } = goal
        {
            return Some(of_service(self.map, service).collect());
        }
        let (map, named) = (self.map, goal.shards());
        let around = |shard: &'a ShardDescriptor| {
            let first = map.shard_before(&shard.range.start).unwrap_or(shard);
            map.shards_from(&first.range.start).take(3)
        };
        match goal.node() {
            Some(node) => Some(map.shards_on_host(node).collect()),
            None if named.is_empty() => None,
            None => Some(
                named
                    .into_iter()
                    .filter_map(|id| map.shard(id))
                    .flat_map(around)
                    .collect(),
            ),
        }
    }
}

/// The shards of a service, without a pass over all others.
pub(super) fn of_service<'m>(map: &'m ShardMap, name: &str) -> impl Iterator<Item = &'m ShardDescriptor> + use<'m> {
    let all = KeyRange::all_of(name);
    let shards = map
        .shards_from(&all.start)
        .take_while(move |shard| shard.range.start < all.end);
    shards.filter(|shard| shard.id != DIRECTORY_SHARD)
}
