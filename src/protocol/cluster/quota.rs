//! Quotas: the bytes that a service may store, and the requests per second that a user may make.
use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::error::{Code, WireError};
use crate::id::ShardId;
use crate::units::size_text;

/// The most quotas of both kinds together.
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
}

/// Sets one quota. `None` removes it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
#[allow(missing_docs, reason = "the fields are those of `Quotas`")]
pub enum QuotaChange {
    Bytes { service: String, bytes: Option<u64> },
    Rate { user: String, rate: Option<u32> },
}

impl fmt::Display for QuotaChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (kind, name, limit) = match self {
            Self::Bytes { service, bytes } => ("service", service, bytes.map(size_text)),
            Self::Rate { user, rate } => ("user", user, rate.map(|rate| format!("{rate} requests per second"))),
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

    /// The answer to a write that would add to a full service. Released clients cannot decode a new code.
    #[doc(hidden)]
    pub fn refusal(&self, service: &str) -> Option<WireError> {
        let quota = *self.quotas.bytes.get(service).filter(|_| self.is_full(service))?;
        let text = format!(
            "{service}{REFUSAL} of {}; delete entities, or ask an admin to raise it with `isxctl quota set`",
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
}
