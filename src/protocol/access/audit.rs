//! The audit trail: who did what from where. Everything beyond reading and writing entities is in it, and every refusal
//! for want of rights.
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::error::{Code, Proof};
use crate::id::NodeId;
use crate::principal::{Principal, Role};

pub use crate::principal::CallerAddress;

/// Entries that the directory keeps; the oldest go first. Unit: entries.
pub const AUDIT_KEPT: usize = 1_000;
/// Of these, what was refused or is not known: a caller that makes refusals can't make what was done be forgotten. Unit: entries.
pub const AUDIT_REFUSED_KEPT: usize = 500;
/// The `call` of an entry that counts deletes: `about` is the service, and `times` the count from `wall_ms` on.
pub const DELETES: &str = "Delete";
/// The most of those entries that the directory keeps, so that they cannot displace all others.
pub const AUDIT_DELETES_KEPT: usize = 250;
/// Entries in one report of a node. Unit: entries.
pub const AUDIT_REPORT_MAX: usize = 32;
/// Longest text of an entry. Unit: bytes. With [`AUDIT_KEPT`] it bounds the whole trail to about 700 kB.
pub const AUDIT_TEXT_MAX: usize = 256;

/// One thing that was done, or refused.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditEntry {
    /// When, by the wall clock of the node that was asked. Unit: ms since 1970.
    pub wall_ms: u64,
    /// The node that was asked.
    pub node: NodeId,
    /// The node's count of entries; with `wall_ms` and `node` it names the entry.
    pub number: u64,
    /// The name in the caller's certificate; empty where there is none.
    pub who: String,
    /// The caller's role.
    pub role: Role,
    /// The caller's address, as the node saw it.
    pub from: Option<CallerAddress>,
    /// The request's name, as in `Request::CALLS`.
    pub call: String,
    /// What it was about. No secret and no document is ever in it.
    pub about: String,
    /// What it was answered with instead of being done; `None` where it was done.
    pub error: Option<Code>,
    /// How often the same thing ended the same way since the entry before.
    pub times: u64,
}

/// A finding began or ended, as one node saw it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FindingChange {
    /// When, by the node's wall clock. Unit: ms since 1970.
    pub wall_ms: u64,
    /// The node.
    pub node: NodeId,
    /// Counted together with the node's audit entries.
    pub number: u64,
    /// The finding's code.
    pub code: String,
    /// What has changed, in a sentence.
    pub what: String,
}

/// What a node reports to the directory for its records.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "AuditEntry", into = "AuditEntry")]
pub enum Report {
    /// For the audit trail.
    Audit(AuditEntry),
    /// For the cluster's events.
    Finding(FindingChange),
}

impl Report {
    /// Its place among the node's reports.
    pub fn number(&self) -> u64 {
        match self {
            Self::Audit(entry) => entry.number,
            Self::Finding(change) => change.number,
        }
    }
}

/// Releases up to 0.3.0 logged a finding as an audit entry with this call.
const FINDING_CALL: &str = "Finding";

impl From<AuditEntry> for Report {
    fn from(entry: AuditEntry) -> Self {
        if entry.call != FINDING_CALL {
            return Self::Audit(entry);
        }
        let entry = entry.bounded();
        let (code, what) = entry.about.split_once(' ').unwrap_or(("", &entry.about));
        Self::Finding(FindingChange {
            wall_ms: entry.wall_ms,
            node: entry.node,
            number: entry.number,
            code: code.to_owned(),
            what: what.to_owned(),
        })
    }
}

impl From<Report> for AuditEntry {
    fn from(report: Report) -> Self {
        let change = match report {
            Report::Audit(entry) => return entry,
            Report::Finding(change) => change,
        };
        let Principal { name: who, role, from } = Principal::isx();
        let entry = Self {
            wall_ms: change.wall_ms,
            node: change.node,
            number: change.number,
            who,
            role,
            from,
            call: FINDING_CALL.to_owned(),
            about: format!("{} {}", change.code, change.what),
            error: None,
            times: 1,
        };
        entry.bounded()
    }
}

/// How something in the trail ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    /// It was done.
    Done,
    /// It was not.
    Refused,
    /// It may have been done.
    Unknown,
}

/// What failures to do something are the same: who, which call, from which address, which error.
pub type Repeated = (String, String, Option<[u8; 16]>, Code);

impl AuditEntry {
    /// Cuts texts to [`AUDIT_TEXT_MAX`]: the same on every replica, whatever a node reports.
    pub fn bounded(mut self) -> Self {
        for text in [&mut self.who, &mut self.call, &mut self.about] {
            if text.len() > AUDIT_TEXT_MAX {
                let end = (0..=AUDIT_TEXT_MAX).rev().find(|&at| text.is_char_boundary(at));
                text.truncate(end.unwrap_or(0));
            }
        }
        self
    }

    /// How it ended.
    pub fn outcome(&self) -> Outcome {
        match self.error.map(Code::proof) {
            None => Outcome::Done,
            Some(Proof::None) => Outcome::Unknown,
            Some(Proof::ThisAttempt | Proof::Never) => Outcome::Refused,
        }
    }

    /// What it is a repetition of, if it is one; `None` where something was done, which is told each time.
    pub fn repeated(&self) -> Option<Repeated> {
        let ip = self.from.map(CallerAddress::ip);
        self.error.map(|code| (self.who.clone(), self.call.clone(), ip, code))
    }
}

impl fmt::Display for AuditEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.outcome(), self.error) {
            (Outcome::Refused, Some(code)) => write!(f, "refused {code}"),
            (Outcome::Unknown, Some(code)) => write!(f, "unknown {code}"),
            _ => f.write_str("done"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_are_bounded_and_addresses_print() {
        let entry = AuditEntry {
            wall_ms: 1,
            node: NodeId(1),
            number: 1,
            who: "é".repeat(AUDIT_TEXT_MAX),
            role: Role::Admin,
            from: Some(CallerAddress::new(
                [0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0xff, 0xff, 127, 0, 0, 1],
                7,
            )),
            call: "Get".to_owned(),
            about: "x".repeat(10_000),
            error: None,
            times: 1,
        };
        let bounded = entry.bounded();
        assert_eq!(
            (bounded.who.len(), bounded.about.len()),
            (AUDIT_TEXT_MAX, AUDIT_TEXT_MAX)
        );
        assert_eq!(
            bounded.from.map(|from| from.to_string()).as_deref(),
            Some("127.0.0.1:7")
        );
        let with = |error| AuditEntry {
            error,
            ..bounded.clone()
        };
        let told = [None, Some(Code::Forbidden), Some(Code::OutcomeUnknown)].map(|error| with(error).to_string());
        assert_eq!(told, ["done", "refused ISX-1401", "unknown ISX-1101"]);
        assert_eq!(with(None).repeated(), None);
        assert!(with(Some(Code::Forbidden)).repeated().is_some());
    }
}
