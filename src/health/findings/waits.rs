//! Findings for whatever waits longer than it should.
use std::collections::{BTreeMap, BTreeSet};

use super::{Found, Severity};
use super::{hosts, network};
use crate::Survey;
use crate::command;
use isx_protocol::waits::{Object, Wait, WaitCode, some_of};

/// The finding of an overdue wait; `None` where another one reports it. A new code must be decided here.
fn finding_of(code: WaitCode) -> Option<(&'static str, Severity)> {
    use WaitCode::*;
    match code {
        NodeRefused => Some(("NODE_REFUSED", Severity::Warn)),
        Throttled => Some(("CALLER_THROTTLED", Severity::Warn)),
        Apply => Some(("SHARD_NOT_APPLYING", Severity::Critical)),

        Checkpoint | Forward | Waking | Transfer | Commit | Outcome | Snapshot | FollowerBehind | Joint | Order
        | BackupStep => Some(("WAIT_LONG", Severity::Warn)),
        DiskSlow | DiskShort | DiskFull | NoQuorum | LeaderSilent | Election | EntryBlocked | Damaged | Frozen
        | NodeSilent | Sealed | Messages | Parked | Cooldown | Verify | Watch | Work => None,
    }
}

pub(super) fn look(cluster: &Survey, found: &mut Found) {
    let is_down = |object: &Object| matches!(object, Object::Node(node) if !cluster.answered.contains_key(node) || hosts::reported(cluster, *node).is_some());

    let mut by_code: BTreeMap<WaitCode, Vec<&Wait>> = BTreeMap::new();
    for (reporter, wait) in cluster.waits().filter(|(_, wait)| wait.is_overdue()) {
        // NODE_DOWN and LINK_DOWN are the findings for these.
        let is_cut_off =
            |object: &Object| matches!(object, Object::Node(node) if network::is_broken(cluster, reporter, *node));
        if !wait.on.iter().any(|on| is_down(on) || is_cut_off(on)) {
            by_code.entry(wait.code).or_default().push(wait);
        }
    }
    for (code, waits) in by_code {
        let Some((finding, severity)) = finding_of(code) else {
            continue;
        };
        let names: BTreeSet<String> = waits.iter().map(|wait| cluster.name_of(&wait.of)).collect();
        let what = format!("{} {}", some_of(&names), code.what());
        let worst = waits
            .iter()
            .max_by_key(|wait| wait.for_ms)
            .expect("a group has a member");
        let name = cluster.name_of(&worst.of);
        let next = match code {
            WaitCode::NodeRefused => hosts::replacement(cluster, &name),
            _ => command!("isxctl why {}", name),
        };
        found.add(finding, severity, Some(worst.for_ms), what, next);
    }
}
