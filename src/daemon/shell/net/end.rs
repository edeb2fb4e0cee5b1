//! How long a connection may stand: until the certificate ends that its other end proved itself by, or was shown since.
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use super::wire::Close;
use crate::shell::Shared;
use crate::shell::os::clock::now_ms;
use crate::shell::telemetry::{chain, count};
use isx_protocol::id::{KeyHash, NodeId};
use isx_security::tls::{CertificateFacts, PeerNames, facts, facts_of_peer};

/// How often it is looked whether the certificate of the other end of a connection has ended: it is closed at most so
/// long after that.
pub(in crate::shell) const END_CHECKED_EVERY: Duration = Duration::from_secs(1);
/// A peer may ask for a certificate this often: each costs a signature. Unit: ms.
const SIGN_EVERY_MS: u64 = 200;
/// Longest certificate that is taken from a peer, PEM. Unit: bytes.
const CERTIFICATE_BYTES_MAX: usize = 16 << 10;

/// When the certificate that the other end of a connection proved itself by ends.
pub(in crate::shell) struct End {
    /// The key that it proved.
    pub(in crate::shell) key_hash: Option<KeyHash>,
    /// Unit: ms since 1970; `u64::MAX` where there is no certificate.
    ends_ms: Mutex<u64>,
    /// When it last asked for a certificate. Unit: ms since 1970.
    asked_ms: Mutex<u64>,
}

impl End {
    pub(in crate::shell) fn of(connection: &quinn::Connection) -> Self {
        Self::with(facts_of_peer(connection).as_ref())
    }

    /// Of a connection on which this certificate was shown.
    pub(in crate::shell) fn with(facts: Option<&CertificateFacts>) -> Self {
        Self {
            key_hash: facts.map(|facts| facts.key_hash),
            ends_ms: Mutex::new(facts.map_or(u64::MAX, |facts| facts.validity.ends_ms)),
            asked_ms: Mutex::default(),
        }
    }

    pub(in crate::shell) fn may_ask(&self, now_ms: u64) -> bool {
        let mut asked_ms = lock(&self.asked_ms);
        let may = now_ms.abs_diff(*asked_ms) >= SIGN_EVERY_MS;
        if may {
            *asked_ms = now_ms;
        }
        may
    }

    /// A later certificate for the same node and the key that was proven.
    pub(in crate::shell) fn shown(&self, names: &PeerNames, node: NodeId, certificate_pem: &str) -> Result<(), String> {
        if certificate_pem.len() > CERTIFICATE_BYTES_MAX {
            return Err("it is too long".to_owned());
        }
        let is_its = names.is_node(certificate_pem, node).map_err(|error| chain(&error))?;
        let facts = facts(certificate_pem).map_err(|error| chain(&error))?;
        if !is_its || Some(facts.key_hash) != self.key_hash {
            return Err("it is not for this node and its key".to_owned());
        }
        let mut ends_ms = lock(&self.ends_ms);
        *ends_ms = facts.validity.ends_ms.max(*ends_ms);
        Ok(())
    }

    /// Waits for the end, then closes the connection.
    pub(in crate::shell) async fn close_at(&self, shared: &Shared, connection: &quinn::Connection) {
        self.comes(shared).await;
        connection.close(Close::CertificateEnded.code(), b"your certificate has ended");
    }

    /// Waits for the end.
    pub(in crate::shell) async fn comes(&self, shared: &Shared) {
        loop {
            let left_ms = lock(&self.ends_ms).saturating_sub(now_ms());
            if left_ms == 0 {
                count(&shared.counters.connections_ended);
                return;
            }
            tokio::time::sleep(END_CHECKED_EVERY.min(Duration::from_millis(left_ms.max(10)))).await;
        }
    }
}

fn lock(number: &Mutex<u64>) -> MutexGuard<'_, u64> {
    number.lock().unwrap_or_else(PoisonError::into_inner)
}
