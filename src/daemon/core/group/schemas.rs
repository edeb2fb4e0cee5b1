//! Schemas on their way from the directory into the logs of shards, and from there to what judges writes.
//!
//! The directory's schemas come with the map. What a shard applies depends on nothing but its own log, so its leader
//! proposes what is newer than what the shard has; behind that entry every write and message is judged by it.
use std::collections::BTreeMap;

use crate::group::shards::Shards;
use crate::replica::Replica;
use crate::waiting::{Waiter, Waiting};
use isx_protocol::id::{RequestId, ShardId};
use isx_protocol::schema::bundle::Bundle;
use isx_protocol::schema::rebuild::{Derived, adds_links};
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
    /// The parent services whose links were being rebuilt at the last look.
    relinking: Vec<String>,
    /// Shards led here that may have an older one, and when a newer one was last proposed.
    unchecked: BTreeMap<ShardId, Option<Time>>,
}

impl Schemas {
    /// A shard whose leader this node has just become.
    pub(crate) fn check(&mut self, shard: ShardId) {
        self.unchecked.insert(shard, None);
    }

    /// Brings newer schemas into the logs of the shards that this node leads. Shards are looked at when there is news: of
    /// schemas, of rebuilds, or of who leads. Rebuilds run only in a cluster that `conducts`.
    pub(crate) fn tend(&mut self, map: &ShardMap, conducts: bool, shards: &mut Shards, now: Time) {
        let revision = map.schema_revision();
        let relinking = map
            .policy
            .unbuilt
            .iter()
            .filter(|name| conducts && matches!(name, Derived::Links { .. }))
            .map(Derived::owner);
        if self.newest.0 != revision || !relinking.clone().eq(&self.relinking) {
            self.relinking = relinking.map(str::to_owned).collect();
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
            let Some(newest) = self.newest.1.get(replica.shard.range.service()) else {
                return false;
            };
            let is_rebuilding = self
                .relinking
                .iter()
                .any(|service| service == replica.shard.range.service());
            let commands = updates(replica, newest, is_rebuilding);
            // An entry of an earlier leader may still hold broadcasts.
            let is_unsettled = !commands.is_empty() || replica.is_behind_its_term();
            let waits = commands.is_empty() || proposed.is_some_and(|at| now.since(at) < PROPOSE_AGAIN_AFTER);
            if !waits && replica.shard.sealed.is_none() {
                for command in commands {
                    let waiting = Waiting {
                        waiter: Waiter::Own,
                        deadline: now + PROPOSE_AGAIN_AFTER,
                        id: RequestId(0),
                    };
                    shards.propose(shard, command, waiting);
                }
                *proposed = Some(now);
            }
            is_unsettled
        });
    }
}

/// The commands that bring a shard to the newest schemas. A hold precedes the schema that needs it.
fn updates(replica: &Replica, newest: &Bundle, is_rebuilding: bool) -> Vec<Command> {
    let (revision, was_relinking) = (newest.revision, replica.extension.is_relinking);
    let is_newer = revision > replica.schema.revision;
    let is_relinking = is_rebuilding && (was_relinking || is_newer && adds_links(&replica.schema, newest));
    let may_hold = revision >= replica.schema.revision && replica.apply_level().holds_broadcasts();
    let hold = (may_hold && is_relinking != was_relinking).then_some(Command::SetRelinking { revision, is_relinking });
    hold.into_iter()
        .chain(is_newer.then(|| Command::Schema(newest.clone())))
        .collect()
}

/// A schema whose entry got lost is proposed again.
const PROPOSE_AGAIN_AFTER: Span = Span::secs(3);
