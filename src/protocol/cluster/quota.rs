//! Quotas: the bytes and the history that a service may store, and the requests per second that a user may make.
use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::error::{Code, WireError};
use crate::id::ShardId;
use crate::units::{size_text, span_text};

/// The most quotas of all kinds together.
pub const QUOTAS_MAX: usize = 2_000;
/// The highest rate. Unit: requests per second.
pub const RATE_MAX: u32 = 10_000_000;
const REFUSAL: &str = " has reached its quota";

/// All quotas of a cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Quotas {
    /// The version of the map at the last change; 0 if no quota was ever set.
    pub version: u64,
    /// By service. Unit: bytes of one replica.
    pub bytes: BTreeMap<String, u64>,
    /// By user. Unit: requests per second, over all nodes.
    pub rates: BTreeMap<String, u32>,
    /// The services that keep history. Each has the `version` at which it got its setting.
    pub history: BTreeMap<String, (u64, HistoryLimit)>,
}

/// How much history a service keeps.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct HistoryLimit {
    /// How long a version stays after it was replaced. Unit: ms.
    pub keep_ms: u64,
    /// Above this size the oldest history goes early. Unit: bytes of one replica.
    pub max_bytes: Option<u64>,
}

impl HistoryLimit {
    /// Keeps history for `keep_ms`, and below `max_bytes` if given.
    pub fn new(keep_ms: u64, max_bytes: Option<u64>) -> Self {
        Self { keep_ms, max_bytes }
    }
}

impl fmt::Display for HistoryLimit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&span_text(self.keep_ms))?;
        self.max_bytes
            .map_or(Ok(()), |bytes| write!(f, ", at most {}", size_text(bytes)))
    }
}

/// The history that a shard holds, or all shards of a service.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct HistoryUsage {
    /// Every shard has applied this version of the setting, or a later one.
    pub setting: u64,
    /// Unit: bytes of one replica.
    pub bytes: u64,
    /// The history of every shard is complete from this time on. Unit: ms since 1970.
    pub reaches_ms: u64,
    /// The size limit has removed history that the time limit would have kept.
    pub is_shortened: bool,
    /// No history is older than this. Unit: ms.
    pub age_ms: u64,
}

impl HistoryUsage {
    /// Adds the usage of another shard.
    #[doc(hidden)]
    pub fn plus(self, other: Self) -> Self {
        Self {
            setting: self.setting.min(other.setting),
            bytes: self.bytes.saturating_add(other.bytes),
            reaches_ms: self.reaches_ms.max(other.reaches_ms),
            is_shortened: self.is_shortened || other.is_shortened,
            age_ms: self.age_ms.max(other.age_ms),
        }
    }
}

/// Sets one quota. `None` removes it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
#[allow(missing_docs, reason = "the fields are those of `Quotas`")]
pub enum QuotaChange {
    Bytes {
        service: String,
        bytes: Option<u64>,
    },
    Rate {
        user: String,
        rate: Option<u32>,
    },
    History {
        service: String,
        limit: Option<HistoryLimit>,
    },
}

impl fmt::Display for QuotaChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (kind, name, limit) = match self {
            Self::Bytes { service, bytes } => ("service", service, bytes.map(size_text)),
            Self::Rate { user, rate } => ("user", user, rate.map(|rate| format!("{rate} requests per second"))),
            Self::History { service, limit } => {
                let limit = limit.map_or_else(|| "off".to_owned(), |limit| limit.to_string());
                return write!(f, "the history of {service}: {limit}");
            }
        };
        write!(f, "{kind} {name}: {}", limit.as_deref().unwrap_or("no quota"))
    }
}

/// The quotas, and the usage that the directory's leader has added up.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct QuotaStatus {
    /// The limits.
    pub quotas: Quotas,
    /// By service with a quota, once its shards have reported. Unit: bytes.
    pub used: BTreeMap<String, u64>,
    /// By service with history, once all its shards have reported.
    pub history: BTreeMap<String, HistoryUsage>,
    /// By service whose history is over its size limit, the time before which its shards remove history. Unit: ms since 1970.
    #[doc(hidden)]
    #[serde(default)]
    pub history_cuts: BTreeMap<String, u64>,
}

impl QuotaStatus {
    /// Each service whose usage is known, with that usage and its quota.
    pub fn usage(&self) -> impl Iterator<Item = (&str, u64, u64)> {
        let quotas = self.quotas.bytes.iter();
        quotas.filter_map(|(service, &quota)| Some((service.as_str(), *self.used.get(service)?, quota)))
    }

    /// Whether the service has reached its quota.
    pub fn is_full(&self, service: &str) -> bool {
        let quota = self.quotas.bytes.get(service);
        quota.is_some_and(|quota| self.used.get(service).is_some_and(|used| used >= quota))
    }

    /// While a service's history is over its size limit, how much must go to leave nine tenths of the limit. Unit: bytes.
    #[doc(hidden)]
    pub fn history_excess(&self, service: &str) -> Option<u64> {
        let max_bytes = self.quotas.history.get(service)?.1.max_bytes?;
        let bytes = self.history.get(service)?.bytes;
        (bytes > max_bytes).then(|| bytes - max_bytes / 10 * 9)
    }

    /// The answer to a write that would add to a full service. Released clients cannot decode a new code.
    #[doc(hidden)]
    pub fn refusal(&self, service: &str) -> Option<WireError> {
        let quota = *self.quotas.bytes.get(service).filter(|_| self.is_full(service))?;
        let remedy = match self.quotas.history.contains_key(service) {
            true => "its history counts, so delete entities and shorten that",
            false => "delete entities",
        };
        let text = format!(
            "{service}{REFUSAL} of {}; {remedy}, or ask an admin to raise it with `isxctl quota set`",
            size_text(quota)
        );
        Some(WireError::new(Code::DiskFull, text))
    }
}

/// Tells a full quota from a full disk, which has the same code.
pub fn is_refusal(error: &WireError) -> bool {
    error.code == Code::DiskFull && error.text.contains(REFUSAL)
}

/// What a node reports to its peers while there are quotas.
#[doc(hidden)]
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Usage {
    /// The bytes of the shards that it leads. Only the directory's leader gets them.
    pub shards: Vec<(ShardId, u64)>,
    /// The requests per second that users with a rate send to it, including those that it refuses.
    pub demand: Vec<(String, u32)>,
    /// Like `shards`, for those of services with history.
    pub history: Vec<(ShardId, HistoryUsage)>,
    /// Like `history`, for those of services whose history is over its size limit.
    #[serde(default)]
    pub history_samples: Vec<(ShardId, HistorySample)>,
}

/// When a shard's history was written.
#[doc(hidden)]
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HistorySample {
    /// It covers the history before this time. Unit: ms.
    pub until_ms: u64,
    /// The times of sampled rows, each with the bytes that it stands for.
    pub rows: Vec<(u64, u64)>,
}

impl HistorySample {
    /// The earliest time before which these samples have `bytes` together, or else the end of what they all cover.
    pub fn cut<'s>(samples: impl Iterator<Item = &'s Self> + Clone, bytes: u64) -> u64 {
        let until_ms = samples.clone().map(|sample| sample.until_ms).min().unwrap_or(0);
        let (mut rows, mut sum) = (Vec::from_iter(samples.flat_map(|sample| &sample.rows)), 0);
        rows.sort_unstable();
        let last = rows.into_iter().find(|(_, weight)| {
            sum += weight;
            sum >= bytes
        });
        last.map_or(until_ms, |(ms, _)| until_ms.min(ms + 1))
    }
}
