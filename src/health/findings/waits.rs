//! Findings for whatever waits longer than it should.
use std::collections::{BTreeMap, BTreeSet};

use super::hosts;
use super::{Found, Severity};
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
        NodeSilent => Some(("LINK_DOWN", Severity::Warn)),
        Checkpoint | Forward | Waking | Transfer | Commit | Outcome | Snapshot | FollowerBehind | Joint | Order
        | BackupStep => Some(("WAIT_LONG", Severity::Warn)),
        DiskSlow | DiskShort | DiskFull | NoQuorum | LeaderSilent | Election | EntryBlocked | Damaged | Frozen
        | Sealed | Messages | Parked | Cooldown | Verify | Watch | Work => None,
    }
}

pub(super) fn look(cluster: &Survey, found: &mut Found) {
    let is_down = |object: &Object| matches!(object, Object::Node(node) if !cluster.answered.contains_key(node) || hosts::reported(cluster, *node).is_some());
    let links = cluster.silent_links();
    let broken = |object: &Object| match object {
        Object::Node(node) => links.get(node).map_or(0, BTreeSet::len),
        _ => 0,
    };
    let mut by_code: BTreeMap<WaitCode, Vec<(Object, &Wait)>> = BTreeMap::new();
    for (reporter, wait) in cluster.waits().filter(|(_, wait)| wait.is_overdue()) {
        // An isolated node reports all others as silent, so a link counts for the end that has more broken links.
        let of = match Object::Node(reporter) {
            reporter if wait.code == WaitCode::NodeSilent && broken(&reporter) > broken(&wait.of) => reporter,
            _ => wait.of.clone(),
        };
        // NODE_DOWN is the finding for these.
        let follows =
            wait.on.iter().any(is_down) || wait.code == WaitCode::NodeSilent && (is_down(&wait.of) || is_down(&of));
        if !follows {
            by_code.entry(wait.code).or_default().push((of, wait));
        }
    }
    for (code, waits) in by_code {
        let Some((finding, severity)) = finding_of(code) else {
            continue;
        };
        let names: BTreeSet<String> = waits.iter().map(|(of, _)| cluster.name_of(of)).collect();
        let what = match code {
            WaitCode::NodeSilent if names.len() > 1 => format!(
                "{} respond to isxctl but are unreachable from some nodes",
                some_of(&names)
            ),
            WaitCode::NodeSilent => format!(
                "{} responds to isxctl but is unreachable from some nodes",
                some_of(&names)
            ),
            _ => format!("{} {}", some_of(&names), code.what()),
        };
        let (of, worst) = waits
            .iter()
            .max_by_key(|(of, wait)| ((code == WaitCode::NodeSilent).then(|| broken(of)), wait.for_ms))
            .expect("a group has a member");
        let name = cluster.name_of(of);
        let next = match code {
            WaitCode::NodeRefused => hosts::replacement(cluster, &name),
            WaitCode::NodeSilent => {
                format!("allow UDP between {name} and the other nodes, or check their logs for a refused certificate")
            }
            _ => command!("isxctl why {}", name),
        };
        found.add(finding, severity, Some(worst.for_ms), what, next);
    }
}
