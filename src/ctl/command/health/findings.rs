//! Findings as `isxctl` shows them. The rules are in `isx_health`.
pub(crate) use isx_health::findings::{CLOCKS_APART_MS, Finding, Severity};

use crate::exit;
use crate::link::Cluster;
use crate::render::shell::Typed;
use crate::render::table::Listing;
use crate::render::text::span;
use isx_protocol::op::OpView;

/// All findings, the worst first, with commands for the cluster that was named.
pub(crate) fn findings(typed: &Typed, cluster: &Cluster, work: Option<&[OpView]>) -> Vec<Finding> {
    let mut findings = isx_health::findings::findings(cluster, work);
    for finding in &mut findings {
        finding.next = typed.here(&finding.next);
    }
    findings
}

pub(crate) fn exit_code(worst: Option<Severity>) -> u8 {
    match worst {
        None | Some(Severity::Note) => exit::OK,
        Some(Severity::Warn) => exit::WARN,
        Some(Severity::Critical) => exit::CRITICAL,
    }
}

pub(crate) fn listing() -> Listing<'static, Finding> {
    Listing::new("isx.health/1")
        .kept(&["SEVERITY", "WHAT"])
        .column("CODE", "code", |finding: &Finding| finding.code)
        .column("SEVERITY", "severity", |finding| finding.severity.label())
        .column("SINCE", "sinceMs", |finding| finding.since_ms.map(|ms| (span(ms), ms)))
        .column("WHAT", "what", |finding| finding.what.clone())
        .next_step(|finding| Some(finding.next.clone()))
}
