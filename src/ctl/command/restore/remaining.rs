//! What an operator must still do after data has moved to another cluster.
use isx_security::bundle;
use isx_security::ca::Pin;
use isx_security::files::read_credentials;

use crate::environment::Environment;

/// The fingerprints of the CAs that the context trusts.
pub(crate) fn authorities(env: &Environment) -> Vec<String> {
    let text = env
        .context(None)
        .ok()
        .and_then(|(_, context)| read_credentials(context.ca).ok());
    let all = text
        .and_then(|text| bundle::authorities(&text).ok())
        .unwrap_or_default();
    let pins = all.iter().flat_map(|authority| Pin::of_pem(&authority.pem()));
    pins.map(|pin| pin.to_string()).collect()
}

/// Whether the context's cluster has a CA of the source. `None` if those are unknown.
pub(crate) fn shares_authority(env: &Environment, source: &[String]) -> Option<bool> {
    (!source.is_empty()).then(|| authorities(env).iter().any(|own| source.contains(own)))
}

/// `source` has the fingerprints of the source's CAs. A backup of release 0.2.0 has no `credentials`.
pub(crate) fn steps(env: &Environment, source: &[String], has_credentials: bool) -> Vec<String> {
    let certificates = match shares_authority(env, source) {
        Some(true) => "give applications and workers this cluster's address; their certificates remain valid",
        Some(false) => {
            "give applications and workers this cluster's address, its ca.pem and new certificates, because it has another CA"
        }
        None => {
            "give applications and workers this cluster's address, and new certificates unless it was created with --ca"
        }
    };
    let tokens = match has_credentials {
        true => "repeat the changes of users, scopes, tokens and revocations that came after the last backup",
        false => "create the applications' tokens again, and repeat `isxctl cert revoke`: the backup lists neither",
    };
    [certificates, tokens, "start the backups of this cluster"]
        .map(str::to_owned)
        .into()
}

pub(crate) fn lines(steps: &[String]) -> String {
    steps.iter().map(|step| format!("to do     {step}\n")).collect()
}
