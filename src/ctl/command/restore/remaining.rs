//! What an operator must still do after data has moved to another cluster.
use isx_state::backup::Cluster;

use crate::backup::Link;

/// Whether the cluster has the CA with this fingerprint. `None` if one of the two is unknown.
pub(crate) fn has_ca(link: &Link, source_ca: Option<&str>) -> Option<bool> {
    Some(link.ca()? == source_ca?)
}

/// A backup of release 0.2.0 has no `credentials`.
pub(crate) fn steps(link: &Link, source_ca: Option<&str>, has_credentials: bool) -> Vec<String> {
    let certificates = match has_ca(link, source_ca) {
        Some(true) => "give applications and workers this cluster's address; their certificates remain valid",
        Some(false) => {
            "give applications and workers this cluster's address, its ca.pem and new certificates, because it has another CA"
        }
        None => {
            "give applications and workers this cluster's address, and new certificates unless it was created with --ca"
        }
    };
    let tokens = match has_credentials {
        true => {
            "repeat the erasures and the changes of users, scopes, tokens and revocations that came after the last backup"
        }
        false => {
            "create the applications' tokens again, repeat `isxctl cert revoke`, and set any quotas and history: the backup lists none of them"
        }
    };
    [certificates, tokens, "start the backups of this cluster"]
        .map(str::to_owned)
        .into()
}

pub(crate) fn lines(steps: &[String]) -> String {
    steps.iter().map(|step| format!("to do     {step}\n")).collect()
}
