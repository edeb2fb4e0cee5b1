//! The protobuf format of Prometheus, the only one with native histograms: `MetricFamily` messages, each behind its length.
//!
//! Field numbers are those of `io/prometheus/client/metrics.proto` in <https://github.com/prometheus/client_model>.
use std::sync::atomic::Ordering;

use super::{BOUNDS_US, Histogram, NATIVE_FIRST, NATIVE_SCHEMA};

/// The fields of a message.
#[derive(Default)]
struct Fields(Vec<u8>);

impl Fields {
    fn varint(&mut self, mut value: u64) -> &mut Self {
        while value >= 0x80 {
            self.0.push(value as u8 | 0x80);
            value >>= 7;
        }
        self.0.push(value as u8);
        self
    }

    fn unsigned(&mut self, field: u64, value: u64) -> &mut Self {
        self.varint(field << 3).varint(value)
    }

    fn signed(&mut self, field: u64, value: i64) -> &mut Self {
        self.unsigned(field, (value << 1 ^ value >> 63).cast_unsigned())
    }

    fn double(&mut self, field: u64, value: f64) -> &mut Self {
        self.varint(field << 3 | 1).0.extend(value.to_le_bytes());
        self
    }

    fn bytes(&mut self, field: u64, value: impl AsRef<[u8]>) -> &mut Self {
        let value = value.as_ref();
        self.varint(field << 3 | 2).varint(value.len() as u64).0.extend(value);
        self
    }
}

/// Families of samples.
#[derive(Default)]
pub(super) struct Protobuf {
    ended: Fields,
    family: Fields,
    /// The field of `Metric` for this family's values.
    value_field: u64,
    has_samples: bool,
}

impl Protobuf {
    pub(super) fn family(&mut self, name: &str, kind: &str, help: &str) {
        self.end_family();
        let (metric_type, value_field) = match kind {
            "counter" => (0, 3),
            "histogram" => (4, 7),
            _ => (1, 2),
        };
        self.value_field = value_field;
        self.family.bytes(1, name).bytes(2, help).unsigned(3, metric_type);
    }

    pub(super) fn sample(&mut self, labels: &[(&str, &str)], value: f64) {
        self.metric(labels, Fields::default().double(1, value));
    }

    /// With classic and native buckets.
    pub(super) fn histogram(&mut self, labels: &[(&str, &str)], histogram: &Histogram) {
        let native = histogram.native.each_ref().map(|count| count.load(Ordering::Relaxed));
        let count = native.iter().sum();
        let mut fields = Fields::default();
        fields
            .unsigned(1, count)
            .double(2, histogram.sum_us.load(Ordering::Relaxed) as f64 / 1e6);
        for (below, us) in histogram.cumulative().zip(BOUNDS_US) {
            // Another thread may have added to it meanwhile.
            fields.bytes(
                3,
                &Fields::default()
                    .unsigned(1, below.min(count))
                    .double(2, us as f64 / 1e6)
                    .0,
            );
        }
        // One span from the first bucket in use to the last, and the differences between their counts.
        let first = native.iter().position(|&count| count > 0).unwrap_or(0);
        let end = native.iter().rposition(|&count| count > 0).map_or(0, |last| last + 1);
        let mut span = Fields::default();
        span.signed(1, NATIVE_FIRST + first as i64)
            .unsigned(2, (end - first) as u64);
        fields.signed(5, NATIVE_SCHEMA).bytes(12, span.0);
        let mut before = 0;
        for count in native[first..end].iter().map(|count| count.cast_signed()) {
            fields.signed(13, count - std::mem::replace(&mut before, count));
        }
        self.metric(labels, &fields);
    }

    pub(super) fn finish(mut self) -> Vec<u8> {
        self.end_family();
        self.ended.0
    }

    fn metric(&mut self, labels: &[(&str, &str)], value: &Fields) {
        let mut metric = Fields::default();
        for (name, text) in labels {
            metric.bytes(1, &Fields::default().bytes(1, name).bytes(2, text).0);
        }
        self.family.bytes(4, &metric.bytes(self.value_field, &value.0).0);
        self.has_samples = true;
    }

    fn end_family(&mut self) {
        let family = std::mem::take(&mut self.family).0;
        if std::mem::take(&mut self.has_samples) {
            self.ended.varint(family.len() as u64).0.extend(family);
        }
    }
}
