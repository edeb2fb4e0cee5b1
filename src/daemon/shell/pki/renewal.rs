//! Renews this node's certificate, and signs the renewals of its peers.
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::time::timeout;

use super::credentials::{Keeper, lock};
use super::material::Loaded;
use crate::shell::Shared;
use crate::shell::os::clock::now_ms;
use crate::shell::peers::link::Link;
use crate::shell::telemetry::{chain, count};
use isx_protocol::message::{CertificateMessage, Message};
use isx_security::bundle::names_host;
use isx_security::ca::{CSR_BYTES_MAX, certificate_request_at, requested_hosts};
use isx_security::constraints::{host_of, permits};
use isx_security::lives::Validity;
use isx_security::tls::facts;

const REISSUE_PAUSE_MAX: Duration = Duration::from_secs(60);

/// Replaces a certificate early, after a change of the CA or of the gateway's address.
#[derive(Default)]
pub(super) struct Reissue {
    not_before: Option<Instant>,
    pause: Duration,
}

impl Reissue {
    pub(super) async fn tend(&mut self, shared: &Arc<Shared>, keeper: &mut Keeper) {
        if self.not_before.is_some_and(|at| Instant::now() < at) {
            return;
        }
        if is_outdated(shared, &shared.credentials.current()) {
            let obtained = obtain(shared, keeper).await;
            shared.attempts.note("renew its certificate", &obtained);
            match obtained {
                Ok(_) => tracing::info!("the certificate was replaced for a new CA or address"),
                Err(why) => tracing::info!("the certificate is not yet replaced for a new CA or address: {why}"),
            }
        }
        self.pause = (2 * self.pause).clamp(Duration::from_millis(250), REISSUE_PAUSE_MAX);
        self.not_before = Some(Instant::now() + self.pause);
    }
}

/// The hosts for this node's next certificate.
fn hosts(shared: &Shared, loaded: &Loaded) -> Vec<String> {
    let gateway = shared.config.http.filter(|listen| !listen.ip().is_unspecified());
    let mut hosts = hosts_at(&shared.config.advertise);
    hosts.extend(gateway.map(|listen| host_of(&listen.to_string())));
    hosts.retain(|host| permits(&loaded.trusted[0].permitted, host));
    hosts
}

/// The hosts for the certificate of a node that advertises this address.
pub(super) fn hosts_at(address: &str) -> Vec<String> {
    vec![host_of(address), "localhost".to_owned()]
}

fn is_outdated(shared: &Shared, loaded: &Loaded) -> bool {
    let lacks_host = || {
        hosts(shared, loaded)
            .iter()
            .any(|host| !names_host(&loaded.material.certificate, host))
    };
    loaded.issuer != loaded.authority.subject || shared.config.http.is_some() && lacks_host()
}

/// Gets a new certificate for the key that this node has, or notes why there is none.
pub(super) async fn renew(shared: &Arc<Shared>, keeper: &mut Keeper) {
    let credentials = &shared.credentials;
    match obtain(shared, keeper).await {
        Ok(validity) => {
            count(&shared.counters.certificates_renewed);
            tracing::info!(
                left_s = validity.left_ms(now_ms()) / 1_000,
                "the certificate was renewed"
            );
        }
        Err(why) => {
            count(&shared.counters.renewals_failed);
            let chance = fastrand::u64(..);
            let mut renewal = lock(&credentials.renewal);
            renewal.failed(now_ms(), why, chance);
        }
    }
}

/// A certificate from this node's own authority, or from the first connected peer that gives one.
async fn sign(shared: &Arc<Shared>, keeper: &mut Keeper, csr_pem: String) -> Result<String, String> {
    let current = shared.credentials.current();
    if let Some(authority) = current.node_signer() {
        let signed =
            authority.sign_node_request_at(&csr_pem, shared.node, &shared.config.name, &hosts(shared, &current));
        return signed.map_err(|error| chain(&error));
    }
    let patience = Duration::from_millis(lock(&shared.credentials.renewal).patience_ms());
    let mut links = shared.peers.host_links();
    if links.is_empty() {
        return Err("no other node is connected".to_owned());
    }
    // Not all nodes at the same signer.
    fastrand::shuffle(&mut links);
    let mut tried = Vec::new();
    for link in links {
        while keeper.answers.try_recv().is_ok() {}
        let message = CertificateMessage::Asked {
            csr_pem: csr_pem.clone(),
        };
        link.send(&mut vec![Message::Certificate(Box::new(message))], &shared.counters);
        let answer = timeout(patience, async {
            while let Some((from, answer)) = keeper.answers.recv().await {
                if from == link.node {
                    return Some(answer);
                }
            }
            None
        });
        match answer.await {
            Ok(Some(CertificateMessage::Signed { certificate_pem })) => return Ok(certificate_pem),
            Ok(Some(CertificateMessage::Refused { why })) => tried.push(format!("{}: {why}", link.node)),
            Ok(_) => tried.push(format!("{}: an answer that is none", link.node)),
            Err(_) => tried.push(format!("{}: no answer within {} ms", link.node, patience.as_millis())),
        }
    }
    Err(tried.join("; "))
}

/// Requests a certificate, checks it, writes it and uses it.
async fn obtain(shared: &Arc<Shared>, keeper: &mut Keeper) -> Result<Validity, String> {
    let current = shared.credentials.current();
    let mut material = current.material.clone();
    let request = certificate_request_at(&shared.config.name, &material.key, &hosts(shared, &current));
    material.certificate = sign(shared, keeper, request.map_err(|error| chain(&error))?.csr_pem).await?;
    let loaded = material
        .load(&shared.config)
        .map_err(|error| format!("the signer's certificate is unusable: {}", chain(&error)))?;
    let validity = loaded.facts.validity;
    if loaded.issuer != loaded.authority.subject {
        return Err("the signer gave a certificate of another CA".to_owned());
    }
    if validity.ends_ms <= current.facts.validity.ends_ms && !is_outdated(shared, &current) {
        return Err("the signer gave a certificate that does not end later".to_owned());
    }
    shared.credentials.save(shared, loaded).await.map(|()| validity)
}

/// Takes out of a peer's messages what is about certificates: the core knows none.
pub(in crate::shell) fn take(shared: &Arc<Shared>, link: &Arc<Link>, messages: &mut Vec<Message>) {
    if !messages
        .iter()
        .any(|message| matches!(message, Message::Certificate(_)))
    {
        return;
    }
    let (about, rest) = std::mem::take(messages)
        .into_iter()
        .partition(|message| matches!(message, Message::Certificate(_)));
    *messages = rest;
    for message in Vec::<Message>::into_iter(about) {
        if let Message::Certificate(message) = message {
            received(shared, link, *message);
        }
    }
}

fn received(shared: &Arc<Shared>, link: &Arc<Link>, message: CertificateMessage) {
    match message {
        CertificateMessage::Asked { csr_pem } => {
            let answer = match signed_for(shared, link, &csr_pem) {
                Ok(certificate_pem) => CertificateMessage::Signed { certificate_pem },
                Err(why) => CertificateMessage::Refused { why },
            };
            link.send(&mut vec![Message::Certificate(Box::new(answer))], &shared.counters);
        }
        CertificateMessage::Shown { certificate_pem } => {
            let names = &shared.credentials.current().names;
            if let Err(why) = link.end.shown(names, link.node.host(), &certificate_pem) {
                tracing::warn!(node = %link.node, "{} shows a certificate that is not taken: {why}", link.node);
            }
        }
        answer => {
            // An answer beyond those that are awaited is dropped.
            let _ = shared.credentials.answers.try_send((link.node, answer));
        }
    }
}

/// Signs for the node at the other end of a link, and for the key that it proved there.
fn signed_for(shared: &Shared, link: &Link, csr_pem: &str) -> Result<String, String> {
    let current = shared.credentials.current();
    let authority = current.node_signer().ok_or("it does not hold the authority's key")?;
    if csr_pem.len() > CSR_BYTES_MAX {
        return Err("its request is too long".to_owned());
    }
    if !link.end.may_ask(now_ms()) {
        return Err("it was asked a moment ago".to_owned());
    }
    let name = shared
        .peers
        .name_of(link.node)
        .filter(|_| link.node.lane() == 0)
        .ok_or("it does not know that node")?;
    let signed =
        requested_hosts(csr_pem).and_then(|hosts| authority.sign_node_request_at(csr_pem, link.node, &name, &hosts));
    let certificate_pem = signed.map_err(|error| chain(&error))?;
    let key_hash = facts(&certificate_pem).map_err(|error| chain(&error))?.key_hash;
    if Some(key_hash) != link.end.key_hash {
        return Err("the request is for another key than the node's".to_owned());
    }
    tracing::info!(node = %link.node, "signed a new certificate for {}", link.node);
    Ok(certificate_pem)
}
