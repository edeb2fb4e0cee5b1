//! A change of settings: the values that an operator saw, and those that it wants.
//!
//! The directory takes only the fields in which the two differ. So changes of different fields both hold, and the second change of one
//! field is refused.
#![allow(missing_docs, reason = "only isxctl and isxd use these")]
use serde::{Deserialize, Serialize};

use crate::error::{Code, WireError};
use crate::id::RequestId;
use crate::op::Settings;
use crate::operator::{Order, PlacementRule, RouterSettings};
use crate::quota::{HistoryLimit, QuotaChange};
use crate::request::Request;
use crate::shard_map::ShardSizes;

/// The most edits in one order.
pub const EDITS_MAX: usize = 8;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Edit {
    Cluster(Values<Settings>),
    Router(Values<RouterSettings>),
    /// The replicas of each shard, and the sizes.
    Service(String, Values<(u32, ShardSizes)>),
    /// Unit: ms.
    ReclaimAfter(String, Values<Option<u64>>),
    History(String, Values<Option<HistoryLimit>>),
    /// `seen` is `None` for a new rule. With `unmet`, the rule is set although the cluster cannot meet it.
    Rule {
        seen: Option<PlacementRule>,
        wanted: PlacementRule,
        unmet: bool,
    },
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Values<T> {
    pub seen: T,
    pub wanted: T,
}

/// Settings that are merged field by field. The error is the flag of a field that has been changed twice.
pub trait Merge: Sized {
    fn merge(&self, seen: &Self, wanted: &Self) -> Result<Self, &'static str>;
}

fn merge_field<T: Clone + PartialEq>(flag: &'static str, current: &T, seen: &T, wanted: &T) -> Result<T, &'static str> {
    match wanted == seen {
        true => Ok(current.clone()),
        false if current == seen || current == wanted => Ok(wanted.clone()),
        false => Err(flag),
    }
}

/// A new field does not compile until it is listed here.
macro_rules! mergeable {
    ($($type:ident { $($field:ident: $flag:literal),+ })+) => {$(
        impl Merge for $type {
            fn merge(&self, seen: &Self, wanted: &Self) -> Result<Self, &'static str> {
                Ok(Self { $($field: merge_field($flag, &self.$field, &seen.$field, &wanted.$field)?,)+ })
            }
        }
    )+};
}

mergeable! {
    Settings {
        heal_after_ms: "heal-after", disk_limit_percent: "disk-limit", hysteresis_percent: "hysteresis", cooldown_ms: "cooldown",
        pace: "pace", protect_p99_us: "protect-p99", auto_rebalance: "auto-rebalance", auto_split: "auto-split"
    }
    RouterSettings { hops: "hops", map_refresh_ms: "map-refresh", retry_ms: "retry" }
    ShardSizes { split_bytes: "split-size", split_load: "split-rate", merge_bytes: "merge-size", min_shards: "min-shards" }
    HistoryLimit { keep_ms: "keep-history", max_bytes: "history-max" }
    PlacementRule { name: "name", service: "service", prefix: "prefix", replicas: "copies", zones: "zones", leader_zone: "leader-zone" }
}

impl Merge for (u32, ShardSizes) {
    fn merge(&self, seen: &Self, wanted: &Self) -> Result<Self, &'static str> {
        Ok((
            merge_field("replicas", &self.0, &seen.0, &wanted.0)?,
            self.1.merge(&seen.1, &wanted.1)?,
        ))
    }
}

impl Merge for Option<u64> {
    fn merge(&self, seen: &Self, wanted: &Self) -> Result<Self, &'static str> {
        merge_field("reclaim-after", self, seen, wanted)
    }
}

impl Merge for Option<HistoryLimit> {
    fn merge(&self, seen: &Self, wanted: &Self) -> Result<Self, &'static str> {
        match (self, seen, wanted) {
            (Some(current), Some(seen), Some(wanted)) => current.merge(seen, wanted).map(Some),
            _ => merge_field("keep-history", self, seen, wanted),
        }
    }
}

impl<T: Merge + Clone> Values<T> {
    /// The same change, as if the operator had seen these values.
    pub fn over(&self, current: T) -> Result<Self, &'static str> {
        Ok(Self {
            wanted: current.merge(&self.seen, &self.wanted)?,
            seen: current,
        })
    }
}

impl Edit {
    /// The request that writes all wanted values, whatever the present ones are.
    pub fn overwriting(self, id: RequestId) -> Request {
        let dry_run = false;
        let order = match self {
            Self::Cluster(Values { wanted: settings, .. }) => return Request::SetSettings { settings, id, dry_run },
            Self::Service(
                name,
                Values {
                    wanted: (replicas, sizes),
                    ..
                },
            ) => {
                return Request::SetService {
                    name,
                    replicas,
                    sizes,
                    id,
                    dry_run,
                };
            }
            Self::Router(values) => Order::SetRouter(values.wanted),
            Self::ReclaimAfter(service, values) => Order::SetRetention {
                service,
                after_ms: values.wanted,
            },
            Self::History(service, values) => Order::SetQuota(QuotaChange::History {
                service,
                limit: values.wanted,
            }),
            Self::Rule { wanted, unmet, .. } => Order::SetRule { rule: wanted, unmet },
        };
        Request::Order { order, id, dry_run }
    }

    /// The refusal if this flag has another value by now.
    pub fn conflict(&self, flag: &str) -> WireError {
        let text = format!(
            "{flag} of {} was changed by another command meanwhile; look at it again; nothing was changed",
            self.subject()
        );
        WireError::new(Code::OpConflict, text)
    }

    fn subject(&self) -> String {
        match self {
            Self::Cluster(_) => "the cluster".to_owned(),
            Self::Router(_) => "the router".to_owned(),
            Self::Service(name, _) | Self::ReclaimAfter(name, _) | Self::History(name, _) => name.clone(),
            Self::Rule { wanted, .. } => format!("rule {}", wanted.name),
        }
    }
}
