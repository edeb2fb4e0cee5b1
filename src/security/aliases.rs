//! Names that release be0e491 had in [`crate::ca`].
#![allow(deprecated)]
use std::time::Duration;

use isx_protocol::units::TOKEN_TTL;

#[deprecated(note = "use `lives::Lives`")]
pub const NODE_VALIDITY: Duration = Duration::from_secs(5 * 365 * 86_400);
#[deprecated(note = "use `lives::Lives`")]
pub const CLIENT_VALIDITY: Duration = Duration::from_secs(2 * 365 * 86_400);
#[deprecated(note = "use `lives::CLOCK_TOLERANCE`")]
pub const CLOCK_TOLERANCE: Duration = crate::lives::CLOCK_TOLERANCE;
#[deprecated(note = "use `protocol::units::TOKEN_TTL`")]
pub const TOKEN_TTL_MAX: Duration = Duration::from_millis(TOKEN_TTL.most_ms);

#[deprecated(note = "use `protocol::token::Allowed::needs_approval`")]
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Approval {
    NotNeeded = 0,
    Needed = 1,
}

#[deprecated(note = "the directory checks tokens, and answers `Code::BadToken`")]
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TokenError {
    #[error("it is misspelt or cut short")]
    Malformed,
    #[error("it was made by another cluster, or changed")]
    Foreign,
    #[error("it expired {ago_s} s ago")]
    Expired { ago_s: u64 },
}
