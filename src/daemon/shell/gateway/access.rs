//! Whether a caller's proof is still valid: its certificate, a bearer token of the cluster, or a login to this node's console.
//!
//! A login is signed with a key that only this process has. So it needs no quorum, and ends with the process.
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::{Mutex, PoisonError, RwLock};

use ring::hmac;
use serde::{Deserialize, Serialize};

use super::expiry::{Expiry, ends_soon};
use crate::shell::os::clock;
use isx_protocol::access_list::{AccessList, key_id};
use isx_protocol::codec;
use isx_protocol::error::{Code, WireError};
use isx_protocol::id::KeyHash;
use isx_protocol::id::base32;
use isx_protocol::key::Position;
use isx_protocol::message::Role;
use isx_protocol::token::{HttpToken, TokenHash};
use isx_security::bundle::{TrustedCa, issuer_of};
use isx_security::tls::{certificate_of_peer, facts_of};
use isx_security::token::token_hash;
use tokio::sync::watch;

/// How long a login link can be opened. Unit: ms.
const LINK_MS: u64 = 5 * 60_000;
/// How long a browser stays logged in. Unit: ms.
const LOGIN_MS: u64 = 8 * 3_600_000;
/// Links that are not opened yet. One more invalidates the oldest.
const LINKS_MAX: usize = 4_096;
/// Of HMAC-SHA-256. Unit: bytes.
const SIGNATURE_BYTES: usize = 32;

/// What can end a certificate early: its key is revoked, or its CA is retired.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::shell) struct Fingerprint {
    /// The role that the certificate names.
    role: Role,
    key: KeyHash,
    /// A checksum of the CA's subject keeps login links short.
    issuer: u32,
}

impl Fingerprint {
    pub(in crate::shell) fn new(role: Role, key: KeyHash, issuer: &str) -> Self {
        Self {
            role,
            key,
            issuer: checksum(issuer),
        }
    }

    pub(in crate::shell) fn of_peer(role: Role, connection: &quinn::Connection) -> Option<Self> {
        let der = certificate_of_peer(connection)?;
        Some(Self::new(role, facts_of(&der).ok()?.key_hash, &issuer_of(&der)))
    }
}

fn checksum(subject: &str) -> u32 {
    crc32c::crc32c(subject.as_bytes())
}

#[derive(Default)]
struct Revocations {
    list: Arc<AccessList>,
    /// CAs that this process has stopped trusting. New handshakes fail without this.
    retired: BTreeSet<u32>,
}

/// What a caller has proven.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::shell) struct Pass {
    pub(in crate::shell) name: String,
    pub(in crate::shell) role: Role,
    /// Unit: ms since 1970.
    pub(in crate::shell) ends_ms: u64,
    /// The token whose revocation ends it earlier.
    pub(in crate::shell) token: Option<TokenHash>,
    /// The certificate that it rests on.
    pub(in crate::shell) certificate: Option<Fingerprint>,
}

#[derive(Serialize, Deserialize)]
struct Login {
    name: String,
    ends_ms: u64,
    /// `None` in a cookie. Links stay in histories and terminals, so they end sooner and never count as cookies.
    link_ends_ms: Option<u64>,
}

#[derive(Default)]
struct Links {
    issued: u64,
    unopened: BTreeSet<u64>,
}

/// The tokens that this node knows, and its key for logins.
pub(in crate::shell) struct Access {
    /// `None` until the node has a map.
    tokens: RwLock<Option<BTreeMap<TokenHash, HttpToken>>>,
    expiry: Mutex<Expiry>,
    key: hmac::Key,
    links: Mutex<Links>,
    revocations: watch::Sender<Revocations>,
}

impl Access {
    pub(in crate::shell) fn new() -> Self {
        let key = hmac::Key::generate(hmac::HMAC_SHA256, &ring::rand::SystemRandom::new());
        Self {
            tokens: RwLock::default(),
            expiry: Mutex::default(),
            revocations: watch::Sender::default(),
            links: Mutex::default(),
            key: key.expect("the operating system gives randomness"),
        }
    }

    /// Replaces all tokens.
    pub(in crate::shell) fn learn(&self, tokens: &BTreeMap<TokenHash, HttpToken>) {
        let old = self
            .tokens
            .write()
            .unwrap_or_else(PoisonError::into_inner)
            .replace(tokens.clone());
        self.expiry().learn(&old.unwrap_or_default(), tokens, clock::now_ms());
    }

    /// Records that a request shows this token. Returns the refusal if it is known to have expired.
    pub(super) fn note_use(&self, hash: TokenHash, now_ms: u64) -> Option<String> {
        let tokens = self.tokens.read().unwrap_or_else(PoisonError::into_inner);
        match tokens.as_ref()?.get(&hash) {
            Some(token) if !ends_soon(token, now_ms) => None,
            listed => self.expiry().used(hash, listed, now_ms),
        }
    }

    pub(in crate::shell) fn token_findings(&self, now_ms: u64) -> Vec<String> {
        let tokens = self.tokens.read().unwrap_or_else(PoisonError::into_inner);
        tokens
            .as_ref()
            .map_or_else(Vec::new, |listed| self.expiry().findings(listed, now_ms))
    }

    fn expiry(&self) -> std::sync::MutexGuard<'_, Expiry> {
        self.expiry.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(in crate::shell) fn learn_list(&self, list: &Arc<AccessList>) {
        if self.revocations.borrow().list.version < list.version {
            self.revocations.send_modify(|known| known.list = list.clone());
        }
    }

    pub(in crate::shell) fn change_authorities(&self, before: &[TrustedCa], now: &[TrustedCa]) {
        self.revocations.send_modify(|known| {
            known.retired.extend(before.iter().map(|ca| checksum(&ca.subject)));
            known
                .retired
                .retain(|&retired| now.iter().all(|ca| checksum(&ca.subject) != retired));
        });
    }

    pub(in crate::shell) fn is_retired(&self, certificate: Fingerprint) -> bool {
        self.revocations.borrow().retired.contains(&certificate.issuer)
    }

    pub(in crate::shell) fn has_scope(&self, name: &str) -> bool {
        self.revocations.borrow().list.scopes.contains_key(name)
    }

    pub(in crate::shell) fn is_in_scope(&self, name: &str, entity: &Position) -> bool {
        let known = self.revocations.borrow();
        known.list.scopes.get(name).is_none_or(|scope| scope.contains(entity))
    }

    pub(in crate::shell) fn version(&self) -> u64 {
        self.revocations.borrow().list.version
    }

    /// Refuses a removed or unknown user, a revoked key and a retired CA.
    pub(in crate::shell) fn admit(&self, name: &str, certificate: Option<Fingerprint>) -> Result<(), WireError> {
        if certificate.is_some_and(|certificate| self.is_retired(certificate)) {
            return Err(WireError::new(
                Code::Forbidden,
                format!("the certificate of {name} is from a CA that was replaced"),
            ));
        }
        let list = &self.revocations.borrow().list;
        list.admit(name, certificate.as_ref().map(|certificate| &certificate.key))?;
        certificate.map_or(Ok(()), |certificate| list.admit_role(name, certificate.role))
    }

    pub(in crate::shell) fn admit_node(&self, key: Option<&KeyHash>) -> Result<(), WireError> {
        match key.is_some_and(|key| self.revocations.borrow().list.revoked.contains(&key_id(key))) {
            true => Err(WireError::new(Code::NotProven, "this node's key was revoked")),
            false => Ok(()),
        }
    }

    /// Waits until the caller's connection has to close, and returns the reason. A new scope counts, because watches outlast it.
    pub(in crate::shell) async fn withdrawn(&self, name: &str, certificate: Option<Fingerprint>) -> String {
        let mut changes = self.revocations.subscribe();
        let scope = changes.borrow().list.scopes.get(name).cloned();
        loop {
            if let Err(error) = self.admit(name, certificate) {
                return error.text;
            }
            if changes.borrow().list.scopes.get(name) != scope.as_ref() {
                return format!("the scope of {name} has changed");
            }
            let _ = changes.changed().await;
        }
    }

    /// Whether the node can judge tokens yet.
    pub(in crate::shell) fn knows_tokens(&self) -> bool {
        self.tokens.read().unwrap_or_else(PoisonError::into_inner).is_some()
    }

    /// Whether a pass has neither ended nor been revoked.
    pub(in crate::shell) fn honours(&self, pass: &Pass, now_ms: u64) -> bool {
        let tokens = self.tokens.read().unwrap_or_else(PoisonError::into_inner);
        now_ms < pass.ends_ms
            && self.admit(&pass.name, pass.certificate).is_ok()
            && pass
                .token
                .is_none_or(|hash| tokens.as_ref().is_some_and(|all| all.contains_key(&hash)))
    }

    /// Judges the value of an `Authorization` header.
    pub(in crate::shell) fn bearer(&self, header: &str, now_ms: u64) -> Option<Pass> {
        self.token(bearer_hash(header)?).filter(|pass| now_ms < pass.ends_ms)
    }

    /// The secret of a login link, and its end. The login does not outlive the certificate that asked for it.
    pub(in crate::shell) fn link(
        &self,
        name: &str,
        certificate: Option<Fingerprint>,
        certificate_ends_ms: u64,
        now_ms: u64,
    ) -> (String, u64) {
        let [link_ends_ms, ends_ms] = [LINK_MS, LOGIN_MS].map(|ms| certificate_ends_ms.min(now_ms + ms));
        let mut links = self.links.lock().unwrap_or_else(PoisonError::into_inner);
        links.issued += 1;
        let serial = links.issued;
        links.unopened.insert(serial);
        if links.unopened.len() > LINKS_MAX {
            links.unopened.pop_first();
        }
        let login = Login {
            name: name.to_owned(),
            ends_ms,
            link_ends_ms: Some(link_ends_ms),
        };
        (self.sign(&login, serial, certificate), link_ends_ms)
    }

    /// Exchanges a link's secret for the value of a cookie, once.
    pub(in crate::shell) fn log_in(&self, link: &str, now_ms: u64) -> Option<String> {
        let (mut login, serial, certificate) = self.verify(link)?;
        self.admit(&login.name, certificate).ok()?;
        let mut links = self.links.lock().unwrap_or_else(PoisonError::into_inner);
        (now_ms < login.link_ends_ms.take()? && links.unopened.remove(&serial))
            .then(|| self.sign(&login, serial, certificate))
    }

    /// Judges the value of a cookie. Browsers send cookies unasked, so one never allows a change.
    pub(in crate::shell) fn cookie(&self, value: &str, now_ms: u64) -> Option<Pass> {
        let (login, _, certificate) = self
            .verify(value)
            .filter(|(login, ..)| login.link_ends_ms.is_none() && now_ms < login.ends_ms)?;
        Some(Pass {
            name: login.name,
            role: Role::Viewer,
            ends_ms: login.ends_ms,
            token: None,
            certificate,
        })
    }

    fn token(&self, hash: TokenHash) -> Option<Pass> {
        let tokens = self.tokens.read().unwrap_or_else(PoisonError::into_inner);
        let token = tokens.as_ref()?.get(&hash).filter(|token| token.role < Role::Node)?;
        Some(Pass {
            name: token.user().map_or_else(|| hash.id().to_string(), str::to_owned),
            role: token.role,
            ends_ms: token.ends_ms,
            token: Some(hash),
            certificate: None,
        })
    }

    fn sign(&self, login: &Login, serial: u64, certificate: Option<Fingerprint>) -> String {
        let content = codec::encode(&(login, serial, certificate));
        base32().encode(&[hmac::sign(&self.key, &content).as_ref(), &content].concat())
    }

    fn verify(&self, text: &str) -> Option<(Login, u64, Option<Fingerprint>)> {
        let bytes = base32().decode(text.as_bytes()).ok()?;
        let (signature, content) = bytes.split_at_checked(SIGNATURE_BYTES)?;
        hmac::verify(&self.key, content, signature).ok()?;
        codec::decode(content).ok()
    }
}

/// The hash of the token in an `Authorization` header.
pub(super) fn bearer_hash(header: &str) -> Option<TokenHash> {
    let (_, secret) = header
        .split_once(' ')
        .filter(|(scheme, _)| scheme.eq_ignore_ascii_case("bearer"))?;
    token_hash(secret.trim())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn links_and_cookies_end_and_do_not_stand_for_each_other() {
        let access = Access::new();
        for certificate_ends_ms in [1_000, LINK_MS + 1_000, u64::MAX] {
            let (link, link_ends_ms) = access.link("ada", None, certificate_ends_ms, 0);
            assert_eq!(link_ends_ms, certificate_ends_ms.min(LINK_MS));
            assert_eq!(access.log_in(&link, link_ends_ms), None);
            let cookie = access.log_in(&link, link_ends_ms - 1).expect("in time");
            let ends_ms = certificate_ends_ms.min(LOGIN_MS);
            assert_eq!(
                access.cookie(&cookie, ends_ms - 1).map(|pass| pass.role),
                Some(Role::Viewer)
            );
            assert_eq!((access.log_in(&link, 0), access.cookie(&cookie, ends_ms)), (None, None));
            assert_eq!((access.log_in(&cookie, 0), access.cookie(&link, 0)), (None, None));
            assert_eq!(Access::new().cookie(&cookie, 0), None);
        }
    }

    #[test]
    fn no_bit_of_a_link_can_be_changed() {
        let access = Access::new();
        let link = base32()
            .decode(access.link("ada", None, u64::MAX, 0).0.as_bytes())
            .expect("base 32");
        for bit in 0..8 * link.len() {
            let mut forged = link.clone();
            forged[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(access.log_in(&base32().encode(&forged), 0), None, "bit {bit}");
        }
    }
}
