//! A node's copy of the quotas, and its share of each user's rate.
//!
//! The copy is only in memory. The directory's leader sends it with every report, so a node that restarts enforces nothing until
//! it hears from that leader.
use std::collections::BTreeMap;

use crate::waits::Reasons;
use isx_protocol::error::{Code, WireError};
use isx_protocol::id::NodeId;
use isx_protocol::quota::QuotaStatus;
use isx_protocol::units::{instant_text, size_text};
use isx_protocol::waits::{Object, WaitCode};
use isx_state::limits::REPORT_EVERY;
use isx_state::time::{Span, Time};

/// A peer's demand counts for so long, so that one lost report changes nothing.
const DEMAND_LASTS: Span = Span(REPORT_EVERY.0 * 5 / 2);
/// A user counts as throttled for so long after a refusal.
const THROTTLED_FOR: Span = Span::secs(10);
/// A service is reported from this usage on. Unit: percent of its quota.
const NEARLY_FULL_PERCENT: u128 = 90;

#[derive(Debug, Default)]
pub(crate) struct QuotaControl {
    status: QuotaStatus,
    users: BTreeMap<String, Bucket>,
    /// When the requests that the buckets count began.
    counting_since: Time,
}

/// A token bucket that holds one second of this node's share.
#[derive(Debug)]
struct Bucket {
    /// The rate for the whole cluster. Unit: requests per second.
    rate: u32,
    tokens: f64,
    filled: Time,
    requests: u32,
    /// This node's demand in the last interval, and that of its peers. Unit: requests per second.
    demand: u32,
    peers: BTreeMap<NodeId, (Time, u32)>,
    refused: Option<Time>,
}

impl Bucket {
    fn new(rate: u32, now: Time) -> Self {
        Self {
            rate,
            tokens: rate.into(),
            filled: now,
            requests: 0,
            demand: 0,
            peers: BTreeMap::new(),
            refused: None,
        }
    }

    /// What the peers leave, or at least a part in proportion to the demand. Unit: requests per second.
    fn share(&self) -> f64 {
        let others: f64 = self.peers.values().map(|&(_, demand)| f64::from(demand)).sum();
        let (rate, own) = (f64::from(self.rate), f64::from(self.demand.max(self.requests).max(1)));
        (rate - others).max(rate * own / (own + others))
    }

    /// The error is the time until the next token. Unit: ms.
    fn take(&mut self, now: Time) -> Result<(), u32> {
        self.requests = self.requests.saturating_add(1);
        let share = self.share();
        let earned = now.since(std::mem::replace(&mut self.filled, now)).0 as f64 / 1e9 * share;
        self.tokens = (self.tokens + earned).min(share.max(1.0));
        if self.tokens < 1.0 {
            self.refused = Some(now);
            return Err(((1.0 - self.tokens) / share * 1e3).min(999.0) as u32 + 1);
        }
        self.tokens -= 1.0;
        Ok(())
    }
}

impl QuotaControl {
    pub(crate) fn status(&self) -> &QuotaStatus {
        &self.status
    }

    pub(crate) fn learn(&mut self, status: QuotaStatus, now: Time) {
        if status.quotas.version < self.status.quotas.version {
            return;
        }
        self.users.retain(|user, _| status.quotas.rates.contains_key(user));
        for (user, &rate) in &status.quotas.rates {
            self.users
                .entry(user.clone())
                .or_insert_with(|| Bucket::new(rate, now))
                .rate = rate;
        }
        self.status = status;
    }

    /// Counts one request of this user, or refuses it.
    pub(crate) fn admit(&mut self, user: &str, now: Time) -> Result<(), WireError> {
        let Some(bucket) = self.users.get_mut(user) else {
            return Ok(());
        };
        bucket.take(now).map_err(|retry_after_ms| WireError {
            retry_after_ms,
            ..WireError::new(Code::Busy, over_rate(user, bucket.rate))
        })
    }

    /// This node's demand, for a report.
    pub(crate) fn demand(&mut self, now: Time) -> Vec<(String, u32)> {
        let interval = now.since(self.counting_since);
        // A report that is sent early would measure too few requests.
        if interval.0 >= REPORT_EVERY.0 / 2 {
            self.counting_since = now;
            for bucket in self.users.values_mut() {
                let requests = u64::from(std::mem::take(&mut bucket.requests));
                bucket.demand = u32::try_from(requests * 1_000_000_000 / interval.0).unwrap_or(u32::MAX);
                bucket.peers.retain(|_, (heard, _)| now.since(*heard) < DEMAND_LASTS);
            }
        }
        let active = self.users.iter().filter(|(_, bucket)| bucket.demand > 0);
        active.map(|(user, bucket)| (user.clone(), bucket.demand)).collect()
    }

    /// The demand of this node and all its peers, in the order of the users.
    pub(crate) fn total_demand(&self) -> Vec<u32> {
        let total = |bucket: &Bucket| {
            bucket
                .peers
                .values()
                .fold(bucket.demand, |sum, &(_, demand)| sum.saturating_add(demand))
        };
        self.users.values().map(total).collect()
    }

    /// That `total` without the part of one peer.
    pub(crate) fn demand_without(&self, total: &[u32], peer: NodeId) -> Vec<(String, u32)> {
        let others = |((user, bucket), total): ((&String, &Bucket), &u32)| {
            let others = total.saturating_sub(bucket.peers.get(&peer).map_or(0, |&(_, demand)| demand));
            (others > 0).then(|| (user.clone(), others))
        };
        self.users.iter().zip(total).filter_map(others).collect()
    }

    pub(crate) fn learn_demand(&mut self, peer: NodeId, demand: &[(String, u32)], now: Time) {
        for (user, per_second) in demand {
            if let Some(bucket) = self.users.get_mut(user) {
                bucket.peers.insert(peer, (now, *per_second));
            }
        }
    }

    pub(crate) fn list_waits(&self, reasons: &mut Reasons) {
        for (user, bucket) in &self.users {
            if bucket.refused.is_some_and(|at| reasons.now.since(at) < THROTTLED_FOR) {
                reasons
                    .add(WaitCode::Throttled, Object::Caller(user.clone()))
                    .detail(over_rate(user, bucket.rate));
            }
        }
    }

    pub(crate) fn findings(&self) -> impl Iterator<Item = String> {
        let shortened = self.status.history.iter().filter(|(_, usage)| usage.is_shortened);
        let short = shortened.filter_map(|(service, usage)| {
            let ((_, limit), reach) = (self.status.quotas.history.get(service)?, instant_text(usage.reaches_ms));
            Some(format!(
                "HISTORY_SHORT {service} has history only since {reach}, because it has reached its size limit ({limit})"
            ))
        });
        short.chain(self.status.usage().filter_map(|(service, used, quota)| {
            let (code, effect) = match u128::from(used) * 100 / u128::from(quota.max(1)) {
                100.. => ("QUOTA_REACHED", ", and refuses writes other than deletes"),
                NEARLY_FULL_PERCENT.. => ("QUOTA_NEAR", ""),
                _ => return None,
            };
            let (used, quota) = (size_text(used), size_text(quota));
            Some(format!("{code} {service} uses {used} of its quota of {quota}{effect}"))
        }))
    }
}

fn over_rate(user: &str, rate: u32) -> String {
    format!("`{user}` exceeds its quota of {rate} requests per second")
}
