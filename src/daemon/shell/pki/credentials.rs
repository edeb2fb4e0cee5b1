//! What this node proves itself by: its certificate, read anew when the files change and renewed before it ends.
//!
//! ```text
//! files changed ---------------------------.
//! two thirds of the life over -> a signer -|-> checked -> written -> used by the next handshake
//!                                                                `-> shown on the connections that stand
//! ```
//! A renewed certificate is for the key that the node has. A peer that holds a connection on which that key was proven needs
//! no new handshake to believe the new certificate: peers are shown it, and the connection goes on. One whose certificate
//! ends without that is closed within [`crate::shell::net::end::END_CHECKED_EVERY`].
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime};

use quinn::TransportConfig;
use tokio::sync::mpsc;
use tokio::time::{MissedTickBehavior, interval, timeout};

use crate::config::Config;
use crate::shell::net::transport::accepting;
use crate::shell::os::clock::now_ms;
use crate::shell::peers::link::Link;
use crate::shell::telemetry::{chain, count};
use crate::shell::{Material, Shared, material};
use isx_protocol::id::{KeyHash, NodeId};
use isx_protocol::message::{CertificateMessage, Message, Principal, Role};
use isx_protocol::user::{CERTIFICATES_TOLD_MAX, CertificateUse, CertificateView};
use isx_security::ca::{CSR_BYTES_MAX, certificate_request_for, replace_certificate};
use isx_security::lives::{Renewal, Validity, span_text};
use isx_security::tls::{CertificateFacts, PeerNames, TlsError, client_config, facts, http_config, server_config};

/// How often it is looked whether a renewal is due.
const RENEWAL_EVERY: Duration = Duration::from_millis(250);
/// How often it is looked whether the files have changed. In units of `RENEWAL_EVERY`.
const FILES_EVERY: u32 = 4;
/// Clients whose certificates are remembered. Unit: certificates, about 150 bytes each.
const CLIENTS_SEEN_MAX: usize = CERTIFICATES_TOLD_MAX - 2;
/// Clients in a node's findings.
const CLIENTS_TOLD_MAX: usize = 8;
/// A client's certificate that has ended is told for a day more. Unit: ms.
const FORGET_AFTER_MS: u64 = 86_400_000;
/// Answers of signers that wait to be read.
const ANSWERS_MAX: usize = 8;

/// What is in use now. A whole that is replaced as a whole.
pub(in crate::shell) struct Credentials {
    config: Config,
    transport: Arc<TransportConfig>,
    current: Mutex<Arc<Loaded>>,
    renewal: Mutex<Renewal>,
    /// Why files that have changed are not used.
    refused: Mutex<Option<String>>,
    answers: mpsc::Sender<(NodeId, CertificateMessage)>,
    /// Certificates of clients that have been connected.
    seen: Mutex<BTreeMap<KeyHash, CertificateView>>,
}

/// Files as they were read together, found to fit.
pub(in crate::shell) struct Loaded {
    /// Reads names in certificates of others.
    pub(in crate::shell) names: PeerNames,
    /// To dial with.
    pub(in crate::shell) client: quinn::ClientConfig,
    /// For callers of the HTTP gateway.
    pub(in crate::shell) http: Arc<tokio_rustls::rustls::ServerConfig>,
    /// What this node's certificate says.
    pub(in crate::shell) facts: CertificateFacts,
    /// What the authority's does.
    pub(in crate::shell) authority: CertificateFacts,
    ca_pem: String,
    certificate_pem: String,
    key_pem: String,
}

impl Loaded {
    /// Checks that the pieces, PEM, fit each other, and makes the settings of both ends.
    pub(in crate::shell) fn new(
        ca_pem: String,
        certificate_pem: String,
        key_pem: String,
        transport: &Arc<TransportConfig>,
        config: &Config,
    ) -> Result<(Self, quinn::ServerConfig), TlsError> {
        let server = server_config(&ca_pem, &certificate_pem, &key_pem)?;
        let server = accepting(server, config.mtu_max, config.idle_timeout);
        let mut client = client_config(&ca_pem, &certificate_pem, &key_pem)?;
        client.transport_config(transport.clone());
        let loaded = Self {
            names: PeerNames::new(&ca_pem)?,
            client,
            http: http_config(&ca_pem, &certificate_pem, &key_pem)?,
            facts: facts(&certificate_pem)?,
            authority: facts(&ca_pem)?,
            ca_pem,
            certificate_pem,
            key_pem,
        };
        Ok((loaded, server))
    }
}

/// The other half of [`Credentials`]: what the task that keeps them owns.
pub(in crate::shell) struct Keeper {
    answers: mpsc::Receiver<(NodeId, CertificateMessage)>,
}

impl Credentials {
    pub(in crate::shell) fn new(config: &Config, loaded: Loaded, transport: Arc<TransportConfig>) -> (Self, Keeper) {
        let (sender, answers) = mpsc::channel(ANSWERS_MAX);
        let this = Self {
            config: config.clone(),
            transport,
            renewal: Mutex::new(Renewal::new(loaded.facts.validity)),
            current: Mutex::new(Arc::new(loaded)),
            refused: Mutex::default(),
            answers: sender,
            seen: Mutex::default(),
        };
        (this, Keeper { answers })
    }

    /// What is in use now.
    pub(in crate::shell) fn current(&self) -> Arc<Loaded> {
        lock(&self.current).clone()
    }

    /// What an operator should know, each a sentence that begins with its code.
    pub(in crate::shell) fn findings(&self) -> Vec<String> {
        let now_ms = now_ms();
        let mut findings = Vec::new();
        if let Some(text) = lock(&self.renewal).finding(now_ms) {
            findings.push(format!("CERTIFICATE_ENDS {text}"));
        }
        let authority = self.current().authority.validity;
        if now_ms >= authority.warn_from_ms() {
            let left = span_text(authority.left_ms(now_ms));
            findings.push(format!(
                "CERTIFICATE_ENDS the authority: its certificate ends in {left}; nothing that it signed is believed after that"
            ));
        }
        findings.extend(self.ending_clients(now_ms));
        if let Some(why) = &*lock(&self.refused) {
            findings.push(format!(
                "CERTIFICATE_FILES have changed and can't be used; the old ones are: {why}"
            ));
        }
        findings
    }

    /// Clients whose certificates end soon.
    fn ending_clients(&self, now_ms: u64) -> Vec<String> {
        let seen = lock(&self.seen);
        let ending = seen.values().filter(|view| {
            let validity = validity_of(view);
            validity.ends_ms > now_ms && now_ms >= validity.warn_from_ms()
        });
        let told = ending.take(CLIENTS_TOLD_MAX).map(|view| {
            let left = span_text(view.ends_ms - now_ms);
            let role = format!("{:?}", view.role).to_lowercase();
            format!(
                "CERTIFICATE_ENDS client {} ({role}): its certificate ends in {left}; its holder renews it: isxctl cert renew",
                view.subject
            )
        });
        told.collect()
    }

    /// Notes the certificate of a client. Of too many, those that end first are forgotten.
    pub(in crate::shell) fn note_client(&self, principal: &Principal, facts: Option<&CertificateFacts>) {
        let Some(facts) = facts else { return };
        let view = view_of(CertificateUse::Client, principal.name.clone(), principal.role, facts);
        let mut seen = lock(&self.seen);
        seen.insert(facts.key_hash, view);
        while seen.len() > CLIENTS_SEEN_MAX {
            let first = seen.iter().min_by_key(|(_, view)| view.ends_ms).map(|(&key, _)| key);
            first.and_then(|key| seen.remove(&key));
        }
    }

    /// What is in use, as far as this node knows.
    pub(in crate::shell) fn views(&self, node: NodeId, now_ms: u64) -> Vec<CertificateView> {
        let current = self.current();
        let authority = current.authority.subject.clone();
        let mut views = vec![
            view_of(CertificateUse::Authority, authority, Role::Nobody, &current.authority),
            view_of(CertificateUse::Node, node.to_string(), Role::Node, &current.facts),
        ];
        let mut seen = lock(&self.seen);
        // Forget certificates that expired a day ago.
        seen.retain(|_, view| view.ends_ms + FORGET_AFTER_MS > now_ms);
        views.extend(seen.values().cloned());
        views
    }

    /// Puts a certificate into use: for new connections at once, for those that stand as soon as the peers have seen it.
    fn install(&self, shared: &Shared, loaded: Loaded, server: quinn::ServerConfig) {
        let validity = loaded.facts.validity;
        *lock(&self.current) = Arc::new(loaded);
        lock(&self.renewal).renewed(validity);
        shared.endpoint.set_server_config(Some(server));
        for link in shared.peers.links() {
            self.show(shared, &link);
        }
    }

    /// Shows a peer the certificate that is in use. A connection that is new may have been made with the one before.
    pub(in crate::shell) fn show(&self, shared: &Shared, link: &Link) {
        let message = CertificateMessage::Shown {
            certificate_pem: self.current().certificate_pem.clone(),
        };
        link.send(&mut vec![Message::Certificate(Box::new(message))], &shared.counters);
    }
}

fn view_of(of: CertificateUse, subject: String, role: Role, facts: &CertificateFacts) -> CertificateView {
    CertificateView {
        of,
        subject,
        role,
        key: facts.key_hash,
        begins_ms: facts.validity.begins_ms,
        ends_ms: facts.validity.ends_ms,
    }
}

fn validity_of(view: &CertificateView) -> Validity {
    Validity {
        begins_ms: view.begins_ms,
        ends_ms: view.ends_ms,
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Reads changed files and renews the certificate for as long as the node runs.
pub(in crate::shell) async fn keep(shared: Arc<Shared>, mut keeper: Keeper) {
    let mut files = Files::of(&shared.credentials.config);
    let mut seen = files.stamps();
    let mut beat = interval(RENEWAL_EVERY);
    beat.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut beats: u32 = 0;
    // Whether what the files hold now is not in use.
    let mut is_unread = false;
    loop {
        beat.tick().await;
        beats = beats.wrapping_add(1);
        if beats.is_multiple_of(FILES_EVERY) {
            let now = files.stamps();
            let has_changed = now != seen;
            if has_changed || is_unread {
                seen = now;
                is_unread = !reread(&shared, !has_changed);
            }
        }
        if lock(&shared.credentials.renewal).is_due(now_ms()) {
            renew(&shared, &mut keeper).await;
            seen = files.stamps();
        }
    }
}

/// The files that a configuration names, and when they last changed.
struct Files(Vec<PathBuf>);

impl Files {
    fn of(config: &Config) -> Self {
        Self(vec![config.ca.clone(), config.certificate.clone(), config.key.clone()])
    }

    fn stamps(&mut self) -> Vec<Option<(SystemTime, u64)>> {
        let stamp = |path: &PathBuf| {
            let meta = std::fs::metadata(path).ok()?;
            Some((meta.modified().ok()?, meta.len()))
        };
        self.0.iter().map(stamp).collect()
    }
}

/// Takes files into use that have changed. What can't be used is told once it has stayed so: an operator who replaces
/// certificate and key replaces one before the other. Whether what they hold is in use now.
fn reread(shared: &Shared, is_settled: bool) -> bool {
    let credentials = &shared.credentials;
    let current = credentials.current();
    let read = material(&credentials.config)
        .and_then(|material| {
            let Material {
                ca_pem,
                certificate_pem,
                key_pem,
                ..
            } = material;
            Ok(Loaded::new(
                ca_pem,
                certificate_pem,
                key_pem,
                &credentials.transport,
                &credentials.config,
            )?)
        })
        .map_err(|error| chain(&error))
        .and_then(|(loaded, server)| {
            if loaded.facts.key_hash == current.facts.key_hash {
                return Ok((loaded, server));
            }
            Err(
                "the key is another one, and peers know this node by its key: a host with a new key joins anew"
                    .to_owned(),
            )
        });
    match read {
        Ok((loaded, server)) => {
            lock(&credentials.refused).take();
            let is_same = (&loaded.certificate_pem, &loaded.key_pem, &loaded.ca_pem)
                == (&current.certificate_pem, &current.key_pem, &current.ca_pem);
            if !is_same {
                let ends = loaded.facts.validity;
                tracing::info!(
                    left_s = ends.left_ms(now_ms()) / 1_000,
                    "certificate files were read again"
                );
                count(&shared.counters.certificates_reread);
                credentials.install(shared, loaded, server);
            }
            true
        }
        Err(why) => {
            if is_settled && lock(&credentials.refused).replace(why.clone()).as_ref() != Some(&why) {
                tracing::error!("changed certificate files can't be used, the old ones still are: {why}");
            }
            false
        }
    }
}

/// Gets a new certificate for the key that this node has, or notes why there is none.
async fn renew(shared: &Arc<Shared>, keeper: &mut Keeper) {
    let credentials = &shared.credentials;
    let current = credentials.current();
    let renewed = async {
        let request =
            certificate_request_for(&credentials.config.name, &current.key_pem).map_err(|error| chain(&error))?;
        let pem = sign(shared, keeper, request.csr_pem).await?;
        take_in(shared, &current, pem).await
    };
    match renewed.await {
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
            renewal.failed(now_ms(), why.clone(), chance);
            tracing::warn!("the certificate was not renewed, and will be tried again: {why}");
        }
    }
}

/// A certificate from this node's own authority, or from the first connected peer that gives one.
async fn sign(shared: &Arc<Shared>, keeper: &mut Keeper, csr_pem: String) -> Result<String, String> {
    let (node, name) = (shared.node, &shared.credentials.config.name);
    if let Some(authority) = &shared.authority {
        let signed = authority.sign_node_request(&csr_pem, node, name);
        return signed.map_err(|error| chain(&error));
    }
    let patience = Duration::from_millis(lock(&shared.credentials.renewal).patience_ms());
    let mut links = shared.peers.links();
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

/// Checks a new certificate, writes it, uses it.
async fn take_in(shared: &Arc<Shared>, current: &Loaded, certificate_pem: String) -> Result<Validity, String> {
    let credentials = &shared.credentials;
    let read = |error: TlsError| chain(&error);
    if !current.names.is_node(&certificate_pem, shared.node).map_err(read)? {
        return Err("the signer gave a certificate that is not for this node".to_owned());
    }
    let new = facts(&certificate_pem).map_err(read)?;
    if new.key_hash != current.facts.key_hash {
        return Err("the signer gave a certificate for another key".to_owned());
    }
    if new.validity.ends_ms <= current.facts.validity.ends_ms {
        return Err("the signer gave a certificate that does not end later".to_owned());
    }
    let (ca_pem, key_pem) = (current.ca_pem.clone(), current.key_pem.clone());
    let made = Loaded::new(
        ca_pem,
        certificate_pem.clone(),
        key_pem,
        &credentials.transport,
        &credentials.config,
    );
    let (loaded, server) = made.map_err(read)?;
    let path = credentials.config.certificate.clone();
    let written = tokio::task::spawn_blocking(move || replace_certificate(&path, &certificate_pem));
    match written.await {
        Ok(written) => written.map_err(|error| chain(&error))?,
        Err(error) => return Err(error.to_string()),
    }
    credentials.install(shared, loaded, server);
    Ok(new.validity)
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
            if let Err(why) = link.end.shown(names, link.node, &certificate_pem) {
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
    let authority = shared
        .authority
        .as_ref()
        .ok_or("it does not hold the authority's key")?;
    if csr_pem.len() > CSR_BYTES_MAX {
        return Err("its request is too long".to_owned());
    }
    if !link.end.may_ask(now_ms()) {
        return Err("it was asked a moment ago".to_owned());
    }
    let name = shared.peers.name_of(link.node).ok_or("it does not know that node")?;
    let signed = authority.sign_node_request(csr_pem, link.node, &name);
    let certificate_pem = signed.map_err(|error| chain(&error))?;
    let key_hash = facts(&certificate_pem).map_err(|error| chain(&error))?.key_hash;
    if Some(key_hash) != link.end.key_hash {
        return Err("the request is for another key than the node's".to_owned());
    }
    tracing::info!(node = %link.node, "signed a new certificate for {}", link.node);
    Ok(certificate_pem)
}
