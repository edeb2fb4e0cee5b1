//! How far a job is, and what it has found.
use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::id::{OpId, RequestId};
use crate::key::Position;
use crate::op::OpState;
use crate::units::instant_text;

/// A job, as the directory keeps it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Job {
    /// Jobs and operations share their numbers.
    pub id: OpId,
    pub kind: String,
    pub object: String,
    /// The user who started it.
    pub by: String,
    pub request: RequestId,
    /// No two jobs have the same. Unit: ms since 1970.
    pub started_ms: u64,
    /// 0 until it is over. Unit: ms since 1970.
    pub ended_ms: u64,
    pub state: OpState,
    /// The state that it enters after the page that may be under way.
    pub stopping: Option<OpState>,
    /// Unit: entities per second.
    pub rate: u32,
    /// How many entities its caller expected it to scan, or 0.
    pub expected: u64,
    pub cursor: Cursor,
    /// How many pages it has finished.
    pub pages: u64,
    pub tally: Tally,
    /// Why it has failed, or what it waits for.
    pub detail: String,
}

/// Where a job continues. It stays valid through splits and merges.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename = "JobCursor")]
pub struct Cursor {
    pub pass: u32,
    /// `None` at the start of the pass.
    pub from: Option<Position>,
    /// The next history row of that entity.
    pub resume: Bytes,
    /// Whether this round of a [rehearsal](super::PassKind::Rehearsal) has changed an entity.
    pub has_changed: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename = "JobTally")]
pub struct Tally {
    /// The entities that it has looked at, selected or not.
    pub scanned: u64,
    /// The same for the entries of an index.
    pub entries: u64,
    pub counts: BTreeMap<Verdict, u64>,
    /// The earliest and the latest time of its changes, by the clocks of their shards. Unit: ms since 1970.
    pub changed_ms: Option<(u64, u64)>,
}

/// What became of one selected entity.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename = "JobVerdict")]
pub enum Verdict {
    Changed,
    Deleted,
    Created,
    /// It needs no change. A count gives this verdict to each match.
    Same,
    /// An update of its index entry has not arrived yet.
    OnTheWay,
    /// An index lacks its entry.
    Missing,
    /// An index has an entry that is not its own.
    Stale,
    ChangedSince,
    SideEffects,
    Expired,
    Incomplete,
    Refused,
    Pending,
}

/// An entity that a job has skipped, or a fault that it has found.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Listed {
    pub entity: Position,
    pub verdict: Verdict,
    pub detail: String,
}

/// The result of one page, or the sum of several.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename = "JobReport")]
pub struct Report {
    pub tally: Tally,
    pub listed: Vec<Listed>,
    /// `None` after the last page.
    pub next: Option<Cursor>,
}

impl Verdict {
    /// Whether the entity was written.
    pub fn is_write(self) -> bool {
        self < Self::Same
    }

    /// Whether the entity did not get the change that it was selected for.
    pub fn is_skip(self) -> bool {
        self >= Self::ChangedSince
    }

    pub fn is_listed(self) -> bool {
        self >= Self::Missing
    }

    /// Its name in JSON.
    pub fn name(self) -> &'static str {
        match self {
            Self::Changed => "changed",
            Self::Deleted => "deleted",
            Self::Created => "created",
            Self::Same => "same",
            Self::OnTheWay => "onTheWay",
            Self::Missing => "missing",
            Self::Stale => "stale",
            Self::ChangedSince => "changedSince",
            Self::SideEffects => "sideEffects",
            Self::Expired => "expired",
            Self::Incomplete => "incomplete",
            Self::Refused => "refused",
            Self::Pending => "pending",
        }
    }
}

impl Tally {
    pub fn add(&mut self, other: &Self) {
        self.scanned += other.scanned;
        self.entries += other.entries;
        other
            .changed_ms
            .into_iter()
            .flat_map(<[u64; 2]>::from)
            .for_each(|ms| self.note_change(ms));
        for (&verdict, count) in &other.counts {
            *self.counts.entry(verdict).or_default() += count;
        }
    }

    pub(super) fn note_change(&mut self, ms: u64) {
        let (first, last) = self.changed_ms.unwrap_or((ms, ms));
        self.changed_ms = Some((first.min(ms), last.max(ms)));
    }

    /// The number of entities with such a verdict.
    pub fn count(&self, is_wanted: impl Fn(Verdict) -> bool) -> u64 {
        self.counts
            .iter()
            .filter(|(verdict, _)| is_wanted(**verdict))
            .map(|(_, count)| count)
            .sum()
    }

    pub fn to_json(&self) -> Value {
        let counts = self.counts.iter().map(|(verdict, count)| (verdict.name(), *count));
        json!({
            "scanned": self.scanned,
            "matched": self.count(|_| true),
            "changed": self.count(Verdict::is_write),
            "skipped": self.count(Verdict::is_skip),
            "counts": Value::from_iter(counts),
        })
    }
}

impl Report {
    /// Adds the next page.
    pub fn add(&mut self, page: &Self) {
        self.tally.add(&page.tally);
        self.listed.extend(
            page.listed
                .iter()
                .take(super::LISTED_MAX.saturating_sub(self.listed.len()))
                .cloned(),
        );
        self.next.clone_from(&page.next);
    }
}

impl Listed {
    pub fn to_json(&self) -> Value {
        json!({"entity": self.entity.to_string(), "state": self.verdict.name(), "detail": self.detail})
    }
}

impl Job {
    /// The id of its writes in timelines.
    pub fn write_id(&self) -> RequestId {
        RequestId::of_job(self.id, self.started_ms)
    }

    pub fn to_json(&self) -> Value {
        let mut json = self.tally.to_json();
        for (name, value) in [
            ("id", json!(self.id)),
            ("kind", json!(self.kind)),
            ("object", json!(self.object)),
            ("state", json!(self.state)),
            ("by", json!(self.by)),
            ("started", json!(instant_text(self.started_ms))),
            (
                "ended",
                json!(self.state.is_over().then(|| instant_text(self.ended_ms))),
            ),
            ("rate", json!(self.rate)),
            ("detail", json!(self.detail)),
        ] {
            json[name] = value;
        }
        json
    }
}
