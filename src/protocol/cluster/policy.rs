//! What operators have laid down: the router's settings, rules of placement, marks of shards, and skipped entries.
use std::collections::{BTreeMap, BTreeSet};
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::id::{NodeId, ShardId};
use crate::schema::rebuild::Derived;
use crate::shard::ShardDescriptor;
use crate::token::{HttpToken, TokenHash};
use crate::units::{MAP_REFRESH, ROUTER_RETRY, span_text};

/// What the operator has laid down; replicated, part of every map.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Policy {
    /// How requests are routed.
    pub router: RouterSettings,
    /// Where copies and leaders should be, by the rule's name.
    pub rules: BTreeMap<String, PlacementRule>,
    /// What holds for single shards.
    pub marks: BTreeMap<ShardId, ShardMarks>,
    /// Entries of shards' logs that take no effect.
    pub skips: BTreeSet<SkippedEntry>,
    /// Indexes that may lack entities: those older than the index have no entry until it is built.
    pub unbuilt: BTreeSet<Derived>,
    /// Bearer tokens that gateways accept.
    pub http_tokens: BTreeMap<TokenHash, HttpToken>,
    /// Findings that do not count for the cluster's health, by code. Some may have ended.
    pub muted: BTreeMap<String, Mute>,
}

/// A finding that an operator has muted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mute {
    /// Who did: the name in a certificate.
    pub by: String,
    /// When it counts again. Unit: ms since 1970.
    pub until_ms: u64,
}

/// Findings that can be muted at a time.
pub const MUTES_MAX: usize = 64;

/// An entry that no copy could apply, and that an operator had skipped. It stays skipped for ever: a copy may meet it again
/// after a restart.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct SkippedEntry {
    /// The shard.
    pub shard: ShardId,
    /// Its place in the log.
    pub index: u64,
    /// Its term.
    pub term: u64,
}

impl FromStr for SkippedEntry {
    type Err = String;

    /// As `s-7:5120:4`: shard, index, term.
    fn from_str(text: &str) -> Result<Self, String> {
        let wanted = || format!("`{text}` is no entry; s-7:5120:4 is one: shard, index, term");
        let mut parts = text.split(':');
        let mut next = || parts.next().ok_or_else(wanted);
        let shard = next()?.parse().map_err(|_| wanted())?;
        let mut number = || next()?.parse().map_err(|_| wanted());
        let (index, term) = (number()?, number()?);
        match parts.next() {
            None => Ok(Self { shard, index, term }),
            Some(_) => Err(wanted()),
        }
    }
}

/// Skipped entries that a cluster remembers at most. Unit: entries.
pub const SKIPS_MAX: usize = 256;

/// How requests find their shard, at every node and in every client.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RouterSettings {
    /// Times a request is handed on from node to node before it is given back.
    pub hops: u8,
    /// A map that is older than this is asked for anew where it is used; what a map lacks is learnt by being corrected,
    /// so this bounds how long it may lack it. Unit: ms.
    pub map_refresh_ms: u64,
    /// A client that has to repeat a request waits this long first, and twice as long each time. Unit: ms.
    pub retry_ms: u64,
}

impl Default for RouterSettings {
    fn default() -> Self {
        Self {
            hops: 3,
            map_refresh_ms: 10_000,
            retry_ms: 20,
        }
    }
}

impl RouterSettings {
    /// Names and values, as operators read and type them.
    pub fn rows(&self) -> [(&'static str, String); 3] {
        [
            ("hops", self.hops.to_string()),
            ("map-refresh", span_text(self.map_refresh_ms)),
            ("retry", span_text(self.retry_ms)),
        ]
    }

    /// Why these settings can't be.
    pub fn check(&self) -> Result<(), String> {
        let within = |name: &str, value: u64, low: u64, high: u64| match (low..=high).contains(&value) {
            true => Ok(()),
            false => Err(format!("{name} is {value}, and must be from {low} to {high}")),
        };
        within("hops", self.hops.into(), 1, 16)?;
        let named = |name: &'static str| move |why| format!("{name}: {why}");
        MAP_REFRESH.check(self.map_refresh_ms).map_err(named("map-refresh"))?;
        ROUTER_RETRY.check(self.retry_ms).map_err(named("retry"))
    }
}

/// Copies, zones and leaders of the shards of a service, or of those within a prefix of its keys.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlacementRule {
    /// Its name.
    pub name: String,
    /// The service; none: all of them.
    pub service: Option<String>,
    /// Only shards that hold no keys but those with this prefix.
    pub prefix: Option<String>,
    /// Copies of each shard; none: as the service says.
    pub replicas: Option<u32>,
    /// The copies are in at least this many zones; 0 and 1: anywhere.
    pub zones: u32,
    /// Leaders are in this zone where a copy is there and well.
    pub leader_zone: Option<String>,
}

impl PlacementRule {
    /// Service and prefix, as the operator reads it.
    pub fn scope(&self) -> String {
        scope(self.service.as_deref(), self.prefix.as_deref())
    }

    /// Whether it is about a shard of `service` that holds the keys from `start` to `end`, the last excluded.
    pub fn covers(&self, service: &str, start: &str, end: Option<&str>) -> bool {
        if self.service.as_deref().is_some_and(|mine| mine != service) {
            return false;
        }
        let Some(prefix) = &self.prefix else { return true };
        let ends_inside = || match (end, behind(prefix.as_bytes())) {
            (Some(end), Some(behind)) => end.as_bytes() <= behind.as_slice(),
            (_, behind) => behind.is_none(),
        };
        start.starts_with(prefix.as_str()) && ends_inside()
    }
}

/// `campaign/eu-*`.
pub fn scope(service: Option<&str>, prefix: Option<&str>) -> String {
    match (service, prefix) {
        (None, _) => "all".to_owned(),
        (Some(service), None) => service.to_owned(),
        (Some(service), Some(prefix)) => format!("{service}/{prefix}*"),
    }
}

/// The first key behind all keys with this prefix; none where there is no such key.
fn behind(prefix: &[u8]) -> Option<Vec<u8>> {
    let mut key = prefix.to_vec();
    while let Some(last) = key.pop() {
        if last < u8::MAX {
            key.push(last + 1);
            return Some(key);
        }
    }
    None
}

impl Policy {
    /// The most specific rule for a shard: a service before all, a longer prefix before a shorter one, then by name.
    pub fn rule_of(&self, shard: &ShardDescriptor) -> Option<&PlacementRule> {
        let (service, start) = shard.range.start.parts();
        let end = match shard.range.end.parts() {
            (same, Some(end)) if same == service => Some(end),
            _ => None,
        };
        let weight = |rule: &PlacementRule| (rule.service.is_some(), rule.prefix.as_ref().map_or(0, String::len));
        let mut best: Option<&PlacementRule> = None;
        for rule in self.rules.values() {
            // No hashed shard holds just the keys with a prefix.
            let can_cover = rule.prefix.is_none() || shard.range.order() == crate::key::KeyOrder::Ordered;
            let covers = can_cover && rule.covers(service, start.unwrap_or_default(), end);
            if covers && best.is_none_or(|best| weight(rule) > weight(best)) {
                best = Some(rule);
            }
        }
        best
    }

    /// Copies wanted of a shard, where a mark or a rule says so.
    pub fn replicas_of(&self, shard: &ShardDescriptor) -> Option<u32> {
        let marked = self.marks.get(&shard.id).and_then(|marks| marks.replicas);
        marked.or_else(|| self.rule_of(shard)?.replicas)
    }
}

/// What holds for one shard by an operator's word.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardMarks {
    /// Copies, whatever the rule says.
    pub replicas: Option<u32>,
    /// Who leads it.
    pub pin: Option<Pin>,
    /// Not merged until then, by the directory's wall clock. Unit: ms since 1970; 0: never kept from merging.
    pub sticky_until_ms: u64,
}

impl ShardMarks {
    /// Whether they say nothing any more.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Without what has run out.
    pub fn at(&self, wall_ms: u64) -> Self {
        Self {
            replicas: self.replicas,
            pin: self.pin.filter(|pin| pin.until_ms > wall_ms),
            sticky_until_ms: if self.sticky_until_ms > wall_ms {
                self.sticky_until_ms
            } else {
                0
            },
        }
    }
}

/// A shard is led by this node, while it can, for some time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pin {
    /// The node.
    pub node: NodeId,
    /// By the directory's wall clock. Unit: ms since 1970.
    pub until_ms: u64,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::Epoch;
    use crate::key::{KeyRange, Position};

    fn shard(service: &str, start: &str, end: Option<&str>) -> ShardDescriptor {
        ShardDescriptor {
            id: ShardId(1),
            range: KeyRange {
                start: Position::new(service, start),
                end: end.map_or_else(|| Position::end_of(service), |end| Position::new(service, end)),
            },
            epoch: Epoch(1),
            replicas: Vec::new(),
            sealed: None,
            frozen: None,
            absorbed: Vec::new(),
            newest_replica: Default::default(),
            quarantined: Default::default(),
        }
    }

    #[test]
    fn the_most_specific_rule_that_covers_the_whole_shard_wins() {
        let mut policy = Policy::default();
        for (name, service, prefix) in [
            ("all", None, None),
            ("campaigns", Some("campaign"), None),
            ("eu", Some("campaign"), Some("eu-")),
            ("eu-de", Some("campaign"), Some("eu-de-")),
        ] {
            let rule = PlacementRule {
                name: name.into(),
                service: service.map(Into::into),
                prefix: prefix.map(Into::into),
                ..PlacementRule::default()
            };
            policy.rules.insert(name.into(), rule);
        }
        let name = |service, start, end| {
            let shard = shard(service, start, end);
            policy.rule_of(&shard).map(|rule| rule.name.clone()).unwrap_or_default()
        };
        assert_eq!(name("profile", "", None), "all");
        assert_eq!(name("campaign", "", None), "campaigns");
        assert_eq!(name("campaign", "eu-a", Some("eu-m")), "eu");
        assert_eq!(name("campaign", "eu-de-a", Some("eu-de.")), "eu-de");
        assert_eq!(name("campaign", "eu-a", Some("eu.")), "eu");
        // It holds keys behind the prefix too.
        assert_eq!(name("campaign", "eu-a", Some("f")), "campaigns");
        assert_eq!(name("campaign", "eu-a", None), "campaigns");
    }

    #[test]
    fn marks_run_out() {
        let node = NodeId(2);
        let marks = ShardMarks {
            replicas: None,
            pin: Some(Pin { node, until_ms: 100 }),
            sticky_until_ms: 200,
        };
        assert_eq!(marks.at(99), marks);
        assert_eq!(marks.at(100).pin, None);
        assert!(!marks.at(199).is_empty() && marks.at(200).is_empty());
    }
}
