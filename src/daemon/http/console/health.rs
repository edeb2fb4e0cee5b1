//! The findings of `isxctl health`, from the answers that this node has collected.
use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::known::Known;
use isx_health::Survey;
use isx_health::findings::{Finding, Severity, findings};
use isx_protocol::shard_map::MapView;

pub(super) fn find(known: &Known, map: &MapView) -> Vec<Finding> {
    findings(&survey(known, map), known.current_ops())
}

/// `Health` in `page/types.d.ts`.
pub(super) fn json(found: &[Finding]) -> Value {
    let worst = found.iter().map(|finding| finding.severity).max();
    json!({"verdict": Severity::word(worst), "findings": found.iter().map(finding).collect::<Value>()})
}

/// It lacks what only `isxctl` can collect: the nodes' settings, and probes from the operator's machine.
fn survey(known: &Known, map: &MapView) -> Survey {
    let members = Vec::from_iter(map.nodes.iter().filter(|node| node.membership.is_member()).cloned());
    let (mut answered, mut silent) = (BTreeMap::new(), BTreeMap::new());
    for node in &members {
        match known.current_status(node.id) {
            Some(status) => _ = answered.insert(node.id, status.clone()),
            None => _ = silent.insert(node.id, "the console's node got no status from it".to_owned()),
        }
    }
    let mut survey = Survey::new(map, members, answered, silent);
    (survey.as_of_ms, survey.took_ms) = (known.asked_ms, known.took_ms);
    survey.handlers.by_node.clone_from(&known.handlers);
    survey.schemas.clone_from(&known.schemas);
    survey
}

fn finding(finding: &Finding) -> Value {
    json!({
        "code": finding.code, "severity": finding.severity.label(), "sinceMs": finding.since_ms, "what": finding.what,
        "next": finding.next,
    })
}
