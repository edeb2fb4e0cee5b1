//! What a node measures, and how it tells: in the formats that Prometheus reads.
//!
//! Counting takes a few additions, no lock and, once a service is known, no memory. Everything else is read from the node's status
//! at each request. No name of a shard or key becomes a label: their number has no bound.
mod exposition;
mod handlers;
mod process;
mod protobuf;
mod text;
pub(crate) mod timeline;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use isx_protocol::error::{Class, Code};
use isx_protocol::inbox::HandlerStats;
use isx_protocol::request::Response;

pub(crate) use self::exposition::{Sources, exposition, findings};
pub(crate) use self::process::resident_bytes;
pub(crate) use self::text::Format;

/// Upper ends of a histogram's buckets. Unit: us.
const BOUNDS_US: [u64; 16] = [
    100, 250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 500_000, 1_000_000, 2_500_000,
    5_000_000, 10_000_000,
];

/// Kinds of requests, by service, that have figures of their own; what is asked of further services is counted together. An answer
/// has to hold them all.
const SERIES_MAX: usize = 200;
/// The name under which that is.
const OTHERS: &str = "(others)";

/// Native histograms have 2^this buckets for each doubling.
const NATIVE_SCHEMA: i64 = 2;
/// Prometheus' index of the first native bucket, which ends at 2^-20 s and takes all that is shorter.
const NATIVE_FIRST: i64 = -80;
/// The last native bucket ends at about an hour, and takes all that is longer.
const NATIVE_BUCKETS: usize = 128;

/// How long something took, in counts by size. Any thread may read it, and only one may add to it.
#[derive(Debug)]
pub(crate) struct Histogram {
    /// The last one: longer than all bounds.
    counts: [AtomicU64; BOUNDS_US.len() + 1],
    sum_us: AtomicU64,
    native: [AtomicU64; NATIVE_BUCKETS],
}

impl Default for Histogram {
    fn default() -> Self {
        Self {
            counts: Default::default(),
            sum_us: AtomicU64::new(0),
            native: [const { AtomicU64::new(0) }; NATIVE_BUCKETS],
        }
    }
}

/// The place of `ceil(4 * log2(seconds))` among the native buckets, read from the bits of the number.
fn native_bucket(us: u64) -> usize {
    const FRACTION: u64 = (1 << 52) - 1;
    const STEPS: [f64; 4] = [
        1.0,
        1.189_207_115_002_721,
        std::f64::consts::SQRT_2,
        1.681_792_830_507_429,
    ];
    let bits = (us as f64 / 1e6).to_bits();
    let steps = STEPS
        .iter()
        .filter(|step| step.to_bits() & FRACTION < bits & FRACTION)
        .count();
    let index = (((bits >> 52) as i64 - 1023) << NATIVE_SCHEMA) + steps as i64;
    (index - NATIVE_FIRST).clamp(0, NATIVE_BUCKETS as i64 - 1) as usize
}

/// A time, and the buckets that it falls into.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Observation {
    us: u64,
    classic: usize,
    native: usize,
}

impl Observation {
    pub(crate) fn new(us: u64) -> Self {
        Self {
            us,
            classic: BOUNDS_US.partition_point(|bound| *bound < us),
            native: native_bucket(us),
        }
    }

    /// Becomes another time. Requests that arrive together and are answered together take the same.
    pub(crate) fn set(&mut self, us: u64) -> &Self {
        if self.us != us {
            *self = Self::new(us);
        }
        self
    }
}

impl Histogram {
    pub(crate) fn add(&self, took: Duration) {
        self.observe(&Observation::new(took.as_micros() as u64));
    }

    pub(crate) fn observe(&self, took: &Observation) {
        // With one writer no locked instruction is needed.
        let add = |count: &AtomicU64, more| count.store(count.load(Ordering::Relaxed) + more, Ordering::Relaxed);
        add(&self.counts[took.classic], 1);
        add(&self.native[took.native], 1);
        add(&self.sum_us, took.us);
    }

    /// Adds the times of another histogram.
    pub(crate) fn merge(&mut self, other: &Self) {
        let own = self.counts.iter_mut().chain(&mut self.native).chain([&mut self.sum_us]);
        for (sum, more) in own.zip(other.counts.iter().chain(&other.native).chain([&other.sum_us])) {
            *sum.get_mut() += more.load(Ordering::Relaxed);
        }
    }

    /// All times together. Unit: us.
    pub(crate) fn sum_us(&self) -> u64 {
        self.sum_us.load(Ordering::Relaxed)
    }

    /// The time that this share of all did not exceed, up to a fifth too long; `None` without any. Unit: us.
    pub(crate) fn quantile_us(&self, share: f64) -> Option<u64> {
        let counts = self.native.each_ref().map(|count| count.load(Ordering::Relaxed));
        let (wanted, mut below) = ((counts.iter().sum::<u64>() as f64 * share).max(1.0), 0);
        let bucket = counts.iter().position(|count| {
            below += count;
            below as f64 >= wanted
        })?;
        let doublings = (bucket as i64 + NATIVE_FIRST) as f64 / f64::from(1 << NATIVE_SCHEMA);
        Some((doublings.exp2() * 1e6) as u64)
    }

    /// For each bound and for infinity, how many took at most so long.
    fn cumulative(&self) -> impl Iterator<Item = u64> {
        self.counts.iter().scan(0, |below, count| {
            *below += count.load(Ordering::Relaxed);
            Some(*below)
        })
    }

    fn count(&self) -> u64 {
        self.counts.iter().map(|count| count.load(Ordering::Relaxed)).sum()
    }
}

/// What lanes measure beside their status.
#[derive(Debug, Default)]
pub(crate) struct Figures {
    pub(crate) requests: Requests,
    pub(crate) handlers: Vec<HandlerStats>,
    /// By service: its bytes in the shards that are led here, and its quota.
    pub(crate) services: BTreeMap<String, (u64, Option<u64>)>,
    pub(crate) queue: Histogram,
    pub(crate) log_sync: Histogram,
    pub(crate) checkpoint: Histogram,
}

impl Figures {
    /// Adds those of another lane.
    pub(crate) fn merge(&mut self, other: Self) {
        self.requests.merge(&other.requests);
        self.handlers = HandlerStats::merge(self.handlers.drain(..).chain(other.handlers));
        for (service, (bytes, quota)) in other.services {
            self.services.entry(service).or_insert((0, quota)).0 += bytes;
        }
        self.queue.merge(&other.queue);
        self.log_sync.merge(&other.log_sync);
        self.checkpoint.merge(&other.checkpoint);
    }
}

/// How a request ended, as a label.
const OUTCOMES: [&str; 5] = ["ok", "refused", "retry", "unknown", "failed"];

/// An index into [`OUTCOMES`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Outcome {
    Ok,
    Refused,
    Retry,
    Unknown,
    Failed,
}

impl Outcome {
    pub(crate) fn of(response: &Response) -> Self {
        match response {
            Response::Error(error) => match error.class() {
                Class::Refused => Self::Refused,
                Class::Retry => Self::Retry,
                Class::Unknown => Self::Unknown,
                Class::Corrupt | Class::Bug => Self::Failed,
            },
            _ => Self::Ok,
        }
    }

    /// The outcome of an HTTP request whose last attempt got this answer. `None` if the gateway never retries such an answer.
    pub(crate) fn after_retries(response: &Response) -> Option<Self> {
        match (Self::of(response), response) {
            (_, Response::Error(error)) if error.code == Code::Busy => None,
            (Self::Retry, _) => Some(Self::Failed),
            (Self::Unknown, _) => Some(Self::Unknown),
            _ => None,
        }
    }
}

/// Names the requests of one kind to one service.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Series(usize);

/// All requests of callers, by service and kind. The empty name has what is for no service.
#[derive(Debug, Default)]
pub(crate) struct Requests {
    by_service: BTreeMap<Box<str>, Vec<(&'static str, Series)>>,
    by_outcome: Vec<[Histogram; OUTCOMES.len()]>,
    verbs: Vec<&'static str>,
}

impl Requests {
    /// Where requests of this kind are counted. A service gets figures of its own only if it `exists`: callers can make names up.
    pub(crate) fn series(&mut self, service: &str, verb: &'static str, exists: impl FnOnce() -> bool) -> Series {
        let find = |service: &str| {
            Some(
                self.by_service
                    .get(service)?
                    .iter()
                    .find(|(known, _)| *known == verb)?
                    .1,
            )
        };
        if let Some(series) = find(service) {
            return series;
        }
        let is_own = self.by_outcome.len() < SERIES_MAX && (service.is_empty() || exists());
        let service = if is_own { service } else { OTHERS };
        if let Some(series) = find(service) {
            return series;
        }
        let series = Series(self.by_outcome.len());
        self.by_outcome.push(Default::default());
        self.verbs.push(verb);
        self.by_service.entry(service.into()).or_default().push((verb, series));
        series
    }

    /// Adds the requests that another lane has counted.
    pub(crate) fn merge(&mut self, other: &Self) {
        for (service, known) in &other.by_service {
            for &(verb, series) in known {
                let own = self.series(service, verb, || true);
                for (sum, more) in self.by_outcome[own.0].iter_mut().zip(&other.by_outcome[series.0]) {
                    sum.merge(more);
                }
            }
        }
    }

    /// The kind of request that a series counts.
    pub(crate) fn verb(&self, series: Series) -> &'static str {
        self.verbs[series.0]
    }

    /// Counts a request that was answered.
    pub(crate) fn add(&self, series: Series, took: &Observation, outcome: Outcome) {
        self.by_outcome[series.0][outcome as usize].observe(took);
    }

    /// Requests of all series that failed or have an unknown outcome.
    fn failures(&self) -> u64 {
        self.by_outcome
            .iter()
            .map(|[.., unknown, failed]| unknown.count() + failed.count())
            .sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_took_as_long_as_a_bound_is_in_its_bucket() {
        let histogram = Histogram::default();
        for us in [0, 100, 101, 10_000_000, 10_000_001] {
            histogram.add(Duration::from_micros(us));
        }
        let counts: Vec<u64> = histogram
            .counts
            .iter()
            .map(|count| count.load(Ordering::Relaxed))
            .collect();
        assert_eq!((counts[0], counts[1], counts[15], counts[16]), (2, 1, 1, 1));
        assert_eq!(histogram.count(), 5);
    }

    #[test]
    fn native_buckets_are_those_of_prometheus() {
        for us in (1..100_000).chain([250_000, 1_000_000, 1_000_001, 3_000_000_000]) {
            let index = (4.0 * (us as f64 / 1e6).log2()).ceil() as i64;
            assert_eq!(native_bucket(us) as i64 + NATIVE_FIRST, index, "{us} us");
        }
        assert_eq!((native_bucket(0), native_bucket(u64::MAX)), (0, NATIVE_BUCKETS - 1));
    }

    #[test]
    fn services_take_no_more_than_their_share() {
        let mut requests = Requests::default();
        for (exists, series) in [(false, 1), (true, SERIES_MAX)] {
            for n in 0..1_000 {
                requests.series(&format!("s{n}"), "get", || exists);
            }
            assert_eq!(requests.by_outcome.len(), series);
        }
        let first = requests.series("s0", "get", || true);
        assert_eq!(first, requests.series("s0", "get", || true));
        assert_ne!(first, requests.series("s0", "put", || true));
    }
}
