//! Turns a shard's schema into the rules that judge its writes and messages.
//!
//! Only simulations set `accepts_relay`. Entities without a schema then accept the action `relay`.
use std::collections::BTreeMap;
use std::sync::Arc;

use crate::entity::schemas::schema::BySchema;
use crate::entity::write::draft::{Draft, Stop};
use crate::entity::write::effects::{NoRules, RelayRules, Rules};
use crate::rows::StateError;
use crate::shard::ShardState;
use isx_protocol::activity::Body;
use isx_protocol::generation;
use isx_protocol::key::Position;
use isx_protocol::reclaim::Floors;
use isx_protocol::released::ApplyLevel;
use isx_protocol::schema::bundle::{Bundle, Ruleset};

/// Parsed schemas. Its contents never affect a result.
#[derive(Debug, Default)]
pub struct RuleCache {
    /// Rules by service, revision and level, shared by all of its shards here.
    read: BTreeMap<(String, u64, ApplyLevel), Arc<Ruleset>>,
}

/// The rules of a service, with a schema or without.
pub struct Judge {
    schema: Option<Arc<Ruleset>>,
    plain: &'static dyn Rules,
    level: ApplyLevel,
    floors: Floors,
    ticket_floor: Option<u64>,
    session_base: u64,
}

impl Rules for Judge {
    fn follow(&self, draft: &mut Draft<'_>) -> Result<(), Stop> {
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

    fn level(&self) -> ApplyLevel {
        self.level
    }

    fn floors(&self) -> Floors {
        self.floors
    }

    fn ticket_floor(&self) -> Option<u64> {
        self.ticket_floor
    }

    fn session_base(&self) -> u64 {
        self.session_base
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
    fn new(schema: Option<Arc<Ruleset>>, shard: &ShardState, level: ApplyLevel, accepts_relay: bool) -> Self {
        let plain: &'static dyn Rules = match accepts_relay {
            true => &RelayRules,
            false => &NoRules,
        };
        let (mut floors, ticket_floor) = (shard.floors(), shard.ticket_floor());
        if ticket_floor.is_some() {
            // The ticket floor applies to every entity, so a new head needs no copy of it.
            floors.closed = 0;
        }
        let session_base = if shard.apply_level().has_session_generations() {
            generation::session_base(shard.history)
        } else {
            0
        };
        Self {
            schema,
            plain,
            level,
            floors,
            ticket_floor,
            session_base,
        }
    }
}

/// What judges a shard's writes, for a read that is only told what there is.
pub fn judge_to_read(shard: &ShardState, accepts_relay: bool) -> Result<Judge, StateError> {
    let level = shard.apply_level();
    let mut rules = shard.rules.clone().filter(|rules| rules.level() == level);
    if rules.is_none() && !shard.schema.is_empty() {
        let read = shard.schema.read_at(level);
        rules = Some(Arc::new(
            read.map_err(|error| StateError::Malformed(error.to_string()))?,
        ));
    }
    Ok(Judge::new(rules, shard, level, accepts_relay))
}

impl RuleCache {
    /// What judges a shard's writes as of its applied index.
    pub fn judge(&mut self, shard: &mut ShardState, accepts_relay: bool) -> Result<Judge, StateError> {
        self.judge_at(shard, shard.apply_level(), accepts_relay)
    }

    pub(crate) fn judge_at(
        &mut self,
        shard: &mut ShardState,
        level: ApplyLevel,
        accepts_relay: bool,
    ) -> Result<Judge, StateError> {
        if shard.rules.as_ref().is_none_or(|rules| rules.level() != level) {
            shard.rules = self.read(shard.shard.range.service(), &shard.schema, level)?;
        }
        Ok(Judge::new(shard.rules.clone(), shard, level, accepts_relay))
    }

    pub(crate) fn read(
        &mut self,
        service: &str,
        schema: &Bundle,
        level: ApplyLevel,
    ) -> Result<Option<Arc<Ruleset>>, StateError> {
        if schema.is_empty() {
            return Ok(None);
        }
        let name = (service.to_owned(), schema.revision, level);
        if let Some(known) = self.read.get(&name) {
            return Ok(Some(known.clone()));
        }
        // Another version of isx found this text good: this one must not go on without understanding it.
        let read = schema.read_at(level).map_err(|error| {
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
}

/// Rules kept in memory; more would be a cluster whose schemas change all the time.
const RULES_KEPT: usize = 256;
