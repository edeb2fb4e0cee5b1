//! Schemas on their way from the directory into the logs of shards, and from there to what judges writes.
//!
//! The directory's schemas come with the map. What a shard applies depends on nothing but its own log, so its leader
//! proposes what is newer than what the shard has; behind that entry every write and message is judged by it.
use std::collections::BTreeMap;
use std::sync::Arc;

use crate::node::{NodeConfig, Shards};
use crate::replica::{Replica, Waiter, Waiting};
use isx_protocol::activity::Body;
use isx_protocol::id::{RequestId, ShardId};
use isx_protocol::key::Position;
use isx_protocol::legacy;
use isx_protocol::reclaim::Floors;
use isx_protocol::request::Response;
use isx_protocol::schema::bundle::{Bundle, Ruleset};
use isx_protocol::shard_map::ShardMap;
use isx_state::command::Command;
use isx_state::entity::schemas::schema::BySchema;
use isx_state::entity::write::draft::{Draft, Stop};
use isx_state::entity::write::effects::{NoRules, RelayRules, Rules};
use isx_state::rows::StateError;
use isx_state::time::{Span, Time};

/// What this node has made of schemas.
#[derive(Debug, Default)]
pub(crate) struct Schemas {
    /// Rules by service, revision and whether the legacy rules parsed them, shared by all of its shards here.
    read: BTreeMap<(String, u64, bool), Arc<Ruleset>>,
    /// Bundles of the newest schemas, by service, made when the map's revision was this.
    newest: (u64, BTreeMap<String, Bundle>),
    /// Shards led here that may have an older one, and when a newer one was last proposed.
    unchecked: BTreeMap<ShardId, Option<Time>>,
}

/// The rules of a service, with a schema or without.
pub(crate) struct Judge {
    schema: Option<Arc<Ruleset>>,
    plain: &'static dyn Rules,
    level: u32,
    floors: Floors,
}

impl Rules for Judge {
    fn follow(&self, draft: &mut Draft<'_>) -> Result<(), Stop> {
        draft.level = self.level;
        match &self.schema {
            Some(rules) => BySchema(rules).follow(draft),
            None => self.plain.follow(draft),
        }
    }

    fn receive(&self, from: &Position, body: &Body, draft: &mut Draft<'_>) -> Result<(), Stop> {
        match &self.schema {
            Some(rules) => BySchema(rules).receive(from, body, draft),
            None => self.plain.receive(from, body, draft),
        }
    }

    fn level(&self) -> u32 {
        self.level
    }

    fn floors(&self) -> Floors {
        self.floors
    }

    fn pools(&self) -> Vec<&str> {
        match &self.schema {
            Some(rules) => rules.own.schema.pools.iter().map(|pool| pool.field.as_str()).collect(),
            None => self.plain.pools(),
        }
    }

    fn parks(&self, to: &Position, body: &Body) -> bool {
        match &self.schema {
            Some(rules) => BySchema(rules).parks(to, body),
            None => self.plain.parks(to, body),
        }
    }

    fn ruleset(&self) -> Option<&Ruleset> {
        self.schema.as_deref()
    }
}

impl Judge {
    fn new(schema: Option<Arc<Ruleset>>, replica: &Replica, config: &NodeConfig) -> Self {
        let plain: &'static dyn Rules = match config.tells_messages {
            true => &RelayRules,
            false => &NoRules,
        };
        Self {
            schema,
            plain,
            level: replica.level(),
            floors: replica.floors(),
        }
    }
}

/// What judges a shard's writes, for a read that is only told what there is.
pub(crate) fn judge_to_read(replica: &Replica, config: &NodeConfig) -> Result<Judge, StateError> {
    let mut rules = replica.rules.clone();
    if rules.is_none() && !replica.schema.is_empty() {
        let read = replica.schema.read();
        rules = Some(Arc::new(
            read.map_err(|error| StateError::Malformed(error.to_string()))?,
        ));
    }
    Ok(Judge::new(rules, replica, config))
}

impl Schemas {
    /// What judges a shard's writes as of its applied index.
    pub(crate) fn judge(&mut self, replica: &mut Replica, config: &NodeConfig) -> Result<Judge, StateError> {
        if legacy::is_active() {
            // The legacy rules spell a schema's constants differently, so the replica must not keep this result.
            return Ok(Judge::new(
                self.read(replica.shard.range.service(), &replica.schema)?,
                replica,
                config,
            ));
        }
        if replica.rules.is_none() && !replica.schema.is_empty() {
            replica.rules = self.read(replica.shard.range.service(), &replica.schema)?;
        }
        Ok(Judge::new(replica.rules.clone(), replica, config))
    }

    fn read(&mut self, service: &str, schema: &Bundle) -> Result<Option<Arc<Ruleset>>, StateError> {
        if schema.is_empty() {
            return Ok(None);
        }
        let name = (service.to_owned(), schema.revision, legacy::is_active());
        if let Some(known) = self.read.get(&name) {
            return Ok(Some(known.clone()));
        }
        // Another version of isx found this text good: this one must not go on without understanding it.
        let read = schema.read().map_err(|error| {
            StateError::Malformed(format!(
                "a schema that this isx does not understand; upgrade it: {error}"
            ))
        })?;
        let read = Arc::new(read);
        if self.read.len() >= RULES_KEPT {
            self.read.clear();
        }
        self.read.insert(name, read.clone());
        Ok(Some(read))
    }

    /// An entry brings a schema.
    pub(crate) fn apply(&mut self, replica: &mut Replica, schema: &Bundle) -> Result<Response, StateError> {
        // Behind a seal nothing changes, and what is proposed twice is old the second time.
        if replica.shard.sealed.is_none() && schema.revision > replica.schema.revision {
            self.read(replica.shard.range.service(), schema)?;
            replica.take_schema(schema.clone());
        }
        Ok(Response::Asked)
    }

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
/// Rules kept in memory; more would be a cluster whose schemas change all the time.
const RULES_KEPT: usize = 256;
