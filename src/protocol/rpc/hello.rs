//! The first frame each way on a connection: no request is read before both sides agree.
use serde::{Deserialize, Serialize};

use crate::error::{Code, WireError};
use crate::id::{ClusterId, NodeId};

/// ALPN of every isx connection.
pub const ALPN: &[u8] = b"isx/1";
/// The protocol version of the [previous release](crate::previous).
pub const PROTOCOL_OLDEST: u32 = 3;
/// Newest protocol version this build speaks.
pub const PROTOCOL_NEWEST: u32 = 4;
/// The highest [feature level](crate::level) that this build supports.
pub const FEATURE_LEVEL: u32 = crate::level::NEWEST;

const VERSION: &str = env!("CARGO_PKG_VERSION");

/// The protocol version of a connection whose other end has these versions, this highest feature level and this program.
///
/// # Errors
/// If one end is more than a release older than the other. The error names the upgrade step.
pub fn negotiate((oldest, newest): (u32, u32), level: u32, software: &str) -> Result<u32, WireError> {
    if newest < PROTOCOL_OLDEST || level < crate::level::SERVED {
        return Err(too_old(software));
    }
    if oldest > PROTOCOL_NEWEST {
        let text = format!("{software} is too new for isx {VERSION}: upgrade one release at a time");
        return Err(WireError::new(Code::ProtocolVersion, text));
    }
    Ok(newest.min(PROTOCOL_NEWEST))
}

/// A node's refusal of a hello, for the caller's user. Releases up to 0.3.0 only list their versions, so this adds the upgrade step.
pub fn explain_refusal(error: WireError) -> WireError {
    match error.code == Code::ProtocolVersion && error.text.starts_with("you speak versions") {
        true => too_old("isxd"),
        false => error,
    }
}

fn too_old(software: &str) -> WireError {
    let step = match software.starts_with("isxd") {
        true => format!(
            "to upgrade its cluster, stop all its nodes and start them with isxd {VERSION}, or upgrade to 0.3.0 first. \
             Until then, use the isxctl of its own release"
        ),
        false => "install a newer isxctl, and rebuild Rust programs with a newer isx-client".to_owned(),
    };
    let text = format!("{software} is too old for isx {VERSION}, which talks to release 0.3.0 and newer: {step}");
    WireError::new(Code::ProtocolVersion, text)
}

/// What the dialling side says first.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hello {
    /// Oldest and newest protocol version it speaks.
    pub protocol: (u32, u32),
    /// The cluster it belongs to; `None` for a client that does not know it yet, or a host about to join.
    pub cluster: Option<ClusterId>,
    /// What it can handle.
    pub feature_level: u32,
    /// Set when the caller is a node.
    pub node: Option<NodeHello>,
    /// Program and version, for people.
    pub software: String,
}

/// What a node says of itself in a `Hello` or its answer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeHello {
    /// The node; its certificate must prove it.
    pub node: NodeId,
    /// Identity of its store.
    pub store_id: u128,
    /// How many times this store has been started.
    pub life: u64,
    /// Drawn when the process started: tells two processes on copies of one disk apart.
    pub boot: u64,
    /// Where its log ended when it started.
    pub persisted: u64,
}

/// What the accepting side answers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum HelloReply {
    /// Go on.
    Welcome {
        /// The protocol version of this connection.
        protocol: u32,
        /// The cluster.
        cluster: ClusterId,
        /// Who answers.
        node: NodeHello,
        /// What it can handle.
        feature_level: u32,
        /// Program and version, for people.
        software: String,
    },
    /// No; the connection closes.
    Refused(WireError),
}
