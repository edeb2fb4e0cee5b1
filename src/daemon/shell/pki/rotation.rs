//! A node's part in a CA rotation. Its files are the only state, and it refuses a step after which it could not start.
use std::sync::Arc;

use super::material::Material;
use crate::shell::Shared;
use crate::shell::telemetry::chain;
use isx_protocol::error::{Code, WireError};
use isx_protocol::message::Role;
use isx_protocol::request::Response;
use isx_protocol::trust::{TrustState, TrustStep};
use isx_security::bundle::TrustedCa;
use isx_security::ca::Authority;

pub(in crate::shell) fn state(shared: &Shared, role: Role) -> Response {
    let current = shared.credentials.current();
    Response::Trust(Box::new(TrustState {
        authorities: current.trusted.iter().map(TrustedCa::pem).collect(),
        issuer: current.issuer.clone(),
        signs_with: current
            .signers
            .iter()
            .map(|signer| signer.certificate().subject.clone())
            .collect(),
        clients: if role >= Role::Admin {
            shared.credentials.valid_clients(&shared.access)
        } else {
            Vec::new()
        },
    }))
}

/// Returns the step's line for the audit trail.
pub(super) async fn apply(shared: &Arc<Shared>, step: TrustStep) -> Result<String, WireError> {
    let (node, current) = (shared.node, shared.credentials.current());
    let refuse = |why: &str| {
        WireError::new(
            Code::UnsafeOp,
            format!("{node} refuses this step of the CA rotation: {why}"),
        )
    };
    let mut material: Material = current.material.clone();
    match step {
        TrustStep::Show => {}
        TrustStep::SetAuthorities { expected, authorities } => {
            let present: String = current.trusted.iter().map(TrustedCa::pem).collect();
            if present != expected && present != authorities {
                return Err(WireError::new(
                    Code::OpConflict,
                    format!("another rotation has changed the CAs of {node}"),
                ));
            }
            material.ca = authorities;
        }
        TrustStep::AddKey { key } => {
            let new = Authority::load(&material.ca, &key).map_err(|error| refuse(&chain(&error)))?;
            let keys = material.ca_keys.as_mut().ok_or_else(|| refuse("it is not a signer"))?;
            if current.signers.iter().all(|signer| signer.pin() != new.pin()) {
                *keys += &format!("\n{}", new.key_pem());
            }
        }
    }
    let mut loaded = material.load(&shared.config).map_err(|error| refuse(&chain(&error)))?;
    // This drops the key of a CA that is no longer trusted.
    if let Some(keys) = &mut loaded.material.ca_keys {
        *keys = loaded.signers.iter().map(Authority::key_pem).collect();
    }
    let subjects = Vec::from_iter(loaded.trusted.iter().map(|ca| ca.subject.as_str())).join(", ");
    let about = format!("{node} trusts {subjects}; CA keys: {}", loaded.signers.len());
    let saved = shared.credentials.save(shared, loaded).await;
    saved
        .map(|()| about)
        .map_err(|why| WireError::new(Code::OutcomeUnknown, format!("{node}: {why}")))
}
