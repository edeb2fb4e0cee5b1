//! The steps of a CA rotation at one node. `isxctl cert rotate-ca` orders them, and each can be repeated.
#![allow(missing_docs, reason = "only isxctl and isxd use these")]
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::principal::Role;
use crate::user::CertificateView;

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum TrustStep {
    /// Changes nothing.
    Show,
    /// Replaces the trusted CAs, if they still are `expected`. The first one signs the certificates of nodes.
    SetAuthorities { expected: String, authorities: String },
    /// Gives a signer the key of a trusted CA, which signs the certificates of clients from then on.
    AddKey { key: String },
}

impl TrustStep {
    pub(crate) fn role(&self) -> Role {
        if *self == Self::Show { Role::Viewer } else { Role::Admin }
    }
}

/// Leaves out the private key.
impl fmt::Debug for TrustStep {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Show => "Show",
            Self::SetAuthorities { .. } => "SetAuthorities",
            Self::AddKey { .. } => "AddKey",
        })
    }
}

/// A node's answer to every step. CAs are named by their subjects.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrustState {
    /// The trusted CAs, as PEM.
    pub authorities: String,
    /// The CA of the node's own certificate.
    pub issuer: String,
    /// The CAs whose keys the node holds, oldest first.
    pub signs_with: Vec<String>,
    /// The valid certificates of recent clients, each with its CA. Only admins get them.
    pub clients: Vec<(CertificateView, String)>,
}
