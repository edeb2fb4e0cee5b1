//! New certificates.
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use serde_json::json;

use super::trust;
use crate::args::within;
use crate::environment::{Ended, Environment};
use crate::error::CtlError;
use crate::exit;
use crate::render::text::{now_ms, timestamp};
use isx_client::{Client, ClientError};
use isx_protocol::ask;
use isx_protocol::error::{Class, Code};
use isx_protocol::id::NodeId;
use isx_protocol::message::Role;
use isx_security::bundle;
use isx_security::ca::{
    Authority, Identity, certificate_request, certificate_request_for, read_key, replace_certificate,
    write_certificate, write_key,
};
use isx_security::files::read_credentials;
use isx_security::lives::{LIFE, Lives};
use isx_security::tls::CertificateFacts;
use isx_security::tls::facts;

/// What an admin's certificate is made from.
#[derive(Debug, Clone, Args)]
pub struct IssueAdmin {
    /// Admin name: 1 to 40 characters from a-z, 0-9 and -
    name: String,
    /// CA certificate file
    #[arg(long, value_name = "FILE")]
    ca: PathBuf,
    /// CA private key file
    #[arg(long, value_name = "FILE")]
    ca_key: PathBuf,
    /// Directory for NAME.key, NAME.pem and ca.pem
    #[arg(long, value_name = "DIR")]
    out: PathBuf,
    /// Certificate lifetime
    #[arg(long, value_parser = within(LIFE), value_name = "SPAN")]
    ttl: Option<Duration>,
}

/// What a node's certificate is made from.
#[derive(Debug, Clone, Args)]
pub struct IssueNode {
    /// Node id, such as n2
    node: NodeId,
    /// CA certificate file
    #[arg(long, value_name = "FILE")]
    ca: PathBuf,
    /// CA private key file
    #[arg(long, value_name = "FILE")]
    ca_key: PathBuf,
    /// The node's existing private key, which identifies it to the cluster
    #[arg(long, value_name = "FILE")]
    key: PathBuf,
    /// Certificate file to write or replace
    #[arg(long, value_name = "FILE")]
    out: PathBuf,
    /// Certificate lifetime
    #[arg(long, value_parser = within(LIFE), value_name = "SPAN")]
    ttl: Option<Duration>,
}

/// Asks one node after the other until one signs. Its key is needed, not its rank.
async fn sign(
    client: &Client,
    csr_pem: &str,
    user: Option<&str>,
    ttl: Option<Duration>,
) -> Result<(String, String), CtlError> {
    let mut last: Option<ClientError> = None;
    let mut nodes = client.cached_map().nodes;
    nodes.retain(|node| node.membership.is_member());
    for node in nodes {
        let ttl_s = ttl.map_or(0, |ttl| ttl.as_secs().max(1));
        match client.ask(node.id, ask::sign_certificate(csr_pem, user, ttl_s)).await {
            Ok(signed) => return Ok(signed),
            Err(error) => {
                let code = error.wire().map(|error| error.code);
                let is_final = code.is_some_and(|code| code != Code::BadTarget && code.class() != Class::Retry);
                last = Some(stronger(last, error));
                // Another one may hold the key, or be there.
                if is_final {
                    break;
                }
            }
        }
    }
    Err(last.map_or_else(
        || CtlError::new(exit::UNREACHABLE, "no node is known that could sign"),
        CtlError::from,
    ))
}

/// Which of two nodes' errors tells more: that a node may have signed, then what went wrong, then that a node has no key.
fn stronger(before: Option<ClientError>, now: ClientError) -> ClientError {
    let has_no_key = now.wire().is_some_and(|error| error.code == Code::BadTarget);
    match before {
        Some(before) if before.is_unknown() || has_no_key => before,
        _ => now,
    }
}

pub(crate) async fn issue(env: &Environment, name: &str, out: &Path, ttl: Option<Duration>) -> Ended {
    let file = |error: &dyn std::error::Error| CtlError::from_error(exit::USAGE, error);
    let request = certificate_request(name).map_err(|error| file(&error))?;
    let client = env.connect().await?;
    if let Some(key) = Some(out.join(format!("{name}.key"))).filter(|key| key.exists()) {
        return Err(CtlError::new(
            exit::USAGE,
            format!(
                "`{}` exists, and a key is never replaced; choose another --out",
                key.display()
            ),
        ));
    }
    let (certificate_pem, ca_pem) = sign(&client, &request.csr_pem, Some(name), ttl).await?;
    client.close().await;
    let identity = Identity {
        certificate_pem,
        key_pem: request.key_pem,
    };
    write_identity(env, name, out, &identity, &ca_pem)
}

/// Writes a new identity into a directory and says what it is.
fn write_identity(env: &Environment, name: &str, out: &Path, identity: &Identity, ca_pem: &str) -> Ended {
    let file = |error: &dyn std::error::Error| CtlError::from_error(exit::USAGE, error);
    let made = facts(&identity.certificate_pem).map_err(|error| file(&error))?;
    if !env.changes_here() {
        let ends = timestamp(made.validity.ends_ms);
        return env.print(&format!(
            "{name} can have a certificate until {ends}, in {}\n",
            out.display()
        ));
    }
    std::fs::DirBuilder::recursive(&mut std::fs::DirBuilder::new(), true)
        .create(out)
        .map_err(|error| file(&error))?;
    let path = |suffix: &str| out.join(format!("{name}.{suffix}"));
    write_key(&path("key"), &identity.key_pem).map_err(|error| file(&error))?;
    write_certificate(&path("pem"), &identity.certificate_pem).map_err(|error| file(&error))?;
    if !out.join("ca.pem").exists() {
        write_certificate(&out.join("ca.pem"), ca_pem).map_err(|error| file(&error))?;
    } else if has_other_authorities(&out.join("ca.pem"), ca_pem) {
        env.say_even_if_quiet(&format!(
            "warning: {} was kept, and differs from the cluster's CA",
            out.join("ca.pem").display()
        ));
    }
    let ends = timestamp(made.validity.ends_ms);
    if env.wants_document() {
        let value = json!({"schema": "isx.cert.issue/1", "user": name, "certificate": path("pem"), "key": path("key"),
                           "ca": out.join("ca.pem"), "ends": ends});
        return env.print_json(&value);
    }
    env.print(&format!(
        "{} is valid until {ends}\nkeep {} secret; the three files and a node's address make a context\n",
        path("pem").display(),
        path("key").display()
    ))
}

pub(crate) async fn renew(env: &Environment, if_due: bool) -> Ended {
    let file = |error: &dyn std::error::Error| CtlError::from_error(exit::USAGE, error);
    let (_, identity) = env.context(None)?;
    let read = || read_credentials(&identity.certificate);
    let old = facts(&read().map_err(|error| file(&error))?).map_err(|error| file(&error))?;
    if if_due && now_ms() < old.validity.renew_at_ms() && has_new_ca(env).await != Some(true) {
        let (ends, due) = (timestamp(old.validity.ends_ms), timestamp(old.validity.renew_at_ms()));
        let document = json!({"schema": "isx.cert.renew/1", "certificate": identity.certificate, "ends": ends,
                              "renewed": false, "due": due});
        return env.print_either(
            &document,
            &format!("not due: valid until {ends}, to be renewed from {due} on\n"),
        );
    }
    let client = env.connect().await?;
    let new = renew_context(env, &client).await?;
    client.close().await;
    let ends = timestamp(new.validity.ends_ms);
    if env.wants_document() {
        return env.print_json(
            &json!({"schema": "isx.cert.renew/1", "certificate": identity.certificate, "ends": ends,
                                "renewed": true, "due": timestamp(new.validity.renew_at_ms())}),
        );
    }
    env.print(&format!("{} is valid until {ends}\n", identity.certificate.display()))
}

pub(super) fn file_error(error: impl std::error::Error) -> CtlError {
    CtlError::from_error(exit::USAGE, &error)
}

/// Whether a rotation has outdated the context's files. `None` if no signer answers.
async fn has_new_ca(env: &Environment) -> Option<bool> {
    let (_, identity) = env.context(None).ok()?;
    let signer = trust::of_signer(&env.connect().await.ok()?).await?;
    let issuer = bundle::issuer(&read_credentials(identity.certificate).ok()?).ok()?;
    Some(
        signer.state.signs_with.last() != Some(&issuer)
            || has_other_authorities(&identity.ca, &signer.state.authorities),
    )
}

fn has_other_authorities(path: &Path, ca_pem: &str) -> bool {
    bundle::authorities(&read_credentials(path).unwrap_or_default()).ok() != bundle::authorities(ca_pem).ok()
}

/// Leaves the file alone unless the CAs have changed, because it may be read-only.
pub(super) fn store_authorities(path: &Path, ca_pem: &str) -> Result<(), CtlError> {
    if has_other_authorities(path, ca_pem) {
        replace_certificate(path, ca_pem).map_err(file_error)?;
    }
    Ok(())
}

/// Replaces the context's certificate, and its CAs if they have changed.
pub(super) async fn renew_context(env: &Environment, client: &Client) -> Result<CertificateFacts, CtlError> {
    let (_, identity) = env.context(None)?;
    let old = facts(&read_credentials(&identity.certificate).map_err(file_error)?).map_err(file_error)?;
    let key = read_key(&identity.key).map_err(file_error)?;
    let request = certificate_request_for(&old.subject, &key).map_err(file_error)?;

    let (certificate_pem, ca_pem) = sign(client, &request.csr_pem, None, None).await?;

    let new = facts(&certificate_pem).map_err(file_error)?;
    if new.key_hash != old.key_hash {
        return Err(CtlError::new(
            exit::UNEXPECTED,
            "the signer gave a certificate for another key; nothing was changed",
        ));
    }
    env.changes_here();
    store_authorities(&identity.ca, &ca_pem)?;
    replace_certificate(&identity.certificate, &certificate_pem).map_err(file_error)?;
    Ok(new)
}

/// The authority from its files, whose certificates live for `ttl` or as usual.
pub(crate) fn authority(ca: &Path, ca_key: &Path, ttl: Option<Duration>) -> Result<Authority, CtlError> {
    let file = |error: &dyn std::error::Error| CtlError::from_error(exit::USAGE, error);
    let ca_pem = read_credentials(ca)
        .map_err(|error| CtlError::new(exit::USAGE, format!("cannot read `{}`: {error}", ca.display())))?;
    let key_pem = read_key(ca_key).map_err(|error| file(&error))?;
    let authority = Authority::load(&ca_pem, &key_pem).map_err(|error| file(&error))?;
    Ok(authority.with_lives(ttl.map_or_else(Lives::default, |life| Lives {
        node: life,
        client: life,
    })))
}

pub(crate) fn issue_admin(env: &Environment, wanted: &IssueAdmin) -> Ended {
    let authority = authority(&wanted.ca, &wanted.ca_key, wanted.ttl)?;
    let identity = authority.issue_client(&wanted.name, Role::Admin);
    let identity = identity.map_err(|error| CtlError::from_error(exit::USAGE, &error))?;
    let ended = write_identity(env, &wanted.name, &wanted.out, &identity, authority.certificate_pem())?;
    if !env.global.dry_run {
        env.say("next  isxctl context show   `file` is where to name the new certificate and key");
    }
    Ok(ended)
}

pub(crate) fn issue_node(env: &Environment, wanted: &IssueNode) -> Ended {
    let file = |error: &dyn std::error::Error| CtlError::from_error(exit::USAGE, error);
    let authority = authority(&wanted.ca, &wanted.ca_key, wanted.ttl)?;
    let key = read_key(&wanted.key).map_err(|error| file(&error))?;
    let name = wanted.node.to_string();
    let request = certificate_request_for(&name, &key).map_err(|error| file(&error))?;
    let certificate_pem = authority
        .sign_node_request(&request.csr_pem, wanted.node, &name)
        .map_err(|error| file(&error))?;
    let made = facts(&certificate_pem).map_err(|error| file(&error))?;
    let ends = timestamp(made.validity.ends_ms);
    if !env.changes_here() {
        return env.print(&format!(
            "{name} can have a certificate until {ends}, in {}\n",
            wanted.out.display()
        ));
    }
    replace_certificate(&wanted.out, &certificate_pem).map_err(|error| file(&error))?;
    let document = json!({"schema": "isx.cert.issue-node/1", "node": name, "certificate": wanted.out, "ends": ends});
    let text = format!(
        "{} is valid until {ends}\nnext  start isxd on {name}\n",
        wanted.out.display()
    );
    env.print_either(&document, &text)
}

#[cfg(test)]
mod tests {
    use super::*;
    use isx_protocol::error::WireError;

    /// In whatever order nodes answer: that one of them may have signed is not forgotten.
    #[test]
    fn the_strongest_answer_of_all_signers_counts() {
        let refused = |code| ClientError::Refused(WireError::new(code, "no"));
        let unknown = || ClientError::Undecided {
            what: "SignCertificate",
            id: None,
            last: "lost n1".into(),
        };
        for &code in Code::ALL {
            assert!(stronger(Some(unknown()), refused(code)).is_unknown(), "{code}");
            assert!(stronger(Some(refused(code)), unknown()).is_unknown(), "{code}");
            let told = stronger(Some(refused(code)), refused(Code::BadTarget));
            assert_eq!(
                told.wire().map(|error| error.code),
                Some(code),
                "that a node has no key tells least"
            );
        }
    }
}
