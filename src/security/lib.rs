//! Certificates and TLS: who is who.
//!
//! Each cluster has an authority of its own (`ca`). A node's certificate names its id (`n1.node.isx.internal`) and may
//! be shown by both ends of a connection; a client's names its holder and role (`ada.admin.isx.internal`) and may only
//! be shown by the dialling end. rustls verifies the chain before a byte of a request is read, `tls` then reads the
//! name. There is no other way to authenticate: no passwords, no plaintext mode.
pub mod bundle;
pub mod ca;
mod certificate;
pub mod constraints;
#[cfg(test)]
mod crash_tests;
pub mod files;
pub mod gateway;
pub mod joining;
pub mod lives;
pub mod overlay;
#[doc(hidden)]
pub mod sealed;
pub mod tls;
pub mod token;

use isx_durable as durable;
