//! Distributed traces, as in W3C Trace Context (<https://www.w3.org/TR/trace-context/>).
use serde::{Deserialize, Serialize};

/// A span of a sampled trace, under which further work is recorded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct TraceParent {
    /// The trace's id.
    pub trace: u128,
    /// The span's id.
    pub span: u64,
}

impl TraceParent {
    /// Reads a `traceparent` header. `None` if it is invalid, or its trace is not sampled.
    pub fn parse(header: &str) -> Option<Self> {
        let mut parts = header.split('-');
        let mut hex = |digits: usize| {
            let is_hex = |part: &&str| {
                part.len() == digits && part.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
            };
            u128::from_str_radix(parts.next().filter(is_hex)?, 16).ok()
        };
        let (version, trace, span, flags) = (hex(2)?, hex(32)?, hex(16)? as u64, hex(2)?);
        // Later versions may have more parts.
        let is_known = version != 0xff && (version > 0 || parts.next().is_none());
        (is_known && trace != 0 && span != 0 && flags & 1 == 1).then_some(Self { trace, span })
    }

    /// A span below this one. Its id follows from `step` (FNV-1a), because it is stored in rows and must be the same on every replica.
    pub fn child(self, step: &impl Serialize) -> Self {
        let mix = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
        let span = crate::codec::encode(step).iter().fold(self.span, mix).max(1);
        Self { span, ..self }
    }
}

/// A step of a trace that has just ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TraceSpan {
    /// What caused it.
    pub parent: TraceParent,
    /// Its own id.
    pub id: u64,
    /// The kind of step, without a key: `write campaign`.
    pub name: String,
    /// By the wall clock of the node where it began. Unit: ms since 1970.
    pub began_ms: u64,
    /// Names and values.
    pub attributes: Vec<(&'static str, String)>,
    /// Whether it was refused or failed.
    pub is_error: bool,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_valid_and_sampled_headers_are_read() {
        let good = "00-000000000000000000000000000000ab-00000000000000cd-01";
        assert_eq!(
            TraceParent::parse(good),
            Some(TraceParent {
                trace: 0xab,
                span: 0xcd
            })
        );
        assert!(TraceParent::parse(&format!("01{}-more", &good[2..])).is_some());
        for (from, to) in [
            ("ab", "00"),
            ("cd", "00"),
            ("ab", "AB"),
            ("ab", "b"),
            ("00-", "ff-"),
            ("-01", "-00"),
            ("-01", "-+1"),
            ("-01", "-01-more"),
        ] {
            assert_eq!(TraceParent::parse(&good.replace(from, to)), None, "{from} -> {to}");
        }
    }
}
