//! The health findings that existed before an upgrade.
//!
//! They are stored in the reason of each drain. The reason marks the drain as the upgrade's own, and keeps a resumed run from accepting
//! the finding that stopped it.
use std::collections::BTreeMap;

use crate::command::health::findings::{Finding, Severity, findings};
use crate::link::Cluster;
use crate::render::shell::Typed;

const REASON: &str = "; earlier findings:";
pub(super) const UPGRADE: &str = "upgrade run";
pub(super) const RESTART: &str = "node restart";

/// Every upgrade causes these.
const EXPECTED: [&str; 2] = ["VERSION_SKEW", "UPGRADE_NOT_FINALIZED"];

/// The number of findings per code. Their texts contain figures that change.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Baseline(BTreeMap<String, usize>);

impl Baseline {
    pub(super) fn of(findings: &[Finding]) -> Self {
        let mut counts = BTreeMap::new();
        for finding in findings {
            *counts.entry(finding.code.to_owned()).or_default() += 1;
        }
        Self(counts)
    }

    /// `None` if a rollout did not write this reason.
    pub(super) fn from_reason(reason: &str) -> Option<Self> {
        let pairs = [UPGRADE, RESTART]
            .into_iter()
            .find_map(|command| reason.strip_prefix(command))?
            .strip_prefix(REASON)?
            .split(' ')
            .filter_map(|word| word.split_once('='));
        let counts = pairs.map(|(code, count)| Some((code.to_owned(), count.parse().ok()?)));
        counts.collect::<Option<_>>().map(Self)
    }

    pub(super) fn reason(&self, command: &str) -> String {
        let counts = Vec::from_iter(self.0.iter().map(|(code, count)| format!("{code}={count}")));
        match counts.is_empty() {
            true => format!("{command}{REASON} none"),
            false => format!("{command}{REASON} {}", counts.join(" ")),
        }
    }

    /// The findings of each code that has become more frequent.
    pub(super) fn new_findings(&self, cluster: &Cluster) -> Vec<Finding> {
        let mut findings = problems(cluster);
        let now = Self::of(&findings);
        findings.retain(|finding| now.0.get(finding.code) > self.0.get(finding.code));
        findings
    }
}

/// The findings that can stop an upgrade. Blocked operations are left out, because a drain can block them.
pub(super) fn problems(cluster: &Cluster) -> Vec<Finding> {
    let mut findings = findings(&Typed::default(), cluster, Some(&[]));
    findings.retain(|finding| finding.severity > Severity::Note && !EXPECTED.contains(&finding.code));
    findings
}
