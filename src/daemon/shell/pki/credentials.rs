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

use tokio::sync::mpsc;
use tokio::time::{MissedTickBehavior, interval};

use super::material::{Loaded, Material};
use super::renewal::{self, Reissue};
use super::rotation;
use crate::shell::Shared;
use crate::shell::clients::session::Session;
use crate::shell::gateway::access::{Access, Fingerprint};
use crate::shell::inbox::Report;
use crate::shell::os::clock::now_ms;
use crate::shell::peers::link::Link;
use crate::shell::telemetry::{chain, count};
use isx_core::input::Input;
use isx_protocol::error::{Code, WireError};
use isx_protocol::id::{KeyHash, NodeId};
use isx_protocol::message::{CertificateMessage, Message, Role};
use isx_protocol::request::Response;
use isx_protocol::trust::TrustStep;
use isx_protocol::units::instant_text;
use isx_protocol::user::{CERTIFICATES_TOLD_MAX, CertificateUse, CertificateView};
use isx_security::lives::{Renewal, Validity, WARN_MS, span_text};
use isx_security::overlay;
use isx_security::tls::{CertificateFacts, facts};

/// How often it is looked whether a renewal is due.
const RENEWAL_EVERY: Duration = Duration::from_millis(250);
/// How often it is looked whether the files have changed. In units of `RENEWAL_EVERY`.
const FILES_EVERY: u32 = 4;
/// Clients whose certificates are remembered. Unit: certificates, about 150 bytes each.
const CLIENTS_SEEN_MAX: usize = CERTIFICATES_TOLD_MAX - 3;
/// Clients in a node's findings.
const CLIENTS_TOLD_MAX: usize = 8;
/// A client's certificate that has ended is told for a day more. Unit: ms.
const FORGET_AFTER_MS: u64 = 86_400_000;
/// Answers of signers that wait to be read.
const ANSWERS_MAX: usize = 8;

/// What is in use now. A whole that is replaced as a whole.
pub(in crate::shell) struct Credentials {
    current: Mutex<Arc<Loaded>>,
    pub(super) renewal: Mutex<Renewal>,
    /// Why files that have changed are not used.
    refused: Mutex<Option<String>>,
    pub(super) answers: mpsc::Sender<(NodeId, CertificateMessage)>,
    steps: mpsc::Sender<Step>,
    /// Certificates of clients that have been connected, with their CAs.
    seen: Mutex<BTreeMap<KeyHash, (CertificateView, String)>>,
}

/// The other half of [`Credentials`]: what the task that keeps them owns.
pub(in crate::shell) struct Keeper {
    pub(super) answers: mpsc::Receiver<(NodeId, CertificateMessage)>,
    steps: mpsc::Receiver<Step>,
}

/// A step of a CA rotation, with its request's session, tag and size.
type Step = (TrustStep, Arc<Session>, u64, u32);

impl Credentials {
    pub(in crate::shell) fn new(loaded: Loaded) -> (Self, Keeper) {
        let (sender, answers) = mpsc::channel(ANSWERS_MAX);
        let (step_sender, steps) = mpsc::channel(ANSWERS_MAX);
        let this = Self {
            steps: step_sender,
            renewal: Mutex::new(Renewal::new(loaded.facts.validity)),
            current: Mutex::new(Arc::new(loaded)),
            refused: Mutex::default(),
            answers: sender,
            seen: Mutex::default(),
        };
        (this, Keeper { answers, steps })
    }

    /// What is in use now.
    pub(in crate::shell) fn current(&self) -> Arc<Loaded> {
        lock(&self.current).clone()
    }

    /// What an operator should know, each a sentence that begins with its code.
    pub(in crate::shell) fn findings(&self, access: &Access) -> Vec<String> {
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
        findings.extend(self.ending_clients(access, now_ms));
        let current = self.current();
        // ACME clients renew with a third of the life left, which must not warn each time.
        if let Some(own) = current
            .gateway
            .filter(|own| own.left_ms(now_ms) <= (own.life_ms() / 6).min(WARN_MS))
        {
            findings.push(format!(
                "CERTIFICATE_ENDS the gateway's certificate is valid until {}; replace the file in `http.certificate`",
                instant_text(own.ends_ms / 1_000 * 1_000)
            ));
        }
        if current.trusted.len() > 1 {
            findings
                .push("CA_ROTATION_UNFINISHED a CA rotation has started, and the old CA is still trusted".to_owned());
        }
        if let Some(why) = &*lock(&self.refused) {
            findings.push(format!(
                "CERTIFICATE_FILES its changed certificate files are unusable, so it keeps the old ones: {why}"
            ));
        }
        findings
    }

    /// Clients whose certificates end soon.
    fn ending_clients(&self, access: &Access, now_ms: u64) -> Vec<String> {
        let valid = self.valid_clients(access).into_iter().map(|(view, _)| view);
        let ending = valid.filter(|view| now_ms >= validity_of(view).warn_from_ms());
        let told = ending.take(CLIENTS_TOLD_MAX).map(|view| {
            let left = span_text(view.ends_ms.saturating_sub(now_ms));
            let role = format!("{:?}", view.role).to_lowercase();
            format!(
                "CERTIFICATE_ENDS client {} ({role}): its certificate ends in {left}; its holder renews it: isxctl cert renew",
                view.subject
            )
        });
        told.collect()
    }

    /// The certificates of recent clients that this node would still accept, with their CAs.
    pub(super) fn valid_clients(&self, access: &Access) -> Vec<(CertificateView, String)> {
        let is_valid = |(view, issuer): &&(CertificateView, String)| {
            view.ends_ms > now_ms()
                && access
                    .admit(&view.subject, Some(Fingerprint::new(view.role, view.key, issuer)))
                    .is_ok()
        };
        lock(&self.seen).values().filter(is_valid).cloned().collect()
    }

    /// Queues a step for the task that writes the files. That task answers the request.
    pub(in crate::shell) fn submit(&self, step: Step) -> Result<(), WireError> {
        self.steps
            .try_send(step)
            .map_err(|_| WireError::new(Code::Busy, "too many steps of a CA rotation are waiting"))
    }

    /// Notes the certificate of a client. Of too many, those that end first are forgotten.
    pub(in crate::shell) fn note_client(&self, (name, role): (&str, Role), facts: &CertificateFacts, issuer: String) {
        let view = view_of(CertificateUse::Client, name.to_owned(), role, facts);
        let mut seen = lock(&self.seen);
        seen.insert(facts.key_hash, (view, issuer));
        while seen.len() > CLIENTS_SEEN_MAX {
            let first = seen
                .iter()
                .min_by_key(|(_, (view, _))| view.ends_ms)
                .map(|(&key, _)| key);
            first.and_then(|key| seen.remove(&key));
        }
    }

    /// What is in use, as far as this node knows.
    pub(in crate::shell) fn views(&self, node: NodeId, now_ms: u64) -> Vec<CertificateView> {
        let current = self.current();
        let authorities = current.trusted.iter().take(2).flat_map(|ca| facts(&ca.pem()));
        let mut views = Vec::from_iter(
            authorities.map(|ca| view_of(CertificateUse::Authority, ca.subject.clone(), Role::Nobody, &ca)),
        );
        views.push(view_of(
            CertificateUse::Node,
            node.to_string(),
            Role::Node,
            &current.facts,
        ));
        let mut seen = lock(&self.seen);
        // Forget certificates that expired a day ago.
        seen.retain(|_, (view, _)| view.ends_ms + FORGET_AFTER_MS > now_ms);
        views.extend(seen.values().map(|(view, _)| view.clone()));
        views
    }

    /// Writes the files that differ, and then uses them. The CAs come first: a start ignores a key without its certificate.
    pub(super) async fn save(&self, shared: &Arc<Shared>, loaded: Loaded) -> Result<(), String> {
        let (old, new, node) = (self.current().material.clone(), loaded.material.clone(), shared.clone());
        let written = tokio::task::spawn_blocking(move || {
            let config = &node.config;
            let mut files = vec![
                (&config.ca, old.ca, new.ca, 0o644),
                (&config.certificate, old.certificate, new.certificate, 0o644),
            ];
            files.extend(config.ca_key.as_ref().map(|path| {
                (
                    path,
                    old.ca_keys.unwrap_or_default(),
                    new.ca_keys.unwrap_or_default(),
                    0o600,
                )
            }));
            files.retain(|(_, old, new, _)| old != new);
            files
                .iter()
                .try_for_each(|(path, _, text, mode)| overlay::replace(&config.data_dir, path, text, *mode))
        });
        written
            .await
            .map_err(|error| error.to_string())?
            .map_err(|error| chain(&error))?;
        self.install(shared, loaded);
        Ok(())
    }

    /// Puts a certificate into use: for new connections at once, for those that stand as soon as the peers have seen it.
    fn install(&self, shared: &Shared, loaded: Loaded) {
        let (validity, server) = (loaded.facts.validity, loaded.server.clone());
        shared
            .access
            .change_authorities(&self.current().trusted, &loaded.trusted);
        lock(&self.seen)
            .retain(|&key, (view, issuer)| !shared.access.is_retired(Fingerprint::new(view.role, key, issuer)));
        *lock(&self.current) = Arc::new(loaded);
        lock(&self.renewal).renewed(validity);
        for port in shared.lanes.ports() {
            port.endpoint.set_server_config(Some(server.clone()));
        }
        let lanes = shared.lanes.others().flat_map(|lane| lane.peers.links());
        for link in shared.peers.links().into_iter().chain(lanes) {
            self.show(shared, &link);
        }
    }

    /// Shows a peer the certificate that is in use. A connection that is new may have been made with the one before.
    pub(in crate::shell) fn show(&self, shared: &Shared, link: &Link) {
        let message = CertificateMessage::Shown {
            certificate_pem: self.current().material.certificate.clone(),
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

pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Reads changed files and renews the certificate for as long as the node runs.
pub(in crate::shell) async fn keep(shared: Arc<Shared>, mut keeper: Keeper) {
    let mut files = Files(Material::paths(&shared.config));
    let mut seen = files.stamps();
    let mut beat = interval(RENEWAL_EVERY);
    beat.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut beats: u32 = 0;
    // Whether what the files hold now is not in use.
    let mut is_unread = false;
    let mut reissue = Reissue::default();
    loop {
        tokio::select! {
            _ = beat.tick() => {}
            Some(step) = keeper.steps.recv() => {
                rotate(&shared, step).await;
                reissue = Reissue::default();
            }
        }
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
            renewal::renew(&shared, &mut keeper).await;
        } else {
            reissue.tend(&shared, &mut keeper).await;
        }
    }
}

async fn rotate(shared: &Arc<Shared>, (step, session, tag, bytes): Step) {
    let (about, error, response) = match rotation::apply(shared, step).await {
        Ok(about) => (about, None, rotation::state(shared, Role::Admin)),
        Err(error) => (error.text.clone(), Some(error.code), Response::Error(error)),
    };
    shared.inbox.push(Report::Input(Input::Noted {
        principal: session.principal.clone(),
        call: "RotateCa",
        about,
        error,
    }));
    shared
        .inbox
        .push(Report::Spooled(session.id, tag, bytes, Box::new(response)));
}

/// The files that a configuration names, and when they last changed.
struct Files(Vec<PathBuf>);

impl Files {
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
    let read = Material::read(&shared.config)
        .and_then(|material| material.load(&shared.config))
        .map_err(|error| chain(&error))
        .and_then(|loaded| {
            if loaded.facts.key_hash == current.facts.key_hash {
                return Ok(loaded);
            }
            Err(
                "the key is another one, and peers know this node by its key: a host with a new key joins anew"
                    .to_owned(),
            )
        });
    match read {
        Ok(loaded) => {
            lock(&credentials.refused).take();
            if loaded.material != current.material {
                let ends = loaded.facts.validity;
                tracing::info!(
                    left_s = ends.left_ms(now_ms()) / 1_000,
                    "certificate files were read again"
                );
                count(&shared.counters.certificates_reread);
                credentials.install(shared, loaded);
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
