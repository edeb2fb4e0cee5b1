//! What a node has observed of its peers, and of its own earlier runs. `isxctl health` draws its conclusions from these.
use serde::{Deserialize, Serialize};

use crate::id::NodeId;

/// The longest reason for an exit. Unit: characters.
const REASON_MAX: usize = 300;
/// The reason of a node that was stopped on purpose.
pub const ASKED_TO_STOP: &str = "it was asked to stop";
/// The reasons of runs whose end was noticed only at the next start.
#[doc(hidden)]
pub const KILLED: &str = "it was killed, for example for lack of memory or by a watchdog";
#[doc(hidden)]
pub const HOST_LOST: &str = "its host crashed or lost power";

/// The result of a probe of a node's address.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reach {
    /// An isxd answers.
    Answers,
    /// An isxd answers small datagrams, but none of the size that QUIC needs.
    OnlySmall,
    /// The host says that no process has the port.
    Closed,
    /// The host answers TCP, but the UDP port is silent. Outside loopback that proves nothing about the process, because hosts
    /// limit their ICMP errors.
    HostOnly,
    /// Nothing answers.
    Silent,
    /// The name has no address.
    Unresolved,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Observation {
    /// A peer has said why it stops, or why it cannot start.
    PeerStopped { node: NodeId, why: String, ago_ms: u64 },
    /// The latest probe of a peer that is not heard.
    PeerProbed { node: NodeId, reach: Reach },
    /// Many packets to a peer are lost.
    PacketLoss { node: NodeId, percent: u64 },
    /// A run of this node has ended with a fault. The time is that of the next start, if it ended without a word.
    Exited { why: String, at_ms: u64 },
    /// A task of this node keeps failing.
    Failing(crate::failures::Failure),
    /// A peer was silent for seconds, and has been heard again.
    WasSilent { node: NodeId, ago_ms: u64 },
    /// A peer that is not connected keeps trying to connect.
    PeerDials { node: NodeId },
    /// Round trips to a peer take this much longer than the shortest one did.
    Delayed { node: NodeId, by_ms: u64 },
    /// The operating system did not run this node for a part of the time.
    Stalled { percent: u64, ago_ms: u64 },
}

/// One printable line of bounded length.
pub fn reason(text: &str) -> String {
    let printable = text.chars().map(|c| if c.is_control() { ' ' } else { c });
    printable.take(REASON_MAX).collect()
}
