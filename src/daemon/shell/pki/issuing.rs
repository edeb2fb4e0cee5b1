//! Certificates for clients: the directory says what a user may have, this node's authority signs it.
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use super::join::{INTERNAL, Intercepted, keyless};
use crate::shell::Shared;
use crate::shell::clients::session::Session;
use crate::shell::inbox::Report;
use crate::shell::os::clock;
use crate::shell::telemetry::chain;
use isx_core::input::{Input, SessionId};
use isx_protocol::access_list::key_id;
use isx_protocol::error::{Code, WireError};
use isx_protocol::message::{Principal, Role};
use isx_protocol::operator::{Question, Told};
use isx_protocol::request::{Request, Response};
use isx_protocol::user::may_certify;
use isx_security::ca::{CSR_BYTES_MAX, CaError, request_key};
use isx_security::tls::CertificateFacts;

/// Marks the questions of this module among those of the shell.
const OURS: u64 = 1 << 63;
/// Questions to the directory at a time. Each is a signing request of up to 8 KiB. Unit: requests.
const ASKED_MAX: usize = 64;

/// Requests for certificates that wait for the directory's word.
#[derive(Default)]
pub(in crate::shell) struct Issuing {
    waiting: BTreeMap<u64, Waiting>,
    next: u64,
}

struct Waiting {
    session: SessionId,
    tag: u64,
    principal: Principal,
    /// The certificate that the asker has shown: a renewal gives no more than it.
    shown: Option<CertificateFacts>,
    csr_pem: String,
    user: Option<String>,
    ttl_s: u64,
}

impl Issuing {
    /// Whether the answer to a question of the shell is for this module.
    pub(in crate::shell) fn is_ours(tag: u64) -> bool {
        tag & OURS != 0
    }

    /// Asks the directory about the user, or answers at once.
    pub(in crate::shell) fn ask(
        &mut self,
        shared: &Shared,
        session: &Arc<Session>,
        tag: u64,
        (csr_pem, user, ttl_s): (String, Option<String>, u64),
    ) -> Intercepted {
        let principal = session.principal.clone();
        let refuse = |error| Intercepted::Answer(Response::Error(error));
        if !shared.signs_joins {
            return refuse(keyless(&shared.peers.signers()));
        }
        // Before anything is asked: a caller that has no chance costs nothing.
        if user.is_some() && principal.role < Role::Admin {
            let error = may_certify(&principal, user.as_deref(), None).expect_err("no admin");
            return refuse(error);
        }
        if csr_pem.len() > CSR_BYTES_MAX
            || user
                .as_ref()
                .is_some_and(|name| !isx_protocol::user::is_user_name(name))
        {
            let text = "the signing request is too long, or nobody can have that name; nothing was changed";
            return refuse(WireError::new(Code::BadRequest, text));
        }
        if self.waiting.len() >= ASKED_MAX {
            let error = WireError::new(Code::Busy, "too many certificates are being made; nothing was done");
            return refuse(WireError {
                retry_after_ms: 500,
                ..error
            });
        }
        let name = user.clone().unwrap_or_else(|| principal.name.clone());
        self.next += 1;
        let own_tag = OURS | self.next;
        let waiting = Waiting {
            session: session.id,
            tag,
            principal: principal.clone(),
            shown: session.certificate(),
            csr_pem,
            user,
            ttl_s,
        };
        self.waiting.insert(own_tag, waiting);
        Intercepted::Pass {
            session: INTERNAL,
            tag: own_tag,
            principal,
            request: Request::Question(Question::Users { name: Some(name) }),
        }
    }

    /// The directory's answer, as the asker's.
    pub(in crate::shell) fn complete(
        &mut self,
        shared: &Shared,
        tag: u64,
        response: Response,
    ) -> Option<(SessionId, u64, Response)> {
        let waiting = self.waiting.remove(&tag)?;
        let principal = waiting.principal.clone();
        let about = waiting.user.clone().unwrap_or_else(|| principal.name.clone());
        let response = match response {
            Response::Told(told) => match *told {
                Told::Users(users) => sign(shared, &waiting, users.first()),
                _ => Err(WireError::new(Code::Internal, "the directory's answer does not fit")),
            }
            .unwrap_or_else(Response::Error),
            other => other,
        };
        let error = match &response {
            Response::Error(error) => Some(error.code),
            _ => None,
        };
        shared.inbox.push(Report::Input(Input::Noted {
            principal,
            call: "SignCertificate",
            about: match request_key(&waiting.csr_pem) {
                Ok(key) => format!("for {about}, key {}", key_id(&key)),
                Err(_) => format!("for {about}"),
            },
            error,
        }));
        Some((waiting.session, waiting.tag, response))
    }
}

fn sign(shared: &Shared, waiting: &Waiting, record: Option<&isx_protocol::user::User>) -> Result<Response, WireError> {
    let (name, role) = may_certify(&waiting.principal, waiting.user.as_deref(), record)?;
    let current = shared.credentials.current();
    let authority = current.signers.last().ok_or_else(|| keyless(&shared.peers.signers()))?;
    let bad = |error: CaError| {
        let code = match error {
            CaError::RenewalKey => Code::Forbidden,
            _ => Code::BadRequest,
        };
        WireError::new(code, format!("{}; nothing was changed", chain(&error)))
    };
    let key = request_key(&waiting.csr_pem).map_err(bad)?;
    let life = (waiting.ttl_s > 0).then(|| Duration::from_secs(waiting.ttl_s));
    let signed = match (&waiting.user, &waiting.shown) {
        (Some(_), _) => authority.sign_client_request(&waiting.csr_pem, &name, role, life),
        (None, Some(shown)) => authority.renew_client(shown, &waiting.csr_pem, &name, role, life),
        (None, None) => return Err(WireError::new(Code::Forbidden, "there is no certificate to renew")),
    };
    let certificate_pem = signed.map_err(bad)?;
    if let Ok(facts) = isx_security::tls::facts(&certificate_pem) {
        shared
            .credentials
            .note_client((&name, role), &facts, authority.certificate().subject.clone());
    }
    tracing::info!(
        event = "certificate",
        name,
        ?role,
        ?key,
        by = waiting.principal.name,
        "signed a certificate for {name}"
    );
    Ok(Response::Signed {
        certificate_pem,
        ca_pem: authority.certificate_pem().to_owned(),
    })
}

/// What this node answers to `Certificates`.
pub(in crate::shell) fn certificates(shared: &Shared) -> Response {
    Response::Certificates(shared.credentials.views(shared.node, clock::now_ms()))
}
