//! Schemas on their way from the directory into the logs of shards, and from there to what judges writes.
//!
//! The directory's schemas come with the map. What a shard applies depends on nothing but its own log, so its leader
//! proposes what is newer than what the shard has; behind that entry every write and message is judged by it.
use std::collections::BTreeMap;

use crate::group::shards::Shards;
use crate::waiting::{Waiter, Waiting};
use isx_protocol::id::{RequestId, ShardId};
use isx_protocol::schema::bundle::Bundle;
use isx_protocol::shard_map::ShardMap;
use isx_state::command::Command;
use isx_state::rules::RuleCache;
use isx_state::time::{Span, Time};

/// What this node has made of schemas.
#[derive(Debug, Default)]
pub(crate) struct Schemas {
    pub(crate) rules: RuleCache,
    /// Bundles of the newest schemas, by service, made when the map's revision was this.
    newest: (u64, BTreeMap<String, Bundle>),
    /// Shards led here that may have an older one, and when a newer one was last proposed.
    unchecked: BTreeMap<ShardId, Option<Time>>,
}

impl Schemas {
    /// A shard whose leader this node has just become.
    pub(crate) fn check(&mut self, shard: ShardId) {
        self.unchecked.insert(shard, None);
    }

    /// Brings newer schemas into the logs of the shards that this node leads. Shards are looked at when there is news: of
    /// schemas, or of who leads.
    pub(crate) fn tend(&mut self, map: &ShardMap, shards: &mut Shards, now: Time) {
        let revision = map.schema_revision();
        if self.newest.0 != revision {
            let all = &map.schemas;
            let bundles = all
                .keys()
                .filter_map(|service| Some((service.clone(), Bundle::of(service, all)?)));
            self.newest = (revision, bundles.collect());
            let led = shards.replicas.values().filter(|replica| replica.is_leader());
            self.unchecked = led.map(|replica| (replica.shard.id, None)).collect();
        }
        self.unchecked.retain(|&shard, proposed| {
            let replica = shards.replicas.get(&shard);
            let Some(replica) = replica.filter(|replica| replica.is_leader()) else {
                return false;
            };
            let newest = self.newest.1.get(replica.shard.range.service());
            let Some(newest) = newest.filter(|newest| newest.revision > replica.schema.revision) else {
                return false;
            };
            let waits = proposed.is_some_and(|at| now.since(at) < PROPOSE_AGAIN_AFTER);
            if !waits && replica.shard.sealed.is_none() {
                let waiting = Waiting {
                    waiter: Waiter::Own,
                    deadline: now + PROPOSE_AGAIN_AFTER,
                    id: RequestId(0),
                };
                shards.propose(shard, Command::Schema(newest.clone()), waiting);
                *proposed = Some(now);
            }
            true
        });
    }
}

/// A schema whose entry got lost is proposed again.
const PROPOSE_AGAIN_AFTER: Span = Span::secs(3);
