//! The text format of Prometheus, version 0.0.4, and the switch to its protobuf format.
use std::borrow::Cow;
use std::fmt::{Display, Write as _};
use std::sync::atomic::Ordering;

use super::protobuf::Protobuf;
use super::{BOUNDS_US, Histogram};
use bytes::Bytes;

/// How metrics are written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Format {
    Text,
    Protobuf,
}

/// Families of samples, each with what it is.
pub(super) struct Text {
    text: String,
    /// Takes everything in place of `text`.
    protobuf: Option<Protobuf>,
    /// The label that all samples have.
    node: String,
}

impl Text {
    pub(super) fn new(node: String, format: Format) -> Self {
        Self {
            protobuf: (format == Format::Protobuf).then(Protobuf::default),
            text: String::new(),
            node,
        }
    }

    /// Begins a family; its samples follow.
    pub(super) fn family(&mut self, name: &str, kind: &str, help: &str) {
        if let Some(protobuf) = &mut self.protobuf {
            return protobuf.family(name, kind, help);
        }
        let _ = write!(self.text, "# HELP {name} {help}\n# TYPE {name} {kind}\n");
    }

    pub(super) fn sample(&mut self, name: &str, labels: &[(&str, &str)], value: impl Display) {
        if let Some(protobuf) = &mut self.protobuf {
            let value = value.to_string().parse().unwrap_or(f64::NAN);
            return protobuf.sample(&[&[("node", &*self.node)], labels].concat(), value);
        }
        let _ = write!(self.text, "{name}{{node=\"{}\"", escape(&self.node));
        for (label, text) in labels {
            let _ = write!(self.text, ",{label}=\"{}\"", escape(text));
        }
        let _ = writeln!(self.text, "}} {value}");
    }

    /// A family with one sample that goes up and down.
    pub(super) fn gauge(&mut self, name: &str, help: &str, value: impl Display) {
        self.family(name, "gauge", help);
        self.sample(name, &[], value);
    }

    /// A family with one sample that only grows.
    pub(super) fn counter(&mut self, name: &str, help: &str, value: impl Display) {
        self.family(name, "counter", help);
        self.sample(name, &[], value);
    }

    /// The samples of one histogram.
    pub(super) fn histogram(&mut self, name: &str, labels: &[(&str, &str)], histogram: &Histogram) {
        if let Some(protobuf) = &mut self.protobuf {
            return protobuf.histogram(&[&[("node", &*self.node)], labels].concat(), histogram);
        }
        let mut below = 0;
        let bucket = format!("{name}_bucket");
        let bounds = BOUNDS_US.iter().map(|us| seconds(*us)).chain(["+Inf".to_owned()]);
        for (count, bound) in histogram.cumulative().zip(bounds) {
            below = count;
            self.sample(&bucket, &[labels, &[("le", &bound)]].concat(), below);
        }
        let sum = seconds(histogram.sum_us.load(Ordering::Relaxed));
        self.sample(&format!("{name}_sum"), labels, sum);
        // The buckets are read one after the other: their sum agrees with the last of them.
        self.sample(&format!("{name}_count"), labels, below);
    }

    pub(super) fn finish(self) -> Bytes {
        match self.protobuf {
            Some(protobuf) => protobuf.finish().into(),
            None => self.text.into(),
        }
    }
}

/// Microseconds as seconds.
pub(super) fn seconds(us: u64) -> String {
    (us as f64 / 1e6).to_string()
}

/// Hardly any label needs it: thousands of samples are written on the core's thread.
fn escape(text: &str) -> Cow<'_, str> {
    if !text.contains(['\\', '"', '\n']) {
        return text.into();
    }
    let escaped = text.replace('\\', r"\\").replace('"', "\\\"").replace('\n', r"\n");
    escaped.into()
}
